/** File helpers for the calls of a `Backing`. Expected errors are returned as values. */
import * as fs from 'node:fs';
import {link, lstat, readdir, rmdir, unlink} from 'node:fs/promises';
import {basename, dirname} from 'node:path';
import {promisify} from 'node:util';
import {Errno, errnoName, hasErrorCode, systemError} from '../posix/errno.ts';
import {close as closeAtOnce, O} from '../posix/files.ts';
import {AT_FDCWD, cstring} from '../posix/libc.ts';
import {type BytePath, getParentPath, pathToBytes, splitNames} from '../util/byte-path.ts';
import {CREATE_ATTEMPTS} from './open-or-create.ts';
import * as pooled from '../posix/pooled.ts';
import {splitPath, entryPath} from './beneath.ts';

const CHUNK_BYTES = 65_536;
/** Less than half of `Buffer.poolSize`, so that the buffer is allocated from Node's pool. */
const FIRST_CHUNK_BYTES = 2048;

export const fstat = promisify(fs.fstat);
export const fsync = promisify(fs.fsync);
const fchmod = promisify(fs.fchmod);
const read = promisify(fs.read);
const write = promisify(fs.write);

/**
 * Reads once into a buffer.
 * @param offset null reads at the file position.
 * @returns The number of bytes read; 0 at the end of the file.
 */
export const readInto = async (fd: number, into: Buffer, offset: number | null): Promise<number> =>
	(await read(fd, into, 0, into.length, offset)).bytesRead;

const writeAll = async (fd: number, data: Uint8Array): Promise<void> => {
	for (let offset = 0; offset < data.length;) offset += (await write(fd, data, offset)).bytesWritten;
};

/**
 * Passes a non-negative system call result through.
 * @param operation Describes the call in the error message.
 * @throws The system error if `result` is a negative errno.
 */
export const orThrow = (result: number, operation: string): number => {
	if (result < 0) throw systemError(errnoName(result), operation);
	return result;
};

/**
 * Opens a file with O_CLOEXEC, or throws the system error.
 * This bypasses node:fs, which lacks openat(2) and, in a worker, tracks the descriptors that it has opened.
 */
export const open = async (path: string | Buffer, flags: number, mode = 0): Promise<number> =>
	orThrow(await pooled.openat(AT_FDCWD, cstring(path), flags | O.CLOEXEC, mode), `open '${path.toString()}'`);

/** Closes a descriptor, or throws the system error. */
export const close = async (fd: number): Promise<void> => void orThrow(await pooled.close(fd), 'close');

/** Resolves to the result of `call`, or to null if it fails with one of `codes`. */
export const nullOnError = async <T>(codes: readonly string[], call: Promise<T>): Promise<T | null> =>
	call.catch((error: unknown) => {
		if (hasErrorCode(error, ...codes)) return null;
		throw error;
	});

/** Resolves to the result of `call`, or to null if it fails with ENOENT or ENOTDIR. */
export const orNull = async <T>(call: Promise<T>): Promise<T | null> =>
	nullOnError(['ENOENT', 'ENOTDIR'], call);

/** Runs lstat(2) with bigint fields. Returns null if the name does not exist. */
export const lstatOrNull = async (path: string | Buffer): Promise<fs.BigIntStats | null> =>
	orNull(lstat(path, {bigint: true}));

/** Formats an inode number as 16 hexadecimal digits. */
export const formatIno = (ino: bigint): string => BigInt.asUintN(64, ino).toString(16).padStart(16, '0');

/** Resolves to true if `call` succeeds, and to false if it fails with one of `codes`. Rethrows other errors. */
export const succeedsUnless = async (codes: readonly string[], call: Promise<unknown>): Promise<boolean> =>
	(await nullOnError(codes, call)) !== null;

/** Resolves to whether `call` succeeds. Never rejects. */
export const succeeds = async (call: Promise<unknown>): Promise<boolean> =>
	call.then(
		() => true,
		() => false,
	);

/**
 * Errors that concern one file, not the mount: split brain (EIO), a socket (ENXIO), a device (EACCES, due to `nodev`).
 */
const PER_FILE_ERRORS = ['EIO', 'ENXIO', 'EACCES'];

/** Resolves to null if `call` fails for reasons specific to one file, so that this file does not abort a batch. */
export const ignoreFileError = async <T>(call: Promise<T | null>): Promise<T | null> =>
	nullOnError(PER_FILE_ERRORS, call);

/**
 * Opens a path without following symbolic links in its parent components, like `ResolvedPath`.
 * @param root Descriptor of the directory that `path` is relative to.
 * @returns A descriptor, or a negative errno.
 */
