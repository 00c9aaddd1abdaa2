/** Bindings for flock(2) and the open file description (OFD) locks of fcntl(2). Failures are negative errnos. */
import {type Errno, isErrno} from './errno.ts';
import {bind, checkedStatus} from './libc.ts';

const sysFlock = bind<(fd: number, operation: number) => number>('int flock(int fd, int operation)');
const sysFcntlLock = bind<(fd: number, command: number, lock: Buffer) => number>(
	'int fcntl(int fd, int command, void *lock)',
);

/** Operations of flock(2). */
export const LOCK = {SH: 1, EX: 2, NB: 4, UN: 8} as const;

/** Lock types of fcntl(2) on x86_64 and aarch64; FUSE carries the same numbers. */
export const F = {RDLCK: 0, WRLCK: 1, UNLCK: 2} as const;

const F_OFD_GETLK = 36;
export const F_OFD_SETLK = 37;

/** `end` is the last byte, inclusive, as in FUSE; OFFSET_MAX means "to the end of the file". */
export interface ByteLock {
	readonly type: number;
	readonly start: bigint;
	readonly end: bigint;
	/** Set only by `ofdGetLock`; -1 for an OFD lock. */
	readonly pid: number;
}
export const OFFSET_MAX = 0x7fffffffffffffffn;

/** struct flock of 64-bit machines: type s16 @0, whence s16 @2, start s64 @8, len s64 @16, pid s32 @24. */
const lockBuffer = Buffer.alloc(32);

const putLock = (type: number, start: bigint, end: bigint): void => {
	lockBuffer.fill(0);
	lockBuffer.writeInt16LE(type, 0);
	lockBuffer.writeBigInt64LE(start, 8);
	lockBuffer.writeBigInt64LE(end >= OFFSET_MAX ? 0n : end - start + 1n, 16);
};

/** Allocates a `struct flock` for a lock of this `F` type on one byte, or by default on the whole file. */
export const encodeFileLock = (type: number, byte?: number): Buffer => {
	putLock(type, BigInt(byte ?? 0), BigInt(byte ?? OFFSET_MAX));
	return Buffer.from(lockBuffer);
};

/**
 * Acquires or releases a lock on a whole file. See flock(2).
 * @param operation LOCK.SH, LOCK.EX or LOCK.UN. With LOCK.NB a conflict returns -EAGAIN instead of blocking.
 */
export const flock = (fd: number, operation: number): 0 | Errno => checkedStatus(sysFlock(fd, operation));

/**
 * Acquires or releases an OFD lock on the bytes from `start` to `end`, inclusive, without waiting.
 * @returns 0, -EAGAIN on a conflict, or another negative errno.
 */
export const ofdSetLock = (fd: number, type: number, start: bigint, end: bigint): 0 | Errno => {
	putLock(type, start, end);
	return checkedStatus(sysFcntlLock(fd, F_OFD_SETLK, lockBuffer));
};

/** Returns the conflicting lock, a lock of type F.UNLCK if there is none. */
export const ofdGetLock = (fd: number, type: number, start: bigint, end: bigint): ByteLock | Errno => {
	putLock(type, start, end);
	const result = checkedStatus(sysFcntlLock(fd, F_OFD_GETLK, lockBuffer));
	if (isErrno(result)) return result;
	const foundStart = lockBuffer.readBigInt64LE(8);
	const length = lockBuffer.readBigInt64LE(16);
	return {
		type: lockBuffer.readInt16LE(0),
		start: foundStart,
		end: length === 0n ? OFFSET_MAX : foundStart + length - 1n,
		pid: lockBuffer.readInt32LE(24),
	};
};
