/**
 * Compares the tree with the history, and records the differences: the initial state, and changes that bypassed the
 * overlay or were lost in a crash.
 */
import {type Backing} from '../../system/backing/backing.ts';
import {isMissing} from '../../system/backing/files.ts';
import {getErrorCode} from '../../system/errors.ts';
import {isRetryable} from '../availability.ts';
import {
	collectContent,
	DirectoryReader,
	type ListedFile,
	type ProvedMirror,
	ProvedTree,
	type TreeAccess,
} from '../tree/reader.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {decodeStatx, S_IFDIR, S_IFLNK, S_IFREG} from '../../system/posix/statx.ts';
import {
	type BytePath,
	getBaseName,
	getParentPath,
	joinPath,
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
} from './events.ts';
import {hasType} from './past-tree.ts';
import {type ContentLoader} from './store.ts';
import {hasSameMetadata, type InodeVersion, type Timelines} from './timelines.ts';
import {toWallTime} from './wall-time.ts';

const METADATA_DIRECTORY = '.hekafs';
/** A scan often begins while the mirror lacks a deployment. A new proof costs about as much as one read from the servers. */
const SERVER_READS_PER_PROOF = 32;

/** Dependencies of `TreeScanner`. */
export interface TreeScannerOptions {
	readonly backing: Backing;
	/** See `Store.readCoverage`. */
	readonly proveMirror?: (() => Promise<ProvedMirror | undefined>) | undefined;
	readonly timelines: Timelines;
	readonly loader: ContentLoader;
	readonly fileLimitBytes: number;
	/** Whether a node is known to run, so that it will record the files that it has open. */
	readonly isUp: (node: string) => boolean;
	/** Runs `read` and records the difference that it returns; see `HistoryWriter.observe`. */
	readonly observe: (read: () => Promise<HistoryChange | undefined>) => Promise<void>;
	/** Ends the scan with its reason. */
	readonly signal?: AbortSignal | undefined;
}

const identify = (path: BytePath, {statx}: ListedFile): InodeId =>
	path === '' ? ROOT_INODE : decodeStatx(statx).ino;

/** Reads the state of an inode. Returns null if the path is missing, or the file is shrinking. */
const readInode = async (tree: TreeAccess, path: BytePath, limitBytes: number) => {
	const entry = await tree.read(path, limitBytes);
	if (entry === null) return null;
	const [attributes, bytes] = [readAttributes(entry.statx), await collectContent(entry)];
	const is = (type: number): boolean => hasType({attributes}, type);
	const isTooLarge = attributes.size > limitBytes;
	if (is(S_IFREG) && !isTooLarge && bytes.length < attributes.size) return null;
	const describeFile = () => (isTooLarge ? 'too-large' : describeContent(bytes));
	const xattrs = is(S_IFREG) || is(S_IFDIR) ? entry.xattrs : [];
	return {
		kind: 'inode',
		inode: identify(path, entry),
		attributes,
		content: is(S_IFREG) ? describeFile() : EMPTY_CONTENT,
		target: is(S_IFLNK) ? toBytePath(bytes) : undefined,
		xattrs: xattrs.map(({name, value}) => [name.toString('latin1'), value.toString('latin1')] as const),
	} satisfies InodeChange;
};

/**
 * Reads a regular file from the servers, without following symbolic links.
 * @param limitBytes The content of a larger file is not read.
 * @returns Null if the path is not a regular file.
 * @throws As `Backing.call`.
 */
export const readFileState = async (backing: Backing, path: BytePath, limitBytes: number) => {
	const found = await readInode(new DirectoryReader(backing), path, limitBytes);
	if (found === null || !hasType(found, S_IFREG)) return null;
	const {kind, inode, attributes, content} = found;
	return {kind, inode, attributes, content};
};

const hasSameMtime = (a: InodeAttributes | undefined, b: InodeAttributes): boolean =>
	a?.size === b.size && a.mtimeSec === b.mtimeSec && a.mtimeNsec === b.mtimeNsec;

/**
 * One scan. It searches the mirror for differences, and reads each of them again from the servers, because its event
 * must not be older than its time. The methods throw if the mount is unavailable or full, as `Backing.call`.
 */
export class TreeScanner {
	readonly #options: TreeScannerOptions;
	#tree!: ProvedTree;
	#serverReads = 0;
	/** The inodes that were compared, including the entries of a directory. */
	readonly visited = new Set<InodeId>();
	/** The paths that could not be read, for example because of a split brain. */
	readonly unreadable = new Set<BytePath>();

	constructor(options: TreeScannerOptions) {
		this.#options = options;
	}

