/**
 * Archives old versions of the files changed on this node. Shortly after a change the content is stored, deduplicated
 * by hash, and an index records when the file had it. Readers search the indexes of all nodes.
 */
import {createHash} from 'node:crypto';
import {Packr} from 'msgpackr';
import {type NodeUuid, parseNodeUuid} from '../membership/ids.ts';
import {nameOf} from './rename-tracking.ts';
import {encodeFrame, type FileState, type JournalRecord, readFrames, REMOVING} from './format.ts';
import {requireMissing} from '../backing/backing.ts';
import {type KeptFile} from '../backing/directory.ts';
import {isNotNow, type JournalFiles} from './ports.ts';

/** Number of versions that each node retains per file, plus up to VERSIONS_SLACK. */
export const VERSIONS_PER_FILE = 20;
/** Total size of the contents that a node retains. */
export const HISTORY_MAX_BYTES = 64 * 1024 * 1024;
/** How far both limits may be exceeded, so that not every new version rewrites the index. */
export const VERSIONS_SLACK = 10;
export const HISTORY_SLACK_BYTES = 4 * 1024 * 1024;
/**
 * Size limit of a node's index, about 13,000 versions. Every history query reads the indexes of all nodes, and version
 * 0.2.0 cannot read one larger than 2 MiB.
 */
const INDEX_MAX_BYTES = 1.75 * 1024 * 1024;
/** Maximum size of an index entry, excluding its path. */
const VERSION_BYTES = 115;

/** Files per `states` call, so that each call meets its deadline. */
const STATES_AT_ONCE = 500;

/** A version of a file that can be restored. */
export interface KeptVersion {
	readonly path: Buffer;
	/** SHA-256 of the content, 64 hexadecimal digits. */
	readonly hash: string;
	readonly size: number;
	/** Permission bits. */
	readonly mode: number;
	readonly uid: number;
	readonly gid: number;
	/** Counter of the journal record that triggered the archiving. */
	readonly counter: number;
	/** When the file had this content, owner and mode, in ms since the epoch. */
	readonly timeMs: number;
}

const keyOf = ({path}: Pick<KeptVersion, 'path'>): string => path.toString('latin1');

/** Whether two versions differ only in time. */
const isSame = (a: KeptVersion, b: KeptVersion): boolean =>
	a.hash === b.hash && a.mode === b.mode && a.uid === b.uid && a.gid === b.gid;

/** The versions that one node retains. Adding one takes constant time, since busy nodes add several per second. */
export class KeptVersions {
	readonly #all: KeptVersion[] = [];
	readonly #files = new Map<string, {last: KeptVersion; count: number}>();
	readonly #contents = new Set<string>();
	#bytes = 0;
	#isTooMuch = false;

	constructor(versions: Iterable<KeptVersion>) {
		for (const version of versions) this.add(version);
	}

	/** All versions, oldest first. */
	get all(): readonly KeptVersion[] {
		return this.#all;
	}

	/** Whether a limit is exceeded, so that the index should be pruned with `selectRetained`. */
	get isTooMuch(): boolean {
		return this.#isTooMuch;
	}

	/** Returns the newest version of a file. */
	lastOf(path: Buffer): KeptVersion | undefined {
		return this.#files.get(keyOf({path}))?.last;
	}

