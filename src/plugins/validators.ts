/**
 * Loads the validators of a folder, reloads them when their files change, queues their jobs, and keeps the recent
 * rejections.
 */
import {matcherOf} from '../util/globs.ts';
import {pathText} from '../journal/log.ts';
import {digestPlugin, type Folder, type PluginFile, type PluginProblem, readFolder} from './folder.ts';
import {
	CommandRunner,
	ModuleRunner,
	type Runner,
	type ValidatorJob,
	type ValidatorOutcome,
} from './runners.ts';
import {prepareValidatorUser, type TreeBase} from './validator-user.ts';

/** Maximum length of a validator's queue, and maximum time that a job may wait in it. */
const QUEUE_MAX = 128;
const WAIT_MAX_MS = 3000;
/** Backoff after the second consecutive failure. It doubles with each further failure, up to the maximum. */
const FIRST_REST_MS = 500;
const LONGEST_REST_MS = 30_000;

/** Returns a validator's backoff in milliseconds after a number of consecutive failures. */
export const restAfterFailures = (failures: number): number =>
	failures < 2 ? 0 : Math.min(LONGEST_REST_MS, FIRST_REST_MS * 2 ** (failures - 2));

interface QueuedJob {
	readonly job: ValidatorJob;
	readonly resolve: (outcome: ValidatorOutcome) => void;
	readonly timer: NodeJS.Timeout;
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
	readonly #runner: Runner;
	readonly #limitMs: number;
	readonly #queue: QueuedJob[] = [];
	#busy = false;
	#ended = false;
	#failures = 0;
	#retryAtMs = 0;

	constructor(name: string, patterns: readonly string[], runner: Runner, limitMs: number, digest?: string) {
		this.digest = digest;
		this.name = name;
		this.patterns = patterns;
		this.matches = matcherOf(patterns);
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
			const timer = setTimeout(() => this.#giveUp(waiting), WAIT_MAX_MS);
			const waiting: QueuedJob = {job, resolve, timer};
			this.#queue.push(waiting);
			void this.#serve();
		});
		if (this.#ended || outcome.kind === 'gone') return {kind: 'gone'};
		if (job.isDryRun !== true) this.counts[outcome.kind]++;
		return outcome;
	}

	/** Stops the validator. Queued jobs resolve as `gone`. */
	end(): void {
		this.#ended = true;
		this.#runner.end();
		for (const {resolve, timer} of this.#queue.splice(0)) {
			clearTimeout(timer);
			resolve({kind: 'gone'});
		}
	}

