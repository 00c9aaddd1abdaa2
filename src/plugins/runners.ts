/** Runs validators: a command once for each content, a module in a process that stays and gets one content after the other. */
import {basename, dirname, extname} from 'node:path';
import {fileURLToPath} from 'node:url';
import {checkPatterns} from '../util/globs.ts';
import {confine, type Confined, type ConfinedEnd} from '../subprocess/sandbox.ts';
import {patternsOfCommand, type PluginFile} from './folder.ts';
import {type TrustedPath, verifyBeforeStart} from './trusted-path.ts';
import {accessProblem, suffixBelow} from './validator-access.ts';
import {type Unprivileged} from './validator-user.ts';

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

/** The argument of runner-process.ts, passed as JSON. */
export interface RunnerSetup {
	/** The module's resolved and checked path. */
	readonly file: string;
	/** As in `TrustedPath`. If false, an unprivileged runner imports the file through a descriptor of its directory. */
	readonly isReachableByAll: boolean;
	/** undefined: the runner keeps hekafsd's credentials. */
	readonly user: Unprivileged | undefined;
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

/** A process that has not loaded its file by then never will. */
const START_MAX_MS = 5000;

/**
 * Runs as root. Opens the validator's directory ($1) as descriptor 7 and the tree ($2) as descriptor 8, unless the argument is
 * empty. Exit code 126 makes a failure count as no answer rather than as a refusal.
 */
const OPEN_DIRECTORIES = `[ -z "$1" ] || command exec 7<"$1" || exit 126
[ -z "$2" ] || { command exec 8<"$2" || exit 126; HEKAFS_ROOT=/proc/$$/fd/8$3; }
shift 3; exec "$@"`;

/** These run after privileges are dropped, with the validator as $1. A relative $1 is in the directory of descriptor 7. */
const LOCATE = 'file=$1; shift; case $file in /*) ;; *) file=/proc/$$/fd/7/$file ;; esac';
const EXECUTE = `${LOCATE}; exec "$file" "$@"`;
const NO_ACCESS = 77;
const TEST_ACCESS = `${LOCATE}; [ -r "$file" ] && [ -x "$file" ] || exit ${NO_ACCESS}`;

/**
 * Builds the command line that runs `script` as the user, without supplementary groups or capabilities. It does not use
 * `--bounding-set`, which needs CAP_SETPCAP: hekafsd.service lacks that, and `--no-new-privs` prevents regaining capabilities.
 */
const unprivilegedArgv = (
	{path, isReachableByAll}: TrustedPath,
	{uid, gid, treeBase}: Unprivileged,
	root: string,
	script: string,
): string[] => {
	const suffix = suffixBelow(treeBase, root);
	return [
		...['/bin/sh', '-c', OPEN_DIRECTORIES, 'sh', isReachableByAll ? '' : dirname(path)],
		...(suffix === undefined ? ['', ''] : [treeBase!, suffix]),
		...['setpriv', `--reuid=${uid}`, `--regid=${gid}`, '--clear-groups', '--no-new-privs'],
		// Changing the user clears the parent-death signal that `confine` has set.
		...['--pdeathsig', 'KILL', '--'],
		...['/bin/sh', '-c', script, 'sh', isReachableByAll ? path : basename(path)],
	];
};

/**
 * A validator that is a command: it gets the content on standard input; exit code 0 accepts, any other refuses with the output as the
 * message.
 */
export class CommandRunner implements Runner {
	readonly #plugin: PluginFile;
	readonly #user: Unprivileged | undefined;
	#process: Confined | undefined;

	/** @param user undefined: the validator keeps hekafsd's credentials. */
	constructor(plugin: PluginFile, user: Unprivileged | undefined) {
		this.#plugin = plugin;
		this.#user = user;
	}

