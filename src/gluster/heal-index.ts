/**
 * Keeps a brick's index of pending heals complete for the servers that a self-heal daemon omits. Such a daemon drops
 * their entries from the index of every brick that it heals, although the pending counters in the files' attributes
 * remain (GLUSTER.md G28). So each brick is marked before the daemon starts, and later indexes its counters again.
 */
import {readdir, rm} from 'node:fs/promises';
import {join} from 'node:path';
import {orNull} from '../system/backing/files.ts';
import {hasErrorCode} from '../system/posix/errno.ts';
import {replaceFileAsync} from '../system/util/replace-file.ts';
import {readBlame} from './blame.ts';
import {createIndexWriter, INDICES_DIRECTORY, readHandles, walkDirectories} from './brick-tree.ts';
import {readGfid} from './dirty-flags.ts';

/** Version 0.4.0 saved the index itself under this name, as a JSON object. Its file counts as a mark. */
const markName = (clientName: string): string => `hekafs-saved-${clientName}`;

/**
 * Lists the servers whose entries may be missing from the index.
 * @param brick The brick directory.
 * @param clientNames The client translator names to consider: `cfs-<uuid>`.
 * @throws The system error.
 */
export const listOmitted = async (brick: string, clientNames: readonly string[]): Promise<string[]> => {
	// A new brick has no index yet.
	const names = (await orNull(readdir(join(brick, INDICES_DIRECTORY)))) ?? [];
	return clientNames.filter(name => names.includes(markName(name)));
};

/**
 * Records on the brick's disk that the index may lose the entries of these servers. Calls must not overlap.
 * @throws HekafsError HEKAFS_NO_SPACE, or the system error.
 */
export const markOmitted = async (brick: string, clientNames: readonly string[]): Promise<void> => {
	const marked = await listOmitted(brick, clientNames);
	for (const name of clientNames.filter(each => !marked.includes(each)))
		await replaceFileAsync(join(brick, INDICES_DIRECTORY, markName(name)), '{}');
};

/** Removes the marks of these servers, after `rebuildIndex` or because a server rejoins with a new brick. */
export const unmarkOmitted = async (brick: string, clientNames: readonly string[]): Promise<void> => {
	for (const name of clientNames) await rm(join(brick, INDICES_DIRECTORY, markName(name)), {force: true});
};

/**
 * Adds every file that blames a marked server to the index. The brick may be running.
 * @throws The system error. The marks must then stay, or those servers would never be healed.
 */
export const rebuildIndex = async (brick: string, clientNames: readonly string[]): Promise<void> => {
	const omitted = await listOmitted(brick, clientNames);
	if (omitted.length === 0) return;
	const add = createIndexWriter(brick);
	// Handles, unlike names, do not change with a rename during the walk.
	let isTooDeep = false;
	for await (const {gfid, path} of readHandles(brick))
		try {
			if ((await readBlame(path, omitted)).size > 0) await add(gfid);
		} catch (error) {
			// A directory's handle is a chain of symbolic links, of which Linux follows at most 40.
			if (!hasErrorCode(error, 'ELOOP')) throw error;
			isTooDeep = true;
		}
	if (!isTooDeep) return;
	for await (const {path} of walkDirectories(brick, {strict: true})) {
		const gfid = (await readBlame(path, omitted)).size > 0 ? await readGfid(path) : undefined;
		if (gfid != null) await add(gfid);
	}
};
