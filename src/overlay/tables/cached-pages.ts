/** What is known about each inode's pages in the kernel's cache, in shared memory. See stages/keep-pages.ts. */

/** 0 if unknown; the negated handle whose open drops the pages; or `encodeRevision` of the mirror that has filled them. */
const SOURCE = 0;
/** The handle that was opened with FOPEN_KEEP_CACHE, until it is released or the pages are dropped; otherwise 0. */
const KEPT_BY = 1;
const WORDS = 2;

/** Maps a `DirtyQueue.revision` to a positive 32-bit number. */
const encodeRevision = (revision: number): number => (revision & 0x3fff_ffff) + 1;

/** Allocates the shared memory for `CachedPages`. Untouched memory costs nothing. */
export const createPageBuffer = (inodesMax: number): SharedArrayBuffer =>
	new SharedArrayBuffer(inodesMax * WORDS * Int32Array.BYTES_PER_ELEMENT);

/** One thread's view of the table. A reused node ID needs no reset, because its new inode has no pages. */
export class CachedPages {
	readonly #words: Int32Array;

	constructor(buffer: SharedArrayBuffer) {
		this.#words = new Int32Array(buffer);
	}

	/** Whether all pages have come from this revision of the mirror. */
	areCurrent(nodeid: number, revision: number): boolean {
		return Atomics.load(this.#words, nodeid * WORDS + SOURCE) === encodeRevision(revision);
	}

	/** Records that the kernel will drop the pages before it reads through this handle. */
	noteDrop(nodeid: number, fh: number): void {
		Atomics.store(this.#words, nodeid * WORDS + SOURCE, -fh);
	}

	/**
	 * Records a READ that the mirror has answered under a lease.
	 * @param revision From before the read.
	 */
	noteMirrorRead(nodeid: number, fh: number, revision: number): void {
		const current = encodeRevision(revision);
		const before = Atomics.compareExchange(this.#words, nodeid * WORDS + SOURCE, -fh, current);
		if (before !== -fh && before !== current) this.forget(nodeid);
	}

	/** Records that the pages may have any content. */
	forget(nodeid: number): void {
		Atomics.store(this.#words, nodeid * WORDS + SOURCE, 0);
	}

	/** Whether an open handle may read pages from before its open. */
	areKept(nodeid: number): boolean {
		return Atomics.load(this.#words, nodeid * WORDS + KEPT_BY) !== 0;
	}

	/** Records the handle for `areKept`. */
	markKept(nodeid: number, fh: number): void {
		Atomics.store(this.#words, nodeid * WORDS + KEPT_BY, fh);
	}

	/** @param fh If given, the mark of another handle stays. */
	unmarkKept(nodeid: number, fh?: number): void {
		if (fh === undefined) this.markKept(nodeid, 0);
		else Atomics.compareExchange(this.#words, nodeid * WORDS + KEPT_BY, fh, 0);
	}
}
