/**
 * Reads the mount for the follower. Each call is made in libuv's pool, and may hang with the mount. Errors are negative errnos; names are
 * bytes in latin1.
 */
import {crc32} from 'node:zlib';
import {ERRNO} from '../posix/errno.ts';
import {close as closeAtOnce, O} from '../posix/files.ts';
import {AT, AT_FDCWD, cstring, type CString} from '../posix/libc.ts';
import {checkConnection, type MountedRoot} from '../posix/mount.ts';
import {DIRENT64, nameLengthOf} from '../posix/names.ts';
import * as pooled from '../posix/pooled.ts';
import {STATX, STATX_SIZE} from '../posix/statx.ts';
import {isOfUsers, type Xattr} from '../posix/xattr.ts';
import {type FileRecord, keepAttributes, sameStamp, sizeOf, TYPE, typeOf} from './record.ts';

/** A file that changes during this many readings is unsettled; up to a page of it is read at one moment. */
export const READINGS = 3;
const PAGE_BYTES = 4096;
const PIECE_BYTES = 1 << 18;
const LIST_BYTES = 65536;
/** PATH_MAX, linux/limits.h. */
const TARGET_BYTES = 4096;

export const bytesOf = (name: string): CString => cstring(Buffer.from(name, 'latin1'));

/** A path to a name in an open directory. @param name empty: to the descriptor's file itself, if the call follows links */
export const pathIn = (fd: number, name: string): CString =>
	bytesOf(name === '' ? `/proc/self/fd/${fd}` : `/proc/self/fd/${fd}/${name}`);

/** Errors of a single name, not of the mount. */
export const isGone = (errno: number): boolean => errno === -ERRNO.ENOENT || errno === -ERRNO.ESTALE;

/**
 * @param name empty: the descriptor's file itself
 * @param isFresh asks the servers, whatever the kernel has cached
 * @returns attributes as `keepAttributes` has them
 */
export const attributesAt = async (fd: number, name: string, isFresh = false): Promise<Buffer | number> => {
	const into = Buffer.allocUnsafe(STATX_SIZE);
	const flags = AT.EMPTY_PATH | AT.SYMLINK_NOFOLLOW | AT.NO_AUTOMOUNT | (isFresh ? AT.STATX_FORCE_SYNC : 0);
	const result = await pooled.statx(fd, bytesOf(name), flags, into);
	return result < 0 ? result : keepAttributes(into);
};

export const openAt = async (directory: number, name: string, flags: number): Promise<number> =>
	pooled.openat(directory, bytesOf(name), flags | O.NOFOLLOW | O.CLOEXEC, 0);

/** As `openMountedRoot`. */
export const openRoot = async ({path, connection}: MountedRoot): Promise<number> => {
	const fd = await pooled.openat(AT_FDCWD, cstring(path), O.PATH | O.DIRECTORY | O.CLOEXEC, 0);
	if (fd < 0) return fd;
	const result = checkConnection(fd, connection);
	if (result < 0) closeAtOnce(fd);
	return result < 0 ? result : fd;
};

/**
 * Lists a directory that is open for reading, without `.` and `..`. Ends with an errno if it fails. The private mount keeps the attributes
 * that come with a part of the listing for 0.1 s only, so they are fetched before anything is done with a name.
 */
export async function* entriesOf(fd: number): AsyncGenerator<readonly [string, Buffer | number] | number> {
	const records = Buffer.allocUnsafe(LIST_BYTES);
	for (;;) {
		const size = await pooled.getdents64(fd, records);
		if (size < 0) yield size;
		if (size <= 0) return;
		const entries: Array<readonly [string, Buffer | number]> = [];
		for (let at = 0; at < size; at += records.readUInt16LE(at + DIRENT64.recordLength)) {
			const start = at + DIRENT64.name;
			const name = records.toString('latin1', start, start + nameLengthOf(records, at));
			if (name !== '.' && name !== '..') entries.push([name, await attributesAt(fd, name)]);
		}
		yield* entries;
	}
}

/** The extended attributes that users see. @param name empty: of the descriptor's file itself */
export const xattrsAt = async (fd: number, name: string): Promise<readonly Xattr[] | number> => {
	const path = pathIn(fd, name);
	const [list, get] =
		name === '' ? [pooled.listxattr, pooled.getxattr] : [pooled.llistxattr, pooled.lgetxattr];
	const names = await pooled.sized(async into => list(path, into, into.length));
	if (typeof names === 'number') return names === -ERRNO.EOPNOTSUPP ? [] : names;
	const found: Xattr[] = [];
	for (const each of names.toString('latin1').split('\0').map(bytesOf).filter(isOfUsers)) {
		const value = await pooled.sized(async into => get(path, each, into, into.length));
		if (typeof value !== 'number') found.push({name: each, value});
		else if (value !== -ERRNO.ENODATA) return value;
	}
	return found;
};

/** Takes the content that is read. */
export interface ContentSink {
	/** Called with a file's length before each reading. May throw. */
	expect(bytes: number): Promise<void>;
	/** Replaces all that was written from that offset on. */
	write(bytes: Buffer, offset: number): Promise<void>;
}

