/**
 * Counts replies by opcode and result, and their durations, in shared memory. Each thread writes its own shard without
 * locking, and readers sum the shards.
 */
import {OPCODE_LIMIT} from './wire/abi.ts';
import {ERRNO} from '../posix/errno.ts';

/** The classes of results. `error` is any errno without a class of its own. */
export const RESULTS = [
	'ok',
	'error',
	'absent',
	'refused',
	'disconnected',
	'stale',
	'timeout',
	'io',
] as const;
type Result = (typeof RESULTS)[number];

/** Upper bounds of the duration buckets. One more bucket takes all longer durations. */
export const BOUNDS_MS = [0.1, 0.5, 2, 10, 50, 250, 1000, 10_000] as const;

const OTHER_ERROR = 1;
const RESULT_OF = new Uint8Array(4096).fill(OTHER_ERROR);
const WORDS: readonly (readonly [number, Result])[] = [
	[ERRNO.ENOENT, 'absent'],
	[ERRNO.EROFS, 'refused'],
	[ERRNO.ENOTCONN, 'disconnected'],
	[ERRNO.ESTALE, 'stale'],
	[ERRNO.ETIMEDOUT, 'timeout'],
	[ERRNO.EIO, 'io'],
];
for (const [errno, result] of WORDS) RESULT_OF[errno] = RESULTS.indexOf(result);

const BUCKETS = BOUNDS_MS.length + 1;
const DURATIONS = RESULTS.length;
const SUM = DURATIONS + BUCKETS;
const ROW = SUM + 1;
const PART = OPCODE_LIMIT * ROW;

/**
 * Allocates one shard per worker and one for the main thread. Unused shards take no memory.
 * @param threads The number of worker slots.
 */
export const createTallyBuffer = (threads: number): SharedArrayBuffer =>
	new SharedArrayBuffer((threads + 1) * PART * Float64Array.BYTES_PER_ELEMENT);

/** Writes one thread's shard. 64-bit machines store a double atomically, so readers never see a torn value. */
export class Tally {
	readonly #cells: Float64Array;

	/** @param slot The worker's slot. The last shard belongs to the main thread. */
	constructor(buffer: SharedArrayBuffer, slot: number) {
		this.#cells = new Float64Array(buffer, slot * PART * Float64Array.BYTES_PER_ELEMENT, PART);
	}

	/**
	 * Counts a reply.
	 * @param result A negative errno, or any other value for success.
	 */
	count(opcode: number, result: number): void {
		const word = result < 0 ? RESULT_OF[-result & 4095]! : 0;
		this.#cells[(opcode & (OPCODE_LIMIT - 1)) * ROW + word]!++;
	}

	/** Adds a request's duration to the opcode's histogram. */
	took(opcode: number, ms: number): void {
		const row = (opcode & (OPCODE_LIMIT - 1)) * ROW;
		let bucket = 0;
		while (bucket < BOUNDS_MS.length && ms > BOUNDS_MS[bucket]!) bucket++;
		this.#cells[row + DURATIONS + bucket]!++;
		this.#cells[row + SUM]! += ms;
	}
}

/** The statistics of one opcode, summed over all threads. */
export interface Tallied {
	readonly opcode: number;
	/** In the order of RESULTS. */
	readonly results: readonly number[];
	/** Counts in the order of BOUNDS_MS, then the overflow bucket. Not cumulative. */
	readonly durations: readonly number[];
	/** The sum of all durations. */
	readonly durationsMs: number;
}

/**
 * Sums the shards.
 * @param slots The number of worker shards in use; by default all.
 * @returns Only the opcodes that have occurred.
 */
export const addUp = (buffer: SharedArrayBuffer, slots = Infinity): readonly Tallied[] => {
	const cells = new Float64Array(buffer);
	const sums = cells.slice(-PART);
	for (let part = 0; part < Math.min(cells.length - PART, slots * PART); part += PART)
		for (let at = 0; at < PART; at++) sums[at]! += cells[part + at]!;
	return Array.from({length: OPCODE_LIMIT}, (_, opcode) => {
		const row = sums.subarray(opcode * ROW, (opcode + 1) * ROW);
		return {
			opcode,
			results: [...row.subarray(0, DURATIONS)],
			durations: [...row.subarray(DURATIONS, SUM)],
			durationsMs: row[SUM]!,
		};
	}).filter(({results, durations}) => [...results, ...durations].some(count => count > 0));
};
