/** Runs the hooks of a plugin folder on any directory tree: scans the tree after changes, and reports the results. */
import {basename, isAbsolute, join} from 'node:path';
import {type NodeUuid} from '../../membership/ids.ts';
import {type Reason} from '../../membership/reason.ts';
import {reasonFor} from '../../membership/reasons.ts';
import {isRetryable} from '../../store/availability.ts';
import {type JournalRecord} from '../../store/journal/format.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {type TreeAccess} from '../../store/tree/reader.ts';
import {describeError, HekafsError} from '../../system/errors.ts';
import {
	assumeBytePath,
	type BytePath,
	getParentPath,
	pathToBytes,
	toBytePath,
} from '../../system/util/byte-path.ts';
import {compileGlobs} from '../../system/util/globs.ts';
import {limitDutyCycle, type Task, type TaskEvent, type TaskRunner} from '../../system/util/tasks.ts';
import {mergeCalls} from '../../system/util/wait.ts';
import {type CommitHookResults, CommitResults} from '../rollout/commit-results.ts';
import {type HookTree, ReplacementDetector, scanTree} from './hook-scan.ts';
import {HookTreeReader} from './hook-tree.ts';
import {NO_TURN, type TurnPeers, type TurnState} from '../rollout/hook-turn.ts';
import {HookStateStore} from './hook-state.ts';
import {Hooks, HOOKS_FOLDER, type UnusableHook} from './hooks.ts';
import {LinkedHookFinder} from './linked-hooks.ts';

/** Interval of the hook loop while a scan or a hook is about to be due. */
const HOOK_TICK_MS = 100;
/** The interval at other times. */
const HOOK_IDLE_MS = 1000;

/** The directory tree whose files the hooks watch. */
export interface HookSource {
	/** The absolute path at which hooks see the tree. */
	readonly root: string;
	/** Fires when `getView` may return something else. */
	readonly viewChanged: TaskEvent;
	/** Returns the same object for as long as reads are current; undefined while they may be stale. */
	getView(): object | undefined;
	/** Counts the states of the tree whose changes are not passed to `onRecords`. */
	getEpoch(): number;
	/** Returns access to the tree for one scan. Call it only while there is a view. */
	open(): Promise<TreeAccess>;
	/** Whether a transaction is changing any of these paths. Undefined stands for every path. */
	isBarred(paths: ReadonlyArray<BytePath | undefined>): Promise<boolean>;
}

export interface HookServiceOptions {
	/** Path of the plugin folder. */
	readonly plugins: string;
	/** A local directory for the state that survives a restart. */
	readonly state: string;
	readonly source: HookSource;
	readonly tasks: TaskRunner;
	readonly peers: Pick<TurnPeers, 'self' | 'list' | 'ask' | 'relay' | 'isFollower' | 'testLinks'>;
	readonly nameNode: (node: NodeUuid) => string;
	/** Receives the reason why the hooks degrade this node; undefined if they do not. */
	readonly setHooksReason: (reason: Reason | undefined) => void;
	/** Called when the plugin report has changed. */
	readonly changed: () => void;
	readonly log: (text: string) => void;
}

interface HookResultsRequest {
	/** Of a transaction, or chosen by the sender of a query. */
	readonly id: string;
	/** Contains the deployed files. */
	readonly path?: BytePath | undefined;
	/** Whether to report on the present content of the path instead of a transaction. */
	readonly isQuery?: boolean;
	/** A hook to run on demand at the first request with this ID. */
	readonly run?: {readonly hook: string; readonly isForced: boolean} | undefined;
}

export interface HookResultsReply extends Readonly<Pick<CommitHookResults, 'isComplete'>> {
	readonly results: Readonly<CommitHookResults['results']>;
	/** The patterns of each hook that has failed. They decide whether the holder of a grant may see its output. */
	readonly watched?: ReadonlyArray<{readonly hook: string; readonly patterns: readonly string[]}> | undefined;
	/** Why the results may lack a hook. */
	readonly warning?: string | undefined;
	/** The nodes that have vanished during a run of the present release. */
	readonly vanished?: ReadonlyArray<{readonly hook: string; readonly node: NodeUuid}> | undefined;
	/** The hooks without a result, whether they wait for their turn, and the nodes whose failure stops them. */
	readonly pending?:
		| ReadonlyArray<{
				readonly hook: string;
				readonly isQueued: boolean;
				readonly stoppedBy: readonly NodeUuid[];
		  }>
		| undefined;
}

