/**
 * Starts subprocesses through a helper process, the launcher. hekafsd has files open in the private mount. While that
 * mount is unresponsive, forking from hekafsd can hang its main thread, and `ps` with it (ADR-0086). The
 * launcher has no such files. It sleeps while it is idle (launcher-sleep.ts).
 */
import {type ChildProcess, spawn} from 'node:child_process';
import {Socket} from 'node:net';
import {extname} from 'node:path';
import {fileURLToPath} from 'node:url';
import {HekafsError} from '../errors.ts';
import {hasTestProfile} from '../util/timing-profile.ts';
import {unrefClock, withTimeout} from '../util/wait.ts';
import {ABANDON_AFTER_MS, type CommandResult, type CommandExecutor, commandTimeoutError} from './command.ts';
import {type SandboxSpawner, type SandboxExit} from './sandbox.ts';
import {
	deserializeError,
	type CrashMonitorTarget,
	type LaunchReply,
	type LaunchRequest,
	WAKE_FD,
} from './launch-protocol.ts';
import {nodeCommand} from './node-command.ts';
import {identifyProcess, type ProcessIdentity} from '../posix/process-status.ts';
import {times} from '../times.ts';

const PROGRAM = fileURLToPath(new URL(`launcher-process${extname(import.meta.url)}`, import.meta.url));
/** The launcher only waits and relays text, so it needs little heap. */
const HEAP_FLAGS = ['--max-semi-space-size=1', '--max-old-space-size=128'];
/** Extra time for a reply: right after startup on a busy machine, the launcher can take seconds. */
const MARGIN_MS = 10_000;
/** How long to wait for the launcher to exit; it only has to kill its subprocesses. */
const EXIT_TIMEOUT_MS = 500;
const RESTART_DELAY_MS = 500;
/** The launcher sleeps after this time without a subprocess. Waking it takes as long as starting Node.js. */
const IDLE_MS = 8000;
/** The watchdog stops this long after the last confirmation of a lock, and so before the launcher sleeps. */
const WATCHED_MS = 3 * times.tickMs;
const LAUNCHER_EXITED = 'the launcher process exited';

interface PendingCommand {
	readonly resolve: (result: CommandResult) => void;
	readonly reject: (error: Error) => void;
}

interface SandboxCallbacks {
	readonly onMessage: ((message: unknown) => void) | undefined;
	readonly onEnd: (end: SandboxExit) => void;
}

type LauncherState =
	| {readonly kind: 'awake' | 'asleep'}
	/** `held` has the requests that wait for the reply `asleep`. */
	| {readonly kind: 'falling-asleep'; readonly held: LaunchRequest[]};

/** Returns undefined if the launcher could not be started. Node.js then may not even set `stdio`. */
const getWakeSocket = (child: ChildProcess): Socket | undefined => {
	const socket = child.pid === undefined ? undefined : child.stdio[WAKE_FD];
	return socket instanceof Socket ? socket : undefined;
};

/** hekafsd's client for the launcher process. Restarts the launcher if it dies. */
export class Launcher implements Disposable {
	readonly #pending = new Map<number, PendingCommand>();
	readonly #sandboxed = new Map<number, SandboxCallbacks>();
	#child: ChildProcess | undefined;
	#monitorTarget: CrashMonitorTarget | undefined;
	readonly #self = identifyProcess(process.pid);
	#lastId = 0;
	#state: LauncherState = {kind: 'awake'};
	readonly #idleMs: number | undefined;
	#idleTimer: NodeJS.Timeout | undefined;
	#watchTimer: NodeJS.Timeout | undefined;
	/** Saved at startup, because hekafsd's umask is 0 once the overlay is mounted. */
	// oxlint-disable-next-line typescript/no-deprecated -- there is no other way to read it, and no other thread runs yet
	readonly #umask = process.umask();

