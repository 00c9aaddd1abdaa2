/**
 * Bindings that create, remove, rename, link and list directory entries. All return a non-negative result or a
 * negative errno.
 */
import {Errno} from './errno.ts';
import {bind, checked, checkedStatus, type CString, type Int64, bindSyscall} from './libc.ts';

const sysReadlinkat = bind<(dirfd: number, path: CString, into: Buffer, size: number) => Int64>(
	'int64_t readlinkat(int dirfd, const void *path, void *into, size_t size)',
);
const sysMkdirat = bind<(dirfd: number, path: CString, mode: number) => number>(
	'int mkdirat(int dirfd, const void *path, unsigned int mode)',
);
const sysMknodat = bind<(dirfd: number, path: CString, mode: number, device: Int64) => number>(
	'int mknodat(int dirfd, const void *path, unsigned int mode, uint64_t device)',
);
const sysSymlinkat = bind<(target: CString, dirfd: number, path: CString) => number>(
	'int symlinkat(const void *target, int dirfd, const void *path)',
);
const sysLinkat = bind<(fromDir: number, from: CString, toDir: number, to: CString, flags: number) => number>(
	'int linkat(int fromDir, const void *from, int toDir, const void *to, int flags)',
);
const sysUnlinkat = bind<(dirfd: number, path: CString, flags: number) => number>(
	'int unlinkat(int dirfd, const void *path, int flags)',
);
const sysRenameat2 = bindSyscall<[number, CString, number, CString, number], 0 | Errno>(
	'renameat2',
	'int64_t fromDir, const void *from, int64_t toDir, const void *to, uint64_t flags',
);

/** Flags of renameat2(2). */
export const RENAME = {NOREPLACE: 1, EXCHANGE: 2} as const;

/**
 * Reads the target of a symbolic link into `into`, and returns its length. See readlinkat(2).
 * @param path `EMPTY_PATH` if `dirfd` is an O.PATH descriptor of the link itself.
 */
export const readlinkat = (dirfd: number, path: CString, into: Buffer): number =>
	checked(sysReadlinkat(dirfd, path, into, into.length));

/** Creates a directory. See mkdirat(2). */
export const mkdirat = (dirfd: number, path: CString, mode: number): 0 | Errno =>
	checkedStatus(sysMkdirat(dirfd, path, mode));

/**
 * Creates a file, FIFO, socket or device node. See mknodat(2).
 * @param mode The type and permission bits.
 * @param device In the kernel's 32-bit encoding, which FUSE uses and which equals the low half of glibc's.
 */
export const mknodat = (dirfd: number, path: CString, mode: number, device: number): 0 | Errno =>
	checkedStatus(sysMknodat(dirfd, path, mode, device));

/** Creates a symbolic link. See symlinkat(2). */
export const symlinkat = (target: CString, dirfd: number, path: CString): 0 | Errno =>
	checkedStatus(sysSymlinkat(target, dirfd, path));

/**
 * Creates a hard link. See linkat(2).
 * @param flags AT.EMPTY_PATH, or 0 to link a symbolic link itself.
 */
export const linkat = (fromDir: number, from: CString, toDir: number, to: CString, flags = 0): 0 | Errno =>
	checkedStatus(sysLinkat(fromDir, from, toDir, to, flags));

/** Removes a name, or a directory if `flags` is AT.REMOVEDIR. See unlinkat(2). */
export const unlinkat = (dirfd: number, path: CString, flags = 0): 0 | Errno =>
	checkedStatus(sysUnlinkat(dirfd, path, flags));

/** Renames an entry; `flags` are `RENAME` bits. See renameat2(2). */
export const renameat2 = (fromDir: number, from: CString, toDir: number, to: CString, flags = 0): 0 | Errno =>
	sysRenameat2(fromDir, from, toDir, to, flags);

const sysGetdents64 = bindSyscall<[fd: number, into: Buffer, size: number]>(
	'getdents64',
	'int64_t fd, void *into, int64_t size',
);

/**
 * Byte offsets in one record of getdents64(2), linux/dirent.h; the same on every architecture. The name is NUL-terminated; `offset` is
 * the cookie of the *next* entry.
 */
export const DIRENT64 = {
	ino: 0, // u64
	offset: 8, // s64
	recordLength: 16, // u16
	type: 18, // u8
	name: 19,
} as const;

/** File types in directory entries: `(mode >> 12) & 15`. */
export const DT = {UNKNOWN: 0, FIFO: 1, CHR: 2, DIR: 4, BLK: 6, REG: 8, LNK: 10, SOCK: 12} as const;

/** Reads raw directory records. Returns the number of bytes stored in `into`, 0 at the end, or a negative errno. */
export const getdents64 = (fd: number, into: Buffer): number => sysGetdents64(fd, into, into.length);

/** The most bytes after the name's last byte in a record: its NUL and the padding to 8. */
const NAME_PADDING_MAX = 8;

/** Returns the length of the name in the getdents64(2) record at offset `at`. */
export const readNameLength = (records: Buffer, at: number): number => {
	const end = at + (records[at + DIRENT64.recordLength]! | (records[at + DIRENT64.recordLength + 1]! << 8));
	let nul = Math.max(at + DIRENT64.name, end - NAME_PADDING_MAX);
	while (nul < end && records[nul] !== 0) nul++;
	return nul - at - DIRENT64.name;
};

/** Yields each name, as a view of `records`, and its record's offset, for the `size` bytes that getdents64(2) stored. */
export function* parseDirents(
	records: Buffer,
	size: number,
): Generator<readonly [name: CString, at: number]> {
	for (let at = 0; at < size; at += records.readUInt16LE(at + DIRENT64.recordLength)) {
		const start = at + DIRENT64.name;
		yield [records.subarray(start, start + readNameLength(records, at)), at];
	}
}
