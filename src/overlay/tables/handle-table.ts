/** Open handles, shared by all threads: number -> descriptor, generation and node. Pins keep a descriptor open during a call. */
import {O} from '../../posix/files.ts';
import {msSince, steadyMs} from '../../util/steady-clock.ts';
import {
	BLOCK,
	BUCKETS,
	DESCRIPTOR,
	FREE_HEAD,
	GENERATION,
	type Handle,
	HANDLE_KINDS,
	type HandleBuffers,
	hasOwner,
	KIND,
	LENGTH,
	LOCK,
	type NewHandle,
	NEXT,
	NODE,
	openHandlesOf,
	PINS,
	readHandle,
	SEQUENCE,
	SLOT_BITS,
	SLOT_MASK,
	STATE,
	STATE_CLOSING,
	STATE_FREE,
	STATE_OPEN,
	UNTOUCHED,
	USED,
	WORDS,
	writeHandle,
} from './handle-layout.ts';
import {SharedLock} from './shared-lock.ts';
import {Slab} from './slab.ts';

const ROOT_HANDLES = 1024;

export class HandleTable {
	readonly #cells: Int32Array;
	readonly #texts: Slab;
	readonly #lock: SharedLock;
	readonly #capacity: number;
	readonly #buckets: number;

	constructor(buffers: HandleBuffers) {
		this.#cells = new Int32Array(buffers.handles);
		this.#texts = new Slab(buffers.texts);
		this.#lock = new SharedLock(this.#cells, LOCK);
		this.#capacity = (this.#cells.length - BUCKETS) / WORDS;
		this.#buckets = this.#capacity * WORDS;
	}

