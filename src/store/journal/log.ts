/** Merges the journals of all nodes into one audit trail, filters it, and formats its lines as JSON. Pure. */
import {type NodeUuid} from '../../membership/ids.ts';
import {GRANT_UID} from '../../system/util/accounts.ts';
import {type BytePath, isWithin, toBytePath} from '../../system/util/byte-path.ts';
import {displayPath, escapePath} from '../../system/util/display-path.ts';
import {type GrantLine, type MemberLine, type ReadLine} from '../audit.ts';
import {expandRecord} from './contents.ts';
import {type SegmentItem, type JournalRecord, type TransactionNote} from './format.ts';

export interface LogQuery {
	/** Selects this path and everything below it. Relative to the root, without a leading slash. */
	readonly path?: Uint8Array | undefined;
	readonly node?: NodeUuid | undefined;
	/** Selects by author: the login user if the record has one. */
	readonly uid?: number | undefined;
	/** The name of that user. A transaction of version 0.5.0 has only the name of its author. */
	readonly user?: string | undefined;
	readonly sinceMs?: number | undefined;
	/**
	 * Include records of the locks taken by the hfs_* scripts (examples/hfs-lib.sh); adding a tenant produces about
	 * thirty.
	 */
	readonly locks?: boolean | undefined;
	/** Selects the records of the transaction with this ID. */
	readonly transaction?: string | undefined;
}

export type LogLine =
	| ReadLine
	| MemberLine
	| GrantLine
	| {
			readonly kind: 'record';
			readonly node: NodeUuid;
			readonly timeMs: number;
			readonly record: JournalRecord;
	  }
	/** The records from `from` to `to`, both included, are missing. */
	| {
			readonly kind: 'missing';
			readonly node: NodeUuid;
			readonly timeMs: number;
			readonly from: number;
			readonly to: number;
	  }
	/** hekafsd was shut down uncleanly, so its last records may be missing. */
	| {readonly kind: 'cut-off'; readonly node: NodeUuid; readonly timeMs: number};

const SLASH = 0x2f;
const LOCKS = Buffer.from('.hfs-locks');

const isAtOrBelow = (path: Uint8Array | null, wanted: Uint8Array): boolean => {
	if (path === null) return false;
	if (wanted.length === 0) return true;
	// Avoids allocations, since this runs several times per record.
	const hasPrefix = wanted.every((byte, i) => path[i] === byte);
	return hasPrefix && (path.length === wanted.length || path[wanted.length] === SLASH);
};

/**
 * Whether a record concerns the scripts' locks. Moving a file out of the lock directory, as for a new tenant, does not
 * count.
 */
export const isScriptLockRecord = ({path, to}: Pick<JournalRecord, 'path' | 'to'>): boolean =>
	isAtOrBelow(path, LOCKS) && (to === null || isAtOrBelow(to, LOCKS));

const getTransaction = (line: LogLine): TransactionNote | undefined =>
	line.kind === 'record' ? line.record.transaction : undefined;

/** Returns a filter that passes only the first line of each transaction, and all other lines. */
export const createTransactionFilter = (): ((line: LogLine) => boolean) => {
	const ids = new Set<string>();
	return line => {
		const id = getTransaction(line)?.id;
		return id === undefined || ids.size < ids.add(id).size;
	};
};

const matchesRead = ({author, paths}: ReadLine, {path, uid, user}: LogQuery): boolean => {
	if (uid !== undefined && (uid !== GRANT_UID || (user !== undefined && author.split(' ', 1)[0] !== user)))
		return false;
	const wanted = path === undefined ? '' : toBytePath(path);
	return paths.some(each => isWithin(each, wanted) || isWithin(wanted, each));
};

const isByUser = ({uid, login, transaction}: JournalRecord, query: LogQuery): boolean => {
	if (login === GRANT_UID && query.user !== undefined)
		return transaction?.author.split(' ', 1)[0] === query.user;
	return login === undefined && transaction !== undefined && query.user !== undefined
		? transaction.author.replace(/@[^@]*$/, '') === query.user
		: (login ?? uid) === query.uid;
};

/**
 * Returns a line as a reader of some directories may see it, or none. A name elsewhere is removed, and so is the note of
 * a transaction that reaches further. Gaps remain, since they may concern any path.
 */
export const confineLogLine = (line: LogLine, directories: readonly BytePath[]): LogLine[] => {
	if (line.kind !== 'record') return line.kind === 'missing' || line.kind === 'cut-off' ? [line] : [];
	const select = (path: Uint8Array | null): Uint8Array | null =>
		path !== null && directories.some(directory => isWithin(toBytePath(path), directory)) ? path : null;
	const {transaction, ...record} = line.record;
	const [path, to] = [select(record.path), select(record.to)];
	const isOwn = transaction !== undefined && select(Buffer.from(transaction.top)) !== null;
	if (path === null && to === null) return [];
	// The attributes may be those of the file at the other name.
	const after = path === record.path && to === record.to ? record.after : null;
	return [{...line, record: {...record, path, to, after, ...(isOwn && {transaction})}}];
};

/** Whether a line matches a query. Gaps pass the path and user filters, since missing records could concern any. */
export const matchesQuery = (line: LogLine, query: LogQuery): boolean => {
	if (query.transaction !== undefined && getTransaction(line)?.id !== query.transaction) return false;
	if (query.node !== undefined && line.node !== query.node) return false;
	if (query.sinceMs !== undefined && line.timeMs < query.sinceMs) return false;
	if (line.kind === 'member' || line.kind === 'grant')
		return query.path === undefined && (query.uid ?? 0) === 0;
	if (line.kind === 'read') return matchesRead(line, query);
	if (line.kind !== 'record') return true;
	const {path, to} = line.record;
	if (query.uid !== undefined && !isByUser(line.record, query)) return false;
	const wanted = query.path;
	if (wanted === undefined && query.locks !== true && isScriptLockRecord(line.record)) return false;
	return wanted === undefined || isAtOrBelow(path, wanted) || isAtOrBelow(to, wanted);
};

