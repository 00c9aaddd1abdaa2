/** Builds replies in a reusable buffer: the header, and the structs that need no types from other folders. */
import {DIRENT_SIZE, OUT_HEADER_SIZE, STATFS_OUT_SIZE} from './abi.ts';

/** The offset of the name in a getdents64(2) record (linux/dirent.h). */
const RECORD_NAME = 19;

/** struct fuse_kstatfs. */
export interface StatfsReply {
	readonly blocks: bigint;
	readonly bfree: bigint;
	readonly bavail: bigint;
	readonly files: bigint;
	readonly ffree: bigint;
	readonly bsize: number;
	readonly namelen: number;
	readonly frsize: number;
}

/** A reusable reply buffer. Offsets are relative to the message, so the payload begins at OUT_HEADER_SIZE. */
export class ReplyBuffer {
	readonly memory: Buffer;
	readonly u32: Uint32Array;
	readonly u64: BigUint64Array;
	#payload: Buffer | undefined;

	/** @param capacity The size of the largest payload, in bytes. */
	constructor(capacity: number) {
		this.memory = Buffer.allocUnsafeSlow(OUT_HEADER_SIZE + ((capacity + 7) & ~7));
		this.u32 = new Uint32Array(this.memory.buffer, this.memory.byteOffset);
		this.u64 = new BigUint64Array(this.memory.buffer, this.memory.byteOffset);
	}

	/** The size of the largest payload, in bytes. */
	get capacity(): number {
		return this.memory.length - OUT_HEADER_SIZE;
	}

	/**
	 * Returns a view of the first `size` bytes of the payload, capped at the capacity. The view is reused while the size
	 * is unchanged.
	 */
	payload(size: number): Buffer {
		const length = Math.min(size, this.capacity);
		if (this.#payload?.length !== length)
			this.#payload = this.memory.subarray(OUT_HEADER_SIZE, OUT_HEADER_SIZE + length);
		return this.#payload;
	}

	/**
	 * Writes the header.
	 * @param result The size of the payload, or a negative errno.
	 * @returns The size of the whole message.
	 */
	finish(uniqueLow: number, uniqueHigh: number, result: number): number {
		const length = result < 0 ? OUT_HEADER_SIZE : OUT_HEADER_SIZE + result;
		this.u32[0] = length;
		this.u32[1] = result < 0 ? result : 0;
		this.u32[2] = uniqueLow;
		this.u32[3] = uniqueHigh;
		return length;
	}

	/** Writes a non-negative number to a 64-bit field. */
	putNumber(offset: number, value: number): void {
		const at = offset >>> 2;
		this.u32[at] = value % 0x1_0000_0000;
		this.u32[at + 1] = value / 0x1_0000_0000;
	}

	/** Writes fuse_open_out at `offset`. */
	putOpen(offset: number, fh: number, openFlags: number): void {
		const at = offset >>> 2;
		this.u32[at] = fh;
		this.u32[at + 1] = 0;
		this.u32[at + 2] = openFlags;
		this.u32[at + 3] = 0;
	}

	/** Writes fuse_write_out or fuse_getxattr_out, and returns the payload size. */
	putSize(size: number): number {
		this.u32[4] = size;
		this.u32[5] = 0;
		return 8;
	}

	/** Writes fuse_statfs_out, and returns the payload size. */
	putStatfs(statfs: StatfsReply): number {
		const {u32, u64} = this;
		u32.fill(0, 4, (OUT_HEADER_SIZE + STATFS_OUT_SIZE) >>> 2);
		u64[2] = statfs.blocks;
		u64[3] = statfs.bfree;
		u64[4] = statfs.bavail;
		u64[5] = statfs.files;
		u64[6] = statfs.ffree;
		u32[14] = statfs.bsize;
		u32[15] = statfs.namelen;
		u32[16] = statfs.frsize;
		return STATFS_OUT_SIZE;
	}

	/** Writes fuse_lk_out, and returns the payload size. */
	putLock(start: bigint, end: bigint, type: number, pid: number): number {
		this.u64[2] = start;
		this.u64[3] = end;
		this.u32[8] = type;
		this.u32[9] = pid;
		return 24;
	}

	/** Writes a padded fuse_dirent at `offset`, a multiple of 8. Returns the offset after it. */
	putDirent(offset: number, name: Buffer, ino: bigint, type: number, nextOffset: bigint): number {
		const at = offset >>> 2;
		this.u64[offset >>> 3] = ino;
		this.u64[(offset >>> 3) + 1] = nextOffset;
		this.u32[at + 4] = name.length;
		this.u32[at + 5] = type;
		const next = offset + direntSize(name.length);
		// The padding lies within the last eight bytes. Zero them first; the name then overwrites its part.
		this.u64[(next >>> 3) - 1] = name.length === 0 ? this.u64[(next >>> 3) - 1]! : 0n;
		this.memory.set(name, offset + DIRENT_SIZE);
		return next;
	}

	/**
	 * Like `putDirent`, but converts a getdents64(2) record. Copies 32 bits at a time, since allocating thousands of
	 * bigints and views would dominate the cost.
	 * @param words The same memory as `records`.
	 * @param at The record's byte offset, a multiple of 8.
	 */
	putRecord(offset: number, records: Uint8Array, words: Uint32Array, at: number, nameLength: number): number {
		const {u32, memory} = this;
		const to = offset >>> 2;
		const from = at >>> 2;
		for (let i = 0; i < 4; i++) u32[to + i] = words[from + i]!;
		u32[to + 4] = nameLength;
		u32[to + 5] = (words[from + 4]! >>> 16) & 0xff;
		const next = offset + direntSize(nameLength);
		u32[(next >>> 2) - 2] = 0;
		u32[(next >>> 2) - 1] = 0;
		for (let i = 0; i < nameLength; i++) memory[offset + DIRENT_SIZE + i] = records[at + RECORD_NAME + i]!;
		return next;
	}
}

/** Returns FUSE_DIRENT_SIZE: the struct and the name, padded to a multiple of 8. */
export const direntSize = (nameLength: number): number => (DIRENT_SIZE + nameLength + 7) & ~7;

/**
 * Encodes a complete error reply, for a request that another thread may be running.
 * @param error A negative errno.
 */
export const encodeErrorReply = (uniqueLow: number, uniqueHigh: number, error: number): Buffer => {
	const message = Buffer.allocUnsafe(OUT_HEADER_SIZE);
	message.writeUInt32LE(OUT_HEADER_SIZE, 0);
	message.writeInt32LE(error, 4);
	message.writeInt32LE(uniqueLow, 8);
	message.writeInt32LE(uniqueHigh, 12);
	return message;
};
