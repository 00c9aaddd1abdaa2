/** Writes the files of a tree as an index (copy-index.ts). Those that are packed in its base are copied from there as they are. */
import {closeSync, openSync, writeSync} from 'node:fs';
import {STATX} from '../posix/statx.ts';
import {type Xattr} from '../posix/xattr.ts';
import {CheckedFile} from './checked-file.ts';
import {
	CHECKED_FROM,
	CopyIndex,
	HEADER,
	type IndexFacts,
	MAGIC,
	NAME,
	NAME_BYTES,
	NODE,
	NODE_BYTES,
	type RecordOffset,
	sectionsOf,
	slotOf,
	VERSION,
} from './copy-index.ts';
import {type CopyNode} from './node.ts';
import {type Reachable} from './tree.ts';

/** Each name and value follows their two lengths. */
const XATTR_HEAD_BYTES = 8;

const packXattrs = (xattrs: readonly Xattr[]): Buffer =>
	Buffer.concat(
		xattrs.flatMap(({name, value}) => {
			const lengths = Buffer.alloc(XATTR_HEAD_BYTES);
			lengths.writeUInt32LE(name.length, 0);
			lengths.writeUInt32LE(value.length, 4);
			return [lengths, name, value];
		}),
	);

/** A power of two, at least twice the number of files. */
const slotsFor = (nodes: number): number => 1 << (33 - Math.clz32(Math.max(nodes, 1) * 2 - 1) - 1);

/** At least the bytes of all names, links and extended attributes of a tree. */
const blobBytesOf = ({base, nodes}: Reachable['tree']): number => {
	let bytes = base?.blobBytes ?? 1;
	for (const {target, xattrs, children} of nodes.values()) {
		bytes += target?.length ?? 0;
		for (const {name, value} of xattrs) bytes += XATTR_HEAD_BYTES + name.length + value.length;
		for (const name of children?.keys() ?? []) bytes += name.length;
	}
	return bytes;
};

/** Puts a file's content elsewhere. @returns its new offset */
type Move = (offset: number, length: number) => number;

/** Writes all of the bytes at that offset. A disk that is nearly full takes a part, and refuses the rest. */
export const writeAt = (fd: number, bytes: Buffer, at: number): void => {
	for (let done = 0; done < bytes.length;) done += writeSync(fd, bytes, done, bytes.length - done, at + done);
};

/** The records are most of an index, so they are written this many at a time. */
const RECORDS_AT_ONCE = 512;

class IndexWriter {
	readonly #fd: number;
	readonly #files: Reachable;
	readonly #slots: number;
	readonly #at: ReturnType<typeof sectionsOf>;
	/** The header and the hash table. */
	readonly #head: Buffer;
	readonly #records = Buffer.alloc(RECORDS_AT_ONCE * NODE_BYTES);
	readonly #names: Buffer;
	readonly #blobs: Buffer;
	#nameCount = 0;
	/** Offset 0 stands for none. */
	#blobBytes = 1;

	constructor(fd: number, files: Reachable) {
		this.#fd = fd;
		this.#files = files;
		this.#slots = slotsFor(files.count);
		this.#at = sectionsOf(files.count, this.#slots, files.names);
		this.#head = Buffer.alloc(this.#at.nodes);
		this.#names = Buffer.alloc(files.names * NAME_BYTES);
		this.#blobs = Buffer.alloc(blobBytesOf(files.tree));
	}

