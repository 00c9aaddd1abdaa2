/**
 * When the kernel last got a name of a file. If it looks the name up again while its dentry is still valid, a process is about to make that
 * name or to rename to it, or has got ESTALE. Then the servers must say whether the name exists. (ADR-0017)
 */
import {msSince} from '../../util/steady-clock.ts';
import {CALLER_MASK, CALLER_SHIFT, FLAGS, ENTRY_SENT_AT, WORDS} from '../tables/inode-layout.ts';

/**
 * Each process that finds a dentry expired sends a LOOKUP of its own, and the later ones are read after the first has been answered. For
 * this long, those of other threads are taken for such. Each would else ask the servers, with the lock of the private mount's directory.
 */
export const TOGETHER_MS = 20;

/** Who sets a longer `--entry-timeout` is not promised a second, and waits no longer than this for a dentry to expire. */
export const DENTRY_MAX_MS = 1000;
/** The kernel counts a dentry's time from when it has read the reply, and a listing may take 150 ms to make (ADR-0017). */
export const DENTRY_MARGIN_MS = 200;

/** Never 0. Two threads with the same one are taken for one, which costs a question. */
const tagOf = (thread: number): number => (1 + (thread % (CALLER_MASK >>> CALLER_SHIFT))) << CALLER_SHIFT;

export class DentryAges {
	readonly #cells: Int32Array;
	readonly #validMs: number;

	/** @param nodes the memory of the inode table. @param validMs how long a name counts after it was told */
	constructor(nodes: SharedArrayBuffer, validMs: number) {
		this.#cells = new Int32Array(nodes);
		this.#validMs = validMs;
	}

	/** @param nowMs 32 bits. @param thread that has looked the name up or listed it; undefined: it has made the name */
	add(nodeid: number, nowMs: number, thread: number | undefined): void {
		const [cells, at] = [this.#cells, nodeid * WORDS];
		const ageMs = msSince(cells[at + ENTRY_SENT_AT]!, nowMs);
		const tag = cells[at + FLAGS]! & CALLER_MASK;
		// The time of the first stays, or processes that take turns would never be doubted.
		if (tag !== 0 && ageMs < TOGETHER_MS) return;
		if (tag !== 0) Atomics.and(cells, at + FLAGS, ~CALLER_MASK);
		if (thread !== undefined && ageMs >= this.#validMs) Atomics.or(cells, at + FLAGS, tagOf(thread));
		cells[at + ENTRY_SENT_AT] = nowMs;
	}

	/** Whether that thread looks a name of the file up although the kernel had a valid dentry. */
	isDoubted(nodeid: number, nowMs: number, thread: number): boolean {
		const at = nodeid * WORDS;
		const ageMs = msSince(this.#cells[at + ENTRY_SENT_AT]!, nowMs);
		const tag = this.#cells[at + FLAGS]! & CALLER_MASK;
		return ageMs < this.#validMs && (ageMs >= TOGETHER_MS || tag === 0 || tag === tagOf(thread));
	}
}
