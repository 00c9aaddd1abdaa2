/** The layout of the inode table in shared memory. */
import {S_IFDIR} from '../../system/posix/statx.ts';

/** FUSE_ROOT_ID; the root has no name, is never freed and takes no references. */
export const ROOT_NODEID = 1;
/** Stands for the backing filesystem's internal metadata directory in the cache of directory descriptors. */
export const METADATA_NODEID = 63;
/** Likewise for the file of `withNameLock`. */
export const NAME_LOCKS_NODEID = 62;
/** Lower node IDs are reserved for the root and the virtual files. */
export const FIRST_NODEID = 64;
/** NAME_MAX of Linux. */
export const NAME_MAX = 255;

/** Size of an inode in 32-bit words. The constants below are the word offsets of its fields. */
export const WORDS = 14;
export const FLAGS = 0;
/** Incremented each time the slot is reused. Sent to the kernel as the inode generation. */
export const INODE_GENERATION = 1;
export const PARENT = 2;
export const NAME = 3;
export const NAME_LENGTH = 4;
export const INO_LOW = 5;
export const INO_HIGH = 6;
export const BIRTH = 7;
export const TYPE = 8;
export const LOOKUPS_LOW = 9;
export const LOOKUPS_HIGH = 10;
export const CHILDREN = 11;
/** Next in the hash chain, or in the free list. */
export const NEXT = 12;
/** When the kernel last received an entry for the inode, from `steadyMs`. */
export const ENTRY_SENT_AT = 13;

export const FLAG_USED = 1;
export const FLAG_HASHED = 2;
/** hekafsd itself removes the file, so the kernel may still have its dentry cached. */
export const FLAG_DISCARDED = 4;

/** Slot 0 is not an inode and holds the header fields at these word offsets. */
export const LOCK = 0;
export const FREE_HEAD = 1;
export const HIGH_WATER = 2;
export const USED = 3;
/** Counts the directories that have lost a name. */
export const DIRECTORY_MOVES = 4;

/**
 * Returns how many bytes of the table have ever been used.
 * @param shared At least the table's header.
 */
export const usedInodeBytes = (shared: Int32Array): number =>
	shared[HIGH_WATER]! * WORDS * Int32Array.BYTES_PER_ELEMENT;

const TWO_32 = 2 ** 32;

/**
 * Adds to an inode's 64-bit lookup count, clamping at zero. A count that is too high only leaks the inode, while one
 * that is too low would free it in use.
 */
export const addLookups = (shared: Int32Array, nodeid: number, count: number): void => {
	const at = nodeid * WORDS;
	const before = (shared[at + LOOKUPS_HIGH]! >>> 0) * TWO_32 + (shared[at + LOOKUPS_LOW]! >>> 0);
	const after = Math.max(0, before + count);
	shared[at + LOOKUPS_LOW] = after | 0;
	shared[at + LOOKUPS_HIGH] = Math.floor(after / TWO_32);
};

/** The shared memory of the inode table: its slots, and a slab for the names. */
export interface InodeBuffers {
	readonly nodes: SharedArrayBuffer;
	readonly names: SharedArrayBuffer;
}

/** Load factor of a full table. Unlike the slots, all buckets become resident once a few thousand files are known. */
export const INODES_PER_BUCKET = 8;
/** Words per inode, including its share of the hash buckets that follow the slots. */
export const WORDS_WITH_BUCKET = WORDS + 1 / INODES_PER_BUCKET;

/**
 * Allocates an inode table.
 * @param capacity Maximum number of inodes, a power of two. Each takes 56 bytes once used.
 */
export const createInodeBuffer = (capacity: number): SharedArrayBuffer => {
	const buffer = new SharedArrayBuffer(capacity * WORDS_WITH_BUCKET * Int32Array.BYTES_PER_ELEMENT);
	const shared = new Int32Array(buffer);
	shared[HIGH_WATER] = FIRST_NODEID;
	shared[ROOT_NODEID * WORDS + FLAGS] = FLAG_USED;
	shared[ROOT_NODEID * WORDS + TYPE] = S_IFDIR;
	return buffer;
};

/** The last known name of an inode. */
export interface Dentry {
	readonly parent: number;
	/** A private copy, followed in memory by a NUL. */
	readonly name: Buffer;
}
