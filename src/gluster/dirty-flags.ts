/**
 * Cleans up after transactions that were interrupted by a power failure, a full disk or a client crash: dirty flags
 * that GlusterFS never clears, and partially created files.
 */
import {link, lstat, mkdir, readdir, realpath, rm, rmdir, unlink, writeFile} from 'node:fs/promises';
import {dirname, join} from 'node:path';
import {Errno, errnoName, hasErrorCode, systemError} from '../system/posix/errno.ts';
import {cstring} from '../system/posix/libc.ts';
import {lgetxattr, lsetxattr} from '../system/posix/pooled.ts';
import {entryPath} from '../system/backing/beneath.ts';
import {orNull, succeeds, succeedsUnless} from '../system/backing/files.ts';
import {
	CHANGELOG_BYTES,
	CHANGELOG_OFFSETS,
	createIndexWriter,
	formatUuid,
	GFID_BYTES,
	GFID_XATTR,
	walkDirectories,
	getHandlePath,
	type IndexedFile,
	type InspectedDirectories,
	readIndex,
	type IndexName,
	INDICES_DIRECTORY,
	GLUSTERFS_DIRECTORY,
} from './brick-tree.ts';
import {raiseBlame} from './blame.ts';
import {realClock, sleep} from '../system/util/wait.ts';

const DIRTY_XATTR = cstring('trusted.afr.dirty');
/**
 * How often a directory's dirty count is sampled. Live clients raise and lower it; the minimum belongs to dead
 * clients.
 */
const SAMPLES = 40;
/** The longest time a client takes from the first server to the last; by then it has given up on a hung server. */
const RECENT_MS = 10_000;
const BETWEEN_SAMPLES_MS = 15;

const isGone = (result: number): boolean => result === Errno.ENODATA || result === Errno.ENOENT;

/**
 * Reads `trusted.afr.dirty`.
 * @returns The 12-byte value; undefined if the attribute or the file does not exist.
 * @throws Any other system error.
 */
const readDirtyXattr = async (path: string | Buffer): Promise<Buffer | undefined> => {
	const value = Buffer.alloc(CHANGELOG_BYTES);
	const size = await lgetxattr(cstring(path), DIRTY_XATTR, value, value.length);
	if (size < 0 && !isGone(size)) throw systemError(errnoName(size), `getxattr of ${String(path)}`);
	return size === CHANGELOG_BYTES ? value : undefined;
};

/**
 * Returns a directory's count of entry transactions in progress. It is negative if a client that was presumed dead
 * finished its transaction after all.
 */
const readDirtyCount = async (path: string | Buffer): Promise<number> =>
	(await readDirtyXattr(path))?.readInt32BE(CHANGELOG_OFFSETS.entries) ?? 0;

/**
 * Lowers the dirty count. If GlusterFS updates it concurrently, one update is lost; a later check corrects the
 * resulting error of one.
 */
const lowerDirtyCount = async (path: string | Buffer, count: number): Promise<void> => {
	const value = await readDirtyXattr(path);
	if (value === undefined) return;
	value.writeInt32BE((value.readInt32BE(CHANGELOG_OFFSETS.entries) - count) | 0, CHANGELOG_OFFSETS.entries);
	const result = await lsetxattr(cstring(path), DIRTY_XATTR, value, value.length, 0);
	if (result < 0 && !isGone(result)) throw systemError(errnoName(result), `setxattr of ${String(path)}`);
};

/** Yields directories with a non-zero dirty count. A directory listed in two indices is yielded twice. */
const findDirtyDirectories = async function* (
	brick: string,
	indices: readonly IndexName[],
): AsyncGenerator<IndexedFile> {
	for (const name of indices)
		for await (const file of readIndex(brick, name, {mayBeNew: true}))
			if (file.isDirectory && (await readDirtyCount(file.path)) !== 0) yield file;
};

const sampleStaleCount = async (path: string): Promise<number> => {
	let minimum = await readDirtyCount(path);
	for (let i = 1; i < SAMPLES && minimum !== 0; i++) {
		await sleep(realClock, BETWEEN_SAMPLES_MS);
		minimum = Math.min(minimum, await readDirtyCount(path));
	}
	return minimum;
};

/**
 * HekaFS' own index, next to GlusterFS' indices. It lists suspect directories, in which a change may have reached only
 * some servers. An entry is on disk before the dirty flag is cleared, so it survives a crash or power failure.
 */
const SUSPECT_INDEX = join(INDICES_DIRECTORY, 'hekafs-half');

/** Returns a file's gfid; null if it has none; undefined if the file no longer exists. */
export const readGfid = async (file: string | Buffer): Promise<string | null | undefined> => {
	const gfid = Buffer.alloc(GFID_BYTES);
	const size = await lgetxattr(cstring(file), GFID_XATTR, gfid, gfid.length);
	if (size === GFID_BYTES) return formatUuid(gfid.toString('hex'));
	return size === Errno.ENODATA ? null : undefined;
};

