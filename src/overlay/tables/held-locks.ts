/**
 * Lock state in the handle table: which handles hold locks, since when all bricks have held them, and whether they
 * were lost.
 */
import {
	FLOCK,
	HANDLE_KINDS,
	type HandleBuffers,
	KIND,
	LOCK,
	LOCKED,
	LOCKED_BY,
	LOCKER_PID,
	LOCKER_UID,
	LOCKING,
	OPENER,
	readHandle,
	SEQUENCE,
	SINCE,
	SLOT_BITS,
	SLOT_MASK,
	STATE,
	STATE_OPEN,
	UNTOUCHED,
	WORDS,
} from './handle-layout.ts';
import {SharedLock} from './shared-lock.ts';

const LOST = -1;
/** Lost, and the loss has been logged. */
const TOLD = -2;

/** One thread's view of the lock state. Handles passed to its methods must be pinned unless stated otherwise. */
export class HeldLocks {
	readonly #cells: Int32Array;
	readonly #lock: SharedLock;

	constructor(buffers: HandleBuffers) {
		this.#cells = new Int32Array(buffers.handles);
		this.#lock = new SharedLock(this.#cells, LOCK);
	}

	/**
	 * Call after acquiring a lock.
	 * @returns Whether to wake the root thread so that it starts monitoring locks.
	 */
	added(): boolean {
		return Atomics.exchange(this.#cells, LOCKED, 1) === 0;
	}

	/** Whether any handle may hold a lock. */
	get watched(): boolean {
		return Atomics.load(this.#cells, LOCKED) === 1;
	}

	/** Lists the handles that hold locks. If there are none, the next lock wakes the root thread. */
	holders(): number[] {
		const found = this.#find();
		if (found.length > 0) return found;
		Atomics.store(this.#cells, LOCKED, 0);
		// Another thread may have taken a lock meanwhile, without waking the root thread.
		const late = this.#find();
		if (late.length > 0) Atomics.store(this.#cells, LOCKED, 1);
		return late;
	}

	#find(): number[] {
		const cells = this.#cells;
		const found: number[] = [];
		this.#lock.run(() => {
			for (let at = WORDS; at < cells[UNTOUCHED]! * WORDS; at += WORDS)
				if (
					cells[at + STATE] === STATE_OPEN &&
					(cells[at + KIND] === HANDLE_KINDS.lock || cells[at + FLOCK] !== 0)
				)
					found.push(readHandle(cells, at).fh);
		});
		return found;
	}

	/**
	 * Runs `change` under the handle's lock mutex. The mutex may be held while the mount hangs, but any other change
	 * would hang too.
	 */
	exclusively<T>(fh: number, change: () => T): T {
		return new SharedLock(this.#cells, this.#at(fh) + LOCKING).run(change);
	}

	/**
	 * Records the handle's flock(2) lock.
	 * @param operation LOCK.SH, LOCK.EX or 0.
	 */
	setFlock(fh: number, operation: number): void {
		Atomics.store(this.#cells, this.#at(fh) + FLOCK, operation);
	}

	/** Returns LOCK.SH, LOCK.EX or 0. */
	flockOf(fh: number): number {
		return Atomics.load(this.#cells, this.#at(fh) + FLOCK);
	}

	/**
	 * Records the last request that acquired a lock.
	 * @param request The ID from `LockRequest`.
	 */
	setLockedBy(fh: number, request: number): void {
		Atomics.store(this.#cells, this.#at(fh) + LOCKED_BY, request);
	}

	/** Returns the value stored by `setLockedBy`. */
	lockedBy(fh: number): number {
		return Atomics.load(this.#cells, this.#at(fh) + LOCKED_BY);
	}

	/** Records the thread that opened the file. Call it before the kernel learns of the handle, which then need not be pinned. */
	setOpener(fh: number, threadId: number): void {
		Atomics.store(this.#cells, this.#at(fh) + OPENER, threadId);
	}

	/** Records the process and the user that got a lock through the handle. */
	setLocker(fh: number, pid: number, uid: number): void {
		Atomics.store(this.#cells, this.#at(fh) + LOCKER_PID, pid);
		Atomics.store(this.#cells, this.#at(fh) + LOCKER_UID, uid);
	}

	/** Whether the handle has not been released. */
	isOpen(fh: number): boolean {
		return Atomics.load(this.#cells, this.#at(fh) + STATE) === STATE_OPEN;
	}

	/**
	 * Returns the connection epoch since which all bricks have held the handle's locks: 0 if none is recorded, negative
	 * if they are lost.
	 */
	sinceOf(fh: number): number {
		return Atomics.load(this.#cells, this.#at(fh) + SINCE);
	}

	/** Records the connection epoch of a new lock. If the handle already holds locks, their earlier epoch is kept. */
	had(fh: number, epoch: number): void {
		Atomics.compareExchange(this.#cells, this.#at(fh) + SINCE, 0, epoch);
	}

	/** Records that all bricks hold the handle's locks as of this connection epoch. The handle need not be pinned. */
	known(fh: number, epoch: number): void {
		this.#mark(fh, epoch);
	}

	/** Records that another client may have held the handle's locks. The handle need not be pinned. */
	lose(fh: number): void {
		this.#mark(fh, LOST);
	}

	/** Whether the handle's locks are marked as lost. */
	isLost(fh: number): boolean {
		return this.sinceOf(fh) < 0;
	}

	/** Returns true exactly once after the handle's locks are lost, and wakes `awaitLossReported`. */
	isNews(fh: number): boolean {
		const at = this.#at(fh) + SINCE;
		const isNews = Atomics.compareExchange(this.#cells, at, LOST, TOLD) === LOST;
		if (isNews) Atomics.notify(this.#cells, at);
		return isNews;
	}

	/** Blocks until `markLossReported` has been called for a lost lock, for at most `timeoutMs`. */
	awaitNews(fh: number, forMs: number): void {
		Atomics.wait(this.#cells, this.#at(fh) + SINCE, LOST, forMs);
	}

	/**
	 * Clears the lock state after an unlock, unless the handle still holds a flock(2) lock. The handle need not be
	 * pinned.
	 */
	letGo(fh: number): void {
		if (this.flockOf(fh) === 0) this.#mark(fh, 0);
	}

	#mark(fh: number, since: number): void {
		const cells = this.#cells;
		const at = this.#at(fh);
		this.#lock.run(() => {
			const isIt = cells[at + SEQUENCE] === fh >>> SLOT_BITS && cells[at + STATE] === STATE_OPEN;
			// A lost lock stays lost until it is released.
			if (isIt && (since === 0 || !this.isLost(fh))) Atomics.store(cells, at + SINCE, since);
		});
	}

	#at(fh: number): number {
		return (fh & SLOT_MASK) * WORDS;
	}
}
