/**
 * The copy on this node's disk: `tree/` has the names and contents of the filesystem, as directories and regular files for root alone.
 * Whatever is new is made beside it, synced, and renamed into its place. So after a power failure each name has its old file or its new
 * one. Calls fail by throwing system errors; names and paths are bytes in latin1. (ADR-0025)
 */
import {randomBytes} from 'node:crypto';
import * as fs from 'node:fs';
import {mkdir, readdir, rmdir, unlink} from 'node:fs/promises';
import {promisify} from 'node:util';
import {crc32} from 'node:zlib';
import {fsync, open, orNull, orThrow, readInto} from '../backing/files.ts';
import {ERRNO, isCode} from '../posix/errno.ts';
import {close, O, openat} from '../posix/files.ts';
import {AT_FDCWD} from '../posix/libc.ts';
import {fsetxattr, getxattr, XATTR_SIZE_MAX} from '../posix/xattr.ts';
import {
	type CopyFacts,
	decodeFileRecord,
	encodeFacts,
	encodeFileRecord,
	FACTS,
	factsIn,
	type FileRecord,
	RECORD,
	sizeOf,
	TREE,
	TYPE,
	typeOf,
} from './record.ts';
import {attributesAt, bytesOf, openAt, pathIn} from './source.ts';

const write = promisify(fs.write);
const ftruncate = promisify(fs.ftruncate);

const PIECE_BYTES = 1 << 18;
/** Every filesystem with extended attributes takes a record of this size; ext4 has one block for those of a file. */
const RECORD_FITS_BYTES = 2048;
const TOO_LONG = new Set([-ERRNO.ENOSPC, -ERRNO.E2BIG, -ERRNO.ERANGE]);

const scratch = Buffer.allocUnsafeSlow(XATTR_SIZE_MAX);

/**
 * Not through the pool: a look reads the record of each file, and the way there takes longer than the call.
 * @param name empty: the descriptor's file itself
 * @returns undefined when there is no such name, or its record is damaged
 */
export const recordAt = (fd: number, name: string): FileRecord | undefined =>
	decodeFileRecord(scratch.subarray(0, Math.max(0, getxattr(pathIn(fd, name), RECORD, scratch))));

/** Opens a directory of the copy. @returns a descriptor or a negative errno */
export const openBelow = (directory: number, name: string): number =>
	openat(directory, bytesOf(name), O.RDONLY | O.DIRECTORY | O.NOFOLLOW | O.CLOEXEC);

/** Whether a file of the copy has the content that its record says. */
export const isWhole = async (
	directory: number,
	name: string,
	{statx, crc}: FileRecord,
): Promise<boolean> => {
	const fd = await openAt(directory, name, O.RDONLY);
	if (fd < 0) return false;
	const buffer = Buffer.allocUnsafe(Math.min(sizeOf(statx) + 1, PIECE_BYTES));
	let found = 0;
	try {
		for (let got = buffer.length; got === buffer.length; found = crc32(buffer.subarray(0, got), found))
			got = await readInto(fd, buffer, null);
		return found === crc;
	} catch {
		// The disk can't read it.
		return false;
	} finally {
		close(fd);
	}
};

export const namesIn = async (directory: number): Promise<string[]> =>
	readdir(pathIn(directory, ''), 'latin1');

/** Gives a file or directory its record; without the extended attributes of users if the filesystem has no room for them. */
export const setRecord = (fd: number, record: FileRecord): void => {
	const bytes = encodeFileRecord(record);
	const result = fsetxattr(fd, RECORD, bytes);
	if (TOO_LONG.has(result) && bytes.length > RECORD_FITS_BYTES) setRecord(fd, {...record, xattrs: undefined});
	else orThrow(result, 'setxattr');
};

/** A file or directory that is open, and is to get a name in the tree. */
export class Draft {
	readonly fd: number;
	/** Where it is now. */
	readonly path: Buffer;
	/** Of a file: the bytes written. */
	length = 0;
	isPlaced = false;

	constructor(fd: number, path: Buffer) {
		this.fd = fd;
		this.path = path;
	}

	/** As in `ContentSink`. */
	async write(bytes: Buffer, offset: number): Promise<void> {
		if (offset < this.length) await ftruncate(this.fd, offset);
		for (let done = 0; done < bytes.length;)
			done += (await write(this.fd, bytes, done, bytes.length - done, offset + done)).bytesWritten;
		this.length = offset + bytes.length;
	}
}

/**
 * What changes the tree takes one turn of the event loop. So a follower checks right before it that it still may, and nobody begins to read
 * the copy in the middle of it.
 */
export class CopyStore {
	readonly #directory: string;
	readonly #onChanged: () => void;
	/** Names beside the tree begin with this. All others there were left by an earlier process. */
	readonly #prefix = `new-${randomBytes(4).toString('hex')}-`;
	#drafts = 0;
	/** Directories of the tree whose changes may not be on the disk yet. */
	readonly #unsynced = new Set<string>();
	/** Names and bytes of content in the tree, and in new directories that are being filled. */
	files = 0;
	bytes = 0;

	/** @param onChanged called whenever there is more to sync */
	constructor(directory: string, onChanged = (): void => undefined) {
		this.#directory = directory;
		this.#onChanged = onChanged;
	}

