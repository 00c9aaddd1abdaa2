/** Runs validators: a command once for each content, a module in a process that stays and gets one content after the other. */
import {extname} from 'node:path';
import {fileURLToPath} from 'node:url';
import {checkPatterns} from '../globs.ts';
import {confine, type Confined} from '../programs/confined.ts';
import {patternsOfCommand, type PluginFile} from './folder.ts';
import {verifyBeforeStart} from './trusted-path.ts';

export interface ValidatorJob {
	/** From the root of the filesystem. */
	readonly path: string;
	readonly content: Uint8Array;
	/** A directory in which the tree can be read; undefined while nothing is mounted. */
	readonly root: string;
}

export type ValidatorOutcome =
	| {readonly kind: 'accepted'}
	/** The validator has refused the content. */
	| {readonly kind: 'refused'; readonly message: string}
	/** The validator gave no answer: it was too slow, took too much memory, or ended. */
	| {readonly kind: 'failed'; readonly message: string}
	/** The validator was removed or replaced before it answered. */
	| {readonly kind: 'gone'};

export interface Runner {
	/** @returns the patterns of the paths that it checks, or why it can't be used */
	load(): Promise<readonly string[] | {readonly problem: string}>;
	/** Runs one job after the other. Never rejects; ends soon after the limit, whatever the validator does. */
	run(job: ValidatorJob, limitMs: number): Promise<ValidatorOutcome>;
	prepare(): void;
	end(): void;
}

export interface RunnerJob {
	readonly id: number;
	readonly path: string;
	readonly content: Uint8Array;
	/** Where the tree can be read. */
	readonly root: string;
}

export type RunnerAnswer =
	/** @see checkPatterns: it is not checked yet */
	| {readonly kind: 'ready'; readonly paths: unknown}
	| {readonly kind: 'unfit'; readonly problem: string}
	| {readonly kind: 'answer'; readonly id: number; readonly message: string | undefined};

/** The first lines of a program's output, as one line for people. Pure. */
export const messageOf = (text: string, maxLength = 500): string =>
	text
		// oxlint-disable-next-line no-control-regex -- they must reach no terminal
		.replaceAll(/[\u0000-\u001F\u007F-\u009F\u2028\u2029]+/g, ' ')
		.trim()
		.slice(0, maxLength);

/**
 * A validator that is a command: it gets the content on standard input; exit code 0 accepts, any other refuses with the output as the
 * message.
 */
export class CommandRunner implements Runner {
	readonly #plugin: PluginFile;
	#process: Confined | undefined;

	constructor(plugin: PluginFile) {
		this.#plugin = plugin;
	}

