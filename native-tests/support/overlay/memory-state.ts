/** State that the in-memory filesystem's threads share with the test. */

/** Indexes into the shared Int32Array. */
export const SLOT = {
	/** While 1, operations on names that start with `hang` block. */
	hanging: 0,
	/** Number of operations that are blocked. */
	hung: 1,
	/** Size of the file `counter`. */
	counter: 2,
	undone: 3,
	/** Whether `appearing` exists. */
	appearing: 4,
} as const;
const SLOT_COUNT = 16;

export interface MemoryState {
	readonly slots: SharedArrayBuffer;
	/** A lookup of `stuck` opens this FIFO, which blocks the thread inside the kernel. */
	readonly fifo: string;
}

/** Allocates the shared state, with hanging enabled. */
export const createMemoryState = (fifo = '/dev/null'): MemoryState => {
	const state = {slots: new SharedArrayBuffer(4 * SLOT_COUNT), fifo};
	new Int32Array(state.slots)[SLOT.hanging] = 1;
	return state;
};
