/** Counts the writes through each open handle in shared memory, so that they become a single journal record. */
import {msSince, steadyMs} from '../../system/util/steady-clock.ts';
import {HANDLES_MAX, SLOT_MASK} from './handle-layout.ts';

const WORDS = 8;
const COUNT = 0;
const UID = 1;
const PID = 2;
/** Time of the first write, as `steadyMs`. */
const SINCE = 3;
/** Bytes written, 64 bits, at words 4 and 5. */
const BYTES_64 = 2;

/** A handle that stays open gets a record when its first unrecorded write is this old. */
const OPEN_HANDLE_MS = 5000;

/** Allocates the shared memory for `WriteCounts`. */
export const createWriteCountBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer(HANDLES_MAX * WORDS * Int32Array.BYTES_PER_ELEMENT);

interface WritingProcess {
	readonly uid: number;
	readonly pid: number;
}

/** Accumulated writes. The IDs identify the first writer, since another process may close the handle. */
export interface PendingWrites extends WritingProcess {
	readonly count: number;
	readonly bytes: number;
}

/** One thread's lock-free view of the counters. */
export class WriteCounts {
	readonly #words: Int32Array;
	readonly #bytes: BigInt64Array;

	constructor(buffer: SharedArrayBuffer) {
		this.#words = new Int32Array(buffer);
		this.#bytes = new BigInt64Array(buffer);
	}

	/**
	 * Counts one write.
	 * @returns Whether a record is due although the handle is still open.
	 */
	add(fh: number, bytes: number, caller: WritingProcess): boolean {
		const at = (fh & SLOT_MASK) * WORDS;
		const words = this.#words;
		Atomics.add(this.#bytes, at / 2 + BYTES_64, BigInt(bytes));
		const isFirst = Atomics.load(words, at + COUNT) === 0;
		// Store the writer before counting, because another thread may take the writes immediately.
		if (isFirst) this.#begin(at, caller);
		if (Atomics.add(words, at + COUNT, 1) > 0)
			return msSince(Atomics.load(words, at + SINCE)) >= OPEN_HANDLE_MS;
		// The earlier ones were taken meanwhile.
		if (!isFirst) this.#begin(at, caller);
		return false;
	}

	/** Whether a handle has unrecorded writes. */
	has(fh: number): boolean {
		return Atomics.load(this.#words, (fh & SLOT_MASK) * WORDS + COUNT) !== 0;
	}

	/** Whether a record is due although the handle is still open. */
	isOverdue(fh: number): boolean {
		return (
			this.has(fh) && msSince(Atomics.load(this.#words, (fh & SLOT_MASK) * WORDS + SINCE)) >= OPEN_HANDLE_MS
		);
	}

	#begin(at: number, {uid, pid}: WritingProcess): void {
		Atomics.store(this.#words, at + UID, uid | 0);
		Atomics.store(this.#words, at + PID, pid);
		Atomics.store(this.#words, at + SINCE, steadyMs());
	}

	/** Returns and resets the writes since the last call. Only one of several concurrent callers gets them. */
	take(fh: number): PendingWrites | undefined {
		const at = (fh & SLOT_MASK) * WORDS;
		const count = Atomics.exchange(this.#words, at + COUNT, 0);
		if (count === 0) return undefined;
		return {
			count,
			bytes: Number(Atomics.exchange(this.#bytes, at / 2 + BYTES_64, 0n)),
			uid: Atomics.load(this.#words, at + UID) >>> 0,
			pid: Atomics.load(this.#words, at + PID),
		};
	}
}
