/**
 * The table of open handles, shared by all threads. Maps a FUSE file handle to its descriptor, generation and inode.
 */
import {O} from '../../system/posix/files.ts';
import {msSince, steadyMs} from '../../system/util/steady-clock.ts';
import {
	BLOCK,
	BUCKETS,
	DESCRIPTOR,
	DETACHED,
	FREE_HEAD,
	GENERATION,
	type Handle,
	HANDLE_KINDS,
	HAS_DEFERRED_OPENS,
	type HandleBuffers,
	type HandleKind,
	hasOwner,
	KIND,
	LENGTH,
	LOCK,
	type NewHandle,
	NEXT,
	NODEID,
	findOpenHandles,
	PINS,
	readHandle,
	RETIRED_COUNT,
	SEQUENCE,
	SLOT_BITS,
	SLOT_MASK,
	STATE,
	STATE_CLOSING,
	STATE_FREE,
	STATE_OPEN,
	HIGH_WATER,
	USED,
	WORDS,
	writeHandle,
} from './handle-layout.ts';
import {SharedLock} from '../../system/util/shared-lock.ts';
import {Slab} from './slab.ts';

/** Handles reserved for root. */
const ROOT_HANDLES = 1024;

/**
 * One thread's view of the handle table. Pinning a handle keeps its descriptor open. The table never closes
 * descriptors itself, because close(2) can block.
 */
export class HandleTable {
	readonly #shared: Int32Array;
	readonly #texts: Slab;
	readonly #lock: SharedLock;
	readonly #capacity: number;
	readonly #buckets: number;

	constructor(buffers: HandleBuffers) {
		this.#shared = new Int32Array(buffers.handles);
		this.#texts = new Slab(buffers.texts);
		this.#lock = new SharedLock(this.#shared, LOCK);
		this.#capacity = (this.#shared.length - BUCKETS) / WORDS;
		this.#buckets = this.#capacity * WORDS;
	}