	/** Appends a version, which must be the newest of its file. */
	add(version: KeptVersion): void {
		this.#all.push(version);
		const key = keyOf(version);
		const before = this.#files.get(key);
		const isOneMore = before === undefined || !isSame(before.last, version);
		const count = (before?.count ?? 0) + (isOneMore ? 1 : 0);
		this.#files.set(key, {last: version, count});
		if (!this.#contents.has(version.hash)) this.#bytes += version.size;
		this.#contents.add(version.hash);
		this.#isTooMuch ||=
			count > VERSIONS_PER_FILE + VERSIONS_SLACK || this.#bytes > HISTORY_MAX_BYTES + HISTORY_SLACK_BYTES;
	}
}

/**
 * Selects the newest versions that fit the limits per file, for all contents and for the index. Of consecutive
 * versions that differ only in time, the last is retained.
 * @param versions Oldest first, as is the result.
 */
export const keptOf = (versions: readonly KeptVersion[]): readonly KeptVersion[] => {
	const perFile = new Map<string, {readonly next: KeptVersion; readonly count: number}>();
	const contents = new Set<string>();
	let total = 0;
	let indexBytes = 0;
	const kept: KeptVersion[] = [];
	for (const version of versions.toReversed()) {
		const key = keyOf(version);
		const newer = perFile.get(key);
		if (newer !== undefined && isSame(newer.next, version)) continue;
		const count = (newer?.count ?? 0) + 1;
		const added = contents.has(version.hash) ? 0 : version.size;
		if (count > VERSIONS_PER_FILE || total + added > HISTORY_MAX_BYTES) continue;
		indexBytes += VERSION_BYTES + version.path.length;
		if (indexBytes > INDEX_MAX_BYTES) break;
		perFile.set(key, {next: version, count});
		contents.add(version.hash);
		total += added;
		kept.push(version);
	}
	return kept.toReversed();
};

export const HISTORY_DIRECTORY = '.hekafs/history';
const directoryOf = (node: NodeUuid): string => `${HISTORY_DIRECTORY}/${node}`;
const objectsOf = (node: NodeUuid): string => `${directoryOf(node)}/objects`;
const indexOf = (node: NodeUuid): string => `${directoryOf(node)}/index`;

/** Larger files have no history. */
const HISTORY_FILE_MAX_BYTES = 512 * 1024;
/** The index is rewritten only when it exceeds its limit by this much, since a rewrite is expensive. */
const INDEX_SLACK_BYTES = 64 * 1024;
/** Version 0.2.0 may have left an index far above the limit. */
const INDEX_READ_BYTES = 64 * 1024 * 1024;
/** Maximum number of files queued for archiving. If a queued file changes again, only its last content is archived. */
const WAITING_MAX = 4096;
/** Files per `keep` call. */
const FILES_AT_ONCE = 64;
/** Time budget of one `keep` call, so that it meets its deadline. */
const LONGEST_CALL_MS = 1000;
const DIRECTORY_MODE = 0o700;
const FILE_MODE = 0o600;
const S_IFMT = 0o170000;
const S_IFREG = 0o100000;
const S_IFDIR = 0o040000;

/** A file is archived once it has been unchanged this long, because editors and scripts write in several steps. */
export const REST_MS = 2000;
/**
 * A constantly changing file is archived this often. Each version costs several changes on all bricks and one more
 * file to heal.
 */
export const LONGEST_WAIT_MS = 60_000;

/** A file queued for archiving, or a renamed directory whose files are all to be archived. */
interface PendingVersion {
	readonly isDirectory: boolean;
	/** The record of its last change. */
	readonly record: JournalRecord;
	/** Time of the first change that is not archived yet. */
	readonly sinceMs: number;
	/** Backoff for a directory that could not be listed, since each attempt can use up a whole tick. */
	readonly notBeforeMs?: number;
}

const isRipe = ({record, sinceMs, notBeforeMs = 0}: PendingVersion, nowMs: number): boolean =>
	nowMs >= notBeforeMs && (nowMs - record.timeMs >= REST_MS || nowMs - sinceMs >= LONGEST_WAIT_MS);

const packr = new Packr({useRecords: false});
const VERSION = 1;

const encodeVersion = (v: KeptVersion): Buffer =>
	encodeFrame(packr.pack([VERSION, v.counter, v.timeMs, v.path, v.hash, v.size, v.mode, v.uid, v.gid]));

const isCount = (value: unknown): value is number =>
	typeof value === 'number' && Number.isSafeInteger(value) && value >= 0;

/** Returns undefined for a malformed payload. Never throws. */
const decodeVersion = (payload: Buffer): KeptVersion | undefined => {
	let values: unknown;
	try {
		values = packr.unpack(payload);
	} catch {
		return undefined;
	}
	if (!Array.isArray(values) || values[0] !== VERSION) return undefined;
	const [, counter, timeMs, path, hash, size, mode, uid, gid] = values as unknown[];
	if (![counter, timeMs, size, mode, uid, gid].every(isCount) || !(path instanceof Uint8Array))
		return undefined;
	if (typeof hash !== 'string' || !/^[0-9a-f]{64}$/.test(hash)) return undefined;
	return {counter, timeMs, path: Buffer.from(path), hash, size, mode, uid, gid} as KeptVersion;
};

/** Decodes the versions in an index, oldest first. */
const decodeIndex = (bytes: Buffer): KeptVersion[] =>
	readFrames(bytes).payloads.flatMap(payload => decodeVersion(payload) ?? []);

interface TurnLimits {
	/** The current Date.now(). Files that changed just before it are skipped. */
	readonly nowMs: number;
	readonly limitMs: number;
}

/** The results of one flush. */
interface Batch {
	readonly added: KeptVersion[];
	/** Entries to dequeue once the index is written. */
	readonly done: Array<readonly [string, PendingVersion]>;
}

/**
 * Builds the file's current version, or returns undefined if that is already the last one archived. Identical content
 * counts as a new version if the file has changed since, because another node may have archived a different one in
 * between.
 * @param remoteChangeMs When another node last changed the file, by that node's clock.
 */
const newVersion = (
	versions: KeptVersions,
	path: Buffer,
	{hash, size, mode, uid, gid, changedMs}: KeptFile,
	{counter, timeMs}: JournalRecord,
	elsewhereMs: number,
): KeptVersion | undefined => {
	// The content may be newer than the record and stem from another node. It is also newer than every known remote
	// change, even if that node's clock is ahead.
	const atMs = Math.max(timeMs, changedMs, elsewhereMs + 1);
	const version = {path, hash, size, mode: mode & 0o7777, uid, gid, counter, timeMs: atMs};
	const last = versions.lastOf(path);
	return last !== undefined && isSame(last, version) && atMs <= last.timeMs ? undefined : version;
};

/** Queues the files changed on this node and archives their contents. */
export class HistoryKeeper {
	readonly #node: NodeUuid;
	readonly #files: () => JournalFiles | undefined;
	readonly #waiting = new Map<string, PendingVersion>();
	/** When other nodes last changed each file, by their clocks; least recently changed first. */
	readonly #elsewhereMs = new Map<string, number>();
	/** The versions in the index; undefined until it is loaded. */
	#versions: KeptVersions | undefined;
	#indexBytes = 0;
	#turning: Promise<void> = Promise.resolve();

