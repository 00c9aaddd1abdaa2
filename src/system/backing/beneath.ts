/**
 * Resolves paths below a root without following symbolic links. Users own directories there, and could replace one
 * with a link at any time to redirect an access by root.
 */
import {errnoName, systemError} from '../posix/errno.ts';
import {close, O, openat} from '../posix/files.ts';
import {AT_FDCWD, cstring} from '../posix/libc.ts';
import {procFdPath, descend} from '../posix/blocking.ts';
import {toBytePath} from '../util/byte-path.ts';

/** The path separator. Paths are bytes, because names need not be UTF-8. */
export const SLASH = 0x2f;
/** Maximum number of path components: PATH_MAX / 2. It also ends a walk through a stale table with a directory cycle. */
export const DEPTH_MAX = 2048;

/**
 * Splits a path into its components; the root has none.
 * @throws EINVAL if the path could escape from the root.
 */
export const splitPath = (path: Uint8Array): Uint8Array[] => {
	const parts: Uint8Array[] = [];
	let start = 0;
	for (let i = 0; i <= path.length; i++) {
		if (i < path.length && path[i] !== SLASH) continue;
		if (i > start) parts.push(path.subarray(start, i));
		start = i + 1;
	}
	const text: string[] = parts.map(toBytePath);
	if (text.includes('..') || text.includes('.') || parts.length > DEPTH_MAX || path.includes(0))
		throw systemError('EINVAL', 'not a path below the root');
	return parts;
};

/** Returns the path without its last component. */
export const getParentPath = (path: Uint8Array): Uint8Array =>
	path.subarray(0, Math.max(0, path.lastIndexOf(SLASH)));

/** Joins a directory path and an entry name. */
export const entryPath = (directory: Buffer, name: Buffer): Buffer =>
	Buffer.concat([directory, Buffer.of(SLASH), name]);

/**
 * A name in a directory that is held open; the name need not exist. Renaming or replacing the parent directories does
 * not change what it refers to.
 */
export class ResolvedPath implements Disposable {
	readonly #directory: number;
	/** For system calls that take a path. They must not follow a symbolic link in the last component. */
	readonly full: Buffer;

	/**
	 * @param root Symbolic links in the root are followed.
	 * @param path Relative to the root; empty for the root itself.
	 * @throws The system error; ENOTDIR if a parent is a symbolic link or a file.
	 */
	constructor(root: string, path: Uint8Array) {
		const parents = splitPath(getParentPath(path));
		this.#directory = descend(
			openat(AT_FDCWD, cstring(root), O.PATH | O.DIRECTORY | O.CLOEXEC),
			parents,
			O.PATH,
		);
		if (this.#directory < 0) {
			const error = systemError(errnoName(this.#directory), `${root}/${Buffer.from(path).toString()}`);
			// As in the errors of node:fs, by which `ignoreSystemError` recognizes them.
			throw Object.assign(error, {syscall: 'openat'});
		}
		const name = path.length === 0 ? '.' : path.subarray(path.lastIndexOf(SLASH) + 1);
		this.full = procFdPath(this.#directory, Buffer.from(name));
	}

	[Symbol.dispose](): void {
		close(this.#directory);
	}
}
