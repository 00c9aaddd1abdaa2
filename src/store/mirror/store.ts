/**
 * The mirror on disk (ADR-0025). `tree/` holds the filesystem's names and contents as directories and regular files
 * that only root can access. New entries are staged next to it, synced, and renamed into place, so after a power
 * failure each name has either its old or its new file.
 * Failures are thrown as system errors. Every call runs in libuv's pool, because the disk can stall.
 */
import {randomBytes} from 'node:crypto';
import * as fs from 'node:fs';
import {chmod, lstat, mkdir, readdir, rename, rmdir, stat, statfs, unlink} from 'node:fs/promises';
import {promisify} from 'node:util';
import {crc32} from 'node:zlib';
import pLimit from 'p-limit';
import {classifySpace, RESERVE_BYTES} from '../../membership/space.ts';
import {fsync, open, orNull, orThrow, readInto} from '../../system/backing/files.ts';
import {Errno, hasErrorCode, isErrno, systemError} from '../../system/posix/errno.ts';
import {close, O} from '../../system/posix/files.ts';
import {AT_FDCWD, cstring, toCString} from '../../system/posix/libc.ts';
import {RENAME} from '../../system/posix/names.ts';
import * as pooled from '../../system/posix/pooled.ts';
import {S_IFDIR, getFileType} from '../../system/posix/statx.ts';
import {assumeBytePath, type BytePath, splitNames, toBytePath} from '../../system/util/byte-path.ts';
import {formatTimestamp} from '../../system/util/format-timestamp.ts';
import {
	type MirrorMetadata,
	decodeFileRecord,
	encodeMetadata,
	encodeFileRecord,
	METADATA_XATTR,
	fetchMirrorMetadata,
	type FileRecord,
	RECORD_XATTR,
	getSize,
	MIRROR_TREE_NAME,
} from './record.ts';
import {statAt, openAt, buildFdPath, isZeroed} from './source.ts';

const write = promisify(fs.write);
const ftruncate = promisify(fs.ftruncate);

const CHUNK_BYTES = 1 << 18;
/** A record of this size fits on every filesystem with xattrs; ext4 has one block for all xattrs of a file. */
const RECORD_FITS_BYTES = 2048;
const TOO_LONG = new Set<0 | Errno>([Errno.ENOSPC, Errno.E2BIG, Errno.ERANGE]);

/** Less is written without checking the free space. */
const LARGE_BYTES = 1 << 20;
const MIN_FREE_BYTES = RESERVE_BYTES / 4;

/**
 * Keeps a large file or batch from filling the disk of the descriptor, which would stop a brick on the same disk. Holes
 * count, because they take time to checksum.
 * @throws The system error ENOSPC.
 */
export const checkFreeSpace = async (fd: number, bytes: number): Promise<void> => {
	if (bytes < LARGE_BYTES) return;
	const {freeBytes} = classifySpace(await statfs(`/proc/self/fd/${fd}`));
	if (freeBytes - bytes < MIN_FREE_BYTES) throw systemError('ENOSPC', 'the file would fill the disk');
};

/**
 * Reads a file's record.
 * @param name Empty for the descriptor's own file.
 * @returns undefined if the name does not exist or its record is corrupt.
 */
export const readRecordAt = async (fd: number, name: BytePath): Promise<FileRecord | undefined> => {
	const path = buildFdPath(fd, name);
	const bytes = await pooled.readXattrBytes(async into =>
		pooled.getxattr(path, RECORD_XATTR, into, into.length),
	);
	return isErrno(bytes) ? undefined : decodeFileRecord(bytes);
};

/** Opens a directory of the mirror. Returns a descriptor or a negative errno. */
export const openSubdirectory = async (directory: number, name: BytePath): Promise<number> =>
	openAt(directory, name, O.RDONLY | O.DIRECTORY);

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
export const setRecord = async (fd: number, record: FileRecord): Promise<void> => {
	const bytes = encodeFileRecord(record);
	const result = await pooled.fsetxattr(fd, RECORD_XATTR, bytes, bytes.length, 0);
	if (TOO_LONG.has(result) && bytes.length > RECORD_FITS_BYTES)
		await setRecord(fd, {...record, xattrs: undefined});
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

	/** Implements `ContentSink.write`. A chunk of zeros becomes a hole. */
	async write(bytes: Buffer, offset: number): Promise<void> {
		if (offset < this.length) await ftruncate(this.fd, offset);
		if (isZeroed(bytes)) await ftruncate(this.fd, offset + bytes.length);
		else
			for (let done = 0; done < bytes.length;)
				done += (await write(this.fd, bytes, done, bytes.length - done, offset + done)).bytesWritten;
		this.length = offset + bytes.length;
	}
}

/**
 * Modifies the mirror on disk. Changes to the tree are atomic and are applied in the order of the calls, so one that
 * is still waiting for the disk can neither disturb a reader nor undo a later one.
 */
