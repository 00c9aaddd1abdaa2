/** The history's facade: records this node's changes, keeps the history complete and bounded, and loads it (ADR-0091). */
import {LRUCache} from 'lru-cache';
import pLimit from 'p-limit';
import * as z from 'zod';
import {type Backing, type BackingCalls, bindBackingCalls} from '../../system/backing/backing.ts';
import {describeError, getErrorCode, HekafsError} from '../../system/errors.ts';
import {isRetryable, whenReadable} from '../availability.ts';
import {decodeJson, encodeJson} from '../../membership/decode.ts';
import {asMutation, mayWrite, type StoreNode} from '../node.ts';
import {type HistoryReport} from '../../membership/report.ts';
import {readCtimeMs} from '../../system/backing/read-cache.ts';
import {DirectoryReader, listIntact} from '../tree/reader.ts';
import {times} from '../../system/times.ts';
import {assumeBytePath, type BytePath} from '../../system/util/byte-path.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {limitDutyCycle, type Task} from '../../system/util/tasks.ts';
import {type Clock, pollUntil, retry, withTimeout} from '../../system/util/wait.ts';
import {estimateCheckpointBytes, writeCheckpoint, removeReplaced} from './checkpoint.ts';
import {type ClusterClock} from './clock.ts';
import {
	HISTORY_DIRECTORY,
	type HistoryEvent,
	type HistoryGap,
	type HistoryLimits,
	type RecordedChanges,
	type RecordedPurge,
} from './events.ts';
import {FrameReader} from './frame-reader.ts';
import {OpenFileRecorder, type OpenFileOptions} from './open-files.ts';
import {applyPurges} from './purge.ts';
import {measurePast, prune} from './retention.ts';
import {findUnvisited, TreeScanner, readFileState, type TreeScannerOptions} from './scan.ts';
import {getQueryMinFreeBytes, HISTORY_MIN_FREE_BYTES, historyNoSpaceError} from './space.ts';
import {
	CHUNK_BYTES,
	ContentLoader,
	createHistoryDirectory,
	HISTORY_FILE_MODE,
	type HistoryFiles,
	type LoadedHistory,
	loadHistory,
	toHistoryPath,
} from './store.ts';
import {findGapEnd, findLastChange, hasOpenRace, type Timelines, buildTimelines} from './timelines.ts';
import {UnwrittenMark} from './unwritten-mark.ts';
import {toWallTime, findHorizon, findLastRecorded} from './wall-time.ts';
import {BATCH_BYTES, HistoryWriter, measureChange, FLUSH_DELAY_MS} from './writer.ts';

/** A period in which a node may change the tree. It ends in the volume only after the node has written its events. */
export interface AnnouncedPeriod {
	readonly node: string;
	/** In cluster time. */
	readonly fromMs: number;
	readonly untilMs: number;
}

/** The subset of the controller state that the history uses; see src/heal/controller-state.ts. */
interface HistoryNode extends StoreNode {
	readonly self: string;
	readonly current: {readonly generation: number; backingFor(user: HistoryUser): Backing} | undefined;
	readonly switching: {readonly isDeferred: boolean};
	scaleInterval(intervalMs: number): number;
}

/** Reads have their own queue, so that a scan does not delay the events for which a withdrawal waits. */
type HistoryUser = 'history' | 'history-reader';

/** Dependencies of `History`. */
export interface HistoryOptions
	extends Pick<TreeScannerOptions, 'isUp' | 'proveMirror'>, Pick<OpenFileOptions, 'getHandles'> {
	readonly node: HistoryNode;
	readonly limits: HistoryLimits;
	readonly clock: ClusterClock;
	readonly stateDirectory: string;
	/** Whether the previous run of hekafsd shut down cleanly. */
	readonly cleanly: boolean;
	/** Whether this node has an announcement, so that `flush` will be called within about 30 s. */
	readonly isAnnounced: () => boolean;
	/** Whether this node does the hourly check. */
	readonly isServer: () => boolean;
	/** As in `HistoryWriterOptions`. */
	readonly getLineageId: () => string | undefined;
	/** Measures the backing's free space. */
	readonly readFreeBytes: (backing: Backing, timeoutMs: number) => Promise<number>;
	/** Resolves when the changes of all completed requests have been passed to `record`. Never rejects. */
	readonly untilDelivered: () => Promise<void>;
	/** Applies the recorded purges outside the history. Called after each check that finds any. */
	readonly onPurges: (timelines: Timelines) => Promise<void>;
	/** Resolves when the events of earlier releases have been written, or cannot be written now. Never rejects. */
	readonly untilImported?: () => Promise<void>;
	/** Calls `flushForQuery` on any node. Resolves with its `startedMs`, or with undefined after a failure. */
	readonly flushWriter: (node: string) => Promise<number | undefined>;
	/** Keeps scans from recording a part of a transaction; see `BarrierWatcher`. */
	readonly barriers?: {isBarred(): Promise<boolean>; wait(): Promise<void>};
	/** Lists the announcements in the volume. Undefined with a local backend, which has none. */
	readonly listAnnounced: (() => Promise<readonly AnnouncedPeriod[]>) | undefined;
}

