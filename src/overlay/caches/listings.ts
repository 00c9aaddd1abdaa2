/**
 * Guesses whether a program that lists a directory goes on to look at each file (`ls -l`, `for f in *`). Over a private mount each file
 * costs a request to the servers, while one listing brings the attributes of hundreds. (ADR-0017)
 */
import {close, lseek, O} from '../../posix/files.ts';
import {DIRENT64, getdents64} from '../../posix/names.ts';
import {msSince, steadyMs} from '../../util/steady-clock.ts';
import {reopen} from '../../posix/blocking.ts';

/** Directories remembered at a time; a power of two. Two in the same slot only make listings slower. */
const SLOTS = 4096;
const WORDS = 8;
const NODE = 0;
const OPENED_AT = 1;
/** When the kernel got the attributes of the directory's files, or they were last listed ahead. */
const TOLD_AT = 2;
/** Files that were looked up one by one since then. */
const LOOKED_UP = 3;
/** 1: the last program that listed it wanted attributes. */
const WANTED = 4;
const AHEAD_LOW = 5;
const AHEAD_HIGH = 6;
/** When the count of lookups without a listing began. */
const COUNTED_SINCE = 7;
/** Behind the slots: a count of passes for each handle; a power of two. Two handles with the same one only make listings slower. */
const PASSES = 256;

/** After this many files that are looked up one by one, the next ones are listed ahead. */
const MANY = 8;
/** Lookups count as part of a listing for this long after the directory was opened. */
const LISTED_WITHIN_MS = 2000;
/** Without a listing, as with `git status`, this many lookups are needed within TOGETHER_MS. */
const MANY_UNLISTED = 16;
const TOGETHER_MS = 100;
/** Shortest time between two listings ahead: the private mount caches names for 0.1 s. */
const AHEAD_MS = 80;

export const createListingCells = (): SharedArrayBuffer =>
	new SharedArrayBuffer((SLOTS * WORDS + PASSES) * Int32Array.BYTES_PER_ELEMENT);

/** One thread's view. Without a lock: a race between two threads costs a listing. */
export class Listings {
	readonly #cells: Int32Array;
	readonly #now: () => number;

	/** @param buffer of `createListingCells`. @param now in ms, as a 32-bit number that may wrap */
	constructor(buffer: SharedArrayBuffer, now: () => number = steadyMs) {
		this.#cells = new Int32Array(buffer);
		this.#now = now;
	}

	/**
	 * To be called when a program opens the directory to list it.
	 * @param attrTimeoutMs how long the kernel caches attributes
	 * @returns whether the kernel's cached listing will do: the program wants names only, or the attributes are cached, too
	 */
	opened(nodeid: number, attrTimeoutMs: number): boolean {
		const at = this.#at(nodeid);
		const cells = this.#cells;
		const now = this.#now();
		cells[at + OPENED_AT] = now;
		cells[at + LOOKED_UP] = 0;
		cells[at + AHEAD_LOW] = 0;
		cells[at + AHEAD_HIGH] = 0;
		// Half of the time: the program needs the rest to use them.
		return cells[at + WANTED] === 0 || msSince(cells[at + TOLD_AT]!, now) < attrTimeoutMs / 2;
	}

	/**
	 * A number that changes when a listing begins anew, as after rewinddir(3). What any thread has read ahead before is out of date then.
	 * @param begins whether it does so now
	 */
	passOf(fh: number, begins: boolean): number {
		return Atomics.add(this.#cells, SLOTS * WORDS + (fh & (PASSES - 1)), Number(begins)) + Number(begins);
	}

	/** The kernel asks for entries. @param first from the beginning: then the kernel asks for attributes, wanted or not */
	listed(nodeid: number, first: boolean, attributes: boolean): void {
		const at = this.#at(nodeid);
		if (!first) this.#cells[at + WANTED] = attributes ? 1 : 0;
		else if (attributes) this.#cells[at + TOLD_AT] = this.#now();
	}

	/**
	 * Notes a lookup in the directory.
	 * @param asked whether the servers were asked, as far as the time taken tells
	 * @returns whether to list ahead now, from `aheadFrom` on
	 */
	lookedUp(nodeid: number, asked: boolean): boolean {
		const cells = this.#cells;
		const at = this.#at(nodeid);
		const now = this.#now();
		const isListed = msSince(cells[at + OPENED_AT]!, now) <= LISTED_WITHIN_MS;
		// Repeated lookups of one file, which is cached, don't count.
		if (!isListed && !asked) return false;
		if (!isListed && msSince(cells[at + COUNTED_SINCE]!, now) > TOGETHER_MS) {
			cells[at + COUNTED_SINCE] = now;
			cells[at + LOOKED_UP] = 0;
		}
		if (++cells[at + LOOKED_UP]! < (isListed ? MANY : MANY_UNLISTED)) return false;
		// The directory is longer than one listing ahead: the next part hardly holds the wanted files.
		if (!isListed && this.aheadFrom(nodeid) !== 0n) return false;
		if (msSince(cells[at + TOLD_AT]!, now) < AHEAD_MS) return false;
		cells[at + TOLD_AT] = now;
		cells[at + LOOKED_UP] = 0;
		cells[at + WANTED] = 1;
		return true;
	}

	/** The cookie at which the next listing ahead begins. */
	aheadFrom(nodeid: number): bigint {
		const at = this.#at(nodeid);
		return (BigInt(this.#cells[at + AHEAD_HIGH]!) << 32n) | BigInt(this.#cells[at + AHEAD_LOW]! >>> 0);
	}

	/** @param cookie where the listing ended; 0: at the end of the directory */
	aheadTo(nodeid: number, cookie: bigint): void {
		const at = this.#at(nodeid);
		this.#cells[at + AHEAD_LOW] = Number(BigInt.asIntN(32, cookie));
		this.#cells[at + AHEAD_HIGH] = Number(BigInt.asIntN(32, cookie >> 32n));
	}

	#slot(nodeid: number): number {
		return (nodeid & (SLOTS - 1)) * WORDS;
	}

	/** Where the directory's slot begins. Clears the slot if another directory had it. */
	#at(nodeid: number): number {
		const at = this.#slot(nodeid);
		if (this.#cells[at + NODE] !== nodeid) {
			this.#cells.fill(0, at, at + WORDS);
			this.#cells[at + NODE] = nodeid;
		}
		return at;
	}
}

// Lists a part of a directory, so that the private mount's kernel caches names and attributes of its files for a moment.

/** Some 1,500 entries: as many as a program looks up before the private mount's cache expires. */
const AHEAD_BYTES = 65536;
const SEEK_SET = 0;

const records = Buffer.alloc(AHEAD_BYTES);

/** The cookie behind the last of these records. */
const endOf = (size: number): bigint => {
	let at = 0;
	for (let next = at; next < size; next += records.readUInt16LE(next + DIRENT64.recordLength)) at = next;
	return records.readBigInt64LE(at + DIRENT64.offset);
};

/** Goes on where the previous call for this directory ended. @param directory its descriptor */
export const listAhead = (listings: Listings, nodeid: number, directory: number): void => {
	const fd = reopen(directory, O.RDONLY | O.DIRECTORY);
	if (fd < 0) return;
	let cookie = listings.aheadFrom(nodeid);
	if (lseek(fd, cookie, SEEK_SET) >= 0n)
		for (let left = AHEAD_BYTES; left > 0;) {
			const size = getdents64(fd, records);
			cookie = size > 0 ? endOf(size) : 0n;
			if (size <= 0) break;
			left -= size;
		}
	listings.aheadTo(nodeid, cookie);
	close(fd);
};
