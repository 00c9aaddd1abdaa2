/** The content of the sentinel files in shared memory. One thread writes, all threads read, and none blocks. */
import {fenceMemory} from '../../system/util/memory-fence.ts';
const SEQUENCE = 0;
const ACTIVE = 1;
const HEADER_WORDS = 16;
/** Each row holds the offset, the length, and the time of the last change in seconds and milliseconds. */
const ROW_WORDS = 8;

/** Maximum size of all texts together. */
export const STATUS_MAX_BYTES = 1 << 20;

const halfBytes = (rows: number): number =>
	rows * ROW_WORDS * Int32Array.BYTES_PER_ELEMENT + STATUS_MAX_BYTES;

/** Allocates a status buffer for `rows` texts. */
export const createStatusBuffer = (rows: number): SharedArrayBuffer =>
	new SharedArrayBuffer(HEADER_WORDS * Int32Array.BYTES_PER_ELEMENT + 2 * halfBytes(rows));

/** The content of one sentinel. */
export interface StatusBufferText {
	readonly text: Buffer;
	/** When the text last changed, in ms since the Unix epoch, or 0 if it was never published. */
	readonly changedMs: number;
}

/**
 * A double buffer with a sequence counter. The writer fills the inactive half and then flips. The counter increases on
 * each flip, before the writer touches the other half again, so a reader that sees it unchanged has read consistent
 * data.
 */
export class StatusBuffer {
	readonly #words: Int32Array;
	readonly #bytes: Uint8Array;
	readonly #rows: number;

	constructor(buffer: SharedArrayBuffer, rows: number) {
		this.#words = new Int32Array(buffer);
		this.#bytes = new Uint8Array(buffer);
		this.#rows = rows;
	}

	/** Replaces all texts. Truncates the longest ones if together they exceed STATUS_MAX_BYTES. */
	publish(texts: readonly string[], nowMs: number = Date.now()): void {
		const encoded = Array.from({length: this.#rows}, (_, row) => Buffer.from(texts[row] ?? ''));
		const lengths = encoded.map(text => text.length);
		for (
			let over: number;
			(over = lengths.reduce((sum, length) => sum + length, 0) - STATUS_MAX_BYTES) > 0;
		) {
			const longest = lengths.indexOf(Math.max(...lengths));
			lengths[longest] = Math.max(0, lengths[longest]! - over);
			encoded[longest] = encoded[longest]!.subarray(0, lengths[longest]);
		}
		const before = encoded.map((_, row) => this.read(row));
		const half = 1 - Atomics.load(this.#words, ACTIVE);
		const base = this.#base(half);
		let offset = base + this.#rows * ROW_WORDS * Int32Array.BYTES_PER_ELEMENT;
		for (const [row, text] of encoded.entries()) {
			const at = (base >> 2) + row * ROW_WORDS;
			const old = before[row]!;
			const changedMs = old.changedMs !== 0 && old.text.equals(text) ? old.changedMs : nowMs;
			this.#bytes.set(text, offset);
			this.#words[at] = offset;
			this.#words[at + 1] = text.length;
			this.#words[at + 2] = Math.floor(changedMs / 1000);
			this.#words[at + 3] = Math.floor(changedMs % 1000);
			offset += text.length;
		}
		Atomics.store(this.#words, ACTIVE, half);
		Atomics.add(this.#words, SEQUENCE, 1);
	}

	/** Returns a copy of one text. */
	read(row: number): StatusBufferText {
		return this.#readConsistent(at => {
			const offset = this.#words[at]!;
			return {
				text: Buffer.from(this.#bytes.subarray(offset, offset + this.#words[at + 1]!)),
				changedMs: this.#changedMs(at),
			};
		}, row);
	}

	/** Returns a text's length in bytes and its modification time, without copying it. */
	describe(row: number): {readonly length: number; readonly changedMs: number} {
		return this.#readConsistent(at => ({length: this.#words[at + 1]!, changedMs: this.#changedMs(at)}), row);
	}

	#changedMs(at: number): number {
		return (this.#words[at + 2]! >>> 0) * 1000 + this.#words[at + 3]!;
	}

	#base(half: number): number {
		return HEADER_WORDS * Int32Array.BYTES_PER_ELEMENT + half * halfBytes(this.#rows);
	}

	/** Repeats `read` until no flip happens during it. The writer flips at most a few times per second. */
	#readConsistent<T>(read: (at: number) => T, row: number): T {
		for (;;) {
			const sequence = Atomics.load(this.#words, SEQUENCE);
			const base = this.#base(Atomics.load(this.#words, ACTIVE));
			const result = read((base >> 2) + row * ROW_WORDS);
			fenceMemory();
			if (Atomics.load(this.#words, SEQUENCE) === sequence) return result;
		}
	}
}
