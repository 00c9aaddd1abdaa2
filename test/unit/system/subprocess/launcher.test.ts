/** Tests that the launcher relays results and errors, and that its death blocks no caller. */
import {mkdtempSync, readFileSync, readlinkSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import test from 'ava';
import {execa} from 'execa';
import {pollUntil} from '../../../../src/system/util/wait.ts';
import {Launcher} from '../../../../src/system/subprocess/launcher.ts';

const T = {timeoutMs: 10_000};

// The launcher is unreferenced, so a timer must keep the event loop alive while a test waits.
const running = setInterval(() => undefined, 60_000);
test.after.always(() => clearInterval(running));

test('relays input, output, exit codes, and errors with their remedies', async t => {
	using launcher = new Launcher();
	const {run} = launcher;
	t.deepEqual(await run('sh', ['-c', 'cat; echo no >&2; exit 3'], {...T, input: 'yes'}), {
		exitCode: 3,
		stdout: 'yes',
		stderr: 'no\n',
	});
	const missing = await t.throwsAsync(run('glfsheal-missing', [], T), {code: 'HEKAFS_PROGRAM_MISSING'});
	t.regex((missing as {remedy?: string}).remedy ?? '', /^Install glfsheal-missing/);
	await t.throwsAsync(run('sleep', ['30'], {timeoutMs: 100}), {code: 'HEKAFS_TIMEOUT'});
	const parent = await run('sh', ['-c', 'echo $PPID'], T);
	t.is(launcher.pid, Number(parent.stdout));
});

test('aborting a call kills its subprocess', async t => {
	using launcher = new Launcher();
	const controller = new AbortController();
	const pending = launcher.run('sleep', ['31.7'], {...T, signal: controller.signal});
	controller.abort(new Error('no more'));
	await t.throwsAsync(pending, {message: 'no more'});
	// Lists the launcher's children, which include this cat.
	const children = async (): Promise<string> =>
		(await launcher.run('cat', [`/proc/${launcher.pid}/task/${launcher.pid}/children`], T)).stdout;
	const only = /^\d+ $/;
	for (let i = 0; i < 100 && !only.test(await children()); i++);
	t.regex(await children(), only);
});

test('rejects pending calls when the launcher is killed, and restarts it for the next call', async t => {
	using launcher = new Launcher();
	const pid = launcher.pid!;
	const pending = launcher.run('sleep', ['5'], T);
	process.kill(pid, 'SIGKILL');
	await t.throwsAsync(pending, {code: 'HEKAFS_PROGRAM_FAILED'});
	t.is((await launcher.run('echo', ['again'], T)).stdout, 'again\n');
	t.not(launcher.pid, pid);
});

const ECHO = `process.on('message', text => { console.log('heard'); process.send('no ' + text); if (text === 'end') process.exit(4); })`;

test('relays the messages and exit status of sandboxed processes', async t => {
	using launcher = new Launcher();
	const received: unknown[] = [];
	const options = {env: {WORD: 'hello'}, input: Buffer.from('some content')};
	const reader = launcher.spawnSandboxed(['sh', '-c', 'cat; echo " $WORD"; exit 2'], options);
	t.deepEqual(await reader.ended, {
		code: 2,
		how: 'exited with code 2',
		output: 'some content hello\n',
	});
	const responder = launcher.spawnSandboxed([process.execPath, '-e', ECHO], {
		env: {},
		onMessage: text => received.push(text),
	});
	responder.send('end');
	t.like(await responder.ended, {code: 4, output: 'heard\n'});
	t.deepEqual(received, ['no end']);
	const sleeper = launcher.spawnSandboxed(['sh', '-c', 'sleep 100 & sleep 100'], {env: {}});
	sleeper.kill();
	t.like(await sleeper.ended, {code: null, how: 'killed by SIGKILL'});
	const orphan = launcher.spawnSandboxed(['sleep', '100'], {env: {}});
	process.kill(launcher.pid!, 'SIGKILL');
	t.like(await orphan.ended, {code: null, how: 'the launcher process exited'});
	const tooLong = launcher.spawnSandboxed(['true', 'x'.repeat(3 << 20)], {env: {}});
	t.regex((await tooLong.ended).how, /cannot be started|E2BIG/);
});

const REPLACED = `
const {Launcher} = await import(process.argv[1]);
process.umask(0o027);
const launcher = new Launcher();
process.umask(0);
process.kill(launcher.pid, 'SIGKILL');
await launcher.run('true', [], {timeoutMs: 10_000}).catch(() => undefined);
console.log((await launcher.run('sh', ['-c', 'umask'], {timeoutMs: 10_000})).stdout);
launcher[Symbol.dispose]();
`;

test("subprocesses get hekafsd's initial umask, even after the launcher restarts", async t => {
	const module = new URL('../../../../src/system/subprocess/launcher.js', import.meta.url).href;
	const {stdout} = await execa(process.execPath, ['--input-type=module', '-e', REPLACED, module]);
	t.is(stdout.trim(), '0027');
});

/** Waits until the launcher is a shell and is blocked. */
const waitUntilAsleep = async (pid: number): Promise<boolean> => {
	const isShell = (): boolean => readlinkSync(`/proc/${pid}/exe`).endsWith('/bash');
	const isBlocked = (): boolean => readFileSync(`/proc/${pid}/stat`, 'latin1').includes('(hekafsd-run) S ');
	return pollUntil(() => isShell() && isBlocked() && isShell(), {intervalMs: 10, timeoutMs: 60_000});
};

test('an idle launcher sleeps as a shell, and wakes with the same PID', async t => {
	using launcher = new Launcher(0);
	const pid = launcher.pid!;
	const runInLauncher = async (): Promise<boolean> =>
		t.is((await launcher.run('sh', ['-c', 'echo $PPID'], T)).stdout, `${pid}\n`);
	t.true(await waitUntilAsleep(pid));
	await runInLauncher();
	// This timer follows the idle timer, so the next request arrives while the launcher is falling asleep.
	await delay(0);
	await runInLauncher();
	const sandboxed = launcher.spawnSandboxed(['sh', '-c', 'exit 7'], {env: {}});
	t.like(await sandboxed.ended, {code: 7});
	t.true(await waitUntilAsleep(pid));
});

const MONITORED = `
const [system, note] = process.argv.slice(1);
const {Launcher} = await import(system + 'subprocess/launcher.js');
const {startStateHolder} = await import(system + 'posix/state-holder.js');
const {identifyProcess} = await import(system + 'posix/process-status.js');
const launcher = new Launcher(0);
const anchor = identifyProcess(startStateHolder());
(await import('node:fs')).writeFileSync(note, JSON.stringify({anchor}));
const next = ['sh', '-c', 'echo restarted; kill -KILL ' + anchor.pid];
launcher.startCrashMonitor({hekafsd: identifyProcess(process.pid), anchor, note, connection: 0, next});
console.log(launcher.pid);
setInterval(() => undefined, 60_000);
`;

test('a crash wakes the sleeping launcher, which starts the next hekafsd', async t => {
	const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-launcher-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const args = [
		new URL('../../../../src/system/', import.meta.url).href,
		path.join(directory, 'anchor.json'),
	];
	const daemon = execa(process.execPath, ['--input-type=module', '-e', MONITORED, ...args], {reject: false});
	const launcher = await new Promise<number>(resolve => {
		daemon.stdout.once('data', line => resolve(Number(line)));
	});
	t.true(await waitUntilAsleep(launcher));
	daemon.kill('SIGKILL');
	// The output ends when the state holder and the launcher have exited.
	t.regex((await daemon).stdout, /^restarted$/m);
});