	writeRecords(move: Move | undefined): void {
		const {count} = this.#files;
		for (let first = 0; first < count; first += RECORDS_AT_ONCE) {
			const now = Math.min(RECORDS_AT_ONCE, count - first);
			const bytes = this.#records.subarray(0, now * NODE_BYTES).fill(0);
			for (let i = 0; i < now; i++) this.#add(first + i, i * NODE_BYTES, move);
			writeAt(this.#fd, bytes, this.#at.nodes + first * NODE_BYTES);
		}
	}

	/** Writes all else, and the checksum last. */
	end(facts: IndexFacts): CopyIndex {
		const {count, names, contentBytes, tree} = this.#files;
		const head = this.#head;
		MAGIC.copy(head, 0);
		head.writeUInt32LE(VERSION, HEADER.version);
		head.writeUInt32LE(count, HEADER.nodes);
		head.writeUInt32LE(this.#slots, HEADER.slots);
		head.writeUInt32LE(names, HEADER.names);
		head.writeUInt32LE(facts.quiet ? 1 : 0, HEADER.quiet);
		head.writeDoubleLE(facts.checkedMs, HEADER.checkedMs);
		head.writeDoubleLE(facts.updatedMs, HEADER.updatedMs);
		head.writeUInt32LE(facts.pack, HEADER.pack);
		head.writeDoubleLE(facts.packBytes, HEADER.packBytes);
		head.writeBigUInt64LE(tree.root, HEADER.root);
		head.writeDoubleLE(contentBytes, HEADER.bytes);
		head.write(facts.filesystem, HEADER.filesystem, 'latin1');
		writeAt(this.#fd, head, 0);
		writeAt(this.#fd, this.#names, this.#at.names);
		writeAt(this.#fd, this.#blobs.subarray(0, this.#blobBytes), this.#at.blobs);
		const file = new CheckedFile(this.#fd, CHECKED_FROM);
		head.writeUInt32LE(file.crc, HEADER.crc);
		writeAt(this.#fd, head.subarray(0, CHECKED_FROM), 0);
		return new CopyIndex(file);
	}

	/** @param record its offset in `#records` */
	#add(number: number, record: number, move: Move | undefined): void {
		const bytes = this.#records;
		const file = this.#files.file(number);
		const firstName = this.#nameCount;
		if (typeof file === 'number') this.#addPacked(record, file);
		else this.#addUnpacked(record, file);
		bytes.writeUInt32LE(firstName, record + NODE.firstName);
		bytes.writeUInt32LE(this.#nameCount - firstName, record + NODE.nameCount);
		if (move !== undefined) {
			const offset = bytes.readDoubleLE(record + NODE.contentOffset);
			bytes.writeDoubleLE(
				move(offset, bytes.readDoubleLE(record + NODE.contentLength)),
				record + NODE.contentOffset,
			);
		}
		const ino = record + STATX.ino;
		let slot = slotOf(bytes.readInt32LE(ino), bytes.readInt32LE(ino + 4), this.#slots);
		while (this.#head.readUInt32LE(this.#at.slots + slot * 4) !== 0) slot = (slot + 1) & (this.#slots - 1);
		this.#head.writeUInt32LE(number + 1, this.#at.slots + slot * 4);
	}

	#addPacked(record: number, place: RecordOffset): void {
		const base = this.#files.tree.base!;
		const bytes = this.#records;
		base.copyRecord(place, bytes, record);
		this.#addBlob(base.target(place), bytes, record + NODE.target, record + NODE.targetBytes);
		this.#addBlob(base.packedXattrs(place), bytes, record + NODE.xattrs, record + NODE.xattrsBytes);
		for (let position = 0; position < base.nameCount(place); position++) {
			const length = base.copyName(place, position, this.#blobs, this.#blobBytes);
			this.#addName(length, this.#files.numberAt(base.childAt(place, position)));
		}
	}

	#addUnpacked(record: number, {statx, content, target, xattrs, children}: CopyNode): void {
		const bytes = this.#records;
		bytes.set(statx, record);
		bytes.writeDoubleLE(content?.offset ?? 0, record + NODE.contentOffset);
		bytes.writeDoubleLE(content?.length ?? 0, record + NODE.contentLength);
		bytes.writeUInt32LE(content?.crc ?? 0, record + NODE.crc);
		if (target !== undefined) this.#addBlob(target, bytes, record + NODE.target, record + NODE.targetBytes);
		if (xattrs.length > 0)
			this.#addBlob(packXattrs(xattrs), bytes, record + NODE.xattrs, record + NODE.xattrsBytes);
		// latin1 strings compare as their bytes do.
		for (const name of [...(children?.keys() ?? [])].sort()) {
			const number = this.#files.numberOf(children!.get(name)!);
			if (number !== undefined) this.#addName(this.#blobs.write(name, this.#blobBytes, 'latin1'), number);
		}
	}

	/** @param length of the name, which stands behind the last blob already */
	#addName(length: number, number: number): void {
		const entry = this.#nameCount++ * NAME_BYTES;
		this.#names.writeUInt32LE(number, entry + NAME.node);
		this.#names.writeUInt32LE(this.#blobBytes, entry + NAME.blob);
		this.#names.writeUInt32LE(length, entry + NAME.length);
		this.#blobBytes += length;
	}

	/** @param offsetAt where in `owner` its offset is written; `lengthAt` likewise */
	#addBlob(blob: Buffer, owner: Buffer, offsetAt: number, lengthAt: number): void {
		if (blob.length === 0) return;
		this.#blobs.set(blob, this.#blobBytes);
		owner.writeUInt32LE(this.#blobBytes, offsetAt);
		owner.writeUInt32LE(blob.length, lengthAt);
		this.#blobBytes += blob.length;
	}
}

/**
 * Writes the index to that file, which only its owner may read.
 * @param move called for each file, if its content is to get another place
 * @returns the index, open
 * @throws errors of node:fs; DamagedFile
 */
export const writeIndex = (path: string, files: Reachable, facts: IndexFacts, move?: Move): CopyIndex => {
	const fd = openSync(path, 'w+', 0o600);
	try {
		const writer = new IndexWriter(fd, files);
		writer.writeRecords(move);
		return writer.end(facts);
	} catch (error) {
		closeSync(fd);
		throw error;
	}
};
