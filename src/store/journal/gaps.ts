/** Detects gaps in a node's journal: records lost in a crash, or pruned before this node read them. */
import {type NodeUuid} from '../../membership/ids.ts';
import {type SegmentItem, type JournalRecord} from './format.ts';

/** How far out of order concurrent records can be. A real gap is larger, because counters are reserved in blocks. */
export const REORDER_WINDOW = 64;

/** The state of a `GapDetector`, by node. */
export interface SavedGaps {
	readonly last: ReadonlyMap<NodeUuid, Pick<JournalRecord, 'counter' | 'timeMs'>>;
	readonly runs: ReadonlyMap<NodeUuid, number>;
}

/** Tracks the last counter read from each node. */
export class GapDetector {
	readonly #last = new Map<NodeUuid, Pick<JournalRecord, 'counter' | 'timeMs'>>();
	/** The current run of hekafsd, by node. */
	readonly #runs = new Map<NodeUuid, number>();

	save(): SavedGaps {
		return {last: new Map(this.#last), runs: new Map(this.#runs)};
	}

	/** Continues after the entries that an earlier process has read. */
	restore({last, runs}: SavedGaps): void {
		for (const [node, record] of last) this.#last.set(node, record);
		for (const [node, run] of runs) this.#runs.set(node, run);
	}

	/** Returns the time of a node's last record, in ms since the epoch by that node's clock; 0 if there is none. */
	getLastTimeMs(node: NodeUuid): number {
		return this.#last.get(node)?.timeMs ?? 0;
	}

	/**
	 * Checks a node's next entries for a gap.
	 * @returns The time of the last record before the gap, in ms since the epoch by that node's clock; undefined if
	 *   there is no gap.
	 */
	findGap(node: NodeUuid, entries: readonly SegmentItem[]): number | undefined {
		let sinceMs: number | undefined;
		for (const entry of entries) {
			if (entry.kind === 'header') {
				const {run, cleanly} = entry.header;
				// After a clean shutdown nothing is missing, although the new run starts at a higher counter.
				if (cleanly && run !== this.#runs.get(node)) this.#last.delete(node);
				this.#runs.set(node, run);
			}
			if (entry.kind !== 'record') continue;
			const {counter, timeMs} = entry.record;
			const last = this.#last.get(node);
			if (last !== undefined && counter > last.counter + REORDER_WINDOW) sinceMs ??= last.timeMs;
			if (last === undefined || counter > last.counter) this.#last.set(node, {counter, timeMs});
		}
		return sinceMs;
	}
}
