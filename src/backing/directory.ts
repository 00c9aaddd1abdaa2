/**
 * The calls on a backing directory. Each may hang, and backing.ts makes one at a time. Paths are relative to the root.
 * All go through one descriptor of the root, so that none falls through to the directory below when the mount has gone.
 * Failures are Node's system errors.
 */
import {createHash, randomBytes} from 'node:crypto';
import {type BigIntStats} from 'node:fs';
import * as fs from 'node:fs/promises';
import {posix as paths} from 'node:path';
import {LRUCache} from 'lru-cache';
import {ERRNO, isCode, systemError} from '../posix/errno.ts';
import {close as closeAtOnce, O} from '../posix/files.ts';
import {AT, AT_FDCWD, cstring, EMPTY_PATH} from '../posix/libc.ts';
import * as pooled from '../posix/pooled.ts';
import {XATTR_SIZE_MAX} from '../posix/xattr.ts';
import {stateFrom, type StateOfFile, STATX_SIZE} from '../posix/statx.ts';
import {componentsOf, parentOf, SLASH} from './beneath.ts';
import {
	attributeOf,
	attributesOf,
	byDirectory,
	close,
	contentOf,
	fstat,
	fsync,
	GrowingFiles,
	isMissing,
	makeUnlessDenied,
	makeUnlessTaken,
	moveDirectory,
	moveLink,
	open,
	openBeneath,
	openExistingOrNew,
	orNull,
	orThrow,
	readInto,
	readWhole,
	removeTree,
	succeeds,
	unless,
	unlessBroken,
	withDescriptor,
	writeNew,
	writeOver,
} from './files.ts';
import {changedMsFrom, Remembered, stampFrom} from './read-cache.ts';

interface FileStat {
	readonly kind: 'file' | 'directory' | 'symlink' | 'other';
	/** Permission bits. */
	readonly mode: number;
	readonly uid: number;
	readonly gid: number;
	readonly nlink: number;
	readonly size: number;
	readonly mtimeMs: number;
	/** 64 bits, unsigned: GlusterFS derives it from the gfid. */
	readonly ino: bigint;
}

interface Space {
	readonly totalBytes: number;
	readonly availableBytes: number;
	readonly files: number;
	readonly freeFiles: number;
}

/** A file whose content was kept. */
export interface KeptFile extends StateOfFile {
	/** SHA-256 of the content, 64 hexadecimal digits. */
	readonly hash: string;
	/** When its content or attributes were last changed (its ctime, which no user can set), ms since 1970. */
	readonly changedMs: number;
}

/** A name in a directory. */
export interface Dirent {
	readonly name: Uint8Array;
	/** 16 hexadecimal digits. */
	readonly ino: string;
	readonly isDirectory: boolean;
	/** Another one when its content or its attributes were changed; of a directory when it, not what is in it, was. */
	readonly stamp: string;
	/** When that was done, ms since 1970. */
	readonly changedMs: number;
}

/** A part of what is in a directory. */
interface DirectoryPart {
	readonly entries: readonly Dirent[];
	/** The first name of the next part; undefined: there is none. */
	readonly next: Uint8Array | undefined;
}

/** What `filesAgain` finds. */
interface FileContent {
	readonly name: string;
	readonly content: Uint8Array;
}

/** One server's copy of a file; two copies are the same version when `content` and `attributes` are equal. */
export interface CopyOfFile extends StateOfFile {
	/** SHA-256 of what is in a file or a symbolic link; of a directory or a device: its type. */
	readonly content: string;
	/** SHA-256 of mode, owner and extended attributes of users. */
	readonly attributes: string;
	/** The changelogs that were asked for, 24 hexadecimal digits each; null: there is none. */
	readonly changelogs: ReadonlyArray<string | null>;
}

/** A name in a directory, and which file it is. */
interface NamedFile {
	readonly name: Uint8Array;
	/** 16 hexadecimal digits. */
	readonly ino: string;
}

