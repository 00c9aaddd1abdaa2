/**
 * Implements blocking locks (SETLKW). A client may wait for hours, so it does not occupy a thread: its request is
 * parked, and a single worker, the poller, retries all parked requests. `RETRY_LATER` parks a request too.
 *
 * The retries and the table's slots are both shared fairly by uid, so that one user's many waits neither delay nor
 * displace other users' requests.
 */
import type {ControlBlock} from './control.ts';
import {decodeLockRequest} from './dispatch.ts';
import {type LockRequest} from './filesystem.ts';
import {type ErrorReplySender} from './interrupts.ts';
import {
	createQueueBuffers,
	type QueueBuffers,
	RequestQueue,
	type DequeuedRequest,
	UID_OFFSET,
} from './queue.ts';
import {OPCODE} from './wire/abi.ts';
import {RequestBuffer} from './wire/request.ts';
import {Errno} from '../system/posix/errno.ts';
import {times} from '../system/times.ts';

/** At most this many clients can wait at the same time. Beyond that, the user with the most waits gets ENOLCK. */
const PARKED_MAX = 4096;
/** The header, and fuse_lk_in or the name of a LOOKUP. */
const SLOT_BYTES = 320;

/** Bounds of the poller's exponential backoff. A new request, or a release on this node, wakes the poller immediately. */
const FIRST_PAUSE_MS = 1;
const SHORT_WAIT_PAUSE_MS = 50;
/** Every attempt is a request to a brick, so the pause grows further, while it prolongs no wait by more than this share. */
const PAUSE_SHARE = 0.01;

/** Shared fields: the poller's slot plus one (0 if there is no poller), and a counter of wake-ups. */
const POLLER = 0;
const WAKEUPS = 1;
/** Never changes, so Atomics.wait on it is a plain sleep. */
const SLEEP_FIELD = 2;
/** The union of `getInodeBit` for the parked requests. If a race drops a bit, the next attempt merely comes after the pause. */
const INODES = 3;
const FIELD_COUNT = 4;
/** In fuse_in_header. */
const NODEID_OFFSET = 16;

const getInodeBit = (nodeid: number): number => 1 << (nodeid % 32);

export interface LockWaitBuffers {
	readonly parked: QueueBuffers;
	readonly poller: SharedArrayBuffer;
}

/** Allocates the shared memory for `LockWaits`. */
export const createLockWaitBuffers = (): LockWaitBuffers => ({
	parked: createQueueBuffers(PARKED_MAX, 0, SLOT_BYTES),
	poller: new SharedArrayBuffer(FIELD_COUNT * Int32Array.BYTES_PER_ELEMENT),
});

/** Main thread: frees the poller role if the worker in `slot`, which has exited, held it. */
export const releasePollerRole = (buffers: LockWaitBuffers, slot: number): void => {
	Atomics.compareExchange(new Int32Array(buffers.poller), POLLER, slot + 1, 0);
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
		const {flock, type, pid} = decodeLockRequest(request);
		return [{nodeid: request.nodeid, uid: request.uint32(UID_OFFSET), flock, type, pid}];
	});
};

/** Requests that may release a lock. */
const RELEASING_OPCODES = new Set<number>([
	OPCODE.SETLK,
	OPCODE.SETLKW,
	OPCODE.FLUSH,
	OPCODE.RELEASE,
	OPCODE.RELEASEDIR,
]);

/** One worker's access to the parked requests. */
export class LockWaits {
	readonly parked: RequestQueue;
	readonly #control: ControlBlock;
	readonly #slot: number;
	readonly #shared: Int32Array;
	/** The user whose request was tried last; -1 makes the first round start at uid 0. */
	#lastUid = -1;

	constructor(control: ControlBlock, buffers: LockWaitBuffers, slot: number) {
		this.#control = control;
		this.parked = new RequestQueue(buffers.parked);
		this.#shared = new Int32Array(buffers.poller);
		this.#slot = slot;
	}

