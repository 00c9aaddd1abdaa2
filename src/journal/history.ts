/**
 * Archives old versions of the files changed on this node. Shortly after a change the content is stored, deduplicated
 * by hash, and an index records when the file had it. Readers search the indexes of all nodes.
 */
import {createHash} from 'node:crypto';
import {Packr} from 'msgpackr';
import pLimit from 'p-limit';
import {type NodeUuid, parseNodeUuid} from '../membership/ids.ts';
import {assumeBytePath, type BytePath, pathToBytes, toBytePath} from '../util/byte-path.ts';
import {encodeFrame, type FileState, type JournalRecord, readFrames, REMOVAL_OPERATIONS} from './format.ts';
import {confirmMissing} from '../backing/backing.ts';
import {type ArchivedFile} from '../backing/directory.ts';
import {isRetryable, type JournalFiles} from './ports.ts';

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
export interface ArchivedVersion {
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

const toVersionKey = ({path}: Pick<ArchivedVersion, 'path'>): BytePath => toBytePath(path);

/** Whether two versions differ only in time. */
const differsOnlyInTime = (a: ArchivedVersion, b: ArchivedVersion): boolean =>
	a.hash === b.hash && a.mode === b.mode && a.uid === b.uid && a.gid === b.gid;

/** The versions that one node retains. Adding one takes constant time, since busy nodes add several per second. */
export class VersionIndex {
	readonly #all: ArchivedVersion[] = [];
	readonly #files = new Map<BytePath, {last: ArchivedVersion; count: number}>();
	readonly #contents = new Set<string>();
	#bytes = 0;
	#exceedsLimits = false;

	constructor(versions: Iterable<ArchivedVersion>) {
		for (const version of versions) this.add(version);
	}

	/** All versions, oldest first. */
	get all(): readonly ArchivedVersion[] {
		return this.#all;
	}

	/** Whether a limit is exceeded, so that the index should be pruned with `selectRetained`. */
	get exceedsLimits(): boolean {
		return this.#exceedsLimits;
	}

	/** Returns the newest version of a file. */
	getLatest(path: Buffer): ArchivedVersion | undefined {
		return this.#files.get(toVersionKey({path}))?.last;
	}

