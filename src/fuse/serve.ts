/** The request loop of a worker thread: reads a request, runs or queues it, and replies. */
import {parentPort, workerData} from 'node:worker_threads';
import {ControlBlock} from './control.ts';
import {hasFixedReply, Dispatcher, NO_REPLY, WOULD_BLOCK} from './dispatch.ts';
import type {FilesystemOps} from './filesystem.ts';
import {handleInterrupt, type InterruptContext, createErrorSender} from './interrupts.ts';
import {type LockWaitBuffers, LockWaits} from './lock-waits.ts';
import {wakeAllWorkers, ReaderElection} from './reader-election.ts';
import {mustNotBeRefused, RequestQueue, type QueueBuffers, type DequeuedRequest} from './queue.ts';
import {RequestStatsWriter} from './stats.ts';
import {IN_HEADER_SIZE, OPCODE, opcodeName} from './wire/abi.ts';
import {ReplyBuffer} from './wire/reply.ts';
import {RequestBuffer, type ParseFailure} from './wire/request.ts';
import {Errno, errnoName} from '../system/posix/errno.ts';
import {read, write} from '../system/posix/files.ts';
import {monotonicMs} from '../system/util/steady-clock.ts';

/** The session passes this to each worker as `workerData.fuse`. */
export interface WorkerContext {
	/** Descriptor of /dev/fuse. */
	readonly fd: number;
	/** This worker's index in the shared tables. */
	readonly slot: number;
	/** The number of workers that remain when the session is idle. */
	readonly minWorkers: number;
	/** The largest READ and WRITE, in bytes. */
	readonly maxWrite: number;
	readonly control: SharedArrayBuffer;
	readonly queue: QueueBuffers;
	readonly lockWaits: LockWaitBuffers;
	readonly election: SharedArrayBuffer;
	readonly stats: SharedArrayBuffer;
}

/** An error report from the loop to the session. The key distinguishes it from the worker module's own messages. */
export interface WorkerProblem {
	readonly hekafsFuseProblem: string;
}

/** Called before an error is sent to the kernel, with the request's opcode, the negative errno and the caller's uid. */
export type ErrorListener = (opcode: number, errno: number, uid: number) => void;

const reportProblem = (problem: string): void =>
	parentPort?.postMessage({hekafsFuseProblem: problem} satisfies WorkerProblem);

/** Each worker thread has its own instance of this module. */
let thisThread: ServingThread | undefined;

/**
 * Lets another worker read the next requests. An operation calls this before a call that takes longer than waking a
 * thread, such as one over the network. Without it, other requests wait for a few milliseconds at most.
 */
export const beforeSlowCall = (): void => thisThread?.beforeSlowCall();

/** Returns `Caller.pid` of the request that this thread is serving. */
export const getCallerPid = (): number => thisThread?.callerPid ?? 0;

/**
 * Serves the session that started this thread, until the session ends or the worker retires. The module named in
 * `SessionOptions.workerModule` must call this.
 */
export const serve = (ops: FilesystemOps, onError?: ErrorListener): void => {
	const {fuse} = workerData as {readonly fuse: WorkerContext};
	thisThread = new ServingThread(fuse, ops, onError);
	thisThread.run();
};

/** The largest reply other than file data: an xattr or a list of them is at most 64 KiB (linux/limits.h). */
const MIN_REPLY_CAPACITY = 65536;

/** Whether a request reports a conflicting lock instead of waiting for it, and so must not overtake a RELEASE. */
const testsLock = (opcode: number): boolean => opcode === OPCODE.SETLK || opcode === OPCODE.GETLK;

/** Serves requests in one worker thread. */
class ServingThread {
	readonly #context: WorkerContext;
	readonly #ops: FilesystemOps;
	readonly #control: ControlBlock;
	readonly #queue: RequestQueue;
	readonly #lockWaits: LockWaits;
	readonly #election: ReaderElection;
	readonly #stats: RequestStatsWriter;
	readonly #request: RequestBuffer;
	readonly #reply: ReplyBuffer;
	readonly #dispatcher: Dispatcher;
	readonly #interruptContext: InterruptContext;
	readonly #onError: ErrorListener | undefined;
	/** The queue's `dequeueCount` when it was last found full and stalled. */
	#stalledAt = -1;

