/** Reacquires a handle's locks on the same descriptor or moves them to a new one. */
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {F, flock, LOCK, OFFSET_MAX, ofdSetLock} from '../../system/posix/locks.ts';
import {type LockRange} from './lock-ranges.ts';

/** All locks held through one handle. */
export interface LockSet {
	/** LOCK.SH, LOCK.EX or 0. */
	readonly flock: number;
	readonly ranges: readonly LockRange[];
}

/** Whether the set contains no locks. */
export const isEmptyLockSet = (locks: LockSet): boolean => locks.flock === 0 && locks.ranges.length === 0;

/**
 * Acquires the locks without blocking. Idempotent.
 * @returns 0, -EAGAIN on a conflict, or another negative errno.
 */
export const acquireLocks = (fd: number, locks: LockSet): 0 | Errno => {
	let result = locks.flock === 0 ? 0 : flock(fd, locks.flock | LOCK.NB);
	for (const {type, start, end} of locks.ranges) if (result >= 0) result = ofdSetLock(fd, type, start, end);
	return result === Errno.EACCES ? Errno.EAGAIN : result;
};

/** Releases the locks, ignoring errors. */
export const releaseLocks = (fd: number, {flock: operation, ranges}: LockSet): void => {
	if (operation !== 0) flock(fd, LOCK.UN);
	if (ranges.length > 0) ofdSetLock(fd, F.UNLCK, 0n, OFFSET_MAX);
};

const withMode = (locks: LockSet, operation: number, type: number): LockSet => ({
	flock: locks.flock === 0 ? 0 : operation,
	ranges: locks.ranges.map(range => ({...range, type})),
});

/**
 * Moves locks to a file's new descriptor. If both descriptors reach the same servers, the old locks conflict with the
 * new ones. They are then downgraded to shared until the new descriptor holds its own, so that no writer can get in
 * between.
 * @param checkProtected `LockGracePeriod.checkProtected`, called once the locks are acquired.
 * @param wasHeldThroughout Whether the old mount never lost the locks. Called last, when a broken connection has been detected.
 * @returns 1 if no other node can have held the locks meanwhile; 0 if one may have (they are still acquired if free);
 * a negative errno if that cannot be determined now.
 */
export const moveLocks = (
	from: number,
	to: number,
	locks: LockSet,
	checkProtected: () => number,
	wasHeldThroughout: () => boolean,
): number => {
	const acquired = acquireLocks(to, locks);
	const protection = isErrno(acquired) ? acquired : checkProtected();
	if (protection < 0 && protection !== Errno.EAGAIN) return protection;
	if (protection === 1) {
		releaseLocks(from, locks);
		return 1;
	}
	// If there is no conflict, the old descriptor holds no locks either: the servers have dropped them.
	const isFree = acquireLocks(to, withMode(locks, LOCK.EX, F.WRLCK)) >= 0;
	const shared = withMode(locks, LOCK.SH, F.RDLCK);
	const wasContinuous =
		!isFree && acquireLocks(from, shared) >= 0 && acquireLocks(to, shared) >= 0 && wasHeldThroughout();
	if (!isFree) releaseLocks(from, locks);
	return acquireLocks(to, locks) >= 0 && wasContinuous ? 1 : 0;
};
