/** Derives the version of a file's replica from the journal records of all nodes. No I/O. */
import {type NodeUuid} from '../../membership/ids.ts';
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

const FIELDS: Readonly<Record<ReplicaMatchMode, ReadonlyArray<keyof FileState>>> = {
	inode: ['ino'],
	attributes: ['ino', 'mode', 'uid', 'gid'],
	state: ['ino', 'mode', 'uid', 'gid', 'size', 'mtimeSec', 'mtimeNsec'],
};

const isResultOf = ({state, by}: ReplicaQuery, {operation, errno, after}: JournalRecord): boolean =>
	errno === 0 &&
	after !== null &&
	!REMOVAL_OPERATIONS.has(operation) &&
	FIELDS[by].every(field => after[field] === state[field]);

/** Determines from the journals which changes each replica of a file includes. */
export class ReplicaVersions<Key> {
	readonly #wanted: ReadonlyMap<Key, ReplicaQuery>;
	readonly #found = new Map<Key, VersionVector>();
	readonly #seen = new Map<NodeUuid, VersionVector>();

	constructor(wanted: ReadonlyMap<Key, ReplicaQuery>) {
		this.#wanted = wanted;
	}

	/** Consumes a node's journal entries, in order, in any number of parts. */
	read(node: NodeUuid, entries: readonly SegmentItem[]): void {
		for (const entry of entries) {
			if (entry.kind === 'seen') this.#seen.set(node, entry.seen);
			if (entry.kind !== 'record') continue;
			const {record} = entry;
			for (const [key, replica] of this.#wanted) {
				if (!isResultOf(replica, record)) continue;
				// The node had seen these changes when it made its own, so the replica includes them.
				const before = [this.#found.get(key) ?? new Map(), this.#seen.get(node) ?? new Map()];
				this.#found.set(key, joinVectors([...before, new Map([[node, record.counter]])]));
			}
		}
	}

	/** Returns a replica's version; undefined if it predates the journals or was not written through the overlay. */
	get(key: Key): VersionVector | undefined {
		return this.#found.get(key);
	}
}
