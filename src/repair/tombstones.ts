/**
 * Determines from the journals of all nodes whether a file or name is really gone, or was changed or reused since. The
 * result must not depend on the order in which journals are read, because it authorizes a removal. No I/O.
 */
import {type NodeUuid} from '../membership/ids.ts';
import {type SegmentItem, type JournalRecord, REMOVING, SEGMENTS_MAX} from '../journal/format.ts';
import {COMING, directoriesGiven, nameOf} from '../journal/rename-tracking.ts';
import {type VersionVector} from '../journal/vector.ts';

/** Returns the key for a path. The leading slash distinguishes it from an inode number. */
export const askedName = (path: Uint8Array): string => `/${nameOf(path)}`;

/** A journal event for a file or a name. */
interface LastWord {
	/** Whether the file was removed or renamed away. */
	readonly isGone: boolean;
	readonly node: NodeUuid;
	readonly counter: number;
	readonly timeMs: number;
	/** The changes of other nodes that this node had seen. */
	readonly seen: VersionVector | undefined;
}

const wordsOf = ({operation, path, to, after}: JournalRecord): ReadonlyArray<readonly [string, boolean]> => {
	const words: Array<readonly [string, boolean]> = [];
	if (after !== null) words.push([after.ino, REMOVING.has(operation)]);
	if (path !== null && operation === 'rename') words.push([askedName(path), true]);
	if (path !== null && COMING.has(operation)) words.push([askedName(to ?? path), false]);
	if (path !== null && operation === 'exchange') words.push([askedName(path), false]);
	return words;
};

/** Whether the node that made the first change had seen the second. */
const isAware = (one: LastWord, other: LastWord): boolean =>
	(one.node === other.node ? one.counter : (one.seen?.get(other.node) ?? 0)) >= other.counter;

/** Orders events causally. Clocks differ, so timestamps only order concurrent events. */
const isBefore = (one: LastWord, other: LastWord): boolean =>
	!isAware(one, other) && (isAware(other, one) || one.timeMs < other.timeMs);

/** Collects the journal events for a set of files and names, and decides whether a removal was the last one. */
export class LastWords {
	readonly #followedSinceMs: number;
	readonly #words: ReadonlyMap<string, LastWord[]>;
	readonly #seen = new Map<NodeUuid, VersionVector>();
	readonly #segments = new Map<NodeUuid, number>();
	/** The keys that are paths. */
	readonly #names: readonly string[];
	/** The time of each node's oldest record. */
	readonly #begins = new Map<NodeUuid, number>();

	/**
	 * @param keys Inode numbers of removed files, and former names as from `toNameKey`.
	 * @param followedSinceMs Since when the caller has been following the journals, in ms since the epoch.
	 */
	constructor(asked: Iterable<string>, followedSinceMs: number) {
		this.#words = new Map([...asked].map(each => [each, []]));
		this.#names = [...this.#words.keys()].filter(each => each.startsWith('/'));
		this.#followedSinceMs = followedSinceMs;
	}

	/** Consumes a node's journal entries, in order, in any number of parts. */
	read(node: NodeUuid, entries: readonly SegmentItem[]): void {
		for (const entry of entries) {
			if (entry.kind === 'seen') this.#seen.set(node, entry.seen);
			if (entry.kind === 'header') this.#segments.set(node, (this.#segments.get(node) ?? 0) + 1);
			if (entry.kind !== 'record') continue;
			const {counter, timeMs, errno} = entry.record;
			if (!this.#begins.has(node)) this.#begins.set(node, timeMs);
			if (errno !== 0) continue;
			const directories = directoriesGiven(entry.record);
			const given = this.#names.filter(name => directories.some(each => name.startsWith(`/${each}/`)));
			for (const [asked, isGone] of [...wordsOf(entry.record), ...given.map(name => [name, false] as const)])
				this.#words.get(asked)?.push({isGone, node, counter, timeMs, seen: this.#seen.get(node)});
		}
	}

	/**
	 * Whether a file or name is certainly gone.
	 * @param timeMs When it was removed or renamed away, as far as the caller knows.
	 */
	isGone(asked: string, timeMs: number): boolean {
		// The record that reused the name may have been pruned.
		if (timeMs < Math.min(this.#followedSinceMs, this.#completeSinceMs())) return false;
		const words = this.#words.get(asked) ?? [];
		const others = words.filter(word => !word.isGone);
		// The record of the removal may have been pruned too.
		if (others.length === words.length) return others.every(other => other.timeMs < timeMs);
		return words.some(word => word.isGone && others.every(other => isBefore(other, word)));
	}

	/**
	 * Returns the time since which the journals are complete. A node with SEGMENTS_MAX segments has pruned older ones.
	 */
	#completeSinceMs(): number {
		const cut = [...this.#begins].filter(([node]) => (this.#segments.get(node) ?? 0) >= SEGMENTS_MAX);
		return Math.max(0, ...cut.map(([, timeMs]) => timeMs));
	}
}
