/** Compares an extracted archive with the current tree, and plans the actions of a restore. Pure. */
import {type BytePath, listAncestors} from '../../system/util/byte-path.ts';
import {type ScannedFile, type FileKind} from '../tree/scan.ts';

export interface DigestedFile extends ScannedFile {
	/** Covers the extended attributes and the content or symlink target. */
	readonly digest: string;
}
export type DigestedTree = ReadonlyMap<BytePath, DigestedFile>;

/**
 * `make`: create a missing entry. `replace`: overwrite a different one. `adjust`: set a directory's attributes.
 * `remove`: delete an entry that is not in the archive.
 */
type RestoreActionKind = 'make' | 'replace' | 'adjust' | 'remove';

export interface RestoreAction {
	readonly what: RestoreActionKind;
	readonly path: BytePath;
	readonly kind: FileKind;
	/** The path to which this entry is hard-linked in the archive, if any. */
	readonly linkOf: BytePath | undefined;
}

export interface RestorePlan {
	/** In execution order. */
	readonly changes: readonly RestoreAction[];
	/** The number of entries that need no change. */
	readonly same: number;
	/** Paths that are not in the archive and will not be removed. */
	readonly extra: readonly BytePath[];
	/** Directories at paths where the archive has a non-directory. Empty with `remove`, which deletes them. */
	readonly inTheWay: readonly BytePath[];
}

/**
 * Only the mtime of a directory counts, since a replaced file never gets a former one.
 * @param isRoot Ignore the mtime, which also changes with the internal `.hekafs` directory.
 */
const sameAttributes = (a: DigestedFile, b: DigestedFile, isRoot = false): boolean =>
	a.kind === b.kind &&
	a.uid === b.uid &&
	a.gid === b.gid &&
	a.mode === b.mode &&
	(isRoot || a.kind !== 'directory' || (a.mtime.sec === b.mtime.sec && a.mtime.nsec === b.mtime.nsec)) &&
	a.digest === b.digest;

/** Plans the actions for all non-directories, preserving hard links, and counts the unchanged ones. */
const planFiles = (
	archive: DigestedTree,
	tree: DigestedTree,
): {readonly changes: readonly RestoreAction[]; readonly same: number} => {
	/** By inode number in the archive: the first path of that inode, and whether it is rewritten. */
	const first = new Map<bigint, {readonly path: BytePath; readonly isRewritten: boolean}>();
	/** Maps an inode of the current tree to the inode of the archive that it matches. */
	const claimed = new Map<bigint, bigint>();
	const changes: RestoreAction[] = [];
	let same = 0;
	for (const [path, entry] of archive) {
		if (entry.kind === 'directory') continue;
		const current = tree.get(path);
		const leader = first.get(entry.ino);
		const isSame =
			current !== undefined &&
			sameAttributes(current, entry) &&
			(leader === undefined
				? !claimed.has(current.ino)
				: !leader.isRewritten && tree.get(leader.path)?.ino === current.ino);
		if (leader === undefined) first.set(entry.ino, {path, isRewritten: !isSame});
		if (isSame) {
			claimed.set(current.ino, entry.ino);
			same++;
		} else {
			const what = current === undefined ? 'make' : 'replace';
			changes.push({what, path, kind: entry.kind, linkOf: leader?.path});
		}
	}
	return {changes, same};
};

/**
 * Computes the actions that make the current tree match an archive.
 * @param archive The entries of the archive. Equal inode numbers indicate hard links.
 * @param tree The current entries.
 * @param remove Whether to delete entries that are not in the archive.
 */
export const planRestore = (archive: DigestedTree, tree: DigestedTree, remove: boolean): RestorePlan => {
	const missing = [...tree.keys()].filter(path => !archive.has(path));
	const inTheWay = [...archive].flatMap(([path, {kind}]) =>
		kind !== 'directory' && tree.get(path)?.kind === 'directory' ? [path] : [],
	);
	const change = (what: RestoreActionKind, path: BytePath, kind: FileKind): RestoreAction => ({
		what,
		path,
		kind,
		linkOf: undefined,
	});
	// Deepest first.
	const removals = (paths: readonly BytePath[]): RestoreAction[] =>
		[...paths].reverse().map(path => change('remove', path, tree.get(path)!.kind));
	const blocked = new Set(
		missing.filter(path => listAncestors(path).some(parent => inTheWay.includes(parent))),
	);
	const directories = [...archive].filter(([, entry]) => entry.kind === 'directory');
	const created = directories.flatMap(([path]) => {
		const current = tree.get(path);
		if (current?.kind === 'directory') return [];
		return [change(current === undefined ? 'make' : 'replace', path, 'directory')];
	});
	const files = planFiles(archive, tree);
	const adjusted = directories.flatMap(([path, entry]) => {
		const current = tree.get(path);
		return current?.kind === 'directory' && !sameAttributes(current, entry, path === '')
			? [change('adjust', path, 'directory')]
			: [];
	});
	return {
		changes: [
			...(remove ? removals([...inTheWay, ...blocked].sort()) : []),
			...created,
			...files.changes,
			...(remove ? removals(missing.filter(path => !blocked.has(path))) : []),
			...adjusted,
		],
		same: files.same + directories.length - created.length - adjusted.length,
		extra: remove ? [] : missing,
		inTheWay: remove ? [] : inTheWay,
	};
};
