/**
 * Delivers inotify and fanotify events for changes made on other nodes. A helper process replays each change on the
 * mount, where the overlay turns it into a no-op. That process runs only while there are watchers.
 */
import {findMount} from '../../gluster/mount-point.ts';
import {expandRecord} from '../../store/journal/contents.ts';
import {type JournalRecord} from '../../store/journal/format.ts';
import {type JournalFiles} from '../../store/journal/ports.ts';
import {isRetryable} from '../../store/availability.ts';
import {
	type BytePath,
	getBaseName,
	getParentPath,
	joinPath,
	toBytePath,
} from '../../system/util/byte-path.ts';
import {listIntact, type TreeAccess} from '../../store/tree/reader.ts';
import {readCtimeMs} from '../../system/backing/read-cache.ts';
import {decodeStatx, getFileType, S_IFDIR} from '../../system/posix/statx.ts';
import {times} from '../../system/times.ts';
import {type CoalescingClock} from '../../system/util/coalescing-clock.ts';
import {limitBursts, limitDutyCycle, type Task, type TaskRunner} from '../../system/util/tasks.ts';
import {type ReplayEvent, recordToEvents, getEventPaths, coalesceEvents} from './events.ts';
import {FeedbackLoopFilter} from './loop-filter.ts';
import {applyMove, RenamedDirectories} from './renamed-directories.ts';
import {ReplayProcess} from './child.ts';
import {scanWatches, NO_WATCHES, type WatchSet} from './watch-list.ts';

// If the journals were unreadable for a while, the missed changes are inferred from the current directory contents.

/** Allows for clock skew between nodes and servers. A spurious event is harmless. */
const CLOCK_SKEW_MS = 10_000;
/** The internal metadata directory in the root, which clients cannot see. */
const METADATA_DIRECTORY = '.hekafs';

