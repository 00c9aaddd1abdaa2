/** Runs validators: a command is started once per job, and a JavaScript module runs in a long-lived subprocess. */
import {basename, dirname, extname} from 'node:path';
import {fileURLToPath} from 'node:url';
import {checkPatterns} from '../../system/util/globs.ts';
import {spawnSandboxed, type SandboxedProcess, type SandboxExit} from '../../system/subprocess/sandbox.ts';
import {realClock, withTimeout} from '../../system/util/wait.ts';
import {type PluginFile} from './folder.ts';
import {findUnknownKey, parseCommandPatterns, VALIDATOR_KEYS} from './header.ts';
import {enterView, locateInView, type TreeView} from './tree-view.ts';
import {type TrustedPath, verifyBeforeStart} from './trusted-path.ts';
import {formatAccessProblem, getTreeSuffix} from './validator-access.ts';
import {type UnprivilegedUser} from './validator-user.ts';
import {nodeCommand} from '../../system/subprocess/node-command.ts';

/** Content to validate. */
export interface ValidatorJob {
	/** Relative to the root of the filesystem. A directory has a final slash, and an empty content. */
	readonly path: string;
	readonly content: Uint8Array;
	/** A directory in which the tree can be read; empty while nothing is mounted. */
	readonly root: string;
	/** If given, the validator sees `root` at the mount point too. */
	readonly view?: TreeView | undefined;
	/** Whether this is a dry run, which affects neither the validator's statistics nor its backoff. */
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
export interface ValidatorRunner {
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
	stop(): void;
}

/** The argument of runner-process.ts, passed as JSON. */
export interface RunnerSetup {
	/** The module's resolved and checked path. */
	readonly file: string;
	/** As in `TrustedPath`. If false, an unprivileged runner imports the file through a descriptor of its directory. */
	readonly isReachableByAll: boolean;
	/** undefined: the runner keeps hekafsd's credentials. */
	readonly user: UnprivilegedUser | undefined;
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
export type RunnerReply =
	/** `paths` is the module's raw export; pass it to `checkPatterns`. */
	| {readonly kind: 'ready'; readonly paths: unknown}
	| {readonly kind: 'unfit'; readonly problem: string}
	| {readonly kind: 'answer'; readonly id: number; readonly message: string | undefined};

/** Converts a program's output to one line without control characters, truncated to `maxLength`. */
export const sanitizeOutput = (text: string, maxLength = 500): string =>
	text
		// oxlint-disable-next-line no-control-regex -- control characters must not reach a terminal
		.replaceAll(/[\u0000-\u001F\u007F-\u009F\u2028\u2029]+/g, ' ')
		.trim()
		.slice(0, maxLength);

/** Deadline for a subprocess to load its validator. */
const START_TIMEOUT_MS = 5000;

/**
 * Runs as root. Opens the validator's directory ($1) as descriptor 7 and the tree ($2) as descriptor 8, unless the argument is
 * empty. Exit code 126 makes a failure count as no answer rather than as a refusal.
 */
const OPEN_DIRECTORIES = `[ -z "$1" ] || command exec 7<"$1" || exit 126
[ -z "$2" ] || { command exec 8<"$2" || exit 126; HEKAFS_ROOT=/proc/$$/fd/8$3; }
shift 3; exec "$@"`;

/** These run after privileges are dropped, with the validator as $1. A relative $1 is in the directory of descriptor 7. */
const LOCATE = 'file=$1; shift; case $file in /*) ;; *) file=/proc/$$/fd/7/$file ;; esac';
/**
 * Node's pipes are sockets, so opening /dev/stdin or /dev/stderr would give ENXIO. This replaces them with a file, which
 * can be read repeatedly, and a FIFO. The validator's own user must create both to be allowed to open them.
 */
const REPLACE_STREAMS = `d=$(mktemp -dp /dev/shm) || exit 126
cat >"$d/in" && mkfifo "$d/out" && (cat "$d/out" &) && exec <"$d/in" >"$d/out" 2>&1
ready=$?; rm -r "$d"; [ $ready = 0 ] || exit 126`;
const EXECUTE = `${REPLACE_STREAMS}\n${LOCATE}; exec "$file" "$@"`;
const NO_ACCESS = 77;
const TEST_ACCESS = `${LOCATE}; [ -r "$file" ] && [ -x "$file" ] || exit ${NO_ACCESS}`;

/**
 * Builds the command line that runs `script` as the user, without supplementary groups or capabilities. It does not use
 * `--bounding-set`, which needs CAP_SETPCAP: a container may lack that, and `--no-new-privs` prevents regaining capabilities.
 */
const unprivilegedArgv = (
	{path, isReachableByAll}: TrustedPath,
	{uid, gid, treeBase}: UnprivilegedUser,
	root: string,
	script: string,
): string[] => {
	const suffix = getTreeSuffix(treeBase, root);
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
export class CommandRunner implements ValidatorRunner {
	readonly #plugin: PluginFile;
	readonly #user: UnprivilegedUser | undefined;
	#process: SandboxedProcess | undefined;

	/** @param user undefined: the validator keeps hekafsd's credentials. */
	constructor(plugin: PluginFile, user: UnprivilegedUser | undefined) {
		this.#plugin = plugin;
		this.#user = user;
	}

	async load(): Promise<readonly string[] | {readonly problem: string}> {
		const {settings} = this.#plugin;
		const unknown = findUnknownKey(settings, VALIDATOR_KEYS);
		if (unknown !== undefined) return {problem: unknown};
		const patterns = parseCommandPatterns(settings, {allowsDirectories: true});
		if ('problem' in patterns) return patterns;
		const problem = this.#user && (await this.#testAccess(this.#user));
		return problem === undefined ? patterns : {problem};
	}

	async run({path, content, root, view}: ValidatorJob, limitMs: number): Promise<ValidatorOutcome> {
		const startMs = realClock.now();
		const trusted = await verifyBeforeStart(this.#plugin.file, limitMs);
		if ('problem' in trusted) return {kind: 'failed', message: trusted.problem};
		const file = {...trusted, path: locateInView(view, trusted.path)};
		const argv =
			this.#user === undefined
				? ['/bin/sh', '-c', EXECUTE, 'sh', file.path]
				: unprivilegedArgv(file, this.#user, root, EXECUTE);
		const process = spawnSandboxed([...enterView(view, trusted.path), ...argv, path], {
			env: {HEKAFS_PATH: path, HEKAFS_ROOT: root},
			input: content,
		});
		const ended = await this.#waitForExit(process, Math.max(1, startMs + limitMs - realClock.now()));
		if (ended === undefined) return {kind: 'failed', message: `timed out after ${limitMs / 1000} s`};
		const {code, how, output} = ended;
		if (code === 0) return {kind: 'accepted'};
		// A shell exits with 126 or 127 if it cannot execute the file.
		if (code === null || code === 126 || code === 127)
			return {kind: 'failed', message: `${how} ${sanitizeOutput(output, 200)}`.trim()};
		return {kind: 'refused', message: sanitizeOutput(output) || how};
	}

	prepare(): void {
		// Each job starts its own process.
	}

	stop(): void {
		this.#process?.kill();
	}

	/** @returns Why the user cannot run the validator; undefined if the user can. */
	async #testAccess(user: UnprivilegedUser): Promise<string | undefined> {
		const trusted = await verifyBeforeStart(this.#plugin.file, START_TIMEOUT_MS);
		if ('problem' in trusted) return trusted.problem;
		const process = spawnSandboxed(unprivilegedArgv(trusted, user, '', TEST_ACCESS), {env: {}});
		const ended = await this.#waitForExit(process, START_TIMEOUT_MS);
		if (ended === undefined) return `did not start within ${START_TIMEOUT_MS / 1000} s`;
		if (ended.code === 0) return undefined;
		return ended.code === NO_ACCESS
			? formatAccessProblem(trusted.path, user.uid, 'a+rx')
			: `cannot start it as validator-user ${user.uid}:${user.gid}: ${sanitizeOutput(ended.output, 200) || ended.how}`;
	}

	/** Always kills the process group afterwards. @returns undefined on timeout. */
	async #waitForExit(process: SandboxedProcess, limitMs: number): Promise<SandboxExit | undefined> {
		this.#process = process;
		// The timeout also covers a process in uninterruptible sleep, which SIGKILL does not end.
		const ended = await withTimeout(process.ended, limitMs, () => undefined);
		process.kill();
		this.#process = undefined;
		return ended;
	}
}

const RUNNER_SCRIPT = fileURLToPath(new URL(`runner-process${extname(import.meta.url)}`, import.meta.url));
/** Limit of the V8 heap. */
const HEAP_MAX_MIB = 128;

const moduleArgv = (
	{path: file, isReachableByAll}: TrustedPath,
	user: UnprivilegedUser | undefined,
): string[] => [
	...(user === undefined ? [] : ['setpriv', '--no-new-privs', '--']),
	...nodeCommand(),
	'--no-warnings',
	`--max-old-space-size=${HEAP_MAX_MIB}`,
	// Without this flag, Node resolves /proc/PID/fd/N to the real path, which the user cannot reach.
	...(user === undefined || isReachableByAll ? [] : ['--preserve-symlinks']),
	RUNNER_SCRIPT,
	JSON.stringify({file, isReachableByAll, user} satisfies RunnerSetup),
];

const isReply = (message: unknown): message is RunnerReply =>
	typeof message === 'object' && message !== null && 'kind' in message;

/** A subprocess that has loaded its module. */
interface RunningModule {
	readonly process: SandboxedProcess;
	readonly patterns: readonly string[];
}

/** Runs a JavaScript validator in a long-lived subprocess, which is restarted after a failure. */
export class ModuleRunner implements ValidatorRunner {
	readonly #file: string;
	readonly #user: UnprivilegedUser | undefined;
	readonly #view: TreeView | undefined;
	#started: Promise<RunningModule | {readonly problem: string}> | undefined;
	#process: SandboxedProcess | undefined;
	/** Receives the subprocess's next message, or the reason why none will come. */
	#onReply: (reply: RunnerReply | {readonly problem: string}) => void = () => undefined;
	#lastJobId = 0;
	/** Incremented by `stop`, so that a launch in progress can detect it. */
	#stopCount = 0;

	/**
	 * @param user undefined: the validator keeps hekafsd's credentials.
	 * @param view The mount namespace of the subprocess. A job with another view gets a subprocess of its own.
	 */
	constructor({file}: Pick<PluginFile, 'file'>, user: UnprivilegedUser | undefined, view?: TreeView) {
		this.#view = view;
		this.#user = user;
		this.#file = file;
	}

	async load(): Promise<readonly string[] | {readonly problem: string}> {
		const started = await this.#start();
		return 'problem' in started ? started : started.patterns;
	}

	async run(job: ValidatorJob, limitMs: number): Promise<ValidatorOutcome> {
		const {path, content, root, view} = job;
		if (view !== this.#view) {
			const runner = new ModuleRunner({file: this.#file}, this.#user, view);
			return runner.run(job, limitMs).finally(() => runner.stop());
		}
		const started = await this.#start();
		if ('problem' in started) return {kind: 'failed', message: started.problem};
		const {process} = started;
		const id = ++this.#lastJobId;
		const reply = this.#nextReply(process, limitMs, `timed out after ${limitMs / 1000} s`);
		process.send({id, path, content, root});
		const message = await reply;
		if ('problem' in message) return this.#stopAndFail(message.problem);
		if (message.kind !== 'answer' || message.id !== id)
			return this.#stopAndFail('sent an unexpected IPC message');
		return message.message === undefined
			? {kind: 'accepted'}
			: {kind: 'refused', message: sanitizeOutput(message.message) || 'refused'};
	}

	prepare(): void {
		void this.#start();
	}

	stop(): void {
		this.#stopCount++;
		this.#started = undefined;
		this.#process?.kill();
		this.#process = undefined;
		this.#onReply({problem: 'stopped by hekafsd'});
	}

	#stopAndFail(message: string): ValidatorOutcome {
		this.stop();
		return {kind: 'failed', message};
	}

	async #start(): Promise<RunningModule | {readonly problem: string}> {
		return (this.#started ??= this.#launch());
	}

	async #launch(): Promise<RunningModule | {readonly problem: string}> {
		const stopCount = this.#stopCount;
		const trusted = await verifyBeforeStart(this.#file, START_TIMEOUT_MS);
		if (stopCount !== this.#stopCount) return {problem: 'stopped by hekafsd'};
		if ('problem' in trusted) {
			this.stop();
			return trusted;
		}
		const argv = moduleArgv({...trusted, path: locateInView(this.#view, trusted.path)}, this.#user);
		const child: SandboxedProcess = spawnSandboxed([...enterView(this.#view, trusted.path), ...argv], {
			env: {},
			onMessage: message => {
				if (this.#process !== child) return;
				this.#onReply(isReply(message) ? message : {problem: 'sent an unexpected IPC message'});
			},
		});
		this.#process = child;
		// Subscribe once per process, not per job: a pending promise retains its callbacks, and the process may run for
		// weeks.
		void child.ended.then(({how, output}) => {
			if (this.#process !== child) return;
			const detail = sanitizeOutput(output, 200);
			this.#onReply({problem: detail === '' ? how : `${how}: ${detail}`});
			// If the process exits between jobs, the next job restarts it.
			this.stop();
		});
		const first = await this.#nextReply(
			child,
			START_TIMEOUT_MS,
			`did not start within ${START_TIMEOUT_MS / 1000} s`,
		);
		const patterns =
			'problem' in first
				? {problem: first.problem}
				: checkPatterns(first.kind === 'ready' ? first.paths : undefined, {allowsDirectories: true});
		if ('problem' in patterns) {
			child.kill();
			if (this.#process === child) this.stop();
			return {problem: patterns.problem};
		}
		return {process: child, patterns};
	}

	/** Waits for the subprocess's next message. Returns a `problem` on timeout or exit. */
	async #nextReply(
		process: SandboxedProcess,
		limitMs: number,
		timeoutMessage: string,
	): Promise<RunnerReply | {readonly problem: string}> {
		if (this.#process !== process) return {problem: 'the process has exited'};
		const reply = new Promise<RunnerReply | {readonly problem: string}>(resolve => (this.#onReply = resolve));
		return withTimeout(reply, limitMs, () => ({problem: timeoutMessage}));
	}
}
