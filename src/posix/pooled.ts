/**
 * System calls that may hang and that node:fs lacks, made in libuv's pool. Each resolves as its namesake in this folder returns. A call that
 * hangs takes a thread of the pool, but no heap of V8. (ADR-0084)
 */
import {AT_FDCWD, bindPooled, cstring, type CString} from './libc.ts';
import {F_OFD_SETLK, wholeFileLock} from './locks.ts';
import {ELSEWHERE, lookupResultOf} from './names.ts';
import {STATX_BASIC_STATS} from './statx.ts';

export const openat = bindPooled<[dirfd: number, path: CString, flags: number, mode: number]>(
	'int openat(int dirfd, const void *path, int flags, unsigned int mode)',
);
export const close = bindPooled<[fd: number]>('int close(int fd)');
export const write = bindPooled<[fd: number, data: Uint8Array, size: number]>(
	'int64_t write(int fd, const void *data, size_t size)',
);
export const umount2 = bindPooled<[target: CString, flags: number]>(
	'int umount2(const void *target, int flags)',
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
const sysFcntl = bindPooled<[number, number, Buffer]>('int fcntl(int fd, int command, void *lock)');

export const statx = async (dirfd: number, path: CString, flags: number, into: Buffer): Promise<number> =>
	sysStatx(dirfd, path, flags, STATX_BASIC_STATS, into);

export const lookAgain = async (dirfd: number, path: Uint8Array | string): Promise<number> =>
	lookupResultOf(await sysLinkat(AT_FDCWD, ELSEWHERE, dirfd, cstring(path), 0));

/** Takes an exclusive OFD lock on the whole file, without waiting. @returns 0, -EAGAIN, … */
export const lockWholeFile = async (fd: number): Promise<number> =>
	sysFcntl(fd, F_OFD_SETLK, wholeFileLock());
