/** Runs the hooks of a plugin folder on any directory tree: scans the tree after changes, and reports the results. */
import {basename, isAbsolute, join} from 'node:path';
import {type NodeUuid} from '../../membership/ids.ts';
import {type Reason} from '../../membership/reason.ts';
import {reasonFor} from '../../membership/reasons.ts';
import {isRetryable} from '../../store/availability.ts';
import {type Commit, type TreeSource, type TreeWatch} from '../../store/watch/source.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {type TreeAccess} from '../../store/tree/reader.ts';
import {describeError} from '../../system/errors.ts';
import {assumeBytePath, type BytePath, getParentPath} from '../../system/util/byte-path.ts';
import {compileGlobs} from '../../system/util/globs.ts';
import {limitDutyCycle, type Task, type TaskRunner} from '../../system/util/tasks.ts';
import {mergeCalls} from '../../system/util/wait.ts';
import {CommitResults} from '../rollout/commit-results.ts';
import {type FollowerQuestion, type HookResultsReply, type TurnState} from '../rollout/protocol.ts';
import {type HookTreeScan, ReplacementDetector, scanTree} from './hook-scan.ts';
import {decodePath} from './hook-schedule.ts';
import {HookTreeReader} from './hook-tree.ts';
import {NO_TURN, type TurnPeers} from '../rollout/hook-turn.ts';
import {HookStateStore} from './hook-state.ts';
import {Hooks, HOOKS_FOLDER, type UnusableHook} from './hooks.ts';
import {LinkedHookFinder} from './linked-hooks.ts';

/** Interval of the hook loop while a scan or a hook is about to be due. */
const HOOK_TICK_MS = 100;
/** The interval at other times. */
const HOOK_IDLE_MS = 1000;

export interface HookServiceOptions {
	/** Path of the plugin folder. */
	readonly plugins: string;
	/** A local directory for the state that survives a restart. */
	readonly state: string;
	/** The absolute path at which hooks see the tree. */
	readonly mountpoint: string;
	readonly source: TreeSource;
	/** Counts the states of the tree whose changes `source` does not report. */
	readonly getEpoch: () => number;
	readonly tasks: TaskRunner;
	readonly peers: Omit<TurnPeers, 'tasks' | 'canRun'>;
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
	readonly run?: FollowerQuestion['run'];
}

interface TurnRequest {
	readonly from: NodeUuid;
	readonly hook: string;
	readonly claim?: TurnState | undefined;
}

/** Scans the tree for changes and passes the result to the hooks. */
export class HookService {
	readonly commits = new CommitResults();
	readonly #options: HookServiceOptions;
	readonly #hooks: Hooks;
	readonly #reader = new HookTreeReader();
	readonly #linkedHooks = new LinkedHookFinder(async () =>
		new HookTreeReader().bind(await this.#options.source.view(), this.#options.mountpoint),
	);
	readonly #replacements = new ReplacementDetector();
	/** `HookTreeScan.linked` of the last scan. */
	#linked: ReadonlySet<BytePath> = new Set();
	/** Whether a validator applies to a path. */
	isValidated: (path: string) => boolean = () => false;
	/** The hook loop, which exists only while there are hooks. */
	#task: Task | undefined;
	#wake = (): void => undefined;
	#matches: (path: string) => boolean = () => false;
	/** Exists together with the hook loop. */
	#watch: TreeWatch | undefined;
	/** The top-level directories that the patterns and links reach. */
	#directories: readonly BytePath[] = [];
	#needsScan = false;
	/** `getEpoch` at the last scan. */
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
		const {plugins, state, mountpoint, source, changed, log, tasks, peers} = options;
		const stateStore = new HookStateStore(join(state, 'hooks'));
		this.#hooks = new Hooks({
			directory: join(plugins, HOOKS_FOLDER),
			stateStore,
			root: mountpoint,
			validate,
			peers: {...peers, tasks, canRun: () => source.getMount() !== undefined},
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

	/** Whether there is a deployment or a state of the tree that the hooks have not seen. */
	get isScanPending(): boolean {
		return this.commits.needsScan || this.#recordedEpoch !== this.#options.getEpoch();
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
		this.#setLinked(this.#linked);
		this.#epoch = undefined;
		if (this.all.length === 0) this.#stopLoop();
		else this.#task ??= this.#startLoop();
		this.#requestScan();
		return true;
	}

	/** Call with the transactions of all nodes. */
	addCommit(commit: Commit): void {
		this.#isOrigin = commit.isLocal;
		if (this.all.length === 0) return;
		this.commits.addCommit(commit);
		this.#requestScan();
	}

	/** Runs the hooks of the changes so far without their delay. For a source that has no records. */
	onDeployment(): void {
		for (const hook of this.all) hook.recordDeployment();
		if (this.all.length > 0) this.#requestScan();
	}

	/** Makes the hooks of some paths run, because their services may have loaded a change that has been reverted. */
	onReversal(paths: readonly BytePath[]): void {
		for (const hook of this.all) hook.recordReversal(paths);
		if (this.all.length > 0) this.#requestScan();
	}

