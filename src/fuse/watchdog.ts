/**
 * The main thread's watch over all workers: answers overdue requests, acts on interrupts, and sets the size of the pool. It looks every
 * 25 ms, or once a second while there are no requests.
 */
import {cpus} from 'node:os';
import {ERRNO} from '../posix/errno.ts';
import {type Control} from './control.ts';
import {type AnswerError, interrupt} from './interrupts.ts';
import {type RequestQueue} from './queue.ts';
import {OPCODE_LIMIT} from './wire/abi.ts';

/** The pool grows after this many more looks with a waiting request than without one. */
const LOOKS = 10;
/** The share of all processors' time that must be idle for that. */
const IDLE_SHARE = 0.4;

/** @returns a function that gives the idle share of the processors' time since its last call, from 0 to 1 */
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
 * Whether more threads would get more done. They do where requests wait for distant servers while processors are idle. Where all processors
 * are busy, the same requests would only wait longer.
 */
class Crowd {
	readonly #idleShare: () => number;
	#score = 0;

	/** @param idleShare as `idleProcessors` makes it */
	constructor(idleShare: () => number) {
		this.#idleShare = idleShare;
	}

	/**
	 * To be called at each look, with whether a request waits for a thread.
	 * @returns whether one more thread would help
	 */
	grows(waits: boolean): boolean {
		if (!waits) {
			if (this.#score > 0) this.#score--;
			return false;
		}
		// Counts from here on.
		if (this.#score === 0) this.#idleShare();
		if (++this.#score < LOOKS) return false;
		this.#score = 0;
		return this.#idleShare() >= IDLE_SHARE;
	}
}

/** The time between two ticks. A request that waits for a whole tick makes the pool grow. */
export const TICK_MS = 25;
/**
 * The same while there are no requests, since each tick wakes the process. When a request is queued, the next tick comes at once
 * (`RequestQueue.untilPushed`).
 */
const CALM_TICK_MS = 1000;
/** Surplus workers stay this long after a request last had to wait. */
const CALM_MS = 5000;
/** While the queue moves, the pool exceeds this number only if processors are idle. */
const FEW_WORKERS = 4;

interface WatchdogOptions {
	readonly control: Control;
	readonly queue: RequestQueue;
	/** Requests that wait for a lock. */
	readonly parked: RequestQueue;
	/** Threads that serve at the same time while nothing hangs. */
	readonly workers: number;
	readonly maxWorkers: number;
	readonly answer: AnswerError;
	/** Called for each request that was answered because it was overdue. */
	readonly onOverdue: (opcode: number) => void;
	/** Starts that many workers more. */
	readonly grow: (count: number) => void;
	/** Workers that were started and do not serve yet. */
	readonly starting: () => number;
	/** Share of the processors' time that nobody has used since the call before. By default the machine is asked. */
	readonly idleShare?: () => number;
}

export class Watchdog {
	readonly #o: WatchdogOptions;
	readonly #crowd: Crowd;
	/** How many requests had been taken from the queue at the last tick, and when that was. */
	#taken = 0;
	#tickedAtMs = 0;
	/** At most the shortest deadline: a request that begins right after a tick is late by no more than that. */
	readonly #calmTickMs: number;
	#waitedAtMs = 0;
	overdueAnswered = 0;

	constructor(options: WatchdogOptions) {
		this.#o = options;
		this.#crowd = new Crowd(options.idleShare ?? idleProcessors());
		const limits = Array.from({length: OPCODE_LIMIT}, (_, opcode) => options.control.deadlineMs(opcode));
		this.#calmTickMs = Math.max(TICK_MS + 1, Math.min(CALM_TICK_MS, ...limits.filter(ms => ms > 0)));
	}

	/** @returns when it is to be called again, in ms */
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
	 * Adds a thread when a request waits for a whole tick behind others, or when requests wait again and again while processors are idle. A
	 * queue that does not move doubles the pool, so that it outgrows a burst of hung requests in a few ticks.
	 * @param beforeMs when the last tick was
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
