/**
 * The building blocks of a backing's calls: small synchronous file operations that return expected errors as values, paths as bytes, and
 * files that are kept open.
 */
import {createHash} from 'node:crypto';
import * as fs from 'node:fs';
import {ERRNO, errnoName} from '../posix/errno.ts';
import {flush} from '../posix/files.ts';
import {cstring} from '../posix/libc.ts';
import {ATTEMPTS, isListed, openOrCreate} from '../posix/open-or-create.ts';
import {lgetxattr, llistxattr} from '../posix/xattr.ts';

const {O_WRONLY, O_APPEND, O_CREAT, O_EXCL, O_NOFOLLOW, O_TRUNC} = fs.constants;
const CHUNK_BYTES = 65_536;
/** Less than half of Node's pool, from which such buffers are cut. */
const FIRST_CHUNK_BYTES = 2048;

/** An error as node:fs throws it. */
export const systemError = (code: string, what: string): NodeJS.ErrnoException =>
	Object.assign(new Error(`${code}: ${what}`), {code});

/** Whether an error is one of these system errors. */
export const isCode = (error: unknown, ...codes: string[]): boolean =>
	codes.includes((error as NodeJS.ErrnoException).code ?? '');

/** Runs `f`; null when the file does not exist. */
export const orNull = <T>(f: () => T): T | null => {
	try {
		return f();
	} catch (error) {
		if (isCode(error, 'ENOENT', 'ENOTDIR')) return null;
		throw error;
	}
};

/** Runs `f`; false after one of these errors. */
export const unless = (codes: readonly string[], f: () => void): boolean => {
	try {
		f();
		return true;
	} catch (error) {
		if (isCode(error, ...codes)) return false;
		throw error;
	}
};

/** What a single file gives: one in split brain (EIO), a socket (ENXIO), a device (EACCES, since the mount is `nodev`). */
const OF_ONE_FILE = ['EIO', 'ENXIO', 'EACCES'];

/**
 * One file that can't be read must not end a look at many.
 * @returns null then
 */
export const unlessBroken = <T>(look: () => T | null): T | null => {
	try {
		return look();
	} catch (error) {
		if (isCode(error, ...OF_ONE_FILE)) return null;
		throw error;
	}
};

/** Opens a file, which is made with `mode` when missing. @param flags without O_CREAT */
export const openExistingOrNew = (path: string, flags: number, mode: number): number => {
	const fd = openOrCreate(path, more => {
		try {
			return fs.openSync(path, flags | more, mode);
		} catch (error) {
			return (error as NodeJS.ErrnoException).errno ?? -ERRNO.EIO;
		}
	});
	if (fd < 0) throw systemError(errnoName(fd), `open '${path}'`);
	return fd;
};

/**
 * Creates a file under a name, unless the directory lists one that GlusterFS does not find: then some servers would get a second file.
 * (docs/adr/0076) Throws ENOTCONN in that case, as any use of the name does while too few servers have the file.
 */
export const makeUnlessDenied = <T>(path: string, make: () => T): T => {
	for (let attempt = 1; attempt <= ATTEMPTS; attempt++) {
		const isDenied = fs.lstatSync(path, {throwIfNoEntry: false}) === undefined && isListed(path) === true;
		if (!isDenied) return make();
	}
	throw systemError('ENOTCONN', `too few servers have '${path}'`);
};

/** Opens a file for as long as `f` runs. */
export const withDescriptor = <T>(path: string, flags: number, mode: number, f: (fd: number) => T): T => {
	const fd = fs.openSync(path, flags, mode);
	try {
		return f(fd);
	} finally {
		fs.closeSync(fd);
	}
};

