/**
 * What can be done in a backing directory: synchronous calls that may hang, run in backing-thread.ts. Paths are relative to
 * the root. Everything goes through one descriptor of the root, so that no call ever falls through to the directory below
 * when the mount has gone. Failures are thrown as Node's system errors.
 */
import {createHash, randomBytes} from 'node:crypto';
import * as fs from 'node:fs';
import {posix as paths} from 'node:path';
import {LRUCache} from 'lru-cache';
import {errnoName, ERRNO} from '../posix/errno.ts';
import {stateFrom, type StateOfFile, statx, STATX_SIZE} from '../posix/statx.ts';
import {close, O} from '../posix/files.ts';
import {AT, AT_FDCWD, cstring, type CString, EMPTY_PATH} from '../posix/libc.ts';
import {F, OFFSET_MAX, ofdSetLock} from '../posix/locks.ts';
import {linkat, lookAgain, renameat2, unlinkat} from '../posix/names.ts';
import {lgetxattr, lsetxattr} from '../posix/xattr.ts';
import {openBeneath} from './beneath.ts';
import {
	attributeOf,
	attributesOf,
	byDirectory,
	componentsOf,
	contentOf,
	GrowingFiles,
	isCode,
	isMissing,
	makeUnlessDenied,
	moveDirectory,
	moveLink,
	openExistingOrNew,
	orNull,
	parentOf,
	readWhole,
	SLASH,
	systemError,
	unless,
	unlessBroken,
	withDescriptor,
	writeNew,
	writeOver,
	XATTR_SIZE_MAX,
} from './files.ts';
import {changedMsFrom, Remembered, stampFrom} from './remembered.ts';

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

const {O_RDONLY, O_RDWR, O_DIRECTORY, O_NOFOLLOW, O_NONBLOCK} = fs.constants;
const S_IFMT = 0o170000;
const S_IFDIR = 0o040000;
const S_IFREG = 0o100000;
const DOT = Buffer.from('.');
/** Three numbers of 32 bits: for content, attributes and names. */
const CHANGELOG_BYTES = 12;
/** After this time a directory is found by its name again: another one may have it. */
const KEPT_MS = 3000;
/** One for each node whose journal is followed would be too many. */
const ASKED_MAX = 16;
/** After so many names the directory of contents is listed again: most of them are of contents that were dropped since. */
const CONTENTS_MAX = 32_768;
/** What AFR says of a name for which it finds several files. */
const UNREADABLE = new Set([-ERRNO.EIO, -ERRNO.ENOTCONN]);

const kindOf = (stat: fs.BigIntStats): FileStat['kind'] =>
	stat.isFile() ? 'file' : stat.isDirectory() ? 'directory' : stat.isSymbolicLink() ? 'symlink' : 'other';

const inoText = (ino: bigint): string => BigInt.asUintN(64, ino).toString(16).padStart(16, '0');