/** O_NONBLOCK: a FIFO in the file's place must not block. */
const READING = O.RDONLY | O.NOFOLLOW | O.NONBLOCK;
const DIRECTORY = O.PATH | O.DIRECTORY | O.NOFOLLOW;
const S_IFMT = 0o170000;
const S_IFDIR = 0o040000;
const S_IFREG = 0o100000;
const DOT = Buffer.from('.');
/** Three numbers of 32 bits: for content, attributes and names. */
const CHANGELOG_BYTES = 12;
/** After this time a directory is found by its name again: another one may have it. */
const KEPT_MS = 30_000;
/** One for each node whose journal is followed would be too many. */
const ASKED_MAX = 16;
/** After so many names the directory of contents is listed again: most of them are of contents that were dropped since. */
const CONTENTS_MAX = 32_768;
/** What AFR says of a name for which it finds several files. */
const UNREADABLE = new Set([-ERRNO.EIO, -ERRNO.ENOTCONN]);

const kindOf = (stat: BigIntStats): FileStat['kind'] =>
	stat.isFile() ? 'file' : stat.isDirectory() ? 'directory' : stat.isSymbolicLink() ? 'symlink' : 'other';

const inoText = (ino: bigint): string => BigInt.asUintN(64, ino).toString(16).padStart(16, '0');

/** The path of a name in an open directory. */
const pathIn = (directory: number, name: Uint8Array): Buffer =>
	Buffer.concat([Buffer.from(`/proc/self/fd/${directory}/`), name]);

const lstatOrNull = async (path: string | Buffer): Promise<BigIntStats | null> =>
	orNull(fs.lstat(path, {bigint: true}));

const hasIno = async (path: Buffer, ino: string): Promise<boolean> => {
	const stat = await lstatOrNull(path);
	return stat !== null && inoText(stat.ino) === ino;
};

