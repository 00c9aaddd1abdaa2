/**
 * Marks on the local disk the files and names that clients on this node have changed, or seen changed (invariant P4). A
 * mark is on disk before the client gets its reply, and stays until the mirror has the change on disk. The `DirtyQueue`
 * has the same changes in more detail, but ends with the process and holds only the latest.
 *
 * The file is an array of little-endian 64-bit keys, with 0 in a free slot. A key never moves, so a torn write loses no earlier mark.
 */
import {constants, readFileSync} from 'node:fs';
import {open} from 'node:fs/promises';
import {dirname} from 'node:path';
import {crc32} from 'node:zlib';
import pLimit from 'p-limit';
import {getSystemCode} from '../../system/posix/errno.ts';
import {times} from '../../system/times.ts';
import {type Task, type TaskRunner} from '../../system/util/tasks.ts';
import {type ChangeLocation} from './apply-changes.ts';
import {type DirtyQueue} from './dirty-queue.ts';

const KEY_BYTES = BigUint64Array.BYTES_PER_ELEMENT;
/** The file is written in whole pages, so that a mark rarely needs new space or a commit of the filesystem's journal. */
const PAGE_BYTES = 4096;
/** Only a mirror that has not been updated for long gets this many. */
export const MARKS_MAX = 1 << 16;
/** The key that stands for all others. One slot is reserved for it. */
const EVERYTHING = 2n ** 64n - 1n;

/** A file, whose key is its inode number, or a name, whose key is from `computeNameKey`. */
export interface SeenMark extends ChangeLocation {
	readonly key: bigint;
}

/**
 * Returns the key of a name. A collision only makes the mirror refuse one more file.
 * @param directory The inode number of its directory; 0n for the root.
 */
export const computeNameKey = (directory: bigint, name: Uint8Array): bigint =>
	BigInt.asUintN(64, directory + (BigInt(crc32(name)) << 32n) + 1n);

const getMarksPath = (mirrorDirectory: string): string => `${mirrorDirectory}.seen`;

/** Returns the slots of the file; none if it is missing or unreadable. */
const readSlots = (mirrorDirectory: string): bigint[] => {
	try {
		const bytes = readFileSync(getMarksPath(mirrorDirectory));
		const length = Math.min(MARKS_MAX, Math.floor(bytes.length / KEY_BYTES));
		return Array.from({length}, (_, slot) => bytes.readBigUInt64LE(slot * KEY_BYTES));
	} catch (error) {
		if (getSystemCode(error) === undefined) throw error;
		return [];
	}
};

/** Reads the marks. Returns a function that tells whether a key is marked. */
export const readSeenMarks = (mirrorDirectory: string): ((key: bigint) => boolean) => {
	const keys = new Set(readSlots(mirrorDirectory));
	return key => keys.has(key) || keys.has(EVERYTHING);
};

/** The subset of `MirrorUpdater` that shows when a mark can be removed. */
interface MarkUpdater {
	hasMirrored(position: number, location: ChangeLocation | undefined): boolean;
}

interface MarkState {
	readonly slot: number;
	/** Undefined for EVERYTHING, and for the marks of an earlier process. */
	readonly location: ChangeLocation | undefined;
	/** The queue's position after all changes that rely on the mark. Undefined while its epoch lasts. */
	position: number | undefined;
}

/** Maintains the marks, on the main thread. */
export class SeenMarks {
	readonly #file: string;
	readonly #queue: DirtyQueue;
	readonly #updater: MarkUpdater;
	readonly #marks = new Map<bigint, MarkState>();
	/** The content that the file should have, and the offsets of the pages in which it differs. */
	readonly #keys = new BigUint64Array(MARKS_MAX);
	readonly #unsaved = new Set<number>();
	readonly #writeLock = pLimit(1);
	readonly #task: Task;
	#isNameSynced = false;

