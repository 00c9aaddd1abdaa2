/** A memory barrier for sequence locks, which JavaScript does not provide. */

const word = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT));

/**
 * Orders this thread's earlier accesses to shared memory before its later ones. A sequence lock needs this after the
 * writer has invalidated the sequence number, and before the reader checks the number again.
 *
 * On arm64, `Atomics.store` (STLR) orders only earlier accesses, and `Atomics.load` (LDAR) only later ones. The two are
 * not reordered with each other, so together they order both.
 * @see H.-J. Boehm, "Can seqlocks get along with programming language memory models?", 2012
 */
export const fenceMemory = (): void => {
	Atomics.store(word, 0, 0);
	Atomics.load(word, 0);
};
