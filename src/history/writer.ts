/** Gives this node's changes their cluster time, and appends them to its segments in batches. */
import {randomBytes} from 'node:crypto';
import pLimit from 'p-limit';
import {monotonicMs} from '../util/steady-clock.ts';
import {CLOCK_STEP_MS, type ClusterClock} from './clock.ts';
import {
	encodeBatch,
	type GapCause,
	type HistoryChange,
	type HistoryEvent,
	type RecordedChanges,
} from './events.ts';
import {EVENT_COST_BYTES} from './retention.ts';
import {
	appendChunks,
	createHistoryDirectory,
	DataFileWriter,
	formatSequence,
	type HistoryFiles,
	listHistoryFiles,
	SEGMENT_MAX_MS,
	SEGMENT_NAME,
	toDataName,
} from './store.ts';

/** How much may wait in memory. Further contents of users above an equal share are dropped, and at twice this much all events. */
const PENDING_MAX_BYTES = 64 << 20;
/** The size of a batch, unless one request is larger. */
export const BATCH_BYTES = 4 << 20;
/** Smaller batches are written into the disk reserve, like the journal, and need no statfs(2). */
const SMALL_DATA_BYTES = 16 << 10;
/** Separates the times of a node's events. A power of two, so that sums are exact. */
const TICK_MS = 1 / 1024;
/** How long other nodes may take to notice that the cluster time was stepped. */
const STEP_NOTICE_MS = 60_000;

/** Dependencies of `HistoryWriter`. */
export interface HistoryWriterOptions {
	readonly node: string;
	readonly clock: Pick<ClusterClock, 'synchronize'>;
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
	/** The gaps to record, as `monotonicMs`. Repeated failures extend one gap. */
	readonly #gaps = new Map<GapCause, {readonly fromMs: number; readonly untilMs: number}>();
	#pendingBytes = 0;
	/** The part of `#pendingBytes` that each UID has caused. */
	readonly #bytesByUser = new Map<number | undefined, number>();
	#lineageId: string | undefined;
	#segment: OpenSegment | undefined;
	#lastMs = 0;
	#offsetMs: number | undefined;
	/** The size of everything written so far, as it counts towards the limit. */
	writtenBytes = 0;

	constructor(options: HistoryWriterOptions) {
		this.#options = options;
	}

	/** The size of the events that are not written yet. */
	get pendingBytes(): number {
		return this.#pendingBytes + this.#gaps.size * EVENT_COST_BYTES;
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
		const offsetMs = this.#offsetMs ?? 0;
		const queued = [
			...this.#timed.map(({timeMs, change}) => ({atMs: timeMs - offsetMs, changes: [change]})),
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
	 */
	addGap(cause: GapCause, fromMs: number): void {
		const earlierMs = this.#gaps.get(cause)?.fromMs ?? fromMs;
		this.#gaps.set(cause, {fromMs: Math.min(fromMs, earlierMs), untilMs: monotonicMs()});
		this.#options.onIncomplete();
	}

	/**
	 * Writes everything that is queued. Concurrent calls are serialized.
	 * @throws The errors of `HistoryWriterOptions.writing`. The events then stay queued.
	 */
	async flush(): Promise<void> {
		return this.#flushLock(async () => {
			if (this.pendingBytes === 0) return;
			const offsetMs = await this.#options.clock.synchronize();
			this.followLineage();
			this.#assignTimes(offsetMs);
			while (this.#timed.length > 0) {
				let bytes = 0;
				const end = this.#timed.findIndex(({change}) => (bytes += measureChange(change)) >= BATCH_BYTES);
				const batch = this.#timed.slice(0, end < 0 ? undefined : end + 1);
				const lineageId = this.#lineageId;
				await this.#options.writing(async files => this.#write(files, batch, lineageId));
				this.followLineage();
				if (lineageId !== undefined && lineageId !== this.#lineageId) return;
				this.#timed = this.#timed.slice(batch.length);
				for (const {uid, change} of batch) this.#count(uid, -measureChange(change));
				this.writtenBytes += bytes;
			}
		});
	}

	#count(uid: number | undefined, bytes: number): void {
		this.#pendingBytes += bytes;
		const total = (this.#bytesByUser.get(uid) ?? 0) + bytes;
		if (total > 0) this.#bytesByUser.set(uid, total);
		else this.#bytesByUser.delete(uid);
	}

	#assignTimes(offsetMs: number): void {
		const {node} = this.#options;
		if (Math.abs(offsetMs - (this.#offsetMs ?? offsetMs)) > CLOCK_STEP_MS) {
			this.addGap('clock', monotonicMs() - STEP_NOTICE_MS);
			this.#lastMs = 0;
		}
		this.#offsetMs = offsetMs;
		for (const [cause, {fromMs, untilMs}] of this.#gaps) {
			const span = {fromMs: fromMs + offsetMs, untilMs: untilMs + offsetMs};
			this.#recorded.push({atMs: untilMs, changes: [{kind: 'gap', cause, subject: node, ...span}]});
			this.#count(undefined, EVENT_COST_BYTES);
		}
		this.#gaps.clear();
		for (const {atMs, changes, uid, counter} of this.#recorded.sort((a, b) => a.atMs - b.atMs))
			for (const change of changes) {
				this.#lastMs = Math.max(atMs + offsetMs, this.#lastMs + TICK_MS);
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
		await segment.data.flush(files);
		const frame = encodeBatch({events});
		await appendChunks(files, segment.name, frame, segment.bytes);
		segment.bytes += frame.length;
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
		// The random part keeps a checkpoint from mistaking this segment for a removed one.
		const name = `${node}.${formatSequence(Number(newest?.[2] ?? 0) + 1)}-${randomBytes(6).toString('hex')}.log`;
		return {name, data: new DataFileWriter(toDataName(name)), lineageId, openedMs: monotonicMs(), bytes: 0};
	}
}
