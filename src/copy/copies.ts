/** This node's copies of the tree, managed by the main thread: one follower at a time, and the state of the newest copy. */
import {extname} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {Worker} from 'node:worker_threads';
import {type MountedRoot} from '../posix/mount.ts';
import {ChangedRing} from './changed-ring.ts';
import {
	type CopyFacts,
	createTurn,
	type FollowerData,
	type FollowerReport,
	type FollowerTask,
	Turn,
} from './protocol.ts';

const MODULE = new URL(`snapshot-thread${extname(import.meta.url)}`, import.meta.url);
const GIVE_POLL_MS = 2;
/** A change of the server set takes less. */
const GOES_ON_WITHIN_MS = 30_000;
/** A thread that does not answer within this time hangs in the previous mount. */
const HANGS_AFTER_MS = 1000;
/** The rest after a follower has failed: its disk may be full or damaged. */
const AGAIN_AFTER_MS = 1000;

interface CopiesOptions {
	/** Where copies are kept: made 0700. */
	readonly directory: string;
	readonly limitBytes: number;
	/** How often the whole tree is looked at, at most, to find unreported changes. */
	readonly lookEveryMs: number;
	/** The ring in which the serving threads report changes. */
	readonly ring: SharedArrayBuffer;
	/** Called when nothing can be followed for a while, with the reason. */
	readonly onProblem: (problem: string) => void;
}

/** The follower's last report on the copy. */
type CopiesState = Omit<FollowerReport, 'follower'>;

/**
 * Where the next follower can continue. When a look at the whole tree is overdue, as when this node was cut off for long, it begins with
 * one. In a large cluster looks are rare, so an old one may not be overdue.
 */
export const leftOff = (
	{copy, taken, lookDueMs}: Pick<CopiesState, 'copy' | 'taken' | 'lookDueMs'>,
	filesystem: string,
	nowMs: number,
): FollowerData['before'] =>
	taken === undefined ||
	copy?.filesystem !== filesystem ||
	nowMs > Math.max(copy.checkedMs + GOES_ON_WITHIN_MS, lookDueMs)
		? undefined
		: {taken, checkedMs: copy.checkedMs, lookDueMs};

