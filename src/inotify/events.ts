/**
 * Converts other nodes' journal records into events to replay, and coalesces them. Paths are latin1 strings with one
 * character per byte.
 */
import {type JournalRecord} from '../journal/format.ts';

/**
 * A change to replay. `appear`, `vanish` and `move` change directory entries. The others raise these inotify events:
 * - `modified`: MODIFY.
 * - `closed`: OPEN, CLOSE_WRITE.
 * - `written`: OPEN, MODIFY, CLOSE_WRITE.
 * - `attributes`: ATTRIB.
 */
export type Act =
	| {readonly kind: 'appear'; readonly path: string; readonly isDirectory: boolean}
	| {readonly kind: 'modified' | 'closed' | 'written' | 'attributes'; readonly path: string}
	| {
			readonly kind: 'vanish';
			readonly path: string;
			readonly isDirectory: boolean;
			readonly ino: string | null;
	  }
	| {readonly kind: 'move'; readonly path: string; readonly to: string; readonly isDirectory: boolean};

const S_IFMT = 0o170000;
const S_IFDIR = 0o040000;

const textOf = (path: Uint8Array): string => Buffer.from(path).toString('latin1');

/** Returns the parent directory of a path; `''` for the root. */
export const parentOf = (path: string): string => path.slice(0, Math.max(0, path.lastIndexOf('/')));
/** Returns the last component of a path. */
export const nameOf = (path: string): string => path.slice(path.lastIndexOf('/') + 1);

/** Converts a journal record into events. A failed operation has none. */
export const actsOf = ({
	operation,
	errno,
	path: bytes,
	to: toBytes,
	after,
}: JournalRecord): readonly Act[] => {
	if (errno !== 0 || bytes === null) return [];
	const path = textOf(bytes);
	const to = toBytes === null ? path : textOf(toBytes);
	const isDirectory = after !== null && (after.mode & S_IFMT) === S_IFDIR;
	switch (operation) {
		case 'create':
			return [
				{kind: 'appear', path, isDirectory: false},
				{kind: 'closed', path},
			];
		case 'mkdir':
		case 'mknod':
		case 'symlink':
			return [{kind: 'appear', path, isDirectory: operation === 'mkdir'}];
		case 'link':
			return [
				{kind: 'attributes', path},
				{kind: 'appear', path: to, isDirectory: false},
			];
		case 'unlink':
		case 'rmdir':
			return [{kind: 'vanish', path, isDirectory: operation === 'rmdir', ino: after?.ino ?? null}];
		case 'rename':
			return [{kind: 'move', path, to, isDirectory}];
		case 'exchange':
			return [
				{kind: 'move', path, to, isDirectory},
				{kind: 'move', path: to, to: path, isDirectory},
			];
		case 'truncate':
			return [
				{kind: 'modified', path},
				{kind: 'closed', path},
			];
		case 'write':
			return [{kind: 'written', path}];
		default:
			return [{kind: 'attributes', path}];
	}
};

/** Whether an event creates, removes or renames a directory entry. */
export const isOfName = ({kind}: Act): boolean => kind === 'appear' || kind === 'vanish' || kind === 'move';

/** Returns the paths that an event affects: two for a rename, otherwise one. */
export const namesOf = (act: Act): readonly string[] =>
	act.kind === 'move' ? [act.path, act.to] : [act.path];

/** Drops repeated events for the same file, since a watcher reads the current content anyway. Preserves the order. */
const withoutRepetitions = (acts: readonly Act[]): readonly Act[] => {
	/** By path: the kinds of events seen since the file got that name. */
	const since = new Map<string, Set<Act['kind']>>();
	return acts.filter(act => {
		if (isOfName(act)) {
			for (const name of namesOf(act)) since.delete(name);
			return true;
		}
		const had = since.get(act.path) ?? new Set();
		since.set(act.path, had);
		return !had.has(act.kind) && had.add(act.kind);
	});
};

interface End {
	/** Whether the name existed before the batch. */
	readonly wasThere: boolean;
	readonly last: Act;
	/** The rename that moved the file away from this name. */
	readonly by?: Act;
	/**
	 * The removal or replacement of the file that had the name before. A watcher of that file learns of its end only
	 * from this event.
	 */
	readonly former?: Act | undefined;
}

/**
 * Reduces events to the net effect on each name. Transient names are omitted, and a reused name reports its last file.
 */
const ends = (acts: readonly Act[]): readonly Act[] => {
	const names = new Map<string, End>();
	const end = (name: string, next: End): void => {
		const known = names.get(name);
		const {last, by} = next;
		const wasThere = known?.wasThere ?? next.wasThere;
		const isEnd = wasThere && by === undefined && (last.kind === 'vanish' || last.kind === 'move');
		// Reinsert, to order the names by their last event.
		names.delete(name);
		names.set(name, {...next, wasThere, former: known?.former ?? (isEnd ? last : undefined)});
	};
	for (const act of acts) {
		const {path} = act;
		if (act.kind === 'move') {
			const {isDirectory, to} = act;
			end(path, {wasThere: true, last: {kind: 'vanish', path, isDirectory, ino: null}, by: act});
			end(to, {wasThere: true, last: act});
			continue;
		}
		const known = names.get(path)?.last;
		const isPart = known !== undefined && !isOfName(act) && (isOfName(known) || known.kind === 'written');
		end(path, {wasThere: act.kind !== 'appear', last: isPart ? known : act});
	}
	const isTold = ({wasThere, last, by}: End): boolean =>
		last.kind !== 'vanish' || (wasThere && (by?.kind !== 'move' || names.get(by.to)?.last !== by));
	return [...names.values()].flatMap((each): readonly Act[] => {
		const {last, former} = each;
		const {kind, path} = last;
		const isNewFile = kind === 'appear' && !last.isDirectory;
		return [
			// A rename already implies the removal of the file that it replaces.
			...(former === undefined || former === last || kind === 'move' ? [] : [former]),
			...(isTold(each) ? [last] : []),
			...(isNewFile ? [{kind: 'written', path} as const] : []),
		];
	});
};

/** Up to this many events are replayed individually. */
const FEW = 256;

/** Coalesces a chronological batch: drops repetitions, and reduces a large batch to its net effect. */
export const toldOf = (acts: readonly Act[]): readonly Act[] => {
	const all = withoutRepetitions(acts);
	return all.length <= FEW ? all : ends(all);
};
