/** The files of some directories as encoded batch entries, and the batches between two such states. */
import {createHash} from 'node:crypto';
import {posix} from 'node:path';
import {type BatchEntry, encodeItem} from '../../store/batch/format.ts';
import {collectContent, type ListedFile, type TreeAccess} from '../../store/tree/reader.ts';
import {makeChangeStamp} from '../../system/backing/read-cache.ts';
import {Errno, errnoName, isErrno, systemError} from '../../system/posix/errno.ts';
import {decodeStatx, getFileType, S_IFDIR, S_IFLNK, S_IFREG} from '../../system/posix/statx.ts';
import {
	assumeBytePath,
	type BytePath,
	getBaseName,
	getParentPath,
	isWithin,
	joinPath,
	listAncestors,
	splitNames,
	toBytePath,
} from '../../system/util/byte-path.ts';
import {type FeedHeader} from './protocol.ts';

/** Small entries are sent in chunks of about this size. */
const CHUNK_BYTES = 1 << 16;

/** Replacing a file takes longer than reading it, so a name that fails this often is unreadable, and not merely busy. */
const ATTEMPTS_MAX = 32;

/** A name in a listing; undefined if it is missing. */
type Listed = ListedFile | Errno | undefined;

/** The permission bits and the owner. */
interface FeedAccess {
	readonly mode: number;
	readonly uid: number;
	readonly gid: number;
}

/** For an ancestor that is no directory. It protects the files that were read just before it was moved away. */
const CLOSED: FeedAccess = {mode: 0o700, uid: 0, gid: 0};

/** A path as a follower receives it. */
export interface FeedEntry {
	/** The frames of the batch entry. */
	readonly encoded: Buffer;
	/** Of the path, type, mode, owner and content. */
	readonly digest: string;
	/** The digest, and the mtime of a file. */
	readonly version: string;
	/** Set for a directory. */
	readonly access: FeedAccess | undefined;
	readonly isDirectory: boolean;
	readonly mode: number;
	/** These two stay on the member. `stamp` is from `makeChangeStamp`. */
	readonly ino: string;
	readonly stamp: string;
	/** The mirror's checksum. Without one, equal stamps do not prove equal contents (GLUSTER.md G31). */
	readonly crc: number | undefined;
}

/** `FeedEntry.version` of each path. */
export type FeedManifest = ReadonlyMap<BytePath, string>;

const encodeEntry = (
	entry: Exclude<BatchEntry, {type: 'removal'}>,
): Pick<FeedEntry, 'encoded' | 'digest' | 'version' | 'isDirectory' | 'access' | 'mode'> => {
	const hash = createHash('sha256').update(
		JSON.stringify([entry.path, entry.type, entry.mode, entry.uid, entry.gid]),
	);
	if (entry.type === 'file') hash.update(entry.content);
	if (entry.type === 'symlink') hash.update(entry.target);
	const digest = hash.digest('base64');
	const version = entry.type === 'file' ? `${digest}${entry.mtimeSec}.${entry.mtimeNsec} ` : digest;
	const isDirectory = entry.type === 'directory';
	const access = isDirectory ? {mode: entry.mode, uid: entry.uid, gid: entry.gid} : undefined;
	return {encoded: encodeItem(entry), digest, version, isDirectory, access, mode: entry.mode};
};

/** The time of a directory would tell of files that were moved through it. */
const NO_TIME = {mtimeSec: 0, mtimeNsec: 0};

const encodeDirectory = (path: BytePath, access: FeedAccess): ReturnType<typeof encodeEntry> =>
	encodeEntry({type: 'directory', path, ...access, ...NO_TIME});

const readAccess = ({statx}: ListedFile): FeedAccess => {
	const {mode, uid, gid} = decodeStatx(statx);
	return {mode: mode & 0o7777, uid, gid};
};

/**
 * Returns the attributes of a top-level directory that admit only users whom the root admits too. A follower's own
 * directory cannot take the root's attributes, since it may be a volume of another user.
 */
