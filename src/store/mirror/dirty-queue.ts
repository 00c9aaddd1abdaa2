/**
 * A ring buffer in shared memory that queues changed paths for the mirror's updater. Local changes come from the
 * serving threads, remote changes from the journals.
 */
import {type BytePath, pathToBytes, toBytePath} from '../../system/util/byte-path.ts';
import {fenceMemory} from '../../system/util/memory-fence.ts';

/** Header slot: the number of changes ever queued. The updater waits on it. */
const HEAD = 0;
/** Header slot: the position up to which all changes are in the mirror. */
const APPLIED = 1;
/** Header slot: counts the modifications of the mirror. */
const REVISION = 2;
/** Header slot: `markEpoch` in the upper bits, and the value of `setUnqueuedMarks` in the lowest. */
const MARKS = 3;
const HEADER_SLOTS = 4;
const ENTRIES = 2048;
/** How many unapplied entries are searched for `seen`. Leaves room for those that are added during the search. */
const SEEN_MAX = ENTRIES - ENTRIES / 8;
/** An entry holds a sequence number, the path length, two flags, two inode numbers and the path. */
const ENTRY_BYTES = 384;
const LENGTH = 4;
const CAUSE = 6;
const SEEN = 7;
const FILE = 8;
const DIRECTORY = 16;
const PATH = 24;
/**
 * Each entry has a second slot of PATH_MAX bytes for a path that does not fit. These slots follow the ring, so their
 * memory stays untouched while paths are short.
 */
const LONG_PATHS = HEADER_SLOTS * 4 + ENTRIES * ENTRY_BYTES;
const LONG_PATH_BYTES = 4096;
const NO_PATH = 0xffff;
/** Values of the byte at CAUSE; 0 for any other change. */
const RENAMED = 1;
const READ = 2;

/** What a client on this node knows of a name: nothing, that it has a file or none, or that a transaction changed it. */
const SEEN_STATES = [undefined, 'present', 'absent', 'committed'] as const;

export interface ChangedFile {
	/** Relative to the root; null if unknown. A change with neither path nor file requires a full scan. */
	readonly path: BytePath | null;
	/** Inode number of the changed file, last seen at `path`; 0n for whichever file is at `path`. */
	readonly file: bigint;
	/** Whether the name was involved in a rename. For a directory, changes below it were reported under other paths. */
	readonly isRenamed: boolean;
	/** Set if only a read suggests the change. The file is then copied only if its attributes have changed too. */
	readonly isRead?: true;
	/** Inode number of the directory in which the name changed; 0n if unknown. */
	readonly directory: bigint;
	/** Set if a client on this node has made or seen the change, and so must not be shown an older state. */
	readonly seen: (typeof SEEN_STATES)[number];
}

export type NameReport = Partial<Pick<ChangedFile, 'isRenamed' | 'isRead' | 'directory' | 'seen'>>;

/** A change on another node: to the inode `file` if that is given, and otherwise to the name `path`. */
export interface RemoteChange extends NameReport {
	readonly path: Uint8Array | null;
	readonly file?: bigint;
}

/** Returns the change that compares the same file or name again. */
export const toRemoteChange = ({path, file, directory, isRenamed, isRead}: ChangedFile): RemoteChange => ({
	path: path === null ? null : pathToBytes(path),
	directory,
	isRenamed,
	...(file !== 0n && !isRead && {file}),
});

/** A change with `seen` set, serialized for the next hekafsd. `file` is in decimal. */
export type SeenRecord = readonly [
	path: BytePath | null,
	file: string,
	seen: NonNullable<ChangedFile['seen']>,
];

/** The unapplied changes with `seen` set. */
interface SeenChanges {
	/** The state of the queue for which they were read. */
	readonly key: string;
	readonly names: ReadonlyMap<BytePath | null, ChangedFile['seen']>;
	readonly files: ReadonlySet<bigint>;
}

/** Allocates the shared memory for a `DirtyQueue`. */
export const createDirtyQueueBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer(LONG_PATHS + ENTRIES * LONG_PATH_BYTES);

/** One thread's view of the queue. Any thread may add entries; only the updater consumes them. */
export class DirtyQueue {
	readonly #slots: Int32Array;
	readonly #bytes: Buffer;
	/** For inode numbers, because writeBigUInt64LE takes a third of a microsecond. */
	readonly #longs: BigUint64Array;
	#seen: SeenChanges | undefined;

