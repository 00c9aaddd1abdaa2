/**
 * Restores an archive. The whole archive is validated and extracted first, so that the caller can show the plan and
 * back up the current tree. Each file is written under a temporary name and then renamed into place.
 */
import {createHash} from 'node:crypto';
import * as fs from 'node:fs';
import {lstatSync} from 'node:fs';
import {setImmediate as turn} from 'node:timers/promises';
import {ResolvedPath} from '../backing/beneath.ts';
import {HekafsError} from '../errors.ts';
import {futimens, utimensat} from '../posix/attributes.ts';
import {Errno, errnoName, hasErrorCode, systemError} from '../posix/errno.ts';
import {close, O, openat} from '../posix/files.ts';
import {AT, AT_FDCWD, cstring} from '../posix/libc.ts';
import {statx, STATX_SIZE} from '../posix/statx.ts';
import {fremovexattr, fsetxattr, readUserXattrs} from '../posix/xattr.ts';
import {type BytePath, getBaseName, getParentPath, pathToBytes} from '../util/byte-path.ts';
import {type Compression, listArchive, findUnsafeMembers, unpackArchive} from './archive.ts';
import {
	type RestoreAction,
	type DigestedFile,
	planRestore,
	type RestorePlan,
	type DigestedTree,
} from './restore-plan.ts';
import {type ScannedFile, toScannedFile, fullPath, type TreeScan, scanTree} from './scan.ts';
import {UnpackDirectory} from './unpack-directory.ts';

const CHUNK = 1 << 20;

/** Reads a file without following a final symlink. Each chunk is valid only until `use` returns. */
const readChunks = (full: Buffer, use: (chunk: Buffer) => void): void => {
	const fd = fs.openSync(full, fs.constants.O_RDONLY | fs.constants.O_NOFOLLOW);
	try {
		const chunk = Buffer.alloc(CHUNK);
		for (let bytesRead = 1; bytesRead > 0;) {
			bytesRead = fs.readSync(fd, chunk, 0, chunk.length, null);
			use(chunk.subarray(0, bytesRead));
		}
	} finally {
		fs.closeSync(fd);
	}
};

const serializeXattrs = (full: Buffer): string => {
	const fd = openat(AT_FDCWD, cstring(full), O.RDONLY | O.NOFOLLOW | O.NONBLOCK | O.CLOEXEC);
	if (fd < 0) return '';
	try {
		return readUserXattrs(fd)
			.map(({name, value}) => `${name.toString('latin1')}=${value.toString('hex')}`)
			.sort()
			.join('\n');
	} finally {
		close(fd);
	}
};

const computeDigest = (full: Buffer, {kind}: ScannedFile): string => {
	const hash = createHash('sha256');
	if (kind === 'symlink') return hash.update(fs.readlinkSync(full, {encoding: 'buffer'})).digest('hex');
	if (kind === 'file') readChunks(full, chunk => void hash.update(chunk));
	return kind === 'other' ? '' : `${hash.digest('hex')} ${serializeXattrs(full)}`;
};

/**
 * Adds digests of content and extended attributes to a scan, so that two trees can be compared.
 * @param needsDigest Selects the paths to read. The others get an empty digest.
 * @throws HekafsError HEKAFS_REFUSED if a file cannot be read.
 */
const addDigests = (
	root: string,
	scan: TreeScan,
	needsDigest: (path: BytePath) => boolean,
	signal: AbortSignal,
): DigestedTree => {
	const tree = new Map<BytePath, DigestedFile>();
	for (const [path, entry] of scan) {
		signal.throwIfAborted();
		const full = fullPath(root, path);
		try {
			tree.set(path, {...entry, digest: needsDigest(path) ? computeDigest(full, entry) : ''});
		} catch (error) {
			throw new HekafsError('HEKAFS_REFUSED', `cannot read ${full.toString()}`, {
				cause: error,
				remedy: 'The file may have just been removed. Check `hfs_config status`, then try again.',
			});
		}
	}
	return tree;
};

