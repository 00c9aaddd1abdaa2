/**
 * Manages the brick directory: creates a new one for each join, makes it durable, checks it, and moves it aside after
 * use.
 */
import {constants} from 'node:fs';
import {chmod, mkdir, open, readdir, rename, rm, rmdir, stat, statfs} from 'node:fs/promises';
import {basename, dirname, join} from 'node:path';
import {HekafsError} from '../system/errors.ts';
import {Errno, errnoName, hasErrorCode, isErrno, systemError} from '../system/posix/errno.ts';
import {FS_SYNCHRONOUS, getInodeFlags, setInodeFlags} from '../system/posix/attributes.ts';
import {cstring} from '../system/posix/libc.ts';
import {lgetxattr, lsetxattr} from '../system/posix/pooled.ts';
import {entryPath} from '../system/backing/beneath.ts';
import {orNull} from '../system/backing/files.ts';
import {formatTimestamp} from '../system/util/format-timestamp.ts';
import {noSpaceError} from '../system/util/replace-file.ts';
import {formatUuid, walkDirectories, GLUSTERFS_DIRECTORY, INDICES_DIRECTORY} from './brick-tree.ts';
import {mapNoSpace} from './daemon.ts';
import {EXT4_MIN_BLOCK_BYTES} from './xattr-budget.ts';

const VOLUME_ID = cstring('trusted.glusterfs.volume-id');
const VOLUME_ID_BYTES = 16;

const uuidToBytes = (uuid: string): Buffer => Buffer.from(uuid.replaceAll('-', ''), 'hex');

/** Makes the entries of a directory durable. */
export const syncDirectory = async (path: string): Promise<void> => {
	await using handle = await open(path, 'r');
	await handle.sync();
};

const setVolumeId = async (directory: string, filesystemId: string, displayPath: string): Promise<void> => {
	const result = await lsetxattr(
		cstring(directory),
		VOLUME_ID,
		uuidToBytes(filesystemId),
		VOLUME_ID_BYTES,
		0,
	);
	if (result >= 0) return;
	const cause = new Error(`setxattr trusted.glusterfs.volume-id: ${errnoName(result)}`);
	if (result === Errno.ENOSPC || result === Errno.EDQUOT) throw noSpaceError(displayPath, cause);
	throw new HekafsError(
		'HEKAFS_BRICK_FAILED',
		`the filesystem of ${displayPath} does not support trusted xattrs`,
		{
			cause,
			remedy:
				result === Errno.EPERM
					? 'Run as real root: the kernel refuses trusted xattrs in a user namespace.'
					: 'Put the state directory on ext4 or XFS.',
		},
	);
};

/** linux/magic.h */
const EXT4_SUPER_MAGIC = 0xef53;
const BTRFS_SUPER_MAGIC = 0x9123_683e;

/**
 * Checks the filesystem on which new bricks are created.
 * @param directory Their parent, which need not exist yet.
 * @throws HekafsError HEKAFS_BRICK_FAILED if a brick there could lose changes; or the system error.
 */
export const requireSuitableDisk = async (directory: string): Promise<void> => {
	const found = await orNull(statfs(directory));
	if (found === null) return requireSuitableDisk(dirname(directory));
	const {type, bsize} = found;
	// `makeSynchronous` succeeds there, but has no effect on new files.
	if (type === BTRFS_SUPER_MAGIC)
		throw new HekafsError(
			'HEKAFS_BRICK_FAILED',
			`${directory} is on btrfs, where a power failure can lose acknowledged changes`,
			{remedy: 'Set `brick-dir` to a directory on ext4 or XFS, and restart hekafsd.'},
		);
	if (type === EXT4_SUPER_MAGIC && bsize < EXT4_MIN_BLOCK_BYTES)
		throw new HekafsError(
			'HEKAFS_BRICK_FAILED',
			`${directory} is on ext4 with blocks of ${bsize} bytes, which are too small for GlusterFS' extended attributes`,
			{
				remedy: `Put --brick-dir on XFS, or on ext4 that was created with: mkfs.ext4 -b ${EXT4_MIN_BLOCK_BYTES}`,
			},
		);
};

/**
 * Creates a brick directory atomically, by building it under a temporary name. It includes `.glusterfs`, without which
 * the index translator fails (docs/design/GLUSTER.md).
 * @param filesystemId UUID to store as `volume-id`, which glusterfsd checks at each start.
 * @throws HekafsError HEKAFS_REFUSED if the directory exists and is not empty; HEKAFS_BRICK_FAILED without xattr
 *   support, and as `requireSuitableDisk`; HEKAFS_NO_SPACE.
 */
