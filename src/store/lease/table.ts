/** This node's lease and what it covers, in memory that all threads share. Times are from `monotonicMs`. */
import {SharedLock} from '../../system/util/shared-lock.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {BarrierTable, BARRIER_TABLE_SLOTS} from './barrier-table.ts';
import {LEASE_MARGIN_MS, LEASE_MS, WHOLE_TREE, type Scope, overlapsScope} from './protocol.ts';

/** How a read was served: from the mirror under a lease, from the servers under a lease, or without a lease. */
export const READ_SOURCES = ['mirror', 'lease', 'uncached'] as const;
export type ReadSource = (typeof READ_SOURCES)[number];

/** The result of one check on the servers. */
export interface LeaseCheck {
	/** When the check was sent. */
	readonly startMs: number;
	/** From `computeTreeVersion`; 0n if the check has failed. */
	readonly version: bigint;
}

/** What a lease covers if its check has found this version. */
export interface LeaseCoverage {
	/** From `computeTreeVersion`. */
	readonly version: bigint;
	/** From `computeLayout`. */
	readonly layout: number;
	/** The scopes that other nodes may change. */
	readonly foreign: readonly Scope[];
	/** The scopes in which the mirror may lack a change. */
	readonly outdated: readonly Scope[];
}

/** Where a request may read, and until when its result may be cached. */
export interface Lease {
	readonly source: ReadSource;
	readonly endMs: number;
	/** If two leases have the same value other than 0, no directory of the scope has lost its name between them. */
	readonly period: number;
}

// Indexes of 8-byte slots. The first holds the lock and, in its second half, the number of completed checks.
const CHECKED_AT = 1;
const CHECKED_VERSION = 2;
const NEXT_CHECK_AT = 3;
const CHECKING_SINCE = 4;
const COVERED_VERSION = 5;
const LAYOUT = 6;
const PERIOD = 7;
const STAMP_REQUESTS = 8;
const DIRECTORY_CHANGES = 9;
const RECALLED_AT = 10;
/** The start of the last check that has given a request a lease. */
const LEASED_AT = 11;
const OPENED_AT = 12;
const READ_COUNTS = 13;
/** Each list of scopes starts with its length. A longer list is replaced by the whole tree. */
const SCOPES_MAX = 255;
const FOREIGN = READ_COUNTS + READ_SOURCES.length;
const OUTDATED = FOREIGN + 1 + SCOPES_MAX;
const SLOTS = OUTDATED + 1 + SCOPES_MAX;
const COMPLETED_CHECKS_WORD = 1;

const USABLE_MS = LEASE_MS - LEASE_MARGIN_MS;
/** Checks that do not lead to a lease take at most this fraction of the time, or they would add to an overload. */
const CHECK_DUTY_CYCLE = 1 / 16;
const CHECK_INTERVAL_MAX_MS = 250;
export const NO_LEASE: Lease = {source: 'uncached', endMs: 0, period: 0};

/** Allocates the shared memory for `LeaseTable`. */
export const createLeaseBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer((SLOTS + BARRIER_TABLE_SLOTS) * Float64Array.BYTES_PER_ELEMENT);

/** One thread's view of the table. A scope is always given with the layout in which it was determined. */
export class LeaseTable {
	readonly barriers: BarrierTable;
	/** The clock of all times in the shared tables. Unlike the node's clock, it has the same origin in all threads. */
	readonly now: () => number;
	readonly #numbers: Float64Array;
	readonly #versions: BigInt64Array;
	readonly #words: Int32Array;
	readonly #lock: SharedLock;

	constructor(buffer: SharedArrayBuffer, now: () => number = monotonicMs) {
		this.#numbers = new Float64Array(buffer);
		this.#versions = new BigInt64Array(buffer);
		this.#words = new Int32Array(buffer);
		this.#lock = new SharedLock(this.#words, 0);
		this.now = now;
		this.barriers = new BarrierTable(buffer, SLOTS * Float64Array.BYTES_PER_ELEMENT);
	}

