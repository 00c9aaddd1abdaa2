/** Applies reported changes to the mirror, avoiding a full scan where possible. */
import {type ChangedFile} from './dirty-queue.ts';
import {inoOf, linksOf} from './record.ts';
import {type KnownPaths, type Scan} from './scan.ts';

/** Returns a path and all its ancestors. */
const pathsUpFrom = (path: string): string[] =>
	path.split('/').map((_, depth, names) => names.slice(0, depth + 1).join('/'));

const pathsOf = (changes: readonly ChangedFile[]): string[] =>
	changes.map(({path}) => path).filter(path => path !== null);

/**
 * Scans the reported paths, and the other hard links of the files there.
 * @param getLaterChanges Returns the changes reported after `changes`.
 * @param hasLocalChanges Whether some changes may come from this node. Other nodes report directory renames later.
 * @returns false if a change could not be located, so that a full scan is needed.
 * @throws As `Scan`.
 */
export const takeOver = async (
	scan: Scan,
	known: KnownPaths,
	changes: readonly ChangedFile[],
	later: () => readonly ChangedFile[],
	hasOwn: boolean,
): Promise<boolean> => {
	// A file that was created and written is reported both by name and by inode number, but read only once.
	const reported = new Set(pathsOf(changes));
	// Removing one link of a file changes the link count seen under its other names.
	const siblings = [...known.values()].filter(
		paths => paths.length > 1 && paths.flatMap(pathsUpFrom).some(path => reported.has(path)),
	);
	// An empty entry makes scans record the file's path. Its next change will also be reported without one.
	for (const {file, path} of changes)
		if (file !== 0n && path === null && known.get(file) === undefined) known.set(file, []);
	const found = await scan.some([...reported], new Set(pathsOf(changes.filter(({isRenamed}) => isRenamed))));
	const written = new Map(changes.filter(({file}) => file !== 0n).map(({file, path}) => [file, path]));
	const linked = [...found.values()].filter(statx => linksOf(statx) > 1).map(inoOf);
	const files = new Set([...written.keys(), ...linked]);
	const others = new Set(
		[...siblings, ...[...files].map(ino => known.get(ino) ?? [])].flat().filter(path => !reported.has(path)),
	);
	const names = new Map<bigint, Buffer[]>();
	for (const statx of [...found.values(), ...(await scan.some([...others])).values()])
		names.set(inoOf(statx), [...(names.get(inoOf(statx)) ?? []), statx]);

	// If a reported change moved a file away from its path, the new path was reported too.
	const named = new Set(pathsOf([...changes, ...later()].filter(({file}) => file === 0n)));
	const isSought = (ino: bigint): boolean => {
		const met = names.get(ino);
		if (met !== undefined) return met.length < linksOf(met[0]!);
		// The last full scan did not find it either.
		if (known.get(ino)?.length === 0) return false;
		const path = written.get(ino) ?? null;
		return path === null ? known.get(ino) !== undefined : !pathsUpFrom(path).some(each => named.has(each));
	};
	const sought = [...files].filter(isSought);
	// Make the full scan record their paths.
	for (const ino of sought) known.set(ino, []);
	// After another node renames a directory, this node uses the old path for a while.
	const isAstray = (path: string): boolean =>
		hasOwn && scan.unreached.has(path) && !pathsUpFrom(path).some(each => each !== path && named.has(each));
	return (
		sought.length === 0 && changes.every(({file, path}) => file !== 0n || (path !== null && !isAstray(path)))
	);
};
