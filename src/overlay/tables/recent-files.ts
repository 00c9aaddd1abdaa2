/** The small files that this node's clients have last written or read completely, in memory that all threads share. */
import {crc32} from 'node:zlib';
import {STATX} from '../../system/posix/statx.ts';
import {SharedLock} from '../../system/util/shared-lock.ts';
import {NAME_MAX} from './inode-layout.ts';

/** A file is needed here only until the mirror has it, which takes about a second. */
const SLOTS = 256;
export const RECENT_MAX_BYTES = 64 * 1024;

// The header has the lock, the clock, the hash of each slot's name (0 if it is free) and the clock at its last change.
const CLOCK = 1;
const HEADER_WORDS = 2 + 2 * SLOTS;
// Byte offsets in a slot.
const DIRECTORY = 0;
const INO = 8;
const WRITER = 16;
const WRITTEN = 20;
/** -1 without a version. */
const LENGTH = 24;
const CRC = 28;
const NAME_LENGTH = 32;
const NAME = 33;
const ATTRIBUTES = NAME + NAME_MAX;
const CONTENT = ATTRIBUTES + STATX.mntId;
const SLOT_BYTES = RECENT_MAX_BYTES + 4096;

/** A name in the directory with this inode number. */
export interface RecentName {
	readonly directory: bigint;
	readonly name: Buffer;
}

export interface RecentVersion {
	/** As in `FileRecord`. */
	readonly statx: Buffer;
	readonly crc: number;
	readonly content: Buffer;
}

export interface RecentFile {
	/** The file that was last opened by this name. `version` can be that of its predecessor. */
	readonly ino: bigint;
	/** The handle that has emptied the file, or 0, and the number of bytes that it has written since. */
	readonly writer: number;
	readonly written: number;
	readonly version: RecentVersion | undefined;
}

/** Whether two `struct statx` have the same link count, owner, group, type and mode. */
export const hasSameAccess = (a: Buffer, b: Buffer): boolean =>
	a.compare(b, STATX.nlink, STATX.mode + 2, STATX.nlink, STATX.mode + 2) === 0;

/** Allocates the shared memory for `RecentFiles`. Untouched memory costs nothing. */
export const createRecentBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer(HEADER_WORDS * 4 + SLOTS * SLOT_BYTES);

/** One thread's view of the table. A new name replaces the one that has been unchanged for longest. */
export class RecentFiles {
	readonly #header: Int32Array;
	readonly #hashes: Int32Array;
	readonly #changedAt: Int32Array;
	readonly #slots: Buffer;
	readonly #lock: SharedLock;

	constructor(buffer: SharedArrayBuffer) {
		this.#header = new Int32Array(buffer, 0, HEADER_WORDS);
		this.#hashes = this.#header.subarray(2, 2 + SLOTS);
		this.#changedAt = this.#header.subarray(2 + SLOTS);
		this.#slots = Buffer.from(buffer, HEADER_WORDS * 4);
		this.#lock = new SharedLock(this.#header, 0);
	}

	/** Counts the changes of the table, modulo 2^32. */
	get clock(): number {
		return Atomics.load(this.#header, CLOCK);
	}

	/** Returns `RecentFile.ino` of an entry. */
	getIno(name: RecentName): bigint | undefined {
		let ino: bigint | undefined;
		this.update(name, file => {
			ino = file?.ino;
			return file;
		});
		return ino;
	}

	/** Returns a copy of an entry. */
	get(name: RecentName): RecentFile | undefined {
		let copy: RecentFile | undefined;
		this.update(name, file => {
			const version = file?.version;
			copy = file && {
				...file,
				version: version && {
					...version,
					statx: Buffer.from(version.statx),
					content: Buffer.from(version.content),
				},
			};
			return file;
		});
		return copy;
	}

	/**
	 * Replaces an entry atomically.
	 * @param change Receives the entry, whose buffers are valid only during the call, and `clock` after its last change.
	 *   Returns undefined to remove it.
	 */
	update(
		key: RecentName,
		change: (file: RecentFile | undefined, changedAt: number) => RecentFile | undefined,
	): void {
		const hash = crc32(key.name, Number(BigInt.asUintN(32, key.directory))) | 1;
		this.#lock.run(() => {
			const found = this.#hashes.indexOf(hash);
			const before = found < 0 ? undefined : this.#read(found, key);
			const after = change(before, found < 0 ? 0 : this.#changedAt[found]!);
			if (after === before) return;
			const index = found < 0 ? this.#chooseSlot() : found;
			this.#hashes[index] = after === undefined ? 0 : hash;
			this.#changedAt[index] = Atomics.add(this.#header, CLOCK, 1) + 1;
			if (after !== undefined) this.#write(index, key, after);
		});
	}

	/** Removes all entries and erases their contents. */
	clear(): void {
		this.#lock.run(() => {
			for (const [index, changedAt] of this.#changedAt.entries())
				if (changedAt !== 0) this.#slots.fill(0, index * SLOT_BYTES, (index + 1) * SLOT_BYTES);
			this.#hashes.fill(0);
		});
	}

	#chooseSlot(): number {
		const free = this.#hashes.indexOf(0);
		if (free >= 0) return free;
		return this.#changedAt.indexOf(this.#changedAt.reduce((a, b) => (((a - b) | 0) < 0 ? a : b)));
	}

	#read(index: number, {directory, name}: RecentName): RecentFile | undefined {
		const slot = this.#slots.subarray(index * SLOT_BYTES);
		if (
			slot.readBigUInt64LE(DIRECTORY) !== directory ||
			name.compare(slot, NAME, NAME + slot[NAME_LENGTH]!) !== 0
		)
			return undefined;
		const length = slot.readInt32LE(LENGTH);
		const [statx, content] = [slot.subarray(ATTRIBUTES, CONTENT), slot.subarray(CONTENT, CONTENT + length)];
		return {
			ino: slot.readBigUInt64LE(INO),
			writer: slot.readInt32LE(WRITER),
			written: slot.readInt32LE(WRITTEN),
			version: length < 0 ? undefined : {statx, content, crc: slot.readUInt32LE(CRC)},
		};
	}

	#write(index: number, {directory, name}: RecentName, {ino, writer, written, version}: RecentFile): void {
		const slot = this.#slots.subarray(index * SLOT_BYTES);
		slot.writeBigUInt64LE(directory, DIRECTORY);
		slot[NAME_LENGTH] = name.copy(slot, NAME);
		slot.writeBigUInt64LE(ino, INO);
		slot.writeInt32LE(writer, WRITER);
		slot.writeInt32LE(written, WRITTEN);
		slot.writeInt32LE(version?.content.copy(slot, CONTENT) ?? -1, LENGTH);
		slot.writeUInt32LE(version?.crc ?? 0, CRC);
		version?.statx.copy(slot, ATTRIBUTES);
	}
}
