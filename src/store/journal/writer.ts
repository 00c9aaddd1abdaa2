/** Writes this node's journal: drains the records queued by requests and appends them in batches. */
import pLimit from 'p-limit';
import {type NodeUuid} from '../../membership/ids.ts';
import {succeeds} from '../../system/backing/files.ts';
import {times} from '../../system/times.ts';
import {type BytePath, toBytePath} from '../../system/util/byte-path.ts';
import {
	decodeEntry,
	encodeFrames,
	encodeHeader,
	encodeRecord,
	encodeSeen,
	type FileState,
	JOURNAL_DIRECTORY,
	getJournalDirectory,
	type JournalRecord,
	selectExpiredSegments,
	REMOVAL_OPERATIONS,
	SEGMENT_MAX_BYTES,
	segmentName,
	filterSegments,
} from './format.ts';
import {REORDER_WINDOW} from './gaps.ts';
import {type VersionVector} from './vector.ts';
import {type JournalFiles} from './ports.ts';
import {retainExpired} from './expired.ts';

/** Maximum number of records buffered while writes fail. Further records are dropped and show up as a gap. */
const PENDING_MAX = 20_000;
/** Maximum records per append; far less than the network transfers in a second. */
const BATCH_MAX = 1000;
const DIRECTORY_MODE = 0o700;
const FILE_MODE = 0o600;

export interface JournalWriterOptions {
	readonly node: NodeUuid;
	/** When this run of hekafsd started, in ms since the epoch. */
	readonly run: number;
	/** Whether the previous run shut down cleanly. */
	readonly cleanly: boolean;
	/** This run's counters start after this value. Lower ones belong to unwritten records of a killed hekafsd. */
	readonly start: number;
	/** Monotonic, in ms. */
	readonly now: () => number;
	/** Returns the records queued since the last call. */
	readonly drain: () => readonly Buffer[];
	/** Called once all drained records are written. */
	readonly release: () => void;
	/** Returns undefined while writes are not allowed. */
	readonly files: () => JournalFiles | undefined;
	/** Returns the changes of other nodes that this node has seen. */
	readonly seen: () => VersionVector;
	/** Returns the median clock of the config servers minus this node's, in whole ms. */
	readonly clockOffsetMs?: (() => number) | undefined;
	/** Returns when `seen` last changed, in ms since the epoch. */
	readonly seenAtMs: () => number;
	/** Called with the written records, in counter order. */
	readonly onRecords: (records: readonly JournalRecord[]) => void;
	/** Called on the first of a series of write failures. */
	readonly onProblem: (problem: unknown) => void;
}

interface Segment {
	readonly path: string;
	size: number;
	/** Until when other nodes find an append without a touch; see tailer.ts. 0 while they may not know the segment. */
	activeUntilMs: number;
	/** Whether the journal directory has been touched since the last append. */
	isTouched: boolean;
}

/** Makes other nodes read the journals (mtime), and list them for a new segment (atime). Returns whether that has succeeded. */
const touch = async (files: JournalFiles, segment: Segment): Promise<boolean> =>
	(segment.isTouched = await succeeds(
		files.touch(JOURNAL_DIRECTORY, segment.activeUntilMs === 0 ? 'both' : 'mtime'),
	));

/** Appends this node's records to its journal, and rotates and prunes the segments. */
export class JournalWriter {
	readonly #options: JournalWriterOptions;
	#pending: JournalRecord[] = [];
	#segment: Segment | undefined;
	#cleanly: boolean;
	/** The counter of the last record that was written. */
	#last: number | undefined;
	/** The last `seen` entry written to the segment. */
	#lastSeen: Buffer | undefined;
	#failing = false;
	/**
	 * Size limit of the next batch: halved after a failure, doubled after a success. With distant servers, the lookups
	 * for a full batch can exceed the deadline, and the same batch would never succeed.
	 */
	#batchMax = BATCH_MAX;
	readonly #flushLock = pLimit(1);
	/** The number of records dropped because too many were waiting. */
	dropped = 0;

	constructor(options: JournalWriterOptions) {
		this.#options = options;
		this.#cleanly = options.cleanly;
	}

	/** The number of records drained but not yet written. */
	get waiting(): number {
		return this.#pending.length;
	}

	/** Makes the next record start a new segment. */
	closeSegment(): void {
		this.#segment = undefined;
	}

