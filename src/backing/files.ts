/** The building blocks of a backing's calls: small file operations that give expected errors as values, and files that are kept open. */
import {createHash} from 'node:crypto';
import * as fs from 'node:fs';
import {link, lstat, mkdir, readdir, readlink, rename, rmdir, unlink} from 'node:fs/promises';
import {basename, dirname} from 'node:path';
import {promisify} from 'node:util';
import {ERRNO, errnoName, isCode, systemError} from '../posix/errno.ts';
import {close as closeAtOnce, dup, O} from '../posix/files.ts';
import {AT_FDCWD, cstring} from '../posix/libc.ts';
import {ATTEMPTS} from './open-or-create.ts';
import * as pooled from '../posix/pooled.ts';
import {XATTR_SIZE_MAX} from '../posix/xattr.ts';
import {componentsOf, SLASH} from './beneath.ts';

const CHUNK_BYTES = 65_536;
/** Less than half of Node's pool, from which such buffers are cut. */
const FIRST_CHUNK_BYTES = 2048;

export const fstat = promisify(fs.fstat);
export const fsync = promisify(fs.fsync);
const fchmod = promisify(fs.fchmod);
const read = promisify(fs.read);
const write = promisify(fs.write);

/** @param at null: where the descriptor stands. @returns how many bytes were read; 0 at the end */
export const readInto = async (fd: number, into: Buffer, at: number | null): Promise<number> =>
	(await read(fd, into, 0, into.length, at)).bytesRead;

const writeAll = async (fd: number, data: Uint8Array): Promise<void> => {
	for (let at = 0; at < data.length;) at += (await write(fd, data, at)).bytesWritten;
};

/** @returns the result of a pooled system call. @throws the system error when that is a negative errno */
export const orThrow = (result: number, what: string): number => {
	if (result < 0) throw systemError(errnoName(result), what);
	return result;
};

// Descriptors are not opened or closed by node:fs: it lacks openat(2), and in a worker it keeps a list of those that it has opened.
export const open = async (path: string | Buffer, flags: number, mode = 0): Promise<number> =>
	orThrow(await pooled.openat(AT_FDCWD, cstring(path), flags | O.CLOEXEC, mode), `open '${path.toString()}'`);
export const close = async (fd: number): Promise<void> => void orThrow(await pooled.close(fd), 'close');

/** @returns what the call gives; null after one of these errors */
const nullAfter = async <T>(codes: readonly string[], call: Promise<T>): Promise<T | null> =>
	call.catch((error: unknown) => {
		if (isCode(error, ...codes)) return null;
		throw error;
	});

/** @returns what the call gives; null when the file does not exist */
export const orNull = async <T>(call: Promise<T>): Promise<T | null> =>
	nullAfter(['ENOENT', 'ENOTDIR'], call);

/** @returns whether the call has succeeded; false after one of these errors */
export const unless = async (codes: readonly string[], call: Promise<unknown>): Promise<boolean> =>
	(await nullAfter(codes, call)) !== null;

/** @returns whether the call has succeeded, whatever else its error is */
export const succeeds = async (call: Promise<unknown>): Promise<boolean> =>
	call.then(
		() => true,
		() => false,
	);

/** Errors of one file, not of the mount: split brain (EIO), a socket (ENXIO), a device (EACCES, since the mount is `nodev`). */
const OF_ONE_FILE = ['EIO', 'ENXIO', 'EACCES'];

/**
 * One file that can't be read must not end a look at many.
 * @returns null then
 */
export const unlessBroken = async <T>(look: Promise<T | null>): Promise<T | null> =>
	nullAfter(OF_ONE_FILE, look);

/**
 * Opens what the path names, as `ResolvedPath` finds it: every part but the last is a directory of the tree itself.
 * @param root an open directory
 * @param path from there, as bytes
 * @returns a descriptor or a negative errno
 */
export const openBeneath = async (root: number, path: Uint8Array, flags: number): Promise<number> => {
	const parts = componentsOf(path);
	let directory = root;
	for (const [i, part] of (parts.length === 0 ? ['.'] : parts).entries()) {
		const how = i >= parts.length - 1 ? flags : O.PATH | O.DIRECTORY | O.NOFOLLOW;
		const next = await pooled.openat(directory, cstring(part), how | O.CLOEXEC, 0);
		// With O_PATH the filesystem is not asked.
		if (directory !== root) closeAtOnce(directory);
		if (next < 0) return next;
		directory = next;
	}
	return directory;
};

/**
 * Creates a file under a name, unless the directory lists one that GlusterFS does not find: then some servers would get a second file.
 * (docs/adr/0076) Throws ENOTCONN in that case, as any use of the name does while too few servers have the file.
 */