	/** Wakes the poller if the request that just finished may have released a lock for which a client waits. */
	notifyFinished(opcode: number, nodeid: number): void {
		if (this.parked.count === 0 || !RELEASING_OPCODES.has(opcode)) return;
		if ((Atomics.load(this.#shared, INODES) & getInodeBit(nodeid)) !== 0) this.#wakePoller();
	}

	#wakePoller(): void {
		Atomics.add(this.#shared, WAKEUPS, 1);
		Atomics.notify(this.#shared, WAKEUPS);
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
		sendError: ErrorReplySender,
		pid = 0,
	): boolean {
		const {memory, length, opcode, uniqueLow, uniqueHigh} = request;
		if (length > SLOT_BYTES) return false;
		// A loop, because another worker may take the freed slot first.
		while (!this.parked.push(memory, length, opcode, uniqueLow, uniqueHigh, sinceMs, pid)) {
			const evicted = this.parked.evictFor(uid);
			if (evicted === undefined) return false;
			sendError(evicted.uniqueLow, evicted.uniqueHigh, Errno.ENOLCK);
		}
		Atomics.or(this.#shared, INODES, getInodeBit(memory.readUInt32LE(NODEID_OFFSET)));
		if (Atomics.load(this.#shared, POLLER) !== this.#slot + 1) this.#wakePoller();
		return true;
	}

	/**
	 * Becomes the poller, unless there already is one. Returns when no request is parked, or the session ends or is
	 * paused.
	 * @param into The worker's request buffer, to which each request is copied before its attempt.
	 * @param attempt Retries a request. Either parks it again, or replies and returns true.
	 */
	poll(into: Buffer, attempt: (dequeued: DequeuedRequest) => boolean): void {
		const shared = this.#shared;
		const shouldPoll = (): boolean =>
			this.parked.count > 0 && this.#control.ended === undefined && !this.#control.isPaused;
		while (shouldPoll() && Atomics.compareExchange(shared, POLLER, 0, this.#slot + 1) === 0) {
			for (let pauseMs = FIRST_PAUSE_MS; shouldPoll();) {
				const before = Atomics.load(shared, WAKEUPS);
				const {progress, shortestWaitMs} = this.#retryAll(into, attempt);
				const limitMs = Math.min(
					Math.max(SHORT_WAIT_PAUSE_MS, PAUSE_SHARE * shortestWaitMs),
					times.lockPollMs,
				);
				let woken = false;
				// In steps, because a reload waits for the poller.
				for (let leftMs = pauseMs; leftMs > 0 && !woken && shouldPoll(); leftMs -= SHORT_WAIT_PAUSE_MS)
					woken =
						Atomics.wait(shared, WAKEUPS, before, Math.min(leftMs, SHORT_WAIT_PAUSE_MS)) !== 'timed-out';
				pauseMs = progress || woken ? FIRST_PAUSE_MS : Math.min(pauseMs * 2, limitMs);
			}
			Atomics.store(shared, POLLER, 0);
		}
	}

	/**
	 * Makes as many attempts as there are parked requests, round-robin by user.
	 * @returns Whether any got a reply, and how long the newest one has waited.
	 */
	#retryAll(into: Buffer, attempt: (dequeued: DequeuedRequest) => boolean) {
		let progress = false;
		let shortestWaitMs = Infinity;
		let inodes = 0;
		for (let remaining = this.parked.count; remaining > 0; remaining--) {
			const dequeued = this.parked.pop(into, this.#lastUid);
			if (dequeued === undefined) break;
			this.#lastUid = dequeued.uid;
			inodes |= getInodeBit(into.readUInt32LE(NODEID_OFFSET));
			shortestWaitMs = Math.min(shortestWaitMs, (this.#control.now() - dequeued.readAtMs) >>> 0);
			if (attempt(dequeued)) progress = true;
		}
		Atomics.store(this.#shared, INODES, inodes);
		return {progress, shortestWaitMs};
	}

	/**
	 * Delays this worker's request until the earlier RELEASE requests for its inode have ended, or its deadline has passed.
	 * close(2) returns before the RELEASE that frees its flock and OFD locks, but the next call expects them to be free.
	 */
	awaitReleases(): void {
		const control = this.#control;
		while (control.followsRelease(this.#slot) && !control.hasReply(this.#slot) && control.ended === undefined)
			Atomics.wait(this.#shared, SLEEP_FIELD, 0, FIRST_PAUSE_MS);
	}
}
