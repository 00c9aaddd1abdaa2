/** The brick's directory: made new for each join, durable, checked before each start, and moved aside instead of being used again. */
import {constants} from 'node:fs';
import {chmod, mkdir, open, readdir, rename, rm, stat} from 'node:fs/promises';
import {basename, dirname, join} from 'node:path';
import {HekafsError} from '../errors.ts';
import {ERRNO, errnoName, isCode, systemError} from '../posix/errno.ts';
import {FS_SYNCHRONOUS, getInodeFlags, setInodeFlags} from '../posix/attributes.ts';
import {cstring} from '../posix/libc.ts';
import {lgetxattr, lsetxattr} from '../posix/xattr.ts';
import {directoriesOf, entryPath, MACHINERY} from './brick-tree.ts';
import {mapNoSpace, noSpace} from './daemon.ts';

const VOLUME_ID = cstring('trusted.glusterfs.volume-id');
const VOLUME_ID_BYTES = 16;

const uuidToBytes = (uuid: string): Buffer => Buffer.from(uuid.replaceAll('-', ''), 'hex');
const uuidFromBytes = (bytes: Buffer): string =>
	bytes.toString('hex').replace(/^(.{8})(.{4})(.{4})(.{4})(.{12})$/, '$1-$2-$3-$4-$5');

const syncDirectory = async (path: string): Promise<void> => {
	const handle = await open(path, 'r');
	try {
		await handle.sync();
	} finally {
		await handle.close();
	}
};

const setVolumeId = (directory: string, filesystemId: string, shown: string): void => {
	const result = lsetxattr(cstring(directory), VOLUME_ID, uuidToBytes(filesystemId));
	if (result >= 0) return;
	const cause = new Error(`setxattr trusted.glusterfs.volume-id: ${errnoName(result)}`);
	if (result === -ERRNO.ENOSPC || result === -ERRNO.EDQUOT) throw noSpace(shown, cause);
	throw new HekafsError('HEKAFS_BRICK_FAILED', `The filesystem of ${shown} does not take trusted xattrs`, {
		cause,
		remedy:
			result === -ERRNO.EPERM
				? 'Run as root of the machine itself: in a user namespace the kernel refuses trusted xattrs.'
				: 'Put the state directory on ext4 or XFS.',
	});
};

/**
 * Makes a new brick directory, complete or not at all: it is built beside its place and renamed. `.glusterfs` is made because the index
 * translator fails without it (docs/GLUSTER.md).
 * @param filesystemId UUID; becomes the `volume-id`, which glusterfsd compares at each start
 * @throws HEKAFS_REFUSED when there is a directory with something in it · HEKAFS_BRICK_FAILED without xattrs · HEKAFS_NO_SPACE
 */
export const prepareBrick = async (directory: string, filesystemId: string): Promise<void> => {
	const temporary = `${directory}.new`;
	try {
		await mkdir(dirname(directory), {recursive: true, mode: 0o700});
		await rm(temporary, {recursive: true, force: true});
		// One by one: with `recursive` node reports a full disk as ENOENT.
		for (const part of ['', '.glusterfs', '.glusterfs/indices']) await mkdir(join(temporary, part));
		await chmod(join(temporary, '.glusterfs', 'indices'), 0o700);
		await chmod(join(temporary, '.glusterfs'), 0o600);
		// It becomes the root of the filesystem, which every user may list. The directory above it is closed.
		await chmod(temporary, 0o755);
		setVolumeId(temporary, filesystemId, directory);
		await makeSynchronous(temporary);
		await syncDirectory(temporary);
		await rename(temporary, directory);
		await syncDirectory(dirname(directory));
	} catch (error) {
		await rm(temporary, {recursive: true, force: true}).catch(() => undefined);
		const code = (error as NodeJS.ErrnoException).code;
		if (code === 'ENOTEMPTY' || code === 'EEXIST' || code === 'ENOTDIR')
			throw new HekafsError('HEKAFS_REFUSED', `${directory} exists and is not empty`, {
				cause: error,
				remedy: 'A joining brick is always a new directory. Move that one aside if it is not needed.',
			});
		throw mapNoSpace(directory, error);
	}
};