/** What a query works on. */
export interface HistoryView extends LoadedHistory {
	readonly files: HistoryFiles;
	readonly loader: ContentLoader;
}

/** An announced node leaves this much to its `Announcer`, so that a status file needs no append for each update. */
const DEFERRED_MAX_BYTES = 128 << 10;
const CALL_TIMEOUT_MS = 10_000;
/** How long a withdrawal, a reload or a shutdown waits for the events. */
const FLUSH_TIMEOUT_MS = 2000;
/** How long a query waits for files that are being written to be closed, or to be recorded as idle. */
const OPEN_FILE_WAIT = {intervalMs: 10, timeoutMs: 1000};
/** How long a query waits for a writer to respond, or to write its events by itself. */
export const EXACT_WAIT_MS = 8000;
/** Most writers have flushed within this time, so that their announcements need not be polled. */
const FIRST_REPLY_WAIT_MS = 250;
const STARTUP_WAIT_MS = 10_000;
/** How often the summary is read until it exists, and the gate while it delays a check. */
const POLL_MS = 1000;
/** A check follows its request by this long, so that one check covers a burst of requests. */
const CHECK_DELAY_MS = 500;
const CHECK_PAUSE_MIN_MS = 2000;
/** Checks take at most a tenth of the time. */
const computeCheckPause = limitDutyCycle(1 / 10, 600_000);
const FAILED_CHECK_DELAY_MS = 30_000;
const SUMMARY_INTERVAL_MS = 300_000;
const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
/** A node checks the limit each time that it has written this part of it. Pruning frees twice as much. */
const CHECK_FRACTION = 1 / 8;
/** More segments than this are merged, because a query opens each. */
const SEGMENTS_MAX = 128;
const SCAN_ROUNDS = 4;
/** How long a purge waits for the check of another node, and for a lost mount. */
const PURGE_RETRY = {intervalMs: 200, timeoutMs: 120_000};

/** Locked while the files of the history are checked or rewritten. */
export const HISTORY_LOCK_PATH = toHistoryPath('lock');
const SUMMARY_PATH = toHistoryPath('summary.json');
const SUMMARY_MAX_BYTES = 4096;
const summarySchema = z.object({
	format: z.literal(1),
	/** Wall time, like `beginMs`. */
	checkedMs: z.number(),
	/** When the first scan ended, in cluster time. Unused, but version 0.6.0 rejects a summary without it. */
	startedMs: z.number(),
	beginMs: z.number(),
	/** The inode number of the history's directory, which changes when the history is copied to a new volume. */
	directory: z.string(),
	bytes: z.int().nonnegative(),
});
type HistorySummary = z.infer<typeof summarySchema>;

const toGap = ({node, fromMs, untilMs}: AnnouncedPeriod): HistoryGap => ({
	kind: 'gap',
	cause: 'crash',
	subject: node,
	fromMs,
	untilMs,
});

/** Lists the gaps that no scan has repaired yet. */
const listOpenGaps = (timelines: Timelines): readonly HistoryGap[] =>
	timelines.gaps.filter(gap => findGapEnd(timelines, gap) === Infinity);

/** Whether the history needs a scan of the whole tree, apart from its gaps. */
const lacksCompleteScan = ({beginMs, scans}: Timelines): boolean =>
	beginMs === undefined || scans.at(-1)?.unreadable !== undefined;

/** Whether a scan that is repeated because of unreadable paths would only repeat a recent event. */
const isRepeatedScan = (timelines: Timelines, unreadable: readonly BytePath[], startMs: number): boolean => {
	const last = timelines.scans.at(-1);
	return (
		last?.unreadable?.join('\0') === unreadable.join('\0') &&
		startMs - last.untilMs < HOUR_MS &&
		listOpenGaps(timelines).length === 0
	);
};

/** Records every change of the tree, so that any past state can be reconstructed. */
export class History {
	readonly clock: ClusterClock;
	readonly #options: HistoryOptions;
	readonly #writer: HistoryWriter;
	readonly #mark: UnwrittenMark;
	readonly #scanLock = pLimit(1);
	/**
	 * By generation, so that a read which hangs in a lost mount delays no other. Queries come in series, and no event
	 * marks the last one.
	 */
	readonly #readers = new LRUCache<number, FrameReader>({max: 1, ttl: times.fallbackMs, ttlAutopurge: true});
	/** Measures durations. Events have `monotonicMs` instead, which the serving threads share. */
	readonly #timer: Clock;
	readonly #startedAtMs: number;
	readonly #openFiles: OpenFileRecorder;
	/** When the oldest event that may be unwritten was recorded, as `monotonicMs`. */
	#unwrittenSinceMs: number | undefined;
	#cancelFlush: (() => void) | undefined;
	#summary: HistorySummary | undefined;
	/** When the summary is read next, and when the next check may start, by `#timer`. */
	readonly #dueMs = {summary: 0, check: 0};
	#needs = {check: false, scan: false};
	/** How much this node has written since its last check. */
	#uncheckedBytes = 0;
	/** The `steadySinceMs` of the clock when it was last compared with the history. */
	#alignedMs: number | undefined;
	/** The mount through which the summary was read. */
	#generation: number | undefined;
	/** The volume to which `#dueMs` applies. */
	#lineageId: string | undefined;
	/** Set during the scan for a query. The free space that it must leave is fixed at the first measurement. */
	#query: {minFreeBytes?: number} | undefined;
	#lastProblem: string | undefined;
	#task: Task | undefined;
	#isStopping = false;

