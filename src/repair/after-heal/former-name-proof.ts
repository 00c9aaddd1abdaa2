/**
 * Decides from the journals whether one of a file's two names is left over from a rename (GLUSTER.md G20). No I/O.
 *
 * The kernel only sends a rename if its two names are not links to one file. Creating a file cannot make them so later:
 * that takes a link, another rename, or the rename of a directory above them. If the journals have no such record after
 * the rename, no client has joined the names. This also holds if the file is newer than the recorded rename, which
 * covers a repeated `mv f.new f` whose own record was lost.
 *
 * A client may since have removed or replaced the file at its new name. The former name is then the only one, and its
 * removal deletes the file. That requires a successful rename of this very file out of this very directory, and no later
 * change of the file: a client may have linked it, or reused the former name for new content.
 */
import {type FileState, type JournalRecord, type SegmentItem} from '../../store/journal/format.ts';
import {getDirectoryTargets, getLostName, mayHaveTakenEffect} from '../../store/journal/rename-tracking.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type BytePath, getBaseName, toBytePath} from '../../system/util/byte-path.ts';
import {isCertainlyBefore, type RecordPosition, RecordPositions} from './record-order.ts';

/** A name, and the inode number of its directory. */
interface LinkName {
	readonly path: BytePath;
	readonly directory: string | undefined;
}

/** A file that has, or has had, both names of a recorded rename. */
export interface DoubleName {
	readonly ino: string;
	readonly from: LinkName;
	readonly to: LinkName;
	/** The file's present state, if it no longer has the name `to`. */
	readonly deleted?: FileState | undefined;
}

const isAt = (path: Uint8Array | null, name: LinkName): boolean =>
	path !== null && toBytePath(path) === name.path;

/** Whether a record may have given this name to the existing file `ino`. */
const mayHaveAssigned = (record: JournalRecord, name: LinkName, ino: string): boolean => {
	const {operation, path, to, after, inodes} = record;
	if (operation !== 'link' && operation !== 'rename' && operation !== 'exchange') return false;
	if (getDirectoryTargets(record).some(directory => name.path.startsWith(`${directory}/`))) return true;
	if (operation === 'exchange' && isAt(path, name)) return true;
	// If a different file had the name afterwards, only a later record can explain the present one.
	if (isAt(to, name)) return after === null || after.ino === ino;
	// The recorded path is outdated if another node had renamed the client's working directory.
	const isSameDirectory = name.directory !== undefined && inodes?.[2] === name.directory;
	return isSameDirectory && (to === null || getBaseName(toBytePath(to)) === getBaseName(name.path));
};

/** Whether a record may have changed or linked the file `ino`, which has this name. */
const mayHaveChanged = ({path, inodes}: JournalRecord, name: LinkName, ino: string): boolean =>
	inodes?.[0] == null ? isAt(path, name) : inodes[0] === ino;

/** Whether a rename certainly took this name from the file `ino`. The recorded path alone may be outdated. */
const hasMoved = ({errno, after, inodes}: JournalRecord, {directory}: LinkName, ino: string): boolean =>
	errno === 0 && after?.ino === ino && directory !== undefined && inodes?.[1] === directory;

/** Whether two states have the same inode number, size and modification time. */
export const isSameState = (one: FileState, other: FileState | null | undefined): boolean =>
	one.ino === other?.ino &&
	one.size === other.size &&
	one.mtimeSec === other.mtimeSec &&
	one.mtimeNsec === other.mtimeNsec;

/** Collects the records that concern the two names. The order in which journals are read does not matter. */
export class FormerNameProof {
	readonly #names: DoubleName;
	readonly #renames: RecordPosition[] = [];
	readonly #assignments: RecordPosition[] = [];
	readonly #positions = new RecordPositions();
	#hasLostNewName = false;
	/** Writes through an open descriptor are recorded up to 5 s late, but change the file's state at once. */
	#isStateRecorded = false;

	constructor(names: DoubleName) {
		this.#names = names;
	}

	/** Consumes a node's journal entries, in order, in any number of parts. */
	read(node: NodeUuid, entries: readonly SegmentItem[]): void {
		const {ino, from, to, deleted} = this.#names;
		const isDeleted = deleted !== undefined;
		for (const [record, position] of this.#positions.read(node, entries)) {
			if (!mayHaveTakenEffect(record)) continue;
			const lost = getLostName(record);
			const losesNewName = lost?.ino === ino && lost.name === to.path;
			this.#hasLostNewName ||= losesNewName;
			this.#isStateRecorded ||= isDeleted && isSameState(deleted, record.after);
			if (record.operation === 'rename' && isAt(record.path, from) && isAt(record.to, to)) {
				if (!isDeleted || hasMoved(record, from, ino)) this.#renames.push(position);
			} else if (
				mayHaveAssigned(record, from, ino) ||
				(isDeleted ? !losesNewName && mayHaveChanged(record, from, ino) : mayHaveAssigned(record, to, ino))
			)
				this.#assignments.push(position);
		}
	}

	/** Whether the records read so far show that `from` is a former name. */
	get holds(): boolean {
		if (this.#names.deleted !== undefined && !(this.#hasLostNewName && this.#isStateRecorded)) return false;
		// A pruned record may have been a link.
		const others = [...this.#assignments, ...this.#positions.afterPruned];
		return this.#renames.some(rename => others.every(other => isCertainlyBefore(other, rename)));
	}
}