export const prepareBrick = async (directory: string, filesystemId: string): Promise<void> => {
	const temporary = `${directory}.new`;
	try {
		await mkdir(dirname(directory), {recursive: true, mode: 0o700});
		await requireSuitableDisk(dirname(directory));
		await rm(temporary, {recursive: true, force: true});
		// Not `recursive`, with which Node reports a full disk as ENOENT.
		for (const part of ['', '.glusterfs', '.glusterfs/indices']) await mkdir(join(temporary, part));
		await chmod(join(temporary, '.glusterfs', 'indices'), 0o700);
		await chmod(join(temporary, '.glusterfs'), 0o600);
		// This becomes the root of the filesystem, which every user may list. Its parent directory is private.
		await chmod(temporary, 0o755);
		await setVolumeId(temporary, filesystemId, directory);
		await makeSynchronous(temporary);
		await syncDirectory(temporary);
		await rename(temporary, directory);
		await syncDirectory(dirname(directory));
	} catch (error) {
		await rm(temporary, {recursive: true, force: true}).catch(() => undefined);
		if (hasErrorCode(error, 'ENOTEMPTY', 'EEXIST', 'ENOTDIR'))
			throw new HekafsError('HEKAFS_REFUSED', `${directory} exists and is not empty`, {
				cause: error,
				remedy:
					'A joining server needs a new brick directory. Move the existing one aside if it is no longer needed.',
			});
		throw mapNoSpace(directory, error);
	}
};

/**
 * Replaces a directory from `prepareBrick`, which no brick has used, with a complete brick on the same filesystem.
 * Leaves the directory `<complete>.unused` for the caller to remove.
 * @throws The system error; ENOTEMPTY, before any change, if a brick has used the directory.
 */
export const replaceEmptyBrick = async (directory: string, complete: string): Promise<void> => {
	await rmdir(join(directory, INDICES_DIRECTORY));
	// The disk monitor can create its probe file here at any moment, which would make a removal fail.
	await rename(join(directory, GLUSTERFS_DIRECTORY), `${complete}.unused`);
	await rename(complete, directory);
	await syncDirectory(dirname(directory));
};

export type BrickCheck =
	| {readonly kind: 'ok'}
	| {readonly kind: 'missing'}
	/** The directory was never prepared as a brick: perhaps its disk is not mounted. */
	| {readonly kind: 'not-a-brick'}
	| {readonly kind: 'foreign'; readonly volumeId: string};

/**
 * Checks whether a directory is a brick of this filesystem.
 * @throws HekafsError HEKAFS_STATE_UNREADABLE if its `volume-id` cannot be read.
 */
export const checkBrick = async (directory: string, filesystemId: string): Promise<BrickCheck> => {
	const value = Buffer.alloc(VOLUME_ID_BYTES);
	const size = await lgetxattr(cstring(directory), VOLUME_ID, value, value.length);
	if (size === Errno.ENOENT) return {kind: 'missing'};
	if (size === Errno.ENODATA || size === Errno.EOPNOTSUPP || size === Errno.ENOTDIR)
		return {kind: 'not-a-brick'};
	if (size < 0)
		throw new HekafsError('HEKAFS_STATE_UNREADABLE', `cannot check the brick directory ${directory}`, {
			cause: new Error(`getxattr trusted.glusterfs.volume-id: ${errnoName(size)}`),
			remedy: 'Run as root, and check the disk that holds this path.',
		});
	const volumeId = formatUuid(value.toString('hex', 0, size));
	return volumeId === filesystemId ? {kind: 'ok'} : {kind: 'foreign', volumeId};
};

/**
 * Moves a stopped brick to `<retired>/<date>-<name>` instead of deleting it (invariant P7).
 * @param preferredDirectory Used if it is on the brick's filesystem; otherwise `retired` next to the brick is used.
 * @returns The new path, or undefined if the brick directory does not exist.
 * @throws HekafsError HEKAFS_BRICK_FAILED if the rename fails.
 */
export const setBrickAside = async (
	directory: string,
	preferredDirectory: string,
	now: Date = new Date(),
): Promise<string | undefined> => {
	await mkdir(preferredDirectory, {recursive: true, mode: 0o700});
	await mkdir(dirname(directory), {recursive: true, mode: 0o700});
	// A brick is renamed, never copied.
	const isSameDisk = (await stat(dirname(directory))).dev === (await stat(preferredDirectory)).dev;
	const retiredDirectory = isSameDisk ? preferredDirectory : join(dirname(directory), 'retired');
	await mkdir(retiredDirectory, {recursive: true, mode: 0o700});
	const taken = new Set(await readdir(retiredDirectory));
	const wanted = `${formatTimestamp(now)}-${basename(directory)}`;
	let name = wanted;
	for (let n = 2; taken.has(name); n++) name = `${wanted}-${n}`;
	const target = join(retiredDirectory, name);
	try {
		await rename(directory, target);
	} catch (error) {
		if (hasErrorCode(error, 'ENOENT')) return undefined;
		throw new HekafsError('HEKAFS_BRICK_FAILED', `cannot move the brick ${directory} to ${target}`, {
			cause: error,
			remedy: hasErrorCode(error, 'EXDEV', 'EBUSY')
				? 'The brick is a mount point or on another disk: move its content aside by hand.'
				: 'Check that nothing uses it and that the disk is writable.',
		});
	}
	await syncDirectory(retiredDirectory);
	await syncDirectory(dirname(directory));
	return target;
};

