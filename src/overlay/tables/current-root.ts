/** The current generation and the last known attributes of its root, shared by all threads (P5: answered from memory). */
import {STATX, STATX_SIZE} from '../../posix/statx.ts';
import {msSince, steadyMs} from '../../util/steady-clock.ts';
import {S_IFDIR} from './identity.ts';
import {SharedLock} from './shared-lock.ts';

// Generations that stand for this node's verified copy (src/mirror/) instead of a mount; no descriptor belongs to them.

const COPY_BIT = 1 << 30;

/** @param serial counts the times that the copy has served */
export const copyGeneration = (serial: number): number => COPY_BIT | serial;

/** @returns the serial of `copyGeneration`; 0: the generation is a mount, or none */
export const copyOf = (generation: number): number =>
	(generation & COPY_BIT) === 0 ? 0 : generation & ~COPY_BIT;

/** The result of an operation on the mount when the copy has become current meanwhile. Used in this folder only; not an errno. */
export const COPY_SERVES = -4000;

const LOCK = 0;
const GENERATION = 1;
const REFRESHED_AT = 2;
/** Counts the requests to the root thread, which sleeps on this word. */
const REQUESTS = 3;
/** Counts the root thread's answers; the threads that asked sleep on this word. */
const ANSWERS = 4;
/** 1 from a request to its answer. */
const PENDING = 5;
/** 1 when the mount itself is a FUSE filesystem. */
const IS_FUSE = 6;
/** While a copy is current: the generation of the mount that the copy replaces, 0 when there is none. */
const COVERED = 7;
/** Time of the last successful change through a mount that a copy had replaced; the next word is 1 if there was one. */
const ANSWERED_AT = 8;
const HAS_ANSWERED = 9;
/** When the mount began to answer EIO, and when it last did. */
const UNREADABLE_SINCE = 10;
const UNREADABLE_AT = 11;
/** The generation in which new locks are granted (grace-period.ts). */
const LOCKS_IN = 12;
/** The first generation whose locks the current one can take over although its servers don't know them. */
const HELD_FROM = 13;
/** Process id of the GlusterFS client behind the mount in use, 0: there is none; the generation of that mount. */
const CLIENT = 14;
const MOUNT = 15;
const HEADER_BYTES = 64;

/** Older attributes are looked up again on request. */
const FRESH_MS = 1000;
/** After this long without EIO the next one begins a new series. */
const UNREADABLE_NEWS_MS = 60_000;
/** How long a GETATTR of the root waits for the root thread. Short, since the stat of a sentinel may need that GETATTR. */
const REFRESH_WAIT_MS = 3;

export const createRootCells = (): SharedArrayBuffer => {
	const buffer = new SharedArrayBuffer(HEADER_BYTES + 2 * STATX_SIZE);
	new Int32Array(buffer)[UNREADABLE_AT] = steadyMs() - 2 * UNREADABLE_NEWS_MS;
	return buffer;
};

export class CurrentRoot {
	readonly #cells: Int32Array;
	readonly #attributes: Uint8Array;
	readonly #covered: Uint8Array;
	readonly #device: DataView;
	readonly #lock: SharedLock;

	constructor(buffer: SharedArrayBuffer) {
		this.#cells = new Int32Array(buffer, 0, HEADER_BYTES / Int32Array.BYTES_PER_ELEMENT);
		this.#attributes = new Uint8Array(buffer, HEADER_BYTES, STATX_SIZE);
		this.#covered = new Uint8Array(buffer, HEADER_BYTES + STATX_SIZE, STATX_SIZE);
		this.#device = new DataView(buffer, HEADER_BYTES, STATX_SIZE);
		this.#lock = new SharedLock(this.#cells, LOCK);
	}

