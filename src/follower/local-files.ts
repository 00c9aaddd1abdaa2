/** Describes, syncs and removes a follower's files. Local users may own the directories, and change them at any time. */
import {createHash, hash} from 'node:crypto';
import * as fs from 'node:fs';
import {entryPath, ResolvedPath} from '../system/backing/beneath.ts';
import {HekafsError} from '../system/errors.ts';
import {hasErrorCode} from '../system/posix/errno.ts';
import {O} from '../system/posix/files.ts';
import {S_IFDIR, S_IFMT} from '../system/posix/statx.ts';
import {assumeBytePath, type BytePath, joinPath, pathToBytes} from '../system/util/byte-path.ts';
import {withFile} from '../system/util/replace-file.ts';

const CHUNK_BYTES = 1 << 16;
export const S_ISGID = 0o2000;

/** A file on the disk is not the one that the follower has written. */
export class LocalEditError extends HekafsError {
	readonly path: BytePath;

	constructor(path: BytePath) {
		super('HEKAFS_CONFLICT', 'the files were changed locally');
		this.path = path;
	}
}

/** What a release says about a path. */
export interface LocalState {
	/** The type and the permission bits. */
	readonly mode: number;
	readonly uid: number;
	readonly gid: number;
	/** The digest of a file's content, or a link's target. Empty for other types. */
	readonly content: string;
}

/** A state, and if it was seen on the disk, the attributes that spare reading the file again. */
export interface LocalEntry extends LocalState {
	/** Changes when a file is replaced or written, but not when it is renamed. */
	readonly identity?: string;
	readonly ctimeMs?: number;
	readonly mtimeMs?: number;
}

export const isDirectory = (entry: LocalState | undefined): boolean =>
	entry !== undefined && (entry.mode & S_IFMT) === S_IFDIR;

/** Whether two entries have the same type and content. */
export const hasSameContent = (a: LocalState | undefined, b: LocalState): boolean =>
	a?.content === b.content && (a.mode & S_IFMT) === (b.mode & S_IFMT);

export const isSameState = (a: LocalState | undefined, b: LocalState): boolean =>
	a?.content === b.content && a.mode === b.mode && a.uid === b.uid && a.gid === b.gid;

/** Returns a mode that is safe with any group: the group and the others keep only the permissions that both have. */
export const removeGroupAccess = (mode: number): number =>
	(mode & ~0o077) | (((mode >> 3) & mode & 0o7) * 0o011);

/** Returns the argument for a system call on a path below a directory. */
export const locate = (directory: string, path: BytePath): Buffer =>
	Buffer.concat([Buffer.from(path === '' ? directory : `${directory}/`), pathToBytes(path)]);

/**
 * Opens the parent of a path without following a link.
 * @throws LocalEditError if the parent is no longer a directory of the follower.
 */
export const resolvePath = (root: string, path: BytePath): ResolvedPath => {
	try {
		return new ResolvedPath(root, pathToBytes(path));
	} catch (error) {
		throw hasErrorCode(error, 'ENOENT', 'ENOTDIR', 'EACCES') ? new LocalEditError(path) : error;
	}
};

export const describeStats = (stats: fs.Stats, content: string): Required<LocalEntry> => {
	const {mode, uid, gid, ino, size, mtimeMs, ctimeMs} = stats;
	return {mode, uid, gid, content, ctimeMs, mtimeMs, identity: `${ino} ${size} ${mtimeMs}`};
};

const digestStream = (chunks: Iterable<Uint8Array>): string => {
	const digest = createHash('sha256');
	for (const chunk of chunks) digest.update(chunk);
	return digest.digest('base64');
};

/** Creating a Hash costs more than hashing a small file. */
export const digestChunks = (chunks: readonly Uint8Array[]): string =>
	chunks.length === 1 ? hash('sha256', chunks[0]!, 'base64') : digestStream(chunks);

