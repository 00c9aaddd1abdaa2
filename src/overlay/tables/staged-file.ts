/** The staged writes of one handle: the content as its writer sees it, and a log of the changes, to repeat them on the file. */
import {type SetAttr} from '../../fuse/filesystem.ts';
import {ERRNO} from '../../posix/errno.ts';
import {close, ftruncate, lseek, memoryFile, pread, pwrite} from '../../posix/files.ts';

// The words of a slot of the staging table in shared memory.

export const WORDS = 24;
export const STATE = 0;
export const FH = 1;
export const LOCK = 2;
/** Lock of the directory with the slot's number, not of the slot's handle. */
export const DIRECTORY_LOCK = 3;
/** From this word on, a slot is cleared when it is taken. */
export const FLAGS = 4;
/** Descriptor + 1 of the memfd with the content as the writer sees it; 0: nothing was written yet. */
export const CONTENT = 5;
/** Descriptor + 1 of the memfd with the log of changes. */
export const LOG = 6;
/** Bytes in the log, and how many of them the file has already. */
const LOG_SIZE = 7;
const LOG_DONE = 8;
/** Counts the changes of the content. */
const VERSION = 9;
/** The version that the file has. */
const CLEAN = 10;
/** The version that was refused. */
const REFUSED = 11;
/** Ids of the last writer. */
const UID = 12;
const GID = 13;
const PID = 14;
/** While an append goes to the file: where its entry ends in the log. */
const APPENDING = 15;
/** Times that a user set after the last write: nanoseconds, and at ATIME_SEC and MTIME_SEC 64 bits of seconds. */
const ATIME_NSEC = 16;
const MTIME_NSEC = 17;
const ATIME_SEC = 18;
const MTIME_SEC = 20;
/** 64 bits that tell the file's content when it was to be emptied from others. */
const CUT_FROM = 22;

export const STATE_NONE = 0;
export const STATE_ARMED = 1;

export const FLAG = {
	/** The open made the file. */
	created: 1,
	/** The file was truncated to 0: the staged content is all of it. */
	replaced: 2,
	/** A user without CAP_FSETID has written. */
	killSetIds: 4,
	atime: 8,
	mtime: 16,
} as const;

/** Size of the largest file that validators look at. */
export const CONTENT_MAX_BYTES = 4 << 20;
/** Size of the changes that one handle may collect until close(2) or fsync(2). */
const LOG_MAX_BYTES = 16 << 20;
/** GlusterFS gets so much in one request, and appends it in one piece (ADR-0013). */
const JOINED_MAX_BYTES = 120 * 1024;
const SEEK_END = 2;

/** Size of a log entry's header, before the data. */
const ENTRY_BYTES = 24;
const TRUNCATE = 0;
const WRITE = 1;
const APPEND = 2;

export interface StagedWrite {
	/** `truncate` sets the size to `offset`; `append` ignores it. */
	readonly kind: 'truncate' | 'write' | 'append';
	readonly offset: bigint;
	readonly data: Buffer;
	/** Offset in the log at which its entry ends. */
	readonly end: number;
}

type Time = Exclude<SetAttr['atime'], 'now' | undefined>;

/** Ids of the last writer, for making the changes on the writer's behalf later. */
export interface Writer {
	readonly uid: number;
	readonly gid: number;
	readonly pid: number;
}

const read64 = (cells: Int32Array, at: number): bigint =>
	(BigInt(cells[at + 1]!) << 32n) | BigInt(cells[at]! >>> 0);
const put64 = (cells: Int32Array, at: number, value: bigint): void => {
	cells[at] = Number(BigInt.asIntN(32, value));
	cells[at + 1] = Number(BigInt.asIntN(32, value >> 32n));
};

/** A view of one slot. For all but the getters, the caller holds the slot's lock. */
export class StagedFile {
	readonly #cells: Int32Array;
	readonly #at: number;

	constructor(cells: Int32Array, at: number) {
		this.#cells = cells;
		this.#at = at;
	}

