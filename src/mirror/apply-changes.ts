/** Takes reported changes over into the copy, without a look at the whole tree where that can be done. */
import {type ChangedFile} from './dirty-queue.ts';
import {inoOf, linksOf} from './record.ts';
import {type KnownPaths, type Scan} from './scan.ts';

/** The path, and those of the directories above it. */
const pathsUpFrom = (path: string): string[] =>
	path.split('/').map((_, depth, names) => names.slice(0, depth + 1).join('/'));

const pathsOf = (changes: readonly ChangedFile[]): string[] =>
	changes.map(({path}) => path).filter(path => path !== null);

/**
 * Looks at the reported paths, and at the other names of the files there.
 * @param later gives the changes that were reported since these
 * @param hasOwn whether users of this node may have made some of them. Other nodes report what became of a directory in their own time
 * @returns false when a change is somewhere else: then the whole tree has to be looked at
 * @throws as `Scan`
 */
export const takeOver = async (
	scan: Scan,
	known: KnownPaths,
	changes: readonly ChangedFile[],
	later: () => readonly ChangedFile[],
	hasOwn: boolean,
): Promise<boolean> => {
	// A file that was made and written to is reported by its name and by its number, but read once.
	const reported = new Set(pathsOf(changes));
	// A file that loses one of its names has another number of links under the others.
	const siblings = [...known.values()].filter(
		paths => paths.length > 1 && paths.flatMap(pathsUpFrom).some(path => reported.has(path)),
	);
	// Scans note where they meet these: the next change will be reported without a path, too.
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

	// If a file has left its path by a change that was reported, its new path was reported, too.
	const named = new Set(pathsOf([...changes, ...later()].filter(({file}) => file === 0n)));
	const isSought = (ino: bigint): boolean => {
		const met = names.get(ino);
		if (met !== undefined) return met.length < linksOf(met[0]!);
		// The last look at the whole tree has not found it either.
		if (known.get(ino)?.length === 0) return false;
		const path = written.get(ino) ?? null;
		return path === null ? known.get(ino) !== undefined : !pathsUpFrom(path).some(each => named.has(each));
	};
	const sought = [...files].filter(isSought);
	// The look notes where it meets them.
	for (const ino of sought) known.set(ino, []);
	// This node knows a directory by its old path for a while after another node has moved it.
	const isAstray = (path: string): boolean =>
		hasOwn && scan.unreached.has(path) && !pathsUpFrom(path).some(each => each !== path && named.has(each));
	return (
		sought.length === 0 && changes.every(({file, path}) => file !== 0n || (path !== null && !isAstray(path)))
	);
};
