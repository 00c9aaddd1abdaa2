/** The journal format: segments, frames and records. Pure. */
import {crc32} from 'node:zlib';
import {Packr} from 'msgpackr';
import {type NodeUuid, parseNodeUuid} from '../../membership/ids.ts';
import {type VersionVector} from './vector.ts';

/** The directory of all journals in the backing filesystem. */
export const JOURNAL_DIRECTORY = '.hekafs/journal';

/** Returns the directory that holds a node's segments. */
export const getJournalDirectory = (node: NodeUuid): string => `${JOURNAL_DIRECTORY}/${node}`;

/** A new segment is started once the current one exceeds this size. */
export const SEGMENT_MAX_BYTES = 256 * 1024;
/** Number of segments retained per node. Every start of hekafsd begins a new one. */
export const SEGMENTS_MAX = 64;
/**
 * How long a request may wait for its record to be written. A write to reachable servers is faster, and the sum with
 * --write-wait stays below the request deadline.
 */
export const RECORD_WAIT_MS = 1500;

const SEGMENT_NAME = /^\d{16}-\d{4}\.journal$/;

const zeroPad = (value: number, count: number): string => String(value).padStart(count, '0');

/**
 * Names a new segment after the counter of its first record, so that names sort like records. The name never sorts
 * before an existing segment, because readers only continue after the last one they know.
 * @param names Existing names in the directory. Records rewritten after a failed append or a crash go to a new segment
 *   with the next suffix.
 */
export const segmentName = (first: number, names: readonly string[]): string => {
	const newest = getSegmentCounter(filterSegments(names).at(-1) ?? '0');
	const prefix = `${zeroPad(Math.max(first, newest), 16)}-`;
	return `${prefix}${zeroPad(names.filter(name => name.startsWith(prefix)).length, 4)}.journal`;
};

/** Returns the counter in a segment's name. It is at least that of the segment's first record. */
export const getSegmentCounter = (name: string): number => Number(name.slice(0, 16));

/** Filters a directory listing down to segment names, oldest first. */
export const filterSegments = (names: readonly string[]): readonly string[] =>
	names.filter(name => SEGMENT_NAME.test(name)).toSorted();

/**
 * Returns the segments to remove before a new one is started.
 * @param names Existing names in the directory.
 */
export const selectExpiredSegments = (names: readonly string[]): readonly string[] =>
	filterSegments(names).slice(0, -(SEGMENTS_MAX - 1));

/** Length and CRC-32 of the payload, each 32 bits, little endian. */
const HEADER_BYTES = 8;
/** Upper bound for a payload; two paths of PATH_MAX and a command name fit many times over. */
export const FRAME_MAX_BYTES = 64 * 1024;

/**
 * Encodes payloads as consecutive frames.
 * @throws RangeError if a payload is empty or longer than `maxBytes`.
 */
export const encodeFrames = (payloads: readonly Uint8Array[], maxBytes = FRAME_MAX_BYTES): Buffer => {
	const frames = Buffer.allocUnsafe(payloads.reduce((sum, {length}) => sum + HEADER_BYTES + length, 0));
	let at = 0;
	for (const payload of payloads) {
		if (payload.length === 0 || payload.length > maxBytes)
			throw new RangeError(`invalid frame length: ${payload.length} bytes`);
		frames.writeUInt32LE(payload.length, at);
		frames.writeUInt32LE(crc32(payload), at + 4);
		frames.set(payload, at + HEADER_BYTES);
		at += HEADER_BYTES + payload.length;
	}
	return frames;
};

/** Encodes one payload; see `encodeFrames`. */
export const encodeFrame = (payload: Uint8Array): Buffer => encodeFrames([payload]);

interface Frames {
	readonly payloads: readonly Buffer[];
	/** Bytes up to the end of the last complete frame. */
	readonly used: number;
	/**
	 * What follows the last frame. `end`: nothing. `short`: possibly a frame that is still being written. `broken`:
	 * bytes that cannot become a frame.
	 */
	readonly rest: 'end' | 'short' | 'broken';
}

