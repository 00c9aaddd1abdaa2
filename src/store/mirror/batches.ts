/**
 * Gets changed paths in batches from the disks of the config servers, and serves such requests (ADR-0104).
 *
 * An entry counts only if all connected bricks have the same one, and each is read after the comparison began. Those
 * bricks are a quorum, so the entry includes every change that was complete by then, like a read from the mount.
 * Anything else is `lacking`, and the scan reads it from the mount.
 */
import {extname} from 'node:path';
import createDebug from 'debug';
import {LRUCache} from 'lru-cache';
import pLimit from 'p-limit';
import {describeCauses, HekafsError} from '../../system/errors.ts';
import {getFileType, S_IFDIR} from '../../system/posix/statx.ts';
import {times} from '../../system/times.ts';
import {type BytePath, assumeBytePath, joinPath, toBytePath} from '../../system/util/byte-path.ts';
import {CallThread} from '../../system/util/call-thread.ts';
import {type Clock, withTimeout} from '../../system/util/wait.ts';
import type {BatchFunctions} from './batch-thread.ts';
import type {BatchRequest} from './read-batch.ts';
import {decodeFileRecord, type FileRecord, getIno, getSize} from './record.ts';
import type {Outcome, WantedPath} from './stage-batch.ts';
import {checkFreeSpace, type MirrorStore, type StagedEntry} from './store.ts';

const debug = createDebug('hekafs:mirror');

const MODULE = new URL(`batch-thread${extname(import.meta.url)}`, import.meta.url);
/** The limits of a request. */
export const BATCH_PATHS = 512;
export const BATCH_PATH_BYTES = 1024;
/** A server that takes longer delays the mirror more than reading from the mount does. */
const getTimeoutMs = (paths: number): number => 1500 + 20 * paths;
/** After a failure, the mount is used for this long. */
const PAUSE_MS = 5000;
/** The thread ends unless a periodic writer would start it again. */
const THREAD_IDLE_MS = 1.25 * times.periodicMs;

/** After a commit, all nodes send the same requests at about the same time, so a server retains its last replies. */
const RECENT_READS = {max: 8, ttl: 2000, ttlAutopurge: true};
/** Allows for clocks that run at different rates. */
const AGE_FACTOR = 0.9;

/** What a node asks of a config server. */
export interface BrickQuery {
	readonly paths: BatchRequest;
	/** Whether the entries are wanted, or only their digests. */
	readonly isFull: boolean;
	/** The brick may have been read this long before the query arrives. */
	readonly maxAgeMs: number;
}

/** Calls `Batches.read` on a config server. */
export type BrickReader = (query: BrickQuery, timeoutMs: number) => Promise<Uint8Array>;

interface BrickRead {
	/** Infinity while it waits for the thread. */
	startMs: number;
	readonly replies: Promise<ReturnType<BatchFunctions['readBatch']>>;
}

/** The mirror for which paths are staged. `staging` is an empty directory next to its tree. */
interface StagingTarget {
	readonly filesystem: string;
	readonly store: MirrorStore;
	readonly staging: StagedEntry;
}

/** A path with its outcome. */
export type ComparedPath = WantedPath &
	Outcome & {
		/** The outermost new directory that contains it. */
		readonly top?: BytePath | undefined;
		readonly decoded?: FileRecord | undefined;
	};

const expire = (): never => {
	throw new HekafsError('HEKAFS_TIMEOUT', 'a batch has taken too long');
};

/** Runs on the main thread. */
export class Batches {
	readonly #clock: Clock;
	readonly #listBricks: (filesystem: string) => readonly BrickReader[];
	readonly #lock = pLimit(1);
	readonly #reads = new LRUCache<string, BrickRead>(RECENT_READS);
	readonly #thread = new CallThread<BatchFunctions>(MODULE, THREAD_IDLE_MS, () => this.isAwaited());
	#pausedUntilMs = -Infinity;
	/** Whether hooks or followers of any node wait for changes. The start of the thread would double their delay. */
	isAwaited = (): boolean => false;

	/**
	 * @param listBricks Returns the connected servers, with the one that sends the contents first. Returns none unless
	 *   they are a quorum of this lineage.
	 */
	constructor(clock: Clock, listBricks: (filesystem: string) => readonly BrickReader[]) {
		this.#clock = clock;
		this.#listBricks = listBricks;
	}

