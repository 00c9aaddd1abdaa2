/** Writes this node's journal: takes the records that requests have left, and appends many at a time. */
import {type NodeUuid} from '../membership/ids.ts';
import {nameOf} from './rename-tracking.ts';
import {
	decodeEntry,
	encodeFrames,
	encodeHeader,
	encodeRecord,
	encodeSeen,
	JOURNAL_DIRECTORY,
	journalOf,
	type JournalRecord,
	outdatedSegments,
	REMOVING,
	SEGMENT_MAX_BYTES,
	segmentName,
	segmentsAmong,
} from './format.ts';
import {OUT_OF_ORDER} from './gaps.ts';
import {compareVectors, type VersionVector} from './vector.ts';
import {type JournalFiles} from './ports.ts';

/** Most records that wait while nothing can be written. More are dropped, and the journal shows that their counters are missing. */
const PENDING_MAX = 20_000;
/** Most records of one append: far less than the network transfers in a second. */
const BATCH_MAX = 1000;
const DIRECTORY_MODE = 0o700;
const FILE_MODE = 0o600;

export interface KeeperOptions {
	readonly node: NodeUuid;
	/** When this run of hekafsd began, ms since 1970. */
	readonly run: number;
	/** Whether the previous run ended regularly. */
	readonly cleanly: boolean;
	/** This run's counters begin after this one. Records up to it are those that a killed hekafsd had not written. */
	readonly start: number;
	/** Takes the records that requests have left since the last call. */
	readonly drain: () => readonly Buffer[];
	/** Called when all records that were taken are written. */
	readonly release: () => void;
	/** Where to write; undefined while nothing may be written. */
	readonly files: () => JournalFiles | undefined;
	/** The other nodes' changes that this node knows. */
	readonly seen: () => VersionVector;
	/** Called with the records that were written, in the order of counters. */
	readonly onRecords: (records: readonly JournalRecord[]) => void;
	/** Called when writing begins to fail. */
	readonly onProblem: (problem: unknown) => void;
}

interface Segment {
	readonly path: string;
	size: number;
}

export class JournalKeeper {
	readonly #o: KeeperOptions;
	#pending: JournalRecord[] = [];
	#segment: Segment | undefined;
	#cleanly: boolean;
	/** The counter of the last record that was written. */
	#last: number | undefined;
	/** The last vector in the segment. */
	#told: VersionVector | undefined;
	#failing = false;
	/**
	 * Most records of the next append: half as many after a failure, twice as many after a success. With distant servers the lookups of a
	 * whole batch can take longer than the deadline of a call, and the same batch would fail for ever.
	 */
	#batchMax = BATCH_MAX;
	#turning: Promise<void> = Promise.resolve();

	constructor(options: KeeperOptions) {
		this.#o = options;
		this.#cleanly = options.cleanly;
	}

	/** Records that were taken from the requests and are not written yet. */
	get waiting(): number {
		return this.#pending.length;
	}

	/** Writes all records that wait. Turns run one after the other. Never rejects. */
	async turn(): Promise<void> {
		this.#turning = this.#turning.then(async () => this.#turn());
		return this.#turning;
	}

	async #turn(): Promise<void> {
		this.#take();
		while (this.#pending.length > 0) {
			const files = this.#o.files();
			if (files === undefined) return;
			try {
				await this.#write(files, this.#nextBatch());
				this.#failing = false;
				this.#batchMax = Math.min(BATCH_MAX, this.#batchMax * 2);
			} catch (error) {
				// A partial append has left a torn tail, and readers would miss records behind it: begin a new segment.
				this.#segment = undefined;
				if (!this.#failing) this.#o.onProblem(error);
				this.#failing = true;
				this.#batchMax = Math.ceil(this.#batchMax / 2);
				return;
			}
		}
		this.#o.release();
	}

	#take(): void {
		for (const payload of this.#o.drain()) {
			const entry = decodeEntry(payload);
			if (entry.kind === 'record' && this.#pending.length < PENDING_MAX) this.#pending.push(entry.record);
		}
		// Threads may add their records in another order than they took the counters.
		this.#pending.sort((a, b) => a.counter - b.counter);
	}

