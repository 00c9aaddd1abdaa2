/**
 * Compares the mount with the mirror and applies the differences file by file. Names and paths are Latin-1 strings.
 */
import {byDirectory, fsync, openBeneath, orThrow} from '../backing/files.ts';
import {ERRNO, errnoName, isCode} from '../posix/errno.ts';
import {close, O} from '../posix/files.ts';
import * as pooled from '../posix/pooled.ts';
import {
	type CopyFacts,
	type FileRecord,
	inoOf,
	linksOf,
	sameStamp,
	sizeOf,
	TREE,
	TYPE,
	typeOf,
} from './record.ts';
import {
	attributesAt,
	bytesOf,
	contentBytesBelow,
	entriesOf,
	isGone,
	openAt,
	pathIn,
	readAt,
	READINGS,
	xattrsAt,
} from './source.ts';
import {type CopyStore, Draft, isWhole, namesIn, openBelow, recordAt, setFacts, setRecord} from './store.ts';

/**
 * Thrown when a scan aborts. `lost`: the mount has failed. `too large`: the content exceeds the limit. `stopped`: see
 * `canContinue`.
 */
export class ScanEnd extends Error {
	readonly reason: 'lost' | 'too large' | 'stopped';

	constructor(reason: ScanEnd['reason'], detail: string) {
		super(detail);
		this.reason = reason;
	}
}

/** The paths at which scans found each inode. Entries may be stale or evicted. */
export interface KnownPaths {
	get(ino: bigint): readonly string[] | undefined;
	set(ino: bigint, paths: readonly string[]): unknown;
	values(): Iterable<readonly string[]>;
}

export interface ScanOptions {
	/** An O_PATH descriptor of the mount's root. */
	readonly root: number;
	readonly store: CopyStore;
	readonly limitBytes: number;
	/** Receives the paths of directories, of hard-linked files, and of files that already have an entry. */
	readonly known: KnownPaths;
	/** Whether the mirror may be changed. Checked for each name, and immediately before each change. */
	readonly mayGoOn: () => boolean;
	/** Whether all servers are up and healed. Otherwise a lookup can return a spurious ENOENT (ADR-0076). */
	readonly isHealed: () => boolean;
	/** Called between names, so that other scans can run. */
	readonly between?: () => Promise<void>;
	/** Whether to verify the checksums of unchanged files in the mirror. */
	readonly verifies?: boolean;
	/** Whether the tree is known to exceed the limit. It is then not measured again when a file does not fit. */
	readonly isTooLarge?: boolean;
}

/** Descriptors of a directory in the mount and of its counterpart in the mirror. */
interface DirectoryPair {
	readonly source: number;
	readonly copy: number;
	readonly path: string;
	/**
	 * Whether the mirror's directory is not in its final place yet. Readers then see this scan's changes to it
	 * atomically.
	 */
	readonly isDraft: boolean;
	/** The listing of the mount's directory, read when an ENOENT first needs confirming. */
	listed?: Promise<ReadonlySet<string>>;
}

const HIDDEN = '.hekafs';
/** A new directory with more names than this is flushed with one syncfs(2) instead of one fsync(2) per name. */
const SYNCED_SINGLY = 64;

const join = (path: string, name: string): string => (path === '' ? name : `${path}/${name}`);
const nameOf = (path: string): string => path.slice(path.lastIndexOf('/') + 1);
const isDirectory = (statx: Buffer): boolean => typeOf(statx) === TYPE.directory;
const isOfDirectory = (record: FileRecord | undefined, ino: bigint): boolean =>
	record !== undefined && isDirectory(record.statx) && inoOf(record.statx) === ino;

/**
 * One pass over the whole tree or over some paths. Methods throw `ScanAbortedError`, or a system error from the local
 * disk.
 */
export class Scan {
	readonly #o: ScanOptions;
	/** The number of differences found. */
	changes = 0;
	/** The number of unreadable names. The mirror retains their previous state. */
	unreadable = 0;
	/** The number of files that changed during every read. The mirror has a snapshot of each. */
	unstable = 0;
	/** Paths that were skipped because their parent does not exist in the mount. */
	readonly unreached = new Set<string>();
	/** The number of names visited, and the total size of their contents. */
	files = 0;
	bytes = 0;
	/** Paths to remove at the end; undefined while they are being removed. */
	#gone: string[] | undefined = [];
	/** The directories being read. A concurrent rename can lead the scan into one of them again. */
	readonly #entered = new Set<bigint>();
	/** The number of names so far in the outermost new directory; undefined outside of one. */
	#newNames: number | undefined;
	#allowedBytes: number;

