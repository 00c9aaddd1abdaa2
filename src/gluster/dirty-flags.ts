/**
 * Traces on a brick of changes that a power failure, a full disk or the death of a client has cut off: marks that GlusterFS never removes,
 * and half-made files.
 */
import {link, lstat, mkdir, readdir, realpath, rm, rmdir, unlink, writeFile} from 'node:fs/promises';
import {dirname, join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {ERRNO, errnoName, isCode, systemError} from '../posix/errno.ts';
import {cstring} from '../posix/libc.ts';
import {lgetxattr, lsetxattr} from '../posix/xattr.ts';
import {
	directoriesOf,
	entryPath,
	handleOf,
	type IndexedFile,
	indexedFiles,
	type IndexName,
	INDICES,
	MACHINERY,
} from './brick-tree.ts';

export const DIRTY = cstring('trusted.afr.dirty');
/** Three numbers of 32 bits: for content, attributes and names. */
const DIRTY_BYTES = 12;
const NAMES_AT = 8;
/**
 * How often a directory's marks are looked at. Marks of clients that are still there come and go; those seen each time are of dead ones.
 */
const SAMPLES = 40;
/** No client takes longer from the first server to the last: it would have given up the one that hangs. */
const RECENT_MS = 10_000;
const BETWEEN_SAMPLES_MS = 15;

const isGone = (result: number): boolean => result === -ERRNO.ENODATA || result === -ERRNO.ENOENT;

/** A file's marks of changes under way. @returns undefined when it has no such attribute, or no longer exists */
export const dirtyOf = (path: string | Buffer): Buffer | undefined => {
	const value = Buffer.alloc(DIRTY_BYTES);
	const size = lgetxattr(cstring(path), DIRTY, value);
	if (size < 0 && !isGone(size)) throw systemError(errnoName(size), `getxattr of ${String(path)}`);
	return size === DIRTY_BYTES ? value : undefined;
};

/**
 * How many changes of names are marked as under way in a directory. The number is below zero after a client was taken for dead and ended
 * its change after all.
 */
const marksOn = (path: string | Buffer): number => dirtyOf(path)?.readInt32BE(NAMES_AT) ?? 0;

/**
 * Subtracts marks. If GlusterFS counts at the same moment, one of the two changes is lost: the number is off by one, and is corrected at a
 * later look.
 */
const takeAway = (path: string | Buffer, marks: number): void => {
	const value = dirtyOf(path);
	if (value === undefined) return;
	value.writeInt32BE((value.readInt32BE(NAMES_AT) - marks) | 0, NAMES_AT);
	const result = lsetxattr(cstring(path), DIRTY, value);
	if (result < 0 && !isGone(result)) throw systemError(errnoName(result), `setxattr of ${String(path)}`);
};

/** Directories with marks; one that is in two indices comes twice. */
const markedOn = async function* (brick: string, indices: readonly IndexName[]): AsyncGenerator<IndexedFile> {
	for (const name of indices)
		try {
			for await (const file of indexedFiles(brick, name))
				if (file.isDirectory && marksOn(file.path) !== 0) yield file;
		} catch (error) {
			// A new brick has no index yet.
			if (!isCode(error, 'ENOENT')) throw error;
		}
};

const leftOn = async (path: string): Promise<number> => {
	let least = marksOn(path);
	for (let i = 1; i < SAMPLES && least !== 0; i++) {
		await delay(BETWEEN_SAMPLES_MS);
		least = Math.min(least, marksOn(path));
	}
	return least;
};

/**
 * Our own index beside those of GlusterFS: directories in which a change may have been made on some servers only. It outlives the process
 * and the next power cut: an entry is on the disk before its mark is removed.
 */
const HALF = join(INDICES, 'hekafs-half');
const GFID_ATTRIBUTE = cstring('trusted.gfid');
const GFID_BYTES = 16;

/** @returns undefined when the directory no longer exists */
const gfidOf = (directory: string | Buffer): string | undefined => {
	const value = Buffer.alloc(GFID_BYTES);
	if (lgetxattr(cstring(directory), GFID_ATTRIBUTE, value) !== GFID_BYTES) return undefined;
	return value.toString('hex').replace(/^(.{8})(.{4})(.{4})(.{4})/, '$1-$2-$3-$4-');
};

const halfIn = async (brick: string): Promise<readonly string[]> =>
	readdir(join(brick, HALF)).catch((error: unknown) => {
		if (isCode(error, 'ENOENT')) return [];
		throw error;
	});

const noteHalf = async (brick: string, gfid: string): Promise<void> => {
	try {
		await mkdir(join(brick, HALF), {recursive: true});
		await writeFile(join(brick, HALF, gfid), '');
	} catch (error) {
		// On a full disk the mark has to go nevertheless: with it, nothing in the directory is ever healed.
		if (!isCode(error, 'ENOSPC') && !isCode(error, 'EDQUOT')) throw error;
	}
};

/** Names in a directory, from the root of the brick. */
interface NamesOnBrick {
	readonly gfid: string;
	readonly directory: Buffer;
	readonly names: readonly Buffer[];
}

/**
 * The marks with which GlusterFS counts the changes under way in a directory while a server is away (`trusted.afr.dirty`). A client that
 * dies during a change leaves its mark for good. Because of it, AFR does not heal a server that returns, but merges the names of all
 * servers (`afr_does_witness_exist`). Then removed files come back, and a directory in which a file was replaced can't be read. (observed;
 * docs/adr/0055)
 */
export class ChangeMarks {
	/** By gfid: when the mark was first seen. */
	#sinceMs = new Map<string, number>();

	/**
	 * Removes all marks. The brick must not be running, so no client can be in the middle of a change.
	 * @param brick its directory
	 */
	async takeAll(brick: string): Promise<void> {
		// All directories, not only those in the index: on a full disk GlusterFS can mark one without putting it there.
		for await (const {path} of directoriesOf(brick)) {
			const marks = marksOn(path);
			if (marks !== 0) await this.#takeFrom(brick, path, marks);
		}
	}

	/**
	 * Notes the directories in which names were changed last. While all servers are up AFR marks no change of names, so after a power cut
	 * nothing else tells that one was made on some servers only. The brick must not be running.
	 */
	async noteRecent(brick: string): Promise<void> {
		const changes: Array<{readonly path: Buffer; readonly ctimeMs: number}> = [];
		for await (const {path} of directoriesOf(brick))
			changes.push({path, ctimeMs: (await lstat(path)).ctimeMs});
		// A brick that was just made has no directory but its own.
		if (changes.length === 1) return;
		const lastMs = changes.reduce((last, {ctimeMs}) => Math.max(last, ctimeMs), 0);
		for (const {path, ctimeMs} of changes) {
			const gfid = lastMs - ctimeMs <= RECENT_MS ? gfidOf(path) : undefined;
			if (gfid !== undefined) await noteHalf(brick, gfid);
		}
	}

	/**
	 * Removes marks that are so old that no client will.
	 * @param indices in which directories are looked for: on a full disk GlusterFS can mark one without putting it into `dirty`
	 * @returns from how many directories
	 */
	async takeOld(brick: string, olderThanMs: number, indices: readonly IndexName[]): Promise<number> {
		const nowMs = performance.now();
		const sinceMs = new Map<string, number>();
		let taken = 0;
		for await (const {gfid, path} of markedOn(brick, indices)) {
			const since = this.#sinceMs.get(gfid) ?? nowMs;
			sinceMs.set(gfid, since);
			if (nowMs - since < olderThanMs) continue;
			sinceMs.delete(gfid);
			const marks = await leftOn(path);
			if (marks === 0) continue;
			await this.#takeFrom(brick, path, marks);
			taken++;
		}
		this.#sinceMs = sinceMs;
		return taken;
	}

	/** Whether there are directories for which `whole` was not called since they were marked. */
	async areHalf(brick: string): Promise<boolean> {
		return (await halfIn(brick)).length > 0;
	}

	/** The names in these directories. When all servers are up, AFR makes a name the same on all of them as soon as it is looked up. */
	async *half(brick: string): AsyncGenerator<NamesOnBrick> {
		const top = await realpath(brick, {encoding: 'buffer'});
		for (const gfid of await halfIn(brick)) {
			const real = await realpath(handleOf(brick, gfid), {encoding: 'buffer'}).catch(() => undefined);
			if (real === undefined) {
				await this.whole(brick, gfid);
				continue;
			}
			const names = await readdir(real, {encoding: 'buffer'});
			yield {
				gfid,
				directory: real.subarray(top.length + 1),
				names: names.filter(name => !name.toString('latin1').startsWith(MACHINERY)),
			};
		}
	}

	/** To be called when all names in that directory are the same on all servers. */
	async whole(brick: string, gfid: string): Promise<void> {
		await rm(join(brick, HALF, gfid), {force: true});
	}

	async #takeFrom(brick: string, directory: string | Buffer, marks: number): Promise<void> {
		const gfid = gfidOf(directory);
		if (gfid !== undefined) await noteHalf(brick, gfid);
		takeAway(directory, marks);
	}
}