	/**
	 * Runs `readBatch` on the local brick, unless a recent read is new enough.
	 * @throws HekafsError HEKAFS_INTERNAL if the brick is unreadable; HEKAFS_TIMEOUT if the thread is blocked.
	 */
	async read(brick: string, {paths, isFull, maxAgeMs}: BrickQuery): Promise<Uint8Array> {
		const key = JSON.stringify([brick, paths]);
		let read = this.#reads.get(key);
		if (read === undefined || read.startMs <= this.#clock.now() - maxAgeMs) {
			const queued: BrickRead = {
				startMs: Infinity,
				replies: this.#inTurn(paths.length, async () => {
					queued.startMs = this.#clock.now();
					return this.#thread.call('readBatch', brick, paths).catch((error: unknown) => {
						throw new HekafsError('HEKAFS_INTERNAL', describeCauses(error));
					});
				}),
			};
			this.#reads.set(key, (read = queued));
		}
		return (await read.replies)[isFull ? 'full' : 'digests'];
	}

	/**
	 * Compares paths with the mirror, and stages those that differ. New directories are staged with their entries.
	 * @param check Called before each batch. May throw.
	 * @returns The paths and those below the recursive ones, with each directory before its entries.
	 */
	async stage(
		target: StagingTarget,
		paths: ReadonlyArray<Omit<WantedPath, 'place'>>,
		check: () => void,
	): Promise<readonly ComparedPath[]> {
		const [{store, staging}, startMs] = [target, this.#clock.now()];
		const compared: ComparedPath[] = [];
		const queue: Array<WantedPath & Pick<ComparedPath, 'top'>> = [];
		const tooLong: ComparedPath[] = [];
		const add = (wanted: Omit<(typeof queue)[number], 'place'>, place?: BytePath): void => {
			place ??= joinPath(toBytePath(staging.path), assumeBytePath(String(queue.length + tooLong.length)));
			if (wanted.path.length > BATCH_PATH_BYTES) tooLong.push({...wanted, place, kind: 'lacking'});
			else queue.push({...wanted, place});
		};
		for (const each of paths) add(each);
		while (compared.length < queue.length) {
			check();
			const page = queue.slice(compared.length, compared.length + BATCH_PATHS);
			const outcomes = await this.#stagePage(target, page, startMs);
			for (const [i, outcome] of (outcomes ?? page.map((): Outcome => ({kind: 'lacking'}))).entries()) {
				const {path, place, top} = page[i]!;
				const decoded = 'record' in outcome ? decodeFileRecord(Buffer.from(outcome.record)) : undefined;
				compared.push({...page[i]!, ...outcome, decoded});
				if (outcomes !== undefined && outcome.kind === 'lacking') debug('the batch lacks %j', path);
				if (outcome.kind === 'unlisted') add({path, isDeep: true});
				if (decoded === undefined || !('names' in outcome)) continue;
				const {statx} = decoded;
				if (outcome.kind === 'staged') store.count(1, getFileType(statx) === S_IFDIR ? 0 : getSize(statx));
				const inNew = outcome.kind === 'staged' ? {directory: getIno(statx), top: top ?? path} : undefined;
				for (const name of outcome.names)
					add({path: joinPath(path, name), isDeep: true, ...inNew}, inNew && joinPath(place, name));
			}
		}
		return [...compared, ...tooLong];
	}

	/** Resolves with undefined if there is no batch. Never rejects. */
	async #stagePage(
		{filesystem, store, staging}: StagingTarget,
		page: readonly WantedPath[],
		startMs: number,
	): Promise<readonly Outcome[] | undefined> {
		const bricks = this.#clock.now() < this.#pausedUntilMs ? [] : this.#listBricks(filesystem);
		if (bricks.length === 0) return undefined;
		const paths = page.map(({path, isDeep}) => [path, isDeep] as const);
		const maxAgeMs = AGE_FACTOR * (this.#clock.now() - startMs);
		const timeoutMs = getTimeoutMs(page.length);
		try {
			const reading = Promise.all(
				bricks.map(async (read, i) => read({paths, isFull: i === 0, maxAgeMs}, timeoutMs)),
			);
			// A client's thread starts while the servers read.
			this.#thread.start();
			const replies = await withTimeout(reading, timeoutMs, expire, this.#clock);
			debug('batch of %d paths and %d bytes', page.length, replies[0]!.length);
			await checkFreeSpace(staging.fd, replies[0]!.length);
			return await this.#inTurn(page.length, async () =>
				this.#thread.call('stageBatch', store.directory, page, replies),
			);
		} catch (error) {
			debug('no batch: %o', error);
			this.#pausedUntilMs = this.#clock.now() + PAUSE_MS;
			return undefined;
		}
	}

	/**
	 * Runs `use` once the thread is free. The wait is limited, so that a brick's stalled disk does not stop the mirror.
	 * @throws HekafsError HEKAFS_TIMEOUT.
	 */
	async #inTurn<T>(paths: number, use: () => Promise<T>): Promise<T> {
		const turn = new Promise<() => void>(start => void this.#lock(async () => new Promise<void>(start)));
		try {
			await withTimeout(turn, getTimeoutMs(paths), expire, this.#clock);
			return await use();
		} finally {
			void turn.then(end => end());
		}
	}
}