	constructor(options: ScanOptions) {
		this.#o = options;
		this.#allowedBytes = options.limitBytes;
	}

	/** Compares the whole tree. */
	async all(): Promise<void> {
		await this.#inRoot(async source => {
			const copy = orThrow(this.#o.store.openInTree(''), 'open');
			try {
				return await this.#compare({source, copy, path: '', isDraft: false});
			} finally {
				close(copy);
			}
		});
		await this.#removeGone();
	}

	/**
	 * Builds a new tree, which replaces the current one once it is complete.
	 * @param metadata Stored with the new tree, after its counts are added.
	 */
	async first(facts: Omit<CopyFacts, 'files' | 'bytes'>): Promise<void> {
		const {store} = this.#o;
		const top = await store.openTop();
		try {
			await this.#inRoot(async source =>
				this.#newDirectory(source, '', async draft => {
					// Write the metadata first, so that it takes precedence over users' xattrs if space runs out.
					const record = recordAt(draft.fd, '')!;
					setRecord(draft.fd, {...record, xattrs: undefined});
					setFacts(draft.fd, {...facts, files: this.files, bytes: this.bytes});
					setRecord(draft.fd, record);
					await fsync(draft.fd);
					this.#requireRight();
					await store.put(draft, top, '', TREE);
					await fsync(top);
				}),
			);
		} finally {
			close(top);
		}
	}

	/**
	 * Compares the given paths, and the attributes of their parent directories.
	 * @param deep The paths to compare recursively. New directories always are.
	 * @returns The attributes of each path that exists.
	 */
	async some(paths: readonly string[], deep: ReadonlySet<string> = new Set()): Promise<Map<string, Buffer>> {
		const found = await this.#some(paths, deep);
		await this.#removeGone();
		return found;
	}

	async #some(paths: readonly string[], deep: ReadonlySet<string>): Promise<Map<string, Buffer>> {
		const found = new Map<string, Buffer>();
		for (const [parent, indexes] of byDirectory(paths)) {
			const directory = await this.#walkTo(parent);
			if (directory === undefined) {
				for (const i of indexes) this.unreached.add(paths[i]!);
				continue;
			}
			try {
				const own = await this.#attributes(directory);
				if (typeof own === 'number') await this.#failed(parent, own);
				for (const path of indexes.map(i => paths[i]!)) {
					const statx = path === '' ? own : await this.#name(directory, nameOf(path), deep.has(path));
					if (typeof statx === 'object') found.set(path, statx);
				}
			} finally {
				close(directory.source);
				close(directory.copy);
			}
		}
		return found;
	}

	/**
	 * Applies removals last, so that losing the mount in the middle of a rename leaves both names rather than none. Each
	 * name is looked up again, because another scan may have mirrored a new file there.
	 */
	async #removeGone(): Promise<void> {
		const gone = this.#gone ?? [];
		this.#gone = undefined;
		await this.#some(gone, new Set());
		this.#gone = [];
	}

	#requireRight(): void {
		if (!this.#o.mayGoOn())
			throw new ScanEnd('stopped', 'the mirror is being served or follows another mount');
	}

	async #inRoot(use: (source: number) => Promise<Buffer | number>): Promise<void> {
		const result = await this.#withListing(this.#o.root, '.', use);
		if (typeof result === 'number') throw new ScanEnd('lost', `the root directory: ${errnoName(result)}`);
	}

	async #withListing<T>(
		directory: number,
		name: string,
		use: (source: number) => Promise<T>,
	): Promise<T | number> {
		const fd = await openAt(directory, name, O.RDONLY | O.DIRECTORY);
		if (fd < 0) return fd === -ERRNO.ENOTDIR || fd === -ERRNO.ELOOP ? -ERRNO.ESTALE : fd;
		try {
			return await use(fd);
		} finally {
			await pooled.close(fd);
		}
	}

	/** Opens a directory, first mirroring any missing ancestors. Returns undefined if the path is not a directory. */
	async #walkTo(path: string): Promise<DirectoryPair | undefined> {
		const copy = orThrow(this.#o.store.openInTree(''), 'open');
		const source = await openAt(this.#o.root, '.', O.PATH);
		if (source < 0) {
			close(copy);
			throw new ScanEnd('lost', `the root directory: ${errnoName(source)}`);
		}
		let directory: DirectoryPair | undefined = {source, copy, path: '', isDraft: false};
		for (const name of path === '' ? [] : path.split('/')) {
			const above: DirectoryPair = directory;
			try {
				directory = await this.#enter(above, name);
				// A vanished directory stays until its own change is reported: it may have a new name that the mirror lacks.
				if (directory === undefined && (await attributesAt(above.source, name)) !== -ERRNO.ENOENT) {
					if ((await this.#name(above, name, false)) !== undefined)
						directory = await this.#enter(above, name);
				}
			} finally {
				close(above.source);
				close(above.copy);
			}
			if (directory === undefined) break;
		}
		return directory;
	}

	/**
	 * Opens a subdirectory. Returns undefined unless the mount and the mirror have the same directory under the name.
	 */
	async #enter(above: DirectoryPair, name: string): Promise<DirectoryPair | undefined> {
		// O_PATH saves the request to the servers that opening for reading would cost.
		const source = await openAt(above.source, name, O.PATH | O.DIRECTORY);
		if (source < 0) return undefined;
		const statx = await attributesAt(source, '');
		const copy = openBelow(above.copy, name);
		if (copy >= 0 && typeof statx !== 'number' && isOfDirectory(recordAt(copy, ''), inoOf(statx)))
			return {source, copy, path: join(above.path, name), isDraft: false};
		close(source);
		if (copy >= 0) close(copy);
		return undefined;
	}

	/**
	 * Aborts the scan if the whole mount has failed, since its errors prove nothing. Otherwise counts one unreadable
	 * name.
	 */
	async #failed(what: string, errno: number): Promise<void> {
		if (typeof (await attributesAt(this.#o.root, '', true)) === 'number')
			throw new ScanEnd('lost', `${what}: ${errnoName(errno)}`);
		if (!isGone(errno)) this.unreadable++;
	}

	/** Mirrors the directory's own attributes. Returns them, or a negative errno. */
	async #attributes({source, copy, path}: DirectoryPair): Promise<Buffer | number> {
		const statx = await attributesAt(source, '');
		if (typeof statx === 'number') return statx;
		const record = recordAt(copy, '');
		if (record !== undefined && sameStamp(record.statx, statx)) return statx;
		const xattrs = await xattrsAt(source, '');
		if (typeof xattrs === 'number') return xattrs;
		this.#requireRight();
		setRecord(copy, {statx, crc: 0, xattrs});
		this.#o.store.changed(path);
		this.changes++;
		return statx;
	}

	/** Recursively compares a directory that is open for reading. Returns its attributes, or a negative errno. */
	async #compare(directory: DirectoryPair): Promise<Buffer | number> {
		const statx = await this.#attributes(directory);
		if (typeof statx === 'number') return statx;
		const ino = inoOf(statx);
		if (this.#entered.has(ino)) return -ERRNO.ELOOP;
		this.#entered.add(ino);
		this.files++;
		try {
			const missing = new Set(await namesIn(directory.copy));
			for await (const entry of entriesOf(directory.source)) {
				if (typeof entry === 'number') return entry;
				const [name, listed] = entry;
				missing.delete(name);
				if (!directory.isDraft) await this.#o.between?.();
				await this.#name(directory, name, true, listed);
			}
			for (const name of missing) await this.#nameGone(directory, name);
			return statx;
		} finally {
			this.#entered.delete(ino);
		}
	}

	/**
	 * Compares one directory entry. An unreadable entry retains its previous state.
	 * @param listed Its attributes, if the listing has provided them.
	 * @returns Its attributes; undefined if it is gone or unreadable.
	 */
	async #name(
		directory: DirectoryPair,
		name: string,
		isDeep: boolean,
		listed?: Buffer | number,
	): Promise<Buffer | undefined> {
		this.#requireRight();
		if (directory.path === '' && name === HIDDEN) return undefined;
		for (let reading = 1; reading <= READINGS; reading++) {
			const statx =
				reading === 1 && listed !== undefined
					? listed
					: await attributesAt(directory.source, name, reading > 1);
			// A persistent ESTALE means that the directory is gone.
			if (statx === -ERRNO.ENOENT || (statx === -ERRNO.ESTALE && reading === READINGS)) {
				if (await this.#isDenied(directory, name)) break;
				await this.#nameGone(directory, name);
				return undefined;
			}
			const taken = typeof statx === 'number' ? statx : await this.#take(directory, name, statx, isDeep);
			if (typeof taken !== 'number') {
				this.#met(taken, join(directory.path, name));
				return taken;
			}
			// The file is gone, but rename(2) may have atomically replaced it with another.
			if (isGone(taken)) continue;
			await this.#failed(name, taken);
			return undefined;
		}
		this.unreadable++;
		return undefined;
	}

	/** Whether an ENOENT may be spurious: the listing has the name, or fails although the directory exists. */
	async #isDenied(directory: DirectoryPair, name: string): Promise<boolean> {
		if (this.#o.isHealed()) return false;
		directory.listed ??= namesIn(directory.source).then(names => new Set(names));
		return directory.listed.then(
			names => names.has(name),
			(error: unknown) => !isGone((error as NodeJS.ErrnoException).errno ?? 0),
		);
	}

	async #nameGone({copy, path, isDraft}: DirectoryPair, name: string): Promise<void> {
		if (typeof (await attributesAt(copy, name)) === 'number') return;
		this.changes++;
		if (this.#gone !== undefined && !isDraft) {
			this.#gone.push(join(path, name));
			return;
		}
		this.#requireRight();
		await this.#o.store.remove(copy, path, name);
	}

	#met(statx: Buffer, path: string): void {
		const {known} = this.#o;
		const ino = inoOf(statx);
		const paths = known.get(ino);
		if (paths?.includes(path) === true) return;
		const links = Math.max(1, linksOf(statx));
		if (paths !== undefined || links > 1 || isDirectory(statx))
			known.set(ino, [...(paths ?? []), path].slice(-links));
	}

	/** Mirrors one entry. Returns its attributes, or a negative errno from the mount. */
	async #take(
		directory: DirectoryPair,
		name: string,
		statx: Buffer,
		isDeep: boolean,
	): Promise<Buffer | number> {
		const record = recordAt(directory.copy, name);
		if (!isDirectory(statx)) return this.#file(directory, name, statx, record);
		if (!isDeep && isOfDirectory(record, inoOf(statx)) && sameStamp(record!.statx, statx)) return statx;
		return this.#withListing(directory.source, name, async source => {
			// Stat the open directory, since the name may refer to another one by now.
			const opened = await attributesAt(source, '');
			if (typeof opened === 'number') return opened;
			const path = join(directory.path, name);
			const put = async (draft: Draft): Promise<void> => this.#put(draft, directory, name);
			const copy = openBelow(directory.copy, name);
			try {
				if (copy >= 0 && isOfDirectory(recordAt(copy, ''), inoOf(opened))) {
					const pair: DirectoryPair = {source, copy, path, isDraft: directory.isDraft};
					return await (isDeep ? this.#compare(pair) : this.#attributes(pair));
				}
			} finally {
				if (copy >= 0) close(copy);
			}
			this.changes++;
			const moved = directory.isDraft
				? undefined
				: await this.#movedDirectory(source, inoOf(opened), path, put);
			return moved ?? this.#newDirectory(source, path, put);
		});
	}

	async #put(draft: Draft, {copy, path}: DirectoryPair, name: string): Promise<void> {
		this.#requireRight();
		try {
			await this.#o.store.put(draft, copy, path, name);
		} catch (error) {
			// ENOENT: another scan has removed the directory from the mirror.
			if (!isCode(error, 'ENOENT')) throw error;
		}
	}

	/** Fills a new directory outside the tree, and then lets `put` rename it into place. */
	async #newDirectory(
		source: number,
		path: string,
		put: (draft: Draft) => Promise<void>,
	): Promise<Buffer | number> {
		const isOutermost = this.#newNames === undefined;
		this.#newNames ??= 0;
		try {
			return await this.#o.store.withDraft('directory', async draft => {
				const statx = await this.#compare({source, copy: draft.fd, path, isDraft: true});
				if (typeof statx === 'number') return statx;
				await this.#sync(draft);
				if (isOutermost && this.#newNames! > SYNCED_SINGLY) orThrow(await pooled.syncfs(draft.fd), 'syncfs');
				await put(draft);
				return statx;
			});
		} finally {
			if (isOutermost) this.#newNames = undefined;
		}
	}

	async #sync({fd}: Draft): Promise<void> {
		if (this.#newNames === undefined || ++this.#newNames <= SYNCED_SINGLY) await fsync(fd);
	}

	/**
	 * Moves a renamed directory within the mirror, which saves reading its files again. It is updated first, so that
	 * readers never see it incomplete under its new name.
	 * @returns undefined if the mirror does not have it at its cached path, or if that path exists in the mount. The
	 *   move would then leave the old name missing until it is scanned, or permanently if the mount is lost first.
	 */
	async #movedDirectory(
		source: number,
		ino: bigint,
		path: string,
		put: (draft: Draft) => Promise<void>,
	): Promise<Buffer | number | undefined> {
		const {known, root, store} = this.#o;
		const [from] = known.get(ino) ?? [];
		if (from === undefined || `${path}/`.startsWith(`${from}/`)) return undefined;
		const there = await openBeneath(root, bytesOf(from), O.PATH | O.NOFOLLOW);
		if (there >= 0) {
			close(there);
			return undefined;
		}
		const parent = from.slice(0, Math.max(0, from.lastIndexOf('/')));
		const above = store.openInTree(parent);
		if (above < 0) return undefined;
		const copy = openBelow(above, nameOf(from));
		try {
			if (copy < 0 || !isOfDirectory(recordAt(copy, ''), ino)) return undefined;
			const statx = await this.#compare({source, copy, path, isDraft: true});
			if (typeof statx === 'number') return statx;
			store.changed(parent);
			await put(new Draft(copy, pathIn(above, nameOf(from))));
			return statx;
		} finally {
			close(above);
			if (copy >= 0) close(copy);
		}
	}

	/**
	 * Mirrors anything but a directory.
	 * @param record The record of the mirror's current entry.
	 */
	async #file(
		directory: DirectoryPair,
		name: string,
		statx: Buffer,
		record: FileRecord | undefined,
	): Promise<Buffer | number> {
		const isSame = record !== undefined && sameStamp(record.statx, statx);
		if (isSame && (this.#o.verifies !== true || (await isWhole(directory.copy, name, record)))) {
			this.files++;
			this.bytes += sizeOf(statx);
			return statx;
		}
		this.changes++;
		const replacedBytes = record === undefined || isDirectory(record.statx) ? 0 : sizeOf(record.statx);
		return this.#o.store.withDraft('file', async draft => {
			const read = await readAt(directory.source, name, statx, {
				expect: async bytes => this.#requireRoom(bytes - replacedBytes),
				write: async (bytes, offset) => draft.write(bytes, offset),
			});
			if (typeof read === 'number') return read;
			if (read.isUnstable === true) this.unstable++;
			setRecord(draft.fd, read);
			await this.#sync(draft);
			await this.#put(draft, directory, name);
			this.files++;
			this.bytes += draft.length;
			return read.statx;
		});
	}

	/** Enforces the size limit. The mirror may exceed it while removals are pending, so the mount's size decides. */
	async #requireRoom(moreBytes: number): Promise<void> {
		const {store, root, limitBytes, isTooLarge = false} = this.#o;
		if (moreBytes <= 0 || store.bytes + moreBytes <= this.#allowedBytes) return;
		const bytes = isTooLarge
			? Infinity
			: Math.max(moreBytes, await contentBytesBelow(root, '.', limitBytes, HIDDEN));
		if (bytes > limitBytes)
			throw new ScanEnd('too large', `more than ${limitBytes / 2 ** 20} MiB of content`);
		this.#allowedBytes = store.bytes + bytes;
	}
}
