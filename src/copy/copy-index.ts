/**
 * The index of a copy, as bytes: its layout, and how files, names and attributes are found in it without unpacking.
 */
import {closeSync, fstatSync, openSync} from 'node:fs';
import {STATX} from '../posix/statx.ts';
import {type Xattr} from '../posix/xattr.ts';
import {CheckedFile} from './checked-file.ts';
import {type Content, type CopyNode, STATX_BYTES, TYPE, typeOf} from './node.ts';

export const MAGIC = Buffer.from('HEKACOPY');
export const VERSION = 1;
/** A larger file is no index. */
const INDEX_MAX_BYTES = 512 << 20;

/** Byte offsets in the header. */
export const HEADER = {
	version: 8, // u32
	crc: 12, // u32, of everything behind it
	nodes: 16, // u32
	slots: 20, // u32, a power of two
	names: 24, // u32
	quiet: 28, // u32
	checkedMs: 32, // f64
	updatedMs: 40, // f64
	pack: 48, // u32
	packBytes: 56, // f64
	root: 64, // u64
	bytes: 72, // f64
	filesystem: 80, // 36 characters
} as const;
export const HEADER_BYTES = 128;
/** Where the bytes begin that the checksum covers. */
export const CHECKED_FROM = HEADER.crc + 4;
const FILESYSTEM_CHARS = 36;

/** Byte offsets in the record of a file, behind its attributes. */
export const NODE = {
	contentOffset: STATX_BYTES, // f64
	contentLength: STATX_BYTES + 8, // f64
	crc: STATX_BYTES + 16, // u32
	firstName: STATX_BYTES + 20, // u32
	nameCount: STATX_BYTES + 24, // u32
	target: STATX_BYTES + 28, // u32: a blob, 0 for none
	targetBytes: STATX_BYTES + 32, // u32
	xattrs: STATX_BYTES + 36, // u32: a blob, 0 for none
	xattrsBytes: STATX_BYTES + 40, // u32
} as const;
export const NODE_BYTES = STATX_BYTES + 48;

/** Byte offsets in the record of a name; a directory's stand together, sorted by their bytes. */
export const NAME = {node: 0, blob: 4, length: 8} as const;
export const NAME_BYTES = 12;

interface IndexLayout {
	readonly slots: number;
	readonly nodes: number;
	readonly names: number;
	readonly blobs: number;
}

/** Where the sections begin. */
export const sectionsOf = (nodes: number, slots: number, names: number): IndexLayout => {
	const atNodes = HEADER_BYTES + slots * 4;
	const atNames = atNodes + nodes * NODE_BYTES;
	return {slots: HEADER_BYTES, nodes: atNodes, names: atNames, blobs: atNames + names * NAME_BYTES};
};

/** The first slot to look at for an inode number. */
export const slotOf = (low: number, high: number, slots: number): number =>
	(Math.imul(low ^ Math.imul(high, 0x85ebca6b), 0x9e3779b1) >>> 7) & (slots - 1);

/** The facts about the copy in the header. */
export interface IndexFacts {
	/** When the last look at the whole tree began; the copy has all earlier changes of other nodes. */
	readonly checkedMs: number;
	/** When this node's own changes were last taken over completely. */
	readonly updatedMs: number;
	/** Whether the last look found no change since the one before: then the copy shows the tree as of one moment. */
	readonly quiet: boolean;
	/** Number of the pack that the contents are in, and how much of it is used. */
	readonly pack: number;
	readonly packBytes: number;
	/** The filesystem's UUID. */
	readonly filesystem: string;
}

/** A file of the copy: where its record begins. */
export type RecordOffset = number;

const NO_BYTES = Buffer.alloc(0);

/** Reads an index in its file, until it is closed. Methods throw DamagedFile when the disk has changed what they read. */
export class CopyIndex {
	readonly #file: CheckedFile;
	readonly #header: Buffer;
	/** Read at the first search: searches go all over it, and would push each page out that is kept. */
	#table: Buffer | undefined;
	readonly #at: IndexLayout;
	readonly #nodes: number;
	readonly #slots: number;

