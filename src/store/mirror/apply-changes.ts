/** Applies reported changes to the mirror without a full scan. */
import {type BytePath, getBaseName, joinPath} from '../../system/util/byte-path.ts';
import {type ChangedFile} from './dirty-queue.ts';
import {type PathIndex} from './path-index.ts';
import {countLinks, getIno} from './record.ts';
import {type Scan} from './scan.ts';

/** The fields of a change that identify its file or name. */
export type ChangeLocation = Pick<ChangedFile, 'path' | 'file' | 'directory'>;

/**
 * Returns the paths that a change may concern. The reported path is outdated if another node had renamed an open file
 * or a working directory, so the inode numbers decide. An inode that the mirror lacks needs no update: it is read
 * when the change that gave it its name is applied.
 */
export const listPaths = (
	{path, file, directory}: ChangeLocation,
	index: Pick<PathIndex, 'get'>,
): readonly BytePath[] => [
	...(path === null ? [] : [path, ...index.get(directory).map(each => joinPath(each, getBaseName(path)))]),
	...index.get(file),
];

/**
 * Scans the paths of the changes, and the other hard links of the files there. A file whose link count differs from the
 * number of its names counts as unreadable: the count may be from a brick that has yet to heal a directory, and no
 * change is reported when it does (GLUSTER.md G39).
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
	const siblings = await scan.scanPaths([...scan.linked].filter(path => !paths.has(path)));
	for (const [ino, links] of Map.groupBy([...found, ...siblings], ([, statx]) => getIno(statx))) {
		const names = links.map(([path]) => path);
		if (links.every(([, statx]) => countLinks(statx) === names.length)) {
			index.replace(ino, names);
			suspects.delete(ino);
		} else for (const path of names) scan.unreadable.add(path);
	}
	for (const file of files) if (index.get(file).length === 0) suspects.delete(file);
	return changes.every(({file, path}) => file !== 0n || path !== null);
};