/** While the brick runs, a younger file may still be in the making. */
export const RUNNING_MIN_AGE_MS = 10_000;

/** @returns null when the file has no gfid; undefined when it no longer exists */
const gfidIfAny = (file: Buffer): Buffer | null | undefined => {
	const gfid = Buffer.alloc(GFID_BYTES);
	const size = lgetxattr(cstring(file), GFID_ATTRIBUTE, gfid);
	if (size === GFID_BYTES) return gfid;
	return size === -ERRNO.ENODATA ? null : undefined;
};

const makeHandle = async (brick: string, file: Buffer, gfid: Buffer): Promise<boolean> => {
	const name = gfid.toString('hex').replace(/^(.{8})(.{4})(.{4})(.{4})/, '$1-$2-$3-$4-');
	const handle = join(brick, MACHINERY, name.slice(0, 2), name.slice(2, 4), name);
	await mkdir(dirname(handle), {recursive: true, mode: 0o700});
	return link(file, handle).then(
		() => true,
		(error: unknown) => {
			if (isCode(error, 'EEXIST', 'ENOENT')) return false;
			throw error;
		},
	);
};

/** @returns whether there was something to mend */
const mendOne = async (brick: string, file: Buffer, minAgeMs: number): Promise<boolean> => {
	const found = await lstat(file).catch(() => undefined);
	if (found === undefined || Date.now() - found.ctimeMs < minAgeMs) return false;
	// A file with a handle has two names. The handle of a directory is a symbolic link.
	if (!found.isDirectory() && found.nlink > 1) return false;
	const gfid = gfidIfAny(file);
	if (gfid === undefined) return false;
	if (gfid !== null) return !found.isDirectory() && makeHandle(brick, file, gfid);
	if (found.isFile() && found.size > 0) return false;
	return (found.isDirectory() ? rmdir(file) : unlink(file)).then(
		() => true,
		() => false,
	);
};