	/**
	 * Writes all pending records. Concurrent calls are serialized. Never rejects.
	 * @param isAwaited Whether the next poll of every node must find all records. That needs a touch.
	 * @returns Whether that has succeeded. `waiting` does not tell, because the next call may have drained newer records.
	 */
	async flush(isAwaited = true): Promise<boolean> {
		return this.#flushLock(async () => {
			await this.#flush();
			const [files, segment] = [this.#options.files(), this.#segment];
			if (isAwaited && files !== undefined && segment?.isTouched === false) await touch(files, segment);
			return this.#pending.length === 0;
		});
	}

	async #flush(): Promise<void> {
		this.#drain();
		while (this.#pending.length > 0) {
			const files = this.#options.files();
			if (files === undefined) return;
			try {
				await this.#write(files, this.#nextBatch());
				this.#failing = false;
				this.#batchMax = Math.min(BATCH_MAX, this.#batchMax * 2);
			} catch (error) {
				// A partial append leaves a torn tail that hides later records from readers, so start a new segment.
				this.#segment = undefined;
				if (!this.#failing) this.#options.onProblem(error);
				this.#failing = true;
				this.#batchMax = Math.ceil(this.#batchMax / 2);
				return;
			}
		}
		this.#options.release();
	}

	#drain(): void {
		for (const payload of this.#options.drain()) {
			const entry = decodeEntry(payload);
			if (entry.kind !== 'record') continue;
			if (this.#pending.length < PENDING_MAX) this.#pending.push(entry.record);
			else this.dropped++;
		}
		// Threads can queue their records in a different order than they took their counters.
		this.#pending.sort((a, b) => a.counter - b.counter);
	}

	#nextBatch(): readonly JournalRecord[] {
		const batch = this.#pending.slice(0, this.#batchMax);
		const next = batch.findIndex(({counter}, i) => i > 0 && this.#isNextRun(batch[i - 1]!.counter, counter));
		return next < 0 ? batch : batch.slice(0, next);
	}

	/** Whether `counter` belongs to a later run than `before`. Readers rely on each run having its own segments. */
	#isNextRun(before: number, counter: number): boolean {
		return before <= this.#options.start && counter > before + REORDER_WINDOW;
	}

	async #write(files: JournalFiles, batch: readonly JournalRecord[]): Promise<void> {
		// Taken first, so that the states include every change that `seen` claims.
		const seen = encodeSeen(this.#options.seen(), this.#options.clockOffsetMs?.());
		const records = await this.#addFileStates(files, batch);
		const first = batch[0]!.counter;
		// Records inherited from a killed run continue that run. The unclean shutdown is marked after them.
		if (this.#last === undefined) this.#cleanly ||= first <= this.#options.start;
		else if (this.#isNextRun(this.#last, first)) {
			this.#segment = undefined;
			this.#cleanly = false;
		}
		const segment = await this.#openSegment(files, first);
		const payloads: Buffer[] = [];
		if (segment.size === 0) payloads.push(encodeHeader(this.#header(first)));
		if (segment.size === 0 || this.#lastSeen?.equals(seen) !== true) payloads.push(seen);
		for (const record of records) payloads.push(encodeRecord(record));
		const startMs = this.#options.now();
		segment.size = await files.append(segment.path, encodeFrames(payloads), FILE_MODE);
		segment.isTouched = false;
		if (this.#options.now() < segment.activeUntilMs || (await touch(files, segment)))
			segment.activeUntilMs = startMs + times.periodicMs;
		this.#lastSeen = seen;
		this.#cleanly = true;
		this.#last = batch.at(-1)!.counter;
		this.#pending = this.#pending.slice(batch.length);
		this.#options.onRecords(records);
	}

	#header(first: number): Parameters<typeof encodeHeader>[0] {
		return {node: this.#options.node, run: this.#options.run, first, cleanly: this.#cleanly};
	}

	/**
	 * Fills in `after`, with each file's state after its last change in the batch. It can reflect later changes too.
	 */
	async #addFileStates(
		files: JournalFiles,
		batch: readonly JournalRecord[],
	): Promise<readonly JournalRecord[]> {
		const changed = batch.map(getChangedPath);
		const found = findSurvivingPaths(batch, changed, this.#options.seenAtMs());
		const names = [...found.keys()].filter(name => found.get(name) === null);
		const states = await files.states(names);
		for (const [i, name] of names.entries()) found.set(name, states[i] ?? null);
		return batch.map((record, i) => {
			const name = changed[i] ?? null;
			return name === null ? record : {...record, after: found.get(name) ?? null};
		});
	}

	async #openSegment(files: JournalFiles, first: number): Promise<Segment> {
		if (this.#segment !== undefined && this.#segment.size < SEGMENT_MAX_BYTES) return this.#segment;
		const directory = getJournalDirectory(this.#options.node);
		// A segment that is merely full shows that its directory exists.
		if (this.#segment === undefined)
			for (const path of [JOURNAL_DIRECTORY.split('/')[0]!, JOURNAL_DIRECTORY, directory])
				await files.mkdir(path, DIRECTORY_MODE);
		const names = filterSegments((await files.listCached(directory)) ?? []);
		for (const name of selectExpiredSegments(names)) {
			// New records matter more than old ones, as on a full disk. A lost mount also fails the removal.
			await retainExpired(files, directory, name).catch(this.#options.onProblem);
			await files.remove(`${directory}/${name}`);
		}
		this.#segment = {
			path: `${directory}/${segmentName(first, names)}`,
			size: 0,
			activeUntilMs: 0,
			isTouched: true,
		};
		return this.#segment;
	}
}

/** Returns the path at which a change leaves a file; null if it leaves none, or if the record has the state before the change. */
const getChangedPath = ({operation, errno, path, to, after}: JournalRecord): BytePath | null => {
	const changed =
		errno !== 0 ||
		(after !== null && operation !== 'write') ||
		operation === 'purge' ||
		REMOVAL_OPERATIONS.has(operation)
			? null
			: (to ?? path);
	return changed && toBytePath(changed);
};

/**
 * Returns the paths that still hold a changed file at the end of the batch. This skips the temporary names that
 * scripts write to and then rename or remove.
 * @param changed The result of `getChangedPath` for each record.
 * @param seenAtMs An older state is not used: it would pass for a version that includes the other nodes' changes.
 * @returns By path: the state that was read when the file was closed, or null if a stat is needed.
 */
const findSurvivingPaths = (
	batch: readonly JournalRecord[],
	changed: ReadonlyArray<BytePath | null>,
	seenAtMs: number,
): Map<BytePath, FileState | null> => {
	const names = new Map<BytePath, FileState | null>();
	for (const [i, {errno, operation, path, after, timeMs}] of batch.entries()) {
		if (errno === 0 && path !== null && (REMOVAL_OPERATIONS.has(operation) || operation === 'rename'))
			names.delete(toBytePath(path));
		const name = changed[i];
		if (name != null) names.set(name, timeMs > seenAtMs ? after : null);
	}
	return names;
};