/** One backing directory; lives in one thread. */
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
		dispose: fd => fs.closeSync(fd),
	});

	/** @param device st_dev that the root must have: anything else is not the mount that was meant */
	constructor(root: string, device: bigint | undefined) {
		this.#root = root;
		this.#device = device;
	}

	/**
	 * Opened by the first call that succeeds in it, never again: a later mount at the same place is another backing. By node:fs, not by
	 * `openMountedRoot`: Node closes what it knows of when the thread is ended.
	 */
	#openRoot(): number {
		if (this.#rootFd !== undefined) return this.#rootFd;
		let fd;
		try {
			fd = fs.openSync(this.#root, O.PATH | O.DIRECTORY);
		} catch (error) {
			// A root that is missing must not look like a file that is missing.
			if (isCode(error, 'ENOENT', 'ENOTDIR')) throw systemError('ENOTCONN', `no directory ${this.#root}`);
			throw error;
		}
		try {
			if (this.#device !== undefined && fs.fstatSync(fd, {bigint: true}).dev !== this.#device)
				throw systemError('ENOTCONN', `the expected filesystem is not mounted on ${this.#root}`);
		} catch (error) {
			fs.closeSync(fd);
			throw error;
		}
		this.#rootFd = fd;
		return fd;
	}

	#path(path: string): string {
		const clean = paths.normalize(path === '' ? '.' : path);
		if (paths.isAbsolute(clean) || clean === '..' || clean.startsWith('../') || clean.includes('\0'))
			throw systemError('EINVAL', `not a path below the root: ${path}`);
		return `/proc/self/fd/${this.#openRoot()}/${clean}`;
	}

	/** As `#path`, but first has the kernel look the name up again: its dentry for a private mount may be 0.1 s old. */
	#newest(path: string): string {
		const full = this.#path(path);
		// An error is ignored here: the caller's next system call on this path reports it.
		lookAgain(AT_FDCWD, cstring(full));
		return full;
	}

	/** Runs `use` with a descriptor of what the path names, as `openBeneath` finds it; null when there is no such thing. */
	#beneath<T>(path: Uint8Array, flags: number, use: (fd: number) => T): T | null {
		const fd = openBeneath(this.#openRoot(), path, flags);
		if (isMissing(fd)) return null;
		if (fd < 0) throw systemError(errnoName(fd), Buffer.from(path).toString());
		try {
			return use(fd);
		} finally {
			close(fd);
		}
	}

	#syncParent(path: string): void {
		withDescriptor(paths.dirname(this.#path(path)), O_RDONLY | O_DIRECTORY, 0, fd => fs.fsyncSync(fd));
	}

	/** A name beside `path` that nobody else uses. Without the file's own name, which may be as long as a name can be. */
	#temporary(path: string): string {
		const name = `.${process.pid}-${randomBytes(6).toString('hex')}.tmp`;
		return this.#path(paths.join(paths.dirname(path), name));
	}

	/** @returns names in a directory, sorted; null when it is missing */
	list(path: string): readonly string[] | null {
		return orNull(() => fs.readdirSync(this.#path(path)).sort());
	}

	/** @returns null when the file is missing. Throws EFBIG when it is longer, EINVAL when it is no regular file */
	read(path: string, maxBytes: number): Buffer | null {
		const full = this.#newest(path);
		// O_NONBLOCK: a fifo in that place must not block the thread.
		return orNull(() =>
			withDescriptor(full, O_RDONLY | O_NOFOLLOW | O_NONBLOCK, 0, fd => readWhole(fd, maxBytes, path)),
		);
	}

	/** At most `maxBytes` from `offset` on; empty at the end; null when there is no such file. */
	readAt(path: string, offset: number, maxBytes: number): Buffer | null {
		const full = this.#path(path);
		// A reader that follows a growing file is usually at its end. Then the file need not be opened.
		const attributes = this.#nowAt(path);
		const end = attributes === undefined ? Infinity : stateFrom(attributes).size;
		if (end <= offset) return Buffer.alloc(0);
		return orNull(() =>
			withDescriptor(full, O_RDONLY | O_NOFOLLOW | O_NONBLOCK, 0, fd => {
				const into = Buffer.allocUnsafe(maxBytes);
				let size = 0;
				for (let n = 1; n > 0 && size < maxBytes && offset + size < end; size += n)
					n = fs.readSync(fd, into, size, maxBytes - size, offset + size);
				return into.subarray(0, size);
			}),
		);
	}

	/** Of the name itself, not of what a link points to; null when it is missing. */
	stat(path: string): FileStat | null {
		const stat = orNull(() => fs.lstatSync(this.#newest(path), {bigint: true}));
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

	statfs(): Space {
		const s = fs.statfsSync(this.#path(''));
		return {
			totalBytes: s.blocks * s.bsize,
			availableBytes: s.bavail * s.bsize,
			files: s.files,
			freeFiles: s.ffree,
		};
	}

	/** As `read`, for files that are read again and again: one that has not changed costs one request to the servers instead of five. */
	readAgain(path: string, maxBytes: number): Buffer | null {
		return this.#remembered.get(path, this.#nowAt(path), () => this.read(path, maxBytes));
	}

	/** `list`, as `readAgain`. */
	listAgain(path: string): readonly string[] | null {
		return this.#remembered.get(path, this.#nowAt(path), () => this.list(path));
	}

	/**
	 * Names and contents of the files in a directory, sorted, at most `maxFiles`, without names that begin with a dot; null when there is
	 * no such directory. While no name in the directory changes, it is asked only every `keptMs` whether a file has: one that is
	 * replaced changes its directory, one that is written in place does not.
	 */
	filesAgain(
		path: string,
		maxBytes: number,
		maxFiles: number,
		keptMs: number,
	): readonly FileContent[] | null {
		const denied: string[] = [];
		const attributes = this.#nowAt(path);
		const files = (): FileContent[] | null =>
			this.#remembered
				.get(path, attributes, () => this.list(path))
				?.filter(name => !name.startsWith('.'))
				.slice(0, maxFiles)
				.flatMap(name => {
					// Removed since it was listed, or denied while a server comes or goes: nothing to remember.
					const content = this.readAgain(`${path}/${name}`, maxBytes);
					if (content !== null) return [{name, content}];
					denied.push(name);
					return [];
				}) ?? null;
		const found = this.#remembered.get(`${path}/`, attributes, files, keptMs);
		if (denied.length > 0) this.#remembered.forget(`${path}/`);
		return found;
	}

	/** The attributes of a name as they are now; undefined when there is none, or nobody can tell. */
	#nowAt(path: string): Buffer | undefined {
		const {dir, base} = paths.parse(path);
		const directory = this.#askedIn(dir);
		const name = cstring(base === '' ? '.' : base);
		return directory !== undefined &&
			lookAgain(directory, name) === 0 &&
			statx(directory, name, AT.SYMLINK_NOFOLLOW, this.#attributes) === 0
			? this.#attributes
			: undefined;
	}

	/** A descriptor of a directory; undefined when it can't be opened: whoever goes on by the path gets the error. */
	#askedIn(directory: string): number | undefined {
		const known = this.#asked.get(directory);
		if (known !== undefined) return known;
		try {
			const fd = fs.openSync(this.#path(directory), O.PATH | O.DIRECTORY | O.NOFOLLOW);
			this.#asked.set(directory, fd);
			return fd;
		} catch {
			return undefined;
		}
	}

	/**
	 * What is found under each path, no symbolic link followed on the way; null where nothing is, or nobody can tell.
	 * @param paths a character for each byte: thousands of strings come to this thread in far less time than as many arrays
	 */
	states(paths: readonly string[]): ReadonlyArray<StateOfFile | null> {
		const found: Array<StateOfFile | null> = paths.map(() => null);
		// What changes together is mostly in a few directories: each is opened once.
		for (const [directory, indexes] of byDirectory(paths))
			unlessBroken(() =>
				this.#beneath(Buffer.from(directory, 'latin1'), O.PATH | O.DIRECTORY | O.NOFOLLOW, fd => {
					for (const i of indexes) {
						const name = componentsOf(Buffer.from(paths[i]!, 'latin1')).at(-1);
						found[i] = unlessBroken(() => this.#stateIn(fd, name ?? DOT));
					}
					return null;
				}),
			);
		return found;
	}

	/**
	 * What is in a directory (the path is bytes; empty: the root), no symbolic link followed; null when there is no such one. `entriesOf`
	 * collects all parts.
	 * @param from `next` of the part before; empty: from the first name on
	 * @param limitMs when to end; one name is looked at in any case
	 */
	entriesFrom(path: Uint8Array, from: Uint8Array, limitMs: number): DirectoryPart | null {
		const beganMs = performance.now();
		return this.#beneath(path, O.PATH | O.DIRECTORY | O.NOFOLLOW, fd => {
			const names = orNull(() => fs.readdirSync(`/proc/self/fd/${fd}`, {encoding: 'buffer'})) ?? [];
			// Each part takes the names anew, and must get on however long that takes.
			const endMs = Math.max(beganMs + limitMs, performance.now() + limitMs / 10);
			// Names come and go between two parts: only their order says which were looked at.
			const left = names.filter(name => Buffer.compare(name, from) >= 0).sort((a, b) => Buffer.compare(a, b));
			const entries: Dirent[] = [];
			for (const [i, name] of left.entries()) {
				if (i > 0 && performance.now() >= endMs) return {entries, next: name};
				const state = this.#stateIn(fd, name);
				if (state === null) continue;
				const isDirectory = (state.mode & S_IFMT) === S_IFDIR;
				const stamp = stampFrom(this.#attributes, state);
				entries.push({name, ino: state.ino, isDirectory, stamp, changedMs: changedMsFrom(this.#attributes)});
			}
			return {entries, next: undefined};
		});
	}

	/** Leaves its attributes in `#attributes`. */
	#stateIn(directory: number, name: Uint8Array): StateOfFile | null {
		const flags = AT.SYMLINK_NOFOLLOW | AT.NO_AUTOMOUNT;
		const result = statx(directory, cstring(name), flags, this.#attributes);
		if (isMissing(result)) return null;
		if (result < 0) throw systemError(errnoName(result), 'statx');
		return stateFrom(this.#attributes);
	}

	/** Replaces a file as a whole, durably: readers see the old content or the new. */
	writeAtomic(path: string, data: string | Uint8Array, mode: number): void {
		const temporary = this.#temporary(path);
		try {
			writeNew(temporary, data, mode);
			fs.renameSync(temporary, this.#path(path));
		} catch (error) {
			orNull(() => fs.unlinkSync(temporary));
			throw error;
		}
		this.#syncParent(path);
	}

	/** Creates a file, whole and durable, unless the name exists. @returns whether it did; of several callers one wins */
	writeExclusive(path: string, data: string | Uint8Array, mode: number): boolean {
		const temporary = this.#temporary(path);
		try {
			writeNew(temporary, data, mode);
			const full = this.#path(path);
			if (!unless(['EEXIST'], () => makeUnlessDenied(full, () => fs.linkSync(temporary, full)))) return false;
		} finally {
			orNull(() => fs.unlinkSync(temporary));
		}
		this.#syncParent(path);
		return true;
	}

	/** As `GrowingFiles.append`. */
	append(path: string, data: Uint8Array, mode: number): number {
		return this.#growing.append(this.#path(path), data, mode);
	}

	/** Sets the time of the last change to now. */
	touch(path: string): void {
		const nowS = Date.now() / 1000;
		fs.utimesSync(this.#path(path), nowS, nowS);
	}

	/** Brings what was written in a file to disk. */
	sync(path: string): void {
		withDescriptor(this.#path(path), O_RDONLY, 0, fd => fs.fsyncSync(fd));
	}

	/** @returns false when there is something of that name already */
	mkdir(path: string, mode: number): boolean {
		const full = this.#path(path);
		if (!unless(['EEXIST'], () => makeUnlessDenied(full, () => fs.mkdirSync(full, {mode})))) return false;
		fs.chmodSync(full, mode);
		this.#syncParent(path);
		return true;
	}

	/** Makes a symbolic link, durably. Throws EEXIST when there is something of that name. */
	symlink(target: string, path: string): void {
		const full = this.#path(path);
		makeUnlessDenied(full, () => fs.symlinkSync(target, full));
		this.#syncParent(path);
	}

	/** Changes the owner of the name itself, not of what a link points to. */
	chown(path: string, uid: number, gid: number): void {
		fs.lchownSync(this.#path(path), uid, gid);
	}

	/** Removes a file or an empty directory, or a whole tree. @returns false when there was none */
	remove(path: string, options: {readonly recursive?: boolean} = {}): boolean {
		const full = this.#path(path);
		const stat = orNull(() => fs.lstatSync(full));
		if (stat === null) return false;
		if (options.recursive === true) fs.rmSync(full, {recursive: true, force: true});
		else if (stat.isDirectory()) fs.rmdirSync(full);
		else fs.unlinkSync(full);
		this.#syncParent(path);
		return true;
	}

	/**
	 * Removes the file or empty directory with this name if its inode number is `ino`. A file is first renamed to a name that users can't
	 * reach, and checked again there. If another file had taken the name just before, that one gets its name back.
	 * @param ino 16 hexadecimal digits
	 * @returns whether it did
	 */
	removeIfSame(path: Uint8Array, ino: string): boolean {
		const name = cstring(componentsOf(path).at(-1) ?? DOT);
		const isIt = (directory: number, what: CString): boolean =>
			// The kernel may know the name as it was a moment ago.
			lookAgain(directory, what) === 0 &&
			statx(directory, what, AT.SYMLINK_NOFOLLOW, this.#attributes) === 0 &&
			stateFrom(this.#attributes).ino === ino;
		const removed = this.#beneath(parentOf(path), O.PATH | O.DIRECTORY | O.NOFOLLOW, directory => {
			if (!isIt(directory, name)) return false;
			if ((stateFrom(this.#attributes).mode & S_IFMT) === S_IFDIR)
				return unlinkat(directory, name, AT.REMOVEDIR) === 0;
			const aside = cstring(`.hekafs/returned-${ino}`);
			const root = this.#openRoot();
			const moved = renameat2(directory, name, root, aside);
			if (moved < 0) throw systemError(errnoName(moved), Buffer.from(path).toString());
			const same = isIt(root, aside);
			const back = same ? 0 : linkat(root, aside, directory, name);
			// A directory that has just got the name can't be linked.
			if (back === -ERRNO.EPERM && renameat2(root, aside, directory, name) === 0) return false;
			// EEXIST: a third file has the name by now, so the one that was moved aside counts as replaced, and is removed.
			if (back < 0 && back !== -ERRNO.EEXIST)
				throw systemError(errnoName(back), 'a file that was moved aside');
			unlinkat(root, aside);
			return same;
		});
		return removed ?? false;
	}

	/**
	 * Gives something a name that nothing else has, durably; may be repeated after it was cut off. By link(2), and for a
	 * directory by mkdir(2), as GlusterFS has no RENAME_NOREPLACE.
	 * @returns false when there is something else of that name; nothing was changed then
	 */
	moveNew(from: string, to: string): boolean {
		const [source, target] = [this.#path(from), this.#path(to)];
		const isDirectory = fs.lstatSync(source).isDirectory();
		if (!(isDirectory ? moveDirectory(source, target) : moveLink(source, target))) return false;
		this.#syncParent(to);
		if (paths.dirname(from) !== paths.dirname(to)) this.#syncParent(from);
		return true;
	}

	/** @returns null when the file has no such attribute */
	getxattr(path: string, name: string): Buffer | null {
		const value = Buffer.alloc(XATTR_SIZE_MAX);
		const size = lgetxattr(cstring(this.#path(path)), cstring(name), value);
		if (size >= 0) return value.subarray(0, size);
		if (size === -ERRNO.ENODATA) return null;
		throw systemError(errnoName(size), `getxattr ${name} of ${path}`);
	}

	setxattr(path: string, name: string, value: Uint8Array): void {
		const result = lsetxattr(cstring(this.#path(path)), cstring(name), Buffer.from(value));
		if (result < 0) throw systemError(errnoName(result), `setxattr ${name} of ${path}`);
	}

	/**
	 * Keeps the contents of regular files of at most `maxBytes` in `directory`, under the SHA-256 of their bytes: what is
	 * there already is not written again.
	 * @param limitMs when to end; the first one is kept in any case
	 * @returns for the first paths, as many as there was time for; null where there is no such file, it is larger, can't be read, or was
	 * changed while it was read
	 */
	keep(
		paths: readonly Uint8Array[],
		directory: string,
		maxBytes: number,
		limitMs: number,
	): ReadonlyArray<KeptFile | null> {
		const endMs = performance.now() + limitMs;
		const kept: Array<KeptFile | null> = [];
		for (const path of paths) {
			if (kept.length > 0 && performance.now() >= endMs) break;
			try {
				kept.push(this.#keepOne(path, directory, maxBytes));
			} catch (error) {
				// The caller gets what was kept so far, and this error when it asks for the rest.
				if (kept.length > 0) break;
				throw error;
			}
		}
		return kept;
	}

	#keepOne(path: Uint8Array, directory: string, maxBytes: number): KeptFile | null {
		const found = unlessBroken(() => this.#readAtRest(path, maxBytes));
		if (found === null) return null;
		const {content, ...state} = found;
		const hash = createHash('sha256').update(content).digest('hex');
		const object = `${directory}/${hash}`;
		const full = this.#path(object);
		// Written in place: a temporary name would mean twice as many changes on all servers. A file that was cut off is shorter, so it is
		// written again here, and readers compare the content with the hash in the name.
		if (orNull(() => fs.statSync(full).size) !== content.length)
			writeOver(full, content, 0o600, this.#isNewContent(directory, hash));
		return {...state, hash};
	}

	/** Lists the directory of contents once: it may have 15,000 names, and only this node makes files there. */
	#isNewContent(directory: string, name: string): boolean {
		if (this.#contents?.directory !== directory || this.#contents.names.size > CONTENTS_MAX)
			this.#contents = {directory, names: new Set(fs.readdirSync(this.#path(directory)))};
		const {names} = this.#contents;
		const isNew = !names.has(name);
		// Before the file is made: when that fails half-way, the next attempt looks for it.
		names.add(name);
		return isNew;
	}

	#readAtRest(path: Uint8Array, maxBytes: number): (Omit<KeptFile, 'hash'> & {content: Buffer}) | null {
		return this.#beneath(path, O.RDONLY | O.NOFOLLOW | O.NONBLOCK, fd => {
			const look = (): number => statx(fd, EMPTY_PATH, AT.EMPTY_PATH | AT.STATX_FORCE_SYNC, this.#attributes);
			if (look() < 0) return null;
			const state = stateFrom(this.#attributes);
			const stamp = stampFrom(this.#attributes, state);
			if ((state.mode & S_IFMT) !== S_IFREG || state.size > maxBytes) return null;
			const content = readWhole(fd, maxBytes, 'the file');
			// Content with the time of another one would be worse than none; the change itself has it kept later.
			if (look() < 0 || stampFrom(this.#attributes, stateFrom(this.#attributes)) !== stamp) return null;
			return {...state, size: content.length, changedMs: changedMsFrom(this.#attributes), content};
		});
	}

	/**
	 * Takes a lock on a file (made when missing), which excludes every other holder, on other nodes too. It is held until
	 * `unlock`, the end of this backing or of the process.
	 * @returns false when somebody else has it; true also when this backing has it already
	 */
	tryLock(path: string): boolean {
		if (this.#locks.has(path)) return true;
		const fd = openExistingOrNew(this.#path(path), O_RDWR | O_NOFOLLOW, 0o600);
		const result = ofdSetLock(fd, F.WRLCK, 0n, OFFSET_MAX);
		if (result >= 0) {
			this.#locks.set(path, fd);
			return true;
		}
		fs.closeSync(fd);
		if (result === -ERRNO.EAGAIN || result === -ERRNO.EACCES) return false;
		throw systemError(errnoName(result), `lock ${path}`);
	}

	/** @returns false when this backing did not have that lock */
	unlock(path: string): boolean {
		const fd = this.#locks.get(path);
		if (fd === undefined) return false;
		this.#locks.delete(path);
		fs.closeSync(fd);
		return true;
	}

	// From here on for a mount of a single brick: how its copy of a file is, and what repairs it.

	/**
	 * How the file of that path (bytes) is on this brick; its content is read.
	 * @param changelogs names of attributes: `trusted.afr.cfs-<uuid>`
	 * @returns null when it has none
	 */
	copyOf(path: Uint8Array, changelogs: readonly string[]): CopyOfFile | null {
		return this.#at(path, place => {
			const stat = orNull(() => fs.lstatSync(place, {bigint: true}));
			if (stat === null) return null;
			return {
				ino: inoText(stat.ino),
				size: Number(stat.size),
				mtimeSec: Number(stat.mtimeNs / 1_000_000_000n),
				mtimeNsec: Number(stat.mtimeNs % 1_000_000_000n),
				mode: Number(stat.mode),
				uid: Number(stat.uid),
				gid: Number(stat.gid),
				content: contentOf(place, stat),
				attributes: attributesOf(place, stat),
				changelogs: changelogs.map(name => attributeOf(place, Buffer.from(name))?.toString('hex') ?? null),
			};
		});
	}

	/** What is in a directory of this brick; null when there is no such one. */
	namedFiles(path: Uint8Array): NamedFile[] | null {
		return this.#beneath(path, O.PATH | O.DIRECTORY | O.NOFOLLOW, fd => {
			const directory = `/proc/self/fd/${fd}`;
			return fs.readdirSync(directory, {encoding: 'buffer'}).flatMap(name => {
				const place = Buffer.concat([Buffer.from(`${directory}/`), name]);
				const stat = orNull(() => fs.lstatSync(place, {bigint: true}));
				return stat === null ? [] : [{name, ino: inoText(stat.ino)}];
			});
		});
	}

	/**
	 * Looks names up: AFR heals a name that only some servers have when that is done.
	 * @returns those that it can't heal, since they lead to different files on the servers
	 */
	lookUp(directory: Uint8Array, names: readonly Uint8Array[]): Uint8Array[] | null {
		return this.#beneath(directory, O.PATH | O.DIRECTORY | O.NOFOLLOW, fd =>
			names.filter(name => UNREADABLE.has(lookAgain(fd, cstring(name)))),
		);
	}

	/**
	 * Sets one number in a changelog of this brick's copy.
	 * @param place where it is, in bytes
	 */
	setChangelog(path: Uint8Array, name: string, place: number, count: number): void {
		const done = this.#at(path, full => {
			const value = Buffer.alloc(CHANGELOG_BYTES);
			lgetxattr(cstring(full), cstring(name), value);
			value.writeUInt32BE(count, place);
			return lsetxattr(cstring(full), cstring(name), value);
		});
		if (done === null) throw systemError('ENOENT', 'the copy is gone');
		if (done < 0) throw systemError(errnoName(done), `setxattr ${name}`);
	}

	/**
	 * Removes this brick's copy with all that is in it, if it is still that file: another one has come there by a heal.
	 * @returns whether it was there
	 */
	removeCopy(path: Uint8Array, ino: string): boolean {
		return (
			this.#at(path, place => {
				const stat = orNull(() => fs.lstatSync(place, {bigint: true}));
				if (stat === null || inoText(stat.ino) !== ino) return false;
				fs.rmSync(place, {recursive: true});
				return true;
			}) ?? false
		);
	}

	/**
	 * Renames another file of this brick to the copy's name, if that is still the copy.
	 * @returns whether it was
	 */
	replaceCopy(path: Uint8Array, ino: string, by: Uint8Array): boolean {
		return (
			this.#at(path, place => {
				const stat = orNull(() => fs.lstatSync(place, {bigint: true}));
				if (stat === null || inoText(stat.ino) !== ino) return false;
				this.#at(by, other => fs.renameSync(other, place));
				return true;
			}) ?? false
		);
	}

	/** Runs `use` with a path to the name itself, in a directory that no symbolic link leads to; null when there is none. */
	#at<T>(path: Uint8Array, use: (place: Buffer) => T): T | null {
		return this.#beneath(parentOf(path), O.PATH | O.DIRECTORY | O.NOFOLLOW, fd => {
			const name = path.length === 0 ? DOT : path.subarray(path.lastIndexOf(SLASH) + 1);
			return use(Buffer.concat([Buffer.from(`/proc/self/fd/${fd}/`), name]));
		});
	}

	/** Releases locks and the root; nothing works afterwards. */
	close(): void {
		this.#growing.close();
		for (const fd of this.#locks.values()) unless(['ENOTCONN', 'EIO'], () => fs.closeSync(fd));
		this.#locks.clear();
		this.#asked.clear();
		if (this.#rootFd !== undefined) fs.closeSync(this.#rootFd);
		this.#rootFd = undefined;
	}
}

/** What a `Backing` can be asked for, by name. */
export type AllCalls = Omit<BackingDirectory, 'close'>;
