/**
 * From records of what other nodes did to acts that make the kernel tell this node's watchers of it. Pure. Paths are texts in which each
 * character stands for a byte.
 */
import {type JournalRecord} from '../journal/format.ts';

/**
 * `appear`, `vanish`, `move`: of names. `modified`: MODIFY. `closed`: OPEN, CLOSE_WRITE. `written`: OPEN, MODIFY, CLOSE_WRITE.
 * `attributes`: ATTRIB.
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

/** The directory that the name is in; `''` for the root. */
export const parentOf = (path: string): string => path.slice(0, Math.max(0, path.lastIndexOf('/')));
export const nameOf = (path: string): string => path.slice(path.lastIndexOf('/') + 1);

/** The acts that stand for one record; none for an operation that has failed. */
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

/** Names come and go with these. */
export const isOfName = ({kind}: Act): boolean => kind === 'appear' || kind === 'vanish' || kind === 'move';

export const namesOf = (act: Act): readonly string[] =>
	act.kind === 'move' ? [act.path, act.to] : [act.path];

/**
 * Leaves out what says nothing new: whoever is told of a file looks at what is in it then. All others stay, in their order.
 * @param acts in their order
 */
const withoutRepetitions = (acts: readonly Act[]): readonly Act[] => {
	/** By path, what the file has had since it got its name. */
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
	/** Something had the name before. */
	readonly wasThere: boolean;
	readonly last: Act;
	/** The rename that took the name away. */
	readonly by?: Act;
	/** The removal or replacement of the file that had the name before. Only this act tells a watcher of that file of its end. */
	readonly former?: Act | undefined;
}

/** The outcome for each name. A name that came and went is left out. A name that several files had counts for the last one. */
const ends = (acts: readonly Act[]): readonly Act[] => {
	const names = new Map<string, End>();
	const end = (name: string, next: End): void => {
		const known = names.get(name);
		const {last, by} = next;
		const wasThere = known?.wasThere ?? next.wasThere;
		const isEnd = wasThere && by === undefined && (last.kind === 'vanish' || last.kind === 'move');
		// In the order of what happened to them last.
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
			// A rename ends whatever had the name.
			...(former === undefined || former === last || kind === 'move' ? [] : [former]),
			...(isTold(each) ? [last] : []),
			...(isNewFile ? [{kind: 'written', path} as const] : []),
		];
	});
};

/** So many are told one by one, as they were done. */
const FEW = 256;

/** The acts that watchers are told of, in that order. @param acts as they were done */
export const toldOf = (acts: readonly Act[]): readonly Act[] => {
	const all = withoutRepetitions(acts);
	return all.length <= FEW ? all : ends(all);
};
