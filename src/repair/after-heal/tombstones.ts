/**
 * Determines from the journals of all nodes whether a file is really gone, or was changed since. The
 * result must not depend on the order in which journals are read, because it authorizes a removal. No I/O.
 */
import {type NodeUuid} from '../../membership/ids.ts';
import {type SegmentItem, REMOVAL_OPERATIONS, SEGMENTS_MAX} from '../../store/journal/format.ts';
import {type VersionVector} from '../../store/journal/vector.ts';

/** A journal event for a file. */
interface TombstoneEvent {
	/** Whether the file was removed. */
	readonly isGone: boolean;
	readonly node: NodeUuid;
	readonly counter: number;
	readonly timeMs: number;
	/** The changes of other nodes that this node had seen. */
	readonly seen: VersionVector | undefined;
}

/** Whether the node that made the first change had seen the second. */
const hasSeen = (one: TombstoneEvent, other: TombstoneEvent): boolean =>
	(one.node === other.node ? one.counter : (one.seen?.get(other.node) ?? 0)) >= other.counter;

/** Orders events causally. Clocks differ, so timestamps only order concurrent events. */
const isBefore = (one: TombstoneEvent, other: TombstoneEvent): boolean =>
	!hasSeen(one, other) && (hasSeen(other, one) || one.timeMs < other.timeMs);

/** Collects the journal events for a set of files, and decides whether a removal was the last one. */
export class Tombstones {
	readonly #followedSinceMs: number;
	readonly #events: ReadonlyMap<string, TombstoneEvent[]>;
	readonly #seen = new Map<NodeUuid, VersionVector>();
	readonly #segments = new Map<NodeUuid, number>();
	/** The time of each node's oldest record. */
	readonly #oldestMs = new Map<NodeUuid, number>();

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
		for (const entry of entries) {
			if (entry.kind === 'seen') this.#seen.set(node, entry.seen);
			if (entry.kind === 'header') this.#segments.set(node, (this.#segments.get(node) ?? 0) + 1);
			if (entry.kind !== 'record') continue;
			const {counter, timeMs, errno, operation, after} = entry.record;
			if (!this.#oldestMs.has(node)) this.#oldestMs.set(node, timeMs);
			if (errno !== 0 || after === null) continue;
			const isGone = REMOVAL_OPERATIONS.has(operation);
			this.#events.get(after.ino)?.push({isGone, node, counter, timeMs, seen: this.#seen.get(node)});
		}
	}

	/**
	 * Whether a file is certainly gone.
	 * @param timeMs When it was removed, as far as the caller knows.
	 */
	isGone(key: string, timeMs: number): boolean {
		// The record of a later change may have been pruned.
		if (timeMs < Math.min(this.#followedSinceMs, this.#completeSinceMs())) return false;
		const events = this.#events.get(key) ?? [];
		const others = events.filter(event => !event.isGone);
		// The record of the removal may have been pruned too.
		if (others.length === events.length) return others.every(other => other.timeMs < timeMs);
		return events.some(event => event.isGone && others.every(other => isBefore(other, event)));
	}

	/**
	 * Returns the start of the period that the journals cover completely. A node with SEGMENTS_MAX segments has pruned older ones.
	 */
	#completeSinceMs(): number {
		const pruned = [...this.#oldestMs].filter(([node]) => (this.#segments.get(node) ?? 0) >= SEGMENTS_MAX);
		return Math.max(0, ...pruned.map(([, timeMs]) => timeMs));
	}
}