	/** Appends a version, which must be the newest of its file. */
	add(version: ArchivedVersion): void {
		this.#all.push(version);
		const key = toVersionKey(version);
		const before = this.#files.get(key);
		const isDistinct = before === undefined || !differsOnlyInTime(before.last, version);
		const count = (before?.count ?? 0) + (isDistinct ? 1 : 0);
		this.#files.set(key, {last: version, count});
		if (!this.#contents.has(version.hash)) this.#bytes += version.size;
		this.#contents.add(version.hash);
		this.#exceedsLimits ||=
			count > VERSIONS_PER_FILE + VERSIONS_SLACK || this.#bytes > HISTORY_MAX_BYTES + HISTORY_SLACK_BYTES;
	}
}

/**
 * Selects the newest versions that fit the limits per file, for all contents and for the index. Of consecutive
 * versions that differ only in time, the last is retained.
 * @param versions Oldest first, as is the result.
 */
export const selectRetained = (versions: readonly ArchivedVersion[]): readonly ArchivedVersion[] => {
	const perFile = new Map<BytePath, {readonly next: ArchivedVersion; readonly count: number}>();
	const contents = new Set<string>();
	let total = 0;
	let indexBytes = 0;
	const retained: ArchivedVersion[] = [];
	for (const version of versions.toReversed()) {
		const key = toVersionKey(version);
		const newer = perFile.get(key);
		if (newer !== undefined && differsOnlyInTime(newer.next, version)) continue;
		const count = (newer?.count ?? 0) + 1;
		const added = contents.has(version.hash) ? 0 : version.size;
		if (count > VERSIONS_PER_FILE || total + added > HISTORY_MAX_BYTES) continue;
		indexBytes += VERSION_BYTES + version.path.length;
		if (indexBytes > INDEX_MAX_BYTES) break;
		perFile.set(key, {next: version, count});
		contents.add(version.hash);
		total += added;
		retained.push(version);
	}
	return retained.toReversed();
};

export const HISTORY_DIRECTORY = '.hekafs/history';
const getHistoryDirectory = (node: NodeUuid): string => `${HISTORY_DIRECTORY}/${node}`;
const getObjectDirectory = (node: NodeUuid): string => `${getHistoryDirectory(node)}/objects`;
const getIndexPath = (node: NodeUuid): string => `${getHistoryDirectory(node)}/index`;

/** Larger files have no history. */
const HISTORY_FILE_MAX_BYTES = 512 * 1024;
/** The index is rewritten only when it exceeds its limit by this much, since a rewrite is expensive. */
const INDEX_SLACK_BYTES = 64 * 1024;
/** Version 0.2.0 may have left an index far above the limit. */
const INDEX_READ_BYTES = 64 * 1024 * 1024;
/** Maximum number of files queued for archiving. If a queued file changes again, only its last content is archived. */
const PENDING_MAX = 4096;
/** Files per `#archive` call. */
const FILES_AT_ONCE = 64;
/** Time budget of one `#archive` call, so that it meets its deadline. */
const CALL_BUDGET_MS = 1000;
const DIRECTORY_MODE = 0o700;
const FILE_MODE = 0o600;
const S_IFMT = 0o170000;
const S_IFREG = 0o100000;
const S_IFDIR = 0o040000;

/** A file is archived once it has been unchanged this long, because editors and scripts write in several steps. */
export const DEBOUNCE_MS = 2000;
/**
 * A constantly changing file is archived this often. Each version costs several changes on all bricks and one more
 * file to heal.
 */
export const MAX_DELAY_MS = 60_000;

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

const isDue = ({record, sinceMs, notBeforeMs = 0}: PendingVersion, nowMs: number): boolean =>
	nowMs >= notBeforeMs && (nowMs - record.timeMs >= DEBOUNCE_MS || nowMs - sinceMs >= MAX_DELAY_MS);

const packr = new Packr({useRecords: false});
const VERSION = 1;

const encodeVersion = (v: ArchivedVersion): Buffer =>
	encodeFrame(packr.pack([VERSION, v.counter, v.timeMs, v.path, v.hash, v.size, v.mode, v.uid, v.gid]));

const isCount = (value: unknown): value is number =>
	typeof value === 'number' && Number.isSafeInteger(value) && value >= 0;

/** Returns undefined for a malformed payload. Never throws. */
const decodeVersion = (payload: Buffer): ArchivedVersion | undefined => {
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
	return {counter, timeMs, path: Buffer.from(path), hash, size, mode, uid, gid} as ArchivedVersion;
};

/** Decodes the versions in an index, oldest first. */
const decodeIndex = (bytes: Buffer): ArchivedVersion[] =>
	readFrames(bytes).payloads.flatMap(payload => decodeVersion(payload) ?? []);

interface FlushLimits {
	/** The current Date.now(). Files that changed just before it are skipped. */
	readonly nowMs: number;
	readonly limitMs: number;
}

/** The results of one flush. */
interface ArchiveBatch {
	readonly added: ArchivedVersion[];
	/** Entries to dequeue once the index is written. */
	readonly done: Array<readonly [BytePath, PendingVersion]>;
}

/**
 * Builds the file's current version, or returns undefined if that is already the last one archived. Identical content
 * counts as a new version if the file has changed since, because another node may have archived a different one in
 * between.
 * @param remoteChangeMs When another node last changed the file, by that node's clock.
 */
const newVersion = (
	versions: VersionIndex,
	path: Buffer,
	{hash, size, mode, uid, gid, changedMs}: ArchivedFile,
	{counter, timeMs}: JournalRecord,
	remoteChangeMs: number,
): ArchivedVersion | undefined => {
	// The content may be newer than the record and stem from another node. It is also newer than every known remote
	// change, even if that node's clock is ahead.
	const atMs = Math.max(timeMs, changedMs, remoteChangeMs + 1);
	const version = {path, hash, size, mode: mode & 0o7777, uid, gid, counter, timeMs: atMs};
	const last = versions.getLatest(path);
	return last !== undefined && differsOnlyInTime(last, version) && atMs <= last.timeMs ? undefined : version;
};

/** Queues the files changed on this node and archives their contents. */
export class HistoryArchiver {
	readonly #node: NodeUuid;
	readonly #files: () => JournalFiles | undefined;
	readonly #pending = new Map<BytePath, PendingVersion>();
	/** When other nodes last changed each file, by their clocks; least recently changed first. */
	readonly #remoteChangeMs = new Map<BytePath, number>();
	/** The versions in the index; undefined until it is loaded. */
	#versions: VersionIndex | undefined;
	#indexBytes = 0;
	readonly #flushLock = pLimit(1);

