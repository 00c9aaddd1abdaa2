/** Serializes one kind of request across the cluster, with flock(2) on an empty file in the internal metadata. */
import {openOrCreate} from '../../system/backing/open-or-create.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {O, openat} from '../../system/posix/files.ts';
import {cstring} from '../../system/posix/libc.ts';
import {flock, LOCK} from '../../system/posix/locks.ts';
import {closeAfter} from '../../system/posix/blocking.ts';
import {type ThreadContext} from '../context.ts';
import {pause} from '../guard.ts';
import {ROOT_NODEID} from '../tables/inode-layout.ts';

const LOCK_MODE = 0o600;
/** The locks of a dead node are released within 4 s (GLUSTER.md G4). Shorter than the deadline of a request. */
const WAIT_MS = 6000;
const FIRST_PAUSE_MS = 1;
const LONGEST_PAUSE_MS = 16;

/** Polls for the lock, because a blocking flock(2) cannot be cancelled. */
const acquireLock = (fd: number): 0 | Errno => {
	const deadlineMs = performance.now() + WAIT_MS;
	for (let pauseMs = FIRST_PAUSE_MS; ; pauseMs = Math.min(2 * pauseMs, LONGEST_PAUSE_MS)) {
		const result = flock(fd, LOCK.EX | LOCK.NB);
		if (result !== Errno.EAGAIN) return result;
		if (performance.now() >= deadlineMs) return Errno.ETIMEDOUT;
		pause(pauseMs * (0.5 + Math.random() / 2));
	}
};

/**
 * Runs `change` under a cluster-wide lock. A local backing filesystem needs none.
 * @param name The lock file in `.hekafs`.
 * @returns The result of `change`; -ETIMEDOUT if the lock stayed busy for 6 s; -EINTR if the client no longer waits;
 *   another negative errno from open(2) or flock(2).
 */
export const withClusterLock = <T>(
	{root, resolver, guard}: ThreadContext,
	name: 'renames' | 'xattrs',
	generation: number,
	change: () => T,
): T | Errno => {
	if (!root.isFuse) return change();
	const file = `.hekafs/${name}`;
	const opened = resolver.inDirectory(ROOT_NODEID, generation, top =>
		openOrCreate(`/proc/self/fd/${top}/${file}`, flags =>
			openat(top, cstring(file), O.RDWR | O.CLOEXEC | O.NOFOLLOW | flags, LOCK_MODE),
		),
	);
	return closeAfter(opened, fd => {
		const locked = acquireLock(fd);
		if (isErrno(locked)) return locked;
		const result = guard.isAnswered() ? Errno.EINTR : change();
		// Unlock explicitly: after close(2) the kernel releases the lock asynchronously.
		flock(fd, LOCK.UN);
		return result;
	});
};