export const restrictByRoot = (top: FeedAccess, root: FeedAccess): FeedAccess => {
	if ((root.mode & 0o011) === 0o011) return top;
	const common = (top.mode >> 3) & top.mode & 0o7;
	const bits = top.gid === root.gid ? top.mode : common * 0o011;
	const searchers = (root.mode & 0o011) * 0o7;
	return {
		mode: (top.mode & ~0o077) | (bits & searchers),
		uid: top.uid === root.uid ? top.uid : 0,
		gid: root.gid,
	};
};

/** Makes an absolute link into the mount point relative, because a follower's directory can be anywhere. */
const relocateTarget = (link: BytePath, target: BytePath, mountpoint: BytePath): BytePath => {
	if (!isWithin(target, mountpoint)) return target;
	const inTree = target.slice(mountpoint.length) || '/';
	return assumeBytePath(posix.relative(`/${getParentPath(link)}`, inTree) || '.');
};

/** Looks up one name. An errno stands for a name that is listed, but was not found or is damaged. */
const lookUp = async (tree: TreeAccess, path: BytePath): Promise<Listed> =>
	(await tree.list(getParentPath(path), getBaseName(path)))?.entries.get(getBaseName(path));

/** The stamp omits the times, which tell of other entries. */
const describeAncestor = (path: BytePath, file?: ListedFile): FeedEntry => {
	const isDirectory = file !== undefined && getFileType(file.statx) === S_IFDIR;
	const ino = isDirectory ? decodeStatx(file.statx).ino : '';
	return {...encodeDirectory(path, isDirectory ? readAccess(file) : CLOSED), ino, stamp: ino, crc: undefined};
};

/** Keeps the entries of some directories current. Their ancestors get their mode and owner, and no other entries. */
export class FeedReader {
	readonly entries = new Map<BytePath, FeedEntry>();
	readonly #directories: readonly BytePath[];
	readonly #ancestors: ReadonlySet<BytePath>;
	#root = CLOSED;
	/** Counts the entries that have become another version. */
	#changes = 0;
	readonly #mountpoint: BytePath;
	readonly #findShared: (path: BytePath) => Iterable<FeedEntry | undefined>;

