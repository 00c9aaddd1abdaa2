/** Gives this node's changes their cluster time, and appends them to its segments in batches. */
import pLimit from 'p-limit';
import {getErrorCode} from '../../system/errors.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {type ClusterClock} from './clock.ts';
import {
	encodeBatch,
	type GapCause,
	type HistoryChange,
	type HistoryEvent,
	type RecordedChanges,
	EMPTY_FRAME,
	type ClockPeriod,
} from './events.ts';
import {EVENT_COST_BYTES} from './retention.ts';
import {
	appendChunks,
	createHistoryDirectory,
	DataFileWriter,
	type HistoryFiles,
	listHistoryFiles,
	SEGMENT_MAX_MS,
	SEGMENT_NAME,
	toDataName,
	formatSegmentName,
} from './store.ts';
import {type TimeSpan} from './timelines.ts';

/** How much may wait in memory. Further contents of users above an equal share are dropped, and at twice this much all events. */
const PENDING_MAX_BYTES = 64 << 20;
/** The size of a batch, unless one request is larger. */
export const BATCH_BYTES = 4 << 20;
/** Smaller batches are written into the disk reserve, like the journal, and need no statfs(2). */
const SMALL_DATA_BYTES = 16 << 10;
/** Separates the times of a node's events. A power of two, so that sums are exact. */
const TICK_MS = 1 / 1024;
/** How often a node records that its `ClockPeriod` continues. */
const PERIOD_INTERVAL_MS = 3_000_000;
/** How long an event may wait before it gets its time. */
export const FLUSH_DELAY_MS = 1000;

/** Dependencies of `HistoryWriter`. */
export interface HistoryWriterOptions {
	readonly node: string;
	readonly clock: Pick<ClusterClock, 'leadMs' | 'steadySinceMs'>;
	/** Resolves with the cluster time minus `monotonicMs`, once that time is not behind the history. May throw as `writing`. */
	readonly synchronize: () => Promise<number>;
	/** A new segment is started beyond this size. */
	readonly segmentBytes: number;
	/**
	 * Runs `write` as a mutation that the gate has admitted.
	 * @throws If writes are not allowed now, and the errors of `write`.
	 */
	readonly writing: (write: (files: HistoryFiles) => Promise<void>) => Promise<void>;
	/** Identifies the volume in use, which a recovery replaces. Undefined if there is none, or it has no lineage. */
	readonly getLineageId: () => string | undefined;
	/** Whether this many bytes fit outside the disk reserve. Throws as `Backing.call`. */
	readonly hasSpace: (bytes: number) => Promise<boolean>;
	/** Called when the history needs a scan, because it has a gap or lacks a content. */
	readonly onIncomplete: () => void;
	/** Called after each batch with its size, as it counts towards the limit. */
	readonly onWritten: (bytes: number) => void;
}

interface OpenSegment {
	readonly name: string;
	readonly data: DataFileWriter;
	readonly lineageId: string | undefined;
	/** As `monotonicMs`. */
	readonly openedMs: number;
	bytes: number;
}

const getData = (change: HistoryChange): Uint8Array | undefined =>
	change.kind === 'inode' && typeof change.content === 'object' && change.content.data instanceof Uint8Array
		? change.content.data
		: undefined;

/** Returns the bytes that a change counts towards the limits. */
export const measureChange = (change: HistoryChange): number =>
	EVENT_COST_BYTES + (getData(change)?.length ?? 0);

const withoutData = (change: HistoryChange): HistoryChange =>
	change.kind === 'inode' && (getData(change)?.length ?? 0) > 0 ? {...change, content: 'unrecorded'} : change;

/** Buffers and writes the events of this node. */
export class HistoryWriter {
	readonly #options: HistoryWriterOptions;
	readonly #flushLock = pLimit(1);
	#recorded: RecordedChanges[] = [];
	/** Events that have their time, which a retry must not change: readers recognize a repeated batch by it. */
	#timed: HistoryEvent[] = [];
	/** The gaps to record; see `addGap`. Repeated failures extend one gap. */
	readonly #gaps = new Map<GapCause, TimeSpan & {readonly earliestMs: number}>();
	#pendingBytes = 0;
	/** The part of `#pendingBytes` that each UID has caused. */
	readonly #bytesByUser = new Map<number | undefined, number>();
	#lineageId: string | undefined;
	#segment: OpenSegment | undefined;
	#lastMs = 0;
	#offsetMs = 0;
	/** When events last got their time, and when a `ClockPeriod` was last among them, as `monotonicMs`. */
	#timedMs = -Infinity;
	#periodMs = -Infinity;

	constructor(options: HistoryWriterOptions) {
		this.#options = options;
	}

	/** The size of the events that are not written yet. */
	get pendingBytes(): number {
		return this.#pendingBytes + this.#gaps.size * EVENT_COST_BYTES;
	}

	/** The cluster time of the latest event or period, written or not. */
	get lastMs(): number {
		return this.#lastMs;
	}

