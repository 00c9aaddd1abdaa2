/** The main thread's side of root-thread.ts. Each generation has a thread that opens its root, watches it, and closes its descriptors. */
import {extname} from 'node:path';
import {Worker} from 'node:worker_threads';
import {HekafsError} from '../../errors.ts';
import {errnoName} from '../../posix/errno.ts';
import {type MountedRoot} from '../../posix/mount.ts';
import {type CurrentRoot} from '../tables/current-root.ts';
import {
	ASKED,
	ENDED,
	type LocksAre,
	type RootMessage,
	type RootTask,
	type RootThreadData,
	STOP_CELLS,
	SUPERSEDED,
} from './root-protocol.ts';
import {type SharedState} from '../shared-state.ts';

/** This file's own extension: `.js` when built. */
const MODULE = new URL(`root-thread${extname(import.meta.url)}`, import.meta.url);

type Opened = Extract<RootMessage, {readonly kind: 'opened'}>;

/** A root thread that has no generation yet. */
export class RootThread {
	readonly worker: Worker;
	readonly stop = new SharedArrayBuffer(STOP_CELLS * Int32Array.BYTES_PER_ELEMENT);
	/** Resolves when the thread has loaded its modules and waits for its task, or has failed. */
	readonly waits: Promise<void>;
	#failed = false;

