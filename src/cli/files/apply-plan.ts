/** Compares a local directory with a path in the filesystem, for `hfs_config apply`, `edit` and `init`. */
import {mkdirSync} from 'node:fs';
import {copyEntry, readXattrsOf} from '../../store/backup/copy-entry.ts';
import {planRestore, type DigestedFile, type DigestedTree} from '../../store/backup/restore-plan.ts';
import {addDigests, mayBeSame} from '../../store/backup/restore.ts';
import {METADATA_DIRECTORY, scanTree, fullPath, type TreeScan} from '../../store/backup/scan.ts';
import {UnpackDirectory} from '../../store/backup/unpack-directory.ts';
import {displayPath} from '../../store/journal/log.ts';
import {isUnmanaged} from '../../store/transaction/manifest.ts';
import {ResolvedPath} from '../../system/backing/beneath.ts';
import {HekafsError, describeCauses} from '../../system/errors.ts';
import {
	assumeBytePath,
	getParentPath,
	pathToBytes,
	joinPath,
	isWithin,
	type BytePath,
	listAncestors,
} from '../../system/util/byte-path.ts';
import {requireNothingInTheWay, type Proposal, requireUnreserved} from './commit.ts';
import {listParents} from './past-plan.ts';

/** The options of the same names of `hfs_config apply`. */
export interface CopyFlags {
	readonly delete?: boolean;
	readonly perms?: boolean;
	readonly owner?: boolean;
}

/** A local directory, and the path that it stands for. */
export interface LocalSource {
	readonly directory: string;
	readonly top: BytePath;
	/** Relative to `directory`. */
	readonly entries: TreeScan;
	/** As in `ExtractedArchive`. Default: all directories. */
	readonly listed?: ReadonlySet<BytePath> | undefined;
}

const SET_GROUP_ID = 0o2000;
/** `git archive` makes files group-writable. */
const NEW_MODE_MASK = 0o755;
const NO_TIME = {sec: 0n, nsec: 0};

/** Scans a path and its ancestors, without the contents of what apply leaves alone. Throws as `scanTree`. */
export const scanTarget = async (root: string, top: BytePath, signal: AbortSignal): Promise<TreeScan> => {
	requireUnreserved(top);
	const current = await scanTree(root, {
		signal,
		top,
		includes: path =>
			path !== METADATA_DIRECTORY &&
			(!isUnmanaged(getParentPath(path)) || isWithin(top, getParentPath(path))),
	});
	const blocked = listAncestors(top).find(path => (current.get(path)?.kind ?? 'directory') !== 'directory');
	if (blocked !== undefined) throw wrongTypeError(blocked, 'directory');
	return current;
};

/** Returns the error for a path that has another type than the command needs. */
export const wrongTypeError = (path: BytePath, type: string): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', `${displayPath(path)} is not a ${type}`, {
		remedy: 'Nothing was changed. Symbolic links are not followed, so give the real path.',
	});

/**
 * Scans a local directory, without `.git`.
 * @throws HekafsError HEKAFS_USAGE if it cannot be read; HEKAFS_REFUSED for a special file or a reserved name.
 */
export const scanSource = async (
	directory: string,
	top: BytePath,
	signal: AbortSignal,
): Promise<LocalSource> => {
	const entries = await scanTree(directory, {
		signal,
		includes: path => !isUnmanaged(joinPath(top, path)),
	}).catch((error: unknown) => {
		signal.throwIfAborted();
		throw new HekafsError('HEKAFS_USAGE', describeCauses(error), {
			remedy: 'Check that the directory exists and is readable.',
		});
	});
	for (const [path, {kind}] of entries) {
		requireUnreserved(joinPath(top, path));
		if (kind === 'other')
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`${directory}/${displayPath(path)} is not a regular file, directory or symbolic link`,
				{remedy: 'Move it out of the tree. Devices, FIFOs and sockets are not supported.'},
			);
	}
	return {directory, top, entries};
};

/** Times and hard links are no differences. */
const withoutIdentity = (tree: DigestedTree): DigestedTree =>
	new Map([...tree].map(([path, entry], i) => [path, {...entry, ino: BigInt(i), mtime: NO_TIME}]));