function* readChunks(file: Buffer): Generator<Buffer> {
	const fd = fs.openSync(file, O.RDONLY | O.NOFOLLOW | O.NONBLOCK);
	try {
		const chunk = Buffer.allocUnsafe(Math.min(CHUNK_BYTES, fs.fstatSync(fd).size));
		for (let length; (length = fs.readSync(fd, chunk)) > 0;) yield chunk.subarray(0, length);
	} finally {
		fs.closeSync(fd);
	}
}

/** Returns undefined if a file is unreadable, or was replaced meanwhile. */
const tryToRead = <T>(read: () => T): T | undefined => {
	try {
		return read();
	} catch (error) {
		if (hasErrorCode(error, 'ENOENT', 'ENOTDIR', 'EACCES', 'ELOOP', 'EINVAL', 'EISDIR')) return undefined;
		throw error;
	}
};

/** Lists a directory; nothing if it is missing or unreadable. */
export const listNames = (directory: Buffer | string): BytePath[] =>
	tryToRead(() => fs.readdirSync(directory, 'latin1').map(assumeBytePath)) ?? [];

/**
 * Describes a name without following a link.
 * @param known What the name is expected to be. A file that has not changed since that was seen is not read.
 * @returns Undefined if the name is missing.
 * @throws The system error.
 */
export const describeFile = (file: Buffer, known?: LocalEntry): Required<LocalEntry> | undefined => {
	const stats = tryToRead(() => fs.lstatSync(file, {throwIfNoEntry: false}));
	if (stats === undefined) return undefined;
	const found = describeStats(stats, '');
	if (stats.isSymbolicLink())
		return {...found, content: tryToRead(() => fs.readlinkSync(file, 'latin1')) ?? ''};
	if (!stats.isFile()) return found;
	const same = (known?.identity ?? found.identity) === found.identity ? known : undefined;
	if (same?.ctimeMs === found.ctimeMs) return {...found, content: same.content};
	// The mode of a file can deny its owner access.
	return {...found, content: tryToRead(() => digestStream(readChunks(file))) ?? same?.content ?? ''};
};

/** Calls `use` with a path that refers to a directory whatever happens to its name. A link is not followed. */
export const withDirectory = <T>(directory: Buffer, use: (pinned: Buffer) => T): T =>
	withFile(directory, O.PATH | O.DIRECTORY | O.NOFOLLOW, fd => use(Buffer.from(`/proc/self/fd/${fd}`)));

/** Returns the directory of a path that `locate` or `resolvePath` has made. */
export const getDirectoryOf = (file: Buffer): Buffer => file.subarray(0, file.lastIndexOf('/'));

/** The errors of a name that belongs to another user or mount, or that another program is changing. */
const UNREMOVABLE = ['EACCES', 'EPERM', 'EROFS', 'EBUSY', 'EXDEV', 'ENOTEMPTY', 'ENOTDIR', 'EISDIR'] as const;

/**
 * Removes as much of a name and its contents as this process may. It follows no link, and enters no other filesystem.
 * It renames no directory, which overlayfs refuses for those of a lower layer.
 * @param path Of `file`, for `removeLeaf`.
 * @param removeLeaf Removes anything but a directory.
 * @returns Whether the name is gone.
 * @throws The system error, except those of permissions.
 */
export const removeFiles = (
	file: Buffer,
	path: BytePath = '',
	removeLeaf: (file: Buffer, path: BytePath) => void = leaf => fs.unlinkSync(leaf),
): boolean => {
	try {
		const stats = fs.lstatSync(file);
		if (!stats.isDirectory()) {
			removeLeaf(file, path);
			return true;
		}
		if (stats.dev !== fs.statSync(getDirectoryOf(file)).dev) return false;
		withDirectory(file, pinned => {
			if (stats.uid === process.geteuid!() && (stats.mode & 0o700) !== 0o700)
				fs.chmodSync(pinned, stats.mode | 0o700);
			for (const name of listNames(pinned))
				removeFiles(entryPath(pinned, pathToBytes(name)), joinPath(path, name), removeLeaf);
		});
		fs.rmdirSync(file);
		return true;
	} catch (error) {
		if (hasErrorCode(error, 'ENOENT')) return true;
		if (hasErrorCode(error, ...UNREMOVABLE)) return false;
		throw error;
	}
};