export const makeUnlessDenied = async <T>(path: string, make: () => Promise<T>): Promise<T> => {
	for (let attempt = 1; attempt <= ATTEMPTS; attempt++) {
		const isDenied =
			(await orNull(lstat(path))) === null &&
			(await orNull(readdir(dirname(path))))?.includes(basename(path)) === true;
		if (!isDenied) return make();
	}
	throw systemError('ENOTCONN', `too few servers have '${path}'`);
};

/** As `openOrCreate`: opens a file, which is made with `mode` when missing. @param flags without O_CREAT */
export const openExistingOrNew = async (path: string, flags: number, mode: number): Promise<number> => {
	const make = async (): Promise<number> => open(path, flags | O.CREAT | O.EXCL, mode);
	for (let attempt = 1; attempt <= ATTEMPTS; attempt++) {
		const fd =
			(await nullAfter(['ENOENT'], open(path, flags))) ??
			(await nullAfter(['EEXIST'], makeUnlessDenied(path, make)));
		if (fd !== null) return fd;
	}
	throw systemError('EEXIST', `open '${path}': it comes and goes`);
};

/** Closes the file when `use` has ended. */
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

/** Throws EFBIG when there are more bytes, EINVAL when it is no regular file. */
export const readWhole = async (fd: number, maxBytes: number, path: string): Promise<Buffer> => {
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
		// The next read would ask the servers only to find the end. Files in `.meta` have the size 0.
		if (stat.size > 0 && total >= stat.size && n < chunk.length) return Buffer.concat(chunks);
	}
};

/**
 * Creates a file, or replaces its content. Readers may see a part of it, and it is not synced.
 * @param isNew whether the caller knows that there is no such file, which otherwise takes a listing of the directory
 */
export const writeOver = async (
	path: string,
	data: Uint8Array,
	mode: number,
	isNew = false,
): Promise<void> => {
	const opened = isNew
		? open(path, O.WRONLY | O.CREAT | O.EXCL | O.NOFOLLOW, mode)
		: openExistingOrNew(path, O.WRONLY | O.TRUNC | O.NOFOLLOW, mode);
	await withDescriptor(opened, async fd => writeAll(fd, data));
};

/** Creates a file that must not exist, writes it and syncs it. */
export const writeNew = async (path: string, data: string | Uint8Array, mode: number): Promise<void> =>
	withDescriptor(open(path, O.WRONLY | O.CREAT | O.EXCL | O.NOFOLLOW, mode), async fd => {
		await writeAll(fd, Buffer.from(data));
		// Exactly this mode, whatever the umask.
		await fchmod(fd, mode);
		await fsync(fd);
	});

/** As `makeUnlessDenied`. @returns false when something has that name */
export const makeUnlessTaken = async (path: string, make: () => Promise<unknown>): Promise<boolean> =>
	unless(['EEXIST'], makeUnlessDenied(path, make));

/** Gives a file or symbolic link its name by link(2). @returns false when something else has that name */
export const moveLink = async (source: string, target: string): Promise<boolean> => {
	if (!(await makeUnlessTaken(target, async () => link(source, target)))) {
		const [ours, found] = [await lstat(source, {bigint: true}), await lstat(target, {bigint: true})];
		// The same file: an earlier attempt was cut off in between.
		if (ours.ino !== found.ino) return false;
	}
	await unlink(source);
	return true;
};

/** The mode of a directory that only reserves a name. */
const CLAIMED = 0o000;

/**
 * Renames a directory to a free name: an empty one reserves it, and rename(2) replaces that.
 * @returns false when something else has the name
 */
export const moveDirectory = async (source: string, target: string): Promise<boolean> => {
	if (!(await makeUnlessTaken(target, async () => mkdir(target, {mode: CLAIMED})))) {
		const found = await lstat(target);
		// An earlier attempt has reserved the name and was cut off. rename(2) makes sure that the directory is empty.
		if (!found.isDirectory() || (found.mode & 0o7777) !== CLAIMED) return false;
	}
	return unless(['ENOTEMPTY', 'EEXIST'], rename(source, target));
};

/** Removes what has that name, with all that is in it. One name after the other: `rm` of node:fs would fill the pool with calls that may hang. */
export const removeTree = async (path: Buffer): Promise<void> => {
	const stat = await orNull(lstat(path));
	if (stat?.isDirectory() === true)
		for (const name of (await orNull(readdir(path, {encoding: 'buffer'}))) ?? [])
			await removeTree(Buffer.concat([path, Buffer.of(SLASH), name]));
	if (stat !== null) await orNull(stat.isDirectory() ? rmdir(path) : unlink(path));
};

