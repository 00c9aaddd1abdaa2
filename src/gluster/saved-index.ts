/**
 * Saves a brick's index of pending heals before a server is retired, and restores it if the retirement is aborted. A
 * self-heal daemon that does not know a server drops that server's pending heals from the index, although the pending counter in
 * the xattrs remains (GLUSTER.md G28).
 */
import {randomUUID} from 'node:crypto';
import {link, mkdir, readdir, readFile, rm, writeFile} from 'node:fs/promises';
import {join} from 'node:path';
import {errnoName, hasErrorCode, systemError} from '../system/posix/errno.ts';
import {cstring} from '../system/posix/libc.ts';
import {lsetxattr} from '../system/posix/pooled.ts';
import {assumeBytePath, type BytePath, pathToBytes} from '../system/util/byte-path.ts';
import {entryPath} from '../system/backing/beneath.ts';
import {replaceFileAsync} from '../system/util/replace-file.ts';
import {resolveGfid, readIndex, INDICES_DIRECTORY} from './brick-tree.ts';
import {DIRTY_XATTR, readDirtyXattr} from './dirty-flags.ts';

interface SavedFile {
	/** For a directory: the changed names. AFR heals only these (`granular-entry-heal`). */
	readonly names?: readonly BytePath[];
	/** For other files: `trusted.afr.dirty` in hex, the only trace of an interrupted write. */
	readonly dirty?: string | undefined;
}

/** By gfid. */
type SavedIndex = Record<string, SavedFile>;

const savedPath = (brick: string, clientName: string): string =>
	join(brick, INDICES_DIRECTORY, `hekafs-saved-${clientName}`);
const changedNamesPath = (brick: string, gfid: string): string =>
	join(brick, INDICES_DIRECTORY, 'entry-changes', gfid);

/** Returns a `catch` handler that turns an error with this code into undefined. */
const ignoreCode =
	(code: 'ENOENT' | 'EEXIST') =>
	(error: unknown): undefined => {
		if (!hasErrorCode(error, code)) throw error;
	};

const readSaved = async (path: string): Promise<SavedIndex | undefined> => {
	const text = await readFile(path, 'utf8').catch(ignoreCode('ENOENT'));
	// Only `saveIndex` writes this file, and it does so atomically.
	return text === undefined ? undefined : (JSON.parse(text) as SavedIndex);
};

/**
 * Saves the index on the brick's disk. An earlier saved index that was not restored yet is kept: nothing has been
 * written to the brick since, and a self-heal daemon may have dropped entries.
 * @param brick The brick directory.
 * @param clientName The leaving server's client translator name: `cfs-<uuid>`.
 * @throws HekafsError HEKAFS_NO_SPACE, or the system error.
 */
export const saveIndex = async (brick: string, clientName: string): Promise<void> => {
	const path = savedPath(brick, clientName);
	if ((await readSaved(path)) !== undefined) return;
	const saved: SavedIndex = {};
	for (const index of ['xattrop', 'dirty'] as const)
		for await (const file of readIndex(brick, index))
			saved[file.gfid] = file.isDirectory
				? {
						names: (
							(await readdir(changedNamesPath(brick, file.gfid), 'latin1').catch(ignoreCode('ENOENT'))) ?? []
						).map(assumeBytePath),
					}
				: {dirty: (await readDirtyXattr(file.path))?.toString('hex')};
	if (Object.keys(saved).length > 0) await replaceFileAsync(path, JSON.stringify(saved));
};

/** Discards the saved index for a server that rejoins, since its new brick is healed in full. */
export const dropSavedIndex = async (brick: string, clientName: string): Promise<void> =>
	rm(savedPath(brick, clientName), {force: true});

/** Well below ext4's limit of 65,000 links per file. */
const LINKS_MAX = 10_000;

/**
 * Restores the index saved for a server, if any. Idempotent. The brick must be stopped, because it caches its index.
 * Self-heal daemons later remove entries that need no heal.
 * @throws The system error. The brick must not be started then, or the server would never be healed.
 */
export const restoreIndex = async (brick: string, clientName: string): Promise<void> => {
	const saved = await readSaved(savedPath(brick, clientName));
	if (saved === undefined) return;
	const index = join(brick, INDICES_DIRECTORY, 'xattrop');
	let base = '';
	let links = 0;
	// The brick uses the link count of an entry to decide whether anything is pending (`index_fetch_link_count`).
	const addEntry = async (entry: string | Buffer): Promise<void> => {
		if (links++ % LINKS_MAX === 0) await writeFile((base = join(index, `xattrop-${randomUUID()}`)), '');
		await link(base, entry).catch(ignoreCode('EEXIST'));
	};
	for (const [gfid, {names = [], dirty}] of Object.entries(saved)) {
		const file = await resolveGfid(brick, gfid);
		if (file === undefined) continue;
		await addEntry(join(index, gfid));
		const changed = Buffer.from(changedNamesPath(brick, gfid));
		if (names.length > 0) await mkdir(changed, {recursive: true});
		for (const name of names) await addEntry(entryPath(changed, pathToBytes(name)));
		if (dirty === undefined) continue;
		const value = Buffer.from(dirty, 'hex');
		const result = await lsetxattr(cstring(file.path), DIRTY_XATTR, value, value.length, 0);
		if (result < 0) throw systemError(errnoName(result), `setxattr of ${file.path}`);
	}
	await dropSavedIndex(brick, clientName);
};
