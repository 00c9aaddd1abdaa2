/**
 * Finds out from the journals of all nodes whether files and names are gone, or were changed or given again since. Must be right in whatever
 * order the nodes' journals are read, because what is gone is removed. No I/O.
 */
import {type NodeUuid} from '../membership/ids.ts';
import {type SegmentItem, type JournalRecord, REMOVING, SEGMENTS_MAX} from '../journal/format.ts';
import {COMING, directoriesGiven, nameOf} from '../journal/rename-tracking.ts';
import {type VersionVector} from '../journal/vector.ts';

/** A name is asked for with a slash before it: inode numbers have none. */
export const askedName = (path: Uint8Array): string => `/${nameOf(path)}`;

/** The last record's facts about a file or a name. */
interface LastWord {
	/** Whether the file was removed, or has left the name. */
	readonly isGone: boolean;
	readonly node: NodeUuid;
	readonly counter: number;
	readonly timeMs: number;
	/** The other nodes' changes that the node knew. */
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

/** Whether the node that made a change knew the other one. */
const isAware = (one: LastWord, other: LastWord): boolean =>
	(one.node === other.node ? one.counter : (one.seen?.get(other.node) ?? 0)) >= other.counter;

/** Clocks differ, so times decide only between changes whose nodes did not know of each other's. */
const isBefore = (one: LastWord, other: LastWord): boolean =>
	!isAware(one, other) && (isAware(other, one) || one.timeMs < other.timeMs);

/** Takes the entries of each node's journal in their order, in any number of parts. */
export class LastWords {
	readonly #followedSinceMs: number;
	readonly #words: ReadonlyMap<string, LastWord[]>;
	readonly #seen = new Map<NodeUuid, VersionVector>();
	readonly #segments = new Map<NodeUuid, number>();
	/** The names among what is asked for. */
	readonly #names: readonly string[];
	/** The time of each node's oldest record. */
	readonly #begins = new Map<NodeUuid, number>();

	/**
	 * @param asked inode numbers of removed files, and names (by `askedName`) that files have left
	 * @param followedSinceMs since when the caller has heard of each change soon, ms since 1970
	 */
	constructor(asked: Iterable<string>, followedSinceMs: number) {
		this.#words = new Map([...asked].map(each => [each, []]));
		this.#names = [...this.#words.keys()].filter(each => each.startsWith('/'));
		this.#followedSinceMs = followedSinceMs;
	}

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

	/** @param timeMs when the file was removed, or left the name, as far as the caller knows */
	isGone(asked: string, timeMs: number): boolean {
		// The record by which somebody was given the name again may be no more.
		if (timeMs < Math.min(this.#followedSinceMs, this.#completeSinceMs())) return false;
		const words = this.#words.get(asked) ?? [];
		const others = words.filter(word => !word.isGone);
		// That of the removal may be no more, either.
		if (others.length === words.length) return others.every(other => other.timeMs < timeMs);
		return words.some(word => word.isGone && others.every(other => isBefore(other, word)));
	}

	/** Since when no record is missing: a node that has many segments has removed older ones. */
	#completeSinceMs(): number {
		const cut = [...this.#begins].filter(([node]) => (this.#segments.get(node) ?? 0) >= SEGMENTS_MAX);
		return Math.max(0, ...cut.map(([, timeMs]) => timeMs));
	}
}