/** Parses the complete frames at the start of `bytes`. The payloads are views into it. Never throws. */
export const readFrames = (bytes: Buffer, maxBytes = FRAME_MAX_BYTES): Frames => {
	const payloads: Buffer[] = [];
	let used = 0;
	for (;;) {
		const remaining = bytes.length - used;
		if (remaining === 0) return {payloads, used, rest: 'end'};
		if (remaining < HEADER_BYTES) return {payloads, used, rest: 'short'};
		const length = bytes.readUInt32LE(used);
		if (length === 0 || length > maxBytes) return {payloads, used, rest: 'broken'};
		if (remaining < HEADER_BYTES + length) return {payloads, used, rest: 'short'};
		const payload = bytes.subarray(used + HEADER_BYTES, used + HEADER_BYTES + length);
		if (crc32(payload) !== bytes.readUInt32LE(used + 4)) return {payloads, used, rest: 'broken'};
		payloads.push(payload);
		used += HEADER_BYTES + length;
	}
};

/** Kinds of changes. */
export const JOURNAL_OPERATIONS = [
	'create',
	'mkdir',
	'mknod',
	'symlink',
	'link',
	'unlink',
	'rmdir',
	'rename',
	'exchange',
	'write',
	'truncate',
	'chmod',
	'chown',
	'utimes',
	'setxattr',
	'removexattr',
	// Changes no file: `hfs_config purge` has erased the past contents of the path.
	'purge',
] as const;
export type Operation = (typeof JOURNAL_OPERATIONS)[number];
/** Operations that remove the path. */
export const REMOVAL_OPERATIONS: ReadonlySet<Operation> = new Set(['unlink', 'rmdir']);

/** A file's attributes shortly after a change. They are used to match a replica to the record that produced it. */
export interface FileState {
	/** 16 hexadecimal digits; GlusterFS derives it from the gfid. */
	readonly ino: string;
	readonly size: number;
	readonly mtimeSec: number;
	readonly mtimeNsec: number;
	/** Type and permission bits. */
	readonly mode: number;
	readonly uid: number;
	readonly gid: number;
}

/**
 * The inode numbers that a change concerns, as in `FileState`. They stay right when another node has renamed an open
 * file or a working directory, which makes the recorded paths outdated. Null stands for none.
 */
type ChangedInodes = readonly [
	/** The file whose content, attributes or link count changed. */
	file: string | null,
	/** The directories of `path` and `to`, if a name was added or removed. */
	directory: string | null,
	toDirectory: string | null,
];

/** Describes a transaction in each of its records. */
export interface TransactionNote {
	/** 12 hexadecimal digits. */
	readonly id: string;
	/** The subcommand of hfs_config. */
	readonly verb: string;
	/** Contains all changes. Relative to the root. */
	readonly top: string;
	/** `user@host`. Another node than this may have completed and recorded the transaction. */
	readonly author: string;
	readonly message: string;
	/** The number of paths that it changes. */
	readonly changes: number;
	/** A wall time after all earlier changes to its paths and before the commit, in ms since the epoch. */
	readonly beforeMs: number;
	/** The patterns of `apply --exclude`; see `compileExclusions`. They can be long, so only the first record has them. */
	readonly exclude?: readonly string[] | undefined;
}

