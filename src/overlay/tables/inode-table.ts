/** The inode table, shared by all threads. Maps FUSE node IDs to backing inodes and their last known names. */
import {msSince} from '../../util/steady-clock.ts';
import {type Identity, S_IFDIR, sameIdentity} from './identity.ts';
import {
	addLookups,
	BIRTH,
	CHILDREN,
	type Dentry,
	FIRST_NODE,
	FLAG_DISCARDED,
	FLAG_HASHED,
	FLAG_USED,
	FLAGS,
	FREE_HEAD,
	INO_HIGH,
	INO_LOW,
	type InodeBuffers,
	LOCK,
	LOOKUPS_HIGH,
	LOOKUPS_LOW,
	NAME,
	NAME_LENGTH,
	NEXT,
	NODES_PER_BUCKET,
	PARENT,
	REUSE,
	ROOT_NODE,
	TOLD_AT,
	TYPE,
	UNTOUCHED,
	USED,
	WORDS,
	WORDS_WITH_BUCKET,
} from './inode-layout.ts';
import {SharedLock} from './shared-lock.ts';
import {Slab} from './slab.ts';

/** Serialized form of an inode, for the next hekafsd. */
export interface NodeRecord {
	readonly nodeid: number;
	readonly reuse: number;
	/** See `FileIdentity`. */
	readonly inoLow: number;
	readonly inoHigh: number;
	readonly birth: number;
	readonly type: number;
	/** The kernel's lookup count. */
	readonly lookups: number;
	readonly parent: number;
	/** The name in latin1 (one character per byte), or null if the file has none. */
	readonly name: string | null;
	/** Whether the file is still linked in the backing. */
	readonly isFound: boolean;
}

/** One thread's view of the inode table. An inode lives while the kernel references it or it has children. */
export class InodeTable {
	readonly #cells: Int32Array;
	readonly #names: Slab;
	readonly #lock: SharedLock;
	readonly #capacity: number;

	constructor(buffers: InodeBuffers) {
		this.#cells = new Int32Array(buffers.nodes);
		this.#names = new Slab(buffers.names);
		this.#lock = new SharedLock(this.#cells, LOCK);
		this.#capacity = this.#cells.length / WORDS_WITH_BUCKET;
	}

	/** Number of inodes in use, excluding the root. */
	get used(): number {
		return Atomics.load(this.#cells, USED);
	}

	/** Number of stored names. */
	get namesUsed(): number {
		return this.#lock.run(() => this.#names.used);
	}

	/** Returns the FUSE inode generation, which changes each time the node ID is reused. */
	reuseOf(nodeid: number): number {
		return Atomics.load(this.#cells, nodeid * WORDS + REUSE);
	}

	/** Returns the S_IFMT bits of the inode's mode. */
	typeOf(nodeid: number): number {
		return this.#cells[nodeid * WORDS + TYPE]!;
	}

	/**
	 * Takes one lookup reference on a file, creating its inode if necessary, and records its name.
	 * @returns The node ID, or 0 if the table is full.
	 */
	reference(identity: Identity, parent: number, name: Uint8Array): number {
		return this.#lock.run(() => {
			const nodeid = this.#find(identity) || this.#make(identity);
			if (nodeid === 0) return 0;
			if (!this.#place(nodeid, parent, name)) {
				this.#freeIfUnused(nodeid);
				return 0;
			}
			addLookups(this.#cells, nodeid, 1);
			return nodeid;
		});
	}

	/** Like `reference`, for a file without a name (O_TMPFILE). */
	referenceUnnamed(identity: Identity): number {
		return this.#lock.run(() => {
			const nodeid = this.#find(identity) || this.#make(identity);
			if (nodeid !== 0) addLookups(this.#cells, nodeid, 1);
			return nodeid;
		});
	}

