/**
 * Compares the tree with the mirror and applies the differences: from batches, and file by file from the mount where
 * those lack an entry.
 */
import {fsync, open, openBeneath, orThrow, withDescriptor} from '../../system/backing/files.ts';
import {Errno, errnoName, hasErrorCode, isErrno} from '../../system/posix/errno.ts';
import {close, O} from '../../system/posix/files.ts';
import {toCString} from '../../system/posix/libc.ts';
import * as pooled from '../../system/posix/pooled.ts';
import {
	assumeBytePath,
	type BytePath,
	getBaseName,
	getParentPath,
	joinPath,
	listAncestors,
	pathToBytes,
	splitNames,
} from '../../system/util/byte-path.ts';
import {S_IFDIR, getFileType} from '../../system/posix/statx.ts';
import {type Batches, type ComparedPath} from './batches.ts';
import {type TreeListings} from './listings.ts';
import {type PathIndex} from './path-index.ts';
import {isReplacement} from './pending-commits.ts';
import {
	countLinks,
	type MirrorMetadata,
	type FileRecord,
	getIno,
	isSameVersion,
	getSize,
	looksUnmodified,
	MIRROR_TREE_NAME,
} from './record.ts';
import {
	type ContentSink,
	statAt,
	readNames,
	isGone,
	lookUp,
	type SourceEntry,
	openAt,
	readEntry,
	READ_ATTEMPTS,
	readXattrsAt,
} from './source.ts';
import {
	type MirrorStore,
	type StagedEntry,
	checkFreeSpace,
	isContentIntact,
	listNames,
	openSubdirectory,
	readRecordAt,
	writeMetadata,
	setRecord,
} from './store.ts';

/** Thrown when a scan aborts. `lost`: the mount has failed. `stopped`: see `canContinue`. */
export class ScanAbortedError extends Error {
	readonly reason: 'lost' | 'stopped';

	constructor(reason: ScanAbortedError['reason'], detail: string) {
		super(detail);
		this.reason = reason;
	}
}

export interface ScanOptions {
	/** An O_PATH descriptor of the mount's root. */
	readonly root: number;
	readonly store: MirrorStore;
	/** Receives the path of each entry visited. */
	readonly known: PathIndex;
	/**
	 * Inode numbers of files that are read even if their attributes are unchanged. GlusterFS does not move a timestamp
	 * backwards, so a change by a node whose clock is behind can leave all attributes as they were.
	 */
	readonly suspects?: Pick<ReadonlySet<bigint>, 'has'>;
	/** Whether the mirror may be changed. Checked for each name, and immediately before each change. */
	readonly canContinue: () => boolean;
	/** Whether all servers are up and healed. Otherwise a lookup can return a spurious ENOENT (GLUSTER.md G27). */
	readonly isHealed: () => boolean;
	/** As `HiddenDirectoryCheck.mayHide`. Absent without a GlusterFS client. */
	readonly mayHideDirectory?: (() => Promise<boolean>) | undefined;
	/** Called while no file is being read, so that other scans can run. */
	readonly between?: () => Promise<void>;
	/** The source of batches, and the lineage of the mount. Default: everything is read from the mount. */
	readonly batches?: {readonly source: Pick<Batches, 'stage'>; readonly filesystem: string} | undefined;
	/** Called before `scanPaths` compares a name. The result is called with its inode number once the mirror has it. */
	readonly onCompare?: (path: BytePath) => (ino: bigint) => void;
	/** Called for each difference. `isSubtree` is set if a directory has appeared, moved or vanished. */
	readonly onDifference?: ((path: BytePath, isSubtree: boolean) => void) | undefined;
	/** Called between reading and mirroring a difference that a transaction may have caused. May throw. */
	readonly beforeReplacing?: ((path: BytePath) => Promise<void>) | undefined;
	/** Called with the root directory's attributes whenever the scan writes them to the mirror. */
	readonly onRootMirrored?: (statx: Buffer) => void;
	/** Default: every content that is read is trusted. */
	readonly listings?: Pick<TreeListings, 'readChecksums'> | undefined;
	/** Whether to verify the checksums of unchanged files in the mirror. */
	readonly verifies?: boolean;
}