	/** @param files Returns undefined while writes are not allowed. */
	constructor(node: NodeUuid, files: () => JournalFiles | undefined) {
		this.#node = node;
		this.#files = files;
	}

	/** Queues the files that this node's records have changed. */
	changed(records: readonly JournalRecord[]): void {
		for (const record of records) {
			const path = record.to ?? record.path;
			const {after} = record;
			if (path === null || after === null || REMOVING.has(record.operation)) continue;
			if (this.#waiting.size >= WAITING_MAX) continue;
			// The files in a renamed directory have no records under their new paths.
			const isDirectory = (after.mode & S_IFMT) === S_IFDIR;
			if (isDirectory ? record.to === null : (after.mode & S_IFMT) !== S_IFREG) continue;
			if (!isDirectory && after.size > HISTORY_FILE_MAX_BYTES) continue;
			const key = nameOf(path);
			this.#waiting.set(key, {
				isDirectory,
				record,
				sinceMs: this.#waiting.get(key)?.sinceMs ?? record.timeMs,
			});
		}
	}

	/** Records when other nodes changed files, so that versions are ordered correctly despite clock skew. */
	changedElsewhere(records: readonly JournalRecord[]): void {
		for (const {path, to, timeMs, validator} of records) {
			const changed = to ?? path;
			if (changed === null || validator !== undefined) continue;
			const key = nameOf(changed);
			const atMs = Math.max(timeMs, this.#elsewhereMs.get(key) ?? 0);
			this.#elsewhereMs.delete(key);
			this.#elsewhereMs.set(key, atMs);
			if (this.#elsewhereMs.size > WAITING_MAX)
				this.#elsewhereMs.delete(this.#elsewhereMs.keys().next().value!);
		}
	}

	/**
	 * Archives the queued files. Rejects if the filesystem is unavailable; the next flush retries the remainder.
	 * @param limits If given, archives only files that are due, and stops after `limitMs`.
	 */
	async turn(only?: TurnLimits): Promise<void> {
		const turn = this.#turning.then(async () => this.#turn(only));
		this.#turning = turn.catch(() => undefined);
		return turn;
	}

	async #turn(only: TurnLimits | undefined): Promise<void> {
		const batch: Batch = {added: [], done: []};
		try {
			await this.#keep(batch, only);
		} finally {
			await this.#write(batch);
		}
	}

	async #keep(batch: Batch, only: TurnLimits | undefined): Promise<void> {
		const endMs = performance.now() + (only?.limitMs ?? Number.POSITIVE_INFINITY);
		const queue: Array<readonly [string, PendingVersion]> = [...this.#waiting].filter(
			([, waiting]) => only === undefined || isRipe(waiting, only.nowMs),
		);
		const rest: typeof queue = [];
		for (const each of queue) {
			const files = this.#files();
			if (performance.now() >= endMs || files === undefined) return;
			const [key, waiting] = each;
			if (!waiting.isDirectory) {
				rest.push(each);
				continue;
			}
			try {
				queue.push(...(await this.#unfold(files, Buffer.from(key, 'latin1'), waiting)));
			} catch (error) {
				if (isNotNow(error)) throw error;
				// The directory contains a file in split brain. Retry it later without blocking the other entries.
				if (this.#waiting.get(key) === waiting)
					this.#waiting.set(key, {...waiting, notBeforeMs: (only?.nowMs ?? Date.now()) + LONGEST_WAIT_MS});
				continue;
			}
			batch.done.push(each);
		}
		while (rest.length > 0) {
			const files = this.#files();
			const leftMs = Math.min(endMs - performance.now(), LONGEST_CALL_MS);
			if (leftMs <= 0 || files === undefined) return;
			await this.#keepSome(files, batch, rest, leftMs);
		}
	}

	/** Archives one batch from the front of `remaining` and removes it from that array. */
	async #keepSome(
		files: JournalFiles,
		{added, done}: Batch,
		rest: Array<readonly [string, PendingVersion]>,
		limitMs: number,
	): Promise<void> {
		const versions = await this.#open(files);
		const paths = rest.slice(0, FILES_AT_ONCE).map(([key]) => Buffer.from(key, 'latin1'));
		// Sample these before reading the content: a change learned of during the read may be newer than the content.
		const elsewhereMs = rest.slice(0, FILES_AT_ONCE).map(([key]) => this.#elsewhereMs.get(key) ?? -1);
		const states = await files.keep(paths, objectsOf(this.#node), HISTORY_FILE_MAX_BYTES, limitMs);
		const kept = rest.splice(0, states.length);
		done.push(...kept);
		for (const [i, [, {record}]] of kept.entries()) {
			const state = states[i] ?? null;
			const version =
				state === null ? undefined : newVersion(versions, paths[i]!, state, record, elsewhereMs[i]!);
			if (version === undefined) continue;
			versions.add(version);
			added.push(version);
		}
	}

	/**
	 * Adds the whole batch to the index with one append, which costs as much as a file. On failure, all entries stay
	 * queued.
	 */
	async #write({added, done}: Batch): Promise<void> {
		const versions = this.#versions;
		if (versions !== undefined && added.length > 0) {
			const files = this.#files();
			// If the write fails, the index is loaded again.
			this.#versions = undefined;
			if (files === undefined) return;
			if (versions.isTooMuch || this.#indexBytes > INDEX_MAX_BYTES + INDEX_SLACK_BYTES)
				await this.#rewrite(files, versions.all, keptOf(versions.all));
			else {
				const bytes = Buffer.concat(added.map(encodeVersion));
				this.#indexBytes = await files.append(indexOf(this.#node), bytes, FILE_MODE);
				this.#versions = versions;
			}
		}
		// A file that has changed again stays queued with its newer record.
		for (const [key, waiting] of done) if (this.#waiting.get(key) === waiting) this.#waiting.delete(key);
	}

	/** Queues the entries of a renamed directory and returns them. */
	async #unfold(
		files: JournalFiles,
		path: Buffer,
		{record, sinceMs}: PendingVersion,
	): Promise<ReadonlyArray<readonly [string, PendingVersion]>> {
		const added: Array<readonly [string, PendingVersion]> = [];
		for (const {name, isDirectory} of (await files.entries(path)) ?? []) {
			const key = `${path.toString('latin1')}/${Buffer.from(name).toString('latin1')}`;
			// A file changed since the rename has its own record.
			if (this.#waiting.has(key) || this.#waiting.size >= WAITING_MAX) continue;
			const waiting = {isDirectory, record, sinceMs};
			this.#waiting.set(key, waiting);
			added.push([key, waiting]);
		}
		return added;
	}

	async #open(files: JournalFiles): Promise<KeptVersions> {
		if (this.#versions !== undefined) return this.#versions;
		for (const path of ['.hekafs', HISTORY_DIRECTORY, directoryOf(this.#node), objectsOf(this.#node)])
			await files.mkdir(path, DIRECTORY_MODE);
		const found = await files.read(indexOf(this.#node), INDEX_READ_BYTES);
		if (found === null) await requireMissing(files, indexOf(this.#node));
		const bytes = found ?? Buffer.alloc(0);
		const versions = (this.#versions = new KeptVersions(decodeIndex(bytes)));
		// Readers would miss versions after a torn tail, so force a rewrite.
		this.#indexBytes = readFrames(bytes).rest === 'end' ? bytes.length : Number.MAX_SAFE_INTEGER;
		const named = new Set(versions.all.map(({hash}) => hash));
		// Remove contents that were stored just before a shutdown and never indexed.
		for (const name of (await files.listAgain(objectsOf(this.#node))) ?? [])
			if (!named.has(name)) await files.remove(`${objectsOf(this.#node)}/${name}`);
		return versions;
	}

	/** Prunes the history. The index is written first, so that it never refers to removed contents. */
	async #rewrite(
		files: JournalFiles,
		all: readonly KeptVersion[],
		kept: readonly KeptVersion[],
	): Promise<void> {
		const gone = new Set(all.map(version => version.hash));
		for (const {hash} of kept) gone.delete(hash);
		const bytes = Buffer.concat(kept.map(encodeVersion));
		await files.writeAtomic(indexOf(this.#node), bytes, FILE_MODE);
		this.#versions = new KeptVersions(kept);
		this.#indexBytes = bytes.length;
		for (const hash of gone) await files.remove(`${objectsOf(this.#node)}/${hash}`);
	}
}

/** Returns the matching versions from the indexes of all nodes, oldest first. */
const versionsWhere = async (
	files: JournalFiles,
	isWanted: (path: Buffer) => boolean,
): Promise<readonly KeptVersion[]> => {
	const found: KeptVersion[] = [];
	for (const name of (await files.listAgain(HISTORY_DIRECTORY)) ?? []) {
		const node = parseNodeUuid(name);
		if (node === undefined) continue;
		const bytes = await files.read(indexOf(node), INDEX_READ_BYTES);
		if (bytes !== null) found.push(...decodeIndex(bytes).filter(({path}) => isWanted(path)));
	}
	return found.toSorted((a, b) => a.timeMs - b.timeMs);
};

/**
 * Lists the versions of a file, oldest first. Of consecutive versions with equal content only the last is returned:
 * every node that changed the file may have archived one, and a change of owner or mode adds another.
 */
export const historyOf = async (files: JournalFiles, path: Uint8Array): Promise<readonly KeptVersion[]> => {
	const found = await versionsWhere(files, each => each.equals(path));
	return found.filter(({hash}, i) => found[i + 1]?.hash !== hash);
};

/** Lists the newest version of each file below a directory, sorted by path. The directory need not exist any more. */
export const historyBelow = async (
	files: JournalFiles,
	path: Uint8Array,
): Promise<ReadonlyArray<KeptVersion & {readonly isRemoved: boolean}>> => {
	const start = path.length === 0 ? Buffer.alloc(0) : Buffer.concat([path, Buffer.from('/')]);
	const found = await versionsWhere(files, each => each.subarray(0, start.length).equals(start));
	const newest = new Map(found.map(version => [version.path.toString('latin1'), version]));
	const versions = [...newest.values()].toSorted((a, b) => Buffer.compare(a.path, b.path));
	const states: Array<FileState | null> = [];
	for (let i = 0; i < versions.length; i += STATES_AT_ONCE)
		states.push(
			...(await files.states(versions.slice(i, i + STATES_AT_ONCE).map(each => nameOf(each.path)))),
		);
	return versions.map((version, i) => ({...version, isRemoved: states[i] == null}));
};

/** Reads archived content by its SHA-256 from any node's history. Returns null if no node retains it. */
export const contentOf = async (files: JournalFiles, hash: string): Promise<Buffer | null> => {
	for (const name of (await files.listAgain(HISTORY_DIRECTORY)) ?? []) {
		const node = parseNodeUuid(name);
		const content =
			node === undefined ? null : await files.read(`${objectsOf(node)}/${hash}`, HISTORY_FILE_MAX_BYTES);
		// An interrupted write leaves content that does not match its hash.
		if (content !== null && createHash('sha256').update(content).digest('hex') === hash) return content;
	}
	return null;
};
