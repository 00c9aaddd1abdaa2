/** The validators of a folder: loaded, replaced when their files change, and asked about contents. */
import {matcherOf} from '../util/globs.ts';
import {pathText} from '../journal/log.ts';
import {type Folder, type PluginFile, type PluginProblem, readFolder} from './folder.ts';
import {
	CommandRunner,
	ModuleRunner,
	type Runner,
	type ValidatorJob,
	type ValidatorOutcome,
} from './runners.ts';
import {prepareValidatorUser, type TreeBase} from './validator-user.ts';

/** How many contents wait for a validator at most, and for how long. */
const QUEUE_MAX = 128;
const WAIT_MAX_MS = 3000;
/** The rest after the second failure in a row, and the longest one; it doubles in between. */
const FIRST_REST_MS = 500;
const LONGEST_REST_MS = 30_000;

/** How long a validator rests after this many failures in a row. Pure. */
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

/** Asks a validator about one content after the other. Limits the waiting, and lets it rest when it fails repeatedly. */
export class Validator {
	readonly name: string;
	readonly patterns: readonly string[];
	readonly counts: ValidatorCounts = {accepted: 0, refused: 0, failed: 0};
	/** Why it gave no answer the last time; undefined when it did. */
	problem: string | undefined;
	readonly matches: (path: string) => boolean;
	readonly #runner: Runner;
	readonly #limitMs: number;
	readonly #queue: QueuedJob[] = [];
	#busy = false;
	#ended = false;
	#failures = 0;
	#retryAtMs = 0;

	constructor(name: string, patterns: readonly string[], runner: Runner, limitMs: number) {
		this.name = name;
		this.patterns = patterns;
		this.matches = matcherOf(patterns);
		this.#runner = runner;
		this.#limitMs = limitMs;
	}