/** Returns a line for each path of a record. */
export const toRecordLines = (node: NodeUuid, packed: JournalRecord): LogLine[] =>
	expandRecord(packed).map(record => ({kind: 'record', node, timeMs: record.timeMs, record}));

/**
 * Converts one node's journal to log lines, removing duplicate records and marking gaps.
 * @param entries The entries of all its segments, oldest first.
 * @param expired From `readExpired`. Gaps between these records are not marked.
 */
export const toLogLines = (
	node: NodeUuid,
	entries: readonly SegmentItem[],
	expired: readonly JournalRecord[] = [],
): readonly LogLine[] => {
	const records = new Map<number, JournalRecord>();
	/** Headers of segments, by the counter of the first record. */
	const starts = new Map<number, {readonly run: number; readonly cleanly: boolean}>();
	/** The run that wrote each record. */
	const runs = new Map<number, number | undefined>();
	let run: number | undefined;
	for (const entry of entries) {
		if (entry.kind === 'record') {
			records.set(entry.record.counter, entry.record);
			runs.set(entry.record.counter, run);
		} else if (entry.kind === 'header') {
			starts.set(entry.header.first, entry.header);
			({run} = entry.header);
		}
	}
	const lines = expired
		.filter(({counter}) => !records.has(counter))
		.flatMap(record => toRecordLines(node, record));
	let previous: number | undefined;
	for (const record of [...records.values()].toSorted((a, b) => a.counter - b.counter)) {
		const {counter, timeMs} = record;
		const start = starts.get(counter);
		if (start?.cleanly === false) lines.push({kind: 'cut-off', node, timeMs: start.run});
		// Counters are contiguous only within a run.
		else if (previous !== undefined && counter > previous + 1 && runs.get(counter) === runs.get(previous))
			lines.push({kind: 'missing', node, timeMs, from: previous + 1, to: counter - 1});
		lines.push(...toRecordLines(node, record));
		previous = counter;
	}
	return lines;
};

/**
 * Filters one node's lines. With a path filter, an unclean shutdown is shown only if that run may have changed the path.
 * @param isPartial Whether earlier lines were not read.
 */
export const filterLines = (
	lines: readonly LogLine[],
	query: LogQuery,
	isPartial = false,
): readonly LogLine[] => {
	const atAnyTime = {...query, sinceMs: undefined};
	let touched = isPartial;
	return lines.filter(line => {
		if (line.kind === 'record') touched ||= matchesQuery(line, atAnyTime);
		if (line.kind === 'cut-off') {
			const isRelevant = touched || query.path === undefined;
			touched = false;
			if (!isRelevant) return false;
		}
		return matchesQuery(line, query);
	});
};

/** Merges the nodes' lines by time. Lines of one node keep their order, even if its clock was set back. */
export const mergeLines = (nodes: ReadonlyArray<readonly LogLine[]>): readonly LogLine[] => {
	const at = nodes.map(() => 0);
	const merged: LogLine[] = [];
	for (;;) {
		let best: number | undefined;
		for (const [i, lines] of nodes.entries()) {
			const line = lines[at[i]!];
			if (line === undefined) continue;
			if (best === undefined || line.timeMs < nodes[best]![at[best]!]!.timeMs) best = i;
		}
		if (best === undefined) return merged;
		merged.push(nodes[best]![at[best]!]!);
		at[best]!++;
	}
};

interface LogNames {
	/** The name of an errno, such as ENOSPC. */
	readonly errnoName: (errno: number) => string;
}

/**
 * Converts a line to its JSON form (docs/reference/HISTORY.md, "Audit trail").
 * @param isDetailed Whether a transaction's record stands for its own path, instead of for the whole transaction.
 */
export const logLineToJson = (
	line: LogLine,
	{errnoName}: LogNames,
	isDetailed = false,
): Readonly<Record<string, unknown>> => {
	const base = {kind: line.kind, node: line.node, time: new Date(line.timeMs).toISOString()};
	if (line.kind === 'missing') return {...base, from: line.from, to: line.to};
	if (line.kind === 'cut-off') return base;
	if (line.kind === 'grant')
		return {...base, operation: line.operation, author: line.author, grant: line.grant};
	if (line.kind === 'read')
		return {
			...base,
			operation: line.verb,
			author: line.author,
			paths: line.paths.map(displayPath),
			pid: line.pid,
		};
	if (line.kind === 'member') {
		const {operation, member, name, fingerprint} = line;
		return {...base, operation, member, name, fingerprint};
	}
	const {record: r} = line;
	return {
		...base,
		counter: r.counter,
		operation: r.operation,
		path: r.path === null ? null : escapePath(r.path),
		...(r.to === null ? {} : {to: escapePath(r.to)}),
		uid: r.uid,
		...(r.login === undefined ? {} : {login: r.login}),
		pid: r.pid,
		// Escaped, because any user can give a process any name.
		command: escapePath(Buffer.from(r.command)),
		result: r.errno === 0 ? 'ok' : errnoName(r.errno),
		...(r.operation === 'write' ? {writes: r.writes, bytes: r.bytes} : {}),
		...(r.validator === undefined ? {} : {validator: escapePath(Buffer.from(r.validator))}),
		...(r.after === null ? {} : {after: r.after}),
		...(r.transaction && {transaction: r.transaction}),
		...(r.transaction &&
			!isDetailed && {
				operation: r.transaction.verb,
				path: escapePath(Buffer.from(r.transaction.top)),
				to: undefined,
				after: undefined,
			}),
	};
};