	/** The latest layout that this node knows; 0 if there is none. */
	get layout(): number {
		return Atomics.load(this.#words, 2 * LAYOUT);
	}

	/** Whether a check that started after this time has found a version that is not covered. */
	hasFoundOtherVersion(sinceMs: number): boolean {
		return this.#lock.run(
			() => this.#numbers[CHECKED_AT]! >= sinceMs && !this.#isCovered(this.#versions[CHECKED_VERSION]!),
		);
	}

	/** Returns the lease for a scope, or undefined if a new check is due. */
	getLease(scope: Scope, layout: number): Lease | undefined {
		return this.#lock.run(() => {
			if (this.#includes(FOREIGN, scope, layout)) return NO_LEASE;
			const startMs = this.#numbers[CHECKED_AT]!;
			const nowMs = this.now();
			if (startMs === 0 || nowMs >= this.#numbers[NEXT_CHECK_AT]!) return undefined;
			if (nowMs >= startMs + USABLE_MS) return NO_LEASE;
			return this.#toLease({startMs, version: this.#versions[CHECKED_VERSION]!}, scope, layout);
		});
	}

	/**
	 * Makes a check, unless another thread's check is under way and completes in time. Only for worker threads.
	 * @param readVersion Returns `LeaseCheck.version`.
	 * @returns The lease. It holds for the request that made the check even if it has already ended, because the check
	 *   saw the tree at a moment within that request.
	 */
	check(scope: Scope, layout: number, readVersion: () => bigint): Lease {
		const completed = Atomics.load(this.#words, COMPLETED_CHECKS_WORD);
		const waitMs = this.#lock.run(() => {
			const remainingMs = this.#numbers[CHECKING_SINCE]! + USABLE_MS - this.now();
			if (remainingMs <= 0) this.#numbers[CHECKING_SINCE] = this.now();
			return remainingMs;
		});
		if (waitMs > 0) {
			Atomics.wait(this.#words, COMPLETED_CHECKS_WORD, completed, waitMs);
			const shared = this.getLease(scope, layout);
			if (shared !== undefined) return shared;
		}
		const check = {startMs: this.now(), version: readVersion()};
		const lease = this.#lock.run(() => {
			this.#recordCheck(check);
			return this.#includes(FOREIGN, scope, layout) ? NO_LEASE : this.#toLease(check, scope, layout);
		});
		Atomics.add(this.#words, COMPLETED_CHECKS_WORD, 1);
		Atomics.notify(this.#words, COMPLETED_CHECKS_WORD);
		return lease;
	}

	#recordCheck({startMs, version}: LeaseCheck): void {
		if (startMs < this.#numbers[CHECKED_AT]!) return;
		const pauseMs = Math.min(CHECK_INTERVAL_MAX_MS, (this.now() - startMs) / CHECK_DUTY_CYCLE);
		this.#numbers[NEXT_CHECK_AT] = startMs + Math.max(USABLE_MS, this.#isCovered(version) ? 0 : pauseMs);
		this.#numbers[CHECKING_SINCE] = -Infinity;
		this.#numbers[CHECKED_AT] = startMs;
		this.#versions[CHECKED_VERSION] = version;
	}

	#isCovered(version: bigint): boolean {
		return version !== 0n && version === this.#versions[COVERED_VERSION];
	}

	#includes(list: number, scope: Scope, layout: number): boolean {
		const length = this.#numbers[list]!;
		return (
			length > 0 &&
			overlapsScope(
				this.#numbers.subarray(list + 1, list + 1 + length),
				layout === this.layout ? scope : WHOLE_TREE,
			)
		);
	}

	#toLease({startMs, version}: LeaseCheck, scope: Scope, layout: number): Lease {
		if (!this.#isCovered(version) || startMs < this.#numbers[RECALLED_AT]!) return NO_LEASE;
		this.#numbers[LEASED_AT] = Math.max(startMs, this.#numbers[LEASED_AT]!);
		const source = this.#includes(OUTDATED, scope, layout) ? 'lease' : 'mirror';
		return {
			source,
			endMs: startMs + USABLE_MS,
			period: this.#numbers[DIRECTORY_CHANGES] === 0 ? this.#numbers[PERIOD]! : 0,
		};
	}

	/** Call before the lease is acquired for a request that may open a file or a directory from the mirror. */
	noteOpen(): void {
		this.#lock.run(() => (this.#numbers[OPENED_AT] = this.now()));
	}

	/**
	 * Grants no further lease from the checks that have begun so far.
	 * @returns For how long the kernel may cache under the earlier leases, and for how long the files that were opened
	 *   from the mirror may lack a descriptor on the servers. Negative if that has ended.
	 */
	recall(): {readonly cachedMs: number; readonly openingMs: number} {
		return this.#lock.run(() => {
			const nowMs = (this.#numbers[RECALLED_AT] = this.now());
			return {
				cachedMs: this.#numbers[LEASED_AT]! + LEASE_MS - nowMs,
				openingMs: this.#numbers[OPENED_AT]! + LEASE_MS - nowMs,
			};
		});
	}

	/** Whether a request must know its scope, because the coverage has exceptions. Only a hint. */
	get isPartial(): boolean {
		return this.#numbers[OUTDATED] !== 0;
	}

	/** Whether the last proof has excluded a scope from the mirror. Only a hint. */
	isOutdated(scope: Scope, layout: number): boolean {
		return this.#includes(OUTDATED, scope, layout);
	}

	/** Publishes the result of a proof. */
	setCoverage({version, layout, foreign, outdated}: LeaseCoverage): void {
		this.#lock.run(() => {
			if (version !== this.#versions[COVERED_VERSION]) {
				this.#numbers[PERIOD]!++;
				this.#numbers[NEXT_CHECK_AT] = this.#numbers[CHECKED_AT]! + USABLE_MS;
			}
			this.#versions[COVERED_VERSION] = version;
			Atomics.store(this.#words, 2 * LAYOUT, layout);
			this.#store(FOREIGN, foreign);
			this.#store(OUTDATED, outdated);
		});
	}

	/** Runs this node's removal or rename of a directory, which ends the current `Lease.period`. */
	whileChangingDirectory<T>(run: () => T): T {
		this.#lock.run(() => {
			this.#numbers[DIRECTORY_CHANGES]!++;
			this.#numbers[PERIOD]!++;
		});
		try {
			return run();
		} finally {
			this.#lock.run(() => this.#numbers[DIRECTORY_CHANGES]!--);
		}
	}

	/**
	 * Counts a request that may update the kernel's attributes of the writers' directory, until disposal.
	 * @returns `isAlone`: whether no earlier one is under way; see `STAMP_LOOKUPS`.
	 */
	trackStampRequest(): Disposable & {readonly isAlone: boolean} {
		return {
			isAlone: Atomics.add(this.#words, 2 * STAMP_REQUESTS, 1) === 0,
			[Symbol.dispose]: () => void Atomics.sub(this.#words, 2 * STAMP_REQUESTS, 1),
		};
	}

	/** Stops reads from the mirror until the next proof. */
	excludeMirror(): void {
		this.#lock.run(() => this.#store(OUTDATED, [WHOLE_TREE]));
	}

	#store(list: number, scopes: readonly Scope[]): void {
		const unique = new Set(scopes);
		this.#numbers.set(unique.size > SCOPES_MAX ? [1, WHOLE_TREE] : [unique.size, ...unique], list);
	}

	/** Counts a read request for the metrics. */
	countRead(source: ReadSource): void {
		Atomics.add(this.#versions, READ_COUNTS + READ_SOURCES.indexOf(source), 1n);
	}

	/** Returns the number of read requests that a source has served. */
	getReadCount(source: ReadSource): number {
		return Number(Atomics.load(this.#versions, READ_COUNTS + READ_SOURCES.indexOf(source)));
	}
}