export class MirrorStore {
	readonly directory: string;
	readonly #onChanged: () => void;
	/**
	 * Prefix of this process's temporary names. Any other name next to the tree is left over from an earlier process.
	 */
	readonly #prefix = `new-${randomBytes(4).toString('hex')}-`;
	#nameCounter = 0;
	readonly #changeLock = pLimit(1);
	readonly #syncLock = pLimit(1);
	/** Directories of the tree with changes that may not be on disk yet. */
	readonly #unsynced = new Set<BytePath>();
	/** The number of names and content bytes in the tree and in staged directories. */
	files = 0;
	bytes = 0;

	/** @param onChanged Called whenever there is more to sync. */
	constructor(directory: string, onChanged = (): void => undefined) {
		this.directory = directory;
		this.#onChanged = onChanged;
	}

	/** The number of names without the root. */
	get entries(): number {
		return Math.max(0, this.files - 1);
	}

	/** Creates the mirror's directory with mode 0700, and removes leftovers of earlier processes. */
	async prepare(): Promise<void> {
		await mkdir(this.directory, {recursive: true, mode: 0o700});
		if (((await stat(this.directory)).mode & 0o077) !== 0) await chmod(this.directory, 0o700);
		for (const name of await readdir(this.directory, 'latin1'))
			if (name !== MIRROR_TREE_NAME && !name.startsWith(this.#prefix))
				await this.#removeAll(AT_FDCWD, this.#siblingPath(name));
	}

	/**
	 * Moves the tree to `<parent>/<time>-mirror/tree`, so that the new directory can be read like a mirror's. Does nothing
	 * if there is no tree.
	 * @param check Runs just before the move, and cancels it by throwing.
	 */
	async archive(parent: string, check: () => void): Promise<void> {
		await this.#changeLock(async () => {
			if ((await orNull(lstat(`${this.directory}/${MIRROR_TREE_NAME}`))) === null) return;
			check();
			const target = `${parent}/${formatTimestamp(new Date())}-mirror`;
			await mkdir(target, {recursive: true, mode: 0o700});
			await rename(`${this.directory}/${MIRROR_TREE_NAME}`, `${target}/${MIRROR_TREE_NAME}`);
			[this.files, this.bytes] = [0, 0];
			this.#onChanged();
		});
	}

	/** Opens the directory that contains the tree. */
	async openTop(): Promise<number> {
		return open(this.directory, O.RDONLY | O.DIRECTORY);
	}

