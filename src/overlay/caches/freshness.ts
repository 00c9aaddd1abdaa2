/**
 * Taking a lock invalidates what the kernel has cached of the backing: the previous holder, on another node, may have changed any file.
 * Locks are flock(2), fcntl(2), and operations that scripts use as locks: making a name that must not exist, and renaming. (ADR-0017)
 */
import {SharedLock} from '../tables/shared-lock.ts';
import {msSince, steadyMs} from '../../util/steady-clock.ts';

const LOCK = 0;
/** Counts the locks that were taken. */
const EPOCH = 1;
const LOCKED_AT = 2;
/** How many nodes were noted, and of how many the attributes are dropped; both wrap. */
const NOTED = 3;
const DROPPED = 4;
/** When the kernel last got a negative dentry to keep; the next word is 0 if it got none since the last lock. */
const ABSENT_AT = 5;
const WAS_ABSENT = 6;
/** Never changes: threads sleep on it. */
const NEVER = 7;
/** Counts the names that were made without a lock. */
const MADE = 8;
const HEADER = 9;
/** A power of two. After more notes between two locks, the attributes of all files are dropped. */
const NOTES = 8192;

/**
 * A negative dentry can't be dropped without waiting for its directory, so a lock waits until it has expired. The kernel therefore gets one
 * for a short time only, not within ABSENT_PAUSE_MS of a lock, and only for names that are looked up again and again (noted-names.ts).
 */
const ABSENT_MS = 50;
/** From the note to the expiry by the kernel's clock, whose ticks may be 10 ms. */
const ABSENT_MARGIN_MS = 50;
const ABSENT_PAUSE_MS = 10_000;

/** How long a private mount caches attributes and names, and the kernel above the overlay names, with a margin (ADR-0017). */
const PRIVATE_MS = 300;
export const PRIVATE_NAMES_MS = 150;
const NAMES_MS = 1000;

export const createFreshnessCells = (): SharedArrayBuffer =>
	new SharedArrayBuffer((HEADER + NOTES) * Int32Array.BYTES_PER_ELEMENT);

export interface FreshnessParts {
	/** Whether other nodes can change the backing. */
	readonly isShared: () => boolean;
	/** All files that the kernel knows. */
	readonly nodes: () => Iterable<number>;
	/**
	 * Makes the kernel drop a file's attributes, also those of an answer under way; never blocks.
	 * @returns false when that came too early: the kernel does not know the file, but is about to
	 */
	readonly drop: (nodeid: number) => boolean;
}

/** One thread's view. */
export class Freshness {
	readonly #cells: Int32Array;
	readonly #lock: SharedLock;
	readonly #parts: FreshnessParts;
	readonly #now: () => number;
	#epoch = 0;
	#namesEpoch = 0;
	/** The node that this thread's request has told last; 0: none. */
	#inReply = 0;

	/** @param buffer of `createFreshnessCells`. @param now in ms, as a 32-bit number that may wrap */
	constructor(buffer: SharedArrayBuffer, parts: FreshnessParts, now: () => number = steadyMs) {
		this.#cells = new Int32Array(buffer);
		this.#lock = new SharedLock(this.#cells, LOCK);
		this.#parts = parts;
		this.#now = now;
	}

	/** To be called when a request begins. The backing's answers from now on are as new as the locks counted here. */
	begin(): void {
		this.#epoch = this.locks;
		this.#namesEpoch = this.namesEpoch;
		this.#inReply = 0;
	}