const listSuspectGfids = async (brick: string): Promise<readonly string[]> =>
	(await orNull(readdir(join(brick, SUSPECT_INDEX)))) ?? [];

const addSuspect = async (brick: string, gfid: string): Promise<void> => {
	try {
		await mkdir(join(brick, SUSPECT_INDEX), {recursive: true});
		await writeFile(join(brick, SUSPECT_INDEX, gfid), '');
	} catch (error) {
		// Clear the flag even on a full disk: while it is set, nothing in the directory is healed.
		if (!hasErrorCode(error, 'ENOSPC', 'EDQUOT')) throw error;
	}
};

/** The entries of a directory, whose path is relative to the brick. */
interface SuspectDirectory {
	readonly gfid: string;
	readonly directory: Buffer;
	readonly names: readonly Buffer[];
}

/**
 * Clears stale dirty flags (`trusted.afr.dirty`), with which GlusterFS counts a directory's transactions in progress
 * while a server is down.
 * A client that dies during a transaction leaves its flag set permanently. AFR then merges the entries of all servers
 * instead of healing the one that returns (`afr_does_witness_exist`). This resurrects deleted files, and makes a
 * directory unreadable if a file in it was replaced (GLUSTER.md G12).
 */
export class DirtyFlags {
	/** When each flag was first seen, by gfid. */
	#sinceMs = new Map<string, number>();

	/**
	 * Clears all dirty flags. The brick must be stopped, so that no transaction is in progress.
	 * @param brick The brick directory.
	 * @param inspected Saves listing these directories.
	 */
	async clearAll(brick: string, inspected?: InspectedDirectories): Promise<void> {
		// Walk all directories: on a full disk, GlusterFS can set a flag without indexing the directory.
		for await (const {path} of walkDirectories(brick, {inspected})) {
			const count = await readDirtyCount(path);
			if (count !== 0) await this.#clear(brick, path, count);
		}
	}

	/**
	 * Records the most recently changed directories as suspect. AFR sets no dirty flag for entry changes while all
	 * servers are up, so after a power failure nothing else reveals a partial change. The brick must be stopped.
	 */
	async markRecentAsSuspect(brick: string): Promise<void> {
		const changes: Array<{readonly gfid: string | null | undefined; readonly ctimeMs: number}> = [];
		for await (const {path} of walkDirectories(brick))
			changes.push({gfid: await readGfid(path), ctimeMs: (await lstat(path)).ctimeMs});
		// A new brick has only its root directory.
		if (changes.length === 1) return;
		const lastMs = changes.reduce((last, {ctimeMs}) => Math.max(last, ctimeMs), 0);
		for (const {gfid, ctimeMs} of changes)
			if (gfid != null && lastMs - ctimeMs <= RECENT_MS) await addSuspect(brick, gfid);
	}

	/**
	 * Clears dirty flags that are too old to belong to a live client.
	 * @param indices The indices to search. On a full disk, GlusterFS can set a flag without adding the directory to
	 *   `dirty`.
	 * @returns The number of directories cleared.
	 */
	async clearStale(brick: string, olderThanMs: number, indices: readonly IndexName[]): Promise<number> {
		const nowMs = realClock.now();
		const sinceMs = new Map<string, number>();
		let cleared = 0;
		for await (const {gfid, path} of findDirtyDirectories(brick, indices)) {
			const since = this.#sinceMs.get(gfid) ?? nowMs;
			sinceMs.set(gfid, since);
			if (nowMs - since < olderThanMs) continue;
			sinceMs.delete(gfid);
			const count = await sampleStaleCount(path);
			if (count === 0) continue;
			await this.#clear(brick, path, count);
			cleared++;
		}
		this.#sinceMs = sinceMs;
		return cleared;
	}

	/** Whether any suspect directory still awaits `markConsistent`. */
	async hasSuspects(brick: string): Promise<boolean> {
		return (await listSuspectGfids(brick)).length > 0;
	}

	/** Yields the entries of each suspect directory. With all servers up, a lookup makes AFR reconcile an entry. */
	async *listSuspects(brick: string): AsyncGenerator<SuspectDirectory> {
		const top = await realpath(brick, {encoding: 'buffer'});
		for (const gfid of await listSuspectGfids(brick)) {
			const real = await realpath(getHandlePath(brick, gfid), {encoding: 'buffer'}).catch(() => undefined);
			if (real === undefined) {
				await this.markConsistent(brick, gfid);
				continue;
			}
			const names = await readdir(real, {encoding: 'buffer'});
			yield {
				gfid,
				directory: real.subarray(top.length + 1),
				names: names.filter(name => !name.toString('latin1').startsWith(GLUSTERFS_DIRECTORY)),
			};
		}
	}

	/** Removes a directory from the suspect index, once its entries are the same on all servers. */
	async markConsistent(brick: string, gfid: string): Promise<void> {
		await rm(join(brick, SUSPECT_INDEX, gfid), {force: true});
	}