	/**
	 * Starts the launcher. Call this before mounting anything, so that it inherits no files of a mount.
	 * @param idleMs See IDLE_MS. Under the test profile the launcher stays awake by default, which saves CPU time.
	 */
	constructor(idleMs = hasTestProfile() ? undefined : IDLE_MS) {
		this.#idleMs = idleMs;
		this.#start();
	}

	/** This process's umask at startup. */
	get umask(): number {
		return this.#umask;
	}

	/** The launcher's PID; undefined while it is not running. */
	get pid(): number | undefined {
		return this.#child?.pid;
	}

	/** Runs a command in the launcher. See `CommandExecutor`. */
	readonly run: CommandExecutor = async (program, args, {signal, ...options}) => {
		signal?.throwIfAborted();
		const id = ++this.#lastId;
		const send = this.#sender();
		let timer: NodeJS.Timeout | undefined;
		let cancel = (): void => undefined;
		try {
			return await new Promise<CommandResult>((resolve, reject) => {
				this.#pending.set(id, {resolve, reject});
				cancel = () => {
					send({kind: 'cancel', id});
					reject(signal?.reason as Error);
				};
				signal?.addEventListener('abort', cancel, {once: true});
				const timeoutMs = options.timeoutMs + ABANDON_AFTER_MS + MARGIN_MS;
				timer = setTimeout(() => reject(commandTimeoutError(program, args, options.timeoutMs)), timeoutMs);
				send({kind: 'run', id, program, args, options});
			});
		} finally {
			clearTimeout(timer);
			signal?.removeEventListener('abort', cancel);
			this.#pending.delete(id);
			this.#restartIdleTimer();
		}
	};