export interface ReadFile extends FileRecord {
	/** Whether the file changed all the time. The record is that of an earlier moment, so the next look finds the file changed. */
	readonly isUnsettled?: true;
}

/** @returns the content's length and checksum */
const readContent = async (
	fd: number,
	size: number,
	sink: ContentSink,
): Promise<{readonly length: number; readonly crc: number} | number> => {
	const buffer = Buffer.allocUnsafe(Math.min(size + 1, PIECE_BYTES));
	for (let length = 0, crc = 0; ;) {
		const got = await pooled.pread(fd, buffer, buffer.length, length);
		if (got < 0) return got;
		const piece = buffer.subarray(0, got);
		await sink.write(piece, length);
		crc = crc32(piece, crc);
		length += got;
		// A further read would ask the servers only to find the end, or that the file has grown. The attributes tell both.
		if (got === 0 || length >= size) return {length, crc};
	}
};

/** Reads an open regular file until its attributes are the same before and after: then it is whole. */
const readWhole = async (fd: number, sink: ContentSink): Promise<ReadFile | number> => {
	let before = await attributesAt(fd, '', true);
	for (let reading = 1; typeof before !== 'number'; reading++) {
		// The name has gone to something else since it was looked up.
		if (typeOf(before) !== TYPE.regular) return -ERRNO.ESTALE;
		await sink.expect(sizeOf(before));
		const content = await readContent(fd, sizeOf(before), sink);
		if (typeof content === 'number') return content;
		const xattrs = await xattrsAt(fd, '');
		if (typeof xattrs === 'number') return xattrs;
		const after = await attributesAt(fd, '', true);
		if (typeof after === 'number') return after;
		if (sameStamp(before, after) && content.length === sizeOf(after))
			return {statx: after, crc: content.crc, xattrs};
		if (reading === READINGS) return readPage(fd, sink, {statx: before, xattrs});
		before = after;
	}
	return before;
};

/** Reads a small file at one moment; a larger one is left to the next look. */
const readPage = async (
	fd: number,
	sink: ContentSink,
	{statx, xattrs}: Omit<FileRecord, 'crc'>,
): Promise<ReadFile | number> => {
	const buffer = Buffer.allocUnsafe(PAGE_BYTES + 1);
	const got = await pooled.pread(fd, buffer, buffer.length, 0);
	if (got < 0 || got > PAGE_BYTES) return got < 0 ? got : -ERRNO.EBUSY;
	const after = await attributesAt(fd, '', true);
	if (typeof after === 'number') return after;
	// What was written after a chmod or chown is not for those who could read the file before.
	if (statx.compare(after, STATX.uid, STATX.ino, STATX.uid, STATX.ino) !== 0) return -ERRNO.EBUSY;
	const page = buffer.subarray(0, got);
	await sink.write(page, 0);
	statx.writeBigUInt64LE(BigInt(got), STATX.size);
	return {statx, crc: crc32(page), xattrs, isUnsettled: true};
};

/**
 * Reads what has a name, unless it is a directory. The target of a symbolic link counts as its content.
 * @param statx its attributes of a moment ago
 * @returns -ESTALE when another file has got the name meanwhile
 */
export const readAt = async (
	directory: number,
	name: string,
	statx: Buffer,
	sink: ContentSink,
): Promise<ReadFile | number> => {
	if (typeOf(statx) === TYPE.regular) {
		const fd = await openAt(directory, name, O.RDONLY | O.NONBLOCK);
		if (fd < 0) return fd === -ERRNO.ELOOP ? -ERRNO.ESTALE : fd;
		try {
			return await readWhole(fd, sink);
		} finally {
			await pooled.close(fd);
		}
	}
	const buffer = Buffer.allocUnsafe(TARGET_BYTES);
	const length =
		typeOf(statx) === TYPE.symlink
			? await pooled.readlinkat(directory, bytesOf(name), buffer, buffer.length)
			: 0;
	const xattrs = await xattrsAt(directory, name);
	const after = await attributesAt(directory, name);
	if (typeof after === 'number') return after;
	if (!sameStamp(statx, after)) return -ERRNO.ESTALE;
	if (length < 0) return length;
	if (typeof xattrs === 'number') return xattrs;
	const target = buffer.subarray(0, length);
	await sink.write(target, 0);
	return {statx, crc: crc32(target), xattrs};
};

/** The bytes of content below a directory, as far as it can be read. Stops counting above `limit`. */
export const contentBytesBelow = async (
	directory: number,
	name: string,
	limit: number,
	leftOut?: string,
): Promise<number> => {
	const fd = await openAt(directory, name, O.RDONLY | O.DIRECTORY);
	if (fd < 0) return 0;
	let bytes = 0;
	for await (const entry of entriesOf(fd)) {
		if (typeof entry === 'number' || bytes > limit) break;
		const [each, statx] = entry;
		if (typeof statx === 'number' || each === leftOut) continue;
		bytes +=
			typeOf(statx) === TYPE.directory ? await contentBytesBelow(fd, each, limit - bytes) : sizeOf(statx);
	}
	await pooled.close(fd);
	return bytes;
};