export class Copies {
	readonly #o: CopiesOptions;
	readonly #turnBuffer = createTurn();
	readonly #turn = new Turn(this.#turnBuffer);
	#follower = 0;
	#thread: Worker | undefined;
	#followed: {readonly root: MountedRoot | undefined; readonly filesystem: string} = {
		root: undefined,
		filesystem: '',
	};
	/**
	 * Places in the ring: after the last change by users of this node, and after the last one by others, which only this thread reports.
	 */
	#ownUpTo = 0;
	#othersUpTo = 0;
	#state: CopiesState = {
		copy: undefined,
		problem: undefined,
		unreadable: 0,
		lookMs: 0,
		lookDueMs: 0,
		taken: undefined,
	};
	#queue: Promise<void> = Promise.resolve();

	constructor(options: CopiesOptions) {
		this.#o = options;
	}

	get directory(): string {
		return this.#o.directory;
	}

	get state(): CopiesState {
		return this.#state;
	}

	/** The newest copy, if it is of that filesystem. */
	newestOf(filesystem: string): CopyFacts | undefined {
		return this.#state.copy?.filesystem === filesystem ? this.#state.copy : undefined;
	}

	/** Whether the newest copy has all changes by users of this node. */
	get isComplete(): boolean {
		const {head} = new ChangedRing(this.#o.ring);
		const {taken} = this.#state;
		return taken !== undefined && ((taken - (head === this.#othersUpTo ? this.#ownUpTo : head)) | 0) >= 0;
	}

	/** Reports changes by users of other nodes at these paths from the root. */
	changedElsewhere(paths: readonly Uint8Array[]): void {
		const ring = new ChangedRing(this.#o.ring);
		const before = ring.head;
		if (before !== this.#othersUpTo) this.#ownUpTo = before;
		for (const path of paths) ring.notePath(path);
		this.#othersUpTo = ring.head;
		// The serving threads have reported something in between.
		if (this.#othersUpTo !== ((before + paths.length) | 0)) this.#ownUpTo = this.#othersUpTo;
	}

	/** Sets how often the whole tree is compared; the arguments are as in `Turn`. */
	pace(nodes: number, slowdown: number): void {
		this.#turn.nodes = nodes;
		this.#turn.slowdown = slowdown;
	}

	/** The copy with that number is being read, and must stay on the disk. 0: none is. */
	served(serial: number): void {
		this.#turn.served = serial;
	}

	/**
	 * Follows this generation from now on, and no other. Resolves when the copy on the disk was checked, or when the thread has ended;
	 * never rejects.
	 * @param root the generation's root; undefined: only check the copy on the disk
	 */
	follow(root: MountedRoot | undefined, filesystem: string): Promise<void> {
		this.#queue = this.#queue.then(() => this.#follow(root, filesystem));
		return this.#queue;
	}

	/** Stops following; a thread that hangs is left behind. */
	async stop(): Promise<void> {
		await this.#queue;
		await this.#take();
		this.#leaveThread();
	}

	async #take(): Promise<number> {
		const follower = ++this.#follower;
		while (!this.#turn.give(follower)) await delay(GIVE_POLL_MS);
		new ChangedRing(this.#o.ring).wake();
		return follower;
	}

	/** The thread has ended. Starts another one, unless something else is to be followed by then. */
	#failed(error: Error): void {
		this.#thread = undefined;
		if (this.#state.problem !== error.message)
			this.#o.onProblem(`the copy is not followed: ${error.stack ?? error.message}`);
		this.#state = {...this.#state, problem: error.message};
		const follower = this.#follower;
		const {root, filesystem} = this.#followed;
		setTimeout(
			() => void (follower === this.#follower && this.follow(root, filesystem)),
			AGAIN_AFTER_MS,
		).unref();
	}

	#startThread(): Worker {
		const thread = new Worker(MODULE);
		thread.unref();
		thread.on('message', (report: FollowerReport) => {
			if (report.follower === this.#follower) this.#state = report;
		});
		thread.on('error', error => {
			if (thread === this.#thread) this.#failed(error);
		});
		return thread;
	}

	/**
	 * Passes the thread its task.
	 * @returns false when it has not begun within `limitMs`
	 */
	async #begin(thread: Worker, limitMs?: number): Promise<boolean> {
		const {directory, limitBytes, lookEveryMs, ring} = this.#o;
		const {root, filesystem} = this.#followed;
		const before = leftOff(this.#state, filesystem, Date.now());
		const follower = await this.#take();
		const begun = new Promise<boolean>(resolve => {
			const timer = limitMs === undefined ? undefined : setTimeout(() => done(false), limitMs);
			const done = (result: boolean): void => {
				clearTimeout(timer);
				thread.off('message', answered).off('exit', ended);
				resolve(result);
			};
			const answered = (report: FollowerReport): void => {
				if (report.follower === follower) done(true);
			};
			const ended = (): void => done(true);
			thread.on('message', answered).on('exit', ended);
		});
		thread.postMessage({
			follower,
			directory,
			root: root && {path: root.path, connection: root.connection},
			filesystem,
			limitBytes,
			lookEveryMs,
			ring,
			turn: this.#turnBuffer,
			before,
		} satisfies FollowerTask);
		return begun;
	}

	async #follow(root: MountedRoot | undefined, filesystem: string): Promise<void> {
		this.#followed = {root, filesystem};
		// Starting a thread takes longer than mounting a filesystem, and all nodes do both when the server set is changed.
		if (this.#thread !== undefined && (await this.#begin(this.#thread, HANGS_AFTER_MS))) return;
		this.#leaveThread();
		this.#thread = this.#startThread();
		await this.#begin(this.#thread);
	}

	/** A thread that hangs in a lost mount ends when its call returns. Until then it can't write to the copy. */
	#leaveThread(): void {
		this.#thread?.postMessage(null satisfies FollowerTask);
		this.#thread = undefined;
	}
}