	/** Number of slots in use. */
	get used(): number {
		return Atomics.load(this.#shared, USED);
	}

	/** Returns the inode's handles that are open for writing. */
	findWriters(nodeid: number): number[] {
		return this.#lock.run(() =>
			findOpenHandles(this.#shared, this.#buckets, nodeid, 'file')
				.map(at => readHandle(this.#shared, at))
				.filter(({flags}) => (flags & O.ACCMODE) !== O.RDONLY)
				.map(({fh}) => fh),
		);
	}

	/** Returns all handles that are open for writing. */
	listWriters(): Handle[] {
		return this.#lock.run(() =>
			this.#slots()
				.map(at => readHandle(this.#shared, at))
				.filter(({kind, flags}) => kind === 'file' && (flags & O.ACCMODE) !== O.RDONLY),
		);
	}

	/** Returns the node IDs of the files that are open for reading. */
	listReadFiles(): ReadonlySet<number> {
		const handles = this.#lock.run(() => this.#slots().map(at => readHandle(this.#shared, at)));
		return new Set(
			handles
				.filter(({kind, flags}) => kind === 'file' && (flags & O.ACCMODE) !== O.WRONLY)
				.map(({nodeid}) => nodeid),
		);
	}

	/** Call after opening a handle without a descriptor. Returns whether the root thread must be woken to open its file. */
	markDeferred(): boolean {
		return Atomics.exchange(this.#shared, HAS_DEFERRED_OPENS, 1) === 0;
	}

	/** Returns all file and directory handles without a descriptor, or none unless `markDeferred` was called since. */
	takeDeferred(): number[] {
		if (Atomics.exchange(this.#shared, HAS_DEFERRED_OPENS, 0) === 0) return [];
		const shared = this.#shared;
		return this.#lock.run(() =>
			this.#slots()
				.filter(at => shared[at + STATE] === STATE_OPEN && shared[at + DESCRIPTOR]! < 0)
				.filter(at => shared[at + GENERATION] !== DETACHED)
				.map(at => readHandle(shared, at).fh),
		);
	}

	/** Whether a client has the file open. */
	isOpen(nodeid: number): boolean {
		return this.countOpen(nodeid) > 0;
	}

	/** Returns the number of the file's open handles. */
	countOpen(nodeid: number): number {
		return this.#lock.run(() => findOpenHandles(this.#shared, this.#buckets, nodeid, 'file').length);
	}

	/** Whether there are handles for `takeRetired`, in any generation. */
	get hasRetired(): boolean {
		return Atomics.load(this.#shared, RETIRED_COUNT) > 0;
	}

	/** Whether only the slots reserved for root remain. Without a reserve, users could lock root out. */
	get isFullForUsers(): boolean {
		return this.used >= this.#capacity - Math.min(ROOT_HANDLES, this.#capacity >> 2);
	}

	/**
	 * Whether the table is too full for `fcntl` locks, which take one handle per owner and file. They may use half of the
	 * reserve.
	 */
	get isFullForLocks(): boolean {
		return this.used >= this.#capacity - (Math.min(ROOT_HANDLES, this.#capacity >> 2) >> 1);
	}

	/**
	 * Creates a handle and takes ownership of its descriptor.
	 * @returns The file handle, or 0 if the table is full. The caller then still owns the descriptor.
	 */
	open(handle: NewHandle): number {
		return this.#lock.run(() => this.#open(handle, 0, 0));
	}

	/** Like `open`, with a payload. Also returns 0 if the slab is full. */
	openWith(handle: NewHandle, bytes: Uint8Array): number {
		return this.#lock.run(() => this.#openWith(handle, bytes));
	}

	/** Like `open`, for a descriptor that `takeRetired` will return. */
	openRetired(handle: Omit<NewHandle, 'kind'>): number {
		return this.#lock.run(() => this.#open({...handle, kind: 'retired'}, 0, steadyMs()));
	}

	/**
	 * Creates a handle with a snapshot of `text`, or without one if the slab is full.
	 * @returns The file handle, or 0 if the table is full.
	 */
	openText(nodeid: number, flags: number, text: Uint8Array): number {
		const handle = {kind: 'text', nodeid, fd: -1, generation: 0, flags} as const;
		return this.#lock.run(() => this.#openWith(handle, text) || this.#open(handle, 0, 0));
	}

	/**
	 * Creates and pins the handle for an owner's POSIX locks on a file. If another thread was first, pins the existing
	 * handle, and the caller still owns its descriptor.
	 * @param bytes Initial payload, from `encodeLocks`.
	 * @returns Undefined if the table or the slab is full.
	 */
	openLock(handle: NewHandle & {readonly owner: bigint}, bytes: Uint8Array): Handle | undefined {
		return this.#lock.run(() => {
			const existing = this.#findLockHandle(handle.nodeid, handle.owner);
			return this.#pin(existing ?? (this.#openWith(handle, bytes) & SLOT_MASK) * WORDS);
		});
	}

	/** Like `pin`, for a caller that does not use the descriptor. Needs no `unpin`. */
	peek(fh: number): Handle | undefined {
		return this.#lock.run(() => {
			const at = this.#slot(fh);
			return at === 0 ? undefined : readHandle(this.#shared, at);
		});
	}

	/** Keeps the handle's descriptor open until `unpin`. Returns undefined if there is no such handle. */
	pin(fh: number): Handle | undefined {
		return this.#lock.run(() => this.#pin(this.#slot(fh)));
	}

	/**
	 * Releases a pin.
	 * @returns A descriptor that the caller must close if this was the last pin of a closed handle, otherwise -1.
	 */
	unpin(fh: number): number {
		return this.#lock.run(() => {
			const at = (fh & SLOT_MASK) * WORDS;
			this.#shared[at + PINS] = this.#shared[at + PINS]! - 1;
			return this.#freeIfDone(at);
		});
	}

	/**
	 * Closes the handle, so that it can no longer be pinned.
	 * @returns A descriptor that the caller must close, or -1 if there is none or the handle is still pinned.
	 */
	close(fh: number): number {
		return this.#lock.run(() => {
			const at = this.#slot(fh);
			if (at === 0) return -1;
			this.#shared[at + STATE] = STATE_CLOSING;
			return this.#freeIfDone(at);
		});
	}

