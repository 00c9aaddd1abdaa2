/** Serializes requests across the cluster, with locks on empty files in the internal metadata. */
import {crc32} from 'node:zlib';
import {openOrCreate} from '../../system/backing/open-or-create.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {O, openat} from '../../system/posix/files.ts';
import {cstring} from '../../system/posix/libc.ts';
import {F, flock, LOCK, ofdSetLock} from '../../system/posix/locks.ts';
import {closeAfter} from '../../system/posix/blocking.ts';
import {type ThreadContext} from '../context.ts';
import {pause} from '../guard.ts';
import {mapReconnectError} from '../reopen-handles.ts';
import {type Dentry} from '../tables/inode-layout.ts';

const LOCK_MODE = 0o600;
/** The locks of a dead node are released within 4 s (GLUSTER.md G4). Shorter than the deadline of a request. */
const WAIT_MS = 6000;
const FIRST_PAUSE_MS = 1;
const LONGEST_PAUSE_MS = 16;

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

/**
 * Runs `change`, which may give a file this name, under a cluster-wide lock on the name.
 *
 * GlusterFS has no RENAME_NOREPLACE, so that is a lookup and a rename under the exclusive lock. Every other request that
 * creates a name holds the shared lock, so none takes effect between those two steps. The lock is one byte of
 * `.hekafs/names`. All threads use one descriptor, because the kernel serializes this node's changes of a directory.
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
	const lock = {wasReleased: false};
	const result = resolver.withNameLockFile(
		generation,
		metadata => openLockFile(metadata, 'names'),
		fd => {
			const locked = acquireLock(() => ofdSetLock(fd, mode === 'shared' ? F.RDLCK : F.WRLCK, byte, byte));
			if (isErrno(locked)) return locked;
			try {
				return runUnlessAnswered(ctx, change);
			} finally {
				lock.wasReleased = ofdSetLock(fd, F.UNLCK, byte, byte) === 0;
			}
		},
	);
	// A descriptor is not open on a brick that was down at the time. Closing it also frees a lock that has remained.
	if (!lock.wasReleased) resolver.closeNameLockFile();
	return result;
};
