/** The lock that each request holds while it creates a name. A second descriptor stands for another node. */
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {type Caller} from '../../../src/fuse/filesystem.ts';
import {type ThreadContext} from '../../../src/overlay/context.ts';
import {fileOperations} from '../../../src/overlay/passthrough/files.ts';
import {nameOperations} from '../../../src/overlay/passthrough/names.ts';
import {withNameLock} from '../../../src/overlay/passthrough/cluster-lock.ts';
import {BurstLocks, createBurstBuffers, SLICE_MS} from '../../../src/overlay/tables/burst-locks.ts';
import {Errno, isErrno} from '../../../src/system/posix/errno.ts';
import {O} from '../../../src/system/posix/files.ts';
import {cstring} from '../../../src/system/posix/libc.ts';
import {type ByteLock, F, OFFSET_MAX, ofdGetLock, ofdSetLock} from '../../../src/system/posix/locks.ts';
import {RENAME} from '../../../src/system/posix/names.ts';

const CALLER: Caller = {unique: 0n, uid: 0, gid: 0, pid: 0, suppGroup: undefined};
const [OLD, NEW] = [cstring('old'), cstring('new')];
const DIRECTORY = 70;

/** Creates operations that fail at their first step under the lock, and record that lock. */
const setUp = (t: ExecutionContext, lockFlags: string) => {
	const directory = fs.mkdtempSync(join(tmpdir(), 'hekafs-names-'));
	const other = fs.openSync(join(directory, 'names'), 'w+');
	const own = fs.openSync(join(directory, 'names'), lockFlags);
	const state = {nowMs: 0, isAlone: false, wakes: 0};
	const burstLocks = new BurstLocks(createBurstBuffers(), () => state.nowMs);
	t.teardown(() => {
		burstLocks.release(1);
		for (const fd of [own, other]) fs.closeSync(fd);
		fs.rmSync(directory, {recursive: true});
	});
	const seen = {locks: new Array<Pick<ByteLock, 'type' | 'start'>>(), closes: 0};
	const recordLock = (): 0 | Errno => {
		const lock = ofdGetLock(other, F.WRLCK, 0n, OFFSET_MAX);
		if (isErrno(lock) || lock.type === F.UNLCK) return 0;
		seen.locks.push({type: lock.type, start: lock.start});
		return Errno.ENOSPC;
	};
	const use = (_nodeid: unknown, _generation: unknown, run: (fd: number) => unknown): unknown => run(own);
	// Cast: the operations use no other part before they fail.
	// Cast: the operations under test use only these members of the context.
	const ctx = {
		guard: {isResent: () => false, isAnswered: () => false, mutate: (run: (at: number) => unknown) => run(1)},
		root: {isFuse: true, wake: () => state.wakes++},
		lease: {isInCluster: true, seemsAlone: () => state.isAlone},
		burstLocks,
		names: {beginChange: () => new DisposableStack()},
		resolver: {
			inDirectory: use,
			withFile: use,
			withNameLockFile: use,
			closeNameLockFile: () => seen.closes++,
			statName: recordLock,
		},
		inoOf: BigInt,
		existsBelowQuorum: () => false,
		checkXattrBudget: recordLock,
	} as unknown as ThreadContext;
	return {ops: {...nameOperations(ctx), ...fileOperations(ctx)}, seen, recordLock, ctx, state, other};
};

test('RENAME_NOREPLACE locks its target exclusively, and every other creation shares that lock', t => {
	const {ops, seen, recordLock} = setUp(t, 'r+');
	ops.rename(CALLER, 71, OLD, DIRECTORY, NEW, RENAME.NOREPLACE);
	ops.rename(CALLER, 71, OLD, DIRECTORY, NEW, 0);
	ops.create(CALLER, DIRECTORY, NEW, O.WRONLY, 0o644);
	ops.mkdir(CALLER, DIRECTORY, NEW, 0o755);
	ops.mknod(CALLER, DIRECTORY, NEW, 0o644, 0);
	ops.symlink(CALLER, DIRECTORY, NEW, OLD);
	ops.link(CALLER, 72, DIRECTORY, NEW);
	// The directory's inode number, and the CRC-32 of the name. Nodes of different versions must agree on it.
	const start = BigInt(DIRECTORY) ^ 0x6be34445n;
	t.deepEqual(
		seen.locks,
		[F.WRLCK, ...new Array<number>(6).fill(F.RDLCK)].map(type => ({type, start})),
	);
	t.deepEqual([recordLock(), seen.closes], [0, 0]);
});

