/**
 * Elects the one worker that reads from the device. The reader also runs the requests, while the other workers sleep.
 * If all of them blocked in read(2), each request would go to a different thread, at the cost of a wake-up, a cold
 * cache, and JIT-compiled code in every thread.
 *
 * One sleeping worker, the standby, monitors the reader. It takes over when a request runs long, so that no request
 * waits behind a hung one. The reader resigns by itself before a call that the filesystem knows to be slow.
 */
import {compactHeapBeforeSleep} from '../system/posix/process-memory.ts';
import {times} from '../system/times.ts';
import type {ControlBlock} from './control.ts';
import {OPCODE} from './wire/abi.ts';

/** The reader's slot plus one; 0 if the role is vacant. */
const READER = 0;
/** The standby's slot plus one; 0 if the role is vacant. */
const STANDBY = 1;
/**
 * Counts wake-ups for the standby: the reader resigned, or began a request while the standby was in its long sleep.
 */
const WAKEUPS = 2;
/** 1 while the standby is in its long sleep. */
const ASLEEP = 3;
/** Incremented when the standby role becomes vacant. The remaining workers wait on it. */
const VACANCIES = 4;
const FIELD_COUNT = 5;

/**
 * The standby's poll interval. It takes over once a request has run for one to two intervals. That exceeds a usual check
 * of the lease, which would otherwise move a busy reader's requests to another thread every 20 ms.
 */
const POLL_MS = 4;
/** After this many polls without a request, the standby sleeps until it is woken. */
const IDLE_POLLS = 20;
/**
 * The longest sleep of the remaining workers; an idle session has none. It bounds the time until one of them fills a
 * vacant standby role after a missed wake-up, or notices that the pool should shrink.
 */
const SLEEP_MS = 250;
/**
 * Listings stay on the thread that read the directory. So does STATFS, which fts(3) sends in each walk, or every worker
 * would compile the code that serves the walk. If one of these runs long, the standby still takes over.
 */
const STICKY_OPCODES: ReadonlySet<number> = new Set([OPCODE.READDIR, OPCODE.STATFS]);

/** Allocates the shared memory for `ReaderElection`. */
export const createElectionBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer(FIELD_COUNT * Int32Array.BYTES_PER_ELEMENT);

/** Any thread: wakes all sleeping workers. */
export const wakeAllWorkers = (buffer: SharedArrayBuffer): void => {
	const shared = new Int32Array(buffer);
	for (const index of [WAKEUPS, VACANCIES]) {
		Atomics.add(shared, index, 1);
		Atomics.notify(shared, index);
	}
};

/** Main thread: frees any role that the worker in `slot`, which has exited, held. */
export const releaseElectionRoles = (buffer: SharedArrayBuffer, slot: number): void => {
	const shared = new Int32Array(buffer);
	for (const index of [READER, STANDBY]) Atomics.compareExchange(shared, index, slot + 1, 0);
	wakeAllWorkers(buffer);
};

/** One worker's participation in the election. */
export class ReaderElection {
	readonly #buffer: SharedArrayBuffer;
	readonly #shared: Int32Array;
	readonly #control: ControlBlock;
	readonly #id: number;
	/** Whether the current request has one of STICKY_OPCODES. */
	#isSticky = false;

	constructor(control: ControlBlock, buffer: SharedArrayBuffer, slot: number) {
		this.#control = control;
		this.#buffer = buffer;
		this.#shared = new Int32Array(buffer);
		this.#id = slot + 1;
	}

	/** Whether this worker is the reader. */
	get isReader(): boolean {
		return Atomics.load(this.#shared, READER) === this.#id;
	}

	/**
	 * Blocks until this worker is the reader.
	 * @param shouldExit Polled periodically; returns true if this worker must exit.
	 * @returns false if the session has ended or the worker must exit.
	 */
	becomeReader(shouldExit: () => boolean): boolean {
		const shared = this.#shared;
		while (!shouldExit() && this.#control.ended === undefined) {
			if (this.#control.isPaused) {
				this.resign();
				Atomics.wait(shared, VACANCIES, Atomics.load(shared, VACANCIES), SLEEP_MS);
				continue;
			}
			if (this.isReader || Atomics.compareExchange(shared, READER, 0, this.#id) === 0) return true;
			const vacancies = Atomics.load(shared, VACANCIES);
			if (Atomics.compareExchange(shared, STANDBY, 0, this.#id) !== 0) {
				Atomics.wait(shared, VACANCIES, vacancies, SLEEP_MS);
				continue;
			}
			const isElected = this.#monitorReader();
			Atomics.store(shared, STANDBY, 0);
			Atomics.add(shared, VACANCIES, 1);
			Atomics.notify(shared, VACANCIES, 1);
			if (isElected) return true;
		}
		this.resign();
		return false;
	}

	/** Monitors the reader as the standby. Returns whether this worker has become the reader. */
	#monitorReader(): boolean {
		const shared = this.#shared;
		let previous = 0;
		let idlePolls = 0;
		for (;;) {
			// Read the counter first: the session may end right after the check.
			const wakeups = Atomics.load(shared, WAKEUPS);
			if (this.#control.ended !== undefined) return false;
			const reader = Atomics.load(shared, READER);
			const running = reader === 0 ? 0 : this.#control.runningToken(reader - 1);
			const overlong = running !== 0 && running === previous;
			// The old reader may have finished meanwhile. Two workers then read once, which is harmless.
			if ((reader === 0 || overlong) && Atomics.compareExchange(shared, READER, reader, this.#id) === reader)
				return true;
			idlePolls = running === previous && running === 0 ? idlePolls + 1 : 0;
			previous = running;
			if (idlePolls < IDLE_POLLS) {
				Atomics.wait(shared, WAKEUPS, wakeups, POLL_MS);
				continue;
			}
			compactHeapBeforeSleep();
			Atomics.store(shared, ASLEEP, 1);
			// Check again after the store: a request that began before it did not wake the standby.
			if (this.#control.runningToken(reader - 1) === 0)
				Atomics.wait(shared, WAKEUPS, wakeups, times.fallbackMs);
			Atomics.store(shared, ASLEEP, 0);
		}
	}

	/** If this worker is the reader, gives up that role and wakes the standby to take over. */
	resign(): void {
		const shared = this.#shared;
		if (Atomics.compareExchange(shared, READER, this.#id, 0) !== this.#id) return;
		this.#wakeStandby();
		if (this.#control.ended !== undefined) wakeAllWorkers(this.#buffer);
	}

	#wakeStandby(): void {
		Atomics.add(this.#shared, WAKEUPS, 1);
		Atomics.notify(this.#shared, WAKEUPS);
	}

	/** Alerts the standby before a request that may hang. Call it after the request is recorded as running. */
	beforeRequest(opcode: number): void {
		this.#isSticky = STICKY_OPCODES.has(opcode);
		if (Atomics.load(this.#shared, ASLEEP) === 1) this.#wakeStandby();
	}

	/** Lets the standby take over at once, because the current request is about to wait. */
	beforeSlowCall(): void {
		if (!this.#isSticky) this.resign();
	}
}
