/** Runs validators: a command is started once per job, and a JavaScript module runs in a long-lived subprocess. */
import {basename, dirname, extname} from 'node:path';
import {fileURLToPath} from 'node:url';
import {checkPatterns} from '../util/globs.ts';
import {confine, type Confined, type ConfinedEnd} from '../subprocess/sandbox.ts';
import {patternsOfCommand, type PluginFile} from './folder.ts';
import {type TrustedPath, verifyBeforeStart} from './trusted-path.ts';
import {accessProblem, suffixBelow} from './validator-access.ts';
import {type Unprivileged} from './validator-user.ts';

/** Content to validate. */
export interface ValidatorJob {
	/** Relative to the root of the filesystem. */
	readonly path: string;
	readonly content: Uint8Array;
	/** A directory in which the tree can be read; empty while nothing is mounted. */
	readonly root: string;
	/** A dry run affects neither the validator's statistics nor its backoff. */
	readonly isDryRun?: boolean;
}

export type ValidatorOutcome =
	| {readonly kind: 'accepted'}
	/** The validator rejected the content. */
	| {readonly kind: 'refused'; readonly message: string}
	/** The validator returned no result: it timed out, ran out of memory or exited. */
	| {readonly kind: 'failed'; readonly message: string}
	/** The validator was removed or replaced before it returned a result. */
	| {readonly kind: 'gone'};

/** Executes one validator. */
export interface Runner {
	/** @returns The validator's glob patterns, or why it cannot be loaded. */
	load(): Promise<readonly string[] | {readonly problem: string}>;
	/**
	 * Runs one job; calls must not overlap. Never rejects, and resolves soon after `limitMs` even if the validator
	 * hangs.
	 */
	run(job: ValidatorJob, limitMs: number): Promise<ValidatorOutcome>;
	/** Starts the subprocess ahead of the next job, if the runner keeps one. */
	prepare(): void;
	/** Kills the validator's process. */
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

/** IPC message from hekafsd to a module's subprocess. */
export interface RunnerJob {
	readonly id: number;
	readonly path: string;
	readonly content: Uint8Array;
	/** A directory in which the tree can be read. */
	readonly root: string;
}

/** IPC message from a module's subprocess to hekafsd. */
export type RunnerAnswer =
	/** `paths` is the module's raw export; pass it to `checkPatterns`. */
	| {readonly kind: 'ready'; readonly paths: unknown}
	| {readonly kind: 'unfit'; readonly problem: string}
	| {readonly kind: 'answer'; readonly id: number; readonly message: string | undefined};

/** Converts a program's output to one line without control characters, truncated to `maxLength`. */
export const messageOf = (text: string, maxLength = 500): string =>
	text
		// oxlint-disable-next-line no-control-regex -- control characters must not reach a terminal
		.replaceAll(/[\u0000-\u001F\u007F-\u009F\u2028\u2029]+/g, ' ')
		.trim()
		.slice(0, maxLength);

/** Deadline for a subprocess to load its validator. */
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
 * Runs a validator that is an executable. The content is passed on standard input. Exit code 0 accepts it; any other
 * code except 126 and 127 rejects it, with the output as the message.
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
			return {problem: `${patterns.problem}; its header needs a line '# hekafs-paths: PATTERN...'`};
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
		if (ended === undefined) return {kind: 'failed', message: `timed out after ${limitMs / 1000} s`};
		const {code, how, output} = ended;
		if (code === 0) return {kind: 'accepted'};
		// A shell exits with 126 or 127 if it cannot execute the file.
		if (code === null || code === 126 || code === 127)
			return {kind: 'failed', message: `${how} ${messageOf(output, 200)}`.trim()};
		return {kind: 'refused', message: messageOf(output) || how};
	}

	prepare(): void {
		// Each job starts its own process.
	}

	end(): void {
		this.#process?.kill();
	}

	/** @returns Why the user cannot run the validator; undefined if the user can. */
	async #testAccess(user: Unprivileged): Promise<string | undefined> {
		const trusted = await verifyBeforeStart(this.#plugin.file, START_MAX_MS);
		if ('problem' in trusted) return trusted.problem;
		const process = confine(unprivilegedArgv(trusted, user, '', TEST_ACCESS), {env: {}});
		const ended = await this.#waitForExit(process, START_MAX_MS);
		if (ended === undefined) return `did not start within ${START_MAX_MS / 1000} s`;
		if (ended.code === 0) return undefined;
		return ended.code === NO_ACCESS
			? accessProblem(trusted.path, user.uid, 'a+rx')
			: `cannot start it as validator-user ${user.uid}:${user.gid}: ${messageOf(ended.output, 200) || ended.how}`;
	}

	/** Always kills the process group afterwards. @returns undefined on timeout. */
	async #waitForExit(process: Confined, limitMs: number): Promise<ConfinedEnd | undefined> {
		this.#process = process;
		let timer: NodeJS.Timeout | undefined;
		const late = new Promise<undefined>(resolve => {
			timer = setTimeout(() => resolve(undefined), limitMs);
		});
		// The timeout also covers a process in uninterruptible sleep, which SIGKILL does not end.
		const ended = await Promise.race([process.ended, late]);
		clearTimeout(timer);
		process.kill();
		this.#process = undefined;
		return ended;
	}
}

