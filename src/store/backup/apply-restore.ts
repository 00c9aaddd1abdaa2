/** Executes the plan of a restore. Each file is written under a temporary name, and then gets its name atomically. */
import {createHash} from 'node:crypto';
import * as fs from 'node:fs';
import {link, open, rename, rm, unlink} from 'node:fs/promises';
import {setImmediate as nextTick} from 'node:timers/promises';
import pLimit from 'p-limit';
import {ResolvedPath} from '../../system/backing/beneath.ts';
import {groupByDirectory, lstatOrNull} from '../../system/backing/files.ts';
import {HekafsError} from '../../system/errors.ts';
import {futimens, utimensat} from '../../system/posix/attributes.ts';
import {procFdPath} from '../../system/posix/blocking.ts';
import {Errno, errnoName, hasErrorCode, systemError} from '../../system/posix/errno.ts';
import {AT, AT_FDCWD, cstring} from '../../system/posix/libc.ts';
import * as pooled from '../../system/posix/pooled.ts';
import {statx, STATX_SIZE} from '../../system/posix/statx.ts';
import {fremovexattr, fsetxattr, readUserXattrs, type Xattr} from '../../system/posix/xattr.ts';
import {
	assumeBytePath,
	type BytePath,
	getBaseName,
	getParentPath,
	joinPath,
	pathToBytes,
} from '../../system/util/byte-path.ts';
import {getXattrBytes, XATTR_BUDGET_BYTES} from '../../gluster/xattr-budget.ts';
import {type DigestedFile, type DigestedTree, type RestoreAction, type RestorePlan} from './restore-plan.ts';
import {fullPath, type ScannedFile, toScannedFile, type TreeScan} from './scan.ts';

const TEMPORARY_PREFIX = '.hekafs-restore.';

/** Whether a path is that of a temporary file of an interrupted restore. */
export const isTemporary = (path: BytePath): boolean => getBaseName(path).startsWith(TEMPORARY_PREFIX);

/** Derives a temporary name from the path, so that a rerun reuses the file that an interrupted restore left behind. */
const temporaryName = (path: BytePath): string =>
	`${TEMPORARY_PREFIX}${createHash('sha256').update(pathToBytes(path)).digest('hex').slice(0, 16)}`;

/** Extends a plan to remove the temporary files of interrupted restores, even if other extra files are preserved. */
export const planTemporaryCleanup = ({changes, extra, ...plan}: RestorePlan): RestorePlan => {
	const removals = extra
		.filter(isTemporary)
		.map(path => ({what: 'remove', path, kind: 'file', linkOf: undefined}) as const);
	return {...plan, changes: [...removals, ...changes], extra: extra.filter(path => !isTemporary(path))};
};

const checkResult = (syscall: string, result: number): void => {
	if (result < 0) throw new Error(`${syscall}: ${errnoName(result)}`);
};

/**
 * Checks that a descriptor refers to the expected inode.
 * @throws Error ESTALE if it does not.
 */
const requireSameInode = (fd: number, ino: bigint): void => {
	if (BigInt.asUintN(64, fs.fstatSync(fd, {bigint: true}).ino) !== ino)
		throw systemError('ESTALE', 'the directory was replaced concurrently');
};

/** Returns the inode number of a path, without following a final symlink. */
export const readInodeNumber = (full: Buffer): bigint =>
	BigInt.asUintN(64, fs.lstatSync(full, {bigint: true}).ino);

const readXattrsOf = (file: Buffer): readonly Xattr[] => {
	const fd = fs.openSync(file, fs.constants.O_RDONLY | fs.constants.O_NOFOLLOW);
	try {
		return readUserXattrs(fd);
	} finally {
		fs.closeSync(fd);
	}
};

/**
 * Sets the extended attributes of an open file or directory, and removes all others.
 * @param onOmitted Called if attributes are omitted because they exceed the budget. Without it, that is an error.
 */
