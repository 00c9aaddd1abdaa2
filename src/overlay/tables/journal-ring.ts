/**
 * A ring buffer of journal records in shared memory, with many non-blocking producers and one consumer. A record stays
 * in the ring until it is in the journal, so that it can be taken over after a crash.
 */
import {SharedLock} from '../../system/util/shared-lock.ts';

/** Header fields. Positions count bytes modulo 2^32 and restart at 0 when the ring is empty. */
const LOCK = 0;
const HEAD = 1;
const TAIL = 2;
const DROPPED = 3;
/** The last counter issued: 64 bits, at byte 16. */
const COUNTER_64 = 2;
const HEADER_BYTES = 64;
const LENGTH_BYTES = 4;

/** Allocates a ring. `bytes` must be a power of two. */
export const createRingBuffer = (bytes: number): SharedArrayBuffer =>
	new SharedArrayBuffer(HEADER_BYTES + bytes);

/**
 * Returns how many bytes of the buffer `JournalRing.drain` may read.
 * @param header At least the ring's header.
 */
export const usedRingBytes = (header: Int32Array): number => (header[HEAD] === header[TAIL] ? 0 : Infinity);

/** One thread's view of the ring. Also issues the record counters. */
export class JournalRing {
	readonly #words: Int32Array;
	readonly #counter: BigInt64Array;
	readonly #data: Uint8Array;
	readonly #lock: SharedLock;
	/** Position up to which records have been drained. */
	#drained: number;

	constructor(buffer: SharedArrayBuffer) {
		this.#words = new Int32Array(buffer, 0, HEADER_BYTES / Int32Array.BYTES_PER_ELEMENT);
		this.#counter = new BigInt64Array(buffer, 0, HEADER_BYTES / BigInt64Array.BYTES_PER_ELEMENT);
		this.#data = new Uint8Array(buffer, HEADER_BYTES);
		this.#lock = new SharedLock(this.#words, LOCK);
		this.#drained = Atomics.load(this.#words, TAIL);
	}

	/** The last counter issued. */
	get counter(): number {
		return Number(Atomics.load(this.#counter, COUNTER_64));
	}

	/** Sets the last issued counter. Call before any thread calls `nextCounter`. */
	startAt(counter: number): void {
		Atomics.store(this.#counter, COUNTER_64, BigInt(counter));
	}

	/** Issues a unique counter for a record. */
	nextCounter(): number {
		return Number(Atomics.add(this.#counter, COUNTER_64, 1n)) + 1;
	}

	/** Number of records dropped because the ring was full. They show up as gaps in the journal's counters. */
	get dropped(): number {
		return Atomics.load(this.#words, DROPPED);
	}

	/** Appends a record without waiting for the consumer. Returns false if the ring is full. */
	push(record: Uint8Array): boolean {
		const pushed = this.#lock.run(() => {
			const head = this.#words[HEAD]! >>> 0;
			const free = this.#data.length - ((head - (Atomics.load(this.#words, TAIL) >>> 0)) >>> 0);
			if (LENGTH_BYTES + record.length > free) return false;
			const length = Buffer.allocUnsafe(LENGTH_BYTES);
			length.writeUInt32LE(record.length);
			this.#copyIn(length, head);
			this.#copyIn(record, head + LENGTH_BYTES);
			Atomics.store(this.#words, HEAD, (head + LENGTH_BYTES + record.length) | 0);
			return true;
		});
		if (pushed) Atomics.notify(this.#words, HEAD);
		if (!pushed) Atomics.add(this.#words, DROPPED, 1);
		return pushed;
	}

	/**
	 * Returns the records pushed since the last call, oldest first. They occupy the ring until `release`. Consumer only.
	 */
	drain(): Buffer[] {
		const from = this.#drained;
		this.#drained = Atomics.load(this.#words, HEAD);
		const size = (this.#drained - from) >>> 0;
		// A crash in the middle of `release` can leave the head before the tail.
		const bytes = this.#copyOut(from >>> 0, size > this.#data.length ? 0 : size);
		const records: Buffer[] = [];
		for (let at = 0; at < bytes.length;) {
			const length = bytes.readUInt32LE(at);
			records.push(bytes.subarray(at + LENGTH_BYTES, at + LENGTH_BYTES + length));
			at += LENGTH_BYTES + length;
		}
		return records;
	}

	/**
	 * Frees the space of the drained records. Consumer only.
	 * @param kept The last drained records, which are not in the journal yet.
	 */
	release(kept: readonly Uint8Array[] = []): void {
		const keptBytes = kept.reduce((sum, {length}) => sum + LENGTH_BYTES + length, 0);
		this.#lock.run(() => {
			// Restarting at the front keeps only the first pages of the ring resident.
			if (this.#words[HEAD] === this.#drained && keptBytes === 0)
				this.#drained = Atomics.store(this.#words, HEAD, 0);
			Atomics.store(this.#words, TAIL, (this.#drained - keptBytes) | 0);
		});
	}

	/** Resolves when there are records to drain. Consumer only. */
	async untilPushed(): Promise<void> {
		const head = Atomics.load(this.#words, HEAD);
		if (head === this.#drained) await Atomics.waitAsync(this.#words, HEAD, head).value;
	}

	#copyIn(bytes: Uint8Array, position: number): void {
		const at = (position >>> 0) % this.#data.length;
		const first = Math.min(bytes.length, this.#data.length - at);
		this.#data.set(bytes.subarray(0, first), at);
		this.#data.set(bytes.subarray(first), 0);
	}

	#copyOut(position: number, length: number): Buffer {
		const at = position % this.#data.length;
		const first = Math.min(length, this.#data.length - at);
		const out = Buffer.allocUnsafe(length);
		out.set(this.#data.subarray(at, at + first), 0);
		out.set(this.#data.subarray(0, length - first), first);
		return out;
	}
}
