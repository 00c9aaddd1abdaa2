/** Serializes requests across the cluster, with locks on empty files in the internal metadata. */
import {crc32} from 'node:zlib';
import {openOrCreate} from '../../system/backing/open-or-create.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {close, O, openat} from '../../system/posix/files.ts';
import {cstring} from '../../system/posix/libc.ts';
import {F, flock, LOCK, ofdSetLock} from '../../system/posix/locks.ts';
import {closeAfter, reopen} from '../../system/posix/blocking.ts';
import {type ThreadContext} from '../context.ts';
import {pause} from '../guard.ts';
import {mapReconnectError} from '../reopen-handles.ts';
import {type Dentry} from '../tables/inode-layout.ts';

const LOCK_MODE = 0o600;
/** The locks of a dead node are released within 4 s (GLUSTER.md G4). Shorter than the deadline of a request. */
const WAIT_MS = 6000;
const FIRST_PAUSE_MS = 1;
const LONGEST_PAUSE_MS = 16;
/** The bytes of one directory's names differ only in the bits of the name's CRC-32. */
const NAME_BITS = 32n;

/** Polls for a lock, because a blocking call cannot be cancelled. */
const acquireLock = (tryLock: () => 0 | Errno): 0 | Errno => {
	const deadlineMs = performance.now() + WAIT_MS;
	for (let pauseMs = FIRST_PAUSE_MS; ; pauseMs = Math.min(2 * pauseMs, LONGEST_PAUSE_MS)) {
		const result = mapReconnectError(tryLock());
		if (result !== Errno.EAGAIN) return result;
		if (performance.now() >= deadlineMs) return Errno.ETIMEDOUT;
		pause(pauseMs * (0.5 + Math.random() / 2));
	}
};

const runUnlessAnswered = <T>({guard}: ThreadContext, change: () => T): T | Errno =>
	guard.isAnswered() && !guard.isCompleting ? Errno.EINTR : change();

const openLockFile = (metadata: number, name: string): number =>
	openOrCreate(`/proc/self/fd/${metadata}/${name}`, flags =>
		openat(metadata, cstring(name), O.RDWR | O.CLOEXEC | O.NOFOLLOW | flags, LOCK_MODE),
	);

/**
 * Runs `change` under a cluster-wide lock. A local backing filesystem needs none.
 * @param name The lock file in `.hekafs`.
 * @returns The result of `change`; -ETIMEDOUT if the lock stayed busy for 6 s; -EINTR if the client no longer waits;
 *   another negative errno from open(2) or flock(2).
 */
export const withClusterLock = <T>(
	ctx: ThreadContext,
	name: 'renames' | 'xattrs',
	generation: number,
	change: () => T,
): T | Errno => {
	if (!ctx.root.isFuse) return change();
	const opened = ctx.resolver.inMetadataDirectory(generation, metadata => openLockFile(metadata, name));
	return closeAfter(opened, fd => {
		const locked = acquireLock(() => flock(fd, LOCK.EX | LOCK.NB));
		if (isErrno(locked)) return locked;
		const result = runUnlessAnswered(ctx, change);
		// Unlock explicitly: after close(2) the kernel releases the lock asynchronously.
		flock(fd, LOCK.UN);
		return result;
	});
};

const openNameLocks = (metadata: number): number => openLockFile(metadata, 'names');

/** Returns a new descriptor with a shared lock on all names in a range of `BurstLocks`, or a negative errno. Never waits. */
const lockRange = ({resolver}: ThreadContext, range: number, generation: number): number => {
	const fd = resolver.withNameLockFile(generation, openNameLocks, shared => reopen(shared, O.RDONLY));
	if (isErrno(fd)) return fd;
	const locked = ofdSetLock(fd, F.RDLCK, BigInt(range) << NAME_BITS, (BigInt(range + 1) << NAME_BITS) - 1n);
	if (locked === 0) return fd;
	close(fd);
	return locked;
};

/** Runs `change` under the shared lock on all names of a directory, if it belongs to a burst. Otherwise returns a negative errno. */
const withBurstLock = <T>(
	ctx: ThreadContext,
	parent: number,
	range: number,
	generation: number,
	change: () => T,
): {readonly result: T | Errno} | Errno => {
	const {burstLocks, lease, root} = ctx;
	const isInBurst = burstLocks.countCreation(range);
	let isNew = false;
	const lock = (): number => {
		// One lock after another would starve another node's RENAME_NOREPLACE.
		isNew = isInBurst && lease.seemsAlone(parent);
		return isNew ? lockRange(ctx, range, generation) : Errno.EAGAIN;
	};
	return burstLocks.use(range, generation, lock, () => {
		// The root thread releases the lock.
		if (isNew) root.wake();
		return {result: runUnlessAnswered(ctx, change)};
	});
};

/**
 * Runs `change`, which may give a file this name, under a cluster-wide lock on the name.
 *
 * GlusterFS has no RENAME_NOREPLACE, so that is a lookup and a rename under the exclusive lock. Every other request that
 * creates a name holds the shared lock, so none takes effect between those two steps. The lock is one byte of
 * `.hekafs/names`. All threads use one descriptor, because the kernel serializes this node's changes of a directory.
 *
 * A lease cannot replace the shared lock, because a creation can reach the servers after the lease has ended. A burst of
 * creations instead shares one lock on all names of the directory; see `BurstLocks`.
 * @returns As `withClusterLock`.
 */
export const withNameLock = <T>(
	ctx: ThreadContext,
	{parent, name}: Dentry,
	mode: 'shared' | 'exclusive',
	generation: number,
	change: () => T,
): T | Errno => {
	const {root, lease, resolver} = ctx;
	if (!root.isFuse || !lease.isInCluster) return change();
	// All nodes and versions must compute the same offset.
	const byte = BigInt.asUintN(62, ctx.inoOf(parent) ^ BigInt(crc32(name)));
	if (mode === 'exclusive') ctx.burstLocks.release(generation);
	else {
		const done = withBurstLock(ctx, parent, Number(byte >> NAME_BITS), generation, change);
		if (!isErrno(done)) return done.result;
	}
	const lock = {wasReleased: false};
	const result = resolver.withNameLockFile(generation, openNameLocks, fd => {
		const locked = acquireLock(() => ofdSetLock(fd, mode === 'shared' ? F.RDLCK : F.WRLCK, byte, byte));
		if (isErrno(locked)) return locked;
		try {
			return runUnlessAnswered(ctx, change);
		} finally {
			lock.wasReleased = ofdSetLock(fd, F.UNLCK, byte, byte) === 0;
		}
	});
	// A descriptor is not open on a brick that was down at the time. Closing it also frees a lock that has remained.
	if (!lock.wasReleased) resolver.closeNameLockFile();
	return result;
};
