/** Tracks removals and renames through the records of all nodes. Uses bounded memory and no I/O. */
import {Errno} from '../../system/posix/errno.ts';
import {type BytePath, pathToBytes, toBytePath} from '../../system/util/byte-path.ts';
import {expandRecord} from './contents.ts';
import {
	type SegmentItem,
	type FileState,
	type JournalRecord,
	type Operation,
	REMOVAL_OPERATIONS,
} from './format.ts';
import {isScriptLockRecord} from './log.ts';

const S_IFMT = 0o170000;
const S_IFDIR = 0o040000;

/**
 * Returns the names to which a record may have moved a directory. Any path below them may then refer again to a file
 * that had left it. Only renames count, since a new directory is empty.
 */
export const getDirectoryTargets = ({operation, path, to, after}: JournalRecord): readonly BytePath[] => {
	if (path === null || to === null || (operation !== 'rename' && operation !== 'exchange')) return [];
	if (operation === 'exchange') return [toBytePath(path), toBytePath(to)];
	return after === null || (after.mode & S_IFMT) === S_IFDIR ? [toBytePath(to)] : [];
};

const CREATING_OPERATIONS = new Set<Operation>(['create', 'mknod', 'symlink']);

/** A file gained a name, lost one, or both. */
interface NameChange {
	readonly timeMs: number;
	readonly from: BytePath | undefined;
	readonly to: BytePath | undefined;
	/** Whether this change created the file. */
	readonly isCreation: boolean;
}

const toNameChange = ({operation, path, to, timeMs}: JournalRecord): NameChange | undefined => {
	if (path === null) return undefined;
	if (CREATING_OPERATIONS.has(operation))
		return {timeMs, from: undefined, to: toBytePath(path), isCreation: true};
	if (to === null) return undefined;
	if (operation === 'rename') return {timeMs, from: toBytePath(path), to: toBytePath(to), isCreation: false};
	return operation === 'link' ? {timeMs, from: undefined, to: toBytePath(to), isCreation: false} : undefined;
};

/** Finds the names that files had before their last rename. */
export class FormerNames {
	readonly #steps: ReadonlyMap<string, NameChange[]>;
	/** Names to which directories were renamed, and when. */
	readonly #directories: Array<{readonly name: BytePath; readonly timeMs: number}> = [];

	/** @param inos Inode numbers of the files to track, 16 hexadecimal digits each. */
	constructor(inos: Iterable<string>) {
		this.#steps = new Map([...inos].map(ino => [ino, []]));
	}

	/** Consumes journal entries. A journal may be passed in any number of parts. */
	read(entries: readonly SegmentItem[]): void {
		for (const record of entries.flatMap(entry =>
			entry.kind === 'record' ? expandRecord(entry.record) : [],
		)) {
			if (record.errno !== 0) continue;
			const {timeMs} = record;
			this.#directories.push(...getDirectoryTargets(record).map(name => ({name, timeMs})));
			if (record.after === null) continue;
			const step = toNameChange(record);
			if (step !== undefined) this.#steps.get(record.after.ino)?.push(step);
		}
	}

	/**
	 * Returns a file's former name.
	 * @param name The file's current name.
	 * @returns undefined if the records do not show it, or if the file may have both names.
	 */
	find(ino: string, name: BytePath): BytePath | undefined {
		const former = this.#deriveFormerName(ino, name);
		const sinceMs = Math.min(...(this.#steps.get(ino) ?? []).map(({timeMs}) => timeMs));
		// Renaming an ancestor changes the file's path without a record for the file.
		const isMoved = this.#directories.some(
			each => each.timeMs >= sinceMs && [name, former].some(one => one?.startsWith(`${each.name}/`)),
		);
		return isMoved ? undefined : former;
	}

	#deriveFormerName(ino: string, name: BytePath): BytePath | undefined {
		const names = new Set<BytePath>();
		let former: BytePath | undefined;
		let hasFullHistory = false;
		for (const {from, to, isCreation} of (this.#steps.get(ino) ?? []).toSorted(
			(a, b) => a.timeMs - b.timeMs,
		)) {
			if (from !== undefined) names.delete(from);
			if (to !== undefined) names.add(to);
			if (to === name) former = from;
			hasFullHistory ||= isCreation;
		}
		if (names.has(name)) return former !== undefined && !names.has(former) ? former : undefined;
		// The renaming node died before it wrote the record. The only recorded name is the former one, provided that the
		// records go back to the file's creation. Otherwise the current name may be older, and the other one a hard link.
		return hasFullHistory && names.size === 1 ? [...names][0] : undefined;
	}
}

/** Maximum number of removals tracked; the oldest are evicted. */
const REMOVALS_MAX = 8192;

export interface Removal {
	readonly path: Uint8Array;
	/** 16 hexadecimal digits. Never reused, because GlusterFS derives it from the gfid. */
	readonly ino: string;
	readonly timeMs: number;
}

/**
 * Tracks deleted files. If one exists again, GlusterFS has resurrected it (GLUSTER.md G19). Records can arrive out of order,
 * so confirm with `Tombstones` before acting.
 */
export class RemovalTracker {
	/** By inode number, since journals are read in any order. Names are stored as strings; see `RenameTracker`. */
	readonly #removals = new Map<string, {readonly name: BytePath; readonly timeMs: number}>();

