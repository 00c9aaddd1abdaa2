/**
 * The quota of the tree, and this node's estimate of the usage (ADR-0089). The usage is the size of the mirror's
 * contents and the number of its names, so holes count, and so does each hard link.
 *
 * The mirror lags, so local changes are added to the estimate at once. After an update, the mirror has the changes from
 * before that update, and an unknown part of the later ones. That gives a range for the usage, and the estimate is
 * clamped to it. No local change counts twice, and the estimate is exact after an update without a local change.
 */
import {getOverdraftLimit, getUsersLimit, type QuotaUsage, SAVE_BYTES} from '../../membership/space.ts';

/** 0 without a quota. */
const LIMIT = 0;
const USED = 1;
/** The sums of all positive and of all negative local changes. */
const ADDED = 2;
const FREED = 3;
const RESOURCE_SLOTS = 4;

/** These follow the slots of the bytes and of the entries. */
const IS_KNOWN = 2 * RESOURCE_SLOTS;
/** The bytes that users other than root have written beyond their limit since they last had room. */
const OVERDRAWN = IS_KNOWN + 1;
const SLOT_COUNT = OVERDRAWN + 1;

/** Allocates the shared memory for `TreeQuota`, without a limit. */
export const createQuotaBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer(SLOT_COUNT * BigInt64Array.BYTES_PER_ELEMENT);

/** The limit and the estimated usage of bytes or of entries. */
class Resource {
	readonly #slots: BigInt64Array;
	/** The values of ADDED and FREED up to which the mirror has all local changes. */
	#mirrored = {added: 0, freed: 0};

	constructor(slots: BigInt64Array) {
		this.#slots = slots;
	}

	#load(slot: number): number {
		return Number(Atomics.load(this.#slots, slot));
	}

	get limit(): number {
		return this.#load(LIMIT);
	}

	set limit(amount: number) {
		Atomics.store(this.#slots, LIMIT, BigInt(amount));
	}

	get used(): number {
		return Math.max(0, this.#load(USED));
	}

	add(amount: number): void {
		if (amount === 0) return;
		Atomics.add(this.#slots, amount > 0 ? ADDED : FREED, BigInt(Math.abs(amount)));
		Atomics.add(this.#slots, USED, BigInt(amount));
	}

	/** As `TreeQuota.beginMirrorUpdate`. */
	beginMirrorUpdate(): (mirrored: number, isComplete: boolean) => void {
		const before = {added: this.#load(ADDED), freed: this.#load(FREED)};
		return (mirrored, isComplete) => {
			const [used, added, freed] = [this.#load(USED), this.#load(ADDED), this.#load(FREED)];
			// A file cannot be read while it grows. One that is unreadable for another cause must not widen the range forever.
			if (isComplete || (added === before.added && freed === before.freed)) this.#mirrored = before;
			const least = mirrored - (freed - this.#mirrored.freed);
			const most = mirrored + (added - this.#mirrored.added);
			Atomics.add(this.#slots, USED, BigInt(Math.min(Math.max(used, least), most) - used));
		};
	}
}

/** One thread's view of the quota. An unknown usage counts as 0, so that a failed disk blocks no write. */
export class TreeQuota {
	readonly #slots: BigInt64Array;
	readonly #bytes: Resource;
	readonly #entries: Resource;

	constructor(buffer = createQuotaBuffer()) {
		this.#slots = new BigInt64Array(buffer);
		this.#bytes = new Resource(this.#slots);
		this.#entries = new Resource(this.#slots.subarray(RESOURCE_SLOTS));
	}

	/** Undefined with the local backend, which has no mirror. */
	get limitBytes(): number | undefined {
		return this.#bytes.limit || undefined;
	}

	/** Undefined while the mirror is missing or cannot be updated. */
	get usedBytes(): number | undefined {
		return this.#getUsed(this.#bytes);
	}

	#getUsed(resource: Resource): number | undefined {
		return Atomics.load(this.#slots, IS_KNOWN) === 0n ? undefined : resource.used;
	}

	setLimits(bytes: number, entries: number): void {
		[this.#bytes.limit, this.#entries.limit] = [bytes, entries];
	}

	setUsageKnown(isKnown: boolean): void {
		Atomics.store(this.#slots, IS_KNOWN, BigInt(isKnown));
	}

	#hasRoom(resource: Resource, amount: number, uid: number): boolean {
		const limit = resource.limit || Infinity;
		return (
			amount <= 0 || (this.#getUsed(resource) ?? 0) + amount <= (uid === 0 ? limit : getUsersLimit(limit))
		);
	}

	/** Whether a user may add this many bytes. */
	hasRoomFor(bytes: number, uid: number): boolean {
		const hasRoom = this.#hasRoom(this.#bytes, bytes, uid);
		if (hasRoom && bytes > 0 && uid !== 0) Atomics.store(this.#slots, OVERDRAWN, 0n);
		return hasRoom;
	}

	/** Whether a user may add this many names. */
	hasRoomForEntries(count: number, uid: number): boolean {
		return this.#hasRoom(this.#entries, count, uid);
	}

	/** Whether root may add this many bytes in order to complete the replacement of a file. */
	hasRoomToReplace(bytes: number): boolean {
		return (this.usedBytes ?? 0) + bytes <= getOverdraftLimit(this.#bytes.limit);
	}

	/**
	 * Counts bytes that a user other than root needs beyond the limit to complete a save.
	 * @returns False, without counting them, if these users would take more than half of root's reserve.
	 */
	overdraw(bytes: number): boolean {
		const {limit} = this.#bytes;
		const overdrawn = Number(Atomics.load(this.#slots, OVERDRAWN)) + bytes;
		if (overdrawn > Math.max(SAVE_BYTES, (limit - getUsersLimit(limit)) / 2)) return false;
		Atomics.add(this.#slots, OVERDRAWN, BigInt(bytes));
		return true;
	}

	/** Counts a local change. The amounts are negative if the tree has shrunk. */
	add(bytes: number, entries = 0): void {
		this.#bytes.add(bytes);
		this.#entries.add(entries);
	}

	/**
	 * Call before the updater applies the queued changes.
	 * @returns A function to call afterwards, with the mirror's contents and whether every file could be read.
	 */
	beginMirrorUpdate(): (
		mirror: {readonly bytes: number; readonly entries: number},
		isComplete: boolean,
	) => void {
		const [reconcileBytes, reconcileEntries] = [
			this.#bytes.beginMirrorUpdate(),
			this.#entries.beginMirrorUpdate(),
		];
		return ({bytes, entries}, isComplete) => {
			reconcileBytes(bytes, isComplete);
			reconcileEntries(entries, isComplete);
		};
	}

	/** Returns the quota's section of the status report; undefined without a quota. */
	report(): QuotaUsage | undefined {
		const {limitBytes, usedBytes = null} = this;
		const [usedEntries, limitEntries] = [this.#getUsed(this.#entries) ?? null, this.#entries.limit];
		return limitBytes === undefined ? undefined : {usedBytes, limitBytes, usedEntries, limitEntries};
	}
}
