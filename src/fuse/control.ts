/** The state that a session's threads share: counters, and the table of requests in flight, one slot per worker. */
import {steadyMs} from '../util/steady-clock.ts';
import {OPCODE, OPCODE_LIMIT} from './wire/abi.ts';

/** Why a session ended; the cell holds the index, 0 while it runs. */
const END_REASONS = ['running', 'unmounted', 'aborted', 'failed'] as const;
export type EndReason = Exclude<(typeof END_REASONS)[number], 'running'>;

/** Header cells. */
const END = 0;
/**
 * Workers that read from the device, wait for their turn to read, or run something local. A worker leaves this count before it runs
 * something that may hang.
 */
const FREE = 1;
const LIVE = 2;
const MAY_RETIRE = 3;
const REFUSED = 4;
/** 1: no worker reads from the device. */
const PAUSED = 5;
/** Workers that read from the device, or deal with a request. */
const BUSY = 6;
const USED_SLOTS = 7;
const HEADER_CELLS = 16;

/** Cells of one worker's slot. The state word is a sequence number times 4 plus one of the codes below. */
const STATE = 0;
const UNIQUE_LOW = 1;
const UNIQUE_HIGH = 2;
const REQUEST_OPCODE = 3;
const STARTED = 4;
/** 1 while this worker is part of FREE. */
const COUNTED = 5;
const REQUESTS = 6;
const LIFE = 7;
const CLIENT = 8;
const HANDLE = 9;
const NODE = 10;
/** The number of the last request that this worker has read, whether it runs it or not. */
const READ_LOW = 11;
const READ_HIGH = 12;
const SLOT_CELLS = 16;

/** A worker's life. */
const STARTING = 0;
const SERVING = 1;
const RETIRED = 2;
const LEFT = 3;
const LIVES = ['starting', 'serving', 'retired', 'left'] as const;
export type WorkerLife = (typeof LIVES)[number];

/** A file handle that a client gives back. */
export interface Released {
	readonly nodeid: number;
	readonly fh: number;
}
/** The number of a request that hekafsd has made up. The kernel has none that high, and ignores the answer. */
export const OWN_REQUEST = 1n << 62n;
const NO_FILE: Released = {nodeid: 0, fh: -1};

const CODE_MASK = 3;
const IDLE = 0;
const RUNNING = 1;
const ANSWERED = 2;

/** An interrupt that can't be acted on yet. Its cell is free, being written, or ready to be read. */
const PENDING_FREE = 0;
const PENDING_CLAIMED = 1;
const PENDING_SET = 2;
const PENDING_CELLS = 4;
const PENDING_SLOTS = 256;

export interface InFlight {
	readonly slot: number;
	/** The state word when this was read: `claimAnswer` succeeds only while it is still the same. */
	readonly state: number;
	readonly opcode: number;
	readonly uniqueLow: number;
	readonly uniqueHigh: number;
	readonly runningMs: number;
	/** The client's thread; 0: not known. */
	readonly client: number;
}

export const createControlBuffer = (maxWorkers: number): SharedArrayBuffer =>
	new SharedArrayBuffer(
		4 * (HEADER_CELLS + OPCODE_LIMIT + PENDING_SLOTS * PENDING_CELLS + maxWorkers * SLOT_CELLS),
	);

/** A view of the shared state; any thread. Methods about a slot are for the worker that owns it unless they say so. */
export class Control {
	readonly #cells: Int32Array;
	readonly maxWorkers: number;
	/** Milliseconds, as `steadyMs`. */
	readonly now: () => number;
	static readonly #deadlines = HEADER_CELLS;
	static readonly #pending = HEADER_CELLS + OPCODE_LIMIT;
	static readonly #slots = HEADER_CELLS + OPCODE_LIMIT + PENDING_SLOTS * PENDING_CELLS;

