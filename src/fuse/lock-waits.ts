/**
 * Implements blocking locks (SETLKW). A client may wait for hours, so it does not occupy a thread: its request is
 * parked, and a single worker, the poller, retries all parked requests.
 *
 * The retries and the table's slots are both shared fairly by uid, so that one user's many waits neither delay nor
 * displace those of other users.
 */
import type {Control} from './control.ts';
import {lockOf} from './dispatch.ts';
import {type LockRequest} from './filesystem.ts';
import {type AnswerError} from './interrupts.ts';
import {
	createQueueBuffers,
	type QueueBuffers,
	RequestQueue,
	type DequeuedRequest,
	UID_OFFSET,
} from './queue.ts';
import {OPCODE} from './wire/abi.ts';
import {RequestBuffer} from './wire/request.ts';
import {ERRNO} from '../posix/errno.ts';

/** At most this many clients can wait at the same time. Beyond that, the user with the most waits gets ENOLCK. */
const PARKED_MAX = 4096;
/** A SETLKW: the header and fuse_lk_in, with room for extensions. */
const SLOT_BYTES = 256;

/** Bounds of the poller's exponential backoff. Releasing a lock on this node wakes the poller immediately. */
const FIRST_PAUSE_MS = 1;
const LONGEST_PAUSE_MS = 50;

/** How long a conflicting SETLK waits for in-flight RELEASE requests, which may free the lock. */
export const SETTLE_MS = 100;

/** Shared fields: the poller's slot plus one (0 if there is no poller), and a counter of wake-ups. */
const WAITER = 0;
const EVENTS = 1;
/** Never changes, so Atomics.wait on it is a plain sleep. */
const NEVER = 2;
const CELLS = 4;

export interface LockWaitBuffers {
	readonly parked: QueueBuffers;
	readonly waiter: SharedArrayBuffer;
}

/** Allocates the shared memory for `LockWaits`. */
export const createLockWaitBuffers = (): LockWaitBuffers => ({
	parked: createQueueBuffers(PARKED_MAX, 0, SLOT_BYTES),
	waiter: new SharedArrayBuffer(CELLS * Int32Array.BYTES_PER_ELEMENT),
});

/** Main thread: frees the poller role if the worker in `slot`, which has exited, held it. */
export const leaveWaiter = (buffers: LockWaitBuffers, slot: number): void => {
	Atomics.compareExchange(new Int32Array(buffers.waiter), WAITER, slot + 1, 0);
};

/** A client that waits for a lock on the inode `nodeid`. */
export interface LockWaiter extends Pick<LockRequest, 'flock' | 'type' | 'pid'> {
	readonly nodeid: number;
	readonly uid: number;
}

/**
 * Lists the parked requests. One that the poller is retrying at this moment is not in the table, and is missing from
 * the result.
 */
export const listLockWaiters = (parked: RequestQueue): LockWaiter[] => {
	const request = new RequestBuffer(SLOT_BYTES);
	return parked.snapshot().flatMap(message => {
		request.memory.set(message);
		if (request.parse(message.length) !== undefined || request.opcode !== OPCODE.SETLKW) return [];
		const {flock, type, pid} = lockOf(request);
		return [{nodeid: request.nodeid, uid: request.uint32(UID_OFFSET), flock, type, pid}];
	});
};

/** Requests that may release a lock. */
const GIVES_BACK = new Set<number>([
	OPCODE.SETLK,
	OPCODE.SETLKW,
	OPCODE.FLUSH,
	OPCODE.RELEASE,
	OPCODE.RELEASEDIR,
]);

/** One worker's access to the parked requests. */
export class LockWaits {
	readonly parked: RequestQueue;
	readonly #control: Control;
	readonly #slot: number;
	readonly #cells: Int32Array;
	/** The user whose request was tried last; -1 makes the first round start at uid 0. */
	#lastUid = -1;

	constructor(control: Control, buffers: LockWaitBuffers, slot: number) {
		this.#control = control;
		this.parked = new RequestQueue(buffers.parked);
		this.#cells = new Int32Array(buffers.waiter);
		this.#slot = slot;
	}

