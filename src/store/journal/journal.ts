/** The journal's facade: writes this node's records, follows other nodes' records, and serves `log`. */
import pLimit from 'p-limit';
import {type Backing, bindBackingCalls} from '../../system/backing/backing.ts';
import {describeError} from '../../system/errors.ts';
import {JournalTailer, type SavedPositions} from './tailer.ts';
import {type SegmentItem, type JournalRecord, decodeEntry, encodeRecord, RECORD_WAIT_MS} from './format.ts';
import {GapDetector, type SavedGaps} from './gaps.ts';
import {type JournalCounter} from './journal-counter.ts';
import {JournalWriter} from './writer.ts';
import {matchesQuery, toRecordLines, type LogLine, type LogQuery} from './log.ts';
import {type JournalFiles, type JournalNode, type JournalOverlay} from './ports.ts';
import {whenReadable} from '../availability.ts';
import {PastRecords} from './past-records.ts';
import {formatVector, joinVectors, type VersionVector} from './vector.ts';
import {times} from '../../system/times.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {limitDutyCycle, type Task} from '../../system/util/tasks.ts';
import {mergeCalls, pollUntil, withTimeout} from '../../system/util/wait.ts';
import {asMutation, mayWrite} from '../node.ts';
import {BusyWriters} from './busy-writers.ts';
import {type LastLines, readLog} from './read-log.ts';

/** Deadline for each call. Users never wait this long for the journal, but a hung call must be detected. */
const TIMEOUT_MS = 10_000;

/** Wraps a `Backing` for use by the journal, with the journal's deadline on each call. */
export const bindJournalFiles = (backing: Backing): JournalFiles =>
	bindBackingCalls(backing, () => TIMEOUT_MS);

/** How long a record waits for further ones, so that they share an append. */
const WRITE_DELAY_MS = 100;
/** How often the journals of other nodes are polled while they may have new records. GlusterFS has no event for that. */
const FOLLOW_MS = 1000;
/** On busy servers, all journal work is limited to a sixth of the time in favour of users. */
const limitWrites = limitDutyCycle(1 / 12, 1000);
const limitPolls = limitDutyCycle(1 / 20, 5000);
/** How long shutdown waits for the last records. */
const FLUSH_TIMEOUT_MS = 3000;
/** How long readers wait for the filesystem after startup; it is usually mounted by then. */
const STARTUP_WAIT_MS = 10_000;

/** A record of this node that is not in the journal yet, and its encoding. */
export interface QueuedRecord {
	readonly record: JournalRecord;
	readonly payload: Buffer;
}

/** What a `Journal` has read, for the next process. */
export interface SavedJournals extends SavedPositions {
	readonly vector: VersionVector;
	readonly gaps: SavedGaps;
}

export interface JournalOptions {
	readonly node: JournalNode;
	readonly counter: Pick<JournalCounter, 'start' | 'cleanly' | 'reserveAhead' | 'close'>;
	/** Returns undefined while the overlay is not mounted. */
	readonly overlay: () => JournalOverlay | undefined;
	/** As in `JournalWriterOptions`. */
	readonly clockOffsetMs?: () => number;
	/**
	 * Called with the records of all nodes, including this one, as they become known.
	 * @param areNew False for the past records that are replayed after each start.
	 */
	readonly onRecords?: (node: NodeUuid, records: readonly JournalRecord[], areNew: boolean) => void;
	/** Called with this node's records as soon as their requests have queued them. */
	readonly onQueued?: (queued: readonly QueuedRecord[]) => void;
	/** Whether another node's journal may have new records. Otherwise the journals are polled rarely. Default: true. */
	readonly mayHaveNewRecords?: () => boolean;
	/** Called on a gap in another node's journal, with its start in ms since the epoch by that node's clock. */
	readonly onMissing?: (sinceMs: number) => void;
	/** The result of `save` in the previous process. */
	readonly saved?: SavedJournals | undefined;
	/** With `isResumed`, receives all records in the background, since `onRecords` gets only those after `saved`. */
	readonly onPastRecords?: (node: NodeUuid, records: readonly JournalRecord[]) => void;
}

export interface JournalStats {
	/** The last counter seen from each node. */
	readonly counters: ReadonlyMap<string, number>;
	/** Records of this node that are not written yet. */
	readonly waiting: number;
	/** Records lost because a buffer was full. */
	readonly dropped: number;
}

