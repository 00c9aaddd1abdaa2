/** A new hekafsd takes over everything that clients have open, after `hfs_config reload` and after kill -9. */
import {mkdirSync, readFileSync, renameSync, rmSync, symlinkSync, truncateSync, writeFileSync} from 'node:fs';
import path from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import type {ExecutionContext} from 'ava';
import {execa} from 'execa';
import {hasExited, identifyProcess} from '../../src/system/posix/process-status.ts';
import {LocalDaemon, type DaemonProcess} from '../support/daemon/local-daemon.ts';
import {copyBuild, prependCode} from '../support/daemon/other-build.ts';
import {PluginFolder} from '../support/daemon/plugin-folder.ts';
import {hekafsdPath, locksPath, userPath} from '../support/programs.ts';
import {type PythonClient, startPython, KILL_TOLERANT_ENV} from '../support/clients/python.ts';
import {nativeTest, soakTest} from '../support/requirements.ts';
import {bySize} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';

const RELOADS = bySize({small: 2, full: 10});

/**
 * Returns a command prefix that bind-mounts a directory in a private mount namespace, which sees no later mounts, as
 * in a container.
 */
const inContainer = (from: string, to: string): readonly string[] => [
	...['unshare', '--mount', '--propagation', 'private'],
	...['sh', '-c', 'mount --bind "$1" "$2" && shift 2 && exec "$@"', 'sh', from, to],
];

/** Starts clients with files and locks open. Returns a function that asserts that none of them noticed a restart. */
const startClients = async (
	t: ExecutionContext,
	daemon: LocalDaemon,
	env: Readonly<Record<string, string>> = {},
): Promise<(log: string) => Promise<void>> => {
	const locks = path.join(daemon.mountpoint, 'locks');
	const bound = path.join(daemon.directory, 'bound');
	for (const directory of [path.join(daemon.backing, 'locks'), path.join(daemon.backing, 'part'), bound])
		mkdirSync(directory);
	const prefix = inContainer(path.join(daemon.mountpoint, 'part'), bound);
	const clients = [
		await startPython(t, [userPath, daemon.mountpoint], {env}),
		await startPython(t, [userPath, bound], {env, prefix}),
	];
	const holder = await startPython(t, [locksPath, 'hold', locks], {env});
	const contender = await startPython(t, [locksPath, 'rival', locks], {env});
	const waiter = await startPython(t, [locksPath, 'wait', locks, 'flock'], {env});
	return async log => {
		t.is((await daemon.hfs('status')).exitCode, 0);
		for (const client of clients) {
			client.child.kill('SIGTERM');
			await client.ended;
			t.regex(client.output(), /^uses\nrounds \d+ longest [\d.]+\n$/, log);
			t.log(client.output());
		}
		t.deepEqual(
			[holder, contender, waiter].map(program => program.output()),
			['held\n', 'tries\n', 'waiting\n'],
		);
		holder.child.kill('SIGKILL');
		await waiter.ended;
		t.regex(waiter.output(), /^flock had$/m);
		contender.child.kill('SIGKILL');
		await contender.ended;
	};
};

const checkClientsSurvive = async (
	t: ExecutionContext,
	{
		times,
		env,
		prefix = [],
	}: {times: number; env?: Readonly<Record<string, string>>; prefix?: readonly string[]},
	replace: (daemon: LocalDaemon, running: DaemonProcess) => Promise<DaemonProcess>,
): Promise<void> => {
	await using daemon = new LocalDaemon();
	let running = await daemon.start({}, {prefix});
	const check = await startClients(t, daemon, env);
	for (let time = 1; time <= times; time++) running = await replace(daemon, running);
	await check(running.output());
};

soakTest(
	['root', 'fuse'],
	'reload preserves open, unlinked and mapped files, locks, lock waiters, listings and working directories',
	async t =>
		// Without CAP_SYS_PTRACE, as in most containers.
		checkClientsSurvive(
			t,
			{times: RELOADS, prefix: ['setpriv', '--bounding-set', '-sys_ptrace']},
			async (daemon, running) => {
				const before = running.output().split('hekafsd: mounted').length;
				const reloaded = await daemon.hfs('reload');
				t.is(reloaded.exitCode, 0, reloaded.stderr + running.output());
				t.regex(reloaded.stdout, /^Reloaded hekafsd \S+\.\n$/);
				await waitFor(() => running.output().split('hekafsd: mounted').length > before, {
					what: 'the next hekafsd has started',
				});
				return running;
			},
		),
);

const waitForAttemptsReset = async (daemon: LocalDaemon): Promise<void> => {
	await waitFor(() => /"attempts":0/.test(readFileSync(path.join(daemon.run, 'anchor.json'), 'utf8')), {
		what: 'the takeover attempt counter is reset',
	});
};