	constructor(buffer: SharedArrayBuffer) {
		this.#slots = new Int32Array(buffer);
		this.#bytes = Buffer.from(buffer);
		this.#longs = new BigUint64Array(buffer);
	}

	/**
	 * Reports that a name was created, changed or removed. Never blocks.
	 * @param path Relative to the root; null requests a full scan.
	 */
	noteName(path: Uint8Array | null, report: NameReport = {}): void {
		this.#note(0n, path, report);
	}

	/**
	 * Reports that a file was changed. Never blocks.
	 * @param path Where it was last seen; null if it has lost that name or may soon lose it.
	 */
	noteFile(file: bigint, path: Uint8Array | null, isSeen = false): void {
		this.#note(file, path, {seen: isSeen ? 'present' : undefined});
	}

	/**
	 * Reports that a client has read another state of a file than the mirror has. The file is not copied if its attributes
	 * are the same by then: either the mirror has caught up, or the client has read a damaged replica. Never blocks.
	 */
	noteRead(file: bigint, path: Uint8Array): void {
		this.#note(file, path, {seen: 'present', isRead: true});
	}

	#note(
		file: bigint,
		path: Uint8Array | null,
		{isRenamed = false, isRead, directory = 0n, seen}: NameReport,
	): void {
		if (path !== null && path.length > LONG_PATH_BYTES) {
			this.noteName(null);
			if (file !== 0n) this.#note(file, null, {seen, ...(isRead && {isRead})});
			return;
		}
		const position = Atomics.add(this.#slots, HEAD, 1);
		const at = this.#entryOffset(position);
		// An entry's sequence number equals its position while it is being written, and position + 1 once it is complete.
		Atomics.store(this.#slots, at / 4, position);
		fenceMemory();
		this.#longs[(at + FILE) / 8] = file;
		this.#bytes.writeUInt16LE(path?.length ?? NO_PATH, at + LENGTH);
		this.#bytes[at + CAUSE] = isRenamed ? RENAMED : isRead ? READ : 0;
		this.#bytes[at + SEEN] = SEEN_STATES.indexOf(seen);
		this.#longs[(at + DIRECTORY) / 8] = directory;
		if (path !== null) this.#bytes.set(path, this.#pathOffset(position, path.length));
		Atomics.store(this.#slots, at / 4, (position + 1) | 0);
		Atomics.notify(this.#slots, HEAD);
	}

	/**
	 * Returns what clients on this node know of a name that the mirror has yet to apply. Only entries still in the ring
	 * count.
	 */
	getSeenName(path: BytePath): ChangedFile['seen'] {
		return this.#readSeen().names.get(path);
	}

	/** Lists the names for which `getSeenName` returns `committed`. */
	listCommittedNames(): readonly BytePath[] {
		return [...this.#readSeen().names].flatMap(([path, seen]) =>
			seen === 'committed' && path !== null ? [path] : [],
		);
	}

	/** Like `getSeenName`: whether they know of a change to this inode. */
	hasSeenFile(ino: bigint): boolean {
		return this.#readSeen().files.has(ino);
	}

	#readSeen(): SeenChanges {
		const key = `${this.head} ${Atomics.load(this.#slots, APPLIED)} ${this.revision}`;
		if (this.#seen?.key === key) return this.#seen;
		const all = this.#readUnapplied().changes.filter(({seen}) => seen !== undefined);
		const names = new Map(all.filter(({file}) => file === 0n).map(({path, seen}) => [path, seen]));
		return (this.#seen = {key, names, files: new Set(all.map(({file}) => file))});
	}

	#readUnapplied(): {readonly from: number; readonly changes: readonly ChangedFile[]} {
		const {head} = this;
		const from = (head - Math.min((head - Atomics.load(this.#slots, APPLIED)) >>> 0, SEEN_MAX)) | 0;
		return {from, changes: this.readFrom(from)?.changes ?? []};
	}

	/** Whether only `SeenMarks` has all changes that clients on this node know of. */
	get lacksSeenChanges(): boolean {
		const unapplied = (this.head - Atomics.load(this.#slots, APPLIED)) >>> 0;
		return unapplied > SEEN_MAX || (Atomics.load(this.#slots, MARKS) & 1) === 1;
	}

	/** Records whether `SeenMarks` has marks of changes that this queue never had, as from an earlier process. */
	setUnqueuedMarks(exist: boolean): void {
		if (exist) Atomics.or(this.#slots, MARKS, 1);
		else Atomics.and(this.#slots, MARKS, ~1);
	}

	/** A mark that was requested in the current epoch covers all entries so far, and need not be requested again. */
	get markEpoch(): number {
		return Atomics.load(this.#slots, MARKS) >>> 1;
	}

	/** Changes `markEpoch`. Returns the position after all entries that rely on the marks of the earlier epochs. */
	endMarkEpoch(): number {
		Atomics.add(this.#slots, MARKS, 2);
		return this.head;
	}

	/** Serializes the unapplied changes that clients on this node know of, oldest first. */
	saveSeen(): readonly SeenRecord[] {
		return this.#readUnapplied().changes.flatMap(({path, file, seen}) =>
			seen === undefined ? [] : [[path, String(file), seen] as const],
		);
	}

	/** Queues the output of `saveSeen`. The changes count as unapplied until a full scan has completed. */
	restoreSeen(records: readonly SeenRecord[]): void {
		for (const [path, file, seen] of records)
			this.#note(BigInt(file), path === null ? null : pathToBytes(path), {seen});
	}

	/** Clears `seen` in the entries that are in the mirror although `markApplied` has not passed them. */
	clearSeen(isMirrored: (change: ChangedFile, position: number) => boolean): void {
		const {from, changes} = this.#readUnapplied();
		for (const [i, change] of changes.entries())
			if (isMirrored(change, (from + i) | 0)) this.#bytes[this.#entryOffset(from + i) + SEEN] = 0;
		this.markModified();
	}

	/** Changes whenever the mirror has been modified, which invalidates the records that readers have cached. */
	get revision(): number {
		return Atomics.load(this.#slots, REVISION);
	}

	/** Called by the updater after each modification of the mirror. */
	markModified(): void {
		Atomics.add(this.#slots, REVISION, 1);
	}

	/** Records that all changes before this position are in the mirror. Called by the updater. */
	markApplied(position: number): void {
		Atomics.store(this.#slots, APPLIED, position);
	}

	/** The position of the next entry; wraps at 32 bits. */
	get head(): number {
		return Atomics.load(this.#slots, HEAD);
	}

	/** Resolves when the head moves past this position. Does not keep the process alive. */
	async waitBeyond(position: number): Promise<void> {
		await Atomics.waitAsync(this.#slots, HEAD, position).value;
	}

	/**
	 * Reads the entries from a position up to the first one that is still being written.
	 * @returns The changes and the next position; undefined if unread entries were overwritten.
	 */
	readFrom(from: number): {readonly changes: readonly ChangedFile[]; readonly next: number} | undefined {
		const count = (this.head - from) | 0;
		if (count > ENTRIES) return undefined;
		const changes: ChangedFile[] = [];
		for (let i = 0; i < count; i++) {
			const position = (from + i) | 0;
			const at = this.#entryOffset(position);
			const delta = this.#sequenceDelta(position, at);
			// Not complete yet.
			if (delta < 1) return {changes, next: position};
			const length = this.#bytes.readUInt16LE(at + LENGTH);
			const start = this.#pathOffset(position, length);
			const change = {
				path: length === NO_PATH ? null : toBytePath(this.#bytes.subarray(start, start + length)),
				file: this.#longs[(at + FILE) / 8]!,
				isRenamed: this.#bytes[at + CAUSE] === RENAMED,
				...(this.#bytes[at + CAUSE] === READ && {isRead: true as const}),
				directory: this.#longs[(at + DIRECTORY) / 8]!,
				seen: SEEN_STATES[this.#bytes[at + SEEN]!],
			};
			fenceMemory();
			// A later entry has overwritten this one, possibly during the read.
			if (this.#sequenceDelta(position, at) !== 1) return undefined;
			changes.push(change);
		}
		return {changes, next: (from + count) | 0};
	}

	/**
	 * Returns 1 if the entry at this position is complete, less if it is not written yet, and more if it was
	 * overwritten.
	 */
	#sequenceDelta(position: number, at: number): number {
		return (Atomics.load(this.#slots, at / 4) - position) | 0;
	}

	#pathOffset(position: number, length: number): number {
		return length <= ENTRY_BYTES - PATH
			? this.#entryOffset(position) + PATH
			: LONG_PATHS + ((position >>> 0) % ENTRIES) * LONG_PATH_BYTES;
	}

	#entryOffset(position: number): number {
		return HEADER_SLOTS * 4 + ((position >>> 0) % ENTRIES) * ENTRY_BYTES;
	}
}
