/**
 * A set-associative cache of O_PATH descriptors, shared by all threads. Each entry belongs to one generation and is
 * pinned while in use.
 */
import {type Errno, isErrno} from '../../system/posix/errno.ts';
import {close} from '../../system/posix/files.ts';
import {SharedLock} from '../../system/util/shared-lock.ts';

const WAYS = 4;
const WORDS = 8;
const NODEID = 0;
/** Inode generation, so that an entry never matches a later file with the same node ID. */
const INODE_GENERATION = 1;
const GENERATION = 2;
const DESCRIPTOR = 3;
const PINS = 4;
const LAST_USE = 5;

/** Header fields. */
const LOCK = 0;
const CLOCK = 1;
const HEADER = 8;

/** Capacities of the caches for directories, and for the files of `KnownNames`. */
export const DIRECTORIES_MAX = 256 * WAYS;
export const KNOWN_FILES_MAX = 32 * WAYS;

/** Allocates the shared memory for `DirectoryCache`. */
export const createDirectoryBuffer = (capacity = DIRECTORIES_MAX): SharedArrayBuffer =>
	new SharedArrayBuffer((HEADER + capacity * WORDS) * Int32Array.BYTES_PER_ELEMENT);

/** A pinned descriptor. If `slot` is -1, the cache was full and the caller must close it. */
export interface PinnedDirectory {
	readonly fd: number;
	readonly slot: number;
}

/** Identifies a directory in one mount generation. */
export interface DirectoryKey {
	readonly nodeid: number;
	readonly inodeGeneration: number;
	readonly generation: number;
}

/** One thread's view of the cache. Evicts the least recently used unpinned entry of a set. */
export class DirectoryCache {
	readonly #shared: Int32Array;
	readonly #lock: SharedLock;
	readonly #sets: number;
	readonly #discard: (fd: number) => void;

	/** @param discard Closes a descriptor. */
	constructor(buffer: SharedArrayBuffer, discard: (fd: number) => void = close) {
		this.#discard = discard;
		this.#shared = new Int32Array(buffer);
		this.#lock = new SharedLock(this.#shared, LOCK);
		this.#sets = (this.#shared.length - HEADER) / (WAYS * WORDS);
	}

	/** Pins a cached descriptor until `unpin`. Returns undefined on a miss. */
	pin(key: DirectoryKey): PinnedDirectory | undefined {
		return this.#lock.run(() => this.#pin(key));
	}

	/**
	 * Adds and pins a descriptor, taking ownership of it. Closes it if another thread has added the same key, and closes
	 * any evicted descriptor.
	 * @returns The descriptor to use.
	 */
	add(key: DirectoryKey, fd: number): PinnedDirectory {
		const {pinned, toClose} = this.#lock.run(() => {
			const shared = this.#shared;
			const existing = this.#pin(key);
			if (existing !== undefined) return {pinned: existing, toClose: fd};
			let oldest = 0;
			for (let way = 0; way < WAYS; way++) {
				const at = this.#at(key.nodeid, way);
				if (shared[at + NODEID] === 0) {
					oldest = at;
					break;
				}
				if (shared[at + PINS] !== 0) continue;
				if (oldest === 0 || ((shared[at + LAST_USE]! - shared[oldest + LAST_USE]!) | 0) < 0) oldest = at;
			}
			if (oldest === 0) return {pinned: {fd, slot: -1}, toClose: -1};
			const toClose = shared[oldest + NODEID] === 0 ? -1 : shared[oldest + DESCRIPTOR]!;
			shared[oldest + NODEID] = key.nodeid;
			shared[oldest + INODE_GENERATION] = key.inodeGeneration;
			shared[oldest + GENERATION] = key.generation;
			shared[oldest + DESCRIPTOR] = fd;
			shared[oldest + PINS] = 1;
			shared[oldest + LAST_USE] = ++shared[CLOCK]!;
			return {pinned: {fd, slot: oldest}, toClose};
		});
		if (toClose >= 0) this.#discard(toClose);
		return pinned;
	}

	/**
	 * Runs `use` with a cached descriptor.
	 * @param open Called on a miss. Its negative errno is returned.
	 */
	use<T>(key: DirectoryKey, open: () => number, use: (fd: number) => T): T | Errno {
		let pinned = this.pin(key);
		if (pinned === undefined) {
			const fd = open();
			if (isErrno(fd)) return fd;
			pinned = this.add(key, fd);
		}
		try {
			return use(pinned.fd);
		} finally {
			if (pinned.slot < 0) this.#discard(pinned.fd);
			else this.unpin(pinned);
		}
	}

	/** Releases a pin from `pin` or `add`. */
	unpin(pinned: PinnedDirectory): void {
		if (pinned.slot < 0) return;
		this.#lock.run(() => {
			this.#shared[pinned.slot + PINS] = this.#shared[pinned.slot + PINS]! - 1;
		});
	}

	/**
	 * Removes the unpinned entries of a generation.
	 * @param kept A node ID whose entries stay.
	 * @returns Their descriptors, which the caller must close.
	 */
	sweep(generation: number, kept = 0): number[] {
		return this.#evict(HEADER, this.#shared.length, GENERATION, generation, kept);
	}

	/** Whether a generation has any entry. */
	hasGeneration(generation: number): boolean {
		const shared = this.#shared;
		return this.#lock.run(() => {
			for (let at = HEADER; at < shared.length; at += WORDS)
				if (shared[at + NODEID] !== 0 && shared[at + GENERATION] === generation) return true;
			return false;
		});
	}

	/** Like `sweep`, for the entries of one inode. */
	drop(nodeid: number): number[] {
		return this.#evict(this.#at(nodeid, 0), this.#at(nodeid, WAYS), NODEID, nodeid);
	}

	#at(nodeid: number, way: number): number {
		return HEADER + ((nodeid % this.#sets) * WAYS + way) * WORDS;
	}

	#pin(key: DirectoryKey): PinnedDirectory | undefined {
		const shared = this.#shared;
		for (let way = 0; way < WAYS; way++) {
			const at = this.#at(key.nodeid, way);
			if (
				shared[at + NODEID] !== key.nodeid ||
				shared[at + INODE_GENERATION] !== key.inodeGeneration ||
				shared[at + GENERATION] !== key.generation
			)
				continue;
			shared[at + PINS] = shared[at + PINS]! + 1;
			shared[at + LAST_USE] = ++shared[CLOCK]!;
			return {fd: shared[at + DESCRIPTOR]!, slot: at};
		}
		return undefined;
	}

	/** Removes the unpinned entries between two word offsets in which a field has a value, and returns their descriptors. */
	#evict(from: number, to: number, field: number, value: number, kept = 0): number[] {
		const shared = this.#shared;
		const closing: number[] = [];
		this.#lock.run(() => {
			for (let at = from; at < to; at += WORDS) {
				if (shared[at + NODEID] === 0 || shared[at + PINS] !== 0 || shared[at + field] !== value) continue;
				if (shared[at + NODEID] === kept) continue;
				closing.push(shared[at + DESCRIPTOR]!);
				shared[at + NODEID] = 0;
			}
		});
		return closing;
	}
}
