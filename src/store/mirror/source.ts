/**
 * Reads the mount on behalf of the updater. Every call runs in libuv's pool and can hang with the mount.
 */
import {crc32} from 'node:zlib';
import {STAT_ATTEMPTS, mayBeStale} from '../../gluster/stale-attributes.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {close as closeAtOnce, O} from '../../system/posix/files.ts';
import {AT, AT_FDCWD, cstring, type CString, toCString, EMPTY_PATH} from '../../system/posix/libc.ts';
import {checkConnection, type MountedRoot} from '../../system/posix/mount.ts';
import {parseDirents} from '../../system/posix/names.ts';
import * as pooled from '../../system/posix/pooled.ts';
import {
	STATX,
	STATX_SIZE,
	S_IFLNK,
	S_IFREG,
	getFileType,
	statx as statxAtOnce,
} from '../../system/posix/statx.ts';
import {isUserVisibleXattr, type Xattr} from '../../system/posix/xattr.ts';
import {procFdPath} from '../../system/posix/blocking.ts';
import {assumeBytePath, type BytePath, pathToBytes, toBytePath} from '../../system/util/byte-path.ts';
import {type FileRecord, normalizeStatx, isSameVersion, getSize} from './record.ts';

/** A file that changes during this many reads is unstable. If it fits into a page, it is read with one atomic call. */
export const READ_ATTEMPTS = 3;
const PAGE_BYTES = 4096;
const CHUNK_BYTES = 1 << 18;
const LIST_BYTES = 65536;
const SEEK_DATA = 3;
/** PATH_MAX, linux/limits.h. */
const TARGET_BYTES = 4096;

/**
 * Returns a path to a name in an open directory.
 * @param name Empty for the descriptor's own file, which requires a call that follows symbolic links.
 */
export const buildFdPath = (fd: number, name: BytePath): CString =>
	procFdPath(fd, name === '' ? undefined : pathToBytes(name));

/** Whether a negative errno means that one name has vanished, as opposed to a failure of the mount. */
export const isGone = (errno: number): boolean => errno === Errno.ENOENT || errno === Errno.ESTALE;

/**
 * Stats a name without following symbolic links.
 * @param name Empty for the descriptor's own file.
 * @param isFresh Bypass the kernel's attribute cache.
 * @returns A `struct statx` as from `normalizeStatx`.
 */
export const statAt = async (fd: number, name: BytePath, isFresh = false): Promise<Buffer | Errno> => {
	const [cached, into] = [Buffer.allocUnsafe(STATX_SIZE), Buffer.allocUnsafe(STATX_SIZE)];
	const stat = async (flags: number): Promise<0 | Errno> =>
		pooled.statx(fd, toCString(name), AT.EMPTY_PATH | AT.SYMLINK_NOFOLLOW | AT.NO_AUTOMOUNT | flags, into);
	// The kernel answers this from memory.
	const isCached =
		name === '' && statxAtOnce(fd, EMPTY_PATH, AT.EMPTY_PATH | AT.STATX_DONT_SYNC, cached) === 0;
	let result = await stat(isFresh && name === '' ? AT.STATX_FORCE_SYNC : 0);
	// The kernel ignores the attributes of a lookup that overlaps with an earlier one, but not those of the next.
	if (result === 0 && isFresh && name !== '') result = await stat(0);
	for (
		let attempt = 1;
		result === 0 && isCached && attempt < STAT_ATTEMPTS && mayBeStale(cached, into);
		attempt++
	)
		result = await stat(AT.STATX_FORCE_SYNC);
	return isErrno(result) ? result : normalizeStatx(into);
};

/** Opens a name with O_NOFOLLOW and O_CLOEXEC. Returns a descriptor or a negative errno. */
export const openAt = async (directory: number, name: BytePath, flags: number): Promise<number> =>
	pooled.openat(directory, toCString(name), flags | O.NOFOLLOW | O.CLOEXEC, 0);

/** The recent attributes of an entry, and the O_PATH descriptor from which they were read, if any. */
export interface SourceEntry {
	readonly statx: Buffer;
	readonly fd?: number | undefined;
}

