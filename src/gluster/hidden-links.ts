/**
 * Removes the links that a heal leaves in the hidden directories of a brick (GLUSTER.md G39). They are part of the link
 * count that clients read from this brick, and GlusterFS removes them only 5 to 25 s after the heal.
 */
import {lstat, unlink} from 'node:fs/promises';
import {join} from 'node:path';
import {entryPath} from '../system/backing/beneath.ts';
import {orNull} from '../system/backing/files.ts';
import {ANONYMOUS_INODE_PREFIX, GLUSTERFS_DIRECTORY, walkDirectories} from './brick-tree.ts';

/** The link count of a file whose only name is the hidden one. The other link is its gfid handle. */
const SOLE_NAME_LINKS = 2;

/** Yields the entries below a directory, which need not exist, whose files have further names. */
const findLinks = async function* (top: string): AsyncGenerator<{path: Buffer; isNested: boolean}> {
	for await (const {path: directory, relativePath, entries} of walkDirectories(top))
		for (const {name} of entries.filter(entry => !entry.isDirectory())) {
			const path = entryPath(directory, name);
			if (((await orNull(lstat(path)))?.nlink ?? 0) > SOLE_NAME_LINKS)
				yield {path, isNested: relativePath !== ''};
		}
};

/**
 * Removes the hidden links of files that have further names. A heal moves each outdated name to the anonymous inode
 * directory, from where the self-heal daemon moves directories that no longer exist to the landfill.
 * @param isHealed Whether no brick of a quorum blames this one, so that no heal will move a directory back.
 * @returns false if such a link remains in a directory that a heal may still move back into the tree.
 * @throws The system error.
 */
export const removeHiddenLinks = async (
	brick: string,
	filesystemId: string,
	isHealed = false,
): Promise<boolean> => {
	for await (const {path, isNested} of findLinks(join(brick, ANONYMOUS_INODE_PREFIX + filesystemId))) {
		if (isNested && !isHealed) return false;
		await orNull(unlink(path));
	}
	for await (const {path} of findLinks(join(brick, GLUSTERFS_DIRECTORY, 'landfill')))
		await orNull(unlink(path));
	return true;
};
