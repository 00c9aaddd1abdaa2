/**
 * Reports changes by users to the follower: those of this node from the serving threads, those of others from the journals. A ring in
 * shared memory.
 */

/** Counts all changes; the follower waits on it. */
const HEAD = 0;
/** The place up to which all changes are in the copy. */
const TAKEN = 1;
const HEADER_WORDS = 4;
const ENTRIES = 2048;
/** Sequence, length of the path, whether it is a rename's, whether the name was made, inode number of the file, the path's bytes. */
const ENTRY_BYTES = 384;
const LENGTH = 4;
const RENAMED = 6;
const MADE = 7;
const FILE = 8;
const PATH = 16;
const NO_PATH = 0xffff;

export interface ChangedFile {
	/** From the root, as bytes in latin1; null: not known. Without a path and a file, the whole tree has to be looked at. */
	readonly path: string | null;
	/** The file that was changed, which was last seen at the path; 0n: whatever is at the path. */
	readonly file: bigint;
	/** Whether a rename has changed the name: if it is a directory's, changes below it were reported by other paths. */
	readonly isRenamed: boolean;
	/** Whether a user of this node has made the name, renamed a file to it, or linked its file. */
	readonly isMade: boolean;
}

export type NameReport = Partial<Pick<ChangedFile, 'isRenamed' | 'isMade'>>;

export const createChangedRing = (): SharedArrayBuffer =>
	new SharedArrayBuffer(HEADER_WORDS * 4 + ENTRIES * ENTRY_BYTES);

export class ChangedRing {
	readonly #words: Int32Array;
	readonly #bytes: Buffer;
	/** For inode numbers; writeBigUInt64LE takes a third of a microsecond. */
	readonly #longs: BigUint64Array;

	constructor(buffer: SharedArrayBuffer) {
		this.#words = new Int32Array(buffer);
		this.#bytes = Buffer.from(buffer);
		this.#longs = new BigUint64Array(buffer);
	}

	/** Something was changed, made or removed at a path from the root; null: somewhere. Any thread; never waits. */
	noteName(path: Uint8Array | null, {isRenamed = false, isMade = false}: NameReport = {}): void {
		this.#note(0n, path, isRenamed, isMade);
	}

	/** A file was changed. Any thread; never waits. @param path where it was last seen; null: it has lost that name, or may soon */
	noteFile(file: bigint, path: Uint8Array | null): void {
		this.#note(file, path, false, false);
	}

	#note(file: bigint, path: Uint8Array | null, isRenamed: boolean, isMade: boolean): void {
		if (path !== null && path.length > ENTRY_BYTES - PATH) {
			this.noteName(null);
			return;
		}
		const place = Atomics.add(this.#words, HEAD, 1);
		const at = this.#at(place);
		// While an entry is being written, its sequence is its place; when it is complete, one more.
		Atomics.store(this.#words, at / 4, place);
		this.#longs[(at + FILE) / 8] = file;
		this.#bytes.writeUInt16LE(path?.length ?? NO_PATH, at + LENGTH);
		this.#bytes[at + RENAMED] = Number(isRenamed);
		this.#bytes[at + MADE] = Number(isMade);
		if (path !== null) this.#bytes.set(path, at + PATH);
		Atomics.store(this.#words, at / 4, (place + 1) | 0);
		Atomics.notify(this.#words, HEAD);
	}

	/** Whether a user of this node has made the name, and the follower has yet to copy it. Only the reports still in the ring count. */
	isAwaited(path: Buffer): boolean {
		const sought = path.toString('latin1');
		const {head} = this;
		const count = Math.min((head - Atomics.load(this.#words, TAKEN)) >>> 0, ENTRIES);
		const {changes = []} = this.takeFrom((head - count) | 0) ?? {};
		return changes.findLast(each => each.file === 0n && each.path === sought)?.isMade === true;
	}

	/** Follower: all changes up to that place are in the copy. */
	copiedUpTo(place: number): void {
		Atomics.store(this.#words, TAKEN, place);
	}

	get head(): number {
		return Atomics.load(this.#words, HEAD);
	}

	/** Follower: resolves when the head is no longer at that place. Does not keep the process alive. */
	async beyond(place: number): Promise<void> {
		await Atomics.waitAsync(this.#words, HEAD, place).value;
	}

	/**
	 * The entries from a place on, up to the first one that is still being written.
	 * @returns the changes and the next place; undefined when entries were overwritten before they were read
	 */
	takeFrom(from: number): {readonly changes: readonly ChangedFile[]; readonly next: number} | undefined {
		const count = (this.head - from) | 0;
		if (count > ENTRIES) return undefined;
		const changes: ChangedFile[] = [];
		for (let i = 0; i < count; i++) {
			const place = (from + i) | 0;
			const at = this.#at(place);
			const ahead = this.#aheadOf(place, at);
			// Not complete yet.
			if (ahead < 1) return {changes, next: place};
			const length = this.#bytes.readUInt16LE(at + LENGTH);
			const change = {
				path: length === NO_PATH ? null : this.#bytes.toString('latin1', at + PATH, at + PATH + length),
				file: this.#longs[(at + FILE) / 8]!,
				isRenamed: this.#bytes[at + RENAMED] === 1,
				isMade: this.#bytes[at + MADE] === 1,
			};
			// Overwritten by a later entry, perhaps while it was read.
			if (this.#aheadOf(place, at) !== 1) return undefined;
			changes.push(change);
		}
		return {changes, next: (from + count) | 0};
	}

	/** 1: the entry of that place is complete; less: it is not written yet; more: a later one has overwritten it. */
	#aheadOf(place: number, at: number): number {
		return (Atomics.load(this.#words, at / 4) - place) | 0;
	}

	#at(place: number): number {
		return HEADER_WORDS * 4 + ((place >>> 0) % ENTRIES) * ENTRY_BYTES;
	}
}
