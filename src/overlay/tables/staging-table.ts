/** Handles whose writes are staged until a validator has accepted them. All threads share the table; each handle has a slot. */
import {HANDLES_MAX, SLOT_MASK} from './handle-layout.ts';
import {SharedLock} from '../../system/util/shared-lock.ts';
import {
	CONTENT,
	DIRECTORY_LOCK,
	FH,
	STAGED_FLAG,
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
export const createStagingBuffer = (): SharedArrayBuffer =>
	// Untouched memory costs nothing.
	new SharedArrayBuffer(HANDLES_MAX * WORDS * Int32Array.BYTES_PER_ELEMENT);

/** Number of slots in use, stored in slot 0, which belongs to no handle. */
const USED = 0;

/** One thread's view of the staging table. Slots are indexed as in the handle table. */
export class StagingTable {
	readonly #shared: Int32Array;

	constructor(buffer: SharedArrayBuffer) {
		this.#shared = new Int32Array(buffer);
	}

	/** Whether any handle stages its writes. This check is the only overhead for other handles. */
	get any(): boolean {
		return Atomics.load(this.#shared, USED) > 0;
	}

	/**
	 * Starts staging the writes through a handle.
	 * @param created Whether this open created the file.
	 */
	start(fh: number, created: boolean): StagedFile {
		const at = (fh & SLOT_MASK) * WORDS;
		this.#shared.fill(0, at + FLAGS, at + WORDS);
		this.#shared[at + FH] = fh;
		this.#shared[at + FLAGS] = created ? STAGED_FLAG.created : 0;
		Atomics.store(this.#shared, at + STATE, STATE_ARMED);
		Atomics.add(this.#shared, USED, 1);
		return new StagedFile(this.#shared, at);
	}

	/** Returns the handle's slot, or undefined if it does not stage its writes. */
	get(fh: number): StagedFile | undefined {
		if (!this.any) return undefined;
		const at = (fh & SLOT_MASK) * WORDS;
		const isStaged = Atomics.load(this.#shared, at + STATE) !== STATE_NONE && this.#shared[at + FH] === fh;
		return isStaged ? new StagedFile(this.#shared, at) : undefined;
	}

	/** Drops the staged writes of a handle that is being closed. */
	stop(fh: number): void {
		const staged = this.get(fh);
		if (staged === undefined) return;
		this.withSlotLock(fh, () => {
			staged.discard();
			Atomics.store(this.#shared, (fh & SLOT_MASK) * WORDS + STATE, STATE_NONE);
			Atomics.sub(this.#shared, USED, 1);
		});
	}

	/**
	 * Runs `section` with the slot's lock held. Unlike other shared locks, this one is held while a validator runs. Only
	 * users of the same handle wait for it.
	 */
	withSlotLock<T>(fh: number, section: () => T): T {
		return new SharedLock(this.#shared, (fh & SLOT_MASK) * WORDS + LOCK).run(section);
	}

	/**
	 * Runs `section` while no other thread replaces, removes or starts staging a validated file in the directory. Must
	 * not be called with a slot's lock held.
	 */
	withDirectoryLock<T>(directory: number, section: () => T): T {
		return new SharedLock(this.#shared, (directory & SLOT_MASK) * WORDS + DIRECTORY_LOCK).run(section);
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
export const saveStaging = (
	buffer: SharedArrayBuffer,
	handles: ReadonlyArray<{readonly fh: number}>,
): readonly StagedRecord[] => {
	const shared = new Int32Array(buffer);
	if (shared[USED] === 0) return [];
	return handles.flatMap(({fh}) => {
		const at = (fh & SLOT_MASK) * WORDS;
		const isStaged = shared[at + STATE] !== STATE_NONE && shared[at + FH] === fh;
		return isStaged ? [{fh, words: [...shared.subarray(at, at + WORDS)]}] : [];
	});
};

/** Restores saved slots into an unused table. */
export const restoreStaging = (buffer: SharedArrayBuffer, records: readonly StagedRecord[]): void => {
	const shared = new Int32Array(buffer);
	for (const {fh, words} of records) {
		const at = (fh & SLOT_MASK) * WORDS;
		shared.set(words, at);
		shared[at + LOCK] = 0;
		shared[at + DIRECTORY_LOCK] = 0;
		shared[USED] = shared[USED]! + 1;
	}
};

/** The fields that hold a descriptor + 1. */
const FD_FIELDS = [CONTENT, LOG];

/** Lists the memfds of a saved slot. */
export const listStagedDescriptors = ({words}: StagedRecord): readonly number[] =>
	FD_FIELDS.flatMap(field => (words[field] === 0 ? [] : [words[field]! - 1]));

/**
 * Translates the memfds in a slot of another process.
 * @param duplicate Maps a descriptor of that process to a local one, or returns a negative errno.
 * @throws Error if a descriptor cannot be duplicated, because the content would be lost.
 */
export const remapStagedDescriptors = (
	record: StagedRecord,
	duplicate: (fd: number) => number,
): StagedRecord => {
	const words = [...record.words];
	for (const field of FD_FIELDS) {
		if (words[field] === 0) continue;
		const fd = duplicate(words[field]! - 1);
		if (fd < 0) throw new Error(`cannot take over content that awaits validation: errno ${-fd}`);
		words[field] = fd + 1;
	}
	return {...record, words};
};
