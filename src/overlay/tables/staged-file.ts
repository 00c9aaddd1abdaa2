/**
 * The staged writes of one handle: the content as the writer sees it, and a log of changes to apply to the file later.
 */
import {type SetAttr} from '../../fuse/filesystem.ts';
import {ERRNO} from '../../posix/errno.ts';
import {close, ftruncate, lseek, memoryFile, pread, pwrite} from '../../posix/files.ts';

// Layout of a slot in the staging table, in 32-bit words.

export const WORDS = 24;
export const STATE = 0;
export const FH = 1;
export const LOCK = 2;
/** Mutex for the directory whose node ID maps to this slot. Unrelated to the slot's handle. */
export const DIRECTORY_LOCK = 3;
/** The fields from here on are cleared when the slot is allocated. */
export const FLAGS = 4;
/** Descriptor + 1 of the memfd with the staged content, or 0 before the first write. */
export const CONTENT = 5;
/** Descriptor + 1 of the memfd with the log of changes. */
export const LOG = 6;
/** Size of the log in bytes, and the offset up to which it has been applied. */
const LOG_SIZE = 7;
const LOG_DONE = 8;
/** Counts the changes of the content. */
const VERSION = 9;
/** The version that the backing file has. */
const CLEAN = 10;
/** The version that a validator rejected. */
const REFUSED = 11;
/** Ids of the last writer. */
const UID = 12;
const GID = 13;
const PID = 14;
/** While an append is being applied: the end offset of its log entry. */
const APPENDING = 15;
/** Times set explicitly after the last write: nanoseconds here, and 64-bit seconds at ATIME_SEC and MTIME_SEC. */
const ATIME_NSEC = 16;
const MTIME_NSEC = 17;
const ATIME_SEC = 18;
const MTIME_SEC = 20;
/** 64-bit digest of the file's content when the truncation was staged. */
const CUT_FROM = 22;

export const STATE_NONE = 0;
export const STATE_ARMED = 1;

export const FLAG = {
	/** The open created the file. */
	created: 1,
	/** The file was truncated to 0, so the staged content replaces it entirely. */
	replaced: 2,
	/** A user without CAP_FSETID has written. */
	killSetIds: 4,
	atime: 8,
	mtime: 16,
} as const;

/** Maximum size of a validated file. */
export const CONTENT_MAX_BYTES = 4 << 20;
/** Size of the changes that one handle may collect until close(2) or fsync(2). */
const LOG_MAX_BYTES = 16 << 20;
/** GlusterFS receives this much in one request and appends it atomically (ADR-0013). */
const JOINED_MAX_BYTES = 120 * 1024;
const SEEK_END = 2;

/** Size of a log entry's header, before the data. */
const ENTRY_BYTES = 24;
const TRUNCATE = 0;
const WRITE = 1;
const APPEND = 2;

/** One change in the log. */
export interface StagedWrite {
	/** `truncate` sets the size to `offset`; `append` ignores it. */
	readonly kind: 'truncate' | 'write' | 'append';
	readonly offset: bigint;
	readonly data: Buffer;
	/** Offset in the log at which its entry ends. */
	readonly end: number;
}

type Time = Exclude<SetAttr['atime'], 'now' | undefined>;

/** IDs of the last writer, under which the changes are applied later. */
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