/**
 * Removes files that only GlusterFS' own handle leads to. A brick that dies while a file loses its last name leaves such a handle. No other
 * server has the file, so the heal of one that is listed never ends.
 * @returns how many
 */
const removeNameless = async (brick: string, minAgeMs: number): Promise<number> => {
	let removed = 0;
	try {
		for await (const {path, isDirectory} of indexedFiles(brick, 'xattrop')) {
			const found = isDirectory ? undefined : await lstat(path).catch(() => undefined);
			if (found?.isFile() !== true || found.nlink > 1 || Date.now() - found.ctimeMs < minAgeMs) continue;
			await rm(path, {force: true});
			removed++;
		}
	} catch (error) {
		// A new brick has no index yet.
		if (!isCode(error, 'ENOENT')) throw error;
	}
	return removed;
};

/**
 * Mends files that GlusterFS has left half-made in a brick, because the disk was full or the machine died at that moment (`posix_create` of
 * 10.3). GlusterFS can't heal a directory with such a file. (observed; docs/adr/0056)
 * - Each file has a second name below `.glusterfs`, its handle, by which GlusterFS finds it by gfid. A missing handle is made.
 * - A file without a gfid was never acknowledged. If it is empty, it is removed.
 * - A handle without a file, which is to be healed, is removed.
 * @param brick its directory
 * @param minAgeMs younger files are left alone: 0 while the brick does not run, else RUNNING_MIN_AGE_MS
 * @returns how many files and directories were completed or removed
 * @throws the system error, when the disk is still full
 */
export const mendHalfMade = async (brick: string, minAgeMs: number): Promise<number> => {
	let mended = await removeNameless(brick, minAgeMs);
	for await (const {path: directory, entries} of directoriesOf(brick))
		for (const {name} of entries) if (await mendOne(brick, entryPath(directory, name), minAgeMs)) mended++;
	return mended;
};
