/** Derives the version of a file's replica from the journal records of all nodes. No I/O. */
import {type NodeUuid} from '../membership/ids.ts';
import {type SegmentItem, type FileState, type JournalRecord, REMOVING} from './format.ts';
import {joinVectors, type VersionVector} from './vector.ts';

/**
 * Which attributes match a server's copy to the record that it results from. `inode`: the copies are different files. `attributes`: owner
 * and mode are in question; the times of a directory change with every name in it. `state`: all of them.
 */
export type KnownBy = 'inode' | 'attributes' | 'state';

/** A server's copy whose version is wanted. */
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

/**
 * Finds out which changes a server's copy of a file contains. Takes the entries of each node's journal in their order, in any number of
 * parts.
 */
export class CopyVersions<Key> {
	readonly #wanted: ReadonlyMap<Key, WantedCopy>;
	readonly #found = new Map<Key, VersionVector>();
	readonly #seen = new Map<NodeUuid, VersionVector>();

	constructor(wanted: ReadonlyMap<Key, WantedCopy>) {
		this.#wanted = wanted;
	}

	read(node: NodeUuid, entries: readonly SegmentItem[]): void {
		for (const entry of entries) {
			if (entry.kind === 'seen') this.#seen.set(node, entry.seen);
			if (entry.kind !== 'record') continue;
			const {record} = entry;
			for (const [key, copy] of this.#wanted) {
				if (!isResultOf(copy, record)) continue;
				// The node knew these changes when it made its own: the copy contains them.
				const before = [this.#found.get(key) ?? new Map(), this.#seen.get(node) ?? new Map()];
				this.#found.set(key, joinVectors([...before, new Map([[node, record.counter]])]));
			}
		}
	}

	/** @returns undefined when no record matches the copy: it is older than the journals, or was not made through the mount point */
	of(key: Key): VersionVector | undefined {
		return this.#found.get(key);
	}
}
