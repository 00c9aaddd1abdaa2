/** The files of a brick on its disk: the tree without GlusterFS' own files, and GlusterFS' lists of files that need a look. */
import {type Dirent} from 'node:fs';
import {lstat, readdir} from 'node:fs/promises';
import {join} from 'node:path';
import {setImmediate as breath} from 'node:timers/promises';
import {isCode} from '../posix/errno.ts';

/** GlusterFS' own directory at the top of a brick. */
export const MACHINERY = '.glusterfs';

interface BrickDirectory {
	readonly path: Buffer;
	readonly entries: ReadonlyArray<Dirent<Buffer>>;
}

/** The path of an entry. Names are bytes. */
export const entryPath = (directory: Buffer, name: Buffer): Buffer =>
	Buffer.concat([directory, Buffer.from('/'), name]);

/**
 * All directories, parents first; one that is removed meanwhile counts as empty.
 * @param brick its directory
 */
export const directoriesOf = async function* (brick: string): AsyncGenerator<BrickDirectory> {
	const top = Buffer.from(brick);
	const open: Buffer[] = [top];
	for (let path = open.pop(); path !== undefined; path = open.pop()) {
		const found = await readdir(path, {encoding: 'buffer', withFileTypes: true}).catch(() => []);
		const entries = path === top ? found.filter(({name}) => name.toString('latin1') !== MACHINERY) : found;
		yield {path, entries};
		for (const entry of entries) if (entry.isDirectory()) open.push(entryPath(path, entry.name));
	}
};

/** Where GlusterFS keeps its lists, from the top of a brick. */
export const INDICES = join(MACHINERY, 'indices');

/** The name of an entry in the index is a gfid. The file `xattrop-…`, to which the entries are hard links, is no entry. */
const GFID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/;
/** After this many entries, other work of the thread gets its turn. */
const PER_BREATH = 500;

export interface IndexedFile {
	readonly gfid: string;
	/** A path whose attributes are those of the file; for a directory, a path to the directory itself. */
	readonly path: string;
	readonly isDirectory: boolean;
}

/** Another name of each file of the brick, by its gfid. */
export const handleOf = (directory: string, gfid: string): string =>
	join(directory, MACHINERY, gfid.slice(0, 2), gfid.slice(2, 4), gfid);

/**
 * The handle of a directory is a symbolic link to it, and the only one of its inode. The handle of a user's symbolic link is another name
 * of that link, and leads wherever the user chose.
 * @returns undefined when the file no longer exists
 */
export const fileOf = async (directory: string, gfid: string): Promise<IndexedFile | undefined> => {
	const handle = handleOf(directory, gfid);
	try {
		const found = await lstat(handle);
		const isDirectory = found.isSymbolicLink() && found.nlink === 1;
		return {gfid, path: isDirectory ? `${handle}/.` : handle, isDirectory};
	} catch (error) {
		if (isCode(error, 'ENOENT')) return undefined;
		throw error;
	}
};

/** `xattrop`: files for which this brick may blame others; `dirty`: files with a change that was begun and not ended. */
export type IndexName = 'xattrop' | 'dirty';

/**
 * The files in one of the lists.
 * @param directory of the brick
 * @throws the system error when the brick has no index
 */
export const indexedFiles = async function* (
	directory: string,
	name: IndexName,
): AsyncGenerator<IndexedFile> {
	for (const [i, gfid] of (await readdir(join(directory, INDICES, name))).entries()) {
		if (i % PER_BREATH === PER_BREATH - 1) await breath();
		const file = GFID.test(gfid) ? await fileOf(directory, gfid) : undefined;
		if (file !== undefined) yield file;
	}
};

/** Whether both lists are empty. @throws as `indexedFiles` */
export const isIndexEmpty = async (directory: string): Promise<boolean> => {
	for (const name of ['xattrop', 'dirty'] satisfies IndexName[])
		if ((await readdir(join(directory, INDICES, name))).some(entry => GFID.test(entry))) return false;
	return true;
};
