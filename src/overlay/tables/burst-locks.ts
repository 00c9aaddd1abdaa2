/**
 * The locks that a burst of creations holds on all names of a directory, so that it need not lock each name.
 *
 * A lock lasts as long as its descriptor, and a descriptor stays open while a request uses it. So a creation is never
 * without a lock, whatever the leases say. Time is divided into slices, and a lock serves only the slice in which it was
 * requested. That bounds the wait of another node's RENAME_NOREPLACE. A slice is also much shorter than a client needs to
 * reconnect, so a brick that has dropped the lock gets none of its creations.
 */
import {type Errno} from '../../system/posix/errno.ts';
import {close} from '../../system/posix/files.ts';
import {times} from '../../system/times.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {createDirectoryBuffer, DirectoryCache} from './directory-fds.ts';

export const SLICE_MS = times.reconnectMs / 12;
/** A lock costs as many requests as one and a half locks of single names. */
const BURST_GAP_MS = SLICE_MS / 2;
/** A save by rename creates two names, and is no burst. */
const BURST_MIN_CREATIONS = 3;
/** The number of directories that can be locked at once. */
const LOCKS_MAX = 4;

// The 8-byte fields that describe the latest creations. A race between threads only misjudges a burst.
const RANGE = 0;
const CREATED_AT = 1;
const CREATIONS = 2;
const FIELDS = 3;

/** Allocates the shared memory for `BurstLocks`. */
export const createBurstBuffers = () => ({
	bursts: new SharedArrayBuffer(FIELDS * Float64Array.BYTES_PER_ELEMENT),
	burstLocks: createDirectoryBuffer(LOCKS_MAX),
});

/** One thread's view of the locks. A `range` is a number below 2^31 that identifies the bytes of a directory's names. */
export class BurstLocks {
	readonly #burst: Float64Array;
	readonly #descriptors: DirectoryCache;
	readonly #now: () => number;

	constructor({bursts, burstLocks}: ReturnType<typeof createBurstBuffers>, now: () => number = monotonicMs) {
		this.#burst = new Float64Array(bursts);
		this.#descriptors = new DirectoryCache(burstLocks);
		this.#now = now;
	}

	/** Counts a creation, and returns whether it continues a burst. */
	countCreation(range: number): boolean {
		const [burst, nowMs] = [this.#burst, this.#now()];
		const continues = burst[RANGE] === range && nowMs - burst[CREATED_AT]! < BURST_GAP_MS;
		burst.set([range, nowMs, continues ? burst[CREATIONS]! + 1 : 1]);
		return burst[CREATIONS]! >= BURST_MIN_CREATIONS;
	}

	/**
	 * Runs `create` under the lock of a directory.
	 * @param lock Called if the lock is not held. Returns a new descriptor that holds it, or a negative errno.
	 * @returns The result of `create`, or the error of `lock`.
	 */
	use<T>(range: number, generation: number, lock: () => number, create: () => T): T | Errno {
		try {
			return this.#descriptors.use({nodeid: this.#slice, inodeGeneration: range, generation}, lock, create);
		} finally {
			this.releaseExpired(generation);
		}
	}

	/** Releases the locks of earlier slices that no request uses. */
	releaseExpired(generation: number): void {
		for (const fd of this.#descriptors.sweep(generation, this.#slice)) close(fd);
	}

	/** Ends the burst, and releases all locks that no request uses. */
	release(generation: number): void {
		this.#burst[CREATIONS] = 0;
		for (const fd of this.#descriptors.sweep(generation)) close(fd);
	}

	/** Returns the time until `releaseExpired` is due; Infinity if no lock is held. */
	getRemainingMs(generation: number): number {
		return this.#descriptors.hasGeneration(generation) ? SLICE_MS - (this.#now() % SLICE_MS) : Infinity;
	}

	/** Never 0, which marks a free entry of the cache. */
	get #slice(): number {
		return 1 + (Math.floor(this.#now() / SLICE_MS) % 2 ** 30);
	}
}
