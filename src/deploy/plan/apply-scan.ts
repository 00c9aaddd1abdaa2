/** Scans the two sides of `hfs_config apply`: a local directory, and the path that it stands for. */
import {aclError} from '../../store/backup/restore.ts';
import {
	METADATA_DIRECTORY,
	scanTree,
	fullPath,
	type ReadableTree,
	type TreeScan,
} from '../../store/tree/scan.ts';
import {LARGEST_SOURCE, requireDirectoryWithin, type SourceLimits} from '../../store/backup/size-limits.ts';
import {displayPath, escapePath} from '../../system/util/display-path.ts';
import {NOTHING_EXCLUDED} from '../../store/transaction/exclusions.ts';
import {isUnmanaged} from '../../store/transaction/manifest.ts';
import {HekafsError, describeCauses} from '../../system/errors.ts';
import {cstring} from '../../system/posix/libc.ts';
import {getxattr} from '../../system/posix/xattr.ts';
import {
	getParentPath,
	joinPath,
	isWithin,
	type BytePath,
	listAncestors,
} from '../../system/util/byte-path.ts';
import {type AccessRule, readAccessRules} from './access-rules.ts';
import {type Exclusions} from './exclusions.ts';
import {type SourceGuard} from './import-guard.ts';
import {requireUnreserved} from './proposal.ts';

/** A local directory, and the path that it stands for. */
export interface LocalSource {
	readonly directory: string;
	/** The directory as the user has named it, if `directory` is a copy. */
	readonly name?: string | undefined;
	readonly top: BytePath;
	/** Relative to `directory`. */
	readonly entries: TreeScan;
	/** Also the excluded entries, by their paths in the filesystem. */
	readonly found?: TreeScan;
	readonly exclusions?: Exclusions | undefined;
	readonly rules?: readonly AccessRule[];
	/** As in `ExtractedArchive`. Default: all directories. */
	readonly listed?: ReadonlySet<BytePath> | undefined;
	/** From `listGuards`. */
	readonly guards?: readonly SourceGuard[] | undefined;
	/** Whether only its regular files are deployed, and its directories merely lead to them. */
	readonly hasSingleFiles?: boolean;
}

const ACL_XATTRS = ['system.posix_acl_access', 'system.posix_acl_default'];

/** Scans a path and its ancestors, without the contents of what apply leaves alone. Throws as `scanTree`. */
export const scanTarget = async (
	tree: ReadableTree,
	top: BytePath,
	signal: AbortSignal,
	isExcluded = NOTHING_EXCLUDED,
): Promise<TreeScan> => {
	requireUnreserved(top);
	const current = await scanTree(tree, {
		signal,
		top,
		includes: path =>
			path !== METADATA_DIRECTORY &&
			!isExcluded(getParentPath(path), true) &&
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
 * Scans a local directory, without `.git` and the contents of excluded directories.
 * @returns Paths relative to the directory. Only `found` has the excluded entries.
 * @throws HekafsError HEKAFS_USAGE if it cannot be read; HEKAFS_REFUSED for a special file or a reserved name; as
 *   `requireDirectoryWithin`.
 */
export const scanSourceEntries = async (
	directory: string,
	{top, exclusions}: Pick<LocalSource, 'top' | 'exclusions'>,
	signal: AbortSignal,
	limits: SourceLimits,
): Promise<{readonly entries: TreeScan; readonly found: TreeScan}> => {
	const isExcluded = exclusions?.matches ?? NOTHING_EXCLUDED;
	const isSkipped = (path: BytePath, isDirectory: boolean): boolean =>
		isUnmanaged(joinPath(top, path)) || isExcluded(joinPath(top, path), isDirectory);
	await requireDirectoryWithin(directory, limits, isSkipped, signal);
	const found = await scanTree(directory, {
		signal,
		includes: path =>
			!isUnmanaged(joinPath(top, path)) && !isExcluded(getParentPath(joinPath(top, path)), true),
	}).catch((error: unknown) => {
		signal.throwIfAborted();
		throw new HekafsError('HEKAFS_USAGE', `${directory}: ${describeCauses(error)}`, {
			remedy: 'Check that the directory exists and is readable.',
		});
	});
	const entries = new Map(
		[...found].filter(
			([path, {kind}]) => path === '' || !isExcluded(joinPath(top, path), kind === 'directory'),
		),
	);
	for (const [path, {kind}] of entries) {
		requireUnreserved(joinPath(top, path));
		if (kind === 'other')
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`${directory}/${displayPath(path)} is not a regular file, directory or symbolic link`,
				{remedy: 'Move it out of the tree. Devices, FIFOs and sockets are not supported.'},
			);
	}
	return {entries, found};
};

/**
 * Scans a local directory, and reads its rules. The rules of an excluded file still apply.
 * @param target `root` is the mount point.
 * @throws HekafsError HEKAFS_USAGE if it has invalid rules; as `scanSourceEntries`.
 */
export const scanSource = async (
	directory: string,
	target: {readonly root: string} & Pick<LocalSource, 'top' | 'exclusions' | 'name'>,
	signal: AbortSignal,
	limits = LARGEST_SOURCE,
): Promise<LocalSource> => {
	const {root, top, exclusions, name = directory} = target;
	const {entries, found} = await scanSourceEntries(directory, target, signal, limits);
	const rules = await readAccessRules({directory, name, root, top}, found);
	const placed = [...found].map(([path, entry]) => [path === '' ? top : joinPath(top, path), entry] as const);
	return {directory, name, top, entries, found: new Map(placed), exclusions, rules};
};

/** @throws HekafsError HEKAFS_REFUSED if a local file or directory has a POSIX ACL. */
export const requireNoAcl = (file: Buffer | string): void => {
	if (ACL_XATTRS.some(name => getxattr(cstring(file), cstring(name), Buffer.alloc(0)) > 0))
		throw aclError(escapePath(Buffer.from(file)));
};

/** As `requireNoAcl`, for all entries. */
export const requireNoAcls = ({directory, entries}: Pick<LocalSource, 'directory' | 'entries'>): void => {
	for (const [path, {kind}] of entries) if (kind !== 'symlink') requireNoAcl(fullPath(directory, path));
};
