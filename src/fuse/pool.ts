/** Starts, replaces and stops the worker threads of a session. Runs on the main thread. */
import {Worker} from 'node:worker_threads';
import {describeError} from '../errors.ts';
import type {Control} from './control.ts';
import type {AnswerError} from './interrupts.ts';
import {leaveWaiter, type LockWaitBuffers} from './lock-waits.ts';
import type {QueueBuffers} from './queue.ts';
import {leaveTurn} from './reader-election.ts';
import type {WorkerContext, WorkerProblem} from './serve.ts';
import {ERRNO} from '../posix/errno.ts';

/** The session fails after this many worker crashes, unless CRASH_RESET_MS without a crash resets the count. */
const MAX_CRASHES = 16;
const CALM_MS = 60_000;
/** Backoff after a thread could not be created for lack of resources. */
const FULL_MS = 1000;

export interface PoolOptions {
	readonly fd: number;
	readonly workerModule: URL;
	readonly workerData: unknown;
	readonly steady: number;
	readonly maxWrite: number;
	readonly control: Control;
	readonly controlBuffer: SharedArrayBuffer;
	readonly queue: QueueBuffers;
	readonly lockWaits: LockWaitBuffers;
	readonly turn: SharedArrayBuffer;
	readonly tally: SharedArrayBuffer;
	readonly answer: AnswerError;
	readonly onMessage: (message: unknown) => void;
	readonly onProblem: (problem: string) => void;
	/** Called if the pool cannot keep any workers running. */
	readonly onFailure: (cause: unknown) => void;
}

/** The worker threads of one session. Replaces workers that crash. */
export class WorkerPool {
	readonly #o: PoolOptions;
	readonly #workers = new Map<number, Worker>();
	readonly #onEmpty: (() => void)[] = [];
	#crashes = 0;
	#lastCrashMs = 0;
	#fullUntilMs = 0;

	constructor(options: PoolOptions) {
		this.#o = options;
	}

	/** The number of threads, including hung ones. */
	get size(): number {
		return this.#workers.size;
	}

	/** The number of workers that are not yet reading requests. */
	get starting(): number {
		return this.#count('starting');
	}
	/** The number of workers that are in their request loop. */
	get serving(): number {
		return this.#count('serving');
	}

	#count(life: ReturnType<Control['life']>): number {
		let count = 0;
		for (const slot of this.#workers.keys()) if (this.#o.control.life(slot) === life) count++;
		return count;
	}

	/** Starts up to `count` workers. Starts fewer if slots or resources run out. */
	start(count: number): void {
		if (performance.now() < this.#fullUntilMs) return;
		for (let slot = 0, left = count; left > 0 && slot < this.#o.control.maxWorkers; slot++) {
			if (this.#workers.has(slot)) continue;
			if (!this.#startOne(slot)) {
				this.#fullUntilMs = performance.now() + FULL_MS;
				return;
			}
			left--;
		}
	}

	/** Returns false if the thread could not be created. */
	#startOne(slot: number): boolean {
		const {fd, steady, maxWrite, controlBuffer, queue, lockWaits, turn, tally, control} = this.#o;
		const fuse: WorkerContext = {
			fd,
			slot,
			steady,
			maxWrite,
			control: controlBuffer,
			queue,
			lockWaits,
			turn,
			tally,
		};
		control.prepare(slot);
		let worker: Worker;
		try {
			worker = new Worker(this.#o.workerModule, {
				workerData: {fuse, user: this.#o.workerData},
				// Operations allocate little, and a small young generation keeps a hundred threads affordable.
				resourceLimits: {maxYoungGenerationSizeMb: 8},
			});
		} catch (error) {
			// Out of memory or threads. The other workers continue, and the watchdog retries while requests are queued.
			control.cleanUp(slot);
			this.#o.onProblem(`cannot start a thread for worker ${slot}: ${describeError(error)}`);
			return false;
		}
		this.#workers.set(slot, worker);
		let cause: unknown = new Error('the worker module exited unexpectedly');
		worker.on('message', (message: unknown) => {
			if (isProblem(message)) this.#o.onProblem(message.hekafsFuseProblem);
			else this.#o.onMessage(message);
		});
		worker.on('error', error => {
			cause = error;
			this.#o.onProblem(`worker ${slot} died: ${error.stack ?? error.message}`);
		});
		worker.on('exit', () => this.#exited(slot, cause));
		return true;
	}

	#exited(slot: number, cause: unknown): void {
		const {control, steady, answer} = this.#o;
		this.#workers.delete(slot);
		if (this.#workers.size === 0) for (const resolve of this.#onEmpty.splice(0)) resolve();
		leaveTurn(this.#o.turn, slot);
		if (control.life(slot) === 'retired') return;
		const orphan = control.cleanUp(slot);
		leaveWaiter(this.#o.lockWaits, slot);
		if (control.ended !== undefined) return;
		if (orphan !== undefined && control.claimAnswer(orphan))
			answer(orphan.uniqueLow, orphan.uniqueHigh, -ERRNO.EIO);
		if (orphan !== undefined) control.finish(slot);
		const nowMs = performance.now();
		if (nowMs - this.#lastCrashMs > CALM_MS) this.#crashes = 0;
		this.#lastCrashMs = nowMs;
		this.#crashes++;
		if (this.#crashes > MAX_CRASHES) this.#o.onFailure(cause);
		else if (control.live < steady) {
			this.#fullUntilMs = 0;
			this.start(steady - control.live);
			// Without a worker, every client would hang.
			if (control.live === 0) this.#o.onFailure(cause);
		}
	}

	/** Resolves when all threads have exited. */
	whenEmpty(): Promise<void> {
		return this.#workers.size === 0 ? Promise.resolve() : new Promise(resolve => this.#onEmpty.push(resolve));
	}

	/** Resolves with true when all threads have exited, or with false after `timeoutMs`. */
	async empty(timeoutMs: number): Promise<boolean> {
		let timer: NodeJS.Timeout | undefined;
		const timeout = new Promise<boolean>(resolve => (timer = setTimeout(resolve, timeoutMs, false)));
		const result = await Promise.race([this.whenEmpty().then(() => true), timeout]);
		clearTimeout(timer);
		return result;
	}

	/**
	 * Terminates all threads. A thread that hangs in a system call exits when the call returns, and does not keep the
	 * process alive. A starting thread is left to exit by itself, because terminating it could crash the process.
	 */
	terminate(): void {
		for (const [slot, worker] of this.#workers) {
			worker.unref();
			if (this.#o.control.life(slot) !== 'starting') void worker.terminate();
		}
	}
}

const isProblem = (message: unknown): message is WorkerProblem =>
	typeof message === 'object' && message !== null && 'hekafsFuseProblem' in message;