	/** 0: there is no backing. */
	get generation(): number {
		return Atomics.load(this.#cells, GENERATION);
	}

	/** That of the mount in use, also while a copy replaces it; 0: there is none. */
	get mountGeneration(): number {
		return Atomics.load(this.#cells, MOUNT);
	}

	/** Whether the mount in use is itself a FUSE filesystem (as a rule GlusterFS), also while a copy replaces it. */
	get isFuse(): boolean {
		return Atomics.load(this.#cells, IS_FUSE) === 1;
	}

	/**
	 * Process id of the GlusterFS client behind that generation's mount, also while a copy replaces it.
	 * @returns 0: there is none; undefined: another generation's mount is in use
	 */
	clientOf(generation: number): number | undefined {
		const cells = this.#cells;
		return this.#lock.run(() => (cells[MOUNT] === generation ? cells[CLIENT] : undefined));
	}

	/** Grants new locks in that generation from now on. */
	allowLocks(generation: number): void {
		this.#lock.run(() => {
			// The thread of an earlier generation may come late.
			if (this.#cells[LOCKS_IN]! < generation) Atomics.store(this.#cells, LOCKS_IN, generation);
		});
		Atomics.notify(this.#cells, LOCKS_IN);
	}

	/** Sleeps until new locks are granted in that generation, for `forMs` at most. @returns whether they are */
	awaitLocks(generation: number, forMs: number): boolean {
		const endMs = performance.now() + forMs;
		for (;;) {
			const now = Atomics.load(this.#cells, LOCKS_IN);
			const leftMs = endMs - performance.now();
			if (now >= generation || leftMs <= 0) return now === generation;
			Atomics.wait(this.#cells, LOCKS_IN, now, leftMs);
		}
	}

	/** Whether no other client can have had the locks of that generation before the server set changed. */
	wereHeld(generation: number): boolean {
		return generation >= Atomics.load(this.#cells, HELD_FROM);
	}

	/**
	 * Makes a mount's generation current.
	 * @param attributes of its root
	 * @param isFuse as the property
	 * @param heldFrom as in `Overlay.switchTo`
	 * @param client as `clientOf`
	 */
	attach(
		generation: number,
		attributes: Uint8Array,
		isFuse: boolean,
		{heldFrom = generation, client = 0}: {readonly heldFrom?: number; readonly client?: number} = {},
	): void {
		this.#lock.run(() => {
			Atomics.store(this.#cells, CLIENT, client);
			Atomics.store(this.#cells, MOUNT, generation);
			Atomics.store(this.#cells, HELD_FROM, heldFrom);
			this.#attributes.set(attributes);
			Atomics.store(this.#cells, IS_FUSE, isFuse ? 1 : 0);
			Atomics.store(this.#cells, REFRESHED_AT, steadyMs());
			Atomics.store(this.#cells, COVERED, 0);
			Atomics.store(this.#cells, GENERATION, generation);
		});
		this.answered();
	}

	/** Makes a copy current in place of the mount, or of another copy. @param attributes of the copy's root */
	cover(copy: number, attributes: Uint8Array): void {
		this.#lock.run(() => {
			if (copyOf(this.generation) === 0) {
				this.#covered.set(this.#attributes);
				Atomics.store(this.#cells, COVERED, this.generation);
			}
			this.#attributes.set(attributes);
			Atomics.store(this.#cells, GENERATION, copy);
		});
		this.answered();
	}

	/**
	 * Makes that mount current again if a copy replaces it. To be called by any thread after a change through the mount, before the change is
	 * acknowledged: the copy lacks it.
	 * @param hasChanged false: without a change, since reads return to the mount
	 */
	uncover(mount: number, hasChanged = true): void {
		if (this.generation === mount) return;
		this.#lock.run(() => {
			if (copyOf(this.generation) === 0 || Atomics.load(this.#cells, COVERED) !== mount) return;
			this.#attributes.set(this.#covered);
			Atomics.store(this.#cells, COVERED, 0);
			Atomics.store(this.#cells, REFRESHED_AT, steadyMs() - 2 * FRESH_MS);
			if (hasChanged) {
				Atomics.store(this.#cells, ANSWERED_AT, steadyMs());
				Atomics.store(this.#cells, HAS_ANSWERED, 1);
			}
			Atomics.store(this.#cells, GENERATION, mount);
		});
		// The mount's root thread answers nobody while the copy serves.
		this.answered();
	}

	/** How many ms ago a change last made a mount current again; undefined: never. */
	get uncoveredMsAgo(): number | undefined {
		if (Atomics.load(this.#cells, HAS_ANSWERED) === 0) return undefined;
		return msSince(Atomics.load(this.#cells, ANSWERED_AT));
	}

	/**
	 * To be called when the mount has answered EIO, as GlusterFS does for a file in split brain.
	 * @returns for how many ms the mount has been answering EIO, whatever the file
	 */
	unreadable(): number {
		const nowMs = steadyMs();
		const quietMs = msSince(Atomics.load(this.#cells, UNREADABLE_AT), nowMs);
		if (quietMs > UNREADABLE_NEWS_MS) Atomics.store(this.#cells, UNREADABLE_SINCE, nowMs);
		Atomics.store(this.#cells, UNREADABLE_AT, nowMs);
		return msSince(Atomics.load(this.#cells, UNREADABLE_SINCE), nowMs);
	}

	/** Leaves the overlay without a backing. The root then has the attributes of an empty directory of user root that nobody may write. */
	detach(): void {
		const none = Buffer.alloc(STATX_SIZE);
		none.writeUInt16LE(S_IFDIR | 0o555, STATX.mode);
		none.writeUInt32LE(2, STATX.nlink);
		none.writeUInt32LE(4096, STATX.blksize);
		none.writeBigUInt64LE(1n, STATX.ino);
		this.attach(0, none, false);
	}

	/**
	 * Whether a file with these attributes lies on another filesystem, mounted somewhere below the root. Inode numbers are unique on one
	 * filesystem only, and the next generation would lack that mount.
	 */
	isForeign(attributes: Buffer): boolean {
		const here = this.#device;
		// The copy has no device number. This answer belongs to a request that began on the mount.
		if (copyOf(this.generation) !== 0) return false;
		return (
			attributes.readUInt32LE(STATX.devMajor) !== here.getUint32(STATX.devMajor, true) ||
			attributes.readUInt32LE(STATX.devMinor) !== here.getUint32(STATX.devMinor, true)
		);
	}

	/** Stores the root's attributes, if that generation is still the current one. */
	store(generation: number, attributes: Uint8Array): void {
		this.#lock.run(() => {
			if (this.generation !== generation) return;
			this.#attributes.set(attributes);
			Atomics.store(this.#cells, REFRESHED_AT, steadyMs());
		});
	}

	/** Inode number of the root in the backing. */
	get ino(): bigint {
		return this.#lock.run(() => this.#device.getBigUint64(STATX.ino, true));
	}

	read(into: Uint8Array): void {
		this.#lock.run(() => into.set(this.#attributes));
	}

	/** Whether the stored attributes are older than FRESH_MS. */
	get stale(): boolean {
		return msSince(Atomics.load(this.#cells, REFRESHED_AT)) > FRESH_MS;
	}

	/** Asks the root thread for fresh attributes, and waits for REFRESH_WAIT_MS at most; not at all while it owes an earlier answer. */
	refresh(): void {
		if (this.generation === 0 || copyOf(this.generation) !== 0 || !this.stale) return;
		const answers = Atomics.load(this.#cells, ANSWERS);
		if (Atomics.compareExchange(this.#cells, PENDING, 0, 1) !== 0) return;
		this.wake();
		Atomics.wait(this.#cells, ANSWERS, answers, REFRESH_WAIT_MS);
	}

	/** Root thread: sleeps until the next request, for `forMs` at most. @param seen `requests`, or the result of the previous call */
	awaitRequest(seen: number, forMs: number): number {
		Atomics.wait(this.#cells, REQUESTS, seen, forMs);
		return Atomics.load(this.#cells, REQUESTS);
	}

	get requests(): number {
		return Atomics.load(this.#cells, REQUESTS);
	}

	/** Root thread: answers the request. */
	answered(): void {
		Atomics.store(this.#cells, PENDING, 0);
		Atomics.add(this.#cells, ANSWERS, 1);
		Atomics.notify(this.#cells, ANSWERS);
	}

	/** Wakes the root threads: there is work, or one of them is to end. */
	wake(): void {
		Atomics.add(this.#cells, REQUESTS, 1);
		Atomics.notify(this.#cells, REQUESTS);
	}
}