/** Descriptors of a directory in the mount and of its counterpart in the mirror. */
interface DirectoryPair {
	readonly source: number;
	readonly mirror: number;
	readonly path: BytePath;
	/**
	 * Whether the mirror's directory is not in its final place yet. Readers then see this scan's changes to it
	 * atomically.
	 */
	readonly isStaged: boolean;
	/** The listing of the mount's directory, read when an ENOENT first needs confirming. */
	listed?: Promise<ReadonlySet<BytePath>>;
}

type MirrorDirectory = Omit<DirectoryPair, 'source'>;

const HIDDEN = assumeBytePath('.hekafs');
const DOT = assumeBytePath('.');
/** A batch or a new directory with more names than this is flushed with one syncfs(2) instead of one fsync(2) per name. */
const FSYNC_EACH_MAX = 8;

/** What a scan has yet to compare with the mount. `parents` are directories of which only the attributes count. */
interface RemainingPaths {
	readonly paths: readonly BytePath[];
	readonly deep: ReadonlySet<BytePath>;
	readonly parents: readonly BytePath[];
}

const isBelowAny = (path: BytePath, tops: ReadonlySet<BytePath>): boolean =>
	tops.size > 0 && listAncestors(path).some(each => tops.has(each));
const isDirectory = (statx: Buffer): boolean => getFileType(statx) === S_IFDIR;
const isRecordOfDirectory = (record: FileRecord | undefined, ino: bigint): boolean =>
	record !== undefined && isDirectory(record.statx) && getIno(record.statx) === ino;

/**
 * One pass over the whole tree or over some paths. Methods throw `ScanAbortedError`, or a system error from the local
 * disk.
 */
export class Scan {
	readonly #options: ScanOptions;
	/** The number of differences found. */
	changes = 0;
	/** The paths that could not be read. The mirror retains their previous state. */
	readonly unreadable = new Set<BytePath>();
	/** All known paths of the files with several links that were visited, or that have lost a name in the mirror. */
	readonly linked = new Set<BytePath>();
	/** The number of names visited, and the total size of their contents. */
	files = 0;
	bytes = 0;
	/** Paths to remove at the end; undefined while they are being removed. */
	#pendingRemovals: BytePath[] | undefined = [];
	/** The directories being read. A concurrent rename can lead the scan into one of them again. */
	readonly #entered = new Set<bigint>();
	/** The number of names so far in the outermost new directory; undefined outside of one. */
	#newNames: number | undefined;
	/** The paths given to `scanPaths`, with their attributes if they were mirrored as part of a new directory. */
	#requested = new Map<BytePath, Buffer | undefined>();

	constructor(options: ScanOptions) {
		this.#options = options;
	}