/** A user request that changed the filesystem, or attempted to. */
export interface JournalRecord {
	readonly counter: number;
	/** When the request finished, in ms since the epoch by the node's clock. */
	readonly timeMs: number;
	readonly operation: Operation;
	/** Relative to the root, without a leading slash; null if the file had no name. */
	readonly path: Uint8Array | null;
	/** The new name of `rename`, `exchange` and `link`. */
	readonly to: Uint8Array | null;
	readonly uid: number;
	/** If `uid` is 0: the user who has logged in and become root, if any. */
	readonly login?: number | undefined;
	/** 0 if the process was in another pid namespace. */
	readonly pid: number;
	/** The process name, at most 15 bytes; empty if the process had exited. */
	readonly command: string;
	/** 0, or the positive errno returned to the caller. */
	readonly errno: number;
	/** For `write`: the number of requests coalesced into this record, and their total size. */
	readonly writes: number;
	readonly bytes: number;
	/**
	 * The file after the change, or just before it if it was renamed or its last link was removed. Null if it was not looked up, was already
	 * gone, or has other links.
	 */
	readonly after: FileState | null;
	/** Present only if a validator rejected the content of a `write`: the validator's file name. `errno` is not 0. */
	readonly validator?: string;
	/** Absent in records of version 0.2. */
	readonly inodes?: ChangedInodes;
	/** The inode number of the file that a `rename` has replaced, if any. Requires `inodes`. */
	readonly replaced?: string;
	/** Requires `inodes`. */
	readonly transaction?: TransactionNote;
	/** Further entries that the transaction has created in a new directory; see `expandRecord`. Requires `transaction`. */
	readonly contents?: Uint8Array;
}

/** The first frame of a segment. */
interface SegmentHeader {
	readonly node: NodeUuid;
	/** When this run of hekafsd started, in ms since the epoch. */
	readonly run: number;
	/** The counter of the segment's first record. */
	readonly first: number;
	/** False in the first segment after an unclean shutdown, whose last records may be missing. */
	readonly cleanly: boolean;
}

export type SegmentItem =
	| {readonly kind: 'header'; readonly header: SegmentHeader}
	/**
	 * For the following records: the changes of other nodes that this node had seen when it wrote them, and the median
	 * clock of the config servers minus its own.
	 */
	| {readonly kind: 'seen'; readonly seen: VersionVector; readonly clockOffsetMs?: number}
	| {readonly kind: 'record'; readonly record: JournalRecord}
	/** Written by a newer version, or not by HekaFS. */
	| {readonly kind: 'unknown'};

const JOURNAL_FORMAT = 1;
const HEADER = 1;
const SEEN = 2;
const RECORD = 3;
/** Position of `validator` in a record. */
const VALIDATOR_INDEX = 13;
const INODES_INDEX = 14;

// No shared msgpack structures, so that each record can be decoded on its own.
const packr = new Packr({useRecords: false, moreTypes: false});

/** Encodes the payload of a segment header. */
export const encodeHeader = ({node, run, first, cleanly}: SegmentHeader): Buffer =>
	packr.pack([HEADER, JOURNAL_FORMAT, node, run, first, cleanly]);

/** Encodes the payload of a `seen` entry. */
export const encodeSeen = (seen: VersionVector, clockOffsetMs?: number): Buffer =>
	packr.pack([
		SEEN,
		Object.fromEntries([...seen].toSorted(([a], [b]) => (a < b ? -1 : 1))),
		clockOffsetMs ?? null,
	]);

/** Encodes the payload of a record. */
export const encodeRecord = (r: JournalRecord): Buffer => {
	const {after} = r;
	const optional = [r.validator, r.inodes, r.replaced, r.transaction, r.login, r.contents];
	return packr.pack([
		RECORD,
		r.counter,
		r.timeMs,
		r.operation,
		r.path,
		r.to,
		r.uid,
		r.pid,
		r.command,
		r.errno,
		r.writes,
		r.bytes,
		after && [after.ino, after.size, after.mtimeSec, after.mtimeNsec, after.mode, after.uid, after.gid],
		...optional.slice(0, optional.findLastIndex(each => each !== undefined) + 1).map(each => each ?? null),
	]);
};

const isCount = (value: unknown): value is number =>
	typeof value === 'number' && Number.isSafeInteger(value) && value >= 0;
const areCounts = (...values: unknown[]): boolean => values.every(isCount);
const isPath = (value: unknown): value is Uint8Array | null => value === null || value instanceof Uint8Array;
const isOperation = (value: unknown): value is Operation => JOURNAL_OPERATIONS.some(known => known === value);

const isIno = (value: unknown): value is string => typeof value === 'string' && /^[0-9a-f]{16}$/.test(value);
const isChangedInodes = (value: unknown): boolean =>
	Array.isArray(value) && value.length === 3 && value.every(each => each === null || isIno(each));

