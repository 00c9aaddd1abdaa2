/** Reads the audit trail from the journals. A query for recent lines reads only the newest segments. */
import {type NodeUuid, parseNodeUuid} from '../../membership/ids.ts';
import {assumeBytePath} from '../../system/util/byte-path.ts';
import {readExpired} from './expired.ts';
import {JournalTailer, listOrConfirm} from './tailer.ts';
import {filterSegments, getJournalDirectory, JOURNAL_DIRECTORY, type SegmentItem} from './format.ts';
import {filterLines, type LogLine, type LogQuery, mergeLines, toLogLines} from './log.ts';
import {type JournalFiles} from './ports.ts';

/** Says that only the last lines of a result are used. */
export interface LastLines {
	readonly count: number;
	/** Selects the lines that count, from those of one node. */
	readonly select: (lines: readonly LogLine[]) => readonly LogLine[];
}

/** A segment's mtime may come from the clock of a server. */
const CLOCK_SKEW_MS = 60_000;
/** Each round reads this many times the segments of the previous one, because it examines all lines again. */
const GROWTH = 4;

/**
 * Counts the oldest segments that were last written before a time. The last of them is not counted, because a gap after
 * it would go unnoticed.
 */
const countOlder = async (
	files: JournalFiles,
	node: NodeUuid,
	names: readonly string[],
	sinceMs: number,
): Promise<number> => {
	const states = await files.states(
		names.slice(0, -1).map(name => assumeBytePath(`${getJournalDirectory(node)}/${name}`)),
	);
	const first = states.findIndex(state => state === null || state.mtimeSec * 1000 > sinceMs - CLOCK_SKEW_MS);
	return Math.max(0, (first < 0 ? states.length : first) - 1);
};

/**
 * Whether older segments cannot change the tail. The oldest segment that was read does not count, because it may continue
 * a transaction. One more record must precede the tail, because it decides whether an unclean shutdown is shown.
 */
const hasTail = (
	lines: readonly LogLine[],
	oldest: readonly SegmentItem[],
	{count, select}: LastLines,
): boolean => {
	const end = oldest.findLast(entry => entry.kind === 'record')?.record.counter ?? Infinity;
	return select(lines).filter(line => line.kind === 'record' && line.record.counter > end).length > count;
};

const readNode = async (
	files: JournalFiles,
	node: NodeUuid,
	query: LogQuery,
	tail: LastLines | undefined,
): Promise<readonly LogLine[]> => {
	const directory = getJournalDirectory(node);
	const all = filterSegments(await listOrConfirm(files, directory));
	const unread = all.slice(
		query.sinceMs === undefined ? 0 : await countOlder(files, node, all, query.sinceMs),
	);
	const isPartial = unread.length < all.length;
	const segments: Array<readonly SegmentItem[]> = [];
	for (let count = tail === undefined ? Infinity : 2; unread.length > 0; count *= GROWTH) {
		segments.unshift(...(await JournalTailer.readSegments(files, node, unread.splice(-count))));
		if (tail === undefined) break;
		const lines = filterLines(toLogLines(node, segments.flat()), query);
		if (hasTail(lines, segments[0]!, tail)) return lines;
	}
	const expired = isPartial ? [] : await readExpired(files, directory);
	return filterLines(toLogLines(node, segments.flat(), expired), query, isPartial);
};

/**
 * Reads the matching lines of all journals, ordered by time. One node is read at a time, so that only its matching lines
 * stay in memory.
 * @param tail With it, the result may lack earlier lines.
 * @throws As `JournalTailer.readToEnd`.
 */
export const readLog = async (
	files: JournalFiles,
	query: LogQuery,
	tail?: LastLines,
): Promise<readonly LogLine[]> => {
	const lines: Array<readonly LogLine[]> = [];
	for (const node of (await listOrConfirm(files, JOURNAL_DIRECTORY)).flatMap(
		name => parseNodeUuid(name) ?? [],
	))
		if (node === (query.node ?? node)) lines.push(await readNode(files, node, query, tail));
	return mergeLines(lines);
};
