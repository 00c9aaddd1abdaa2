/**
 * Packs the contents of a transaction's new directories into few records (ADR-0096). Pure.
 *
 * The record of a new directory is a rename onto its name, so every reader that handles renames treats all paths below
 * it as changed. A reader that needs the names or the states of those paths calls `expandRecord`.
 */
import {Packr} from 'msgpackr';
import {S_IFDIR, S_IFLNK, S_IFMT} from '../../system/posix/statx.ts';
import {type BytePath, pathToBytes} from '../../system/util/byte-path.ts';
import {type FileState, type JournalRecord, type Operation} from './format.ts';

/** An entry that a transaction has created. */
export interface CreatedEntry {
	readonly path: BytePath;
	/** The inode number of its directory. */
	readonly parent: string;
	readonly after: FileState;
}

type PackedEntry = readonly [
	path: BytePath,
	parent: string,
	ino: string,
	size: number,
	mtimeSec: number,
	mtimeNsec: number,
	mode: number,
	uid: number,
	gid: number,
];

const packr = new Packr({useRecords: false, moreTypes: false});

/** Returns the operation that creates an entry of this type. */
export const getCreation = ({mode}: FileState): Operation => {
	if ((mode & S_IFMT) === S_IFDIR) return 'mkdir';
	return (mode & S_IFMT) === S_IFLNK ? 'symlink' : 'create';
};

/** Returns an upper bound for the bytes that an entry adds to `packContents`. UTF-8 can double a path. */
export const measurePacked = ({path}: CreatedEntry): number => 2 * path.length + 80;

/** Returns a `JournalRecord.contents`. */
export const packContents = (entries: readonly CreatedEntry[]): Uint8Array =>
	packr.pack(
		entries.map(({path, parent, after: {ino, size, mtimeSec, mtimeNsec, mode, uid, gid}}): PackedEntry => [
			path,
			parent,
			ino,
			size,
			mtimeSec,
			mtimeNsec,
			mode,
			uid,
			gid,
		]),
	);

/** Returns one record for each path of a record, as if none had been packed. They share its counter. */
export const expandRecord = (packed: JournalRecord): readonly JournalRecord[] => {
	if (packed.contents === undefined) return [packed];
	const {contents, ...record} = packed;
	const {exclude: _exclude, ...transaction} = record.transaction!;
	const isNewDirectory = record.operation === 'rename' && record.replaced === undefined;
	const own: JournalRecord = isNewDirectory
		? {...record, operation: 'mkdir', path: record.to, to: null, inodes: [null, record.inodes![1], null]}
		: record;
	const {replaced: _replaced, ...common} = record;
	// Cast: the frame has a checksum, and only root can write it.
	const entries = packr.unpack(contents) as readonly PackedEntry[];
	return [
		own,
		...entries.map(([path, parent, ino, size, mtimeSec, mtimeNsec, mode, uid, gid]): JournalRecord => {
			const after = {ino, size, mtimeSec, mtimeNsec, mode, uid, gid};
			return {
				...common,
				operation: getCreation(after),
				path: pathToBytes(path),
				to: null,
				after,
				inodes: [null, parent, null],
				transaction,
			};
		}),
	];
};
