/** The handles that hold locks, in the table of handles: since when all bricks know the locks, and whether these were lost. */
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
/** Lost, and the log says so. */
const TOLD = -2;

/** Handles passed to its methods must be pinned, unless a method says otherwise. */
export class HeldLocks {
	readonly #cells: Int32Array;
	readonly #lock: SharedLock;

	constructor(buffers: HandleBuffers) {
		this.#cells = new Int32Array(buffers.handles);
		this.#lock = new SharedLock(this.#cells, LOCK);
	}

	/** To be called after a lock was taken. @returns whether to wake the root thread, which looks after locks */
	added(): boolean {
		return Atomics.exchange(this.#cells, LOCKED, 1) === 0;
	}

	/** Whether there may be locks to look after. */
	get watched(): boolean {
		return Atomics.load(this.#cells, LOCKED) === 1;
	}

	/** Handles that hold locks. When there are none, the next lock wakes the root thread. */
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

	/** Runs `change` while no other thread changes the handle's locks. It may hang with the mount, as it would alone. */
	exclusively<T>(fh: number, change: () => T): T {
		return new SharedLock(this.#cells, this.#at(fh) + LOCKING).run(change);
	}

	/** Notes the flock(2) lock of the handle. @param operation LOCK.SH, LOCK.EX or 0 */
	setFlock(fh: number, operation: number): void {
		Atomics.store(this.#cells, this.#at(fh) + FLOCK, operation);
	}

	flockOf(fh: number): number {
		return Atomics.load(this.#cells, this.#at(fh) + FLOCK);
	}

	/** Notes which request got a lock last. @param request as `LockRequest` has it */
	setLockedBy(fh: number, request: number): void {
		Atomics.store(this.#cells, this.#at(fh) + LOCKED_BY, request);
	}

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

	/** The epoch of connections in which all bricks learnt the handle's locks; 0: not known; below 0: the locks are lost. */
	sinceOf(fh: number): number {
		return Atomics.load(this.#cells, this.#at(fh) + SINCE);
	}

	/** Notes a new lock. If the handle had others, their earlier epoch stays. @param epoch of BrickConnections in which it was taken */
	had(fh: number, epoch: number): void {
		Atomics.compareExchange(this.#cells, this.#at(fh) + SINCE, 0, epoch);
	}

	/** Notes that all bricks know the handle's locks now. The handle need not be pinned. @param epoch as for `had` */
	known(fh: number, epoch: number): void {
		this.#mark(fh, epoch);
	}

	/** Notes that another client may have had the handle's locks. The handle need not be pinned. */
	lose(fh: number): void {
		this.#mark(fh, LOST);
	}

	isLost(fh: number): boolean {
		return this.sinceOf(fh) < 0;
	}

	/** Whether the handle's locks are lost and this is the first call since. Wakes `awaitNews`. */
	isNews(fh: number): boolean {
		const at = this.#at(fh) + SINCE;
		const isNews = Atomics.compareExchange(this.#cells, at, LOST, TOLD) === LOST;
		if (isNews) Atomics.notify(this.#cells, at);
		return isNews;
	}

	/** Sleeps until `isNews` has been called for a lost lock, for `forMs` at most. */
	awaitNews(fh: number, forMs: number): void {
		Atomics.wait(this.#cells, this.#at(fh) + SINCE, LOST, forMs);
	}

	/** Notes that a lock has ended. Unless the handle still holds one by flock(2), it is as good as new. It need not be pinned. */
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
