/** Finds out what has become of a file that is no longer at its last known name (ADR-0097). */
import pLimit from 'p-limit';
import {formatIno} from '../../system/backing/files.ts';
import {STATX, STATX_SIZE} from '../../system/posix/statx.ts';
import {type BytePath, joinPath, pathToBytes} from '../../system/util/byte-path.ts';
import {pollUntil, unrefClock} from '../../system/util/wait.ts';
import {encodeFileRecord, normalizeStatx} from '../mirror/record.ts';
import {type InodeAttributes, type InodeId, ROOT_INODE} from './events.ts';
import {type History, type HistoryView} from './history.ts';
import {listGapsAt} from './past-tree.ts';
import {type Timelines} from './timelines.ts';

/** The last state of a removed file. */
export interface LastFileState {
	/** From `encodeFileRecord`. */
	readonly record: Buffer;
	/** For a symbolic link, its target. */
	readonly content: Buffer;
}

/** The present path of a file, or its last state if it has none. */
export type InodeFate = {readonly path: BytePath} | LastFileState;

/** Both waits together fit into the default deadline of a request. */
const WRITERS_WAIT_MS = 3000;
/** A change is visible on the servers before its node has recorded it. */
const EVENT_WAIT = {intervalMs: 100, timeoutMs: 5000};
/** A search reads the whole history, so a client that polls a lost file must not start one with each call. */
const FAILURE_CACHE_MS = 10_000;

/**
 * Returns the path at which an inode was reachable last, and until when; Infinity if it still is.
 * @param below The inodes through which the search has come. Two directories may each have been inside the other.
 */
const findLastPath = (
	timelines: Timelines,
	inode: InodeId,
	below: readonly InodeId[] = [],
): {readonly path: BytePath; readonly untilMs: number} => {
	if (inode === ROOT_INODE) return {path: '', untilMs: Infinity};
	let last: ReturnType<typeof findLastPath> = {path: '', untilMs: -Infinity};
	for (const [directory, entries] of timelines.names)
		for (const [name, timeline] of entries) {
			const index = timeline.findLastIndex(entry => entry.inode === inode);
			if (index < 0 || below.includes(directory)) continue;
			const parent = findLastPath(timelines, directory, [...below, inode]);
			const untilMs = Math.min(parent.untilMs, timeline[index + 1]?.timeMs ?? Infinity);
			if (untilMs > last.untilMs) last = {path: joinPath(parent.path, name), untilMs};
		}
	return last;
};

/** Builds the `struct statx` of a file without a link. All its times are the mtime. */
const toStatx = (inode: InodeId, attributes: InodeAttributes, size: number): Buffer => {
	const statx = Buffer.alloc(STATX_SIZE);
	statx.writeBigUInt64LE(BigInt(`0x${inode}`), STATX.ino);
	statx.writeUInt16LE(attributes.mode, STATX.mode);
	statx.writeUInt32LE(attributes.uid, STATX.uid);
	statx.writeUInt32LE(attributes.gid, STATX.gid);
	statx.writeBigUInt64LE(BigInt(size), STATX.size);
	statx.writeBigUInt64LE(BigInt(Math.ceil(size / 512)), STATX.blocks);
	for (const time of ['atime', 'ctime', 'mtime'] as const) {
		statx.writeBigInt64LE(BigInt(attributes.mtimeSec), STATX[`${time}Sec`]);
		statx.writeUInt32LE(attributes.mtimeNsec, STATX[`${time}Nsec`]);
	}
	return normalizeStatx(statx);
};

/**
 * Reads the state in which a file was removed.
 * @returns Undefined unless the history has that state for certain. An error is better than a lost change (P12).
 */
const readLastState = async (
	{timelines, loader}: HistoryView,
	inode: InodeId,
	removedMs: number,
): Promise<LastFileState | undefined> => {
	const version = timelines.inodes.get(inode)?.at(-1);
	if (version?.attributes === undefined || typeof version.content === 'string') return undefined;
	if (version.writers.length > 0 || listGapsAt(timelines, removedMs).length > 0) return undefined;
	const content =
		version.target === undefined ? await loader.read(version.content) : pathToBytes(version.target);
	if (content === undefined) return undefined;
	const xattrs = version.xattrs.map(([name, value]) => ({
		name: Buffer.from(name, 'latin1'),
		value: Buffer.from(value, 'latin1'),
	}));
	const statx = toStatx(inode, version.attributes, content.length);
	return {record: encodeFileRecord({statx, crc: 0, xattrs}), content};
};

/** Searches the history by inode number. The backing filesystem must not reuse those numbers. */
export class InodeFinder {
	readonly #history: Pick<History, 'now' | 'read'>;
	readonly #readLock = pLimit(1);
	/** The running searches, and those that have recently found nothing. */
	readonly #searches = new Map<InodeId, Promise<InodeFate | undefined>>();

	constructor(history: Pick<History, 'now' | 'read'>) {
		this.#history = history;
	}

	/**
	 * Finds a file that has been moved or removed.
	 * @returns Undefined if the history lacks the file or its last content.
	 * @throws As `History.read`.
	 */
	async find(ino: bigint): Promise<InodeFate | undefined> {
		const inode = formatIno(ino);
		const known = this.#searches.get(inode);
		if (known !== undefined) return known;
		const search = pollUntil(async () => this.#readLock(async () => this.#search(inode)), EVENT_WAIT).then(
			found => found?.fate,
		);
		const forget = (): void => void this.#searches.delete(inode);
		this.#searches.set(inode, search);
		search.then(fate => (fate ? forget() : unrefClock.after(FAILURE_CACHE_MS, forget)), forget);
		return search;
	}

	/** Returns undefined if the history is behind the tree. */
	async #search(inode: InodeId): Promise<{readonly fate: InodeFate | undefined} | undefined> {
		const startMs = await this.#history.now();
		return this.#history.read(WRITERS_WAIT_MS, async view => {
			const {path, untilMs} = findLastPath(view.timelines, inode);
			// The view has all changes that have returned before the start, but only some of the later ones.
			if (untilMs < startMs) return {fate: await readLastState(view, inode, untilMs)};
			const [entry] = await view.files.states([path]);
			return entry?.ino === inode ? {fate: {path}} : undefined;
		});
	}
}