	#nextBatch(): readonly JournalRecord[] {
		const batch = this.#pending.slice(0, this.#batchMax);
		const next = batch.findIndex(({counter}, i) => i > 0 && this.#isNextRun(batch[i - 1]!.counter, counter));
		return next < 0 ? batch : batch.slice(0, next);
	}

	/** Whether the second counter is of a later run than the first. Each run has segments of its own: readers tell runs apart by them. */
	#isNextRun(before: number, counter: number): boolean {
		return before <= this.#o.start && counter > before + OUT_OF_ORDER;
	}

	async #write(files: JournalFiles, batch: readonly JournalRecord[]): Promise<void> {
		const records = await this.#lookAt(files, batch);
		const first = batch[0]!.counter;
		// The killed run goes on with its last records; it was cut off after them.
		if (this.#last === undefined) this.#cleanly ||= first <= this.#o.start;
		else if (this.#isNextRun(this.#last, first)) {
			this.#segment = undefined;
			this.#cleanly = false;
		}
		const segment = await this.#openSegment(files, first);
		const seen = this.#o.seen();
		const payloads: Buffer[] = [];
		if (segment.size === 0) payloads.push(encodeHeader(this.#header(first)));
		if (segment.size === 0 || this.#told === undefined || compareVectors(this.#told, seen) !== 'equal')
			payloads.push(encodeSeen(seen));
		for (const record of records) payloads.push(encodeRecord(record));
		segment.size = await files.append(segment.path, encodeFrames(payloads), FILE_MODE);
		// Other nodes read the journals when this mtime changes. A node that misses it finds the records some seconds later.
		await files.touch(JOURNAL_DIRECTORY).catch(() => undefined);
		this.#told = seen;
		this.#cleanly = true;
		this.#last = batch.at(-1)!.counter;
		this.#pending = this.#pending.slice(batch.length);
		this.#o.onRecords(records);
	}

	#header(first: number): Parameters<typeof encodeHeader>[0] {
		return {node: this.#o.node, run: this.#o.run, first, cleanly: this.#cleanly};
	}

	/** Looks each changed file up once. `after` may therefore show later changes, too (docs/FORMATS.md). */
	async #lookAt(files: JournalFiles, batch: readonly JournalRecord[]): Promise<readonly JournalRecord[]> {
		const changed = batch.map(changedName);
		const names = namesLeft(batch, changed);
		const states = await files.states(names);
		const found = new Map(names.map((name, i) => [name, states[i] ?? null]));
		return batch.map((record, i) => {
			const name = changed[i] ?? null;
			return name === null ? record : {...record, after: found.get(name) ?? null};
		});
	}

	async #openSegment(files: JournalFiles, first: number): Promise<Segment> {
		if (this.#segment !== undefined && this.#segment.size < SEGMENT_MAX_BYTES) return this.#segment;
		const directory = journalOf(this.#o.node);
		for (const path of [JOURNAL_DIRECTORY.split('/')[0]!, JOURNAL_DIRECTORY, directory])
			await files.mkdir(path, DIRECTORY_MODE);
		const names = segmentsAmong((await files.listAgain(directory)) ?? []);
		for (const name of outdatedSegments(names)) await files.remove(`${directory}/${name}`);
		this.#segment = {path: `${directory}/${segmentName(first, names)}`, size: 0};
		this.#told = undefined;
		return this.#segment;
	}
}

/** The path, as by `nameOf`, at which a change has left a file; null: it has left none. */
const changedName = ({operation, errno, path, to}: JournalRecord): string | null => {
	const changed = errno !== 0 || REMOVING.has(operation) ? null : (to ?? path);
	return changed && nameOf(changed);
};

/**
 * The paths at which the changes have left files. A path that was removed or renamed again is left out: scripts write a file under another
 * name first.
 * @param changed `changedName` of each record
 */
const namesLeft = (
	batch: readonly JournalRecord[],
	changed: ReadonlyArray<string | null>,
): readonly string[] => {
	const names = new Set<string>();
	for (const [i, {errno, operation, path}] of batch.entries()) {
		if (errno === 0 && path !== null && (REMOVING.has(operation) || operation === 'rename'))
			names.delete(nameOf(path));
		const name = changed[i];
		if (name != null) names.add(name);
	}
	return [...names];
};
