/**
 * The quota of the tree, and this node's estimate of the usage (ADR-0089). The usage is the size of the mirror's
 * contents, so holes count, and so does each hard link.
 *
 * The mirror lags, so local changes are added to the estimate at once. After an update, the mirror has the changes from
 * before that update, and an unknown part of the later ones. That gives a range for the usage, and the estimate is
 * clamped to it. No local change counts twice, and the estimate is exact after an update without a local change.
 */
import {type QuotaUsage} from '../../membership/space.ts';

/** 0 without a quota. */
const LIMIT = 0;
const USED = 1;
const IS_KNOWN = 2;
/** The sums of all positive and of all negative local changes. */
const ADDED = 3;
const FREED = 4;
const SLOT_COUNT = 5;

/** Allocates the shared memory for `TreeQuota`, without a limit. */
export const createQuotaBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer(SLOT_COUNT * BigInt64Array.BYTES_PER_ELEMENT);

/** One thread's view of the quota. All sizes are in bytes. */
export class TreeQuota {
	readonly #slots: BigInt64Array;
	/** The values of ADDED and FREED up to which the mirror has all local changes. */
	#mirrored = {added: 0, freed: 0};

	constructor(buffer = createQuotaBuffer()) {
		this.#slots = new BigInt64Array(buffer);
	}

	#load(slot: number): number {
		return Number(Atomics.load(this.#slots, slot));
	}

	/** Undefined with the local backend, which has no mirror. */
	get limitBytes(): number | undefined {
		return this.#load(LIMIT) || undefined;
	}

	/** Undefined while the mirror is missing or cannot be updated. */
	get usedBytes(): number | undefined {
		return this.#load(IS_KNOWN) === 0 ? undefined : Math.max(0, this.#load(USED));
	}

	setLimit(bytes: number): void {
		Atomics.store(this.#slots, LIMIT, BigInt(bytes));
	}

	setUsageKnown(isKnown: boolean): void {
		Atomics.store(this.#slots, IS_KNOWN, BigInt(isKnown));
	}

	/** Whether the tree may grow by this much. An unknown usage counts as 0, so that a failed disk blocks no write. */
	hasRoomFor(bytes: number): boolean {
		return bytes <= 0 || (this.usedBytes ?? 0) + bytes <= (this.limitBytes ?? Infinity);
	}

	/** Counts a local change. `bytes` is negative if the tree has shrunk. */
	add(bytes: number): void {
		Atomics.add(this.#slots, bytes > 0 ? ADDED : FREED, BigInt(Math.abs(bytes)));
		Atomics.add(this.#slots, USED, BigInt(bytes));
	}

	/**
	 * Call before the follower applies the queued changes.
	 * @returns A function to call afterwards, with the mirror's size and whether every file could be read.
	 */
	beginMirrorUpdate(): (mirrorBytes: number, isComplete: boolean) => void {
		const before = {added: this.#load(ADDED), freed: this.#load(FREED)};
		return (mirrorBytes, isComplete) => {
			const [used, added, freed] = [this.#load(USED), this.#load(ADDED), this.#load(FREED)];
			// A file cannot be read while it grows. One that is unreadable for another cause must not widen the range forever.
			if (isComplete || (added === before.added && freed === before.freed)) this.#mirrored = before;
			const least = mirrorBytes - (freed - this.#mirrored.freed);
			const most = mirrorBytes + (added - this.#mirrored.added);
			Atomics.add(this.#slots, USED, BigInt(Math.min(Math.max(used, least), most) - used));
		};
	}

	/** Returns the quota's section of the status report; undefined without a quota. */
	report(): QuotaUsage | undefined {
		const {limitBytes, usedBytes = null} = this;
		return limitBytes === undefined ? undefined : {usedBytes, limitBytes};
	}
}
