/** The layout of the inode table in shared memory. */
import {S_IFDIR} from './identity.ts';

/** FUSE_ROOT_ID; the root has no name, is never freed and takes no references. */
export const ROOT_NODE = 1;
/** Lower node numbers are the root and the virtual files. */
export const FIRST_NODE = 64;
/** NAME_MAX of Linux. */
export const NAME_MAX = 255;

/** Words of one node. */
export const WORDS = 16;
export const FLAGS = 0;
/** Counts the uses of the slot. The kernel gets it as the node's generation. */
export const REUSE = 1;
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

/** Digest of the time stamps and size with which the kernel may keep the file's pages; two words, 0: none (kept-pages.ts). */
export const STAMP_LOW = 13;
export const STAMP_HIGH = 14;
/** When the kernel was last told a name of the file (dentry-ages.ts). */
export const TOLD_AT = 15;

export const FLAG_USED = 1;
export const FLAG_HASHED = 2;
/** hekafsd removes the file of its own accord: the kernel may still open it by its name. */
export const FLAG_DISCARDED = 4;
/** The file's mtime was ahead of this node's clock when the kernel was told it (kept-pages.ts). */
export const FLAG_AHEAD = 8;
/** Bits of FLAGS: stands for the thread that found the file's dentry expired; 0: none did (dentry-ages.ts). */
export const ASKER_SHIFT = 8;
export const ASKER_MASK = 0xffff << ASKER_SHIFT;

/** Words of node 0, which does not exist: the table's own state. */
export const LOCK = 0;
export const FREE_HEAD = 1;
export const UNTOUCHED = 2;
export const USED = 3;

/** How much of the table has ever been used. @param cells the first ones of the table */
export const usedNodeBytes = (cells: Int32Array): number =>
	cells[UNTOUCHED]! * WORDS * Int32Array.BYTES_PER_ELEMENT;

const TWO_32 = 2 ** 32;

/** Adds to a node's 64-bit lookup count, never below zero. Too high a count only keeps a node; too low a count would free one in use. */
export const addLookups = (cells: Int32Array, nodeid: number, count: number): void => {
	const at = nodeid * WORDS;
	const before = (cells[at + LOOKUPS_HIGH]! >>> 0) * TWO_32 + (cells[at + LOOKUPS_LOW]! >>> 0);
	const after = Math.max(0, before + count);
	cells[at + LOOKUPS_LOW] = after | 0;
	cells[at + LOOKUPS_HIGH] = Math.floor(after / TWO_32);
};

export interface InodeBuffers {
	readonly nodes: SharedArrayBuffer;
	readonly names: SharedArrayBuffer;
}

/** Of a full table. Unlike the nodes, all buckets take memory as soon as a few thousand files are known. */
export const NODES_PER_BUCKET = 8;
/** A node's words, and its share of the hash table behind the nodes. */
export const WORDS_WITH_BUCKET = WORDS + 1 / NODES_PER_BUCKET;

/** @param capacity most nodes at a time, a power of two; one takes 64 bytes once it is used */
export const createInodeCells = (capacity: number): SharedArrayBuffer => {
	const buffer = new SharedArrayBuffer(capacity * WORDS_WITH_BUCKET * Int32Array.BYTES_PER_ELEMENT);
	const cells = new Int32Array(buffer);
	cells[UNTOUCHED] = FIRST_NODE;
	cells[ROOT_NODE * WORDS + FLAGS] = FLAG_USED;
	cells[ROOT_NODE * WORDS + TYPE] = S_IFDIR;
	return buffer;
};

/**
 * @param nodes of `createInodeCells`
 * @returns a function from a node to its inode number in the backing, unsigned; 0 for the root, whose number is not stored
 */
export const inodeNumbers = (nodes: SharedArrayBuffer): ((nodeid: number) => bigint) => {
	const cells = new Int32Array(nodes);
	return nodeid => {
		const at = nodeid * WORDS;
		return (BigInt(cells[at + INO_HIGH]! >>> 0) << 32n) | BigInt(cells[at + INO_LOW]! >>> 0);
	};
};

/** The last known name of a node. */
export interface Dentry {
	readonly parent: number;
	/** A copy, followed by a NUL. */
	readonly name: Buffer;
}