	/**
	 * Drops lookup references. Dropping the last one frees the inode and any ancestors that only it kept alive.
	 * @returns The node IDs of the freed directories.
	 */
	forget(nodeid: number, count: number): readonly number[] {
		if (nodeid < FIRST_NODE) return [];
		return this.#lock.run(() => {
			addLookups(this.#cells, nodeid, -count);
			return this.#freeIfUnused(nodeid);
		});
	}

	/** Returns the file's node ID, or 0. */
	find(identity: Identity): number {
		return this.#lock.run(() => this.#find(identity));
	}

	/** Returns the node ID for an inode number of the backing, or 0. */
	findNumber(ino: bigint): number {
		return this.#lock.run(() =>
			this.#numbered(Number(BigInt.asIntN(32, ino)), Number(BigInt.asIntN(32, ino >> 32n))),
		);
	}

	/** Returns the time since the kernel last received an entry for the inode, in ms (dentry-ages.ts). */
	toldMsAgo(nodeid: number): number {
		return msSince(this.#cells[nodeid * WORDS + TOLD_AT]!);
	}

	/** Whether the kernel has a lookup reference on the inode or is about to receive one. */
	isReferenced(nodeid: number): boolean {
		const at = nodeid * WORDS;
		return this.#lock.run(() => (this.#cells[at + LOOKUPS_LOW]! | this.#cells[at + LOOKUPS_HIGH]!) !== 0);
	}

	/** Takes one more lookup reference. Returns false if the inode has been freed. */
	referenceAgain(nodeid: number): boolean {
		return this.#lock.run(() => {
			if ((this.#cells[nodeid * WORDS + FLAGS]! & FLAG_USED) === 0) return false;
			addLookups(this.#cells, nodeid, 1);
			return true;
		});
	}

	/**
	 * Finds the inode that was most recently sent to the kernel under this name, even if the name is stale. Scans the
	 * whole table.
	 * @returns Its node ID, never `except`, or 0.
	 */
	lastNamed(parent: number, name: Uint8Array, except = 0): number {
		const cells = this.#cells;
		return this.#lock.run(() => {
			let found = 0;
			for (let n = FIRST_NODE; n < cells[UNTOUCHED]!; n++) {
				const at = n * WORDS;
				if (cells[at + PARENT] !== parent || cells[at + NAME] === 0 || n === except) continue;
				if (!this.#names.equals(cells[at + NAME]!, cells[at + NAME_LENGTH]!, name)) continue;
				if (found === 0 || msSince(cells[at + TOLD_AT]!) < msSince(cells[found * WORDS + TOLD_AT]!))
					found = n;
			}
			return found;
		});
	}

	/** Lists the names in a directory that the kernel knows or has known. Scans the whole table. */
	namesIn(parent: number): readonly Buffer[] {
		const cells = this.#cells;
		return this.#lock.run(() => {
			const names: Buffer[] = [];
			for (let n = FIRST_NODE; n < cells[UNTOUCHED]!; n++) {
				const at = n * WORDS;
				if (cells[at + PARENT] === parent && cells[at + NAME] !== 0)
					names.push(Buffer.from(this.#names.view(cells[at + NAME]!, cells[at + NAME_LENGTH]!)));
			}
			return names;
		});
	}

	/** Returns the first inode with this last known name, or 0. Scans the whole table. */
	nodeAt(parent: number, name: Uint8Array): number {
		const cells = this.#cells;
		return this.#lock.run(() => {
			for (let n = FIRST_NODE; n < cells[UNTOUCHED]!; n++) {
				const at = n * WORDS;
				const isIt =
					cells[at + PARENT] === parent &&
					cells[at + NAME] !== 0 &&
					this.#names.equals(cells[at + NAME]!, cells[at + NAME_LENGTH]!, name);
				if (isIt) return n;
			}
			return 0;
		});
	}

	/** Whether the node ID still refers to the given file. */
	is(nodeid: number, identity: Identity): boolean {
		const at = nodeid * WORDS;
		return (this.#cells[at + FLAGS]! & FLAG_USED) !== 0 && this.#matches(at, identity);
	}

	/** Returns the inode's last known name, or undefined for the root and for an unlinked file. */
	placeOf(nodeid: number): Dentry | undefined {
		return this.#lock.run(() => {
			const at = nodeid * WORDS;
			const block = this.#cells[at + NAME]!;
			if (block === 0) return undefined;
			const length = this.#cells[at + NAME_LENGTH]!;
			const memory = Buffer.allocUnsafe(length + 1);
			memory.set(this.#names.view(block, length));
			memory[length] = 0;
			return {parent: this.#cells[at + PARENT]!, name: memory.subarray(0, length)};
		});
	}

	/** Records the file's new name after RENAME or LINK. */
	moved(nodeid: number, parent: number, name: Uint8Array): void {
		this.#lock.run(() => {
			const at = nodeid * WORDS;
			if ((this.#cells[at + FLAGS]! & FLAG_USED) === 0) return;
			this.#place(nodeid, parent, name);
			if ((this.#cells[at + FLAGS]! & FLAG_HASHED) === 0) this.#hash(nodeid);
		});
	}

	/**
	 * Records that a name of the file was removed.
	 * @param last Whether it was the last link, after which the backing may reuse the inode number.
	 */
	unnamed(nodeid: number, parent: number, name: Uint8Array, last: boolean): void {
		this.#lock.run(() => {
			const at = nodeid * WORDS;
			const cells = this.#cells;
			const known = cells[at + NAME]!;
			if (
				last ||
				(known !== 0 &&
					cells[at + PARENT] === parent &&
					this.#names.equals(known, cells[at + NAME_LENGTH]!, name))
			)
				this.#unplace(nodeid);
			if (last) this.#unhash(nodeid);
		});
	}

	/** Records that hekafsd itself is about to remove the file. The kernel is notified later. */
	discard(nodeid: number): void {
		this.#lock.run(() => {
			const at = nodeid * WORDS + FLAGS;
			this.#cells[at] = this.#cells[at]! | FLAG_DISCARDED;
		});
	}

	/** Whether the file was discarded and has been unlinked. */
	isDiscarded(nodeid: number): boolean {
		const at = nodeid * WORDS;
		return (this.#cells[at + FLAGS]! & FLAG_DISCARDED) !== 0 && this.#cells[at + NAME] === 0;
	}

	/** Yields all node IDs in use, including the root. May miss inodes that are created or freed meanwhile. */
	*nodes(): Generator<number> {
		yield ROOT_NODE;
		for (let n = FIRST_NODE; n < Atomics.load(this.#cells, UNTOUCHED); n++)
			if ((this.#cells[n * WORDS + FLAGS]! & FLAG_USED) !== 0) yield n;
	}

	/** Serializes all inodes except the root, in order of node ID. */
	records(): readonly NodeRecord[] {
		const cells = this.#cells;
		return this.#lock.run(() => {
			const found: NodeRecord[] = [];
			for (let nodeid = FIRST_NODE; nodeid < cells[UNTOUCHED]!; nodeid++) {
				const at = nodeid * WORDS;
				if ((cells[at + FLAGS]! & FLAG_USED) === 0) continue;
				const name = cells[at + NAME]!;
				found.push({
					nodeid,
					reuse: cells[at + REUSE]!,
					inoLow: cells[at + INO_LOW]!,
					inoHigh: cells[at + INO_HIGH]!,
					birth: cells[at + BIRTH]!,
					type: cells[at + TYPE]!,
					lookups: (cells[at + LOOKUPS_HIGH]! >>> 0) * 2 ** 32 + (cells[at + LOOKUPS_LOW]! >>> 0),
					parent: cells[at + PARENT]!,
					name:
						name === 0
							? null
							: Buffer.from(this.#names.view(name, cells[at + NAME_LENGTH]!)).toString('latin1'),
					isFound: (cells[at + FLAGS]! & FLAG_HASHED) !== 0,
				});
			}
			return found;
		});
	}

	/** Restores the output of `save` into an unused table. */
	fill(records: readonly NodeRecord[]): void {
		const cells = this.#cells;
		for (const {nodeid, reuse, inoLow, inoHigh, birth, type, lookups, isFound} of records) {
			// The records are sorted by node ID, so the gaps are free.
			while (cells[UNTOUCHED]! < nodeid) this.#free(cells[UNTOUCHED]!++);
			cells[UNTOUCHED] = nodeid + 1;
			cells.set([FLAG_USED, reuse], nodeid * WORDS);
			cells.set([inoLow, inoHigh, birth, type], nodeid * WORDS + INO_LOW);
			addLookups(cells, nodeid, lookups);
			cells[USED] = cells[USED]! + 1;
			if (isFound) this.#hash(nodeid);
		}
		for (const {nodeid, parent, name} of records)
			if (name !== null) this.#place(nodeid, parent, Buffer.from(name, 'latin1'));
	}

	/**
	 * Seeds the inode generation from the clock, so that a later file is not confused with one that had this node ID in
	 * an earlier process.
	 */
	#free(nodeid: number): void {
		const cells = this.#cells;
		cells[nodeid * WORDS + REUSE] = Math.trunc(Date.now() / 1000) | 0;
		cells[nodeid * WORDS + NEXT] = cells[FREE_HEAD]!;
		cells[FREE_HEAD] = nodeid;
	}

	#matches(at: number, identity: Identity): boolean {
		const cells = this.#cells;
		return sameIdentity(identity, {
			inoLow: cells[at + INO_LOW]!,
			inoHigh: cells[at + INO_HIGH]!,
			birth: cells[at + BIRTH]!,
			type: cells[at + TYPE]!,
		});
	}

	#bucket(inoLow: number, inoHigh: number): number {
		const mixed = Math.imul(inoLow ^ Math.imul(inoHigh, 0x85ebca6b), 0x9e3779b1);
		return this.#capacity * WORDS + ((mixed >>> 7) & (this.#capacity / NODES_PER_BUCKET - 1));
	}

	/**
	 * Each file must have exactly one inode, for hard links, the page cache and locks. An inode whose number now belongs
	 * to another file is unhashed.
	 */
	#find(identity: Identity): number {
		const n = this.#numbered(identity.inoLow, identity.inoHigh);
		if (n === 0 || this.#matches(n * WORDS, identity)) return n;
		this.#unplace(n);
		this.#unhash(n);
		return 0;
	}

	#numbered(inoLow: number, inoHigh: number): number {
		const cells = this.#cells;
		for (let n = cells[this.#bucket(inoLow, inoHigh)]!; n !== 0; n = cells[n * WORDS + NEXT]!)
			if (cells[n * WORDS + INO_LOW] === inoLow && cells[n * WORDS + INO_HIGH] === inoHigh) return n;
		return 0;
	}

	#make(identity: Identity): number {
		const cells = this.#cells;
		let nodeid = cells[FREE_HEAD]!;
		if (nodeid !== 0) cells[FREE_HEAD] = cells[nodeid * WORDS + NEXT]!;
		else if (cells[UNTOUCHED]! < this.#capacity) nodeid = cells[UNTOUCHED]!++;
		else return 0;
		const at = nodeid * WORDS;
		cells.fill(0, at + PARENT, at + WORDS);
		cells[at + INO_LOW] = identity.inoLow;
		cells[at + INO_HIGH] = identity.inoHigh;
		cells[at + BIRTH] = identity.birth;
		cells[at + TYPE] = identity.type;
		cells[at + FLAGS] = FLAG_USED;
		cells[USED] = cells[USED]! + 1;
		this.#hash(nodeid);
		return nodeid;
	}

	#hash(nodeid: number): void {
		const cells = this.#cells;
		const at = nodeid * WORDS;
		const bucket = this.#bucket(cells[at + INO_LOW]!, cells[at + INO_HIGH]!);
		cells[at + NEXT] = cells[bucket]!;
		cells[bucket] = nodeid;
		cells[at + FLAGS] = cells[at + FLAGS]! | FLAG_HASHED;
	}

	#unhash(nodeid: number): void {
		const cells = this.#cells;
		const at = nodeid * WORDS;
		if ((cells[at + FLAGS]! & FLAG_HASHED) === 0) return;
		let link = this.#bucket(cells[at + INO_LOW]!, cells[at + INO_HIGH]!);
		while (cells[link] !== nodeid) link = cells[link]! * WORDS + NEXT;
		cells[link] = cells[at + NEXT]!;
		cells[at + FLAGS] = cells[at + FLAGS]! & ~FLAG_HASHED;
	}

	/** Returns false if there is no memory for the name. */
	#place(nodeid: number, parent: number, name: Uint8Array): boolean {
		const cells = this.#cells;
		const at = nodeid * WORDS;
		const known = cells[at + NAME]!;
		if (
			known !== 0 &&
			cells[at + PARENT] === parent &&
			this.#names.equals(known, cells[at + NAME_LENGTH]!, name)
		)
			return true;
		const block = this.#names.store(name);
		if (block === 0) return false;
		cells[parent * WORDS + CHILDREN] = cells[parent * WORDS + CHILDREN]! + 1;
		this.#unplace(nodeid);
		cells[at + PARENT] = parent;
		cells[at + NAME] = block;
		cells[at + NAME_LENGTH] = name.length;
		return true;
	}

	#unplace(nodeid: number): void {
		const cells = this.#cells;
		const at = nodeid * WORDS;
		if (cells[at + NAME] === 0) return;
		this.#names.free(cells[at + NAME]!);
		const parent = cells[at + PARENT]!;
		cells[at + NAME] = 0;
		cells[at + PARENT] = 0;
		cells[parent * WORDS + CHILDREN] = cells[parent * WORDS + CHILDREN]! - 1;
		this.#freeIfUnused(parent);
	}

	#freeIfUnused(nodeid: number): number[] {
		const cells = this.#cells;
		const freed: number[] = [];
		for (let n = nodeid; n >= FIRST_NODE;) {
			const at = n * WORDS;
			const kept =
				cells[at + CHILDREN] !== 0 || cells[at + LOOKUPS_LOW] !== 0 || cells[at + LOOKUPS_HIGH] !== 0;
			if (kept || (cells[at + FLAGS]! & FLAG_USED) === 0) break;
			if (cells[at + TYPE] === S_IFDIR) freed.push(n);
			const parent = cells[at + PARENT]!;
			this.#unhash(n);
			if (cells[at + NAME] !== 0) {
				this.#names.free(cells[at + NAME]!);
				cells[at + NAME] = 0;
				cells[parent * WORDS + CHILDREN] = cells[parent * WORDS + CHILDREN]! - 1;
			}
			cells[at + FLAGS] = 0;
			Atomics.add(cells, at + REUSE, 1);
			cells[at + NEXT] = cells[FREE_HEAD]!;
			cells[FREE_HEAD] = n;
			Atomics.sub(cells, USED, 1);
			n = parent;
		}
		return freed;
	}
}

/** PATH_MAX / 2, the maximum path depth. */
const DEPTH_MAX = 2048;
const SLASH = Buffer.from('/');

/** Identifies either the inode `nodeid` or, if `name` is given, that entry in the directory `nodeid`. */
export interface Where {
	readonly nodeid: number;
	readonly name?: Buffer;
}

/** Returns the path relative to the root without a leading slash, or null if it is unknown or the file is unlinked. */
export const pathOf = (inodes: InodeTable, {nodeid, name}: Where): Buffer | null => {
	const parts: Buffer[] = name === undefined ? [] : [name];
	let depth = 0;
	for (let at = nodeid; at !== ROOT_NODE; depth++) {
		const place = inodes.placeOf(at);
		if (place === undefined || depth === DEPTH_MAX) return null;
		parts.unshift(place.name);
		at = place.parent;
	}
	return Buffer.concat(parts.flatMap((part, i) => (i === 0 ? [part] : [SLASH, part])));
};