test('creates no name without its lock, and opens the lock file again', t => {
	const {ops, seen} = setUp(t, 'a');
	t.is(ops.mkdir(CALLER, DIRECTORY, NEW, 0o755), Errno.EBADF);
	t.is(seen.closes, 1);
});

/** Like `setUp`, for a node that no other node's announcement disturbs. */
const setUpBurst = (t: ExecutionContext) => {
	const {ctx, state, other} = setUp(t, 'r+');
	state.isAlone = true;
	/** Describes the lock that another node finds on a name of `DIRECTORY`. */
	const findLock = (): string => {
		const lock = ofdGetLock(other, F.WRLCK, 0n, 2n ** 32n - 1n);
		if (isErrno(lock) || lock.type === F.UNLCK) return 'none';
		if (lock.start === lock.end) return lock.type === F.WRLCK ? 'exclusive' : 'name';
		return lock.start === 0n && lock.end === 2n ** 32n - 1n ? 'directory' : 'other';
	};
	const create = (during = findLock, mode: 'shared' | 'exclusive' = 'shared', parent = DIRECTORY): unknown =>
		withNameLock(ctx, {parent, name: NEW}, mode, 1, during);
	return {burstLocks: ctx.burstLocks, state, other, findLock, create};
};

test('a burst of creations shares one lock on the directory, which ends with its time slice', t => {
	const {burstLocks, state, findLock, create} = setUpBurst(t);
	t.deepEqual([create(), create(), findLock()], ['name', 'name', 'none']);
	t.is(burstLocks.getRemainingMs(1), Infinity);
	t.deepEqual([create(), create(), state.wakes], ['directory', 'directory', 1]);
	state.nowMs = SLICE_MS - 1;
	burstLocks.releaseExpired(1);
	t.deepEqual([findLock(), burstLocks.getRemainingMs(1)], ['directory', 1]);
	state.nowMs = SLICE_MS;
	burstLocks.releaseExpired(1);
	t.deepEqual([findLock(), create(), findLock()], ['none', 'name', 'none']);
});

test('a creation keeps the lock of its burst beyond the time slice, and no later one relies on it', t => {
	const {burstLocks, state, findLock, create} = setUpBurst(t);
	for (let i = 0; i < 2; i++) create();
	const stall = (): string => {
		state.nowMs += SLICE_MS;
		burstLocks.release(1);
		return findLock();
	};
	t.deepEqual([create(stall), findLock()], ['directory', 'none']);
	for (let i = 0; i < 3; i++) create();
	state.nowMs += SLICE_MS;
	t.is(findLock(), 'directory', 'no thread has released the expired lock yet');
	t.is(
		burstLocks.use(0, 1, () => Errno.EAGAIN, findLock),
		Errno.EAGAIN,
	);
});

test("the lock of a burst covers no other directory, and yields to this node's RENAME_NOREPLACE", t => {
	const {other, findLock, create} = setUpBurst(t);
	for (let i = 0; i < 3; i++) create();
	const isLocked = (): string => String(ofdSetLock(other, F.WRLCK, 2n ** 32n, OFFSET_MAX) === Errno.EAGAIN);
	t.is(create(isLocked, 'shared', 2 ** 32), 'true');
	t.deepEqual([create(findLock, 'exclusive'), create()], ['exclusive', 'name']);
});

test('a burst locks single names while another node writes, or holds a name of the directory', t => {
	const {state, other, create} = setUpBurst(t);
	state.isAlone = false;
	t.deepEqual([create(), create(), create()], ['name', 'name', 'name']);
	state.isAlone = true;
	ofdSetLock(other, F.WRLCK, 0n, 0n);
	t.is(create(), 'name');
});
