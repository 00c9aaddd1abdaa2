/**
 * Delivers inotify and fanotify events for changes made on other nodes. A helper process replays each change on the
 * mount, where the overlay turns it into a no-op. That process runs only while there are watchers (ADR-0078).
 */
import {findMount} from '../gluster/mount-point.ts';
import {type JournalRecord} from '../journal/format.ts';
import {isNotNow, type JournalFiles} from '../journal/ports.ts';
import {repeat, restAfter} from '../util/repeat.ts';
import {type Act, actsOf, nameOf, namesOf, parentOf, toldOf} from './events.ts';
import {Reactions} from './loop-filter.ts';
import {Repeater} from './child.ts';
import {findWatched, NOBODY, type Watched} from './watch-list.ts';

// If the journals were unreadable for a while, the missed changes are inferred from the current directory contents.

/** Allows for clock skew between nodes and servers. A spurious event is harmless. */
const MARGIN_MS = 10_000;
/** The internal metadata directory in the root, which clients cannot see. */
const MACHINERY = '.hekafs';

/** A file that has a watch of its own, rather than only one on its directory. */
interface WatchedFile {
	/** 16 hexadecimal digits. */
	readonly ino: string;
	readonly isDirectory: boolean;
}

const vanished = (path: string, watched: WatchedFile | undefined): Act => ({
	kind: 'vanish',
	path,
	isDirectory: watched?.isDirectory ?? false,
	ino: watched?.ino ?? null,
});

/**
 * Infers the events that watchers of a directory have missed.
 * @param directory The path from the root.
 * @param known The names that local clients may know, mapped to the file if it has its own watch.
 * @param sinceMs The start of the gap, in ms since the Unix epoch.
 * @returns Events for each name that appeared or vanished, and for each changed file.
 * @throws If the directory cannot be read.
 */
export const missedIn = async (
	files: Pick<JournalFiles, 'entries'>,
	directory: string,
	known: ReadonlyMap<string, WatchedFile | undefined>,
	sinceMs: number,
): Promise<readonly Act[]> => {
	const entries = await files.entries(Buffer.from(directory, 'latin1'));
	if (entries === null) return [];
	const pathOf = (name: string): string => (directory === '' ? name : `${directory}/${name}`);
	const there = new Set<string>();
	const acts = entries.flatMap(({name: bytes, ino, isDirectory, changedMs}): readonly Act[] => {
		const name = Buffer.from(bytes).toString('latin1');
		const path = pathOf(name);
		there.add(name);
		if (path === MACHINERY || changedMs < sinceMs - MARGIN_MS) return [];
		const watched = known.get(name);
		// A watch on the old inode would receive no events for the new one.
		const isReplaced = watched !== undefined && watched.ino !== ino;
		const appeared: readonly Act[] =
			known.has(name) && !isReplaced ? [] : [{kind: 'appear', path, isDirectory}];
		return [
			...(isReplaced ? [vanished(path, watched)] : []),
			...appeared,
			{kind: isDirectory ? 'attributes' : 'written', path},
		];
	});
	const gone = [...known].filter(([name]) => !there.has(name));
	return [...gone.map(([name, watched]) => vanished(pathOf(name), watched)), ...acts];
};

/**
 * How often other nodes' journals are polled while there are watchers. A storm of changes takes at most a quarter of
 * the time.
 */
const TELLING = {everyMs: 100, share: 4, restMaxMs: 1000};
const NOBODY_WATCHING = {...TELLING, everyMs: 1000};
/** How often /proc is scanned for watchers. A scan is expensive, since it visits every open file on the machine. */
const LOOKING = {everyMs: 750, share: 100, restMaxMs: 10_000};
/** The scan schedule while pending events may concern a watcher that was added since the last scan. */
const LOOKING_SOON = {everyMs: 100, share: 20, restMaxMs: 5000};
/** How long events inside a new directory are buffered, so that a recursive watcher can add its watch. */
const NEW_DIRECTORY_MS = 1000;
/**
 * How long the replay process outlives the last watcher. Scripts that wait for one change at a time add a new watch
 * each time.
 */