	constructor(state: SharedState) {
		this.worker = new Worker(MODULE, {workerData: {state, stop: this.stop} satisfies RootThreadData});
		this.worker.on('error', () => (this.#failed = true));
		this.waits = new Promise(resolve => {
			this.worker.once('message', () => resolve()).once('exit', () => resolve());
		});
	}

	/** Whether the thread failed before it got a task. */
	get failed(): boolean {
		return this.#failed;
	}

	begin(task: RootTask): void {
		this.worker.postMessage(task);
	}

	/**
	 * Lets a thread that is not needed end by itself. The process waits for it: terminating it while it loads its native module could crash
	 * the process (src/fuse/pool.ts).
	 */
	end(): void {
		this.begin(null);
	}
}

export interface GenerationRootOptions {
	readonly thread: RootThread;
	readonly generation: number;
	readonly mounted: MountedRoot;
	/** As in `Overlay.switchTo`. */
	readonly heldFrom: number;
	/** How long the directory may take to open. */
	readonly timeoutMs: number;
	readonly onProblem: (problem: string) => void;
}

export class GenerationRoot {
	readonly generation: number;
	/** The root's attributes and kind at open. */
	readonly #opened: Opened;
	readonly #worker: Worker;
	readonly #stop: Int32Array;
	readonly #root: CurrentRoot;
	readonly #heldFrom: number;
	readonly #client: number;

	private constructor(
		options: GenerationRootOptions,
		worker: Worker,
		stop: Int32Array,
		opened: Opened,
		root: CurrentRoot,
	) {
		this.generation = options.generation;
		this.#opened = opened;
		this.#worker = worker;
		this.#stop = stop;
		this.#root = root;
		this.#heldFrom = options.heldFrom;
		this.#client = options.mounted.clientPid ?? 0;
		worker.on('message', (message: RootMessage) => {
			if (message.kind === 'lock lost')
				options.onProblem(
					`a lock of ${message.path} is lost: its holder's next call on that file fails (EBADFD)`,
				);
		});
	}

	/** @throws HekafsError HEKAFS_MOUNT_LOST (the directory can't be opened), HEKAFS_TIMEOUT */
	static async open(options: GenerationRootOptions, root: CurrentRoot): Promise<GenerationRoot> {
		const {thread, generation, mounted, timeoutMs} = options;
		const {worker, stop} = thread;
		const answer = firstMessage(worker, mounted.path, timeoutMs);
		thread.begin({generation, mounted});
		const message = await answer.catch((error: unknown) => {
			// If open(2) returns after all, the thread closes the root again.
			Atomics.store(new Int32Array(stop), 0, ENDED);
			throw error;
		});
		if (message.kind === 'opened') {
			// A thread that hangs on a dead mount must not keep the process alive.
			worker.unref();
			return new GenerationRoot(options, worker, new Int32Array(stop), message, root);
		}
		const why = message.kind === 'failed' ? errnoName(message.errno) : message.kind;
		throw new HekafsError('HEKAFS_MOUNT_LOST', `can't open ${mounted.path}: ${why}`);
	}

	/** Makes the generation current. Resolves when it has taken over the locks, after `timeoutMs` at the latest. */
	async becomeCurrent(timeoutMs: number): Promise<void> {
		const moved = this.#answer('locks moved', timeoutMs);
		const {attributes, isFuse} = this.#opened;
		this.#root.attach(this.generation, attributes, isFuse, {heldFrom: this.#heldFrom, client: this.#client});
		this.#root.wake();
		await moved;
	}

	/** As `Overlay.haveLocks`; false after `timeoutMs`. */
	async haveLocks(are: LocksAre, timeoutMs: number): Promise<boolean> {
		const answer = this.#answer(`locks ${are}`, timeoutMs);
		Atomics.add(this.#stop, ASKED[are], 1);
		this.#root.wake();
		return (await answer)?.all ?? false;
	}

	/** The next message of that kind; undefined after `timeoutMs`. */
	async #answer<K extends RootMessage['kind']>(
		kind: K,
		timeoutMs: number,
	): Promise<Extract<RootMessage, {readonly kind: K}> | undefined> {
		return new Promise(resolve => {
			const take = (message: RootMessage): void => {
				if (message.kind === kind) done(message as Extract<RootMessage, {readonly kind: K}>);
			};
			const timer = setTimeout(() => done(undefined), timeoutMs).unref();
			const done = (message: Extract<RootMessage, {readonly kind: K}> | undefined): void => {
				clearTimeout(timer);
				this.#worker.off('message', take);
				resolve(message);
			};
			this.#worker.on('message', take);
		});
	}

	/** Another generation is current: the thread closes the descriptors of this one as they fall out of use, then ends. */
	supersede(): void {
		this.#tell(SUPERSEDED);
	}

	/** The overlay is gone: the thread closes everything and ends. Resolves after `timeoutMs` at the latest. */
	async end(timeoutMs: number): Promise<void> {
		const ended = new Promise<void>(resolve => this.#worker.once('exit', () => resolve()));
		if (this.#worker.threadId === -1) return;
		this.#tell(ENDED);
		await Promise.race([ended, new Promise<void>(resolve => setTimeout(resolve, timeoutMs).unref())]);
	}

	#tell(state: number): void {
		Atomics.store(this.#stop, 0, state);
		Atomics.notify(this.#stop, 0);
		this.#root.wake();
	}
}

const firstMessage = async (worker: Worker, path: string, timeoutMs: number): Promise<RootMessage> => {
	let timer: NodeJS.Timeout | undefined;
	try {
		return await new Promise<RootMessage>((resolve, reject) => {
			worker.on('message', (message: RootMessage) => {
				if (message.kind !== 'waits') resolve(message);
			});
			worker.once('error', reject);
			timer = setTimeout(() => {
				// The thread can't be ended while it hangs in open(2).
				worker.unref();
				reject(new HekafsError('HEKAFS_TIMEOUT', `opening ${path} takes longer than ${timeoutMs} ms`));
			}, timeoutMs);
		});
	} finally {
		clearTimeout(timer);
	}
};

// Starts the thread for the next generation's root ahead of time: starting it takes longer than mounting a filesystem.

/** Longer than a change takes on busy machines from `makeReady` on all nodes to its new mount. */
const KEPT_FOR_MS = 10_000;

export class NextRoot {
	readonly #state: SharedState;
	readonly #keptForMs: number;
	#thread: RootThread | undefined;
	#isExpected = false;
	#end: NodeJS.Timeout | undefined;

	constructor(state: SharedState, keptForMs = KEPT_FOR_MS) {
		this.#state = state;
		this.#keptForMs = keptForMs;
	}

	/** @param isExpected whether writers wait for a generation. If not, the thread ends unless a generation comes soon */
	expect(isExpected: boolean): void {
		this.#isExpected = isExpected;
		if (isExpected) this.#start();
		this.#endSoon();
	}

	/** Resolves when the thread is ready for its generation. */
	async makeReady(): Promise<void> {
		const thread = this.#start();
		this.#endSoon();
		await thread.waits;
	}

	/** The thread for a generation that has come. */
	take(): RootThread {
		const thread = this.#start();
		this.#thread = undefined;
		return thread.failed ? new RootThread(this.#state) : thread;
	}

	drop(): void {
		clearTimeout(this.#end);
		this.#thread?.end();
		this.#thread = undefined;
	}

	#start(): RootThread {
		this.#thread ??= new RootThread(this.#state);
		return this.#thread;
	}

	#endSoon(): void {
		clearTimeout(this.#end);
		if (!this.#isExpected) this.#end = setTimeout(() => this.drop(), this.#keptForMs).unref();
	}
}
