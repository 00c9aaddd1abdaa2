/**
 * Reaches what is below a root without following symbolic links on the way. Users own directories there: at any moment one of them could
 * put a link in the place of a directory, and lead root elsewhere.
 */
import {errnoName, systemError} from '../posix/errno.ts';
import {close, O, openat} from '../posix/files.ts';
import {AT_FDCWD, cstring} from '../posix/libc.ts';

/** Paths below the root of a backing are bytes: names need not be UTF-8. */
export const SLASH = 0x2f;
/** No path is deeper: PATH_MAX / 2. */
const DEPTH_MAX = 2048;

/** The names on the path; none for the root. @throws Error EINVAL for a path that may lead out of the root */
export const componentsOf = (path: Uint8Array): Uint8Array[] => {
	const parts: Uint8Array[] = [];
	let start = 0;
	for (let at = 0; at <= path.length; at++) {
		if (at < path.length && path[at] !== SLASH) continue;
		if (at > start) parts.push(path.subarray(start, at));
		start = at + 1;
	}
	const text = parts.map(part => Buffer.from(part).toString('latin1'));
	if (text.includes('..') || text.includes('.') || parts.length > DEPTH_MAX || path.includes(0))
		throw systemError('EINVAL', 'not a path below the root');
	return parts;
};

/** The path without its last name. */
export const parentOf = (path: Uint8Array): Uint8Array =>
	path.subarray(0, Math.max(0, path.lastIndexOf(SLASH)));

const DIRECTORY = O.PATH | O.DIRECTORY | O.CLOEXEC;

/**
 * Opens a directory of the tree, by a path whose parts are all directories of the tree itself.
 * @param root followed wherever it leads
 * @returns a descriptor or a negative errno
 */
const openDirectory = (root: string, path: Uint8Array): number => {
	const parts = componentsOf(path);
	let fd = openat(AT_FDCWD, cstring(root), DIRECTORY);
	for (const part of parts) {
		if (fd < 0) break;
		const next = openat(fd, cstring(part), DIRECTORY | O.NOFOLLOW);
		close(fd);
		fd = next;
	}
	return fd;
};

/**
 * The place that a path names, whether or not something is there: a name in a directory that is held open. It stays the same place whatever
 * users do with the names that lead to it.
 */
export class ResolvedPath implements Disposable {
	readonly #directory: number;
	/** For calls that take a path. They must not follow a symbolic link that is there. */
	readonly full: Buffer;

	/**
	 * @param root followed wherever it leads
	 * @param path from there, as bytes; empty for the root itself
	 * @throws the system error: ENOTDIR where a symbolic link or a file is on the way
	 */
	constructor(root: string, path: Uint8Array) {
		this.#directory = openDirectory(root, parentOf(path));
		if (this.#directory < 0)
			throw systemError(errnoName(this.#directory), `${root}/${Buffer.from(path).toString()}`);
		this.full = this.beside(path.length === 0 ? '.' : path.subarray(path.lastIndexOf(SLASH) + 1));
	}

	/** The full path of another name in the same directory. */
	beside(name: Uint8Array | string): Buffer {
		return Buffer.concat([Buffer.from(`/proc/self/fd/${this.#directory}/`), Buffer.from(name)]);
	}

	[Symbol.dispose](): void {
		close(this.#directory);
	}
}
