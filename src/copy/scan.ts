/** Looks at the backing filesystem, and takes over the differences from the previous tree. Blocks, and may hang with the mount. */
import {crc32} from 'node:zlib';
import {DIRENT64, getdents64, readlinkat} from '../posix/names.ts';
import {ERRNO, errnoName} from '../posix/errno.ts';
import {close, O, openat, pread} from '../posix/files.ts';
import {AT, cstring, type CString, EMPTY_PATH} from '../posix/libc.ts';
import {type MountedRoot, openMountedRoot} from '../posix/mount.ts';
import {statx, STATX, STATX_SIZE} from '../posix/statx.ts';
import {readUserXattrs} from '../posix/xattr.ts';
import {type CopyIndex} from './copy-index.ts';
import {
	type Content,
	type CopyNode,
	inoOf,
	keepAttributes,
	sameStamp,
	sizeOf,
	TYPE,
	typeOf,
	withSize,
} from './node.ts';
import {type CopyTree, nodeIn} from './tree.ts';

/** Why a look ended early. `lost`: the mount answers nothing any more. `too large`: more content than may be kept. */
export class ScanEnd extends Error {
	readonly why: 'lost' | 'too large' | 'stopped';

	constructor(why: ScanEnd['why'], detail: string) {
		super(detail);
		this.why = why;
	}
}

/** @param limitBytes as `--copy-limit` has it, in whole MiB */
export const tooMuchContent = (limitBytes: number): ScanEnd =>
	new ScanEnd('too large', `more than ${limitBytes / 2 ** 20} MiB of content`);

interface ScanOptions {
	readonly root: MountedRoot;
	readonly limitBytes: number;
	/** Adds bytes to the copy. @returns where they are */
	readonly append: (bytes: Buffer) => number;
	/** Whether to go on. */
	readonly live: () => boolean;
	/** Writes a tree as an index that no reader sees. Without it, all files that a look finds changed stay unpacked. */
	readonly spill?: (tree: CopyTree) => CopyIndex;
}

/** A look spills when it has unpacked this many more files. Each takes some 500 bytes, and each spill writes all files found so far. */
export const UNPACKED_MAX = 5000;
/** The root of a spilled tree. No file has this inode number. */
const NO_FILE = 0n;

/** The files that a look at the whole tree has found so far. */
interface FoundFiles {
	/** The files that differ from the previous index, or that `spilled` lacks. */
	readonly nodes: Map<bigint, CopyNode>;
	/** 1 at the number of each file that is as in the previous index. */
	readonly same: Uint8Array;
	/** The directories that are being read, from the root down. */
	readonly open: bigint[];
	spilled?: CopyIndex;
}

/** All looks read into this, also one that `live` begins within another. With one each, every sixth cost a collection of garbage. */
const scratch = Buffer.alloc(1 << 20);
const LIST_BYTES = 65536;

/** Lists a directory that is open. @returns names, as bytes in latin1, without `.` and `..`; or the negative error number */
const namesOf = (fd: number): string[] | number => {
	const buffer = scratch.subarray(0, LIST_BYTES);
	const names: string[] = [];
	for (;;) {
		const size = getdents64(fd, buffer);
		if (size < 0) return size;
		if (size === 0) return names;
		for (let at = 0; at < size; at += buffer.readUInt16LE(at + DIRENT64.recordLength)) {
			const start = at + DIRENT64.name;
			const name = buffer.toString('latin1', start, buffer.indexOf(0, start));
			if (name !== '.' && name !== '..') names.push(name);
		}
	}
};

const HIDDEN = '.hekafs';
/** A file that changes during this many readings is unsettled; up to a page of it is read at one moment. */
const READINGS = 3;
const PAGE_BYTES = 4096;

/** Errors of a single name, not of the mount. */
const isGone = (errno: number): boolean => errno === -ERRNO.ENOENT || errno === -ERRNO.ESTALE;

const sameNames = (a: CopyNode['children'], b: ReadonlyMap<string, bigint>): boolean =>
	a?.size === b.size && [...b].every(([name, ino]) => a.get(name) === ino);

