/** This node's lease and announcement, in memory that all threads share. Times are from `monotonicMs`. */
import {SharedLock} from '../../system/util/shared-lock.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {LEASE_MARGIN_MS, LEASE_MS} from './protocol.ts';

/** How a read was served: from the mirror under a lease, from the servers under a lease, or without a lease. */
export const READ_SOURCES = ['mirror', 'lease', 'uncached'] as const;
export type ReadSource = (typeof READ_SOURCES)[number];

/** The result of one check on the servers. */
export interface LeaseCheck {
	/** When the check was sent. */
	readonly startMs: number;
	/** Whether no other node was announced. */
	readonly isGranted: boolean;
	/** From `computeTreeVersion`; 0n if any node was announced, including this one. */
	readonly version: bigint;
}

/** Where a request may read, and until when its result may be cached. */
export interface Lease {
	readonly source: ReadSource;
	readonly endMs: number;
}

// Indexes of 8-byte slots. The first holds the lock.
const CHECKED_AT = 1;
const IS_GRANTED = 2;
const VERSION = 3;
const MIRROR_VERSION = 4;
const HOLDS = 5;
const CHANGED_AT = 6;
const ANNOUNCED_UNTIL = 7;
const ANNOUNCEMENT_SERIAL = 8;
const NEXT_CHECK_AT = 9;
const READ_COUNTS = 10;
const SLOTS = READ_COUNTS + READ_SOURCES.length;

const USABLE_MS = LEASE_MS - LEASE_MARGIN_MS;
/** Checks that do not lead to the mirror take at most this fraction of the time, or they would add to an overload. */
const CHECK_DUTY_CYCLE = 1 / 16;
const CHECK_INTERVAL_MAX_MS = 250;
const NO_LEASE: Lease = {source: 'uncached', endMs: 0};

/** Allocates the shared memory for `LeaseTable`. */
export const createLeaseBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer(SLOTS * Float64Array.BYTES_PER_ELEMENT);

/** One thread's view of the table. */
export class LeaseTable {
	readonly #numbers: Float64Array;
	readonly #versions: BigInt64Array;
	readonly #lock: SharedLock;
	readonly #now: () => number;

	constructor(buffer: SharedArrayBuffer, now: () => number = monotonicMs) {
		this.#numbers = new Float64Array(buffer);
		this.#versions = new BigInt64Array(buffer);
		this.#lock = new SharedLock(new Int32Array(buffer), 0);
		this.#now = now;
	}

	/** Returns the result of the last check, or undefined if a new check is due. */
	getLease(): Lease | undefined {
		return this.#lock.run(() => {
			const startMs = this.#numbers[CHECKED_AT]!;
			const nowMs = this.#now();
			if (startMs === 0 || nowMs >= this.#numbers[NEXT_CHECK_AT]!) return undefined;
			if (nowMs >= startMs + USABLE_MS) return NO_LEASE;
			const isGranted = this.#numbers[IS_GRANTED] === 1;
			return this.#toLease({startMs, isGranted, version: this.#versions[VERSION]!});
		});
	}

	/**
	 * Stores a check unless another thread has stored a later one.
	 * @returns The lease. It holds for the request that made the check even if it has already ended, because the check
	 *   saw the tree at a moment within that request.
	 */
	recordCheck(check: LeaseCheck): Lease {
		return this.#lock.run(() => {
			const lease = this.#toLease(check);
			if (check.startMs > this.#numbers[CHECKED_AT]!) {
				const pauseMs = Math.min(CHECK_INTERVAL_MAX_MS, (this.#now() - check.startMs) / CHECK_DUTY_CYCLE);
				this.#numbers[NEXT_CHECK_AT] =
					check.startMs + Math.max(USABLE_MS, lease.source === 'mirror' ? 0 : pauseMs);
				this.#numbers[CHECKED_AT] = check.startMs;
				this.#numbers[IS_GRANTED] = Number(check.isGranted);
				this.#versions[VERSION] = check.version;
			}
			return lease;
		});
	}

	#toLease({startMs, isGranted, version}: LeaseCheck): Lease {
		if (!isGranted) return NO_LEASE;
		const isMirrorCurrent = version !== 0n && version === this.#versions[MIRROR_VERSION];
		return {source: isMirrorCurrent ? 'mirror' : 'lease', endMs: startMs + USABLE_MS};
	}

	/** Records that the mirror has every change up to this version of the tree. */
	setMirrorVersion(version: bigint): void {
		this.#lock.run(() => (this.#versions[MIRROR_VERSION] = version));
	}

	/** Counts a read request for the metrics. */
	countRead(source: ReadSource): void {
		Atomics.add(this.#versions, READ_COUNTS + READ_SOURCES.indexOf(source), 1n);
	}

	/** Returns the number of read requests that a source has served. */
	getReadCount(source: ReadSource): number {
		return Number(Atomics.load(this.#versions, READ_COUNTS + READ_SOURCES.indexOf(source)));
	}

	/** Runs a request that may change the tree or queue a journal record. The announcement is not ended meanwhile. */
	hold<T>(run: () => T): T {
		this.#lock.run(() => this.#numbers[HOLDS]!++);
		try {
			return run();
		} finally {
			this.#lock.run(() => this.#numbers[HOLDS]!--);
		}
	}

	/** Records that a change has just ended. */
	recordChange(): void {
		this.#lock.run(() => (this.#numbers[CHANGED_AT] = this.#now()));
	}

	/**
	 * Identifies the current period in which this node is announced and no other node has a lease; 0 outside of one. If
	 * the value is the same before and after a change, the whole change was announced.
	 */
	get announcement(): number {
		return this.#lock.run(() => (this.#isAnnounced() ? this.#numbers[ANNOUNCEMENT_SERIAL]! : 0));
	}

	#isAnnounced(): boolean {
		return this.#now() < this.#numbers[ANNOUNCED_UNTIL]!;
	}

	/** How much longer the announcement is valid; negative if there is none. */
	get announcedForMs(): number {
		return this.#lock.run(() => this.#numbers[ANNOUNCED_UNTIL]! - this.#now());
	}

	/** Begins a period. Call once the leases that preceded the announcement have ended. */
	beginAnnouncement(untilMs: number): void {
		this.#lock.run(() => {
			this.#numbers[ANNOUNCEMENT_SERIAL]!++;
			this.#numbers[ANNOUNCED_UNTIL] = untilMs;
			this.#numbers[CHANGED_AT] = this.#now();
		});
	}

	/** Extends the current period. Returns false if it has already ended. */
	extendAnnouncement(untilMs: number): boolean {
		return this.#lock.run(() => {
			const isAnnounced = this.#isAnnounced();
			if (isAnnounced) this.#numbers[ANNOUNCED_UNTIL] = untilMs;
			return isAnnounced;
		});
	}

	/** Ends the period if no request holds it and nothing has changed for `idleMs`. Returns whether it has ended. */
	endAnnouncementIfIdle(idleMs: number): boolean {
		return this.#lock.run(() => {
			const isIdle = this.#numbers[HOLDS] === 0 && this.#now() - this.#numbers[CHANGED_AT]! >= idleMs;
			if (isIdle) this.#numbers[ANNOUNCED_UNTIL] = 0;
			return isIdle;
		});
	}
}
