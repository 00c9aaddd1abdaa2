/**
 * Decides which reverted local edits run the hooks, since a service may have loaded them. A service that writes into its
 * directory whenever it reloads would otherwise be reloaded for ever. Pure.
 */
import {type BytePath} from '../system/util/byte-path.ts';

/** Reversals form a series while each follows the last within this time. */
const SERIES_GAP_MS = 60_000;
const RUNS_PER_PATH = 2;
/** For a service that chooses a new name each time. */
const RUNS_PER_SERIES = 8;

export class ReversalLimit {
	readonly #counts = new Map<BytePath, number>();
	#runs = 0;
	#lastMs = -Infinity;

	/**
	 * Records a reversal.
	 * @param nowMs From a monotonic clock.
	 * @returns The paths for which the hooks are to run.
	 */
	admit(paths: readonly BytePath[], nowMs: number): readonly BytePath[] {
		if (nowMs - this.#lastMs >= SERIES_GAP_MS) {
			this.#counts.clear();
			this.#runs = 0;
		}
		this.#lastMs = nowMs;
		if (this.#runs >= RUNS_PER_SERIES) return [];
		const admitted = paths.filter(path => (this.#counts.get(path) ?? 0) < RUNS_PER_PATH);
		for (const path of admitted) this.#counts.set(path, (this.#counts.get(path) ?? 0) + 1);
		if (admitted.length > 0) this.#runs++;
		return admitted;
	}
}