export const openBeneath = async (root: number, path: Uint8Array, flags: number): Promise<number> => {
	const parts = splitPath(path);
	let directory = root;
	for (const [i, part] of (parts.length === 0 ? ['.'] : parts).entries()) {
		const openFlags = i >= parts.length - 1 ? flags : O.PATH | O.DIRECTORY | O.NOFOLLOW;
		const next = await pooled.openat(directory, cstring(part), openFlags | O.CLOEXEC, 0);
		// Closing an O_PATH descriptor does not call into the filesystem.
		if (directory !== root) closeAtOnce(directory);
		if (next < 0) return next;
		directory = next;
	}
	return directory;
};

/**
 * Opens one directory after another with O_PATH, like `openBeneath`. The ancestors that a path shares with the previous one
 * stay open, so sorted paths cost one lookup each, whatever their depth.
 */
export class DirectoryCursor implements Disposable {
	readonly #root: number;
	readonly #chain: Array<{readonly name: BytePath; readonly fd: number}> = [];

	constructor(root: number) {
		this.#root = root;
	}

	/**
	 * @returns A descriptor that is valid until the next call; null if the directory does not exist.
	 * @throws Any other system error from the open.
	 */
	async moveTo(path: BytePath): Promise<number | null> {
		const names = splitNames(path);
		const firstOther = this.#chain.findIndex(({name}, i) => name !== names[i]);
		if (firstOther >= 0) this.#closeFrom(firstOther);
		for (const name of names.slice(this.#chain.length)) {
			const fd = await openBeneath(this.#current, pathToBytes(name), O.PATH | O.DIRECTORY | O.NOFOLLOW);
			if (isMissing(fd)) return null;
			this.#chain.push({name, fd: orThrow(fd, pathToBytes(path).toString())});
		}
		return this.#current;
	}

	get #current(): number {
		return this.#chain.at(-1)?.fd ?? this.#root;
	}

	#closeFrom(level: number): void {
		for (const {fd} of this.#chain.splice(level)) closeAtOnce(fd);
	}

	[Symbol.dispose](): void {
		this.#closeFrom(0);
	}
}

/**
 * Opens a path with `openBeneath`, passes the descriptor to `use`, and closes it.
 * @returns null if the path does not exist.
 * @throws Any other system error from the open.
 */
export const withBeneath = async <T>(
	root: number,
	path: Uint8Array,
	flags: number,
	use: (fd: number) => Promise<T>,
): Promise<T | null> => {
	const fd = await openBeneath(root, path, flags);
	if (isMissing(fd)) return null;
	orThrow(fd, Buffer.from(path).toString());
	try {
		return await use(fd);
	} finally {
		if ((flags & O.PATH) === 0) await pooled.close(fd);
		else closeAtOnce(fd);
	}
};
/**
 * Runs `create` unless the lookup of `path` gives a spurious ENOENT, that is, the directory lists the name. Creating
 * the file then would put a second file on some servers (GLUSTER.md G27).
 * @throws ENOTCONN in that case, like any other access while too few servers have the file.
 */
const createGuarded = async <T>(path: string, create: () => Promise<T>): Promise<T> => {
	for (let attempt = 1; attempt <= CREATE_ATTEMPTS; attempt++) {
		const isSpuriousEnoent =
			(await orNull(lstat(path))) === null &&
			(await orNull(readdir(dirname(path))))?.includes(basename(path)) === true;
		if (!isSpuriousEnoent) return create();
	}
	throw systemError('ENOTCONN', `too few servers have '${path}'`);
};

/**
 * Opens a file, and creates it with `mode` if it is missing. The asynchronous counterpart of `openOrCreate`.
 * @param flags Without O_CREAT.
 * @throws The system error; ENOTCONN as `createGuarded`; EEXIST if the file keeps being created and removed.
 */
export const openExistingOrNew = async (path: string, flags: number, mode: number): Promise<number> => {
	const create = async (): Promise<number> => open(path, flags | O.CREAT | O.EXCL, mode);
	for (let attempt = 1; attempt <= CREATE_ATTEMPTS; attempt++) {
		const fd =
			(await nullOnError(['ENOENT'], open(path, flags))) ??
			(await nullOnError(['EEXIST'], createGuarded(path, create)));
		if (fd !== null) return fd;
	}
	throw systemError('EEXIST', `open '${path}': the file keeps being created and removed`);
};

/** Passes a descriptor to `use` and closes it afterwards. */
export const withDescriptor = async <T>(
	opened: Promise<number>,
	use: (fd: number) => Promise<T>,
): Promise<T> => {
	const fd = await opened;
	try {
		return await use(fd);
	} finally {
		await close(fd);
	}
};

/**
 * Reads an open file to its end.
 * @param path Used in error messages only.
 * @throws EFBIG if the file is longer than `maxBytes`; EINVAL if it is not a regular file.
 */
export const readToEnd = async (fd: number, maxBytes: number, path: string): Promise<Buffer> => {
	const stat = await fstat(fd);
	if (!stat.isFile()) throw systemError('EINVAL', `not a regular file: ${path}`);
	const chunks: Buffer[] = [];
	for (let total = 0; ;) {
		// Most files are small, and some are read every second.
		const wanted = Math.max(FIRST_CHUNK_BYTES, Math.min(CHUNK_BYTES, Math.max(stat.size + 1, total)));
		const chunk = Buffer.allocUnsafe(Math.min(wanted, maxBytes + 1 - total));
		const n = await readInto(fd, chunk, null);
		if (n === 0) return Buffer.concat(chunks);
		total += n;
		if (total > maxBytes) throw systemError('EFBIG', `longer than ${maxBytes} bytes: ${path}`);
		chunks.push(chunk.subarray(0, n));
		// Skip the read that would only find the end of the file. Files in `.meta` report size 0.
		if (stat.size > 0 && total >= stat.size && n < chunk.length) return Buffer.concat(chunks);
	}
};

/** Creates a file that must not exist, writes it and syncs it. */
export const writeNew = async (path: string, data: string | Uint8Array, mode: number): Promise<void> =>
	withDescriptor(open(path, O.WRONLY | O.CREAT | O.EXCL | O.NOFOLLOW, mode), async fd => {
		await writeAll(fd, Buffer.from(data));
		// Exactly this mode, whatever the umask.
		await fchmod(fd, mode);
		await fsync(fd);
	});

/** Like `createGuarded`, but returns false on EEXIST. */
export const createIfAbsent = async (path: string, create: () => Promise<unknown>): Promise<boolean> =>
	succeedsUnless(['EEXIST'], createGuarded(path, create));

/** Renames a file or symbolic link with link(2) and unlink(2). Returns false if another file has the target name. */
export const moveLink = async (source: string, target: string): Promise<boolean> => {
	if (!(await createIfAbsent(target, async () => link(source, target)))) {
		const [sourceStat, found] = [await lstat(source, {bigint: true}), await lstat(target, {bigint: true})];
		// If both are the same file, an earlier attempt was interrupted before the unlink.
		if (sourceStat.ino !== found.ino) return false;
	}
	await unlink(source);
	return true;
};

/** Removes a tree, one name at a time: `rm` from node:fs would fill libuv's pool with calls that may hang. */
export const removeTree = async (path: Buffer): Promise<void> => {
	const stat = await orNull(lstat(path));
	if (stat?.isDirectory() === true)
		for (const name of (await orNull(readdir(path, {encoding: 'buffer'}))) ?? [])
			await removeTree(entryPath(path, name));
	if (stat !== null) await orNull(stat.isDirectory() ? rmdir(path) : unlink(path));
};

/** Whether a negative errno means that the file does not exist, or that a parent is not a directory. */
export const isMissing = (errno: number): boolean =>
	errno === Errno.ENOENT || errno === Errno.ENOTDIR || errno === Errno.ELOOP || errno === Errno.ESTALE;

/** Groups paths by directory. Returns the indexes into `paths` for each directory. */
export const groupByDirectory = (paths: readonly BytePath[]): ReadonlyMap<BytePath, readonly number[]> =>
	Map.groupBy(paths.keys(), i => getParentPath(paths[i]!));

/** Enough for a segment of the history and its data file. */
const OPEN_MAX = 2;

/** Appends to files and keeps them open, because opening a file over GlusterFS costs as much as writing to it. */
export class AppendFileCache {
	/** Descriptors by path, least recently used first. */
	readonly #open = new Map<string, number>();

