/** Compares an unpacked archive with the tree, and plans the changes of a restore. Pure. */
import {type ScannedFile, type FileKind} from './scan.ts';

export interface DigestedFile extends ScannedFile {
	/** Extended attributes and the content or target, as one text for comparison. */
	readonly digest: string;
}
export type Tree = ReadonlyMap<string, DigestedFile>;

/** `make`: it is not there; `replace`: it is different; `adjust`: a directory's attributes; `remove`: it is not in the archive. */
type What = 'make' | 'replace' | 'adjust' | 'remove';

export interface RestoreAction {
	readonly what: What;
	readonly path: string;
	readonly kind: FileKind;
	/** Another path of the archive that is the same file: a hard link. */
	readonly linkOf: string | undefined;
}

export interface RestorePlan {
	/** In the order in which they are made. */
	readonly changes: readonly RestoreAction[];
	/** The number of entries that need no change. */
	readonly same: number;
	/** Paths of the tree that are not in the archive and stay. */
	readonly extra: readonly string[];
	/** Directories at paths where the archive has something else. They are removed only when entries that are not in the archive are. */
	readonly inTheWay: readonly string[];
}

/** @param isRoot its time also changes with the machinery's hidden directory */
const sameAttributes = (a: DigestedFile, b: DigestedFile, isRoot = false): boolean =>
	a.kind === b.kind &&
	a.uid === b.uid &&
	a.gid === b.gid &&
	a.mode === b.mode &&
	(isRoot || (a.mtime.sec === b.mtime.sec && a.mtime.nsec === b.mtime.nsec)) &&
	a.digest === b.digest;

const parentsOf = (path: string): string[] => {
	const parts = path.split('/');
	return parts.slice(1).map((_, i) => parts.slice(0, i + 1).join('/'));
};

/** The changes for files and everything else that is no directory, and how many need none. */
const placeFiles = (
	archive: Tree,
	tree: Tree,
): {readonly changes: readonly RestoreAction[]; readonly same: number} => {
	/** For each file of the archive: its first path, and whether a new file is written there. */
	const first = new Map<bigint, {readonly path: string; readonly anew: boolean}>();
	/** For each file of the tree: the file of the archive that it matches. */
	const claimed = new Map<bigint, bigint>();
	const changes: RestoreAction[] = [];
	let same = 0;
	for (const [path, entry] of archive) {
		if (entry.kind === 'directory') continue;
		const now = tree.get(path);
		const leader = first.get(entry.ino);
		const isSame =
			now !== undefined &&
			sameAttributes(now, entry) &&
			(leader === undefined ? !claimed.has(now.ino) : !leader.anew && tree.get(leader.path)?.ino === now.ino);
		if (leader === undefined) first.set(entry.ino, {path, anew: !isSame});
		if (isSame) {
			claimed.set(now.ino, entry.ino);
			same++;
		} else {
			const what = now === undefined ? 'make' : 'replace';
			changes.push({what, path, kind: entry.kind, linkOf: leader?.path});
		}
	}
	return {changes, same};
};

/**
 * @param archive the entries of the archive, with inode numbers that show hard links
 * @param tree the present entries
 * @param remove whether entries that are not in the archive are removed
 */
export const planRestore = (archive: Tree, tree: Tree, remove: boolean): RestorePlan => {
	const missing = [...tree.keys()].filter(path => !archive.has(path));
	const inTheWay = [...archive].flatMap(([path, {kind}]) =>
		kind !== 'directory' && tree.get(path)?.kind === 'directory' ? [path] : [],
	);
	const change = (what: What, path: string, kind: FileKind): RestoreAction => ({
		what,
		path,
		kind,
		linkOf: undefined,
	});
	// Deepest first.
	const removals = (paths: readonly string[]): RestoreAction[] =>
		[...paths].reverse().map(path => change('remove', path, tree.get(path)!.kind));
	const blocked = missing.filter(path => parentsOf(path).some(parent => inTheWay.includes(parent)));
	const directories = [...archive].filter(([, entry]) => entry.kind === 'directory');
	const made = directories.flatMap(([path]) => {
		const now = tree.get(path);
		if (now?.kind === 'directory') return [];
		return [change(now === undefined ? 'make' : 'replace', path, 'directory')];
	});
	const files = placeFiles(archive, tree);
	const adjusted = directories.flatMap(([path, entry]) => {
		const now = tree.get(path);
		return now?.kind === 'directory' && !sameAttributes(now, entry, path === '')
			? [change('adjust', path, 'directory')]
			: [];
	});
	return {
		changes: [
			...(remove ? removals([...inTheWay, ...blocked].sort()) : []),
			...made,
			...files.changes,
			...(remove ? removals(missing.filter(path => !blocked.includes(path))) : []),
			...adjusted,
		],
		same: files.same + directories.length - made.length - adjusted.length,
		extra: remove ? [] : missing,
		inTheWay: remove ? [] : inTheWay,
	};
};
