/** The inodes that the kernel knows: node number <-> inode of the backing and its last known name; shared by all threads. */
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

/** A node as one process leaves it to the next. */
export interface NodeRecord {
	readonly nodeid: number;
	readonly reuse: number;
	/** As in `Identity`. */
	readonly inoLow: number;
	readonly inoHigh: number;
	readonly birth: number;
	readonly type: number;
	/** References that the kernel has. */
	readonly lookups: number;
	readonly parent: number;
	/** A character for each byte; null: the file has none. */
	readonly name: string | null;
	/** Whether the backing has the file under some name. */
	readonly isFound: boolean;
}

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

	/** Nodes that the kernel knows, or whose children it knows, without the root. */
	get used(): number {
		return Atomics.load(this.#cells, USED);
	}

	get namesUsed(): number {
		return this.#lock.run(() => this.#names.used);
	}

	/** The FUSE generation of the node number, which differs each time the number is used for another file. */
	reuseOf(nodeid: number): number {
		return Atomics.load(this.#cells, nodeid * WORDS + REUSE);
	}

	typeOf(nodeid: number): number {
		return this.#cells[nodeid * WORDS + TYPE]!;
	}

	/**
	 * Takes one lookup reference on the file's node, which is made if there is none, and notes the file's name.
	 * @returns the node number, or 0 when the table is full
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

	/** As `reference` for a file that has no name (O_TMPFILE). */
	referenceUnnamed(identity: Identity): number {
		return this.#lock.run(() => {
			const nodeid = this.#find(identity) || this.#make(identity);
			if (nodeid !== 0) addLookups(this.#cells, nodeid, 1);
			return nodeid;
		});
	}

	/**
	 * Returns lookup references. The last one frees the node, and the parents that only this node kept.
	 * @returns the directories that were freed
	 */
	forget(nodeid: number, count: number): readonly number[] {
		if (nodeid < FIRST_NODE) return [];
		return this.#lock.run(() => {
			addLookups(this.#cells, nodeid, -count);
			return this.#freeIfUnused(nodeid);
		});
	}

	/** @returns the node of the file, or 0 */
	find(identity: Identity): number {
		return this.#lock.run(() => this.#find(identity));
	}

	/** @returns the node of the file with that inode number in the backing, or 0 */
	findNumber(ino: bigint): number {
		return this.#lock.run(() =>
			this.#numbered(Number(BigInt.asIntN(32, ino)), Number(BigInt.asIntN(32, ino >> 32n))),
		);
	}

	/** How long ago the kernel last got a name of the file, in ms (dentry-ages.ts). */
	toldMsAgo(nodeid: number): number {
		return msSince(this.#cells[nodeid * WORDS + TOLD_AT]!);
	}

	/** Whether the kernel has a lookup reference on the node, or is about to get one. */
	isReferenced(nodeid: number): boolean {
		const at = nodeid * WORDS;
		return this.#lock.run(() => (this.#cells[at + LOOKUPS_LOW]! | this.#cells[at + LOOKUPS_HIGH]!) !== 0);
	}

	/** Takes one more lookup reference. @returns false: the node is no longer in use */
	referenceAgain(nodeid: number): boolean {
		return this.#lock.run(() => {
			if ((this.#cells[nodeid * WORDS + FLAGS]! & FLAG_USED) === 0) return false;
			addLookups(this.#cells, nodeid, 1);
			return true;
		});
	}

	/**
	 * Searches the whole table: for rare use.
	 * @returns the node, other than `except`, that the kernel was last told under that name, even if the file has left the name since; 0: none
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

	/** The names in a directory that the kernel knows, or has known. Searches the whole table. */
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

	/** The file that was last known by this name; 0: none was. Looks at all nodes. */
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

	/** Whether the node still stands for that file. */
	is(nodeid: number, identity: Identity): boolean {
		const at = nodeid * WORDS;
		return (this.#cells[at + FLAGS]! & FLAG_USED) !== 0 && this.#matches(at, identity);
	}

	/** @returns the last known name of the node; undefined for the root and for a file without one */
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

	/** Notes that the file is now found under this name (after RENAME, LINK). */
	moved(nodeid: number, parent: number, name: Uint8Array): void {
		this.#lock.run(() => {
			const at = nodeid * WORDS;
			if ((this.#cells[at + FLAGS]! & FLAG_USED) === 0) return;
			this.#place(nodeid, parent, name);
			if ((this.#cells[at + FLAGS]! & FLAG_HASHED) === 0) this.#hash(nodeid);
		});
	}

	/**
	 * Notes that a name of the file was removed.
	 * @param last whether it was the last one: the backing may reuse the inode number for another file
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

	/** Notes that hekafsd is about to remove the file of its own accord, which the kernel hears of later. */
	discard(nodeid: number): void {
		this.#lock.run(() => {
			const at = nodeid * WORDS + FLAGS;
			this.#cells[at] = this.#cells[at]! | FLAG_DISCARDED;
		});
	}

	/** Whether the file was discarded, and has no name. */
	isDiscarded(nodeid: number): boolean {
		const at = nodeid * WORDS;
		return (this.#cells[at + FLAGS]! & FLAG_DISCARDED) !== 0 && this.#cells[at + NAME] === 0;
	}

	/** All node numbers in use, the root included; nodes that come and go meanwhile may be missed. */
	*nodes(): Generator<number> {
		yield ROOT_NODE;
		for (let n = FIRST_NODE; n < Atomics.load(this.#cells, UNTOUCHED); n++)
			if ((this.#cells[n * WORDS + FLAGS]! & FLAG_USED) !== 0) yield n;
	}

	/** All nodes but the root. */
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

	/** Takes the nodes over that an earlier process has left. To be called first of all. */
	fill(records: readonly NodeRecord[]): void {
		const cells = this.#cells;
		for (const {nodeid, reuse, inoLow, inoHigh, birth, type, lookups, isFound} of records) {
			// In the order of their numbers: those in between are free.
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

	/** Another file gets the number later; whoever remembers an earlier one with it must not take them for the same. */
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

	/** Each file has one node (hard links, page cache, locks). A node whose inode number now belongs to another file leaves the hash table. */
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

	/** @returns false when there is no memory for the name */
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

// Derives paths from the inode table.

/** PATH_MAX / 2: no path is deeper. */
const DEPTH_MAX = 2048;
const SLASH = Buffer.from('/');

/** A file: the node itself, or `name` in the directory `nodeid`. */
export interface Where {
	readonly nodeid: number;
	readonly name?: Buffer;
}

/** @returns the path from the root, without a leading slash; null when it is unknown, or the file has no name */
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
