/** The barriers that this node has last found in the volume, in shared memory (ADR-0096). Times are from `monotonicMs`. */
import {crc32} from 'node:zlib';
import {type Errno} from '../../system/posix/errno.ts';
import {SharedLock} from '../../system/util/shared-lock.ts';
import {type Scope, WHOLE_TREE, parseAnnouncement, isBarrier} from './protocol.ts';

// Indexes of 8-byte slots. The first holds the lock.
const READ_VERSION = 1;
const READ_AT = 2;
const LISTED_VERSION = 3;
const LISTED_AT = 4;
const BARRED_AT = 5;
/** A checksum of the barriers' names, and until when requests wait for these barriers. */
const NAMES = 6;
const DEADLINE = 7;
/** A version without a barrier, under which the journals have been read. */
const FOLLOWED_VERSION = 8;
const RECALLED_AT = 9;
const SCOPE_COUNT = 10;
const SCOPES = 11;
/** A longer list is replaced by the whole tree. */
const SCOPES_MAX = 64;
export const BARRIER_TABLE_SLOTS = SCOPES + SCOPES_MAX;

/** One thread's view of the table. A barrier is followed by a new version, so a listing holds until that changes. */
export class BarrierTable {
	readonly #numbers: Float64Array;
	readonly #versions: BigInt64Array;
	readonly #lock: SharedLock;

	/** @param offset Of BARRIER_TABLE_SLOTS slots in the buffer, in bytes. */
	constructor(buffer: SharedArrayBuffer, offset: number) {
		this.#numbers = new Float64Array(buffer, offset);
		this.#versions = new BigInt64Array(buffer, offset);
		this.#lock = new SharedLock(new Int32Array(buffer, offset), 0);
	}

	/** Records `WritersState.version`, as read by a request that began at `atMs`. */
	recordVersion(version: bigint, atMs: number): void {
		this.#lock.run(() => {
			if (atMs < this.#numbers[READ_AT]!) return;
			this.#numbers[READ_AT] = atMs;
			this.#versions[READ_VERSION] = version;
		});
	}

	/** Returns the version if it has been read since this time. */
	getVersion(sinceMs: number): bigint | undefined {
		return this.#lock.run(() =>
			this.#numbers[READ_AT]! >= sinceMs ? this.#versions[READ_VERSION] : undefined,
		);
	}

	/** Records the announcements that were listed after `version` was read, and after `atMs`. */
	recordListing(version: bigint, atMs: number, names: readonly string[]): void {
		const found = names.filter(isBarrier).sort();
		const barriers = found.map(name => parseAnnouncement(name)!);
		const scopes = barriers.length > SCOPES_MAX ? [WHOLE_TREE] : barriers.map(({scope}) => scope);
		const [numbers, checksum] = [this.#numbers, crc32(found.join())];
		this.#lock.run(() => {
			if (atMs < numbers[LISTED_AT]!) return;
			if (numbers[SCOPE_COUNT]! + scopes.length > 0) numbers[BARRED_AT] = Math.max(atMs, numbers[BARRED_AT]!);
			if (checksum !== numbers[NAMES])
				numbers.set(
					[checksum, atMs + 1000 * Math.max(0, ...barriers.map(each => each.barrierSeconds!))],
					NAMES,
				);
			numbers.set([scopes.length, ...scopes], SCOPE_COUNT);
			numbers[LISTED_AT] = atMs;
			this.#versions[LISTED_VERSION] = version;
		});
	}

	/** Records that a barrier has been added, which the checks that have begun until `atMs` may have missed. */
	recall(atMs: number): void {
		this.#lock.run(() => (this.#numbers[RECALLED_AT] = this.#numbers[BARRED_AT] = atMs));
	}

	/** The last argument of `recall`. No check from before that time may be used. */
	get recalledAtMs(): number {
		return this.#numbers[RECALLED_AT]!;
	}

	/**
	 * Whether the table has been confirmed since this time, and since the last recall. Only a listing shows that a barrier
	 * is gone.
	 */
	isCurrent(sinceMs: number): boolean {
		const [numbers, versions] = [this.#numbers, this.#versions];
		return this.#lock.run(() => {
			const fromMs = Math.max(sinceMs, numbers[RECALLED_AT]!);
			return (
				numbers[LISTED_AT]! >= fromMs ||
				(numbers[SCOPE_COUNT] === 0 &&
					numbers[READ_AT]! >= fromMs &&
					versions[READ_VERSION] === versions[LISTED_VERSION])
			);
		});
	}

	/**
	 * Reads the journals, unless no transaction can have ended since an earlier call.
	 * @param sinceMs As for `isCurrent`.
	 * @returns 0, or the error of `readJournals`.
	 */
	followCommits(sinceMs: number, readJournals: () => 0 | Errno): 0 | Errno {
		const [numbers, versions] = [this.#numbers, this.#versions];
		const version = this.isCurrent(sinceMs)
			? this.#lock.run(() => (numbers[SCOPE_COUNT] === 0 ? versions[LISTED_VERSION]! : 0n))
			: 0n;
		if (version !== 0n && version === Atomics.load(versions, FOLLOWED_VERSION)) return 0;
		const result = readJournals();
		if (result === 0) Atomics.store(versions, FOLLOWED_VERSION, version);
		return result;
	}

	/** The scopes that have a barrier. */
	get scopes(): readonly Scope[] {
		const numbers = this.#numbers;
		return numbers[SCOPE_COUNT] === 0
			? []
			: this.#lock.run(() => [...numbers.subarray(SCOPES, SCOPES + numbers[SCOPE_COUNT]!)]);
	}

	/** When waiting requests fail, because the transaction is stuck. */
	get deadlineMs(): number {
		return this.#numbers[DEADLINE]!;
	}

	/** When a listing or a recall last showed a barrier; 0 if none has. */
	get barredAtMs(): number {
		return this.#numbers[BARRED_AT]!;
	}
}