/** One backing directory. A call must have ended before the next one begins: they share buffers and descriptors. */
export class BackingDirectory {
	readonly #root: string;
	readonly #device: bigint | undefined;
	#rootFd: number | undefined;
	readonly #locks = new Map<string, number>();
	/** The names in the directory of `keep`, and those made there since. */
	#contents: {readonly directory: string; readonly names: Set<string>} | undefined;
	readonly #growing = new GrowingFiles();
	readonly #remembered = new Remembered();
	readonly #attributes = Buffer.alloc(STATX_SIZE);
	/** Open directories, by path, in which the same names are asked for every second: so the servers are asked for the name alone. */
	readonly #asked = new LRUCache<string, number>({
		max: ASKED_MAX,
		ttl: KEPT_MS,
		// Without a timer for each answer.
		ttlResolution: 0,
		// With O_PATH the filesystem is not asked.
		dispose: fd => void closeAtOnce(fd),
	});

	/** @param device st_dev that the root must have: anything else is not the mount that was meant */
	constructor(root: string, device: bigint | undefined) {
		this.#root = root;
		this.#device = device;
	}

	/** Opened by the first call that succeeds in it, never again: a later mount at the same place is another backing. */
	async #openRoot(): Promise<number> {
		if (this.#rootFd !== undefined) return this.#rootFd;
		const fd = await orNull(open(this.#root, O.PATH | O.DIRECTORY));
		// A root that is missing must not look like a file that is missing.
		if (fd === null) throw systemError('ENOTCONN', `no directory ${this.#root}`);
		try {
			if (this.#device !== undefined && (await fstat(fd, {bigint: true})).dev !== this.#device)
				throw systemError('ENOTCONN', `the expected filesystem is not mounted on ${this.#root}`);
		} catch (error) {
			await close(fd);
			throw error;
		}
		this.#rootFd = fd;
		return fd;
	}

	async #path(path: string): Promise<string> {
		const clean = paths.normalize(path === '' ? '.' : path);
		if (paths.isAbsolute(clean) || clean === '..' || clean.startsWith('../') || clean.includes('\0'))
			throw systemError('EINVAL', `not a path below the root: ${path}`);
		return `/proc/self/fd/${await this.#openRoot()}/${clean}`;
	}

	/** As `#path`, but first has the kernel look the name up again: its dentry for a private mount may be 0.1 s old. */
	async #newest(path: string): Promise<string> {
		const full = await this.#path(path);
		// An error is ignored here: the caller's next system call on this path reports it.
		await pooled.lookAgain(AT_FDCWD, full);
		return full;
	}

	/** Runs `use` with a descriptor of what the path names, as `openBeneath` finds it; null when there is no such thing. */
	async #beneath<T>(path: Uint8Array, flags: number, use: (fd: number) => Promise<T>): Promise<T | null> {
		const fd = await openBeneath(await this.#openRoot(), path, flags);
		if (isMissing(fd)) return null;
		orThrow(fd, Buffer.from(path).toString());
		try {
			return await use(fd);
		} finally {
			if ((flags & O.PATH) === 0) await pooled.close(fd);
			else closeAtOnce(fd);
		}
	}

	async #syncParent(path: string): Promise<void> {
		await withDescriptor(open(paths.dirname(await this.#path(path)), O.RDONLY | O.DIRECTORY), fsync);
	}

	/** A name beside `path` that nobody else uses. Without the file's own name, which may be as long as a name can be. */
	async #temporary(path: string): Promise<string> {
		const name = `.${process.pid}-${randomBytes(6).toString('hex')}.tmp`;
		return this.#path(paths.join(paths.dirname(path), name));
	}

	/** @returns names in a directory, sorted; null when it is missing */
	async list(path: string): Promise<readonly string[] | null> {
		return (await orNull(fs.readdir(await this.#path(path))))?.sort() ?? null;
	}

	/** @returns null when the file is missing. Throws EFBIG when it is longer, EINVAL when it is no regular file */
	async read(path: string, maxBytes: number): Promise<Buffer | null> {
		const full = await this.#newest(path);
		return orNull(withDescriptor(open(full, READING), async fd => readWhole(fd, maxBytes, path)));
	}

	/** At most `maxBytes` from `offset` on; empty at the end; null when there is no such file. */
	async readAt(path: string, offset: number, maxBytes: number): Promise<Buffer | null> {
		const full = await this.#path(path);
		// A reader that follows a growing file is usually at its end. Then the file need not be opened.
		const attributes = await this.#nowAt(path);
		const end = attributes === undefined ? Infinity : stateFrom(attributes).size;
		if (end <= offset) return Buffer.alloc(0);
		return orNull(
			withDescriptor(open(full, READING), async fd => {
				const into = Buffer.allocUnsafe(Math.min(maxBytes, end - offset));
				let size = 0;
				for (let n = 1; n > 0 && size < into.length; size += n)
					n = await readInto(fd, into.subarray(size), offset + size);
				return into.subarray(0, size);
			}),
		);
	}

	/** Of the name itself, not of what a link points to; null when it is missing. */
	async stat(path: string): Promise<FileStat | null> {
		const stat = await lstatOrNull(await this.#newest(path));
		if (stat === null) return null;
		return {
			kind: kindOf(stat),
			mode: Number(stat.mode & 0o7777n),
			uid: Number(stat.uid),
			gid: Number(stat.gid),
			nlink: Number(stat.nlink),
			size: Number(stat.size),
			mtimeMs: Number(stat.mtimeMs),
			ino: BigInt.asUintN(64, stat.ino),
		};
	}

	async statfs(): Promise<Space> {
		const s = await fs.statfs(await this.#path(''));
		return {
			totalBytes: s.blocks * s.bsize,
			availableBytes: s.bavail * s.bsize,
			files: s.files,
			freeFiles: s.ffree,
		};
	}

	/** As `read`, for files that are read again and again: one that has not changed costs one request to the servers instead of five. */
	async readAgain(path: string, maxBytes: number): Promise<Buffer | null> {
		return this.#remembered.get(path, await this.#nowAt(path), async () => this.read(path, maxBytes));
	}

	/** `list`, as `readAgain`. */
	async listAgain(path: string): Promise<readonly string[] | null> {
		return this.#remembered.get(path, await this.#nowAt(path), async () => this.list(path));
	}

	/**
	 * Names and contents of the files in a directory, sorted, at most `maxFiles`, without names that begin with a dot; null when there is
	 * no such directory. While no name in the directory changes, it is asked only every `keptMs` whether a file has: one that is
	 * replaced changes its directory, one that is written in place does not.
	 */
	async filesAgain(
		path: string,
		maxBytes: number,
		maxFiles: number,
		keptMs: number,
	): Promise<readonly FileContent[] | null> {
		const denied: string[] = [];
		const attributes = await this.#nowAt(path);
		const readAll = async (): Promise<FileContent[] | null> => {
			const names = await this.#remembered.get(path, attributes, async () => {
				// It may be another directory now.
				this.#asked.delete(path);
				return this.list(path);
			});
			if (names === null) return null;
			const files: FileContent[] = [];
			for (const name of names.filter(each => !each.startsWith('.')).slice(0, maxFiles)) {
				const content = await this.readAgain(`${path}/${name}`, maxBytes);
				// Removed since it was listed, or denied while a server comes or goes: nothing to remember.
				if (content === null) denied.push(name);
				else files.push({name, content});
			}
			return files;
		};
		const found = await this.#remembered.get(`${path}/`, attributes, readAll, keptMs);
		if (denied.length > 0) this.#remembered.forget(`${path}/`);
		return found;
	}

	/** The attributes of a name as they are now; undefined when there is none, or nobody can tell. */
	async #nowAt(path: string): Promise<Buffer | undefined> {
		const {dir, base} = paths.parse(path);
		const directory = await this.#askedIn(dir);
		const isThere = directory !== undefined && (await this.#lookAnew(directory, base === '' ? '.' : base));
		if (isThere) return this.#attributes;
		this.#asked.delete(dir);
		return undefined;
	}

	/** One of `states`, for a name of the machinery that is asked for every second: the directories above it are not looked up again. */
	async stateAgain(path: string): Promise<StateOfFile | null> {
		const {dir, base} = paths.parse(path);
		const directory = await this.#askedIn(dir);
		const state =
			directory === undefined ? null : await unlessBroken(this.#stateIn(directory, Buffer.from(base)));
		if (state === null) this.#asked.delete(dir);
		return state;
	}

	/** Asks the servers for a name, which the kernel may know as it was a moment ago. @returns whether `#attributes` has its attributes */
	async #lookAnew(directory: number, name: Uint8Array | string): Promise<boolean> {
		if ((await pooled.lookAgain(directory, name)) < 0) return false;
		return (await pooled.statx(directory, cstring(name), AT.SYMLINK_NOFOLLOW, this.#attributes)) === 0;
	}

	/** A descriptor of a directory; undefined when it can't be opened: whoever goes on by the path gets the error. */
	async #askedIn(directory: string): Promise<number | undefined> {
		const known = this.#asked.get(directory);
		if (known !== undefined) return known;
		try {
			const fd = await open(await this.#path(directory), DIRECTORY);
			this.#asked.set(directory, fd);
			return fd;
		} catch {
			return undefined;
		}
	}

	/**
	 * The state of the file at each path; null if it is missing or unreadable. Follows no symbolic link.
	 * @param paths a character for each byte
	 */
	async states(paths: readonly string[]): Promise<ReadonlyArray<StateOfFile | null>> {
		const found: Array<StateOfFile | null> = paths.map(() => null);
		// Files that change together mostly lie in a few directories, so each directory is opened once.
		for (const [directory, indexes] of byDirectory(paths))
			await unlessBroken(
				this.#beneath(Buffer.from(directory, 'latin1'), DIRECTORY, async fd => {
					for (const i of indexes) {
						const name = componentsOf(Buffer.from(paths[i]!, 'latin1')).at(-1);
						found[i] = await unlessBroken(this.#stateIn(fd, name ?? DOT));
					}
				}),
			);
		return found;
	}

	/**
	 * Lists a part of a directory; `entriesOf` collects all parts. Follows no symbolic link.
	 * @param path bytes; empty: the root
	 * @param from `next` of the part before; empty: from the first name on
	 * @param limitMs when to end; one name is looked at in any case
	 * @returns null when there is no such directory
	 */
	async entriesFrom(path: Uint8Array, from: Uint8Array, limitMs: number): Promise<DirectoryPart | null> {
		const beganMs = performance.now();
		return this.#beneath(path, DIRECTORY, async fd => {
			const names = (await orNull(fs.readdir(`/proc/self/fd/${fd}`, {encoding: 'buffer'}))) ?? [];
			// Each part takes the names anew, and must get on however long that takes.
			const endMs = Math.max(beganMs + limitMs, performance.now() + limitMs / 10);
			// Names come and go between two parts: only their order says which were looked at.
			const left = names.filter(name => Buffer.compare(name, from) >= 0).sort((a, b) => Buffer.compare(a, b));
			const entries: Dirent[] = [];
			for (const [i, name] of left.entries()) {
				if (i > 0 && performance.now() >= endMs) return {entries, next: name};
				const state = await this.#stateIn(fd, name);
				if (state === null) continue;
				const isDirectory = (state.mode & S_IFMT) === S_IFDIR;
				const stamp = stampFrom(this.#attributes, state);
				entries.push({name, ino: state.ino, isDirectory, stamp, changedMs: changedMsFrom(this.#attributes)});
			}
			return {entries, next: undefined};
		});
	}

	/** Leaves its attributes in `#attributes`. */
	async #stateIn(directory: number, name: Uint8Array): Promise<StateOfFile | null> {
		const flags = AT.SYMLINK_NOFOLLOW | AT.NO_AUTOMOUNT;
		const result = await pooled.statx(directory, cstring(name), flags, this.#attributes);
		if (isMissing(result)) return null;
		orThrow(result, 'statx');
		return stateFrom(this.#attributes);
	}

	/** Replaces a file as a whole, durably: readers see the old content or the new. */
	async writeAtomic(path: string, data: string | Uint8Array, mode: number): Promise<void> {
		const temporary = await this.#temporary(path);
		try {
			await writeNew(temporary, data, mode);
			await fs.rename(temporary, await this.#path(path));
		} catch (error) {
			await orNull(fs.unlink(temporary));
			throw error;
		}
		await this.#syncParent(path);
	}

	/** Creates a file, whole and durable, unless the name exists. @returns whether it did; of several callers one wins */
	async writeExclusive(path: string, data: string | Uint8Array, mode: number): Promise<boolean> {
		const temporary = await this.#temporary(path);
		try {
			await writeNew(temporary, data, mode);
			const full = await this.#path(path);
			if (!(await makeUnlessTaken(full, async () => fs.link(temporary, full)))) return false;
		} finally {
			await orNull(fs.unlink(temporary));
		}
		await this.#syncParent(path);
		return true;
	}

	/** As `GrowingFiles.append`. */
	async append(path: string, data: Uint8Array, mode: number): Promise<number> {
		return this.#growing.append(await this.#path(path), data, mode);
	}

	/** Sets the time of the last change to now. */
	async touch(path: string): Promise<void> {
		const nowS = Date.now() / 1000;
		await fs.utimes(await this.#path(path), nowS, nowS);
	}

	/** Brings what was written in a file to disk. */
	async sync(path: string): Promise<void> {
		await withDescriptor(open(await this.#path(path), O.RDONLY), fsync);
	}

	/** @returns false when there is something of that name already */
	async mkdir(path: string, mode: number): Promise<boolean> {
		const full = await this.#path(path);
		if (!(await makeUnlessTaken(full, async () => fs.mkdir(full, {mode})))) return false;
		await fs.chmod(full, mode);
		await this.#syncParent(path);
		return true;
	}

	/** Makes a symbolic link, durably. Throws EEXIST when there is something of that name. */
	async symlink(target: string, path: string): Promise<void> {
		const full = await this.#path(path);
		await makeUnlessDenied(full, async () => fs.symlink(target, full));
		await this.#syncParent(path);
	}

	/** Changes the owner of the name itself, not of what a link points to. */
	async chown(path: string, uid: number, gid: number): Promise<void> {
		await fs.lchown(await this.#path(path), uid, gid);
	}

	/** Removes a file or an empty directory, or a whole tree. @returns false when there was none */
	async remove(path: string, options: {readonly recursive?: boolean} = {}): Promise<boolean> {
		const full = await this.#path(path);
		const stat = await lstatOrNull(full);
		if (stat === null) return false;
		if (options.recursive === true) await removeTree(Buffer.from(full));
		else await (stat.isDirectory() ? fs.rmdir(full) : fs.unlink(full));
		await this.#syncParent(path);
		return true;
	}

	/**
	 * Removes the file or empty directory with this name if its inode number is `ino`. A file is first renamed to a name that users can't
	 * reach, and checked again there. If another file had taken the name just before, that one gets its name back.
	 * @param ino 16 hexadecimal digits
	 * @returns whether it did
	 */
	async removeIfSame(path: Uint8Array, ino: string): Promise<boolean> {
		const name = componentsOf(path).at(-1) ?? DOT;
		const isIt = async (directory: number, what: Uint8Array): Promise<boolean> =>
			(await this.#lookAnew(directory, what)) && stateFrom(this.#attributes).ino === ino;
		const removed = await this.#beneath(parentOf(path), DIRECTORY, async directory => {
			if (!(await isIt(directory, name))) return false;
			const place = pathIn(directory, name);
			if ((stateFrom(this.#attributes).mode & S_IFMT) === S_IFDIR) return succeeds(fs.rmdir(place));
			const root = await this.#openRoot();
			const asideName = Buffer.from(`.hekafs/returned-${ino}`);
			const aside = pathIn(root, asideName);
			await fs.rename(place, aside);
			const same = await isIt(root, asideName);
			try {
				// EEXIST: a third file has the name by now, so the one that was moved aside counts as replaced, and is removed.
				if (!same) await unless(['EEXIST'], fs.link(aside, place));
			} catch (error) {
				// A directory that has just got the name can't be linked.
				if (isCode(error, 'EPERM') && (await succeeds(fs.rename(aside, place)))) return false;
				throw error;
			}
			await succeeds(fs.unlink(aside));
			return same;
		});
		return removed ?? false;
	}

	/**
	 * Gives something a name that nothing else has, durably; may be repeated after it was cut off. By link(2), and for a
	 * directory by mkdir(2), as GlusterFS has no RENAME_NOREPLACE.
	 * @returns false when there is something else of that name; nothing was changed then
	 */
	async moveNew(from: string, to: string): Promise<boolean> {
		const [source, target] = [await this.#path(from), await this.#path(to)];
		const move = (await fs.lstat(source)).isDirectory() ? moveDirectory : moveLink;
		if (!(await move(source, target))) return false;
		await this.#syncParent(to);
		if (paths.dirname(from) !== paths.dirname(to)) await this.#syncParent(from);
		return true;
	}

	/** @returns null when the file has no such attribute */
	async getxattr(path: string, name: string): Promise<Buffer | null> {
		const value = Buffer.alloc(XATTR_SIZE_MAX);
		const size = await pooled.lgetxattr(cstring(await this.#path(path)), cstring(name), value, value.length);
		return size === -ERRNO.ENODATA ? null : value.subarray(0, orThrow(size, `getxattr ${name} of ${path}`));
	}

	async setxattr(path: string, name: string, value: Uint8Array): Promise<void> {
		const result = await pooled.lsetxattr(
			cstring(await this.#path(path)),
			cstring(name),
			value,
			value.length,
			0,
		);
		orThrow(result, `setxattr ${name} of ${path}`);
	}

	/**
	 * Keeps the contents of regular files of at most `maxBytes` in `directory`, under the SHA-256 of their bytes: what is
	 * there already is not written again.
	 * @param limitMs when to end; the first one is kept in any case
	 * @returns for the first paths, as many as there was time for; null where there is no such file, it is larger, can't be read, or was
	 * changed while it was read
	 */
	async keep(
		paths: readonly Uint8Array[],
		directory: string,
		maxBytes: number,
		limitMs: number,
	): Promise<ReadonlyArray<KeptFile | null>> {
		const endMs = performance.now() + limitMs;
		const kept: Array<KeptFile | null> = [];
		for (const path of paths) {
			if (kept.length > 0 && performance.now() >= endMs) break;
			try {
				kept.push(await this.#keepOne(path, directory, maxBytes));
			} catch (error) {
				// The caller gets what was kept so far, and this error when it asks for the rest.
				if (kept.length > 0) break;
				throw error;
			}
		}
		return kept;
	}

	async #keepOne(path: Uint8Array, directory: string, maxBytes: number): Promise<KeptFile | null> {
		const found = await unlessBroken(this.#readAtRest(path, maxBytes));
		if (found === null) return null;
		const {content, ...state} = found;
		const hash = createHash('sha256').update(content).digest('hex');
		const full = await this.#path(`${directory}/${hash}`);
		// Written in place: a temporary name would mean twice as many changes on all servers. A file that was cut off is shorter, so it is
		// written again here, and readers compare the content with the hash in the name.
		if ((await orNull(fs.stat(full)))?.size !== content.length)
			await writeOver(full, content, 0o600, await this.#isNewContent(directory, hash));
		return {...state, hash};
	}

	/** Lists the directory of contents once: it may have 15,000 names, and only this node makes files there. */
	async #isNewContent(directory: string, name: string): Promise<boolean> {
		if (this.#contents?.directory !== directory || this.#contents.names.size > CONTENTS_MAX)
			this.#contents = {directory, names: new Set(await fs.readdir(await this.#path(directory)))};
		const {names} = this.#contents;
		const isNew = !names.has(name);
		// Before the file is made: when that fails half-way, the next attempt looks for it.
		names.add(name);
		return isNew;
	}

	async #readAtRest(
		path: Uint8Array,
		maxBytes: number,
	): Promise<(Omit<KeptFile, 'hash'> & {content: Buffer}) | null> {
		return this.#beneath(path, READING, async fd => {
			const look = async (): Promise<boolean> =>
				(await pooled.statx(fd, EMPTY_PATH, AT.EMPTY_PATH | AT.STATX_FORCE_SYNC, this.#attributes)) === 0;
			if (!(await look())) return null;
			const state = stateFrom(this.#attributes);
			const stamp = stampFrom(this.#attributes, state);
			if ((state.mode & S_IFMT) !== S_IFREG || state.size > maxBytes) return null;
			const content = await readWhole(fd, maxBytes, 'the file');
			// Content with the time of another one would be worse than none; the change itself has it kept later.
			if (!(await look()) || stampFrom(this.#attributes, stateFrom(this.#attributes)) !== stamp) return null;
			return {...state, size: content.length, changedMs: changedMsFrom(this.#attributes), content};
		});
	}

	/**
	 * Takes a lock on a file (made when missing), which excludes every other holder, on other nodes too. It is held until
	 * `unlock`, the end of this backing or of the process.
	 * @returns false when somebody else has it; true also when this backing has it already
	 */
	async tryLock(path: string): Promise<boolean> {
		if (this.#locks.has(path)) return true;
		const fd = await openExistingOrNew(await this.#path(path), O.RDWR | O.NOFOLLOW, 0o600);
		const result = await pooled.lockWholeFile(fd);
		if (result >= 0) this.#locks.set(path, fd);
		else await close(fd);
		const isTaken = result === -ERRNO.EAGAIN || result === -ERRNO.EACCES;
		return !isTaken && orThrow(result, `lock ${path}`) >= 0;
	}

	/** @returns false when this backing did not have that lock */
	async unlock(path: string): Promise<boolean> {
		const fd = this.#locks.get(path);
		if (fd === undefined) return false;
		this.#locks.delete(path);
		await close(fd);
		return true;
	}

	// From here on for a mount of a single brick: how its copy of a file is, and what repairs it.

	/**
	 * How the file of that path (bytes) is on this brick; its content is read.
	 * @param changelogs names of attributes: `trusted.afr.cfs-<uuid>`
	 * @returns null when it has none
	 */
	async copyOf(path: Uint8Array, changelogs: readonly string[]): Promise<CopyOfFile | null> {
		return this.#at(path, async place => {
			const stat = await lstatOrNull(place);
			if (stat === null) return null;
			const [content, attributes] = [await contentOf(place, stat), await attributesOf(place, stat)];
			const values: Array<string | null> = [];
			for (const name of changelogs)
				values.push((await attributeOf(place, Buffer.from(name)))?.toString('hex') ?? null);
			return {
				ino: inoText(stat.ino),
				size: Number(stat.size),
				mtimeSec: Number(stat.mtimeNs / 1_000_000_000n),
				mtimeNsec: Number(stat.mtimeNs % 1_000_000_000n),
				mode: Number(stat.mode),
				uid: Number(stat.uid),
				gid: Number(stat.gid),
				content,
				attributes,
				changelogs: values,
			};
		});
	}

	/** Lists a directory of this brick; null when there is no such directory. */
	async namedFiles(path: Uint8Array): Promise<NamedFile[] | null> {
		return this.#beneath(path, DIRECTORY, async fd => {
			const files: NamedFile[] = [];
			for (const name of await fs.readdir(`/proc/self/fd/${fd}`, {encoding: 'buffer'})) {
				const stat = await lstatOrNull(pathIn(fd, name));
				if (stat !== null) files.push({name, ino: inoText(stat.ino)});
			}
			return files;
		});
	}

	/**
	 * Looks names up: AFR heals a name that only some servers have when that is done.
	 * @returns those that it can't heal, since they lead to different files on the servers
	 */
	async lookUp(directory: Uint8Array, names: readonly Uint8Array[]): Promise<Uint8Array[] | null> {
		return this.#beneath(directory, DIRECTORY, async fd => {
			const unreadable: Uint8Array[] = [];
			for (const name of names) if (UNREADABLE.has(await pooled.lookAgain(fd, name))) unreadable.push(name);
			return unreadable;
		});
	}

	/**
	 * Sets one number in a changelog of this brick's copy, if it is still that file: a user may have put another one in its place.
	 * @param place where it is, in bytes
	 */
	async setChangelog(
		path: Uint8Array,
		ino: string,
		name: string,
		place: number,
		count: number,
	): Promise<void> {
		const done = await this.#at(path, async full => {
			if (!(await hasIno(full, ino))) return 0;
			const value = Buffer.alloc(CHANGELOG_BYTES);
			await pooled.lgetxattr(cstring(full), cstring(name), value, value.length);
			value.writeUInt32BE(count, place);
			return pooled.lsetxattr(cstring(full), cstring(name), value, value.length, 0);
		});
		if (done === null) throw systemError('ENOENT', 'the copy is gone');
		orThrow(done, `setxattr ${name}`);
	}

	/**
	 * Removes this brick's copy with all that is in it, if it is still that file: another one has come there by a heal.
	 * @returns whether it was there
	 */
	async removeCopy(path: Uint8Array, ino: string): Promise<boolean> {
		const isRemoved = await this.#at(path, async place => {
			if (!(await hasIno(place, ino))) return false;
			await removeTree(place);
			return true;
		});
		return isRemoved ?? false;
	}

	/**
	 * Renames another file of this brick to the copy's name, if that is still the copy.
	 * @returns whether it was
	 */
	async replaceCopy(path: Uint8Array, ino: string, by: Uint8Array): Promise<boolean> {
		const isReplaced = await this.#at(path, async place => {
			if (!(await hasIno(place, ino))) return false;
			await this.#at(by, async other => fs.rename(other, place));
			return true;
		});
		return isReplaced ?? false;
	}

	/** Runs `use` with a path to the name itself, in a directory that no symbolic link leads to; null when there is none. */
	async #at<T>(path: Uint8Array, use: (place: Buffer) => Promise<T>): Promise<T | null> {
		const name = path.length === 0 ? DOT : path.subarray(path.lastIndexOf(SLASH) + 1);
		return this.#beneath(parentOf(path), DIRECTORY, async fd => use(pathIn(fd, name)));
	}

	/** Releases locks and the root. Never rejects. */
	async close(): Promise<void> {
		await this.#growing.close();
		for (const fd of this.#locks.values()) await pooled.close(fd);
		this.#locks.clear();
		this.#asked.clear();
		if (this.#rootFd !== undefined) await pooled.close(this.#rootFd);
		this.#rootFd = undefined;
	}
}
