/**
 * The journal's facade: writes this node's records, follows those of other nodes, archives file versions and serves
 * `log`.
 */
import {type Backing, directoryOf} from '../backing/backing.ts';
import {describeError} from '../errors.ts';
import {JournalFollower, readJournals} from './follower.ts';
import {type SegmentItem, type JournalRecord} from './format.ts';
import {Gaps} from './gaps.ts';
import {contentOf, historyBelow, HistoryKeeper, historyOf, type KeptVersion} from './history.ts';
import {type JournalCounter} from './journal-counter.ts';
import {JournalKeeper} from './writer.ts';
import {chosenLines, isChosen, linesOfNode, type LogLine, type LogQuery, mergeLines} from './log.ts';
import {type JournalFiles, type JournalNode, type JournalOverlay, whenReadable} from './ports.ts';
import {formatVector} from './vector.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {repeat} from '../util/repeat.ts';

/** Deadline for each call. Users never wait this long for the journal, but a hung call must be detected. */
const TIMEOUT_MS = 10_000;

/** Wraps a backing for use by the journal, with the journal's deadline on each call. */
export const filesOf = (backing: Backing): JournalFiles => directoryOf(backing, () => TIMEOUT_MS);

/**
 * How often records are written. On busy servers, all journal work is limited to a sixth of the time in favour of
 * users.
 */
const WRITING = {everyMs: 100, share: 12, restMaxMs: 1000};
/** How often the journals of other nodes are polled. */
const FOLLOWING = {everyMs: 1000, share: 20, restMaxMs: 5000};
/**
 * How often, and for how long, changed files are archived. Not throttled on busy servers, because content that is
 * overwritten before it is read is lost to the history.
 */
const KEEPING = {everyMs: 1000};
const KEEPING_LIMIT_MS = 100;
/** How long shutdown waits for the last records. */
const END_TIMEOUT_MS = 3000;
/** How long readers wait for the filesystem after startup; it is usually mounted by then. */
const START_MS = 10_000;

export interface JournalOptions {
	readonly node: JournalNode;
	readonly counter: JournalCounter;
	/** Returns undefined while the overlay is not mounted. */
	readonly overlay: () => JournalOverlay | undefined;
	/**
	 * Called with the records of all nodes, including this one, as they become known.
	 * @param areNew False for the past records that are replayed after each start.
	 */
	readonly onRecords?: (node: NodeUuid, records: readonly JournalRecord[], areNew: boolean) => void;
	/** Called on a gap in another node's journal, with its start in ms since the epoch by that node's clock. */
	readonly onMissing?: (sinceMs: number) => void;
}

export interface JournalFigures {
	/** The last counter seen from each node. */
	readonly counters: ReadonlyMap<string, number>;
	/** Records of this node that are not written yet. */
	readonly waiting: number;
	/** Records lost because the ring buffer was full. */
	readonly dropped: number;
}

/** Runs the journal's writer, follower and history archiver, and answers queries about them. */
export class Journal {
	readonly #o: JournalOptions;
	readonly #history: HistoryKeeper;
	/** The highest counter seen from each node. */
	readonly #vector = new Map<NodeUuid, number>();
	readonly #keeper: JournalKeeper;
	readonly #follower: JournalFollower;
	readonly #gaps = new Gaps();
	readonly #listeners = new Set<(line: LogLine) => void>();
	#ends: ReadonlyArray<() => void> = [];
	#ending = false;
	/** Whether the last attempt to archive succeeded. */
	#keepsHistory = true;
	#following: Promise<void> = Promise.resolve();
	readonly #startedAtMs = performance.now();

