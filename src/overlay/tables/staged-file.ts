/**
 * The staged writes of one handle: the content as the writer sees it, and a log of changes to apply to the file later.
 */
import {type SetAttr} from '../../fuse/filesystem.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {close, ftruncate, lseek, createMemoryFile, pread, pwrite} from '../../system/posix/files.ts';

// Layout of a slot in the staging table: its size in 32-bit words, then the word offset of each field.

export const WORDS = 24;
export const STATE = 0;
export const FH = 1;
export const LOCK = 2;
/** Mutex for the directory whose node ID maps to this slot. Unrelated to the slot's handle. */
export const DIRECTORY_LOCK = 3;
/** The fields from here on are cleared when the slot is allocated. */
export const FLAGS = 4;
/**
 * Word offset of the field that holds descriptor + 1 of the memfd with the staged content, or 0 before the first write.
 */
export const CONTENT = 5;
/** Word offset of the field that holds descriptor + 1 of the memfd with the log of changes. */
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
const TRUNCATED_DIGEST = 22;

export const STATE_NONE = 0;
export const STATE_ARMED = 1;

export const STAGED_FLAG = {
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
/** GlusterFS receives this much in one request and appends it atomically (docs/design/FUSE.md). */
const MERGED_MAX_BYTES = 120 * 1024;
const SEEK_END = 2;

/** Size of a log entry's header, before the data. */
const ENTRY_BYTES = 24;
/** An entry stores the index of its kind. */
const ENTRY_KINDS = ['truncate', 'write', 'append'] as const;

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
export interface WriterIds {
	readonly uid: number;
	readonly gid: number;
	readonly pid: number;
}

const read64 = (shared: Int32Array, at: number): bigint =>
	(BigInt(shared[at + 1]!) << 32n) | BigInt(shared[at]! >>> 0);
const put64 = (shared: Int32Array, at: number, value: bigint): void => {
	shared[at] = Number(BigInt.asIntN(32, value));
	shared[at + 1] = Number(BigInt.asIntN(32, value >> 32n));
};

/** A view of one slot. Except for the getters, the caller must hold the slot's lock. */
export class StagedFile {
	readonly #shared: Int32Array;
	readonly #at: number;

	constructor(shared: Int32Array, at: number) {
		this.#shared = shared;
		this.#at = at;
	}

	/** Whether there is staged content. */
	get hasContent(): boolean {
		return this.#load(CONTENT) !== 0;
	}
	/** Whether there are staged changes that have not been applied. */
	get dirty(): boolean {
		return this.#load(VERSION) !== this.#load(CLEAN);
	}
	/** Whether a validator rejected the current staged content. */
	get refused(): boolean {
		return this.dirty && this.#load(REFUSED) === this.#load(VERSION);
	}
	/** Whether all of the content was written through this handle, after a truncation to 0. */
	get replaced(): boolean {
		return this.#has(STAGED_FLAG.replaced);
	}
	/** Whether the only change so far is a truncation to 0, as by a shell's `>file`. */
	get isTruncateOnly(): boolean {
		return this.replaced && this.#load(VERSION) === 1;
	}
	/**
	 * Whether to remove the file if its content is rejected: this open created it (or `inherit` was called) and nothing
	 * has been accepted since.
	 */
	get created(): boolean {
		return this.#has(STAGED_FLAG.created);
	}
	/** Digest of the file's content when `isTruncateOnly` became true. */
	get truncatedDigest(): bigint {
		return read64(this.#shared, this.#at + TRUNCATED_DIGEST);
	}
	set truncatedDigest(digest: bigint) {
		put64(this.#shared, this.#at + TRUNCATED_DIGEST, digest);
	}
	/** Whether applying the changes must clear the set-ID bits. */
	get killsSetIds(): boolean {
		return this.#has(STAGED_FLAG.killSetIds);
	}
	get writer(): WriterIds {
		return {uid: this.#load(UID) >>> 0, gid: this.#load(GID) >>> 0, pid: this.#load(PID)};
	}
	/** Size of the staged content in bytes. */
	get size(): number {
		return Number(lseek(this.#load(CONTENT) - 1, 0, SEEK_END));
	}

	/**
	 * Starts staging.
	 * @param base The file's current content.
	 */
	begin(base: Buffer): 0 | Errno {
		for (const field of [CONTENT, LOG]) {
			const fd = createMemoryFile('hekafs-staged');
			if (isErrno(fd)) return fd;
			this.#shared[this.#at + field] = fd + 1;
		}
		return this.#fill(base);
	}

	/** Reapplies the staged changes on top of the file's new content, `base`. */
	rebase(base: Buffer): 0 | Errno {
		const cut = ftruncate(this.#load(CONTENT) - 1, 0);
		let result: number = isErrno(cut) ? cut : this.#fill(base);
		for (const change of this.changes()) if (result >= 0) result = this.#apply(change);
		return isErrno(result) ? result : 0;
	}

	/**
	 * Stages a write.
	 * @returns The number of bytes written; -EFBIG if the content or the log would exceed its limit; another negative
	 *   errno.
	 */
	write(writer: WriterIds, data: Buffer, offset: bigint, append: boolean, killSetIds: boolean): number {
		const kind = append ? 'append' : 'write';
		const end = append ? this.size + data.length : Number(offset) + data.length;
		if (end > CONTENT_MAX_BYTES) return Errno.EFBIG;
		const logged = this.#appendToLog({kind, offset, data});
		const result = isErrno(logged) ? logged : this.#apply({kind, offset, data});
		if (isErrno(result)) return result;
		this.#markChanged(writer);
		if (killSetIds) this.#set(STAGED_FLAG.killSetIds);
		return data.length;
	}

	/**
	 * Stages a change of size.
	 * @returns 0; -EFBIG if the content or the log would exceed its limit; another negative errno.
	 */
	truncate(writer: WriterIds, size: bigint): 0 | Errno {
		if (size > BigInt(CONTENT_MAX_BYTES)) return Errno.EFBIG;
		const change = {kind: 'truncate', offset: size, data: Buffer.alloc(0)} as const;
		if (size === 0n) {
			// Earlier changes don't matter any more.
			ftruncate(this.#load(LOG) - 1, 0);
			this.#resetLog();
			this.#set(STAGED_FLAG.replaced);
		}
		const logged = this.#appendToLog(change);
		const result = isErrno(logged) ? logged : this.#apply(change);
		if (isErrno(result)) return result;
		this.#markChanged(writer);
		return 0;
	}

	/** Reads staged content like pread(2). */
	read(into: Buffer, offset: bigint): number {
		return pread(this.#load(CONTENT) - 1, into, offset);
	}

	/** Seeks in the staged content like lseek(2). */
	seek(offset: bigint, whence: number): bigint {
		return lseek(this.#load(CONTENT) - 1, offset, whence);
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
		const merged = (): StagedWrite => ({
			...run[0]!,
			data: Buffer.concat(run.map(({data}) => data)),
			end: run.at(-1)!.end,
		});
		for (const next of this.#entries()) {
			const last = run.at(-1);
			const isAdjacent =
				last !== undefined &&
				last.kind === next.kind &&
				next.kind !== 'truncate' &&
				bytes + next.data.length <= MERGED_MAX_BYTES &&
				(next.kind === 'append' || next.offset === last.offset + BigInt(last.data.length));
			if (last !== undefined && !isAdjacent) {
				yield merged();
				run = [];
				bytes = 0;
			}
			run.push(next);
			bytes += next.data.length;
		}
		if (run.length > 0) yield merged();
	}

	*#entries(): Generator<StagedWrite> {
		const header = Buffer.alloc(ENTRY_BYTES);
		const log = this.#load(LOG) - 1;
		for (let at = this.#load(LOG_DONE); at < this.#load(LOG_SIZE);) {
			pread(log, header, at);
			const data = Buffer.alloc(header.readUInt32LE(4));
			pread(log, data, at + ENTRY_BYTES);
			at += ENTRY_BYTES + data.length;
			const kind = ENTRY_KINDS[header.readUInt32LE(0)]!;
			yield {kind, offset: header.readBigUInt64LE(8), data, end: at};
		}
	}

	/** Marks a change as applied, so that it is not repeated even if the next one fails. */
	markApplied({end}: StagedWrite): void {
		this.#shared[this.#at + LOG_DONE] = end;
	}

	/** Runs `apply`. An append is marked as in flight meanwhile, for crash takeover. */
	trackAppend({kind, end}: StagedWrite, apply: () => number): number {
		this.#shared[this.#at + APPENDING] = kind === 'append' ? end : 0;
		const result = apply();
		this.#shared[this.#at + APPENDING] = 0;
		return result;
	}

	/**
	 * Skips an append that was in flight when hekafsd crashed, because the file may already contain the appended data.
	 * @returns Whether there was one.
	 */
	skipInterrupted(): boolean {
		const end = this.#load(APPENDING);
		if (end === 0) return false;
		this.#shared[this.#at + LOG_DONE] = end;
		this.#shared[this.#at + APPENDING] = 0;
		return true;
	}

	/** Times set explicitly after the last write. They must be set again after the changes are applied. */
	get times(): Pick<SetAttr, 'atime' | 'mtime'> {
		const time = (flag: number, sec: number, nsec: number): Time | undefined =>
			this.#has(flag) ? {sec: read64(this.#shared, this.#at + sec), nsec: this.#load(nsec)} : undefined;
		return {
			atime: time(STAGED_FLAG.atime, ATIME_SEC, ATIME_NSEC),
			mtime: time(STAGED_FLAG.mtime, MTIME_SEC, MTIME_NSEC),
		};
	}

	/** Records explicitly set times for `times`. */
	recordTimes({atime, mtime}: Pick<SetAttr, 'atime' | 'mtime'>): void {
		for (const [time, flag, sec, nsec] of [
			[atime, STAGED_FLAG.atime, ATIME_SEC, ATIME_NSEC],
			[mtime, STAGED_FLAG.mtime, MTIME_SEC, MTIME_NSEC],
		] as const) {
			if (time === undefined) continue;
			this.#clear(flag);
			if (time === 'now') continue;
			put64(this.#shared, this.#at + sec, time.sec);
			this.#shared[this.#at + nsec] = time.nsec;
			this.#set(flag);
		}
	}

	/** Call when the mode is set after the last write, so that its set-ID bits are preserved. */
	recordMode(): void {
		this.#clear(STAGED_FLAG.killSetIds);
	}

	/** Call when the handle that created the file closes before this one, without accepted content. Needs no lock. */
	inherit(): void {
		this.#set(STAGED_FLAG.created);
	}

	/** Marks the staged content as rejected. */
	refuse(): void {
		this.#shared[this.#at + REFUSED] = this.#load(VERSION);
	}

	/** Call when all changes have been applied. The next write starts from the file's content again. */
	accept(): void {
		this.#shared[this.#at + CLEAN] = this.#load(VERSION);
		this.#clear(
			STAGED_FLAG.created |
				STAGED_FLAG.replaced |
				STAGED_FLAG.killSetIds |
				STAGED_FLAG.atime |
				STAGED_FLAG.mtime,
		);
		this.discard();
	}

	/** Drops the staged content and the log. */
	discard(): void {
		for (const field of [CONTENT, LOG]) {
			const fd = this.#load(field) - 1;
			this.#shared[this.#at + field] = 0;
			if (fd >= 0) close(fd);
		}
		this.#resetLog();
	}

	#load(field: number): number {
		return Atomics.load(this.#shared, this.#at + field);
	}
	#has(flag: number): boolean {
		return (this.#load(FLAGS) & flag) !== 0;
	}
	#set(flag: number): void {
		Atomics.or(this.#shared, this.#at + FLAGS, flag);
	}
	#clear(flag: number): void {
		Atomics.and(this.#shared, this.#at + FLAGS, ~flag);
	}

	#markChanged({uid, gid, pid}: WriterIds): void {
		this.#shared[this.#at + UID] = uid | 0;
		this.#shared[this.#at + GID] = gid | 0;
		this.#shared[this.#at + PID] = pid;
		this.#clear(STAGED_FLAG.atime | STAGED_FLAG.mtime);
		Atomics.add(this.#shared, this.#at + VERSION, 1);
	}

	#fill(base: Buffer): 0 | Errno {
		const written = base.length === 0 ? 0 : pwrite(this.#load(CONTENT) - 1, base, 0);
		return isErrno(written) ? written : written === base.length ? 0 : Errno.ENOSPC;
	}

	#apply({kind, offset, data}: Omit<StagedWrite, 'end'>): number {
		const fd = this.#load(CONTENT) - 1;
		if (kind === 'truncate') return ftruncate(fd, offset);
		return pwrite(fd, data, kind === 'append' ? this.size : offset);
	}

	#appendToLog({kind, offset, data}: Omit<StagedWrite, 'end'>): number {
		const at = this.#load(LOG_SIZE);
		const end = at + ENTRY_BYTES + data.length;
		if (end > LOG_MAX_BYTES) return Errno.EFBIG;
		const entry = Buffer.alloc(ENTRY_BYTES + data.length);
		entry.writeUInt32LE(ENTRY_KINDS.indexOf(kind), 0);
		entry.writeUInt32LE(data.length, 4);
		entry.writeBigUInt64LE(offset, 8);
		data.copy(entry, ENTRY_BYTES);
		const written = pwrite(this.#load(LOG) - 1, entry, at);
		if (written >= 0) this.#shared[this.#at + LOG_SIZE] = end;
		return Math.min(written, 0);
	}

	#resetLog(): void {
		this.#shared[this.#at + LOG_SIZE] = 0;
		this.#shared[this.#at + LOG_DONE] = 0;
		this.#shared[this.#at + APPENDING] = 0;
	}
}
