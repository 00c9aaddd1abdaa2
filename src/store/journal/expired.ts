/** Retains a fair share of the records of expired segments for `log`, so that a busy path evicts only its own. */
import {shareFairly} from '../../system/util/fair-share.ts';
import {setImmediate as nextTurn} from 'node:timers/promises';
import {type BytePath, splitNames, toBytePath} from '../../system/util/byte-path.ts';
import {decodeEntry, encodeFrames, encodeRecord, type JournalRecord, readFrames} from './format.ts';
import {type JournalFiles} from './ports.ts';

/** Tailers and repairs need complete segments, and ignore these files. */
const SUFFIX = '.expired';
/** More files than this are merged into one of RETAINED_BYTES. */
const FILES_MAX = 16;
const RETAINED_BYTES = 4 << 20;
/** A segment can end with a batch of 1,000 records that have two long paths each. */
const FILE_MAX_BYTES = 16 << 20;
/** The size of a frame without its paths, roughly. */
const RECORD_BYTES = 150;
const DIRECTORY_LEVELS = 8;

/**
 * Shares the limit among directories, then among programs, then among names. A temporary file counts for the name to
 * which it is renamed.
 * @param records Oldest first.
 */
const selectRetained = (records: readonly JournalRecord[]): readonly JournalRecord[] => {
	const finalPaths = new Map<BytePath, BytePath>();
	const candidates = records.toReversed().map(record => {
		const {operation, to, uid, command, errno} = record;
		const path = record.path === null ? '' : toBytePath(record.path);
		if (operation === 'rename' && errno === 0 && to !== null) finalPaths.set(path, toBytePath(to));
		const final = finalPaths.get(path) ?? path;
		const directories = splitNames(final).slice(0, -1).slice(0, DIRECTORY_LEVELS);
		return {
			record,
			bytes: RECORD_BYTES + path.length + (to?.length ?? 0) + (record.contents?.length ?? 0),
			keys: [...directories, `/${uid} ${command}`, final],
		};
	});
	return shareFairly(candidates, RETAINED_BYTES).map(({record}) => record);
};

const listExpired = async (files: JournalFiles, directory: string): Promise<readonly string[]> =>
	((await files.list(directory)) ?? []).filter(name => name.endsWith(SUFFIX));

const readRecords = async (
	files: JournalFiles,
	directory: string,
	names: readonly string[],
): Promise<readonly JournalRecord[]> => {
	const records = new Map<number, JournalRecord>();
	for (const name of names) {
		const bytes = (await files.read(`${directory}/${name}`, FILE_MAX_BYTES)) ?? Buffer.alloc(0);
		// Skips damage byte by byte.
		for (let at = 0; at < bytes.length;) {
			const {payloads, used} = readFrames(bytes.subarray(at));
			for (const entry of payloads.map(decodeEntry))
				if (entry.kind === 'record') records.set(entry.record.counter, entry.record);
			at += used || 1;
		}
	}
	return [...records.values()].sort((a, b) => a.counter - b.counter);
};

/**
 * Reads the retained records in a node's journal directory, oldest first.
 * @throws As `Backing.call`.
 */
export const readExpired = async (
	files: JournalFiles,
	directory: string,
): Promise<readonly JournalRecord[]> => {
	const names = await listExpired(files, directory);
	if (names.length === 0) return [];
	const records = await readRecords(files, directory, names);
	const remaining = await listExpired(files, directory);
	// Otherwise the files were merged meanwhile.
	return names.every(name => remaining.includes(name)) ? records : readExpired(files, directory);
};

/**
 * Retains the records of a segment that is about to be removed. Can be repeated after a failure or a crash.
 * @throws As `Backing.call`.
 */
export const retainExpired = async (
	files: JournalFiles,
	directory: string,
	segment: string,
): Promise<void> => {
	const names = await listExpired(files, directory);
	if (names.includes(segment + SUFFIX)) return;
	const merged = names.length < FILES_MAX ? [] : names;
	const records = selectRetained(await readRecords(files, directory, [...merged, segment]));
	// A merge in one piece would stall the control loop.
	await nextTurn();
	await files.writeAtomic(`${directory}/${segment}${SUFFIX}`, encodeFrames(records.map(encodeRecord)), 0o600);
	for (const name of merged) await files.remove(`${directory}/${name}`);
};
