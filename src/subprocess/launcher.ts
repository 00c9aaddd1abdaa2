/**
 * Starts subprocesses through a helper process, the launcher. hekafsd has files open in the private mount. While that
 * mount is unresponsive, forking from hekafsd can hang its main thread, and `ps` with it (observed; ADR-0054). The
 * launcher has no such files.
 */
import {type ChildProcess, fork} from 'node:child_process';
import {extname} from 'node:path';
import {fileURLToPath} from 'node:url';
import {HekafsError} from '../errors.ts';
import {ABANDON_AFTER_MS, type CommandResult, type Run, timedOut} from './command.ts';
import {type Confine, type ConfinedEnd} from './sandbox.ts';
import {fromFailure, type Guarded, type LaunchReply, type LaunchRequest} from './launch-protocol.ts';

const PROGRAM = fileURLToPath(new URL(`launcher-process${extname(import.meta.url)}`, import.meta.url));
/** The launcher only waits and relays text, so it needs little heap. */
const SMALL = ['--max-semi-space-size=1', '--max-old-space-size=128'];
/** Extra time for a reply: right after startup on a busy machine, the launcher can take seconds. */
const MARGIN_MS = 10_000;
/** How long to wait for the launcher to exit; it only has to kill its subprocesses. */
const END_MS = 500;
const AGAIN_MS = 500;
const LOST = 'the launcher process exited';

interface PendingCommand {
	readonly resolve: (result: CommandResult) => void;
	readonly reject: (error: Error) => void;
}

interface Listening {
	readonly onMessage: ((message: unknown) => void) | undefined;
	readonly onEnd: (end: ConfinedEnd) => void;
}

/** hekafsd's client for the launcher process. Restarts the launcher if it dies. */
export class Launcher implements Disposable {
	readonly #waiting = new Map<number, PendingCommand>();
	readonly #confined = new Map<number, Listening>();
	#child: ChildProcess | undefined;
	#guarded: Guarded | undefined;
	#last = 0;
	/** Saved at startup, because hekafsd's umask is 0 once the overlay is mounted. */
	// oxlint-disable-next-line typescript/no-deprecated -- there is no other way to read it, and no other thread runs yet
	readonly #umask = process.umask();

	/** Starts the launcher. Call this before mounting anything, so that it inherits no files of a mount. */
	constructor() {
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
	readonly run: Run = async (program, args, {signal, ...options}) => {
		signal?.throwIfAborted();
		const id = ++this.#last;
		const send = this.#sender();
		let timer: NodeJS.Timeout | undefined;
		let cancel = (): void => undefined;
		try {
			return await new Promise<CommandResult>((resolve, reject) => {
				this.#waiting.set(id, {resolve, reject});
				cancel = () => {
					send({kind: 'cancel', id});
					reject(signal?.reason as Error);
				};
				signal?.addEventListener('abort', cancel, {once: true});
				const limitMs = options.timeoutMs + ABANDON_AFTER_MS + MARGIN_MS;
				timer = setTimeout(() => reject(timedOut(program, args, options.timeoutMs)), limitMs);
				send({kind: 'run', id, program, args, options});
			});
		} finally {
			clearTimeout(timer);
			signal?.removeEventListener('abort', cancel);
			this.#waiting.delete(id);
		}
	};

	/** Starts a sandboxed process in the launcher. See `SandboxSpawner`. */
	readonly confine: Confine = (argv, {onMessage, ...options}) => {
		const id = ++this.#last;
		const send = this.#sender();
		const ended = new Promise<ConfinedEnd>(onEnd => this.#confined.set(id, {onMessage, onEnd}));
		send({kind: 'confine', id, argv, options, talks: onMessage !== undefined});
		return {
			ended,
			send: message => send({kind: 'tell', id, message}),
			kill: () => send({kind: 'kill', id}),
		};
	};

	/** Starts the crash monitor in the launcher, replacing any previous one (crash-monitor.ts). */
	guard(guarded: Guarded): void {
		this.#guarded = guarded;
		this.#sender()({kind: 'guard', guarded});
	}

	/**
	 * Kills all subprocesses before execve(2).
	 * @param keepMonitoring Leaves the crash monitor running, for the next hekafsd to kill. Otherwise the launcher exits
	 *   and is reaped here, since nothing would reap it later.
	 */
	async end(isGuarding: boolean): Promise<void> {
		const child = this.#child;
		if (child?.connected !== true) return;
		const ended = new Promise<void>(resolve =>
			child.once(isGuarding ? 'disconnect' : 'exit', () => resolve()),
		);
		child.ref();
		if (isGuarding) child.disconnect();
		else this[Symbol.dispose]();
		await Promise.race([ended, new Promise<void>(resolve => setTimeout(resolve, END_MS).unref())]);
	}

	/** Stops the launcher. No subprocess can be started afterwards. */
	[Symbol.dispose](): void {
		this.#guarded = undefined;
		if (this.#child?.connected !== true) return;
		this.#sender()({kind: 'guard', guarded: undefined});
		this.#child.disconnect();
	}

	/** Returns a function that sends to the launcher. A dead launcher is restarted, although that fork may hang. */
	#sender(): (request: LaunchRequest) => void {
		const child = this.#child ?? this.#start();
		return request => {
			if (child.connected) child.send(request, () => undefined);
		};
	}

	#start(): ChildProcess {
		const child = fork(PROGRAM, [String(this.#umask)], {
			execArgv: SMALL,
			stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
			serialization: 'advanced',
		});
		this.#child = child;
		if (this.#guarded !== undefined) this.guard(this.#guarded);
		child.on('message', (reply: LaunchReply) => this.#hear(reply));
		const lost = (): void => {
			if (this.#child !== child) return;
			this.#child = undefined;
			// Restart it promptly: only the launcher kills the state holder after a crash.
			setTimeout(() => this.#guarded && this.#sender(), AGAIN_MS).unref();
			const error = new HekafsError('HEKAFS_PROGRAM_FAILED', LOST);
			for (const {reject} of this.#waiting.values()) reject(error);
			for (const {onEnd} of this.#confined.values()) onEnd({code: null, how: LOST, output: ''});
			this.#confined.clear();
		};
		child.once('exit', lost);
		child.once('error', lost);
		// The launcher must not keep hekafsd from exiting.
		child.unref();
		child.channel?.unref();
		return child;
	}

	#hear(reply: LaunchReply): void {
		switch (reply.kind) {
			case 'result':
				this.#waiting.get(reply.id)?.resolve(reply.result);
				break;
			case 'failure':
				this.#waiting.get(reply.id)?.reject(fromFailure(reply.failure));
				break;
			case 'message':
				this.#confined.get(reply.id)?.onMessage?.(reply.message);
				break;
			case 'ended':
				this.#confined.get(reply.id)?.onEnd(reply.end);
				this.#confined.delete(reply.id);
		}
	}
}