const TEMPORARY_PREFIX = '.hekafs-restore.';

/** Derives a temporary name from the path, so that a rerun reuses the file that an interrupted restore left behind. */
const temporaryName = (path: BytePath): string =>
	`${TEMPORARY_PREFIX}${createHash('sha256').update(pathToBytes(path)).digest('hex').slice(0, 16)}`;

/** Extends a plan to remove the temporary files of interrupted restores, even if other extra files are preserved. */
const planTemporaryCleanup = ({changes, extra, ...plan}: RestorePlan): RestorePlan => {
	const isTemporary = (path: BytePath): boolean => getBaseName(path).startsWith(TEMPORARY_PREFIX);
	const removals = extra
		.filter(isTemporary)
		.map(path => ({what: 'remove', path, kind: 'file', linkOf: undefined}) as const);
	return {...plan, changes: [...removals, ...changes], extra: extra.filter(path => !isTemporary(path))};
};

const checkResult = (syscall: string, result: number): void => {
	if (result < 0) throw new Error(`${syscall}: ${errnoName(result)}`);
};

const copyContent = (from: Buffer, to: number): void =>
	readChunks(from, chunk => {
		for (let done = 0; done < chunk.length;) done += fs.writeSync(to, chunk, done);
	});

/**
 * Checks that a descriptor refers to the expected inode.
 * @throws Error ESTALE if it does not.
 */
export const requireSameInode = (fd: number, ino: bigint): void => {
	if (BigInt.asUintN(64, fs.fstatSync(fd, {bigint: true}).ino) !== ino)
		throw systemError('ESTALE', 'the directory was replaced concurrently');
};

/** Returns the inode number of a path, without following a final symlink. */
export const readInodeNumber = (full: Buffer): bigint =>
	BigInt.asUintN(64, lstatSync(full, {bigint: true}).ino);

/** Sets the extended attributes, owner, mode and mtime of an open file or directory to match `from`. */
const copyAttributes = (fd: number, from: Buffer, {uid, gid, mode, mtime}: ScannedFile): void => {
	fs.fchownSync(fd, uid, gid);
	const source = fs.openSync(from, fs.constants.O_RDONLY | fs.constants.O_NOFOLLOW);
	try {
		const wanted = readUserXattrs(source);
		for (const {name} of readUserXattrs(fd))
			if (!wanted.some(xattr => xattr.name.equals(name)))
				checkResult('removexattr', fremovexattr(fd, cstring(name)));
		for (const {name, value} of wanted) checkResult('setxattr', fsetxattr(fd, cstring(name), value));
	} finally {
		fs.closeSync(source);
	}
	// chown(2) clears the set-user-ID and set-group-ID bits, so the mode is set afterwards.
	fs.fchmodSync(fd, mode);
	checkResult('utimensat', futimens(fd, mtime, mtime));
};

/**
 * Sets a directory's extended attributes from the path `from`, and its owner, mode and mtime from `entry`.
 * @param ino The expected inode number. Without this check, a user could swap in another user's directory, which the
 *   restore would then chown.
 * @throws Error ESTALE if the directory was replaced; other system errors.
 */
export const adjustDirectory = (full: Buffer, ino: bigint, from: Buffer, entry: ScannedFile): void => {
	const fd = fs.openSync(full, fs.constants.O_RDONLY | fs.constants.O_DIRECTORY | fs.constants.O_NOFOLLOW);
	try {
		requireSameInode(fd, ino);
		copyAttributes(fd, from, entry);
	} finally {
		fs.closeSync(fd);
	}
};

interface ApplyOptions {
	/** The directory that contains the extracted archive. */
	readonly from: string;
	readonly root: string;
	readonly archive: DigestedTree;
	/** The tree at the time of planning. */
	readonly tree: TreeScan;
	readonly signal: AbortSignal;
	readonly progress: (text: string, done: number, total: number) => void;
}

