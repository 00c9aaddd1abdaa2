/** Loads the validators of a folder, reloads them when their files change, and queues their jobs. */
import {isDeepStrictEqual} from 'node:util';
import {compileGlobs, namesDirectory} from '../../system/util/globs.ts';
import {realClock} from '../../system/util/wait.ts';
import {
	digestPlugin,
	type PluginFolderScan,
	type PluginFile,
	type PluginProblem,
	scanPluginFolder,
} from '../plugins/folder.ts';
import {
	CommandRunner,
	ModuleRunner,
	type ValidatorRunner,
	type ValidatorJob,
	type ValidatorOutcome,
} from '../plugins/runners.ts';
import {prepareValidatorUser, type TreeBase} from '../plugins/validator-user.ts';
import {createFailingRunner, findUnusablePatterns} from './unusable.ts';

/** Maximum length of a validator's queue, and maximum time that a job may wait in it. */
const QUEUE_MAX = 128;
const QUEUE_TIMEOUT_MS = 3000;
/** Backoff after the second consecutive failure. It doubles with each further failure, up to the maximum. */
const INITIAL_BACKOFF_MS = 500;
const MAX_BACKOFF_MS = 30_000;

/** Returns a validator's backoff in milliseconds after a number of consecutive failures. */
export const validatorBackoffMs = (failures: number): number =>
	failures < 2 ? 0 : Math.min(MAX_BACKOFF_MS, INITIAL_BACKOFF_MS * 2 ** (failures - 2));

interface QueuedJob {
	readonly job: ValidatorJob;
	readonly resolve: (outcome: ValidatorOutcome) => void;
	readonly cancelTimer: () => void;
}

interface ValidatorCounts {
	accepted: number;
	refused: number;
	failed: number;
}

/** Runs the jobs of one validator in order, with a bounded queue and a backoff after repeated failures. */
export class Validator {
	readonly name: string;
	readonly patterns: readonly string[];
	/** Identifies the content of the validator's file, for comparison between nodes. */
	readonly digest: string | undefined;
	readonly counts: ValidatorCounts = {accepted: 0, refused: 0, failed: 0};
	/** Why the last job returned no result; undefined if it returned one. */
	problem: string | undefined;
	readonly matches: (path: string) => boolean;
	readonly #runner: ValidatorRunner;
	readonly #limitMs: number;
	readonly #queue: QueuedJob[] = [];
	#busy = false;
	#stopped = false;
	#failures = 0;
	#retryAtMs = 0;

	constructor(
		name: string,
		patterns: readonly string[],
		runner: ValidatorRunner,
		limitMs: number,
		digest?: string,
	) {
		this.digest = digest;
		this.name = name;
		this.patterns = patterns;
		this.matches = compileGlobs(patterns);
		this.#runner = runner;
		this.#limitMs = limitMs;
	}

