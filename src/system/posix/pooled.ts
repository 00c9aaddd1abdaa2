/**
 * Asynchronous bindings for system calls that may hang and that node:fs lacks. Each resolves with the same result as
 * its synchronous counterpart. They run in libuv's pool, so a hung call costs a thread but no V8 heap (ADR-0086).
 */
import {encodeTimes, type TimeChange} from './attributes.ts';
import {Errno, isErrno} from './errno.ts';
import {bindPooled, bindPooledSyscall, type CString} from './libc.ts';
import {F, F_OFD_SETLK, encodeFileLock} from './locks.ts';
import {STATX_BASIC_STATS} from './statx.ts';
import {XATTR_SIZE_MAX} from './xattr.ts';

export const openat = bindPooled<[dirfd: number, path: CString, flags: number, mode: number]>(
	'int openat(int dirfd, const void *path, int flags, unsigned int mode)',
);
export const close = bindPooled<[fd: number], 0 | Errno>('int close(int fd)');
export const write = bindPooled<[fd: number, data: Uint8Array, size: number]>(
	'int64_t write(int fd, const void *data, size_t size)',
);
export const pread = bindPooled<[fd: number, into: Buffer, size: number, offset: number]>(
	'int64_t pread(int fd, void *into, size_t size, int64_t offset)',
);
export const lseek = bindPooled<[fd: number, offset: number, whence: number]>(
	'int64_t lseek(int fd, int64_t offset, int whence)',
);
export const readlinkat = bindPooled<[dirfd: number, path: CString, into: Buffer, size: number]>(
	'int64_t readlinkat(int dirfd, const void *path, void *into, size_t size)',
);
export const flock = bindPooled<[fd: number, operation: number], 0 | Errno>(
	'int flock(int fd, int operation)',
);
export const syncfs = bindPooled<[fd: number], 0 | Errno>('int syncfs(int fd)');
export const umount2 = bindPooled<[target: CString, flags: number], 0 | Errno>(
	'int umount2(const void *target, int flags)',
);
export const getxattr = bindPooled<[path: CString, name: CString, into: Buffer, size: number]>(
	'int64_t getxattr(const void *path, const void *name, void *into, size_t size)',
);
export const listxattr = bindPooled<[path: CString, into: Buffer, size: number]>(
	'int64_t listxattr(const void *path, void *into, size_t size)',
);
export const lgetxattr = bindPooled<[path: CString, name: CString, into: Buffer, size: number]>(
	'int64_t lgetxattr(const void *path, const void *name, void *into, size_t size)',
);
export const lsetxattr = bindPooled<
	[path: CString, name: CString, value: Uint8Array, size: number, flags: number],
	0 | Errno
>('int lsetxattr(const void *path, const void *name, const void *value, size_t size, int flags)');
export const fsetxattr = bindPooled<
	[fd: number, name: CString, value: Uint8Array, size: number, flags: number],
	0 | Errno
>('int fsetxattr(int fd, const void *name, const void *value, size_t size, int flags)');
export const renameat2 = bindPooledSyscall<
	[fromDir: number, from: CString, toDir: number, to: CString, flags: number],
	0 | Errno
>('renameat2', 'int64_t fromDir, const void *from, int64_t toDir, const void *to, uint64_t flags');
export const lremovexattr = bindPooled<[path: CString, name: CString], 0 | Errno>(
	'int lremovexattr(const void *path, const void *name)',
);
export const llistxattr = bindPooled<[path: CString, into: Buffer, size: number]>(
	'int64_t llistxattr(const void *path, void *into, size_t size)',
);

const sysStatx = bindPooledSyscall<[number, CString, number, number, Buffer], 0 | Errno>(
	'statx',
	'int64_t dirfd, const void *path, int64_t flags, uint64_t mask, void *into',
);
const sysUtimensat = bindPooled<[number, CString, Buffer, number], 0 | Errno>(
	'int utimensat(int dirfd, const void *path, const void *times, int flags)',
);
const sysGetdents64 = bindPooledSyscall<[number, Buffer, number]>(
	'getdents64',
	'int64_t fd, void *into, int64_t size',
);
const sysFcntl = bindPooled<[number, number, Buffer], 0 | Errno>(
	'int fcntl(int fd, int command, void *lock)',
);

/** Reads a file's basic attributes into `into`, of at least STATX_SIZE bytes. See statx(2). */
export const statx = async (dirfd: number, path: CString, flags: number, into: Buffer): Promise<0 | Errno> =>
	sysStatx(dirfd, path, flags, STATX_BASIC_STATS, into);

/** Reads raw directory records. Resolves with the number of bytes, 0 at the end, or a negative errno. */
export const getdents64 = async (fd: number, into: Buffer): Promise<number> =>
	sysGetdents64(fd, into, into.length);

/** Most values and lists of extended attributes are shorter. */
const XATTR_USUAL_BYTES = 512;

/**
 * Runs a getxattr or listxattr call, and retries with the largest buffer if the first one is too small.
 * @returns The bytes.
 */
export const readXattrBytes = async (call: (into: Buffer) => Promise<number>): Promise<Buffer | Errno> => {
	let into = Buffer.allocUnsafe(XATTR_USUAL_BYTES);
	let size = await call(into);
	if (size === Errno.ERANGE) size = await call((into = Buffer.allocUnsafe(XATTR_SIZE_MAX)));
	return isErrno(size) ? size : into.subarray(0, size);
};

/** Sets the timestamps of a path. See utimensat(2). */
export const utimensat = async (
	dirfd: number,
	path: CString,
	atime: TimeChange,
	mtime: TimeChange,
	flags = 0,
): Promise<0 | Errno> => sysUtimensat(dirfd, path, encodeTimes(atime, mtime), flags);

/**
 * Takes an OFD lock without waiting. Resolves with 0, -EAGAIN on a conflict, or another negative errno.
 * @param byte The offset of the only byte to lock. Default: the whole file.
 */
export const lockFile = async (
	fd: number,
	mode: 'exclusive' | 'shared' = 'exclusive',
	byte?: number,
): Promise<0 | Errno> =>
	sysFcntl(fd, F_OFD_SETLK, encodeFileLock(mode === 'shared' ? F.RDLCK : F.WRLCK, byte));

/** Releases the OFD locks of a descriptor. Resolves with 0 or a negative errno. */
export const unlockWholeFile = async (fd: number): Promise<0 | Errno> =>
	sysFcntl(fd, F_OFD_SETLK, encodeFileLock(F.UNLCK));
