/** The layout of open handles in shared memory. */

export const HANDLE_KINDS = {
	file: 1,
	directory: 2,
	/** A virtual file, with its content at open. */
	text: 3,
	/** The descriptor that holds the POSIX locks of one owner on one file. */
	lock: 4,
	/** The former descriptor of a handle, of an older generation. */
	retired: 5,
} as const;
export type HandleKind = keyof typeof HANDLE_KINDS;
const KIND_NAMES = [
	'file',
	'file',
	'directory',
	'text',
	'lock',
	'retired',
] as const satisfies readonly HandleKind[];

export const WORDS = 20;
export const STATE = 0;
export const SEQUENCE = 1;
export const KIND = 2;
export const NODE = 3;
export const DESCRIPTOR = 4;
export const GENERATION = 5;
const FLAGS = 6;
export const PINS = 7;
const OWNER_LOW = 8;
const OWNER_HIGH = 9;
export const FLOCK = 10;
export const BLOCK = 11;
/** Bytes of the text or of the locks. For a retired handle, and one without a descriptor: since when, in ms. */
export const LENGTH = 12;
/** Next handle in the node's hash chain, or in the free list. */
export const NEXT = 13;
/** The epoch of connections since which all bricks know the handle's locks (held-locks.ts). */
export const SINCE = 14;
/** A lock word, held while the handle's locks change. */
export const LOCKING = 15;
/** The request that got a lock last. */
export const LOCKED_BY = 16;
/** For `hfs_config locks`: the thread that opened the file, and the process and user that got a lock last. */
export const OPENER = 17;
export const LOCKER_PID = 18;
export const LOCKER_UID = 19;

/** (uid_t) -1, which no user has. */
export const UNKNOWN_UID = 0xffff_ffff;

export const STATE_FREE = 0;
export const STATE_OPEN = 1;
/** Released; the thread that unpins it last closes the descriptor. */
export const STATE_CLOSING = 2;

/** Words of slot 0, which is no handle. */
export const LOCK = 0;
export const FREE_HEAD = 1;
export const UNTOUCHED = 2;
export const USED = 3;
/** 1: there may be files that were opened from memory (late-opens.ts). */
export const WATCHED = 4;
/** 1: there may be locks (held-locks.ts). */
export const LOCKED = 5;

/** With which sequence number slots begin: the kernel may still name handles of an earlier process. */
const FIRST_SEQUENCE = 6;

export const SLOT_BITS = 16;
export const SLOT_MASK = (1 << SLOT_BITS) - 1;
const SEQUENCE_MASK = (1 << 14) - 1;
export const BUCKETS = 4096;

/** Most handles at a time: the slot bits carry no more. */
export const HANDLES_MAX = 1 << SLOT_BITS;

export interface HandleBuffers {
	readonly handles: SharedArrayBuffer;
	readonly texts: SharedArrayBuffer;
}

/** @param capacity most handles at a time, up to HANDLES_MAX */
export const createHandleCells = (capacity: number): SharedArrayBuffer => {
	const buffer = new SharedArrayBuffer(
		(Math.min(capacity, HANDLES_MAX) * WORDS + BUCKETS) * Int32Array.BYTES_PER_ELEMENT,
	);
	new Int32Array(buffer).set([Math.trunc(Date.now() / 1000) & SEQUENCE_MASK], FIRST_SEQUENCE);
	new Int32Array(buffer)[UNTOUCHED] = 1;
	return buffer;
};

/** How much of the table has ever been used. @param cells the first ones of the table */
export const usedHandleBytes = (cells: Int32Array): number =>
	cells[UNTOUCHED]! * WORDS * Int32Array.BYTES_PER_ELEMENT;

const putOwner = (cells: Int32Array, at: number, owner: bigint): void => {
	cells[at + OWNER_LOW] = Number(BigInt.asIntN(32, owner));
	cells[at + OWNER_HIGH] = Number(BigInt.asIntN(32, owner >> 32n));
};

/** The owner of a lock, as `hasOwner` compares it. */
export const ownerOf = (cells: Int32Array, at: number): bigint =>
	(BigInt(cells[at + OWNER_HIGH]! >>> 0) << 32n) | BigInt(cells[at + OWNER_LOW]! >>> 0);

export const hasOwner = (cells: Int32Array, at: number, owner: bigint): boolean =>
	cells[at + OWNER_LOW] === Number(BigInt.asIntN(32, owner)) &&
	cells[at + OWNER_HIGH] === Number(BigInt.asIntN(32, owner >> 32n));

/** State of a handle when it was pinned. */
export interface Handle {
	readonly fh: number;
	readonly kind: HandleKind;
	readonly nodeid: number;
	/** -1 for a text, and for a file that was opened without asking the backing. */
	readonly fd: number;
	/** The mount that the descriptor belongs to. */
	readonly generation: number;
	/** O_* flags of the open. */
	readonly flags: number;
	/** LOCK.SH or LOCK.EX while flock(2) holds a lock through it, else 0. */
	readonly flock: number;
}

/** The handle whose words begin at `at`. */
export const readHandle = (cells: Int32Array, at: number): Handle => ({
	fh: (cells[at + SEQUENCE]! << SLOT_BITS) | (at / WORDS),
	kind: KIND_NAMES[cells[at + KIND]!]!,
	nodeid: cells[at + NODE]!,
	fd: cells[at + DESCRIPTOR]!,
	generation: cells[at + GENERATION]!,
	flags: cells[at + FLAGS]!,
	flock: cells[at + FLOCK]!,
});

export interface NewHandle {
	readonly kind: HandleKind;
	readonly nodeid: number;
	readonly fd: number;
	readonly generation: number;
	readonly flags: number;
	readonly owner?: bigint;
}

/** Writes a new handle whose words begin at `at`. @param length see LENGTH */
export const writeHandle = (
	cells: Int32Array,
	at: number,
	handle: NewHandle,
	block: number,
	length: number,
): void => {
	cells[at + SEQUENCE] = ((cells[at + SEQUENCE]! || cells[FIRST_SEQUENCE]!) + 1) & SEQUENCE_MASK;
	cells[at + STATE] = STATE_OPEN;
	cells[at + KIND] = HANDLE_KINDS[handle.kind];
	cells[at + NODE] = handle.nodeid;
	cells[at + DESCRIPTOR] = handle.fd;
	cells[at + GENERATION] = handle.generation;
	cells[at + FLAGS] = handle.flags;
	cells[at + PINS] = 0;
	putOwner(cells, at, handle.owner ?? 0n);
	cells[at + FLOCK] = 0;
	cells[at + BLOCK] = block;
	cells[at + LENGTH] = length;
	cells[at + SINCE] = 0;
	cells[at + OPENER] = 0;
	cells[at + LOCKER_PID] = 0;
	cells[at + LOCKER_UID] = UNKNOWN_UID;
};

/**
 * @param buckets where the heads of the hash chains begin
 * @returns where the node's open handles of that kind begin
 */
export const openHandlesOf = (
	cells: Int32Array,
	buckets: number,
	nodeid: number,
	kind: HandleKind,
): number[] => {
	const found: number[] = [];
	for (let slot = cells[buckets + (nodeid & (BUCKETS - 1))]!; slot !== 0;) {
		const at = slot * WORDS;
		const same = cells[at + NODE] === nodeid && cells[at + KIND] === HANDLE_KINDS[kind];
		if (same && cells[at + STATE] === STATE_OPEN) found.push(at);
		slot = cells[at + NEXT]!;
	}
	return found;
};