	constructor(buffer: SharedArrayBuffer, now: () => number = steadyMs) {
		this.now = now;
		this.#cells = new Int32Array(buffer);
		this.maxWorkers = (this.#cells.length - Control.#slots) / SLOT_CELLS;
	}

	/** Ends the session; the first reason stays. */
	end(reason: EndReason): void {
		Atomics.compareExchange(this.#cells, END, 0, END_REASONS.indexOf(reason));
	}
	get ended(): EndReason | undefined {
		const reason = END_REASONS[Atomics.load(this.#cells, END)];
		return reason === 'running' ? undefined : reason;
	}

	/** Whether no worker reads further requests: another process is to do so. */
	get isPaused(): boolean {
		return Atomics.load(this.#cells, PAUSED) === 1;
	}
	set isPaused(yes: boolean) {
		Atomics.store(this.#cells, PAUSED, yes ? 1 : 0);
	}

	/** How many workers wait for a request, or deal with one. */
	get busy(): number {
		return Atomics.load(this.#cells, BUSY);
	}

	/** To be called before a worker takes a request, wherever it lies. */
	beginWork(): void {
		Atomics.add(this.#cells, BUSY, 1);
	}

	/** To be called when the worker has dealt with it. */
	endWork(): void {
		Atomics.sub(this.#cells, BUSY, 1);
	}

	/** As `beginWork`, for a request that is still to be read from the device. @returns false while paused: then `endWork` is not due */
	beginReading(): boolean {
		// Counted before the look, so that who pauses misses nobody.
		this.beginWork();
		if (!this.isPaused) return true;
		this.endWork();
		return false;
	}

	/** The deadline of requests of this kind; 0: none. */
	deadlineMs(opcode: number): number {
		return this.#cells[Control.#deadlines + (opcode & (OPCODE_LIMIT - 1))]!;
	}
	setDeadlineMs(opcode: number, deadlineMs: number): void {
		this.#cells[Control.#deadlines + opcode] = deadlineMs;
	}

	get free(): number {
		return Atomics.load(this.#cells, FREE);
	}
	get live(): number {
		return Atomics.load(this.#cells, LIVE);
	}
	set mayRetire(yes: boolean) {
		Atomics.store(this.#cells, MAY_RETIRE, yes ? 1 : 0);
	}
	get refused(): number {
		return Atomics.load(this.#cells, REFUSED);
	}
	countRefused(): void {
		Atomics.add(this.#cells, REFUSED, 1);
	}

	/** No worker has ever had this slot or a later one. Most sessions use a few of 128, and are looked at every second. */
	get usedSlots(): number {
		return Atomics.load(this.#cells, USED_SLOTS);
	}

	#slot(slot: number): number {
		return Control.#slots + slot * SLOT_CELLS;
	}

	/** Joins the free workers. */
	enterFree(slot: number): void {
		this.#cells[this.#slot(slot) + COUNTED] = 1;
		Atomics.add(this.#cells, FREE, 1);
	}

	/** Leaves the free workers, unless this is the last one of them. @returns whether it left */
	leaveFree(slot: number): boolean {
		if (Atomics.sub(this.#cells, FREE, 1) <= 1) {
			Atomics.add(this.#cells, FREE, 1);
			return false;
		}
		this.#cells[this.#slot(slot) + COUNTED] = 0;
		return true;
	}

	/** Retires a surplus worker that is free, when `steady` free ones remain. @returns whether it is to end */
	retire(slot: number, steady: number): boolean {
		const cells = this.#cells;
		if (Atomics.load(cells, MAY_RETIRE) === 0) return false;
		// By compare-exchange, so that FREE is never too low for a moment, in which another worker could take itself for the last one.
		if (!this.#decrementAbove(LIVE, steady)) return false;
		if (!this.#decrementAbove(FREE, steady)) {
			Atomics.add(cells, LIVE, 1);
			return false;
		}
		cells[this.#slot(slot) + COUNTED] = 0;
		Atomics.store(cells, this.#slot(slot) + LIFE, RETIRED);
		return true;
	}

	#decrementAbove(cell: number, minimum: number): boolean {
		for (;;) {
			const value = Atomics.load(this.#cells, cell);
			if (value <= minimum) return false;
			if (Atomics.compareExchange(this.#cells, cell, value, value - 1) === value) return true;
		}
	}

	/** Called when a worker begins to serve. LIVE was incremented when it was started. */
	startServing(slot: number): void {
		Atomics.store(this.#cells, this.#slot(slot) + LIFE, SERVING);
		this.enterFree(slot);
	}

	/** Called when a worker's loop ends with the session. */
	stopServing(slot: number): void {
		Atomics.compareExchange(this.#cells, this.#slot(slot) + LIFE, SERVING, LEFT);
	}

	/** Main thread: a slot gets a new worker. */
	prepare(slot: number): void {
		if (slot >= this.usedSlots) Atomics.store(this.#cells, USED_SLOTS, slot + 1);
		Atomics.store(this.#cells, this.#slot(slot) + LIFE, STARTING);
		Atomics.add(this.#cells, LIVE, 1);
	}

	life(slot: number): WorkerLife {
		return LIVES[Atomics.load(this.#cells, this.#slot(slot) + LIFE)] ?? 'left';
	}

	/**
	 * Main thread: removes a thread from the counts after it has ended without retiring.
	 * @returns the request that it was running
	 */
	cleanUp(slot: number): InFlight | undefined {
		const at = this.#slot(slot);
		if (this.#cells[at + COUNTED] === 1) Atomics.sub(this.#cells, FREE, 1);
		this.#cells[at + COUNTED] = 0;
		Atomics.sub(this.#cells, LIVE, 1);
		return this.inFlight(slot);
	}

	/**
	 * Records the request that this worker now runs.
	 * @param sinceMs when it was read from the device, by `now`
	 * @param client as in `InFlight`
	 * @param file its node and its file handle
	 */
	begin(
		slot: number,
		uniqueLow: number,
		uniqueHigh: number,
		opcode: number,
		sinceMs: number,
		client = 0,
		{nodeid, fh}: Released = NO_FILE,
	): void {
		const cells = this.#cells;
		const at = this.#slot(slot);
		cells[at + UNIQUE_LOW] = uniqueLow;
		cells[at + UNIQUE_HIGH] = uniqueHigh;
		cells[at + REQUEST_OPCODE] = opcode;
		cells[at + STARTED] = sinceMs;
		cells[at + CLIENT] = client;
		cells[at + HANDLE] = fh;
		cells[at + NODE] = nodeid;
		Atomics.store(cells, at + STATE, ((cells[at + STATE]! & ~CODE_MASK) + 4) | RUNNING);
	}

	/**
	 * Called when the request is done.
	 * @returns false when another thread has answered it meanwhile
	 */
	finish(slot: number): boolean {
		const at = this.#slot(slot) + STATE;
		const state = Atomics.load(this.#cells, at);
		const running = (state & ~CODE_MASK) | RUNNING;
		if (Atomics.compareExchange(this.#cells, at, running, (state & ~CODE_MASK) | IDLE) === running)
			return true;
		Atomics.store(this.#cells, at, (state & ~CODE_MASK) | IDLE);
		return false;
	}

	/** Whether another thread has answered the request that runs in this slot. */
	isAnswered(slot: number): boolean {
		return (Atomics.load(this.#cells, this.#slot(slot) + STATE) & CODE_MASK) === ANSWERED;
	}

	/** Any thread: differs for each request that runs in a slot; 0 while none does. */
	runningMark(slot: number): number {
		const state = Atomics.load(this.#cells, this.#slot(slot) + STATE);
		return (state & CODE_MASK) === IDLE ? 0 : state;
	}

	/** Whether the kernel has given out the request that runs in this slot a second time, since the first process was killed. */
	isRepeated(slot: number): boolean {
		return this.#cells[this.#slot(slot) + UNIQUE_HIGH]! < 0;
	}

	/** The files that are being released now. */
	get released(): readonly Released[] {
		const cells = this.#cells;
		return this.#everySlot()
			.filter(
				at => (cells[at + STATE]! & CODE_MASK) !== IDLE && cells[at + REQUEST_OPCODE] === OPCODE.RELEASE,
			)
			.map(at => ({nodeid: cells[at + NODE]!, fh: cells[at + HANDLE]!}));
	}

	/** The numbers of the requests that each worker has last read, and last run. */
	get lastRequests(): readonly bigint[] {
		const numberAt = (low: number, high: number): bigint =>
			(BigInt(this.#cells[high]! >>> 0) << 32n) | BigInt(this.#cells[low]! >>> 0);
		return this.#everySlot()
			.flatMap(at => [numberAt(at + READ_LOW, at + READ_HIGH), numberAt(at + UNIQUE_LOW, at + UNIQUE_HIGH)])
			.filter(number => number !== 0n && number < OWN_REQUEST);
	}

	#everySlot(): readonly number[] {
		return Array.from({length: this.maxWorkers}, (_, slot) => this.#slot(slot));
	}

	/** Counts a request that this worker has read. */
	countRequest(slot: number, uniqueLow: number, uniqueHigh: number): void {
		const at = this.#slot(slot);
		this.#cells[at + REQUESTS]!++;
		this.#cells[at + READ_LOW] = uniqueLow;
		this.#cells[at + READ_HIGH] = uniqueHigh;
	}

	/** Any thread: the unanswered request that runs in a slot. */
	inFlight(slot: number): InFlight | undefined {
		const cells = this.#cells;
		const at = this.#slot(slot);
		const state = Atomics.load(cells, at + STATE);
		if ((state & CODE_MASK) !== RUNNING) return undefined;
		return {
			slot,
			state,
			opcode: cells[at + REQUEST_OPCODE]!,
			uniqueLow: cells[at + UNIQUE_LOW]!,
			uniqueHigh: cells[at + UNIQUE_HIGH]!,
			runningMs: (this.now() - cells[at + STARTED]!) | 0,
			client: cells[at + CLIENT]!,
		};
	}

	/**
	 * Any thread: takes over the answer to a request.
	 * @returns false when the request has ended meanwhile
	 */
	claimAnswer(request: InFlight): boolean {
		const at = this.#slot(request.slot) + STATE;
		const answered = (request.state & ~CODE_MASK) | ANSWERED;
		return Atomics.compareExchange(this.#cells, at, request.state, answered) === request.state;
	}

	/** Remembers an interrupt for the watchdog. If the table is full, the interrupt is lost, and the request ends at its deadline. */
	addInterrupt(uniqueLow: number, uniqueHigh: number): void {
		const cells = this.#cells;
		for (let i = 0; i < PENDING_SLOTS; i++) {
			const at = Control.#pending + i * PENDING_CELLS;
			if (Atomics.compareExchange(cells, at, PENDING_FREE, PENDING_CLAIMED) !== PENDING_FREE) continue;
			cells[at + 1] = uniqueLow;
			cells[at + 2] = uniqueHigh;
			cells[at + 3] = this.now();
			Atomics.store(cells, at, PENDING_SET);
			return;
		}
	}

	/** Watchdog: calls `settled` for each remembered interrupt, and forgets those for which it returns true. */
	forEachInterrupt(settled: (uniqueLow: number, uniqueHigh: number, ageMs: number) => boolean): void {
		const cells = this.#cells;
		for (let i = 0; i < PENDING_SLOTS; i++) {
			const at = Control.#pending + i * PENDING_CELLS;
			if (Atomics.load(cells, at) !== PENDING_SET) continue;
			const ageMs = (this.now() - cells[at + 3]!) | 0;
			if (settled(cells[at + 1]!, cells[at + 2]!, ageMs)) Atomics.store(cells, at, PENDING_FREE);
		}
	}

	/** Requests read so far by all workers, and how many run now. */
	totals(): {readonly requests: number; readonly inFlight: number} {
		let requests = 0;
		let inFlight = 0;
		for (let slot = this.usedSlots - 1; slot >= 0; slot--) {
			requests += this.#cells[this.#slot(slot) + REQUESTS]!;
			if ((Atomics.load(this.#cells, this.#slot(slot) + STATE) & CODE_MASK) !== IDLE) inFlight++;
		}
		return {requests, inFlight};
	}
}
