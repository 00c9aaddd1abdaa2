/**
 * Reads a tree in bulk, for backups, hooks, the history and deployments. A `ProvedTree` reads the mirror wherever a
 * proof covers it, and the servers elsewhere (ADR-0025). No reader follows a symbolic link.
 */
import {crc32} from 'node:zlib';
import {type Backing, runInBacking} from '../../system/backing/backing.ts';
import {isMissing, open, orThrow, withBeneath, withDescriptor} from '../../system/backing/files.ts';
import {procFdPath} from '../../system/posix/blocking.ts';
import {Errno, getSystemCode, hasErrorCode, isErrno, systemError} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import {EMPTY_PATH} from '../../system/posix/libc.ts';
import * as pooled from '../../system/posix/pooled.ts';
import {getFileType, S_IFDIR, S_IFLNK, S_IFREG} from '../../system/posix/statx.ts';
import {type Xattr} from '../../system/posix/xattr.ts';
import {times} from '../../system/times.ts';
import {type BytePath, joinPath, pathToBytes} from '../../system/util/byte-path.ts';
import {withTimeout} from '../../system/util/wait.ts';
import {type FileRecord, getIno, getSize, isSameVersion, MIRROR_TREE_NAME} from '../mirror/record.ts';
import {lookUp, readXattrsAt, statAt} from '../mirror/source.ts';
import {listNames, readRecordAt} from '../mirror/store.ts';

/** The attributes of a listed name. */
export interface ListedFile {
	/** As returned by `normalizeStatx`. */
	readonly statx: Buffer;
	/** The mirror's checksum, if the mirror has a version with these attributes. */
	readonly crc?: number | undefined;
}

/** A directory's own attributes, and its entries. */
export interface TreeListing extends ListedFile {
	/** By name. A negative errno stands for a name that is listed, but is damaged or has just vanished. */
	readonly entries: ReadonlyMap<BytePath, ListedFile | Errno>;
}

/** A name in the tree, with its content. */
export interface TreeEntry {
	/** Relative to the root, which is the empty string. */
	readonly path: BytePath;
	/** A `struct statx`. */
	readonly statx: Buffer;
	readonly xattrs: readonly Xattr[];
	/** The content of a file, or a link's target. Shorter than `statx` states if the file changes meanwhile. */
	readonly content: Iterable<Buffer> | AsyncIterable<Buffer>;
}

/** The only name to look up in a directory, or a filter of the names. */
type NameSelection = BytePath | ((name: BytePath) => boolean);

/** Read access to a tree. The methods return null for a missing path, and throw the system error or as `Backing.call`. */
export interface TreeAccess {
	/** Lists a directory. Returns null for any other type too. */
	list(path: BytePath, select?: NameSelection): Promise<TreeListing | null>;
	/** @param limitBytes The content of a larger file is omitted. */
	read(path: BytePath, limitBytes?: number): Promise<TreeEntry | null>;
}

/** The errors of a single entry that a disk has lost, or that is in split brain. XFS and ext4 use the last two. */
export const DAMAGE_ERRORS = ['EIO', 'EUCLEAN', 'EBADMSG'] as const;

/** Each call of a `Backing` looks up this many names or reads this many bytes, within this deadline. */
const CALL = {names: 100, bytes: 1 << 20, timeoutMs: 30_000};
/** PATH_MAX, linux/limits.h. */
const TARGET_BYTES = 4096;

/** Returns the whole content of an entry. */
export const collectContent = async ({content}: TreeEntry): Promise<Buffer> => {
	const chunks: Buffer[] = [];
	for await (const chunk of content) chunks.push(chunk);
	return Buffer.concat(chunks);
};

/**
 * Lists a directory without the names that have vanished. Returns null if it is missing.
 * @throws As `TreeAccess`; the system error of a damaged entry.
 */
export const listIntact = async (
	tree: Pick<TreeAccess, 'list'>,
	path: BytePath,
	select?: NameSelection,
): Promise<Array<readonly [BytePath, ListedFile]> | null> => {
	const listing = await tree.list(path, select);
	if (listing === null) return null;
	return [...listing.entries].flatMap(([name, entry]) => {
		if (!isErrno(entry)) return [[name, entry] as const];
		return isMissing(entry) ? [] : (orThrow(entry, joinPath(path, name)) as never);
	});
};

