/**
 * Counts replies by opcode and result, and their durations, in shared memory. Each thread writes its own shard without
 * locking, and readers sum the shards.
 */
import {OPCODE_LIMIT} from './wire/abi.ts';
import {Errno} from '../system/posix/errno.ts';

/** The classes of results. `error` is any errno without a class of its own. */
export const RESULT_CLASS_NAMES = [
	'ok',
	'error',
	'absent',
	'refused',
	'disconnected',
	'stale',
	'timeout',
	'io',
] as const;
type Result = (typeof RESULT_CLASS_NAMES)[number];

/** Upper bounds of the duration buckets. One more bucket takes all longer durations. */
export const BOUNDS_MS = [0.1, 0.5, 2, 10, 50, 250, 1000, 10_000] as const;

const OTHER_ERROR = 1;
const RESULT_BY_ERRNO = new Uint8Array(4096).fill(OTHER_ERROR);
const RESULT_CLASSES: readonly (readonly [number, Result])[] = [
	[Errno.ENOENT, 'absent'],
	[Errno.EROFS, 'refused'],
	[Errno.ENOTCONN, 'disconnected'],
	[Errno.ESTALE, 'stale'],
	[Errno.ETIMEDOUT, 'timeout'],
	[Errno.EIO, 'io'],
];
for (const [errno, result] of RESULT_CLASSES) RESULT_BY_ERRNO[-errno] = RESULT_CLASS_NAMES.indexOf(result);

const BUCKETS = BOUNDS_MS.length + 1;
const DURATIONS = RESULT_CLASS_NAMES.length;
const SUM = DURATIONS + BUCKETS;
const ROW_SIZE = SUM + 1;
const SHARD_SIZE = OPCODE_LIMIT * ROW_SIZE;

/**
 * Allocates one shard per worker and one for the main thread. Unused shards take no memory.
 * @param threads The number of worker slots.
 */
export const createStatsBuffer = (threads: number): SharedArrayBuffer =>
	new SharedArrayBuffer((threads + 1) * SHARD_SIZE * Float64Array.BYTES_PER_ELEMENT);

/** Writes one thread's shard. 64-bit machines store a double atomically, so readers never see a torn value. */
export class RequestStatsWriter {
	readonly #counters: Float64Array;

	/** @param slot The worker's slot. The last shard belongs to the main thread. */
	constructor(buffer: SharedArrayBuffer, slot: number) {
		this.#counters = new Float64Array(buffer, slot * SHARD_SIZE * Float64Array.BYTES_PER_ELEMENT, SHARD_SIZE);
	}

	/**
	 * Counts a reply.
	 * @param result A negative errno, or any other value for success.
	 */
	count(opcode: number, result: number): void {
		const resultIndex = result < 0 ? RESULT_BY_ERRNO[-result & 4095]! : 0;
		this.#counters[(opcode & (OPCODE_LIMIT - 1)) * ROW_SIZE + resultIndex]!++;
	}

	/** Adds a request's duration to the opcode's histogram. */
	recordDuration(opcode: number, ms: number): void {
		const row = (opcode & (OPCODE_LIMIT - 1)) * ROW_SIZE;
		let bucket = 0;
		while (bucket < BOUNDS_MS.length && ms > BOUNDS_MS[bucket]!) bucket++;
		this.#counters[row + DURATIONS + bucket]!++;
		this.#counters[row + SUM]! += ms;
	}
}

/** The statistics of one opcode, summed over all threads. */
export interface OpcodeStats {
	readonly opcode: number;
	/** In the order of RESULT_CLASS_NAMES. */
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
export const sumStats = (buffer: SharedArrayBuffer, slots = Infinity): readonly OpcodeStats[] => {
	const counters = new Float64Array(buffer);
	const sums = counters.slice(-SHARD_SIZE);
	for (let shard = 0; shard < Math.min(counters.length - SHARD_SIZE, slots * SHARD_SIZE); shard += SHARD_SIZE)
		for (let at = 0; at < SHARD_SIZE; at++) sums[at]! += counters[shard + at]!;
	return Array.from({length: OPCODE_LIMIT}, (_, opcode) => {
		const row = sums.subarray(opcode * ROW_SIZE, (opcode + 1) * ROW_SIZE);
		return {
			opcode,
			results: [...row.subarray(0, DURATIONS)],
			durations: [...row.subarray(DURATIONS, SUM)],
			durationsMs: row[SUM]!,
		};
	}).filter(({results, durations}) => [...results, ...durations].some(count => count > 0));
};