	/** Scans a path, everything below it, and the names that lead to it. */
	async scan(path: BytePath): Promise<void> {
		await this.#prove();
		await this.#tolerate('', async () => {
			const root = await this.#tree.list('', () => false);
			if (root !== null) await this.#visitInode('', root, splitNames(path));
		});
	}

	async #prove(): Promise<void> {
		const {backing, proveMirror} = this.#options;
		this.#tree = new ProvedTree(new DirectoryReader(backing), await proveMirror?.());
	}

	async #tolerate(path: BytePath, visit: () => Promise<void>): Promise<void> {
		try {
			await visit();
		} catch (error) {
			if (isRetryable(error) || getErrorCode(error) === 'HEKAFS_NO_SPACE') throw error;
			this.unreadable.add(path);
		}
		this.#options.signal?.throwIfAborted();
	}

	/** @param remaining The names that lead from `path` to the requested path. */
	async #visitInode(path: BytePath, entry: ListedFile, [next, ...rest]: readonly BytePath[]): Promise<void> {
		const [inode, attributes] = [identify(path, entry), readAttributes(entry.statx)];
		if (next === undefined && this.visited.has(inode)) return;
		if (!(await this.#compareInode(path, inode, attributes))) return;
		if (!hasType({attributes}, S_IFDIR)) return void this.visited.add(inode);
		const listing = await this.#tree.list(path, next);
		if (listing === null || identify(path, listing) !== inode) return;
		if (next === undefined) this.visited.add(inode);
		const known = this.#options.timelines.names.get(inode)?.keys() ?? [];
		for (const name of next === undefined ? new Set([...listing.entries.keys(), ...known]) : [next]) {
			const child = joinPath(path, name);
			if (child !== METADATA_DIRECTORY)
				await this.#tolerate(child, async () =>
					this.#visitName(child, inode, listing.entries.get(name), rest),
				);
		}
	}

	/** @param listed The entry in the listing of `directory`, if any. */
	async #visitName(
		path: BytePath,
		directory: InodeId,
		listed: ListedFile | Errno | undefined,
		remaining: readonly BytePath[],
	): Promise<void> {
		const {timelines, observe} = this.#options;
		const [parent, name] = [getParentPath(path), getBaseName(path)];
		const known = timelines.names.get(directory)?.get(name)?.at(-1)?.inode ?? null;
		const toInode = (entry: ListedFile | undefined): InodeId | null =>
			entry === undefined ? null : identify(path, entry);
		let found = listed;
		if (isErrno(listed) || toInode(listed) !== known)
			await observe(async () => {
				const listing = await this.#tree.source.list(parent, name);
				found =
					listing !== null && identify(parent, listing) === directory
						? listing.entries.get(name)
						: Errno.ESTALE;
				if (isErrno(found) || toInode(found) === known) return undefined;
				return {kind: 'name', directory, name, after: toInode(found)};
			});
		if (found === undefined) return;
		if (!isErrno(found)) await this.#visitInode(path, found, remaining);
		else if (isMissing(found)) this.visited.delete(directory);
		else this.unreadable.add(path);
	}

	/** @returns False if the inode has lost that name meanwhile. */
	async #compareInode(path: BytePath, inode: InodeId, attributes: InodeAttributes): Promise<boolean> {
		const {timelines, loader, observe, fileLimitBytes} = this.#options;
		const known = timelines.inodes.get(inode)?.at(-1);
		if (known !== undefined && this.#canSkip(inode, known, attributes)) return true;
		const hash = typeof known?.content === 'object' ? await loader.hash(known.content) : undefined;
		let exists = false as boolean;
		const findDifference = async (tree: TreeAccess): Promise<HistoryChange | undefined> => {
			const found = await readInode(tree, path, fileLimitBytes);
			exists = found?.inode === inode;
			if (found === null || !exists) return undefined;
			if (known === undefined) return found;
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
		};
		if (!this.#tree.covers(path) && ++this.#serverReads % SERVER_READS_PER_PROOF === 0) await this.#prove();
		if (known === undefined || !this.#tree.covers(path) || (await findDifference(this.#tree)) !== undefined)
			await observe(async () => findDifference(this.#tree.source));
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
			// A transaction records its files after their last rename, but without that ctime.
			(known.attributes?.ctimeMs === attributes.ctimeMs || known.attributes?.ctimeMs === 0) &&
			// GlusterFS never moves a ctime back, so one in the future can hide a change (GLUSTER.md G31).
			attributes.ctimeMs <= toWallTime(this.#options.timelines, known.timeMs) &&
			hasSameMetadata(known, {...known, attributes})
		);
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
