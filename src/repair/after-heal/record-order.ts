/** Orders the journal records of different nodes, as far as that is certain. No I/O. */
import {type NodeUuid} from '../../membership/ids.ts';
import {expandRecord} from '../../store/journal/contents.ts';
import {type JournalRecord, type SegmentItem, SEGMENTS_MAX} from '../../store/journal/format.ts';
import {type VersionVector} from '../../store/journal/vector.ts';

/** Where a record stands in the history of the cluster. */
export interface RecordPosition {
	readonly node: NodeUuid;
	readonly counter: number;
	readonly timeMs: number;
	/** The changes of other nodes that this node had seen when it wrote the record. */
	readonly seen: VersionVector | undefined;
	/** `timeMs` by the median clock of the config servers (ADR-0091). Version 0.4.0 does not record it. */
	readonly medianMs: number | undefined;
}

/** Whether the node that wrote the first record had seen the second. */
export const hasSeen = (one: RecordPosition, other: RecordPosition): boolean =>
	(one.node === other.node ? one.counter : (one.seen?.get(other.node) ?? 0)) >= other.counter;

/** A record is written some time after its change, so its `seen` vector can include slightly later changes. */
const ORDER_MARGIN_MS = 60_000;

/** Between nodes, the version vector and the clocks must agree. */
export const isCertainlyBefore = (one: RecordPosition, other: RecordPosition): boolean =>
	one.node === other.node
		? one.counter <= other.counter
		: hasSeen(other, one) && one.timeMs + ORDER_MARGIN_MS < other.timeMs;

/** Assigns positions to the records of all journals. The order in which the journals are read does not matter. */
export class RecordPositions {
	readonly #contexts = new Map<NodeUuid, Extract<SegmentItem, {kind: 'seen'}>>();
	readonly #segments = new Map<NodeUuid, number>();
	readonly #oldest = new Map<NodeUuid, RecordPosition>();

	/** Yields the records among a node's journal entries, which are passed in order, in any number of parts. */
	*read(node: NodeUuid, entries: readonly SegmentItem[]): Generator<[JournalRecord, RecordPosition]> {
		for (const entry of entries) {
			if (entry.kind === 'seen') this.#contexts.set(node, entry);
			if (entry.kind === 'header') this.#segments.set(node, (this.#segments.get(node) ?? 0) + 1);
			if (entry.kind !== 'record') continue;
			const {counter, timeMs} = entry.record;
			const {seen, clockOffsetMs} = this.#contexts.get(node) ?? {};
			const medianMs = clockOffsetMs === undefined ? undefined : timeMs + clockOffsetMs;
			const position = {node, counter, timeMs, seen, medianMs};
			if (!this.#oldest.has(node)) this.#oldest.set(node, position);
			for (const record of expandRecord(entry.record)) yield [record, position];
		}
	}

	/** The oldest record of each journal that may have lost older ones. A writer prunes before it starts a segment. */
	get afterPruned(): readonly RecordPosition[] {
		return [...this.#oldest.values()].filter(({node}) => (this.#segments.get(node) ?? 0) >= SEGMENTS_MAX - 1);
	}
}