	/** Makes the directory, for root alone, and removes what earlier processes have left beside the tree. */
	async prepare(): Promise<void> {
		await mkdir(this.#directory, {recursive: true, mode: 0o700});
		if ((fs.statSync(this.#directory).mode & 0o077) !== 0) fs.chmodSync(this.#directory, 0o700);
		for (const name of await readdir(this.#directory, 'latin1'))
			if (name !== TREE && !name.startsWith(this.#prefix))
				await this.#removeAll(AT_FDCWD, this.#beside(name));
	}

	/** Opens the directory that has the tree. */
	async openTop(): Promise<number> {
		return open(this.#directory, O.RDONLY | O.DIRECTORY);
	}

	/** Opens a directory by its path from the root. @returns a descriptor or a negative errno */
	openInTree(path: string): number {
		let fd = openBelow(AT_FDCWD, this.#beside(TREE));
		for (const name of path === '' ? [] : path.split('/')) {
			if (fd < 0) break;
			const above = fd;
			fd = openBelow(above, name);
			close(above);
		}
		return fd;
	}

	/** Runs `use` with a new file or directory beside the tree, which is removed afterwards unless `use` has put it into its place. */
	async withDraft<T>(kind: 'file' | 'directory', use: (draft: Draft) => Promise<T>): Promise<T> {
		const path = bytesOf(this.#newName());
		if (kind === 'directory') await mkdir(path, 0o700);
		const flags = kind === 'file' ? O.WRONLY | O.CREAT | O.EXCL : O.RDONLY | O.DIRECTORY;
		const draft = new Draft(await open(path, flags, 0o600), path);
		if (kind === 'directory') this.files++;
		try {
			return await use(draft);
		} finally {
			close(draft.fd);
			if (kind === 'directory') await this.#discard(path.toString('latin1'));
			else if (!draft.isPlaced) await orNull(unlink(path));
		}
	}

	/**
	 * Gives a name of an open directory to a draft, or to a directory from elsewhere in the tree. What had the name is removed.
	 * @param path of the open directory, from the root
	 */
	async put(draft: Draft, directory: number, path: string, name: string): Promise<void> {
		const target = pathIn(directory, name);
		const [old, own] = [fs.lstatSync(target, {throwIfNoEntry: false}), fs.fstatSync(draft.fd)];
		// rename(2) replaces only a file by a file. The name is free for a moment, and then nobody reads the copy.
		const isInTheWay = old !== undefined && (old.isDirectory() || own.isDirectory());
		const aside = this.#newName();
		if (isInTheWay) fs.renameSync(target, bytesOf(aside));
		try {
			fs.renameSync(draft.path, target);
		} catch (error) {
			if (isInTheWay) fs.renameSync(bytesOf(aside), target);
			throw error;
		}
		draft.isPlaced = true;
		this.changed(path);
		if (own.isFile()) this.#count(1, own.size);
		if (isInTheWay) await this.#discard(aside);
		else if (old !== undefined) this.#count(-1, -old.size);
	}

	/** Removes a name of an open directory with all that is below it. @param path as for `put` */
	async remove(directory: number, path: string, name: string): Promise<void> {
		const aside = this.#newName();
		try {
			fs.renameSync(pathIn(directory, name), bytesOf(aside));
		} catch (error) {
			if (isCode(error, 'ENOENT')) return;
			throw error;
		}
		this.changed(path);
		await this.#discard(aside);
	}

	/** Notes that a directory of the tree has to be synced. */
	changed(path: string): void {
		this.#unsynced.add(path);
		this.#onChanged();
	}

	/** Brings the changes so far to the disk, and after them the facts that describe them. */
	async sync(facts: CopyFacts): Promise<void> {
		const paths = [...this.#unsynced];
		this.#unsynced.clear();
		for (const path of paths) await this.#syncDirectory(path, () => undefined);
		await this.#syncDirectory('', root => {
			// The tree may be another filesystem's by now.
			if (factsIn(this.#directory)?.filesystem === facts.filesystem) setFacts(root, facts);
		});
	}

	async #syncDirectory(path: string, before: (fd: number) => void): Promise<void> {
		const fd = this.openInTree(path);
		// It was moved or removed since.
		if (fd < 0) return;
		try {
			before(fd);
			await fsync(fd);
		} finally {
			close(fd);
		}
	}

	#beside(name: string): string {
		return `${Buffer.from(this.#directory).toString('latin1')}/${name}`;
	}

	#newName(): string {
		return this.#beside(`${this.#prefix}${++this.#drafts}`);
	}

	#count(files: number, bytes: number): void {
		this.files += files;
		this.bytes += bytes;
	}

	async #discard(path: string): Promise<void> {
		await this.#removeAll(AT_FDCWD, path, size => this.#count(-1, -size));
	}

	/** By descriptors, since a path in the tree may be longer than the kernel takes. */
	async #removeAll(directory: number, name: string, onRemoved?: (size: number) => void): Promise<void> {
		const statx = await attributesAt(directory, name);
		if (typeof statx === 'number') return;
		const isDirectory = typeOf(statx) === TYPE.directory;
		if (isDirectory) {
			const fd = orThrow(openBelow(directory, name), 'open');
			try {
				for (const each of await namesIn(fd)) await this.#removeAll(fd, each, onRemoved);
			} finally {
				close(fd);
			}
		}
		await (isDirectory ? rmdir : unlink)(directory === AT_FDCWD ? bytesOf(name) : pathIn(directory, name));
		onRemoved?.(isDirectory ? 0 : sizeOf(statx));
	}
}

/** @param root of the tree, or of the draft that is to become it */
export const setFacts = (root: number, facts: CopyFacts): void =>
	void orThrow(fsetxattr(root, FACTS, encodeFacts(facts)), 'setxattr');