	/**
	 * Returns the results so far of the hooks that a transaction has triggered, or that a query concerns. A hook that is
	 * meant for the path but cannot be used counts as failed.
	 */
	getResults({id, path, isQuery, run}: HookResultsRequest): HookResultsReply {
		if (run !== undefined && this.#isLoaded) {
			const hooks = this.all.filter(({name}) => name === run.hook);
			this.commits.addRun(id, hooks, run.isForced);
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
			source.getMount() !== undefined && this.#isScanDue(this.#now() + 1.5 * HOOK_IDLE_MS);
		const schedule = {
			on: [source.mountChanged],
			atLeastEveryMs: () => (isDueSoon() ? HOOK_TICK_MS : HOOK_IDLE_MS),
			pauseMs: (durationMs: number) => Math.max(HOOK_TICK_MS, limitDutyCycle(1 / 20, 5000)(durationMs)),
		};
		this.#watch = source.watch({
			listDirectories: () => this.#directories,
			isRelevant: (path, isDeep) => isDeep || this.#matchesAnyHook(path),
			onChange: () => this.#wake(),
		});
		const task = tasks.run('scan the files of the hooks', schedule, async () => this.#tick());
		const wakeSoon = mergeCalls(tasks.clock, HOOK_TICK_MS / 2, task.wake);
		// The pauses limit what a busy writer costs. A deployment or a query needs only a few scans.
		this.#wake = () => {
			const isUrgent = this.commits.needsScan || this.all.some(hook => hook.isUrgent);
			if (isUrgent) void task.runNow();
			else wakeSoon();
		};
		return task;
	}

	#stopLoop(): void {
		void this.#task?.stop();
		this.#watch?.[Symbol.dispose]();
		[this.#task, this.#watch] = [undefined, undefined];
		this.#hooks.stop();
	}

	#matchesAnyHook(path: BytePath): boolean {
		return this.#matches(decodePath(path)) || this.#linked.has(path) || this.#linked.has(getParentPath(path));
	}

	/** @returns Whether there is a new path, whose changes the watch has ignored so far. */
	#setLinked(linked: ReadonlySet<BytePath>): boolean {
		const hasNew = !linked.isSubsetOf(this.#linked);
		// A pattern that begins with a wildcard can reach any top-level directory.
		const literal = this.#hooks.patterns.map(each => /^[\w.-]+(?=\/|$)/.exec(each)?.[0] ?? '');
		const tops = [...literal, ...linked].map(path => assumeBytePath(path.split('/', 1)[0]!));
		[this.#linked, this.#directories] = [linked, [...new Set(tops)]];
		return hasNew;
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
		const hasChanges = this.#needsScan || this.#watch?.hasChanges === true;
		return hasChanges || this.#options.getEpoch() !== this.#epoch || this.#hooks.isDue(nowMs);
	}

	async #tick(): Promise<void> {
		const {source, mountpoint, getEpoch, log} = this.#options;
		const [mount, watch] = [source.getMount(), this.#watch];
		if (!this.#isScanDue(this.#now()) || mount === undefined || watch === undefined) return;
		// Cleared before the scan: a change that is reported during the scan may be in a directory that was already
		// listed.
		this.#needsScan = false;
		const [epoch, {queries}] = [getEpoch(), this.commits];
		const isLinearizable = epoch !== this.#epoch || queries.size > 0;
		this.#epoch = epoch;
		const scan = async (tree: TreeAccess, isRepeated = false): Promise<HookTreeScan> => {
			const found = await scanTree(this.#hooks.patterns, this.#reader.bind(tree, mountpoint));
			// The watch has ignored the changes of a new link's target during the scan.
			if (!this.#setLinked(found.linked)) return found;
			this.#needsScan ||= isRepeated;
			return isRepeated ? found : scan(tree, true);
		};
		try {
			const {stamps, files, linked, overflow} = (await watch.read(async tree => scan(tree), isLinearizable))
				.result;
			// Discard the scan if the mount was abandoned in the meantime.
			if (source.getMount() === mount && this.#watch === watch) {
				const wasPending = this.isScanPending;
				const replaced = this.#replacements.update(files, this.isValidated, this.#now());
				if (epoch > this.#recordedEpoch + 1) for (const hook of this.all) hook.recordGap();
				this.#recordedEpoch = epoch;
				this.commits.recordScan(this.all, {stamps, files});
				this.#hooks.recordScan(stamps, this.#now(), replaced);
				this.commits.answerQueries(queries, this.all, {files, linked});
				if (wasPending) this.#options.changed();
			} else this.#needsScan = true;
			this.#setProblem(
				overflow &&
					`symbolic links lead to too many files, and are not followed from ${displayPath(overflow)} on`,
			);
		} catch (error) {
			if (this.#watch !== watch) return;
			// The control loop detects a lost mount on its own.
			const problem = `no hook can run: ${describeError(error)}`;
			if (problem !== this.#problem)
				log(`hooks are paused because the tree cannot be scanned: ${describeError(error)}`);
			this.#setProblem(problem, !isRetryable(error));
			this.#epoch = undefined;
		}
	}
}
