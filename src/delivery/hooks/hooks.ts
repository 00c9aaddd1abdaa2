/**
 * Loads and runs the hooks of a folder, and reloads them when their files change.
 */
import {stat} from 'node:fs/promises';
import {isDeepStrictEqual} from 'node:util';
import pLimit from 'p-limit';
import {type PluginsReport} from '../../membership/report.ts';
import {times} from '../../system/times.ts';
import type {BytePath} from '../../system/util/byte-path.ts';
import {compileGlobs, mayMatchWithin} from '../../system/util/globs.ts';
import {type SettingEntry} from '../../system/util/settings.ts';
import {pollUntil, realClock} from '../../system/util/wait.ts';
import {
	type PluginFile,
	type PluginProblem,
	readIntendedPatterns,
	scanPluginFolder,
} from '../../deploy/plugins/folder.ts';
import {findUnknownKey, HOOK_KEYS, parseCommandPatterns} from '../../deploy/plugins/header.ts';
import {type HookResult, type HookRun, runHook} from './hook-run.ts';
import {REPLACEMENT_WAIT_MS} from './hook-scan.ts';
import {decodePath, filterStamps, identifyRelease, HookSchedule, type FileStamps} from './hook-schedule.ts';
import {type HookStateStore, type SavedHookState} from './hook-state.ts';
import {HookTurn, type TurnPeers} from '../rollout/hook-turn.ts';
import {verifyBeforeStart} from '../../deploy/plugins/trusted-path.ts';
import {toPluginPath} from '../../deploy/plugins/name.ts';

interface HookSettings {
	readonly patterns: readonly string[];
	/** Time from the first plain write to the run. */
	readonly delayMs: number;
	readonly limitMs: number;
	/** On how many nodes the hook may run at once. Infinity if the nodes do not coordinate; absent for the default. */
	readonly parallel?: number;
}

interface SettingBounds {
	readonly key: string;
	readonly min: number;
	readonly max: number;
	readonly fallback: number;
}

/** Bounds and defaults, in seconds. */
const DELAY: SettingBounds = {key: 'delay', min: 0, max: 3600, fallback: 1};
const LIMIT: SettingBounds = {key: 'limit', min: 0.1, max: 3600, fallback: 60};

const parseSeconds = (
	entry: SettingEntry | undefined,
	{min, max, fallback}: SettingBounds,
): number | string => {
	if (entry === undefined) return fallback;
	const {key, value, line} = entry;
	const seconds = Number(/^(\d+(?:\.\d+)?) ?s?$/.exec(value)?.[1]);
	return seconds >= min && seconds <= max
		? seconds
		: `line ${line}: ${key}: '${value}' is not a number of seconds from ${min} to ${max}`;
};

/**
 * Parses the `hekafs-` lines of a hook. Returns a `problem` if one is invalid.
 */
export const parseHookSettings = (file: PluginFile): HookSettings | {readonly problem: string} => {
	const unknown = findUnknownKey(file.settings, HOOK_KEYS);
	if (unknown !== undefined) return {problem: unknown};
	const patterns = parseCommandPatterns(file.settings);
	if ('problem' in patterns) return patterns;
	const find = (name: string): SettingEntry | undefined =>
		file.settings.entries.find(({key}) => key === `hekafs-${name}`);
	const delay = parseSeconds(find(DELAY.key), DELAY);
	if (typeof delay === 'string') return {problem: delay};
	const limit = parseSeconds(find(LIMIT.key), LIMIT);
	if (typeof limit === 'string') return {problem: limit};
	const settings = {patterns, delayMs: delay * 1000, limitMs: limit * 1000};
	const parallel = find('parallel');
	if (parallel === undefined) return settings;
	const {key, value, line} = parallel;
	if (value === 'all') return {...settings, parallel: Infinity};
	return /^[1-9]\d*$/.test(value)
		? {...settings, parallel: Number(value)}
		: {problem: `line ${line}: ${key}: '${value}' is not a positive number of nodes, or 'all'`};
};

