/** `hfs_config lock` on one machine: exit codes, and the end of the command whichever process dies or stalls. */
import {spawn} from 'node:child_process';
import {once} from 'node:events';
import {existsSync} from 'node:fs';
import {join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {type ExecutionContext} from 'ava';
import {identifyProcess, isRunning} from '../../src/system/posix/process-status.ts';
import {times} from '../../src/system/times.ts';
import {LocalDaemon} from '../support/daemon/local-daemon.ts';
import {nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = ['root', 'fuse'] as const;

/** Prints the PIDs of a daemonized child that ignores SIGTERM, of the command, and of its supervisor. */
const LEADER = `child=$(setsid -f sh -c 'trap "" TERM; echo $$; exec sleep 600 >/dev/null 2>&1')
trap 'exit 7' TERM; echo "running $child $$ $PPID"; sleep 600 & wait`;

const startLeader = async (t: ExecutionContext, daemon: LocalDaemon, name: string) => {
	const [program, ...args] = daemon.hfsCommand('lock', name, '--', 'sh', '-c', LEADER);
	const cli = spawn(program!, args, {stdio: ['ignore', 'pipe', 'pipe']});
	t.teardown(() => void cli.kill('SIGKILL'));
	let output = '';
	for (const stream of [cli.stdout, cli.stderr])
		stream.on('data', (text: Buffer) => (output += String(text)));
	const closed = once(cli, 'close');
	const pids = await waitFor(() => /running (\d+) (\d+) (\d+)/.exec(output), {what: `${name} runs`});
	const processes = pids.slice(1, 3).map(pid => identifyProcess(Number(pid)));
	return {
		cli,
		supervisor: Number(pids[3]),
		isIntact: () => processes.every(isRunning),
		untilEnded: async () => waitFor(() => !processes.some(isRunning), {what: `${name} has ended`}),
		result: async () => closed.then(() => `${String(cli.exitCode)} ${output.replace(pids[0], '').trim()}`),
	};
};

nativeTest(
	NEEDS,
	'lock passes on arguments, streams and the exit code, and refuses a useless lock',
	async t => {
		await using daemon = new LocalDaemon();
		await daemon.start();
		const lock = daemon.hfsCommand('lock').join(' ');
		const script = `cat; echo "$0"; ls -l /proc/$$/fd | grep -c mnt/a; exit 42`;
		t.like(
			await daemon.shell(`echo in | ${lock} "$1"/a -- sh -c '${script}' --json; echo $?; stat -c %a "$1"/a`),
			{
				stdout: 'in\n--json\n0\n42\n600\n',
				stderr: '',
			},
		);
		t.like(await daemon.hfs('lock', 'a', '--', 'sh', '-c', 'kill -USR2 $$'), {exitCode: 140, stderr: ''});
		const apply = daemon.hfsCommand('apply', '-', 'applied', '--yes').join(' ');
		const applied = await daemon.shell(`tar -cC /etc passwd | ${lock} "$1"/a -- ${apply}`);
		t.is(applied.exitCode, 0, applied.stderr);
		for (const [args, exitCode, message] of [
			[['a', '--', 'no-such-program'], 127, /no-such-program: No such file/],
			[['a', '--', ...daemon.hfsCommand('lock', '--timeout', '0', 'a', 'true')], 9, /a is locked/],
			[[daemon.mountpoint, 'true'], 2, /not a regular file/],
			[['missing/a', 'true'], 6, /cannot lock .*: ENOENT/],
			[[join(daemon.directory, 'local'), 'true'], 2, /not in a mounted HekaFS/],
		] as const) {
			const result = await daemon.hfs('lock', ...args);
			t.is(result.exitCode, exitCode, result.stderr);
			t.regex(result.stderr, message);
			t.notRegex(result.stderr, /has not released/);
		}
		t.false(existsSync(join(daemon.directory, 'local')));

		const bound = join(daemon.directory, 'bound');
		for (const [setUp, file, message] of [
			[`mkdir ${bound}; mount --bind -o ro . ${bound}`, `${bound}/a`, /bound is mounted read-only/],
			[`mount --bind -o ro . ${bound}`, `${bound}/new`, /bound is mounted read-only/],
			[`touch b ${bound}/b; mount --bind b ${bound}/b; rm b`, `${bound}/b`, /was removed or replaced/],
		] as const) {
			const result = await daemon.shell(`cd "$1"; unshare -m sh -ec '${setUp}; ${lock} ${file} true'`);
			t.is(result.exitCode, 6, result.stderr);
			t.regex(result.stderr, message);
		}
	},
);

nativeTest(NEEDS, 'lock forwards each signal once, respects nohup, and says that it waits', async t => {
	await using daemon = new LocalDaemon();
	const running = await daemon.start();
	const start = (prefix: readonly string[], script: string) => {
		// Through the launcher, as an installed program.
		const [program, ...args] = [
			...prefix,
			...daemon.hfsCommand('lock', 'a', '--', 'sh', '-c', script).slice(1),
		];
		const cli = spawn(program!, args, {stdio: ['ignore', 'pipe', 'pipe']});
		t.teardown(() => void cli.kill('SIGKILL'));
		let output = '';
		for (const stream of [cli.stdout, cli.stderr])
			stream.on('data', (text: Buffer) => (output += String(text)));
		const closed = once(cli, 'close');
		return {
			cli,
			until: async (text: string) => waitFor(() => output.includes(text), {what: `${text} is printed`}),
			result: async () => closed.then(() => `${String(cli.exitCode)} ${output}`),
		};
	};
	const names = ['HUP', 'QUIT', 'USR1', 'USR2', 'ALRM', 'WINCH'] as const;
	const loop = `trap 'echo TERM; exit 7' TERM; echo ready $HEKAFS_NOHUP; sleep 600 & while :; do wait; done`;
	const leader = start([], `${names.map(name => `trap 'echo ${name}' ${name};`).join(' ')} ${loop}`);
	await leader.until('ready');
	const standby = start(['nohup'], loop);
	await standby.until('a is locked; waiting');
	running.child.kill('SIGUSR1');
	for (const signal of ['SIGHUP', 'SIGUSR1', 'SIGUSR2'] as const) standby.cli.kill(signal);
	for (const name of names) {
		leader.cli.kill(`SIG${name}`);
		await leader.until(name);
	}
	leader.cli.kill('SIGTERM');
	t.is(await leader.result(), `7 ${['ready', ...names, 'TERM'].join('\n')}\n`);
	await standby.until('ready');
	standby.cli.kill('SIGHUP');
	standby.cli.kill('SIGTERM');
	t.regex(await standby.result(), /^7 .* is locked; waiting\n.*hfs_config locks\nready\nTERM\n$/);
	t.notRegex(running.output(), /Debugger|inspector/);
});

nativeTest(NEEDS, 'a locked command and its children end, whichever process dies or stalls', async t => {
	await using daemon = new LocalDaemon();
	await using stalling = new LocalDaemon();
	await using bystander = new LocalDaemon();
	const [first, stalled, paused] = await Promise.all([daemon.start(), stalling.start(), bystander.start()]);
	t.is((await bystander.hfs('lock', 'released', 'true')).exitCode, 0);
	const unwatched = delay(times.lockHangMs / 3);
	const start = async (name: string) => startLeader(t, daemon, name);
	const survivor = await start('survivor');
	t.is((await daemon.hfs('reload')).exitCode, 0);
	first.child.kill('SIGKILL');
	await first.ended;
	await daemon.start();

	const [stopped, killed, unsupervised, removed] = [
		await start('stopped'),
		await start('killed'),
		await start('unsupervised'),
		await start('removed'),
	];
	const unconfirmed = await startLeader(t, stalling, 'unconfirmed');
	await unwatched;
	const beganMs = performance.now();
	for (const {child} of [paused, stalled]) child.kill('SIGSTOP');
	stopped.cli.kill('SIGSTOP');
	try {
		killed.cli.kill('SIGKILL');
		process.kill(unsupervised.supervisor, 'SIGKILL');
		await daemon.shell('rm "$1"/removed');
		for (const each of [killed, unsupervised, removed, stopped, unconfirmed]) await each.untilEnded();
		t.true(performance.now() - beganMs < times.lockDelayMs, 'before a successor would start');
		await waitFor(() => stalled.child.signalCode === 'SIGKILL', {what: 'the hung hekafsd is killed'});
		await stalling.start();
	} finally {
		for (const {child} of [paused, stalled]) child.kill('SIGCONT');
		stopped.cli.kill('SIGCONT');
	}
	t.regex(await unsupervised.result(), /^1 .*its supervisor has died/);
	t.regex(await removed.result(), /^6 .*the lock file was removed/);
	for (const each of [stopped, unconfirmed]) t.regex(await each.result(), /^6 .*could not be confirmed/);
	t.like(await stalling.hfs('lock', '--timeout', '0', 'unconfirmed', 'true'), {exitCode: 0, stderr: ''});
	t.is((await bystander.shell('cat "$1"/released')).exitCode, 0, 'a hekafsd without a leader may pause');

	t.true(survivor.isIntact(), 'a reload and a crash of hekafsd do not end the command');
	survivor.cli.kill('SIGTERM');
	t.is(await survivor.result(), '7 ');
	await survivor.untilEnded();
	t.like(await daemon.hfs('lock', '--timeout', '0', 'survivor', 'true'), {exitCode: 0, stderr: ''});
});
