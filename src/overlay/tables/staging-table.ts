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

export const createStagingCells = (): SharedArrayBuffer =>
	// Untouched memory costs nothing.
	new SharedArrayBuffer(HANDLES_MAX * WORDS * Int32Array.BYTES_PER_ELEMENT);

/** Word of slot 0, which no handle has: the number of slots in use. */
const USED = 0;

export class StagingTable {
	readonly #cells: Int32Array;

	constructor(buffer: SharedArrayBuffer) {
		this.#cells = new Int32Array(buffer);
	}

	/** Whether any handle stages its writes. This check is all that it costs the others. */
	get any(): boolean {
		return Atomics.load(this.#cells, USED) > 0;
	}

	/**
	 * Stages the writes through a handle from now on.
	 * @param created whether this open made the file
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
	 * Runs the section with the slot's lock held. Unlike other locks, this one is held while a validator runs: only users of the same
	 * handle wait for it.
	 */
	locked<T>(fh: number, section: () => T): T {
		return new SharedLock(this.#cells, (fh & SLOT_MASK) * WORDS + LOCK).run(section);
	}

	/**
	 * Runs the section while no other thread replaces or removes a validated file of that directory, or begins to stage writes to one. Who
	 * holds the lock of a slot must not call this.
	 */
	lockedIn<T>(directory: number, section: () => T): T {
		return new SharedLock(this.#cells, (directory & SLOT_MASK) * WORDS + DIRECTORY_LOCK).run(section);
	}
}

// Writes that wait for a validator, as one process leaves them to the next. Their content lies in memory files, which are descriptors.

export interface StagedRecord {
	readonly fh: number;
	/** Of its slot. */
	readonly words: readonly number[];
}

/** @param handles those that are open. Nobody may use the table meanwhile */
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

/** Takes them over. To be called first of all. */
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

/** A slot has a descriptor plus 1. */
const FILES = [CONTENT, LOG];

export const descriptorsOfStaged = ({words}: StagedRecord): readonly number[] =>
	FILES.flatMap(word => (words[word] === 0 ? [] : [words[word]! - 1]));

/** @param take gets a descriptor of the other process, returns one of this one. Throws when one can't be had: the content would be lost */
export const withStagedDescriptors = (record: StagedRecord, take: (fd: number) => number): StagedRecord => {
	const words = [...record.words];
	for (const word of FILES) {
		if (words[word] === 0) continue;
		const fd = take(words[word]! - 1);
		if (fd < 0) throw new Error(`content that waits for a validator can't be had: errno ${-fd}`);
		words[word] = fd + 1;
	}
	return {...record, words};
};