	constructor(options: JournalOptions) {
		this.#o = options;
		const {node, counter, overlay} = options;
		this.#keeper = new JournalKeeper({
			node: node.self,
			run: Date.now(),
			cleanly: counter.cleanly,
			start: counter.start,
			drain: () => overlay()?.records.drain() ?? [],
			release: () => overlay()?.records.release(),
			files: () => (this.#mayWrite() ? this.#files() : undefined),
			seen: () => this.#othersSeen(),
			onRecords: records => {
				this.#learn(node.self, records);
				this.#history.changed(records);
			},
			onProblem: problem => node.ports.log(`cannot write the journal: ${describeError(problem)}`),
		});
		this.#history = new HistoryKeeper(node.self, () => (this.#mayWrite() ? this.#files() : undefined));
		this.#follower = new JournalFollower({
			// A node that defers a switch has a fenced mount.
			files: () => (node.switching.isDeferred ? undefined : this.#files()),
			onlyOnce: each => each === node.self,
			onEntries: (from, entries) => this.#read(from, entries),
		});
	}

	/** The version vector of the whole filesystem as seen by this node, formatted as one line. */
	get version(): string {
		return formatVector(this.#vector);
	}

	/** Statistics for the metrics. */
	get figures(): JournalFigures {
		return {
			counters: this.#vector,
			waiting: this.#keeper.waiting,
			dropped: this.#o.overlay()?.records.dropped ?? 0,
		};
	}

	/** Starts the background loops. */
	start(): void {
		const records = this.#o.overlay()?.records;
		if (records !== undefined) void this.#writeWhenAsked(records);
		const {node} = this.#o;
		this.#ends = [
			repeat(
				WRITING,
				async () => this.#write(),
				() => (this.#keeper.waiting > 0 ? undefined : records?.untilPushed()),
			),
			repeat(
				() => ({...FOLLOWING, everyMs: node.askingPaceOf(FOLLOWING.everyMs)}),
				async () => this.#follow(),
			),
			repeat(node.paced(KEEPING), async () =>
				this.#counted(async () => this.#keepHistory({nowMs: Date.now(), limitMs: KEEPING_LIMIT_MS})),
			),
		];
	}

	/** Writes all pending records and archives all queued files. Gives up after 3 s. */
	async settle(): Promise<void> {
		const late = new Promise<void>(resolve => setTimeout(resolve, END_TIMEOUT_MS).unref());
		await Promise.race([this.#keeper.turn().then(async () => this.#keepHistory()), late]);
	}

	/** Stops the loops and flushes. Call this after the overlay has stopped and before the backing is unmounted. */
	async stop(): Promise<void> {
		for (const end of this.#ends) end();
		this.#ending = true;
		await this.settle();
		const last = this.#o.overlay()?.records.counter;
		if (last !== undefined && this.#keeper.waiting === 0) this.#o.counter.close(last);
	}

	/**
	 * Reads the matching lines of the audit trail from all journals, ordered by time.
	 * @throws HekafsError HEKAFS_MOUNT_LOST if the filesystem cannot be read.
	 */
	async log(query: LogQuery): Promise<readonly LogLine[]> {
		await this.#keeper.turn();
		const entries = await this.#reading(async files => {
			const found = new Map<NodeUuid, SegmentItem[]>();
			await readJournals(files, (node, read) => found.set(node, [...(found.get(node) ?? []), ...read]));
			return found;
		});
		const lines = [...entries].map(([node, read]) => chosenLines(linesOfNode(node, read), query));
		return mergeLines(lines);
	}

	/**
	 * Lists the retained versions of a file, oldest first.
	 * @throws HekafsError HEKAFS_MOUNT_LOST if the filesystem cannot be read.
	 */
	async versionsOf(path: Uint8Array): Promise<readonly KeptVersion[]> {
		await this.#keeper.turn();
		await this.#keepHistory();
		return this.#reading(async files => historyOf(files, path));
	}

	/** Lists the newest version of each file below a directory, which need not exist. Throws like `listVersions`. */
	async newestBelow(path: Uint8Array): ReturnType<typeof historyBelow> {
		return this.#reading(async files => historyBelow(files, path));
	}

	/** Reads the content of a version, or returns null if it was pruned. Throws like `listVersions`. */
	async content({hash}: KeptVersion): Promise<Buffer | null> {
		return this.#reading(async files => contentOf(files, hash));
	}

	/**
	 * Calls `onLine` for each matching line from now on.
	 * @returns A function that unsubscribes.
	 */
	follow(query: LogQuery, onLine: (line: LogLine) => void): () => void {
		const listener = (line: LogLine): void => {
			if (isChosen(line, query)) onLine(line);
		};
		this.#listeners.add(listener);
		return () => this.#listeners.delete(listener);
	}

	/** Reads all journals to their current end. Never rejects. */
	async catchUp(): Promise<void> {
		await this.#follow();
	}

	/**
	 * Like `catchUp`, but reads nothing unless the journal directory was touched. Cheap enough to call ten times per
	 * second. Never rejects.
	 * @returns Whether all journals have been read to their end once, so that further records are new.
	 */
	async listen(): Promise<boolean> {
		await this.#follow(true);
		return this.#follower.isCaughtUp;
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
		const files = this.#files();
		if (files === undefined || !this.#mayWrite()) return undefined;
		return this.#counted(async () => write(files));
	}

	async #reading<T>(read: (files: JournalFiles) => Promise<T>): Promise<T> {
		return whenReadable(() => this.#files(), read, this.#startedAtMs + START_MS);
	}

	#files(): JournalFiles | undefined {
		const backing = this.#o.node.current?.backingOf('journal');
		return backing && filesOf(backing);
	}

	/**
	 * Records are written only through the mount for which the gate is open (P1). During shutdown, records of changes
	 * that were already acknowledged are still written.
	 */
	#mayWrite(): boolean {
		const {current, ports} = this.#o.node;
		const {state, generation} = ports.gate.view();
		return current !== undefined && (this.#ending || (state === 'open' && generation === current.generation));
	}

	async #write(): Promise<void> {
		const records = this.#o.overlay()?.records;
		if (records !== undefined) this.#o.counter.used(records.counter);
		const question = records?.asked;
		await this.#counted(async () => this.#keeper.turn());
		if (question !== undefined && this.#keeper.waiting === 0) records!.written(question);
	}

	/** Writes at once whenever an operation waits for its record to reach the journal. */
	async #writeWhenAsked(records: JournalOverlay['records']): Promise<void> {
		for (let question = 0; !this.#ending;) {
			await records.untilAsked(question);
			question = records.asked;
			await this.#write();
		}
	}

	/**
	 * Counts the write as an in-flight mutation, like those of users, so that a change of the server set drains it
	 * before the fence. Otherwise it would leave a pending heal while writers are blocked.
	 */
	async #counted<T>(write: () => Promise<T>): Promise<T> {
		const {gate} = this.#o.node.ports;
		const admitted = gate.enter(0) !== 0;
		try {
			return await write();
		} finally {
			if (admitted) gate.leave();
		}
	}

	/** Archives queued files. Failures are logged once and retried on a later tick. */
	async #keepHistory(only?: Parameters<HistoryKeeper['turn']>[0]): Promise<void> {
		try {
			await this.#history.turn(only);
			this.#keepsHistory = true;
		} catch (error) {
			if (this.#keepsHistory) this.#o.node.ports.log(`cannot archive file versions: ${describeError(error)}`);
			this.#keepsHistory = false;
		}
	}

	async #follow(isHurried = false): Promise<void> {
		// The control loop handles mount errors; the next tick resumes from the same position.
		this.#following = this.#following.then(async () => this.#follower.turn(isHurried).catch(() => undefined));
		return this.#following;
	}

	#othersSeen(): ReadonlyMap<NodeUuid, number> {
		return new Map([...this.#vector].filter(([node]) => node !== this.#o.node.self));
	}

	#read(node: NodeUuid, entries: readonly SegmentItem[]): void {
		const own = node === this.#o.node.self;
		const before = this.#o.counter.start;
		const records = entries
			.flatMap(entry => (entry.kind === 'record' ? [entry.record] : []))
			// The records of this run were already applied when they were written.
			.filter(record => !own || record.counter <= before);
		const missingSinceMs = own ? undefined : this.#gaps.before(node, entries);
		if (!own) this.#history.changedElsewhere(records);
		if (missingSinceMs !== undefined && this.#follower.isCaughtUp) this.#o.onMissing?.(missingSinceMs);
		this.#learn(node, records);
	}

	#learn(node: NodeUuid, records: readonly JournalRecord[]): void {
		for (const record of records) {
			this.#vector.set(node, Math.max(record.counter, this.#vector.get(node) ?? 0));
			for (const listener of this.#listeners) listener({kind: 'record', node, timeMs: record.timeMs, record});
		}
		this.#o.onRecords?.(node, records, this.#follower.isCaughtUp);
	}
}