	async load(): Promise<readonly string[] | {readonly problem: string}> {
		const patterns = patternsOfCommand(this.#plugin);
		if (!('problem' in patterns)) return Promise.resolve(patterns);
		return {problem: `${patterns.problem}: a line '# hekafs-paths: PATTERN...' in its head says which`};
	}

	async run({path, content, root}: ValidatorJob, limitMs: number): Promise<ValidatorOutcome> {
		const startMs = performance.now();
		const trusted = await verifyBeforeStart(this.#plugin.file, limitMs);
		if ('problem' in trusted) return {kind: 'failed', message: trusted.problem};
		const env = {HEKAFS_PATH: path, HEKAFS_ROOT: root};
		const process = confine([trusted.path, path], {env, input: content});
		this.#process = process;
		let timer: NodeJS.Timeout | undefined;
		const late = new Promise<undefined>(resolve => {
			timer = setTimeout(() => resolve(undefined), Math.max(1, startMs + limitMs - performance.now()));
		});
		// A process that hangs in the kernel, where no signal reaches it, is not waited for either.
		const ended = await Promise.race([process.ended, late]);
		clearTimeout(timer);
		process.kill();
		this.#process = undefined;
		if (ended === undefined) return {kind: 'failed', message: `it took longer than ${limitMs / 1000} s`};
		const {code, how, output} = ended;
		if (code === 0) return {kind: 'accepted'};
		// 126 and 127: the shell could not run it.
		if (code === null || code === 126 || code === 127)
			return {kind: 'failed', message: `${how} ${messageOf(output, 200)}`.trim()};
		return {kind: 'refused', message: messageOf(output) || how};
	}

	prepare(): void {
		// There is one process for each question.
	}

	end(): void {
		this.#process?.kill();
	}
}

const RUNNER = fileURLToPath(new URL(`runner-process${extname(import.meta.url)}`, import.meta.url));
/** Of JavaScript's own memory. */
const HEAP_MAX_MIB = 128;
/** A process that has not loaded its file by then never will. */
const START_MAX_MS = 5000;

const isAnswer = (message: unknown): message is RunnerAnswer =>
	typeof message === 'object' && message !== null && 'kind' in message;

/** A process that is ready to be asked. */
interface Started {
	readonly process: Confined;
	readonly patterns: readonly string[];
}

/** A validator written in JavaScript, in a process of its own that stays and is asked again and again. */
export class ModuleRunner implements Runner {
	readonly #file: string;
	#started: Promise<Started | {readonly problem: string}> | undefined;
	#process: Confined | undefined;
	/** Waits for the process's next message, or for the reason why there is none. */
	#hear: (said: RunnerAnswer | {readonly problem: string}) => void = () => undefined;
	#id = 0;
	/** Incremented by `end`, so that a launch in progress can detect it. */
	#endCount = 0;

	constructor({file}: PluginFile) {
		this.#file = file;
	}

	async load(): Promise<readonly string[] | {readonly problem: string}> {
		const started = await this.#start();
		return 'problem' in started ? started : started.patterns;
	}

	async run({path, content, root}: ValidatorJob, limitMs: number): Promise<ValidatorOutcome> {
		const started = await this.#start();
		if ('problem' in started) return {kind: 'failed', message: started.problem};
		const {process} = started;
		const id = ++this.#id;
		const answer = this.#next(process, limitMs, `it took longer than ${limitMs / 1000} s`);
		process.send({id, path, content, root});
		const message = await answer;
		if ('problem' in message) return this.#failed(message.problem);
		if (message.kind !== 'answer' || message.id !== id) return this.#failed('it sent something of its own');
		return message.message === undefined
			? {kind: 'accepted'}
			: {kind: 'refused', message: messageOf(message.message) || 'refused'};
	}

	/** Starts a process before it is needed. */
	prepare(): void {
		void this.#start();
	}

	end(): void {
		this.#endCount++;
		this.#started = undefined;
		this.#process?.kill();
		this.#process = undefined;
		this.#hear({problem: 'it was ended'});
	}

	#failed(message: string): ValidatorOutcome {
		this.end();
		return {kind: 'failed', message};
	}

	async #start(): Promise<Started | {readonly problem: string}> {
		return (this.#started ??= this.#launch());
	}

	async #launch(): Promise<Started | {readonly problem: string}> {
		const endCount = this.#endCount;
		const trusted = await verifyBeforeStart(this.#file, START_MAX_MS);
		if (endCount !== this.#endCount) return {problem: 'it was ended'};
		if ('problem' in trusted) {
			this.end();
			return trusted;
		}
		const argv = [
			process.execPath,
			'--no-warnings',
			`--max-old-space-size=${HEAP_MAX_MIB}`,
			RUNNER,
			trusted.path,
		];
		const child: Confined = confine(argv, {
			env: {},
			onMessage: message => {
				if (this.#process !== child) return;
				this.#hear(isAnswer(message) ? message : {problem: 'it sent something of its own'});
			},
		});
		this.#process = child;
		// Once for each process, not for each question: a promise keeps all who wait for it, and the process may live for weeks.
		void child.ended.then(({how, output}) => {
			if (this.#process !== child) return;
			const said = messageOf(output, 200);
			this.#hear({problem: said === '' ? how : `${how}: ${said}`});
			// One that ends between two questions is started again with the next one.
			this.end();
		});
		const first = await this.#next(child, START_MAX_MS, `it was not ready within ${START_MAX_MS / 1000} s`);
		const patterns =
			'problem' in first
				? {problem: first.problem}
				: checkPatterns(first.kind === 'ready' ? first.paths : undefined);
		if ('problem' in patterns) {
			child.kill();
			if (this.#process === child) this.end();
			return {problem: patterns.problem};
		}
		return {process: child, patterns};
	}

	/** The process's next message, or why there is none. */
	async #next(
		process: Confined,
		limitMs: number,
		late: string,
	): Promise<RunnerAnswer | {readonly problem: string}> {
		if (this.#process !== process) return {problem: 'it has ended'};
		return new Promise(resolve => {
			const timer = setTimeout(() => resolve({problem: late}), limitMs);
			this.#hear = said => {
				clearTimeout(timer);
				resolve(said);
			};
		});
	}
}
