/** Finds the path of a gfid from the links that a brick stores on disk. */
import {readlink} from 'node:fs/promises';
import {isErrno} from '../posix/errno.ts';
import {cstring} from '../posix/libc.ts';
import {lgetxattr, llistxattr, readXattrBytes} from '../posix/pooled.ts';
import {assumeBytePath, type BytePath} from '../util/byte-path.ts';
import {getHandlePath, resolveGfid} from './brick-tree.ts';

const ROOT_GFID = '00000000-0000-0000-0000-000000000001';
/** A file has one such attribute for each of its names (`storage/posix`, option `gfid2path`). */
const NAME_XATTR_PREFIX = 'trusted.gfid2path.';
/** The end of a directory's handle, and the value of a file's attribute. */
const PARENT_AND_NAME = /([0-9a-f-]{36})\/([^/]+)$/;

const readParentAndName = async (brick: string, gfid: string): Promise<string | undefined> => {
	const file = await resolveGfid(brick, gfid);
	if (file === undefined) return undefined;
	if (file.isDirectory) return readlink(getHandlePath(brick, gfid), 'latin1');
	const path = cstring(file.path);
	const names = await readXattrBytes(async into => llistxattr(path, into, into.length));
	if (isErrno(names)) return undefined;
	const name = names
		.toString('latin1')
		.split('\0')
		.find(each => each.startsWith(NAME_XATTR_PREFIX));
	if (name === undefined) return undefined;
	const value = await readXattrBytes(async into => lgetxattr(path, cstring(name), into, into.length));
	return isErrno(value) ? undefined : value.toString('latin1');
};

/**
 * Returns a path of a file or directory, relative to the root.
 * @param brick The brick directory.
 * @returns undefined if the brick lacks the file or a directory above it, or cannot be read.
 */
export const findPathOfGfid = async (brick: string, gfid: string): Promise<BytePath | undefined> => {
	const names: string[] = [];
	// Interrupted renames of directories can leave a cycle of handles.
	const visited = new Set<string>();
	for (let current = gfid; current !== ROOT_GFID;) {
		if (visited.has(current)) return undefined;
		visited.add(current);
		const link = await readParentAndName(brick, current).catch(() => undefined);
		const [, parent, name] = PARENT_AND_NAME.exec(link ?? '') ?? [];
		if (parent === undefined || name === undefined) return undefined;
		names.unshift(name);
		current = parent;
	}
	return assumeBytePath(names.join('/'));
};
