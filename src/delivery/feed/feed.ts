/**
 * Publishes the committed states of some directories, for all followers whose grants have those directories.
 *
 * Invariants: a state is published only if no transaction was under way after it had been read, and every path that the
 * journals had named by then has been read again. It therefore has each transaction entirely or not at all. A follower's
 * first state includes every change that was complete when it connected, so no member can take it back to an older state.
 * That needs no position, which would reveal the activity in other directories.
 */
import {type JournalRecord} from '../../store/journal/format.ts';
import {type TreeAccess} from '../../store/tree/reader.ts';
import {times} from '../../system/times.ts';
import {type BytePath, getBaseName, isWithin, joinPath, toBytePath} from '../../system/util/byte-path.ts';
import {limitDutyCycle, type Task, TaskEvent, type TaskRunner} from '../../system/util/tasks.ts';
import {type FeedEntry, type FeedManifest, FeedReader, FeedState} from './feed-state.ts';

/** After this many readings, a writer that never pauses no longer delays a state. A transaction always does. */
const ROUNDS_MAX = 3;
/** A follower with an older version gets all files. */
const MANIFESTS_MAX = 8;

/** Access to the tree, for one reading. */
interface SettledTree {
	readonly tree: TreeAccess;
	/** The paths that may have changes for which neither a record nor a difference was delivered yet. */
	readonly unreported: readonly BytePath[];
}

/** How thoroughly `FeedSource.settle` collects the changes of running writers. */
export type Settling = 'none' | 'closed files' | 'open files';

/** The tree of a member. The methods reject while it has no quorum. */
export interface FeedSource {
	readonly mountpoint: string;
	/**
	 * Waits for the transactions in some directories, and delivers the records of the changes that are complete.
	 * @param reads How many paths the caller is going to read.
	 */
	settle(directories: readonly BytePath[], settling: Settling, reads: number): Promise<SettledTree>;
	/** As `BarrierWatcher.isBarred`. */
	isBarred(directories: readonly BytePath[]): Promise<boolean>;
}

/** The states of one set of directories. */
export class Feed {
	readonly directories: readonly BytePath[];
	/** Fires after a new state. */
	readonly changed = new TaskEvent();
	readonly #source: FeedSource;
	readonly #reader: FeedReader;
	readonly #tasks: TaskRunner;
	readonly #task: Task;
	/** By version, oldest first. */
	readonly #manifests = new Map<string, FeedManifest>();
	#state: FeedState | undefined;
	/** The paths to read, as for `FeedReader.update`. */
	#marks = new Map<BytePath, boolean>();
	/** Whether the root or another ancestor may have changed. Every reading includes them. */
	#hasAncestorMark = false;
	#hasTransactionMarks = false;
	/** Whether the reader has changes that are in no state. */
	#isAhead = true;
	/** By inode number; built on demand. */
	#paths: Map<string, BytePath[]> | undefined;
	#waiters: Array<{resolve: () => void; reject: (error: unknown) => void}> = [];
	#failingSinceMs: number | undefined;
	#isStopped = false;

	/** @param findShared See `FeedReader`. */
	constructor(
		directories: readonly BytePath[],
		source: FeedSource,
		tasks: TaskRunner,
		findShared: (path: BytePath) => Iterable<FeedEntry | undefined> = () => [],
	) {
		this.directories = directories;
		this.#source = source;
		this.#tasks = tasks;
		this.#reader = new FeedReader(directories, source.mountpoint, findShared);
		// Followers that connect again and again cannot keep the member busy.
		const schedule = {atLeastEveryMs: Infinity, pauseMs: limitDutyCycle(2 / 3, 2000)};
		this.#task = tasks.run('read the files of followers', schedule, async () => this.#run());
		this.mark('', true);
	}

	/** The last published state. Valid once `sync` has resolved. */
	get state(): FeedState {
		return this.#state!;
	}

	/** Whether the last attempt to read the changes has failed. */
	get isFailing(): boolean {
		return this.#failingSinceMs !== undefined;
	}

	/** Whether the attempts have failed for so long that followers should try another member. */
	get hasFailed(): boolean {
		return this.#tasks.clock.now() - (this.#failingSinceMs ?? Infinity) > times.failureGraceMs;
	}

	hasRelease(release: string | null): boolean {
		return this.#state?.release === release;
	}

	findEntry(path: BytePath): FeedEntry | undefined {
		return this.#reader.entries.get(path);
	}