soakTest(
	['root', 'fuse'],
	'a daemonized hekafsd restarts automatically after SIGKILL and SIGABRT',
	async t => {
		await using daemon = new LocalDaemon();
		const inBackground = ['prlimit', '--core=0', process.execPath, hekafsdPath, '--daemonize'];
		t.is((await daemon.exec([...inBackground, ...daemon.flags()])).exitCode, 0);
		const pid = (): number => Number(readFileSync(path.join(daemon.run, 'hekafsd.pid'), 'utf8'));
		const log = (): string => readFileSync(path.join(daemon.directory, 'log', 'hekafsd.log'), 'utf8');
		try {
			const check = await startClients(t, daemon, KILL_TOLERANT_ENV);
			for (const [i, signal] of (['SIGKILL', 'SIGABRT'] as const).entries()) {
				process.kill(pid(), signal);
				await waitFor(() => log().split('hekafsd: mounted').length === i + 3, {
					what: 'the next hekafsd has started',
				});
			}
			await check(log());
		} finally {
			const last = identifyProcess(pid());
			process.kill(last.pid, 'SIGTERM');
			await waitFor(() => hasExited(last), {what: 'hekafsd has exited'});
		}
		t.is(daemon.mountedType(), undefined, 'a stop unmounts');
	},
);

soakTest(
	['root', 'fuse'],
	"a takeover retains the mount's kernel request timeout, even if the sysctl has changed",
	async t => {
		await using daemon = new LocalDaemon();
		const running = await daemon.start();
		running.child.kill('SIGKILL');
		await running.ended;
		// Edits the saved value, because the sysctl would affect all mounts on the machine.
		const holderFile = path.join(daemon.run, 'anchor.json');
		const limits = '"requestLimits":{"defaultS":0,"maxS":4711}';
		writeFileSync(holderFile, readFileSync(holderFile, 'utf8').replace(/"requestLimits":\{.*?\}/, limits));
		await daemon.start();
		t.is((await daemon.hfs('reload')).exitCode, 0);
		t.true(readFileSync(holderFile, 'utf8').includes(limits));
	},
);

/** Kills hekafsd just before or after it records its own state holder, while the previous one still runs. */
const CRASH_BETWEEN_HOLDERS = `const fs = require('node:fs');
const {renameSync: rename} = fs;
fs.renameSync = (from, to) => {
	if (!to.endsWith('anchor.json')) return rename(from, to);
	if (process.env.DIES === 'after') rename(from, to);
	process.kill(process.pid, 'SIGKILL');
};`;

soakTest(['root', 'fuse'], 'the mount survives kill -9 while two state holders exist', async t => {
	const moments = ['before', 'after'];
	await checkClientsSurvive(t, {times: moments.length, env: KILL_TOLERANT_ENV}, async (daemon, running) => {
		const moment = moments.shift()!;
		const program = copyBuild(path.join(daemon.directory, moment));
		prependCode(program, CRASH_BETWEEN_HOLDERS);
		await waitForAttemptsReset(daemon);
		running.child.kill('SIGKILL');
		await running.ended;
		const dying = daemon.spawn({}, {program, env: {DIES: moment}});
		t.is((await dying.ended).signal, 'SIGKILL', dying.output());
		const next = await daemon.start();
		t.is((await daemon.hfs('status')).exitCode, 0, next.output());
		return next;
	});
});

/** Simulates a very slow machine: startup takes a minute, and the first probe of the mount times out. */
const STARTED_LONG_AGO = `const {now} = performance; performance.now = () => now.call(performance) + 60_000;`;
const LISTS_SLOWLY = `const fs = require('node:fs/promises'), {readdir} = fs, later = require('node:timers/promises').setTimeout;
let first;
fs.readdir = async (path, ...rest) => {
	if (String(path).startsWith('/proc/self/fd/')) await (first ??= later(2500));
	return readdir(path, ...rest);
};`;

soakTest(['root', 'fuse'], 'writers wait for a hekafsd that starts slowly after kill -9', async t => {
	await checkClientsSurvive(t, {times: 1, env: KILL_TOLERANT_ENV}, async (daemon, running) => {
		const program = copyBuild(path.join(daemon.directory, 'slow'));
		prependCode(program, STARTED_LONG_AGO);
		prependCode(program, LISTS_SLOWLY);
		running.child.kill('SIGKILL');
		await running.ended;
		const next = await daemon.start({}, {program});
		await waitFor(() => next.output().includes('gate open'), {what: 'the gate is open'});
		t.notRegex(next.output(), /gate refusing/);
		return next;
	});
});

const MOMENTS = bySize({small: 2, full: 12});
const MOMENT_MS = 780 / MOMENTS;

soakTest(['root', 'fuse'], 'clients survive kill -9 at any point of a reload or a takeover', async t => {
	let moment = 0;
	await checkClientsSurvive(t, {times: 2 * MOMENTS, env: KILL_TOLERANT_ENV}, async (daemon, running) => {
		await waitForAttemptsReset(daemon);
		const afterMs = Math.trunc(moment / 2) * MOMENT_MS;
		if (moment++ % 2 === 0) {
			const reloading = daemon.hfs('reload');
			await delay(afterMs);
			running.child.kill('SIGKILL');
			await running.ended;
			const next = await daemon.start();
			await reloading;
			return next;
		}
		running.child.kill('SIGKILL');
		await running.ended;
		const starting = daemon.spawn();
		await delay(afterMs);
		starting.child.kill('SIGKILL');
		await starting.ended;
		return daemon.start();
	});
});

