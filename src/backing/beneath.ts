/**
 * Reaches what is below a root without following symbolic links on the way. Users own directories there: at any moment one of them could
 * put a link in the place of a directory, and lead root elsewhere.
 */
import {errnoName} from '../posix/errno.ts';
import {close, O, openat} from '../posix/files.ts';
import {AT_FDCWD, cstring} from '../posix/libc.ts';
import {componentsOf, parentOf, SLASH, systemError} from './files.ts';

const DIRECTORY = O.PATH | O.DIRECTORY | O.CLOEXEC;

/**
 * Opens what the path names. Every part but the last is a directory of the tree itself.
 * @param root an open directory
 * @param path from there, as bytes
 * @returns a descriptor or a negative errno
 */
export const openBeneath = (root: number, path: Uint8Array, flags: number): number => {
	const parts = componentsOf(path);
	let fd = openat(root, cstring('.'), DIRECTORY);
	for (const [i, part] of parts.entries()) {
		if (fd < 0) break;
		const last = i === parts.length - 1;
		const next = openat(fd, cstring(part), last ? flags | O.CLOEXEC : DIRECTORY | O.NOFOLLOW);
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
		const top = openat(AT_FDCWD, cstring(root), DIRECTORY);
		this.#directory = top < 0 ? top : openBeneath(top, parentOf(path), DIRECTORY | O.NOFOLLOW);
		if (top >= 0) close(top);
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