export class Scan {
	readonly #o: ScanOptions;
	readonly #root: number;
	readonly #statx = Buffer.alloc(STATX_SIZE);
	readonly #after = Buffer.alloc(STATX_SIZE);
	#before: CopyTree | undefined;
	#found: FoundFiles | undefined;
	readonly #spilled = new Set<CopyIndex>();
	/** The differences that this look has found. */
	changes = 0;
	/** Names that could not be read; the copy has their previous state. */
	unreadable = 0;
	/** Files that changed all the time; the copy has their state at one moment. */
	unsettled = 0;
	#bytes = 0;

	/** @throws ScanEnd */
	constructor(options: ScanOptions) {
		this.#o = options;
		this.#root = openMountedRoot(options.root);
		if (this.#root < 0) throw new ScanEnd('lost', `${options.root.path}: ${errnoName(this.#root)}`);
	}

	/** The trees of `all` can't be used after this. */
	close(): void {
		for (const index of this.#spilled) index.close();
		close(this.#root);
	}

	/**
	 * Looks at the whole tree.
	 * @throws ScanEnd
	 */
	all(before: CopyTree | undefined): CopyTree {
		this.#before = before;
		this.changes = 0;
		this.unreadable = 0;
		this.#bytes = 0;
		const nodes = new Map<bigint, CopyNode>();
		this.#found = {nodes, same: new Uint8Array(before?.base?.files ?? 0), open: []};
		// A descriptor of its own: reading a directory moves the position.
		const fd = this.#open([], O.RDONLY);
		if (fd < 0) throw new ScanEnd('lost', errnoName(fd));
		let root: bigint | number;
		try {
			root = this.#directory(fd, nodes, true);
		} finally {
			close(fd);
		}
		if (typeof root === 'number') throw new ScanEnd('lost', `the root directory: ${errnoName(root)}`);
		return {root, base: this.#found.spilled ?? before?.base, nodes};
	}

	/** Whether the look at the whole tree has come to that file. */
	hasFound(ino: bigint): boolean {
		if (this.#found === undefined) return false;
		const {nodes, same, spilled} = this.#found;
		if (nodes.has(ino)) return true;
		if (spilled !== undefined) return spilled.find(ino) !== undefined;
		const number = this.#numberOf(ino);
		return number !== undefined && same[number] === 1;
	}

	/** Moves the files found so far from memory into an index, so that a first look takes no memory for each file. */
	#spillIfLarge(): void {
		const [found, before] = [this.#found, this.#before];
		if (found === undefined || this.#o.spill === undefined) return;
		const {nodes, spilled} = found;
		if (nodes.size < UNPACKED_MAX + found.open.length + (before?.nodes.size ?? 0)) return;
		const open = found.open.map(ino => [ino, nodes.get(ino)!] as const);
		// An index holds what its root leads to, and a directory gets its name in its parent only when it is read to its end.
		const statxOfNone = Buffer.from(open[0]![1].statx);
		statxOfNone.writeBigUInt64LE(NO_FILE, STATX.ino);
		const children = new Map(found.open.map(ino => [String(ino), ino]));
		nodes.set(NO_FILE, {...open[0]![1], statx: statxOfNone, children});
		found.spilled = this.#o.spill({root: NO_FILE, base: spilled ?? before?.base, nodes});
		this.#spilled.add(found.spilled);
		if (spilled !== undefined && this.#spilled.delete(spilled)) spilled.close();
		nodes.clear();
		for (const [ino, directory] of open) nodes.set(ino, directory);
	}

	#numberOf(ino: bigint): number | undefined {
		const base = this.#before?.base;
		const place = base?.find(ino);
		return place === undefined ? undefined : base!.numberOf(place);
	}

	#known(ino: bigint): CopyNode | undefined {
		return this.#before && nodeIn(this.#before, ino);
	}

	/** Takes an unchanged file over. A file of the index stays packed in it, unless a spilled index has taken its place. */
	#keep(ino: bigint, nodes: Map<bigint, CopyNode>): void {
		const unpacked = this.#found?.spilled === undefined ? this.#before?.nodes.get(ino) : this.#known(ino);
		if (unpacked !== undefined) nodes.set(ino, unpacked);
		else if (nodes === this.#found?.nodes) {
			nodes.delete(ino);
			this.#found.same[this.#numberOf(ino)!] = 1;
		}
	}

	/**
	 * Looks at one name, or at one file, and updates the tree.
	 * @param path names from the root on; empty: the root
	 * @returns the file that has the name now; 'unknown place' when the tree has no such directory: then look at the whole tree
	 */
	one(tree: CopyTree, path: readonly string[]): bigint | 'nothing' | 'unknown place' {
		this.#before = tree;
		this.#found = undefined;
		// Opened with O_PATH, since opening it for reading would be another request to the servers.
		const fd = this.#open(path.slice(0, -1), O.PATH);
		// An error other than "not found" usually means that the mount is lost; then the report is handled again.
		if (fd < 0) {
			this.#failed(path.join('/'), fd);
			return 'unknown place';
		}
		try {
			if (this.#stat(fd, EMPTY_PATH, AT.EMPTY_PATH) < 0) return 'unknown place';
			const ino = inoOf(this.#statx);
			const directory = nodeIn(tree, ino);
			if (directory?.children === undefined) return 'unknown place';
			const children = new Map(directory.children);
			const statxNow = keepAttributes(this.#statx);
			const name = path.at(-1);
			let child: bigint | undefined = ino;
			if (name !== undefined) {
				child = this.#name(fd, name, tree.nodes);
				if (child === undefined) children.delete(name);
				else children.set(name, child);
			}
			tree.nodes.set(ino, {
				...directory,
				statx: statxNow,
				children,
				xattrs: name === undefined ? readUserXattrs(fd, undefined) : directory.xattrs,
			});
			return child ?? 'nothing';
		} finally {
			close(fd);
		}
	}

	#open(path: readonly string[], access: number): number {
		let fd = openat(this.#root, cstring('.'), access | O.DIRECTORY | O.CLOEXEC);
		for (const name of path) {
			if (fd < 0) return fd;
			const cname = cstring(Buffer.from(name, 'latin1'));
			const next = openat(fd, cname, access | O.DIRECTORY | O.NOFOLLOW | O.CLOEXEC);
			close(fd);
			fd = next;
		}
		return fd;
	}

	#stat(fd: number, name: CString, flags: number, into = this.#statx): number {
		return statx(fd, name, flags | AT.NO_AUTOMOUNT, into);
	}

	/** Nothing may be taken over from a mount that fails; an error of a single name is different. */
	#failed(what: string, errno: number): void {
		if (isGone(errno)) return;
		const root = this.#stat(this.#root, EMPTY_PATH, AT.EMPTY_PATH | AT.STATX_FORCE_SYNC, this.#after);
		if (root < 0) throw new ScanEnd('lost', `${what}: ${errnoName(errno)}`);
		this.unreadable++;
	}

	#count(bytes: number): void {
		this.#bytes += bytes;
		if (this.#bytes > this.#o.limitBytes) throw tooMuchContent(this.#o.limitBytes);
	}

	/** @returns the directory's inode number; or, with `nodes` as before, the negative error number of a directory that can't be read */
	#directory(fd: number, nodes: Map<bigint, CopyNode>, isRoot: boolean): bigint | number {
		const result = this.#stat(fd, EMPTY_PATH, AT.EMPTY_PATH);
		if (result < 0) return result;
		const names = namesOf(fd);
		if (typeof names === 'number') return names;
		const kept = keepAttributes(this.#statx);
		const ino = inoOf(kept);
		const before = this.#known(ino);
		const same = before !== undefined && sameStamp(before.statx, kept);
		const children = new Map<string, bigint>();
		// Before its children, so that a ring of directories, caused by a move meanwhile, ends.
		nodes.set(ino, {statx: kept, content: undefined, target: undefined, xattrs: [], children});
		this.#found?.open.push(ino);
		for (const name of names) {
			if (isRoot && name === HIDDEN) continue;
			const child = this.#name(fd, name, nodes);
			if (child !== undefined) children.set(name, child);
			this.#spillIfLarge();
		}
		this.#found?.open.pop();
		if (same && this.#found !== undefined && sameNames(before.children, children)) {
			this.#keep(ino, nodes);
			return ino;
		}
		this.changes++;
		nodes.set(ino, {
			statx: kept,
			content: undefined,
			target: undefined,
			xattrs: same ? before.xattrs : readUserXattrs(fd, undefined),
			children,
		});
		return ino;
	}

	/** @returns the inode number of what the name is, which is in the tree then; undefined when it is gone */
	#name(directory: number, name: string, nodes: Map<bigint, CopyNode>): bigint | undefined {
		if (!this.#o.live()) throw new ScanEnd('stopped', 'another generation is followed');
		const cname = cstring(Buffer.from(name, 'latin1'));
		for (let reading = 1; reading <= READINGS; reading++) {
			const flags = AT.SYMLINK_NOFOLLOW | (reading === 1 ? 0 : AT.STATX_FORCE_SYNC);
			const result = this.#stat(directory, cname, flags);
			// ESTALE that stays means that the directory is gone.
			if (result === -ERRNO.ENOENT || (isGone(result) && reading === READINGS)) return undefined;
			const taken = result < 0 ? result : this.#take(directory, cname, nodes);
			if (typeof taken === 'bigint') return taken;
			// The file is gone, but the name may belong to another one by now: rename(2) replaces a file without a gap.
			if (isGone(taken)) continue;
			this.#failed(name, taken);
			return this.#asBefore(directory, name, nodes);
		}
		this.unreadable++;
		return this.#asBefore(directory, name, nodes);
	}

	/**
	 * Takes the file whose attributes are in `#statx` into the tree.
	 * @returns its inode number, or the negative error number; -ESTALE when another file has the name by now
	 */
	#take(directory: number, name: CString, nodes: Map<bigint, CopyNode>): bigint | number {
		const statxNow = keepAttributes(this.#statx);
		const ino = inoOf(statxNow);
		const type = typeOf(statxNow);
		const known = this.#known(ino);
		const same = known !== undefined && sameStamp(known.statx, statxNow);
		if (type === TYPE.directory) {
			if (this.hasFound(ino)) return ino;
			if (this.#found !== undefined || known?.children === undefined)
				return this.#listed(directory, name, nodes);
			nodes.set(ino, {
				...known,
				statx: statxNow,
				xattrs: same ? known.xattrs : readUserXattrs(directory, name),
			});
			return ino;
		}
		// The look may have met the file under a temporary name, before it was written. Then it is read again.
		const found = this.#asFound(ino);
		if (found !== undefined && sameStamp(found.statx, statxNow)) return ino;
		if (found === undefined && same) {
			this.#count(known.content?.length ?? 0);
			this.#keep(ino, nodes);
			return ino;
		}
		this.changes++;
		this.#bytes -= found?.content?.length ?? 0;
		const read = type === TYPE.regular ? this.#file(directory, name) : this.#other(directory, name, statxNow);
		if (typeof read === 'number') return read;
		if (inoOf(read.statx) !== ino) return -ERRNO.ESTALE;
		nodes.set(ino, read);
		return ino;
	}

	/** @returns the file as the look at the whole tree has found it under another name; undefined when it has not */
	#asFound(ino: bigint): CopyNode | undefined {
		if (!this.hasFound(ino)) return undefined;
		const {nodes, spilled} = this.#found!;
		return nodeIn({root: NO_FILE, base: spilled ?? this.#before?.base, nodes}, ino);
	}

	/** Opens a directory and looks at everything in it. @returns as `#directory` */
	#listed(directory: number, name: CString, nodes: Map<bigint, CopyNode>): bigint | number {
		const fd = openat(directory, name, O.RDONLY | O.DIRECTORY | O.NOFOLLOW | O.CLOEXEC);
		if (fd < 0) return fd;
		try {
			return this.#directory(fd, nodes, false);
		} finally {
			close(fd);
		}
	}

	/** A file that can't be read now keeps its previous state. */
	#asBefore(directory: number, name: string, nodes: Map<bigint, CopyNode>): bigint | undefined {
		if (this.#stat(directory, EMPTY_PATH, AT.EMPTY_PATH, this.#after) < 0) return undefined;
		const ino = this.#known(inoOf(this.#after))?.children?.get(name);
		if (ino === undefined) return undefined;
		// A look at one name works on the tree that has it already.
		const open = this.#found === undefined ? [] : [ino];
		for (let next = open.pop(); next !== undefined; next = open.pop()) {
			const node = this.#known(next);
			if (node === undefined || this.hasFound(next)) continue;
			this.#keep(next, nodes);
			for (const child of node.children?.values() ?? []) open.push(child);
		}
		return ino;
	}

	/** Reads a regular file until its attributes are the same before and after: then it is whole. */
	#file(directory: number, name: CString): CopyNode | number {
		const fd = openat(directory, name, O.RDONLY | O.NOFOLLOW | O.NONBLOCK | O.CLOEXEC);
		if (fd < 0) return fd;
		try {
			for (let reading = 1; ; reading++) {
				const first = this.#stat(fd, EMPTY_PATH, AT.EMPTY_PATH | AT.STATX_FORCE_SYNC);
				if (first < 0) return first;
				const content = this.#content(fd, sizeOf(this.#statx));
				if (typeof content === 'number') return content;
				const xattrs = readUserXattrs(fd, undefined);
				const last = this.#stat(fd, EMPTY_PATH, AT.EMPTY_PATH | AT.STATX_FORCE_SYNC, this.#after);
				if (last < 0) return last;
				if (sameStamp(this.#statx, this.#after) && content.length === sizeOf(this.#after)) {
					const statxNow = keepAttributes(this.#after);
					return {statx: statxNow, content, target: undefined, xattrs, children: undefined};
				}
				if (reading < READINGS) continue;
				const page = this.#page(fd);
				if (typeof page === 'number') return page;
				this.unsettled++;
				// With the earlier attributes, so that the next look finds the file changed.
				const statxThen = withSize(keepAttributes(this.#statx), page.length);
				return {statx: statxThen, content: page, target: undefined, xattrs, children: undefined};
			}
		} finally {
			close(fd);
		}
	}

	/** Reads a small file at one moment; a larger one is left to the next look. */
	#page(fd: number): Content | number {
		const got = pread(fd, scratch.subarray(0, PAGE_BYTES + 1), 0);
		if (got < 0 || got > PAGE_BYTES) return got < 0 ? got : -ERRNO.EBUSY;
		const bytes = scratch.subarray(0, got);
		return {offset: this.#o.append(bytes), length: got, crc: crc32(bytes)};
	}

	#content(fd: number, size: number): Content | number {
		this.#count(size);
		let offset = 0;
		let length = 0;
		let crc = 0;
		// `live` may append other files, and must not be called between the pieces of this one.
		for (;;) {
			const got = pread(fd, scratch, length);
			if (got < 0) return got;
			if (got === 0) return {offset, length, crc};
			if (length + got > this.#o.limitBytes) throw new ScanEnd('too large', 'a file that grows');
			const piece = scratch.subarray(0, got);
			const at = this.#o.append(piece);
			if (length === 0) offset = at;
			crc = crc32(piece, crc);
			length += got;
			// The next read would ask the servers only to find the end. The attributes are compared afterwards.
			if (got < scratch.length && length >= size) return {offset, length, crc};
		}
	}

	#other(directory: number, name: CString, kept: Buffer): CopyNode | number {
		const node = {
			statx: kept,
			content: undefined,
			children: undefined,
			xattrs: readUserXattrs(directory, name),
		};
		if (typeOf(kept) !== TYPE.symlink) return {...node, target: undefined};
		const length = readlinkat(directory, name, scratch);
		return length < 0 ? length : {...node, target: Buffer.from(scratch.subarray(0, length))};
	}
}
