/** Derives versions of files from the records of all nodes: those known here, and that of a server's copy. No I/O. */
import {type NodeUuid} from '../membership/ids.ts';
import {type SegmentItem, type FileState, type JournalRecord, REMOVING} from './format.ts';
import {joinVectors, type VersionVector} from './vector.ts';

/** Most files whose versions are kept; the least recently changed go first. */
const FILES_MAX = 16_384;

/** The versions of files and of the whole filesystem, as far as this node knows. */
export class FileVersions {
	/**
	 * By inode number: a counter for each of `#nodes`, 0 where the node has not changed the file. Takes a tenth of the memory of as many
	 * maps.
	 */
	readonly #files = new Map<string, number[]>();
	readonly #nodes: NodeUuid[] = [];
	readonly #all = new Map<NodeUuid, number>();

	/** The last change of each node that is known here. */
	get all(): VersionVector {
		return this.#all;
	}

	/** The inode numbers of the files whose versions are kept, least recently changed first. */
	get inos(): Iterable<string> {
		return this.#files.keys();
	}

	/** @returns undefined when it is not kept */
	of(ino: string): VersionVector | undefined {
		const counters = this.#files.get(ino);
		return (
			counters &&
			new Map(counters.flatMap((counter, i) => (counter === 0 ? [] : [[this.#nodes[i]!, counter]])))
		);
	}

	/** @returns the inode number of the file whose version has changed; undefined when none has */
	apply(node: NodeUuid, {counter, operation, errno, after}: JournalRecord): string | undefined {
		this.#all.set(node, Math.max(counter, this.#all.get(node) ?? 0));
		if (errno !== 0 || after === null || REMOVING.has(operation)) return undefined;
		// Journals of other nodes are read late: the record that made a file may come after those of later changes.
		const index = this.#indexOf(node);
		const before = this.#files.get(after.ino) ?? [];
		// An array that grows by `push` reserves room for sixteen more.
		const counters =
			before.length > index ? before : Array.from({length: index + 1}, (_, i) => before[i] ?? 0);
		counters[index] = Math.max(counter, counters[index]!);
		this.#files.delete(after.ino);
		this.#files.set(after.ino, counters);
		if (this.#files.size > FILES_MAX) this.#files.delete(this.#files.keys().next().value!);
		return after.ino;
	}

	#indexOf(node: NodeUuid): number {
		const index = this.#nodes.indexOf(node);
		return index === -1 ? this.#nodes.push(node) - 1 : index;
	}
}

/**
 * Which attributes match a replica to the record that produced it. `inode`: for replicas that are different files.
 * `attributes`: owner and mode only, since a directory's times change with every entry. `state`: all attributes.
 */
export type KnownBy = 'inode' | 'attributes' | 'state';

/** A replica whose version is to be determined. */
interface WantedCopy {
	readonly state: FileState;
	readonly by: KnownBy;
}

const FIELDS: Readonly<Record<KnownBy, ReadonlyArray<keyof FileState>>> = {
	inode: ['ino'],
	attributes: ['ino', 'mode', 'uid', 'gid'],
	state: ['ino', 'mode', 'uid', 'gid', 'size', 'mtimeSec', 'mtimeNsec'],
};

const isResultOf = ({state, by}: WantedCopy, {operation, errno, after}: JournalRecord): boolean =>
	errno === 0 &&
	after !== null &&
	!REMOVING.has(operation) &&
	FIELDS[by].every(field => after[field] === state[field]);

/** Determines from the journals which changes each replica of a file includes. */
export class CopyVersions<Key> {
	readonly #wanted: ReadonlyMap<Key, WantedCopy>;
	readonly #found = new Map<Key, VersionVector>();
	readonly #seen = new Map<NodeUuid, VersionVector>();

	constructor(wanted: ReadonlyMap<Key, WantedCopy>) {
		this.#wanted = wanted;
	}

	/** Consumes a node's journal entries, in order, in any number of parts. */
	read(node: NodeUuid, entries: readonly SegmentItem[]): void {
		for (const entry of entries) {
			if (entry.kind === 'seen') this.#seen.set(node, entry.seen);
			if (entry.kind !== 'record') continue;
			const {record} = entry;
			for (const [key, copy] of this.#wanted) {
				if (!isResultOf(copy, record)) continue;
				// The node had seen these changes when it made its own, so the replica includes them.
				const before = [this.#found.get(key) ?? new Map(), this.#seen.get(node) ?? new Map()];
				this.#found.set(key, joinVectors([...before, new Map([[node, record.counter]])]));
			}
		}
	}

	/** Returns a replica's version; undefined if it predates the journals or was not written through the overlay. */
	of(key: Key): VersionVector | undefined {
		return this.#found.get(key);
	}
}
