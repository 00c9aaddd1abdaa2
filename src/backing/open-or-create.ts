/**
 * Opens a file that may be missing, and creates it only when the directory's listing lacks it, too.
 * GlusterFS can answer a lookup with ENOENT although the file exists, while fewer servers than a quorum have it. Creating it would make a
 * second file on the other servers, and later writes would be lost or fail. A listing comes from a server that has missed nothing.
 * (docs/adr/0076)
 */
import {readdirSync} from 'node:fs';
import {basename, dirname} from 'node:path';
import {ERRNO} from '../posix/errno.ts';
import {O} from '../posix/files.ts';

/** For names that come and go between two looks. */
export const ATTEMPTS = 8;

/** @returns whether the directory lists the name, or a negative errno; a missing directory lists nothing */
export const isListed = (directory: string, name: Buffer): boolean | number => {
	try {
		return readdirSync(directory, {encoding: 'buffer'}).some(each => each.equals(name));
	} catch (error) {
		const errno = (error as NodeJS.ErrnoException).errno ?? -ERRNO.EIO;
		return errno === -ERRNO.ENOENT ? false : errno;
	}
};

/**
 * @param path of the file, for the listing
 * @param open opens the file with these further flags, and returns a descriptor or a negative errno
 * @returns the last result of `open`; -ENOTCONN when the file exists, but too few servers have it
 */
export const openOrCreate = (path: string, open: (flags: number) => number): number => {
	let result = -ERRNO.ENOENT;
	for (let attempt = 1; attempt <= ATTEMPTS; attempt++) {
		const found = open(0);
		if (found !== -ERRNO.ENOENT) return found;
		const listed = isListed(dirname(path), Buffer.from(basename(path)));
		if (typeof listed === 'number') return listed;
		// The usual error for such a file.
		result = listed ? -ERRNO.ENOTCONN : open(O.CREAT | O.EXCL);
		if (!listed && result !== -ERRNO.EEXIST) return result;
	}
	return result;
};
