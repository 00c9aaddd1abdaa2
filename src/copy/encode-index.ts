/** Writes the files of a tree as an index (copy-index.ts). Those that are packed in its base are copied from there as they are. */
import {crc32} from 'node:zlib';
import {STATX} from '../posix/statx.ts';
import {type Xattr} from '../posix/xattr.ts';
import {
	HEADER,
	type IndexFacts,
	MAGIC,
	NAME,
	NAME_BYTES,
	NODE,
	NODE_BYTES,
	type Place,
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

class IndexWriter {
	readonly #files: Reachable;
	readonly #slots: number;
	readonly #at: ReturnType<typeof sectionsOf>;
	readonly #bytes: Buffer;
	#names = 0;
	/** Offset 0 stands for none. */
	#blobBytes = 1;

	constructor(files: Reachable) {
		this.#files = files;
		this.#slots = slotsFor(files.count);
		this.#at = sectionsOf(files.count, this.#slots, files.names);
		this.#bytes = Buffer.alloc(this.#at.blobs + blobBytesOf(files.tree));
	}

	add(number: number, move: Move | undefined): void {
		const bytes = this.#bytes;
		const record = this.#at.nodes + number * NODE_BYTES;
		const file = this.#files.file(number);
		const firstName = this.#names;
		if (typeof file === 'number') this.#addPacked(record, file);
		else this.#addUnpacked(record, file);
		bytes.writeUInt32LE(firstName, record + NODE.firstName);
		bytes.writeUInt32LE(this.#names - firstName, record + NODE.nameCount);
		if (move !== undefined) {
			const offset = bytes.readDoubleLE(record + NODE.contentOffset);
			bytes.writeDoubleLE(
				move(offset, bytes.readDoubleLE(record + NODE.contentLength)),
				record + NODE.contentOffset,
			);
		}
		const ino = record + STATX.ino;
		let slot = slotOf(bytes.readInt32LE(ino), bytes.readInt32LE(ino + 4), this.#slots);
		while (bytes.readUInt32LE(this.#at.slots + slot * 4) !== 0) slot = (slot + 1) & (this.#slots - 1);
		bytes.writeUInt32LE(number + 1, this.#at.slots + slot * 4);
	}

	/** Writes the header. */
	end(facts: IndexFacts): Buffer {
		const {count, names, contentBytes, tree} = this.#files;
		const bytes = this.#bytes.subarray(0, this.#at.blobs + this.#blobBytes);
		MAGIC.copy(bytes, 0);
		bytes.writeUInt32LE(VERSION, HEADER.version);
		bytes.writeUInt32LE(count, HEADER.nodes);
		bytes.writeUInt32LE(this.#slots, HEADER.slots);
		bytes.writeUInt32LE(names, HEADER.names);
		bytes.writeUInt32LE(facts.quiet ? 1 : 0, HEADER.quiet);
		bytes.writeDoubleLE(facts.checkedMs, HEADER.checkedMs);
		bytes.writeDoubleLE(facts.updatedMs, HEADER.updatedMs);
		bytes.writeUInt32LE(facts.pack, HEADER.pack);
		bytes.writeDoubleLE(facts.packBytes, HEADER.packBytes);
		bytes.writeBigUInt64LE(tree.root, HEADER.root);
		bytes.writeDoubleLE(contentBytes, HEADER.bytes);
		bytes.write(facts.filesystem, HEADER.filesystem, 'latin1');
		bytes.writeUInt32LE(crc32(bytes.subarray(HEADER.crc + 4)), HEADER.crc);
		return bytes;
	}

	#addPacked(record: number, place: Place): void {
		const base = this.#files.tree.base!;
		this.#bytes.set(base.record(place), record);
		this.#addBlob(base.target(place), record + NODE.target, record + NODE.targetBytes);
		this.#addBlob(base.packedXattrs(place), record + NODE.xattrs, record + NODE.xattrsBytes);
		for (let position = 0; position < base.nameCount(place); position++) {
			const {name, place: child} = base.nameAt(place, position);
			this.#addName(name, this.#files.numberAt(child));
		}
	}

	#addUnpacked(record: number, {statx, content, target, xattrs, children}: CopyNode): void {
		const bytes = this.#bytes;
		bytes.set(statx, record);
		bytes.writeDoubleLE(content?.offset ?? 0, record + NODE.contentOffset);
		bytes.writeDoubleLE(content?.length ?? 0, record + NODE.contentLength);
		bytes.writeUInt32LE(content?.crc ?? 0, record + NODE.crc);
		if (target !== undefined) this.#addBlob(target, record + NODE.target, record + NODE.targetBytes);
		if (xattrs.length > 0) this.#addBlob(packXattrs(xattrs), record + NODE.xattrs, record + NODE.xattrsBytes);
		// latin1 strings compare as their bytes do.
		for (const name of [...(children?.keys() ?? [])].sort()) {
			const number = this.#files.numberOf(children!.get(name)!);
			if (number !== undefined) this.#addName(Buffer.from(name, 'latin1'), number);
		}
	}

	#addName(name: Buffer, number: number): void {
		const entry = this.#at.names + this.#names++ * NAME_BYTES;
		this.#bytes.writeUInt32LE(number, entry + NAME.node);
		this.#addBlob(name, entry + NAME.blob, entry + NAME.length);
	}

	/** @param offsetAt where its offset is written; `lengthAt` likewise */
	#addBlob(blob: Buffer, offsetAt: number, lengthAt: number): void {
		if (blob.length === 0) return;
		this.#bytes.set(blob, this.#at.blobs + this.#blobBytes);
		this.#bytes.writeUInt32LE(this.#blobBytes, offsetAt);
		this.#bytes.writeUInt32LE(blob.length, lengthAt);
		this.#blobBytes += blob.length;
	}
}

/** @param move called for each file, if its content is to get another place */
export const encodeIndex = (files: Reachable, facts: IndexFacts, move?: Move): Buffer => {
	const writer = new IndexWriter(files);
	for (let number = 0; number < files.count; number++) writer.add(number, move);
	return writer.end(facts);
};