	constructor(context: WorkerContext, ops: FilesystemOps, onError?: ErrorListener) {
		this.#context = context;
		this.#ops = ops;
		this.#onError = onError;
		this.#control = new ControlBlock(context.control);
		this.#queue = new RequestQueue(context.queue);
		this.#lockWaits = new LockWaits(this.#control, context.lockWaits, context.slot);
		this.#election = new ReaderElection(this.#control, context.election, context.slot);
		this.#stats = new RequestStatsWriter(context.stats, context.slot);
		this.#request = new RequestBuffer(context.maxWrite);
		this.#reply = new ReplyBuffer(Math.max(context.maxWrite, MIN_REPLY_CAPACITY));
		this.#dispatcher = new Dispatcher(ops, this.#request, this.#reply);
		this.#interruptContext = {
			control: this.#control,
			queue: this.#queue,
			parked: this.#lockWaits.parked,
			sendError: createErrorSender(context.fd),
		};
	}

	/** Serves until the session ends or this worker is surplus. */
	run(): void {
		const {fd, slot, minWorkers} = this.#context;
		const control = this.#control;
		control.startServing(slot);
		control.beginWork();
		this.#serveQueue();
		control.endWork();
		while (this.#election.becomeReader(() => control.retire(slot, minWorkers))) {
			if (!control.beginReading()) continue;
			const length = read(fd, this.#request.memory);
			if (length >= 0) this.#handle(length);
			const canContinue = length >= 0 || this.#handleReadError(length);
			control.endWork();
			if (!canContinue) break;
		}
		if (control.ended !== undefined) wakeAllWorkers(this.#context.election);
		control.stopServing(slot);
	}

	/** See `ReaderElection.beforeSlowCall`. */
	beforeSlowCall(): void {
		this.#election.beforeSlowCall();
	}

	/** Handles the message in the request buffer; never throws. */
	#handle(length: number): void {
		const request = this.#request;
		const control = this.#control;
		const {slot} = this.#context;
		const failure = request.parse(length);
		control.countRequest(slot, request.uniqueLow, request.uniqueHigh);
		if (failure !== undefined) {
			this.#rejectMalformed(failure, length);
			return;
		}
		if (request.opcode === OPCODE.INTERRUPT) {
			this.#interrupt();
			return;
		}
		if (this.#isLocal()) {
			this.#deliver(this.#runOperation());
			return;
		}
		const mustWait = testsLock(request.opcode) && this.#queue.count > 0;
		if (mustWait || !(control.admitsSlow(true) || this.#isQuick()) || !control.leaveFree(slot)) {
			this.#enqueue();
			this.#serveQueue();
			return;
		}
		this.#executeRecorded(control.now());
		this.#drain();
		this.#pollLocks();
		control.enterFree(slot);
		this.#serveQueue();
	}

	#rejectMalformed(failure: ParseFailure, length: number): void {
		if (length < IN_HEADER_SIZE) {
			reportProblem(`truncated request from the kernel: ${length} bytes`);
			return;
		}
		const opcode = this.#request.uint32(4);
		if (failure !== 'opcode') reportProblem(`malformed ${opcodeName(opcode)} from the kernel: ${failure}`);
		if (opcode === OPCODE.FORGET || opcode === OPCODE.BATCH_FORGET || opcode === OPCODE.INTERRUPT) return;
		this.#sendReply(failure === 'opcode' ? Errno.ENOSYS : Errno.EINVAL);
	}

	#interrupt(): void {
		const low = this.#request.uint32(40) | 0;
		const high = this.#request.uint32(44) | 0;
		if (!handleInterrupt(this.#interruptContext, low, high, 0)) this.#control.addInterrupt(low, high);
	}

	#isLocal(): boolean {
		const {opcode, nodeid, name} = this.#request;
		if (hasFixedReply(opcode)) return true;
		try {
			return this.#ops.isLocal(opcode, nodeid, this.#dispatcher.decodeHandle(this.#request), name);
		} catch (error) {
			this.#reportThrown(error);
			return false;
		}
	}

	#isQuick(): boolean {
		const {opcode, nodeid, name} = this.#request;
		return !testsLock(opcode) && this.#ops.isQuick?.(opcode, nodeid, name) === true;
	}

	/**
	 * Queues the current request. If the queue is full but making progress, waits for a slot, which leaves further
	 * requests in the kernel. If it is stalled, rejects the request.
	 */
	#enqueue(): void {
		const {memory, length, opcode, uniqueLow, uniqueHigh} = this.#request;
		const {pid} = this.#dispatcher.caller;
		const [readAtMs, isQuick] = [this.#control.now(), this.#isQuick()];
		for (;;) {
			// Read the counter first: a slot may become free right after the push fails.
			const {dequeueCount} = this.#queue;
			if (this.#queue.push(memory, length, opcode, uniqueLow, uniqueHigh, readAtMs, pid, isQuick)) return;
			if (dequeueCount !== this.#stalledAt && this.#queue.waitForProgress(dequeueCount)) continue;
			this.#stalledAt = dequeueCount;
			this.#refuse();
			return;
		}
	}

	#refuse(): void {
		const {opcode} = this.#request;
		this.#control.countRefused();
		if (mustNotBeRefused(opcode))
			reportProblem(
				`the request queue is full: dropped a ${opcodeName(opcode)} request, which leaks its reference`,
			);
		if (opcode !== OPCODE.FORGET && opcode !== OPCODE.BATCH_FORGET) this.#sendReply(Errno.ETIMEDOUT);
	}

	/**
	 * Runs queued requests, unless this is the last free worker. Each worker calls this after it has queued a request and after it has
	 * become free, so no request stays queued while a worker could run it.
	 */
	#serveQueue(): void {
		const {slot} = this.#context;
		while (this.#hasQueuedWork(true) && this.#control.leaveFree(slot)) {
			this.#drain();
			this.#pollLocks();
			this.#control.enterFree(slot);
		}
	}

	/** @param isFree Whether this worker is counted as free. */
	#hasQueuedWork(isFree: boolean): boolean {
		return this.#queue.count > 0 && (this.#control.admitsSlow(isFree) || this.#queue.hasQuick);
	}

	/** Makes a queued or parked request the current one. Returns false if it is malformed. */
	#resume(length: number): boolean {
		if (this.#request.parse(length) !== undefined) return false;
		// The filesystem would otherwise still have the state of this thread's previous request.
		this.#isLocal();
		return true;
	}

	/** Runs the queued requests that this worker may run. The worker must not be counted as free. */
	#drain(): void {
		const {slot} = this.#context;
		while (this.#hasQueuedWork(false)) {
			// A series of queued requests may take long, so let another worker read.
			this.#election.resign();
			this.#control.setDequeuing(slot, true);
			const dequeued = this.#queue[this.#control.admitsSlow(false) ? 'pop' : 'popQuick'](
				this.#request.memory,
			);
			if (dequeued !== undefined && this.#resume(dequeued.length)) this.#executeRecorded(dequeued.readAtMs);
			else this.#control.setDequeuing(slot, false);
		}
	}

	/** Retries parked lock requests, unless another worker already does. The worker must not be counted as free. */
	#pollLocks(): void {
		if (this.#lockWaits.parked.count === 0) return;
		this.#election.resign();
		this.#lockWaits.poll(
			this.#request.memory,
			({length, readAtMs}: DequeuedRequest) =>
				!this.#resume(length) ||
				this.#executeRecorded(
					readAtMs,
					this.#request.opcode === OPCODE.SETLKW ? readAtMs : this.#control.now(),
				),
		);
	}

	/**
	 * Runs a request and replies. The request is recorded while it runs, so that the watchdog can time it out.
	 * @param sinceMs When the request was read from /dev/fuse, by `ControlBlock.now`.
	 * @param deadlineFromMs When the deadline of this attempt starts.
	 * @returns false if the request was parked.
	 */
	#executeRecorded(sinceMs: number, deadlineFromMs = sinceMs): boolean {
		const {uniqueLow, uniqueHigh, opcode} = this.#request;
		const {pid} = this.#dispatcher.caller;
		this.#control.beginRequest(
			this.#context.slot,
			uniqueLow,
			uniqueHigh,
			opcode,
			deadlineFromMs,
			pid,
			this.#request,
		);
		this.#election.beforeRequest(opcode);
		if (testsLock(opcode)) this.#lockWaits.awaitReleases();
		const startMs = monotonicMs();
		const result = this.#runOperation();
		this.#stats.recordDuration(opcode, monotonicMs() - startMs);
		const mayReply = this.#control.finishRequest(this.#context.slot);
		if (result === WOULD_BLOCK) {
			if (mayReply) this.#park(sinceMs);
			return false;
		}
		if (mayReply) this.#deliver(result);
		else this.#undo(result);
		this.#lockWaits.notifyFinished(opcode, this.#request.nodeid);
		return true;
	}

	#runOperation(): number {
		try {
			return this.#dispatcher.run();
		} catch (error) {
			this.#reportThrown(error);
			return Errno.EIO;
		}
	}

	/** Parks the current request, which waits for a lock. */
	#park(sinceMs: number): void {
		const {uid, pid} = this.#dispatcher.caller;
		if (!this.#lockWaits.park(this.#request, uid, sinceMs, this.#interruptContext.sendError, pid))
			this.#sendReply(Errno.ENOLCK);
	}

	#deliver(result: number): void {
		if (result === NO_REPLY) return;
		// The kernel rejected the reply: it no longer waits for it (ENOENT), or has failed the request with EIO (EINVAL).
		if (this.#sendReply(result) < 0) this.#undo(result);
	}

	/** Sends the reply to the current request, and returns the result of write(2). */
	#sendReply(result: number): number {
		const {uniqueLow, uniqueHigh, opcode} = this.#request;
		const length = this.#reply.finish(uniqueLow, uniqueHigh, result);
		// Node ID 0 is a negative dentry: like ENOENT, it means that the name does not exist.
		const absent = opcode === OPCODE.LOOKUP && result > 0 && this.#dispatcher.grantedNodeid === 0;
		this.#stats.count(opcode, absent ? Errno.ENOENT : result);
		if (result < 0) this.#onError?.(opcode, result, this.#dispatcher.caller.uid);
		const written = write(this.#context.fd, this.#reply.memory, length);
		if (written === Errno.EINVAL)
			reportProblem(`the kernel rejected the reply to ${opcodeName(opcode)} (${length} bytes)`);
		return written;
	}

	#undo(result: number): void {
		if (result === NO_REPLY) return;
		try {
			this.#dispatcher.undo(result);
		} catch (error) {
			this.#reportThrown(error);
		}
	}

	get callerPid(): number {
		return this.#dispatcher.caller.pid;
	}

	#reportThrown(error: unknown): void {
		const text = error instanceof Error ? (error.stack ?? error.message) : String(error);
		reportProblem(`${opcodeName(this.#request.opcode)} threw: ${text}`);
	}

	/**
	 * Ends the session unless a read error is transient.
	 * @param error The negative errno of read(2) on the device.
	 * @returns Whether to continue reading.
	 */
	#handleReadError(error: number): boolean {
		// ENOENT: the request was interrupted before it was read.
		if (error === Errno.EINTR || error === Errno.EAGAIN || error === Errno.ENOENT) return true;
		if (error === Errno.ENODEV) this.#control.end('unmounted');
		else if (error === Errno.ECONNABORTED) this.#control.end('aborted');
		else {
			reportProblem(`cannot read requests from /dev/fuse: ${errnoName(error)}`);
			this.#control.end('failed');
		}
		return false;
	}
}
