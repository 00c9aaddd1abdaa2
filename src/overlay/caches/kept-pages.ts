/** Whether the kernel may keep a file's pages, or a directory's entries, from one open to the next. */
import {STATX} from '../../posix/statx.ts';
import {FLAG_AHEAD, FLAGS, STAMP_HIGH, STAMP_LOW, WORDS} from '../tables/inode-layout.ts';

/** Clocks of nodes differ by less. */
const CLOCKS_MS = 60_000;
/**
 * Younger time stamps are not relied upon. Two changes within one tick of a clock leave the same stamp. GlusterFS takes the stamp from the
 * node that makes the change, and keeps the later one, so a node whose clock is behind leaves the stamp as it was. The clocks of the nodes
 * must agree within this time, or a change could be missed.
 */
const SETTLED_MS = 10_000;

const NS_PER_MS = 1_000_000;

const stampMs = (statx: Buffer, sec: number, nsec: number): number =>
	statx.readInt32LE(sec + 4) * 2 ** 32 * 1000 +
	statx.readUInt32LE(sec) * 1000 +
	statx.readUInt32LE(nsec) / NS_PER_MS;

/** When content, attributes or a name of the file last changed, as Date.now(). */
export const ctimeMs = (statx: Buffer): number => stampMs(statx, STATX.ctimeSec, STATX.ctimeNsec);

/** Whether the mtime was stamped by a node whose clock is ahead of `nowMs` (as Date.now()). One that is further ahead was set by a user. */
export const isFromAhead = (statx: Buffer, nowMs: number): boolean => {
	const aheadMs = stampMs(statx, STATX.mtimeSec, STATX.mtimeNsec) - nowMs;
	// Date.now() leaves out the last part of a millisecond.
	return aheadMs >= 1 && aheadMs < CLOCKS_MS;
};

/** Whether neither content nor attributes have changed for SETTLED_MS. @param nowMs as Date.now() */
export const isSettled = (statx: Buffer, nowMs: number): boolean =>
	Math.max(stampMs(statx, STATX.mtimeSec, STATX.mtimeNsec), ctimeMs(statx)) < nowMs - SETTLED_MS;

const WORDS_OF_STAMP = [
	STATX.mtimeSec,
	STATX.mtimeNsec,
	STATX.ctimeSec,
	STATX.ctimeNsec,
	STATX.size,
	STATX.size + 4,
] as const;

const NONE = {low: 0, high: 0};

/** Digest of time stamps and size; its low word is never 0. */
const digestOf = (statx: Buffer): typeof NONE => {
	let low = 1;
	let high = 0;
	for (const field of WORDS_OF_STAMP) {
		const word = statx.readInt32LE(field);
		low = Math.imul(low ^ word, 0x85ebca6b) ^ (low >>> 13);
		high = Math.imul(high ^ word, 0xc2b2ae35) ^ (high >>> 15);
	}
	return {low: low || 1, high};
};

/** For each node the digest with which the kernel may keep its pages; in the inode table's memory, for all threads. */
export class KeptPages {
	readonly #cells: Int32Array;

	/** @param nodes the memory of the inode table */
	constructor(nodes: SharedArrayBuffer) {
		this.#cells = new Int32Array(nodes);
	}

	/** To be called when the kernel gets other content than the backing's: it must not keep the node's pages. */
	forget(nodeid: number): void {
		this.#cells[nodeid * WORDS + STAMP_LOW] = 0;
	}

	/** To be called with the attributes that the kernel is told. */
	told(nodeid: number, statx: Buffer, nowMs = Date.now()): void {
		const at = nodeid * WORDS + FLAGS;
		const isAhead = isFromAhead(statx, nowMs);
		if (isAhead === this.isAhead(nodeid)) return;
		if (isAhead) Atomics.or(this.#cells, at, FLAG_AHEAD);
		else Atomics.and(this.#cells, at, ~FLAG_AHEAD);
	}

	/**
	 * Whether the file's mtime was ahead of this node's clock, since that of another node is. A write does not move it then, since GlusterFS keeps
	 * the later one, and other nodes' kernels would keep their pages.
	 */
	isAhead(nodeid: number): boolean {
		return (Atomics.load(this.#cells, nodeid * WORDS + FLAGS) & FLAG_AHEAD) !== 0;
	}

	/** Whether the kernel has pages of the file that it may keep. Only then is it worth noting the file's attributes. */
	has(nodeid: number): boolean {
		return this.#cells[nodeid * WORDS + STAMP_LOW] !== 0;
	}

	/** Whether the pages that the kernel may keep match these attributes. */
	isSame(nodeid: number, statx: Buffer): boolean {
		const at = nodeid * WORDS;
		const {low, high} = digestOf(statx);
		return this.#cells[at + STAMP_LOW] === low && this.#cells[at + STAMP_HIGH] === high;
	}

	/**
	 * Whether the kernel may keep the file's pages: the file has not changed since they were read. Notes the file's state for the next open.
	 * @param statx the file's attributes, asked for after it was opened
	 */
	mayKeep(nodeid: number, statx: Buffer, nowMs = Date.now()): boolean {
		const at = nodeid * WORDS;
		const cells = this.#cells;
		const {low, high} = isSettled(statx, nowMs) ? digestOf(statx) : NONE;
		const same = cells[at + STAMP_LOW] === low && cells[at + STAMP_HIGH] === high && low !== 0;
		cells[at + STAMP_LOW] = low;
		cells[at + STAMP_HIGH] = high;
		return same;
	}
}
