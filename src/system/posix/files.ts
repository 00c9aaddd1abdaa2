/** Bindings for calls on open files. All return a non-negative result or a negative errno. */
import {constants} from 'node:fs';
import {Errno, isErrno} from './errno.ts';
import {
	bind,
	checked,
	checkedStatus,
	checked64,
	type CString,
	cstring,
	type Int64,
	bindSyscall,
} from './libc.ts';

/**
 * Flags of open(2). Those that differ between x86_64 and aarch64 come from Node.js, which is compiled for the machine.
 */
export const O = {
	RDONLY: 0,
	WRONLY: 1,
	RDWR: 2,
	ACCMODE: 3,
	CREAT: 0o100,
	EXCL: 0o200,
	NOCTTY: 0o400,
	TRUNC: 0o1000,
	APPEND: 0o2000,
	NONBLOCK: 0o4000,
	DSYNC: 0o10000,
	NOATIME: 0o1000000,
	CLOEXEC: 0o2000000,
	SYNC: 0o4010000,
	PATH: 0o10000000,
	DIRECT: constants.O_DIRECT,
	DIRECTORY: constants.O_DIRECTORY,
	NOFOLLOW: constants.O_NOFOLLOW,
	TMPFILE: 0o20000000 | constants.O_DIRECTORY,
} as const;

const sysOpenat = bind<(dirfd: number, path: CString, flags: number, mode: number) => number>(
	'int openat(int dirfd, const void *path, int flags, unsigned int mode)',
);
const sysClose = bind<(fd: number) => number>('int close(int fd)');
const sysRead = bind<(fd: number, into: Buffer, size: number) => Int64>(
	'int64_t read(int fd, void *into, size_t size)',
);
const sysWrite = bind<(fd: number, data: Buffer, size: number) => Int64>(
	'int64_t write(int fd, const void *data, size_t size)',
);
const sysPread = bind<(fd: number, into: Buffer, size: number, offset: Int64) => Int64>(
	'int64_t pread(int fd, void *into, size_t size, int64_t offset)',
);
const sysPwrite = bind<(fd: number, data: Buffer, size: number, offset: Int64) => Int64>(
	'int64_t pwrite(int fd, const void *data, size_t size, int64_t offset)',
);
const sysFsync = bind<(fd: number) => number>('int fsync(int fd)');
const sysFdatasync = bind<(fd: number) => number>('int fdatasync(int fd)');
const sysFtruncate = bind<(fd: number, size: Int64) => number>('int ftruncate(int fd, int64_t size)');
const sysFallocate = bind<(fd: number, mode: number, offset: Int64, length: Int64) => number>(
	'int fallocate(int fd, int mode, int64_t offset, int64_t length)',
);
const sysLseek = bind<(fd: number, offset: Int64, whence: number) => Int64>(
	'int64_t lseek(int fd, int64_t offset, int whence)',
);
const sysCopyFileRange = bind<
	(from: number, fromOffset: Buffer, to: number, toOffset: Buffer, size: Int64, flags: number) => Int64
>(
	'int64_t copy_file_range(int from, void *fromOffset, int to, void *toOffset, size_t size, unsigned int flags)',
);

/**
 * Opens a file and returns its descriptor. See openat(2).
 * @param mode The permission bits, for O.CREAT and O.TMPFILE.
 */
export const openat = (dirfd: number, path: CString, flags: number, mode = 0): number =>
	checked(sysOpenat(dirfd, path, flags, mode));

const sysOpenat2 = bindSyscall<[dirfd: number, path: CString, how: Buffer, size: number]>(
	'openat2',
	'int64_t dirfd, const void *path, const void *how, int64_t size',
);

/** RESOLVE_NO_XDEV, RESOLVE_NO_SYMLINKS and RESOLVE_BENEATH of linux/openat2.h. */
const RESOLVE_WITHIN = 0x01 | 0x04 | 0x08;
/** `struct open_how`: flags, mode, resolve; u64 each. */
const openHowBuffer = Buffer.alloc(24);

/**
 * Opens an existing file beneath a directory, without crossing mount points, following symbolic links or escaping
 * through `..`.
 * @returns A descriptor or a negative errno.
 * @see openat2(2)
 */
export const openWithin = (dirfd: number, path: CString, flags: number): number => {
	openHowBuffer.writeBigUInt64LE(BigInt(flags), 0);
	openHowBuffer.writeBigUInt64LE(BigInt(RESOLVE_WITHIN), 16);
	return sysOpenat2(dirfd, path, openHowBuffer, openHowBuffer.length);
};

