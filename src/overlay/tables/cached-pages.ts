/** What is known about each inode's pages in the kernel's cache, in shared memory. See stages/keep-pages.ts. */
import {STATX} from '../../system/posix/statx.ts';

/** 0 if unknown; the negated handle whose open drops the pages; or `encodeRevision` of the mirror that has filled them. */
const SOURCE = 0;
/** 0, SUSPECT, or DROPPING once a reply has asked the kernel to drop suspect pages. */
const DOUBT = 1;
/** Hashes of the attributes in the last reply: of the size and the mtime, and of the ctime. */
const MTIME = 2;
const CTIME = 3;
/** The low half of the size in the last reply, and how many replies in a row have had it. */
const SIZE = 4;
const SIZE_REPLIES = 5;
/** The value of MTIME at the last `noteDropped`. */
const DROPPED = 6;
const WORDS = 7;

/** The kernel has a size after this many replies. It can discard one of them for an older, concurrent reply. */
const SETTLED = 2;

const SUSPECT = 1;
const DROPPING = 2;

/** Hashes the `struct statx_timestamp` at an offset to 32 bits. */
const hashTime = (statx: Buffer, at: number): number =>
	(Math.imul(statx.readInt32LE(at), 1_000_000_007) + statx.readInt32LE(at + 8)) | 0;

const hashContent = (statx: Buffer): number =>
	hashTime(statx, STATX.mtimeSec) ^ statx.readInt32LE(STATX.size);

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

	/**
	 * Records the attributes of a reply.
	 * @returns Whether the file has changed in a way that does not make the kernel drop its pages.
	 */
	noteAttributes(nodeid: number, statx: Buffer): boolean {
		const mtime = hashContent(statx);
		this.noteSize(nodeid, statx.readInt32LE(STATX.size));
		if (Atomics.load(this.#words, nodeid * WORDS + SIZE_REPLIES) < SETTLED) {
			this.noteDropped(nodeid, statx);
			Atomics.add(this.#words, nodeid * WORDS + SIZE_REPLIES, 1);
		}
		const ctime = hashTime(statx, STATX.ctimeSec);
		const hasSameMtime = Atomics.exchange(this.#words, nodeid * WORDS + MTIME, mtime) === mtime;
		return Atomics.exchange(this.#words, nodeid * WORDS + CTIME, ctime) !== ctime && hasSameMtime;
	}

	/**
	 * Records the size in a reply to the kernel.
	 * @param size Its low half, as a signed number.
	 */
	noteSize(nodeid: number, size: number): void {
		if (Atomics.exchange(this.#words, nodeid * WORDS + SIZE, size) !== size) this.forgetSize(nodeid);
	}

	/** Records that the kernel may have another size than that of the last reply. */
	forgetSize(nodeid: number): void {
		Atomics.store(this.#words, nodeid * WORDS + SIZE_REPLIES, 0);
	}

	/** Whether the pages may be older than these attributes, whose size the kernel has. Call after `noteAttributes`. */
	isOverwritten(nodeid: number, statx: Buffer): boolean {
		return Atomics.load(this.#words, nodeid * WORDS + DROPPED) !== hashContent(statx);
	}

	/** Ends `isOverwritten` for these attributes. */
	noteDropped(nodeid: number, statx: Buffer): void {
		Atomics.store(this.#words, nodeid * WORDS + DROPPED, hashContent(statx));
	}

	/** Whether an open handle could read outdated pages once the kernel has new attributes. */
	areSuspect(nodeid: number): boolean {
		return Atomics.load(this.#words, nodeid * WORDS + DOUBT) !== 0;
	}

	/** Sets `areSuspect`. */
	setSuspect(nodeid: number, areSuspect: boolean): void {
		Atomics.store(this.#words, nodeid * WORDS + DOUBT, areSuspect ? SUSPECT : 0);
	}

	/** Records a reply that asks the kernel to drop suspect pages. The kernel ignores it if it has newer attributes. */
	noteInvalidation(nodeid: number): void {
		Atomics.compareExchange(this.#words, nodeid * WORDS + DOUBT, SUSPECT, DROPPING);
	}

	/** Records a READ, which shows that the kernel has followed `noteInvalidation`. */
	noteRead(nodeid: number): void {
		Atomics.compareExchange(this.#words, nodeid * WORDS + DOUBT, DROPPING, 0);
	}
}