	async load(): Promise<readonly string[] | {readonly problem: string}> {
		const patterns = patternsOfCommand(this.#plugin);
		if ('problem' in patterns)
			return {problem: `${patterns.problem}: a line '# hekafs-paths: PATTERN...' in its head says which`};
		const problem = this.#user && (await this.#testAccess(this.#user));
		return problem === undefined ? patterns : {problem};
	}

	async run({path, content, root}: ValidatorJob, limitMs: number): Promise<ValidatorOutcome> {
		const startMs = performance.now();
		const trusted = await verifyBeforeStart(this.#plugin.file, limitMs);
		if ('problem' in trusted) return {kind: 'failed', message: trusted.problem};
		const argv =
			this.#user === undefined ? [trusted.path] : unprivilegedArgv(trusted, this.#user, root, EXECUTE);
		const process = confine([...argv, path], {env: {HEKAFS_PATH: path, HEKAFS_ROOT: root}, input: content});
		const ended = await this.#waitForExit(process, Math.max(1, startMs + limitMs - performance.now()));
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

	/** @returns why the user cannot run the validator; undefined if the user can */
	async #testAccess(user: Unprivileged): Promise<string | undefined> {
		const trusted = await verifyBeforeStart(this.#plugin.file, START_MAX_MS);
		if ('problem' in trusted) return trusted.problem;
		const process = confine(unprivilegedArgv(trusted, user, '', TEST_ACCESS), {env: {}});
		const ended = await this.#waitForExit(process, START_MAX_MS);
		if (ended === undefined) return `it was not ready within ${START_MAX_MS / 1000} s`;
		if (ended.code === 0) return undefined;
		return ended.code === NO_ACCESS
			? accessProblem(trusted.path, user.uid, 'a+rx')
			: `cannot start it as validator-user ${user.uid}:${user.gid}: ${messageOf(ended.output, 200) || ended.how}`;
	}

	/** Kills the process group afterwards in any case. @returns undefined on timeout */
	async #waitForExit(process: Confined, limitMs: number): Promise<ConfinedEnd | undefined> {
		this.#process = process;
		let timer: NodeJS.Timeout | undefined;
		const late = new Promise<undefined>(resolve => {
			timer = setTimeout(() => resolve(undefined), limitMs);
		});
		// A process that hangs in the kernel, where no signal reaches it, is not waited for either.
		const ended = await Promise.race([process.ended, late]);
		clearTimeout(timer);
		process.kill();
		this.#process = undefined;
		return ended;
	}
}

const RUNNER = fileURLToPath(new URL(`runner-process${extname(import.meta.url)}`, import.meta.url));
/** Of JavaScript's own memory. */
const HEAP_MAX_MIB = 128;

const moduleArgv = (
	{path: file, isReachableByAll}: TrustedPath,
	user: Unprivileged | undefined,
): string[] => [
	...(user === undefined ? [] : ['setpriv', '--no-new-privs', '--']),
	process.execPath,
	'--no-warnings',
	`--max-old-space-size=${HEAP_MAX_MIB}`,
	// Without this flag, Node resolves /proc/PID/fd/N to the real path, which the user cannot reach.
	...(user === undefined || isReachableByAll ? [] : ['--preserve-symlinks']),
	RUNNER,
	JSON.stringify({file, isReachableByAll, user} satisfies RunnerSetup),
];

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
	readonly #user: Unprivileged | undefined;
	#started: Promise<Started | {readonly problem: string}> | undefined;
	#process: Confined | undefined;
	/** Waits for the process's next message, or for the reason why there is none. */
	#hear: (said: RunnerAnswer | {readonly problem: string}) => void = () => undefined;
	#id = 0;
	/** Incremented by `end`, so that a launch in progress can detect it. */
	#endCount = 0;

	/** @param user undefined: the validator keeps hekafsd's credentials. */
	constructor({file}: PluginFile, user: Unprivileged | undefined) {
		this.#user = user;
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
		const argv = moduleArgv(trusted, this.#user);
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
