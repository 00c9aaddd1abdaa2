/** The layout of open handles in shared memory. */

export const HANDLE_KINDS = {
	file: 1,
	directory: 2,
	/** A virtual file, with a snapshot of its content from the time of the open. */
	text: 3,
	/** The descriptor that holds the POSIX locks of one owner on one file. */
	lock: 4,
	/** A descriptor that no client owns, and that is closed after some seconds. Most are from an older generation. */
	retired: 5,
	/** The last state of a removed file: its content in a memfd, and its record as the payload. */
	copy: 6,
	/** The content that a save has discarded in a memfd, and a `HeldSave` as the payload. */
	former: 7,
} as const;
export type HandleKind = keyof typeof HANDLE_KINDS;
/** In the order of their numbers, which start at 1. */
const KIND_NAMES = Object.keys(HANDLE_KINDS) as readonly HandleKind[];

/** Size of a handle in 32-bit words. The constants below are the word offsets of its fields. */
export const WORDS = 20;
export const STATE = 0;
export const SEQUENCE = 1;
export const KIND = 2;
export const NODEID = 3;
export const DESCRIPTOR = 4;
export const GENERATION = 5;
const FLAGS = 6;
export const PINS = 7;
const OWNER_LOW = 8;
const OWNER_HIGH = 9;
export const FLOCK = 10;
export const BLOCK = 11;
/** Payload length in bytes. For a retired handle: its creation time, from `steadyMs`. */
export const LENGTH = 12;
/** Next handle in the inode's hash chain or in the free list. */
export const NEXT = 13;
/** All bricks have held the handle's locks since this connection epoch (held-locks.ts). */
export const LOCK_EPOCH = 14;
/** Mutex that is held while the handle's locks change. */
export const LOCK_MUTEX = 15;
/** ID of the last request that acquired a lock. */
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

/** Slot 0 is not a handle and holds the header fields at these word offsets. */
export const LOCK = 0;
export const FREE_HEAD = 1;
export const HIGH_WATER = 2;
export const USED = 3;
/** 1 if there may be handles that were opened from the mirror and have no descriptor yet. */
export const HAS_DEFERRED_OPENS = 4;
/** 1 if there may be locks (held-locks.ts). */
export const HAS_LOCKS = 5;

/** Initial sequence number of each slot. It varies because the kernel may still send handles of an earlier process. */
const FIRST_SEQUENCE = 6;

/** The number of retired handles. */
export const RETIRED_COUNT = 7;

/** The generation of a handle that has no file on any mount. */
export const DETACHED = 0;

export const SLOT_BITS = 16;
export const SLOT_MASK = (1 << SLOT_BITS) - 1;
const SEQUENCE_MASK = (1 << 14) - 1;
export const BUCKETS = 4096;

/** Maximum number of handles, limited by the slot bits. */
export const HANDLES_MAX = 1 << SLOT_BITS;

/** The shared memory of the handle table: its slots, and a slab for their payloads. */
export interface HandleBuffers {
	readonly handles: SharedArrayBuffer;
	readonly texts: SharedArrayBuffer;
}

/** Allocates a handle table. `capacity` is capped at HANDLES_MAX. */
export const createHandleBuffer = (capacity: number): SharedArrayBuffer => {
	const buffer = new SharedArrayBuffer(
		(Math.min(capacity, HANDLES_MAX) * WORDS + BUCKETS) * Int32Array.BYTES_PER_ELEMENT,
	);
	new Int32Array(buffer).set([Math.trunc(Date.now() / 1000) & SEQUENCE_MASK], FIRST_SEQUENCE);
	new Int32Array(buffer)[HIGH_WATER] = 1;
	return buffer;
};

/**
 * Returns how many bytes of the table have ever been used.
 * @param shared At least the table's header.
 */
export const usedHandleBytes = (shared: Int32Array): number =>
	shared[HIGH_WATER]! * WORDS * Int32Array.BYTES_PER_ELEMENT;

