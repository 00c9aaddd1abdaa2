/** The lock that each request holds while it creates a name. A second descriptor stands for another node. */
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {type Caller} from '../../../src/fuse/filesystem.ts';
import {type ThreadContext} from '../../../src/overlay/context.ts';
import {fileOperations} from '../../../src/overlay/passthrough/files.ts';
import {nameOperations} from '../../../src/overlay/passthrough/names.ts';
import {Errno, isErrno} from '../../../src/system/posix/errno.ts';
import {O} from '../../../src/system/posix/files.ts';
import {cstring} from '../../../src/system/posix/libc.ts';
import {type ByteLock, F, OFFSET_MAX, ofdGetLock} from '../../../src/system/posix/locks.ts';
import {RENAME} from '../../../src/system/posix/names.ts';

const CALLER: Caller = {unique: 0n, uid: 0, gid: 0, pid: 0, suppGroup: undefined};
const [OLD, NEW] = [cstring('old'), cstring('new')];
const DIRECTORY = 70;

/** Creates operations that fail at their first step under the lock, and record that lock. */
const setUp = (t: ExecutionContext, lockFlags: string) => {
	const directory = fs.mkdtempSync(join(tmpdir(), 'hekafs-names-'));
	const other = fs.openSync(join(directory, 'names'), 'w+');
	const own = fs.openSync(join(directory, 'names'), lockFlags);
	t.teardown(() => {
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
		root: {isFuse: true},
		lease: {isInCluster: true},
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
	return {ops: {...nameOperations(ctx), ...fileOperations(ctx)}, seen, recordLock};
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