const replaceXattrs = (fd: number, wanted: readonly Xattr[], onOmitted?: () => void): void => {
	// A value that shrinks could otherwise take the room of one that is set earlier.
	for (const {name, value} of readUserXattrs(fd))
		if (!wanted.some(xattr => xattr.name.equals(name) && xattr.value.length >= value.length))
			checkResult('removexattr', fremovexattr(fd, cstring(name)));
	const bytes = wanted.reduce(
		(sum, {name, value}) => sum + getXattrBytes(name.toString('latin1'), value.length),
		0,
	);
	const mayOmit = onOmitted !== undefined && bytes > XATTR_BUDGET_BYTES;
	const results = wanted.map(({name, value}) => fsetxattr(fd, cstring(name), value));
	for (const result of results) if (result !== Errno.ENOSPC || !mayOmit) checkResult('setxattr', result);
	if (results.includes(Errno.ENOSPC)) onOmitted?.();
};

const READ_BY_OTHERS = 0o004;

/** Creates a copy of an extracted file. Omits the calls that would change nothing, since each goes to all servers. */
const copyFile = async (
	source: Buffer,
	target: Buffer,
	{uid, gid, mode, mtime}: ScannedFile,
	onOmitted: () => void,
): Promise<void> => {
	// Until it has its owner, the file is private unless everyone may read it anyway.
	await using file = await open(target, 'wx', (mode & READ_BY_OTHERS) === 0 ? 0o600 : 0o644);
	const created = await file.stat();
	for await (const chunk of fs.createReadStream(source)) await file.writeFile(chunk as Buffer);
	if (created.uid !== uid || created.gid !== gid) await file.chown(uid, gid);
	const xattrs = readXattrsOf(source);
	if (xattrs.length > 0) replaceXattrs(file.fd, xattrs, onOmitted);
	// chown(2) clears the set-user-ID and set-group-ID bits, so the mode is set afterwards.
	if ((created.mode & 0o7777) !== mode) await file.chmod(mode);
	checkResult('utimensat', await pooled.utimensat(AT_FDCWD, procFdPath(file.fd), mtime, mtime));
	await file.sync();
};

/**
 * Sets a directory's extended attributes from the path `from`, and its owner, mode and mtime from `entry`.
 * @param ino The expected inode number. Without this check, a user could swap in another user's directory, which the
 *   restore would then chown.
 * @param onOmitted As in `replaceXattrs`.
 * @throws Error ESTALE if the directory was replaced; other system errors.
 */
export const adjustDirectory = (
	full: Buffer,
	ino: bigint,
	from: Buffer,
	entry: ScannedFile,
	onOmitted?: () => void,
): void => {
	const fd = fs.openSync(full, fs.constants.O_RDONLY | fs.constants.O_DIRECTORY | fs.constants.O_NOFOLLOW);
	try {
		requireSameInode(fd, ino);
		fs.fchownSync(fd, entry.uid, entry.gid);
		replaceXattrs(fd, readXattrsOf(from), onOmitted);
		fs.fchmodSync(fd, entry.mode);
		checkResult('utimensat', futimens(fd, entry.mtime, entry.mtime));
	} finally {
		fs.closeSync(fd);
	}
};

type DirectoryAccess = Pick<ScannedFile, 'uid' | 'mode'>;

const STICKY = 0o1000;
const GROUP_BITS = 0o070;

/**
 * Returns an owner and a mode that grant only what both the current and the restored directory grant.
 * @returns Undefined if the current ones do.
 */
const findCommonAccess = (current: ScannedFile, restored: ScannedFile): DirectoryAccess | undefined => {
	const denied = (~restored.mode & 0o777) | (current.gid === restored.gid ? 0 : GROUP_BITS);
	const mode = (current.mode & ~denied) | (restored.mode & STICKY);
	// An owner can change the mode, so neither of two different owners may have the directory.
	const uid = current.uid === restored.uid ? current.uid : 0;
	return mode === current.mode && uid === current.uid ? undefined : {uid, mode};
};