	/** Starts a sandboxed process in the launcher. See `SandboxSpawner`. */
	readonly spawnSandboxed: SandboxSpawner = (argv, {onMessage, ...options}) => {
		const id = ++this.#lastId;
		const send = this.#sender();
		const ended = new Promise<SandboxExit>(onEnd => this.#sandboxed.set(id, {onMessage, onEnd}));
		send({kind: 'confine', id, argv, options, talks: onMessage !== undefined});
		return {
			ended,
			send: message => send({kind: 'tell', id, message}),
			kill: () => send({kind: 'kill', id}),
		};
	};

	/** Starts the crash monitor in the launcher, replacing any previous one (crash-monitor.ts). */
	startCrashMonitor(guarded: CrashMonitorTarget): void {
		this.#monitorTarget = guarded;
		this.#sender()({kind: 'guard', guarded});
	}

	/** Has the launcher kill this process if it hangs during the next seconds (hang-watchdog.ts). */
	watchForHang(): void {
		// Starting a launcher can itself hang.
		const send = (hekafsd: ProcessIdentity | undefined): void =>
			this.#child && this.#send(this.#child, {kind: 'watchdog', hekafsd});
		send(this.#self);
		clearTimeout(this.#watchTimer);
		this.#watchTimer = setTimeout(() => send(undefined), WATCHED_MS).unref();
	}

	/**
	 * Kills all subprocesses before execve(2).
	 * @param keepMonitoring Leaves the crash monitor running, for the next hekafsd to kill. Otherwise the launcher exits
	 *   and is reaped here, since nothing would reap it later.
	 */
	async prepareForExec(keepMonitoring: boolean): Promise<void> {
		const child = this.#child;
		if (child?.connected !== true) return;
		const ended = new Promise<void>(resolve =>
			child.once(keepMonitoring ? 'disconnect' : 'exit', () => resolve()),
		);
		child.ref();
		if (keepMonitoring) child.disconnect();
		else this[Symbol.dispose]();
		await withTimeout(ended, EXIT_TIMEOUT_MS, () => undefined, unrefClock);
	}

	/** Stops the launcher. No subprocess can be started afterwards. */
	[Symbol.dispose](): void {
		this.#monitorTarget = undefined;
		if (this.#child?.connected !== true) return;
		// A sleeping launcher has no subprocesses.
		if (this.#state.kind === 'awake') this.#sender()({kind: 'guard', guarded: undefined});
		else this.#child.kill('SIGKILL');
		this.#child.disconnect();
	}

	/** Returns a function that sends to the launcher. A dead launcher is restarted, although that fork may hang. */
	#sender(): (request: LaunchRequest) => void {
		const child = this.#child ?? this.#start();
		return request => this.#send(child, request);
	}

	#send(child: ChildProcess, request: LaunchRequest): void {
		if (child !== this.#child || !child.connected) return;
		if (this.#state.kind === 'falling-asleep') {
			this.#state.held.push(request);
			return;
		}
		child.send(request, () => undefined);
		if (this.#state.kind === 'asleep') getWakeSocket(child)?.write('\n');
		this.#state = request.kind === 'sleep' ? {kind: 'falling-asleep', held: []} : {kind: 'awake'};
		this.#restartIdleTimer();
	}

	#restartIdleTimer(): void {
		clearTimeout(this.#idleTimer);
		if (this.#idleMs === undefined) return;
		const delayMs = this.#state.kind === 'falling-asleep' ? MARGIN_MS : this.#idleMs;
		this.#idleTimer = setTimeout(() => {
			// A launcher that has woken as an older version ignores the request, and the held ones would wait forever.
			if (this.#state.kind === 'falling-asleep') this.#child?.kill('SIGKILL');
			const isIdle = this.#state.kind === 'awake' && this.#pending.size + this.#sandboxed.size === 0;
			if (isIdle && this.#child !== undefined) this.#send(this.#child, {kind: 'sleep'});
		}, delayMs).unref();
	}

	#start(): ChildProcess {
		const [node, ...args] = nodeCommand(...HEAP_FLAGS, PROGRAM, String(this.#umask));
		const child = spawn(node, args, {
			stdio: ['ignore', 'inherit', 'inherit', 'ipc', 'pipe'],
			serialization: 'advanced',
		});
		this.#child = child;
		this.#state = {kind: 'awake'};
		this.#restartIdleTimer();
		// `handleExit` deals with a launcher that has died.
		getWakeSocket(child)
			?.on('error', () => undefined)
			.unref();
		if (this.#monitorTarget !== undefined) this.startCrashMonitor(this.#monitorTarget);
		child.on('message', (reply: LaunchReply) => this.#handleReply(child, reply));
		const handleExit = (): void => {
			if (this.#child !== child) return;
			this.#child = undefined;
			// Restart it promptly: only the launcher kills the state holder after a crash.
			setTimeout(() => this.#monitorTarget && this.#sender(), RESTART_DELAY_MS).unref();
			const error = new HekafsError('HEKAFS_PROGRAM_FAILED', LAUNCHER_EXITED);
			for (const {reject} of this.#pending.values()) reject(error);
			for (const {onEnd} of this.#sandboxed.values()) onEnd({code: null, how: LAUNCHER_EXITED, output: ''});
			this.#sandboxed.clear();
		};
		child.once('exit', handleExit);
		child.once('error', handleExit);
		// The launcher must not keep hekafsd from exiting.
		child.unref();
		child.channel?.unref();
		return child;
	}

	#handleReply(child: ChildProcess, reply: LaunchReply): void {
		switch (reply.kind) {
			case 'asleep':
				if (child === this.#child && this.#state.kind === 'falling-asleep') {
					const {held} = this.#state;
					this.#state = {kind: 'asleep'};
					for (const request of held) this.#send(child, request);
				}
				break;
			case 'result':
				this.#pending.get(reply.id)?.resolve(reply.result);
				break;
			case 'failure':
				this.#pending.get(reply.id)?.reject(deserializeError(reply.failure));
				break;
			case 'message':
				this.#sandboxed.get(reply.id)?.onMessage?.(reply.message);
				break;
			case 'ended':
				this.#sandboxed.get(reply.id)?.onEnd(reply.end);
				this.#sandboxed.delete(reply.id);
				this.#restartIdleTimer();
		}
	}
}
