/** Applies reported changes to the mirror without a full scan. */
import {type BytePath, getBaseName, joinPath} from '../../system/util/byte-path.ts';
import {type ChangedFile} from './dirty-queue.ts';
import {type PathIndex} from './path-index.ts';
import {countLinks, getIno} from './record.ts';
import {type Scan} from './scan.ts';

/**
 * Returns the paths that a change may concern. The reported path is outdated if another node had renamed an open file
 * or a working directory, so the inode numbers decide. An inode that the mirror lacks needs no update: it is read
 * when the change that gave it its name is applied.
 */
export const listPaths = ({path, file, directory}: ChangedFile, index: PathIndex): readonly BytePath[] => [
	...(path === null ? [] : [path, ...index.get(directory).map(each => joinPath(each, getBaseName(path)))]),
	...index.get(file),
];

/**
 * Scans the paths of the changes, and the other hard links of the files there.
 * @param suspects The set that `scan` was created with. The changed files are added, and stay until they are found.
 * @returns false if a change has neither a path nor an inode number, so that a full scan is needed.
 * @throws As `Scan`.
 */
export const applyChanges = async (
	scan: Scan,
	index: PathIndex,
	suspects: Set<bigint>,
	changes: readonly ChangedFile[],
): Promise<boolean> => {
	const files = new Set(changes.flatMap(({file, isRead}) => (file === 0n || isRead ? [] : [file])));
	for (const file of files) suspects.add(file);
	const listAll = (some: readonly ChangedFile[]): Set<BytePath> =>
		new Set(some.flatMap(change => listPaths(change, index)));
	const paths = listAll(changes);
	const found = await scan.scanPaths([...paths], listAll(changes.filter(({isRenamed}) => isRenamed)));
	const linked = new Set([...found.values()].filter(statx => countLinks(statx) > 1).map(getIno));
	const siblings = [...linked].flatMap(ino => index.get(ino)).filter(path => !paths.has(path));
	const located = new Map<bigint, {readonly links: number; readonly paths: BytePath[]}>();
	for (const [path, statx] of [...found, ...(await scan.scanPaths(siblings))]) {
		const file = located.get(getIno(statx)) ?? {links: countLinks(statx), paths: []};
		file.paths.push(path);
		located.set(getIno(statx), file);
	}
	for (const [ino, file] of located) {
		if (file.paths.length < file.links) continue;
		index.replace(ino, file.paths);
		suspects.delete(ino);
	}
	for (const file of files) if (index.get(file).length === 0) suspects.delete(file);
	return changes.every(({file, path}) => file !== 0n || path !== null);
};
