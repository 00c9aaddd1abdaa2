/**
 * The mirror on disk (ADR-0025). `tree/` holds the filesystem's names and contents as directories and regular files
 * that only root can access. New entries are staged next to it, synced, and renamed into place, so after a power
 * failure each name has either its old or its new file.
 * Failures are thrown as system errors.
 */
import {randomBytes} from 'node:crypto';
import * as fs from 'node:fs';
import {mkdir, readdir, rmdir, unlink} from 'node:fs/promises';
import {promisify} from 'node:util';
import {crc32} from 'node:zlib';
import {fsync, open, orNull, orThrow, readInto} from '../backing/files.ts';
import {Errno, hasErrorCode, isErrno} from '../posix/errno.ts';
import {close, O, openat} from '../posix/files.ts';
import {AT_FDCWD} from '../posix/libc.ts';
import {fsetxattr, getxattr, XATTR_SIZE_MAX} from '../posix/xattr.ts';
import {S_IFDIR} from '../posix/statx.ts';
import {descend} from '../posix/blocking.ts';
import {assumeBytePath, type BytePath, splitNames, toBytePath} from '../util/byte-path.ts';
import {
	type MirrorMetadata,
	decodeFileRecord,
	encodeMetadata,
	encodeFileRecord,
	METADATA_XATTR,
	readMirrorMetadata,
	type FileRecord,
	RECORD_XATTR,
	getSize,
	MIRROR_TREE_NAME,
	getFileType,
} from './record.ts';
import {statAt, toCString, openAt, buildFdPath} from './source.ts';

const write = promisify(fs.write);
const ftruncate = promisify(fs.ftruncate);

const CHUNK_BYTES = 1 << 18;
/** A record of this size fits on every filesystem with xattrs; ext4 has one block for all xattrs of a file. */
const RECORD_FITS_BYTES = 2048;
const TOO_LONG = new Set<0 | Errno>([Errno.ENOSPC, Errno.E2BIG, Errno.ERANGE]);

const scratch = Buffer.allocUnsafeSlow(XATTR_SIZE_MAX);

/**
 * Reads a file's record. Synchronous, because a scan reads every record and the thread pool costs more than the call.
 * @param name Empty for the descriptor's own file.
 * @returns undefined if the name does not exist or its record is corrupt.
 */
export const readRecordAt = (fd: number, name: BytePath): FileRecord | undefined =>
	decodeFileRecord(scratch.subarray(0, Math.max(0, getxattr(buildFdPath(fd, name), RECORD_XATTR, scratch))));

/** Opens a directory of the mirror. Returns a descriptor or a negative errno. */
export const openSubdirectory = (directory: number, name: BytePath): number =>
	openat(directory, toCString(name), O.RDONLY | O.DIRECTORY | O.NOFOLLOW | O.CLOEXEC);

/** Whether a mirrored file's content matches the checksum in its record. */
export const isContentIntact = async (
	directory: number,
	name: BytePath,
	{statx, crc}: FileRecord,
): Promise<boolean> => {
	const fd = await openAt(directory, name, O.RDONLY);
	if (fd < 0) return false;
	const buffer = Buffer.allocUnsafe(Math.min(getSize(statx) + 1, CHUNK_BYTES));
	let checksum = 0;
	try {
		for (let got = buffer.length; got === buffer.length; checksum = crc32(buffer.subarray(0, got), checksum))
			got = await readInto(fd, buffer, null);
		return checksum === crc;
	} catch {
		// A read error counts as corruption.
		return false;
	} finally {
		close(fd);
	}
};

/** Lists the names in an open directory. */
export const listNames = async (directory: number): Promise<BytePath[]> =>
	(await readdir(buildFdPath(directory, ''), 'latin1')).map(assumeBytePath);

/** Stores a record on a file or directory. Omits the users' xattrs if they do not fit. */
export const setRecord = (fd: number, record: FileRecord): void => {
	const bytes = encodeFileRecord(record);
	const result = fsetxattr(fd, RECORD_XATTR, bytes);
	if (TOO_LONG.has(result) && bytes.length > RECORD_FITS_BYTES) setRecord(fd, {...record, xattrs: undefined});
	else orThrow(result, 'setxattr');
};