	constructor(options: HistoryOptions) {
		this.#options = options;
		this.clock = options.clock;
		this.#timer = options.node.ports;
		this.#startedAtMs = this.#timer.now();
		this.#mark = new UnwrittenMark(options.stateDirectory);
		this.#writer = new HistoryWriter({
			node: options.node.self,
			clock: options.clock,
			synchronize: async () => this.#synchronize(),
			segmentBytes: Math.min(BATCH_BYTES, options.limits.limitBytes * CHECK_FRACTION),
			writing: async write => this.#asMutation('history', write),
			getLineageId: options.getLineageId,
			hasSpace: async bytes => this.#hasSpace('history', bytes),
			onIncomplete: () => this.requestScan(),
			onWritten: bytes => {
				this.#uncheckedBytes += bytes;
				if (this.#uncheckedBytes >= options.limits.limitBytes * CHECK_FRACTION) this.requestCheck();
			},
		});
		this.#openFiles = new OpenFileRecorder({
			tasks: options.node.tasks,
			getHandles: options.getHandles,
			read: async path => this.readFile(path),
			record: recorded => this.record(recorded),
		});
		this.clock.onStep = (...step) => {
			// Otherwise no event has used that time.
			if (this.#alignedMs !== this.clock.steadySinceMs) return;
			this.#writer.noteStep(...step);
			this.requestCheck();
		};
	}

	/** The cluster time in ms since the epoch. Throws as `loadHistory`. */
	async now(): Promise<number> {
		return (await this.#synchronize()) + monotonicMs();
	}

	/** The limits, and the usage at the last check by any node. */
	report(): HistoryReport {
		const summary = this.#summary;
		const since = summary === undefined ? null : new Date(Math.ceil(summary.beginMs)).toISOString();
		return {...this.#options.limits, since, bytes: summary?.bytes ?? null, clock: this.clock.report()};
	}

	/** Starts the background checks, and records what the previous run may have lost. */
	start(): void {
		const {node, cleanly} = this.#options;
		const {inheritedMs} = this.#mark;
		if (!cleanly || inheritedMs !== undefined) {
			this.#writer.addGap('crash', monotonicMs(), inheritedMs);
			this.#scheduleFlush(monotonicMs());
		}
		// The first check is not delayed.
		this.#dueMs.check = 0;
		const schedule = {on: [node.gateChanged], atLeastEveryMs: () => this.#getIdleMs()};
		this.#task = node.tasks.run('check the history', schedule, async () => this.#tick());
		this.#task.wake();
	}

	/** Stops the checks and flushes. Call after the overlay has stopped and before the private mount ends. */
	async stop(): Promise<void> {
		// A check may take minutes.
		void this.#task?.stop();
		this.#isStopping = true;
		await this.#options.untilDelivered();
		this.#openFiles.stop();
		if (this.#openFiles.hasUnrecorded) this.#writer.addGap('crash', monotonicMs());
		await this.flush();
		this.#cancelFlush?.();
		await this.#mark.drain();
	}

	/** Queues the changes of a request. An empty list stands for a request that failed and may have had an effect. */
	record(recorded: RecordedChanges): void {
		if (recorded.changes.length === 0) this.#writer.addGap('failure', recorded.atMs);
		else this.#writer.add(recorded);
		this.#openFiles.track(recorded);
		this.#scheduleFlush(recorded.atMs);
	}

	/** Records that the writers of these announcements are gone, before the announcements are removed. Never rejects. */
	async recordAbandoned(periods: readonly AnnouncedPeriod[]): Promise<void> {
		if (periods.length === 0) return;
		const [atMs, nowMs] = [monotonicMs(), this.clock.now()];
		// A period from before a step back would otherwise end years from now.
		const gaps = periods.map(({node, fromMs, untilMs}) => {
			const aheadMs = Math.max(0, untilMs - nowMs);
			return toGap({node, fromMs: fromMs - aheadMs, untilMs: untilMs - aheadMs});
		});
		this.record({atMs, changes: gaps});
		this.#unwrittenSinceMs = atMs + Math.min(...gaps.map(({fromMs}) => fromMs)) - nowMs;
		await this.flush();
	}

	/**
	 * Writes the events of all completed requests. Never rejects.
	 * @returns False if that fails or takes 2 s. The next run then detects a crash.
	 */
	async flush(): Promise<boolean> {
		const isWritten = await withTimeout(this.#tryFlush(), FLUSH_TIMEOUT_MS, () => false, this.#timer);
		if (!isWritten) await this.#setMark();
		return isWritten;
	}

	/** Like `flush`, but first waits briefly for the content of open files. */
	async flushForQuery(): Promise<boolean> {
		await this.#options.untilDelivered();
		await pollUntil(() => !this.#openFiles.hasUnrecorded, {...OPEN_FILE_WAIT, clock: this.#timer});
		return this.#tryFlush();
	}

	/** When this run of hekafsd began to record, in cluster time. */
	get startedMs(): number {
		return this.clock.now() - (this.#timer.now() - this.#startedAtMs);
	}

	/** Schedules a check of the limits, gaps and purges. */
	requestCheck(): void {
		if (this.#needs.check) return;
		this.#needs.check = true;
		this.#dueMs.check = Math.max(this.#dueMs.check, this.#timer.now() + CHECK_DELAY_MS);
		this.#task?.wake();
	}

	/**
	 * Call after a purge by any node. If the purge could not reach this node, it has missed the events that were unwritten
	 * then, which may have been written since.
	 */
	notePurge(): void {
		if (this.#writer.pendingBytes + this.#uncheckedBytes > 0) this.requestCheck();
	}

	/** Schedules a scan of the whole tree. Call after a change that bypassed the overlay. */
	requestScan(): void {
		this.#needs.scan = true;
		this.requestCheck();
	}

	/**
	 * Runs a query on the present history. Repeats it if the history is pruned meanwhile.
	 * @param waitMs How long to wait for the events of nodes that are writing. If a node has not written them by then,
	 *   the view has a gap.
	 * @throws HekafsError HEKAFS_MOUNT_LOST if the filesystem cannot be read; the errors of `query`.
	 */
	async read<T>(waitMs: number, query: (view: HistoryView) => Promise<T>): Promise<T> {
		if (waitMs > 0) await this.#options.untilImported?.();
		const attempt = async (files: HistoryFiles): Promise<T> => query(await this.#load(files, waitMs));
		const isPruned = (error: unknown): boolean => getErrorCode(error) === 'HEKAFS_BUSY';
		return whenReadable(
			() => this.#getFiles('history-reader'),
			async files =>
				retry(async () => attempt(files), isPruned, {intervalMs: 200, timeoutMs: 5000, clock: this.#timer}),
			this.#startedAtMs + STARTUP_WAIT_MS,
		);
	}

	/** Like `read`, but first scans a path if concurrent requests have left it uncertain which version came last. */
	async readSettled<T>(path: BytePath, waitMs: number, query: (view: HistoryView) => Promise<T>): Promise<T> {
		const settled = await this.read(waitMs, async view =>
			this.#getCheckFiles() !== undefined && hasOpenRace(view.timelines)
				? undefined
				: {result: await query(view)},
		);
		if (settled !== undefined) return settled.result;
		await this.scan(path, waitMs).catch((error: unknown) => this.#logProblem('cannot scan the tree', error));
		return this.read(waitMs, query);
	}

	/**
	 * Makes sure that the history has the present state of a path and of everything below it. Scans the whole tree if
	 * the history has an open gap.
	 * @param waitMs As for `read`.
	 * @returns The paths that could not be read.
	 * @throws HekafsError HEKAFS_MOUNT_LOST if writes are not allowed; HEKAFS_NO_SPACE if the differences do not fit
	 *   outside the disk reserve; the errors of `read`; the signal's reason.
	 */
	async scan(path: BytePath, waitMs: number, signal?: AbortSignal): Promise<readonly BytePath[]> {
		return this.#scanLock(async () =>
			this.read(waitMs, async view => {
				const {timelines} = view;
				const isWhole = lacksCompleteScan(timelines) || listOpenGaps(timelines).length > 0;
				this.#query = {};
				return this.#scan(view, isWhole ? '' : path, waitMs, signal).finally(() => (this.#query = undefined));
			}),
		);
	}

	/**
	 * Erases the past contents of a path. Call `scan` first. If this is interrupted, the next check of any node completes it.
	 * @throws HekafsError HEKAFS_BUSY if another node holds the lock for two minutes; as `scan`.
	 */
	async purge(order: RecordedPurge): Promise<void> {
		this.record({atMs: monotonicMs(), changes: [order]});
		this.requestCheck();
		await this.#writer.flush();
		const rewrite = async (): Promise<void> => {
			const isDone = await this.#withLock(async files => {
				await this.#requireSpace(estimateCheckpointBytes(applyPurges((await loadHistory(files)).timelines)));
				await this.#options.onPurges(await writeCheckpoint(files, applyPurges));
			});
			if (!isDone)
				throw new HekafsError('HEKAFS_BUSY', 'another node is checking the history', {remedy: 'Try again.'});
		};
		await retry(rewrite, error => getErrorCode(error) === 'HEKAFS_BUSY' || isRetryable(error), {
			...PURGE_RETRY,
			clock: this.#timer,
		});
	}

	/** Closes this node's descriptors of the history, so that the bricks free the removed files. Throws as `Backing.call`. */
	async closeFiles(): Promise<void> {
		for (const user of ['history', 'history-reader'] as const) await this.#getFiles(user)?.closeAppended();
	}

	/** Reads the present state of a file; see `readFileState`. */
	async readFile(path: BytePath): ReturnType<typeof readFileState> {
		return readFileState(this.#requireBacking('history-reader'), path, this.#options.limits.fileLimitBytes);
	}

	/** Whether events can be written now. */
	get isWritable(): boolean {
		return mayWrite(this.#options.node, this.#isStopping);
	}

	#getBacking(user: HistoryUser): Backing | undefined {
		const {current, switching} = this.#options.node;
		// A node that defers a switch has a fenced mount.
		return switching.isDeferred ? undefined : current?.backingFor(user);
	}

	#getFiles(user: HistoryUser): BackingCalls | undefined {
		const backing = this.#getBacking(user);
		return backing && bindBackingCalls(backing, () => CALL_TIMEOUT_MS);
	}

	#requireBacking(user: HistoryUser): Backing {
		const backing = this.#getBacking(user);
		if (backing === undefined) throw new HekafsError('HEKAFS_MOUNT_LOST', 'nothing is mounted');
		return backing;
	}

	async #hasSpace(user: HistoryUser, bytes: number): Promise<boolean> {
		const backing = this.#requireBacking(user);
		const freeBytes = await this.#options.readFreeBytes(backing, CALL_TIMEOUT_MS);
		if (this.#query !== undefined) this.#query.minFreeBytes ??= getQueryMinFreeBytes(freeBytes);
		return freeBytes - bytes >= (this.#query?.minFreeBytes ?? HISTORY_MIN_FREE_BYTES);
	}

	async #requireSpace(bytes: number): Promise<void> {
		if (!(await this.#hasSpace('history-reader', bytes))) throw historyNoSpaceError();
	}

	async #asMutation<T>(user: HistoryUser, write: (files: BackingCalls) => Promise<T>): Promise<T> {
		const files = this.#getFiles(user);
		if (files === undefined || !this.isWritable)
			throw new HekafsError('HEKAFS_MOUNT_LOST', 'cannot write the history while writes are refused');
		return asMutation(this.#options.node, async () => write(files));
	}

	/** Returns file access in which each change is a mutation of its own, so that a long task delays no switch. */
	#guardWrites(files: HistoryFiles): HistoryFiles {
		return {
			list: files.list,
			stat: files.stat,
			states: files.states,
			listCached: files.listCached,
			read: files.read,
			readAt: files.readAt,
			append: async (path, data, mode) => {
				await this.#requireSpace(data.length);
				return this.#asMutation('history-reader', async each => each.append(path, data, mode));
			},
			mkdir: async (...args) => this.#asMutation('history-reader', async each => each.mkdir(...args)),
			remove: async (...args) => this.#asMutation('history-reader', async each => each.remove(...args)),
			renameNoReplace: async (...args) =>
				this.#asMutation('history-reader', async each => each.renameNoReplace(...args)),
			writeAtomic: async (...args) =>
				this.#asMutation('history-reader', async each => each.writeAtomic(...args)),
		};
	}

	#scheduleFlush(sinceMs: number): void {
		this.#unwrittenSinceMs ??= sinceMs;
		if (this.#options.listAnnounced === undefined) void this.#setMark();
		if (this.#cancelFlush !== undefined || this.#isStopping) return;
		this.#cancelFlush = this.#timer.after(FLUSH_DELAY_MS, () => {
			const mayWait = this.#options.isAnnounced() && this.#writer.pendingBytes < DEFERRED_MAX_BYTES;
			// After a failure the events stay queued, and the next flush reports the error.
			const done = mayWait ? this.#writer.assignTimes().catch(() => undefined) : this.#tryFlush();
			void done.then(() => {
				this.#cancelFlush = undefined;
				if (this.#writer.pendingBytes > 0) this.#scheduleFlush(monotonicMs());
			});
		});
	}

	async #setMark(): Promise<void> {
		if (this.#unwrittenSinceMs === undefined) return;
		await this.#mark.set(this.#unwrittenSinceMs + this.#options.clock.update());
	}

	async #tryFlush(): Promise<boolean> {
		try {
			await this.#options.untilDelivered();
			await this.#writer.flush();
		} catch (error) {
			if (this.isWritable) this.#logProblem('cannot write the history', error);
			// A purge may run while these events are waiting.
			this.requestCheck();
			return false;
		}
		if (this.#writer.pendingBytes === 0) {
			this.#unwrittenSinceMs = undefined;
			this.#mark.clear();
		}
		return true;
	}

	/** Logs a problem unless it repeats the previous one, or the control loop reports it. */
	#logProblem(what: string, error: unknown): void {
		const problem = `${what}: ${getErrorCode(error)}`;
		if (problem === this.#lastProblem || isRetryable(error)) return;
		this.#lastProblem = problem;
		this.#options.node.ports.log(`${what}: ${describeError(error)}`);
	}

	/** As in `HistoryWriterOptions`. Reads the history only after a start or a step of the time. */
	async #synchronize(): Promise<number> {
		await this.clock.synchronize();
		if (this.#alignedMs === this.clock.steadySinceMs) return this.clock.update();
		const files = bindBackingCalls(this.#requireBacking('history'), () => CALL_TIMEOUT_MS);
		const {timelines} = await loadHistory(files).catch((error: unknown) => {
			// A scrub may repair the checkpoint, so changes must still be recorded.
			if (getErrorCode(error) !== 'HEKAFS_STATE_INVALID') throw error;
			return {timelines: buildTimelines([])};
		});
		await this.#alignClock(timelines);
		return this.clock.update();
	}

	/** Makes sure that new events follow the recorded ones. */
	async #alignClock(timelines: Timelines): Promise<void> {
		await this.clock.synchronize();
		for (const {leadMs} of timelines.periods) this.clock.raiseLead(leadMs);
		if (await this.clock.advancePast(Math.max(findLastRecorded(timelines), this.#writer.lastMs))) {
			this.#options.node.ports.log(
				"the servers' clocks are behind the history, which continues in order; check them with: hfs_config doctor",
			);
			this.requestScan();
		}
		this.#alignedMs = this.clock.steadySinceMs;
	}

	/** Asks the announced nodes to flush. Returns the periods whose events may still be unwritten after `waitMs`. */
	async #awaitWriters(waitMs: number): Promise<readonly AnnouncedPeriod[]> {
		const {listAnnounced = async () => Promise.resolve([]), flushWriter, clock} = this.#options;
		let pending = await listAnnounced();
		if (waitMs === 0) return pending;
		const flushes = [...new Set(pending.map(({node}) => node))].map(async writer => {
			const startedMs = (await flushWriter(writer)) ?? Infinity;
			// The events of an earlier run were lost with its process.
			pending = pending.filter(({node, fromMs}) => node !== writer || fromMs < startedMs);
		});
		const isOver = ({untilMs}: AnnouncedPeriod): boolean => untilMs < clock.now();
		const firstWaitMs = Math.min(waitMs, FIRST_REPLY_WAIT_MS);
		await withTimeout(Promise.all(flushes), firstWaitMs, () => undefined, this.#timer);
		await pollUntil(
			async () => {
				if (pending.every(isOver)) return true;
				const current = await listAnnounced();
				pending = pending.filter(a => current.some(b => a.node === b.node && a.fromMs === b.fromMs));
				return pending.every(isOver);
			},
			{intervalMs: 50, timeoutMs: waitMs - firstWaitMs, clock: this.#timer},
		);
		return pending;
	}

	/** As `loadHistory`, but decodes only what the recent calls on this mount have not read. */
	async #loadShared(files: HistoryFiles, extra: readonly HistoryEvent[] = []): Promise<LoadedHistory> {
		const generation = this.#options.node.current?.generation ?? 0;
		const reader = this.#readers.get(generation) ?? new FrameReader();
		this.#readers.set(generation, reader);
		return loadHistory(files, {extra, reader});
	}

	async #load(files: HistoryFiles, waitMs: number): Promise<HistoryView> {
		const {clock, node} = this.#options;
		// A step queues events, which the view must include.
		clock.update();
		const gaps = (await this.#awaitWriters(waitMs)).map(toGap);
		await this.#tryFlush();
		if (this.#unwrittenSinceMs !== undefined && !this.isWritable)
			gaps.push(
				toGap({node: node.self, fromMs: this.#unwrittenSinceMs + clock.update(), untilMs: clock.now()}),
			);
		const loaded = await this.#loadShared(
			files,
			gaps.map(change => ({timeMs: change.fromMs, node: change.subject, change})),
		);
		await this.#alignClock(loaded.timelines);
		return {...loaded, files, loader: new ContentLoader(files)};
	}

	async #scan(
		view: HistoryView,
		path: BytePath,
		waitMs: number,
		signal?: AbortSignal,
	): Promise<readonly BytePath[]> {
		const {limits, barriers} = this.#options;
		const startMs = await this.now();
		const backing = this.#requireBacking('history-reader');
		/** How much more may be queued before the free space is measured again. */
		let allowedBytes = 0;
		const observe: TreeScannerOptions['observe'] = async read => {
			let isBarred = false as boolean;
			await this.#writer.observe(async () => {
				const change = await read();
				isBarred = change !== undefined && (await barriers?.isBarred()) === true;
				if (change === undefined || isBarred) return undefined;
				const bytes = measureChange(change);
				if (bytes > allowedBytes) {
					await this.#requireSpace(this.#writer.pendingBytes + bytes + CHUNK_BYTES);
					allowedBytes = bytes + CHUNK_BYTES;
				}
				allowedBytes -= bytes;
				return change;
			});
			if (isBarred) return barriers!.wait().then(async () => observe(read));
			if (this.#writer.pendingBytes >= BATCH_BYTES) await this.#writer.flush();
		};
		const scanner = new TreeScanner({
			...view,
			backing,
			fileLimitBytes: limits.fileLimitBytes,
			isUp: this.#options.isUp,
			proveMirror: this.#options.proveMirror,
			observe,
			signal,
		});
		let missed: readonly BytePath[] = [path];
		let finishedMs = 0;
		for (let round = 0; round < SCAN_ROUNDS && missed.length > 0; round++) {
			for (const each of missed) await scanner.scan(each);
			finishedMs = monotonicMs();
			await this.#writer.flush();
			if (path !== '') return [...scanner.unreadable];
			missed = findUnvisited((await this.#load(view.files, waitMs)).timelines, scanner, startMs);
		}
		const unreadable = [...scanner.unreadable].sort();
		if (unreadable.length > 0) this.requestCheck();
		if (
			missed.length === 0 &&
			!unreadable.includes('') &&
			!isRepeatedScan(view.timelines, unreadable, startMs)
		) {
			const exceptions = unreadable.length > 0 ? {unreadable} : {};
			this.record({atMs: finishedMs, changes: [{kind: 'scan', startMs, ...exceptions}]});
			await this.#writer.flush();
		}
		return unreadable;
	}

	/** Returns file access for a check; undefined while none may run. */
	#getCheckFiles(): BackingCalls | undefined {
		// A scan or a checkpoint would use up the reserve of a nearly full disk.
		const {hasNoSpace, isCut} = this.#options.node.ports.gate;
		const mayCheck = this.isWritable && !hasNoSpace && !isCut;
		return mayCheck ? this.#getFiles('history-reader') : undefined;
	}

	/** Returns the time until `#tick` has work, unless a check is requested or the gate changes before. */
	#getIdleMs(): number {
		const {node} = this.#options;
		if (this.#getCheckFiles() === undefined)
			return this.#needs.check ? node.scaleInterval(POLL_MS) : times.fallbackMs;
		const hasWork = this.#needs.check || node.current?.generation !== this.#generation;
		return Math.max(this.#dueMs.check, hasWork ? 0 : this.#dueMs.summary) - this.#timer.now();
	}

	async #tick(): Promise<void> {
		const {isServer, node} = this.#options;
		const {now} = this.#timer;
		this.#writer.followLineage();
		const files = this.#getCheckFiles();
		if (files === undefined) return;
		const startMs = now();
		const lineageId = this.#options.getLineageId();
		// A recovered history is inexact until it is checked, so the rate limit does not apply.
		if (lineageId !== this.#lineageId) [this.#lineageId, this.#dueMs.check] = [lineageId, 0];
		if (startMs < this.#dueMs.check) return;
		try {
			if (startMs >= this.#dueMs.summary || node.current?.generation !== this.#generation) {
				const generation = node.current?.generation;
				const {isCopy} = await this.#readSummary(files);
				this.#generation = generation;
				const ageMs = Math.abs(this.clock.now() - this.clock.leadMs - (this.#summary?.checkedMs ?? 0));
				this.#needs.check ||= isCopy || (isServer() && ageMs > HOUR_MS);
				this.#dueMs.summary =
					now() + (this.#summary === undefined ? node.scaleInterval(POLL_MS) : SUMMARY_INTERVAL_MS);
			}
			if (!this.#needs.check) return;
			await this.#checkWithLock();
			this.#dueMs.check = now() + Math.max(CHECK_PAUSE_MIN_MS, computeCheckPause(now() - startMs));
		} catch (error) {
			this.#logProblem('cannot check the history', error);
			this.#dueMs.check = now() + (isRetryable(error) ? CHECK_PAUSE_MIN_MS : FAILED_CHECK_DELAY_MS);
		}
	}

	async #readSummary(files: HistoryFiles): Promise<{readonly directory: string; readonly isCopy: boolean}> {
		const directory = String((await files.stat(HISTORY_DIRECTORY))?.ino);
		const bytes = await files.read(SUMMARY_PATH, SUMMARY_MAX_BYTES);
		const decoded = bytes && decodeJson(bytes, summarySchema, SUMMARY_MAX_BYTES);
		this.#summary = decoded?.ok === true ? decoded.value : undefined;
		return {directory, isCopy: this.#summary !== undefined && this.#summary.directory !== directory};
	}

	/**
	 * Ends the part of the history that was copied from another volume. All inodes are new, and without this the next scan
	 * would cast doubt on everything since the previous one.
	 */
	async #recordCopy(files: HistoryFiles): Promise<void> {
		const entries = await listIntact(
			new DirectoryReader(this.#requireBacking('history-reader')),
			assumeBytePath(HISTORY_DIRECTORY),
		);
		const copiedMs = Math.min(...(entries ?? []).map(([, {statx}]) => readCtimeMs(statx)));
		const untilMs = await this.now();
		const fromMs = findLastChange((await loadHistory(files)).timelines, copiedMs + this.clock.leadMs) + 1;
		const gap = {
			kind: 'gap',
			cause: 'copied',
			subject: this.#options.node.self,
			fromMs,
			untilMs,
		} as const;
		this.record({atMs: monotonicMs(), changes: [{kind: 'scan', startMs: fromMs, endMs: fromMs}, gap]});
	}

	/** @returns False if another node holds the history's lock. */
	async #withLock(use: (files: HistoryFiles) => Promise<void>): Promise<boolean> {
		return this.#scanLock(async () => {
			const files = bindBackingCalls(this.#requireBacking('history-reader'), () => CALL_TIMEOUT_MS);
			const guarded = this.#guardWrites(files);
			if (this.#summary === undefined) await createHistoryDirectory(guarded);
			// The first call creates the lock file.
			if (!(await this.#asMutation('history-reader', async () => files.tryLock(HISTORY_LOCK_PATH))))
				return false;
			try {
				await use(guarded);
				return true;
			} finally {
				await files.unlock(HISTORY_LOCK_PATH);
				await files.closeAppended();
			}
		});
	}

	async #checkWithLock(): Promise<void> {
		await this.#withLock(async files => {
			const needs = this.#needs;
			this.#needs = {check: false, scan: false};
			try {
				await this.#check(files, needs.scan);
			} catch (error) {
				this.#needs = {check: true, scan: needs.scan || this.#needs.scan};
				throw error;
			}
		});
	}

	/** Scans the tree if the history is incomplete, prunes the history if it exceeds a limit, and writes the summary. */
	async #check(files: HistoryFiles, wantsScan: boolean): Promise<void> {
		const {clock} = this.#options;
		this.#uncheckedBytes = 0;
		const {directory, isCopy} = await this.#readSummary(files);
		if (isCopy) await this.#recordCopy(files);
		const view = await this.#load(files, 0);
		// The announcements of nodes that are writing now are gaps in the view, but not in the history.
		const isDue = ({untilMs}: HistoryGap): boolean => untilMs <= clock.now();
		const needsScan =
			wantsScan ||
			lacksCompleteScan(view.timelines) ||
			listOpenGaps(view.timelines).some(isDue) ||
			hasOpenRace(view.timelines);
		const unreadable = needsScan ? await this.#scan(view, '', FLUSH_TIMEOUT_MS) : [];
		await this.#enforceLimits(files, directory);
		if (unreadable.length > 0)
			throw new HekafsError('HEKAFS_STATE_UNREADABLE', 'some files cannot be read, as in a split brain');
	}

	/** @param directory As in the summary. */
	async #enforceLimits(files: HistoryFiles, directory: string): Promise<void> {
		const {limits} = this.#options;
		await this.#writer.flush(true);
		const loaded = await this.#loadShared(files);
		let {timelines} = loaded;
		this.#needs.check ||= timelines.beginMs === undefined || listOpenGaps(timelines).length > 0;
		if (timelines.beginMs === undefined) return;
		const startedMs = this.#summary?.startedMs ?? timelines.beginMs;
		const horizonMs = findHorizon(timelines, limits.days * DAY_MS);
		let past = measurePast(timelines);
		if (
			past.bytes > limits.limitBytes ||
			past.oldestMs < horizonMs - DAY_MS ||
			loaded.segments.size > SEGMENTS_MAX ||
			(timelines.purges.length > 0 && (loaded.hasRepeats || applyPurges(timelines) !== timelines))
		) {
			const isOver = past.bytes > limits.limitBytes;
			const limitBytes = limits.limitBytes * (isOver ? 1 - 2 * CHECK_FRACTION : 1);
			const retain = (all: Timelines): Timelines => prune(applyPurges(all), horizonMs, limitBytes);
			await this.#requireSpace(estimateCheckpointBytes(retain(timelines)));
			timelines = await writeCheckpoint(files, retain);
			past = measurePast(timelines);
		} else await removeReplaced(files, loaded);
		this.#summary = {
			format: 1,
			directory,
			checkedMs: this.clock.now() - this.clock.leadMs,
			startedMs,
			beginMs: toWallTime(timelines, timelines.beginMs!),
			bytes: past.bytes,
		};
		await files.writeAtomic(SUMMARY_PATH, encodeJson(this.#summary), HISTORY_FILE_MODE);
		if (timelines.purges.length > 0) await this.#options.onPurges(timelines);
	}
}
