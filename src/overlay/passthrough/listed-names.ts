/**
 * Tracks the names already returned for an open directory. Each mount, each brick and the mirror have their own order
 * and offsets, so a listing that crosses a switch or loses its brick restarts and skips the names returned before.
 */
import {type HandleTable} from '../tables/handle-table.ts';

/** Only this many names of a listing are tracked (128 KiB). */
const NAMES_MAX = 8190;

/**
 * Layout stored with the handle: the generation, the number of names from earlier generations, the pass, then an
 * offset and a key per name.
 */
const HEADER = 3;
const PAIR = 2;

/** Computes a 53-bit hash of the name that starts at `from` and ends at a NUL or the end of `bytes`. */
export const hashName = (bytes: Uint8Array, from = 0): number => {
	let low = 0;
	let high = 0;
	for (let at = from; at < bytes.length && bytes[at] !== 0; at++) {
		low = Math.imul(low ^ bytes[at]!, 0x0100_0193) + 1;
		high = Math.imul(high + bytes[at]!, 0x85eb_ca6b) ^ (high >>> 13);
	}
	return (high >>> 11) * 2 ** 32 + (low >>> 0);
};

/** Per-thread state of one READDIR. Call `resume`, then `has` and `add` for each name, then `save`. */
export class ListedNames {
	readonly #handles: HandleTable;
	readonly #entries = new Float64Array(HEADER + NAMES_MAX * PAIR);
	readonly #bytes = new Uint8Array(this.#entries.buffer);
	/** Number of elements in use. */
	#end = HEADER;
	/** Whether a name has been added since `resume`. */
	hasEmitted = false;
	/** Whether all names up to the current offset are tracked. */
	#isComplete = true;
	/** Keys of the names returned in earlier generations. */
	readonly #earlierKeys = new Set<number>();

	constructor(handles: HandleTable) {
		this.#handles = handles;
	}

	/**
	 * Loads the state of a pinned directory handle.
	 * @param offset Offset that the kernel requests. 0 starts a new listing.
	 * @returns The offset to read from in this generation, or undefined if the names before `offset` are unknown.
	 */
	resume(fh: number, generation: number, offset: bigint): bigint | undefined {
		const entries = this.#entries;
		const saved = offset === 0n ? [] : this.#handles.getPayload(fh);
		this.#bytes.set(saved);
		if (saved.length === 0) entries.set([generation, 0, Math.random()]);
		const hasMoved = entries[0] !== generation;
		const position = Number(BigInt.asUintN(53, offset));
		let end = saved.length / Float64Array.BYTES_PER_ELEMENT;
		while (end > HEADER && entries[end - PAIR] !== position) end -= PAIR;
		this.#isComplete = offset === 0n || end > HEADER;
		if (hasMoved && !this.#isComplete) return undefined;
		const endBefore = HEADER + entries[1]! * PAIR;
		this.#end = this.#isComplete ? Math.max(HEADER, end) : endBefore;
		const restarts = this.#isComplete && (hasMoved || this.#end <= endBefore);
		this.hasEmitted = false;
		entries[0] = generation;
		if (restarts) entries.set([(this.#end - HEADER) / PAIR, Math.random()], 1);
		this.#earlierKeys.clear();
		for (let i = 0; i < entries[1]!; i++) this.#earlierKeys.add(entries[HEADER + i * PAIR + 1]!);
		return restarts ? 0n : offset;
	}

	/** Returns the generation in which a pinned handle was last listed. */
	getGeneration(fh: number): number | undefined {
		const saved = this.#handles.getPayload(fh, Float64Array.BYTES_PER_ELEMENT);
		return saved.length === 0 ? undefined : saved.readDoubleLE();
	}

	/** Changes when the listing starts again, as after rewinddir(3). What any thread has read ahead is then outdated. */
	get pass(): number {
		return this.#entries[2]!;
	}

	/** Whether the name was returned in an earlier generation. */
	has(key: number): boolean {
		return this.#earlierKeys.has(key);
	}

	/**
	 * Records a name that is returned to the kernel.
	 * @param position Offset of the next entry, truncated to 53 bits.
	 */
	add(position: number, key: number): void {
		this.hasEmitted = true;
		if (!this.#isComplete || this.#end === this.#entries.length) return;
		this.#entries[this.#end++] = position;
		this.#entries[this.#end++] = key;
	}

	/** Makes the next `resume` start over as after a switch, unless the listing has too many names for that. */
	restart(): void {
		if (this.#isComplete) this.#entries[0] = 0;
	}

	/** Stores the state with the pinned handle. */
	save(fh: number): void {
		this.#handles.setPayload(fh, this.#bytes.subarray(0, this.#end * Float64Array.BYTES_PER_ELEMENT));
	}
}