/** An open file or directory that is to be renamed into the tree. */
export class StagedEntry {
	readonly fd: number;
	/** Its current path. */
	readonly path: Buffer;
	/** For a file: the number of bytes written. */
	length = 0;
	isPlaced = false;

	constructor(fd: number, path: Buffer) {
		this.fd = fd;
		this.path = path;
	}

	/** Implements `ContentSink.write`. */
	async write(bytes: Buffer, offset: number): Promise<void> {
		if (offset < this.length) await ftruncate(this.fd, offset);
		for (let done = 0; done < bytes.length;)
			done += (await write(this.fd, bytes, done, bytes.length - done, offset + done)).bytesWritten;
		this.length = offset + bytes.length;
	}
}

/**
 * Modifies the mirror on disk. Each change to the tree completes within one turn of the event loop, so the follower
 * can check just before it that the mirror is not being served, and serving cannot start in the middle of it.
 */
export class MirrorStore {
	readonly #directory: string;
	readonly #onChanged: () => void;
	/**
	 * Prefix of this process's temporary names. Any other name next to the tree is left over from an earlier process.
	 */
	readonly #prefix = `new-${randomBytes(4).toString('hex')}-`;
	#nameCounter = 0;
	/** Directories of the tree with changes that may not be on disk yet. */
	readonly #unsynced = new Set<BytePath>();
	/** The number of names and content bytes in the tree and in staged directories. */
	files = 0;
	bytes = 0;

	/** @param onChanged Called whenever there is more to sync. */
	constructor(directory: string, onChanged = (): void => undefined) {
		this.#directory = directory;
		this.#onChanged = onChanged;
	}