	/** Wakes the poller if the request that just finished may have released a lock. */
	ended(opcode: number): void {
		if (this.parked.count === 0 || !GIVES_BACK.has(opcode)) return;
		Atomics.add(this.#cells, EVENTS, 1);
		Atomics.notify(this.#cells, EVENTS);
	}

	/**
	 * Parks a request whose lock is held by another owner. If the table is full, evicts a request of the user with the
	 * most waits.
	 * @param uid The user who sent the request.
	 * @param sinceMs When the request was read from /dev/fuse, by `ControlBlock.now`.
	 * @param sendError Called with -ENOLCK for each evicted request.
	 * @returns false if the table is full and `uid` already has its share; the caller must then reply to the request.
	 */
	park(
		request: Pick<RequestBuffer, 'memory' | 'length' | 'opcode' | 'uniqueLow' | 'uniqueHigh'>,
		uid: number,
		sinceMs: number,
		answer: AnswerError,
	): boolean {
		const {memory, length, opcode, uniqueLow, uniqueHigh} = request;
		if (length > SLOT_BYTES) return false;
		// A loop, because another worker may take the freed slot first.
		while (!this.parked.push(memory, length, opcode, uniqueLow, uniqueHigh, sinceMs)) {
			const evicted = this.parked.evictFor(uid);
			if (evicted === undefined) return false;
			answer(evicted.uniqueLow, evicted.uniqueHigh, -ERRNO.ENOLCK);
		}
		return true;
	}

	/**
	 * Becomes the poller, unless there already is one. Returns when no request is parked, or the session ends or is
	 * paused.
	 * @param into The worker's request buffer, to which each request is copied before its attempt.
	 * @param attempt Retries a request. Either parks it again, or replies and returns true.
	 */
	serve(into: Buffer, attempt: (taken: DequeuedRequest) => boolean): void {
		const cells = this.#cells;
		const goOn = (): boolean =>
			this.parked.count > 0 && this.#control.ended === undefined && !this.#control.isPaused;
		while (goOn() && Atomics.compareExchange(cells, WAITER, 0, this.#slot + 1) === 0) {
			for (let pauseMs = FIRST_PAUSE_MS; goOn();) {
				const before = Atomics.load(cells, EVENTS);
				const progress = this.#round(into, attempt);
				const woken = Atomics.wait(cells, EVENTS, before, pauseMs) !== 'timed-out';
				pauseMs = progress || woken ? FIRST_PAUSE_MS : Math.min(pauseMs * 2, LONGEST_PAUSE_MS);
			}
			Atomics.store(cells, WAITER, 0);
		}
	}

	/** Makes as many attempts as there are parked requests, round-robin by user. Returns whether any got a reply. */
	#round(into: Buffer, attempt: (taken: DequeuedRequest) => boolean): boolean {
		let progress = false;
		for (let left = this.parked.count; left > 0; left--) {
			const taken = this.parked.pop(into, this.#lastUid);
			if (taken === undefined) break;
			this.#lastUid = taken.uid;
			if (attempt(taken)) progress = true;
		}
		return progress;
	}

	/**
	 * Retries a failed non-blocking lock while a RELEASE is in flight. close(2) returns before the RELEASE that frees
	 * its lock is processed, but the next client expects the lock to be free.
	 * @param first The result of the failed attempt.
	 * @returns The result of the last attempt.
	 */
	settle(first: number, attempt: () => number): number {
		let result = first;
		for (let waitedMs = 0; waitedMs < SETTLE_MS; waitedMs++) {
			// Retry at least once: a RELEASE may have been read but not yet recorded.
			if (waitedMs > 0 && !this.#runs(OPCODE.RELEASE)) break;
			Atomics.wait(this.#cells, NEVER, 0, 1);
			const again = attempt();
			if (again !== first) return again;
			result = again;
		}
		return result;
	}

	#runs(opcode: number): boolean {
		for (let slot = 0; slot < this.#control.maxWorkers; slot++)
			if (this.#control.inFlight(slot)?.opcode === opcode) return true;
		return false;
	}
}