/** Sets the owner and mode of a directory. Checks `ino` and throws as `adjustDirectory`. */
const restrictDirectory = (full: Buffer, ino: bigint, {uid, mode}: DirectoryAccess): void => {
	const fd = fs.openSync(full, fs.constants.O_RDONLY | fs.constants.O_DIRECTORY | fs.constants.O_NOFOLLOW);
	try {
		requireSameInode(fd, ino);
		fs.fchownSync(fd, uid, fs.fstatSync(fd).gid);
		fs.fchmodSync(fd, mode);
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
	/** Receives a message for each entry that is restored without some of its extended attributes. */
	readonly warn?: ((text: string) => void) | undefined;
}

/**
 * Errors that skip one file instead of aborting the restore. EEXIST and ENOTEMPTY mean a change after planning, which
 * no backup contains. ECANCELED and EFBIG mean a rejection by a validator.
 */
const SKIPPABLE_ERRORS = ['EEXIST', 'ENOTEMPTY', 'ECANCELED', 'EFBIG'];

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
	async change(change: RestoreAction): Promise<void> {
		const {path, kind, what, linkOf} = change;
		const hasLinkTarget = linkOf === undefined || !this.#skipped.has(linkOf);
		const isAdded = what === 'make' || what === 'adjust' || (what === 'remove' && kind === 'directory');
		try {
			if (hasLinkTarget && (isAdded || this.#isUnchanged(path))) await this.#change(change);
			else this.#skipped.add(path);
		} catch (error) {
			// The parent directory was removed too.
			if (what === 'remove' && hasErrorCode(error, 'ENOENT')) return;
			const isParentSkipped = hasErrorCode(error, 'ENOTDIR') && this.#skipped.has(getParentPath(path));
			if (!isParentSkipped && !hasErrorCode(error, ...SKIPPABLE_ERRORS)) throw error;
			this.#skipped.add(path);
		}
	}

	async #change({what, path, kind, linkOf}: RestoreAction): Promise<void> {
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
		} else await this.#installFile(target, path, {linkOf, isNew: what === 'make'});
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
		const {from, archive} = this.#options;
		this.#updateDirectory(path, (full, ino) =>
			adjustDirectory(full, ino, fullPath(from, path), archive.get(path)!, () => this.#warnOmitted(path)),
		);
	}

	/** Withdraws access to an existing directory. Call it first, since the directory may protect the restored files. */
	restrictDirectory(path: BytePath, access: DirectoryAccess): void {
		this.#updateDirectory(path, (full, ino) => restrictDirectory(full, ino, access));
	}

	#updateDirectory(path: BytePath, update: (full: Buffer, ino: bigint) => void): void {
		const ino = this.#created.get(path) ?? this.#options.tree.get(path)?.ino;
		if (ino === undefined || this.#skipped.has(path)) return;
		using target = this.#resolve(path);
		try {
			update(target.full, ino);
		} catch (error) {
			// ESTALE means that the directory was replaced.
			if (!hasErrorCode(error, 'ESTALE')) throw error;
			this.#skipped.add(path);
		}
	}

	#warnOmitted(path: BytePath): void {
		const quoted = JSON.stringify(pathToBytes(path).toString());
		this.#options.warn?.(
			`${quoted}: omitted extended attributes beyond the limit of ${XATTR_BUDGET_BYTES} bytes`,
		);
	}

	#resolve(path: BytePath): ResolvedPath {
		return new ResolvedPath(this.#options.root, pathToBytes(path));
	}

	/** @param isNew Fail if the name exists: a file that was created after the scan is in no backup. */
	async #installFile(
		target: ResolvedPath,
		path: BytePath,
		{linkOf, isNew}: {readonly linkOf: BytePath | undefined; readonly isNew: boolean},
	): Promise<void> {
		const {archive, tree} = this.#options;
		const name = temporaryName(path);
		const temporary = target.siblingPath(name);
		// GlusterFS has no RENAME_NOREPLACE. link(2) is as safe but slow, and a new directory is still private to root.
		const usesLink = isNew && !this.#created.has(getParentPath(path));
		if (tree.has(joinPath(getParentPath(path), assumeBytePath(name)))) await rm(temporary, {force: true});
		try {
			if (linkOf === undefined) await this.#createCopy(path, temporary, archive.get(path)!);
			else {
				using other = this.#resolve(linkOf);
				await link(other.full, temporary);
			}
			if (isNew && !usesLink && (await lstatOrNull(target.full)) !== null)
				throw systemError('EEXIST', 'the file was created concurrently');
			await (usesLink ? link : rename)(temporary, target.full);
		} catch (error) {
			await rm(temporary, {force: true});
			throw error;
		}
		if (usesLink) await unlink(temporary);
		// rename(2) does nothing if both names are links to the same inode, which leaves the temporary name.
		else if (linkOf !== undefined) await rm(temporary, {force: true});
	}

	async #createCopy(path: BytePath, temporary: Buffer, entry: DigestedFile): Promise<void> {
		const source = fullPath(this.#options.from, path);
		if (entry.kind !== 'symlink') return copyFile(source, temporary, entry, () => this.#warnOmitted(path));
		const {uid, gid, mtime} = entry;
		fs.symlinkSync(fs.readlinkSync(source, {encoding: 'buffer'}), temporary);
		fs.lchownSync(temporary, uid, gid);
		checkResult('utimensat', utimensat(AT_FDCWD, cstring(temporary), mtime, mtime, AT.SYMLINK_NOFOLLOW));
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

/** The size of libuv's pool, in which the calls run. */
const SEQUENCES_AT_ONCE = 4;

interface Step {
	readonly path: BytePath;
	readonly run: () => Promise<void> | void;
}

/**
 * Runs the stages in order. A stage consists of sequences of steps, of which several run at once. After a failure,
 * waits for the steps in progress and starts no more.
 */
const runStages = async (
	stages: ReadonlyArray<ReadonlyArray<readonly Step[]>>,
	{signal, progress}: ApplyOptions,
): Promise<void> => {
	const total = stages.flat(2).length;
	const failures: HekafsError[] = [];
	let done = 0;
	const runSequence = async (steps: readonly Step[]): Promise<void> => {
		for (const {path, run} of steps) {
			// Many steps never wait, so signals would not be handled.
			await nextTick();
			if (signal.aborted || failures.length > 0) return;
			try {
				await run();
				progress('restoring', ++done, total);
			} catch (error) {
				failures.push(restoreError(path, done, error));
			}
		}
	};
	for (const sequences of stages) await pLimit(SEQUENCES_AT_ONCE).map(sequences, runSequence);
	signal.throwIfAborted();
	if (failures[0] !== undefined) throw failures[0];
};

/** Whether an action needs only its directory. Hard links, removals and directories depend on the order. */
const isIndependent = ({kind, what, linkOf}: RestoreAction): boolean =>
	kind !== 'directory' && what !== 'remove' && linkOf === undefined;

/**
 * Withdraws the access to directories that the archive does not grant, executes the actions, and then restores
 * the attributes of all affected directories.
 * @returns The paths that were skipped.
 * @throws HekafsError HEKAFS_REFUSED or HEKAFS_NO_SPACE; the signal's reason.
 */
export const applyRestore = async (
	changes: readonly RestoreAction[],
	options: ApplyOptions,
): Promise<readonly BytePath[]> => {
	const {archive, tree} = options;
	const apply = new RestoreExecutor(options);
	const touched = new Set(
		changes.flatMap(({path, kind}) =>
			kind === 'directory' ? [path, getParentPath(path)] : [getParentPath(path)],
		),
	);
	const directories = [...archive.keys()].filter(path => touched.has(path));
	const toStep = (change: RestoreAction): Step => ({
		path: change.path,
		run: async () => apply.change(change),
	});
	const restrictions = changes.flatMap(({what, path}) => {
		const access = what === 'adjust' ? findCommonAccess(tree.get(path)!, archive.get(path)!) : undefined;
		return access === undefined ? [] : [{path, run: () => apply.restrictDirectory(path, access)}];
	});
	const first = Math.max(0, changes.findIndex(isIndependent));
	const files = changes.filter(isIndependent);
	// The kernel and GlusterFS serialize the changes of a directory, so only different directories gain from concurrency.
	const byDirectory = [...groupByDirectory(files.map(({path}) => path)).values()];
	const last = [
		...changes
			.slice(first)
			.filter(change => !isIndependent(change))
			.map(toStep),
		...directories
			.filter(path => archive.get(path)!.kind === 'directory')
			.reverse()
			.map(path => ({path, run: () => apply.finishDirectory(path)})),
	];
	await runStages(
		[
			[restrictions],
			[changes.slice(0, first).map(toStep)],
			byDirectory.map(indexes => indexes.map(i => toStep(files[i]!))),
			[last],
		],
		options,
	);
	return apply.skipped;
};
