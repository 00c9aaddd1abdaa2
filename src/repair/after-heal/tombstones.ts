/**
 * Determines from the journals of all nodes whether a file is really gone, or was changed since. The
 * result must not depend on the order in which journals are read, because it authorizes a removal. No I/O.
 */
import {type NodeUuid} from '../../membership/ids.ts';
import {type SegmentItem, REMOVAL_OPERATIONS} from '../../store/journal/format.ts';
import {hasSeen, type RecordPosition, RecordPositions} from './record-order.ts';

/** A journal event for a file. */
interface TombstoneEvent extends RecordPosition {
	/** Whether the file was removed. */
	readonly isGone: boolean;
}

/** Orders events causally. Clocks differ, so timestamps only order concurrent events. */
const isBefore = (one: TombstoneEvent, other: TombstoneEvent): boolean =>
	!hasSeen(one, other) && (hasSeen(other, one) || one.timeMs < other.timeMs);

/** Collects the journal events for a set of files, and decides whether a removal was the last one. */
export class Tombstones {
	readonly #followedSinceMs: number;
	readonly #events: ReadonlyMap<string, TombstoneEvent[]>;
	readonly #positions = new RecordPositions();

	/**
	 * @param keys Inode numbers of removed files.
	 * @param followedSinceMs Since when the caller has been following the journals, in ms since the epoch.
	 */
	constructor(keys: Iterable<string>, followedSinceMs: number) {
		this.#events = new Map([...keys].map(each => [each, []]));
		this.#followedSinceMs = followedSinceMs;
	}

	/** Consumes a node's journal entries, in order, in any number of parts. */
	read(node: NodeUuid, entries: readonly SegmentItem[]): void {
		for (const [{errno, operation, after}, position] of this.#positions.read(node, entries))
			if (errno === 0 && after !== null)
				this.#events.get(after.ino)?.push({...position, isGone: REMOVAL_OPERATIONS.has(operation)});
	}

	/**
	 * Whether a file is certainly gone.
	 * @param timeMs When it was removed, as far as the caller knows.
	 */
	isGone(key: string, timeMs: number): boolean {
		// The record of a later change may have been pruned.
		const completeSinceMs = Math.max(0, ...this.#positions.afterPruned.map(oldest => oldest.timeMs));
		if (timeMs < Math.min(this.#followedSinceMs, completeSinceMs)) return false;
		const events = this.#events.get(key) ?? [];
		const others = events.filter(event => !event.isGone);
		// The record of the removal may have been pruned too.
		if (others.length === events.length) return others.every(other => other.timeMs < timeMs);
		return events.some(event => event.isGone && others.every(other => isBefore(other, event)));
	}
}