	/** Creates the mirror's directory with mode 0700, and removes leftovers of earlier processes. */
	async prepare(): Promise<void> {
		await mkdir(this.#directory, {recursive: true, mode: 0o700});
		if ((fs.statSync(this.#directory).mode & 0o077) !== 0) fs.chmodSync(this.#directory, 0o700);
		for (const name of await readdir(this.#directory, 'latin1'))
			if (name !== MIRROR_TREE_NAME && !name.startsWith(this.#prefix))
				await this.#removeAll(AT_FDCWD, this.#siblingPath(name));
	}

	/** Opens the directory that contains the tree. */
	async openTop(): Promise<number> {
		return open(this.#directory, O.RDONLY | O.DIRECTORY);
	}

	/** Opens a directory by its path in the tree. Returns a descriptor or a negative errno. */
	openInTree(path: BytePath): number {
		const names = splitNames(path).map(toCString);
		return descend(openSubdirectory(AT_FDCWD, this.#siblingPath(MIRROR_TREE_NAME)), names, O.RDONLY);
	}

	/**
	 * Runs `use` with a temporary file or directory, which is removed afterwards unless `use` has put it into the tree.
	 */
	async withStagedEntry<T>(kind: 'file' | 'directory', use: (staged: StagedEntry) => Promise<T>): Promise<T> {
		const path = toCString(this.#newName());
		if (kind === 'directory') await mkdir(path, 0o700);
		const flags = kind === 'file' ? O.WRONLY | O.CREAT | O.EXCL : O.RDONLY | O.DIRECTORY;
		const staged = new StagedEntry(await open(path, flags, 0o600), path);
		if (kind === 'directory') this.files++;
		try {
			return await use(staged);
		} finally {
			close(staged.fd);
			if (kind === 'directory') await this.#discard(toBytePath(path));
			else if (!staged.isPlaced) await orNull(unlink(path));
		}
	}

	/**
	 * Renames a staged entry, or a directory from elsewhere in the tree, to `name` in an open directory. Replaces any
	 * existing entry.
	 * @param path The open directory's path in the tree.
	 */
	async put(staged: StagedEntry, directory: number, path: BytePath, name: BytePath): Promise<void> {
		const target = buildFdPath(directory, name);
		const [old, own] = [fs.lstatSync(target, {throwIfNoEntry: false}), fs.fstatSync(staged.fd)];
		// rename(2) only replaces a file with a file. The name is briefly missing, but the mirror is not being served
		// then.
		const mustMoveAside = old !== undefined && (old.isDirectory() || own.isDirectory());
		const aside = this.#newName();
		if (mustMoveAside) fs.renameSync(target, toCString(aside));
		try {
			fs.renameSync(staged.path, target);
		} catch (error) {
			if (mustMoveAside) fs.renameSync(toCString(aside), target);
			throw error;
		}
		staged.isPlaced = true;
		this.markUnsynced(path);
		if (own.isFile()) this.#count(1, own.size);
		if (mustMoveAside) await this.#discard(aside);
		else if (old !== undefined) this.#count(-1, -old.size);
	}

	/**
	 * Recursively removes a name from an open directory.
	 * @param path The open directory's path in the tree.
	 */
	async remove(directory: number, path: BytePath, name: BytePath): Promise<void> {
		const aside = this.#newName();
		try {
			fs.renameSync(buildFdPath(directory, name), toCString(aside));
		} catch (error) {
			if (hasErrorCode(error, 'ENOENT')) return;
			throw error;
		}
		this.markUnsynced(path);
		await this.#discard(aside);
	}

	/** Marks a directory of the tree as needing a sync. */
	markUnsynced(path: BytePath): void {
		this.#unsynced.add(path);
		this.#onChanged();
	}

	/** Syncs all changes to disk, followed by the metadata that describes them. */
	async sync(metadata: MirrorMetadata): Promise<void> {
		const paths = [...this.#unsynced];
		this.#unsynced.clear();
		for (const path of paths) await this.#syncDirectory(path, () => undefined);
		await this.#syncDirectory('', root => {
			// The tree may have been replaced by another filesystem's tree.
			if (readMirrorMetadata(this.#directory)?.filesystem === metadata.filesystem)
				writeMetadata(root, metadata);
		});
	}

	async #syncDirectory(path: BytePath, before: (fd: number) => void): Promise<void> {
		const fd = this.openInTree(path);
		// The directory was moved or removed since.
		if (fd < 0) return;
		try {
			before(fd);
			await fsync(fd);
		} finally {
			close(fd);
		}
	}

	/** @param name ASCII, or read as `latin1`. */
	#siblingPath(name: string): BytePath {
		return assumeBytePath(`${toBytePath(Buffer.from(this.#directory))}/${name}`);
	}

	#newName(): BytePath {
		return this.#siblingPath(`${this.#prefix}${++this.#nameCounter}`);
	}

	#count(files: number, bytes: number): void {
		this.files += files;
		this.bytes += bytes;
	}

	async #discard(path: BytePath): Promise<void> {
		await this.#removeAll(AT_FDCWD, path, size => this.#count(-1, -size));
	}

	/** Uses descriptors, because a path in the tree can exceed PATH_MAX. */
	async #removeAll(directory: number, name: BytePath, onRemoved?: (size: number) => void): Promise<void> {
		const statx = await statAt(directory, name);
		if (isErrno(statx)) return;
		const isDirectory = getFileType(statx) === S_IFDIR;
		if (isDirectory) {
			const fd = orThrow(openSubdirectory(directory, name), 'open');
			try {
				for (const each of await listNames(fd)) await this.#removeAll(fd, each, onRemoved);
			} finally {
				close(fd);
			}
		}
		await (isDirectory ? rmdir : unlink)(
			directory === AT_FDCWD ? toCString(name) : buildFdPath(directory, name),
		);
		onRemoved?.(isDirectory ? 0 : getSize(statx));
	}
}

/**
 * Stores the mirror's metadata.
 * @param root Descriptor of the tree's root, or of the staged directory that will become it.
 */
export const writeMetadata = (root: number, metadata: MirrorMetadata): void =>
	void orThrow(fsetxattr(root, METADATA_XATTR, encodeMetadata(metadata)), 'setxattr');
