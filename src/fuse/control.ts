/**
 * The state that a session's threads share: counters, and the table of in-flight requests with one slot per worker.
 */
import {steadyMs} from '../system/util/steady-clock.ts';
import {UNLIMITED_OPCODE} from './request-limits.ts';
import {OPCODE, OPCODE_LIMIT} from './wire/abi.ts';

/**
 * The size of the pool under load. From this size on, one worker besides the last free one is reserved for quick requests,
 * which would otherwise each wait for all queued writes.
 */
export const BUSY_WORKERS = 5;

/** Why a session ended. The header stores the index, which is 0 while the session runs. */
const END_REASONS = ['running', 'unmounted', 'aborted', 'failed'] as const;
export type SessionEndReason = Exclude<(typeof END_REASONS)[number], 'running'>;

/** Indexes of the header fields. */
const END = 0;
/**
 * Number of free workers: those that read from the device, wait to become the reader, or run a local request. A worker
 * leaves this count before it runs a request that may hang.
 */
const FREE = 1;
const LIVE = 2;
const MAY_RETIRE = 3;
const REFUSED = 4;
/** 1 while no worker may read from the device. */
const PAUSED = 5;
/** Number of workers that are reading from the device or handling a request. */
const BUSY = 6;
const USED_SLOTS = 7;
/** 1 while `waitForRequest` waits on this field. Atomics.notify takes a process-wide mutex even if nothing waits. */
const AWAITED = 8;
const HEADER_FIELDS = 16;

/** Indexes of the fields in a worker's slot. STATE is a sequence number times 4, plus IDLE, RUNNING or ANSWERED. */
const STATE = 0;
const UNIQUE_LOW = 1;
const UNIQUE_HIGH = 2;
const REQUEST_OPCODE = 3;
const STARTED = 4;
/** 1 while this worker is counted in FREE. */
const COUNTED = 5;
const REQUESTS = 6;
const PHASE = 7;
const CLIENT = 8;
const HANDLE = 9;
const NODEID = 10;
/** The unique ID of the last request that this worker read, even if another worker runs it. */
const READ_LOW = 11;
const READ_HIGH = 12;
/** 1 while this worker may hold a request that has left the queue and is not recorded in the slot yet. */
const DEQUEUING = 13;
const SLOT_FIELDS = 16;

/** Phases of a worker's life cycle. */
const STARTING = 0;
const SERVING = 1;
const RETIRED = 2;
const EXITED = 3;
const PHASES = ['starting', 'serving', 'retired', 'left'] as const;
export type WorkerPhase = (typeof PHASES)[number];

/** The file handle in a RELEASE request. */
export interface ReleasedHandle {
	readonly nodeid: number;
	readonly fh: number;
}
/** The unique ID of requests that hekafsd synthesizes. The kernel never gets that high, and ignores the reply. */
export const SYNTHETIC_UNIQUE = 1n << 62n;
const NO_FILE: ReleasedHandle = {nodeid: 0, fh: -1};

const CODE_MASK = 3;
const IDLE = 0;
const RUNNING = 1;
const ANSWERED = 2;

/** States of an entry in the table of deferred interrupts: free, being written, or ready. */
const PENDING_FREE = 0;
const PENDING_CLAIMED = 1;
const PENDING_SET = 2;
const PENDING_FIELDS = 4;
const PENDING_SLOTS = 256;

/** A snapshot of a running request that has no reply yet. */
export interface InFlightRequest {
	readonly slot: number;
	/** The slot's STATE at the time of the snapshot. `claimReply` succeeds only while it is unchanged. */
	readonly state: number;
	readonly opcode: number;
	readonly uniqueLow: number;
	readonly uniqueHigh: number;
	readonly runningMs: number;
	/** The client's thread ID; 0 if unknown. */
	readonly client: number;
}

/** Allocates the shared memory for a `ControlBlock`. */
export const createControlBuffer = (maxWorkers: number): SharedArrayBuffer =>
	new SharedArrayBuffer(
		4 * (HEADER_FIELDS + OPCODE_LIMIT + PENDING_SLOTS * PENDING_FIELDS + maxWorkers * SLOT_FIELDS),
	);

/**
 * A thread's view of the shared session state. Unless stated otherwise, only the worker that owns a slot may call the
 * methods that take one.
 */
