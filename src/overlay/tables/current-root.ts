/**
 * The current generation and the cached attributes of its root, shared by all threads so that the root is served from
 * memory (invariant P5).
 */
import type {Errno} from '../../system/posix/errno.ts';
import {STATX, STATX_SIZE, S_IFDIR} from '../../system/posix/statx.ts';
import {msSince, steadyMs} from '../../system/util/steady-clock.ts';
import {SharedLock} from '../../system/util/shared-lock.ts';

// This bit marks generations that stand for the mirror (src/store/mirror/) instead of a mount. No descriptor belongs to
// them.

const MIRROR_BIT = 1 << 30;

/**
 * Returns the generation number for a switch to the mirror.
 * @param serial Counts the switches to the mirror, from 1.
 */
export const mirrorGeneration = (serial: number): number => MIRROR_BIT | serial;

/** Stands for the mirror in handles and listings while it serves under a lease. Never the current generation. */
export const LEASED_MIRROR = MIRROR_BIT;

/** Returns the serial of a mirror generation, or 0 for a mount or if there is no backing filesystem. */
export const mirrorSerial = (generation: number): number =>
	(generation & MIRROR_BIT) === 0 ? 0 : generation & ~MIRROR_BIT;

/** Result of an operation on the mount if the mirror has become current. Never sent to the kernel. */
// Cast: it is propagated like an errno, up to `withReadSource`.
export const USE_MIRROR = -4000 as Errno;

const LOCK = 0;
const GENERATION = 1;
const REFRESHED_AT = 2;
/** Counts requests to the root thread, which waits on this field. */
const REQUESTS = 3;
/** Counts the root thread's replies. Requesters wait on this field. */
const REPLIES = 4;
/** 1 while a refresh is pending. */
const PENDING = 5;
/** 1 when the mount itself is a FUSE filesystem. */
const IS_FUSE = 6;
/** While the mirror is current: the generation of the mount that it replaces, or 0. */
const REPLACED_MOUNT = 7;
/**
 * Time of the last successful change through a mount that the mirror had replaced. The next field is 1 if there was
 * one.
 */
const RESTORED_AT = 8;
const WAS_RESTORED = 9;
/** First and last time of the current series of EIO results. */
const EIO_SINCE = 10;
const EIO_AT = 11;
/** The generation in which new locks are granted (grace-period.ts). */
const LOCKS_GRANTED_IN = 12;
/** First generation whose locks can move to the current one even though its servers do not hold them. */
const HELD_FROM = 13;
/** PID of the GlusterFS client of the mount in use (0 if none), and that mount's generation. */
const CLIENT = 14;
const MOUNT = 15;
const HEADER_BYTES = 64;

/** Older attributes are refreshed on demand. */
const FRESH_MS = 1000;
/** An EIO after a gap this long starts a new series. */
const EIO_SERIES_GAP_MS = 60_000;
/** How long a GETATTR of the root waits for fresh attributes. Short, because a sentinel's stat(2) may be blocked behind it. */
const REFRESH_WAIT_MS = 3;

/** Allocates the shared memory for `CurrentRoot`. */
export const createRootBuffer = (): SharedArrayBuffer => {
	const buffer = new SharedArrayBuffer(HEADER_BYTES + 2 * STATX_SIZE);
	new Int32Array(buffer)[EIO_AT] = steadyMs() - 2 * EIO_SERIES_GAP_MS;
	return buffer;
};

/** One thread's view of which mount or mirror is current. Also carries wake-ups between workers and root threads. */
export class CurrentRoot {
	readonly #shared: Int32Array;
	readonly #attributes: Uint8Array;
	readonly #mountAttributes: Uint8Array;
	readonly #device: DataView;
	readonly #lock: SharedLock;

	constructor(buffer: SharedArrayBuffer) {
		this.#shared = new Int32Array(buffer, 0, HEADER_BYTES / Int32Array.BYTES_PER_ELEMENT);
		this.#attributes = new Uint8Array(buffer, HEADER_BYTES, STATX_SIZE);
		this.#mountAttributes = new Uint8Array(buffer, HEADER_BYTES + STATX_SIZE, STATX_SIZE);
		this.#device = new DataView(buffer, HEADER_BYTES, STATX_SIZE);
		this.#lock = new SharedLock(this.#shared, LOCK);
	}

