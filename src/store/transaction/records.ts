/** Describes a committed transaction for the journal and the history. */
import {S_IFMT, S_IFREG} from '../../system/posix/statx.ts';
import {
	getBaseName,
	getParentPath,
	type BytePath,
	pathToBytes,
	joinPath,
	assumeBytePath,
} from '../../system/util/byte-path.ts';
import {ROOT_INODE, EMPTY_CONTENT, type InodeChange, type HistoryChange} from '../history/events.ts';
import {type CreatedEntry, getCreation, measurePacked, packContents} from '../journal/contents.ts';
import {FRAME_MAX_BYTES, type JournalRecord, type FileState} from '../journal/format.ts';
import {isAdjustment, type TransactionManifest, isDirectoryState, type CommitEntry} from './manifest.ts';

/** The journal shows a replacement or a new directory as a rename from this name. inotify watchers expect that event. */
const TEMPORARY_NAME = assumeBytePath('.hekafs-commit');
/** A scan records the contents beyond this size later. */
export const CONTENTS_MAX_BYTES = 64 << 20;
/** For the contents and the patterns of a record together. The rest of its frame is for the paths and the note. */
const PACKED_MAX_BYTES = FRAME_MAX_BYTES / 2;

type EntryRecord = Pick<
	JournalRecord,
	'operation' | 'path' | 'to' | 'after' | 'inodes' | 'replaced' | 'contents'
>;

const describeRename = ({path, parent, after}: CommitEntry): EntryRecord => ({
	operation: 'rename',
	path: pathToBytes(joinPath(getParentPath(path), TEMPORARY_NAME)),
	to: pathToBytes(path),
	after,
	inodes: [null, parent, parent],
});

const describeEntry = (entry: CommitEntry): EntryRecord => {
	const {parent, before, after} = entry;
	const record = {
		path: pathToBytes(entry.path),
		to: null,
		after: after ?? before,
		inodes: [null, parent, null],
	} as const;
	if (isAdjustment(entry)) return {...record, operation: 'chmod', inodes: [after!.ino, null, null]};
	if (after === null) return {...record, operation: isDirectoryState(before) ? 'rmdir' : 'unlink'};
	if (before === null) return {...record, operation: getCreation(after)};
	return {...describeRename(entry), replaced: before.ino};
};

/**
 * Gives each outermost new directory one record with its contents. Contents that exceed a frame follow after all other
 * records, each part in the record of its first entry.
 * @param entries Each directory precedes its contents.
 * @param reservedBytes The size of the patterns, which the record of a directory may carry.
 */
const describePacked = (entries: readonly CommitEntry[], reservedBytes: number): readonly EntryRecord[] => {
	/** By path of a new directory: the contents of the outermost new directory that it is in. */
	const contents = new Map<BytePath, Array<CommitEntry & CreatedEntry>>();
	const outermost = entries.filter(entry => {
		const {path, after} = entry;
		const enclosing = contents.get(getParentPath(path));
		if (isDirectoryState(after) && !isAdjustment(entry)) contents.set(path, enclosing ?? []);
		enclosing?.push({...entry, after: after!});
		return enclosing === undefined;
	});
	const rest: EntryRecord[] = [];
	const records = outermost.map(entry => {
		let bytes = reservedBytes;
		const findPart = (each: CreatedEntry): number =>
			Math.floor((bytes += measurePacked(each)) / PACKED_MAX_BYTES);
		const parts = Map.groupBy(contents.get(entry.path) ?? [], findPart);
		if (parts.size === 0) return describeEntry(entry);
		for (const [part, [first, ...others]] of parts)
			if (part > 0) rest.push({...describeEntry(first!), contents: packContents(others)});
		const rename = entry.before === null ? describeRename(entry) : describeEntry(entry);
		return {...rename, contents: packContents(parts.get(0) ?? [])};
	});
	return [...records, ...rest];
};

/**
 * Returns the records without their counters. The contents of a directory are removed before it.
 * @param isPacked Whether the record of a new directory includes its contents. Otherwise each entry has a record.
 */
export const toJournalRecords = (
	{entries, note: {exclude, ...note}, pid, login}: TransactionManifest,
	isPacked: boolean,
): ReadonlyArray<Omit<JournalRecord, 'counter'>> => {
	const common = {
		timeMs: Date.now(),
		uid: 0,
		...(login === undefined ? {} : {login}),
		pid,
		command: 'hfs_config',
		errno: 0,
		writes: 0,
		bytes: 0,
	};
	const present = entries.filter(({after}) => after !== null);
	return [
		...entries
			.filter(({after}) => after === null)
			.reverse()
			.map(describeEntry),
		...(isPacked
			? describePacked(present, Buffer.byteLength(JSON.stringify(exclude ?? [])))
			: present.map(describeEntry)),
	].map((record, i) => ({
		...common,
		...record,
		transaction: i === 0 && exclude ? {...note, exclude} : note,
	}));
};

/**
 * Returns the changes for the history: first the new inodes, and then everything that makes them visible.
 * @param read Returns the content of a new file.
 */
export const toHistoryChanges = async (
	{entries}: TransactionManifest,
	fileLimitBytes: number,
	read: (path: BytePath) => Promise<InodeChange['content']>,
): Promise<readonly HistoryChange[]> => {
	const created = new Map<string, InodeChange>();
	const visible: HistoryChange[] = [];
	let bytes = 0;
	const getContent = async (path: BytePath, {mode, size}: FileState): Promise<InodeChange['content']> => {
		if ((mode & S_IFMT) !== S_IFREG) return EMPTY_CONTENT;
		if (size > fileLimitBytes) return 'too-large';
		return ((bytes += size) > CONTENTS_MAX_BYTES ? undefined : await read(path)) ?? 'unrecorded';
	};
	for (const entry of entries) {
		const {path, parent, before, after} = entry;
		const directory = getParentPath(path) === '' ? ROOT_INODE : parent;
		if (!isAdjustment(entry))
			visible.push({
				kind: 'name',
				directory,
				name: getBaseName(path),
				before: before?.ino ?? null,
				after: after?.ino ?? null,
			});
		if (after === null || created.has(after.ino)) continue;
		const {ino, xattrs, target, ...attributes} = after;
		const change = {
			kind: 'inode',
			inode: path === '' ? ROOT_INODE : ino,
			attributes: {...attributes, ctimeMs: 0},
			xattrs,
			target,
		} as const;
		if (isAdjustment(entry)) visible.push(change);
		else created.set(ino, {...change, content: await getContent(path, after), writers: [], isCreation: true});
	}
	return [...created.values(), ...visible];
};