type BrickCheck =
	| {readonly kind: 'ok'}
	| {readonly kind: 'missing'}
	/** The directory was never prepared as a brick: perhaps its disk is not mounted. */
	| {readonly kind: 'not-a-brick'}
	| {readonly kind: 'foreign'; readonly volumeId: string};

/** Whether a directory is a brick of this filesystem. @throws HEKAFS_STATE_UNREADABLE */
export const checkBrick = (directory: string, filesystemId: string): BrickCheck => {
	const value = Buffer.alloc(VOLUME_ID_BYTES);
	const size = lgetxattr(cstring(directory), VOLUME_ID, value);
	if (size === -ERRNO.ENOENT) return {kind: 'missing'};
	if (size === -ERRNO.ENODATA || size === -ERRNO.EOPNOTSUPP || size === -ERRNO.ENOTDIR)
		return {kind: 'not-a-brick'};
	if (size < 0)
		throw new HekafsError('HEKAFS_STATE_UNREADABLE', `Can't look at the brick directory ${directory}`, {
			cause: new Error(`getxattr trusted.glusterfs.volume-id: ${errnoName(size)}`),
			remedy: 'Run as root, and check the disk below that path.',
		});
	const volumeId = uuidFromBytes(value.subarray(0, size));
	return volumeId === filesystemId ? {kind: 'ok'} : {kind: 'foreign', volumeId};
};

/** `20240501T100000Z`: sorts by time and needs no quoting. */
const stamp = (now: Date): string => now.toISOString().replaceAll(/[-:]|\.\d+/g, '');

/**
 * The directory for old bricks: on the same filesystem as the brick, which is renamed, never copied.
 * @param deviceOf number of the filesystem that holds a path, which exists
 */
const asideOf = async (
	bricks: string,
	retiredDirectory: string,
	deviceOf: (path: string) => Promise<number>,
): Promise<string> =>
	(await deviceOf(bricks)) === (await deviceOf(retiredDirectory))
		? retiredDirectory
		: join(bricks, 'retired');

/**
 * Moves a brick directory that must not be used any more to `<retired>/<date>-<name>` (P7: nothing is deleted). The brick's process must
 * have been stopped.
 * @param usually where, if it is on the same filesystem as the brick; else `retired` beside the brick
 * @returns the new path, undefined when there was no such directory
 */
export const setBrickAside = async (
	directory: string,
	usually: string,
	now: Date = new Date(),
): Promise<string | undefined> => {
	await mkdir(usually, {recursive: true, mode: 0o700});
	await mkdir(dirname(directory), {recursive: true, mode: 0o700});
	const retiredDirectory = await asideOf(dirname(directory), usually, async path => (await stat(path)).dev);
	await mkdir(retiredDirectory, {recursive: true, mode: 0o700});
	const taken = new Set(await readdir(retiredDirectory));
	const wanted = `${stamp(now)}-${basename(directory)}`;
	let name = wanted;
	for (let n = 2; taken.has(name); n++) name = `${wanted}-${n}`;
	const target = join(retiredDirectory, name);
	try {
		await rename(directory, target);
	} catch (error) {
		const code = (error as NodeJS.ErrnoException).code;
		if (code === 'ENOENT') return undefined;
		throw new HekafsError('HEKAFS_BRICK_FAILED', `Can't move the brick ${directory} to ${target}`, {
			cause: error,
			remedy:
				code === 'EXDEV' || code === 'EBUSY'
					? 'The brick is a mount point or on another disk: move its content aside by hand.'
					: 'Check that nothing uses it and that the disk is writable.',
		});
	}
	await syncDirectory(retiredDirectory);
	await syncDirectory(dirname(directory));
	return target;
};

/** Not all filesystems know inode flags. */
const UNKNOWN = new Set([-ERRNO.ENOTTY, -ERRNO.EOPNOTSUPP, -ERRNO.EINVAL]);