/**
 * Errors that skip one file instead of aborting the restore. EEXIST and ENOTEMPTY mean a change after planning, which
 * no backup contains. EINVAL and EFBIG mean a rejection by a validator.
 */
const SKIPPABLE_ERRORS = ['EEXIST', 'ENOTEMPTY', 'EINVAL', 'EFBIG'];

/** Executes restore actions, skipping entries that were changed after planning. */
class RestoreExecutor {
	readonly #options: ApplyOptions;
	readonly #statxBuffer = Buffer.alloc(STATX_SIZE);
	readonly #skipped = new Set<BytePath>();
	/** Inode numbers of the created directories, by path. */
	readonly #created = new Map<BytePath, bigint>();

	constructor(options: ApplyOptions) {
		this.#options = options;
	}

	/** The paths that were not restored. */
	get skipped(): readonly BytePath[] {
		return [...this.#skipped];
	}

	/** Executes one action, or records its path as skipped. */
	change(change: RestoreAction): void {
		const {path, kind, what, linkOf} = change;
		const hasLinkTarget = linkOf === undefined || !this.#skipped.has(linkOf);
		const isAdded = what === 'make' || what === 'adjust' || (what === 'remove' && kind === 'directory');
		try {
			if (hasLinkTarget && (isAdded || this.#isUnchanged(path))) this.#change(change);
			else this.#skipped.add(path);
		} catch (error) {
			// The parent directory was removed too.
			if (what === 'remove' && hasErrorCode(error, 'ENOENT')) return;
			const isParentSkipped = hasErrorCode(error, 'ENOTDIR') && this.#skipped.has(getParentPath(path));
			if (!isParentSkipped && !hasErrorCode(error, ...SKIPPABLE_ERRORS)) throw error;
			this.#skipped.add(path);
		}
	}

	#change({what, path, kind, linkOf}: RestoreAction): void {
		if (what === 'remove') {
			this.#remove(path, kind);
			return;
		}
		using target = this.#resolve(path);
		const {full} = target;
		if (kind === 'directory') {
			if (what === 'replace') fs.unlinkSync(full);
			// A new directory is accessible only to root until its attributes are set at the end.
			if (what === 'adjust') return;
			fs.mkdirSync(full, {mode: 0o700});
			this.#created.set(path, readInodeNumber(full));
		} else this.#installFile(target, path, {linkOf, isNew: what === 'make'});
	}

	/** Whether the path is absent, or has the same inode, size and mtime as at the time of planning. */
	#isUnchanged(path: BytePath): boolean {
		const before = this.#options.tree.get(path);
		using target = this.#resolve(path);
		const flags = AT.SYMLINK_NOFOLLOW | AT.STATX_FORCE_SYNC;
		const result = statx(AT_FDCWD, cstring(target.full), flags, this.#statxBuffer);
		if (result === Errno.ENOENT) return true;
		checkResult('statx', result);
		const {ino, size, mtime} = toScannedFile(this.#statxBuffer);
		return (
			ino === before?.ino &&
			size === before.size &&
			mtime.sec === before.mtime.sec &&
			mtime.nsec === before.mtime.nsec
		);
	}

	/** Ignores ENOENT: a user or an interrupted restore may have removed the entry since the scan. */
	#remove(path: BytePath, kind: RestoreAction['kind']): void {
		try {
			using target = this.#resolve(path);
			if (kind === 'directory') fs.rmdirSync(target.full);
			else fs.unlinkSync(target.full);
		} catch (error) {
			if (!hasErrorCode(error, 'ENOENT')) throw error;
		}
	}

	/**
	 * Restores a directory's attributes. Call it last and deepest first, since changing a directory's entries updates
	 * its mtime.
	 */
	finishDirectory(path: BytePath): void {
		const ino = this.#created.get(path) ?? this.#options.tree.get(path)?.ino;
		if (ino === undefined || this.#skipped.has(path)) return;
		using target = this.#resolve(path);
		try {
			adjustDirectory(target.full, ino, fullPath(this.#options.from, path), this.#options.archive.get(path)!);
		} catch (error) {
			// ESTALE means that the directory was replaced.
			if (!hasErrorCode(error, 'ESTALE')) throw error;
			this.#skipped.add(path);
		}
	}

	#resolve(path: BytePath): ResolvedPath {
		return new ResolvedPath(this.#options.root, pathToBytes(path));
	}

	/** @param isNew Fail if the name exists: a file that was created after the scan is in no backup. */
	#installFile(
		target: ResolvedPath,
		path: BytePath,
		{linkOf, isNew}: {readonly linkOf: BytePath | undefined; readonly isNew: boolean},
	): void {
		const {from, archive} = this.#options;
		const entry = archive.get(path)!;
		const source = fullPath(from, path);
		const temporary = target.siblingPath(temporaryName(path));
		fs.rmSync(temporary, {force: true});
		try {
			if (linkOf !== undefined) {
				using other = this.#resolve(linkOf);
				fs.linkSync(other.full, temporary);
			} else if (entry.kind === 'symlink') {
				fs.symlinkSync(fs.readlinkSync(source, {encoding: 'buffer'}), temporary);
				fs.lchownSync(temporary, entry.uid, entry.gid);
				const {mtime} = entry;
				checkResult('utimensat', utimensat(AT_FDCWD, cstring(temporary), mtime, mtime, AT.SYMLINK_NOFOLLOW));
			} else this.#writeFile(temporary, source, entry);
			// GlusterFS has no RENAME_NOREPLACE.
			if (isNew) fs.linkSync(temporary, target.full);
			else fs.renameSync(temporary, target.full);
		} finally {
			// rename(2) does nothing if both names are links to the same inode, which leaves the temporary name.
			fs.rmSync(temporary, {force: true});
		}
	}

	#writeFile(temporary: Buffer, source: Buffer, entry: DigestedFile): void {
		const fd = fs.openSync(temporary, 'wx', 0o600);
		try {
			copyContent(source, fd);
			copyAttributes(fd, source, entry);
			fs.fsyncSync(fd);
		} finally {
			fs.closeSync(fd);
		}
	}
}

const restoreError = (path: BytePath, done: number, error: unknown): HekafsError => {
	const quoted = JSON.stringify(pathToBytes(path).toString());
	const remedy =
		'Then run the restore again to finish it. The previous contents are in the backup that was taken before the restore.';
	if (hasErrorCode(error, 'ENOSPC'))
		return new HekafsError(
			'HEKAFS_NO_SPACE',
			`no space for ${quoted} after ${done} ${done === 1 ? 'change' : 'changes'}`,
			{
				remedy: `Free some space on the config servers. ${remedy}`,
			},
		);
	return new HekafsError(
		'HEKAFS_REFUSED',
		`cannot restore ${quoted} after ${done} ${done === 1 ? 'change' : 'changes'}`,
		{
			cause: error,
			remedy: `Check with \`hfs_config status\` that writes are allowed. ${remedy}`,
		},
	);
};

/** Executes the actions, then restores the attributes of all affected directories. */
const applyRestore = async (
	changes: readonly RestoreAction[],
	options: ApplyOptions,
): Promise<readonly BytePath[]> => {
	const {archive, signal, progress} = options;
	const apply = new RestoreExecutor(options);
	const touched = new Set(
		changes.flatMap(({path, kind}) =>
			kind === 'directory' ? [path, getParentPath(path)] : [getParentPath(path)],
		),
	);
	const directories = [...archive.keys()].filter(path => touched.has(path));
	const steps: ReadonlyArray<readonly [path: BytePath, step: () => void]> = [
		...changes.map(change => [change.path, () => apply.change(change)] as const),
		...directories
			.filter(path => archive.get(path)!.kind === 'directory')
			.reverse()
			.map(path => [path, () => apply.finishDirectory(path)] as const),
	];
	for (const [done, [path, step]] of steps.entries()) {
		if (done % 20 === 0) {
			await turn();
			progress('restoring', done, steps.length);
		}
		signal.throwIfAborted();
		try {
			step();
		} catch (error) {
			throw restoreError(path, done, error);
		}
	}
	return apply.skipped;
};

interface RestoreOptions {
	readonly file: string;
	readonly compression: Compression;
	readonly root: string;
	/** Whether entries that are not in the archive are removed. */
	readonly remove: boolean;
	readonly signal: AbortSignal;
	readonly progress: (text: string, done?: number, total?: number) => void;
}

const mayBeSame = (a: ScannedFile | undefined, b: ScannedFile | undefined): boolean =>
	a !== undefined && a.kind === b?.kind && (a.kind === 'directory' || a.size === b.size);

/** An archive extracted into a temporary directory, with its restore plan. Disposal deletes the directory. */
export class ExtractedArchive implements Disposable {
	readonly plan: RestorePlan;
	readonly #directory: UnpackDirectory;
	readonly #archive: DigestedTree;
	readonly #tree: TreeScan;
	readonly #options: RestoreOptions;

	private constructor(
		options: RestoreOptions,
		directory: UnpackDirectory,
		{archive, tree}: {readonly archive: DigestedTree; readonly tree: TreeScan},
		plan: RestorePlan,
	) {
		this.#options = options;
		this.#tree = tree;
		this.#directory = directory;
		this.#archive = archive;
		this.plan = plan;
	}

	/**
	 * Validates and extracts an archive, and compares it with the tree. Does not modify the tree.
	 * @throws HekafsError HEKAFS_STATE_INVALID if the archive is damaged; HEKAFS_REFUSED if it contains unsafe members;
	 *   HEKAFS_NO_SPACE.
	 */
	static async read(options: RestoreOptions): Promise<ExtractedArchive> {
		const {file, compression, root, remove, signal, progress} = options;
		progress('checking the archive');
		const problems = findUnsafeMembers(await listArchive(file, compression, signal));
		if (problems.length > 0)
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`${file} contains an entry that cannot be restored: ${problems[0]!}`,
				{
					remedy: 'Nothing was changed. Use an archive that was created by `hfs_config backup FILE`.',
				},
			);
		// Unlike /tmp, /var/tmp is normally on a disk and supports extended attributes.
		const directory = new UnpackDirectory(process.env['TMPDIR'] ?? '/var/tmp');
		try {
			const from = directory.tree;
			await unpackArchive(file, compression, from, signal);
			progress('comparing with the current files');
			const archived = await scanTree(from, {signal});
			const tree = await scanTree(root, {signal});
			const archive = addDigests(from, archived, () => true, signal);
			// Only files that may be equal have to be read through the mount.
			const current = addDigests(root, tree, each => mayBeSame(archived.get(each), tree.get(each)), signal);
			return new ExtractedArchive(
				options,
				directory,
				{archive, tree},
				planTemporaryCleanup(planRestore(archive, current, remove)),
			);
		} catch (error) {
			directory[Symbol.dispose]();
			throw error;
		}
	}

	/**
	 * Executes the plan.
	 * @returns The paths that were skipped, because they changed after planning or a validator rejected them.
	 * @throws HekafsError HEKAFS_REFUSED or HEKAFS_NO_SPACE. Completed actions are not rolled back; the restore can be
	 *   run again.
	 */
	async apply(): Promise<readonly BytePath[]> {
		const {root, signal, progress} = this.#options;
		return applyRestore(this.plan.changes, {
			from: this.#directory.tree,
			root,
			archive: this.#archive,
			tree: this.#tree,
			signal,
			progress,
		});
	}

	[Symbol.dispose](): void {
		this.#directory[Symbol.dispose]();
	}
}
