/**
 * A FIFO queue in shared memory for requests that no worker can run yet. Its lock is never held during a system call,
 * nor while request data is copied, except in `snapshot`.
 */
import {IN_HEADER_SIZE, OPCODE} from './wire/abi.ts';

/** Indexes of the header fields. */
const LOCK = 0;
/** The number of queued requests. */
const COUNT = 1;
/** The number of unused slots. They are reused in LIFO order, so most are never paged in. */
const UNUSED = 2;
/** Counts dequeued requests, so that the watchdog can detect a stalled queue. */
const TAKEN = 3;
const HEADER_CELLS = 4;

/** Indexes of the metadata fields of a slot. */
const LENGTH = 0;
const READ_AT = 1;
const UNIQUE_LOW = 2;
const UNIQUE_HIGH = 3;
const REQUEST_OPCODE = 4;
const CLIENT = 5;
const UID = 6;
const META_CELLS = 7;

/** Offset of `uid` in struct fuse_in_header. */
export const UID_OFFSET = 24;

/** A queue without progress for this long is stalled behind a hung mount. */
const MOVES_WITHIN_MS = 250;

export interface QueueBuffers {
	/** The header, the FIFO order, the stack of unused slots, and each slot's metadata, as 32-bit integers. */
	readonly cells: SharedArrayBuffer;
	/** The requests themselves, `slotSize` bytes apart. */
	readonly bytes: SharedArrayBuffer;
	readonly slots: number;
	/** Slots kept free for requests that must not be refused. */
	readonly reserved: number;
	readonly slotSize: number;
}

/**
 * Allocates the shared memory for a `RequestQueue`.
 * @param slotSize The size of the largest request, in bytes.
 */
export const createQueueBuffers = (slots: number, reserved: number, slotSize: number): QueueBuffers => {
	const cells = new SharedArrayBuffer(4 * (HEADER_CELLS + slots * (2 + META_CELLS)));
	const view = new Int32Array(cells);
	view[UNUSED] = slots;
	for (let i = 0; i < slots; i++) view[HEADER_CELLS + slots + i] = slots - 1 - i;
	return {cells, bytes: new SharedArrayBuffer(slots * slotSize), slots, reserved, slotSize};
};

/** Whether dropping a request would leak: these opcodes release references, and the kernel never resends them. */
export const mustNotBeRefused = (opcode: number): boolean =>
	opcode === OPCODE.RELEASE ||
	opcode === OPCODE.RELEASEDIR ||
	opcode === OPCODE.FORGET ||
	opcode === OPCODE.BATCH_FORGET;

/**
 * Finds the queued requests with an opcode, using only the queue's metadata.
 * @param cells `QueueBuffers.cells`.
 * @returns Their offsets in `QueueBuffers.bytes`.
 */
export const placesIn = (
	cells: SharedArrayBuffer,
	{slots, slotSize}: Pick<QueueBuffers, 'slots' | 'slotSize'>,
	opcode: number,
): readonly number[] => {
	const words = new Int32Array(cells);
	const order = words.subarray(HEADER_CELLS, HEADER_CELLS + words[COUNT]!);
	return [...order]
		.filter(slot => words[HEADER_CELLS + 2 * slots + slot * META_CELLS + REQUEST_OPCODE] === opcode)
		.map(slot => slot * slotSize);
};

export interface DequeuedRequest {
	/** The size of the request, which is now in the caller's buffer. */
	readonly length: number;
	/** When the request was read from the device, by `ControlBlock.now`. */
	readonly readAtMs: number;
	/** The user who sent it. */
	readonly uid: number;
}

/** A thread's view of the shared queue. */
export class RequestQueue {
	readonly #cells: Int32Array;
	readonly #bytes: Uint8Array;
	readonly #slots: number;
	readonly #reserved: number;
	readonly #slotSize: number;

	constructor(buffers: QueueBuffers) {
		this.#cells = new Int32Array(buffers.cells);
		this.#bytes = new Uint8Array(buffers.bytes);
		this.#slots = buffers.slots;
		this.#reserved = buffers.reserved;
		this.#slotSize = buffers.slotSize;
	}