	/** Changes whenever a name that was absent may exist: after a lock on this node, and after a name was made. */
	get namesEpoch(): number {
		return (this.locks + Atomics.load(this.#cells, MADE)) | 0;
	}

	/** Whether `namesEpoch` is the same as at `begin`. */
	get namesAreCurrent(): boolean {
		return this.namesEpoch === this.#namesEpoch;
	}

	/** To be called after an open with O_CREAT on this node: the file may be new. */
	nameMade(): void {
		Atomics.add(this.#cells, MADE, 1);
	}

	/** Whether attributes cached by a private mount may be older than the last lock: then the servers are asked. */
	get mustRevalidateAttributes(): boolean {
		return this.#lockedWithin(PRIVATE_MS);
	}

	/** The time as `lockedSince` takes it: ms, 32 bits. */
	get nowMs(): number {
		return this.#now();
	}

	/** How many locks were taken on this node; wraps. */
	get locks(): number {
		return Atomics.load(this.#cells, EPOCH);
	}

	/** `locks` at `begin`. */
	get locksAtBegin(): number {
		return this.#epoch;
	}

	/** Whether no lock was taken since `begin`. */
	get isCurrent(): boolean {
		return this.locks === this.#epoch;
	}

	/** Whether a lock was taken at that time or later. */
	lockedSince(ms: number): boolean {
		const nowMs = this.#now();
		const cells = this.#cells;
		return (
			Atomics.load(cells, EPOCH) !== 0 && msSince(Atomics.load(cells, LOCKED_AT), nowMs) <= msSince(ms, nowMs)
		);
	}

	/** Whether the backing is a private mount: its kernel caches names, and may miss another node's change. */
	get isShared(): boolean {
		return this.#parts.isShared();
	}

	/** Whether names cached by a private mount may be older than the last lock: then the servers are asked. */
	get mustRevalidateNames(): boolean {
		return this.#lockedWithin(PRIVATE_NAMES_MS);
	}

	/** Whether names cached by the kernel above the overlay may be older than the last lock. */
	get dentriesMayBeStale(): boolean {
		return this.#lockedWithin(NAMES_MS);
	}

	/** To be called before the kernel gets attributes that the backing gave since `begin`. @returns whether the kernel may cache them */
	told(nodeid: number): boolean {
		if (!this.#parts.isShared()) return true;
		this.#note(nodeid);
		this.#inReply = nodeid;
		// A lock taken since `begin` may have missed the note.
		return this.isCurrent;
	}

	/**
	 * To be called when a file is opened whose pages the kernel drops: it would read the new content no further than the length that it was told
	 * of the old one.
	 */
	invalidateLength(nodeid: number): void {
		if (this.#parts.isShared()) this.#parts.drop(nodeid);
	}

	/**
	 * How long the kernel may keep a negative dentry, in ms.
	 * @param isSought whether the name is looked up again and again
	 * @param otherwise the time on a local backing, where no other node can make the name
	 */
	absentMs(isSought: boolean, otherwise: number): number {
		if (!this.#parts.isShared()) return otherwise;
		if (otherwise === 0 || !isSought || this.#lockedWithin(ABSENT_PAUSE_MS)) return 0;
		Atomics.store(this.#cells, ABSENT_AT, this.#now());
		Atomics.store(this.#cells, WAS_ABSENT, 1);
		return this.isCurrent ? Math.min(otherwise, ABSENT_MS) : 0;
	}

	/** To be called before a client learns that it has a lock. After it returns, the kernel asks the overlay before it uses its caches. */
	invalidateAfterLock(): void {
		if (!this.#parts.isShared()) return;
		// Held to the end: the next client that gets a lock must not rely on caches that are not dropped yet.
		this.#lock.run(() => {
			const cells = this.#cells;
			Atomics.store(cells, LOCKED_AT, this.#now());
			Atomics.add(cells, EPOCH, 1);
			this.#dropNoted();
			// The kernel gets these attributes only after the drop, as with the reply to a link. The next lock must find the note.
			if (this.#inReply !== 0) this.#note(this.#inReply);
			if (Atomics.exchange(cells, WAS_ABSENT, 0) === 0) return;
			const leftMs = ABSENT_MS + ABSENT_MARGIN_MS - msSince(Atomics.load(cells, ABSENT_AT), this.#now());
			if (leftMs > 0) Atomics.wait(cells, NEVER, 0, Math.min(leftMs, ABSENT_MS + ABSENT_MARGIN_MS));
		});
	}

	#note(nodeid: number): void {
		const at = Atomics.add(this.#cells, NOTED, 1);
		Atomics.store(this.#cells, HEADER + (at & (NOTES - 1)), nodeid);
	}

	#dropNoted(): void {
		const cells = this.#cells;
		const from = Atomics.load(cells, DROPPED);
		const to = Atomics.load(cells, NOTED);
		const isWhole = (): boolean => (Atomics.load(cells, NOTED) - from) >>> 0 <= NOTES;
		if (isWhole())
			for (let at = from; at !== to; at = (at + 1) | 0)
				this.#drop(Atomics.load(cells, HEADER + (at & (NOTES - 1))));
		// New notes may have overwritten some of those.
		if (!isWhole()) for (const nodeid of this.#parts.nodes()) this.#drop(nodeid);
		Atomics.store(cells, DROPPED, to);
	}

	/** A drop that comes too early is left to the next lock. */
	#drop(nodeid: number): void {
		if (!this.#parts.drop(nodeid)) this.#note(nodeid);
	}

	#lockedWithin(ms: number): boolean {
		if (Atomics.load(this.#cells, EPOCH) === 0) return false;
		// Negative: another thread has just stored a later time.
		return msSince(Atomics.load(this.#cells, LOCKED_AT), this.#now()) <= ms;
	}
}
