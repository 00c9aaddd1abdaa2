/**
 * Decides from the journals which names of a file with several links are left over from a heal (GLUSTER.md G42). No I/O.
 *
 * An existing file gains a name only by a link or a rename. If all such records for a directory entry precede one that
 * has taken the entry from the file, no client has put the file there again. Entries are identified by the inode number
 * of their directory, so renames of directories do not matter.
 */
import {type NodeUuid} from '../../membership/ids.ts';
import {type JournalRecord, type SegmentItem} from '../../store/journal/format.ts';
import {getLostName, mayHaveTakenEffect} from '../../store/journal/rename-tracking.ts';
import {type BytePath, getBaseName, toBytePath} from '../../system/util/byte-path.ts';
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

/** Collects the records that concern the names of some files. */
export class RemovedLinkProof {
	readonly #inos: ReadonlySet<string>;
	readonly #positions = new RecordPositions();
	readonly #removals = new LastByNode<RemovedLink>();
	/** Links and renames by their new entry, or by inode number if its name is unknown. Writes by their path. */
	readonly #uses = new LastByNode<RecordPosition>();

	constructor(inos: Iterable<string>) {
		this.#inos = new Set(inos);
	}

	/** Consumes a node's journal entries, in order, in any number of parts. */
	read(node: NodeUuid, entries: readonly SegmentItem[]): void {
		for (const [record, position] of this.#positions.read(node, entries)) {
			if (record.errno === 0) this.#readRemoval(record, position);
			const key = mayHaveTakenEffect(record) ? this.#identifyUse(record) : undefined;
			if (key !== undefined) this.#uses.set(key, node, position);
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
		const keys = [
			ino,
			toPathKey(ino, path),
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

	#identifyUse({operation, path, to, after, inodes}: JournalRecord): string | undefined {
		const ino = operation === 'rename' ? after?.ino : (inodes?.[0] ?? undefined);
		if (ino !== undefined && !this.#inos.has(ino)) return undefined;
		if (operation === 'link' || operation === 'rename')
			return to === null || inodes?.[2] == null
				? ino
				: toEntryKey(ino, inodes[2], getBaseName(toBytePath(to)));
		const isWrite = operation === 'write' || operation === 'truncate';
		return isWrite && ino !== undefined && path !== null ? toPathKey(ino, toBytePath(path)) : undefined;
	}
}