interface TurnRequest {
	readonly from: NodeUuid;
	readonly hook: string;
	readonly claim?: TurnState | undefined;
}

/** These operations can move or link a directory, and so affect paths that the record does not name. */
const SUBTREE_OPERATIONS = new Set<JournalRecord['operation']>(['rename', 'exchange', 'symlink']);

/** Scans the tree for changes and passes the result to the hooks. */
export class HookService {
	readonly commits = new CommitResults();
	readonly #options: HookServiceOptions;
	readonly #hooks: Hooks;
	readonly #reader = new HookTreeReader();
	readonly #linkedHooks = new LinkedHookFinder(async () => this.#openTree(new HookTreeReader()));
	readonly #replacements = new ReplacementDetector();
	/** `HookTreeScan.linked` of the last scan. */
	#linked: ReadonlySet<BytePath> = new Set();
	/** Whether a validator applies to a path. */
	isValidated: (path: string) => boolean = () => false;
	/** The hook loop, which exists only while there are hooks. */
	#task: Task | undefined;
	#wake = (): void => undefined;
	#matches: (path: string) => boolean = () => false;
	/** Whether a journal record has arrived that may affect a hook. */
	#needsScan = false;
	/** `HookSource.getEpoch` at the last scan. */
	#epoch: number | undefined;
	/** The same for the last scan that the hooks have received. */
	#recordedEpoch = Infinity;
	#problem: string | undefined;
	/** Whether `#problem` keeps all hooks from running although the tree is available. */
	#isPaused = false;
	/** See `TurnHook.isOrigin`. */
	#isOrigin = false;
	#isStopped = false;
	/** Until the folder has been read, the absence of hooks means nothing. */
	#isLoaded = false;