/** Throws EFBIG when there are more bytes, EINVAL when it is no regular file. */
export const readWhole = (fd: number, maxBytes: number, path: string): Buffer => {
	const stat = fs.fstatSync(fd);
	if (!stat.isFile()) throw systemError('EINVAL', `not a regular file: ${path}`);
	const chunks: Buffer[] = [];
	for (let total = 0; ;) {
		// Most files are small, and some are read every second.
		const wanted = Math.max(FIRST_CHUNK_BYTES, Math.min(CHUNK_BYTES, Math.max(stat.size + 1, total)));
		const chunk = Buffer.allocUnsafe(Math.min(wanted, maxBytes + 1 - total));
		const n = fs.readSync(fd, chunk);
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
export const writeOver = (path: string, data: Uint8Array, mode: number, isNew = false): void => {
	const fd = isNew
		? fs.openSync(path, O_WRONLY | O_CREAT | O_EXCL | O_NOFOLLOW, mode)
		: openExistingOrNew(path, O_WRONLY | O_TRUNC | O_NOFOLLOW, mode);
	try {
		for (let at = 0; at < data.length;) at += fs.writeSync(fd, data, at);
	} finally {
		fs.closeSync(fd);
	}
};

/** Creates a file that must not exist, writes it and syncs it. */
export const writeNew = (path: string, data: string | Uint8Array, mode: number): void =>
	withDescriptor(path, O_WRONLY | O_CREAT | O_EXCL | O_NOFOLLOW, mode, fd => {
		fs.writeFileSync(fd, data);
		// Exactly this mode, whatever the umask.
		fs.fchmodSync(fd, mode);
		fs.fsyncSync(fd);
	});

/** Gives a file or symbolic link its name by link(2). @returns false when something else has that name */
export const moveLink = (source: string, target: string): boolean => {
	if (!unless(['EEXIST'], () => makeUnlessDenied(target, () => fs.linkSync(source, target)))) {
		const [ours, found] = [source, target].map(path => fs.lstatSync(path, {bigint: true}));
		// The same file: an earlier attempt was cut off in between.
		if (ours!.ino !== found!.ino) return false;
	}
	fs.unlinkSync(source);
	return true;
};

/** The mode of a directory that only reserves a name. */
const CLAIMED = 0o000;

/**
 * Renames a directory to a free name: an empty one reserves it, and rename(2) replaces that.
 * @returns false when something else has the name
 */
export const moveDirectory = (source: string, target: string): boolean => {
	if (!unless(['EEXIST'], () => makeUnlessDenied(target, () => fs.mkdirSync(target, {mode: CLAIMED})))) {
		const found = fs.lstatSync(target);
		// An earlier attempt has reserved the name and was cut off. rename(2) makes sure that the directory is empty.
		if (!found.isDirectory() || (found.mode & 0o7777) !== CLAIMED) return false;
	}
	return unless(['ENOTEMPTY', 'EEXIST'], () => fs.renameSync(source, target));
};

/** Whether the file does not exist, or the path leads through something that is no directory, such as a symbolic link. */
export const isMissing = (errno: number): boolean =>
	errno === -ERRNO.ENOENT || errno === -ERRNO.ENOTDIR || errno === -ERRNO.ELOOP || errno === -ERRNO.ESTALE;

/** XATTR_SIZE_MAX and XATTR_LIST_MAX, linux/limits.h. */
export const XATTR_SIZE_MAX = 65_536;
const HASHED_AT_ONCE_BYTES = 1 << 20;
/** Attributes that users may set; the other namespaces belong to GlusterFS and the kernel. */
const OF_USERS = /^(user|security)\./;

const isGone = (result: number): boolean => result === -ERRNO.ENODATA || result === -ERRNO.ENOENT;

/** An extended attribute; null when there is none, or no such file. */
export const attributeOf = (place: Buffer, name: Buffer): Buffer | null => {
	const into = Buffer.alloc(XATTR_SIZE_MAX);
	const size = lgetxattr(cstring(place), cstring(name), into);
	if (size >= 0) return into.subarray(0, size);
	if (isGone(size)) return null;
	throw systemError(errnoName(size), `getxattr ${name.toString()}`);
};

/** SHA-256 of the content of a file or the target of a symbolic link; for a directory or a device, its type. */
export const contentOf = (place: Buffer, stat: fs.BigIntStats): string => {
	const hash = createHash('sha256');
	if (stat.isSymbolicLink()) hash.update(fs.readlinkSync(place, {encoding: 'buffer'}));
	else if (!stat.isFile()) return `${stat.mode >> 12n}:${stat.rdev}`;
	else {
		const chunk = Buffer.allocUnsafe(HASHED_AT_ONCE_BYTES);
		const fd = fs.openSync(place, fs.constants.O_RDONLY | fs.constants.O_NOFOLLOW | fs.constants.O_NONBLOCK);
		try {
			for (let n = 1; n > 0;) {
				n = fs.readSync(fd, chunk);
				hash.update(chunk.subarray(0, n));
			}
		} finally {
			fs.closeSync(fd);
		}
	}
	return hash.digest('hex');
};

/** SHA-256 of mode, owner and extended attributes of users. */
export const attributesOf = (place: Buffer, stat: fs.BigIntStats): string => {
	const hash = createHash('sha256').update(`${stat.mode} ${stat.uid} ${stat.gid}`);
	const names = Buffer.alloc(XATTR_SIZE_MAX);
	const size = llistxattr(cstring(place), names);
	if (size < 0) throw systemError(errnoName(size), 'listxattr');
	for (const name of names.toString('latin1', 0, size).split('\0').sort()) {
		if (!OF_USERS.test(name)) continue;
		const value = attributeOf(place, Buffer.from(name, 'latin1'));
		hash.update(`\0${name}\0`, 'latin1').update(value ?? '');
	}
	return hash.digest('hex');
};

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
	append(path: string, data: Uint8Array, mode: number): number {
		const kept = this.#open.get(path);
		const fd = kept ?? openExistingOrNew(path, O_WRONLY | O_APPEND | O_NOFOLLOW, mode);
		this.#open.delete(path);
		this.#open.set(path, fd);
		if (this.#open.size > OPEN_MAX) this.#close(this.#open.keys().next().value!);
		try {
			for (let at = 0; at < data.length;) at += fs.writeSync(fd, data, at);
			const flushed = flush(fd);
			if (flushed < 0) throw systemError(errnoName(flushed), `close '${path}'`);
			const {size, nlink} = fs.fstatSync(fd);
			if (nlink > 0) return size;
		} catch (error) {
			this.#close(path);
			throw error;
		}
		// The file was removed or replaced, and the data with it.
		this.#close(path);
		if (kept === undefined) throw systemError('ESTALE', `removed while it was written: ${path}`);
		return this.append(path, data, mode);
	}

	close(): void {
		for (const path of this.#open.keys()) this.#close(path);
	}

	#close(path: string): void {
		const fd = this.#open.get(path);
		this.#open.delete(path);
		// By node:fs, which closes what it has opened when its thread ends.
		if (fd !== undefined) unless(['ENOTCONN', 'EIO'], () => fs.closeSync(fd));
	}
}