export class ControlBlock {
	readonly #shared: Int32Array;
	readonly maxWorkers: number;
	/** The clock, in milliseconds that wrap at 32 bits like `steadyMs`. */
	readonly now: () => number;
	static readonly #deadlines = HEADER_FIELDS;
	static readonly #pending = HEADER_FIELDS + OPCODE_LIMIT;
	static readonly #slots = HEADER_FIELDS + OPCODE_LIMIT + PENDING_SLOTS * PENDING_FIELDS;

	constructor(buffer: SharedArrayBuffer, now: () => number = steadyMs) {
		this.now = now;
		this.#shared = new Int32Array(buffer);
		this.maxWorkers = (this.#shared.length - ControlBlock.#slots) / SLOT_FIELDS;
	}

	/** Ends the session. Only the first reason is recorded. */
	end(reason: SessionEndReason): void {
		Atomics.compareExchange(this.#shared, END, 0, END_REASONS.indexOf(reason));
		this.#wakeWaiters();
	}
	/**
	 * Resolves at the next `countRequest` or `beginRequest`, or at the end of the session. The wait cannot be cancelled,
	 * and does not keep the process alive.
	 */
	async waitForRequest(): Promise<void> {
		Atomics.store(this.#shared, AWAITED, 1);
		if (this.ended === undefined) await Atomics.waitAsync(this.#shared, AWAITED, 1).value;
	}
	#wakeWaiters(): void {
		if (Atomics.exchange(this.#shared, AWAITED, 0) === 1) Atomics.notify(this.#shared, AWAITED);
	}
	/** Why the session ended; undefined while it runs. */
	get ended(): SessionEndReason | undefined {
		const reason = END_REASONS[Atomics.load(this.#shared, END)];
		return reason === 'running' ? undefined : reason;
	}

	/** Whether reading from the device is suspended for a handover to another process. */
	get isPaused(): boolean {
		return Atomics.load(this.#shared, PAUSED) === 1;
	}
	set isPaused(value: boolean) {
		Atomics.store(this.#shared, PAUSED, value ? 1 : 0);
	}

	/** The number of workers that are reading from the device or handling a request. */
	get busy(): number {
		return Atomics.load(this.#shared, BUSY);
	}

	/** Counts this worker as busy. Call it before taking a request from the device or a queue. */
	beginWork(): void {
		Atomics.add(this.#shared, BUSY, 1);
	}

	/** Undoes `beginWork` once the request is handled. */
	endWork(): void {
		Atomics.sub(this.#shared, BUSY, 1);
	}

	/**
	 * Counts this worker as busy before it reads from the device.
	 * @returns false while the session is paused; the caller must then neither read nor call `endWork`.
	 */
	beginReading(): boolean {
		// Increment before checking the flag, so that the pausing thread cannot miss a reader.
		this.beginWork();
		if (!this.isPaused) return true;
		this.endWork();
		return false;
	}

	/** Returns the deadline for an opcode; 0 if it has none. */
	deadlineMs(opcode: number): number {
		return this.#shared[ControlBlock.#deadlines + (opcode & (OPCODE_LIMIT - 1))]!;
	}
	/** Main thread: sets the deadline for an opcode; 0 disables it. */
	setDeadlineMs(opcode: number, deadlineMs: number): void {
		this.#shared[ControlBlock.#deadlines + opcode] = deadlineMs;
	}

	/** The number of free workers. */
	get free(): number {
		return Atomics.load(this.#shared, FREE);
	}
	/** The number of workers that were started and have neither retired nor died. */
	get live(): number {
		return Atomics.load(this.#shared, LIVE);
	}
	/** Allows surplus workers to exit. Set by the watchdog. */
	set mayRetire(value: boolean) {
		Atomics.store(this.#shared, MAY_RETIRE, value ? 1 : 0);
	}
	/** The number of requests that were rejected because the queue was full. */
	get refused(): number {
		return Atomics.load(this.#shared, REFUSED);
	}
	/** Increments `refused`. */
	countRefused(): void {
		Atomics.add(this.#shared, REFUSED, 1);
	}

	/**
	 * The high-water mark of slots in use. It shortens the periodic scans, since most sessions use only a few of the
	 * 128.
	 */
	get usedSlots(): number {
		return Atomics.load(this.#shared, USED_SLOTS);
	}

	#slotOffset(slot: number): number {
		return ControlBlock.#slots + slot * SLOT_FIELDS;
	}

	/** Counts this worker as free. */
	enterFree(slot: number): void {
		this.#shared[this.#slotOffset(slot) + COUNTED] = 1;
		Atomics.add(this.#shared, FREE, 1);
	}

	/**
	 * Stops counting this worker as free, unless it is the last free one.
	 * @returns Whether the worker may now run a request that can hang.
	 */
	leaveFree(slot: number): boolean {
		if (Atomics.sub(this.#shared, FREE, 1) <= 1) {
			Atomics.add(this.#shared, FREE, 1);
			return false;
		}
		this.#shared[this.#slotOffset(slot) + COUNTED] = 0;
		return true;
	}

	/**
	 * Whether a worker may begin a request that is not quick.
	 * @param isFree Whether that worker is counted as free.
	 */
	admitsSlow(isFree: boolean): boolean {
		return this.live < BUSY_WORKERS || this.free - Number(isFree) >= 2;
	}

	/**
	 * Retires this free worker if at least `minWorkers` free ones remain.
	 * @returns Whether the worker must exit.
	 */
	retire(slot: number, minWorkers: number): boolean {
		const shared = this.#shared;
		if (Atomics.load(shared, MAY_RETIRE) === 0) return false;
		// Use compare-exchange: if FREE were briefly too low, another worker could conclude that it is the last free one.
		if (!this.#decrementAbove(LIVE, minWorkers)) return false;
		if (!this.#decrementAbove(FREE, minWorkers)) {
			Atomics.add(shared, LIVE, 1);
			return false;
		}
		shared[this.#slotOffset(slot) + COUNTED] = 0;
		Atomics.store(shared, this.#slotOffset(slot) + PHASE, RETIRED);
		return true;
	}

	#decrementAbove(index: number, minimum: number): boolean {
		for (;;) {
			const value = Atomics.load(this.#shared, index);
			if (value <= minimum) return false;
			if (Atomics.compareExchange(this.#shared, index, value, value - 1) === value) return true;
		}
	}

	/** Marks a worker as serving and free. `prepareSlot` has already counted it in LIVE. */
	startServing(slot: number): void {
		Atomics.store(this.#shared, this.#slotOffset(slot) + PHASE, SERVING);
		this.enterFree(slot);
	}

	/** Records that a worker's loop ended with the session. */
	stopServing(slot: number): void {
		Atomics.compareExchange(this.#shared, this.#slotOffset(slot) + PHASE, SERVING, EXITED);
	}

	/** Main thread: assigns a slot to a worker that is about to start. */
	prepareSlot(slot: number): void {
		if (slot >= this.usedSlots) Atomics.store(this.#shared, USED_SLOTS, slot + 1);
		Atomics.store(this.#shared, this.#slotOffset(slot) + PHASE, STARTING);
		Atomics.add(this.#shared, LIVE, 1);
	}

	/** Any thread: returns the life-cycle phase of the worker in a slot. */
	phase(slot: number): WorkerPhase {
		return PHASES[Atomics.load(this.#shared, this.#slotOffset(slot) + PHASE)] ?? 'left';
	}

	/**
	 * Main thread: removes a worker that exited without retiring from the counts.
	 * @returns The request that the worker was running, if any.
	 */
	releaseSlot(slot: number): InFlightRequest | undefined {
		const at = this.#slotOffset(slot);
		if (this.#shared[at + COUNTED] === 1) Atomics.sub(this.#shared, FREE, 1);
		this.#shared[at + COUNTED] = 0;
		this.setDequeuing(slot, false);
		Atomics.sub(this.#shared, LIVE, 1);
		return this.inFlight(slot);
	}

	/**
	 * Records the request that this worker is about to run.
	 * @param sinceMs When the request was read from the device, by `now`.
	 * @param client The client's thread ID; 0 if unknown.
	 * @param nodeid The request's node ID. Crash takeover needs it and `fh` for RELEASE.
	 */
	beginRequest(
		slot: number,
		uniqueLow: number,
		uniqueHigh: number,
		opcode: number,
		sinceMs: number,
		client = 0,
		{nodeid, fh}: ReleasedHandle = NO_FILE,
	): void {
		const shared = this.#shared;
		const at = this.#slotOffset(slot);
		shared[at + UNIQUE_LOW] = uniqueLow;
		shared[at + UNIQUE_HIGH] = uniqueHigh;
		shared[at + REQUEST_OPCODE] = opcode;
		shared[at + STARTED] = sinceMs;
		shared[at + CLIENT] = client;
		shared[at + HANDLE] = fh;
		shared[at + NODEID] = nodeid;
		Atomics.store(shared, at + STATE, ((shared[at + STATE]! & ~CODE_MASK) + 4) | RUNNING);
		this.setDequeuing(slot, false);
		this.#wakeWaiters();
	}

	/** Set it before taking a request from the queue, so that `followsRelease` cannot miss it. `beginRequest` clears it. */
	setDequeuing(slot: number, value: boolean): void {
		Atomics.store(this.#shared, this.#slotOffset(slot) + DEQUEUING, value ? 1 : 0);
	}

	/** Whether another worker may be running a RELEASE of the same inode that the kernel sent before this worker's request. */
	followsRelease(slot: number): boolean {
		const shared = this.#shared;
		const own = this.#slotOffset(slot);
		for (let other = 0; other < this.usedSlots; other++) {
			const at = this.#slotOffset(other);
			if (Atomics.load(shared, at + DEQUEUING) === 1) return true;
			const isRelease = this.runningToken(other) !== 0 && shared[at + REQUEST_OPCODE] === OPCODE.RELEASE;
			if (isRelease && this.#precedesOnInode(at, own)) return true;
		}
		return false;
	}

	/**
	 * Whether another worker is still running an earlier request for the same inode, although its client has got an error.
	 * @param isRelevant Selects those requests by their opcode.
	 */
	followsAbandoned(slot: number, isRelevant: (opcode: number) => boolean): boolean {
		const own = this.#slotOffset(slot);
		for (let other = 0; other < this.usedSlots; other++) {
			const at = this.#slotOffset(other);
			if (
				this.hasReply(other) &&
				isRelevant(this.#shared[at + REQUEST_OPCODE]!) &&
				this.#precedesOnInode(at, own)
			)
				return true;
		}
		return false;
	}

	/** Whether the requests at two slot offsets are for the same inode, and the kernel has sent the first one earlier. */
	#precedesOnInode(first: number, second: number): boolean {
		const shared = this.#shared;
		const isEarlier = ((shared[first + UNIQUE_LOW]! - shared[second + UNIQUE_LOW]!) | 0) < 0;
		return isEarlier && shared[first + NODEID] === shared[second + NODEID];
	}

	/**
	 * Restarts the deadline of this worker's request, unless the kernel has a timeout.
	 * @returns false if another thread has already replied to it.
	 */
	extendDeadline(slot: number): boolean {
		if (this.deadlineMs(UNLIMITED_OPCODE) === 0)
			Atomics.store(this.#shared, this.#slotOffset(slot) + STARTED, this.now());
		return !this.hasReply(slot);
	}

	/**
	 * Marks this worker's request as finished.
	 * @returns false if another thread has already replied to it.
	 */
	finishRequest(slot: number): boolean {
		const at = this.#slotOffset(slot) + STATE;
		const state = Atomics.load(this.#shared, at);
		const running = (state & ~CODE_MASK) | RUNNING;
		if (Atomics.compareExchange(this.#shared, at, running, (state & ~CODE_MASK) | IDLE) === running)
			return true;
		Atomics.store(this.#shared, at, (state & ~CODE_MASK) | IDLE);
		return false;
	}

	/** Whether another thread has replied to the request that runs in this slot. */
	hasReply(slot: number): boolean {
		return (Atomics.load(this.#shared, this.#slotOffset(slot) + STATE) & CODE_MASK) === ANSWERED;
	}

	/** Any thread: returns a value that differs for each request run in a slot; 0 while the slot is idle. */
	runningToken(slot: number): number {
		const state = Atomics.load(this.#shared, this.#slotOffset(slot) + STATE);
		return (state & CODE_MASK) === IDLE ? 0 : state;
	}

	/** Whether the kernel resent the request in this slot (FUSE_NOTIFY_RESEND) after the previous process was killed. */
	isResent(slot: number): boolean {
		return this.#shared[this.#slotOffset(slot) + UNIQUE_HIGH]! < 0;
	}

	/** The handles of all RELEASE requests in progress. */
	get releasesInProgress(): readonly ReleasedHandle[] {
		const shared = this.#shared;
		return this.#slotOffsets()
			.filter(
				at => (shared[at + STATE]! & CODE_MASK) !== IDLE && shared[at + REQUEST_OPCODE] === OPCODE.RELEASE,
			)
			.map(at => ({nodeid: shared[at + NODEID]!, fh: shared[at + HANDLE]!}));
	}

	/** The unique IDs of the requests that each worker last read and last ran. */
	get lastRequests(): readonly bigint[] {
		const readUnique = (low: number, high: number): bigint =>
			(BigInt(this.#shared[high]! >>> 0) << 32n) | BigInt(this.#shared[low]! >>> 0);
		return this.#slotOffsets()
			.flatMap(at => [
				readUnique(at + READ_LOW, at + READ_HIGH),
				readUnique(at + UNIQUE_LOW, at + UNIQUE_HIGH),
			])
			.filter(unique => unique !== 0n && unique < SYNTHETIC_UNIQUE);
	}

	#slotOffsets(): readonly number[] {
		return Array.from({length: this.maxWorkers}, (_, slot) => this.#slotOffset(slot));
	}

	/** Counts a request that this worker has read, and records its unique ID. */
	countRequest(slot: number, uniqueLow: number, uniqueHigh: number): void {
		const at = this.#slotOffset(slot);
		this.#shared[at + REQUESTS]!++;
		this.#shared[at + READ_LOW] = uniqueLow;
		this.#shared[at + READ_HIGH] = uniqueHigh;
		this.#wakeWaiters();
	}

	/** Any thread: returns the request that runs in a slot, unless it already has a reply. */
	inFlight(slot: number): InFlightRequest | undefined {
		const shared = this.#shared;
		const at = this.#slotOffset(slot);
		const state = Atomics.load(shared, at + STATE);
		if ((state & CODE_MASK) !== RUNNING) return undefined;
		return {
			slot,
			state,
			opcode: shared[at + REQUEST_OPCODE]!,
			uniqueLow: shared[at + UNIQUE_LOW]!,
			uniqueHigh: shared[at + UNIQUE_HIGH]!,
			runningMs: (this.now() - shared[at + STARTED]!) | 0,
			client: shared[at + CLIENT]!,
		};
	}

	/**
	 * Any thread: claims the exclusive right to reply to a request.
	 * @returns false if the request has finished or been claimed since the snapshot.
	 */
	claimReply(request: InFlightRequest): boolean {
		const at = this.#slotOffset(request.slot) + STATE;
		const answered = (request.state & ~CODE_MASK) | ANSWERED;
		return Atomics.compareExchange(this.#shared, at, request.state, answered) === request.state;
	}

	/**
	 * Defers an interrupt to the watchdog. If the table is full, the interrupt is dropped and the request ends at its
	 * deadline.
	 */
	addInterrupt(uniqueLow: number, uniqueHigh: number): void {
		const shared = this.#shared;
		for (let i = 0; i < PENDING_SLOTS; i++) {
			const at = ControlBlock.#pending + i * PENDING_FIELDS;
			if (Atomics.compareExchange(shared, at, PENDING_FREE, PENDING_CLAIMED) !== PENDING_FREE) continue;
			shared[at + 1] = uniqueLow;
			shared[at + 2] = uniqueHigh;
			shared[at + 3] = this.now();
			Atomics.store(shared, at, PENDING_SET);
			return;
		}
	}

	/** Watchdog: calls `handle` for each deferred interrupt, and removes those for which it returns true. */
	forEachInterrupt(handle: (uniqueLow: number, uniqueHigh: number, ageMs: number) => boolean): void {
		const shared = this.#shared;
		for (let i = 0; i < PENDING_SLOTS; i++) {
			const at = ControlBlock.#pending + i * PENDING_FIELDS;
			if (Atomics.load(shared, at) !== PENDING_SET) continue;
			const ageMs = (this.now() - shared[at + 3]!) | 0;
			if (handle(shared[at + 1]!, shared[at + 2]!, ageMs)) Atomics.store(shared, at, PENDING_FREE);
		}
	}

	/** Returns the number of requests that all workers have read so far, and the number now running. */
	totals(): {readonly requests: number; readonly inFlight: number} {
		let requests = 0;
		let inFlight = 0;
		for (let slot = this.usedSlots - 1; slot >= 0; slot--) {
			requests += this.#shared[this.#slotOffset(slot) + REQUESTS]!;
			if ((Atomics.load(this.#shared, this.#slotOffset(slot) + STATE) & CODE_MASK) !== IDLE) inFlight++;
		}
		return {requests, inFlight};
	}
}
