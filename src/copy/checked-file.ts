/** A file that is read in pages, a few of which are kept: its size does not add to the memory of the process. */
import {closeSync, fstatSync, readSync} from 'node:fs';
import {crc32} from 'node:zlib';

const PAGE_BYTES = 8192;
const PAGES_KEPT = 128;

/** The disk does not give back what the file held when it was opened. */
export class DamagedFile extends Error {}

/**
 * Reads the whole file once for its checksum, and checks each page that it reads again later. So it gives the same bytes as a copy in
 * memory would, or throws DamagedFile. Numbers are little-endian, and must lie at a multiple of their size.
 */
export class CheckedFile {
	readonly length: number;
	#fd: number;
	readonly #uncheckedBytes: number;
	/** The CRC-32 of all that is before each page; the last is that of the whole file. */
	readonly #crcs: Uint32Array;
	readonly #pages: Buffer;
	readonly #numbers: DataView;
	/** Which page each part of `#pages` holds; -1: none. */
	readonly #kept = new Int32Array(PAGES_KEPT).fill(-1);

	/**
	 * @param fd of node:fs, open for reading; `close` closes it, unless this throws
	 * @param uncheckedBytes at the start, which no checksum covers
	 * @throws DamagedFile
	 */
	constructor(fd: number, uncheckedBytes: number) {
		this.#fd = fd;
		this.#uncheckedBytes = uncheckedBytes;
		this.length = fstatSync(fd).size;
		const pages = Math.ceil(this.length / PAGE_BYTES);
		this.#pages = Buffer.allocUnsafeSlow(Math.min(pages, PAGES_KEPT) * PAGE_BYTES);
		this.#numbers = new DataView(this.#pages.buffer);
		this.#crcs = new Uint32Array(pages + 1);
		for (let page = 0; page < pages; page++) this.#crcs[page + 1] = this.#read(page, 0);
	}

	get crc(): number {
		return this.#crcs.at(-1)!;
	}

	u32(at: number): number {
		return this.#numbers.getUint32(this.#find(at, 4), true);
	}
	u64(at: number): bigint {
		return this.#numbers.getBigUint64(this.#find(at, 8), true);
	}
	f64(at: number): number {
		return this.#numbers.getFloat64(this.#find(at, 8), true);
	}

	/** Copies `length` bytes from `at` to `into`, beginning at `intoAt` there. */
	copy(at: number, length: number, into: Buffer, intoAt: number): void {
		for (let done = 0; done < length;) {
			const piece = Math.min(length - done, PAGE_BYTES - ((at + done) % PAGE_BYTES));
			const from = this.#find(at + done, piece);
			this.#pages.copy(into, intoAt + done, from, from + piece);
			done += piece;
		}
	}

	/** @returns a buffer of its own */
	bytes(at: number, length: number): Buffer {
		const bytes = Buffer.allocUnsafe(length);
		this.copy(at, length, bytes, 0);
		return bytes;
	}

	close(): void {
		if (this.#fd >= 0) closeSync(this.#fd);
		this.#fd = -1;
	}

	/** Reads the page with these bytes, unless it is kept. @returns where they are in `#pages` */
	#find(at: number, length: number): number {
		if (at + length > this.length) throw new RangeError(`the file ends before byte ${at + length}`);
		const page = Math.floor(at / PAGE_BYTES);
		const part = page % PAGES_KEPT;
		if (this.#kept[part] !== page) {
			this.#kept[part] = -1;
			if (this.#read(page, part) !== this.#crcs[page + 1])
				throw new DamagedFile('a file of the copy has changed on the disk');
			this.#kept[part] = page;
		}
		return part * PAGE_BYTES + (at % PAGE_BYTES);
	}

	/** @returns the CRC-32 up to the end of that page */
	#read(page: number, part: number): number {
		const start = page * PAGE_BYTES;
		const length = Math.min(PAGE_BYTES, this.length - start);
		const bytes = this.#pages.subarray(part * PAGE_BYTES, part * PAGE_BYTES + length);
		let got;
		try {
			got = readSync(this.#fd, bytes, 0, length, start);
		} catch (error) {
			throw new DamagedFile(`a file of the copy can't be read: ${String(error)}`);
		}
		if (got < length) throw new DamagedFile('a file of the copy has become shorter on the disk');
		return crc32(page === 0 ? bytes.subarray(this.#uncheckedBytes) : bytes, this.#crcs[page]);
	}
}
