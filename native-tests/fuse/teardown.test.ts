/**
 * How FUSE sessions end: unmount with open files or hung operations, external unmount, abort, startup failure and
 * process exit.
 */
import fs from 'node:fs';
import os from 'node:os';
import path from 'node:path';
import {fileURLToPath} from 'node:url';
import test from 'ava';
import {eventually, run, start} from '../support/child.ts';
import {waitForExitCodes, isMounted, withMount} from '../support/overlay/memory-mount.ts';
import {SLOT, createMemoryState} from '../support/overlay/memory-state.ts';
import {mountSession} from '../../src/fuse/session.ts';
import {getErrorCode} from '../../src/system/errors.ts';
import {bySize} from '../support/size.ts';

const descriptors = (): number => fs.readdirSync('/proc/self/fd').length;
const threads = (): number => fs.readdirSync('/proc/self/task').length;
const countFuseDescriptors = (): number =>
	fs.readdirSync('/proc/self/fd').filter(fd => {
		try {
			return fs.readlinkSync(`/proc/self/fd/${fd}`) === '/dev/fuse';
		} catch {
			// The descriptor used for the listing is already closed.
			return false;
		}
	}).length;

/** Number of mount and unmount cycles. HEKAFS_MOUNT_ROUNDS overrides it. */
const ROUNDS = Number(process.env['HEKAFS_MOUNT_ROUNDS'] ?? bySize({small: 2, full: 40}));

test.serial(`unmounts with a file open; ${ROUNDS} rounds leak no descriptor and no thread`, async t => {
	const round = async (): Promise<void> =>
		withMount(t, {workers: 2}, async ({mountpoint, session}) => {
			const reader = start('sh', ['-c', `exec 3<${mountpoint}/plain; echo open; exec sleep 30`]);
			await eventually('the file is open', () => session.stats().requests > 3);
			await session.unmount();
			t.is(await session.closed, 'unmounted');
			t.is(session.stats().workers, 0);
			reader.child.kill('SIGKILL');
			await reader.result;
		});
	await round();
	const before = {descriptors: descriptors(), threads: threads()};
	for (let i = 0; i < ROUNDS; i++) await round();
	await eventually('descriptors are released', () => descriptors() <= before.descriptors);
	await eventually('threads have exited', () => threads() <= before.threads);
});

test.serial('unmounts with operations hung', async t => {
	await withMount(t, {deadlineMs: 60_000}, async ({mountpoint, session, slots}) => {
		const hung = Array.from({length: 6}, (_, i) => start('stat', [`${mountpoint}/hang${i}`]));
		await eventually('the operations hang', () => slots[SLOT.hung]! >= 3);
		const startMs = performance.now();
		await session.unmount();
		t.true(performance.now() - startMs < 30_000);
		t.deepEqual(new Set(await waitForExitCodes(hung)), new Set([1]));
		// Nothing releases the hung operations, so only termination ends their threads.
		await eventually('no thread is stuck', () => session.stats().workers === 0);
	});
});

test.serial('a thread that hangs in a system call does not block the unmount', async t => {
	const fifo = path.join(os.tmpdir(), `hekafs-fuse-fifo-${process.pid}`);
	t.is((await run('mkfifo', [fifo])).code, 0);
	const state = createMemoryState(fifo);
	await withMount(t, {workerData: state}, async ({mountpoint, session}) => {
		const stuck = start('stat', [`${mountpoint}/stuck`]);
		await eventually('the lookup hangs', () => new Int32Array(state.slots)[SLOT.hung] === 1);
		const startMs = performance.now();
		await session.unmount();
		t.true(performance.now() - startMs < 30_000);
		t.is(session.stats().workers, 1);
		t.is(countFuseDescriptors(), 1, 'the descriptor stays open, or the thread could reply into another file');
		t.is((await stuck.result).code, 1);
		// Opening the other end of the FIFO unblocks the thread.
		fs.closeSync(fs.openSync(fifo, 'w'));
		await eventually('the thread ends', () => session.stats().workers === 0);
	});
	// The FIFO's descriptor leaks, because the thread was terminated before it could close it.
	t.is(countFuseDescriptors(), 0);
	fs.unlinkSync(fifo);
});

for (const [program, ...flags] of [
	['umount', '-l'],
	['fusermount3', '-u'],
] as const)
	test.serial(`${program} ${flags.join(' ')} from outside ends the session`, async t => {
		await withMount(t, {}, async ({mountpoint, session}) => {
			t.is((await run(program, [...flags, mountpoint])).code, 0);
			t.is(await session.closed, 'unmounted');
			await eventually('the workers end', () => session.stats().workers === 0);
		});
	});

test.serial('an abort through fusectl ends the session as aborted and removes the dead mount', async t => {
	await withMount(t, {}, async ({mountpoint, session}) => {
		fs.writeFileSync(`/sys/fs/fuse/connections/${session.connection}/abort`, '1');
		t.is(await session.closed, 'aborted');
		await eventually('the dead mount is removed', () => !isMounted(mountpoint));
	});
});

test.serial('a failing worker module fails the mount and leaks nothing', async t => {
	const mountpoint = fs.mkdtempSync(path.join(os.tmpdir(), 'hekafs-fuse-'));
	const before = descriptors();
	const error = await t.throwsAsync(
		mountSession({
			mountpoint,
			fsname: 'memory',
			subtype: 'test',
			workerModule: new URL('./absent.js', import.meta.url),
			workerData: undefined,
		}),
	);
	t.is(getErrorCode(error), 'HEKAFS_MOUNT_FAILED');
	t.false(isMounted(mountpoint));
	await eventually('descriptors are released', () => descriptors() <= before);
	fs.rmdirSync(mountpoint);
});

test.serial('a process that exits without unmounting does not hang and leaves no mount', async t => {
	const mountpoint = fs.mkdtempSync(path.join(os.tmpdir(), 'hekafs-fuse-'));
	const program = fileURLToPath(new URL('../support/overlay/exits-mounted.js', import.meta.url));
	const result = await run(process.execPath, [program, mountpoint]);
	t.is(result.code, 3, result.stderr);
	t.false(isMounted(mountpoint));
	fs.rmdirSync(mountpoint);
});