	/**
	 * Queues a job and waits for its outcome. A full queue, a long wait and a backoff all yield `failed`. Never rejects.
	 */
	async check(job: ValidatorJob): Promise<ValidatorOutcome> {
		const outcome = await new Promise<ValidatorOutcome>(resolve => {
			if (this.#queue.length >= QUEUE_MAX) {
				resolve({kind: 'failed', message: `queue is full (${QUEUE_MAX} files)`});
				return;
			}
			const cancelTimer = realClock.after(QUEUE_TIMEOUT_MS, () => this.#expire(queued));
			const queued: QueuedJob = {job, resolve, cancelTimer};
			this.#queue.push(queued);
			void this.#drainQueue();
		});
		if (this.#stopped || outcome.kind === 'gone') return {kind: 'gone'};
		if (job.isDryRun !== true) this.counts[outcome.kind]++;
		return outcome;
	}

	/** Stops the validator. Queued jobs resolve as `gone`. */
	stop(): void {
		this.#stopped = true;
		this.#runner.stop();
		for (const {resolve, cancelTimer} of this.#queue.splice(0)) {
			cancelTimer();
			resolve({kind: 'gone'});
		}
	}

	#expire(queued: QueuedJob): void {
		const at = this.#queue.indexOf(queued);
		if (at >= 0) this.#queue.splice(at, 1);
		queued.resolve({kind: 'failed', message: `busy with other files for ${QUEUE_TIMEOUT_MS / 1000} s`});
	}

	async #drainQueue(): Promise<void> {
		if (this.#busy) return;
		this.#busy = true;
		for (let next = this.#queue.shift(); next !== undefined; next = this.#queue.shift()) {
			next.cancelTimer();
			next.resolve(await this.#run(next.job));
		}
		this.#busy = false;
	}

	async #run(job: ValidatorJob): Promise<ValidatorOutcome> {
		const remainingMs = this.#retryAtMs - realClock.now();
		if (remainingMs > 0) {
			const seconds = Math.ceil(remainingMs / 1000);
			return {kind: 'failed', message: `${this.problem ?? 'unknown error'}; next attempt in ${seconds} s`};
		}
		const outcome = await this.#runner.run(job, this.#limitMs);
		if (job.isDryRun === true) {
			if (outcome.kind === 'failed' && !this.#stopped) this.#runner.prepare();
		} else if (outcome.kind === 'failed' && !this.#stopped) {
			this.#failures++;
			this.problem = outcome.message;
			const backoffMs = validatorBackoffMs(this.#failures);
			this.#retryAtMs = realClock.now() + backoffMs;
			if (backoffMs === 0) this.#runner.prepare();
		} else {
			this.#failures = 0;
			this.problem = undefined;
		}
		return outcome;
	}
}

/** The value of `--validator-failure`. */
export type FailurePolicy = 'refuse' | 'accept';
export const FAILURE_POLICIES = ['refuse', 'accept'] as const satisfies readonly FailurePolicy[];

interface ValidatorsOptions {
	readonly directory: string;
	/** Timeout of one job. */
	readonly limitMs: number;
	/** What happens to content if its validator returns no result. */
	readonly onFailure: FailurePolicy;
	/** The value of `--validator-user`: an account name or `UID:GID`. */
	readonly user: string;
	/** Omitted if validators are only loaded and never run. */
	readonly tree?: TreeBase;
	readonly log: (text: string) => void;
}

/** Why content was rejected. */
export interface ContentRejection {
	readonly validator: string;
	readonly message: string;
}

/** One validator's result in a dry run. */
export interface DryRunResult {
	readonly name: string;
	/** `failed`: the validator timed out, crashed or was too busy. */
	readonly result: 'accepted' | 'rejected' | 'failed';
	/** May quote the content or other files, so only root may see it. Null if accepted. */
	readonly message: string | null;
}

interface LoadedValidator {
	readonly stamp: string;
	readonly validator: Validator;
}

/**
 * A file that failed to load. It is retried even if unchanged, because the cause may be system load or a file that it
 * imports.
 */
interface LoadFailure {
	readonly stamp: string;
	readonly problem: string;
	/** Number of consecutive failures. */
	readonly failures: number;
	readonly retryAtMs: number;
}

/** Creates a validator's runner and loads the validator. A runner that fails to load is stopped. */
const loadRunner = async (
	file: PluginFile,
	options: ValidatorsOptions,
): Promise<
	{readonly runner: ValidatorRunner; readonly patterns: readonly string[]} | {readonly problem: string}
> => {
	const user = await prepareValidatorUser(options.user, options.tree);
	if (user !== undefined && 'problem' in user) return user;
	const runner = file.kind === 'module' ? new ModuleRunner(file, user) : new CommandRunner(file, user);
	const patterns = await runner.load();
	if (!('problem' in patterns)) return {runner, patterns};
	runner.stop();
	return patterns;
};

/** The validators of one folder. */
export class Validators {
	readonly #options: ValidatorsOptions;
	readonly #loaded = new Map<string, LoadedValidator>();
	/** Keyed by file name. */
	readonly #loadFailures = new Map<string, LoadFailure>();
	/** For each problem, a validator that fails for the paths of the unusable one. Its `stamp` is the problem. */
	readonly #unusable = new Map<string, LoadedValidator>();
	/** The patterns with which each file was last loaded. */
	readonly #lastPatterns = new Map<string, readonly string[]>();
	#folderProblems: readonly PluginProblem[] = [];

	constructor(options: ValidatorsOptions) {
		this.#options = options;
	}

	/** Includes those that cannot be loaded, whose every job fails. */
	get all(): readonly Validator[] {
		const usable = [...this.#loaded].filter(([name]) => !this.#unusable.has(name));
		return [...usable, ...this.#unusable].map(([, {validator}]) => validator);
	}

	/** The union of all validators' patterns for files. Plain writes are not staged for a directory's pattern. */
	get patterns(): readonly string[] {
		return [...new Set(this.all.flatMap(({patterns}) => patterns))].filter(each => !namesDirectory(each));
	}

	get problems(): readonly PluginProblem[] {
		return [
			...this.#folderProblems,
			...[...this.#loadFailures].map(([name, {problem}]) => ({name, problem})),
		];
	}

	/**
	 * Rescans the folder, and loads, replaces or removes validators.
	 * @returns Whether the validators have changed.
	 */
	async reload(): Promise<boolean> {
		const folder = await scanPluginFolder(this.#options.directory);
		this.#updateProblems(folder);
		const names = new Set(folder.files.map(({name}) => name));
		for (const name of [...this.#loadFailures.keys()]) if (!names.has(name)) this.#loadFailures.delete(name);
		const due = folder.files.filter(file => this.#needsLoad(file));
		const results = await Promise.all(due.map(async file => this.#load(file)));
		// The replacements come first, so that no path is unchecked in between.
		const isChanged = await this.#updateUnusable();
		const gone = [...this.#loaded.keys()].filter(name => !names.has(name) || this.#unusable.has(name));
		for (const name of gone) this.#unload(name);
		return isChanged || gone.length > 0 || results.some(Boolean);
	}

	/**
	 * Runs all validators that match the path, in parallel.
	 * @param path Relative to the root of the filesystem.
	 * @param root A directory in which validators can read the tree; empty while nothing is mounted.
	 * @returns The first rejection; undefined if the content may be saved.
	 */
	async check(path: string, content: Uint8Array, root: string): Promise<ContentRejection | undefined> {
		for (const {validator, outcome} of await this.#runMatching({path, content, root})) {
			if (outcome.kind === 'accepted' || outcome.kind === 'gone') continue;
			const {message} = outcome;
			if (outcome.kind === 'refused') return {validator: validator.name, message};
			this.#options.log(`validator ${validator.name} failed: ${message}`);
			if (this.#options.onFailure === 'refuse')
				return {validator: validator.name, message: `the validator failed: ${message}`};
		}
		return undefined;
	}

	/**
	 * Like `check`, but returns the result of every matching validator, ignores `--validator-failure`, and logs and counts nothing.
	 * @returns The results in order of name; empty if no validator matches the path.
	 */
	async dryRun(job: ValidatorJob): Promise<readonly DryRunResult[]> {
		const outcomes = await this.#runMatching({...job, isDryRun: true});
		return outcomes
			.map(({validator: {name}, outcome}): DryRunResult =>
				'message' in outcome
					? {name, result: outcome.kind === 'refused' ? 'rejected' : 'failed', message: outcome.message}
					: {name, result: 'accepted', message: null},
			)
			.toSorted((a, b) => (a.name < b.name ? -1 : 1));
	}

	/** Stops all validators. */
	stop(): void {
		for (const name of [...this.#loaded.keys()]) this.#unload(name, false);
	}

	/** Never returns the outcome `gone`: that validator may have been replaced, so the job is repeated. */
	async #runMatching(
		job: ValidatorJob,
	): Promise<ReadonlyArray<{validator: Validator; outcome: ValidatorOutcome}>> {
		const matching = this.all.filter(validator => validator.matches(job.path));
		const outcomes = await Promise.all(
			matching.map(async validator => ({validator, outcome: await validator.check(job)})),
		);
		return outcomes.some(({outcome}) => outcome.kind === 'gone') ? this.#runMatching(job) : outcomes;
	}

	#needsLoad({name, stamp}: PluginFile): boolean {
		const failure = this.#loadFailures.get(name);
		if (failure?.stamp === stamp) return realClock.now() >= failure.retryAtMs;
		return (failure ?? this.#loaded.get(name))?.stamp !== stamp;
	}

	#unload(name: string, shouldLog = true): void {
		this.#loaded.get(name)?.validator.stop();
		this.#loaded.delete(name);
		if (shouldLog) this.#options.log(`validator ${name} unloaded`);
	}

	/** @returns Whether the unusable validators have changed. */
	async #updateUnusable(): Promise<boolean> {
		const {directory, limitMs} = this.#options;
		const {problems} = this;
		let isChanged = false;
		for (const {name, problem} of problems) {
			const before = this.#unusable.get(name);
			const lastLoaded = this.#lastPatterns.get(name) ?? [];
			const patterns = await findUnusablePatterns(directory, name, lastLoaded);
			if (before?.stamp === problem && isDeepStrictEqual(before.validator.patterns, patterns)) continue;
			const runner = createFailingRunner(`it cannot be loaded: ${problem}`);
			const validator = new Validator(name, patterns, runner, limitMs);
			validator.problem = problem;
			this.#unusable.set(name, {stamp: problem, validator});
			isChanged = true;
		}
		for (const name of [...this.#unusable.keys()])
			if (!problems.some(each => each.name === name)) isChanged = this.#unusable.delete(name);
		return isChanged;
	}

	/** @returns Whether the file was loaded. */
	async #load(file: PluginFile): Promise<boolean> {
		const {name, stamp} = file;
		const loaded = await loadRunner(file, this.#options);
		if ('problem' in loaded) {
			const {problem} = loaded;
			const known = this.#loadFailures.get(name);
			const before = known?.stamp === stamp ? known : undefined;
			const failures = (before?.failures ?? 0) + 1;
			const retryAtMs = realClock.now() + validatorBackoffMs(failures);
			this.#loadFailures.set(name, {stamp, problem, failures, retryAtMs});
			if (problem !== before?.problem) this.#options.log(`validator ${name} failed to load: ${problem}`);
			return false;
		}
		const {runner, patterns} = loaded;
		const digest = await digestPlugin(file);
		this.#loadFailures.delete(name);
		this.#lastPatterns.set(name, patterns);
		this.#loaded.get(name)?.validator.stop();
		this.#loaded.set(name, {
			stamp,
			validator: new Validator(name, patterns, runner, this.#options.limitMs, digest),
		});
		this.#options.log(`validator ${name} loaded for ${patterns.join(' ')}`);
		return true;
	}

	#updateProblems({problems}: PluginFolderScan): void {
		const known = new Set(this.#folderProblems.map(({name, problem}) => `${name} ${problem}`));
		for (const {name, problem} of problems)
			if (!known.has(`${name} ${problem}`)) this.#options.log(`plugin ${name} skipped: ${problem}`);
		this.#folderProblems = problems;
	}
}