/** Like `statAt`, but also opens the entry with O_PATH, so that reading it needs no second lookup on all servers. */
export const lookUp = async (
	directory: number,
	name: BytePath,
	isFresh: boolean,
): Promise<Disposable & {readonly statx: Buffer | Errno; readonly fd?: number}> => {
	const fd = await openAt(directory, name, O.PATH);
	if (isErrno(fd)) return {statx: fd, [Symbol.dispose]: () => undefined};
	return {fd, statx: await statAt(fd, '', isFresh), [Symbol.dispose]: () => void closeAtOnce(fd)};
};

/** Opens a mount's root with O_PATH and checks its FUSE connection. Returns a descriptor or a negative errno. */
export const openRoot = async ({path, connection}: MountedRoot): Promise<number> => {
	const fd = await pooled.openat(AT_FDCWD, cstring(path), O.PATH | O.DIRECTORY | O.CLOEXEC, 0);
	if (isErrno(fd)) return fd;
	const result = checkConnection(fd, connection);
	if (result < 0) closeAtOnce(fd);
	return isErrno(result) ? result : fd;
};

/**
 * Lists a directory that is open for reading, without `.` and `..`. Unlike readdir(3), this does not take ENOENT for the
 * end of the directory.
 */
export const readNames = async (fd: number): Promise<readonly BytePath[] | Errno> => {
	const records = Buffer.allocUnsafe(LIST_BYTES);
	const names: BytePath[] = [];
	for (;;) {
		const size = await pooled.getdents64(fd, records);
		if (isErrno(size)) return size;
		if (size === 0) return names.filter(name => name !== '.' && name !== '..');
		for (const [bytes] of parseDirents(records, size)) names.push(toBytePath(bytes));
	}
};

/**
 * Reads the xattrs that are visible to users, or returns a negative errno.
 * @param fd May be opened with O_PATH. A symbolic link is then not followed.
 */
export const readXattrsAt = async (fd: number): Promise<readonly Xattr[] | Errno> => {
	const path = procFdPath(fd);
	const names = await pooled.readXattrBytes(async into => pooled.listxattr(path, into, into.length));
	if (isErrno(names)) return names === Errno.EOPNOTSUPP ? [] : names;
	const found: Xattr[] = [];
	for (const each of names
		.toString('latin1')
		.split('\0')
		.map(assumeBytePath)
		.map(toCString)
		.filter(isUserVisibleXattr)) {
		const value = await pooled.readXattrBytes(async into => pooled.getxattr(path, each, into, into.length));
		if (!isErrno(value)) found.push({name: each, value});
		else if (value !== Errno.ENODATA) return value;
	}
	return found;
};

/** Receives the content that is read. */
export interface ContentSink {
	/** Called with the file's size before each attempt. May throw. */
	expect(bytes: number): Promise<void>;
	/** Writes at an offset, discarding everything previously written from there on. */
	write(bytes: Buffer, offset: number): Promise<void>;
}

/** Whether a buffer is not empty and has only zeros. */
export const isZeroed = (bytes: Buffer): boolean =>
	bytes[0] === 0 && bytes.subarray(1).equals(bytes.subarray(0, -1));

/** Returns where the hole at an offset ends; the offset itself if there is none, or if lseek(2) fails. */
const findHoleEnd = async (fd: number, offset: number, size: number): Promise<number> => {
	const found = await pooled.lseek(fd, offset, SEEK_DATA);
	return found === Errno.ENXIO ? size : Math.max(found, offset);
};

/** Copies a file's content to the sink, without reading large holes. Returns its length and checksum. */
const readContent = async (
	fd: number,
	size: number,
	sink: ContentSink,
): Promise<{readonly length: number; readonly crc: number} | Errno> => {
	const buffer = Buffer.allocUnsafe(Math.min(size + 1, CHUNK_BYTES));
	for (let length = 0, crc = 0, holeEnd = 0; ;) {
		// In a hole, the buffer still has the zeros of the last read.
		const isHole = length + buffer.length <= holeEnd;
		const got = isHole ? buffer.length : await pooled.pread(fd, buffer, buffer.length, length);
		if (isErrno(got)) return got;
		const chunk = buffer.subarray(0, got);
		await sink.write(chunk, length);
		crc = crc32(chunk, crc);
		length += got;
		// Skip the read that would only find the end of the file or further growth. The next stat reveals both.
		if (got === 0 || length >= size) return {length, crc};
		if (!isHole && got === buffer.length && isZeroed(chunk)) holeEnd = await findHoleEnd(fd, length, size);
	}
};

