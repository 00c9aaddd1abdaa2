/** Tracks the paths that a scan could not read, such as a file that keeps changing or is in split brain. */
import {type BytePath, isWithin} from '../../system/util/byte-path.ts';
import {type Clock} from '../../system/util/wait.ts';

const FIRST_DELAY_MS = 250;
const DELAY_MAX_MS = 10_000;
/** Retries take at most 1/RETRY_SHARE of the time, however many paths fail. */
const RETRY_SHARE = 10;

/** The paths at or below which the mirror has an older state, each with an exponential backoff. */
export class RetryList {
	readonly #entries = new Map<BytePath, {readonly failures: number; readonly dueMs: number}>();
	readonly #clock: Clock;

	constructor(clock: Clock) {
		this.#clock = clock;
	}

	get paths(): readonly BytePath[] {
		return [...this.#entries.keys()];
	}

	get size(): number {
		return this.#entries.size;
	}

	/** The number of paths whose retry has failed too. */
	get persistent(): number {
		return [...this.#entries.values()].filter(({failures}) => failures > 1).length;
	}

	/** When the next retry is due; Infinity if the list is empty. */
	get nextMs(): number {
		return [...this.#entries.values()].reduce((first, {dueMs}) => Math.min(first, dueMs), Infinity);
	}

	/** Whether a path is at or below one in the list. */
	covers(path: BytePath): boolean {
		return this.paths.some(top => isWithin(path, top));
	}

	/** Lists the paths whose delay has ended, or that are about to be read anyway. */
	listDue(reported: ReadonlySet<BytePath>): readonly BytePath[] {
		const nowMs = this.#clock.now();
		return this.paths.filter(path => this.#entries.get(path)!.dueMs <= nowMs || reported.has(path));
	}

	/**
	 * Records the result of a scan.
	 * @param retried The paths of the list that it has compared recursively.
	 * @param tookMs Its duration.
	 */
	update(retried: readonly BytePath[], failed: ReadonlySet<BytePath>, tookMs = 0): void {
		for (const path of retried) if (!failed.has(path)) this.#entries.delete(path);
		for (const path of failed) {
			const failures = this.#entries.get(path)?.failures ?? 0;
			const delayMs = Math.min(DELAY_MAX_MS, FIRST_DELAY_MS * 2 ** failures);
			const dueMs =
				this.#clock.now() + (delayMs < DELAY_MAX_MS ? delayMs : Math.max(delayMs, tookMs * RETRY_SHARE));
			this.#entries.set(path, {failures: failures + 1, dueMs});
		}
	}

	/** Empties the list. Call only if a full scan will follow. */
	clear(): void {
		this.#entries.clear();
	}
}
