/**
 * Clients that wait for a lock (SETLKW). They may wait for hours, so they occupy no thread each: their requests are parked, and one worker,
 * the waiter, tries them in turn.
 *
 * The waiter's attempts and the table's slots are both shared fairly by uid, so that one user's many waits neither delay nor displace
 * those of other users.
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

/** How often the waiter tries again: soon at first, then less and less often. A lock that is released on this node wakes it at once. */
const FIRST_PAUSE_MS = 1;
const LONGEST_PAUSE_MS = 50;

/** How long a SETLK for a lock that is taken waits for the RELEASE of closed files, which may free the lock. */
export const SETTLE_MS = 100;

/** Cells: the waiter's slot plus one, or 0; and how often it was told to try at once. */
const WAITER = 0;
const EVENTS = 1;
/** Nobody ever changes it: to sleep on. */
const NEVER = 2;
const CELLS = 4;

export interface LockWaitBuffers {
	readonly parked: QueueBuffers;
	readonly waiter: SharedArrayBuffer;
}

export const createLockWaitBuffers = (): LockWaitBuffers => ({
	parked: createQueueBuffers(PARKED_MAX, 0, SLOT_BYTES),
	waiter: new SharedArrayBuffer(CELLS * Int32Array.BYTES_PER_ELEMENT),
});

/** Main thread, after a thread has ended: lets another worker become the waiter. */
export const leaveWaiter = (buffers: LockWaitBuffers, slot: number): void => {
	Atomics.compareExchange(new Int32Array(buffers.waiter), WAITER, slot + 1, 0);
};

/** A client that waits for a lock on the inode `nodeid`. */
export interface LockWaiter extends Pick<LockRequest, 'flock' | 'type' | 'pid'> {
	readonly nodeid: number;
	readonly uid: number;
}

/** Lists the parked requests. One that the waiter is retrying at this moment is not in the table, and is missing from the result. */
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

/** One worker's part in this. */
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

	/** Called after a request of a worker. */
	ended(opcode: number): void {
		if (this.parked.count === 0 || !GIVES_BACK.has(opcode)) return;
		Atomics.add(this.#cells, EVENTS, 1);
		Atomics.notify(this.#cells, EVENTS);
	}

	/**
	 * Parks a request whose lock is taken. If the table is full, a request of the user with the most waits makes room.
	 * @param uid The user who sent the request.
	 * @param sinceMs When the request was read from /dev/fuse, by `Control.now`.
	 * @param answer Called with -ENOLCK for each evicted request.
	 * @returns false if the table is full and `uid` already has its share; the caller must then answer the request.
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
	 * Becomes the waiter unless there is one. Returns when no client waits any more, or at the session's end.
	 * @param into the worker's own buffer, into which each request is copied before its attempt
	 * @param attempt tries a parked request; parks it again, or answers it and returns true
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

	/** Makes as many attempts as there are parked requests, round-robin by user. @returns whether one was answered */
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
	 * Tries a lock that is taken, without waiting for it. close(2) does not wait for the RELEASE that frees a lock. If that RELEASE was
	 * read before, this waits for it, so that the next client finds the lock free.
	 * @returns the last answer
	 */
	settle(first: number, attempt: () => number): number {
		let result = first;
		for (let waitedMs = 0; waitedMs < SETTLE_MS; waitedMs++) {
			// At least once: the RELEASE may have been read, but not recorded yet.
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
