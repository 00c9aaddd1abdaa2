/** Tracks in shared memory which open handles have changed content that the history has yet to record. */
import {HANDLES_MAX, SLOT_MASK} from './handle-layout.ts';

/** The header has the number of messages for the history that worker threads have sent. */
const SENT = 0;
const WORDS = 2;
/** 0 unless the history knows that the handle is writing. Then 1 after each write, and 2 after `watch`. */
const IS_REPORTED = 0;
/** 0 if the handle is clean. Otherwise 1 plus the number of leading bytes that it has not changed. */
const DIRTY = 1;
const OFFSET_MAX = 2 ** 31 - 2;

/** Allocates the shared memory for `DirtyHandles`. */
export const createDirtyHandleBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer((HANDLES_MAX + 1) * WORDS * Int32Array.BYTES_PER_ELEMENT);

const locate = (fh: number): number => ((fh & SLOT_MASK) + 1) * WORDS;

/** One thread's lock-free view of the table. */
export class DirtyHandles {
	readonly #words: Int32Array;

	constructor(buffer: SharedArrayBuffer) {
		this.#words = new Int32Array(buffer);
	}

	/** The number of calls of `countMessage`, modulo 2^32. */
	get messages(): number {
		return Atomics.load(this.#words, SENT);
	}

	/** Call before sending a message for the history, so that the main thread can wait for it. */
	countMessage(): void {
		Atomics.add(this.#words, SENT, 1);
	}

	/** Records that a handle has changed the content from an offset on. */
	mark(fh: number, offset: number): void {
		const [at, value] = [locate(fh) + DIRTY, Math.min(offset, OFFSET_MAX) + 1];
		for (let known = 0; known === 0 || value < known;) {
			const found = Atomics.compareExchange(this.#words, at, known, value);
			if (found === known) return;
			known = found;
		}
	}

	/** Returns true for the first call since the handle was last clean, or since `endReport`. */
	claimReport(fh: number): boolean {
		return Atomics.exchange(this.#words, locate(fh) + IS_REPORTED, 1) === 0;
	}

	/** Returns whether a reported handle has not written since the previous call. */
	watch(fh: number): boolean {
		return Atomics.compareExchange(this.#words, locate(fh) + IS_REPORTED, 1, 2) === 2;
	}

	/**
	 * Makes the next write report itself again. The handle stays dirty, so its close is still recorded.
	 * @returns False if it has written or was closed since `watch`.
	 */
	endReport(fh: number): boolean {
		return Atomics.compareExchange(this.#words, locate(fh) + IS_REPORTED, 2, 0) === 2;
	}

	/** Makes a handle clean. Returns the lowest offset that it has changed, or undefined if it was clean. */
	take(fh: number): number | undefined {
		const value = Atomics.exchange(this.#words, locate(fh) + DIRTY, 0);
		if (value === 0) return undefined;
		Atomics.store(this.#words, locate(fh) + IS_REPORTED, 0);
		return value - 1;
	}
}
