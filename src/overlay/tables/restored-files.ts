/**
 * The files that have just been restored after a failed replacement, each with the process that has attempted it
 * (ADR-0035). That process still takes the name for its own output, which gunzip(1) removes and zstd(1) gives a mode.
 */
import {crc32} from 'node:zlib';
import {times} from '../../system/times.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';

/** A process cleans up at once, but its calls may have to wait for a mount. */
const CLEANUP_WITHIN_MS = times.unresponsiveGraceMs;
const CAPACITY = 256;

const KEY = 0;
/** By `monotonicMs`. */
const VALID_UNTIL = 1;
const FIELDS = 2;
/** The number of restorations so far precedes the records. */
const HEADER_BYTES = BigInt64Array.BYTES_PER_ELEMENT;

/** Allocates the shared memory for `RestoredFiles`. */
export const createRestoredFileBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer(HEADER_BYTES + CAPACITY * FIELDS * Float64Array.BYTES_PER_ELEMENT);

const toKey = (processId: number, ino: bigint): number => crc32(String(ino), processId);

/** A ring of the latest restorations. Usable from any thread without a lock, like `ReplacedNames`. */
export class RestoredFiles {
	readonly #count: BigInt64Array;
	readonly #records: Float64Array;

	constructor(buffer: SharedArrayBuffer) {
		this.#count = new BigInt64Array(buffer, 0, 1);
		this.#records = new Float64Array(buffer, HEADER_BYTES);
	}

	/** Whether `has` can be true for any file. This check is the only overhead for other requests. */
	get any(): boolean {
		const count = Number(Atomics.load(this.#count, 0));
		// The latest record may still be incomplete.
		return [1, 2].some(age => count >= age && this.#isValid(((count - age) % CAPACITY) * FIELDS));
	}

	add(processId: number, ino: bigint): void {
		const at = (Number(Atomics.add(this.#count, 0, 1n)) % CAPACITY) * FIELDS;
		this.#records.set([toKey(processId, ino), monotonicMs() + CLEANUP_WITHIN_MS], at);
	}

	has(processId: number, ino: bigint): boolean {
		return this.#locate(processId, ino) !== undefined;
	}

	/** Returns whether the record existed. */
	delete(processId: number, ino: bigint): boolean {
		const at = this.#locate(processId, ino);
		if (at !== undefined) this.#records[at + KEY] = -1;
		return at !== undefined;
	}

	#isValid(at: number): boolean {
		return monotonicMs() < this.#records[at + VALID_UNTIL]!;
	}

	#locate(processId: number, ino: bigint): number | undefined {
		const key = toKey(processId, ino);
		for (let at = 0; at < this.#records.length; at += FIELDS)
			if (this.#records[at + KEY] === key && this.#isValid(at)) return at;
		return undefined;
	}
}
