/**
 * Moves into the history what earlier releases have recorded elsewhere: the file versions of 0.1.0 and 0.2.0, and the
 * gaps that the announcements of crashed 0.3.0 nodes stand for. Each becomes a segment that appears atomically, and only
 * then are the old files removed.
 */
import {type ContentChange, encodeBatch, type HistoryEvent, ROOT_INODE} from '../store/history/events.ts';
import {
	appendChunks,
	CHUNK_BYTES,
	DataFileWriter,
	formatSegmentName,
	formatSequence,
	listHistoryFiles,
	listVersionArchives,
	loadHistory,
	toDataName,
	toHistoryPath,
} from '../store/history/store.ts';
import {readJournals} from '../store/journal/tailer.ts';
import {ANNOUNCEMENT_VALID_MS, METADATA_DIRECTORY, WRITERS_NAME} from '../store/lease/protocol.ts';
import {type BackingCalls, confirmMissing} from '../system/backing/backing.ts';
import {S_IFDIR, S_IFMT, type StatxSummary} from '../system/posix/statx.ts';
import {type BytePath, listAncestors, toBytePath} from '../system/util/byte-path.ts';
import {type ArchivedFile, describeVersions, readIndex, readObject} from './archived-versions.ts';

const WRITERS = `${METADATA_DIRECTORY}/${WRITERS_NAME}`;
/** A directory in WRITERS: `NODE-TIME-RANDOM`. */
const OLD_ANNOUNCEMENT = /^([\da-f-]{36})-(\d+)-[\da-f]{12}$/;
/** The sequence number of the imported segments. Those of a node start at 1. */
const SEQUENCE = 0;
const TEMPORARY = 'import.tmp';
/** Few enough for one call to meet its deadline. */
const STATES_PER_CALL = 100;

/** The names of the old files. */
export interface OldHistory {
	/** In the history's directory. */
	readonly archives: readonly string[];
	/** In the writers' directory. */
	readonly announcements: readonly string[];
}

/** Dependencies of `importOldHistory`. */
export interface HistoryImporter {
	readonly files: BackingCalls;
	readonly self: string;
	/** A cluster time before all events that are not written yet. */
	readonly startedMs: number;
	/** Rejects if the volume has no room for this many bytes. */
	readonly requireSpace: (bytes: number) => Promise<void>;
	readonly log: (text: string) => void;
}

/**
 * Looks for old files.
 * @returns Undefined if there are none.
 * @throws As `Backing.call`.
 */
export const findOldHistory = async (files: BackingCalls): Promise<OldHistory | undefined> => {
	const archives = listVersionArchives(await listHistoryFiles(files));
	const writers = await files.list(WRITERS);
	if (writers === null) await confirmMissing(files, WRITERS);
	const announcements = (writers ?? []).filter(name => OLD_ANNOUNCEMENT.test(name));
	return archives.length + announcements.length === 0 ? undefined : {archives, announcements};
};

/** Removes the files of an interrupted import: its events, and a data file without a segment. */
const removeUnpublished = async (files: BackingCalls): Promise<void> => {
	await files.closeAppended();
	const names = await listHistoryFiles(files);
	const imported = names.filter(name => name.includes(`.${formatSequence(SEQUENCE)}-`));
	const isOrphan = (name: string): boolean => !names.includes(name.replace(/\.data$/, '.log'));
	for (const name of [TEMPORARY, ...imported.filter(isOrphan)]) await files.remove(toHistoryPath(name));
};

const publish = async (
	files: BackingCalls,
	segment: string,
	events: readonly HistoryEvent[],
): Promise<void> => {
	await appendChunks(files, TEMPORARY, encodeBatch({events}), 0);
	await files.sync(toHistoryPath(TEMPORARY));
	await files.closeAppended();
	// The name is random, so it is free.
	await files.renameNoReplace(toHistoryPath(TEMPORARY), toHistoryPath(segment));
};

/** Finds the attributes of the versions' directories: the present ones, or else those in the record of their removal. */
const findDirectories = async (
	files: BackingCalls,
	versions: readonly ArchivedFile[],
): Promise<ReadonlyMap<BytePath, StatxSummary>> => {
	const removals: Array<{readonly timeMs: number; readonly path: BytePath; readonly after: StatxSummary}> =
		[];
	await readJournals(files, (_node, entries) => {
		for (const entry of entries) {
			if (entry.kind !== 'record') continue;
			const {operation, timeMs, path, after} = entry.record;
			if (operation === 'rmdir' && path !== null && after !== null)
				removals.push({timeMs, path: toBytePath(path), after});
		}
	});
	const directories = new Map(
		removals.sort((a, b) => a.timeMs - b.timeMs).map(({path, after}) => [path, after]),
	);
	const ancestors = [...new Set(versions.flatMap(({path}) => listAncestors(path)))];
	for (let at = 0; at < ancestors.length; at += STATES_PER_CALL)
		for (const [i, state] of (await files.states(ancestors.slice(at, at + STATES_PER_CALL))).entries())
			if (state !== null && (state.mode & S_IFMT) === S_IFDIR) directories.set(ancestors[at + i]!, state);
	return directories;
};

