/** The journal as the rest of hekafsd uses it: writes this node's records, follows those of the other nodes, keeps versions of files, answers `log`. */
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

/** Writers don't wait this long for the journal, but a call that hangs must be noticed. */
const TIMEOUT_MS = 10_000;

export const filesOf = (backing: Backing): JournalFiles => directoryOf(backing, () => TIMEOUT_MS);

/**
 * How often records are written. The servers serve the users, too: on busy ones all work for the journal takes no more than a sixth of the
 * time.
 */
const WRITING = {everyMs: 100, share: 12, restMaxMs: 1000};
/** How often other nodes' journals are looked at. */
const FOLLOWING = {everyMs: 1000, share: 20, restMaxMs: 5000};
/**
 * How often, and for how long each time, the content of changed files is read for the history. Also on busy servers: content that is
 * overwritten before it was read is in no version.
 */
const KEEPING = {everyMs: 1000};
const KEEPING_LIMIT_MS = 100;
/** How long the end of hekafsd waits for the last records. */
const END_TIMEOUT_MS = 3000;
/** How long callers wait for the filesystem right after the start; it is usually mounted by then. */
const START_MS = 10_000;

export interface JournalOptions {
	readonly node: JournalNode;
	readonly counter: JournalCounter;
	/** Undefined while it is not mounted. */
	readonly overlay: () => JournalOverlay | undefined;
	/**
	 * Called with all records, this node's and the others', as they become known.
	 * @param areNew false for those of the past, which are read after each start
	 */
	readonly onRecords?: (node: NodeUuid, records: readonly JournalRecord[], areNew: boolean) => void;
	/** Called when records of another node are missing, with the time since which they are (ms since 1970, by its clock). */
	readonly onMissing?: (sinceMs: number) => void;
}

export interface JournalFigures {
	/** By node: the number of its last change that is known here. */
	readonly counters: ReadonlyMap<string, number>;
	/** Records of this node that are not written yet. */
	readonly waiting: number;
	/** Records that were lost for lack of room. */
	readonly dropped: number;
}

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
	/** Whether old versions could be kept the last time. */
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
			onProblem: problem => node.ports.log(`the journal can't be written now: ${describeError(problem)}`),
		});
		this.#history = new HistoryKeeper(node.self, () => (this.#mayWrite() ? this.#files() : undefined));
		this.#follower = new JournalFollower({
			// The mount of a node that defers is cut off.
			files: () => (node.switching.isDeferred ? undefined : this.#files()),
			onlyOnce: each => each === node.self,
			onEntries: (from, entries) => this.#read(from, entries),
		});
	}

	/** The version of the whole filesystem, as far as it is known here: one line. */
	get version(): string {
		return formatVector(this.#vector);
	}

	/** For the metrics. */
	get figures(): JournalFigures {
		return {
			counters: this.#vector,
			waiting: this.#keeper.waiting,
			dropped: this.#o.overlay()?.records.dropped ?? 0,
		};
	}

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

	/** Writes all records so far, and keeps the versions that wait: within some seconds. */
	async settle(): Promise<void> {
		const late = new Promise<void>(resolve => setTimeout(resolve, END_TIMEOUT_MS).unref());
		await Promise.race([this.#keeper.turn().then(async () => this.#keepHistory()), late]);
	}

	/** Writes the remaining records. To be called when the overlay has stopped and the mount is still there. */
	async stop(): Promise<void> {
		for (const end of this.#ends) end();
		this.#ending = true;
		await this.settle();
		const last = this.#o.overlay()?.records.counter;
		if (last !== undefined && this.#keeper.waiting === 0) this.#o.counter.close(last);
	}

	/** The audit trail as it stands in the filesystem. Rejects when the filesystem can't be read. */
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

	/** The versions of a file that are still kept, oldest first. Rejects when the filesystem can't be read. */
	async versionsOf(path: Uint8Array): Promise<readonly KeptVersion[]> {
		await this.#keeper.turn();
		await this.#keepHistory();
		return this.#reading(async files => historyOf(files, path));
	}

	/** The newest version of each file below a directory, which may be gone. Rejects as `versionsOf` does. */
	async newestBelow(path: Uint8Array): ReturnType<typeof historyBelow> {
		return this.#reading(async files => historyBelow(files, path));
	}

	/** The content of a version; null when it is no longer kept. */
	async content({hash}: KeptVersion): Promise<Buffer | null> {
		return this.#reading(async files => contentOf(files, hash));
	}

	/**
	 * Calls `onLine` with each line that becomes known from now on.
	 * @returns a function that ends this
	 */
	follow(query: LogQuery, onLine: (line: LogLine) => void): () => void {
		const listener = (line: LogLine): void => {
			if (isChosen(line, query)) onLine(line);
		};
		this.#listeners.add(listener);
		return () => this.#listeners.delete(listener);
	}

	/** Reads all journals up to their present end. */
	async catchUp(): Promise<void> {
		await this.#follow();
	}

	/**
	 * As `catchUp`, but reads nothing unless a node has touched the directory of journals: cheap enough for ten times a second. Never rejects.
	 * @returns whether the journals were read to their end once, so that further records count as new
	 */
	async listen(): Promise<boolean> {
		await this.#follow(true);
		return this.#follower.isCaughtUp;
	}

	/** The mount that the journals are read through; undefined while there is none. */
	get files(): JournalFiles | undefined {
		return this.#files();
	}

	/**
	 * Runs `write`; a change of the server set waits for it.
	 * @returns undefined when nothing may be written now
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
	 * Records are written only through the mount for which the gate is open (P1). At the end of hekafsd, those of changes acknowledged
	 * before are still written.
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

	/** Writes records at once when an operation waits until they are in the journal (`untilWritten`). */
	async #writeWhenAsked(records: JournalOverlay['records']): Promise<void> {
		for (let question = 0; !this.#ending;) {
			await records.untilAsked(question);
			question = records.asked;
			await this.#write();
		}
	}

	/**
	 * Counts the write as a mutation in flight, as those of users are. So a change of the server set waits for it before the fence.
	 * Otherwise it would leave something that has to be healed while writers wait.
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

	/** Content that can't be kept now is kept at a later turn. */
	async #keepHistory(only?: Parameters<HistoryKeeper['turn']>[0]): Promise<void> {
		try {
			await this.#history.turn(only);
			this.#keepsHistory = true;
		} catch (error) {
			if (this.#keepsHistory)
				this.#o.node.ports.log(`no old versions of files can be kept now: ${describeError(error)}`);
			this.#keepsHistory = false;
		}
	}

	async #follow(isHurried = false): Promise<void> {
		// An error of the mount is the loop's to deal with; the next turn continues from here.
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
			// This run's own records were learnt when they were written.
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