/** Runs the journal's writer and tailer, and answers queries about them. */
export class Journal {
	readonly busyWriters = new BusyWriters();
	readonly #options: JournalOptions;
	/** The last argument of `followLineage`. */
	#lineageId: string | undefined;
	/** The highest counter seen from each node. */
	readonly #vector = new Map<NodeUuid, number>();
	/** As in `JournalWriterOptions`. */
	#seenAtMs = 0;
	readonly #writer: JournalWriter;
	readonly #tailer: JournalTailer;
	readonly #gaps = new GapDetector();
	readonly #listeners = new Set<(line: LogLine) => void>();
	#tasks: readonly Task[] = [];
	/** The records that `collect` has taken from the ring, and the writer has not. */
	readonly #collected: Buffer[] = [];
	#writeSoon = (): void => undefined;
	/** Polls the journals once another node has had the time to write its queued records. */
	pollSoon = (): void => undefined;
	#past: PastRecords | undefined;
	#stopping = false;
	/** The number of dropped records at the last `writePending`. */
	#droppedBefore = 0;
	readonly #followLock = pLimit(1);
	readonly #startedAtMs: number;

	constructor(options: JournalOptions) {
		this.#options = options;
		const {node, counter, overlay} = options;
		this.#startedAtMs = node.ports.now();
		this.#writer = new JournalWriter({
			node: node.self,
			run: Date.now(),
			cleanly: counter.cleanly,
			start: counter.start,
			now: node.ports.now,
			drain: () => {
				this.collect();
				return this.#collected.splice(0);
			},
			release: () => overlay()?.records.release(this.#collected),
			files: () => (mayWrite(node, this.#stopping) ? this.#files() : undefined),
			seen: () => this.#remoteVector(),
			clockOffsetMs: options.clockOffsetMs,
			seenAtMs: () => this.#seenAtMs,
			onRecords: records => {
				this.busyWriters.add(node.self, records);
				this.#apply(node.self, records);
			},
			onProblem: problem => node.ports.log(`cannot write the journal: ${describeError(problem)}`),
		});
		this.#tailer = new JournalTailer({
			// A node that defers a switch has a fenced mount.
			files: () => (node.switching.isDeferred ? undefined : this.#files()),
			isHealed: () => node.ports.gate.isHealed,
			now: node.ports.now,
			onlyOnce: each => each === node.self,
			onEntries: (from, entries) => this.#read(from, entries),
			onDamage: from => {
				if ((this.#tailer.isCaughtUp || this.isResumed) && from !== node.self)
					options.onMissing?.(this.#gaps.getLastTimeMs(from));
			},
			saved: options.saved,
			onResume: () => this.#resume(options.saved!),
		});
	}

	/** Whether `onRecords` and `onMissing` continue exactly where `JournalOptions.saved` has ended. */
	get isResumed(): boolean {
		return this.#past !== undefined;
	}

	/** Call after `stop`. Returns undefined if a journal has never been read to its end, or a record is unwritten. */
	save(): SavedJournals | undefined {
		const ownCounter = this.#options.overlay()?.records.counter;
		if (ownCounter === undefined || !this.#tailer.isCaughtUp || this.#writer.waiting > 0) return undefined;
		const vector = new Map(this.#vector);
		return {frames: this.#tailer.saveFrames(), ownCounter, vector, gaps: this.#gaps.save()};
	}

	#resume({vector, gaps}: SavedJournals): void {
		const {node, onPastRecords} = this.#options;
		for (const [each, counter] of joinVectors([vector, this.#vector])) this.#vector.set(each, counter);
		this.#gaps.restore(gaps);
		this.#past = new PastRecords(
			node.tasks,
			() => (node.switching.isDeferred ? undefined : this.#files()),
			(from, entries) => onPastRecords?.(from, this.#selectRecords(from, entries)),
		);
	}

	/**
	 * Discards what is cached about this node's files in the volume when the lineage changes. A recovered volume may lack
	 * them or have shorter ones, and other nodes would not read what is appended below their old position.
	 * @param lineageId The result of `formatLineageId` for the mounted set.
	 */
	followLineage(lineageId: string): void {
		if (lineageId !== (this.#lineageId ?? lineageId)) this.#writer.closeSegment();
		this.#lineageId = lineageId;
	}

	/** The version vector of the whole filesystem as seen by this node, formatted as one line. */
	get version(): string {
		return formatVector(this.#vector);
	}

	/** Statistics for the metrics. */
	get figures(): JournalStats {
		return {
			counters: this.#vector,
			waiting: this.#writer.waiting + this.#collected.length,
			dropped: this.#writer.dropped + (this.#options.overlay()?.records.dropped ?? 0),
		};
	}

	/** Starts the background tasks. */
	start(): void {
		const {node, overlay, counter} = this.#options;
		const records = overlay()?.records;
		let hasBacklog = false;
		const write = node.tasks.run(
			'write the journal',
			{atLeastEveryMs: () => (hasBacklog ? WRITE_DELAY_MS : Infinity), pauseMs: limitWrites},
			async () => {
				if (records !== undefined) void counter.reserveAhead(records.counter);
				await asMutation(node, async () => this.#writer.flush(false));
				hasBacklog = this.#writer.waiting > 0;
			},
		);
		let polledMs = -Infinity;
		const follow = node.tasks.run(
			'read the journals',
			{atLeastEveryMs: () => node.scaleProbeInterval(FOLLOW_MS), pauseMs: limitPolls},
			async () => {
				const isDue = !this.isCaughtUp || node.ports.now() - polledMs >= times.fallbackMs;
				if (!isDue && this.#options.mayHaveNewRecords?.() === false) return;
				polledMs = node.ports.now();
				await this.#follow();
			},
		);
		this.#tasks = [write, follow];
		this.#writeSoon = mergeCalls(node.ports, WRITE_DELAY_MS, write.wake);
		this.pollSoon = mergeCalls(node.ports, 2 * WRITE_DELAY_MS, follow.wake);
		// Records from before the start are announced by no push.
		if (this.figures.waiting > 0) write.wake();
		if (records !== undefined) void this.#collectUntilStopped(records);
	}

	async #collectUntilStopped(records: JournalOverlay['records']): Promise<void> {
		while (!this.#stopping) {
			await records.untilPushed();
			this.collect();
		}
	}

	/** Passes the records that requests have queued so far to `onQueued`. */
	collect(): void {
		const payloads = this.#options.overlay()?.records.drain() ?? [];
		if (payloads.length === 0) return;
		const queued = payloads.flatMap(payload => {
			this.#collected.push(payload);
			const entry = decodeEntry(payload);
			return entry.kind === 'record' ? [{record: entry.record, payload}] : [];
		});
		this.#writeSoon();
		this.#options.onQueued?.(queued);
	}

	/** See `JournalTailer.isCaughtUp`. */
	get isCaughtUp(): boolean {
		return this.#tailer.isCaughtUp;
	}

	/** Writes all pending records. Gives up after 3 s. */
	async flush(): Promise<void> {
		await withTimeout(this.#writer.flush(), FLUSH_TIMEOUT_MS, () => undefined, this.#options.node.ports);
	}

	/** Writes all pending records for a request that waits for them. Tries until that request stops waiting. */
	async flushForRequest(): Promise<void> {
		const {node} = this.#options;
		const schedule = {intervalMs: WRITE_DELAY_MS, timeoutMs: RECORD_WAIT_MS, clock: node.ports};
		await pollUntil(async () => asMutation(node, async () => this.#writer.flush()), schedule);
	}

	/**
	 * Writes all pending records. Never rejects.
	 * @returns Whether every record since the last call is in the journal.
	 */
	async writePending(): Promise<boolean> {
		const isWritten = await this.#writer.flush();
		const {dropped} = this.figures;
		const isComplete = isWritten && dropped === this.#droppedBefore;
		this.#droppedBefore = dropped;
		return isComplete;
	}

	/**
	 * Adds a purge to the audit trail, and flushes.
	 * @param pid Of `hfs_config`, which only root can use.
	 */
	async recordPurge(path: Uint8Array, pid: number): Promise<void> {
		const records = this.#options.overlay()?.records;
		const outcome = {operation: 'purge', path, to: null, errno: 0, writes: 0, bytes: 0, after: null} as const;
		records?.push(
			encodeRecord({
				...outcome,
				uid: 0,
				pid,
				command: 'hfs_config',
				counter: records.nextCounter(),
				timeMs: Date.now(),
			}),
		);
		await this.flush();
	}

	/** Stops the tasks and flushes. Call this after the overlay has stopped and before the `Backing` is unmounted. */
	async stop(): Promise<void> {
		for (const task of this.#tasks) void task.stop();
		this.#past?.stop();
		this.#stopping = true;
		await this.flush();
		const last = this.#options.overlay()?.records.counter;
		if (last !== undefined && this.figures.waiting === 0) this.#options.counter.close(last);
	}

	/**
	 * Reads the audit trail; see `readLog`.
	 * @throws HekafsError HEKAFS_MOUNT_LOST if the filesystem cannot be read.
	 */
	async log(query: LogQuery, tail?: LastLines): Promise<readonly LogLine[]> {
		await this.#writer.flush();
		return this.#whenReadable(async files => readLog(files, query, tail));
	}

	/**
	 * Calls `onLine` for each matching line from now on.
	 * @returns A function that unsubscribes.
	 */
	follow(query: LogQuery, onLine: (line: LogLine) => void): () => void {
		const listener = (line: LogLine): void => {
			if (matchesQuery(line, query)) onLine(line);
		};
		this.#listeners.add(listener);
		return () => this.#listeners.delete(listener);
	}

	/**
	 * Reads all journals to their current end. Never rejects.
	 * @param extent `all` also waits for `onPastRecords`.
	 */
	async catchUp(extent: 'new' | 'all' = 'new'): Promise<void> {
		await this.#follow();
		if (extent === 'all') await this.#past?.read();
	}

	/**
	 * Like `catchUp`, but proves that every record written before this call has been delivered or reported missing.
	 * @throws As `JournalTailer.readToEnd`.
	 */
	async readToEnd(): Promise<void> {
		await this.#followLock(async () => this.#tailer.readToEnd());
	}

	/**
	 * Like `catchUp`, but reads at most one journal unless their directory was touched. Cheap enough to call ten times per
	 * second. Never rejects.
	 * @returns Whether all journals have been read to their end once, so that further records are new.
	 */
	async pollFast(): Promise<boolean> {
		await this.#follow(true);
		return this.#tailer.isCaughtUp;
	}

	/** Like `pollFast`, but rejects if a journal cannot be read. */
	async readIfTouched(): Promise<void> {
		await this.#followLock(async () => this.#tailer.tick(true));
	}

	/** File access through the current mount; undefined while nothing is mounted. */
	get files(): JournalFiles | undefined {
		return this.#files();
	}

	/**
	 * Runs `write` as an in-flight mutation, so that a change of the server set waits for it.
	 * @returns undefined if writes are not allowed now.
	 */
	async writing<T>(write: (files: JournalFiles) => Promise<T>): Promise<T | undefined> {
		const [{node}, files] = [this.#options, this.#files()];
		if (files === undefined || node.ports.gate.isCut || !mayWrite(node, this.#stopping)) return undefined;
		return asMutation(node, async () => write(files));
	}

	async #whenReadable<T>(read: (files: JournalFiles) => Promise<T>): Promise<T> {
		return whenReadable(
			() => this.#files(),
			read,
			this.#startedAtMs + STARTUP_WAIT_MS,
			this.#options.node.ports,
		);
	}

	#files(): JournalFiles | undefined {
		const backing = this.#options.node.current?.backingFor('journal');
		return backing && bindJournalFiles(backing);
	}

	async #follow(isFastPoll = false): Promise<void> {
		// The control loop handles mount errors; the next tick resumes from the same position.
		return this.#followLock(async () => this.#tailer.tick(isFastPoll).catch(() => undefined));
	}

	#remoteVector(): ReadonlyMap<NodeUuid, number> {
		return new Map([...this.#vector].filter(([node]) => node !== this.#options.node.self));
	}

	/** Omits the records of this run, which were already applied when they were written. */
	#selectRecords(node: NodeUuid, entries: readonly SegmentItem[]): readonly JournalRecord[] {
		const lastCounter = node === this.#options.node.self ? this.#options.counter.start : Infinity;
		return entries.flatMap(entry =>
			entry.kind === 'record' && entry.record.counter <= lastCounter ? [entry.record] : [],
		);
	}

	#read(node: NodeUuid, entries: readonly SegmentItem[]): void {
		const own = node === this.#options.node.self;
		const records = this.#selectRecords(node, entries);
		const missingSinceMs = own ? undefined : this.#gaps.findGap(node, entries);
		if (missingSinceMs !== undefined && (this.#tailer.isCaughtUp || this.isResumed))
			this.#options.onMissing?.(missingSinceMs);
		this.#seenAtMs = Date.now();
		if (!own && this.#tailer.isCaughtUp) this.busyWriters.add(node, records);
		this.#apply(node, records);
	}

	#apply(node: NodeUuid, records: readonly JournalRecord[]): void {
		for (const record of records) {
			this.#vector.set(node, Math.max(record.counter, this.#vector.get(node) ?? 0));
			for (const listener of this.#listeners) toRecordLines(node, record).forEach(line => listener(line));
		}
		this.#options.onRecords?.(node, records, this.#tailer.isCaughtUp);
	}
}
