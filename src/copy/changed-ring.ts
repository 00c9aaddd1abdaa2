/**
 * Reports changes by users to the follower's thread: those of this node from the serving threads, those of others from the journals. A ring
 * in shared memory.
 */

/** Counts all changes; the follower sleeps on it. */
const HEAD = 0;
const HEADER_WORDS = 4;
const ENTRIES = 2048;
/** Sequence, length of the name, inode numbers of the file and the directory, the name's bytes (NAME_MAX of Linux is 255). */
const ENTRY_BYTES = 280;
const LENGTH = 4;
const FILE = 8;
const PARENT = 16;
const NAME = 24;
const NAME_MAX = ENTRY_BYTES - NAME;

export interface ChangedFile {
	/** The file that was changed; 0n: the name was. */
	readonly file: bigint;
	/** The directory of the name, or of the name under which the file was last seen. 0n: the name is a path from the root. */
	readonly parent: bigint;
	/** Empty when the name is unknown. */
	readonly name: Buffer;
}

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

	/** A name was made or removed, or leads to another file now. Any thread; never waits. */
	noteName(parent: bigint, name: Uint8Array): void {
		this.#note(0n, parent, name);
	}

	/** A file was changed; parent and name: where it was last seen. Any thread; never waits. */
	noteFile(file: bigint, parent = 0n, name: Uint8Array = NO_NAME): void {
		this.#note(file, parent, name);
	}

	/** Something was changed, made or removed at a path from the root. Any thread; never waits. */
	notePath(path: Uint8Array): void {
		// Without a name, the whole tree is looked at.
		this.#note(0n, 0n, path.length > NAME_MAX ? NO_NAME : path);
	}

	#note(file: bigint, parent: bigint, name: Uint8Array): void {
		const place = Atomics.add(this.#words, HEAD, 1);
		const at = this.#at(place);
		// While an entry is being written, its sequence is its place; when it is complete, one more.
		Atomics.store(this.#words, at / 4, place);
		this.#longs[(at + FILE) / 8] = file;
		this.#longs[(at + PARENT) / 8] = parent;
		this.#bytes.writeUInt32LE(Math.min(name.length, NAME_MAX), at + LENGTH);
		this.#bytes.set(name.subarray(0, NAME_MAX), at + NAME);
		Atomics.store(this.#words, at / 4, (place + 1) | 0);
		Atomics.notify(this.#words, HEAD);
	}

	get head(): number {
		return Atomics.load(this.#words, HEAD);
	}

	/** Wakes the follower without a change. */
	wake(): void {
		Atomics.notify(this.#words, HEAD);
	}

	/** Follower: sleeps until there is a new entry, or for `ms`. */
	wait(seen: number, ms: number): void {
		Atomics.wait(this.#words, HEAD, seen, ms);
	}

	/**
	 * Follower: the entries from a place on, up to the first one that is still being written.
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
			const length = Math.min(this.#bytes.readUInt32LE(at + LENGTH), NAME_MAX);
			const file = this.#longs[(at + FILE) / 8]!;
			const parent = this.#longs[(at + PARENT) / 8]!;
			const name = Buffer.from(this.#bytes.subarray(at + NAME, at + NAME + length));
			// Overwritten by a later entry, perhaps while it was read.
			if (this.#aheadOf(place, at) !== 1) return undefined;
			changes.push({file, parent, name});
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

const NO_NAME = new Uint8Array(0);