	/** For an index that has just been written; `open` is for others. */
	constructor(file: CheckedFile) {
		this.#file = file;
		this.#header = file.bytes(0, HEADER_BYTES);
		this.#nodes = this.#header.readUInt32LE(HEADER.nodes);
		this.#slots = this.#header.readUInt32LE(HEADER.slots);
		this.#at = sectionsOf(this.#nodes, this.#slots, this.#header.readUInt32LE(HEADER.names));
	}

	/** @returns undefined when the file can't be read or is no complete index; the checksum covers all of it */
	static open(path: string): CopyIndex | undefined {
		let fd;
		try {
			fd = openSync(path, 'r');
			const index =
				fstatSync(fd).size > INDEX_MAX_BYTES ? undefined : new CopyIndex(new CheckedFile(fd, CHECKED_FROM));
			if (index !== undefined && index.#isComplete()) return index;
		} catch {
			// It is missing, too short or unreadable: no index either way.
		}
		if (fd !== undefined) closeSync(fd);
		return undefined;
	}

	/** Whether the checksum is right, the sections have the sizes that the header gives, and a search in the hash table ends. */
	#isComplete(): boolean {
		const [header, slots] = [this.#header, this.#slots];
		return (
			header.subarray(0, MAGIC.length).equals(MAGIC) &&
			header.readUInt32LE(HEADER.version) === VERSION &&
			header.readUInt32LE(HEADER.crc) === this.#file.crc &&
			this.#at.blobs <= this.#file.length &&
			slots > this.#nodes &&
			(slots & (slots - 1)) === 0
		);
	}

	get files(): number {
		return this.#nodes;
	}
	/** Of all contents. */
	get contentBytes(): number {
		return this.#header.readDoubleLE(HEADER.bytes);
	}
	get facts(): IndexFacts {
		const b = this.#header;
		return {
			checkedMs: b.readDoubleLE(HEADER.checkedMs),
			updatedMs: b.readDoubleLE(HEADER.updatedMs),
			quiet: b.readUInt32LE(HEADER.quiet) === 1,
			pack: b.readUInt32LE(HEADER.pack),
			packBytes: b.readDoubleLE(HEADER.packBytes),
			filesystem: b
				.toString('latin1', HEADER.filesystem, HEADER.filesystem + FILESYSTEM_CHARS)
				.replace(/\0+$/, ''),
		};
	}

	/** Files are numbered from 0 to below `files`. */
	placeOf(number: number): RecordOffset {
		return this.#at.nodes + number * NODE_BYTES;
	}
	numberOf(place: RecordOffset): number {
		return (place - this.#at.nodes) / NODE_BYTES;
	}
	inoAt(place: RecordOffset): bigint {
		return this.#file.u64(place + STATX.ino);
	}

	root(): RecordOffset {
		const found = this.find(this.#header.readBigUInt64LE(HEADER.root));
		if (found === undefined) throw new Error('BUG: an index without its root');
		return found;
	}

	/** @param ino as the backing has it, unsigned */
	find(ino: bigint): RecordOffset | undefined {
		const signed = BigInt.asIntN(64, ino);
		const low = Number(BigInt.asIntN(32, signed));
		const high = Number(signed >> 32n);
		const table = (this.#table ??= this.#file.bytes(this.#at.slots, this.#slots * 4));
		let slot = slotOf(low, high, this.#slots);
		for (;;) {
			const found = table.readUInt32LE(slot * 4);
			if (found === 0) return undefined;
			const place = this.#at.nodes + (found - 1) * NODE_BYTES;
			if (this.#file.u64(place + STATX.ino) === ino) return place;
			slot = (slot + 1) & (this.#slots - 1);
		}
	}

	/** Puts the attributes into the front of `into` and zeros behind. */
	attributes(place: RecordOffset, into: Buffer): void {
		this.#file.copy(place, STATX_BYTES, into, 0);
		into.fill(0, STATX_BYTES);
	}

	content(place: RecordOffset): Content {
		return {
			offset: this.#file.f64(place + NODE.contentOffset),
			length: this.#file.f64(place + NODE.contentLength),
			crc: this.#file.u32(place + NODE.crc),
		};
	}

	target(place: RecordOffset): Buffer {
		return this.#blob(place + NODE.target, place + NODE.targetBytes);
	}

	/** Copies the file's record, as it stands in the index, to that offset of `into`. */
	copyRecord(place: RecordOffset, into: Buffer, at: number): void {
		this.#file.copy(place, NODE_BYTES, into, at);
	}

	packedXattrs(place: RecordOffset): Buffer {
		return this.#blob(place + NODE.xattrs, place + NODE.xattrsBytes);
	}

	xattrs(place: RecordOffset): readonly Xattr[] {
		const blob = this.packedXattrs(place);
		const found: Xattr[] = [];
		for (let at = 0; at < blob.length;) {
			const value = at + 8 + blob.readUInt32LE(at);
			const end = value + blob.readUInt32LE(at + 4);
			found.push({name: blob.subarray(at + 8, value), value: blob.subarray(value, end)});
			at = end;
		}
		return found;
	}

	nameCount(place: RecordOffset): number {
		return this.#file.u32(place + NODE.nameCount);
	}

	/** @param position from 0 to below `nameCount` */
	nameAt(place: RecordOffset, position: number): {readonly name: Buffer; readonly place: RecordOffset} {
		const entry = this.#entry(place, position);
		return {
			name: this.#blob(entry + NAME.blob, entry + NAME.length),
			place: this.childAt(place, position),
		};
	}

	/** Copies the name to that offset of `into`. @returns its length */
	copyName(place: RecordOffset, position: number, into: Buffer, at: number): number {
		const entry = this.#entry(place, position);
		const length = this.#file.u32(entry + NAME.length);
		this.#file.copy(this.#at.blobs + this.#file.u32(entry + NAME.blob), length, into, at);
		return length;
	}

	/** As `nameAt`, without the name. */
	childAt(place: RecordOffset, position: number): RecordOffset {
		return this.placeOf(this.#file.u32(this.#entry(place, position) + NAME.node));
	}

	#entry(place: RecordOffset, position: number): number {
		return this.#at.names + (this.#file.u32(place + NODE.firstName) + position) * NAME_BYTES;
	}

	/** Bytes of all names, links and extended attributes. */
	get blobBytes(): number {
		return this.#file.length - this.#at.blobs;
	}

	lookup(directory: RecordOffset, name: Buffer): RecordOffset | undefined {
		let low = 0;
		for (let high = this.nameCount(directory); low < high;) {
			const middle = (low + high) >>> 1;
			const here = this.nameAt(directory, middle);
			const order = Buffer.compare(here.name, name);
			if (order === 0) return here.place;
			if (order < 0) low = middle + 1;
			else high = middle;
		}
		return undefined;
	}

	/** One file, unpacked. */
	unpack(place: RecordOffset): CopyNode {
		const statx = this.#file.bytes(place, STATX_BYTES);
		const type = typeOf(statx);
		const children = type === TYPE.directory ? new Map<string, bigint>() : undefined;
		for (let position = 0; position < this.nameCount(place); position++) {
			const {name, place: child} = this.nameAt(place, position);
			children?.set(name.toString('latin1'), this.inoAt(child));
		}
		return {
			statx,
			content: type === TYPE.regular ? this.content(place) : undefined,
			target: type === TYPE.symlink ? this.target(place) : undefined,
			xattrs: this.xattrs(place),
			children,
		};
	}

	close(): void {
		this.#file.close();
	}

	/** @param offsetAt where its offset stands; `lengthAt` likewise */
	#blob(offsetAt: number, lengthAt: number): Buffer {
		const length = this.#file.u32(lengthAt);
		return length === 0 ? NO_BYTES : this.#file.bytes(this.#at.blobs + this.#file.u32(offsetAt), length);
	}
}