/** Closes a descriptor. Never retry: Linux frees it even when the result is EINTR or EIO. */
export const close = (fd: number): 0 | Errno => checkedStatus(sysClose(fd));

/** Reads at the file position. Returns the number of bytes read, 0 at the end of the file. */
export const read = (fd: number, into: Buffer, size: number = into.length): number =>
	checked(sysRead(fd, into, size));

/** Writes at the file position. Returns the number of bytes written, which may be less than `size`. */
export const write = (fd: number, data: Buffer, size: number = data.length): number =>
	checked(sysWrite(fd, data, size));

/** Reads at an offset. Returns the number of bytes read, 0 at the end of the file. */
export const pread = (fd: number, into: Buffer, offset: Int64, size: number = into.length): number =>
	checked(sysPread(fd, into, size, offset));

/** Writes at an offset. Returns the number of bytes written, which may be less than `size`. */
export const pwrite = (fd: number, data: Buffer, offset: Int64, size: number = data.length): number =>
	checked(sysPwrite(fd, data, size, offset));

/** Flushes a file's data and metadata to storage. See fsync(2). */
export const fsync = (fd: number): 0 | Errno => checkedStatus(sysFsync(fd));
/** Flushes a file's data to storage. See fdatasync(2). */
export const fdatasync = (fd: number): 0 | Errno => checkedStatus(sysFdatasync(fd));
/** Sets the size of an open file. See ftruncate(2). */
export const ftruncate = (fd: number, size: Int64): 0 | Errno => checkedStatus(sysFtruncate(fd, size));

/**
 * Allocates or deallocates a range of a file. See fallocate(2).
 * @param mode FALLOC_FL_* bits from linux/falloc.h; 0 allocates.
 */
export const fallocate = (fd: number, mode: number, offset: Int64, length: Int64): 0 | Errno =>
	checkedStatus(sysFallocate(fd, mode, offset, length));

/**
 * Moves the file position.
 * @param whence 0 SET, 1 CUR, 2 END, 3 DATA, 4 HOLE.
 * @returns The new offset or a negative errno.
 */
export const lseek = (fd: number, offset: Int64, whence: number): bigint =>
	checked64(sysLseek(fd, offset, whence));

const fromOffsetBuffer = Buffer.alloc(8);
const toOffsetBuffer = Buffer.alloc(8);

/** Copies between two open files without moving their positions. Returns the number of bytes copied. */
export const copyFileRange = (
	from: number,
	fromOffset: bigint,
	to: number,
	toOffset: bigint,
	size: Int64,
): number => {
	fromOffsetBuffer.writeBigInt64LE(fromOffset);
	toOffsetBuffer.writeBigInt64LE(toOffset);
	return checked(sysCopyFileRange(from, fromOffsetBuffer, to, toOffsetBuffer, size, 0));
};

const sysDup = bind<(fd: number) => number>('int dup(int fd)');

/** Returns a second descriptor for the same open file. See dup(2). */
export const dup = (fd: number): number => checked(sysDup(fd));

/** Returns a descriptor that refers to a process. See pidfd_open(2). */
export const pidfdOpen = bindSyscall<[pid: number, flags: 0]>('pidfdOpen', 'int64_t pid, int64_t flags');

/** Duplicates a descriptor of another process into this one. See pidfd_getfd(2). */
export const pidfdGetfd = bindSyscall<[pidfd: number, fd: number, flags: 0]>(
	'pidfdGetfd',
	'int64_t pidfd, int64_t fd, int64_t flags',
);

/** Triggers the filesystem's flush by closing a duplicate of the descriptor. FUSE sends FLUSH on each close(2). */
export const flush = (fd: number): 0 | Errno => {
	const second = dup(fd);
	return isErrno(second) ? second : close(second);
};

const sysMemfdCreate = bind<(name: CString, flags: number) => number>(
	'int memfd_create(const void *name, unsigned int flags)',
);
/** linux/memfd.h */
const MFD_CLOEXEC = 1;

/**
 * Creates an anonymous file in memory, which exists while a descriptor refers to it. See memfd_create(2).
 * @param name Shown only in /proc.
 * @returns A descriptor or a negative errno.
 */
export const createMemoryFile = (name: string): number => checked(sysMemfdCreate(cstring(name), MFD_CLOEXEC));