/** Reads one chunk of an open file, up to the size in `statx`. The result is shorter if the file has shrunk. */
const readChunkAt = async (fd: number, statx: Buffer, offset: number): Promise<Buffer> => {
	const length = Math.min(CALL.bytes, getSize(statx) - offset);
	const bytes = Buffer.allocUnsafe(length);
	for (let at = 0; at < length;) {
		const got = orThrow(await pooled.pread(fd, bytes.subarray(at), length - at, offset + at), 'read');
		if (got === 0) return bytes.subarray(0, at);
		at += got;
	}
	return bytes;
};

/** Returns a content that is read on demand. It ends early, and calls `onChanged`, if `readNext` returns no bytes. */
const iterateChunks = (
	first: Buffer,
	size: number,
	readNext: (offset: number) => Promise<Buffer | null>,
	onChanged?: () => void,
): AsyncIterable<Buffer> => ({
	async *[Symbol.asyncIterator]() {
		yield first;
		for (let offset = first.length; offset < size;) {
			const chunk = await readNext(offset);
			if (chunk === null || chunk.length === 0) return onChanged?.();
			yield chunk;
			offset += chunk.length;
		}
	},
});

const selectNames = async (directory: number, select: NameSelection = () => true): Promise<BytePath[]> =>
	typeof select === 'string' ? [select] : (await listNames(directory)).filter(name => select(name));

const withRoot = async <T>(root: string, use: (fd: number) => Promise<T>): Promise<T> =>
	withDescriptor(open(root, O.PATH | O.DIRECTORY), use);

/** Reads an ordinary directory: a private mount, the mount point, a brick or a local tree. */
export class DirectoryReader implements TreeAccess {
	readonly #root: string | Backing;
	readonly #onChanged: ((path: BytePath) => void) | undefined;

	/**
	 * @param root A `Backing` gives each call a deadline.
	 * @param onChanged Called for a file that has changed while its content was read.
	 */
	constructor(root: string | Backing, onChanged?: (path: BytePath) => void) {
		this.#root = root;
		this.#onChanged = onChanged;
	}

	async list(path: BytePath, select?: NameSelection): Promise<TreeListing | null> {
		const entries = new Map<BytePath, ListedFile | Errno>();
		const lookUpNext = async (fd: number, statx: Buffer, names: BytePath[]) => {
			for (const name of names.splice(0, CALL.names)) {
				using entry = await lookUp(fd, name, true);
				if (!isErrno(entry.statx)) entries.set(name, {statx: entry.statx});
				else if (DAMAGE_ERRORS.some(code => Errno[code] === entry.statx)) entries.set(name, entry.statx);
				else if (!isMissing(entry.statx)) orThrow(entry.statx, 'statx');
				// GlusterFS can return a spurious ENOENT (GLUSTER.md G27).
				else if (select !== name || (await listNames(fd)).includes(name)) entries.set(name, entry.statx);
			}
			return {statx, names};
		};
		const first = await this.#open(path, async (fd, statx) =>
			getFileType(statx) === S_IFDIR ? lookUpNext(fd, statx, await selectNames(fd, select)) : null,
		);
		if (first === null) return null;
		const {statx, names} = first;
		while (names.length > 0)
			if ((await this.#reopen(path, statx, async fd => lookUpNext(fd, statx, names))) === null)
				return this.list(path, select);
		return {statx, entries};
	}

	async read(path: BytePath, limitBytes = Infinity): Promise<TreeEntry | null> {
		return this.#open(path, async (fd, statx) => {
			const xattrs = await readXattrsAt(fd);
			if (isErrno(xattrs)) return orThrow(xattrs, 'getxattr') as never;
			let content: TreeEntry['content'] = [];
			if (getFileType(statx) === S_IFLNK) {
				const into = Buffer.allocUnsafe(TARGET_BYTES);
				content = [
					into.subarray(0, orThrow(await pooled.readlinkat(fd, EMPTY_PATH, into, into.length), 'readlink')),
				];
			} else if (getFileType(statx) === S_IFREG && getSize(statx) <= limitBytes) {
				const first = await this.#readChunk(fd, path, statx, 0);
				const readNext = async (offset: number): Promise<Buffer | null> =>
					this.#reopen(path, statx, async next => this.#readChunk(next, path, statx, offset));
				content = iterateChunks(first, getSize(statx), readNext, () => this.#onChanged?.(path));
			}
			return {path, statx, xattrs, content};
		});
	}

