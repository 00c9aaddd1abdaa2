/**
 * A ring buffer in shared memory: worker threads put records in without waiting, one other thread takes them out. A record stays in it until
 * it is in the journal, so the next hekafsd finds it if this one is killed.
 */
import {SharedLock} from './shared-lock.ts';

/** Words before the data. Positions count bytes modulo 2^32, and restart at 0 when the ring is empty. */
const LOCK = 0;
const HEAD = 1;
const TAIL = 2;
const DROPPED = 3;
/** The last counter given out: 64 bits, at byte 16. */
const COUNTER_64 = 2;
/** Counts the requests of `untilWritten`, and the last of them for which the records are written. */
const ASKED = 6;
const WRITTEN = 7;
const HEADER_BYTES = 64;
const LENGTH_BYTES = 4;

/** @param bytes a power of two */
export const createRingBuffer = (bytes: number): SharedArrayBuffer =>
	new SharedArrayBuffer(HEADER_BYTES + bytes);

/** How many bytes of the buffer `JournalRing.drain` may read. @param header the first words of the buffer */
export const usedRingBytes = (header: Int32Array): number => (header[HEAD] === header[TAIL] ? 0 : Infinity);

export class JournalRing {
	readonly #words: Int32Array;
	readonly #counter: BigInt64Array;
	readonly #data: Uint8Array;
	readonly #lock: SharedLock;
	/** The position up to which records were taken out. */
	#drained: number;

	constructor(buffer: SharedArrayBuffer) {
		this.#words = new Int32Array(buffer, 0, HEADER_BYTES / Int32Array.BYTES_PER_ELEMENT);
		this.#counter = new BigInt64Array(buffer, 0, HEADER_BYTES / BigInt64Array.BYTES_PER_ELEMENT);
		this.#data = new Uint8Array(buffer, HEADER_BYTES);
		this.#lock = new SharedLock(this.#words, LOCK);
		this.#drained = Atomics.load(this.#words, TAIL);
	}

	/** The last counter given out. */
	get counter(): number {
		return Number(Atomics.load(this.#counter, COUNTER_64));
	}

	/** To be called before any thread takes a counter. */
	startAt(counter: number): void {
		Atomics.store(this.#counter, COUNTER_64, BigInt(counter));
	}

	/** A counter that no other record gets. */
	nextCounter(): number {
		return Number(Atomics.add(this.#counter, COUNTER_64, 1n)) + 1;
	}

	/** Records that found no room. Their counters are missing in the journal, which shows the loss. */
	get dropped(): number {
		return Atomics.load(this.#words, DROPPED);
	}

	/** Copies one record in, without waiting for the reader. @returns false when there is no room */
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

	/** Takes out the records that are new since the last call, oldest first. They keep their room until `release`. For one thread only. */
	drain(): Buffer[] {
		const from = this.#drained;
		this.#drained = Atomics.load(this.#words, HEAD);
		const size = (this.#drained - from) >>> 0;
		// A process that was killed in the midst of `release` has left a head before the tail.
		const bytes = this.#copyOut(from >>> 0, size > this.#data.length ? 0 : size);
		const records: Buffer[] = [];
		for (let at = 0; at < bytes.length;) {
			const length = bytes.readUInt32LE(at);
			records.push(bytes.subarray(at + LENGTH_BYTES, at + LENGTH_BYTES + length));
			at += LENGTH_BYTES + length;
		}
		return records;
	}

	/** Frees the room of all records that were taken out. For the thread that takes them out. */
	release(): void {
		this.#lock.run(() => {
			// Back at the front the ring seldom uses, and keeps in memory, more than its first pages.
			if (this.#words[HEAD] === this.#drained) this.#drained = Atomics.store(this.#words, HEAD, 0);
			Atomics.store(this.#words, TAIL, this.#drained);
		});
	}

	/** Resolves when there is something to take out. For the thread that does. */
	async untilPushed(): Promise<void> {
		const head = Atomics.load(this.#words, HEAD);
		if (head === this.#drained) await Atomics.waitAsync(this.#words, HEAD, head).value;
	}

	/**
	 * Waits until all records that were pushed before are written. For worker threads.
	 * @returns false: not within `limitMs`
	 */
	untilWritten(limitMs: number): boolean {
		const question = Atomics.add(this.#words, ASKED, 1) + 1;
		Atomics.notify(this.#words, ASKED);
		const end = performance.now() + limitMs;
		for (;;) {
			const written = Atomics.load(this.#words, WRITTEN);
			if (((written - question) | 0) >= 0) return true;
			const leftMs = end - performance.now();
			if (leftMs <= 0) return false;
			Atomics.wait(this.#words, WRITTEN, written, leftMs);
		}
	}

	/** The last request of `untilWritten`. To be read before the records are drained. */
	get asked(): number {
		return Atomics.load(this.#words, ASKED);
	}

	/** Answers all requests up to this one: the records drained since it was read are written. */
	written(question: number): void {
		Atomics.store(this.#words, WRITTEN, question);
		Atomics.notify(this.#words, WRITTEN);
	}

	/** Resolves when there is a later request than this one. For the thread that takes records out. */
	async untilAsked(question: number): Promise<void> {
		await Atomics.waitAsync(this.#words, ASKED, question).value;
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