/** @returns whether the file has the flag now, or can't have it */
const setSynchronous = async (file: string | Buffer, {onlyLook = false} = {}): Promise<boolean> => {
	const handle = await open(file, constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK);
	try {
		const flags = getInodeFlags(handle.fd);
		if (flags < 0 || (flags & FS_SYNCHRONOUS) !== 0) return true;
		if (onlyLook) return false;
		const result = setInodeFlags(handle.fd, flags | FS_SYNCHRONOUS);
		if (result < 0 && !UNKNOWN.has(result)) throw systemError(errnoName(result), `chattr +S ${String(file)}`);
		return true;
	} finally {
		await handle.close();
	}
};

/**
 * Makes a brick durable: what it acknowledges is on its disk (docs/adr/0069). GlusterFS leaves names and appended content to the kernel,
 * which writes them within seconds. If they are lost with the power, no other server knows.
 * The kernel then writes a file's content before write(2) returns, as after `chattr +S`. Files made in the brick later inherit the flag
 * from their directory; ext4 then writes names, too.
 * @param brick its directory; no process may be using it
 */
export const makeSynchronous = async (brick: string): Promise<void> => {
	if (await setSynchronous(brick, {onlyLook: true})) return;
	for await (const {path: directory, entries} of directoriesOf(brick))
		for (const entry of entries)
			if (entry.isFile() || entry.isDirectory()) await setSynchronous(entryPath(directory, entry.name));
	// The top comes last: if it has the flag, everything has.
	await setSynchronous(brick);
};

/** Where features/changelog writes its records, from the top of the brick. */
export const RECORDS = join(MACHINERY, 'changelogs');
/** The translator moves old records into directories named by the year. */
const YEAR = /^\d{4}$/;

/**
 * Removes old records of features/changelog. They are never read: writing them is what makes changes durable.
 * @param brick its directory
 */
export const removeOldRecords = async (brick: string): Promise<void> => {
	const top = join(brick, RECORDS);
	const names = await readdir(top).catch((error: unknown) => {
		if (isCode(error, 'ENOENT')) return [];
		throw error;
	});
	// The directories stay: GlusterFS records nothing for an hour when it can't make them.
	for (const name of names.filter(each => YEAR.test(each)))
		for (const entry of await readdir(join(top, name), {recursive: true, withFileTypes: true}))
			if (entry.isFile()) await rm(join(entry.parentPath, entry.name), {force: true});
};

/** An attribute of GlusterFS' own directory, which neither clients nor heals see. */
const CLOCK = cstring('trusted.hekafs.clock');
const CLOCK_MAX_BYTES = 64;

const clockPlaceOf = (brick: string): string => join(brick, MACHINERY);

/**
 * Reads a brick's clock (src/membership/brick-clock.ts).
 * @returns its text; null when it has none; undefined when there is no brick, or it can't be read
 */
export const readBrickClock = (brick: string): string | null | undefined => {
	const value = Buffer.alloc(CLOCK_MAX_BYTES);
	const size = lgetxattr(cstring(clockPlaceOf(brick)), CLOCK, value);
	if (size === -ERRNO.ENODATA) return null;
	return size < 0 ? undefined : value.toString('latin1', 0, size);
};

/**
 * Writes the clock, and has it on the disk when this returns: after a power failure, the brick must not be behind what other servers
 * remember.
 * @throws the system error
 */
export const writeBrickClock = async (brick: string, text: string): Promise<void> => {
	const place = clockPlaceOf(brick);
	const result = lsetxattr(cstring(place), CLOCK, Buffer.from(text));
	if (result < 0) throw systemError(errnoName(result), `setxattr of ${place}`);
	await syncDirectory(place);
};

/**
 * A text that is different after each change of the filesystem: the ends of all journals in the brick.
 * @param journals the directory of the journals, from the root of the filesystem
 */
export const changeSeenIn = async (brick: string, journals: string): Promise<string> => {
	const top = join(brick, journals);
	const ends: string[] = [];
	for (const node of await readdir(top).catch(() => [])) {
		const last = (await readdir(join(top, node)).catch(() => [])).toSorted().at(-1);
		const found = last === undefined ? undefined : await stat(join(top, node, last)).catch(() => undefined);
		if (found !== undefined) ends.push(`${node}/${last}:${found.size}`);
	}
	return ends.toSorted().join(' ');
};
