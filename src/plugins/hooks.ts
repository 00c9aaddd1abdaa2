/**
 * The hooks of a folder: their settings, their runs, and the state of the files at the last successful one. Hooks are replaced when their
 * files change.
 */
import {mkdirSync, readFileSync, rmSync} from 'node:fs';
import {open, rename, stat} from 'node:fs/promises';
import {dirname, join} from 'node:path';
import {matcherOf} from '../util/globs.ts';
import {confine} from '../subprocess/sandbox.ts';
import {
	patternsOfCommand,
	type PluginFile,
	type PluginProblem,
	problemOfFolder,
	readFolder,
} from './folder.ts';
import {chosenOf, HookSchedule, type HookState, type Stamps} from './hook-schedule.ts';
import {messageOf} from './runners.ts';
import {verifyBeforeStart} from './trusted-path.ts';

interface HookSettings {
	readonly patterns: readonly string[];
	/** From the first change to the run. */
	readonly delayMs: number;
	readonly limitMs: number;
}

interface SettingBounds {
	readonly key: string;
	readonly min: number;
	readonly max: number;
	readonly usual: number;
}

/** Seconds. */
const DELAY: SettingBounds = {key: 'delay', min: 0, max: 3600, usual: 1};
const LIMIT: SettingBounds = {key: 'limit', min: 0.1, max: 3600, usual: 60};

const secondsOf = (text: string | undefined, {key, min, max, usual}: SettingBounds): number | string => {
	if (text === undefined) return usual;
	const seconds = /^\d+(\.\d+)?$/.test(text) ? Number(text) : Number.NaN;
	return seconds >= min && seconds <= max
		? seconds
		: `hekafs-${key}: '${text}' is no number of seconds from ${min} to ${max}`;
};

export const hookSettings = (file: PluginFile): HookSettings | {readonly problem: string} => {
	const patterns = patternsOfCommand(file);
	if ('problem' in patterns)
		return {problem: `${patterns.problem}: a line '# hekafs-paths: PATTERN...' in its head says which`};
	const delay = secondsOf(file.settings.get(DELAY.key), DELAY);
	if (typeof delay === 'string') return {problem: delay};
	const limit = secondsOf(file.settings.get(LIMIT.key), LIMIT);
	if (typeof limit === 'string') return {problem: limit};
	return {patterns, delayMs: delay * 1000, limitMs: limit * 1000};
};

const isText = (value: unknown): value is string => typeof value === 'string';

/** An invalid memory counts as none: then the hook runs once for all its files. */
const parseMemory = (text: string): Stamps => {
	const value = JSON.parse(text) as unknown;
	if (typeof value !== 'object' || value === null) return new Map();
	const {format, files} = value as {format?: unknown; files?: unknown};
	if (format !== 1 || typeof files !== 'object' || files === null) return new Map();
	return new Map(Object.entries(files).filter((pair): pair is [string, string] => isText(pair[1])));
};

/** Remembers over restarts the state of each hook's files at its last successful run. */
export class HookMemory {
	readonly #directory: string;

	constructor(directory: string) {
		this.#directory = directory;
	}

