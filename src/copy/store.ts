/**
 * The files of the copy: `index-N`, replaced as a whole by `index-N+1`, and `pack-N` with the contents, which only grows. After a power
 * failure, checksums show which of the newest files are complete. The last copy that was synced to the disk stays until a newer one was.
 */
import * as fs from 'node:fs';
import {join} from 'node:path';
import {crc32} from 'node:zlib';
import {CopyIndex, HEADER, HEADER_BYTES, type IndexFacts} from './copy-index.ts';
import {type Content} from './node.ts';
import {type CopyTree, Reachable} from './tree.ts';
import {writeAt, writeIndex} from './write-index.ts';

export const indexPath = (directory: string, serial: number): string => join(directory, `index-${serial}`);
export const packPath = (directory: string, pack: number): string => join(directory, `pack-${pack}`);

/** Older indexes that are kept, since a reader may be about to open one. */
const KEPT = 2;
/** A pack is rewritten when this much of it is no longer used. */
const GARBAGE_MIN = 16 << 20;
const CHUNK = 1 << 20;

const numbersOf = (directory: string, prefix: string): number[] =>
	fs
		.readdirSync(directory)
		.flatMap(name =>
			new RegExp(`^${prefix}-\\d{1,9}$`).test(name) ? [Number(name.slice(prefix.length + 1))] : [],
		)
		.sort((a, b) => b - a);

/** CRC-32 of a piece of an open file. @param chunk is read into */
const crcOf = (fd: number, {offset, length}: Content, chunk: Buffer): number | undefined => {
	let crc = 0;
	for (let done = 0; done < length;) {
		const got = fs.readSync(fd, chunk, 0, Math.min(chunk.length, length - done), offset + done);
		if (got === 0) return undefined;
		crc = crc32(chunk.subarray(0, got), crc);
		done += got;
	}
	return crc;
};

const syncDirectory = (directory: string): void => {
	const fd = fs.openSync(directory, 'r');
	try {
		fs.fsyncSync(fd);
	} finally {
		fs.closeSync(fd);
	}
};

/** Only one store may write at a time: see `Turn`. */
export class CopyStore {
	readonly #directory: string;
	serial = 0;
	#pack = 0;
	#packFd = -1;
	/** Bytes of the pack in use or garbage. */
	#end = 0;
	/** The part of it that the newest index may use. */
	#published = 0;
	/** The newest index that was synced to the disk. */
	#durable = 0;

	constructor(directory: string) {
		this.#directory = directory;
		fs.mkdirSync(directory, {recursive: true, mode: 0o700});
		fs.chmodSync(directory, 0o700);
	}