const LINGER_MS = 5000;
/** The delay before a replay process that died is restarted. */
const AGAIN_MS = 1000;
/**
 * The journal records the creation or truncation of a file immediately, but its writes only on close. A file without a
 * write record for this long is considered closed.
 */
const CLOSED_MS = 2000;

export interface KnownFile {
	/** Inode number in the backing, 16 hexadecimal digits. */
	readonly ino: string;
	readonly isDirectory: boolean;
}

/** The part of the overlay that inotify replay uses. */
export interface EchoOverlay {
	/** Without symbolic links. */
	readonly mountpoint: string;
	/** The device number of the mount, as /proc/PID/fdinfo shows it for inotify. */
	readonly device: number;
	/** Returns an inode's path from the root; null if it has no name. */
	pathOf(nodeid: number): Uint8Array | null;
	/** Returns the backing file of an inode. */
	fileOf(nodeid: number): KnownFile;
	/** Lists the names in a directory that the kernel knows or has known. */
	namesIn(nodeid: number): readonly Uint8Array[];
	/**
	 * The time since the last request arrived or was in flight. Activity is sampled, so it is noticed only when this is
	 * read.
	 */
	readonly idleForMs: number;
	/**
	 * Treats this process's mutations as replays, which raise events but change nothing.
	 * @returns A function to call when the process has exited.
	 */
	admitEcho(pid: number): () => void;
}

export interface EchoOptions {
	/** Returns undefined while the overlay is not mounted. */
	readonly overlay: () => EchoOverlay | undefined;
	/**
	 * Reads the new records in other nodes' journals, which are passed to `addRemoteRecords`. Never rejects.
	 * @returns false until the journals have been read to their end once; no records are passed on before that.
	 */
	readonly listen: () => Promise<boolean>;
	/** Returns read access to the tree; undefined while it is unavailable. */
	readonly files: () => JournalFiles | undefined;
	/**
	 * The kernel's cache timeout. For this long after a request, a client can add a watch without the overlay seeing a
	 * request.
	 */
	readonly keptMs: number;
	readonly log: (text: string) => void;
}

interface PendingAct {
	readonly act: Act;
	readonly sinceMs: number;
}

const textOf = (path: Uint8Array): string => Buffer.from(path).toString('latin1');

/** Finds the local watchers, and replays the remote changes that concern them. */
export class Echo {
	readonly #o: EchoOptions;
	readonly #reactions: Reactions;
	#waiting: PendingAct[] = [];
	/** By path, oldest first: when a file was created or truncated, until its write is recorded. */
	readonly #unclosed = new Map<string, number>();
	/** By path: when a new directory was reported. */
	readonly #new = new Map<string, number>();
	/** The start of a gap in the journal records; undefined if there is none. */
	#missingSinceMs: number | undefined;
	#watched: Watched = NOBODY;
	/** The node IDs of the watched inodes, by path. */
	#paths: ReadonlyMap<string, number> = new Map();
	/** When the last scan for watchers began, and how long it took. */
	#lookedMs = -Infinity;
	#lookTookMs = 0;
	/** When the filesystem was last used. */
	#usedMs = -Infinity;
	#watchedUntilMs = -Infinity;
	#repeater: Repeater | undefined;
	#startDueMs = -Infinity;
	/** Whether the previous batch failed and is being retried, which happens only once. */
	#isSecondTry = false;
	#end: (() => void) | undefined;

	constructor(options: EchoOptions) {
		this.#o = options;
		this.#reactions = new Reactions(options.files, path => this.isWatchedAt(path));
	}

	/**
	 * Starts the background loop.
	 * @param missingSinceMs After a handover, the time since which no events were delivered, in ms since the Unix epoch.
	 * @param previousExited Resolves when the previous daemon's replay process has exited. The overlay accepts only one
	 *   at a time.
	 */
	start(missingSinceMs?: number, former?: Promise<void>): void {
		this.#missingSinceMs = missingSinceMs;
		this.#end = repeat(
			() => (this.isWatched || this.#waiting.length > 0 ? TELLING : NOBODY_WATCHING),
			async () => {
				await former;
				await this.#turn();
			},
		);
	}