const createVanishEvent = (path: BytePath, watched: BackingFileInfo | undefined): ReplayEvent => ({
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
export const inferMissedEvents = async (
	tree: Pick<TreeAccess, 'list'>,
	directory: BytePath,
	known: ReadonlyMap<BytePath, BackingFileInfo | undefined>,
	sinceMs: number,
): Promise<readonly ReplayEvent[]> => {
	const entries = await listIntact(tree, directory);
	if (entries === null) return [];
	const present = new Set<BytePath>();
	const events = entries.flatMap(([name, {statx}]): readonly ReplayEvent[] => {
		const [{ino}, isDirectory] = [decodeStatx(statx), getFileType(statx) === S_IFDIR];
		const path = joinPath(directory, name);
		present.add(name);
		if (path === METADATA_DIRECTORY || readCtimeMs(statx) < sinceMs - CLOCK_SKEW_MS) return [];
		const watched = known.get(name);
		// A watch on the old inode would receive no events for the new one.
		const isReplaced = watched !== undefined && watched.ino !== ino;
		const appeared: readonly ReplayEvent[] =
			known.has(name) && !isReplaced ? [] : [{kind: 'appear', path, isDirectory}];
		return [
			...(isReplaced ? [createVanishEvent(path, watched)] : []),
			...appeared,
			{kind: isDirectory ? 'attributes' : 'written', path},
		];
	});
	const gone = [...known].filter(([name]) => !present.has(name));
	return [...gone.map(([name, watched]) => createVanishEvent(joinPath(directory, name), watched)), ...events];
};

/** How often the journals of the nodes that send no hints are polled while there are watchers. */
const WATCHED_INTERVAL_MS = 100;
/** How often a node that is in use checks for its first watcher. */
const UNWATCHED_INTERVAL_MS = 1000;
/**
 * The checks back off while no other node changes the tree, and a remote record then starts one at once. That relies
 * on the journals being read every second. So the backoff begins after an idle node's last slow poll, and a watcher is
 * found before the node counts as idle again.
 */
const BACKOFF = {afterScans: times.idleProbeMs / UNWATCHED_INTERVAL_MS, intervalMs: 2 * times.idleProbeMs};
/** How often /proc is scanned for watchers. A scan is expensive, since it visits every open file on the machine. */
const SCAN_SCHEDULE = {minPauseMs: 750, computePause: limitDutyCycle(1 / 100, 10_000)};
/** The scan schedule while pending events may concern a watcher that was added since the last scan. */
const FAST_SCAN_SCHEDULE = {minPauseMs: 100, computePause: limitDutyCycle(1 / 20, 5000)};
/**
 * For this long after a request, a client may add a watch without the overlay seeing another. The root needs no lookup,
 * and its attributes are cached for 0.8 s.
 */
const ADD_WATCH_MS = 1000;
/** How long events inside a new directory are buffered, so that a recursive watcher can add its watch. */
const NEW_DIRECTORY_MS = 1000;
/**
 * How long the replay process outlives the last watcher. Scripts that wait for one change at a time add a new watch
 * each time.
 */
const LINGER_MS = 5000;
/** The delay before a replay process that died is restarted. */
const RESTART_DELAY_MS = 1000;
/**
 * The journal records the creation or truncation of a file immediately, but its writes only on close. A file without a
 * write record for this long is considered closed.
 */
const ASSUME_CLOSED_MS = 2000;

export interface BackingFileInfo {
	/** Inode number in the backing filesystem, 16 hexadecimal digits. */
	readonly ino: string;
	readonly isDirectory: boolean;
}

/** The part of the overlay that inotify replay uses. */
export interface ReplayOverlay {
	/** Without symbolic links. */
	readonly mountpoint: string;
	/** The device number of the mount, as /proc/PID/fdinfo shows it for inotify. */
	readonly device: number;
	/** Returns an inode's path from the root; null if it has no name. */
	getPath(nodeid: number): Uint8Array | null;
	/** Returns the backing file of an inode. */
	getBackingFile(nodeid: number): BackingFileInfo;
	/** Lists the names in a directory that the kernel knows or has known. */
	listKnownNames(nodeid: number): readonly Uint8Array[];
	/**
	 * The time since the last request arrived or was in flight. Activity is sampled, so it is noticed only when this is
	 * read.
	 */
	readonly idleForMs: number;
	/** See `Session.onNextRequest`. */
	onNextRequest(listener: () => void): void;
	/**
	 * Treats this process's mutations as replays, which raise events but change nothing.
	 * @returns A function to call when the process has exited.
	 */
	registerReplayProcess(pid: number): () => void;
}

export interface InotifyReplayOptions {
	readonly tasks: TaskRunner;
	/** Returns undefined while the overlay is not mounted. */
	readonly overlay: () => ReplayOverlay | undefined;
	/**
	 * Reads the new records that arrive by no hint, which are passed to `addRemoteRecords`. Never rejects.
	 * @returns false until the journals have been read to their end once; no records are passed on before that.
	 */
	readonly pollJournals: () => Promise<boolean>;
	/** Returns read access to the tree; undefined while it is unavailable. */
	readonly files: () => JournalFiles | undefined;
	readonly tree: () => Pick<TreeAccess, 'list'> | undefined;
	readonly log: (text: string) => void;
}

interface PendingEvent {
	readonly event: ReplayEvent;
	readonly sinceMs: number;
}

/** Finds the local watchers, and replays the remote changes that concern them. */
export class InotifyReplay {
	readonly #options: InotifyReplayOptions;
	readonly #clock: CoalescingClock;
	readonly #loopFilter: FeedbackLoopFilter;
	readonly #renamed = new RenamedDirectories();
	/** Remote records that the next tick converts into events. */
	readonly #received: Array<{readonly record: JournalRecord; readonly sinceMs: number}> = [];
	#pending: PendingEvent[] = [];
	/** By path, oldest first: when a file was created or truncated, until its write is recorded. */
	readonly #unclosed = new Map<BytePath, number>();
	/** By path: when a new directory was reported. */
	readonly #newDirectories = new Map<BytePath, number>();
	/** The start of a gap in the journal records; undefined if there is none. */
	#missingSinceMs: number | undefined;
	#watches: WatchSet = NO_WATCHES;
	/** The node IDs of the watched inodes, by path. */
	#paths: ReadonlyMap<BytePath, number> = new Map();
	/** When the last scan for watchers began, and how long it took. */
	#lastScanMs = -Infinity;
	#scanDurationMs = 0;
	/** When the filesystem was last used. */
	#lastUsedMs = -Infinity;
	/** The number of consecutive scans without a watcher, a remote change or a long pause in the use of the filesystem. */
	#quietScans = 0;
	#watchedUntilMs = -Infinity;
	#process: ReplayProcess | undefined;
	#startDueMs = -Infinity;
	/** Whether the previous batch failed and is being retried, which happens only once. */
	#isRetry = false;
	#task: Task | undefined;
	/** Whether the task waits for a request or a record. */
	#isAsleep = false;
	#cancelWake = (): void => undefined;

	constructor(options: InotifyReplayOptions) {
		this.#options = options;
		this.#clock = options.tasks.clock;
		this.#loopFilter = new FeedbackLoopFilter(options.files, path => this.isWatchedAt(path));
	}

	/**
	 * Starts the background task.
	 * @param missingSinceMs After a handover, the time when event delivery stopped, in ms since the Unix epoch.
	 * @param previousExited Resolves when the previous daemon's replay process has exited. The overlay accepts only one
	 *   at a time.
	 */
	start(missingSinceMs?: number, previousExited?: Promise<void>): void {
		this.#missingSinceMs = missingSinceMs;
		// A storm of changes takes at most a quarter of the time.
		const schedule = {atLeastEveryMs: () => this.#intervalMs, pauseMs: limitBursts(this.#clock, 1 / 4, 1000)};
		this.#task = this.#options.tasks.run('replay inotify events', schedule, async () => {
			this.#isAsleep = false;
			await previousExited;
			const overlay = this.#options.overlay();
			if (overlay === undefined) return;
			const hasNews = this.#received.length > 0 || this.#missingSinceMs !== undefined;
			await this.#tick(overlay);
			if (hasNews || this.#hasWork) this.#quietScans = 0;
			this.#sleepIfIdle(overlay);
		});
	}

	get #isBusy(): boolean {
		return this.isWatched || this.#pending.length + this.#received.length > 0;
	}

	get #hasWork(): boolean {
		const hasTimedWork =
			this.#process !== undefined || this.#unclosed.size > 0 || this.#missingSinceMs !== undefined;
		return this.#isBusy || hasTimedWork;
	}

	get #isBackedOff(): boolean {
		return this.#quietScans >= BACKOFF.afterScans;
	}

	get #intervalMs(): number {
		if (this.#isAsleep) return times.fallbackMs;
		if (this.#isBusy) return WATCHED_INTERVAL_MS;
		return this.#isBackedOff ? BACKOFF.intervalMs : UNWATCHED_INTERVAL_MS;
	}

	/** Lets the task sleep if it has no work. A watch cannot appear without a request. */
	#sleepIfIdle(overlay: ReplayOverlay): void {
		if (this.#hasWork || this.#mayHaveNewWatches) return;
		// Listen before sampling, so that one of the two notices each request.
		overlay.onNextRequest(this.#wakeSoon);
		this.#lastUsedMs = this.#clock.now() - overlay.idleForMs;
		this.#isAsleep = !this.#mayHaveNewWatches;
	}

	/** A scan right after a request would precede the watch, so the run is left to a wake-up that other timers share. */
	readonly #wakeSoon = (): void => {
		if (!this.#isAsleep || this.#task === undefined) return;
		this.#isAsleep = false;
		const nowMs = this.#clock.now();
		if (nowMs - this.#lastUsedMs > BACKOFF.intervalMs) this.#quietScans = 0;
		const intervalMs = this.#isBackedOff ? BACKOFF.intervalMs : UNWATCHED_INTERVAL_MS;
		const delayMs = intervalMs - (nowMs % UNWATCHED_INTERVAL_MS);
		this.#cancelWake();
		this.#cancelWake = this.#clock.afterCoalesced(delayMs, this.#task.wake);
	};

	/** Stops the task and the replay process. Call this before unmounting, since that process may have files open. */
	async stop(): Promise<void> {
		// A run may hang in the mount.
		void this.#task?.stop();
		this.#task = undefined;
		this.#cancelWake();
		await this.#process?.stop();
		this.#process = undefined;
	}

	/** Queues the events for changes made on other nodes. */
	addRemoteRecords(records: readonly JournalRecord[]): void {
		if (this.#task === undefined) return;
		const sinceMs = this.#clock.now();
		for (const record of records.flatMap(expandRecord)) this.#received.push({record, sinceMs});
		if (records.length === 0) return;
		// A replay beside the writer is slow, and would delay the events of the write. The next tick is soon enough.
		const isSaveStart = records.every(({operation}) => operation === 'create' || operation === 'truncate');
		if (this.isWatched ? !isSaveStart : this.#isBackedOff) this.#task.wake();
		else this.#wakeSoon();
	}

	async #queueReceived(): Promise<void> {
		// The loop filter must see the steps of a save together, or it would find an empty file or a temporary name.
		const [nowMs, firstMs] = [this.#clock.now(), this.#received[0]?.sinceMs ?? -Infinity];
		if (this.#loopFilter.hasRecentReaction(nowMs) && nowMs < firstMs + WATCHED_INTERVAL_MS) return;
		let files = this.isWatched ? this.#options.files() : undefined;
		for (const {record, sinceMs} of this.#received.splice(0)) {
			const relocated = files && (await this.#renamed.relocate(record, files).catch(() => undefined));
			// If the mount fails, the recorded paths are the best that is known.
			if (relocated === undefined) files = undefined;
			this.#renamed.track(relocated ?? record);
			this.#queueEvents(relocated ?? record, sinceMs);
		}
	}

	#queueEvents(record: JournalRecord, sinceMs: number): void {
		for (const event of recordToEvents(record)) {
			if (event.kind !== 'attributes') this.#unclosed.delete(event.path);
			if (event.kind === 'closed') this.#unclosed.set(event.path, sinceMs);
			else this.#pending.push({event, sinceMs});
		}
	}

	/** Passes local changes to the feedback loop filter, and follows local renames of directories. */
	addLocalRecords(records: readonly JournalRecord[]): void {
		const overlay = this.#options.overlay();
		const renames = records.filter(record => this.#renamed.track(record));
		if (renames.length > 0 && overlay !== undefined) this.#locateWatches(overlay);
		void this.#loopFilter.recordLocalWrites(records, this.#clock.now());
	}

	/**
	 * Reports a gap in the remote records, so that the watched directories are rescanned.
	 * @param sinceMs The start of the gap, in ms since the Unix epoch.
	 */
	reportGap(sinceMs: number): void {
		if (!this.isWatched && !this.#isBackedOff) return;
		this.#missingSinceMs = Math.min(sinceMs, this.#missingSinceMs ?? Infinity);
		if (this.#isBackedOff) this.#task?.wake();
	}

	async #tick(overlay: ReplayOverlay): Promise<void> {
		// The next steps depend on whether there are watchers, and that may have changed several seconds ago.
		if (this.#isBackedOff) await this.#scanIfDue(overlay);
		const isFollowing = this.isWatched && (await this.#options.pollJournals());
		await this.#queueReceived();
		// The known watchers need not wait for a scan, which takes longer the more files are open on the machine.
		if (this.isWatched) await this.#deliverWatched(overlay);
		// A failed batch gets its only retry in the next tick.
		const hasFailed = this.isWatched && this.#isRetry;
		await this.#scanIfDue(overlay);
		// Read the journals once before listing directories. Otherwise neither would show a change made in between.
		if (this.#missingSinceMs !== undefined && (isFollowing || !this.isWatched))
			await this.#queueMissedEvents(overlay, this.#missingSinceMs);
		if (!hasFailed) await this.#deliverWatched(overlay);
	}

	async #deliverWatched(overlay: ReplayOverlay): Promise<void> {
		const nowMs = this.#clock.now();
		this.#lastUsedMs = nowMs - overlay.idleForMs;
		const events = await this.#loopFilter.filterEvents(coalesceEvents(this.#takeWatchedEvents(nowMs)), nowMs);
		if (events.length > 0) await this.#deliver(overlay, events);
	}

	/** Whether a program on this node watches a file of the mount. */
	get isWatched(): boolean {
		return this.#watches.everything || this.#watches.nodeids.size > 0;
	}

	/** Whether a watch may have been added since the last scan. */
	get #mayHaveNewWatches(): boolean {
		return this.#lastUsedMs + ADD_WATCH_MS >= this.#lastScanMs;
	}

	#isScanDue(nowMs: number): boolean {
		if (!this.isWatched && this.#process === undefined && !this.#mayHaveNewWatches) return false;
		const schedule = this.#pending.length > 0 && this.#mayHaveNewWatches ? FAST_SCAN_SCHEDULE : SCAN_SCHEDULE;
		const pauseMs = Math.max(schedule.minPauseMs, schedule.computePause(this.#scanDurationMs));
		return nowMs >= this.#lastScanMs + this.#scanDurationMs + pauseMs;
	}

	async #scanIfDue(overlay: ReplayOverlay): Promise<void> {
		const startMs = this.#clock.now();
		this.#lastUsedMs = startMs - overlay.idleForMs;
		if (!this.#isScanDue(startMs)) return;
		this.#lastScanMs = startMs;
		this.#quietScans++;
		const {device, mountpoint} = overlay;
		// Events are replayed on this mount only, so watchers of another mount of the same files get none.
		const mountId = findMount(mountpoint)?.id ?? -1;
		this.#watches = await scanWatches({device, mountId});
		this.#locateWatches(overlay);
		const nowMs = this.#clock.now();
		this.#scanDurationMs = nowMs - this.#lastScanMs;
		if (this.isWatched) {
			this.#watchedUntilMs = nowMs;
			// Start the process ahead of time, because its startup would dominate the latency of the first event.
			this.#ensureProcess(overlay);
		} else if (nowMs > this.#watchedUntilMs + LINGER_MS) {
			const replayProcess = this.#process;
			this.#process = undefined;
			await replayProcess?.stop();
		}
	}

	#locateWatches(overlay: ReplayOverlay): void {
		this.#paths = new Map(
			[...this.#watches.nodeids].flatMap(nodeid => {
				const path = overlay.getPath(nodeid);
				return path === null ? [] : [[toBytePath(path), nodeid]];
			}),
		);
	}

	/** Returns the replay process, starting it if necessary; undefined after `stop` or during the restart delay. */
	#ensureProcess(overlay: ReplayOverlay): ReplayProcess | undefined {
		if (this.#task === undefined) return undefined;
		const ended = this.#process?.exitReason;
		if (ended !== undefined) {
			this.#options.log(`inotify events for remote changes are delayed: replay process: ${ended}`);
			this.#process = undefined;
			this.#startDueMs = this.#clock.now() + RESTART_DELAY_MS;
		}
		if (this.#clock.now() >= this.#startDueMs)
			this.#process ??= new ReplayProcess(overlay.mountpoint, pid => overlay.registerReplayProcess(pid));
		return this.#process;
	}

	/** Queues events for each watched file that may have changed during a gap. */
	async #queueMissedEvents(overlay: ReplayOverlay, missingSinceMs: number): Promise<void> {
		const tree = this.#options.tree();
		if (tree === undefined) return;
		const paths = [...this.#paths.keys()];
		const sinceMs = this.#clock.now();
		// Queue nothing until all directories are listed; after a retryable error the next tick starts over.
		let inferred: readonly ReplayEvent[] = [];
		for (const directory of new Set([...paths, ...paths.filter(path => path !== '').map(getParentPath)])) {
			const nodeid = this.#paths.get(directory);
			const names = nodeid === undefined ? [] : overlay.listKnownNames(nodeid).map(toBytePath);
			const watched = paths.filter(path => path !== '' && getParentPath(path) === directory);
			const known = new Map([
				...names.map(name => [name, undefined] as const),
				...watched.map(path => [getBaseName(path), overlay.getBackingFile(this.#paths.get(path)!)] as const),
			]);
			try {
				inferred = [...inferred, ...(await inferMissedEvents(tree, directory, known, missingSinceMs))];
			} catch (error) {
				// Retry if the whole mount is unavailable. A single failing directory, as in split brain, must not block the
				// others.
				if (isRetryable(error)) return;
			}
		}
		this.#pending = [...this.#pending, ...inferred.map(event => ({event, sinceMs}))];
		this.#missingSinceMs = undefined;
	}

	/**
	 * Removes and returns the events that concern a known watcher. Those that may concern a new watcher wait for the
	 * next scan.
	 */
	#takeWatchedEvents(nowMs: number): readonly ReplayEvent[] {
		for (const [path, sinceMs] of this.#unclosed) {
			if (sinceMs > nowMs - ASSUME_CLOSED_MS) break;
			this.#unclosed.delete(path);
			this.#pending.push({event: {kind: 'closed', path}, sinceMs});
		}
		for (const [path, sinceMs] of this.#newDirectories)
			if (sinceMs + NEW_DIRECTORY_MS < this.#lastScanMs) this.#newDirectories.delete(path);
		const ready: ReplayEvent[] = [];
		let deferred: PendingEvent[] = [];
		for (const pending of this.#pending) {
			const {event, sinceMs} = pending;
			if (this.#moveWatches(event) || this.#hasWatcher(event)) {
				ready.push(event);
				if ('isDirectory' in event && event.isDirectory)
					this.#newDirectories.set(getEventPaths(event).at(-1)!, nowMs);
				// Drop deferred events for the old name, which would otherwise be delivered after the rename.
				if (event.kind === 'move')
					deferred = deferred.filter(({event: before}) => before.path !== event.path);
			} else if ((this.#mayHaveNewWatches && sinceMs >= this.#lastScanMs) || this.#isInNewDirectory(event))
				deferred.push(pending);
			else this.#loopFilter.markUndelivered([event]);
		}
		this.#pending = deferred;
		return ready;
	}

	/** Whether an event is below a newly reported directory, whose subdirectories may not be watched yet. */
	#isInNewDirectory(event: ReplayEvent): boolean {
		if (this.#newDirectories.size === 0) return false;
		return getEventPaths(event).some(name => {
			for (let path = getParentPath(name); path !== ''; path = getParentPath(path))
				if (this.#newDirectories.has(path)) return true;
			return false;
		});
	}

	/**
	 * Adds the new paths of the watches in a renamed directory, for the events that follow.
	 * @returns Whether there are any. The rename must then be replayed, which updates the overlay's paths.
	 */
	#moveWatches(event: ReplayEvent): boolean {
		if (event.kind !== 'move' || !event.isDirectory) return false;
		const moved = [...this.#paths].filter(([path]) => applyMove(path, event) !== path);
		this.#paths = new Map([
			...this.#paths,
			...moved.map(([path, nodeid]) => [applyMove(path, event), nodeid] as const),
		]);
		return moved.length > 0;
	}

	#hasWatcher(event: ReplayEvent): boolean {
		return getEventPaths(event).some(name => this.isWatchedAt(name));
	}

	/** Whether a path or its parent directory is watched. */
	isWatchedAt(path: BytePath): boolean {
		return this.#watches.everything || this.#paths.has(path) || this.#paths.has(getParentPath(path));
	}

	async #deliver(overlay: ReplayOverlay, events: readonly ReplayEvent[]): Promise<void> {
		const replayProcess = this.#ensureProcess(overlay);
		const problem = await replayProcess?.replay(events);
		const shouldRetry = replayProcess === undefined || (problem !== undefined && !this.#isRetry);
		this.#isRetry = shouldRetry && problem !== undefined;
		if (!shouldRetry) return;
		// Duplicate events are better than lost ones.
		this.#loopFilter.markUndelivered(events);
		const sinceMs = this.#clock.now();
		this.#pending.unshift(...events.map(event => ({event, sinceMs})));
	}
}
