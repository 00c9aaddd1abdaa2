/**
 * Opens a file that may be missing, and creates it only if the directory listing also lacks it.
 * GlusterFS can return ENOENT for a file that exists on fewer servers than a quorum. Creating it would put a second
 * file on the other servers, and later writes would be lost or fail. A listing is reliable because it comes from an
 * up-to-date server (GLUSTER.md G27).
 */
import {basename, dirname} from 'node:path';
import {Errno, isErrno} from '../posix/errno.ts';
import {O} from '../posix/files.ts';
import {readNames} from '../posix/blocking.ts';

/** Number of tries for a name that is created or removed between lookup and listing. */
export const CREATE_ATTEMPTS = 8;

/** Returns whether a directory lists a name, or a negative errno. A missing directory lists nothing. */
export const isListed = (directory: string | Buffer, name: Buffer): boolean | Errno => {
	const names = readNames(directory);
	if (isErrno(names)) return names === Errno.ENOENT ? false : names;
	return names.some(each => each.equals(name));
};

/**
 * Opens a file, and creates it if both lookup and listing show that it is missing.
 * @param path The file's path, used to list its directory.
 * @param open Opens the file with these additional flags; returns a descriptor or a negative errno.
 * @returns The last result of `open`, or -ENOTCONN if the file exists on too few servers.
 */
export const openOrCreate = (path: string, open: (flags: number) => number): number => {
	let result: number = Errno.ENOENT;
	for (let attempt = 1; attempt <= CREATE_ATTEMPTS; attempt++) {
		const found = open(0);
		if (found !== Errno.ENOENT) return found;
		const listed = isListed(dirname(path), Buffer.from(basename(path)));
		if (isErrno(listed)) return listed;
		// ENOTCONN is what GlusterFS usually returns for such a file.
		result = listed ? Errno.ENOTCONN : open(O.CREAT | O.EXCL);
		if (!listed && result !== Errno.EEXIST) return result;
	}
	return result;
};