	constructor(mirrorDirectory: string, queue: DirtyQueue, updater: MarkUpdater, tasks: TaskRunner) {
		this.#file = getMarksPath(mirrorDirectory);
		this.#queue = queue;
		this.#updater = updater;
		for (const [slot, key] of readSlots(mirrorDirectory).entries()) {
			if (key === 0n) continue;
			// A torn write can leave a key in two slots.
			const duplicate = this.#marks.get(key);
			if (duplicate !== undefined) this.#store(duplicate.slot, 0n);
			this.#keys[slot] = key;
			this.#marks.set(key, {slot, location: undefined, position: undefined});
		}
		queue.setUnqueuedMarks(this.#marks.size > 0);
		this.#task = tasks.run(
			'remove the marks of mirrored changes',
			{atLeastEveryMs: () => (this.#marks.size > 0 ? times.markPollMs : Infinity)},
			async () => this.#removeMirrored(),
		);
	}

	/** Whether there is no mark, and the last removal is no longer being written. */
	get isEmpty(): boolean {
		return this.#marks.size === 0 && this.#writeLock.activeCount === 0;
	}

	/** Stops removing marks in the background. Does not wait for the disk. */
	stop(): void {
		void this.#task.stop();
	}

	get coversEverything(): boolean {
		return this.#marks.has(EVERYTHING);
	}

	/** Adds or renews marks. They cover all changes that are queued until `DirtyQueue.markEpoch` changes. */
	add(marks: readonly SeenMark[]): void {
		for (const mark of marks)
			if (this.#marks.has(mark.key) || this.#marks.size < MARKS_MAX - 1) this.#add(mark.key, mark);
			else this.addEverything();
	}

	/** Marks all files and names, until the mirror has no change left from before now. */
	addEverything(): void {
		this.#add(EVERYTHING, undefined);
		this.#queue.setUnqueuedMarks(true);
	}

	#add(key: bigint, location: ChangeLocation | undefined): void {
		if (this.#marks.size === 0) this.#task.wake();
		const slot = this.#marks.get(key)?.slot ?? this.#keys.indexOf(0n);
		if (!this.#marks.has(key)) this.#store(slot, key);
		this.#marks.set(key, {slot, location, position: undefined});
	}

	/**
	 * Resolves when the marks are on disk. Calls that wait together share one write.
	 * @throws The system error.
	 */
	async save(): Promise<void> {
		await this.#writeLock(async () => {
			if (this.#unsaved.size === 0) return;
			const pages = [...this.#unsaved];
			this.#unsaved.clear();
			await this.#write(pages).catch((error: unknown) => {
				for (const page of pages) this.#unsaved.add(page);
				throw error;
			});
		});
	}

	/** Removes the marks whose changes the mirror has. A failed write is repeated by the next `save`. */
	async #removeMirrored(): Promise<void> {
		const {size} = this.#marks;
		let head: number | undefined;
		for (const [key, mark] of this.#marks)
			// A mark stays for one more run, because its change may not have completed.
			if (mark.position === undefined) mark.position = head ??= this.#queue.endMarkEpoch();
			else if (this.#updater.hasMirrored(mark.position, mark.location)) {
				this.#marks.delete(key);
				this.#store(mark.slot, 0n);
			}
		if (this.#marks.size === size) return;
		if (this.#marks.values().every(({location}) => location !== undefined))
			this.#queue.setUnqueuedMarks(false);
		await this.save().catch(() => undefined);
	}

	#store(slot: number, key: bigint): void {
		this.#keys[slot] = key;
		this.#unsaved.add(Math.floor((slot * KEY_BYTES) / PAGE_BYTES) * PAGE_BYTES);
	}

	async #write(pages: readonly number[]): Promise<void> {
		await using file = await open(
			this.#file,
			constants.O_WRONLY | constants.O_CREAT | constants.O_DSYNC,
			0o600,
		);
		for (const offset of pages) await file.write(Buffer.from(this.#keys.buffer), offset, PAGE_BYTES, offset);
		if (this.#isNameSynced) return;
		await using directory = await open(dirname(this.#file));
		await directory.sync();
		this.#isNameSynced = true;
	}
}