	async #clear(brick: string, directory: string | Buffer, count: number): Promise<void> {
		const gfid = await readGfid(directory);
		if (gfid != null) await addSuspect(brick, gfid);
		await lowerDirtyCount(directory, count);
	}
}

/**
 * Blames absent servers for the files with unfinished writes. AFR acknowledges a write before it stores the blame. If
 * the client dies in between, the heal takes the longest replica, and so undoes a truncation (GLUSTER.md G9).
 * @param brick The directory of a brick that has all acknowledged changes.
 * @param clientNames The absent servers' client translator names: `cfs-<uuid>`.
 * @throws The system error.
 */
export const blameUnfinishedWrites = async (brick: string, clientNames: readonly string[]): Promise<void> => {
	const addToIndex = createIndexWriter(brick);
	for await (const {gfid, path, isDirectory} of readIndex(brick, 'dirty', {mayBeNew: true})) {
		if (isDirectory || ((await readDirtyXattr(path))?.readInt32BE(CHANGELOG_OFFSETS.data) ?? 0) <= 0)
			continue;
		for (const name of clientNames) if (await raiseBlame(path, name)) await addToIndex(gfid);
	}
};

/** While the brick is running, a younger file may still be being created. */
export const RUNNING_MIN_AGE_MS = 10_000;

/** A brick's start waits for a check of every file. On a stalled disk, each check occupies a thread of libuv's pool. */
const CONCURRENT_CHECKS = 8;

const createHandle = async (brick: string, file: Buffer, gfid: string): Promise<boolean> => {
	const handle = getHandlePath(brick, gfid);
	await mkdir(dirname(handle), {recursive: true, mode: 0o700});
	return succeedsUnless(['EEXIST', 'ENOENT'], link(file, handle));
};

/** Whether an entry of a brick lacks its gfid or its handle. True if the entry cannot be found. */
export const mayBePartialCreate = async (file: Buffer): Promise<boolean> => {
	const found = await lstat(file).catch(() => undefined);
	// A file with a handle has at least two links. A directory's handle is a symbolic link.
	return found?.isDirectory() === true ? (await readGfid(file)) == null : (found?.nlink ?? 1) === 1;
};

/** Repairs one partially created file. Returns whether it needed repair. */
const repairPartialCreate = async (brick: string, file: Buffer, minAgeMs: number): Promise<boolean> => {
	// Again, because the repair of another link may have created the handle.
	if (!(await mayBePartialCreate(file))) return false;
	const found = await lstat(file).catch(() => undefined);
	if (found === undefined || Date.now() - found.ctimeMs < minAgeMs) return false;
	const gfid = await readGfid(file);
	if (gfid === undefined) return false;
	if (gfid !== null) return !found.isDirectory() && createHandle(brick, file, gfid);
	if (found.isFile() && found.size > 0) return false;
	return succeeds(found.isDirectory() ? rmdir(file) : unlink(file));
};

/**
 * Removes indexed files whose only link is their gfid handle. A brick that crashes during the last unlink leaves such
 * a handle. No other server has the file, so its heal never completes.
 * @returns The number of handles removed.
 */
const removeOrphanedHandles = async (brick: string, minAgeMs: number): Promise<number> => {
	let removed = 0;
	for await (const {path, isDirectory} of readIndex(brick, 'xattrop', {mayBeNew: true})) {
		const found = isDirectory ? undefined : await lstat(path).catch(() => undefined);
		if (found?.isFile() !== true || found.nlink > 1 || Date.now() - found.ctimeMs < minAgeMs) continue;
		await rm(path, {force: true});
		removed++;
	}
	return removed;
};

/**
 * Repairs files that GlusterFS created only partially because of a full disk or a crash (`posix_create` in 10.3).
 * GlusterFS cannot heal a directory that contains one (GLUSTER.md G13).
 * - A missing gfid handle (the hard link below `.glusterfs`) is created.
 * - An empty file without a gfid is removed; its creation was never acknowledged.
 * - A handle that is pending heal but has no file is removed.
 * @param brick The brick directory.
 * @param minAgeMs Younger files are skipped. Use 0 for a stopped brick, and RUNNING_MIN_AGE_MS otherwise.
 * @param inspected Directories that are known to have no partial creates.
 * @returns The number of files and directories completed or removed.
 * @throws The system error if the disk is still full.
 */
export const repairPartialCreates = async (
	brick: string,
	minAgeMs: number,
	inspected?: InspectedDirectories,
): Promise<number> => {
	let repaired = await removeOrphanedHandles(brick, minAgeMs);
	for await (const {path: directory, entries} of walkDirectories(brick, {inspected}))
		for (let first = 0; first < entries.length; first += CONCURRENT_CHECKS) {
			const files = entries
				.slice(first, first + CONCURRENT_CHECKS)
				.map(({name}) => entryPath(directory, name));
			const areSuspect = await Promise.all(files.map(mayBePartialCreate));
			for (const file of files.filter((_, i) => areSuspect[i]))
				if (await repairPartialCreate(brick, file, minAgeMs)) repaired++;
		}
	return repaired;
};
