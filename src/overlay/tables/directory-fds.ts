/**
 * A set-associative cache of O_PATH directory descriptors, shared by all threads. Each entry belongs to one generation
 * and is pinned while in use.
 */
import {close} from '../../posix/files.ts';
import {SharedLock} from './shared-lock.ts';

const SETS = 256;
const WAYS = 4;
const WORDS = 8;
const NODE = 0;
/** Inode generation, so that an entry never matches a later file with the same node ID. */
const REUSE = 1;
const GENERATION = 2;
const DESCRIPTOR = 3;
const PINS = 4;
const LAST_USE = 5;

/** Header fields. */
const LOCK = 0;
const CLOCK = 1;
const HEADER = 8;

/** Capacity of the cache. */
export const DIRECTORIES_MAX = SETS * WAYS;

/** Allocates the shared memory for `DirectoryCache`. */
export const createDirectoryCells = (): SharedArrayBuffer =>
	new SharedArrayBuffer((HEADER + SETS * WAYS * WORDS) * Int32Array.BYTES_PER_ELEMENT);

/** A pinned descriptor. If `slot` is -1, the cache was full and the caller must close it. */
export interface PinnedDirectory {
	readonly fd: number;
	readonly slot: number;
}

/** Identifies a directory in one mount generation. */
export interface DirectoryKey {
	readonly nodeid: number;
	readonly reuse: number;
	readonly generation: number;
}

/** One thread's view of the cache. Evicts the least recently used unpinned entry of a set. */
export class DirectoryCache {
	readonly #cells: Int32Array;
	readonly #lock: SharedLock;
	readonly #discard: (fd: number) => void;

	/** @param discard Closes a descriptor. */
	constructor(buffer: SharedArrayBuffer, discard: (fd: number) => void = close) {
		this.#discard = discard;
		this.#cells = new Int32Array(buffer);
		this.#lock = new SharedLock(this.#cells, LOCK);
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
			const cells = this.#cells;
			const first = this.#pin(key);
			if (first !== undefined) return {pinned: first, toClose: fd};
			let oldest = 0;
			for (let way = 0; way < WAYS; way++) {
				const at = this.#at(key.nodeid, way);
				if (cells[at + NODE] === 0) {
					oldest = at;
					break;
				}
				if (cells[at + PINS] !== 0) continue;
				if (oldest === 0 || ((cells[at + LAST_USE]! - cells[oldest + LAST_USE]!) | 0) < 0) oldest = at;
			}
			if (oldest === 0) return {pinned: {fd, slot: -1}, toClose: -1};
			const toClose = cells[oldest + NODE] === 0 ? -1 : cells[oldest + DESCRIPTOR]!;
			cells[oldest + NODE] = key.nodeid;
			cells[oldest + REUSE] = key.reuse;
			cells[oldest + GENERATION] = key.generation;
			cells[oldest + DESCRIPTOR] = fd;
			cells[oldest + PINS] = 1;
			cells[oldest + LAST_USE] = ++cells[CLOCK]!;
			return {pinned: {fd, slot: oldest}, toClose};
		});
		if (toClose >= 0) this.#discard(toClose);
		return pinned;
	}

	/** Releases a pin from `pin` or `add`. */
	unpin(pinned: PinnedDirectory): void {
		if (pinned.slot < 0) return;
		this.#lock.run(() => {
			this.#cells[pinned.slot + PINS] = this.#cells[pinned.slot + PINS]! - 1;
		});
	}

	/**
	 * Removes the unpinned entries that match `unwanted`.
	 * @returns Their descriptors, which the caller must close.
	 */
	sweep(unwanted: (key: DirectoryKey) => boolean): number[] {
		return this.#lock.run(() => {
			const closing: number[] = [];
			for (let at = HEADER; at < this.#cells.length; at += WORDS) this.#takeOut(at, unwanted, closing);
			return closing;
		});
	}

	/** Like `sweep`, for the entries of one inode. */
	drop(nodeid: number): number[] {
		return this.#lock.run(() => {
			const closing: number[] = [];
			for (let way = 0; way < WAYS; way++)
				this.#takeOut(this.#at(nodeid, way), key => key.nodeid === nodeid, closing);
			return closing;
		});
	}

	#at(nodeid: number, way: number): number {
		return HEADER + ((nodeid & (SETS - 1)) * WAYS + way) * WORDS;
	}

	#pin(key: DirectoryKey): PinnedDirectory | undefined {
		const cells = this.#cells;
		for (let way = 0; way < WAYS; way++) {
			const at = this.#at(key.nodeid, way);
			if (
				cells[at + NODE] !== key.nodeid ||
				cells[at + REUSE] !== key.reuse ||
				cells[at + GENERATION] !== key.generation
			)
				continue;
			cells[at + PINS] = cells[at + PINS]! + 1;
			cells[at + LAST_USE] = ++cells[CLOCK]!;
			return {fd: cells[at + DESCRIPTOR]!, slot: at};
		}
		return undefined;
	}

	#takeOut(at: number, unwanted: (key: DirectoryKey) => boolean, closing: number[]): void {
		const cells = this.#cells;
		if (cells[at + NODE] === 0 || cells[at + PINS] !== 0) return;
		const key = {
			nodeid: cells[at + NODE]!,
			reuse: cells[at + REUSE]!,
			generation: cells[at + GENERATION]!,
		};
		if (!unwanted(key)) return;
		closing.push(cells[at + DESCRIPTOR]!);
		cells[at + NODE] = 0;
	}
}