/** Whether the file does not exist, or the path leads through something that is no directory, such as a symbolic link. */
export const isMissing = (errno: number): boolean =>
	errno === -ERRNO.ENOENT || errno === -ERRNO.ENOTDIR || errno === -ERRNO.ELOOP || errno === -ERRNO.ESTALE;

const HASHED_AT_ONCE_BYTES = 1 << 20;
/** Attributes that users may set; the other namespaces belong to GlusterFS and the kernel. */
const OF_USERS = /^(user|security)\./;

const isGone = (result: number): boolean => result === -ERRNO.ENODATA || result === -ERRNO.ENOENT;

/** An extended attribute; null when there is none, or no such file. */
export const attributeOf = async (place: Buffer, name: Buffer): Promise<Buffer | null> => {
	const into = Buffer.alloc(XATTR_SIZE_MAX);
	const size = await pooled.lgetxattr(cstring(place), cstring(name), into, into.length);
	return isGone(size) ? null : into.subarray(0, orThrow(size, `getxattr ${name.toString()}`));
};

/** SHA-256 of the content of a file or the target of a symbolic link; for a directory or a device, its type. */
export const contentOf = async (place: Buffer, stat: fs.BigIntStats): Promise<string> => {
	const hash = createHash('sha256');
	if (stat.isSymbolicLink()) hash.update(await readlink(place, {encoding: 'buffer'}));
	else if (!stat.isFile()) return `${stat.mode >> 12n}:${stat.rdev}`;
	else {
		const chunk = Buffer.allocUnsafe(HASHED_AT_ONCE_BYTES);
		await withDescriptor(open(place, O.RDONLY | O.NOFOLLOW | O.NONBLOCK), async fd => {
			for (let n = 1; n > 0;) {
				n = await readInto(fd, chunk, null);
				hash.update(chunk.subarray(0, n));
			}
		});
	}
	return hash.digest('hex');
};

/** SHA-256 of mode, owner and extended attributes of users. */
export const attributesOf = async (place: Buffer, stat: fs.BigIntStats): Promise<string> => {
	const hash = createHash('sha256').update(`${stat.mode} ${stat.uid} ${stat.gid}`);
	const names = Buffer.alloc(XATTR_SIZE_MAX);
	const size = orThrow(await pooled.llistxattr(cstring(place), names, names.length), 'listxattr');
	for (const name of names.toString('latin1', 0, size).split('\0').sort()) {
		if (!OF_USERS.test(name)) continue;
		const value = await attributeOf(place, Buffer.from(name, 'latin1'));
		hash.update(`\0${name}\0`, 'latin1').update(value ?? '');
	}
	return hash.digest('hex');
};

/** The directories of these paths, each with the indexes of its paths. A character stands for a byte. */
export const byDirectory = (paths: readonly string[]): ReadonlyMap<string, readonly number[]> => {
	const found = new Map<string, number[]>();
	for (const [i, path] of paths.entries()) {
		const directory = path.slice(0, Math.max(0, path.lastIndexOf('/')));
		const indexes = found.get(directory);
		if (indexes === undefined) found.set(directory, [i]);
		else indexes.push(i);
	}
	return found;
};

/** Enough for a journal and an index. */
const OPEN_MAX = 2;

/** Files that grow at their end and are kept open: over GlusterFS, opening a file costs as much as writing to it. */
export class GrowingFiles {
	/** Descriptors by path; the one used last is at the end. */
	readonly #open = new Map<string, number>();

	/**
	 * Appends bytes to a file, which is created with `mode` if missing. It is not synced: as after any write(2) and close(2), the servers
	 * have the data.
	 * @returns the file's size afterwards
	 */
	async append(path: string, data: Uint8Array, mode: number): Promise<number> {
		const kept = this.#open.get(path);
		const fd = kept ?? (await openExistingOrNew(path, O.WRONLY | O.APPEND | O.NOFOLLOW, mode));
		this.#open.delete(path);
		this.#open.set(path, fd);
		if (this.#open.size > OPEN_MAX) await this.#close(this.#open.keys().next().value!);
		try {
			await writeAll(fd, data);
			// FUSE sends FLUSH at the close of each descriptor.
			await close(orThrow(dup(fd), `dup '${path}'`));
			const {size, nlink} = await fstat(fd);
			if (nlink > 0) return size;
		} catch (error) {
			await this.#close(path);
			throw error;
		}
		// The file was removed or replaced, and the data with it.
		await this.#close(path);
		if (kept === undefined) throw systemError('ESTALE', `removed while it was written: ${path}`);
		return this.append(path, data, mode);
	}

	async close(): Promise<void> {
		for (const path of this.#open.keys()) await this.#close(path);
	}

	async #close(path: string): Promise<void> {
		const fd = this.#open.get(path);
		this.#open.delete(path);
		if (fd !== undefined) await pooled.close(fd);
	}
}