	/**
	 * Appends to a file, and creates it with `mode` if needed. Does not sync, but the servers have the data afterwards,
	 * because a private mount has no write-back cache.
	 * @returns The new size of the file in bytes.
	 * @throws The system error; ESTALE if the file is removed during the write.
	 */
	async append(path: string, data: Uint8Array, mode: number): Promise<number> {
		const cached = this.#open.get(path);
		const fd = cached ?? (await openExistingOrNew(path, O.WRONLY | O.APPEND | O.NOFOLLOW, mode));
		this.#open.delete(path);
		this.#open.set(path, fd);
		if (this.#open.size > OPEN_MAX) await this.#close(this.#open.keys().next().value!);
		try {
			await writeAll(fd, data);
			const {size, nlink} = await fstat(fd);
			if (nlink > 0) return size;
		} catch (error) {
			await this.#close(path);
			throw error;
		}
		// The file was removed or replaced, so the data went with it.
		await this.#close(path);
		if (cached === undefined) throw systemError('ESTALE', `removed during a write: ${path}`);
		return this.append(path, data, mode);
	}

	/** Closes all cached descriptors. */
	async close(): Promise<void> {
		for (const path of this.#open.keys()) await this.#close(path);
	}

	async #close(path: string): Promise<void> {
		const fd = this.#open.get(path);
		this.#open.delete(path);
		if (fd !== undefined) await pooled.close(fd);
	}
}
