/**
 * Compares the tree with the history, and records the differences: the initial state, and changes that bypassed the
 * overlay or were lost in a crash.
 */
import {open, readdir, readlink} from 'node:fs/promises';
import {type Backing, runInBacking} from '../../system/backing/backing.ts';
import {isMissing, orThrow, withBeneath} from '../../system/backing/files.ts';
import {getErrorCode} from '../../system/errors.ts';
import {isRetryable} from '../journal/ports.ts';
import {readXattrsAt, statAt} from '../mirror/source.ts';
import {procFdPath} from '../../system/posix/blocking.ts';
import {isErrno} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import * as pooled from '../../system/posix/pooled.ts';
import {decodeStatx, S_IFDIR, S_IFLNK, S_IFREG} from '../../system/posix/statx.ts';
import {
	type BytePath,
	getBaseName,
	getParentPath,
	joinPath,
	pathToBytes,
	splitNames,
	toBytePath,
} from '../../system/util/byte-path.ts';
import {
	describeContent,
	EMPTY_CONTENT,
	type HistoryChange,
	type InodeAttributes,
	type InodeChange,
	type InodeId,
	readAttributes,
	ROOT_INODE,
	type ContentChange,
} from './events.ts';
import {hasType} from './past-tree.ts';
import {CHUNK_BYTES, type ContentLoader} from './store.ts';
import {hasSameMetadata, type InodeVersion, type Timelines} from './timelines.ts';
import {toWallTime} from './wall-time.ts';

/** Deadline for reading one entry. */
const LIMIT = {timeoutMs: 30_000};
const METADATA_DIRECTORY = '.hekafs';
const DIRECTORY = O.PATH | O.DIRECTORY | O.NOFOLLOW;

/** Dependencies of `TreeScanner`. */
export interface TreeScannerOptions {
	readonly backing: Backing;
	readonly timelines: Timelines;
	readonly loader: ContentLoader;
	readonly fileLimitBytes: number;
	/** Whether a node is known to run, so that it will record the files that it has open. */
	readonly isUp: (node: string) => boolean;
	/** Runs `read` and records the difference that it returns; see `HistoryWriter.observe`. */
	readonly observe: (read: () => Promise<HistoryChange | undefined>) => Promise<void>;
}

const readContent = async (fd: number, size: number): Promise<Buffer> => {
	const content = Buffer.alloc(size);
	for (let at = 0; at < size;) {
		const got = orThrow(
			await pooled.pread(fd, content.subarray(at), Math.min(size - at, CHUNK_BYTES), at),
			'read',
		);
		if (got === 0) return content.subarray(0, at);
		at += got;
	}
	return content;
};

/**
 * Reads a regular file from the servers, without following symbolic links.
 * @param limitBytes The content of a larger file is not read.
 * @returns Null if the path is not a regular file.
 * @throws As `Backing.call`.
 */
export const readFileState = async (backing: Backing, path: BytePath, limitBytes: number) => {
	const describe = async (fd: number) => {
		const statx = await statAt(fd, '', true);
		if (isErrno(statx) || !hasType({attributes: decodeStatx(statx)}, S_IFREG)) return null;
		const attributes = readAttributes(statx);
		const read = async (): Promise<ContentChange> => {
			await using file = await open(procFdPath(fd));
			return describeContent(await readContent(file.fd, attributes.size));
		};
		const content = attributes.size > limitBytes ? 'too-large' : await read();
		return {kind: 'inode', inode: decodeStatx(statx).ino, attributes, content} satisfies InodeChange;
	};
	return runInBacking(
		backing,
		async root => withBeneath(root, pathToBytes(path), O.PATH | O.NOFOLLOW, describe),
		LIMIT,
	);
};

/** Returns the `struct statx` of a name, or null if it is not certain whether the name exists. */
const lookUp = async (directory: number, name: BytePath): Promise<Buffer | 'absent' | null> => {
	const result = await statAt(directory, name, true);
	if (!isErrno(result)) return result;
	if (!isMissing(result)) orThrow(result, 'statx');
	// GlusterFS can return a spurious ENOENT (GLUSTER.md G27).
	return (await readdir(procFdPath(directory), {encoding: 'latin1'})).includes(name) ? null : 'absent';
};

const hasSameMtime = (a: InodeAttributes | undefined, b: InodeAttributes): boolean =>
	a?.size === b.size && a.mtimeSec === b.mtimeSec && a.mtimeNsec === b.mtimeNsec;