	/** Applies records. Only the removal of a file's last link counts, and a later change or new link cancels it. */
	apply(records: readonly JournalRecord[]): void {
		for (const record of records) {
			const {operation, errno, path, after, timeMs} = record;
			if (errno !== 0 || path === null || after === null) continue;
			if (!REMOVAL_OPERATIONS.has(operation)) {
				const removal = this.#removals.get(after.ino);
				if (removal !== undefined && timeMs >= removal.timeMs) this.#removals.delete(after.ino);
				continue;
			}
			// Scripts take and release thousands of locks, and clean up leftovers themselves.
			if (isScriptLockRecord(record)) continue;
			this.#removals.set(after.ino, {name: toBytePath(path), timeMs});
			if (this.#removals.size > REMOVALS_MAX) this.#removals.delete(this.#removals.keys().next().value!);
		}
	}

	/** All tracked removals, with the entries of a directory before the directory. */
	get all(): readonly Removal[] {
		return [...this.#removals]
			.toSorted(([, a], [, b]) => (a.name < b.name ? 1 : -1))
			.map(([ino, {name, timeMs}]) => ({path: pathToBytes(name), ino, timeMs}));
	}

	/** Stops tracking removals on which all servers agree. */
	forget(removals: readonly Removal[]): void {
		for (const {ino} of removals) this.#removals.delete(ino);
	}
}

/**
 * Returns the removals whose file exists again.
 * @param found The current file at each removal's path.
 */
export const filterResurrected = (
	removals: readonly Removal[],
	found: ReadonlyArray<FileState | null>,
): readonly Removal[] => removals.filter(({ino}, i) => found[i]?.ino === ino);

/** Maximum number of renames tracked; the oldest are evicted. */
const RENAMES_MAX = 8192;

/** Errors after which some servers may have made the change. */
const UNCERTAIN_ERRORS = new Set<number>(
	[Errno.EIO, Errno.ENOTCONN, Errno.ECONNABORTED, Errno.ETIMEDOUT].map(Math.abs),
);

/** Whether a recorded request succeeded, or failed with an unknown outcome. */
export const mayHaveTakenEffect = ({errno}: Pick<JournalRecord, 'errno'>): boolean =>
	errno === 0 || UNCERTAIN_ERRORS.has(errno);

/** Strings are used because a view into a record would pin its whole buffer. */
export interface Rename {
	readonly from: BytePath;
	readonly to: BytePath;
	readonly timeMs: number;
}

/** A file that lost a name because a client removed or replaced it. */
interface LostName {
	readonly ino: string;
	readonly name: BytePath;
}

/** Returns the file from which a successful `unlink` or `rename` took a name, if the record identifies it. */
export const getLostName = (record: JournalRecord): LostName | undefined => {
	const {operation, errno, path, to, after, inodes, replaced} = record;
	const [name, ino] = operation === 'unlink' ? [path, inodes?.[0] ?? after?.ino] : [to, replaced];
	return errno !== 0 || name === null || ino === undefined ? undefined : {ino, name: toBytePath(name)};
};

/** Bounds the lookups for a file that is replaced from a new temporary name each time. */
const SOURCES_MAX = 4;

/**
 * Tracks the last rename from each name. A file with both names is only a suspect (GLUSTER.md G20), so confirm with
 * `FormerNameProof` before acting.
 */
export class RenameTracker {
	readonly #renames = new Map<BytePath, Rename>();
	/** The name that each file has lost last, by inode number. */
	readonly #lostNames = new Map<string, BytePath>();

	/** Applies records. A rename is retained when its source name is used again, since the next record may be lost. */
	apply(records: readonly JournalRecord[]): void {
		for (const record of records) {
			const {operation, path, to, timeMs} = record;
			if (!mayHaveTakenEffect(record) || isScriptLockRecord(record)) continue;
			const lost = getLostName(record);
			if (lost !== undefined) this.#lostNames.set(lost.ino, lost.name);
			if (this.#lostNames.size > RENAMES_MAX) this.#lostNames.delete(this.#lostNames.keys().next().value!);
			if (operation !== 'rename' || path === null || to === null) continue;
			const from = toBytePath(path);
			if ((this.#renames.get(from)?.timeMs ?? 0) > timeMs) continue;
			this.#renames.delete(from);
			this.#renames.set(from, {from, to: toBytePath(to), timeMs});
			if (this.#renames.size > RENAMES_MAX) this.#renames.delete(this.#renames.keys().next().value!);
		}
	}

	/** Whether a client has removed or replaced the file `ino` at this name. */
	hasLostName(ino: string, name: BytePath): boolean {
		return this.#lostNames.get(ino) === name;
	}

	/** All tracked renames, oldest first. */
	get all(): readonly Rename[] {
		return [...this.#renames.values()].toSorted((a, b) => a.timeMs - b.timeMs);
	}

	/** Returns the last rename from a name, and the latest ones to it. */
	findByName(name: BytePath): readonly Rename[] {
		const from = this.#renames.get(name);
		const to = [...this.#renames.values()]
			.filter(each => each.to === name)
			.toSorted((a, b) => a.timeMs - b.timeMs);
		return [...(from === undefined ? [] : [from]), ...to.slice(-SOURCES_MAX)];
	}
}

/**
 * Returns the inode number if both names refer to the same file and it is not a directory.
 * @param former The file at the former name.
 * @param current The file at the current name.
 */
export const getSharedIno = (former: FileState, current: FileState | null): string | undefined =>
	former.ino === current?.ino && (former.mode & S_IFMT) !== S_IFDIR ? former.ino : undefined;