	/** Opens a directory by its path in the tree. Returns a descriptor or a negative errno. */
	async openInTree(path: BytePath): Promise<number> {
		let fd = await openSubdirectory(AT_FDCWD, this.#siblingPath(MIRROR_TREE_NAME));
		for (const name of splitNames(path)) {
			if (fd < 0) break;
			const parent = fd;
			fd = await openSubdirectory(parent, name);
			close(parent);
		}
		return fd;
	}

	/** Resolves when the changes requested so far have been applied or have failed. */
	async waitForChanges(): Promise<void> {
		await this.#changeLock(() => undefined);
	}

	/** Runs `use` while the tree does not change. Changes that are requested meanwhile wait, as for a slow disk. */
	async whileFrozen<T>(use: () => Promise<T>): Promise<T> {
		return this.#changeLock(use);
	}

	/**
	 * Replaces the record of an open directory.
	 * @param path The directory's path in the tree.
	 */
	async updateRecord(directory: number, path: BytePath, record: FileRecord): Promise<void> {
		await this.#changeLock(async () => {
			await setRecord(directory, record);
			this.#markUnsynced(path);
		});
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
			await pooled.close(staged.fd);
			if (kind === 'directory') await this.#discard(toBytePath(path));
			else if (!staged.isPlaced) await orNull(unlink(path));
		}
	}

	/**
	 * Renames a staged entry to `name` in an open directory. Replaces any existing entry.
	 * @param staged A path stands for an entry of a staged directory, which is counted already.
	 * @param path The open directory's path in the tree.
	 */
	async put(staged: StagedEntry | Buffer, directory: number, path: BytePath, name: BytePath): Promise<void> {
		const [source, target] = [
			staged instanceof StagedEntry ? staged.path : staged,
			buildFdPath(directory, name),
		];
		const replaced = await this.#changeLock(async () => {
			const [old, own] = await Promise.all([orNull(lstat(target)), lstat(source)]);
			// rename(2) only replaces a file with a file.
			const mustExchange = old !== null && (old.isDirectory() || own.isDirectory());
			const aside = mustExchange ? await this.#exchange(source, target) : undefined;
			if (!mustExchange) await rename(source, target);
			if (staged instanceof StagedEntry) {
				staged.isPlaced = true;
				if (own.isFile()) this.count(1, own.size);
			}
			if (!mustExchange && old !== null) this.count(-1, -old.size);
			this.#markUnsynced(path);
			return aside;
		});
		if (replaced !== undefined) await this.#discard(replaced);
	}

	/** Replaces `target` with `source`, whatever their types. Returns the new path of the replaced entry. */
	async #exchange(source: Buffer, target: Buffer): Promise<BytePath> {
		const result = await pooled.renameat2(
			AT_FDCWD,
			cstring(source),
			AT_FDCWD,
			cstring(target),
			RENAME.EXCHANGE,
		);
		if (result === 0) return toBytePath(source);
		// Some filesystems, such as ZFS before 2.2, lack RENAME_EXCHANGE. The name is briefly missing there.
		if (result !== Errno.EINVAL) orThrow(result, 'rename');
		const aside = this.#newName();
		await rename(target, toCString(aside));
		await rename(source, target).catch(async (error: unknown) => {
			await rename(toCString(aside), target);
			throw error;
		});
		return aside;
	}

	/**
	 * Recursively removes a name from an open directory.
	 * @param path The open directory's path in the tree.
	 */
	async remove(directory: number, path: BytePath, name: BytePath): Promise<void> {
		const aside = this.#newName();
		try {
			await this.#changeLock(async () => {
				await rename(buildFdPath(directory, name), toCString(aside));
				this.#markUnsynced(path);
			});
		} catch (error) {
			if (hasErrorCode(error, 'ENOENT')) return;
			throw error;
		}
		await this.#discard(aside);
	}

	/** Marks a directory of the tree as needing a sync. */
	#markUnsynced(path: BytePath): void {
		this.#unsynced.add(path);
		this.#onChanged();
	}

	/** Resolves when all changes so far are on disk. */
	async syncChanges(): Promise<void> {
		await this.#syncLock(async () => {
			for (const path of Array.from(this.#unsynced)) {
				this.#unsynced.delete(path);
				await this.#syncDirectory(path).catch((error: unknown) => {
					this.#unsynced.add(path);
					throw error;
				});
			}
		});
	}

	/** Syncs all changes to disk, followed by the metadata that describes them. */
	async sync(metadata: MirrorMetadata): Promise<void> {
		await this.syncChanges();
		await this.#syncDirectory('', async root => {
			// The tree may have been replaced by another filesystem's tree.
			if ((await fetchMirrorMetadata(this.directory))?.filesystem === metadata.filesystem)
				await writeMetadata(root, metadata);
		});
	}

	async #syncDirectory(path: BytePath, before?: (fd: number) => Promise<void>): Promise<void> {
		const fd = await this.openInTree(path);
		// The directory was moved or removed since.
		if (fd < 0) return;
		try {
			await before?.(fd);
			await fsync(fd);
		} finally {
			close(fd);
		}
	}

	/** @param name ASCII, or read as `latin1`. */
	#siblingPath(name: string): BytePath {
		return assumeBytePath(`${toBytePath(Buffer.from(this.directory))}/${name}`);
	}

	#newName(): BytePath {
		return this.#siblingPath(`${this.#prefix}${++this.#nameCounter}`);
	}

	/** Adds to the counts. They can be too low until a full scan, if a previous process ended before it persisted them. */
	count(files: number, bytes: number): void {
		this.files = Math.max(0, this.files + files);
		this.bytes = Math.max(0, this.bytes + bytes);
	}

	/** Replaces the counts by those of the tree on disk. No entry may be staged meanwhile. */
	async recount(): Promise<void> {
		const visit = async (parent: number, name: BytePath): Promise<void> => {
			const statx = await statAt(parent, name);
			if (isErrno(statx)) return;
			const isDirectory = getFileType(statx) === S_IFDIR;
			this.count(1, isDirectory ? 0 : getSize(statx));
			if (!isDirectory) return;
			const fd = orThrow(await openSubdirectory(parent, name), 'open');
			try {
				for (const each of await listNames(fd)) await visit(fd, each);
			} finally {
				close(fd);
			}
		};
		[this.files, this.bytes] = [0, 0];
		await this.#changeLock(async () => visit(AT_FDCWD, this.#siblingPath(MIRROR_TREE_NAME)));
	}

	async #discard(path: BytePath): Promise<void> {
		await this.#removeAll(AT_FDCWD, path, size => this.count(-1, -size));
	}

	/** Uses descriptors, because a path in the tree can exceed PATH_MAX. */
	async #removeAll(directory: number, name: BytePath, onRemoved?: (size: number) => void): Promise<void> {
		const statx = await statAt(directory, name);
		if (isErrno(statx)) return;
		const isDirectory = getFileType(statx) === S_IFDIR;
		if (isDirectory) {
			const fd = orThrow(await openSubdirectory(directory, name), 'open');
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
export const writeMetadata = async (root: number, metadata: MirrorMetadata): Promise<void> => {
	const bytes = encodeMetadata(metadata);
	orThrow(await pooled.fsetxattr(root, METADATA_XATTR, bytes, bytes.length, 0), 'setxattr');
};
