/** Reads the present tree together with its modes, for output that must omit private content. */
import {fstatSync, lstatSync, readdirSync, readFileSync} from 'node:fs';
import {fullPath} from '../../store/tree/scan.ts';
import {ResolvedPath} from '../../system/backing/beneath.ts';
import {O} from '../../system/posix/files.ts';
import {type BytePath, joinPath, pathToBytes, toBytePath} from '../../system/util/byte-path.ts';
import {withFile} from '../../system/util/replace-file.ts';
import {listParents} from './past-plan.ts';

export interface PresentFile {
	readonly content: Buffer;
	/** Whether some user cannot read it. */
	readonly isPrivate: boolean;
}

const isBehindPrivateDirectory = (root: string, path: BytePath): boolean =>
	listParents(path).some(each => (lstatSync(fullPath(`${root}/`, each)).mode & 0o001) === 0);

/**
 * Reads a regular file. The modes are checked afterwards, because a writer may have replaced the file since a scan.
 * @param root The mount point.
 * @throws The system error.
 */
export const readPresentFile = (root: string, path: BytePath): PresentFile => {
	using resolved = new ResolvedPath(root, pathToBytes(path));
	return withFile(resolved.full, O.RDONLY | O.NOFOLLOW | O.NONBLOCK, fd => ({
		content: readFileSync(fd),
		isPrivate: (fstatSync(fd).mode & 0o004) === 0 || isBehindPrivateDirectory(root, path),
	}));
};

/** Yields the regular files at or below a path that some user cannot read. @throws The system error. */
export function* findPrivateFiles(root: string, path: BytePath, isHidden?: boolean): Generator<BytePath> {
	const stats = lstatSync(fullPath(root, path), {throwIfNoEntry: false});
	if (stats === undefined) return;
	isHidden ??= isBehindPrivateDirectory(root, path);
	if (stats.isFile() && (isHidden || (stats.mode & 0o004) === 0)) yield path;
	for (const name of stats.isDirectory() ? readdirSync(fullPath(root, path), 'buffer') : [])
		yield* findPrivateFiles(root, joinPath(path, toBytePath(name)), isHidden || (stats.mode & 0o001) === 0);
}