/** Copies the intact contents into the data file of a segment, and returns them by hash. */
const copyContents = async (
	{files, requireSpace}: HistoryImporter,
	segment: string,
	archives: readonly string[],
	versions: readonly ArchivedFile[],
): Promise<ReadonlyMap<string, ContentChange>> => {
	const distinct = [...new Map(versions.map(version => [version.hash, version])).values()];
	await requireSpace(distinct.reduce((sum, {attributes}) => sum + attributes.size, CHUNK_BYTES));
	const [output, contents] = [new DataFileWriter(toDataName(segment)), new Map<string, ContentChange>()];
	for (const {node, hash} of distinct) {
		const bytes = await readObject(files, [node, ...archives], hash);
		if (bytes !== undefined) contents.set(hash, {keep: 0, data: output.add(bytes), hash});
		if (output.pendingBytes >= CHUNK_BYTES) await output.flush(files);
	}
	await output.flush(files);
	if (output.bytes > 0) await files.sync(toHistoryPath(toDataName(segment)));
	return contents;
};

const importVersions = async (importer: HistoryImporter, archives: readonly string[]): Promise<void> => {
	const {files, self, startedMs, log} = importer;
	const {names, inodes} = (await loadHistory(files)).timelines;
	const indexes = [];
	for (const node of archives) indexes.push(await readIndex(files, node));
	const pending = indexes.filter(({marker, versions}) => versions.length > 0 && !inodes.has(marker));
	const all = pending.flatMap(({versions}) => versions);
	const segment = formatSegmentName(self, SEQUENCE, startedMs);
	const contents = await copyContents(importer, segment, archives, all);
	const intact = all.filter(({hash}) => contents.has(hash));
	if (intact.length < all.length)
		log(`file versions of HekaFS 0.2 or earlier whose content is damaged: ${all.length - intact.length}`);
	if (intact.length === 0) return;
	const topEntries = [...(names.get(ROOT_INODE)?.values() ?? [])];
	const events = describeVersions(intact, {
		markers: pending.map(({marker}) => marker),
		contents,
		directories: await findDirectories(files, intact),
		beforeMs: topEntries.reduce(
			(earliest, [first]) => Math.min(earliest, first?.timeMs ?? Infinity),
			startedMs,
		),
	});
	await publish(files, segment, events);
	log('imported the file versions of HekaFS 0.2 or earlier into the history');
};

const removeArchives = async (files: BackingCalls, archives: readonly string[]): Promise<void> => {
	for (const directory of archives.map(toHistoryPath)) {
		await files.remove(`${directory}/index`);
		// One file per call, so that each call meets its deadline.
		for (const name of (await files.list(`${directory}/objects`)) ?? [])
			await files.remove(`${directory}/objects/${name}`);
		await files.remove(directory, {recursive: true});
	}
};

/** An announcement remains if its node has crashed before it wrote the events of that period. */
const toGapEvent = (announcement: string): HistoryEvent => {
	const [, node = '', time] = OLD_ANNOUNCEMENT.exec(announcement)!;
	const [fromMs, untilMs] = [Number(time), Number(time) + ANNOUNCEMENT_VALID_MS];
	return {timeMs: untilMs, node, change: {kind: 'gap', cause: 'crash', subject: node, fromMs, untilMs}};
};

/**
 * Imports and removes the old files, if there are any. Call it with the history's lock. It can be interrupted at any point,
 * and any node can then repeat it.
 * @throws As `loadHistory` and `requireSpace`.
 */
export const importOldHistory = async (importer: HistoryImporter): Promise<void> => {
	const {files, self, startedMs} = importer;
	const {archives = [], announcements = []} = (await findOldHistory(files)) ?? {};
	await removeUnpublished(files);
	if (archives.length > 0) await importVersions(importer, archives);
	await removeArchives(files, archives);
	if (announcements.length === 0) return;
	await publish(files, formatSegmentName(self, SEQUENCE, startedMs), announcements.map(toGapEvent));
	// That also changes the scan stamp, so that each mirror looks for the changes that the journals lack.
	for (const name of announcements) await files.remove(`${WRITERS}/${name}`);
};
