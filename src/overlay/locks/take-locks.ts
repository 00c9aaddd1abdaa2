/** Reacquires a handle's locks on the same descriptor or moves them to a new one. */
import {ERRNO} from '../../posix/errno.ts';
import {F, flock, LOCK, OFFSET_MAX, ofdSetLock} from '../../posix/locks.ts';
import {type LockRange} from './lock-ranges.ts';

/** All locks held through one handle. */
export interface Locked {
	/** LOCK.SH, LOCK.EX or 0. */
	readonly flock: number;
	readonly ranges: readonly LockRange[];
}

/** Whether the set contains no locks. */
export const isNothing = (locked: Locked): boolean => locked.flock === 0 && locked.ranges.length === 0;

/**
 * Acquires the locks without blocking. Idempotent.
 * @returns 0, -EAGAIN on a conflict, or another negative errno.
 */
export const takeLocks = (fd: number, locked: Locked): number => {
	let result = locked.flock === 0 ? 0 : flock(fd, locked.flock | LOCK.NB);
	for (const {type, start, end} of locked.ranges) if (result >= 0) result = ofdSetLock(fd, type, start, end);
	return result === -ERRNO.EACCES ? -ERRNO.EAGAIN : result;
};

/** Releases the locks, ignoring errors. */
export const letGo = (fd: number, {flock: operation, ranges}: Locked): void => {
	if (operation !== 0) flock(fd, LOCK.UN);
	if (ranges.length > 0) ofdSetLock(fd, F.UNLCK, 0n, OFFSET_MAX);
};

const all = (locked: Locked, operation: number, type: number): Locked => ({
	flock: locked.flock === 0 ? 0 : operation,
	ranges: locked.ranges.map(range => ({...range, type})),
});

/**
 * Moves locks to a file's new descriptor. If both descriptors reach the same servers, the old locks conflict with the
 * new ones. They are then downgraded to shared until the new descriptor holds its own, so that no writer can get in
 * between.
 * @param checkProtected `LockGracePeriod.checkProtected`, called once the locks are acquired.
 * @param wasHeldThroughout Whether the old mount never lost the locks. Called last, when a broken connection has been detected.
 * @returns 1 if no other node can have held the locks meanwhile; 0 if one may have ( they are still acquired if free);
 * a negative errno if that cannot be determined now.
 */
export const moveLocks = (
	from: number,
	to: number,
	locked: Locked,
	areHeldBack: () => number,
	wasHeldThroughout: () => boolean,
): number => {
	const taken = takeLocks(to, locked);
	const isFirst = taken < 0 ? taken : areHeldBack();
	if (isFirst < 0 && isFirst !== -ERRNO.EAGAIN) return isFirst;
	if (isFirst === 1) {
		letGo(from, locked);
		return 1;
	}
	// If there is no conflict, the old descriptor holds no locks either: the servers have dropped them.
	const isFree = takeLocks(to, all(locked, LOCK.EX, F.WRLCK)) >= 0;
	const shared = all(locked, LOCK.SH, F.RDLCK);
	const isKept = !isFree && takeLocks(from, shared) >= 0 && takeLocks(to, shared) >= 0 && wasHeldThroughout();
	if (!isFree) letGo(from, locked);
	return takeLocks(to, locked) >= 0 && isKept ? 1 : 0;
};
