/** Handles whose writes are staged until a validator has accepted them. All threads share the table; each handle has a slot. */
import {HANDLES_MAX, SLOT_MASK} from './handle-layout.ts';
import {SharedLock} from './shared-lock.ts';
import {
	CONTENT,
	DIRECTORY_LOCK,
	FH,
	FLAG,
	FLAGS,
	LOCK,
	LOG,
	StagedFile,
	STATE,
	STATE_ARMED,
	STATE_NONE,
	WORDS,
} from './staged-file.ts';

/** Allocates the shared memory for `StagingTable`. */
export const createStagingCells = (): SharedArrayBuffer =>
	// Untouched memory costs nothing.
	new SharedArrayBuffer(HANDLES_MAX * WORDS * Int32Array.BYTES_PER_ELEMENT);

/** Number of slots in use, stored in slot 0, which belongs to no handle. */
const USED = 0;

/** One thread's view of the staging table. Slots are indexed like those of the handle table. */
export class StagingTable {
	readonly #cells: Int32Array;

	constructor(buffer: SharedArrayBuffer) {
		this.#cells = new Int32Array(buffer);
	}

	/** Whether any handle stages its writes. This check is the only overhead for other handles. */
	get any(): boolean {
		return Atomics.load(this.#cells, USED) > 0;
	}

	/**
	 * Starts staging the writes through a handle.
	 * @param created Whether this open created the file.
	 */
	arm(fh: number, created: boolean): StagedFile {
		const at = (fh & SLOT_MASK) * WORDS;
		this.#cells.fill(0, at + FLAGS, at + WORDS);
		this.#cells[at + FH] = fh;
		this.#cells[at + FLAGS] = created ? FLAG.created : 0;
		Atomics.store(this.#cells, at + STATE, STATE_ARMED);
		Atomics.add(this.#cells, USED, 1);
		return new StagedFile(this.#cells, at);
	}

	/** Returns the handle's slot, or undefined if it does not stage its writes. */
	of(fh: number): StagedFile | undefined {
		if (!this.any) return undefined;
		const at = (fh & SLOT_MASK) * WORDS;
		const ours = Atomics.load(this.#cells, at + STATE) !== STATE_NONE && this.#cells[at + FH] === fh;
		return ours ? new StagedFile(this.#cells, at) : undefined;
	}

	/** Drops the staged writes of a handle that is being closed. */
	disarm(fh: number): void {
		const staged = this.of(fh);
		if (staged === undefined) return;
		this.locked(fh, () => {
			staged.forget();
			Atomics.store(this.#cells, (fh & SLOT_MASK) * WORDS + STATE, STATE_NONE);
			Atomics.sub(this.#cells, USED, 1);
		});
	}

	/**
	 * Runs `section` with the slot's lock held. Unlike other shared locks, this one is held while a validator runs. Only
	 * users of the same handle wait for it.
	 */
	locked<T>(fh: number, section: () => T): T {
		return new SharedLock(this.#cells, (fh & SLOT_MASK) * WORDS + LOCK).run(section);
	}

	/**
	 * Runs `section` while no other thread replaces, removes or starts staging a validated file in the directory. Must
	 * not be called with a slot's lock held.
	 */
	lockedIn<T>(directory: number, section: () => T): T {
		return new SharedLock(this.#cells, (directory & SLOT_MASK) * WORDS + DIRECTORY_LOCK).run(section);
	}
}

/**
 * Serialized form of a slot, for the next hekafsd. The content itself is in memfds, whose descriptors are inherited.
 */
export interface StagedRecord {
	readonly fh: number;
	/** The raw slot. */
	readonly words: readonly number[];
}

/** Serializes the slots of the given open handles. The table must not be in use. */
export const stagedRecordsOf = (
	buffer: SharedArrayBuffer,
	handles: ReadonlyArray<{readonly fh: number}>,
): readonly StagedRecord[] => {
	const cells = new Int32Array(buffer);
	if (cells[USED] === 0) return [];
	return handles.flatMap(({fh}) => {
		const at = (fh & SLOT_MASK) * WORDS;
		const isStaged = cells[at + STATE] !== STATE_NONE && cells[at + FH] === fh;
		return isStaged ? [{fh, words: [...cells.subarray(at, at + WORDS)]}] : [];
	});
};

/** Restores saved slots into an unused table. */
export const fillStaging = (buffer: SharedArrayBuffer, records: readonly StagedRecord[]): void => {
	const cells = new Int32Array(buffer);
	for (const {fh, words} of records) {
		const at = (fh & SLOT_MASK) * WORDS;
		cells.set(words, at);
		cells[at + LOCK] = 0;
		cells[at + DIRECTORY_LOCK] = 0;
		cells[USED] = cells[USED]! + 1;
	}
};

/** The fields that hold a descriptor + 1. */
const FILES = [CONTENT, LOG];

/** Lists the memfds of a saved slot. */
export const descriptorsOfStaged = ({words}: StagedRecord): readonly number[] =>
	FILES.flatMap(word => (words[word] === 0 ? [] : [words[word]! - 1]));

/**
 * Translates the memfds in a slot of another process.
 * @param duplicate Maps a descriptor of that process to a local one, or returns a negative errno.
 * @throws Error if a descriptor cannot be duplicated, because the content would be lost.
 */
export const withStagedDescriptors = (record: StagedRecord, take: (fd: number) => number): StagedRecord => {
	const words = [...record.words];
	for (const word of FILES) {
		if (words[word] === 0) continue;
		const fd = take(words[word]! - 1);
		if (fd < 0) throw new Error(`cannot take over content that awaits validation: errno ${-fd}`);
		words[word] = fd + 1;
	}
	return {...record, words};
};
