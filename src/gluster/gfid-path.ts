/** Finds the paths of gfids on a brick, which stores no names with its files (GLUSTER.md G35). */
import {lstat} from 'node:fs/promises';
import {entryPath} from '../system/backing/beneath.ts';
import {type BytePath, toBytePath, joinPath} from '../system/util/byte-path.ts';
import {resolveGfid, walkDirectories} from './brick-tree.ts';

const readIno = async (path: string | Buffer): Promise<bigint | undefined> =>
	(await lstat(path, {bigint: true}).catch(() => undefined))?.ino;

/**
 * Searches a brick for the inodes that the handles of these gfids refer to. Walks the tree at most once.
 * @param brick The brick directory.
 * @returns One path for each gfid, relative to the root. Omits the files that the brick lacks or cannot read.
 */
export const findPathsOfGfids = async (
	brick: string,
	gfids: readonly string[],
): Promise<ReadonlyMap<string, BytePath>> => {
	const wanted = new Map<bigint | undefined, string>();
	for (const gfid of gfids) {
		const file = await resolveGfid(brick, gfid).catch(() => undefined);
		const ino = file && (await readIno(file.path));
		if (ino !== undefined) wanted.set(ino, gfid);
	}
	const found = new Map<string, BytePath>();
	if (wanted.size === 0) return found;
	const visit = async (file: string | Buffer, path: BytePath): Promise<void> => {
		const gfid = wanted.get(await readIno(file));
		if (gfid !== undefined) found.set(gfid, path);
	};
	await visit(brick, '');
	for await (const {path, relativePath, entries} of walkDirectories(brick))
		for (const {name} of entries) {
			if (found.size === wanted.size) return found;
			await visit(entryPath(path, name), joinPath(relativePath, toBytePath(name)));
		}
	return found;
};