interface HookOptions {
	readonly stateStore: HookStateStore;
	/** The mount point, passed to hooks as HEKAFS_ROOT. */
	readonly root: string;
	/** Called when the hook report has changed. */
	readonly changed: () => void;
	readonly log: (text: string) => void;
	/** Without it, the nodes do not coordinate. */
	readonly peers?: TurnPeers;
	/** Returns why a hook must not run on the present state of some paths. Never rejects. */
	readonly validate?: (paths: readonly BytePath[]) => Promise<string | undefined>;
	/** Whether the last transaction was committed on this node. */
	readonly isOrigin?: () => boolean;
}

/** A hook's entry in the status report. */
type HookStatus = PluginsReport['hooks'][number];

/** Runs one hook according to its schedule and records the results. */
class Hook {
	readonly name: string;
	/** Why the hook's present file is invalid. Each run then fails, because the script would run with outdated settings. */
	loadProblem: string | undefined;
	readonly #options: HookOptions;
	readonly #schedule: HookSchedule;
	#file: PluginFile;
	#settings: HookSettings;
	#matches: (path: string) => boolean;
	#run: HookRun | undefined;
	/** The result of the run that has started last. */
	#lastResult: Promise<HookResult> | undefined;
	readonly #saveLock = pLimit(1);
	/** Since when a run that is due has waited for replacements. */
	#deferredSinceMs: number | undefined;
	/** The callers that wait for the next run. */
	readonly #observers: Array<
		(result: Pick<HookResult, 'problem'> | Promise<HookResult> | undefined) => void
	> = [];
	/** Exists while the nodes coordinate. */
	#turn: HookTurn | undefined;
	/** Whether the last run has failed, or a restart has interrupted it. */
	#hasFailed: boolean;
	/** Whether hekafsd has started since the last success, while the files differed. Undefined before the first scan. */
	#hasRestarted: boolean | undefined;
	#succeededAt: string | undefined;
	/** The connections that worked before the first run since the last success. */
	#links: readonly string[] | undefined;
	#saved: SavedHookState | undefined;
	#isForced = false;
	#stopped = false;
	#succeeded = 0;
	#failed = 0;
	#last: HookStatus['last'] = null;
	#lastError: HookStatus['lastError'] = null;

