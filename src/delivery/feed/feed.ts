/**
 * Publishes the committed states of some directories, for all followers whose grants have those directories.
 *
 * Each state is one that the store has confirmed, so it has each transaction entirely or not at all. A follower's first
 * state includes every change that was complete when it connected, so no member can take it back to an older state. That
 * needs no position, which would reveal the activity in other directories.
 */
import {LRUCache} from 'lru-cache';
import {type TreeAccess} from '../../store/tree/reader.ts';
import {type ChangedPaths, type TreeSource, type TreeWatch} from '../../store/watch/source.ts';
import {times} from '../../system/times.ts';
import {type BytePath, isWithin} from '../../system/util/byte-path.ts';
import {limitBursts, type Task, TaskEvent, type TaskRunner} from '../../system/util/tasks.ts';
import {type FeedEntry, type FeedManifest, FeedReader, FeedState} from './feed-state.ts';

/** A follower with an older version gets all files. */
const MANIFESTS_MAX = 8;
/** More than a busy writer causes until a follower reports its release. */
const RELEASES_MAX = 256;

export interface FeedOptions {
	readonly source: Pick<TreeSource, 'watch'>;
	/** Of the member. Absolute links into it are made relative. */
	readonly mountpoint: string;
	readonly tasks: TaskRunner;
}

/** The states of one set of directories. */
export class Feed {
	readonly directories: readonly BytePath[];
	/** Fires after a new state. */
	readonly changed = new TaskEvent();
	readonly #watch: TreeWatch;
	readonly #reader: FeedReader;
	readonly #tasks: TaskRunner;
	readonly #task: Task;
	/** By version, oldest first. `deployments` is `#deployments` in that state. */
	readonly #manifests = new Map<string, {readonly manifest: FeedManifest; readonly deployments: number}>();
	/** Counts the states that a transaction has led to. */
	#deployments = 0;
	#state: FeedState | undefined;
	/** Whether the reader has changes that are in no state. */
	#isAhead = true;
	#waiters: Array<{resolve: () => void; reject: (error: unknown) => void}> = [];
	#failingSinceMs: number | undefined;
	#isStopped = false;
	#isReading = false;
	/** The recent releases since the last deployment. */
	readonly #deployed = new LRUCache<string, true>({max: RELEASES_MAX});

	/** @param findShared See `FeedReader`. */
	constructor(
		directories: readonly BytePath[],
		{source, mountpoint, tasks}: FeedOptions,
		findShared: (path: BytePath) => Iterable<FeedEntry | undefined> = () => [],
	) {
		this.directories = directories;
		this.#tasks = tasks;
		this.#reader = new FeedReader(directories, mountpoint, findShared);
		// Followers that connect again and again cannot keep the member busy.
		const schedule = {atLeastEveryMs: Infinity, pauseMs: limitBursts(tasks.clock, 1 / 2, 2000)};
		this.#task = tasks.run('read the files of followers', schedule, async () => this.#run());
		this.#watch = source.watch({listDirectories: () => directories, onChange: this.#task.wake});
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

	/** Whether a release is the last state, and no change is waiting. */
	isPresentRelease(release: string | null): boolean {
		return this.#state?.release === release && !this.#isReading && !this.#watch.hasChanges;
	}

	/** Whether a release has all deployments so far. It may lack later plain writes. */
	hasDeployments(release: string | null): boolean {
		return this.#deployed.has(release ?? '') || this.isPresentRelease(release);
	}

	/** Call when a transaction has changed the directories. The next state includes it. */
	noteDeployment(): void {
		this.#deployed.clear();
	}

	findEntry(path: BytePath): FeedEntry | undefined {
		return this.#reader.entries.get(path);
	}

	/** Returns the batch that takes a follower from a version to `state`. */
	encodeBatch(version: string | null): readonly Buffer[] {
		const base = this.#manifests.get(version ?? '');
		return this.state.encodeBatch(base?.manifest, base !== undefined && base.deployments < this.#deployments);
	}

	/**
	 * Resolves when `state` has every change that is complete now. Concurrent calls share the work.
	 * @throws As `TreeWatch.read`.
	 */
	async sync(): Promise<void> {
		this.#task.wake();
		return new Promise((resolve, reject) => this.#waiters.push({resolve, reject}));
	}

	stop(): void {
		this.#isStopped = true;
		this.#watch[Symbol.dispose]();
		void this.#task.stop();
		for (const {reject} of this.#waiters.splice(0)) reject(new Error('the feed has stopped'));
	}

	async #run(): Promise<void> {
		const waiters = this.#waiters.splice(0);
		if (waiters.length === 0 && !this.#watch.hasChanges) return;
		this.#isReading = true;
		try {
			const {hasCommit} = await this.#watch.read(async (...args) => this.#read(...args), waiters.length > 0);
			if (this.#isAhead) this.#publish(hasCommit);
			this.#deployed.set(this.state.release, true);
			this.#failingSinceMs = undefined;
			for (const {resolve} of waiters) resolve();
		} catch (error) {
			this.#failingSinceMs ??= this.#tasks.clock.now();
			for (const {reject} of waiters) reject(error);
			if (!this.#isStopped) throw error;
		} finally {
			this.#isReading = false;
		}
	}

	/** A change above the directories concerns their attributes, which every update reads, or all of them. */
	async #read(tree: TreeAccess, changes: ChangedPaths): Promise<void> {
		const paths = new Map(
			[...changes].filter(([path]) => this.directories.some(each => isWithin(path, each))),
		);
		for (const directory of this.directories)
			if (changes.entries().some(([path, isDeep]) => isDeep && isWithin(directory, path)))
				paths.set(directory, true);
		const wasAhead = this.#isAhead;
		// An update that fails can have changed some entries.
		this.#isAhead = true;
		this.#isAhead = (await this.#reader.update(tree, paths)) || wasAhead;
	}

	#publish(hasCommit: boolean): void {
		this.#isAhead = false;
		const state = new FeedState(this.#reader.listPublished());
		if (state.version === this.#state?.version) return;
		this.#state = state;
		this.#manifests.delete(state.version);
		if (hasCommit) this.#deployments++;
		this.#manifests.set(state.version, {manifest: state.manifest, deployments: this.#deployments});
		for (const version of [...this.#manifests.keys()].slice(0, -MANIFESTS_MAX))
			this.#manifests.delete(version);
		this.changed.emit();
	}
}