	get used(): number {
		return Atomics.load(this.#cells, USED);
	}

	/** @returns the node's handles that were opened for writing */
	writersOf(nodeid: number): number[] {
		return this.#lock.run(() =>
			openHandlesOf(this.#cells, this.#buckets, nodeid, 'file')
				.map(at => readHandle(this.#cells, at))
				.filter(({flags}) => (flags & O.ACCMODE) !== O.RDONLY)
				.map(({fh}) => fh),
		);
	}

	/** Whether the rest is kept for root: other users could open files until nobody can. */
	get isFullForUsers(): boolean {
		return this.used >= this.#capacity - Math.min(ROOT_HANDLES, this.#capacity >> 2);
	}

	/** The same for `fcntl` locks, of which each owner takes a handle for each file. */
	get isFullForLocks(): boolean {
		return this.used >= this.#capacity - (Math.min(ROOT_HANDLES, this.#capacity >> 2) >> 1);
	}

	/** @returns the handle's number, or 0 when the table is full: then the caller keeps the descriptor */
	open(handle: NewHandle): number {
		return this.#lock.run(() => this.#open(handle, 0, handle.fd < 0 ? steadyMs() : 0));
	}

	/** Opens a handle on a copy of the text, or without one when there is no memory for it. @returns its number, or 0 when the table is full */
	openText(nodeid: number, flags: number, text: Uint8Array): number {
		const handle = {kind: 'text', nodeid, fd: -1, generation: 0, flags} as const;
		return this.#lock.run(() => this.#openWith(handle, text) || this.#open(handle, 0, 0));
	}

	/**
	 * Opens the handle for an owner's POSIX locks on a file, with the bytes of `setBytes`, and pins it. If another thread was first, pins that
	 * one's: then the caller keeps the descriptor.
	 * @returns undefined when there is no room
	 */
	openLock(handle: NewHandle & {readonly owner: bigint}, bytes: Uint8Array): Handle | undefined {
		return this.#lock.run(() => {
			const first = this.#lockOf(handle.nodeid, handle.owner);
			return this.#pin(first ?? (this.#openWith(handle, bytes) & SLOT_MASK) * WORDS);
		});
	}

	/** Keeps the handle's descriptor open until `unpin`. @returns undefined when there is no such handle */
	pin(fh: number): Handle | undefined {
		return this.#lock.run(() => this.#pin(this.#slot(fh)));
	}

	/** @returns as `close` */
	unpin(fh: number): number {
		return this.#lock.run(() => {
			const at = (fh & SLOT_MASK) * WORDS;
			this.#cells[at + PINS] = this.#cells[at + PINS]! - 1;
			return this.#freeIfDone(at);
		});
	}

	/** Releases the handle: no thread can pin it any more. @returns a descriptor that the caller must close now, or -1 */
	close(fh: number): number {
		return this.#lock.run(() => {
			const at = this.#slot(fh);
			if (at === 0) return -1;
			this.#cells[at + STATE] = STATE_CLOSING;
			return this.#freeIfDone(at);
		});
	}

	/**
	 * Gives the pinned handle a descriptor of another generation. The old one stays open in a retired handle: other threads may be about to
	 * use it, and closing it may block on a dying mount (`takeRetired`).
	 * @returns false when the table is full or another thread was first: then nothing changed
	 */
	rebind(handle: Handle, fd: number, generation: number): boolean {
		return this.#lock.run(() => {
			const cells = this.#cells;
			const at = (handle.fh & SLOT_MASK) * WORDS;
			if (cells[at + GENERATION] === generation) return false;
			const old = {...handle, kind: 'retired', fd: cells[at + DESCRIPTOR]!} as const;
			// A handle that was opened on the copy or from memory has none yet.
			if (old.fd >= 0 && this.#open({...old, generation: cells[at + GENERATION]!}, 0, steadyMs()) === 0)
				return false;
			cells[at + DESCRIPTOR] = fd;
			cells[at + GENERATION] = generation;
			return true;
		});
	}

	/** Stores bytes with the pinned handle, in place of earlier ones. @returns false when there is no room */
	setBytes(fh: number, bytes: Uint8Array): boolean {
		return this.#lock.run(() => {
			const at = (fh & SLOT_MASK) * WORDS;
			const block = this.#texts.store(bytes, this.#cells[at + KIND] !== HANDLE_KINDS.lock);
			if (block === 0) return false;
			if (this.#cells[at + BLOCK] !== 0) this.#texts.free(this.#cells[at + BLOCK]!);
			this.#cells[at + BLOCK] = block;
			this.#cells[at + LENGTH] = bytes.length;
			return true;
		});
	}

	/** A copy of the bytes that `setBytes` or `openText` stored with the pinned handle. */
	bytesOf(fh: number): Buffer {
		const at = (fh & SLOT_MASK) * WORDS;
		return this.#lock.run(() => {
			const block = this.#cells[at + BLOCK]!;
			return Buffer.from(block === 0 ? [] : this.#texts.view(block, this.#cells[at + LENGTH]!));
		});
	}

	/**
	 * Frees the retired handles of a generation that no thread can still be using.
	 * @param graceMs how long ago they must have been retired
	 * @returns the descriptors, to be closed by a thread that may block
	 */
	takeRetired(generation: number, graceMs: number): number[] {
		const cells = this.#cells;
		return this.#take(
			at =>
				cells[at + KIND] === HANDLE_KINDS.retired &&
				cells[at + GENERATION] === generation &&
				msSince(cells[at + LENGTH]!) >= graceMs,
		);
	}

	/** Releases all handles of a generation. @returns the descriptors, to be closed by a thread that may block */
	takeAll(generation: number): number[] {
		return this.#take(at => this.#cells[at + GENERATION] === generation);
	}

	/** Whether any handle still belongs to that generation. */
	hasGeneration(generation: number): boolean {
		const cells = this.#cells;
		return this.#lock.run(() => this.#slots().some(at => cells[at + GENERATION] === generation));
	}

	/** Pins an open handle of the node that has a descriptor, in any generation. */
	pinOpenOf(nodeid: number, kind: 'file' | 'directory'): Handle | undefined {
		const cells = this.#cells;
		const hasDescriptor = (at: number): boolean => cells[at + DESCRIPTOR]! >= 0;
		return this.#lock.run(() =>
			this.#pin(openHandlesOf(cells, this.#buckets, nodeid, kind).find(hasDescriptor)),
		);
	}

	/** Pins the handle that holds the owner's POSIX locks on the node. */
	pinLockOf(nodeid: number, owner: bigint): Handle | undefined {
		return this.#lock.run(() => this.#pin(this.#lockOf(nodeid, owner)));
	}

	/** Pins all handles that hold POSIX locks on the node. */
	pinLocksOf(nodeid: number): Handle[] {
		return this.#lock.run(() => this.#locksOf(nodeid).map(at => this.#pin(at)!));
	}

	/**
	 * Copies the content of a text handle from `offset` on.
	 * @returns bytes copied; -1 when there is no such handle; undefined when it has no copy
	 */
	readText(fh: number, offset: number, into: Uint8Array): number | undefined {
		return this.#lock.run(() => {
			const at = this.#slot(fh);
			if (at === 0 || this.#cells[at + KIND] !== HANDLE_KINDS.text) return -1;
			if (this.#cells[at + BLOCK] === 0) return undefined;
			const length = this.#cells[at + LENGTH]!;
			const count = Math.max(0, Math.min(into.length, length - offset));
			if (count > 0)
				into.set(this.#texts.view(this.#cells[at + BLOCK]!, length).subarray(offset, offset + count));
			return count;
		});
	}

	/** Where the handles begin, without those of virtual files. */
	#slots(): number[] {
		const cells = this.#cells;
		const found: number[] = [];
		for (let at = WORDS; at < cells[UNTOUCHED]! * WORDS; at += WORDS)
			if (cells[at + STATE] !== STATE_FREE && cells[at + KIND] !== HANDLE_KINDS.text) found.push(at);
		return found;
	}

	/** Releases the open handles for which `chosen` holds. @returns the descriptors of those that are not pinned */
	#take(chosen: (at: number) => boolean): number[] {
		return this.#lock.run(() => {
			const taken: number[] = [];
			for (const at of this.#slots()) {
				if (this.#cells[at + STATE] !== STATE_OPEN || !chosen(at)) continue;
				this.#cells[at + STATE] = STATE_CLOSING;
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
		const same = this.#cells[at + SEQUENCE] === fh >>> SLOT_BITS;
		return same && this.#cells[at + STATE] === STATE_OPEN ? at : 0;
	}

	#locksOf(nodeid: number): number[] {
		return openHandlesOf(this.#cells, this.#buckets, nodeid, 'lock');
	}

	#lockOf(nodeid: number, owner: bigint): number | undefined {
		return this.#locksOf(nodeid).find(at => hasOwner(this.#cells, at, owner));
	}

	#pin(at = 0): Handle | undefined {
		if (at === 0) return undefined;
		this.#cells[at + PINS] = this.#cells[at + PINS]! + 1;
		return readHandle(this.#cells, at);
	}

	#openWith(handle: NewHandle, bytes: Uint8Array): number {
		const block = this.#texts.store(bytes, handle.kind !== 'lock');
		if (block === 0) return 0;
		const fh = this.#open(handle, block, bytes.length);
		if (fh === 0) this.#texts.free(block);
		return fh;
	}

	#open(handle: NewHandle, block: number, length: number): number {
		const cells = this.#cells;
		let slot = cells[FREE_HEAD]!;
		if (slot !== 0) cells[FREE_HEAD] = cells[slot * WORDS + NEXT]!;
		else if (cells[UNTOUCHED]! < this.#capacity) slot = cells[UNTOUCHED]!++;
		else return 0;
		const at = slot * WORDS;
		writeHandle(cells, at, handle, block, length);
		const bucket = this.#buckets + (handle.nodeid & (BUCKETS - 1));
		cells[at + NEXT] = cells[bucket]!;
		cells[bucket] = slot;
		Atomics.add(cells, USED, 1);
		return (cells[at + SEQUENCE]! << SLOT_BITS) | slot;
	}

	#freeIfDone(at: number): number {
		const cells = this.#cells;
		if (cells[at + STATE] !== STATE_CLOSING || cells[at + PINS]! > 0) return -1;
		const slot = at / WORDS;
		let link = this.#buckets + (cells[at + NODE]! & (BUCKETS - 1));
		while (cells[link] !== slot) link = cells[link]! * WORDS + NEXT;
		cells[link] = cells[at + NEXT]!;
		if (cells[at + BLOCK] !== 0) this.#texts.free(cells[at + BLOCK]!);
		cells[at + STATE] = STATE_FREE;
		cells[at + NEXT] = cells[FREE_HEAD]!;
		cells[FREE_HEAD] = slot;
		Atomics.sub(cells, USED, 1);
		return cells[at + DESCRIPTOR]!;
	}
}
