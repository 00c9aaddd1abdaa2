/**
 * Decides from the journals which names of a file with several links are left over from a heal (GLUSTER.md G42). No I/O.
 *
 * An existing file gains a name only by a link or a rename. If all such records for a directory entry precede one that
 * has taken the entry from the file, no client has put the file there again. Entries are identified by the inode number
 * of their directory, so renames of directories do not matter.
 */
import {type NodeUuid} from '../../membership/ids.ts';
import {type JournalRecord, type SegmentItem} from '../../store/journal/format.ts';
import {getDirectoryTargets, getLostName, mayHaveTakenEffect} from '../../store/journal/rename-tracking.ts';
import {type BytePath, getBaseName, listAncestors, toBytePath} from '../../system/util/byte-path.ts';
import {hasSeen, isCertainlyBefore, type RecordPosition, RecordPositions} from './record-order.ts';

/** A directory entry that a client has removed or renamed. Inode numbers have 16 hexadecimal digits. */
export interface RemovedLink {
	readonly ino: string;
	readonly directory: string;
	readonly name: BytePath;
	readonly isRename: boolean;
	readonly position: RecordPosition;
}

/** The last value of each node, by key. A node's earlier records precede its later ones, so they decide nothing. */
class LastByNode<T> {
	readonly #values = new Map<string, Map<NodeUuid, T>>();

	set(key: string, node: NodeUuid, value: T): void {
		this.#values.set(key, (this.#values.get(key) ?? new Map<NodeUuid, T>()).set(node, value));
	}

	/** Returns the values of the given keys; by default, of all. */
	list(keys: Iterable<string> = this.#values.keys()): readonly T[] {
		return [...keys].flatMap(key => [...(this.#values.get(key)?.values() ?? [])]);
	}
}

/** As in the history, the median clock orders changes that are close together, unless a version vector contradicts it. */
const precedes = (one: RecordPosition, other: RecordPosition): boolean =>
	isCertainlyBefore(one, other) ||
	(!hasSeen(one, other) && (one.medianMs ?? Infinity) < (other.medianMs ?? -Infinity));

/** A record that does not identify the file has the `ino` undefined. */
const toEntryKey = (ino: string | undefined, directory: string, name: BytePath): string =>
	`${ino}/${directory}/${name}`;
const toPathKey = (ino: string, path: BytePath): string => `${ino}:${path}`;
const toNameKey = (ino: string, path: BytePath): string => `${ino}|${getBaseName(path)}`;

/** Collects the records that concern the names of some files. */
export class RemovedLinkProof {
	readonly #inos: ReadonlySet<string>;
	readonly #positions = new RecordPositions();
	readonly #removals = new LastByNode<RemovedLink>();
	/** Links and renames by their new entry, or by inode number if its name is unknown. Writes by path and name. */
	readonly #uses = new LastByNode<RecordPosition>();
	/** Renames of directories, by their new path. */
	readonly #moves = new LastByNode<RecordPosition>();

	constructor(inos: Iterable<string>) {
		this.#inos = new Set(inos);
	}

	/** Consumes a node's journal entries, in order, in any number of parts. */
	read(node: NodeUuid, entries: readonly SegmentItem[]): void {
		for (const [record, position] of this.#positions.read(node, entries)) {
			if (record.errno === 0) this.#readRemoval(record, position);
			if (!mayHaveTakenEffect(record)) continue;
			for (const key of this.#identifyUses(record)) this.#uses.set(key, node, position);
			for (const path of getDirectoryTargets(record)) this.#moves.set(path, node, position);
		}
	}

	/** Each node's last removal of each entry. */
	get removals(): readonly RemovedLink[] {
		return this.#removals.list();
	}

	/**
	 * Whether the records read so far show that a removed entry must not exist. A write counts as creating the name
	 * again, since the client would have created it if the heal had not.
	 * @param path The entry's present path.
	 */
	holds({ino, directory, name, position}: RemovedLink, path: BytePath): boolean {
		// A write from before a later rename of a directory above the entry has another path.
		const hasMoved = this.#moves.list(listAncestors(path)).some(move => !precedes(move, position));
		const keys = [
			ino,
			(hasMoved ? toNameKey : toPathKey)(ino, path),
			...[ino, undefined].map(each => toEntryKey(each, directory, name)),
		];
		return [...this.#uses.list(keys), ...this.#positions.afterPruned].every(use => precedes(use, position));
	}

	#readRemoval(record: JournalRecord, position: RecordPosition): void {
		const {operation, path, after, inodes, replaced} = record;
		const isRename = operation === 'rename';
		const [ino, directory] = [isRename ? after?.ino : getLostName(record)?.ino, inodes?.[1]];
		if (ino === undefined || !this.#inos.has(ino) || directory == null || path === null) return;
		// rename(2) does nothing for two links to one file.
		if (ino === replaced) return;
		const name = getBaseName(toBytePath(path));
		this.#removals.set(toEntryKey(ino, directory, name), position.node, {
			ino,
			directory,
			name,
			isRename,
			position,
		});
	}

	#identifyUses({operation, path, to, after, inodes}: JournalRecord): readonly string[] {
		const ino = operation === 'rename' ? after?.ino : (inodes?.[0] ?? undefined);
		if (ino !== undefined && !this.#inos.has(ino)) return [];
		const isNaming = operation === 'link' || operation === 'rename';
		if (isNaming && to !== null && inodes?.[2] != null)
			return [toEntryKey(ino, inodes[2], getBaseName(toBytePath(to)))];
		if (ino === undefined) return [];
		if (isNaming) return [ino];
		const isWrite = operation === 'write' || operation === 'truncate';
		return isWrite && path !== null ? [toPathKey, toNameKey].map(toKey => toKey(ino, toBytePath(path))) : [];
	}
}
