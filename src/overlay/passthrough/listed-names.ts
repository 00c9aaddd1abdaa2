/**
 * Which names the kernel has got of an open directory. Each mount's servers, and each copy, have an order and positions of their own: a
 * listing that goes over from one to another begins there anew, and leaves out the names that were given before.
 */
import {type HandleTable} from '../tables/handle-table.ts';

/** Of a longer listing only the beginning is kept: 128 KiB. */
const NAMES_MAX = 8191;

/** Cells kept with the handle: the generation, how many names came from earlier ones, and for each name its position and its key. */
const HEADER = 2;
const PAIR = 2;

/** A digest of the name that begins there and ends with a NUL or with the bytes. */
export const keyOf = (bytes: Uint8Array, from = 0): number => {
	let low = 0;
	let high = 0;
	for (let at = from; at < bytes.length && bytes[at] !== 0; at++) {
		low = Math.imul(low ^ bytes[at]!, 0x0100_0193) + 1;
		high = Math.imul(high + bytes[at]!, 0x85eb_ca6b) ^ (high >>> 13);
	}
	return (high >>> 11) * 2 ** 32 + (low >>> 0);
};

/** For one thread: `resume`, then `has` and `add` for each name, then `keep`. */
export class ListedNames {
	readonly #handles: HandleTable;
	readonly #cells = new Float64Array(HEADER + NAMES_MAX * PAIR);
	readonly #bytes = new Uint8Array(this.#cells.buffer);
	/** Cells in use. */
	#end = HEADER;
	/** Whether the kernel gets a name since `resume`. */
	hasGiven = false;
	/** Whether these are all names up to the present position. */
	#isWhole = true;
	/** The keys of the names that came from other generations. */
	readonly #before = new Set<number>();

	constructor(handles: HandleTable) {
		this.#handles = handles;
	}

	/**
	 * @param offset the position from which the kernel wants names; 0: a new listing
	 * @returns where to go on in that generation; undefined if the names before that position are not known
	 */
	resume(fh: number, generation: number, offset: bigint): bigint | undefined {
		const cells = this.#cells;
		const kept = offset === 0n ? [] : this.#handles.bytesOf(fh);
		this.#bytes.set(kept);
		if (kept.length === 0) cells.set([generation, 0]);
		const hasMoved = cells[0] !== generation;
		const position = Number(BigInt.asUintN(53, offset));
		let end = kept.length / Float64Array.BYTES_PER_ELEMENT;
		while (end > HEADER && cells[end - PAIR] !== position) end -= PAIR;
		this.#isWhole = offset === 0n || end > HEADER;
		if (hasMoved && !this.#isWhole) return undefined;
		const endBefore = HEADER + cells[1]! * PAIR;
		this.#end = this.#isWhole ? Math.max(HEADER, end) : endBefore;
		const beginsAnew = this.#isWhole && (hasMoved || this.#end <= endBefore);
		this.hasGiven = false;
		cells[0] = generation;
		if (beginsAnew) cells[1] = (this.#end - HEADER) / PAIR;
		this.#before.clear();
		for (let i = 0; i < cells[1]!; i++) this.#before.add(cells[HEADER + i * PAIR + 1]!);
		return beginsAnew ? 0n : offset;
	}

	/** Whether the listing began in another generation. */
	get hasMoved(): boolean {
		return this.#before.size > 0;
	}

	/** Whether the kernel got the name in another generation. */
	has(key: number): boolean {
		return this.#before.has(key);
	}

	/** Notes a name that the kernel gets. @param position that of the next one, in 53 bits */
	add(position: number, key: number): void {
		this.hasGiven = true;
		if (!this.#isWhole || this.#end === this.#cells.length) return;
		this.#cells[this.#end++] = position;
		this.#cells[this.#end++] = key;
	}

	/** Keeps the names with the pinned handle. */
	keep(fh: number): void {
		this.#handles.setBytes(fh, this.#bytes.subarray(0, this.#end * Float64Array.BYTES_PER_ELEMENT));
	}
}