	/** Whether there is staged content. */
	get holds(): boolean {
		return this.#word(CONTENT) !== 0;
	}
	/** Whether the file lacks staged changes. */
	get dirty(): boolean {
		return this.#word(VERSION) !== this.#word(CLEAN);
	}
	/** Whether the staged content was refused. */
	get refused(): boolean {
		return this.dirty && this.#word(REFUSED) === this.#word(VERSION);
	}
	/** Whether all of the content was written through this handle, after a truncation to 0. */
	get replaced(): boolean {
		return this.#has(FLAG.replaced);
	}
	/** Whether the only change so far is a truncation to 0, as by a shell's `>file`. */
	get onlyCut(): boolean {
		return this.replaced && this.#word(VERSION) === 1;
	}
	/** Whether the file is to be removed with refused content: this open made it, or `inherit` was called, and nothing was accepted since. */
	get created(): boolean {
		return this.#has(FLAG.created);
	}
	/** A digest of the file's content when `onlyCut` became true. */
	get cutFrom(): bigint {
		return read64(this.#cells, this.#at + CUT_FROM);
	}
	set cutFrom(digest: bigint) {
		put64(this.#cells, this.#at + CUT_FROM, digest);
	}
	get killsSetIds(): boolean {
		return this.#has(FLAG.killSetIds);
	}
	get writer(): Writer {
		return {uid: this.#word(UID) >>> 0, gid: this.#word(GID) >>> 0, pid: this.#word(PID)};
	}
	get size(): number {
		return Number(lseek(this.#word(CONTENT) - 1, 0, SEEK_END));
	}

	/**
	 * Starts staging.
	 * @param base the file's content
	 * @returns 0 or a negative errno
	 */
	begin(base: Buffer): number {
		for (const word of [CONTENT, LOG]) {
			const fd = memoryFile('hekafs-staged');
			if (fd < 0) return fd;
			this.#cells[this.#at + word] = fd + 1;
		}
		return this.#fill(base);
	}

	/**
	 * Repeats the staged changes on the file's new content.
	 * @param base that content
	 * @returns 0 or a negative errno
	 */
	rebase(base: Buffer): number {
		const cut = ftruncate(this.#word(CONTENT) - 1, 0);
		let result = cut < 0 ? cut : this.#fill(base);
		for (const change of this.changes()) if (result >= 0) result = this.#apply(change);
		return Math.min(result, 0);
	}

	/** @returns bytes written or a negative errno */
	write(writer: Writer, data: Buffer, offset: bigint, append: boolean, killSetIds: boolean): number {
		const kind = append ? 'append' : 'write';
		const end = append ? this.size + data.length : Number(offset) + data.length;
		if (end > CONTENT_MAX_BYTES) return -ERRNO.EFBIG;
		const noted = this.#note({kind, offset, data});
		const result = noted < 0 ? noted : this.#apply({kind, offset, data});
		if (result < 0) return result;
		this.#changed(writer);
		if (killSetIds) this.#set(FLAG.killSetIds);
		return data.length;
	}

	/** @returns 0 or a negative errno */
	truncate(writer: Writer, size: bigint): number {
		if (size > BigInt(CONTENT_MAX_BYTES)) return -ERRNO.EFBIG;
		const change = {kind: 'truncate', offset: size, data: Buffer.alloc(0)} as const;
		if (size === 0n) {
			// Earlier changes don't matter any more.
			this.#emptyLog();
			this.#set(FLAG.replaced);
		}
		const noted = this.#note(change);
		const result = noted < 0 ? noted : this.#apply(change);
		if (result < 0) return result;
		this.#changed(writer);
		return 0;
	}

	read(into: Buffer, offset: bigint): number {
		return pread(this.#word(CONTENT) - 1, into, offset);
	}

	seek(offset: bigint, whence: number): bigint {
		return lseek(this.#word(CONTENT) - 1, offset, whence);
	}

	/** The staged content. */
	content(): Buffer {
		const bytes = Buffer.alloc(this.size);
		const count = this.read(bytes, 0n);
		return bytes.subarray(0, Math.max(0, count));
	}

	/** The changes that the file does not have yet, in order. Neighbours are joined: other nodes are to see them together. */
	*changes(): Generator<StagedWrite> {
		let run: StagedWrite[] = [];
		let bytes = 0;
		const joined = (): StagedWrite => ({
			...run[0]!,
			data: Buffer.concat(run.map(({data}) => data)),
			end: run.at(-1)!.end,
		});
		for (const next of this.#entries()) {
			const last = run.at(-1);
			const isNeighbour =
				last !== undefined &&
				last.kind === next.kind &&
				next.kind !== 'truncate' &&
				bytes + next.data.length <= JOINED_MAX_BYTES &&
				(next.kind === 'append' || next.offset === last.offset + BigInt(last.data.length));
			if (last !== undefined && !isNeighbour) {
				yield joined();
				run = [];
				bytes = 0;
			}
			run.push(next);
			bytes += next.data.length;
		}
		if (run.length > 0) yield joined();
	}

	*#entries(): Generator<StagedWrite> {
		const header = Buffer.alloc(ENTRY_BYTES);
		const log = this.#word(LOG) - 1;
		for (let at = this.#word(LOG_DONE); at < this.#word(LOG_SIZE);) {
			pread(log, header, at);
			const data = Buffer.alloc(header.readUInt32LE(4));
			pread(log, data, at + ENTRY_BYTES);
			at += ENTRY_BYTES + data.length;
			const kind = (['truncate', 'write', 'append'] as const)[header.readUInt32LE(0)]!;
			yield {kind, offset: header.readBigUInt64LE(8), data, end: at};
		}
	}

	/** Marks a change as made to the file: it must not be repeated, even if the next one fails. */
	done({end}: StagedWrite): void {
		this.#cells[this.#at + LOG_DONE] = end;
	}

	/** Runs what makes a change to the file, and notes meanwhile that an append is under way. */
	bringing({kind, end}: StagedWrite, bring: () => number): number {
		this.#cells[this.#at + APPENDING] = kind === 'append' ? end : 0;
		const result = bring();
		this.#cells[this.#at + APPENDING] = 0;
		return result;
	}

	/** Gives up an append that was under way when hekafsd was killed: the file may have it. @returns whether there was one */
	skipInterrupted(): boolean {
		const end = this.#word(APPENDING);
		if (end === 0) return false;
		this.#cells[this.#at + LOG_DONE] = end;
		this.#cells[this.#at + APPENDING] = 0;
		return true;
	}

	/** Times that a user set after the last write: they must be set again after the changes. */
	get times(): Pick<SetAttr, 'atime' | 'mtime'> {
		const time = (flag: number, sec: number, nsec: number): Time | undefined =>
			this.#has(flag) ? {sec: read64(this.#cells, this.#at + sec), nsec: this.#word(nsec)} : undefined;
		return {
			atime: time(FLAG.atime, ATIME_SEC, ATIME_NSEC),
			mtime: time(FLAG.mtime, MTIME_SEC, MTIME_NSEC),
		};
	}

	noteTimes({atime, mtime}: Pick<SetAttr, 'atime' | 'mtime'>): void {
		for (const [time, flag, sec, nsec] of [
			[atime, FLAG.atime, ATIME_SEC, ATIME_NSEC],
			[mtime, FLAG.mtime, MTIME_SEC, MTIME_NSEC],
		] as const) {
			if (time === undefined) continue;
			this.#clear(flag);
			if (time === 'now') continue;
			put64(this.#cells, this.#at + sec, time.sec);
			this.#cells[this.#at + nsec] = time.nsec;
			this.#set(flag);
		}
	}

	/** To be called when the mode was set after the last write: its set-id bits stay. */
	noteMode(): void {
		this.#clear(FLAG.killSetIds);
	}

	/** To be called when the handle that made the file ends before this one, without accepted content. Needs no lock. */
	inherit(): void {
		this.#set(FLAG.created);
	}

	/** Marks the staged content as refused. */
	refuse(): void {
		this.#cells[this.#at + REFUSED] = this.#word(VERSION);
	}

	/** To be called when the file has all changes. The next write starts from the file's content again. */
	accept(): void {
		this.#cells[this.#at + CLEAN] = this.#word(VERSION);
		this.#clear(FLAG.created | FLAG.replaced | FLAG.killSetIds | FLAG.atime | FLAG.mtime);
		this.forget();
	}

	/** Drops the staged content and the log. */
	forget(): void {
		for (const word of [CONTENT, LOG]) {
			const fd = this.#word(word) - 1;
			this.#cells[this.#at + word] = 0;
			if (fd >= 0) close(fd);
		}
		this.#cells[this.#at + LOG_SIZE] = 0;
		this.#cells[this.#at + LOG_DONE] = 0;
		this.#cells[this.#at + APPENDING] = 0;
	}

	#word(word: number): number {
		return Atomics.load(this.#cells, this.#at + word);
	}
	#has(flag: number): boolean {
		return (this.#word(FLAGS) & flag) !== 0;
	}
	#set(flag: number): void {
		Atomics.or(this.#cells, this.#at + FLAGS, flag);
	}
	#clear(flag: number): void {
		Atomics.and(this.#cells, this.#at + FLAGS, ~flag);
	}

	#changed({uid, gid, pid}: Writer): void {
		this.#cells[this.#at + UID] = uid | 0;
		this.#cells[this.#at + GID] = gid | 0;
		this.#cells[this.#at + PID] = pid;
		this.#clear(FLAG.atime | FLAG.mtime);
		Atomics.add(this.#cells, this.#at + VERSION, 1);
	}

	#fill(base: Buffer): number {
		const written = base.length === 0 ? 0 : pwrite(this.#word(CONTENT) - 1, base, 0);
		return written < 0 ? written : written === base.length ? 0 : -ERRNO.ENOSPC;
	}

	#apply({kind, offset, data}: Omit<StagedWrite, 'end'>): number {
		const fd = this.#word(CONTENT) - 1;
		if (kind === 'truncate') return ftruncate(fd, offset);
		return pwrite(fd, data, kind === 'append' ? this.size : offset);
	}

	#note({kind, offset, data}: Omit<StagedWrite, 'end'>): number {
		const at = this.#word(LOG_SIZE);
		const end = at + ENTRY_BYTES + data.length;
		if (end > LOG_MAX_BYTES) return -ERRNO.EFBIG;
		const entry = Buffer.alloc(ENTRY_BYTES + data.length);
		entry.writeUInt32LE({truncate: TRUNCATE, write: WRITE, append: APPEND}[kind], 0);
		entry.writeUInt32LE(data.length, 4);
		entry.writeBigUInt64LE(offset, 8);
		data.copy(entry, ENTRY_BYTES);
		const written = pwrite(this.#word(LOG) - 1, entry, at);
		if (written >= 0) this.#cells[this.#at + LOG_SIZE] = end;
		return Math.min(written, 0);
	}

	#emptyLog(): void {
		ftruncate(this.#word(LOG) - 1, 0);
		this.#cells[this.#at + LOG_SIZE] = 0;
		this.#cells[this.#at + LOG_DONE] = 0;
		this.#cells[this.#at + APPENDING] = 0;
	}
}
