/** Applies reported changes to the mirror, avoiding a full scan where possible. */
import {type BytePath, listAncestors} from '../util/byte-path.ts';
import {type ChangedFile} from './dirty-queue.ts';
import {getIno, countLinks} from './record.ts';
import {type InodePathCache, type Scan} from './scan.ts';

/** Returns a path and all its ancestors. */
const listPathAndAncestors = (path: BytePath): BytePath[] => [...listAncestors(path), path];

const collectPaths = (changes: readonly ChangedFile[]): BytePath[] =>
	changes.map(({path}) => path).filter(path => path !== null);

/**
 * Scans the reported paths, and the other hard links of the files there.
 * @param getLaterChanges Returns the changes reported after `changes`.
 * @param hasLocalChanges Whether some changes may come from this node. Other nodes report directory renames later.
 * @returns false if a change could not be located, so that a full scan is needed.
 * @throws As `Scan`.
 */
export const applyChanges = async (
	scan: Scan,
	known: InodePathCache,
	changes: readonly ChangedFile[],
	getLaterChanges: () => readonly ChangedFile[],
	hasLocalChanges: boolean,
): Promise<boolean> => {
	// A file that was created and written is reported both by name and by inode number, but read only once.
	const reported = new Set(collectPaths(changes));
	// Removing one link of a file changes the link count seen under its other names.
	const siblings = [...known.values()].filter(
		paths => paths.length > 1 && paths.flatMap(listPathAndAncestors).some(path => reported.has(path)),
	);
	// An empty entry makes scans record the file's path. Its next change will also be reported without one.
	for (const {file, path} of changes)
		if (file !== 0n && path === null && known.get(file) === undefined) known.set(file, []);
	const found = await scan.scanPaths(
		[...reported],
		new Set(collectPaths(changes.filter(({isRenamed}) => isRenamed))),
	);
	const written = new Map(changes.filter(({file}) => file !== 0n).map(({file, path}) => [file, path]));
	const linked = [...found.values()].filter(statx => countLinks(statx) > 1).map(getIno);
	const files = new Set([...written.keys(), ...linked]);
	const others = new Set(
		[...siblings, ...[...files].map(ino => known.get(ino) ?? [])].flat().filter(path => !reported.has(path)),
	);
	const names = new Map<bigint, Buffer[]>();
	for (const statx of [...found.values(), ...(await scan.scanPaths([...others])).values()])
		names.set(getIno(statx), [...(names.get(getIno(statx)) ?? []), statx]);

	// If a reported change moved a file away from its path, the new path was reported too.
	const named = new Set(collectPaths([...changes, ...getLaterChanges()].filter(({file}) => file === 0n)));
	const isUnlocated = (ino: bigint): boolean => {
		const links = names.get(ino);
		if (links !== undefined) return links.length < countLinks(links[0]!);
		// The last full scan did not find it either.
		if (known.get(ino)?.length === 0) return false;
		const path = written.get(ino) ?? null;
		return path === null
			? known.get(ino) !== undefined
			: !listPathAndAncestors(path).some(each => named.has(each));
	};
	const unlocated = [...files].filter(isUnlocated);
	// Make the full scan record their paths.
	for (const ino of unlocated) known.set(ino, []);
	// After another node renames a directory, this node uses the old path for a while.
	const isStalePath = (path: BytePath): boolean =>
		hasLocalChanges &&
		scan.unreached.has(path) &&
		!listPathAndAncestors(path).some(each => each !== path && named.has(each));
	return (
		unlocated.length === 0 &&
		changes.every(({file, path}) => file !== 0n || (path !== null && !isStalePath(path)))
	);
};
