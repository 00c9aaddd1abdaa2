/**
 * Supervises the workers from the main thread: times out overdue requests, handles deferred interrupts, and sizes the
 * pool. Ticks every 25 ms, or once a second while there are no requests.
 */
import {cpus} from 'node:os';
import {ERRNO} from '../posix/errno.ts';
import {type Control} from './control.ts';
import {type AnswerError, interrupt} from './interrupts.ts';
import {type RequestQueue} from './queue.ts';
import {OPCODE_LIMIT} from './wire/abi.ts';

/** The pool may grow once ticks with a queued request outnumber those without by this much. */
const LOOKS = 10;
/** The fraction of CPU time that must be idle for the pool to grow. */
const IDLE_SHARE = 0.4;

/** Creates a function that returns the idle fraction of CPU time since its previous call, from 0 to 1. */
const idleProcessors = (): (() => number) => {
	let before = {idle: 0, all: 0};
	return () => {
		const now = {idle: 0, all: 0};
		for (const {times} of cpus()) {
			now.idle += times.idle;
			now.all += times.idle + times.user + times.nice + times.sys + times.irq;
		}
		const share = (now.idle - before.idle) / (now.all - before.all);
		before = now;
		return Number.isFinite(share) ? share : 0;
	};
};

/**
 * Decides whether more threads would raise throughput. They do if requests wait for remote servers while CPUs are
 * idle. If all CPUs are busy, they only add latency.
 */
class Crowd {
	readonly #idleShare: () => number;
	#score = 0;

	/** @param idleShare See `createIdleSampler`. */
	constructor(idleShare: () => number) {
		this.#idleShare = idleShare;
	}

	/**
	 * Records one tick.
	 * @param hasBacklog Whether a request is waiting for a thread.
	 * @returns Whether one more thread would help.
	 */
	grows(waits: boolean): boolean {
		if (!waits) {
			if (this.#score > 0) this.#score--;
			return false;
		}
		// Start the measurement interval.
		if (this.#score === 0) this.#idleShare();
		if (++this.#score < LOOKS) return false;
		this.#score = 0;
		return this.#idleShare() >= IDLE_SHARE;
	}
}

/** The time between two ticks. A request that waits for a whole tick makes the pool grow. */
export const TICK_MS = 25;
/**
 * The tick interval while there are no requests, since each tick wakes the process. Queuing a request triggers a tick
 * immediately (`RequestQueue.waitUntilNonEmpty`).
 */
const CALM_TICK_MS = 1000;
/** Surplus workers stay this long after a request last had to wait. */
const CALM_MS = 5000;
/** While the queue makes progress, the pool exceeds this size only if CPUs are idle. */
const FEW_WORKERS = 4;

interface WatchdogOptions {
	readonly control: Control;
	readonly queue: RequestQueue;
	/** Requests that wait for a lock. */
	readonly parked: RequestQueue;
	/** The most workers while no request hangs. */
	readonly workers: number;
	readonly maxWorkers: number;
	readonly answer: AnswerError;
	/** Called for each request that timed out. */
	readonly onOverdue: (opcode: number) => void;
	/** Starts additional workers. */
	readonly grow: (count: number) => void;
	/** Returns the number of workers that are started but not yet serving. */
	readonly starting: () => number;
	/** Returns the idle fraction of CPU time since the previous call. Default: measured on this machine. */
	readonly idleShare?: () => number;
}

/** Enforces deadlines and sizes the worker pool. The session calls `tick` periodically. */
export class Watchdog {
	readonly #o: WatchdogOptions;
	readonly #crowd: Crowd;
	/** The queue's `dequeueCount` at the previous tick, and the time of that tick. */
	#taken = 0;
	#tickedAtMs = 0;
	/** At most the shortest deadline, which bounds how late a request that begins right after a tick is timed out. */
	readonly #calmTickMs: number;
	#waitedAtMs = 0;
	/** The number of requests that were failed with ETIMEDOUT. */
	overdueAnswered = 0;

	constructor(options: WatchdogOptions) {
		this.#o = options;
		this.#crowd = new Crowd(options.idleShare ?? idleProcessors());
		const limits = Array.from({length: OPCODE_LIMIT}, (_, opcode) => options.control.deadlineMs(opcode));
		this.#calmTickMs = Math.max(TICK_MS + 1, Math.min(CALM_TICK_MS, ...limits.filter(ms => ms > 0)));
	}

	/** Runs one round of checks, and returns the delay until the next one, in milliseconds. */
	tick(): number {
		const {control, queue, parked} = this.#o;
		const taken = this.#taken;
		const beforeMs = this.#tickedAtMs;
		const nowMs = control.now();
		this.#tickedAtMs = nowMs;
		for (let slot = 0; slot < control.usedSlots; slot++) {
			const request = control.inFlight(slot);
			if (request === undefined || !this.#isOverdue(request.opcode, request.runningMs)) continue;
			if (!control.claimAnswer(request)) continue;
			this.#answerOverdue(request.opcode, request.uniqueLow, request.uniqueHigh);
		}
		for (const waiting of [queue, parked])
			waiting.expire(
				(opcode, readAtMs) => this.#isOverdue(opcode, (nowMs - readAtMs) | 0),
				(uniqueLow, uniqueHigh, opcode) => this.#answerOverdue(opcode, uniqueLow, uniqueHigh),
			);
		control.forEachInterrupt((uniqueLow, uniqueHigh, ageMs) =>
			interrupt(this.#o, uniqueLow, uniqueHigh, ageMs),
		);
		this.#size(nowMs, beforeMs);
		const isCalm = this.#taken === taken && queue.count + parked.count + control.totals().inFlight === 0;
		return isCalm ? this.#calmTickMs : TICK_MS;
	}

	#answerOverdue(opcode: number, uniqueLow: number, uniqueHigh: number): void {
		this.overdueAnswered++;
		this.#o.onOverdue(opcode);
		this.#o.answer(uniqueLow, uniqueHigh, -ERRNO.ETIMEDOUT);
	}

	#isOverdue(opcode: number, runningMs: number): boolean {
		const deadlineMs = this.#o.control.deadlineMs(opcode);
		return deadlineMs > 0 && runningMs > deadlineMs;
	}

	/**
	 * Adds a thread if a request has been queued for a whole tick, or if requests queue repeatedly while CPUs are idle.
	 * A stalled queue doubles the pool, so that it outgrows a burst of hung requests in a few ticks.
	 * @param previousTickMs The time of the previous tick.
	 */
	#size(nowMs: number, beforeMs: number): void {
		const {control, queue, workers, maxWorkers} = this.#o;
		const {taken, oldestReadAtMs} = queue;
		const waits = oldestReadAtMs !== undefined && ((oldestReadAtMs - beforeMs) | 0) < 0;
		const stalled = waits && taken === this.#taken;
		this.#taken = taken;
		const crowded = this.#crowd.grows(queue.count > 0);
		const needed = waits || crowded;
		if (needed) this.#waitedAtMs = nowMs;
		if (needed && this.#o.starting() === 0) {
			const {live} = control;
			const wanted = crowded ? workers : Math.min(workers, FEW_WORKERS);
			const more = stalled ? Math.min(queue.count, live, maxWorkers - live) : Math.min(1, wanted - live);
			if (more > 0) this.#o.grow(more);
		}
		control.mayRetire = oldestReadAtMs === undefined && ((nowMs - this.#waitedAtMs) | 0) > CALM_MS;
	}
}
