/** Variable-sized byte blocks in shared memory: free lists by size class over a bump allocator. */

const SMALLEST_SHIFT = 4;
const LARGEST_SHIFT = 19;
const CLASSES = LARGEST_SHIFT - SMALLEST_SHIFT + 1;
/** The header holds the heads of the free lists, the bump offset and the number of blocks in use. */
const BUMP = CLASSES;
const USED = CLASSES + 1;
const HEADER_BYTES = 128;

/** Size of the largest block. */
export const SLAB_MAX_BYTES = 1 << LARGEST_SHIFT;

/** Allocates a slab with `bytes` for all blocks together. Untouched memory costs nothing. */
export const createSlabBuffer = (bytes: number): SharedArrayBuffer => {
	const buffer = new SharedArrayBuffer(HEADER_BYTES + bytes);
	new Int32Array(buffer)[BUMP] = HEADER_BYTES;
	return buffer;
};

/**
 * Returns how many bytes of the slab have ever been used.
 * @param words At least the slab's header.
 */
export const usedSlabBytes = (words: Int32Array): number => words[BUMP]!;

const sizeClassFor = (length: number): number =>
	Math.max(0, 32 - Math.clz32(Math.max(length, 1) - 1) - SMALLEST_SHIFT);
const blockBytes = (sizeClass: number): number => 1 << (sizeClass + SMALLEST_SHIFT);

/**
 * A block number is the block's offset, a multiple of 16, with one of 16 size classes in the low bits. Blocks never
 * change class. When the arena is exhausted, an empty class borrows blocks from a larger one. Callers must hold the
 * lock of the table that owns the slab.
 */
export class Slab {
	readonly #words: Int32Array;
	readonly #bytes: Uint8Array;

	constructor(buffer: SharedArrayBuffer) {
		this.#words = new Int32Array(buffer);
		this.#bytes = new Uint8Array(buffer);
	}

	/** Blocks in use. */
	get used(): number {
		return this.#words[USED]!;
	}

	/**
	 * Copies the bytes into a new block.
	 * @param isLowPriority Do not use the last quarter of the arena.
	 * @returns The block number, or 0 if there is no space.
	 */
	store(bytes: Uint8Array, isLowPriority = false): number {
		if (bytes.length > SLAB_MAX_BYTES) return 0;
		const wanted = sizeClassFor(bytes.length);
		const isScarce = this.#words[BUMP]! > this.#bytes.length * 0.75;
		const block = this.#allocate(wanted, isLowPriority && isScarce);
		if (block !== 0) this.#bytes.set(bytes, block & ~0xf);
		return block;
	}

	/** Returns a view of the first `length` bytes of a block, valid until the block is freed. */
	view(block: number, length: number): Uint8Array {
		const at = block & ~0xf;
		return this.#bytes.subarray(at, at + length);
	}

	/** Whether the first `length` bytes of a block equal `bytes`. */
	equals(block: number, length: number, bytes: Uint8Array): boolean {
		if (bytes.length !== length) return false;
		const at = block & ~0xf;
		for (let i = 0; i < length; i++) if (this.#bytes[at + i] !== bytes[i]) return false;
		return true;
	}

	/** Returns a block to its free list. */
	free(block: number): void {
		const words = this.#words;
		const sizeClass = block & 0xf;
		words[(block & ~0xf) >> 2] = words[sizeClass]!;
		words[sizeClass] = block;
		words[USED] = words[USED]! - 1;
	}

	/** @param freeListOnly Do not extend the arena. */
	#allocate(wanted: number, freeListOnly: boolean): number {
		const words = this.#words;
		let block = 0;
		if (words[wanted] === 0 && !freeListOnly) block = this.#bump(wanted);
		for (let c = wanted; block === 0 && c < CLASSES; c++) {
			block = words[c]!;
			if (block !== 0) words[c] = words[(block & ~0xf) >> 2]!;
		}
		if (block !== 0) words[USED] = words[USED]! + 1;
		return block;
	}

	#bump(sizeClass: number): number {
		const at = this.#words[BUMP]!;
		const end = at + blockBytes(sizeClass);
		if (end > this.#bytes.length) return 0;
		this.#words[BUMP] = end;
		return at | sizeClass;
	}
}
