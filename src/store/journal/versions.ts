/** Derives the version of a file's replica from the journal records of all nodes. No I/O. */
import {type NodeUuid} from '../../membership/ids.ts';
import {expandRecord} from './contents.ts';
import {type SegmentItem, type FileState, type JournalRecord, REMOVAL_OPERATIONS} from './format.ts';
import {joinVectors, type VersionVector} from './vector.ts';

/**
 * Which attributes match a replica to the record that produced it. `inode`: for replicas that are different files.
 * `attributes`: owner and mode only, since a directory's times change with every entry. `state`: all attributes.
 */
export type ReplicaMatchMode = 'inode' | 'attributes' | 'state';

/** A replica whose version is to be determined. */
interface ReplicaQuery {
	readonly state: FileState;
	readonly by: ReplicaMatchMode;
}

/** The modes, and the parts of `state` that a heal of only the metadata takes from different versions. */
type Match = ReplicaMatchMode | 'size' | 'time';

const FIELDS: Readonly<Record<Match, ReadonlyArray<keyof FileState>>> = {
	inode: ['ino'],
	attributes: ['ino', 'mode', 'uid', 'gid'],
	state: ['ino', 'mode', 'uid', 'gid', 'size', 'mtimeSec', 'mtimeNsec'],
	size: ['ino', 'size'],
	time: ['ino', 'mtimeSec', 'mtimeNsec'],
};

const isResultOf = (state: FileState, by: Match, {operation, errno, after}: JournalRecord): boolean =>
	errno === 0 &&
	after !== null &&
	!REMOVAL_OPERATIONS.has(operation) &&
	FIELDS[by].every(field => after[field] === state[field]);

/** Determines from the journals which changes each replica of a file includes. */
export class ReplicaVersions<Key> {
	readonly #wanted: ReadonlyMap<Key, ReplicaQuery>;
	readonly #found = new Map<Key, Partial<Record<Match, VersionVector>>>();
	readonly #seen = new Map<NodeUuid, VersionVector>();

	constructor(wanted: ReadonlyMap<Key, ReplicaQuery>) {
		this.#wanted = wanted;
	}

	/** Consumes a node's journal entries, in order, in any number of parts. */
	read(node: NodeUuid, entries: readonly SegmentItem[]): void {
		for (const entry of entries) {
			if (entry.kind === 'seen') this.#seen.set(node, entry.seen);
			if (entry.kind === 'record') for (const record of expandRecord(entry.record)) this.#add(node, record);
		}
	}

	#add(node: NodeUuid, record: JournalRecord): void {
		for (const [key, {state, by}] of this.#wanted) {
			if (!isResultOf(state, 'inode', record)) continue;
			const found = this.#found.get(key) ?? {};
			this.#found.set(key, found);
			// The node had seen these changes when it made its own, so the replica includes them.
			const version = joinVectors([this.#seen.get(node) ?? new Map(), new Map([[node, record.counter]])]);
			for (const match of by === 'state' ? (['state', 'size', 'time'] as const) : [by])
				if (isResultOf(state, match, record))
					found[match] = joinVectors([found[match] ?? new Map(), version]);
		}
	}

	/**
	 * Returns a replica's version; undefined if it predates the journals or was not written through the overlay.
	 * GlusterFS heals the metadata of a file whose content is in split brain, as after every truncation. The outdated
	 * replica then has a later mtime than content, and counts as the last version of its size.
	 */
	get(key: Key): VersionVector | undefined {
		const found = this.#found.get(key) ?? {};
		return found[this.#wanted.get(key)!.by] ?? (found.time && found.size);
	}
}
