/**
 * Binds statx(2), which fills a caller's buffer. `struct statx` has the same layout on every architecture
 * (linux/stat.h).
 */
import type {Errno} from './errno.ts';
import {bindSyscall, type CString} from './libc.ts';

export const STATX_SIZE = 256;

/** Byte offsets in `struct statx`; the comment is the field's type. Times are {sec s64, nsec u32} pairs. */
export const STATX = {
	mask: 0, // u32
	blksize: 4, // u32
	nlink: 16, // u32
	uid: 20, // u32
	gid: 24, // u32
	mode: 28, // u16
	ino: 32, // u64
	size: 40, // u64
	blocks: 48, // u64, of 512 bytes
	atimeSec: 64, // s64
	atimeNsec: 72, // u32
	btimeSec: 80, // s64
	btimeNsec: 88, // u32
	ctimeSec: 96, // s64
	ctimeNsec: 104, // u32
	mtimeSec: 112, // s64
	mtimeNsec: 120, // u32
	rdevMajor: 128, // u32
	rdevMinor: 132, // u32
	devMajor: 136, // u32
	devMinor: 140, // u32
	mntId: 144, // u64
} as const;

/** The mask for the file type in a mode, and the types. They are an enumeration, not flags. See inode(7). */
export const S_IFMT = 0o170000;
export const S_IFDIR = 0o040000;
export const S_IFREG = 0o100000;
export const S_IFLNK = 0o120000;
export const S_IFIFO = 0o010000;

/** STATX_BASIC_STATS: everything that stat(2) gives. */
export const STATX_BASIC_STATS = 0x7ff;

const sysStatx = bindSyscall<[number, CString, number, number, Buffer], 0 | Errno>(
	'statx',
	'int64_t dirfd, const void *path, int64_t flags, uint64_t mask, void *into',
);

/**
 * Reads a file's attributes.
 * @param flags `AT` bits. AT.EMPTY_PATH with `EMPTY_PATH` refers to `dirfd` itself.
 * @param into At least STATX_SIZE bytes.
 */
export const statx = (
	dirfd: number,
	path: CString,
	flags: number,
	into: Buffer,
	mask: number = STATX_BASIC_STATS,
): 0 | Errno => sysStatx(dirfd, path, flags, mask, into);

/** Selected fields of `struct statx`, named as in `FileState` of src/store/journal/format.ts. */
export interface StatxSummary {
	/** 16 hexadecimal digits. */
	readonly ino: string;
	readonly size: number;
	readonly mtimeSec: number;
	readonly mtimeNsec: number;
	/** Type and permission bits. */
	readonly mode: number;
	readonly uid: number;
	readonly gid: number;
}

/** Decodes a `struct statx` buffer. */
export const decodeStatx = (attributes: Buffer): StatxSummary => ({
	ino: attributes.readBigUInt64LE(STATX.ino).toString(16).padStart(16, '0'),
	size: Number(attributes.readBigUInt64LE(STATX.size)),
	mtimeSec: Number(attributes.readBigInt64LE(STATX.mtimeSec)),
	mtimeNsec: attributes.readUInt32LE(STATX.mtimeNsec),
	mode: attributes.readUInt16LE(STATX.mode),
	uid: attributes.readUInt32LE(STATX.uid),
	gid: attributes.readUInt32LE(STATX.gid),
});

/** Returns the S_IFMT bits from a `struct statx`. */
export const getFileType = (statx: Buffer): number => statx.readUInt16LE(STATX.mode) & S_IFMT;