/** Errors from filesystems that do not support inode flags. */
const UNSUPPORTED = new Set([Errno.ENOTTY, Errno.EOPNOTSUPP, Errno.EINVAL]);

/** Whether an open file lacks FS_SYNC_FL although its filesystem has inode flags. */
const lacksSynchronousFlag = (fd: number): boolean => {
	const flags = getInodeFlags(fd);
	return flags >= 0 && (flags & FS_SYNCHRONOUS) === 0;
};

/**
 * Sets FS_SYNC_FL on an open file or directory, if its filesystem supports that.
 * @throws The system error.
 */
export const addSynchronousFlag = (fd: number): void => {
	if (!lacksSynchronousFlag(fd)) return;
	const result = setInodeFlags(fd, getInodeFlags(fd) | FS_SYNCHRONOUS);
	if (isErrno(result) && !UNSUPPORTED.has(result)) throw systemError(errnoName(result), 'chattr +S');
};

const withFile = async <T>(file: string | Buffer, use: (fd: number) => T): Promise<T> => {
	await using handle = await open(file, constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK);
	return use(handle.fd);
};

/**
 * Makes a brick durable, so that acknowledged changes are on disk (ADR-0069). GlusterFS leaves names and appended data
 * to kernel writeback, which takes seconds. If a power failure loses them, no other server notices.
 * With this flag, as after `chattr +S`, the kernel flushes file data before write(2) returns. New files inherit the
 * flag from their directory, and ext4 then also flushes directory changes.
 * @param brick The brick directory. No process may be using it.
 */
export const makeSynchronous = async (brick: string): Promise<void> => {
	if (!(await withFile(brick, lacksSynchronousFlag))) return;
	for await (const {path: directory, entries} of walkDirectories(brick))
		for (const entry of entries)
			if (entry.isFile() || entry.isDirectory())
				await withFile(entryPath(directory, entry.name), addSynchronousFlag);
	// Set the root last, so that a flag on the root implies that all files are flagged.
	await withFile(brick, addSynchronousFlag);
};

/** The output directory of features/changelog, relative to the brick. */
export const CHANGELOG_DIRECTORY = join(GLUSTERFS_DIRECTORY, 'changelogs');
/** The translator moves old changelogs into one directory per year. */
const YEAR = /^\d{4}$/;

/**
 * Removes old output of features/changelog. It is never read: writing it is what makes changes durable.
 * @param brick The brick directory.
 */
export const removeOldChangelogs = async (brick: string): Promise<void> => {
	const top = join(brick, CHANGELOG_DIRECTORY);
	const names = (await orNull(readdir(top))) ?? [];
	// Keep the directories: if GlusterFS fails to create them, it records nothing for an hour.
	for (const name of names.filter(each => YEAR.test(each)))
		for (const entry of await readdir(join(top, name), {recursive: true, withFileTypes: true}))
			if (entry.isFile()) await rm(join(entry.parentPath, entry.name), {force: true});
};

/** Stored on `.glusterfs`, which is invisible to clients and to self-heal. */
const STAMP_XATTR = cstring('trusted.hekafs.clock');
const STAMP_MAX_BYTES = 64;

const getStampDirectory = (brick: string): string => join(brick, GLUSTERFS_DIRECTORY);

/**
 * Reads a brick's rollback stamp (src/membership/rollback-stamp.ts).
 * @returns The stamp; null if the brick has none; undefined if the brick is missing or unreadable.
 */
export const readRollbackStamp = async (brick: string): Promise<string | null | undefined> => {
	const value = Buffer.alloc(STAMP_MAX_BYTES);
	const size = await lgetxattr(cstring(getStampDirectory(brick)), STAMP_XATTR, value, value.length);
	if (size === Errno.ENODATA) return null;
	return size < 0 ? undefined : value.toString('latin1', 0, size);
};

/**
 * Writes the rollback stamp durably. After a power failure, it must not be older than the stamp that other servers
 * have recorded.
 * @throws The system error.
 */
export const writeRollbackStamp = async (brick: string, text: string): Promise<void> => {
	const directory = getStampDirectory(brick);
	const value = Buffer.from(text);
	const result = await lsetxattr(cstring(directory), STAMP_XATTR, value, value.length, 0);
	if (result < 0) throw systemError(errnoName(result), `setxattr of ${directory}`);
	await syncDirectory(directory);
};

/**
 * Returns a string that changes with every change to the filesystem: the end positions of all journals on the brick.
 * @param journals The journal directory, relative to the root of the filesystem.
 */
export const readJournalPositions = async (brick: string, journals: string): Promise<string> => {
	const top = join(brick, journals);
	const ends: string[] = [];
	for (const node of await readdir(top).catch(() => [])) {
		const last = (await readdir(join(top, node)).catch(() => [])).toSorted().at(-1);
		const found = last === undefined ? undefined : await stat(join(top, node, last)).catch(() => undefined);
		if (found !== undefined) ends.push(`${node}/${last}:${found.size}`);
	}
	return ends.toSorted().join(' ');
};
