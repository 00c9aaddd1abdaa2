/** If no hekafsd can take over a mount, the mount is aborted so that clients do not block indefinitely (ADR-0080). */
import path from 'node:path';
import type {ExecutionContext} from 'ava';
import {LocalDaemon, type DaemonProcess} from '../support/daemon/local-daemon.ts';
import {changeMainBundle, copyBuild, makeIncompatible, prependCode} from '../support/daemon/other-build.ts';
import {type PythonClient, startPython} from '../support/clients/python.ts';
import {nativeTest, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = ['root', 'fuse'] as const;

/** Writes to an open file until the mount is aborted. */
const WRITER = `import errno, os, sys, time
fd = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT)
print('uses', flush=True)
while True:
    try: os.pwrite(fd, b'x', 0)
    except OSError as error:
        if error.errno in (errno.ENOTCONN, errno.ECONNABORTED): break
    time.sleep(0.01)
print('the mount has ended')`;

const startWriter = async (t: ExecutionContext, daemon: LocalDaemon): Promise<PythonClient> =>
	startPython(t, ['-c', WRITER, path.join(daemon.mountpoint, 'file')]);

const checkWriterReleased = async (t: ExecutionContext, writer: PythonClient): Promise<void> => {
	await waitFor(() => writer.output().includes('the mount has ended'), {what: 'the writer gets an error'});
	t.pass();
};

const checkRemounted = async (
	t: ExecutionContext,
	daemon: LocalDaemon,
	next: DaemonProcess,
	reason: RegExp,
): Promise<void> => {
	t.regex(next.output(), /cannot take over from the previous hekafsd: .*remounting/);
	t.regex(next.output(), reason);
	t.is((await daemon.shell('echo new >"$1"/other && cat "$1"/other')).stdout, 'new\n', next.output());
};

const kill = async ({child, ended}: DaemonProcess): Promise<void> => {
	child.kill('SIGKILL');
	await ended;
};

for (const [part, change] of Object.entries({workers: makeIncompatible, 'main thread': changeMainBundle}))
	soakTest(
		NEEDS,
		`after a crash, a hekafsd with other code in its ${part} logs why it cannot take over and remounts`,
		async t => {
			await using daemon = new LocalDaemon();
			const program = copyBuild(daemon.directory);
			change(program);
			const running = await daemon.start();
			const writer = await startWriter(t, daemon);
			await kill(running);
			await checkRemounted(t, daemon, await daemon.start({}, {program}), /another version/);
			await checkWriterReleased(t, writer);
		},
	);

soakTest(NEEDS, 'after a reload, a hekafsd that cannot read the handover state remounts', async t => {
	await using daemon = new LocalDaemon();
	const program = copyBuild(daemon.directory);
	const running = await daemon.start({}, {program});
	const writer = await startWriter(t, daemon);
	makeIncompatible(program);
	await daemon.hfs('reload');
	await waitFor(
		() => running.output().split('hekafsd: mounted').length > 2 || running.child.exitCode !== null,
		{
			what: 'the next hekafsd has started',
		},
	);
	await checkRemounted(t, daemon, running, /another version/);
	await checkWriterReleased(t, writer);
});

soakTest(NEEDS, 'after three takeovers crash in a row, the fourth hekafsd remounts', async t => {
	await using daemon = new LocalDaemon();
	const dying = copyBuild(daemon.directory);
	const crashCode = 'process.stdout.write = () => process.kill(process.pid, "SIGKILL");';
	prependCode(dying, crashCode);
	const running = await daemon.start();
	const writer = await startWriter(t, daemon);
	await kill(running);
	for (let attempt = 1; attempt <= 3; attempt++) {
		const next = daemon.spawn({}, {program: dying});
		t.is((await next.ended).signal, 'SIGKILL', next.output());
		t.is(writer.output(), 'uses\n');
	}
	await checkRemounted(t, daemon, await daemon.start(), /the last 3 takeovers crashed/);
	await checkWriterReleased(t, writer);
});

/** Stops a hekafsd when it counts its attempt at a takeover. */
const STOP_IN_TAKEOVER = `const fs = require('node:fs'), {writeSync} = fs;
fs.writeSync = (...args) => {
	if (String(args[1]).includes('"attempts":1')) {
		fs.writeSync = writeSync;
		console.log('stopped in the takeover');
		process.kill(process.pid, 'SIGSTOP');
	}
	return writeSync(...args);
};`;

nativeTest(
	NEEDS,
	'the mount is aborted after a crash or during a reload, unless a takeover has begun',
	async t => {
		// This daemon is killed first, so its time limit ends before those of the others.
		await using late = new LocalDaemon();
		const stopping = copyBuild(late.directory);
		prependCode(stopping, STOP_IN_TAKEOVER);
		await using killed = new LocalDaemon();
		await using reloaded = new LocalDaemon();
		const program = copyBuild(reloaded.directory);
		const [first, running] = await Promise.all([late.start(), killed.start(), reloaded.start({}, {program})]);
		const writers = [await startWriter(t, killed), await startWriter(t, reloaded)];
		const lateWriter = await startWriter(t, late);
		await kill(first);
		const next = late.spawn({}, {program: stopping});
		await waitFor(() => next.output().includes('stopped in the takeover'), {what: 'the takeover has begun'});
		await kill(running);
		const crashCode = 'if (process.env.HEKAFS_LEFT) process.kill(process.pid, "SIGKILL");';
		prependCode(program, crashCode);
		const [status] = await Promise.all([killed.hfs('status'), reloaded.hfs('reload')]);
		t.is(status.exitCode, 5, status.stderr);
		for (const writer of writers) await checkWriterReleased(t, writer);
		await waitFor(() => running.output().includes('aborting the mount'), {what: 'the abort is logged'});
		next.child.kill('SIGCONT');
		t.is((await late.shell('cat "$1"/file')).stdout, 'x', next.output());
		t.is(lateWriter.output(), 'uses\n');
		await killed.start();
		t.is((await killed.shell('cat "$1"/file')).stdout, 'x');
	},
);