/** Reads an open regular file repeatedly until its attributes are the same before and after. */
const readUntilStable = async (fd: number, sink: ContentSink): Promise<FileRecord | Errno> => {
	// Cached attributes suffice: outdated ones only cause another attempt.
	let before = await statAt(fd, '');
	for (let attempt = 1; !isErrno(before); attempt++) {
		// The file was replaced since the lookup.
		if (getFileType(before) !== S_IFREG) return Errno.ESTALE;
		await sink.expect(getSize(before));
		const content = await readContent(fd, getSize(before), sink);
		if (isErrno(content)) return content;
		const xattrs = await readXattrsAt(fd);
		if (isErrno(xattrs)) return xattrs;
		const after = await statAt(fd, '', true);
		if (isErrno(after)) return after;
		if (isSameVersion(before, after) && content.length === getSize(after))
			return {statx: after, crc: content.crc, xattrs};
		if (attempt === READ_ATTEMPTS) return readPage(fd, sink, {statx: before, xattrs});
		before = after;
	}
	return before;
};

/**
 * Reads a file of up to one page atomically. The record has the earlier attributes, so the next scan reads it again.
 * Returns -EBUSY for a larger file.
 */
const readPage = async (
	fd: number,
	sink: ContentSink,
	{statx, xattrs}: Omit<FileRecord, 'crc'>,
): Promise<FileRecord | Errno> => {
	const buffer = Buffer.allocUnsafe(PAGE_BYTES + 1);
	const got = await pooled.pread(fd, buffer, buffer.length, 0);
	if (got < 0 || got > PAGE_BYTES) return isErrno(got) ? got : Errno.EBUSY;
	const after = await statAt(fd, '', true);
	if (isErrno(after)) return after;
	// Content written after a chmod or chown must not be served under the old permissions.
	if (statx.compare(after, STATX.uid, STATX.ino, STATX.uid, STATX.ino) !== 0) return Errno.EBUSY;
	const page = buffer.subarray(0, got);
	await sink.write(page, 0);
	statx.writeBigUInt64LE(BigInt(got), STATX.size);
	return {statx, crc: crc32(page), xattrs};
};

/**
 * Reads any entry except a directory. The target of a symbolic link counts as its content.
 * @param statx The entry's recent attributes.
 * @param pathFd As in `SourceEntry`. Used only for a regular file.
 * @returns Its record, or a negative errno: -ESTALE if it has another type by now, -EBUSY if it keeps changing.
 */
export const readEntry = async (
	directory: number,
	name: BytePath,
	statx: Buffer,
	sink: ContentSink,
	pathFd?: number,
): Promise<FileRecord | Errno> => {
	if (getFileType(statx) === S_IFREG) {
		const flags = O.RDONLY | O.NONBLOCK | O.CLOEXEC;
		const fd = await (pathFd === undefined
			? openAt(directory, name, flags)
			: pooled.openat(AT_FDCWD, procFdPath(pathFd), flags, 0));
		if (isErrno(fd)) return fd === Errno.ELOOP ? Errno.ESTALE : fd;
		try {
			return await readUntilStable(fd, sink);
		} finally {
			await pooled.close(fd);
		}
	}
	// `statx` can be from a lookup, and so have the times of a replaced entry (GLUSTER.md G40).
	using entry = await lookUp(directory, name, true);
	if (isErrno(entry.statx)) return entry.statx;
	if (getFileType(entry.statx) !== getFileType(statx)) return Errno.ESTALE;
	const buffer = Buffer.allocUnsafe(TARGET_BYTES);
	const length =
		getFileType(statx) === S_IFLNK
			? await pooled.readlinkat(entry.fd!, EMPTY_PATH, buffer, buffer.length)
			: 0;
	const xattrs = await readXattrsAt(entry.fd!);
	if (isErrno(length)) return length;
	if (isErrno(xattrs)) return xattrs;
	const target = buffer.subarray(0, length);
	await sink.write(target, 0);
	return {statx: entry.statx, crc: crc32(target), xattrs};
};