	async #readChunk(pathFd: number, path: BytePath, statx: Buffer, offset: number): Promise<Buffer> {
		const chunk = await withDescriptor(open(procFdPath(pathFd), O.RDONLY | O.NONBLOCK), async fd =>
			readChunkAt(fd, statx, offset),
		);
		const after = this.#onChanged === undefined ? statx : await statAt(pathFd, '', true);
		if (isErrno(after) || !isSameVersion(statx, after)) this.#onChanged?.(path);
		return chunk;
	}

	/** Passes an O_PATH descriptor and its attributes to `use`. Returns null if the file is missing, or vanishes. */
	async #open<T>(path: BytePath, use: (fd: number, statx: Buffer) => Promise<T>): Promise<T | null> {
		const describe = async (fd: number): Promise<T> => {
			// A lookup alone can return the times of a replaced file (GLUSTER.md G40).
			const statx = await statAt(fd, '', true);
			return isErrno(statx) ? (orThrow(statx, 'statx') as never) : use(fd, statx);
		};
		const call = async (root: number): Promise<T | null> =>
			withBeneath(root, pathToBytes(path), O.PATH | O.NOFOLLOW, describe).catch((error: unknown) => {
				if (hasErrorCode(error, 'ENOENT', 'ESTALE')) return null;
				throw error;
			});
		return typeof this.#root === 'string' ? withRoot(this.#root, call) : runInBacking(this.#root, call, CALL);
	}

	/** Like `#open`, but returns null if the path has come to refer to another inode. */
	async #reopen<T>(path: BytePath, before: Buffer, use: (fd: number) => Promise<T>): Promise<T | null> {
		return this.#open(path, async (fd, statx) => (getIno(statx) === getIno(before) ? use(fd) : null));
	}
}

const damageError = (): Error => systemError('EIO', 'the mirror is damaged');

/** Reads the mirror as it is, and verifies its checksums. A damaged entry gives EIO. */
export class MirrorTree implements TreeAccess {
	readonly #root: string;
	readonly #onMissingXattrs: ((path: BytePath) => void) | undefined;

	/** @param onMissingXattrs Called for an entry whose extended attributes did not fit. By default it counts as damaged. */
	constructor(directory: string, onMissingXattrs?: (path: BytePath) => void) {
		this.#root = `${directory}/${MIRROR_TREE_NAME}`;
		this.#onMissingXattrs = onMissingXattrs;
	}

	async list(path: BytePath, select?: NameSelection): Promise<TreeListing | null> {
		return this.#open(path, async (fd, own) => {
			if (getFileType(own.statx) !== S_IFDIR) return null;
			const entries = new Map<BytePath, ListedFile | Errno>();
			for (const name of await selectNames(fd, select)) {
				const record = await readRecordAt(fd, name);
				if (record !== undefined || (await statAt(fd, name)) !== Errno.ENOENT)
					entries.set(name, record ?? Errno.EIO);
			}
			return {...own, entries};
		});
	}

	async read(path: BytePath, limitBytes = Infinity): Promise<TreeEntry | null> {
		return this.#open(path, async (fd, record) => {
			const {statx, xattrs} = record;
			if (xattrs === undefined && this.#onMissingXattrs === undefined) throw damageError();
			if (xattrs === undefined) this.#onMissingXattrs!(path);
			const type = getFileType(statx);
			const hasContent = type === S_IFLNK || (type === S_IFREG && getSize(statx) <= limitBytes);
			const content = hasContent ? await this.#verify(fd, path, record) : [];
			return {path, statx, xattrs: xattrs ?? [], content};
		});
	}

	/** Returns the content once its checksum is verified. Only the first chunk stays in memory. */
	async #verify(fd: number, path: BytePath, record: FileRecord): Promise<TreeEntry['content']> {
		const first = await readChunkAt(fd, record.statx, 0);
		let crc = crc32(first);
		for (let offset = first.length; offset < getSize(record.statx);) {
			const chunk = await readChunkAt(fd, record.statx, offset);
			if (chunk.length === 0) throw damageError();
			[offset, crc] = [offset + chunk.length, crc32(chunk, crc)];
		}
		if (crc !== record.crc) throw damageError();
		const readNext = async (offset: number): Promise<Buffer | null> =>
			this.#open(path, async (next, {statx, crc: nextCrc}) =>
				nextCrc === crc && isSameVersion(statx, record.statx) ? readChunkAt(next, statx, offset) : null,
			);
		return iterateChunks(first, getSize(record.statx), readNext);
	}

	async #open<T>(path: BytePath, use: (fd: number, record: FileRecord) => Promise<T>): Promise<T | null> {
		return withRoot(this.#root, async root =>
			withBeneath(root, pathToBytes(path), O.RDONLY | O.NOFOLLOW | O.NONBLOCK, async fd => {
				const record = await readRecordAt(fd, '');
				if (record === undefined) throw damageError();
				return use(fd, record);
			}),
		);
	}
}

