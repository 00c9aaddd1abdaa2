/**
 * Constants of the FUSE kernel protocol 7.x, named as in include/uapi/linux/fuse.h. docs/design/FUSE.md lists the pitfalls.
 */

export const FUSE_KERNEL_VERSION = 7;

/**
 * The implemented part of enum fuse_opcode. Any other request gets ENOSYS, which the kernel caches for the life of the
 * mount. It then falls back from STATX to GETATTR and from COPY_FILE_RANGE_64 to COPY_FILE_RANGE, and SYNCFS has nothing
 * to do without a write-back cache.
 */
export const OPCODE = {
	LOOKUP: 1,
	FORGET: 2,
	GETATTR: 3,
	SETATTR: 4,
	READLINK: 5,
	SYMLINK: 6,
	MKNOD: 8,
	MKDIR: 9,
	UNLINK: 10,
	RMDIR: 11,
	RENAME: 12,
	LINK: 13,
	OPEN: 14,
	READ: 15,
	WRITE: 16,
	STATFS: 17,
	RELEASE: 18,
	FSYNC: 20,
	SETXATTR: 21,
	GETXATTR: 22,
	LISTXATTR: 23,
	REMOVEXATTR: 24,
	FLUSH: 25,
	INIT: 26,
	OPENDIR: 27,
	READDIR: 28,
	RELEASEDIR: 29,
	FSYNCDIR: 30,
	GETLK: 31,
	SETLK: 32,
	SETLKW: 33,
	ACCESS: 34,
	CREATE: 35,
	INTERRUPT: 36,
	DESTROY: 38,
	IOCTL: 39,
	NOTIFY_REPLY: 41,
	BATCH_FORGET: 42,
	FALLOCATE: 43,
	READDIRPLUS: 44,
	RENAME2: 45,
	LSEEK: 46,
	COPY_FILE_RANGE: 47,
	TMPFILE: 51,
} as const;
export type OpcodeName = keyof typeof OPCODE;
/** Opcodes are below this; tables indexed by opcode have this many rows. */
export const OPCODE_LIMIT = 64;

const OPCODE_NAMES = new Map<number, OpcodeName>(
	Object.entries(OPCODE).map(([name, number]) => [number, name as OpcodeName]),
);
/** Returns an opcode's name for messages, or `opcode N` if it is unknown. */
export const opcodeName = (opcode: number): string => OPCODE_NAMES.get(opcode) ?? `opcode ${opcode}`;

/** FUSE_* flags of INIT, bits 0 to 31. */
export const INIT = {
	ASYNC_READ: 1 << 0,
	POSIX_LOCKS: 1 << 1,
	ATOMIC_O_TRUNC: 1 << 3,
	BIG_WRITES: 1 << 5,
	FLOCK_LOCKS: 1 << 10,
	AUTO_INVAL_DATA: 1 << 12,
	ASYNC_DIO: 1 << 15,
	PARALLEL_DIROPS: 1 << 18,
	ABORT_ERROR: 1 << 21,
	MAX_PAGES: 1 << 22,
	HANDLE_KILLPRIV_V2: 1 << 28,
	INIT_EXT: 1 << 30,
} as const;

/** FUSE_* flags of INIT, bits 32 to 63 (`flags2`). */
export const INIT2 = {
	CREATE_SUPP_GROUP: 1 << 2,
	DIRECT_IO_ALLOW_MMAP: 1 << 4,
	REQUEST_TIMEOUT: 1 << 10,
} as const;

/** `valid` bits of SETATTR. */
export const FATTR = {
	MODE: 1 << 0,
	UID: 1 << 1,
	GID: 1 << 2,
	SIZE: 1 << 3,
	ATIME: 1 << 4,
	MTIME: 1 << 5,
	FH: 1 << 6,
	ATIME_NOW: 1 << 7,
	MTIME_NOW: 1 << 8,
	KILL_SUIDGID: 1 << 11,
} as const;

/** `open_flags` of the replies to OPEN, OPENDIR and CREATE. */
export const FOPEN = {
	DIRECT_IO: 1 << 0,
	KEEP_CACHE: 1 << 1,
	NOFLUSH: 1 << 5,
} as const;

export const FUSE_GETATTR_FH = 1 << 0;
export const FUSE_OPEN_KILL_SUIDGID = 1 << 0;
export const FUSE_WRITE_KILL_SUIDGID = 1 << 2;
export const FUSE_RELEASE_FLOCK_UNLOCK = 1 << 1;
export const FUSE_FSYNC_FDATASYNC = 1 << 0;
export const FUSE_LK_FLOCK = 1 << 0;
/** fuse_ext_type of the extension that carries supplementary groups. */
export const FUSE_EXT_GROUPS = 32;

/** enum fuse_notify_code. */
export const NOTIFY = {INVAL_INODE: 2, INVAL_ENTRY: 3, RESEND: 7} as const;

/** Sizes of the structs, in bytes. */
export const IN_HEADER_SIZE = 40;
export const OUT_HEADER_SIZE = 16;
export const ENTRY_OUT_SIZE = 128;
export const OPEN_OUT_SIZE = 16;
export const INIT_OUT_SIZE = 64;
export const STATFS_OUT_SIZE = 80;
export const DIRENT_SIZE = 24;
/** The offset of a WRITE's data, after fuse_in_header and fuse_write_in. */
export const WRITE_DATA_OFFSET = 80;
/** The space that the kernel requires in a read buffer in addition to max_write, rounded up generously. */
export const READ_BUFFER_SLACK = 8192;