/**
 * Returns the entries with the owner and mode that they get. A new one belongs to root, as after `cp -r`.
 * @param isImplied Selects the directories for which the source has no attributes.
 */
const assignAccess = (
	entries: DigestedTree,
	current: TreeScan,
	{perms, owner}: CopyFlags,
	top: BytePath,
	isImplied: (path: BytePath) => boolean,
): DigestedTree => {
	const proposed = new Map<BytePath, DigestedFile>();
	for (const [path, found] of entries) {
		const entry = isImplied(path) ? {...found, mode: NEW_MODE_MASK} : found;
		const [existing, parent] = [current.get(path), proposed.get(getParentPath(path))];
		const inherits = ((parent?.mode ?? 0) & SET_GROUP_ID) !== 0;
		const newMode =
			entry.kind === 'symlink'
				? entry.mode
				: (entry.mode & NEW_MODE_MASK) | (inherits && entry.kind === 'directory' ? SET_GROUP_ID : 0);
		const base =
			existing?.kind === entry.kind ? existing : {uid: 0, gid: inherits ? parent!.gid : 0, mode: newMode};
		// The attributes of a checkout's top directory are accidental.
		const isBelow = !isImplied(path) && (path !== top || existing === undefined);
		const {uid, gid} = owner === true && isBelow ? entry : base;
		proposed.set(path, {...entry, uid, gid, mode: (perms === true && isBelow ? entry : base).mode});
	}
	return proposed;
};

/**
 * Plans the changes, and copies the changed entries, so that later changes of the source have no effect.
 * @param current From `scanTarget`.
 * @param into Receives the copies.
 * @throws HekafsError HEKAFS_REFUSED if a file cannot be read or copied, or a directory is in the way.
 */
export const planApply = (
	{directory, top, entries, listed}: LocalSource,
	{root, current}: {readonly root: string; readonly current: TreeScan},
	flags: CopyFlags,
	into: UnpackDirectory,
	signal: AbortSignal,
): Proposal => {
	const own = addDigests(directory, entries, () => true, signal, false);
	const toRelative = (path: BytePath): BytePath =>
		assumeBytePath(top === '' ? path : path.slice(top.length + 1));
	const isImplied = (path: BytePath): boolean =>
		!isWithin(path, top) ||
		(own.get(toRelative(path))!.kind === 'directory' && listed?.has(toRelative(path)) === false);
	const ancestors = listParents(top).map(path => [path, own.get('')!] as const);
	const moved = [...own].map(([path, entry]) => [path === '' ? top : joinPath(top, path), entry] as const);
	const proposed = withoutIdentity(
		assignAccess(new Map([...ancestors, ...moved]), current, flags, top, isImplied),
	);
	const digested = addDigests(
		root,
		current,
		path => mayBeSame(proposed.get(path), current.get(path)),
		signal,
		false,
	);
	const plan = planRestore(proposed, withoutIdentity(digested), flags.delete === true);
	requireNothingInTheWay(plan, 'the source');
	const preserved = new Set(
		[...current.keys()].filter(isUnmanaged).flatMap(path => [path, ...listAncestors(path)]),
	);
	const changes = plan.changes.filter(({what, path}) => what !== 'remove' || !preserved.has(path));
	for (const {what, kind, path} of changes)
		try {
			if (what === 'remove') continue;
			using existing =
				kind !== 'symlink' && current.get(path)?.kind === kind
					? new ResolvedPath(root, pathToBytes(path))
					: undefined;
			mkdirSync(fullPath(into.tree, getParentPath(path)), {recursive: true});
			copyEntry(
				directory,
				toRelative(path),
				fullPath(into.tree, path),
				proposed.get(path)!,
				existing && readXattrsOf(existing.full),
			);
		} catch (cause) {
			throw new HekafsError('HEKAFS_REFUSED', `cannot copy ${displayPath(path)} to a temporary directory`, {
				cause,
				remedy: 'Nothing was changed. Check that TMPDIR (default /var/tmp) has space, and try again.',
			});
		}
	return {top, changes, source: into.tree, proposed, current, times: 'none', conflicts: 'tree'};
};
