/**
 * Keeps old versions of files that users of this node have changed. Soon after a change the content is stored, equal content once, and an
 * index beside it notes which version the file had when. Readers search the indexes of all nodes.
 */
import {createHash} from 'node:crypto';
import {Packr} from 'msgpackr';
import {type NodeUuid, parseNodeUuid} from '../membership/ids.ts';
import {nameOf} from './rename-tracking.ts';
import {encodeFrame, type FileState, type JournalRecord, readFrames, REMOVING} from './format.ts';
import {requireMissing} from '../backing/backing.ts';
import {type KeptFile} from '../backing/directory.ts';
import {isNotNow, type JournalFiles} from './ports.ts';

/** The versions of one file that each node keeps; sometimes there are some more. */
export const VERSIONS_PER_FILE = 20;
/** Size of all contents that a node keeps. */
export const HISTORY_MAX_BYTES = 64 * 1024 * 1024;
/** By how much both may be exceeded, so that not each further version rewrites the index. */
export const VERSIONS_SLACK = 10;
export const HISTORY_SLACK_BYTES = 4 * 1024 * 1024;
/**
 * Size of a node's index: some 13,000 versions. The indexes of all nodes are read whenever somebody asks for a file's history. Version 0.2.0
 * reads none of more than 2 MiB.
 */
const INDEX_MAX_BYTES = 1.75 * 1024 * 1024;
/** The most bytes that a version takes in the index, besides its path. */
const VERSION_BYTES = 115;

/** How many files are looked up in one call, which has a deadline. */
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
	/** Counter of the change after which it was kept. */
	readonly counter: number;
	/** When the file had this content, owner and mode, ms since 1970. */
	readonly timeMs: number;
}

const keyOf = ({path}: Pick<KeptVersion, 'path'>): string => path.toString('latin1');

/** Whether they differ in time alone. */
const isSame = (a: KeptVersion, b: KeptVersion): boolean =>
	a.hash === b.hash && a.mode === b.mode && a.uid === b.uid && a.gid === b.gid;

/** The versions that a node keeps, oldest first. Adding one takes constant time: busy nodes add some every second. */
export class KeptVersions {
	readonly #all: KeptVersion[] = [];
	readonly #files = new Map<string, {last: KeptVersion; count: number}>();
	readonly #contents = new Set<string>();
	#bytes = 0;
	#isTooMuch = false;

	constructor(versions: Iterable<KeptVersion>) {
		for (const version of versions) this.add(version);
	}

	get all(): readonly KeptVersion[] {
		return this.#all;
	}

	/** Whether there are too many: `keptOf` chooses those that stay. */
	get isTooMuch(): boolean {
		return this.#isTooMuch;
	}

	/** The newest version of a file. */
	lastOf(path: Buffer): KeptVersion | undefined {
		return this.#files.get(keyOf({path}))?.last;
	}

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
 * The versions that stay: the newest, as many as the limits for each file, for all contents and for the index allow. Of those that follow each
 * other and differ in time alone, the last.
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
/** An index that is too long by this is rewritten with the versions that are still kept. Not at once: that writes all of it. */
const INDEX_SLACK_BYTES = 64 * 1024;
/** Version 0.2.0 may have left an index that is far too long. */
const INDEX_READ_BYTES = 64 * 1024 * 1024;
/** Most files that wait to be read. Of one that changes again meanwhile only the last content is kept. */
const WAITING_MAX = 4096;
/** Files that one call reads and keeps. */
const FILES_AT_ONCE = 64;
/** Longest time of one call, which has a deadline. */
const LONGEST_CALL_MS = 1000;
const DIRECTORY_MODE = 0o700;
const FILE_MODE = 0o600;
const S_IFMT = 0o170000;
const S_IFREG = 0o100000;
const S_IFDIR = 0o040000;

/** A file is kept when it has not changed for so long: editors and scripts write a file in several steps. */
export const REST_MS = 2000;
/** A file that changes all the time is kept this often: each version costs several changes on all bricks, and one more file to heal. */
export const LONGEST_WAIT_MS = 60_000;

/** A file whose content is to be kept, or a renamed directory with all files in it. */
interface PendingVersion {
	readonly isDirectory: boolean;
	/** The record of its last change. */
	readonly record: JournalRecord;
	/** Time of the first change that is not kept yet. */
	readonly sinceMs: number;
	/** A directory that could not be listed rests until then: each try can take all the time of a turn. */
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

/** @returns undefined when the payload is no version in this form; never throws */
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

/** The versions in an index, oldest first. */
const decodeIndex = (bytes: Buffer): KeptVersion[] =>
	readFrames(bytes).payloads.flatMap(payload => decodeVersion(payload) ?? []);

interface TurnLimits {
	/** As Date.now(). Files that changed a moment before are left out. */
	readonly nowMs: number;
	readonly limitMs: number;
}

/** The results of one turn. */
interface Batch {
	readonly added: KeptVersion[];
	/** Files and directories that stop waiting once the index is written. */
	readonly done: Array<readonly [string, PendingVersion]>;
}

/**
 * The file's present version; undefined when it is the last one that was kept. The same content is another version when the file was changed
 * since: another node may have kept a different one in between.
 * @param elsewhereMs when another node changed the file last, by its clock
 */
const newVersion = (
	versions: KeptVersions,
	path: Buffer,
	{hash, size, mode, uid, gid, changedMs}: KeptFile,
	{counter, timeMs}: JournalRecord,
	elsewhereMs: number,
): KeptVersion | undefined => {
	// The content may be newer than the record, and be another node's change. And it is newer than all changes of others that are known, whose
	// clocks may be ahead.
	const atMs = Math.max(timeMs, changedMs, elsewhereMs + 1);
	const version = {path, hash, size, mode: mode & 0o7777, uid, gid, counter, timeMs: atMs};
	const last = versions.lastOf(path);
	return last !== undefined && isSame(last, version) && atMs <= last.timeMs ? undefined : version;
};

export class HistoryKeeper {
	readonly #node: NodeUuid;
	readonly #files: () => JournalFiles | undefined;
	readonly #waiting = new Map<string, PendingVersion>();
	/** When other nodes changed each file last, by their clocks; the file that was changed last comes last. */
	readonly #elsewhereMs = new Map<string, number>();
	/** The versions in the index; undefined until it was read. */
	#versions: KeptVersions | undefined;
	#indexBytes = 0;
	#turning: Promise<void> = Promise.resolve();