	/** Queues the changes of a request. */
	add(recorded: RecordedChanges): void {
		this.followLineage();
		if (this.#pendingBytes > 2 * PENDING_MAX_BYTES) {
			this.addGap('overload', recorded.atMs);
			return;
		}
		const isFull =
			this.#pendingBytes > PENDING_MAX_BYTES &&
			(this.#bytesByUser.get(recorded.uid) ?? 0) > PENDING_MAX_BYTES / this.#bytesByUser.size;
		const changes = isFull ? recorded.changes.map(withoutData) : recorded.changes;
		this.#recorded.push({...recorded, changes});
		for (const change of changes) {
			this.#count(recorded.uid, measureChange(change));
			if (change.kind === 'gap' || (change.kind === 'inode' && change.content === 'unrecorded'))
				this.#options.onIncomplete();
		}
	}

	/** After a recovery all inode numbers are new, so this replaces the queued events by a gap, and requests a scan. */
	followLineage(): void {
		const previous = this.#lineageId;
		this.#lineageId = this.#options.getLineageId() ?? previous;
		if (previous === undefined || previous === this.#lineageId) return;
		this.#periodMs = -Infinity;
		const queued = [
			...this.#timed.map(({timeMs, change}) => ({atMs: timeMs - this.#offsetMs, changes: [change]})),
			...this.#recorded,
		];
		[this.#timed, this.#recorded, this.#pendingBytes] = [[], [], 0];
		this.#bytesByUser.clear();
		for (const {atMs, changes} of queued)
			for (const change of changes)
				if (change.kind === 'gap') this.add({atMs, changes: [change]});
				else this.addGap('copied', atMs);
		this.#options.onIncomplete();
	}

	/**
	 * Queues what a scan reads from the tree, with the time before the read. No flush runs meanwhile, because the event of
	 * a concurrent change must get the later time.
	 * @throws The errors of `read`.
	 */
	async observe(read: () => Promise<HistoryChange | undefined>): Promise<void> {
		await this.#flushLock(async () => {
			const atMs = monotonicMs();
			const change = await read();
			if (change !== undefined) this.add({atMs, changes: [change]});
		});
	}

	/**
	 * Queues a gap in this node's changes that lasts until now.
	 * @param fromMs As `monotonicMs`.
	 * @param earliestMs A cluster time at which the gap begins instead, if that is earlier.
	 */
	addGap(cause: GapCause, fromMs: number, earliestMs = Infinity): void {
		const known = this.#gaps.get(cause) ?? {fromMs, earliestMs};
		this.#gaps.set(cause, {
			fromMs: Math.min(fromMs, known.fromMs),
			earliestMs: Math.min(earliestMs, known.earliestMs),
			untilMs: monotonicMs(),
		});
		this.#options.onIncomplete();
	}

	/**
	 * Queues the period that a step of the cluster time ends. Adds a gap if events have got their time around the step,
	 * which other nodes notice sooner or later. The parameters are those of `ClusterClock.onStep`.
	 */
	noteStep(earliestMs: number, ended: ClockPeriod): void {
		this.add({atMs: monotonicMs(), changes: [ended]});
		this.#lastMs = Math.max(this.#lastMs, ended.untilMs);
		const fromMs = earliestMs - FLUSH_DELAY_MS;
		if (this.#timedMs >= fromMs) this.addGap('clock', monotonicMs(), fromMs + this.#offsetMs);
	}

	/** Gives the queued events their time without writing them. Throws as `flush`. */
	async assignTimes(): Promise<void> {
		return this.#flushLock(async () =>
			this.#recorded.length > 0 ? this.#synchronizeAndAssign() : undefined,
		);
	}

	async #synchronizeAndAssign(): Promise<void> {
		const offsetMs = await this.#options.synchronize();
		this.followLineage();
		this.#assignTimes(offsetMs);
	}

	/**
	 * Writes everything that is queued. Concurrent calls are serialized.
	 * @param confirmsTime Whether to write a `ClockPeriod` that is due even if nothing is queued.
	 * @throws The errors of `HistoryWriterOptions.writing`. The events then stay queued.
	 */
	async flush(confirmsTime = false): Promise<void> {
		return this.#flushLock(async () => {
			if (this.pendingBytes === 0 && !(confirmsTime && this.#isPeriodDue)) return;
			await this.#synchronizeAndAssign();
			while (this.#timed.length > 0) {
				let bytes = 0;
				// A crash must not separate the names of one request. New inodes precede them, and are unreachable until then.
				const end = this.#timed.findIndex(
					({change, counter}, i) =>
						(bytes += measureChange(change)) >= BATCH_BYTES &&
						(counter === undefined ||
							getData(change) !== undefined ||
							counter !== this.#timed[i + 1]?.counter),
				);
				const batch = this.#timed.slice(0, end < 0 ? undefined : end + 1);
				const lineageId = this.#lineageId;
				const write = async () => this.#options.writing(async files => this.#write(files, batch, lineageId));
				await write().catch(async (error: unknown) => {
					// A checkpoint has sealed the segment.
					if (getErrorCode(error) !== 'HEKAFS_STATE_INVALID') throw error;
					await write();
				});
				this.followLineage();
				if (lineageId !== undefined && lineageId !== this.#lineageId) return;
				this.#timed = this.#timed.slice(batch.length);
				for (const {uid, change} of batch) this.#count(uid, -measureChange(change));
				this.#options.onWritten(bytes);
			}
		});
	}

	#count(uid: number | undefined, bytes: number): void {
		this.#pendingBytes += bytes;
		const total = (this.#bytesByUser.get(uid) ?? 0) + bytes;
		if (total > 0) this.#bytesByUser.set(uid, total);
		else this.#bytesByUser.delete(uid);
	}

	get #isPeriodDue(): boolean {
		return this.#periodMs < Math.max(this.#options.clock.steadySinceMs, monotonicMs() - PERIOD_INTERVAL_MS);
	}

	/** The period precedes the queued events and includes them, because it determines their wall time. */
	#queuePeriod(): void {
		const {steadySinceMs, leadMs} = this.#options.clock;
		this.#periodMs = monotonicMs();
		const atMs = this.#recorded.reduce((earliest, each) => Math.min(earliest, each.atMs), this.#periodMs);
		const span = {
			fromMs: Math.min(atMs, steadySinceMs) + this.#offsetMs,
			untilMs: this.#periodMs + this.#offsetMs,
		};
		this.#recorded.unshift({atMs, changes: [{kind: 'clock', ...span, leadMs}]});
		this.#count(undefined, EVENT_COST_BYTES);
	}

	#assignTimes(offsetMs: number): void {
		const {node} = this.#options;
		[this.#offsetMs, this.#timedMs] = [offsetMs, monotonicMs()];
		for (const [cause, {fromMs, untilMs, earliestMs}] of this.#gaps) {
			const span = {fromMs: Math.min(earliestMs, fromMs + offsetMs), untilMs: untilMs + offsetMs};
			this.#recorded.push({atMs: untilMs, changes: [{kind: 'gap', cause, subject: node, ...span}]});
			this.#count(undefined, EVENT_COST_BYTES);
		}
		this.#gaps.clear();
		if (this.#isPeriodDue) this.#queuePeriod();
		for (const {atMs, changes, uid, counter} of this.#recorded.sort((a, b) => a.atMs - b.atMs))
			for (const change of changes) {
				// With a lead of centuries, the sum would lose the tick.
				const tickMs = Math.max(TICK_MS, this.#lastMs * Number.EPSILON);
				this.#lastMs = Math.max(atMs + offsetMs, this.#lastMs + tickMs);
				this.#timed.push({timeMs: this.#lastMs, node, uid, counter, change});
			}
		this.#recorded = [];
	}

	async #write(
		files: HistoryFiles,
		batch: readonly HistoryEvent[],
		lineageId: string | undefined,
	): Promise<void> {
		const dataBytes = batch.reduce((sum, {change}) => sum + (getData(change)?.length ?? 0), 0);
		const fits = dataBytes < SMALL_DATA_BYTES || (await this.#options.hasSpace(dataBytes));
		if (!fits) this.#options.onIncomplete();
		const segment = await this.#openSegment(files, lineageId);
		// A partial append hides later frames from readers, so a segment is not used again after a failure.
		this.#segment = undefined;
		const events = batch.map(event => {
			const {change} = event;
			if (!fits) return {...event, change: withoutData(change)};
			const data = getData(change);
			if (data === undefined || change.kind !== 'inode' || typeof change.content !== 'object') return event;
			return {...event, change: {...change, content: {...change.content, data: segment.data.add(data)}}};
		});
		const append = async (frame: Buffer): Promise<void> => {
			await appendChunks(files, segment.name, frame, segment.bytes);
			segment.bytes += frame.length;
		};
		// Only a log that has a size reveals that a checkpoint has removed it together with the data.
		if (segment.bytes === 0 && segment.data.bytes > 0) await append(EMPTY_FRAME);
		await segment.data.flush(files);
		await append(encodeBatch({events}));
		this.#segment = segment;
	}

	async #openSegment(files: HistoryFiles, lineageId: string | undefined): Promise<OpenSegment> {
		const {node, segmentBytes} = this.#options;
		const segment = this.#segment;
		const isUsable =
			segment !== undefined &&
			// The copy of a segment in a recovered volume may be shorter, or missing.
			segment.lineageId === lineageId &&
			segment.bytes + segment.data.bytes < segmentBytes &&
			monotonicMs() - segment.openedMs < SEGMENT_MAX_MS;
		if (isUsable) return segment;
		const names = await listHistoryFiles(files);
		if (names.length === 0) await createHistoryDirectory(files);
		const newest = names.map(name => SEGMENT_NAME.exec(name)).findLast(match => match?.[1] === node);
		const name = formatSegmentName(node, Number(newest?.[2] ?? 0) + 1, monotonicMs() + this.#offsetMs);
		return {name, data: new DataFileWriter(toDataName(name)), lineageId, openedMs: monotonicMs(), bytes: 0};
	}
}