	/** The newest complete copy, to be updated and closed; undefined when there is none. */
	open(): CopyIndex | undefined {
		const serials = numbersOf(this.#directory, 'index');
		// Numbers are never used again, even those of damaged copies.
		this.serial = serials[0] ?? 0;
		for (const serial of serials) {
			const index = CopyIndex.open(indexPath(this.#directory, serial));
			if (index === undefined || !this.#isWhole(index)) {
				index?.close();
				continue;
			}
			// The newer ones are damaged.
			if (serial !== this.serial)
				fs.copyFileSync(indexPath(this.#directory, serial), indexPath(this.#directory, ++this.serial));
			this.#usePack(index.facts.pack, index.facts.packBytes);
			this.makeDurable();
			return index;
		}
		this.#usePack((numbersOf(this.#directory, 'pack')[0] ?? 0) + 1, 0);
		return undefined;
	}

	/** Adds bytes to the pack. @returns where they are */
	append(bytes: Buffer): number {
		const at = this.#end;
		writeAt(this.#packFd, bytes, at);
		this.#end += bytes.length;
		return at;
	}

	/** Discards the bytes that were added since the last publication. */
	forget(): void {
		this.#end = this.#published;
		fs.ftruncateSync(this.#packFd, this.#end);
	}

	/**
	 * Makes the tree the newest copy; `makeDurable` syncs it to the disk.
	 * @param served the copy that is being read, which stays
	 * @param mayMove whether contents may move to another pack
	 * @returns the new copy, to be closed
	 */
	publish(
		tree: CopyTree,
		facts: Omit<IndexFacts, 'pack' | 'packBytes'>,
		served: number,
		mayMove = true,
	): CopyIndex {
		const [pack, end, published] = [this.#pack, this.#end, this.#published];
		const serial = this.serial + 1;
		const temporary = join(this.#directory, 'index.new');
		const files = new Reachable(tree);
		const isMostlyGarbage = end - files.contentBytes > Math.max(GARBAGE_MIN, files.contentBytes / 2);
		let index: CopyIndex | undefined;
		try {
			index =
				mayMove && isMostlyGarbage
					? this.#compact(temporary, files, facts)
					: writeIndex(temporary, files, {...facts, pack, packBytes: end});
			this.#removeOld(served);
			fs.renameSync(temporary, indexPath(this.#directory, serial));
		} catch (error) {
			index?.close();
			// There is no space for both packs. The old one has what the newest index uses.
			if (this.#pack !== pack) {
				this.#usePack(pack, end);
				this.#published = published;
				fs.rmSync(packPath(this.#directory, pack + 1), {force: true});
			}
			throw error;
		}
		this.serial = serial;
		this.#published = this.#end;
		return index;
	}

	/** Writes the tree as an index without a name, which is gone when it is closed. */
	spill(tree: CopyTree): CopyIndex {
		const temporary = join(this.#directory, 'index.new');
		const facts = {checkedMs: 0, updatedMs: 0, quiet: false, filesystem: '', pack: 0, packBytes: 0};
		try {
			return writeIndex(temporary, new Reachable(tree), facts);
		} finally {
			fs.rmSync(temporary, {force: true});
		}
	}

	/** Syncs the newest copy to the disk. */
	makeDurable(): void {
		if (this.#durable === this.serial) return;
		fs.fdatasyncSync(this.#packFd);
		const fd = fs.openSync(indexPath(this.#directory, this.serial), 'r');
		try {
			fs.fdatasyncSync(fd);
		} finally {
			fs.closeSync(fd);
		}
		syncDirectory(this.#directory);
		this.#durable = this.serial;
	}

	close(): void {
		if (this.#packFd >= 0) fs.closeSync(this.#packFd);
		this.#packFd = -1;
	}

	#usePack(pack: number, end: number): void {
		this.close();
		this.#pack = pack;
		this.#packFd = fs.openSync(
			packPath(this.#directory, pack),
			fs.constants.O_RDWR | fs.constants.O_CREAT,
			0o600,
		);
		fs.ftruncateSync(this.#packFd, end);
		this.#end = end;
		this.#published = end;
	}

	#isWhole(index: CopyIndex): boolean {
		let fd;
		try {
			fd = fs.openSync(packPath(this.#directory, index.facts.pack), 'r');
		} catch {
			return false;
		}
		try {
			const chunk = Buffer.alloc(CHUNK);
			// Other types of files have no content, and the checksum of no bytes is 0.
			for (let number = 0; number < index.files; number++) {
				const content = index.content(index.placeOf(number));
				if (crcOf(fd, content, chunk) !== content.crc) return false;
			}
			return true;
		} finally {
			fs.closeSync(fd);
		}
	}

	/**
	 * Moves the contents in use to a new pack.
	 * @param path where the index with the new places is written
	 */
	#compact(path: string, files: Reachable, facts: Omit<IndexFacts, 'pack' | 'packBytes'>): CopyIndex {
		const old = fs.openSync(packPath(this.#directory, this.#pack), 'r');
		const chunk = Buffer.alloc(CHUNK);
		const move = (offset: number, length: number): number => {
			const start = this.#end;
			for (let done = 0; done < length; done += CHUNK) {
				const piece = chunk.subarray(0, Math.min(CHUNK, length - done)).fill(0);
				fs.readSync(old, piece, 0, piece.length, offset + done);
				this.append(piece);
			}
			return start;
		};
		try {
			this.#usePack(this.#pack + 1, 0);
			return writeIndex(path, files, {...facts, pack: this.#pack, packBytes: files.contentBytes}, move);
		} finally {
			fs.closeSync(old);
		}
	}

	/** Called before a new index gets its name. */
	#removeOld(served: number): void {
		const serials = numbersOf(this.#directory, 'index');
		const kept = serials.filter((serial, i) => i < KEPT || serial === served || serial === this.#durable);
		for (const serial of serials)
			if (!kept.includes(serial)) fs.rmSync(indexPath(this.#directory, serial), {force: true});
		const packs = new Set(kept.map(serial => readHeaderPack(indexPath(this.#directory, serial))));
		for (const pack of numbersOf(this.#directory, 'pack'))
			if (pack !== this.#pack && !packs.has(pack)) fs.rmSync(packPath(this.#directory, pack), {force: true});
	}
}

/** The number of the pack that an index uses; from its header alone. */
const readHeaderPack = (path: string): number => {
	const header = Buffer.alloc(HEADER_BYTES);
	const fd = fs.openSync(path, 'r');
	try {
		fs.readSync(fd, header, 0, header.length, 0);
	} finally {
		fs.closeSync(fd);
	}
	return header.readUInt32LE(HEADER.pack);
};
