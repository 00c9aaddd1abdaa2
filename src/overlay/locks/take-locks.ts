/** Takes a handle's locks again, on the same descriptor or on another one. */
import {ERRNO} from '../../posix/errno.ts';
import {F, flock, LOCK, OFFSET_MAX, ofdSetLock} from '../../posix/locks.ts';
import {type LockRange} from './lock-ranges.ts';

export interface Locked {
	/** LOCK.SH, LOCK.EX or 0. */
	readonly flock: number;
	readonly ranges: readonly LockRange[];
}

export const isNothing = (locked: Locked): boolean => locked.flock === 0 && locked.ranges.length === 0;

/**
 * Takes the locks. Safe on a descriptor that has them already.
 * @returns 0, -EAGAIN when there is a conflicting lock, or another negative errno
 */
export const takeLocks = (fd: number, locked: Locked): number => {
	let result = locked.flock === 0 ? 0 : flock(fd, locked.flock | LOCK.NB);
	for (const {type, start, end} of locked.ranges) if (result >= 0) result = ofdSetLock(fd, type, start, end);
	return result === -ERRNO.EACCES ? -ERRNO.EAGAIN : result;
};

export const letGo = (fd: number, {flock: operation, ranges}: Locked): void => {
	if (operation !== 0) flock(fd, LOCK.UN);
	if (ranges.length > 0) ofdSetLock(fd, F.UNLCK, 0n, OFFSET_MAX);
};

const all = (locked: Locked, operation: number, type: number): Locked => ({
	flock: locked.flock === 0 ? 0 : operation,
	ranges: locked.ranges.map(range => ({...range, type})),
});

/**
 * Moves locks to a file's new descriptor. When both descriptors lead to the same servers, the old one's locks conflict. They are made
 * shared until the new descriptor has its own, so that no writer gets in between.
 * @param areHeldBack `NewLocks.areHeldBack`, called when the locks are taken
 * @param wasHeldThroughout Whether the old mount never lost the locks. Called last, when a broken connection has been detected.
 * @returns 1 when no other node can have had the locks meanwhile; 0 when one can: they are taken all the same if they are free; a negative
 * errno when this can't be told now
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
	// Without a conflict the old descriptor has no locks either: the servers have forgotten them.
	const isFree = takeLocks(to, all(locked, LOCK.EX, F.WRLCK)) >= 0;
	const shared = all(locked, LOCK.SH, F.RDLCK);
	const isKept = !isFree && takeLocks(from, shared) >= 0 && takeLocks(to, shared) >= 0 && wasHeldThroughout();
	if (!isFree) letGo(from, locked);
	return takeLocks(to, locked) >= 0 && isKept ? 1 : 0;
};
