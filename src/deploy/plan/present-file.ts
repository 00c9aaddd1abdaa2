/** Reads the present tree together with its modes, for output that must omit private content. */
import {fstatSync, lstatSync, readFileSync} from 'node:fs';
import {fullPath} from '../../store/tree/scan.ts';
import {ResolvedPath} from '../../system/backing/beneath.ts';
import {O} from '../../system/posix/files.ts';
import {type BytePath, pathToBytes} from '../../system/util/byte-path.ts';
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