	constructor(file: PluginFile, settings: HookSettings, options: HookOptions) {
		this.name = file.name;
		this.#file = file;
		this.#settings = settings;
		this.#matches = compileGlobs(settings.patterns);
		this.#options = options;
		const saved = options.stateStore.read(file.name);
		const unconfirmed = (saved.unconfirmed ?? []).filter(path => this.#matches(decodePath(path)));
		this.#schedule = new HookSchedule(settings.delayMs, filterStamps(saved.files, this.#matches));
		this.#schedule.resume(unconfirmed);
		this.#hasFailed = saved.unfinished === true;
		this.#succeededAt = saved.succeededAt;
		this.#last = saved.last ?? null;
		this.#links = saved.links;
		// The unfinished run may have loaded files that have since been reverted.
		if (this.#hasFailed && unconfirmed.length === 0) this.#schedule.requestRun();
		this.#configureTurn();
		this.#turn?.addLost(saved.lost ?? []);
	}

	get hasFailed(): boolean {
		return this.#hasFailed;
	}

	get turn(): HookTurn | undefined {
		return this.#turn;
	}

	get stamp(): string {
		return this.#file.stamp;
	}

	get patterns(): readonly string[] {
		return this.#settings.patterns;
	}

	get status(): HookStatus {
		const {name, patterns} = this;
		const {lastSuccess, lastScan} = this.#schedule;
		const hasSucceeded = this.#succeededAt !== undefined || lastSuccess.size > 0;
		return {
			name,
			patterns,
			state: this.#schedule.state,
			succeeded: this.#succeeded,
			failed: this.#failed,
			last: this.#last,
			lastError: this.#lastError,
			stoppedBy: this.#turn?.stoppedBy,
			release: {
				running: hasSucceeded ? identifyRelease(lastSuccess) : null,
				since: this.#succeededAt ?? null,
				present: identifyRelease(lastScan),
				hasRestarted: hasSucceeded && this.#hasRestarted === true,
			},
		};
	}

	/** Switches to a new version of the hook. A run in progress is not interrupted. */
	update(file: PluginFile, settings: HookSettings, nowMs: number): void {
		this.loadProblem = undefined;
		this.#file = file;
		this.#settings = settings;
		this.#matches = compileGlobs(settings.patterns);
		this.#schedule.delayMs = settings.delayMs;
		this.#schedule.reconfigure(this.#matches, nowMs);
		this.#configureTurn();
	}

	/** See `HookSchedule.recordReversal`. */
	recordReversal(paths: readonly BytePath[]): void {
		this.#schedule.recordReversal(paths.filter(path => this.#matches(decodePath(path))));
	}

	/** See `HookSchedule.recordDeployment`. */
	recordDeployment(): void {
		this.#schedule.recordDeployment();
	}

	/** See `HookSchedule.recordGap`. */
	recordGap(): void {
		this.#schedule.recordGap();
	}

	/** @param stamps Stamps of the files that match any hook; this hook selects its own. */
	recordScan(stamps: FileStamps, nowMs: number, replaced: readonly BytePath[] = []): void {
		const before = this.status;
		this.#schedule.recordScan(filterStamps(stamps, this.#matches), nowMs, new Set(replaced));
		const {state, hasChanges} = this.#schedule;
		this.#hasRestarted ??= hasChanges;
		this.#turn?.noteRelease();
		void this.#save();
		if (!isDeepStrictEqual(this.status, before)) this.#options.changed();
		if (hasChanges) return;
		// The transaction has changed nothing that counts, or a run has already begun on its files.
		for (const resolve of this.#observers.splice(0))
			resolve(state === 'ready' ? {problem: undefined} : this.#lastResult);
	}

	/**
	 * Runs the hook for all its files, whether or not they have changed.
	 * @param isForced Whether to ignore that the rollout is stopped.
	 * @returns The result of that run; undefined if the hook is removed first.
	 */
	async requestRun(isForced: boolean): Promise<Pick<HookResult, 'problem'> | undefined> {
		this.#isForced ||= isForced;
		this.#schedule.requestRun();
		this.#options.changed();
		return new Promise(resolve => this.#observers.push(resolve));
	}

	/**
	 * Call before `recordScan`, with the paths of a transaction.
	 * @returns The result of the next run; undefined if the hook does not run for these paths.
	 */
	async observeNextRun(paths: readonly BytePath[]): Promise<Pick<HookResult, 'problem'> | undefined> {
		const own = paths.filter(path => this.#matches(decodePath(path)));
		if (own.length === 0) return undefined;
		this.#schedule.recordCommit(own);
		return new Promise(resolve => this.#observers.push(resolve));
	}

	/**
	 * Finds out whether the hook has succeeded on some files as the last scan has seen them. Call after `recordScan`.
	 * @returns The result of the run that covers these files, which may be a future run; undefined if the hook has none
	 *   of these files.
	 */
	async observeFiles(
		isSelected: (path: BytePath) => boolean,
	): Promise<Pick<HookResult, 'problem'> | undefined> {
		const {unconfirmed, lastScan, hasChanges} = this.#schedule;
		if (!unconfirmed.some(isSelected))
			return [...lastScan.keys()].some(isSelected) ? {problem: undefined} : undefined;
		if (!hasChanges) return this.#lastResult;
		return (
			(await new Promise<Pick<HookResult, 'problem'> | undefined>(resolve =>
				this.#observers.push(resolve),
			)) ?? this.#lastResult
		);
	}

	/** Whether the hook needs a scan. */
	isDue(nowMs: number): boolean {
		return this.#schedule.needsCheck || (this.#schedule.isDue(nowMs) && this.#turn?.isWaiting !== true);
	}

	/** Whether the hook needs a scan without a pause; see `HookSchedule.isUrgent`. */
	get isUrgent(): boolean {
		return this.#schedule.isUrgent && this.#turn?.isWaiting !== true;
	}

	/** Starts a run if one is due and none of the hook's files is being replaced. Call it right after `recordScan`. */
	startIfDue(replaced: readonly BytePath[], nowMs: number): void {
		const isDue = this.#schedule.isDue(nowMs);
		if (isDue && replaced.some(path => this.#matches(decodePath(path)))) {
			this.#deferredSinceMs ??= nowMs;
			if (nowMs - this.#deferredSinceMs < REPLACEMENT_WAIT_MS) return;
		}
		if (isDue && this.#turn?.take() === false) return;
		if (!isDue && this.#schedule.state !== 'running') this.#turn?.release();
		this.#deferredSinceMs = undefined;
		const paths = this.#schedule.beginRun(nowMs);
		if (paths !== undefined) void this.#execute(paths);
	}

	/** Kills a run in progress. The run is not recorded as successful. */
	stop(): void {
		this.#stopped = true;
		this.#run?.kill();
		this.#turn?.stop();
	}

	/** Resolves when the queued writes of the state have ended. */
	async flush(): Promise<void> {
		await this.#saveLock(() => undefined);
	}

	/** Stops the hook and deletes its state, so that a later hook of the same name runs for all its files. */
	remove(): void {
		this.stop();
		for (const resolve of this.#observers.splice(0)) resolve(undefined);
		const {stateStore, log} = this.#options;
		void this.flush()
			.then(async () => {
				// If the file still exists, the folder's permissions are only temporarily wrong, and the state must be kept.
				const exists = await stat(this.#file.file).then(
					() => true,
					() => false,
				);
				if (!exists) await stateStore.delete(this.name);
			})
			.catch((error: unknown) => log(`hook ${this.name}: cannot delete its state: ${String(error)}`));
	}

	#configureTurn(): void {
		const {peers, changed} = this.#options;
		if (this.#settings.parallel === Infinity || peers === undefined) {
			this.#turn?.stop();
			this.#turn = undefined;
			return;
		}
		const getHook = () => ({
			parallel: this.#settings.parallel,
			patterns: this.#settings.patterns,
			release: identifyRelease(this.#schedule.lastScan),
			isCurrent: this.#schedule.state === 'ready' && !this.#schedule.needsCheck,
			isOrigin: this.#options.isOrigin?.() === true,
			limitMs: this.#settings.limitMs,
			hasFailed: this.#hasFailed,
			isForced: this.#isForced,
			listChanges: () => this.#schedule.unconfirmed,
		});
		this.#turn ??= new HookTurn(this.name, peers, getHook, () => {
			void this.#save();
			changed();
		});
	}

	async #execute(paths: readonly BytePath[]): Promise<void> {
		if (this.#isForced) this.#links = undefined;
		this.#isForced = false;
		const at = new Date().toISOString();
		const {changed, log} = this.#options;
		changed();
		const observers = this.#observers.splice(0);
		this.#lastResult = this.#verifyAndRun(paths);
		const result = await this.#lastResult;
		for (const resolve of observers) resolve(result);
		if (this.#stopped) return;
		this.#recordResult(paths.length, at, result);
		const succeeded = result.problem === undefined;
		// A retry would cut off the node again while its admin repairs it.
		this.#schedule.endRun(succeeded, realClock.now(), result.hasCutOff !== true);
		this.#hasFailed = !succeeded;
		if (succeeded) [this.#succeededAt, this.#hasRestarted, this.#links] = [at, false, undefined];
		this.#turn?.release();
		void this.#save();
		if (this.#schedule.isFailing)
			log(`hook ${this.name} will not be retried until the hook or one of its files changes`);
		changed();
	}

	async #verifyAndRun(paths: readonly BytePath[]): Promise<HookResult> {
		const {limitMs} = this.#settings;
		const notStarted = (problem: string): HookResult => ({exitCode: null, tookMs: 0, problem, output: []});
		if (this.loadProblem !== undefined) return notStarted(this.loadProblem);
		const rejection = await this.#options.validate?.(paths);
		if (rejection !== undefined) return notStarted(rejection);
		this.#links ??= await this.#listLinks(true);
		await this.#save();
		const trusted = await verifyBeforeStart(this.#file.file, limitMs);
		if ('problem' in trusted) return notStarted(trusted.problem);
		if (this.#stopped) return notStarted('the hook was stopped');
		this.#run = runHook(trusted.path, paths, {root: this.#options.root, limitMs});
		const result = await this.#run.ended;
		this.#run = undefined;
		const broken = await this.#findBrokenLinks();
		if (broken.length === 0) return result;
		const problem = `it has cut off this node: connections ${broken.join(' and ')} fail`;
		return {
			...result,
			problem: result.problem === undefined ? problem : `${result.problem}; ${problem}`,
			hasCutOff: true,
		};
	}

	/** Lists the kinds of connections that work, or those that do not. */
	async #listLinks(works: boolean): Promise<readonly string[]> {
		const links = this.#turn && (await this.#options.peers?.testLinks?.());
		return [...(links ?? [])].flatMap(([link, result]) => (result === works ? [link] : []));
	}

	/** Returns the connections that worked before the run, and have not returned. The node keeps its turn meanwhile. */
	async #findBrokenLinks(): Promise<readonly string[]> {
		const before = this.#links ?? [];
		let broken: readonly string[] = [];
		const isConnected = async (): Promise<boolean> => {
			broken = this.#stopped ? [] : (await this.#listLinks(false)).filter(link => before.includes(link));
			return broken.length === 0;
		};
		if (before.length > 0)
			await pollUntil(isConnected, {
				intervalMs: times.tickMs,
				timeoutMs: times.turnLostMs,
				clock: this.#options.peers!.tasks.clock,
			});
		return broken;
	}

	/** Persists the state if it has changed. Writes are serialized. If one fails, the hook may run once more after a restart. */
	async #save(): Promise<void> {
		const {stateStore, log} = this.#options;
		const state: SavedHookState = {
			files: this.#schedule.lastSuccess,
			succeededAt: this.#succeededAt,
			last: this.#last ?? undefined,
			unfinished: this.#hasFailed || this.#schedule.state === 'running',
			unconfirmed: [...new Set(this.#schedule.unconfirmed)],
			links: this.#links,
			lost: this.#turn?.lost,
		};
		const isNeeded = !this.#stopped && !isDeepStrictEqual(state, this.#saved);
		this.#saved = state;
		await this.#saveLock(async () => isNeeded && stateStore.write(this.name, state)).catch((error: unknown) =>
			log(`hook ${this.name}: cannot save its state: ${String(error)}`),
		);
	}

	#recordResult(
		paths: number,
		at: string,
		{exitCode, tookMs, problem, output, killed = 0}: HookResult,
	): void {
		const {log} = this.#options;
		for (const line of output) log(`hook ${this.name} output: ${line}`);
		if (killed > 0) log(`hook ${this.name} left processes running, which were killed: ${killed}`);
		const how = problem === undefined ? 'exit code 0' : `failed: ${problem}`;
		log(
			`hook ${this.name} ran for ${tookMs / 1000} s on ${paths} changed ${paths === 1 ? 'path' : 'paths'}: ${how}`,
		);
		this.#last = {at, exitCode, tookMs};
		if (problem === undefined) this.#succeeded++;
		else {
			this.#failed++;
			this.#lastError = {at, message: problem};
		}
	}
}

interface HooksOptions extends HookOptions {
	/** Path of `hooks.d` in the plugin folder. */
	readonly directory: string;
}

/** A hook that cannot run, with the patterns that it is meant to have. */
export interface UnusableHook extends PluginProblem {
	readonly patterns: readonly string[];
}

/** Name of the hooks' subdirectory in the plugin folder. */
export const HOOKS_FOLDER = 'hooks.d';

/** The hooks of one folder. */
export class Hooks {
	readonly #options: HooksOptions;
	readonly #hooks = new Map<string, Hook>();
	/** Files that failed to load, by name. A file is tried again when its stamp changes. */
	readonly #loadFailures = new Map<string, {readonly stamp: string; readonly problem: string}>();
	#folderProblems: readonly PluginProblem[] = [];
	#unusable: readonly UnusableHook[] = [];

	constructor(options: HooksOptions) {
		this.#options = options;
	}

	get all(): readonly Hook[] {
		return [...this.#hooks.values()];
	}

	/** The union of all hooks' patterns. */
	get patterns(): readonly string[] {
		return [...new Set(this.all.flatMap(({patterns}) => patterns))];
	}

	get problems(): readonly PluginProblem[] {
		return [
			...this.#folderProblems,
			...[...this.#loadFailures].map(([name, {problem}]) => ({name, problem})),
		];
	}

	/** Lists the hooks that cannot run, and whose patterns may match files at or below a path. */
	listUnusable(path: BytePath): readonly UnusableHook[] {
		return this.#unusable.filter(({patterns}) =>
			patterns.some(each => mayMatchWithin(each, decodePath(path))),
		);
	}

	/**
	 * Rescans the folder, and loads, replaces or removes hooks.
	 * @returns Whether the hooks or the problems have changed.
	 */
	async reload(nowMs: number): Promise<boolean> {
		const {files, problems} = await scanPluginFolder(this.#options.directory, false);
		let changed = this.#updateProblems(problems);
		const names = new Set(files.map(({name}) => name));
		for (const [name, hook] of this.#hooks) {
			if (names.has(name)) continue;
			hook.remove();
			this.#hooks.delete(name);
			this.#options.log(`hook ${name} unloaded`);
			changed = true;
		}
		for (const name of [...this.#loadFailures.keys()])
			if (!names.has(name)) changed = this.#loadFailures.delete(name) || changed;
		for (const file of files) {
			if ((this.#loadFailures.get(file.name)?.stamp ?? this.#hooks.get(file.name)?.stamp) === file.stamp)
				continue;
			this.#load(file, nowMs);
			changed = true;
		}
		this.#unusable = await Promise.all(
			this.problems.map(async each => ({
				...each,
				patterns: await readIntendedPatterns(toPluginPath(this.#options.directory, each.name)),
			})),
		);
		return changed;
	}

	/** Whether any hook is due to run. */
	isDue(nowMs: number): boolean {
		return this.all.some(hook => hook.isDue(nowMs));
	}

	/**
	 * Passes a scan of the tree to all hooks and starts those that are due.
	 * @param replaced From `ReplacementDetector.update`.
	 */
	recordScan(stamps: FileStamps, nowMs: number, replaced: readonly BytePath[] = []): void {
		for (const hook of this.#hooks.values()) {
			hook.recordScan(stamps, nowMs, replaced);
			hook.startIfDue(replaced, nowMs);
		}
	}

	/** Kills all running hooks. */
	stop(): void {
		for (const hook of this.#hooks.values()) hook.stop();
	}

	/** A hook whose new version is invalid stays loaded, so that it keeps its pending changes and its part in a rollout. */
	#load(file: PluginFile, nowMs: number): void {
		const {name, stamp} = file;
		const settings = parseHookSettings(file);
		const before = this.#hooks.get(name);
		if ('problem' in settings) {
			this.#loadFailures.set(name, {stamp, problem: settings.problem});
			if (before !== undefined) before.loadProblem = settings.problem;
			this.#options.log(`hook ${name} failed to load: ${settings.problem}`);
			return;
		}
		this.#loadFailures.delete(name);
		if (before === undefined) this.#hooks.set(name, new Hook(file, settings, this.#options));
		else before.update(file, settings, nowMs);
		this.#options.log(`hook ${name} loaded for ${settings.patterns.join(' ')}`);
	}

	/** Logs new problems. @returns Whether the problems have changed. */
	#updateProblems(problems: readonly PluginProblem[]): boolean {
		const known = new Set(this.#folderProblems.map(({name, problem}) => `${name} ${problem}`));
		const added = problems.filter(({name, problem}) => !known.has(`${name} ${problem}`));
		for (const {name, problem} of added) this.#options.log(`hook ${name} skipped: ${problem}`);
		const changed = added.length > 0 || problems.length !== this.#folderProblems.length;
		this.#folderProblems = problems;
		return changed;
	}
}
