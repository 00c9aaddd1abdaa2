/**
 * Follows names through the records of all nodes: which are gone for good, where files went, and which names they had before. Bounded; no
 * I/O.
 */
import {type SegmentItem, type FileState, type JournalRecord, type Operation, REMOVING} from './format.ts';
import {isOfLocks, type LogLine} from './log.ts';

/** A file got a name, or lost it: by a rename or for good. */
interface Event {
	/** Position in the order of time. */
	readonly index: number;
	readonly name: string;
	readonly what: 'came' | 'moved' | 'removed';
	/** The new name of a moved file. */
	readonly to: string;
	readonly record: JournalRecord;
}

/** Operations that give a file a name: `to`, or the path where there is none. */
export const COMING: ReadonlySet<Operation> = new Set<Operation>([
	'create',
	'mkdir',
	'mknod',
	'symlink',
	'link',
	'rename',
	'exchange',
]);

/** Names are bytes; the string has a character for each. */
export const nameOf = ({buffer, byteOffset, length}: Uint8Array): string =>
	Buffer.from(buffer, byteOffset, length).toString('latin1');
/** The inverse of `nameOf`. */
const pathOf = (name: string): Uint8Array => Buffer.from(name, 'latin1');

/** The directories above a name, outermost first, without the root. */
export const directoriesAbove = (name: string): readonly string[] =>
	[...name.matchAll(/\//g)].map(({index}) => name.slice(0, index));

const S_IFMT = 0o170000;
const S_IFDIR = 0o040000;

/**
 * The names that a record gives to directories, as far as it tells: then each name below may lead to a file that had left it before. A
 * directory can only be renamed; one that is made has nothing in it.
 */
export const directoriesGiven = ({operation, path, to, after}: JournalRecord): readonly string[] => {
	if (path === null || to === null || (operation !== 'rename' && operation !== 'exchange')) return [];
	if (operation === 'exchange') return [nameOf(path), nameOf(to)];
	return after === null || (after.mode & S_IFMT) === S_IFDIR ? [nameOf(to)] : [];
};

/** Finds where missing names went, and the last state of removed directories. */
export class Departures {
	readonly #events = new Map<string, Event[]>();

	/** @param lines of all nodes, oldest first */
	constructor(lines: readonly LogLine[]) {
		for (const [index, line] of lines.entries()) {
			if (line.kind !== 'record' || line.record.errno !== 0 || line.record.path === null) continue;
			const {record} = line;
			const {operation} = record;
			const from = nameOf(line.record.path);
			const to = record.to === null ? from : nameOf(record.to);
			const note = (name: string, what: Event['what'], target = name): void => {
				const events = this.#events.get(name) ?? [];
				events.push({index, name, what, to: target, record});
				this.#events.set(name, events);
			};
			if (REMOVING.has(operation)) note(from, 'removed');
			if (operation === 'rename' || operation === 'exchange') note(from, 'moved', to);
			if (operation === 'exchange') {
				note(to, 'moved', from);
				note(from, 'came');
			}
			if (COMING.has(operation)) note(to, 'came');
		}
	}

	/** Whether the file at that name was renamed. Moves below a script's lock don't count: the script removes the file there. */
	wasRenamed(name: string): boolean {
		const last = this.#events.get(name)?.at(-1);
		return last?.what === 'moved' && !isOfLocks({path: last.record.to, to: null});
	}

	/** The state of a directory when it was removed, under this name or a later one; undefined when no record has it. */
	lastStateOf(directory: string): FileState | undefined {
		const last = this.#eventsOf(directory, events => events.at(-1)).at(-1);
		return last && this.#stateAfter(directory, last);
	}

	#stateAfter(directory: string, {index, name, what, to, record}: Event): FileState | undefined {
		if (what === 'removed') return record.operation === 'rmdir' ? (record.after ?? undefined) : undefined;
		if (what === 'came') return undefined;
		const moved = to + directory.slice(name.length);
		const [next] = this.#eventsOf(moved, events =>
			events.find(each => each.index > index && each.what !== 'came'),
		);
		return next && this.#stateAfter(moved, next);
	}

	/**
	 * One event of the name, and one move of each directory above it, in the order of time. Removals above don't matter: the name must be
	 * gone before.
	 */
	#eventsOf(name: string, choose: (events: readonly Event[]) => Event | undefined): readonly Event[] {
		const own = choose(this.#events.get(name) ?? []);
		const above = directoriesAbove(name).map(each =>
			choose((this.#events.get(each) ?? []).filter(({what}) => what === 'moved')),
		);
		return [own, ...above].filter(event => event !== undefined).toSorted((a, b) => a.index - b.index);
	}
}

const MAKING = new Set<Operation>(['create', 'mknod', 'symlink']);

/** A name that a file got or lost, or both. */
interface NameChange {
	readonly timeMs: number;
	readonly from: string | undefined;
	readonly to: string | undefined;
	/** Whether the file was made then. */
	readonly isMade: boolean;
}

const stepOf = ({operation, path, to, timeMs}: JournalRecord): NameChange | undefined => {
	if (path === null) return undefined;
	if (MAKING.has(operation)) return {timeMs, from: undefined, to: nameOf(path), isMade: true};
	if (to === null) return undefined;
	if (operation === 'rename') return {timeMs, from: nameOf(path), to: nameOf(to), isMade: false};
	return operation === 'link' ? {timeMs, from: undefined, to: nameOf(to), isMade: false} : undefined;
};

/** Finds the name that a file had before its present one. Takes the entries of each node's journal in any number of parts. */
export class FormerNames {
	readonly #steps: ReadonlyMap<string, NameChange[]>;
	/** Names that were given to directories, and when. */
	readonly #directories: Array<{readonly name: string; readonly timeMs: number}> = [];

	/** @param inos inode numbers of the files, 16 hexadecimal digits each */
	constructor(inos: Iterable<string>) {
		this.#steps = new Map([...inos].map(ino => [ino, []]));
	}

	read(entries: readonly SegmentItem[]): void {
		for (const entry of entries) {
			if (entry.kind !== 'record' || entry.record.errno !== 0) continue;
			const {timeMs} = entry.record;
			this.#directories.push(...directoriesGiven(entry.record).map(name => ({name, timeMs})));
			if (entry.record.after === null) continue;
			const step = stepOf(entry.record);
			if (step !== undefined) this.#steps.get(entry.record.after.ino)?.push(step);
		}
	}

	/**
	 * @param name the file's present name
	 * @returns undefined when the records don't show it, or show that the file may have both names
	 */
	of(ino: string, name: string): string | undefined {
		const former = this.#formerOf(ino, name);
		const sinceMs = Math.min(...(this.#steps.get(ino) ?? []).map(({timeMs}) => timeMs));
		// The rename of a directory above gives the file another path, of which there is no record.
		const isMoved = this.#directories.some(
			each => each.timeMs >= sinceMs && [name, former].some(one => one?.startsWith(`${each.name}/`)),
		);
		return isMoved ? undefined : former;
	}

	#formerOf(ino: string, name: string): string | undefined {
		const names = new Set<string>();
		let former: string | undefined;
		let isWhole = false;
		for (const {from, to, isMade} of (this.#steps.get(ino) ?? []).toSorted((a, b) => a.timeMs - b.timeMs)) {
			if (from !== undefined) names.delete(from);
			if (to !== undefined) names.add(to);
			if (to === name) former = from;
			isWhole ||= isMade;
		}
		if (names.has(name)) return former !== undefined && !names.has(former) ? former : undefined;
		// The node that renamed the file died before it wrote the record. So the former name is the only one in the records, if they go back to
		// when the file was made: else it may have had the present name then, and the other one may be a link.
		return isWhole && names.size === 1 ? [...names][0] : undefined;
	}
}

/** Most removals that are remembered; the oldest go first. */
const REMOVALS_MAX = 8192;

export interface Removal {
	readonly path: Uint8Array;
	/** 16 hexadecimal digits. No other file ever gets it: GlusterFS derives it from the gfid. */
	readonly ino: string;
	readonly timeMs: number;
}

/** Files that are gone for good, as far as records came in order (see `LastWords`). If one exists again, GlusterFS has restored it. (ADR-0061) */
export class Removals {
	/** By inode number, since journals are read in any order. Names are kept as strings, see `Renames`. */
	readonly #removals = new Map<string, {readonly name: string; readonly timeMs: number}>();

	/** Only the removal of a file's last name counts. A file that was changed, or got a name, after it still exists. */
	learn(records: readonly JournalRecord[]): void {
		for (const record of records) {
			const {operation, errno, path, after, timeMs} = record;
			if (errno !== 0 || path === null || after === null) continue;
			if (!REMOVING.has(operation)) {
				const removal = this.#removals.get(after.ino);
				if (removal !== undefined && timeMs >= removal.timeMs) this.#removals.delete(after.ino);
				continue;
			}
			// Scripts take and release locks by the thousand, and deal with leftovers themselves.
			if (isOfLocks(record)) continue;
			this.#removals.set(after.ino, {name: nameOf(path), timeMs});
			if (this.#removals.size > REMOVALS_MAX) this.#removals.delete(this.#removals.keys().next().value!);
		}
	}

	/** Files in a directory come before it. */
	get all(): readonly Removal[] {
		return [...this.#removals]
			.toSorted(([, a], [, b]) => (a.name < b.name ? 1 : -1))
			.map(([ino, {name, timeMs}]) => ({path: pathOf(name), ino, timeMs}));
	}

	/** To be called when all servers agree that these files are gone. */
	forget(removals: readonly Removal[]): void {
		for (const {ino} of removals) this.#removals.delete(ino);
	}
}

/**
 * The removed files that exist again.
 * @param found the present file at each path
 */
export const returnedAmong = (
	removals: readonly Removal[],
	found: ReadonlyArray<FileState | null>,
): readonly Removal[] => removals.filter(({ino}, i) => found[i]?.ino === ino);

/** Most renames that are remembered; the oldest go first. */
const RENAMES_MAX = 8192;

export interface Rename {
	readonly from: Uint8Array;
	readonly to: Uint8Array;
	readonly timeMs: number;
}

/**
 * Files that were renamed, as far as records came in order (see `LastWords`). If one has both names, GlusterFS has restored the former one.
 * (ADR-0062)
 */
export class Renames {
	/** By the former name: only its last rename counts. Not as bytes: a view of a record keeps the whole buffer in memory. */
	readonly #renames = new Map<string, {readonly to: string; readonly timeMs: number}>();

	learn(records: readonly JournalRecord[]): void {
		for (const record of records) {
			const {operation, errno, path, to, timeMs} = record;
			if (errno !== 0 || path === null || isOfLocks(record)) continue;
			if (COMING.has(operation)) this.#given(nameOf(to ?? path), timeMs);
			for (const directory of directoriesGiven(record)) {
				const above = `${directory}/`;
				for (const name of this.#renames.keys()) if (name.startsWith(above)) this.#given(name, timeMs);
			}
			if (operation !== 'rename' || to === null) continue;
			const from = nameOf(path);
			if ((this.#renames.get(from)?.timeMs ?? 0) > timeMs) continue;
			this.#renames.delete(from);
			this.#renames.set(from, {to: nameOf(to), timeMs});
			if (this.#renames.size > RENAMES_MAX) this.#renames.delete(this.#renames.keys().next().value!);
		}
	}

	get all(): readonly Rename[] {
		return [...this.#renames].map(([from, {to, timeMs}]) => ({from: pathOf(from), to: pathOf(to), timeMs}));
	}

	/** To be called when all servers agree on these renames. */
	forget(renames: readonly Rename[]): void {
		for (const {from} of renames) this.#renames.delete(nameOf(from));
	}

	/**
	 * Forgets the rename of a name that was given to a file again. Journals are read one after the other, so an older record may come late;
	 * when it is that of the rename, nothing is forgotten.
	 */
	#given(name: string, timeMs: number): void {
		if ((this.#renames.get(name)?.timeMs ?? Infinity) <= timeMs) this.#renames.delete(name);
	}
}

/**
 * The inode number if both names lead to one file; undefined for directories.
 * @param former the file at the former name
 * @param current the file at the present name
 */
export const fileOfBoth = (former: FileState, current: FileState | null): string | undefined =>
	former.ino === current?.ino && (former.mode & S_IFMT) !== S_IFDIR ? former.ino : undefined;
