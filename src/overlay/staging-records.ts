/** Writes that wait for a validator, as one process leaves them to the next. Their content lies in memory files, which are descriptors. */
import {SLOT_MASK} from './handle-layout.ts';
import {CONTENT, DIRECTORY_LOCK, FH, LOCK, LOG, STATE, STATE_NONE, WORDS} from './staging-layout.ts';
import {USED} from './staging-table.ts';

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