	/** @param validate See `HookOptions.validate`. */
	constructor(
		options: HookServiceOptions,
		validate: (paths: readonly BytePath[]) => Promise<string | undefined>,
	) {
		this.#options = options;
		const {plugins, state, source, changed, log, tasks, peers} = options;
		const stateStore = new HookStateStore(join(state, 'hooks'));
		this.#hooks = new Hooks({
			directory: join(plugins, HOOKS_FOLDER),
			stateStore,
			root: source.root,
			validate,
			peers: {...peers, tasks, canRun: () => source.getView() !== undefined},
			isOrigin: () => this.#isOrigin,
			changed: () => {
				this.#updateReason();
				changed();
				// After a run, the next one may be due.
				this.#wake();
			},
			log,
		});
	}

	get all(): Hooks['all'] {
		return this.#hooks.all;
	}

	get problems(): Hooks['problems'] {
		const scanProblem = {name: HOOKS_FOLDER, problem: this.#problem ?? ''};
		return this.#problem === undefined || this.all.length === 0
			? this.#hooks.problems
			: [...this.#hooks.problems, scanProblem];
	}

	/**
	 * Rescans the hooks folder, and starts or stops the hook loop as needed.
	 * @returns Whether the plugin report has changed.
	 */
	async reload(): Promise<boolean> {
		const changed = await this.#hooks.reload(this.#now());
		this.#isLoaded = true;
		this.#updateReason();
		if (!changed || this.#isStopped) return false;
		this.#matches = compileGlobs(this.#hooks.patterns);
		if (this.all.length === 0) this.#stopLoop();
		else this.#task ??= this.#startLoop();
		this.#requestScan();
		return true;
	}

	/** Schedules a scan if a record, from any node, may affect a hook. */
	onRecords(records: readonly JournalRecord[], areLocal: boolean): void {
		if (records.some(({transaction}) => transaction !== undefined)) this.#isOrigin = areLocal;
		for (const {operation, inodes} of records)
			if (operation === 'write' && this.#reader.hasRead(inodes?.[0] ?? '')) this.#requestScan();
		if (this.all.length > 0 && this.commits.addRecords(records)) this.#requestScan();
		if (this.all.length === 0 || this.#needsScan) return;
		const isAffected = records.some(
			({errno, operation, path, to}) =>
				errno === 0 &&
				(path === null ||
					SUBTREE_OPERATIONS.has(operation) ||
					this.#matchesAnyHook(path) ||
					(to !== null && this.#matchesAnyHook(to))),
		);
		if (isAffected) this.#requestScan();
	}

	/** Makes the hooks of some paths run, because their services may have loaded a change that has been reverted. */
	onReversal(paths: readonly BytePath[]): void {
		for (const hook of this.all) hook.recordReversal(paths);
		if (this.all.length > 0) this.#requestScan();
	}

	/** Schedules a scan if a change that the mirror has found may affect a hook. See `ScanOptions.onDifference`. */
	onMirrorDifference(path: BytePath, isSubtree: boolean): void {
		if (this.all.length > 0 && (isSubtree || this.#matchesAnyHook(pathToBytes(path)))) this.#requestScan();
	}

	/**
	 * Returns the results so far of the hooks that a transaction has triggered, or that a query concerns. A hook that is
	 * meant for the path but cannot be used counts as failed.
	 */
	getResults({id, path, isQuery, run}: HookResultsRequest): HookResultsReply {
		if (run !== undefined && this.#isLoaded) {
			const hooks = this.all.filter(({name}) => name === run.hook);
			this.commits.addRun(id, hooks, run.isForced, this.#now());
		}
		if (isQuery === true && this.all.length > 0 && this.commits.addQuery(id, path ?? '')) this.#requestScan();
		const {
			isComplete: haveRunsEnded,
			results,
			pending,
		} = this.commits.get(id) ?? {
			isComplete: this.#isLoaded && this.all.length === 0,
			results: [],
			pending: [],
		};
		const found = run === undefined ? this.#findUnusable(id, path) : this.#listUnusableNamed(run.hook);
		const isComplete = haveRunsEnded && found !== undefined;
		const unusable = found ?? [];
		// The caller reads the results incrementally, so these must come last.
		const failures = unusable.filter(({name}) => isComplete && !results.some(({hook}) => hook === name));
		const failed = this.all.filter(({name}) =>
			results.some(({hook, problem}) => hook === name && problem !== null),
		);
		const watched = [...failed, ...failures].map(({name, patterns}) => ({hook: name, patterns}));
		return {
			isComplete,
			results: [...results, ...failures.map(({name, problem}) => ({hook: name, problem}))],
			...(watched.length > 0 && {watched}),
			warning: run === undefined && this.all.length > 0 ? this.#problem : undefined,
			vanished: this.listVanished(),
			pending: [...pending].map(({name, turn}) => ({
				hook: name,
				isQueued: turn?.isWaiting === true,
				stoppedBy: turn?.isStopped === true ? turn.stoppedBy : [],
			})),
		};
	}

	/** See `HookResultsReply.vanished`. */
	listVanished(): NonNullable<HookResultsReply['vanished']> {
		return this.all.flatMap(({name, turn}) => (turn?.vanished ?? []).map(node => ({hook: name, node})));
	}

	/** Handles a request of another node's `HookTurn`. Returns null while hekafsd starts or stops, without quorum, and if the hook is unusable. */
	getTurn({from, hook, claim}: TurnRequest): TurnState | null {
		if (!this.#isLoaded || this.#isStopped) return null;
		const turn = this.all.find(({name}) => name === hook)?.turn;
		if (turn !== undefined) return turn.respond(from, claim);
		// A slip while a failed hook is repaired must not continue the rollout.
		return this.#listUnusableNamed(hook).length > 0 ? null : NO_TURN;
	}

	/** Stops all hooks permanently. */
	stop(): void {
		this.#isStopped = true;
		this.#stopLoop();
	}

	/** Returns the unusable hooks that are meant for files at or below a path; undefined while that is not known yet. */
	#findUnusable(id: string, path: BytePath | undefined): readonly UnusableHook[] | undefined {
		if (path === undefined) return [];
		const named = this.#hooks.listUnusable(path);
		const others = this.#hooks.listUnusable('').filter(hook => !named.includes(hook));
		const linked = this.#linkedHooks.find(id, others, path);
		return linked && [...named, ...linked];
	}

	/** @throws HekafsError HEKAFS_MOUNT_LOST if the mount may show stale files. */
	async #openTree(reader: HookTreeReader): Promise<HookTree> {
		const {source} = this.#options;
		if (source.getView() === undefined)
			throw new HekafsError('HEKAFS_MOUNT_LOST', 'the mount is not verified');
		return reader.bind(await source.open(), source.root);
	}

	/** The problem of the whole folder has its path as the name. */
	#listUnusableNamed(hook: string): readonly UnusableHook[] {
		return this.#hooks.listUnusable('').filter(({name}) => name === hook || isAbsolute(name));
	}

	#requestScan(): void {
		this.#needsScan = true;
		this.#wake();
	}

	#startLoop(): Task {
		const {source, tasks} = this.#options;
		// A coalesced timer can fire half its delay late.
		const isDueSoon = (): boolean =>
			source.getView() !== undefined && this.#isScanDue(this.#now() + 1.5 * HOOK_IDLE_MS);
		const schedule = {
			on: [source.viewChanged],
			atLeastEveryMs: () => (isDueSoon() ? HOOK_TICK_MS : HOOK_IDLE_MS),
			pauseMs: (durationMs: number) => Math.max(HOOK_TICK_MS, limitDutyCycle(1 / 20, 5000)(durationMs)),
		};
		const task = tasks.run('scan the files of the hooks', schedule, async () => this.#tick());
		this.#wake = mergeCalls(tasks.clock, HOOK_TICK_MS / 2, task.wake);
		return task;
	}

	#stopLoop(): void {
		void this.#task?.stop();
		this.#task = undefined;
		this.#hooks.stop();
	}

	#matchesAnyHook(path: Uint8Array): boolean {
		const name = toBytePath(path);
		return (
			this.#matches(Buffer.from(path).toString()) ||
			this.#linked.has(name) ||
			this.#linked.has(getParentPath(name))
		);
	}

	#now(): number {
		return this.#options.tasks.clock.now();
	}

	#updateReason(): void {
		const {setHooksReason, nameNode} = this.#options;
		const failed = [
			...this.all.filter(hook => hook.hasFailed || this.#isPaused),
			...this.#hooks.listUnusable(''),
		];
		const stopped = this.all.find(({turn, status}) => turn?.isStopped === true && status.state === 'waiting');
		if (failed.length > 0)
			setHooksReason(reasonFor.hookFailed([...new Set(failed.map(({name}) => basename(name)))]));
		else
			setHooksReason(
				stopped && reasonFor.rolloutStopped(stopped.name, stopped.turn!.stoppedBy.map(nameNode)),
			);
	}

	#setProblem(problem: string | undefined, isPaused = false): void {
		if (problem === this.#problem) return;
		[this.#problem, this.#isPaused] = [problem, isPaused];
		this.#updateReason();
		this.#options.changed();
	}

	#isScanDue(nowMs: number): boolean {
		return this.#needsScan || this.#options.source.getEpoch() !== this.#epoch || this.#hooks.isDue(nowMs);
	}

	async #tick(): Promise<void> {
		const {source, log} = this.#options;
		const view = source.getView();
		const isDue = this.#isScanDue(this.#now());
		if (!isDue || view === undefined) return;
		// Cleared before the scan: a change that is reported during the scan may be in a directory that was already
		// listed.
		this.#needsScan = false;
		const epoch = (this.#epoch = source.getEpoch());
		const {revision, queries} = this.commits;
		try {
			const tree = await this.#openTree(this.#reader);
			const {stamps, files, linked, overflow} = await scanTree(this.#hooks.patterns, tree);
			// A pattern that begins with a wildcard can reach any top-level directory.
			const reached = [
				...this.#hooks.patterns.map(each => (/^[\w.-]+(\/|$)/.test(each) ? assumeBytePath(each) : undefined)),
				...linked,
			];
			const isPartial = (await source.isBarred(reached)) || revision !== this.commits.revision;
			// Discard the scan if it overlaps with a transaction, or the mount was abandoned in the meantime.
			if (!isPartial && source.getView() === view && this.#task !== undefined) {
				// A change of a new link's target was ignored during the scan.
				if ([...linked].some(path => !this.#linked.has(path))) this.#needsScan = true;
				this.#linked = linked;
				const replaced = this.#replacements.update(files, this.isValidated, this.#now());
				if (epoch > this.#recordedEpoch + 1) for (const hook of this.all) hook.recordGap();
				this.#recordedEpoch = epoch;
				this.commits.recordScan(this.all, files);
				this.#hooks.recordScan(stamps, this.#now(), replaced);
				this.commits.answerQueries(queries, this.all, {files, linked});
			} else this.#needsScan = true;
			this.#setProblem(
				overflow &&
					`symbolic links lead to too many files, and are not followed from ${displayPath(overflow)} on`,
			);
		} catch (error) {
			// The control loop detects a lost mount on its own.
			const problem = `no hook can run: ${describeError(error)}`;
			if (problem !== this.#problem)
				log(`hooks are paused because the tree cannot be scanned: ${describeError(error)}`);
			this.#setProblem(problem, !isRetryable(error));
			this.#needsScan = true;
		}
	}
}