	/** The current generation, or 0 if there is no backing filesystem. */
	get generation(): number {
		return Atomics.load(this.#shared, GENERATION);
	}

	/** Generation of the mount in use, even while the mirror replaces it, or 0. */
	get mountGeneration(): number {
		return Atomics.load(this.#shared, MOUNT);
	}

	/** Whether the mount in use is itself a FUSE filesystem (normally GlusterFS), even while the mirror replaces it. */
	get isFuse(): boolean {
		return Atomics.load(this.#shared, IS_FUSE) === 1;
	}

	/**
	 * Returns the PID of the generation's GlusterFS client, even while the mirror replaces the mount.
	 * @returns 0 if the backing filesystem has no client; undefined if another generation's mount is in use.
	 */
	getClientPid(generation: number): number | undefined {
		const shared = this.#shared;
		return this.#lock.run(() => (shared[MOUNT] === generation ? shared[CLIENT] : undefined));
	}

	/** Ends the lock grace period for the generation. */
	allowLocks(generation: number): void {
		this.#lock.run(() => {
			// The root thread of an older generation may call late.
			if (this.#shared[LOCKS_GRANTED_IN]! < generation)
				Atomics.store(this.#shared, LOCKS_GRANTED_IN, generation);
		});
		Atomics.notify(this.#shared, LOCKS_GRANTED_IN);
	}

	/**
	 * Blocks until the generation grants new locks, for at most `timeoutMs`.
	 * @returns False on timeout or if a newer generation has taken over.
	 */
	awaitLocks(generation: number, timeoutMs: number): boolean {
		const endMs = performance.now() + timeoutMs;
		for (;;) {
			const granted = Atomics.load(this.#shared, LOCKS_GRANTED_IN);
			const remainingMs = endMs - performance.now();
			if (granted >= generation || remainingMs <= 0) return granted === generation;
			Atomics.wait(this.#shared, LOCKS_GRANTED_IN, granted, remainingMs);
		}
	}

	/** Whether no other client can have held the generation's locks before the server set changed. */
	locksWereExclusive(generation: number): boolean {
		return generation >= Atomics.load(this.#shared, HELD_FROM);
	}

	/**
	 * Makes a mount's generation current.
	 * @param attributes `struct statx` of its root.
	 * @param options.heldFrom See `Overlay.switchTo`.
	 * @param options.client PID of the GlusterFS client, or 0.
	 */
	attach(
		generation: number,
		attributes: Uint8Array,
		isFuse: boolean,
		{heldFrom = generation, client = 0}: {readonly heldFrom?: number; readonly client?: number} = {},
	): void {
		this.#lock.run(() => {
			Atomics.store(this.#shared, CLIENT, client);
			Atomics.store(this.#shared, MOUNT, generation);
			Atomics.store(this.#shared, HELD_FROM, heldFrom);
			this.#attributes.set(attributes);
			Atomics.store(this.#shared, IS_FUSE, isFuse ? 1 : 0);
			Atomics.store(this.#shared, REFRESHED_AT, steadyMs());
			Atomics.store(this.#shared, REPLACED_MOUNT, 0);
			Atomics.store(this.#shared, GENERATION, generation);
		});
		this.completeRefresh();
	}

	/**
	 * Makes the mirror current, remembering the mount that it replaces.
	 * @param mirror From `mirrorGeneration`.
	 * @param attributes `struct statx` of the mirror's root.
	 */
	switchToMirror(mirror: number, attributes: Uint8Array): void {
		this.#lock.run(() => {
			if (mirrorSerial(this.generation) === 0) {
				this.#mountAttributes.set(this.#attributes);
				Atomics.store(this.#shared, REPLACED_MOUNT, this.generation);
			}
			this.#attributes.set(attributes);
			Atomics.store(this.#shared, GENERATION, mirror);
		});
		this.completeRefresh();
	}

	/**
	 * Makes the given mount generation current again if the mirror has replaced it. Every thread must call this before
	 * acknowledging a change through the mount, because the mirror lacks that change.
	 * @param hasChanged False if reads return to the mount without a change.
	 */
	restoreMount(mount: number, hasChanged = true): void {
		if (this.generation === mount) return;
		this.#lock.run(() => {
			if (mirrorSerial(this.generation) === 0 || Atomics.load(this.#shared, REPLACED_MOUNT) !== mount) return;
			this.#attributes.set(this.#mountAttributes);
			Atomics.store(this.#shared, REPLACED_MOUNT, 0);
			Atomics.store(this.#shared, REFRESHED_AT, steadyMs() - 2 * FRESH_MS);
			if (hasChanged) {
				Atomics.store(this.#shared, RESTORED_AT, steadyMs());
				Atomics.store(this.#shared, WAS_RESTORED, 1);
			}
			Atomics.store(this.#shared, GENERATION, mount);
		});
		// The root thread does not reply while the mirror is current, so clear any pending request.
		this.completeRefresh();
	}

	/** Time since a change last made a mount current again. Undefined if that never happened. */
	get mountRestoredMsAgo(): number | undefined {
		if (Atomics.load(this.#shared, WAS_RESTORED) === 0) return undefined;
		return msSince(Atomics.load(this.#shared, RESTORED_AT));
	}

	/**
	 * Records an EIO from the mount, which GlusterFS returns for a file in split brain.
	 * @returns How long the mount has been returning EIO for any file, in ms.
	 */
	recordEio(): number {
		const nowMs = steadyMs();
		const gapMs = msSince(Atomics.load(this.#shared, EIO_AT), nowMs);
		if (gapMs > EIO_SERIES_GAP_MS) Atomics.store(this.#shared, EIO_SINCE, nowMs);
		Atomics.store(this.#shared, EIO_AT, nowMs);
		return msSince(Atomics.load(this.#shared, EIO_SINCE), nowMs);
	}

	/** Removes the backing filesystem. The root then appears as an empty read-only directory owned by root. */
	detach(): void {
		const none = Buffer.alloc(STATX_SIZE);
		none.writeUInt16LE(S_IFDIR | 0o555, STATX.mode);
		none.writeUInt32LE(2, STATX.nlink);
		none.writeUInt32LE(4096, STATX.blksize);
		none.writeBigUInt64LE(1n, STATX.ino);
		this.attach(0, none, false);
	}

	/**
	 * Whether a file with these attributes is on another filesystem mounted below the root. Inode numbers are unique
	 * only within one filesystem, and the next generation would lack that mount.
	 */
	isForeign(attributes: Buffer): boolean {
		const rootStatx = this.#device;
		// The mirror has no device number. These attributes belong to a request that began on the mount.
		if (mirrorSerial(this.generation) !== 0) return false;
		return (
			attributes.readUInt32LE(STATX.devMajor) !== rootStatx.getUint32(STATX.devMajor, true) ||
			attributes.readUInt32LE(STATX.devMinor) !== rootStatx.getUint32(STATX.devMinor, true)
		);
	}

	/** Stores the root's attributes, if that generation is still the current one. */
	store(generation: number, attributes: Uint8Array): void {
		this.#lock.run(() => {
			if (this.generation !== generation) return;
			this.#attributes.set(attributes);
			Atomics.store(this.#shared, REFRESHED_AT, steadyMs());
		});
	}

	/** Inode number of the root in the backing filesystem. */
	get ino(): bigint {
		return this.#lock.run(() => this.#device.getBigUint64(STATX.ino, true));
	}

	/** Copies the root's cached `struct statx` into `into`. */
	read(into: Uint8Array): void {
		this.#lock.run(() => into.set(this.#attributes));
	}

	/** Whether the stored attributes are older than FRESH_MS. */
	get stale(): boolean {
		return msSince(Atomics.load(this.#shared, REFRESHED_AT)) > FRESH_MS;
	}

	/**
	 * Requests fresh attributes from the root thread if they are stale, and waits up to REFRESH_WAIT_MS. Does not wait
	 * if a refresh is already pending.
	 */
	refresh(): void {
		if (this.generation === 0 || mirrorSerial(this.generation) !== 0 || !this.stale) return;
		const replies = Atomics.load(this.#shared, REPLIES);
		if (Atomics.compareExchange(this.#shared, PENDING, 0, 1) !== 0) return;
		this.wake();
		Atomics.wait(this.#shared, REPLIES, replies, REFRESH_WAIT_MS);
	}

	/**
	 * Blocks the root thread until the next request, for at most `timeoutMs`.
	 * @param lastCount The value of `requests`, or the result of the previous call.
	 */
	awaitRequest(lastCount: number, timeoutMs: number): number {
		Atomics.wait(this.#shared, REQUESTS, lastCount, timeoutMs);
		return Atomics.load(this.#shared, REQUESTS);
	}

	/** The request counter, for `awaitRequest`. */
	get requests(): number {
		return Atomics.load(this.#shared, REQUESTS);
	}

	/** Completes the pending refresh and wakes its requesters. */
	completeRefresh(): void {
		Atomics.store(this.#shared, PENDING, 0);
		Atomics.add(this.#shared, REPLIES, 1);
		Atomics.notify(this.#shared, REPLIES);
	}

	/** Wakes the root threads to do work or to exit. */
	wake(): void {
		Atomics.add(this.#shared, REQUESTS, 1);
		Atomics.notify(this.#shared, REQUESTS);
	}
}
