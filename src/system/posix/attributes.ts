/**
 * Bindings for modes, owners, timestamps, inode flags and statfs. All return a non-negative result or a negative
 * errno.
 */
import {type Errno, isErrno} from './errno.ts';
import {bind, checkedStatus, type CString} from './libc.ts';

const sysFchmodat = bind<(dirfd: number, path: CString, mode: number, flags: number) => number>(
	'int fchmodat(int dirfd, const void *path, unsigned int mode, int flags)',
);
const sysFchownat = bind<(dirfd: number, path: CString, uid: number, gid: number, flags: number) => number>(
	'int fchownat(int dirfd, const void *path, unsigned int uid, unsigned int gid, int flags)',
);
const sysUtimensat = bind<(dirfd: number, path: CString, times: Buffer, flags: number) => number>(
	'int utimensat(int dirfd, const void *path, const void *times, int flags)',
);
const sysFutimens = bind<(fd: number, times: Buffer) => number>('int futimens(int fd, const void *times)');
const sysFstatfs = bind<(fd: number, into: Buffer) => number>('int fstatfs(int fd, void *into)');

/** (uid_t)-1, which leaves the owner or group unchanged in the chown calls. */
export const KEEP_ID = 0xffffffff;

/** A timestamp in seconds since the Unix epoch (may be negative) and nanoseconds; the current time; or no change. */
export type TimeChange = {readonly sec: bigint; readonly nsec: number} | 'now' | 'omit';

/** Special values of tv_nsec, from linux/stat.h. */
const UTIME_NOW = 0x3fffffff;
const UTIME_OMIT = 0x3ffffffe;

/** Returns the current time with random digits below the millisecond, so that two calls give different values. */
export const makeUniqueTime = (): TimeChange => {
	const nowMs = Date.now();
	return {sec: BigInt(Math.floor(nowMs / 1000)), nsec: Math.floor(((nowMs % 1000) + Math.random()) * 1e6)};
};

/** Allocates the two `struct timespec` for utimensat(2). */
export const encodeTimes = (atime: TimeChange, mtime: TimeChange): Buffer => {
	const times = Buffer.allocUnsafe(32);
	for (const [i, time] of [atime, mtime].entries()) {
		const nsec = time === 'now' ? UTIME_NOW : time === 'omit' ? UTIME_OMIT : time.nsec;
		times.writeBigInt64LE(typeof time === 'string' ? 0n : time.sec, 16 * i);
		times.writeBigInt64LE(BigInt(nsec), 16 * i + 8);
	}
	return times;
};

/** Changes the mode of a path, following symbolic links. See fchmodat(2). */
export const fchmodat = (dirfd: number, path: CString, mode: number): 0 | Errno =>
	checkedStatus(sysFchmodat(dirfd, path, mode, 0));

/**
 * Changes the owner and group of a path. See fchownat(2).
 * @param flags AT.SYMLINK_NOFOLLOW, or AT.EMPTY_PATH, with which `dirfd` may be an O.PATH descriptor.
 */
export const fchownat = (dirfd: number, path: CString, uid: number, gid: number, flags: number): 0 | Errno =>
	checkedStatus(sysFchownat(dirfd, path, uid, gid, flags));

/**
 * Sets the timestamps of a path. See utimensat(2).
 * @param flags AT.SYMLINK_NOFOLLOW, AT.EMPTY_PATH (Linux 5.8 and later) or 0.
 */
export const utimensat = (
	dirfd: number,
	path: CString,
	atime: TimeChange,
	mtime: TimeChange,
	flags: number,
): 0 | Errno => checkedStatus(sysUtimensat(dirfd, path, encodeTimes(atime, mtime), flags));

/** Sets the timestamps of an open file, which must not be an O.PATH descriptor. See futimens(3). */
export const futimens = (fd: number, atime: TimeChange, mtime: TimeChange): 0 | Errno =>
	checkedStatus(sysFutimens(fd, encodeTimes(atime, mtime)));

export const STATFS_SIZE = 120;
/** Byte offsets in `struct statfs` on 64-bit architectures (asm-generic/statfs.h). All fields have 64 bits. */
export const STATFS = {
	type: 0,
	bsize: 8,
	blocks: 16,
	bfree: 24,
	bavail: 32,
	files: 40,
	ffree: 48,
	namelen: 64,
	frsize: 72,
} as const;

/** FUSE_SUPER_MAGIC of linux/magic.h: `type` of every FUSE filesystem, a GlusterFS mount among them. */
export const FUSE_SUPER_MAGIC = 0x65735546n;

/**
 * Reads the statistics of a filesystem. See fstatfs(2).
 * @param fd May be an O.PATH descriptor.
 * @param into At least STATFS_SIZE bytes.
 */
export const fstatfs = (fd: number, into: Buffer): 0 | Errno => checkedStatus(sysFstatfs(fd, into));

const sysIoctl = bind<(fd: number, request: number, argument: Buffer) => number>(
	'int ioctl(int fd, unsigned long request, void *argument)',
);

/**
 * The ioctls behind chattr(1), from linux/fs.h for 64-bit machines. The kernel reads and writes an int, despite the
 * `long` in the macro.
 */
const FS_IOC_GETFLAGS = 0x80086601;
const FS_IOC_SETFLAGS = 0x40086602;

/** FS_IMMUTABLE_FL: nothing can be created, changed or removed, not even by root. */
export const FS_IMMUTABLE = 0x10;
/** FS_SYNC_FL: a change is on the disk when the call that makes it returns. New files inherit the flag from their directory. */
export const FS_SYNCHRONOUS = 0x8;

const flagsBuffer = Buffer.alloc(8);

/** Returns the inode flags of an open file or directory; -ENOTTY or -EOPNOTSUPP if the filesystem has none. */
export const getInodeFlags = (fd: number): number => {
	flagsBuffer.fill(0);
	const result = checkedStatus(sysIoctl(fd, FS_IOC_GETFLAGS, flagsBuffer));
	return isErrno(result) ? result : flagsBuffer.readInt32LE(0);
};

/** Replaces the inode flags of an open file or directory. */
export const setInodeFlags = (fd: number, flags: number): 0 | Errno => {
	flagsBuffer.fill(0);
	flagsBuffer.writeInt32LE(flags, 0);
	return checkedStatus(sysIoctl(fd, FS_IOC_SETFLAGS, flagsBuffer));
};
