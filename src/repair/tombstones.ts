/**
 * Determines from the journals of all nodes whether a file or name is really gone, or was changed or reused since. The
 * result must not depend on the order in which journals are read, because it authorizes a removal. No I/O.
 */
import {type NodeUuid} from '../membership/ids.ts';
import {type SegmentItem, type JournalRecord, REMOVAL_OPERATIONS, SEGMENTS_MAX} from '../journal/format.ts';
import {NAME_ADDING_OPERATIONS, getDirectoryTargets} from '../journal/rename-tracking.ts';
import {type VersionVector} from '../journal/vector.ts';
import {toBytePath} from '../util/byte-path.ts';

/** Returns the key for a path. The leading slash distinguishes it from an inode number. */
export const toNameKey = (path: Uint8Array): string => `/${toBytePath(path)}`;

/** A journal event for a file or a name. */
interface TombstoneEvent {
	/** Whether the file was removed or renamed away. */
	readonly isGone: boolean;
	readonly node: NodeUuid;
	readonly counter: number;
	readonly timeMs: number;
	/** The changes of other nodes that this node had seen. */
	readonly seen: VersionVector | undefined;
}

const extractEvents = ({
	operation,
	path,
	to,
	after,
}: JournalRecord): ReadonlyArray<readonly [string, boolean]> => {
	const events: Array<readonly [string, boolean]> = [];
	if (after !== null) events.push([after.ino, REMOVAL_OPERATIONS.has(operation)]);
	if (path !== null && operation === 'rename') events.push([toNameKey(path), true]);
	if (path !== null && NAME_ADDING_OPERATIONS.has(operation)) events.push([toNameKey(to ?? path), false]);
	if (path !== null && operation === 'exchange') events.push([toNameKey(path), false]);
	return events;
};

/** Whether the node that made the first change had seen the second. */
const hasSeen = (one: TombstoneEvent, other: TombstoneEvent): boolean =>
	(one.node === other.node ? one.counter : (one.seen?.get(other.node) ?? 0)) >= other.counter;

/** Orders events causally. Clocks differ, so timestamps only order concurrent events. */
const isBefore = (one: TombstoneEvent, other: TombstoneEvent): boolean =>
	!hasSeen(one, other) && (hasSeen(other, one) || one.timeMs < other.timeMs);

/** Collects the journal events for a set of files and names, and decides whether a removal was the last one. */
export class Tombstones {
	readonly #followedSinceMs: number;
	readonly #events: ReadonlyMap<string, TombstoneEvent[]>;
	readonly #seen = new Map<NodeUuid, VersionVector>();
	readonly #segments = new Map<NodeUuid, number>();
	/** The keys of `#events` that are paths, which start with a slash. */
	readonly #names: readonly string[];
	/** The time of each node's oldest record. */
	readonly #oldestMs = new Map<NodeUuid, number>();

	/**
	 * @param keys Inode numbers of removed files, and former names as from `toNameKey`.
	 * @param followedSinceMs Since when the caller has been following the journals, in ms since the epoch.
	 */
	constructor(keys: Iterable<string>, followedSinceMs: number) {
		this.#events = new Map([...keys].map(each => [each, []]));
		this.#names = [...this.#events.keys()].filter(each => each.startsWith('/'));
		this.#followedSinceMs = followedSinceMs;
	}

	/** Consumes a node's journal entries, in order, in any number of parts. */
	read(node: NodeUuid, entries: readonly SegmentItem[]): void {
		for (const entry of entries) {
			if (entry.kind === 'seen') this.#seen.set(node, entry.seen);
			if (entry.kind === 'header') this.#segments.set(node, (this.#segments.get(node) ?? 0) + 1);
			if (entry.kind !== 'record') continue;
			const {counter, timeMs, errno} = entry.record;
			if (!this.#oldestMs.has(node)) this.#oldestMs.set(node, timeMs);
			if (errno !== 0) continue;
			const directories = getDirectoryTargets(entry.record);
			const reused = this.#names.filter(name => directories.some(each => name.startsWith(`/${each}/`)));
			for (const [key, isGone] of [
				...extractEvents(entry.record),
				...reused.map(name => [name, false] as const),
			])
				this.#events.get(key)?.push({isGone, node, counter, timeMs, seen: this.#seen.get(node)});
		}
	}

	/**
	 * Whether a file or name is certainly gone.
	 * @param timeMs When it was removed or renamed away, as far as the caller knows.
	 */
	isGone(key: string, timeMs: number): boolean {
		// The record that reused the name may have been pruned.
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