	#giveUp(waiting: QueuedJob): void {
		const at = this.#queue.indexOf(waiting);
		if (at >= 0) this.#queue.splice(at, 1);
		waiting.resolve({kind: 'failed', message: `busy with other files for ${WAIT_MAX_MS / 1000} s`});
	}

	async #serve(): Promise<void> {
		if (this.#busy) return;
		this.#busy = true;
		for (let next = this.#queue.shift(); next !== undefined; next = this.#queue.shift()) {
			clearTimeout(next.timer);
			next.resolve(await this.#run(next.job));
		}
		this.#busy = false;
	}

	async #run(job: ValidatorJob): Promise<ValidatorOutcome> {
		const restMs = this.#retryAtMs - performance.now();
		if (restMs > 0) {
			const seconds = Math.ceil(restMs / 1000);
			return {kind: 'failed', message: `${this.problem ?? 'unknown error'}; next attempt in ${seconds} s`};
		}
		const outcome = await this.#runner.run(job, this.#limitMs);
		if (job.isDryRun === true) {
			if (outcome.kind === 'failed' && !this.#ended) this.#runner.prepare();
		} else if (outcome.kind === 'failed' && !this.#ended) {
			this.#failures++;
			this.problem = outcome.message;
			const rest = restAfterFailures(this.#failures);
			this.#retryAtMs = performance.now() + rest;
			if (rest === 0) this.#runner.prepare();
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
interface ContentRefusal {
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

interface Loaded {
	readonly stamp: string;
	readonly validator: Validator;
}

/**
 * A file that failed to load. It is retried even if unchanged, because the cause may be system load or a file that it
 * imports.
 */
interface Unfit {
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
): Promise<{readonly runner: Runner; readonly patterns: readonly string[]} | {readonly problem: string}> => {
	const user = await prepareValidatorUser(options.user, options.tree);
	if (user !== undefined && 'problem' in user) return user;
	const runner = file.kind === 'module' ? new ModuleRunner(file, user) : new CommandRunner(file, user);
	const patterns = await runner.load();
	if (!('problem' in patterns)) return {runner, patterns};
	runner.end();
	return patterns;
};

/** The validators of one folder. */
export class Validators {
	readonly #o: ValidatorsOptions;
	readonly #loaded = new Map<string, Loaded>();
	/** Keyed by file name. */
	readonly #unfit = new Map<string, Unfit>();
	#folderProblems: readonly PluginProblem[] = [];

	constructor(options: ValidatorsOptions) {
		this.#o = options;
	}

	get all(): readonly Validator[] {
		return [...this.#loaded.values()].map(({validator}) => validator);
	}

	/** The union of all validators' patterns. */
	get patterns(): readonly string[] {
		return [...new Set(this.all.flatMap(({patterns}) => patterns))];
	}

	get problems(): readonly PluginProblem[] {
		return [...this.#folderProblems, ...[...this.#unfit].map(([name, {problem}]) => ({name, problem}))];
	}

	/**
	 * Rescans the folder, and loads, replaces or removes validators.
	 * @returns Whether the loaded validators have changed.
	 */
	async renew(): Promise<boolean> {
		const folder = await readFolder(this.#o.directory);
		this.#noteProblems(folder);
		const names = new Set(folder.files.map(({name}) => name));
		const gone = [...this.#loaded.keys()].filter(name => !names.has(name));
		for (const name of gone) this.#end(name);
		for (const name of [...this.#unfit.keys()]) if (!names.has(name)) this.#unfit.delete(name);
		const due = folder.files.filter(file => this.#isToLoad(file));
		const results = await Promise.all(due.map(async file => this.#load(file)));
		return gone.length > 0 || results.some(Boolean);
	}

	/**
	 * Runs all validators that match the path, in parallel.
	 * @param path Relative to the root of the filesystem.
	 * @param root A directory in which validators can read the tree; empty while nothing is mounted.
	 * @returns The first rejection; undefined if the content may be saved.
	 */
	async check(path: string, content: Uint8Array, root: string): Promise<ContentRefusal | undefined> {
		for (const {validator, outcome} of await this.#runMatching({path, content, root})) {
			if (outcome.kind === 'accepted' || outcome.kind === 'gone') continue;
			const {message} = outcome;
			if (outcome.kind === 'refused') return {validator: validator.name, message};
			this.#o.log(`validator ${validator.name} failed: ${message}`);
			if (this.#o.onFailure === 'refuse')
				return {validator: validator.name, message: `the validator failed: ${message}`};
		}
		return undefined;
	}

	/**
	 * Like `check`, but returns the result of every matching validator, ignores `--validator-failure`, and logs and counts nothing.
	 * @returns The results in order of name; empty if no validator matches the path.
	 */
	async dryRun(path: string, content: Uint8Array, root: string): Promise<readonly DryRunResult[]> {
		const outcomes = await this.#runMatching({path, content, root, isDryRun: true});
		return outcomes
			.map(({validator: {name}, outcome}): DryRunResult =>
				'message' in outcome
					? {name, result: outcome.kind === 'refused' ? 'rejected' : 'failed', message: outcome.message}
					: {name, result: 'accepted', message: null},
			)
			.toSorted((a, b) => (a.name < b.name ? -1 : 1));
	}

	/** Stops all validators. */
	end(): void {
		for (const name of [...this.#loaded.keys()]) this.#end(name, false);
	}

	/** Never returns the outcome `gone`: that validator may have been replaced, so the job is repeated. */
	async #runMatching(
		job: ValidatorJob,
	): Promise<ReadonlyArray<{validator: Validator; outcome: ValidatorOutcome}>> {
		const asked = this.all.filter(validator => validator.matches(job.path));
		const outcomes = await Promise.all(
			asked.map(async validator => ({validator, outcome: await validator.check(job)})),
		);
		return outcomes.some(({outcome}) => outcome.kind === 'gone') ? this.#runMatching(job) : outcomes;
	}

	#isToLoad({name, stamp}: PluginFile): boolean {
		const unfit = this.#unfit.get(name);
		if (unfit?.stamp === stamp) return performance.now() >= unfit.retryAtMs;
		return (unfit ?? this.#loaded.get(name))?.stamp !== stamp;
	}

	#end(name: string, tell = true): void {
		this.#loaded.get(name)?.validator.end();
		this.#loaded.delete(name);
		if (tell) this.#o.log(`validator ${name} unloaded`);
	}

	/** If a new version fails to load, the previous version stays loaded. @returns Whether the file was loaded. */
	async #load(file: PluginFile): Promise<boolean> {
		const {name, stamp} = file;
		const loaded = await loadRunner(file, this.#o);
		if ('problem' in loaded) {
			const {problem} = loaded;
			const known = this.#unfit.get(name);
			const before = known?.stamp === stamp ? known : undefined;
			const failures = (before?.failures ?? 0) + 1;
			const retryAtMs = performance.now() + restAfterFailures(failures);
			this.#unfit.set(name, {stamp, problem, failures, retryAtMs});
			const instead = this.#loaded.has(name) ? '; keeping the previous version' : '';
			if (problem !== before?.problem) this.#o.log(`validator ${name} failed to load: ${problem}${instead}`);
			return false;
		}
		const {runner, patterns} = loaded;
		const digest = await digestPlugin(file);
		this.#unfit.delete(name);
		this.#loaded.get(name)?.validator.end();
		this.#loaded.set(name, {
			stamp,
			validator: new Validator(name, patterns, runner, this.#o.limitMs, digest),
		});
		this.#o.log(`validator ${name} loaded for ${patterns.join(' ')}`);
		return true;
	}

	#noteProblems({problems}: Folder): void {
		const known = new Set(this.#folderProblems.map(({name, problem}) => `${name} ${problem}`));
		for (const {name, problem} of problems)
			if (!known.has(`${name} ${problem}`)) this.#o.log(`plugin ${name} skipped: ${problem}`);
		this.#folderProblems = problems;
	}
}

// The most recent rejections on this node, for `.hekafs/rejected`.

const KEPT = 100;
/** Users control the length of paths, and all files in `.hekafs` share one fixed-size status buffer. */
export const TEXT_MAX_BYTES = 256 * 1024;

/** Content that a validator rejected. */
export interface Rejection {
	readonly timeMs: number;
	readonly path: Uint8Array;
	readonly validator: string;
	readonly message: string;
	readonly uid: number;
	/** The handle that the content was written through; undefined for rename, link, mknod and truncate. */
	readonly fh: number | undefined;
}

/** Formats a rejection as a log line. The support bundle masks log lines that start with "refused". */
export const rejectionText = ({path, validator, message, uid}: Rejection): string =>
	`refused ${pathText(path)} from uid ${uid}: ${validator}: ${message}`;

/** The last 100 rejections. */
export class Rejections {
	#kept: readonly Rejection[] = [];

	/** Adds a rejection. It replaces an earlier rejection of the same handle. */
	add(rejection: Rejection): void {
		this.#withdraw(rejection.fh);
		this.#kept = [...this.#kept, rejection].slice(-KEPT);
	}

	/**
	 * Withdraws a handle's rejection because its content was accepted later. A process may keep writing after it closes
	 * a duplicate of its descriptor.
	 * @returns Whether the handle had a rejection.
	 */
	accepted(fh: number): boolean {
		const before = this.#kept.length;
		this.#withdraw(fh);
		return this.#kept.length < before;
	}

	/**
	 * Detaches a rejection from its handle when the handle is closed, because the number may be reused.
	 * @returns The final rejection, if the handle had one.
	 */
	settle(fh: number): Rejection | undefined {
		const found = this.#kept.find(each => each.fh === fh);
		this.#kept = this.#kept.map(each => (each === found ? {...each, fh: undefined} : each));
		return found;
	}

	/**
	 * One line per rejection, oldest first, with tab-separated time, path, validator and message. Old lines are dropped
	 * to fit TEXT_MAX_BYTES.
	 */
	get text(): string {
		const lines = this.#kept.map(
			({timeMs, path, validator, message}) =>
				`${[new Date(timeMs).toISOString(), pathText(path), validator, message].join('\t')}\n`,
		);
		let bytes = 0;
		const tooOld = lines.findLastIndex(line => (bytes += Buffer.byteLength(line)) > TEXT_MAX_BYTES);
		return lines.slice(tooOld + 1).join('');
	}

	#withdraw(fh: number | undefined): void {
		if (fh !== undefined) this.#kept = this.#kept.filter(each => each.fh !== fh);
	}
}
