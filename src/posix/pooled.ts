/**
 * System calls that may hang and that node:fs lacks, made in libuv's pool. Each resolves as its namesake in this folder returns. A call that
 * hangs takes a thread of the pool, but no heap of V8. (ADR-0086)
 */
import {ENOSYS, ERRNO} from './errno.ts';
import {AT_FDCWD, bindPooled, cstring, type CString, syscallNumber} from './libc.ts';
import {F_OFD_SETLK, wholeFileLock} from './locks.ts';
import {ELSEWHERE, lookupResultOf} from './names.ts';
import {STATX_BASIC_STATS} from './statx.ts';
import {XATTR_SIZE_MAX} from './xattr.ts';

export const openat = bindPooled<[dirfd: number, path: CString, flags: number, mode: number]>(
	'int openat(int dirfd, const void *path, int flags, unsigned int mode)',
);
export const close = bindPooled<[fd: number]>('int close(int fd)');
export const write = bindPooled<[fd: number, data: Uint8Array, size: number]>(
	'int64_t write(int fd, const void *data, size_t size)',
);
export const pread = bindPooled<[fd: number, into: Buffer, size: number, offset: number]>(
	'int64_t pread(int fd, void *into, size_t size, int64_t offset)',
);
export const readlinkat = bindPooled<[dirfd: number, path: CString, into: Buffer, size: number]>(
	'int64_t readlinkat(int dirfd, const void *path, void *into, size_t size)',
);
export const syncfs = bindPooled<[fd: number]>('int syncfs(int fd)');
export const umount2 = bindPooled<[target: CString, flags: number]>(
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
	[path: CString, name: CString, value: Uint8Array, size: number, flags: number]
>('int lsetxattr(const void *path, const void *name, const void *value, size_t size, int flags)');
export const llistxattr = bindPooled<[path: CString, into: Buffer, size: number]>(
	'int64_t llistxattr(const void *path, void *into, size_t size)',
);

const sysStatx = bindPooled<[number, CString, number, number, Buffer]>(
	'int statx(int dirfd, const void *path, int flags, unsigned int mask, void *into)',
);
const sysLinkat = bindPooled<[number, CString, number, CString, number]>(
	'int linkat(int fromDir, const void *from, int toDir, const void *to, int flags)',
);
const sysGetdents64 = bindPooled<[number, number, Buffer, number]>(
	'int64_t syscall(int64_t number, int64_t fd, void *into, int64_t size)',
);
const sysFcntl = bindPooled<[number, number, Buffer]>('int fcntl(int fd, int command, void *lock)');

export const statx = async (dirfd: number, path: CString, flags: number, into: Buffer): Promise<number> =>
	sysStatx(dirfd, path, flags, STATX_BASIC_STATS, into);

export const getdents64 = async (fd: number, into: Buffer): Promise<number> => {
	const number = syscallNumber('getdents64');
	return number === undefined ? -ENOSYS : sysGetdents64(number, fd, into, into.length);
};

/** Most values and lists of extended attributes are shorter. */
const XATTR_USUAL_BYTES = 512;

/** Makes a call that gives an extended attribute or a list of them, with as much room as that needs. @returns the bytes, or a negative errno */
export const sized = async (call: (into: Buffer) => Promise<number>): Promise<Buffer | number> => {
	let into = Buffer.allocUnsafe(XATTR_USUAL_BYTES);
	let size = await call(into);
	if (size === -ERRNO.ERANGE) size = await call((into = Buffer.allocUnsafe(XATTR_SIZE_MAX)));
	return size < 0 ? size : into.subarray(0, size);
};

export const lookAgain = async (dirfd: number, path: Uint8Array | string): Promise<number> =>
	lookupResultOf(await sysLinkat(AT_FDCWD, ELSEWHERE, dirfd, cstring(path), 0));

/** Takes an exclusive OFD lock on the whole file, without waiting. @returns 0, -EAGAIN, … */
export const lockWholeFile = async (fd: number): Promise<number> =>
	sysFcntl(fd, F_OFD_SETLK, wholeFileLock());