	/**
	 * @param directories None is within another.
	 * @param findShared Returns what other readers have for a path, so that its content is read and stored once.
	 */
	constructor(
		directories: readonly BytePath[],
		mountpoint: string,
		findShared: (path: BytePath) => Iterable<FeedEntry | undefined>,
	) {
		this.#directories = directories;
		this.#mountpoint = toBytePath(Buffer.from(mountpoint));
		this.#findShared = findShared;
		this.#ancestors = new Set(directories.flatMap(listAncestors));
		for (const path of this.#ancestors) this.entries.set(path, describeAncestor(path));
	}

	/**
	 * Reads paths again. `tree` follows no symbolic link, so nothing outside the directories is read.
	 * @param paths Within the directories, each with whether everything below it may have changed too. The ancestors are
	 *   always read, and last, so that a file never arrives before the protection that it was given.
	 * @returns Whether any of them is another version than before.
	 * @throws As `TreeAccess`. The entries may then be updated in part.
	 */
	async update(tree: TreeAccess, paths: ReadonlyMap<BytePath, boolean>): Promise<boolean> {
		const {entries} = this;
		const [changesBefore, rootBefore] = [this.#changes, JSON.stringify(this.#root)];
		/** The directories that were listed, and the paths that are known to be current. */
		const [listed, visited] = [new Set<BytePath>(), new Set<BytePath>()];
		/** The visited paths that were directories. Without any, no other entry can have been removed. */
		const formerDirectories: BytePath[] = [];
		const visit = async (path: BytePath, file: Listed, isDeep: boolean): Promise<void> => {
			const [entry, former] = [await this.#readSurely(tree, path, file), entries.get(path)];
			visited.add(path);
			this.#put(path, entry);
			if (former?.isDirectory === true) formerDirectories.push(path);
			if (entry?.isDirectory !== true || (entry.ino === former?.ino && !isDeep)) return;
			for (const [name, child] of (await tree.list(path))?.entries ?? [])
				await visit(joinPath(path, name), child, true);
			listed.add(path);
		};
		try {
			for (const marked of [...paths.keys()].sort()) {
				const path = listAncestors(marked).find(each => entries.get(each)?.isDirectory !== true) ?? marked;
				if (visited.has(path) || listed.has(getParentPath(path))) continue;
				await visit(path, await lookUp(tree, path), paths.get(path) ?? true);
			}
			await this.#readAncestors(tree);
		} finally {
			// A directory precedes its entries in the map.
			for (const path of formerDirectories.length > 0 ? entries.keys() : []) {
				const parent = getParentPath(path);
				const isOrphan = parent !== '' && entries.get(parent)?.isDirectory !== true;
				if (isOrphan || (listed.has(parent) && !visited.has(path))) this.#put(path, undefined);
			}
		}
		return this.#changes !== changesBefore || JSON.stringify(this.#root) !== rootBefore;
	}

	/** Returns the entries as followers get them. */
	listPublished(): Array<readonly [BytePath, FeedEntry]> {
		return Array.from(this.entries, ([path, entry]) => [
			path,
			path.includes('/')
				? entry
				: {...entry, ...encodeDirectory(path, restrictByRoot(entry.access!, this.#root))},
		]);
	}

	#put(path: BytePath, entry: FeedEntry | undefined): void {
		const former = this.entries.get(path);
		if (former?.stamp !== entry?.stamp || former?.digest !== entry?.digest) this.#changes++;
		if (entry === undefined) this.entries.delete(path);
		else this.entries.set(path, entry);
	}

	async #readAncestors(tree: TreeAccess): Promise<void> {
		for (const path of this.#ancestors)
			this.#put(
				path,
				(await this.#readSurely(tree, path, await lookUp(tree, path))) ?? describeAncestor(path),
			);
		// Selecting one name spares the listing.
		const root = await tree.list('', splitNames(this.#directories[0]!)[0]);
		if (root === null) throw systemError('ENOENT', 'the root');
		this.#root = readAccess(root);
	}

	/**
	 * Reads a name. One that was listed but could not be read is looked up again, because a writer may have replaced it
	 * meanwhile, and GlusterFS can return a spurious ENOENT (GLUSTER.md G27). Neither may remove a file from the followers.
	 * @returns Undefined for a name that is missing, or that followers do not get.
	 * @throws As `TreeAccess`; the system error of the name.
	 */
	async #readSurely(tree: TreeAccess, path: BytePath, first: Listed): Promise<FeedEntry | undefined> {
		for (let [file, attempt] = [first, 1]; file !== undefined; attempt++) {
			const entry = isErrno(file) ? file : await this.#read(tree, path, file);
			if (!isErrno(entry)) return entry;
			if (attempt === ATTEMPTS_MAX) throw systemError(errnoName(entry), path);
			file = await lookUp(tree, path);
		}
		return undefined;
	}

	/** Returns ENOENT if the file vanishes before its end is read; undefined for a type that followers do not get. */
	async #read(tree: TreeAccess, path: BytePath, file: ListedFile): Promise<FeedEntry | Errno | undefined> {
		if (this.#ancestors.has(path)) return describeAncestor(path, file);
		if (this.#directories.includes(path) && getFileType(file.statx) !== S_IFDIR) return undefined;
		const listedStamp = makeChangeStamp(file.statx, decodeStatx(file.statx));
		if (file.crc !== undefined)
			for (const known of [this.entries.get(path), ...this.#findShared(path)])
				if (known?.stamp === listedStamp && known.crc === file.crc) return known;
		const read = getFileType(file.statx) === S_IFDIR ? undefined : await tree.read(path);
		if (read === null) return Errno.ENOENT;
		const {statx} = read ?? file;
		const state = decodeStatx(statx);
		const {ino, uid, gid, mtimeSec, mtimeNsec} = state;
		const attributes = {path, mode: state.mode & 0o7777, uid, gid, mtimeSec, mtimeNsec};
		const content = read === undefined ? Buffer.alloc(0) : await collectContent(read);
		const [stamp, type] = [makeChangeStamp(statx, state), getFileType(statx)];
		if (type === S_IFREG && content.length < state.size) return Errno.ENOENT;
		const local = {ino, stamp, crc: stamp === listedStamp ? file.crc : undefined};
		if (type === S_IFDIR) return {...local, ...encodeDirectory(path, readAccess({statx}))};
		if (type === S_IFREG)
			return {...local, ...encodeEntry({...attributes, type: 'file', size: content.length, content})};
		if (type !== S_IFLNK) return undefined;
		const target = relocateTarget(path, toBytePath(content), this.#mountpoint);
		return {...local, ...encodeEntry({...attributes, type: 'symlink', target})};
	}
}

/** Encodes a batch without entries. */
export const encodeNotice = (header: FeedHeader): Buffer =>
	Buffer.concat([encodeItem({type: 'begin', header}), encodeItem({type: 'end'})]);

/** Joins small buffers, without copying large ones. */
const joinChunks = (parts: readonly Buffer[]): readonly Buffer[] => {
	const groups: Buffer[][] = [];
	let bytes = Infinity;
	for (const part of parts) {
		if (bytes + part.length > CHUNK_BYTES) [bytes, groups[groups.length]] = [0, []];
		groups.at(-1)!.push(part);
		bytes += part.length;
	}
	return groups.map(group => (group.length === 1 ? group[0]! : Buffer.concat(group)));
};

const digestTexts = (texts: readonly string[]): string =>
	createHash('sha256').update(texts.join('')).digest('hex').slice(0, 32);

/** One committed state. Each batch that leads to it is encoded once for all followers. */
export class FeedState {
	/** See `FeedHeader`. */
	readonly release: string;
	readonly version: string;
	readonly manifest: FeedManifest;
	/** Whether it has a file that not every user can read. */
	readonly hasPrivateFiles: boolean;
	readonly #entries: ReadonlyArray<readonly [BytePath, FeedEntry]>;
	readonly #batches = new Map<FeedManifest | undefined, WeakRef<readonly Buffer[]>>();

	constructor(entries: ReadonlyArray<readonly [BytePath, FeedEntry]>) {
		// The order of reading would reveal more than the state.
		this.#entries = entries.toSorted((a, b) => (a[0] < b[0] ? -1 : 1));
		this.manifest = new Map(this.#entries.map(([path, {version}]) => [path, version]));
		this.release = digestTexts(this.#entries.map(([, {digest}]) => digest));
		this.version = digestTexts([...this.manifest.values()]);
		const closed = new Set<BytePath>();
		// A directory precedes its entries.
		this.hasPrivateFiles = this.#entries.some(([path, {isDirectory, mode}]) => {
			const isHidden = closed.has(getParentPath(path)) || (mode & (isDirectory ? 0o001 : 0o004)) === 0;
			if (isDirectory && isHidden) closed.add(path);
			return isHidden && !isDirectory;
		});
	}

	/** Returns the batch for a follower that has `base`; without one, the batch has all entries. */
	encodeBatch(base: FeedManifest | undefined, isDeployment = false): readonly Buffer[] {
		let batch = this.#batches.get(base)?.deref();
		if (batch !== undefined) return batch;
		const header: FeedHeader = {
			release: this.release,
			version: this.version,
			isFull: base === undefined,
			...(isDeployment && {isDeployment}),
		};
		const removed = [...(base?.keys() ?? [])].filter(path => !this.manifest.has(path));
		batch = joinChunks([
			encodeItem({type: 'begin', header}),
			...removed.map(path => encodeItem({type: 'removal', path})),
			...this.#entries.flatMap(([path, {version, encoded}]) =>
				base?.get(path) === version ? [] : [encoded],
			),
			encodeItem({type: 'end'}),
		]);
		this.#batches.set(base, new WeakRef(batch));
		return batch;
	}
}
