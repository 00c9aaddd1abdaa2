/** Detects missing records of a node: it was killed before it wrote them, or they were removed before this node read them. */
import {type NodeUuid} from '../membership/ids.ts';
import {type SegmentItem, type JournalRecord} from './format.ts';

/** Records of simultaneous changes may be written out of order. A real gap is larger, as counters are reserved ahead. */
export const OUT_OF_ORDER = 64;

export class Gaps {
	readonly #last = new Map<NodeUuid, Pick<JournalRecord, 'counter' | 'timeMs'>>();
	/** The run of hekafsd whose records come now, by node. */
	readonly #runs = new Map<NodeUuid, number>();

	/**
	 * @param entries the node's next ones
	 * @returns the time of the last record before the gap, ms since 1970 by the node's clock; undefined when there is no gap
	 */
	before(node: NodeUuid, entries: readonly SegmentItem[]): number | undefined {
		let sinceMs: number | undefined;
		for (const entry of entries) {
			if (entry.kind === 'header') {
				const {run, cleanly} = entry.header;
				// The run before has written all, and this one begins with a number of its own.
				if (cleanly && run !== this.#runs.get(node)) this.#last.delete(node);
				this.#runs.set(node, run);
			}
			if (entry.kind !== 'record') continue;
			const {counter, timeMs} = entry.record;
			const last = this.#last.get(node);
			if (last !== undefined && counter > last.counter + OUT_OF_ORDER) sinceMs ??= last.timeMs;
			if (last === undefined || counter > last.counter) this.#last.set(node, {counter, timeMs});
		}
		return sinceMs;
	}
}