	/** Returns the batch that takes a follower from a version to `state`. */
	encodeBatch(version: string | null): readonly Buffer[] {
		return this.state.encodeBatch(this.#manifests.get(version ?? ''));
	}

	/**
	 * Resolves when `state` has every change that is complete now. Concurrent calls share the work.
	 * @throws As `FeedSource`.
	 */
	async sync(): Promise<void> {
		this.#task.wake();
		return new Promise((resolve, reject) => this.#waiters.push({resolve, reject}));
	}

	/**
	 * Schedules the reading of any path of the tree.
	 * @param isDeep Whether everything below it may have changed too.
	 * @returns Whether that concerns the directories.
	 */
	mark(path: BytePath, isDeep: boolean): boolean {
		const isInside = this.directories.some(directory => isWithin(path, directory));
		const paths = isInside
			? [path]
			: this.directories.filter(directory => isDeep && isWithin(directory, path));
		for (const each of paths) this.#marks.set(each, isDeep || this.#marks.get(each) === true);
		const isAncestor = !isInside && this.directories.some(directory => isWithin(directory, path));
		this.#hasAncestorMark ||= isAncestor;
		if (isInside || isAncestor) this.#task.wake();
		return isInside || isAncestor;
	}

	/** Schedules the reading of what a record may have changed. */
	addRecord({operation, path, to, errno, inodes, transaction}: JournalRecord): void {
		const [file, ...parents] = inodes ?? [];
		const isDeep = operation === 'rename' || operation === 'exchange';
		// The record lacks a file's other links, and its path is outdated if another node has renamed an open file.
		const paths = [...this.#findPaths(file)];
		for (const [i, name] of [path, to].entries()) {
			if (name === null) continue;
			const base = getBaseName(toBytePath(name));
			paths.push(toBytePath(name), ...this.#findPaths(parents[i]).map(parent => joinPath(parent, base)));
		}
		if (path === null && file == null && errno === 0) this.mark('', true);
		for (const each of paths)
			if (this.mark(each, isDeep) && transaction !== undefined) this.#hasTransactionMarks = true;
	}

	stop(): void {
		this.#isStopped = true;
		void this.#task.stop();
		for (const {reject} of this.#waiters.splice(0)) reject(new Error('the feed has stopped'));
	}

	#findPaths(ino: string | null | undefined): readonly BytePath[] {
		if (ino == null) return [];
		if (this.#paths === undefined) {
			this.#paths = new Map();
			for (const [path, entry] of this.#reader.entries)
				this.#paths.set(entry.ino, [...(this.#paths.get(entry.ino) ?? []), path]);
		}
		return this.#paths.get(ino) ?? [];
	}

	get #hasMarks(): boolean {
		return this.#marks.size > 0 || this.#hasAncestorMark;
	}

	async #run(): Promise<void> {
		const waiters = this.#waiters.splice(0);
		if (waiters.length === 0 && !this.#hasMarks && !this.#isAhead && !this.isFailing) return;
		try {
			await this.#readUntilStable(waiters.length > 0);
			if (this.#isAhead) this.#publish();
			this.#failingSinceMs = undefined;
			for (const {resolve} of waiters) resolve();
		} catch (error) {
			this.#failingSinceMs ??= this.#tasks.clock.now();
			for (const {reject} of waiters) reject(error);
			if (!this.#isStopped) throw error;
		}
	}

	/** A reading that finds nothing new proves that the entries have all existed together. */
	async #readUntilStable(isSync: boolean): Promise<void> {
		for (let round = 0; ; round++) {
			if (this.#isStopped) throw new Error('the feed has stopped');
			const first = isSync ? 'open files' : this.#isAhead ? 'closed files' : 'none';
			const reads = this.#state === undefined && round === 0 ? Infinity : this.#marks.size;
			const {tree, unreported} = await this.#source.settle(
				this.directories,
				round === 0 ? first : 'closed files',
				reads,
			);
			if (isSync && round === 0) {
				for (const path of unreported) this.mark(path, true);
				// `settle` collects only the changes within the directories.
				this.#hasAncestorMark = true;
			}
			const hasChanged = await this.#read(tree);
			const isStable = !hasChanged || round + 1 >= ROUNDS_MAX;
			if (!this.#isAhead) return;
			if (!(await this.#source.isBarred(this.directories)) && isStable && !this.#hasTransactionMarks) return;
		}
	}

	/** Reads the marked paths. @returns Whether any has changed. */
	async #read(tree: TreeAccess): Promise<boolean> {
		const [marks, hasMarks] = [this.#marks, this.#hasMarks];
		this.#marks = new Map();
		[this.#hasAncestorMark, this.#hasTransactionMarks] = [false, false];
		if (!hasMarks) return false;
		let hasChanged = true;
		try {
			hasChanged = await this.#reader.update(tree, marks);
			return hasChanged;
		} catch (error) {
			// Not through `mark`, which would cancel the task's backoff.
			for (const path of this.directories) this.#marks.set(path, true);
			throw error;
		} finally {
			this.#isAhead ||= hasChanged;
			if (hasChanged) this.#paths = undefined;
		}
	}

	#publish(): void {
		this.#isAhead = false;
		const state = new FeedState(this.#reader.listPublished());
		if (state.version === this.#state?.version) return;
		this.#state = state;
		this.#manifests.delete(state.version);
		this.#manifests.set(state.version, state.manifest);
		for (const version of [...this.#manifests.keys()].slice(0, -MANIFESTS_MAX))
			this.#manifests.delete(version);
		this.changed.emit();
	}
}