/** A view of one slot. Except for the getters, the caller must hold the slot's lock. */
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
	/** Whether there are staged changes that have not been applied. */
	get dirty(): boolean {
		return this.#word(VERSION) !== this.#word(CLEAN);
	}
	/** Whether a validator rejected the current staged content. */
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
	/**
	 * Whether to remove the file if its content is rejected: this open created it (or `inherit` was called) and nothing
	 * has been accepted since.
	 */
	get created(): boolean {
		return this.#has(FLAG.created);
	}
	/** Digest of the file's content when `isTruncateOnly` became true. */
	get cutFrom(): bigint {
		return read64(this.#cells, this.#at + CUT_FROM);
	}
	set cutFrom(digest: bigint) {
		put64(this.#cells, this.#at + CUT_FROM, digest);
	}
	/** Whether applying the changes must clear the set-ID bits. */
	get killsSetIds(): boolean {
		return this.#has(FLAG.killSetIds);
	}
	get writer(): Writer {
		return {uid: this.#word(UID) >>> 0, gid: this.#word(GID) >>> 0, pid: this.#word(PID)};
	}
	/** Size of the staged content in bytes. */
	get size(): number {
		return Number(lseek(this.#word(CONTENT) - 1, 0, SEEK_END));
	}

	/**
	 * Starts staging.
	 * @param base The file's current content.
	 * @returns 0 or a negative errno.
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
	 * Reapplies the staged changes on top of the file's new content, `base`.
	 * @returns 0 or a negative errno.
	 */
	rebase(base: Buffer): number {
		const cut = ftruncate(this.#word(CONTENT) - 1, 0);
		let result = cut < 0 ? cut : this.#fill(base);
		for (const change of this.changes()) if (result >= 0) result = this.#apply(change);
		return Math.min(result, 0);
	}

	/**
	 * Stages a write.
	 * @returns The number of bytes written; -EFBIG if the content or the log would exceed its limit; another negative
	 *   errno.
	 */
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

	/**
	 * Stages a change of size.
	 * @returns 0; -EFBIG if the content or the log would exceed its limit; another negative errno.
	 */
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

	/** Reads staged content like pread(2). */
	read(into: Buffer, offset: bigint): number {
		return pread(this.#word(CONTENT) - 1, into, offset);
	}

	/** Seeks in the staged content like lseek(2). */
	seek(offset: bigint, whence: number): bigint {
		return lseek(this.#word(CONTENT) - 1, offset, whence);
	}

	/** Returns a copy of the staged content. */
	content(): Buffer {
		const bytes = Buffer.alloc(this.size);
		const count = this.read(bytes, 0n);
		return bytes.subarray(0, Math.max(0, count));
	}

	/** Yields the unapplied changes in order. Adjacent writes are merged, so that other nodes see them together. */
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

	/** Marks a change as applied, so that it is not repeated even if the next one fails. */
	done({end}: StagedWrite): void {
		this.#cells[this.#at + LOG_DONE] = end;
	}

	/** Runs `apply`. An append is marked as in flight meanwhile, for crash recovery. */
	bringing({kind, end}: StagedWrite, bring: () => number): number {
		this.#cells[this.#at + APPENDING] = kind === 'append' ? end : 0;
		const result = bring();
		this.#cells[this.#at + APPENDING] = 0;
		return result;
	}

	/**
	 * Skips an append that was in flight when hekafsd crashed, because the file may already have it.
	 * @returns Whether there was one.
	 */
	skipInterrupted(): boolean {
		const end = this.#word(APPENDING);
		if (end === 0) return false;
		this.#cells[this.#at + LOG_DONE] = end;
		this.#cells[this.#at + APPENDING] = 0;
		return true;
	}

	/** Times set explicitly after the last write. They must be set again after the changes are applied. */
	get times(): Pick<SetAttr, 'atime' | 'mtime'> {
		const time = (flag: number, sec: number, nsec: number): Time | undefined =>
			this.#has(flag) ? {sec: read64(this.#cells, this.#at + sec), nsec: this.#word(nsec)} : undefined;
		return {
			atime: time(FLAG.atime, ATIME_SEC, ATIME_NSEC),
			mtime: time(FLAG.mtime, MTIME_SEC, MTIME_NSEC),
		};
	}

	/** Records explicitly set times for `times`. */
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

	/** Call when the mode is set after the last write, so that its set-ID bits are preserved. */
	noteMode(): void {
		this.#clear(FLAG.killSetIds);
	}

	/** Call when the handle that created the file closes before this one, without accepted content. Needs no lock. */
	inherit(): void {
		this.#set(FLAG.created);
	}

	/** Marks the staged content as rejected. */
	refuse(): void {
		this.#cells[this.#at + REFUSED] = this.#word(VERSION);
	}

	/** Call when all changes have been applied. The next write starts from the file's content again. */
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
