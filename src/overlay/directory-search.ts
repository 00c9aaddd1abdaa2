/** Walks the directories of the backing filesystem in search of inode numbers. */
import {METADATA_DIRECTORY} from '../store/lease/protocol.ts';
import {reopen} from '../system/posix/blocking.ts';
import {Errno, isErrno} from '../system/posix/errno.ts';
import {close, O} from '../system/posix/files.ts';
import {cstring, type CString} from '../system/posix/libc.ts';
import {DIRENT64, DT, getdents64, parseDirents} from '../system/posix/names.ts';
import {DEPTH_MAX} from '../system/backing/beneath.ts';

const {ENOENT, ENOTDIR, ELOOP, ESTALE} = Errno;

const CHUNK_BYTES = 65536;

/** What a search looks for. */
export interface DirectorySearch {
	readonly inos: ReadonlySet<bigint>;
	/** When the search gives up, by performance.now(). */
	readonly endMs: number;
	/** Opens a subdirectory with O_PATH. Returns a descriptor or a negative errno. */
	open(directory: number, name: CString): number;
	/** Whether an open directory has no subdirectories, as far as that is known without listing it. */
	isLeaf(fd: number): boolean;
	/** Receives each directory that is listed with one of the numbers. Returns true to end the search. */
	accept(fd: number): boolean;
}

interface Subdirectory {
	readonly name: CString;
	readonly ino: bigint;
}

/** Whether an error means that a name was removed or replaced during the search, or is no directory. */
const isGone = (errno: Errno): boolean =>
	errno === ENOENT || errno === ESTALE || errno === ENOTDIR || errno === ELOOP;

const listSubdirectories = (directory: number): Subdirectory[] | Errno => {
	const fd = reopen(directory, O.RDONLY | O.DIRECTORY);
	if (isErrno(fd)) return fd;
	const records = Buffer.allocUnsafeSlow(CHUNK_BYTES);
	const found: Subdirectory[] = [];
	let size = getdents64(fd, records);
	for (; size > 0; size = getdents64(fd, records))
		for (const [name, at] of parseDirents(records, size)) {
			const type = records[at + DIRENT64.type];
			if ((type === DT.DIR || type === DT.UNKNOWN) && !/^\.\.?$/.test(name.toString('latin1')))
				found.push({name: cstring(name), ino: records.readBigUInt64LE(at + DIRENT64.ino)});
		}
	close(fd);
	return isErrno(size) ? size : found;
};

/**
 * Searches below a directory, depth first. A concurrent rename can make the search miss a directory.
 * @param isRoot Whether to skip the internal metadata.
 * @returns Whether a directory was accepted; -ETIMEDOUT; another negative errno if a directory is unreadable.
 */
export const searchDirectories = (
	directory: number,
	search: DirectorySearch,
	isRoot: boolean,
	depth = 0,
): boolean | Errno => {
	if (performance.now() > search.endMs || depth > DEPTH_MAX) return Errno.ETIMEDOUT;
	const listed = listSubdirectories(directory);
	if (isErrno(listed)) return isGone(listed) ? false : listed;
	const isWanted = ({ino}: Subdirectory): boolean => search.inos.has(ino);
	for (const entry of [...listed.filter(isWanted), ...listed.filter(each => !isWanted(each))]) {
		if (isRoot && entry.name.toString() === METADATA_DIRECTORY) continue;
		if (performance.now() > search.endMs) return Errno.ETIMEDOUT;
		const fd = search.open(directory, entry.name);
		if (isErrno(fd)) {
			if (isGone(fd)) continue;
			return fd;
		}
		const result =
			(isWanted(entry) && search.accept(fd)) ||
			(!search.isLeaf(fd) && searchDirectories(fd, search, false, depth + 1));
		close(fd);
		if (result !== false) return result;
	}
	return false;
};