/** One scan. It follows no symbolic links. Its methods throw if the mount is unavailable or full, as `Backing.call`. */
export class TreeScanner {
	readonly #options: TreeScannerOptions;
	/** The inodes that were compared, including the entries of a directory. */
	readonly visited = new Set<InodeId>();
	/** The paths that could not be read, for example because of a split brain. */
	readonly unreadable = new Set<BytePath>();

	constructor(options: TreeScannerOptions) {
		this.#options = options;
	}

	/** Scans a path, everything below it, and the names that lead to it. */
	async scan(path: BytePath): Promise<void> {
		await this.#tolerate('', async () => {
			const statx = await this.#at('', DIRECTORY, async fd => statAt(fd, '', true));
			if (statx !== null && !isErrno(statx)) await this.#visitInode('', ROOT_INODE, statx, splitNames(path));
		});
	}

	async #at<T>(path: BytePath, flags: number, use: (fd: number) => Promise<T>): Promise<T | null> {
		return runInBacking(
			this.#options.backing,
			async root => withBeneath(root, pathToBytes(path), flags, use),
			LIMIT,
		);
	}

	/** Like `#at`, but returns null if the path has come to refer to another inode. */
	async #atInode<T>(
		path: BytePath,
		inode: InodeId,
		flags: number,
		use: (fd: number, statx: Buffer) => Promise<T>,
	): Promise<T | null> {
		return this.#at(path, flags, async fd => {
			const statx = await statAt(fd, '');
			if (isErrno(statx)) return isMissing(statx) ? null : (orThrow(statx, 'statx') as never);
			return path === '' || decodeStatx(statx).ino === inode ? use(fd, statx) : null;
		});
	}

	async #tolerate(path: BytePath, visit: () => Promise<void>): Promise<void> {
		try {
			await visit();
		} catch (error) {
			if (isRetryable(error) || getErrorCode(error) === 'HEKAFS_NO_SPACE') throw error;
			this.unreadable.add(path);
		}
	}

	/** @param remaining The names that lead from `path` to the requested path. */
	async #visitInode(
		path: BytePath,
		inode: InodeId,
		statx: Buffer,
		remaining: readonly BytePath[],
	): Promise<void> {
		if (remaining.length === 0 && this.visited.has(inode)) return;
		const attributes = readAttributes(statx);
		if (!(await this.#compareInode(path, inode, attributes))) return;
		const [next, ...rest] = remaining;
		if (!hasType({attributes}, S_IFDIR)) this.visited.add(inode);
		else if (next !== undefined) await this.#visitName(joinPath(path, next), inode, rest);
		else {
			const listed = await this.#atInode(path, inode, DIRECTORY, async fd =>
				readdir(procFdPath(fd), {encoding: 'buffer'}),
			);
			if (listed === null) return;
			this.visited.add(inode);
			const known = [...(this.#options.timelines.names.get(inode) ?? [])].flatMap(([name, timeline]) =>
				(timeline.at(-1)?.inode ?? null) === null ? [] : [name],
			);
			for (const name of new Set([...listed.map(toBytePath), ...known]))
				await this.#visitName(joinPath(path, name), inode, []);
		}
	}

	async #visitName(path: BytePath, directory: InodeId, remaining: readonly BytePath[]): Promise<void> {
		if (path === METADATA_DIRECTORY) return;
		const {timelines, observe} = this.#options;
		await this.#tolerate(path, async () => {
			const name = getBaseName(path);
			const known = timelines.names.get(directory)?.get(name)?.at(-1)?.inode ?? null;
			let statx = null as Buffer | 'absent' | null;
			await observe(async () => {
				statx = await this.#atInode(getParentPath(path), directory, DIRECTORY, async fd => lookUp(fd, name));
				if (statx === null) return undefined;
				const after = statx === 'absent' ? null : decodeStatx(statx).ino;
				return after === known ? undefined : {kind: 'name', directory, name, after};
			});
			if (statx === null) this.visited.delete(directory);
			else if (statx !== 'absent') await this.#visitInode(path, decodeStatx(statx).ino, statx, remaining);
		});
	}

	/** @returns False if the inode has lost that name meanwhile. */
	async #compareInode(path: BytePath, inode: InodeId, attributes: InodeAttributes): Promise<boolean> {
		const {timelines, loader, observe} = this.#options;
		const known = timelines.inodes.get(inode)?.at(-1);
		if (known !== undefined && this.#canSkip(inode, known, attributes)) return true;
		const hash = typeof known?.content === 'object' ? await loader.hash(known.content) : undefined;
		let exists = false;
		await observe(async () => {
			const found = await this.#readInode(path, inode, attributes);
			exists = found !== null;
			if (found === null || known === undefined) return found ?? undefined;
			const {content} = found;
			const hasSameContent =
				hash === undefined || typeof content === 'string'
					? hasSameMtime(known.attributes, found.attributes)
					: hash === content.hash;
			const isSame = hasSameContent && hasSameMetadata(known, found);
			const isNewlyReadable = hash === undefined && known.content !== content;
			// The writers' last events may be lost, or else the inode would have been skipped.
			if (known.writers.length > 0) return {...found, isFound: !isSame, writers: []};
			return !isSame || isNewlyReadable ? {...found, isFound: !isSame} : undefined;
		});
		return exists;
	}

	/** Whether the inode is unchanged, or is being written by a node that will record it. */
	#canSkip(inode: InodeId, known: InodeVersion, attributes: InodeAttributes): boolean {
		const {gaps, inodes} = this.#options.timelines;
		const timeline = inodes.get(inode)!;
		const mayLackClose = (writer: string): boolean => {
			if (!this.#options.isUp(writer.split(':')[0]!)) return true;
			// Later versions inherit the writer, so their times say nothing about it.
			const opened = timeline[timeline.findLastIndex(({writers}) => !writers.includes(writer)) + 1]!;
			return gaps.some(
				({cause, subject, untilMs}) =>
					(cause === 'crash' || cause === 'overload') &&
					writer.startsWith(subject) &&
					untilMs > opened.timeMs,
			);
		};
		if (known.writers.length > 0) return !known.writers.every(mayLackClose);
		return (
			known.isWhole &&
			hasSameMtime(known.attributes, attributes) &&
			known.attributes?.ctimeMs === attributes.ctimeMs &&
			// GlusterFS never moves a ctime back, so one in the future can hide a change (GLUSTER.md G31).
			attributes.ctimeMs <= toWallTime(this.#options.timelines, known.timeMs) &&
			hasSameMetadata(known, {...known, attributes})
		);
	}

	async #readInode(path: BytePath, inode: InodeId, listed: InodeAttributes) {
		const is = (type: number): boolean => hasType({attributes: listed}, type);
		const canOpen = is(S_IFREG) || is(S_IFDIR);
		const flags = O.NOFOLLOW | (canOpen ? O.RDONLY | O.NONBLOCK : O.PATH);
		const target = is(S_IFLNK)
			? await this.#at(getParentPath(path), DIRECTORY, async fd =>
					readlink(procFdPath(fd, pathToBytes(getBaseName(path))), {encoding: 'buffer'}),
				)
			: null;
		return this.#atInode(path, inode, flags, async (fd, statx) => {
			const attributes = readAttributes(statx);
			const xattrs = canOpen ? await readXattrsAt(fd) : [];
			if (isErrno(xattrs)) return orThrow(xattrs, 'getxattr') as never;
			const isTooLarge = attributes.size > this.#options.fileLimitBytes;
			const readFile = async () =>
				isTooLarge ? 'too-large' : describeContent(await readContent(fd, attributes.size));
			return {
				kind: 'inode',
				inode,
				attributes,
				content: is(S_IFREG) ? await readFile() : EMPTY_CONTENT,
				target: target === null ? undefined : toBytePath(target),
				xattrs: xattrs.map(({name, value}) => [name.toString('latin1'), value.toString('latin1')] as const),
			} satisfies InodeChange;
		});
	}
}

/**
 * Lists the paths that a scan has missed because they were renamed meanwhile.
 * @param timelines Loaded after the scan.
 * @param startMs When the scan began, in cluster time. Inodes that were created later need no scan.
 */
export const findUnvisited = (
	{names, inodes}: Timelines,
	{visited, unreadable}: TreeScanner,
	startMs: number,
): readonly BytePath[] => {
	const found: BytePath[] = [];
	const seen = new Set<InodeId>();
	const visit = (path: BytePath, inode: InodeId): void => {
		if (seen.has(inode) || unreadable.has(path)) return;
		seen.add(inode);
		const isNew = (inodes.get(inode) ?? []).some(({timeMs, isCreation}) => isCreation && timeMs >= startMs);
		if (!visited.has(inode) && !isNew) found.push(path);
		else
			for (const [name, timeline] of names.get(inode) ?? []) {
				const child = timeline.at(-1)?.inode ?? null;
				if (child !== null) visit(joinPath(path, name), child);
			}
	};
	visit('', ROOT_INODE);
	return found;
};