/** The result of a proof. */
export interface ProvedMirror {
	readonly directory: string;
	/** Whether the mirror has every change of a path, and of a directory's names, that was complete before the proof. */
	readonly covers: (path: BytePath) => boolean;
}

/**
 * Shows each entry as it was at the time of a proof, or later. It never waits for the mirror, so it also works during a
 * heal, beside writers that never pause, and on a node without a usable mirror.
 */
export class ProvedTree implements TreeAccess {
	/** Provides whatever the mirror cannot. */
	readonly source: TreeAccess;
	readonly covers: ProvedMirror['covers'];
	/** The paths that `source` has listed in another version. A stamp that is newer than its content would hide a conflict. */
	readonly superseded = new Set<BytePath>();
	#mirror: MirrorTree | undefined;

	constructor(source: TreeAccess, mirror: ProvedMirror | undefined) {
		this.source = source;
		this.covers = path => mirror?.covers(path) === true && !this.superseded.has(path);
		this.#mirror = mirror && new MirrorTree(mirror.directory);
	}

	async list(path: BytePath, select?: NameSelection): Promise<TreeListing | null> {
		const mirrored = await this.#tryMirror(async mirror => mirror.list(path, select));
		const listing =
			mirrored !== undefined && this.covers(path) ? mirrored : await this.source.list(path, select);
		if (mirrored != null && (listing === null || !isSameVersion(mirrored.statx, listing.statx)))
			this.superseded.add(path);
		if (listing === null) return null;
		for (const name of mirrored?.entries.keys() ?? [])
			if (!listing.entries.has(name)) this.superseded.add(joinPath(path, name));
		const entries = new Map<BytePath, ListedFile | Errno>();
		for (const [name, listed] of listing.entries) {
			const isCurrent = listing !== mirrored || (!isErrno(listed) && this.covers(joinPath(path, name)));
			const entry = isCurrent ? listed : (await this.source.list(path, name))?.entries.get(name);
			const known = mirrored?.entries.get(name);
			const isKnown =
				typeof entry === 'object' && typeof known === 'object' && isSameVersion(known.statx, entry.statx);
			if (!isKnown) this.superseded.add(joinPath(path, name));
			if (entry !== undefined) entries.set(name, isKnown ? known : entry);
		}
		return {...listing, entries};
	}

	async read(path: BytePath, limitBytes?: number): Promise<TreeEntry | null> {
		const entry = this.covers(path)
			? await this.#tryMirror(async mirror => mirror.read(path, limitBytes))
			: undefined;
		return entry === undefined ? this.source.read(path, limitBytes) : entry;
	}

	/** Returns undefined after a system error. A mirror whose disk has stalled is not used again. */
	async #tryMirror<T>(read: (mirror: MirrorTree) => Promise<T>): Promise<T | undefined> {
		try {
			return (
				this.#mirror &&
				(await withTimeout(read(this.#mirror), times.stuckMs, () => (this.#mirror = undefined)))
			);
		} catch (error) {
			if (getSystemCode(error) === undefined) throw error;
			return undefined;
		}
	}
}