	/** @param files Returns undefined while writes are not allowed. */
	constructor(node: NodeUuid, files: () => JournalFiles | undefined) {
		this.#node = node;
		this.#files = files;
	}

	/** Queues the files that this node's records have changed. */
	enqueue(records: readonly JournalRecord[]): void {
		for (const record of records) {
			const path = record.to ?? record.path;
			const {after} = record;
			if (path === null || after === null || REMOVAL_OPERATIONS.has(record.operation)) continue;
			if (this.#pending.size >= PENDING_MAX) continue;
			// The files in a renamed directory have no records under their new paths.
			const isDirectory = (after.mode & S_IFMT) === S_IFDIR;
			if (isDirectory ? record.to === null : (after.mode & S_IFMT) !== S_IFREG) continue;
			if (!isDirectory && after.size > HISTORY_FILE_MAX_BYTES) continue;
			const key = toBytePath(path);
			this.#pending.set(key, {
				isDirectory,
				record,
				sinceMs: this.#pending.get(key)?.sinceMs ?? record.timeMs,
			});
		}
	}

	/** Records when other nodes changed files, so that versions are ordered correctly despite clock skew. */
	recordRemoteChanges(records: readonly JournalRecord[]): void {
		for (const {path, to, timeMs, validator} of records) {
			const changedPath = to ?? path;
			if (changedPath === null || validator !== undefined) continue;
			const key = toBytePath(changedPath);
			const atMs = Math.max(timeMs, this.#remoteChangeMs.get(key) ?? 0);
			this.#remoteChangeMs.delete(key);
			this.#remoteChangeMs.set(key, atMs);
			if (this.#remoteChangeMs.size > PENDING_MAX)
				this.#remoteChangeMs.delete(this.#remoteChangeMs.keys().next().value!);
		}
	}

	/**
	 * Archives the queued files. Rejects if the filesystem is unavailable; the next flush retries the remainder.
	 * @param limits If given, archives only files that are due, and stops after `limitMs`.
	 */
	async flush(limits?: FlushLimits): Promise<void> {
		return this.#flushLock(async () => this.#flush(limits));
	}

	async #flush(limits: FlushLimits | undefined): Promise<void> {
		const batch: ArchiveBatch = {added: [], done: []};
		try {
			await this.#archive(batch, limits);
		} finally {
			await this.#write(batch);
		}
	}

	async #archive(batch: ArchiveBatch, limits: FlushLimits | undefined): Promise<void> {
		const endMs = performance.now() + (limits?.limitMs ?? Number.POSITIVE_INFINITY);
		const queue: Array<readonly [BytePath, PendingVersion]> = [...this.#pending].filter(
			([, pending]) => limits === undefined || isDue(pending, limits.nowMs),
		);
		const remaining: typeof queue = [];
		for (const each of queue) {
			const files = this.#files();
			if (performance.now() >= endMs || files === undefined) return;
			const [key, pending] = each;
			if (!pending.isDirectory) {
				remaining.push(each);
				continue;
			}
			try {
				queue.push(...(await this.#expandDirectory(files, pathToBytes(key), pending)));
			} catch (error) {
				if (isRetryable(error)) throw error;
				// The directory contains a file in split brain. Retry it later without blocking the other entries.
				if (this.#pending.get(key) === pending)
					this.#pending.set(key, {...pending, notBeforeMs: (limits?.nowMs ?? Date.now()) + MAX_DELAY_MS});
				continue;
			}
			batch.done.push(each);
		}
		while (remaining.length > 0) {
			const files = this.#files();
			const budgetMs = Math.min(endMs - performance.now(), CALL_BUDGET_MS);
			if (budgetMs <= 0 || files === undefined) return;
			await this.#archiveBatch(files, batch, remaining, budgetMs);
		}
	}

	/** Archives one batch from the front of `remaining` and removes it from that array. */
	async #archiveBatch(
		files: JournalFiles,
		{added, done}: ArchiveBatch,
		remaining: Array<readonly [BytePath, PendingVersion]>,
		limitMs: number,
	): Promise<void> {
		const versions = await this.#loadIndex(files);
		const paths = remaining.slice(0, FILES_AT_ONCE).map(([key]) => pathToBytes(key));
		// Sample these before reading the content: a change learned of during the read may be newer than the content.
		const remoteChangeMs = remaining
			.slice(0, FILES_AT_ONCE)
			.map(([key]) => this.#remoteChangeMs.get(key) ?? -1);
		const states = await files.keep(paths, getObjectDirectory(this.#node), HISTORY_FILE_MAX_BYTES, limitMs);
		const processed = remaining.splice(0, states.length);
		done.push(...processed);
		for (const [i, [, {record}]] of processed.entries()) {
			const state = states[i] ?? null;
			const version =
				state === null ? undefined : newVersion(versions, paths[i]!, state, record, remoteChangeMs[i]!);
			if (version === undefined) continue;
			versions.add(version);
			added.push(version);
		}
	}

	/**
	 * Adds the whole batch to the index with one append, which costs as much as a file. On failure, all entries stay
	 * queued.
	 */
	async #write({added, done}: ArchiveBatch): Promise<void> {
		const versions = this.#versions;
		if (versions !== undefined && added.length > 0) {
			const files = this.#files();
			// If the write fails, the index is loaded again.
			this.#versions = undefined;
			if (files === undefined) return;
			if (versions.exceedsLimits || this.#indexBytes > INDEX_MAX_BYTES + INDEX_SLACK_BYTES)
				await this.#rewrite(files, versions.all, selectRetained(versions.all));
			else {
				const bytes = Buffer.concat(added.map(encodeVersion));
				this.#indexBytes = await files.append(getIndexPath(this.#node), bytes, FILE_MODE);
				this.#versions = versions;
			}
		}
		// A file that has changed again stays queued with its newer record.
		for (const [key, pending] of done) if (this.#pending.get(key) === pending) this.#pending.delete(key);
	}

	/** Queues the entries of a renamed directory and returns them. */
	async #expandDirectory(
		files: JournalFiles,
		path: Buffer,
		{record, sinceMs}: PendingVersion,
	): Promise<ReadonlyArray<readonly [BytePath, PendingVersion]>> {
		const added: Array<readonly [BytePath, PendingVersion]> = [];
		for (const {name, isDirectory} of (await files.entries(path)) ?? []) {
			const key = assumeBytePath(`${toBytePath(path)}/${toBytePath(name)}`);
			// A file changed since the rename has its own record.
			if (this.#pending.has(key) || this.#pending.size >= PENDING_MAX) continue;
			const pending = {isDirectory, record, sinceMs};
			this.#pending.set(key, pending);
			added.push([key, pending]);
		}
		return added;
	}

	async #loadIndex(files: JournalFiles): Promise<VersionIndex> {
		if (this.#versions !== undefined) return this.#versions;
		for (const path of [
			'.hekafs',
			HISTORY_DIRECTORY,
			getHistoryDirectory(this.#node),
			getObjectDirectory(this.#node),
		])
			await files.mkdir(path, DIRECTORY_MODE);
		const found = await files.read(getIndexPath(this.#node), INDEX_READ_BYTES);
		if (found === null) await confirmMissing(files, getIndexPath(this.#node));
		const bytes = found ?? Buffer.alloc(0);
		const versions = (this.#versions = new VersionIndex(decodeIndex(bytes)));
		// Readers would miss versions after a torn tail, so force a rewrite.
		this.#indexBytes = readFrames(bytes).rest === 'end' ? bytes.length : Number.MAX_SAFE_INTEGER;
		const referenced = new Set(versions.all.map(({hash}) => hash));
		// Remove contents that were stored just before a shutdown and never indexed.
		for (const name of (await files.listCached(getObjectDirectory(this.#node))) ?? [])
			if (!referenced.has(name)) await files.remove(`${getObjectDirectory(this.#node)}/${name}`);
		return versions;
	}

	/** Prunes the history. The index is written first, so that it never refers to removed contents. */
	async #rewrite(
		files: JournalFiles,
		all: readonly ArchivedVersion[],
		retained: readonly ArchivedVersion[],
	): Promise<void> {
		const unreferenced = new Set(all.map(version => version.hash));
		for (const {hash} of retained) unreferenced.delete(hash);
		const bytes = Buffer.concat(retained.map(encodeVersion));
		await files.writeAtomic(getIndexPath(this.#node), bytes, FILE_MODE);
		this.#versions = new VersionIndex(retained);
		this.#indexBytes = bytes.length;
		for (const hash of unreferenced) await files.remove(`${getObjectDirectory(this.#node)}/${hash}`);
	}
}

/** Returns the matching versions from the indexes of all nodes, oldest first. */
const findVersions = async (
	files: JournalFiles,
	isWanted: (path: Buffer) => boolean,
): Promise<readonly ArchivedVersion[]> => {
	const found: ArchivedVersion[] = [];
	for (const name of (await files.listCached(HISTORY_DIRECTORY)) ?? []) {
		const node = parseNodeUuid(name);
		if (node === undefined) continue;
		const bytes = await files.read(getIndexPath(node), INDEX_READ_BYTES);
		if (bytes !== null) found.push(...decodeIndex(bytes).filter(({path}) => isWanted(path)));
	}
	return found.toSorted((a, b) => a.timeMs - b.timeMs);
};

/**
 * Lists the versions of a file, oldest first. Of consecutive versions with equal content only the last is returned:
 * every node that changed the file may have archived one, and a change of owner or mode adds another.
 */
export const listVersions = async (
	files: JournalFiles,
	path: Uint8Array,
): Promise<readonly ArchivedVersion[]> => {
	const found = await findVersions(files, each => each.equals(path));
	return found.filter(({hash}, i) => found[i + 1]?.hash !== hash);
};

/** Returns the newest version of each of these files that has one. */
export const findLatestVersions = async (
	files: JournalFiles,
	paths: ReadonlySet<BytePath>,
): Promise<ReadonlyMap<BytePath, ArchivedVersion>> =>
	new Map(
		(await findVersions(files, path => paths.has(toBytePath(path)))).map(each => [toVersionKey(each), each]),
	);

/** Lists the newest version of each file below a directory, sorted by path. The directory need not exist any more. */
export const listLatestVersionsBelow = async (
	files: JournalFiles,
	path: Uint8Array,
): Promise<ReadonlyArray<ArchivedVersion & {readonly isRemoved: boolean}>> => {
	const start = path.length === 0 ? Buffer.alloc(0) : Buffer.concat([path, Buffer.from('/')]);
	const found = await findVersions(files, each => each.subarray(0, start.length).equals(start));
	const newest = new Map(found.map(version => [toBytePath(version.path), version]));
	const versions = [...newest.values()].toSorted((a, b) => Buffer.compare(a.path, b.path));
	const states: Array<FileState | null> = [];
	for (let i = 0; i < versions.length; i += STATES_AT_ONCE)
		states.push(
			...(await files.states(versions.slice(i, i + STATES_AT_ONCE).map(each => toBytePath(each.path)))),
		);
	return versions.map((version, i) => ({...version, isRemoved: states[i] == null}));
};

/** Reads archived content by its SHA-256 from any node's history. Returns null if no node retains it. */
export const readArchivedContent = async (files: JournalFiles, hash: string): Promise<Buffer | null> => {
	for (const name of (await files.listCached(HISTORY_DIRECTORY)) ?? []) {
		const node = parseNodeUuid(name);
		const content =
			node === undefined
				? null
				: await files.read(`${getObjectDirectory(node)}/${hash}`, HISTORY_FILE_MAX_BYTES);
		// An interrupted write leaves content that does not match its hash.
		if (content !== null && createHash('sha256').update(content).digest('hex') === hash) return content;
	}
	return null;
};
