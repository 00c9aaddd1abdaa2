/**
 * Elects the one worker that reads from the device. The reader also runs the requests, while the other workers sleep.
 * If all of them blocked in read(2), each request would go to a different thread, at the cost of a wake-up, a cold
 * cache, and JIT-compiled code in every thread.
 *
 * One sleeping worker, the standby, monitors the reader. It takes over when a request runs long, so that no request
 * waits behind a hung one.
 */
import type {Control} from './control.ts';
import {OPCODE} from './wire/abi.ts';

/** The reader's slot plus one; 0 if the role is vacant. */
const READER = 0;
/** The standby's slot plus one; 0 if the role is vacant. */
const DEPUTY = 1;
/**
 * Counts wake-ups for the standby: the reader resigned, or began a request while the standby was in its long sleep.
 */
const CALLS = 2;
/** 1 while the standby is in its long sleep. */
const ASLEEP = 3;
/** Incremented when the standby role becomes vacant. The remaining workers wait on it. */
const CHANGES = 4;
const CELLS = 5;

/** The standby's poll interval. It takes over once a request has run for one to two intervals. */
const PATIENCE_MS = 1;
/**
 * The poll interval after SLOW_POLL_AFTER polls without a takeover. Each poll is a wake-up, and at the fast rate they
 * cost a tenth of a CPU.
 */
const CONFIDENT_MS = 4;
const CONFIDENT_LOOKS = 20;
/** After this many polls without a request, the standby sleeps until it is woken. */
const CALM_LOOKS = 20;
/** The standby's longest sleep, which bounds the time until it notices the end of the session. */
const DEPUTY_SLEEP_MS = 2000;
/**
 * The longest sleep of the remaining workers; an idle session has none. It bounds the time until one of them fills a
 * vacant standby role after a missed wake-up, or notices that the pool should shrink.
 */
const SLEEP_MS = 250;
/** The reader resigns before it runs an opcode whose average duration exceeds this. GlusterFS takes 0.3 to 20 ms. */
const QUICK_MS = 0.15;
/** The weight of the newest sample in the moving average of an opcode's duration. */
const NEWEST = 0.25;
const OPCODES = 64;
/** Listings stay on the thread that read the directory. If one runs long, the standby still takes over. */
const STAYING: ReadonlySet<number> = new Set([OPCODE.READDIR, OPCODE.READDIRPLUS]);

/** Allocates the shared memory for `ReaderElection`. */
export const createTurnBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer(CELLS * Int32Array.BYTES_PER_ELEMENT);

/** Any thread: wakes all sleeping workers. */
export const callEverybody = (buffer: SharedArrayBuffer): void => {
	const cells = new Int32Array(buffer);
	for (const cell of [CALLS, CHANGES]) {
		Atomics.add(cells, cell, 1);
		Atomics.notify(cells, cell);
	}
};

/** Main thread: frees any role that the worker in `slot`, which has exited, held. */
export const leaveTurn = (buffer: SharedArrayBuffer, slot: number): void => {
	const cells = new Int32Array(buffer);
	for (const cell of [READER, DEPUTY]) Atomics.compareExchange(cells, cell, slot + 1, 0);
	callEverybody(buffer);
};

/** One worker's participation in the election. */
export class ReadingTurn {
	readonly #buffer: SharedArrayBuffer;
	readonly #cells: Int32Array;
	readonly #control: Control;
	readonly #me: number;
	/** The moving average of request durations, by opcode. */
	readonly #usualMs = new Float64Array(OPCODES);

	constructor(control: Control, buffer: SharedArrayBuffer, slot: number) {
		this.#control = control;
		this.#buffer = buffer;
		this.#cells = new Int32Array(buffer);
		this.#me = slot + 1;
	}

	/** Whether this worker is the reader. */
	get mine(): boolean {
		return Atomics.load(this.#cells, READER) === this.#me;
	}

	/**
	 * Blocks until this worker is the reader.
	 * @param shouldExit Polled periodically; returns true if this worker must exit.
	 * @returns false if the session has ended or the worker must exit.
	 */
	take(leaves: () => boolean): boolean {
		const cells = this.#cells;
		while (!leaves() && this.#control.ended === undefined) {
			if (this.#control.isPaused) {
				this.letGo();
				Atomics.wait(cells, CHANGES, Atomics.load(cells, CHANGES), SLEEP_MS);
				continue;
			}
			if (this.mine || Atomics.compareExchange(cells, READER, 0, this.#me) === 0) return true;
			const changes = Atomics.load(cells, CHANGES);
			if (Atomics.compareExchange(cells, DEPUTY, 0, this.#me) !== 0) {
				Atomics.wait(cells, CHANGES, changes, SLEEP_MS);
				continue;
			}
			const taken = this.#watchReader();
			Atomics.store(cells, DEPUTY, 0);
			Atomics.add(cells, CHANGES, 1);
			Atomics.notify(cells, CHANGES, 1);
			if (taken) return true;
		}
		this.letGo();
		return false;
	}

	/** Monitors the reader as the standby. Returns whether this worker has become the reader. */
	#watchReader(): boolean {
		const cells = this.#cells;
		let before = 0;
		let calm = 0;
		let looks = 0;
		while (this.#control.ended === undefined) {
			const calls = Atomics.load(cells, CALLS);
			const reader = Atomics.load(cells, READER);
			const running = reader === 0 ? 0 : this.#control.runningMark(reader - 1);
			const overlong = running !== 0 && running === before;
			// The old reader may have finished meanwhile. Two workers then read once, which is harmless.
			if ((reader === 0 || overlong) && Atomics.compareExchange(cells, READER, reader, this.#me) === reader)
				return true;
			calm = running === before && running === 0 ? calm + 1 : 0;
			before = running;
			if (calm < CALM_LOOKS) {
				Atomics.wait(cells, CALLS, calls, ++looks > CONFIDENT_LOOKS ? CONFIDENT_MS : PATIENCE_MS);
				continue;
			}
			Atomics.store(cells, ASLEEP, 1);
			// Check again after the store: a request that began before it did not wake the standby.
			if (this.#control.runningMark(reader - 1) === 0) Atomics.wait(cells, CALLS, calls, DEPUTY_SLEEP_MS);
			Atomics.store(cells, ASLEEP, 0);
		}
		return false;
	}

	/** Gives up the reader role, if this worker has it, and wakes the standby to take over. */
	letGo(): void {
		const cells = this.#cells;
		if (Atomics.compareExchange(cells, READER, this.#me, 0) !== this.#me) return;
		this.#call();
		if (this.#control.ended !== undefined) callEverybody(this.#buffer);
	}

	#call(): void {
		Atomics.add(this.#cells, CALLS, 1);
		Atomics.notify(this.#cells, CALLS);
	}

	/**
	 * Hands over or alerts the standby before a request that may hang. Call it after the request is recorded as running.
	 */
	begin(opcode: number): void {
		if (this.#usualMs[opcode & (OPCODES - 1)]! > QUICK_MS) this.letGo();
		else if (Atomics.load(this.#cells, ASLEEP) === 1) this.#call();
	}

	/** Adds a sample to the opcode's average duration. */
	note(opcode: number, tookMs: number): void {
		if (STAYING.has(opcode)) return;
		const at = opcode & (OPCODES - 1);
		this.#usualMs[at] = this.#usualMs[at]! * (1 - NEWEST) + tookMs * NEWEST;
	}
}