	/**
	 * Replaces the descriptor of a pinned handle with one from another generation. The old descriptor moves to a retired
	 * handle (see `takeRetired`), because other threads may be about to use it and closing it can block on a dying
	 * mount.
	 * @returns False, without any change, if the table is full or another thread was first.
	 */
	rebind(handle: Handle, fd: number, generation: number): boolean {
		return this.#lock.run(() => {
			const shared = this.#shared;
			const at = (handle.fh & SLOT_MASK) * WORDS;
			if (shared[at + GENERATION] === generation) return false;
			const old = {...handle, kind: 'retired', fd: shared[at + DESCRIPTOR]!} as const;
			// A handle that was opened from the mirror has no descriptor yet.
			if (old.fd >= 0 && this.#open({...old, generation: shared[at + GENERATION]!}, 0, steadyMs()) === 0)
				return false;
			shared[at + DESCRIPTOR] = fd;
			shared[at + GENERATION] = generation;
			return true;
		});
	}

	/** Replaces the payload of a pinned handle. Returns false if the slab is full. */
	setPayload(fh: number, bytes: Uint8Array): boolean {
		return this.#lock.run(() => {
			const at = (fh & SLOT_MASK) * WORDS;
			const block = this.#texts.store(bytes, this.#shared[at + KIND] !== HANDLE_KINDS.lock);
			if (block === 0) return false;
			if (this.#shared[at + BLOCK] !== 0) this.#texts.free(this.#shared[at + BLOCK]!);
			this.#shared[at + BLOCK] = block;
			this.#shared[at + LENGTH] = bytes.length;
			return true;
		});
	}

	/** Returns a copy of a pinned handle's payload, or of its first `maxBytes`. */
	getPayload(fh: number, maxBytes = Infinity): Buffer {
		const at = (fh & SLOT_MASK) * WORDS;
		return this.#lock.run(() => {
			const block = this.#shared[at + BLOCK]!;
			return Buffer.from(
				block === 0 ? [] : this.#texts.view(block, Math.min(maxBytes, this.#shared[at + LENGTH]!)),
			);
		});
	}

	/**
	 * Frees a generation's handles that were retired at least `graceMs` ago.
	 * @returns Their descriptors, to be closed by a thread that may block.
	 */
	takeRetired(generation: number, graceMs: number): number[] {
		const shared = this.#shared;
		return this.#take(
			at =>
				shared[at + KIND] === HANDLE_KINDS.retired &&
				shared[at + GENERATION] === generation &&
				msSince(shared[at + LENGTH]!) >= graceMs,
		);
	}

	/**
	 * Closes all handles of a generation.
	 * @returns The descriptors of the unpinned ones, to be closed by a thread that may block.
	 */
	takeAll(generation: number): number[] {
		return this.#take(at => this.#shared[at + GENERATION] === generation);
	}

	/** Whether any handle still belongs to that generation. */
	hasGeneration(generation: number): boolean {
		const shared = this.#shared;
		return this.#lock.run(() => this.#slots().some(at => shared[at + GENERATION] === generation));
	}

	/** Pins any open handle of the inode that has a descriptor, in any generation. */
	pinOpenHandle(nodeid: number, kind: 'file' | 'directory'): Handle | undefined {
		const shared = this.#shared;
		const hasDescriptor = (at: number): boolean => shared[at + DESCRIPTOR]! >= 0;
		return this.#lock.run(() =>
			this.#pin(findOpenHandles(shared, this.#buckets, nodeid, kind).find(hasDescriptor)),
		);
	}

	/** Pins the handle that holds the owner's POSIX locks on the inode. */
	pinLockHandle(nodeid: number, owner: bigint): Handle | undefined {
		return this.#lock.run(() => this.#pin(this.#findLockHandle(nodeid, owner)));
	}

	/** Pins all handles of one kind that the inode has, the newest first. */
	pinAll(nodeid: number, kind: HandleKind): Handle[] {
		return this.#lock.run(() =>
			findOpenHandles(this.#shared, this.#buckets, nodeid, kind).map(at => this.#pin(at)!),
		);
	}

	/** Pins all open handles of one kind. Scans the whole table. */
	pinKind(kind: HandleKind): Handle[] {
		const shared = this.#shared;
		return this.#lock.run(() =>
			this.#slots()
				.filter(at => shared[at + STATE] === STATE_OPEN && shared[at + KIND] === HANDLE_KINDS[kind])
				.map(at => this.#pin(at)!),
		);
	}

	/**
	 * Copies the content of a text handle, starting at `offset`.
	 * @returns The number of bytes copied; -1 if there is no such handle; undefined if it has no snapshot.
	 */
	readText(fh: number, offset: number, into: Uint8Array): number | undefined {
		return this.#lock.run(() => {
			const at = this.#slot(fh);
			if (at === 0 || this.#shared[at + KIND] !== HANDLE_KINDS.text) return -1;
			if (this.#shared[at + BLOCK] === 0) return undefined;
			const length = this.#shared[at + LENGTH]!;
			const count = Math.max(0, Math.min(into.length, length - offset));
			if (count > 0)
				into.set(this.#texts.view(this.#shared[at + BLOCK]!, length).subarray(offset, offset + count));
			return count;
		});
	}

	/** Returns the word offsets of all handles except virtual files' handles. */
	#slots(): number[] {
		const shared = this.#shared;
		const found: number[] = [];
		for (let at = WORDS; at < shared[HIGH_WATER]! * WORDS; at += WORDS)
			if (shared[at + STATE] !== STATE_FREE && shared[at + KIND] !== HANDLE_KINDS.text) found.push(at);
		return found;
	}

	/** Closes the matching open handles and returns the descriptors of the unpinned ones. */
	#take(matches: (at: number) => boolean): number[] {
		return this.#lock.run(() => {
			const taken: number[] = [];
			for (const at of this.#slots()) {
				if (this.#shared[at + STATE] !== STATE_OPEN || !matches(at)) continue;
				this.#shared[at + STATE] = STATE_CLOSING;
				const fd = this.#freeIfDone(at);
				if (fd >= 0) taken.push(fd);
			}
			return taken;
		});
	}

	#slot(fh: number): number {
		const slot = fh & SLOT_MASK;
		if (slot === 0 || slot >= this.#capacity) return 0;
		const at = slot * WORDS;
		const same = this.#shared[at + SEQUENCE] === fh >>> SLOT_BITS;
		return same && this.#shared[at + STATE] === STATE_OPEN ? at : 0;
	}

	#findLockHandle(nodeid: number, owner: bigint): number | undefined {
		return findOpenHandles(this.#shared, this.#buckets, nodeid, 'lock').find(at =>
			hasOwner(this.#shared, at, owner),
		);
	}

	#pin(at = 0): Handle | undefined {
		if (at === 0) return undefined;
		this.#shared[at + PINS] = this.#shared[at + PINS]! + 1;
		return readHandle(this.#shared, at);
	}

	#openWith(handle: NewHandle, bytes: Uint8Array): number {
		const block = this.#texts.store(bytes, handle.kind !== 'lock');
		if (block === 0) return 0;
		const fh = this.#open(handle, block, bytes.length);
		if (fh === 0) this.#texts.free(block);
		return fh;
	}

	#open(handle: NewHandle, block: number, length: number): number {
		const shared = this.#shared;
		let slot = shared[FREE_HEAD]!;
		if (slot !== 0) shared[FREE_HEAD] = shared[slot * WORDS + NEXT]!;
		else if (shared[HIGH_WATER]! < this.#capacity) slot = shared[HIGH_WATER]!++;
		else return 0;
		const at = slot * WORDS;
		writeHandle(shared, at, handle, block, length);
		const bucket = this.#buckets + (handle.nodeid & (BUCKETS - 1));
		shared[at + NEXT] = shared[bucket]!;
		shared[bucket] = slot;
		Atomics.add(shared, USED, 1);
		if (handle.kind === 'retired') Atomics.add(shared, RETIRED_COUNT, 1);
		return (shared[at + SEQUENCE]! << SLOT_BITS) | slot;
	}

	#freeIfDone(at: number): number {
		const shared = this.#shared;
		if (shared[at + STATE] !== STATE_CLOSING || shared[at + PINS]! > 0) return -1;
		const slot = at / WORDS;
		let link = this.#buckets + (shared[at + NODEID]! & (BUCKETS - 1));
		while (shared[link] !== slot) link = shared[link]! * WORDS + NEXT;
		shared[link] = shared[at + NEXT]!;
		if (shared[at + BLOCK] !== 0) this.#texts.free(shared[at + BLOCK]!);
		shared[at + STATE] = STATE_FREE;
		shared[at + NEXT] = shared[FREE_HEAD]!;
		shared[FREE_HEAD] = slot;
		Atomics.sub(shared, USED, 1);
		if (shared[at + KIND] === HANDLE_KINDS.retired) Atomics.sub(shared, RETIRED_COUNT, 1);
		return shared[at + DESCRIPTOR]!;
	}
}
