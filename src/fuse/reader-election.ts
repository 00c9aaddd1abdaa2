/**
 * Decides which worker reads from the device. One worker reads and runs requests; the others sleep. If all of them blocked in read(2), each
 * request would go to another thread, at the cost of a wake-up, a cold cache, and compiled code in every thread. One of the sleeping
 * workers, the deputy, watches the reader. It takes the turn over when a request runs long, so that no request waits behind one that hangs.
 */
import type {Control} from './control.ts';
import {OPCODE} from './wire/abi.ts';

/** The worker that reads, by slot + 1; 0: the turn is free. */
const READER = 0;
/** The deputy, by slot + 1. */
const DEPUTY = 1;
/** Counts the events that the deputy has to look at: a free turn, or a reader that runs something while the deputy sleeps. */
const CALLS = 2;
/** 1 while the deputy sleeps until it is woken. */
const ASLEEP = 3;
/** Counts the changes of the deputy; the other workers wait for it. */
const CHANGES = 4;
const CELLS = 5;

/** How long a request may run before the deputy takes the turn; in practice up to twice as long. */
const PATIENCE_MS = 1;
/**
 * The same after this many looks in a row at which the reader was making progress. Each look is a wake-up, and together they cost a tenth
 * of a processor.
 */
const CONFIDENT_MS = 4;
const CONFIDENT_LOOKS = 20;
/** After this many looks without any request, the deputy sleeps until it is woken. */
const CALM_LOOKS = 20;
/** The deputy's longest sleep. By then at the latest it notices the end of the session. */
const DEPUTY_SLEEP_MS = 2000;
/**
 * The longest sleep of the other workers, of whom there are none at rest. By then at the latest one of them becomes the deputy when nobody
 * was woken for that, or notices that the pool is to shrink.
 */
const SLEEP_MS = 250;
/** Kinds of requests that usually take longer than this (GlusterFS: 0.3 to 20 ms) pass the turn on before they run. */
const QUICK_MS = 0.15;
/** Weight of the newest request in the memory of how long its kind takes. */
const NEWEST = 0.25;
const OPCODES = 64;
/** A listing continues in the thread that has read the directory. If that takes long, the deputy takes the turn. */
const STAYING: ReadonlySet<number> = new Set([OPCODE.READDIR, OPCODE.READDIRPLUS]);

export const createTurnBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer(CELLS * Int32Array.BYTES_PER_ELEMENT);

/** Wakes all sleeping workers; any thread. */
export const callEverybody = (buffer: SharedArrayBuffer): void => {
	const cells = new Int32Array(buffer);
	for (const cell of [CALLS, CHANGES]) {
		Atomics.add(cells, cell, 1);
		Atomics.notify(cells, cell);
	}
};

/** Main thread, after a thread has ended: frees its role for another worker. */
export const leaveTurn = (buffer: SharedArrayBuffer, slot: number): void => {
	const cells = new Int32Array(buffer);
	for (const cell of [READER, DEPUTY]) Atomics.compareExchange(cells, cell, slot + 1, 0);
	callEverybody(buffer);
};

/** One worker's part. */
export class ReadingTurn {
	readonly #buffer: SharedArrayBuffer;
	readonly #cells: Int32Array;
	readonly #control: Control;
	readonly #me: number;
	/** By opcode: the recent duration of such requests, in ms. */
	readonly #usualMs = new Float64Array(OPCODES);

	constructor(control: Control, buffer: SharedArrayBuffer, slot: number) {
		this.#control = control;
		this.#buffer = buffer;
		this.#cells = new Int32Array(buffer);
		this.#me = slot + 1;
	}

	get mine(): boolean {
		return Atomics.load(this.#cells, READER) === this.#me;
	}

	/**
	 * Waits until it is this worker's turn to read.
	 * @param leaves whether this worker is to end, asked now and then
	 * @returns false when the session has ended or the worker leaves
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

	/**
	 * Watches the reader as the deputy.
	 * @returns whether it is this worker's turn now
	 */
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
			// The old reader may have returned meanwhile. Then two workers read for once, which is harmless.
			if ((reader === 0 || overlong) && Atomics.compareExchange(cells, READER, reader, this.#me) === reader)
				return true;
			calm = running === before && running === 0 ? calm + 1 : 0;
			before = running;
			if (calm < CALM_LOOKS) {
				Atomics.wait(cells, CALLS, calls, ++looks > CONFIDENT_LOOKS ? CONFIDENT_MS : PATIENCE_MS);
				continue;
			}
			Atomics.store(cells, ASLEEP, 1);
			// Checked again after the store: a reader that began before it did not wake the deputy.
			if (this.#control.runningMark(reader - 1) === 0) Atomics.wait(cells, CALLS, calls, DEPUTY_SLEEP_MS);
			Atomics.store(cells, ASLEEP, 0);
		}
		return false;
	}

	/** Gives up the turn, if this worker has it, and wakes the deputy, which takes it. */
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

	/** Called before this worker runs a request that may hang, and that it has recorded as running. */
	begin(opcode: number): void {
		if (this.#usualMs[opcode & (OPCODES - 1)]! > QUICK_MS) this.letGo();
		else if (Atomics.load(this.#cells, ASLEEP) === 1) this.#call();
	}

	/** @param tookMs how long the request took */
	note(opcode: number, tookMs: number): void {
		if (STAYING.has(opcode)) return;
		const at = opcode & (OPCODES - 1);
		this.#usualMs[at] = this.#usualMs[at]! * (1 - NEWEST) + tookMs * NEWEST;
	}
}