const writeOwner = (shared: Int32Array, at: number, owner: bigint): void => {
	shared[at + OWNER_LOW] = Number(BigInt.asIntN(32, owner));
	shared[at + OWNER_HIGH] = Number(BigInt.asIntN(32, owner >> 32n));
};

/** Reads the lock owner of the handle at word offset `at`. */
export const readOwner = (shared: Int32Array, at: number): bigint =>
	(BigInt(shared[at + OWNER_HIGH]! >>> 0) << 32n) | BigInt(shared[at + OWNER_LOW]! >>> 0);

/** Whether the handle at word offset `at` belongs to the lock owner. */
export const hasOwner = (shared: Int32Array, at: number, owner: bigint): boolean =>
	shared[at + OWNER_LOW] === Number(BigInt.asIntN(32, owner)) &&
	shared[at + OWNER_HIGH] === Number(BigInt.asIntN(32, owner >> 32n));

/** Snapshot of a handle at the time it was pinned. */
export interface Handle {
	readonly fh: number;
	readonly kind: HandleKind;
	readonly nodeid: number;
	/** -1 for a virtual file and for a file that was opened from the mirror. */
	readonly fd: number;
	/** The mount that the descriptor belongs to. */
	readonly generation: number;
	/** O_* flags of the open. */
	readonly flags: number;
	/** LOCK.SH or LOCK.EX while flock(2) holds a lock through it, else 0. */
	readonly flock: number;
}

/** Reads the handle at word offset `at`. */
export const readHandle = (shared: Int32Array, at: number): Handle => ({
	fh: (shared[at + SEQUENCE]! << SLOT_BITS) | (at / WORDS),
	// A crash may have interrupted `writeHandle`.
	kind: KIND_NAMES[shared[at + KIND]! - 1] ?? 'file',
	nodeid: shared[at + NODEID]!,
	fd: shared[at + DESCRIPTOR]!,
	generation: shared[at + GENERATION]!,
	flags: shared[at + FLAGS]!,
	flock: shared[at + FLOCK]!,
});

/** Initial values of a handle. */
export interface NewHandle extends Omit<Handle, 'fh' | 'flock'> {
	readonly owner?: bigint;
}

/**
 * Initializes the handle at word offset `at` and advances its sequence number.
 * @param block Slab block of the payload, or 0.
 * @param length See LENGTH.
 */
export const writeHandle = (
	shared: Int32Array,
	at: number,
	handle: NewHandle,
	block: number,
	length: number,
): void => {
	shared[at + SEQUENCE] = ((shared[at + SEQUENCE]! || shared[FIRST_SEQUENCE]!) + 1) & SEQUENCE_MASK;
	shared[at + STATE] = STATE_OPEN;
	shared[at + KIND] = HANDLE_KINDS[handle.kind];
	shared[at + NODEID] = handle.nodeid;
	shared[at + DESCRIPTOR] = handle.fd;
	shared[at + GENERATION] = handle.generation;
	shared[at + FLAGS] = handle.flags;
	shared[at + PINS] = 0;
	writeOwner(shared, at, handle.owner ?? 0n);
	shared[at + FLOCK] = 0;
	shared[at + BLOCK] = block;
	shared[at + LENGTH] = length;
	shared[at + LOCK_EPOCH] = 0;
	shared[at + OPENER] = 0;
	shared[at + LOCKER_PID] = 0;
	shared[at + LOCKER_UID] = UNKNOWN_UID;
};

/**
 * Finds an inode's open handles of one kind.
 * @param buckets Word offset of the hash buckets.
 * @returns The word offset of each handle.
 */
export const findOpenHandles = (
	shared: Int32Array,
	buckets: number,
	nodeid: number,
	kind: HandleKind,
): number[] => {
	const found: number[] = [];
	for (let slot = shared[buckets + (nodeid & (BUCKETS - 1))]!; slot !== 0;) {
		const at = slot * WORDS;
		const same = shared[at + NODEID] === nodeid && shared[at + KIND] === HANDLE_KINDS[kind];
		if (same && shared[at + STATE] === STATE_OPEN) found.push(at);
		slot = shared[at + NEXT]!;
	}
	return found;
};
