/**
 * Has another process start programs. hekafsd has files of the private mount open. While that mount does not answer, starting a program from
 * hekafsd could hang, and with it hekafsd's main thread and `ps` (observed; ADR-0054). The other process has no such files.
 */
import {type ChildProcess, fork} from 'node:child_process';
import {extname} from 'node:path';
import {fileURLToPath} from 'node:url';
import {HekafsError} from '../errors.ts';
import {ABANDON_AFTER_MS, type CommandResult, type Run, timedOut} from './command.ts';
import {type Confine, type ConfinedEnd} from './sandbox.ts';
import {fromFailure, type Guarded, type LaunchReply, type LaunchRequest} from './launch-protocol.ts';

const PROGRAM = fileURLToPath(new URL(`launcher-process${extname(import.meta.url)}`, import.meta.url));
/** It only waits and passes text on. */
const SMALL = ['--max-semi-space-size=1', '--max-old-space-size=128'];
/** How late a message may be: right after the start, on a busy machine, the process needs seconds. */
const MARGIN_MS = 10_000;
/** It has nothing to do but to end what it has started. */
const END_MS = 500;
const AGAIN_MS = 500;
const LOST = 'the process that starts programs was ended';

interface PendingCommand {
	readonly resolve: (result: CommandResult) => void;
	readonly reject: (error: Error) => void;
}

interface Listening {
	readonly onMessage: ((message: unknown) => void) | undefined;
	readonly onEnd: (end: ConfinedEnd) => void;
}

export class Launcher implements Disposable {
	readonly #waiting = new Map<number, PendingCommand>();
	readonly #confined = new Map<number, Listening>();
	#child: ChildProcess | undefined;
	#guarded: Guarded | undefined;
	#last = 0;
	/** That of hekafsd is 0 once the overlay is mounted. */
	// oxlint-disable-next-line typescript/no-deprecated -- nothing else tells it, and no other thread runs yet
	readonly #umask = process.umask();

	/** To be called before anything is mounted, so that the new process has no files of a mount. */
	constructor() {
		this.#start();
	}

	/** That of this process at its start. */
	get umask(): number {
		return this.#umask;
	}

	/** Its process; undefined while there is none. */
	get pid(): number | undefined {
		return this.#child?.pid;
	}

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

	/** Has the process look after an anchor, in place of any other (crash-monitor.ts). */
	guard(guarded: Guarded): void {
		this.#guarded = guarded;
		this.#sender()({kind: 'guard', guarded});
	}

	/**
	 * Ends the programs before execve(2).
	 * @param isGuarding the process goes on looking after the anchor, and the next hekafsd ends it. Else this waits for its end: nobody else would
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

	/** Ends the process; after that, no program can be started. */
	[Symbol.dispose](): void {
		this.#guarded = undefined;
		if (this.#child?.connected !== true) return;
		this.#sender()({kind: 'guard', guarded: undefined});
		this.#child.disconnect();
	}

	/** The process; one that was killed is replaced, with the risk that it is there to avoid. */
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
			// Nobody else ends the anchor if hekafsd is killed.
			setTimeout(() => this.#guarded && this.#sender(), AGAIN_MS).unref();
			const error = new HekafsError('HEKAFS_PROGRAM_FAILED', LOST);
			for (const {reject} of this.#waiting.values()) reject(error);
			for (const {onEnd} of this.#confined.values()) onEnd({code: null, how: LOST, output: ''});
			this.#confined.clear();
		};
		child.once('exit', lost);
		child.once('error', lost);
		// The process does not keep hekafsd from ending.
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