	/** Compares the whole tree. */
	async scanAll(): Promise<void> {
		await this.#inRoot(async source => {
			const mirror = await this.#openMirrored('');
			try {
				return await this.#compare({source, mirror, path: '', isStaged: false});
			} finally {
				close(mirror);
			}
		});
		await this.#applyRemovals();
	}

	/**
	 * Builds a new tree, which replaces the current one once it is complete.
	 * @param metadata Stored with the new tree, after its counts are added.
	 */
	async buildTree(metadata: Omit<MirrorMetadata, 'files' | 'bytes'>): Promise<void> {
		const {store, onRootMirrored} = this.#options;
		const put = async (staged: StagedEntry | Buffer, fd: number): Promise<void> => {
			// Write the metadata first, so that it takes precedence over users' xattrs if space runs out.
			const record = (await readRecordAt(fd, ''))!;
			await setRecord(fd, {...record, xattrs: undefined});
			await writeMetadata(fd, {...metadata, files: this.files, bytes: this.bytes});
			await setRecord(fd, record);
			await fsync(fd);
			await withDescriptor(store.openTop(), async top => {
				this.#checkCanContinue();
				await store.put(staged, top, '', MIRROR_TREE_NAME);
				await fsync(top);
			});
			onRootMirrored?.(record.statx);
		};
		const isBuilt = await this.#withBatches([{path: '', isDeep: true, directory: 0n}], async compared => {
			if (compared[0]?.kind !== 'staged') return false;
			for (const {path, top} of compared)
				if (top === '' && getParentPath(path) === '') await this.#options.beforeReplacing?.(path);
			const place = toCString(compared[0].place);
			await withDescriptor(open(place, O.RDONLY | O.DIRECTORY), async fd => put(place, fd));
			this.#noteDifference('', true);
			return true;
		});
		if (isBuilt === true) return;
		[this.files, this.bytes] = [0, 0];
		await this.#inRoot(async source =>
			this.#createDirectory(source, '', async staged => put(staged, staged.fd)),
		);
	}

	/**
	 * Compares the given paths, and the attributes of their parent directories.
	 * @param deep The paths to compare recursively. New directories always are.
	 * @returns The attributes of each path that exists.
	 */
	async scanPaths(
		paths: readonly BytePath[],
		deep: ReadonlySet<BytePath> = new Set(),
	): Promise<Map<BytePath, Buffer>> {
		this.#requested = new Map(paths.map(path => [path, undefined]));
		const found = await this.#scanPaths(paths, deep);
		this.#requested.clear();
		await this.#applyRemovals();
		return found;
	}

	async #scanPaths(paths: readonly BytePath[], deep: ReadonlySet<BytePath>): Promise<Map<BytePath, Buffer>> {
		const found = new Map<BytePath, Buffer>();
		const rest = (await this.#applyBatches(paths, deep, found)) ?? {paths, deep, parents: []};
		const directories = Map.groupBy(rest.paths, getParentPath);
		for (const parent of new Set([...directories.keys(), ...rest.parents])) {
			const directory = await this.#walkTo(parent);
			if (directory === undefined) continue;
			try {
				const own = await this.#syncAttributes(directory);
				if (isErrno(own)) await this.#handleError(parent, own);
				for (const path of directories.get(parent) ?? []) {
					await this.#options.between?.();
					const known = path === '' ? own : this.#requested.get(path);
					const onMirrored = known === undefined ? this.#options.onCompare?.(path) : undefined;
					const statx =
						known ?? (await this.#compareEntry(directory, getBaseName(path), rest.deep.has(path)));
					if (typeof statx !== 'object') continue;
					found.set(path, statx);
					onMirrored?.(getIno(statx));
				}
			} finally {
				close(directory.source);
				close(directory.mirror);
			}
		}
		return found;
	}

	/**
	 * Does as much of `scanPaths` as batches allow. No other scan runs meanwhile, because a batch could undo its changes.
	 * @param found Receives the attributes of the paths.
	 * @returns undefined if nothing was done.
	 */
	async #applyBatches(
		paths: readonly BytePath[],
		deep: ReadonlySet<BytePath>,
		found: Map<BytePath, Buffer>,
	): Promise<RemainingPaths | undefined> {
		const {store, batches, onCompare} = this.#options;
		if (batches === undefined || paths.length === 0) return undefined;
		const onMirrored = new Map(paths.map(path => [path, onCompare?.(path)]));
		const parents = new Set(paths.map(getParentPath));
		const tops = new Set(deep);
		// The entries of a new directory would otherwise be sent twice.
		await withDescriptor(open(`${store.directory}/${MIRROR_TREE_NAME}`, O.PATH), async tree => {
			for (const path of parents) if ((await readRecordAt(tree, path)) === undefined) tops.add(path);
		});
		tops.delete('');
		const wanted = [...new Set([...parents, ...paths])].filter(path => !isBelowAny(path, tops)).sort();
		/** A vanished directory stays until its own change is reported: it may have a new name that the mirror lacks. */
		const isOnlyParent = (path: BytePath): boolean =>
			parents.has(path) && !onMirrored.has(path) && !isBelowAny(path, tops);
		return this.#withBatches(
			wanted.map(path => ({path, isDeep: tops.has(path)})),
			async compared => {
				const outermost = compared.filter(({top}) => top === undefined);
				const changed = outermost.filter(
					({kind, path}) =>
						kind === 'staged' || kind === 'updated' || (kind === 'removed' && !isOnlyParent(path)),
				);
				// A directory gets its own attributes before its entries, which they may protect.
				const directories = Map.groupBy(changed, ({kind, path}) =>
					kind === 'updated' ? path : getParentPath(path),
				);
				for (const [path, some] of directories)
					await withDescriptor(this.#openMirrored(path), async mirror => {
						for (const each of some) await this.#applyCompared(each, {mirror, path, isStaged: false});
					});
				for (const {path, decoded} of compared) {
					if (decoded === undefined || !onMirrored.has(path)) continue;
					found.set(path, decoded.statx);
					onMirrored.get(path)?.(getIno(decoded.statx));
				}
				const lacking = compared.filter(({kind}) => kind === 'lacking');
				const [all, subtrees] = [lacking, lacking.filter(({isDeep}) => isDeep)].map(
					some => new Set(some.map(({path}) => path)),
				);
				const own = Map.groupBy(
					outermost.filter(({kind}) => kind === 'lacking').map(({path}) => path),
					isOnlyParent,
				);
				const below = paths.filter(path => all!.has(path) || isBelowAny(path, subtrees!));
				return {
					paths: [...new Set([...(own.get(false) ?? []), ...below])],
					deep: new Set([...deep, ...subtrees!]),
					parents: own.get(true) ?? [],
				};
			},
		);
	}

	async #openMirrored(path: BytePath): Promise<number> {
		return orThrow(await this.#options.store.openInTree(path), 'open');
	}

	async #applyCompared(compared: ComparedPath, directory: MirrorDirectory): Promise<void> {
		const {path, place, decoded} = compared;
		if (decoded === undefined || !('record' in compared))
			return this.#removeEntry(directory, getBaseName(path));
		if (compared.isReplacement) await this.#options.beforeReplacing?.(path);
		if (compared.kind === 'updated') return this.#updateDirectory(directory.mirror, path, decoded);
		this.#noteDifference(path, compared.replacesDirectory || isDirectory(decoded.statx));
		return this.#put(toCString(place), directory, getBaseName(path));
	}

	/**
	 * Runs `use` once the differences that batches show are staged and on disk. A new directory is completed from the mount,
	 * or else counts as lacking.
	 * @returns undefined if there is no source of batches, or no space to stage one. A removal must work on a full disk.
	 */
	async #withBatches<T>(
		wanted: Parameters<Batches['stage']>[1],
		use: (compared: readonly ComparedPath[]) => Promise<T>,
	): Promise<T | undefined> {
		const {store, batches} = this.#options;
		if (batches === undefined) return undefined;
		let hasSpace = false;
		const stage = async (staging: StagedEntry): Promise<T> => {
			hasSpace = true;
			const all = await batches.source.stage({...batches, store, staging}, wanted, () =>
				this.#checkCanContinue(),
			);
			const gaps = all.filter(({kind, top}) => kind === 'lacking' && top !== undefined);
			const incomplete = new Set<BytePath | undefined>();
			for (const some of Map.groupBy(gaps, ({path}) => getParentPath(path)).values())
				if (!(await this.#fillGaps(some))) incomplete.add(some[0]!.top);
			const replaced = new Set(
				all.flatMap(({kind, path, top}) =>
					(kind === 'staged' || kind === 'removed') && top === undefined ? [path] : [],
				),
			);
			const compared = all
				.filter(({path, top}) => (top === undefined ? !isBelowAny(path, replaced) : !incomplete.has(top)))
				.map((each): ComparedPath =>
					incomplete.has(each.path) ? {...each, kind: 'lacking', decoded: undefined} : each,
				);
			const staged = compared.filter(({kind}) => kind === 'staged');
			if (staged.length > FSYNC_EACH_MAX || gaps.length > 0)
				orThrow(await pooled.syncfs(staging.fd), 'syncfs');
			else for (const {place} of staged) await withDescriptor(open(toCString(place), O.RDONLY), fsync);
			for (const {path, decoded} of compared) {
				if (decoded === undefined) continue;
				this.#noteVisited(path, decoded.statx);
				this.files++;
				this.bytes += isDirectory(decoded.statx) ? 0 : getSize(decoded.statx);
			}
			return use(compared);
		};
		return store.withStagedEntry('directory', stage).catch((error: unknown) => {
			if (hasSpace || !hasErrorCode(error, 'ENOSPC', 'EDQUOT')) throw error;
			return undefined;
		});
	}

	/**
	 * Fills a new directory that a batch has lacked, so that one difference between the bricks, or one lost batch, does not
	 * send a whole tree through the mount.
	 * @returns The names that are still missing.
	 */
	async #fillFromBatches(
		directory: MirrorDirectory,
		ino: bigint,
		names: readonly BytePath[],
	): Promise<readonly BytePath[]> {
		const wanted = names.map(name => ({path: joinPath(directory.path, name), isDeep: true, directory: ino}));
		const lacking = await this.#withBatches(wanted, async compared => {
			const own = compared.filter(({top}) => top === undefined);
			for (const each of own) if (each.kind === 'staged') await this.#applyCompared(each, directory);
			return own.filter(({kind}) => kind === 'lacking').map(({path}) => getBaseName(path));
		});
		return lacking ?? names;
	}

	/** Reads entries of one staged directory from the mount, without syncing them. False if that directory has moved. */
	async #fillGaps(gaps: readonly ComparedPath[]): Promise<boolean> {
		const [path, place] = [getParentPath(gaps[0]!.path), getParentPath(gaps[0]!.place)];
		const source = await openBeneath(
			this.#options.root,
			pathToBytes(path),
			O.PATH | O.DIRECTORY | O.NOFOLLOW,
		);
		if (isErrno(source)) return false;
		const outer = this.#newNames;
		this.#newNames = Infinity;
		try {
			const statx = await statAt(source, '');
			if (isErrno(statx) || getIno(statx) !== gaps[0]!.directory) return false;
			await withDescriptor(open(toCString(place), O.RDONLY | O.DIRECTORY), async mirror => {
				const directory = {source, mirror, path, isStaged: true};
				for (const gap of gaps) await this.#compareEntry(directory, getBaseName(gap.path), true);
			});
			return true;
		} finally {
			this.#newNames = outer;
			close(source);
		}
	}

	/**
	 * Applies removals last, so that losing the mount in the middle of a rename leaves both names rather than none. Each
	 * name is looked up again, because another scan may have mirrored a new file there.
	 */
	async #applyRemovals(): Promise<void> {
		const gone = this.#pendingRemovals ?? [];
		this.#pendingRemovals = undefined;
		await this.#scanPaths(gone, new Set());
		this.#pendingRemovals = [];
	}

	#noteDifference(path: BytePath, isSubtree: boolean): void {
		this.changes++;
		this.#options.onDifference?.(path, isSubtree);
	}

	#noteVisited(path: BytePath, statx: Buffer): void {
		this.#options.known.add(statx, path);
		if (this.#newNames !== undefined && this.#requested.has(path)) this.#requested.set(path, statx);
		this.#noteLinks(statx);
	}

	#noteLinks(statx: Buffer): void {
		if (countLinks(statx) > 1)
			for (const path of this.#options.known.get(getIno(statx))) this.linked.add(path);
	}

	/**
	 * Call before removing or replacing a name in the mirror. The report of that change omits a file's other names if the
	 * writer has read a wrong link count (GLUSTER.md G39).
	 */
	async #noteLinksBelow(directory: number, name: BytePath): Promise<void> {
		const record = await readRecordAt(directory, name);
		if (record === undefined) return;
		this.#noteLinks(record.statx);
		if (!isDirectory(record.statx)) return;
		await this.#withListing(directory, name, async fd => {
			for (const each of await listNames(fd)) await this.#noteLinksBelow(fd, each);
		});
	}

	async #prepareChange(path: BytePath, record: FileRecord | undefined, statx: Buffer): Promise<void> {
		if (isReplacement(record, statx)) await this.#options.beforeReplacing?.(path);
	}

	#checkCanContinue(): void {
		if (!this.#options.canContinue())
			throw new ScanAbortedError('stopped', 'the mirror is being served or follows another mount');
	}

	async #inRoot(use: (source: number) => Promise<Buffer | Errno>): Promise<void> {
		const result = await this.#withListing(this.#options.root, DOT, use);
		if (isErrno(result)) throw new ScanAbortedError('lost', `the root directory: ${errnoName(result)}`);
	}

	async #withListing<T>(
		directory: number,
		name: BytePath,
		use: (source: number) => Promise<T>,
	): Promise<T | Errno> {
		const fd = await openAt(directory, name, O.RDONLY | O.DIRECTORY);
		if (isErrno(fd)) return fd === Errno.ENOTDIR || fd === Errno.ELOOP ? Errno.ESTALE : fd;
		try {
			return await use(fd);
		} finally {
			await pooled.close(fd);
		}
	}

	/** Opens a directory, first mirroring any missing ancestors. Returns undefined if the path is not a directory. */
	async #walkTo(path: BytePath): Promise<DirectoryPair | undefined> {
		const mirror = await this.#openMirrored('');
		const source = await openAt(this.#options.root, DOT, O.PATH);
		if (source < 0) {
			close(mirror);
			throw new ScanAbortedError('lost', `the root directory: ${errnoName(source)}`);
		}
		let directory: DirectoryPair | undefined = {source, mirror, path: '', isStaged: false};
		for (const name of splitNames(path)) {
			const parentDirectory: DirectoryPair = directory;
			try {
				directory =
					(await this.#enter(parentDirectory, name)) ?? (await this.#mirrorAndEnter(parentDirectory, name));
			} finally {
				close(parentDirectory.source);
				close(parentDirectory.mirror);
			}
			if (directory === undefined) break;
		}
		return directory;
	}

	/** Like `#enter`, after that has failed. A directory that still cannot be entered counts as unreadable. */
	async #mirrorAndEnter(parentDirectory: DirectoryPair, name: BytePath): Promise<DirectoryPair | undefined> {
		// A vanished directory stays until its own change is reported: it may have a new name that the mirror lacks.
		const isMissing = (await statAt(parentDirectory.source, name)) === Errno.ENOENT;
		if (isMissing && !(await this.#isSpuriousEnoent(parentDirectory, name))) return undefined;
		const statx = await this.#compareEntry(parentDirectory, name, false);
		if (statx === undefined || !isDirectory(statx)) return undefined;
		const directory = await this.#enter(parentDirectory, name);
		if (directory === undefined) this.unreadable.add(joinPath(parentDirectory.path, name));
		return directory;
	}

	/**
	 * Opens a subdirectory. Returns undefined unless the mount and the mirror have the same directory under the name.
	 */
	async #enter(parentDirectory: DirectoryPair, name: BytePath): Promise<DirectoryPair | undefined> {
		// O_PATH saves the request to the servers that opening for reading would cost.
		const source = await openAt(parentDirectory.source, name, O.PATH | O.DIRECTORY);
		if (source < 0) return undefined;
		const statx = await statAt(source, '');
		const mirror = await openSubdirectory(parentDirectory.mirror, name);
		if (mirror >= 0 && !isErrno(statx) && isRecordOfDirectory(await readRecordAt(mirror, ''), getIno(statx)))
			return {source, mirror, path: joinPath(parentDirectory.path, name), isStaged: false};
		close(source);
		if (mirror >= 0) close(mirror);
		return undefined;
	}

	/**
	 * Aborts the scan if the whole mount has failed, since its errors prove nothing. Otherwise records the path as
	 * unreadable.
	 */
	async #handleError(path: BytePath, errno: Errno): Promise<void> {
		if (isErrno(await statAt(this.#options.root, '', true)))
			throw new ScanAbortedError('lost', `${path}: ${errnoName(errno)}`);
		if (!isGone(errno)) this.unreadable.add(path);
	}

	/** Mirrors the directory's own attributes. Returns them. */
	async #syncAttributes({source, mirror, path}: DirectoryPair): Promise<Buffer | Errno> {
		const statx = await statAt(source, '');
		if (isErrno(statx)) return statx;
		const record = await readRecordAt(mirror, '');
		if (this.#isCurrent(record, statx)) return statx;
		const xattrs = await readXattrsAt(source);
		if (isErrno(xattrs)) return xattrs;
		await this.#prepareChange(path, record, statx);
		await this.#updateDirectory(mirror, path, {statx, crc: 0, xattrs});
		return statx;
	}

	async #updateDirectory(mirror: number, path: BytePath, record: FileRecord): Promise<void> {
		this.#checkCanContinue();
		await this.#options.store.updateRecord(mirror, path, record);
		if (path === '') this.#options.onRootMirrored?.(record.statx);
		this.#noteDifference(path, false);
	}

	/** Recursively compares a directory that is open for reading. Returns its attributes. */
	async #compare(directory: DirectoryPair): Promise<Buffer | Errno> {
		const statx = await this.#syncAttributes(directory);
		if (isErrno(statx)) return statx;
		const ino = getIno(statx);
		if (this.#entered.has(ino)) return Errno.ELOOP;
		this.#entered.add(ino);
		this.files++;
		try {
			const missing = new Set(await listNames(directory.mirror));
			const names = await readNames(directory.source);
			if (isErrno(names)) return names;
			for (const name of names) missing.delete(name);
			for (const name of directory.isStaged ? await this.#fillFromBatches(directory, ino, names) : names) {
				if (!directory.isStaged) await this.#options.between?.();
				await this.#compareEntry(directory, name, true);
			}
			for (const name of missing) await this.#removeEntry(directory, name);
			return statx;
		} finally {
			this.#entered.delete(ino);
		}
	}

	/**
	 * Compares one directory entry. An unreadable entry retains its previous state.
	 * @returns Its attributes; undefined if it is gone or unreadable.
	 */
	async #compareEntry(
		directory: DirectoryPair,
		name: BytePath,
		isDeep: boolean,
	): Promise<Buffer | undefined> {
		this.#checkCanContinue();
		if (directory.path === '' && name === HIDDEN) return undefined;
		for (let attempt = 1; attempt <= READ_ATTEMPTS; attempt++) {
			using found = await lookUp(directory.source, name, attempt > 1);
			const {statx, fd} = found;
			// A persistent ESTALE means that the directory is gone.
			if (statx === Errno.ENOENT || (statx === Errno.ESTALE && attempt === READ_ATTEMPTS)) {
				if (await this.#isSpuriousEnoent(directory, name)) break;
				await this.#removeEntry(directory, name);
				return undefined;
			}
			const result = isErrno(statx) ? statx : await this.#syncEntry(directory, name, {statx, fd}, isDeep);
			if (!isErrno(result)) {
				this.#noteVisited(joinPath(directory.path, name), result);
				return result;
			}
			// The file is gone, but rename(2) may have atomically replaced it with another.
			if (isGone(result)) continue;
			await this.#handleError(joinPath(directory.path, name), result);
			return undefined;
		}
		this.unreadable.add(joinPath(directory.path, name));
		return undefined;
	}

	/** Whether an ENOENT may be spurious: the listing has the name, or fails although the directory exists. */
	async #isSpuriousEnoent(directory: DirectoryPair, name: BytePath): Promise<boolean> {
		if (this.#options.isHealed() && (await this.#options.mayHideDirectory?.()) !== true) return false;
		directory.listed ??= listNames(directory.source).then(names => new Set(names));
		return directory.listed.then(
			names => names.has(name),
			(error: unknown) => !isGone((error as NodeJS.ErrnoException).errno ?? 0),
		);
	}

	async #removeEntry({mirror, path, isStaged}: MirrorDirectory, name: BytePath): Promise<void> {
		const statx = await statAt(mirror, name);
		if (isErrno(statx)) return;
		this.#noteDifference(joinPath(path, name), isDirectory(statx));
		if (this.#pendingRemovals !== undefined && !isStaged) {
			this.#pendingRemovals.push(joinPath(path, name));
			return;
		}
		await this.#noteLinksBelow(mirror, name);
		await this.#options.beforeReplacing?.(joinPath(path, name));
		this.#checkCanContinue();
		await this.#options.store.remove(mirror, path, name);
	}

	#isCurrent(record: FileRecord | undefined, statx: Buffer): boolean {
		return (
			record !== undefined &&
			isSameVersion(record.statx, statx) &&
			this.#options.suspects?.has(getIno(statx)) !== true
		);
	}

	/** Mirrors one entry. Returns its attributes, or a negative errno from the mount. */
	async #syncEntry(
		directory: DirectoryPair,
		name: BytePath,
		entry: SourceEntry,
		isDeep: boolean,
	): Promise<Buffer | Errno> {
		const {statx} = entry;
		const record = await readRecordAt(directory.mirror, name);
		if (!isDirectory(statx)) return this.#syncFile(directory, name, entry, record);
		if (!isDeep && this.#isCurrent(record, statx)) return statx;
		return this.#withListing(directory.source, name, async source => {
			// Stat the open directory, since the name may refer to another one by now.
			const opened = await statAt(source, '');
			if (isErrno(opened)) return opened;
			const path = joinPath(directory.path, name);
			const put = async (staged: StagedEntry): Promise<void> => this.#put(staged, directory, name);
			const mirror = await openSubdirectory(directory.mirror, name);
			try {
				if (mirror >= 0 && isRecordOfDirectory(await readRecordAt(mirror, ''), getIno(opened))) {
					const pair: DirectoryPair = {source, mirror, path, isStaged: directory.isStaged};
					return await (isDeep ? this.#compare(pair) : this.#syncAttributes(pair));
				}
			} finally {
				if (mirror >= 0) close(mirror);
			}
			this.#noteDifference(path, true);
			return this.#createDirectory(source, path, put);
		});
	}

	async #put(staged: StagedEntry | Buffer, {mirror, path}: MirrorDirectory, name: BytePath): Promise<void> {
		await this.#noteLinksBelow(mirror, name);
		this.#checkCanContinue();
		try {
			await this.#options.store.put(staged, mirror, path, name);
		} catch (error) {
			// ENOENT: another scan has removed the directory from the mirror.
			if (!hasErrorCode(error, 'ENOENT')) throw error;
		}
	}

	/** Fills a new directory outside the tree, and then lets `put` rename it into place. */
	async #createDirectory(
		source: number,
		path: BytePath,
		put: (staged: StagedEntry) => Promise<void>,
	): Promise<Buffer | Errno> {
		const isOutermost = this.#newNames === undefined;
		this.#newNames ??= 0;
		try {
			return await this.#options.store.withStagedEntry('directory', async staged => {
				const statx = await this.#compare({source, mirror: staged.fd, path, isStaged: true});
				if (isErrno(statx)) return statx;
				await this.#sync(staged);
				if (isOutermost && this.#newNames! > FSYNC_EACH_MAX)
					orThrow(await pooled.syncfs(staged.fd), 'syncfs');
				await put(staged);
				return statx;
			});
		} finally {
			if (isOutermost) this.#newNames = undefined;
		}
	}

	async #sync({fd}: StagedEntry): Promise<void> {
		if (this.#newNames === undefined || ++this.#newNames <= FSYNC_EACH_MAX) await fsync(fd);
	}

	/**
	 * Mirrors anything but a directory.
	 * @param record The record of the mirror's current entry.
	 */
	async #syncFile(
		directory: DirectoryPair,
		name: BytePath,
		entry: SourceEntry,
		record: FileRecord | undefined,
	): Promise<Buffer | Errno> {
		const {statx} = entry;
		if (
			this.#isCurrent(record, statx) &&
			(this.#options.verifies !== true || (await isContentIntact(directory.mirror, name, record!)))
		) {
			this.files++;
			this.bytes += getSize(statx);
			return statx;
		}
		this.#noteDifference(joinPath(directory.path, name), record !== undefined && isDirectory(record.statx));
		return this.#options.store.withStagedEntry('file', async staged => {
			const sink: ContentSink = {
				expect: async bytes => checkFreeSpace(staged.fd, bytes),
				write: async (bytes, offset) => staged.write(bytes, offset),
			};
			const read = await readEntry(directory.source, name, statx, sink, entry.fd);
			if (isErrno(read)) return read;
			if (record !== undefined && (await this.#mayBeDamaged(joinPath(directory.path, name), record, read)))
				return Errno.EIO;
			await setRecord(staged.fd, read);
			await this.#sync(staged);
			await this.#prepareChange(joinPath(directory.path, name), record, read.statx);
			await this.#put(staged, directory, name);
			this.files++;
			this.bytes += staged.length;
			return read.statx;
		});
	}

	/**
	 * New content with the old size and mtime is from a writer that has restored the mtime, or from a damaged replica
	 * (GLUSTER.md G33). It replaces the mirror's checksum only if no server has other content. If not even the ctime has
	 * changed, all servers must confirm it.
	 */
	async #mayBeDamaged(path: BytePath, record: FileRecord, read: FileRecord): Promise<boolean> {
		if (read.crc === record.crc || !looksUnmodified(record.statx, read.statx)) return false;
		const checksums = (await this.#options.listings?.readChecksums(path)) ?? [];
		const needsAll = isSameVersion(record.statx, read.statx);
		return checksums.some(crc => (crc === undefined ? needsAll : crc !== read.crc));
	}
}