	/** @param files undefined while nothing may be written */
	constructor(node: NodeUuid, files: () => JournalFiles | undefined) {
		this.#node = node;
		this.#files = files;
	}

	/** Notes the changed files whose content is to be kept. */
	changed(records: readonly JournalRecord[]): void {
		for (const record of records) {
			const path = record.to ?? record.path;
			const {after} = record;
			if (path === null || after === null || REMOVING.has(record.operation)) continue;
			if (this.#waiting.size >= WAITING_MAX) continue;
			// Files in a renamed directory have no records of their own under the new name.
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

	/** Notes when other nodes have changed files. */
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
	 * Keeps the files that wait. Rejects when the filesystem can't be used; the next turn tries the rest again.
	 * @param only keeps only files that have rested, and only until `limitMs` is over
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
				// It has a file in split brain, and waits until that is repaired. The others don't.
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

	/** Keeps the first files of `rest`, and removes them from it. */
	async #keepSome(
		files: JournalFiles,
		{added, done}: Batch,
		rest: Array<readonly [string, PendingVersion]>,
		limitMs: number,
	): Promise<void> {
		const versions = await this.#open(files);
		const paths = rest.slice(0, FILES_AT_ONCE).map(([key]) => Buffer.from(key, 'latin1'));
		// From before the content is read: a change that is heard of meanwhile may be newer than it.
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

	/** Adds all new versions to the index at once: each append costs as much as a file. If it fails, all of them go on waiting. */
	async #write({added, done}: Batch): Promise<void> {
		const versions = this.#versions;
		if (versions !== undefined && added.length > 0) {
			const files = this.#files();
			// If this fails, the index is read again.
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
		// A file that has changed meanwhile waits with another record.
		for (const [key, waiting] of done) if (this.#waiting.get(key) === waiting) this.#waiting.delete(key);
	}

	/**
	 * Makes the entries of a renamed directory wait in its place.
	 * @returns them
	 */
	async #unfold(
		files: JournalFiles,
		path: Buffer,
		{record, sinceMs}: PendingVersion,
	): Promise<ReadonlyArray<readonly [string, PendingVersion]>> {
		const added: Array<readonly [string, PendingVersion]> = [];
		for (const {name, isDirectory} of (await files.entries(path)) ?? []) {
			const key = `${path.toString('latin1')}/${Buffer.from(name).toString('latin1')}`;
			// A file that was changed since has its own record.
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
		// Readers would miss versions behind a torn tail: have the index rewritten.
		this.#indexBytes = readFrames(bytes).rest === 'end' ? bytes.length : Number.MAX_SAFE_INTEGER;
		const named = new Set(versions.all.map(({hash}) => hash));
		// Contents kept just before the end of a run may be missing in the index.
		for (const name of (await files.listAgain(objectsOf(this.#node))) ?? [])
			if (!named.has(name)) await files.remove(`${objectsOf(this.#node)}/${name}`);
		return versions;
	}

	/** Writes the index first: it must not name contents that are gone. */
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

/** The versions of the wanted files that all nodes keep, oldest first. */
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
 * The versions of a file, oldest first. Of consecutive versions with equal content only the last is returned: each node that changed the
 * file may have kept one, and a change of owner or mode makes another.
 */
export const historyOf = async (files: JournalFiles, path: Uint8Array): Promise<readonly KeptVersion[]> => {
	const found = await versionsWhere(files, each => each.equals(path));
	return found.filter(({hash}, i) => found[i + 1]?.hash !== hash);
};

/** The newest version of each file below a directory, by path. The directory may be gone. */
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

/** The content with that hash, from any node; null when no node keeps it any more. */
export const contentOf = async (files: JournalFiles, hash: string): Promise<Buffer | null> => {
	for (const name of (await files.listAgain(HISTORY_DIRECTORY)) ?? []) {
		const node = parseNodeUuid(name);
		const content =
			node === undefined ? null : await files.read(`${objectsOf(node)}/${hash}`, HISTORY_FILE_MAX_BYTES);
		// Content whose write was cut off does not match its hash.
		if (content !== null && createHash('sha256').update(content).digest('hex') === hash) return content;
	}
	return null;
};