/** Writes a file in two parts. Prints "waiting" in between and continues on SIGTERM. */
const TWO_PART_WRITER = `import os, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
fd = os.open(sys.argv[1], os.O_WRONLY | os.O_TRUNC)
os.write(fd, b'{"a":')
print('waiting', flush=True)
signal.sigwait([signal.SIGTERM])
os.write(fd, sys.argv[2].encode())
try: os.close(fd); print('saved')
except OSError as error: print(error.strerror)`;

soakTest(
	['root', 'fuse'],
	'content staged for a validator survives a restart and is not committed early',
	async t => {
		await using daemon = new LocalDaemon();
		const folder = new PluginFolder(daemon);
		folder.validator('json.mjs', ['**/*.json'], 'JSON.parse(file.text)');
		for (const name of ['good', 'bad']) writeFileSync(path.join(daemon.backing, `${name}.json`), '{}');
		const running = await daemon.start(folder.flags);
		const write = async (name: string, rest: string): Promise<PythonClient> =>
			startPython(t, ['-c', TWO_PART_WRITER, path.join(daemon.mountpoint, `${name}.json`), rest]);
		const programs = [await write('good', '1}'), await write('bad', '1')];
		t.is((await daemon.hfs('reload')).exitCode, 0, running.output());
		running.child.kill('SIGKILL');
		await running.ended;
		const next = await daemon.start(folder.flags);
		const read = (name: string): string => readFileSync(path.join(daemon.backing, `${name}.json`), 'utf8');
		t.deepEqual([read('good'), read('bad')], ['{}', '{}']);
		for (const {child} of programs) child.kill('SIGTERM');
		await Promise.all(programs.map(async ({ended}) => ended));
		t.deepEqual(
			programs.map(({output}) => output()),
			['waiting\nsaved\n', 'waiting\nOperation canceled\n'],
			next.output(),
		);
		t.deepEqual([read('good'), read('bad')], ['{"a":1}', '{}']);
	},
);

/** Repeatedly writes invalid JSON. Prints each accepted write, and finally whether any was rejected. */
const INVALID_WRITER = `import errno, os, signal, sys, time
ended = []
signal.signal(signal.SIGTERM, lambda *_: ended.append(1))
print('tries', flush=True)
refused = 0
while not ended:
    try:
        fd = os.open(sys.argv[1], os.O_WRONLY | os.O_TRUNC)
        try: os.write(fd, b'no JSON'); os.fsync(fd); print('accepted', flush=True)
        finally: os.close(fd)
    except OSError as error:
        if error.errno != errno.ECANCELED: print(error, flush=True)
        refused += 1
    time.sleep(0.01)
print('refused', refused > 0, flush=True)`;

soakTest(
	['root', 'fuse'],
	'validators keep rejecting during a reload, even if stored in the filesystem itself',
	async t => {
		await using daemon = new LocalDaemon();
		const folder = new PluginFolder(daemon);
		folder.validator('json.mjs', ['**/*.json'], 'JSON.parse(file.text)');
		renameSync(path.join(folder.directory, 'json.mjs'), path.join(daemon.backing, 'json.mjs'));
		symlinkSync(path.join(daemon.mountpoint, 'json.mjs'), path.join(folder.directory, 'json.mjs'));
		writeFileSync(path.join(daemon.backing, 'a.json'), '{}');
		const running = await daemon.start(folder.flags);
		await waitFor(async () => (await daemon.hfs('plugins')).stdout.includes('json.mjs '), {
			what: 'the validator is loaded',
		});
		const contender = await startPython(t, ['-c', INVALID_WRITER, path.join(daemon.mountpoint, 'a.json')]);
		for (let time = 1; time <= 2; time++) t.is((await daemon.hfs('reload')).exitCode, 0, running.output());
		contender.child.kill('SIGTERM');
		await contender.ended;
		t.is(contender.output(), 'tries\nrefused True\n', running.output());
	},
);

nativeTest(['root', 'fuse'], 'a reload ends while hekafsd reads a plugin in its own mount', async t => {
	await using daemon = new LocalDaemon();
	const folder = new PluginFolder(daemon);
	const running = await daemon.start(folder.flags);
	const [stored, mounted] = [path.join(daemon.backing, 'check'), path.join(daemon.mountpoint, 'check')];
	writeFileSync(stored, '#!/bin/sh\n# hekafs-paths: *.json\nexit 0\n', {mode: 0o755});
	// Hashing it outlasts the reload.
	truncateSync(stored, 2 ** 33);
	symlinkSync(mounted, path.join(folder.directory, 'check'));
	const listFiles = async () => execa('ls', ['-l', `/proc/${running.child.pid!}/fd`], {reject: false});
	await waitFor(async () => (await listFiles()).stdout.includes(mounted), {
		what: 'hekafsd has opened the plugin',
	});
	rmSync(path.join(folder.directory, 'check'));
	t.is((await daemon.hfs('reload')).exitCode, 0, running.output());
});