	read(name: string): Stamps {
		try {
			return parseMemory(readFileSync(this.#fileOf(name), 'utf8'));
		} catch {
			return new Map();
		}
	}

	/** Rejects when it can't be written; the old memory stays. */
	async write(name: string, stamps: Stamps): Promise<void> {
		mkdirSync(this.#directory, {recursive: true, mode: 0o700});
		const temporary = `${this.#fileOf(name)}.new`;
		const handle = await open(temporary, 'w', 0o600);
		try {
			await handle.writeFile(JSON.stringify({format: 1, files: Object.fromEntries(stamps)}));
			await handle.sync();
		} finally {
			await handle.close();
		}
		await rename(temporary, this.#fileOf(name));
	}

	forget(name: string): void {
		rmSync(this.#fileOf(name), {force: true});
	}

	#fileOf(name: string): string {
		return join(this.#directory, `${name}.json`);
	}
}

interface HookResult {
	/** Null when it was ended by a signal, or could not be started. */
	readonly exitCode: number | null;
	readonly tookMs: number;
	/** Why it failed; undefined after exit code 0. */
	readonly problem: string | undefined;
	/** The lines that it has printed, as far as they are kept. */
	readonly output: readonly string[];
}

interface HookRun {
	/** Settles when its process has ended, however long that takes: a hook never runs twice at once. */
	readonly ended: Promise<HookResult>;
	readonly kill: () => void;
}

const OUTPUT_LINES_MAX = 20;

const linesOf = (output: string): readonly string[] =>
	output
		.split('\n')
		.map(line => messageOf(line))
		.filter(line => line !== '')
		.slice(0, OUTPUT_LINES_MAX);

/** Runs a hook once, with the changed paths on its standard input. @param paths bytes, in latin1. @param root where the tree is */
const runHook = (
	file: string,
	paths: readonly string[],
	{root, limitMs}: {root: string; limitMs: number},
): HookRun => {
	const startMs = performance.now();
	const input = Buffer.from(paths.map(path => `${path}\0`).join(''), 'latin1');
	const process = confine([file], {env: {HEKAFS_ROOT: root}, input});
	let late = false;
	const timer = setTimeout(() => {
		late = true;
		process.kill();
	}, limitMs);
	const ended = process.ended.then(({code, how, output}): HookResult => {
		clearTimeout(timer);
		const why = late ? `it took longer than ${limitMs / 1000} s` : how;
		return {
			exitCode: late ? null : code,
			tookMs: Math.round(performance.now() - startMs),
			problem: !late && code === 0 ? undefined : `${why} ${messageOf(output, 200)}`.trim(),
			output: linesOf(output),
		};
	});
	return {ended, kill: process.kill};
};

interface HookOptions {
	readonly memory: HookMemory;
	/** Where users see the tree. */
	readonly root: string;
	/** This long after a change was seen, every program on this node sees it. */
	readonly settleMs: number;
	/** Called when the report on hooks has changed. */
	readonly changed: () => void;
	readonly log: (text: string) => void;
}

/** A hook's figures since hekafsd started. */
interface HookFacts {
	readonly name: string;
	readonly patterns: readonly string[];
	readonly state: HookState;
	/** Ended well, and not. */
	readonly succeeded: number;
	readonly failed: number;
	/** The last run that has ended. */
	readonly last: {readonly at: string; readonly exitCode: number | null; readonly tookMs: number} | null;
	readonly lastError: {readonly at: string; readonly message: string} | null;
}

/** One hook: runs its program when the schedule says so, and keeps the results. */
class Hook {
	readonly name: string;
	readonly #o: HookOptions;
	readonly #schedule: HookSchedule;
	#file: PluginFile;
	#settings: HookSettings;
	#matches: (path: string) => boolean;
	#run: HookRun | undefined;
	#saving: Promise<void> = Promise.resolve();
	#ended = false;
	#succeeded = 0;
	#failed = 0;
	#last: HookFacts['last'] = null;
	#lastError: HookFacts['lastError'] = null;

	constructor(file: PluginFile, settings: HookSettings, options: HookOptions) {
		this.name = file.name;
		this.#file = file;
		this.#settings = settings;
		this.#matches = matcherOf(settings.patterns);
		this.#o = options;
		const done = chosenOf(options.memory.read(file.name), this.#matches);
		this.#schedule = new HookSchedule(settings.delayMs, options.settleMs, done);
	}

	get stamp(): string {
		return this.#file.stamp;
	}

	get patterns(): readonly string[] {
		return this.#settings.patterns;
	}

	get facts(): HookFacts {
		const {name, patterns} = this;
		return {
			name,
			patterns,
			state: this.#schedule.state,
			succeeded: this.#succeeded,
			failed: this.#failed,
			last: this.#last,
			lastError: this.#lastError,
		};
	}

	/** Uses a new version of the file from the next run on; a present run goes on. */
	use(file: PluginFile, settings: HookSettings, nowMs: number): void {
		this.#file = file;
		this.#settings = settings;
		this.#matches = matcherOf(settings.patterns);
		this.#schedule.delayMs = settings.delayMs;
		this.#schedule.renew(stamps => chosenOf(stamps, this.#matches), nowMs);
	}

	/** @param stamps the files that match the patterns of any hook */
	saw(stamps: Stamps, nowMs: number): void {
		const before = this.#schedule.state;
		this.#schedule.saw(chosenOf(stamps, this.#matches), nowMs);
		if (this.#schedule.state !== before) this.#o.changed();
	}

	isDue(nowMs: number): boolean {
		return this.#schedule.isDue(nowMs);
	}

	/** Runs if it is due; to be called right after `saw`. */
	start(nowMs: number): void {
		const paths = this.#schedule.begin(nowMs);
		if (paths !== undefined) void this.#go(paths);
	}

	/** Ends a present run, which then counts as failed. */
	end(): void {
		this.#ended = true;
		this.#run?.kill();
	}

	/** Ends it for good: one that gets its name later is a new hook, and runs for all its files. */
	remove(): void {
		this.end();
		const {memory, log} = this.#o;
		void this.#saving
			.then(async () => {
				// Else the folder has a wrong mode for a while.
				const isThere = await stat(this.#file.file).then(
					() => true,
					() => false,
				);
				if (!isThere) memory.forget(this.name);
			})
			.catch((error: unknown) =>
				log(`hook ${this.name}: what it has done can't be forgotten: ${String(error)}`),
			);
	}

	async #go(paths: readonly string[]): Promise<void> {
		const at = new Date().toISOString();
		const {changed, log} = this.#o;
		changed();
		const result = await this.#verifyAndRun(paths);
		if (this.#ended) return;
		this.#tell(paths.length, at, result);
		const well = result.problem === undefined;
		this.#schedule.ended(well, performance.now());
		if (well) this.#save();
		else if (this.#schedule.isFailing)
			log(`hook ${this.name} is not tried again until one of its files, or the hook itself, changes`);
		changed();
	}

	async #verifyAndRun(paths: readonly string[]): Promise<HookResult> {
		const {limitMs} = this.#settings;
		const notStarted = (problem: string): HookResult => ({exitCode: null, tookMs: 0, problem, output: []});
		const trusted = await verifyBeforeStart(this.#file.file, limitMs);
		if ('problem' in trusted) return notStarted(trusted.problem);
		if (this.#ended) return notStarted('the hook was stopped');
		this.#run = runHook(trusted.path, paths, {root: this.#o.root, limitMs});
		const result = await this.#run.ended;
		this.#run = undefined;
		return result;
	}

	/** One write after the other. If one fails, the hook may run once more after a restart. */
	#save(): void {
		const {memory, log} = this.#o;
		this.#saving = this.#saving
			.then(async () => memory.write(this.name, this.#schedule.done))
			.catch((error: unknown) => log(`hook ${this.name}: what it has done can't be kept: ${String(error)}`));
	}

	#tell(paths: number, at: string, {exitCode, tookMs, problem, output}: HookResult): void {
		const {log} = this.#o;
		for (const line of output) log(`hook ${this.name} says: ${line}`);
		const how = problem === undefined ? 'exit code 0' : `failed: ${problem}`;
		log(`hook ${this.name}, paths changed: ${paths}, ran for ${tookMs / 1000} s: ${how}`);
		this.#last = {at, exitCode, tookMs};
		if (problem === undefined) this.#succeeded++;
		else {
			this.#failed++;
			this.#lastError = {at, message: problem};
		}
	}
}

interface HooksOptions extends HookOptions {
	/** `hooks.d` in the folder of plugins. */
	readonly directory: string;
}

/** In the folder of plugins. */
export const HOOKS_FOLDER = 'hooks.d';

export class Hooks {
	readonly #o: HooksOptions;
	readonly #hooks = new Map<string, Hook>();
	/** Files that can't be used, by name; the stamp says when to look again. */
	readonly #unfit = new Map<string, {readonly stamp: string; readonly problem: string}>();
	#folderProblems: readonly PluginProblem[] = [];

	constructor(options: HooksOptions) {
		this.#o = options;
	}

	get all(): readonly Hook[] {
		return [...this.#hooks.values()];
	}

	/** All patterns together. */
	get patterns(): readonly string[] {
		return [...new Set(this.all.flatMap(({patterns}) => patterns))];
	}

	get problems(): readonly PluginProblem[] {
		return [...this.#folderProblems, ...[...this.#unfit].map(([name, {problem}]) => ({name, problem}))];
	}

	/**
	 * Reads the folder again.
	 * @returns whether the hooks, or the files that can't be used, have changed
	 */
	async renew(nowMs: number): Promise<boolean> {
		const {files, problems} = await this.#read();
		let changed = this.#noteProblems(problems);
		const names = new Set(files.map(({name}) => name));
		for (const [name, hook] of this.#hooks) {
			if (names.has(name)) continue;
			hook.remove();
			this.#hooks.delete(name);
			this.#o.log(`hook ${name} is out of use`);
			changed = true;
		}
		for (const name of [...this.#unfit.keys()])
			if (!names.has(name)) changed = this.#unfit.delete(name) || changed;
		for (const file of files) {
			if ((this.#unfit.get(file.name)?.stamp ?? this.#hooks.get(file.name)?.stamp) === file.stamp) continue;
			this.#use(file, nowMs);
			changed = true;
		}
		return changed;
	}

	isDue(nowMs: number): boolean {
		return this.all.some(hook => hook.isDue(nowMs));
	}

	/** Takes the present state of the tree, and runs the hooks that are due. */
	saw(stamps: Stamps, nowMs: number): void {
		for (const hook of this.#hooks.values()) {
			hook.saw(stamps, nowMs);
			hook.start(nowMs);
		}
	}

	end(): void {
		for (const hook of this.#hooks.values()) hook.end();
	}

	/** A user who can write to the outer folder can replace the inner one; that problem is reported with the validators. */
	async #read(): ReturnType<typeof readFolder> {
		const none = {files: [], problems: []};
		try {
			if ((await problemOfFolder(dirname(this.#o.directory))) !== undefined) return none;
		} catch {
			return none;
		}
		return await readFolder(this.#o.directory, false);
	}

	/** If a new version can't be used, the old one stays in use. */
	#use(file: PluginFile, nowMs: number): void {
		const {name, stamp} = file;
		const settings = hookSettings(file);
		const before = this.#hooks.get(name);
		if ('problem' in settings) {
			this.#unfit.set(name, {stamp, problem: settings.problem});
			const instead = before === undefined ? '' : '; the one before stays in use';
			this.#o.log(`hook ${name} can't be used: ${settings.problem}${instead}`);
			return;
		}
		this.#unfit.delete(name);
		if (before === undefined) this.#hooks.set(name, new Hook(file, settings, this.#o));
		else before.use(file, settings, nowMs);
		this.#o.log(`hook ${name} runs after changes of ${settings.patterns.join(' ')}`);
	}

	/** @returns whether the problems have changed */
	#noteProblems(problems: readonly PluginProblem[]): boolean {
		const known = new Set(this.#folderProblems.map(({name, problem}) => `${name} ${problem}`));
		const added = problems.filter(({name, problem}) => !known.has(`${name} ${problem}`));
		for (const {name, problem} of added) this.#o.log(`hook ${name} is left out: ${problem}`);
		const changed = added.length > 0 || problems.length !== this.#folderProblems.length;
		this.#folderProblems = problems;
		return changed;
	}
}