	/** The number of queued requests. */
	get count(): number {
		return Atomics.load(this.#cells, COUNT);
	}
	/** The total number of requests dequeued so far. */
	get taken(): number {
		return Atomics.load(this.#cells, TAKEN);
	}

	/**
	 * Waits briefly for a request to be dequeued.
	 * @param dequeueCount An earlier value of the property of that name.
	 * @returns Whether any request has been dequeued since then.
	 */
	moves(taken: number): boolean {
		Atomics.wait(this.#cells, TAKEN, taken, MOVES_WITHIN_MS);
		return this.taken !== taken;
	}

	/** When the oldest queued request was read; undefined if the queue is empty. */
	get oldestReadAtMs(): number | undefined {
		const cells = this.#cells;
		if (this.count === 0) return undefined;
		this.#lock();
		const readAtMs = cells[COUNT] === 0 ? undefined : cells[this.#meta(cells[this.#order(0)]!) + READ_AT];
		this.#unlock();
		return readAtMs;
	}

	/** A futex: 0 unlocked, 1 locked, 2 locked and contended. */
	#lock(): void {
		if (Atomics.compareExchange(this.#cells, LOCK, 0, 1) === 0) return;
		while (Atomics.exchange(this.#cells, LOCK, 2) !== 0) Atomics.wait(this.#cells, LOCK, 2);
	}
	#unlock(): void {
		if (Atomics.exchange(this.#cells, LOCK, 0) === 2) Atomics.notify(this.#cells, LOCK, 1);
	}

	#order(position: number): number {
		return HEADER_CELLS + position;
	}
	#meta(slot: number): number {
		return HEADER_CELLS + 2 * this.#slots + slot * META_CELLS;
	}

	#releaseSlot(slot: number): void {
		const unused = this.#cells[UNUSED]!;
		this.#cells[HEADER_CELLS + this.#slots + unused] = slot;
		this.#cells[UNUSED] = unused + 1;
	}

	/** With the lock held: removes the entry at a position from the FIFO order, and returns its slot. */
	#pull(position: number): number {
		const count = this.#cells[COUNT]!;
		const slot = this.#cells[this.#order(position)]!;
		this.#cells.copyWithin(this.#order(position), this.#order(position + 1), this.#order(count));
		Atomics.store(this.#cells, COUNT, count - 1);
		return slot;
	}

	/**
	 * Appends a request.
	 * @param message A buffer that starts with the request.
	 * @param client The client's thread ID; 0 if unknown.
	 * @returns false if the queue is full or the request is too large.
	 */
	push(
		message: Buffer,
		length: number,
		opcode: number,
		uniqueLow: number,
		uniqueHigh: number,
		readAtMs: number,
		client = 0,
	): boolean {
		const cells = this.#cells;
		this.#lock();
		const unused = cells[UNUSED]!;
		if (length > this.#slotSize || unused <= (mustNotBeRefused(opcode) ? 0 : this.#reserved)) {
			this.#unlock();
			return false;
		}
		cells[UNUSED] = unused - 1;
		const slot = cells[HEADER_CELLS + this.#slots + unused - 1]!;
		this.#unlock();
		const meta = this.#meta(slot);
		cells[meta + LENGTH] = length;
		cells[meta + READ_AT] = readAtMs;
		cells[meta + UNIQUE_LOW] = uniqueLow;
		cells[meta + UNIQUE_HIGH] = uniqueHigh;
		cells[meta + REQUEST_OPCODE] = opcode;
		cells[meta + CLIENT] = client;
		cells[meta + UID] = length < IN_HEADER_SIZE ? 0 : message.readInt32LE(UID_OFFSET);
		this.#bytes.set(message.subarray(0, length), slot * this.#slotSize);
		this.#lock();
		const count = cells[COUNT]!;
		cells[this.#order(count)] = slot;
		Atomics.store(cells, COUNT, count + 1);
		this.#unlock();
		if (count === 0) Atomics.notify(cells, COUNT);
		return true;
	}

	/** Resolves when the queue is not empty. */
	async untilPushed(): Promise<void> {
		await Atomics.waitAsync(this.#cells, COUNT, 0).value;
	}

	/** Resolves a pending `waitUntilNonEmpty` when the session ends. */
	endWait(): void {
		Atomics.notify(this.#cells, COUNT);
	}

	/** With the lock held: the uid of the entry at a position. */
	#uidAt(position: number): number {
		return this.#cells[this.#meta(this.#cells[this.#order(position)]!) + UID]! >>> 0;
	}

	/** With the lock held: the position of the oldest entry of the next higher uid, wrapping around to the lowest. */
	#positionAfter(uid: number): number {
		let best = 0;
		let bestDistance = Infinity;
		for (let position = 0, count = this.#cells[COUNT]!; position < count; position++) {
			const distance = (this.#uidAt(position) - uid - 1) >>> 0;
			if (distance >= bestDistance) continue;
			best = position;
			bestDistance = distance;
		}
		return best;
	}

	/**
	 * Takes the oldest request and copies it to the start of `into`.
	 * @param afterUid Selects round-robin by user: takes the oldest request of the user whose uid follows this one, cyclically.
	 * @returns undefined if the queue is empty.
	 */
	pop(into: Buffer, afterUid?: number): DequeuedRequest | undefined {
		const cells = this.#cells;
		if (this.count === 0) return undefined;
		this.#lock();
		if (cells[COUNT] === 0) {
			this.#unlock();
			return undefined;
		}
		const position = afterUid === undefined ? 0 : this.#positionAfter(afterUid);
		const uid = this.#uidAt(position);
		const slot = this.#pull(position);
		this.#unlock();
		const length = cells[this.#meta(slot) + LENGTH]!;
		const readAtMs = cells[this.#meta(slot) + READ_AT]!;
		into.set(this.#bytes.subarray(slot * this.#slotSize, slot * this.#slotSize + length));
		this.#lock();
		this.#releaseSlot(slot);
		Atomics.add(cells, TAKEN, 1);
		this.#unlock();
		Atomics.notify(cells, TAKEN);
		return {length, readAtMs, uid};
	}

	/**
	 * Makes room for a request of `uid` by removing the last request of the user who has the most. Removes nothing
	 * unless that user has at least two more than `uid`, so two users never evict each other alternately.
	 * @returns The ID of the removed request, to which the caller must reply; undefined if none was removed.
	 */
	evictFor(uid: number): {readonly uniqueLow: number; readonly uniqueHigh: number} | undefined {
		const cells = this.#cells;
		const counts = new Map<number, number>();
		let most = 0;
		let victim = 0;
		let evicted: ReturnType<RequestQueue['evictFor']>;
		this.#lock();
		for (let position = 0; position < cells[COUNT]!; position++) {
			const owner = this.#uidAt(position);
			const count = (counts.get(owner) ?? 0) + 1;
			counts.set(owner, count);
			if (count < most) continue;
			most = count;
			victim = position;
		}
		if (most >= (counts.get(uid) ?? 0) + 2) {
			const slot = this.#pull(victim);
			const meta = this.#meta(slot);
			evicted = {uniqueLow: cells[meta + UNIQUE_LOW]!, uniqueHigh: cells[meta + UNIQUE_HIGH]!};
			this.#releaseSlot(slot);
		}
		this.#unlock();
		return evicted;
	}

	/** Copies all requests without removing them. Holds the lock while copying, so use it only on a queue of small requests. */
	snapshot(): Buffer[] {
		const cells = this.#cells;
		this.#lock();
		const requests = Array.from({length: cells[COUNT]!}, (_, position) => {
			const slot = cells[this.#order(position)]!;
			const start = slot * this.#slotSize;
			return Buffer.from(this.#bytes.subarray(start, start + cells[this.#meta(slot) + LENGTH]!));
		});
		this.#unlock();
		return requests;
	}

	/** Returns the opcode and client thread ID of a queued request; undefined if it is not queued. */
	find(
		uniqueLow: number,
		uniqueHigh: number,
	): {readonly opcode: number; readonly client: number} | undefined {
		const cells = this.#cells;
		if (this.count === 0) return undefined;
		let found: ReturnType<RequestQueue['find']>;
		this.#lock();
		for (let position = 0; position < cells[COUNT]!; position++) {
			const meta = this.#meta(cells[this.#order(position)]!);
			if (cells[meta + UNIQUE_LOW] === uniqueLow && cells[meta + UNIQUE_HIGH] === uniqueHigh)
				found = {opcode: cells[meta + REQUEST_OPCODE]!, client: cells[meta + CLIENT]!};
		}
		this.#unlock();
		return found;
	}

	/** Removes a request by unique ID, unless `mustNotBeRefused` applies. Returns whether it was removed. */
	remove(uniqueLow: number, uniqueHigh: number): boolean {
		return this.#removeIf(
			meta =>
				this.#cells[meta + UNIQUE_LOW] === uniqueLow &&
				this.#cells[meta + UNIQUE_HIGH] === uniqueHigh &&
				!mustNotBeRefused(this.#cells[meta + REQUEST_OPCODE]!),
			() => undefined,
		);
	}

	/**
	 * Removes overdue requests, except those to which `mustNotBeRefused` applies.
	 * @param expired Called for each removed request, after the lock is released.
	 */
	expire(
		isOverdue: (opcode: number, readAtMs: number) => boolean,
		expired: (uniqueLow: number, uniqueHigh: number, opcode: number) => void,
	): void {
		if (this.count === 0) return;
		this.#removeIf(meta => {
			const opcode = this.#cells[meta + REQUEST_OPCODE]!;
			return !mustNotBeRefused(opcode) && isOverdue(opcode, this.#cells[meta + READ_AT]!);
		}, expired);
	}

	#removeIf(
		test: (meta: number) => boolean,
		removed: (uniqueLow: number, uniqueHigh: number, opcode: number) => void,
	): boolean {
		const found: number[] = [];
		this.#lock();
		for (let position = 0; position < this.#cells[COUNT]!;) {
			const meta = this.#meta(this.#cells[this.#order(position)]!);
			if (!test(meta)) {
				position++;
				continue;
			}
			found.push(
				this.#cells[meta + UNIQUE_LOW]!,
				this.#cells[meta + UNIQUE_HIGH]!,
				this.#cells[meta + REQUEST_OPCODE]!,
			);
			this.#releaseSlot(this.#pull(position));
		}
		this.#unlock();
		for (let i = 0; i < found.length; i += 3) removed(found[i]!, found[i + 1]!, found[i + 2]!);
		return found.length > 0;
	}
}
