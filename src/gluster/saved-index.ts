/**
 * Saves a brick's index of pending heals before a server is retired, and restores it if that server stays after all. A self-heal daemon that
 * doesn't know a server takes what that server lacks out of the index; the blame in the files' attributes stays. (ADR-0085)
 */
import {randomUUID} from 'node:crypto';
import {link, mkdir, readdir, readFile, rm, writeFile} from 'node:fs/promises';
import {join} from 'node:path';
import {errnoName, isCode, systemError} from '../posix/errno.ts';
import {cstring} from '../posix/libc.ts';
import {lsetxattr} from '../posix/xattr.ts';
import {replaceFile} from '../util/replace-file.ts';
import {entryPath, fileOf, indexedFiles, INDICES} from './brick-tree.ts';
import {DIRTY, dirtyOf} from './dirty-flags.ts';

interface SavedFile {
	/** Of a directory: the names that have changed, a character for each byte. AFR heals only these (`granular-entry-heal`). */
	readonly names?: readonly string[];
	/** Of other files: `trusted.afr.dirty` in hex. A write that was cut off leaves nothing else. */
	readonly dirty?: string | undefined;
}

/** By gfid. */
type SavedIndex = Record<string, SavedFile>;

const savedPath = (brick: string, clientName: string): string =>
	join(brick, INDICES, `hekafs-saved-${clientName}`);
const changedNamesPath = (brick: string, gfid: string): string => join(brick, INDICES, 'entry-changes', gfid);

/** For `catch`: takes an error with this code for no result. */
const allow =
	(code: 'ENOENT' | 'EEXIST') =>
	(error: unknown): undefined => {
		if (!isCode(error, code)) throw error;
	};

const readSaved = async (path: string): Promise<SavedIndex | undefined> => {
	const text = await readFile(path, 'utf8').catch(allow('ENOENT'));
	// Only `saveIndex` writes this file, and replaces it as a whole.
	return text === undefined ? undefined : (JSON.parse(text) as SavedIndex);
};

/**
 * Saves the index on the brick's disk. An index that was saved and not restored yet stays: nobody has written to the brick since, and a
 * daemon may have taken entries out.
 * @param brick its directory
 * @param clientName client translator of the leaving server: `cfs-<uuid>`
 * @throws HEKAFS_NO_SPACE, or the system's error
 */
export const saveIndex = async (brick: string, clientName: string): Promise<void> => {
	const path = savedPath(brick, clientName);
	if ((await readSaved(path)) !== undefined) return;
	const saved: SavedIndex = {};
	for (const index of ['xattrop', 'dirty'] as const)
		for await (const file of indexedFiles(brick, index))
			saved[file.gfid] = file.isDirectory
				? {names: (await readdir(changedNamesPath(brick, file.gfid), 'latin1').catch(allow('ENOENT'))) ?? []}
				: {dirty: dirtyOf(file.path)?.toString('hex')};
	if (Object.keys(saved).length > 0) replaceFile(path, JSON.stringify(saved));
};

/** For a server that joins again: its new brick is filled as a whole. */
export const dropSavedIndex = async (brick: string, clientName: string): Promise<void> =>
	rm(savedPath(brick, clientName), {force: true});

/** Well below the 65,000 names that ext4 allows a file. */
const LINKS_MAX = 10_000;

/**
 * Restores what `saveIndex` has saved for that server, if anything. The brick must not be running: it remembers what its index holds. Safe
 * to run again. Self-heal daemons remove the entries that need no heal.
 * @throws the system's error; the brick must not start then, since the server would never be healed
 */
export const restoreIndex = async (brick: string, clientName: string): Promise<void> => {
	const saved = await readSaved(savedPath(brick, clientName));
	if (saved === undefined) return;
	const index = join(brick, INDICES, 'xattrop');
	let base = '';
	let links = 0;
	// The brick tells by the number of links of an entry whether anything is pending (`index_fetch_link_count`).
	const list = async (entry: string | Buffer): Promise<void> => {
		if (links++ % LINKS_MAX === 0) await writeFile((base = join(index, `xattrop-${randomUUID()}`)), '');
		await link(base, entry).catch(allow('EEXIST'));
	};
	for (const [gfid, {names = [], dirty}] of Object.entries(saved)) {
		const file = await fileOf(brick, gfid);
		if (file === undefined) continue;
		await list(join(index, gfid));
		const changed = Buffer.from(changedNamesPath(brick, gfid));
		if (names.length > 0) await mkdir(changed, {recursive: true});
		for (const name of names) await list(entryPath(changed, Buffer.from(name, 'latin1')));
		const result = dirty === undefined ? 0 : lsetxattr(cstring(file.path), DIRTY, Buffer.from(dirty, 'hex'));
		if (result < 0) throw systemError(errnoName(result), `setxattr of ${file.path}`);
	}
	await dropSavedIndex(brick, clientName);
};