const isTransactionNote = (value: unknown): boolean => {
	if (typeof value !== 'object' || value === null) return false;
	const {id, verb, top, author, message, changes, beforeMs} = value as Record<string, unknown>;
	return (
		[id, verb, top, author, message].every(text => typeof text === 'string') && areCounts(changes, beforeMs)
	);
};

const readState = (value: unknown): FileState | null | undefined => {
	if (value === null) return null;
	if (!Array.isArray(value)) return undefined;
	const [ino, size, mtimeSec, mtimeNsec, mode, uid, gid] = value as unknown[];
	if (!isIno(ino)) return undefined;
	if (!Number.isSafeInteger(mtimeSec) || !areCounts(size, mtimeNsec, mode, uid, gid)) return undefined;
	return {ino, size, mtimeSec, mtimeNsec, mode, uid, gid} as FileState;
};

const readHeader = ([, format, uuid, run, first, cleanly]: readonly unknown[]): SegmentItem => {
	const node = typeof uuid === 'string' ? parseNodeUuid(uuid) : undefined;
	if (format !== JOURNAL_FORMAT || node === undefined || !isCount(run) || !isCount(first))
		return {kind: 'unknown'};
	return {kind: 'header', header: {node, run, first, cleanly: cleanly === true}};
};

const readSeen = ([, value, clockOffsetMs]: readonly unknown[]): SegmentItem => {
	if (typeof value !== 'object' || value === null) return {kind: 'unknown'};
	const seen = new Map<NodeUuid, number>();
	for (const [uuid, counter] of Object.entries(value)) {
		const node = parseNodeUuid(uuid);
		if (node === undefined || !isCount(counter)) return {kind: 'unknown'};
		seen.set(node, counter);
	}
	return {kind: 'seen', seen, ...(typeof clockOffsetMs === 'number' && {clockOffsetMs})};
};

const readRecord = (values: readonly unknown[]): SegmentItem => {
	const [, counter, timeMs, operation, path, to, uid, pid, command, errno, writes, bytes, state] = values;
	const after = readState(state ?? null);
	if (!areCounts(counter, timeMs, uid, pid, errno, writes, bytes) || after === undefined)
		return {kind: 'unknown'};
	if (!isOperation(operation) || !isPath(path) || !isPath(to) || typeof command !== 'string')
		return {kind: 'unknown'};
	// Avoid object spread: it costs more than the rest of this function, and busy nodes decode thousands of records per
	// second.
	const record = {counter, timeMs, operation, path, to, uid, pid, command, errno, writes, bytes, after};
	if (typeof values[VALIDATOR_INDEX] === 'string')
		Object.assign(record, {validator: values[VALIDATOR_INDEX]});
	if (isChangedInodes(values[INODES_INDEX])) Object.assign(record, {inodes: values[INODES_INDEX]});
	if (isIno(values[INODES_INDEX + 1])) Object.assign(record, {replaced: values[INODES_INDEX + 1]});
	if (isTransactionNote(values[INODES_INDEX + 2]))
		Object.assign(record, {transaction: values[INODES_INDEX + 2]});
	if (isCount(values[INODES_INDEX + 3])) Object.assign(record, {login: values[INODES_INDEX + 3]});
	if ('transaction' in record && values[INODES_INDEX + 4] instanceof Uint8Array)
		Object.assign(record, {contents: values[INODES_INDEX + 4]});
	return {kind: 'record', record: record as JournalRecord};
};

/**
 * Decodes a frame's payload. Never throws: malformed input is `unknown`, and trailing fields from newer versions are
 * ignored.
 */
export const decodeEntry = (payload: Buffer): SegmentItem => {
	let values: unknown;
	try {
		values = packr.unpack(payload);
	} catch {
		return {kind: 'unknown'};
	}
	if (!Array.isArray(values)) return {kind: 'unknown'};
	switch (values[0]) {
		case HEADER:
			return readHeader(values);
		case SEEN:
			return readSeen(values);
		case RECORD:
			return readRecord(values);
		default:
			return {kind: 'unknown'};
	}
};