	/** Stops the loop and the replay process. Call this before unmounting, since that process may have files open. */
	async stop(): Promise<void> {
		this.#end?.();
		this.#end = undefined;
		await this.#repeater?.end();
		this.#repeater = undefined;
	}

	/** Queues the events for changes made on other nodes. */
	learn(records: readonly JournalRecord[]): void {
		if (this.#end === undefined) return;
		const sinceMs = performance.now();
		for (const act of records.flatMap(actsOf)) {
			if (act.kind !== 'attributes') this.#unclosed.delete(act.path);
			if (act.kind === 'closed') this.#unclosed.set(act.path, sinceMs);
			else this.#waiting.push({act, sinceMs});
		}
	}

	/** Passes local changes to the feedback loop filter. */
	learnOwn(records: readonly JournalRecord[]): void {
		void this.#reactions.wrote(records, performance.now());
	}

	/**
	 * Reports a gap in the remote records, so that the watched directories are rescanned.
	 * @param sinceMs The start of the gap, in ms since the Unix epoch.
	 */
	missed(sinceMs: number): void {
		if (this.isWatched) this.#missingSinceMs = Math.min(sinceMs, this.#missingSinceMs ?? Infinity);
	}

	async #turn(): Promise<void> {
		const overlay = this.#o.overlay();
		if (overlay === undefined) return;
		const isLearning = this.isWatched && (await this.#o.listen());
		const nowMs = performance.now();
		this.#usedMs = nowMs - overlay.idleForMs;
		if (this.#isToLook(nowMs)) await this.#look(overlay);
		// Read the journals once before listing directories. Otherwise neither would show a change made in between.
		if (this.#missingSinceMs !== undefined && (isLearning || !this.isWatched))
			await this.#findMissed(overlay, this.#missingSinceMs);
		const acts = await this.#reactions.newsAmong(toldOf(this.#takeConcerning(nowMs)), nowMs);
		if (acts.length > 0) await this.#tell(overlay, acts);
	}

	/** Whether a program on this node watches a file of the mount. */
	get isWatched(): boolean {
		return this.#watched.everything || this.#watched.nodeids.size > 0;
	}

	/** Whether a watch may have been added since the last scan. */
	get #mayBeMore(): boolean {
		return this.#usedMs + this.#o.keptMs >= this.#lookedMs;
	}

	#isToLook(nowMs: number): boolean {
		if (!this.isWatched && this.#repeater === undefined && !this.#mayBeMore) return false;
		const pace = this.#waiting.length > 0 && this.#mayBeMore ? LOOKING_SOON : LOOKING;
		return nowMs >= this.#lookedMs + this.#lookTookMs + restAfter(pace, this.#lookTookMs);
	}

	async #look(overlay: EchoOverlay): Promise<void> {
		this.#lookedMs = performance.now();
		const {device, mountpoint} = overlay;
		// Events are replayed on this mount only, so watchers of another mount of the same files get none.
		const mountId = findMount(mountpoint)?.id ?? -1;
		this.#watched = await findWatched({device, mountId});
		this.#paths = new Map(
			[...this.#watched.nodeids].flatMap(nodeid => {
				const path = overlay.pathOf(nodeid);
				return path === null ? [] : [[textOf(path), nodeid]];
			}),
		);
		const nowMs = performance.now();
		this.#lookTookMs = nowMs - this.#lookedMs;
		if (this.isWatched) {
			this.#watchedUntilMs = nowMs;
			// Start the process ahead of time, because its startup would dominate the latency of the first event.
			this.#started(overlay);
		} else if (nowMs > this.#watchedUntilMs + LINGER_MS) {
			const repeater = this.#repeater;
			this.#repeater = undefined;
			await repeater?.end();
		}
	}

	/** Returns the replay process, starting it if necessary; undefined after `stop` or during the restart delay. */
	#started(overlay: EchoOverlay): Repeater | undefined {
		if (this.#end === undefined) return undefined;
		const ended = this.#repeater?.ended;
		if (ended !== undefined) {
			this.#o.log(`inotify events for remote changes are delayed: replay process: ${ended}`);
			this.#repeater = undefined;
			this.#startDueMs = performance.now() + AGAIN_MS;
		}
		if (performance.now() >= this.#startDueMs)
			this.#repeater ??= new Repeater(overlay.mountpoint, pid => overlay.admitEcho(pid));
		return this.#repeater;
	}

	/** Queues events for each watched file that may have changed during a gap. */
	async #findMissed(overlay: EchoOverlay, missingSinceMs: number): Promise<void> {
		const files = this.#o.files();
		if (files === undefined) return;
		const paths = [...this.#paths.keys()];
		const sinceMs = performance.now();
		// Queue nothing until all directories are listed; after a retryable error the next tick starts over.
		let inferred: readonly Act[] = [];
		for (const directory of new Set([...paths, ...paths.filter(path => path !== '').map(parentOf)])) {
			const nodeid = this.#paths.get(directory);
			const names = nodeid === undefined ? [] : overlay.namesIn(nodeid).map(textOf);
			const watched = paths.filter(path => path !== '' && parentOf(path) === directory);
			const known = new Map([
				...names.map(name => [name, undefined] as const),
				...watched.map(path => [nameOf(path), overlay.fileOf(this.#paths.get(path)!)] as const),
			]);
			try {
				inferred = [...inferred, ...(await missedIn(files, directory, known, missingSinceMs))];
			} catch (error) {
				// Retry if the whole mount is unavailable. A single failing directory, as in split brain, must not block the
				// others.
				if (isNotNow(error)) return;
			}
		}
		this.#waiting = [...this.#waiting, ...inferred.map(act => ({act, sinceMs}))];
		this.#missingSinceMs = undefined;
	}

	/**
	 * Removes and returns the events that concern a known watcher. Those that may concern a new watcher wait for the
	 * next scan.
	 */
	#takeConcerning(nowMs: number): readonly Act[] {
		for (const [path, sinceMs] of this.#unclosed) {
			if (sinceMs > nowMs - CLOSED_MS) break;
			this.#unclosed.delete(path);
			this.#waiting.push({act: {kind: 'closed', path}, sinceMs});
		}
		for (const [path, sinceMs] of this.#new)
			if (sinceMs + NEW_DIRECTORY_MS < this.#lookedMs) this.#new.delete(path);
		const taken: Act[] = [];
		let left: PendingAct[] = [];
		for (const waiting of this.#waiting) {
			const {act, sinceMs} = waiting;
			if (this.#concerns(act)) {
				taken.push(act);
				if ('isDirectory' in act && act.isDirectory) this.#new.set(namesOf(act).at(-1)!, nowMs);
				// Drop deferred events for the old name, which would otherwise be delivered after the rename.
				if (act.kind === 'move') left = left.filter(({act: before}) => before.path !== act.path);
			} else if ((this.#mayBeMore && sinceMs >= this.#lookedMs) || this.#isInNew(act)) left.push(waiting);
			else this.#reactions.untold([act]);
		}
		this.#waiting = left;
		return taken;
	}

	/** Whether an event is below a newly reported directory, whose subdirectories may not be watched yet. */
	#isInNew(act: Act): boolean {
		if (this.#new.size === 0) return false;
		return namesOf(act).some(name => {
			for (let path = parentOf(name); path !== ''; path = parentOf(path))
				if (this.#new.has(path)) return true;
			return false;
		});
	}

	#concerns(act: Act): boolean {
		return namesOf(act).some(name => this.isWatchedAt(name));
	}

	/** Whether a path or its parent directory is watched. */
	isWatchedAt(path: string): boolean {
		return this.#watched.everything || this.#paths.has(path) || this.#paths.has(parentOf(path));
	}

	async #tell(overlay: EchoOverlay, acts: readonly Act[]): Promise<void> {
		const repeater = this.#started(overlay);
		const problem = await repeater?.tell(acts);
		const isToRepeat = repeater === undefined || (problem !== undefined && !this.#isSecondTry);
		this.#isSecondTry = isToRepeat && problem !== undefined;
		if (!isToRepeat) return;
		// Duplicate events are better than lost ones.
		this.#reactions.untold(acts);
		const sinceMs = performance.now();
		this.#waiting.unshift(...acts.map(act => ({act, sinceMs})));
	}
}