const RUNNER = fileURLToPath(new URL(`runner-process${extname(import.meta.url)}`, import.meta.url));
/** Limit of the V8 heap. */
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

/** A subprocess that has loaded its module. */
interface Started {
	readonly process: Confined;
	readonly patterns: readonly string[];
}

/** Runs a JavaScript validator in a long-lived subprocess, which is restarted after a failure. */
export class ModuleRunner implements Runner {
	readonly #file: string;
	readonly #user: Unprivileged | undefined;
	#started: Promise<Started | {readonly problem: string}> | undefined;
	#process: Confined | undefined;
	/** Receives the subprocess's next message, or the reason why none will come. */
	#hear: (said: RunnerAnswer | {readonly problem: string}) => void = () => undefined;
	#id = 0;
	/** Incremented by `stop`, so that a launch in progress can detect it. */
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
		const answer = this.#next(process, limitMs, `timed out after ${limitMs / 1000} s`);
		process.send({id, path, content, root});
		const message = await answer;
		if ('problem' in message) return this.#failed(message.problem);
		if (message.kind !== 'answer' || message.id !== id) return this.#failed('sent an unexpected IPC message');
		return message.message === undefined
			? {kind: 'accepted'}
			: {kind: 'refused', message: messageOf(message.message) || 'refused'};
	}

	prepare(): void {
		void this.#start();
	}

	end(): void {
		this.#endCount++;
		this.#started = undefined;
		this.#process?.kill();
		this.#process = undefined;
		this.#hear({problem: 'stopped by hekafsd'});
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
		if (endCount !== this.#endCount) return {problem: 'stopped by hekafsd'};
		if ('problem' in trusted) {
			this.end();
			return trusted;
		}
		const argv = moduleArgv(trusted, this.#user);
		const child: Confined = confine(argv, {
			env: {},
			onMessage: message => {
				if (this.#process !== child) return;
				this.#hear(isAnswer(message) ? message : {problem: 'sent an unexpected IPC message'});
			},
		});
		this.#process = child;
		// Subscribe once per process, not per job: a pending promise retains its callbacks, and the process may run for
		// weeks.
		void child.ended.then(({how, output}) => {
			if (this.#process !== child) return;
			const said = messageOf(output, 200);
			this.#hear({problem: said === '' ? how : `${how}: ${said}`});
			// If the process exits between jobs, the next job restarts it.
			this.end();
		});
		const first = await this.#next(child, START_MAX_MS, `did not start within ${START_MAX_MS / 1000} s`);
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

	/** Waits for the subprocess's next message. Returns a `problem` on timeout or exit. */
	async #next(
		process: Confined,
		limitMs: number,
		late: string,
	): Promise<RunnerAnswer | {readonly problem: string}> {
		if (this.#process !== process) return {problem: 'the process has exited'};
		return new Promise(resolve => {
			const timer = setTimeout(() => resolve({problem: late}), limitMs);
			this.#hear = said => {
				clearTimeout(timer);
				resolve(said);
			};
		});
	}
}