	async check(job: ValidatorJob): Promise<ValidatorOutcome> {
		const outcome = await new Promise<ValidatorOutcome>(resolve => {
			if (this.#queue.length >= QUEUE_MAX) {
				resolve({kind: 'failed', message: `${QUEUE_MAX} other files wait for it`});
				return;
			}
			const timer = setTimeout(() => this.#giveUp(waiting), WAIT_MAX_MS);
			const waiting: QueuedJob = {job, resolve, timer};
			this.#queue.push(waiting);
			void this.#serve();
		});
		if (this.#ended || outcome.kind === 'gone') return {kind: 'gone'};
		this.counts[outcome.kind]++;
		return outcome;
	}

	/** Ends it; questions that wait get no answer from it. */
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
		waiting.resolve({kind: 'failed', message: `it had other files to look at for ${WAIT_MAX_MS / 1000} s`});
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
			return {kind: 'failed', message: `${this.problem ?? 'it failed'}; it is asked again in ${seconds} s`};
		}
		const outcome = await this.#runner.run(job, this.#limitMs);
		if (outcome.kind === 'failed' && !this.#ended) {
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

export type FailurePolicy = 'refuse' | 'accept';
export const FAILURE_POLICIES = ['refuse', 'accept'] as const satisfies readonly FailurePolicy[];

interface ValidatorsOptions {
	readonly directory: string;
	/** How long one content may be checked. */
	readonly limitMs: number;
	/** Whether a content is accepted when its validator gives no answer. */
	readonly onFailure: FailurePolicy;
	/** The value of `--validator-user`: an account name or `UID:GID`. */
	readonly user: string;
	/** Omitted if validators are only loaded and never run. */
	readonly tree?: TreeBase;
	readonly log: (text: string) => void;
}

/** Why a content is refused. */
interface ContentRefusal {
	readonly validator: string;
	readonly message: string;
}

interface Loaded {
	readonly stamp: string;
	readonly validator: Validator;
}

/**
 * A file that can't be used. It is tried again even if it stays as it is: the fault may lie with a busy machine, or with a file that it
 * imports.
 */
interface Unfit {
	readonly stamp: string;
	readonly problem: string;
	/** How often in a row. */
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

export class Validators {
	readonly #o: ValidatorsOptions;
	readonly #loaded = new Map<string, Loaded>();
	/** By name. */
	readonly #unfit = new Map<string, Unfit>();
	#folderProblems: readonly PluginProblem[] = [];

	constructor(options: ValidatorsOptions) {
		this.#o = options;
	}

	get all(): readonly Validator[] {
		return [...this.#loaded.values()].map(({validator}) => validator);
	}

	/** All patterns together. */
	get patterns(): readonly string[] {
		return [...new Set(this.all.flatMap(({patterns}) => patterns))];
	}

	get problems(): readonly PluginProblem[] {
		return [...this.#folderProblems, ...[...this.#unfit].map(([name, {problem}]) => ({name, problem}))];
	}

	/** Looks at the folder. @returns whether other validators are in use than before */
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
	 * Asks all validators that look at this path, at the same time.
	 * @returns the first refusal; undefined: the content may be the file's
	 */
	async check(path: string, content: Uint8Array, root: string): Promise<ContentRefusal | undefined> {
		const asked = this.all.filter(validator => validator.matches(path));
		const outcomes = await Promise.all(
			asked.map(async validator => ({validator, outcome: await validator.check({path, content, root})})),
		);
		// Another one may have taken its place.
		if (outcomes.some(({outcome}) => outcome.kind === 'gone')) return this.check(path, content, root);
		for (const {validator, outcome} of outcomes) {
			if (outcome.kind === 'accepted' || outcome.kind === 'gone') continue;
			const {message} = outcome;
			if (outcome.kind === 'refused') return {validator: validator.name, message};
			this.#o.log(`validator ${validator.name} failed: ${message}`);
			if (this.#o.onFailure === 'refuse')
				return {validator: validator.name, message: `the validator failed: ${message}`};
		}
		return undefined;
	}

	end(): void {
		for (const name of [...this.#loaded.keys()]) this.#end(name, false);
	}

	#isToLoad({name, stamp}: PluginFile): boolean {
		const unfit = this.#unfit.get(name);
		if (unfit?.stamp === stamp) return performance.now() >= unfit.retryAtMs;
		return (unfit ?? this.#loaded.get(name))?.stamp !== stamp;
	}

	#end(name: string, tell = true): void {
		this.#loaded.get(name)?.validator.end();
		this.#loaded.delete(name);
		if (tell) this.#o.log(`validator ${name} is out of use`);
	}

	/** A version that can't be used does not take the place of one that can. @returns whether it is in use */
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
			const instead = this.#loaded.has(name) ? '; the one before stays in use' : '';
			if (problem !== before?.problem) this.#o.log(`validator ${name} can't be used: ${problem}${instead}`);
			return false;
		}
		const {runner, patterns} = loaded;
		this.#unfit.delete(name);
		this.#loaded.get(name)?.validator.end();
		this.#loaded.set(name, {stamp, validator: new Validator(name, patterns, runner, this.#o.limitMs)});
		this.#o.log(`validator ${name} looks at ${patterns.join(' ')}`);
		return true;
	}

	#noteProblems({problems}: Folder): void {
		const known = new Set(this.#folderProblems.map(({name, problem}) => `${name} ${problem}`));
		for (const {name, problem} of problems)
			if (!known.has(`${name} ${problem}`)) this.#o.log(`plugin ${name} is left out: ${problem}`);
		this.#folderProblems = problems;
	}
}

// The last contents that were refused on this node, for `.hekafs/rejected`.

const KEPT = 100;
/** Users choose paths, and all texts of `.hekafs` share BOARD_MAX_BYTES. */
export const TEXT_MAX_BYTES = 256 * 1024;

export interface Rejection {
	readonly timeMs: number;
	readonly path: Uint8Array;
	readonly validator: string;
	readonly message: string;
	readonly uid: number;
	/** The handle through which it was written; undefined when it came by a new name. */
	readonly fh: number | undefined;
}

/** One refusal as a line of the log. Pure. */
export const rejectionText = ({path, validator, message, uid}: Rejection): string =>
	`refused ${pathText(path)} of user ${uid}: ${validator}: ${message}`;

export class Rejections {
	#kept: readonly Rejection[] = [];

	add(rejection: Rejection): void {
		this.#withdraw(rejection.fh);
		this.#kept = [...this.#kept, rejection].slice(-KEPT);
	}

	/**
	 * Content that was refused has been accepted after all: a program may go on writing after it has closed a duplicate of its descriptor.
	 * @returns whether there was such a refusal
	 */
	accepted(fh: number): boolean {
		const before = this.#kept.length;
		this.#withdraw(fh);
		return this.#kept.length < before;
	}

	/**
	 * Called when the handle is closed, since its number may be used again.
	 * @returns the refusal that stands
	 */
	settle(fh: number): Rejection | undefined {
		const found = this.#kept.find(each => each.fh === fh);
		this.#kept = this.#kept.map(each => (each === found ? {...each, fh: undefined} : each));
		return found;
	}

	/** A line each, oldest first: time, path, validator, message; tabs between. The last ones, up to TEXT_MAX_BYTES. */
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
