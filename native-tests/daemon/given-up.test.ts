/** If no hekafsd can take over a mount, the mount is aborted so that clients do not block indefinitely (ADR-0081). */
import path from 'node:path';
import type {ExecutionContext} from 'ava';
import {LocalDaemon, type Running} from '../support/local-daemon.ts';
import {copyBuild, makeIncompatible, prepend} from '../support/other-build.ts';
import {type Program, startPython} from '../support/python.ts';
import {nativeTest} from '../support/requirements.ts';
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

const startWriter = async (t: ExecutionContext, daemon: LocalDaemon): Promise<Program> =>
	startPython(t, ['-c', WRITER, path.join(daemon.mountpoint, 'file')]);

const isReleased = async (t: ExecutionContext, writer: Program): Promise<void> => {
	await waitFor(() => writer.output().includes('the mount has ended'), {what: 'the writer gets an error'});
	t.pass();
};

const isMountedAnew = async (
	t: ExecutionContext,
	daemon: LocalDaemon,
	next: Running,
	why: RegExp,
): Promise<void> => {
	t.regex(next.output(), /cannot take over from the previous hekafsd: .*remounting/);
	t.regex(next.output(), why);
	t.is((await daemon.shell('echo new >"$1"/other && cat "$1"/other')).stdout, 'new\n', next.output());
};

const kill = async ({child, ended}: Running): Promise<void> => {
	child.kill('SIGKILL');
	await ended;
};

nativeTest(
	NEEDS,
	'after a crash, an incompatible hekafsd logs why it cannot take over and remounts',
	async t => {
		await using daemon = new LocalDaemon();
		const program = copyBuild(daemon.directory);
		makeIncompatible(program);
		const running = await daemon.start();
		const writer = await startWriter(t, daemon);
		await kill(running);
		await isMountedAnew(t, daemon, await daemon.start({}, {program}), /another version/);
		await isReleased(t, writer);
	},
);

nativeTest(NEEDS, 'after a reload, a hekafsd that cannot read the handover state remounts', async t => {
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
	await isMountedAnew(t, daemon, running, /another version/);
	await isReleased(t, writer);
});

nativeTest(NEEDS, 'after three takeovers crash in a row, the fourth hekafsd remounts', async t => {
	await using daemon = new LocalDaemon();
	const dying = copyBuild(daemon.directory);
	const dies = 'process.stdout.write = () => process.kill(process.pid, "SIGKILL");';
	prepend(dying, dies);
	const running = await daemon.start();
	const writer = await startWriter(t, daemon);
	await kill(running);
	for (let time = 1; time <= 3; time++) {
		const next = daemon.spawn({}, {program: dying});
		t.is((await next.ended).signal, 'SIGKILL', next.output());
		t.is(writer.output(), 'uses\n');
	}
	await isMountedAnew(t, daemon, await daemon.start(), /the last 3 takeovers crashed/);
	await isReleased(t, writer);
});

nativeTest(NEEDS, 'the mount is aborted if no hekafsd starts after a crash or during a reload', async t => {
	await using killed = new LocalDaemon();
	await using reloaded = new LocalDaemon();
	const program = copyBuild(reloaded.directory);
	const [running] = await Promise.all([killed.start(), reloaded.start({}, {program})]);
	const writers = [await startWriter(t, killed), await startWriter(t, reloaded)];
	await kill(running);
	const dies = 'if (process.env.HEKAFS_LEFT) process.kill(process.pid, "SIGKILL");';
	prepend(program, dies);
	const [status] = await Promise.all([killed.hfs('status'), reloaded.hfs('reload')]);
	t.is(status.exitCode, 5, status.stderr);
	for (const writer of writers) await isReleased(t, writer);
	await waitFor(() => running.output().includes('aborting the mount'), {what: 'the log says so'});
	await killed.start();
	t.is((await killed.shell('cat "$1"/file')).stdout, 'x');
});
