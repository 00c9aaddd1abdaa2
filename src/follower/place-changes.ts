/**
 * Makes the changes of a decided update in a follower's directory. Each step is idempotent, so an interrupted update is
 * finished by running all steps again.
 */
import {randomUUID} from 'node:crypto';
import * as fs from 'node:fs';
import {HekafsError} from '../system/errors.ts';
import {hasErrorCode} from '../system/posix/errno.ts';
import {type BytePath, getParentPath, listAncestors, pathToBytes} from '../system/util/byte-path.ts';
import {withFile} from '../system/util/replace-file.ts';
import {type EditStore} from './edit-store.ts';
import {
	describeFile,
	describeStats,
	type LocalState,
	getDirectoryOf,
	hasSameContent,
	isDirectory,
	isSameState,
	LocalEditError,
	locate,
	removeFiles,
	removeGroupAccess,
	resolvePath,
	withDirectory,
} from './local-files.ts';
import {type Change, type LocalManifest} from './manifest.ts';

export interface PlacementContext {
	/** The follower's directory. */
	readonly root: string;
	readonly staging: string;
	readonly manifest: LocalManifest;
	readonly edits: EditStore;
}

/** Whether the follower has written the content of a file, which is then no local edit. */
const isFromCluster = ({manifest}: PlacementContext, file: Buffer, path: BytePath): boolean => {
	const known = [...(manifest.former.get(path) ?? []), manifest.entries.get(path)].filter(
		each => each !== undefined,
	);
	const found = known.length === 0 ? undefined : describeFile(file, known[0]);
	return known.some(each => hasSameContent(found, each));
};

/** Removes a name, and keeps the local edits at and below it. @returns Whether the name is gone. */
const clear = (placement: PlacementContext, file: Buffer, path: BytePath): boolean =>
	removeFiles(file, path, (leaf, leafPath) => {
		if (isFromCluster(placement, leaf, leafPath)) fs.unlinkSync(leaf);
		else placement.edits.keep(leaf, leafPath);
	});

/**
 * Removes a path that is not in the release, and keeps the local edits at and below it.
 * @returns False if something of another user remains.
 * @throws LocalEditError; the system error.
 */
export const removePath = (placement: PlacementContext, path: BytePath): boolean => {
	using live = resolvePath(placement.root, path);
	return clear(placement, live.full, path);
};

/** Returns attributes that give nobody more access than either the present or the wanted ones. */
const narrowAccess = (present: fs.Stats, wanted: LocalState): Omit<LocalState, 'content'> => {
	const common = present.mode & wanted.mode;
	const shared = present.gid === wanted.gid ? common : removeGroupAccess(common);
	const uid = present.uid === wanted.uid ? wanted.uid : process.geteuid!();
	const mode = (shared & ~0o700) | (wanted.mode & 0o700) | (present.mode & 0o1000);
	return {mode, uid, gid: wanted.gid};
};

const adjustDirectory = (
	root: string,
	path: BytePath,
	choose: (present: fs.Stats) => Omit<LocalState, 'content'>,
): void => {
	using live = resolvePath(root, path);
	if (!isDirectory(describeFile(live.full))) throw new LocalEditError(path);
	withDirectory(live.full, pinned => {
		const present = fs.statSync(pinned);
		const {mode, uid, gid} = choose(present);
		// Closed to the former group before it belongs to the new one.
		fs.chmodSync(pinned, mode & 0o7777);
		if (uid !== present.uid || gid !== present.gid) fs.chownSync(pinned, uid, gid);
	});
};

const moveIntoPlace = (placement: PlacementContext, {path, staged}: Change): void => {
	const {root, staging, manifest} = placement;
	const [source, entry] = [locate(staging, staged!), manifest.entries.get(path)!];
	using live = resolvePath(root, path);
	if (fs.lstatSync(source, {throwIfNoEntry: false}) === undefined) {
		if (!isSameState(describeFile(live.full, entry), entry)) throw new LocalEditError(path);
		return;
	}
	const present = fs.lstatSync(live.full, {throwIfNoEntry: false});
	const isInTheWay =
		present !== undefined &&
		(present.isDirectory() || isDirectory(entry) || !isFromCluster(placement, live.full, path));
	// Another user's directory can be neither emptied nor moved elsewhere, but it can be renamed.
	if (isInTheWay && !clear(placement, live.full, path))
		fs.renameSync(
			live.full,
			Buffer.concat([getDirectoryOf(live.full), Buffer.from(`/.hekafs-${randomUUID()}`)]),
		);
	fs.renameSync(source, live.full);
	// The rename has changed the ctime, for which the next scan would read the file.
	const moved = describeStats(fs.lstatSync(live.full), entry.content);
	if (moved.identity === entry.identity && isSameState(moved, entry)) manifest.entries.set(path, moved);
};

const explain = (error: unknown, root: string, path: BytePath): unknown => {
	if (!hasErrorCode(error, 'EXDEV', 'EBUSY')) return error;
	return new HekafsError(
		'HEKAFS_REFUSED',
		`cannot replace ${root}/${pathToBytes(path).toString()}: a mount is in the way`,
		{
			remedy: `Mount the whole of ${root} for the follower, and nothing below it.`,
		},
	);
};

/**
 * Renames the staged entries into their directories, makes the removals, and syncs the directories. While the files
 * change, a directory gives only the access that both states allow.
 * @param changes Those of `manifest.unfinished`.
 * @throws LocalEditError; HekafsError HEKAFS_REFUSED; the system error. The update is then made in part.
 */
export const placeChanges = (placement: PlacementContext, changes: readonly Change[]): void => {
	const {root, manifest} = placement;
	const adjusted = changes.filter(({isAdjusted}) => isAdjusted);
	const moved = changes.filter(({staged}) => staged !== undefined);
	const replaced = new Set(moved.map(({path}) => path));
	const isOutermost = (path: BytePath): boolean =>
		listAncestors(path).every(each => isDirectory(manifest.entries.get(each)) && !replaced.has(each));
	const removed = changes.filter(({path, entry}) => entry === undefined && isOutermost(path));

	for (const {path, entry} of adjusted) adjustDirectory(root, path, present => narrowAccess(present, entry!));
	for (const change of moved) {
		try {
			moveIntoPlace(placement, change);
		} catch (error) {
			throw explain(error, root, change.path);
		}
	}
	for (const {path} of removed) removePath(placement, path);
	for (const {path, entry} of adjusted) adjustDirectory(root, path, () => entry!);

	const parents = [...moved, ...removed].map(({path}) => getParentPath(path));
	for (const path of new Set([...parents, ...adjusted.map(each => each.path)])) {
		using live = resolvePath(root, path);
		withFile(live.full, fs.constants.O_DIRECTORY | fs.constants.O_NOFOLLOW, fs.fsyncSync);
	}
};
