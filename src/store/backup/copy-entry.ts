/** Copies single entries and their attributes between trees. Follows no symbolic link below the root of the source. */
import * as fs from 'node:fs';
import {orThrow} from '../../system/backing/files.ts';
import {futimens} from '../../system/posix/attributes.ts';
import {systemError} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import {cstring} from '../../system/posix/libc.ts';
import {
	fremovexattr,
	fsetxattr,
	llistxattr,
	lsetxattr,
	readUserXattrs,
	type Xattr,
} from '../../system/posix/xattr.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {collectContent} from '../tree/reader.ts';
import {pollSignal, type ReadableTree, type ScannedFile, toReader, toScannedFile} from '../tree/scan.ts';

const NO_BYTES = Buffer.alloc(0);

/**
 * Checks that a descriptor refers to the expected inode.
 * @throws Error ESTALE if it does not.
 */
const requireSameInode = (fd: number, ino: bigint): void => {
	if (BigInt.asUintN(64, fs.fstatSync(fd, {bigint: true}).ino) !== ino)
		throw systemError('ESTALE', 'the directory was replaced concurrently');
};

/** Returns the inode number of a path, without following a final symlink. */
export const readInodeNumber = (full: Buffer): bigint =>
	BigInt.asUintN(64, fs.lstatSync(full, {bigint: true}).ino);

/** Reads the extended attributes of a file or directory. Throws the system error. */
export const readXattrsOf = (file: Buffer): readonly Xattr[] => {
	// Most files have none, which one call shows.
	if (llistxattr(cstring(file), NO_BYTES) === 0) return [];
	const fd = fs.openSync(file, O.RDONLY | O.NOFOLLOW | O.NONBLOCK);
	try {
		return readUserXattrs(fd);
	} finally {
		fs.closeSync(fd);
	}
};

/** Sets the extended attributes of an open file or directory, and removes all others. */
const replaceXattrs = (fd: number, wanted: readonly Xattr[]): void => {
	// A value that shrinks could otherwise take the room of one that is set earlier.
	for (const {name, value} of readUserXattrs(fd))
		if (!wanted.some(xattr => xattr.name.equals(name) && xattr.value.length >= value.length))
			orThrow(fremovexattr(fd, cstring(name)), 'removexattr');
	for (const {name, value} of wanted) orThrow(fsetxattr(fd, cstring(name), value), 'setxattr');
};

/** Sets the owner, the mode and further extended attributes of an entry in a private place. Throws the system error. */
export const setAccess = (
	target: Buffer,
	{kind, uid, gid, mode}: ScannedFile,
	xattrs: readonly Xattr[] = [],
): void => {
	// chown(2) clears the set-user-ID and set-group-ID bits, so the mode is set afterwards.
	fs.lchownSync(target, uid, gid);
	for (const {name, value} of xattrs) orThrow(lsetxattr(cstring(target), cstring(name), value), 'setxattr');
	if (kind !== 'symlink') fs.chmodSync(target, mode);
};

/**
 * Copies an entry to a private place, with the given owner and mode. A directory is created empty, or updated.
 * @throws The system error; ESTALE if the entry has vanished, shrunk or changed its type; the signal's reason.
 */
export const copyEntry = async (
	tree: ReadableTree,
	path: BytePath,
	target: Buffer,
	wanted: ScannedFile,
	xattrs?: readonly Xattr[],
	signal?: AbortSignal,
): Promise<void> => {
	const {kind} = wanted;
	if (kind === 'directory') fs.mkdirSync(target, {recursive: true});
	else {
		const entry = await toReader(tree).read(path);
		const found = entry && toScannedFile(entry.statx);
		if (found?.kind !== kind) throw systemError('ESTALE', 'the file was replaced concurrently');
		if (kind === 'symlink') fs.symlinkSync(await collectContent(entry!), target);
		else {
			fs.writeFileSync(target, '', {flag: 'wx'});
			for await (const chunk of entry!.content) {
				await pollSignal(signal);
				fs.appendFileSync(target, chunk);
			}
			if (fs.statSync(target).size < found.size)
				throw systemError('ESTALE', 'the file was changed concurrently');
		}
	}
	setAccess(target, wanted, xattrs);
};

/**
 * Sets a directory's extended attributes from the path `from`, and its owner, mode and mtime from `entry`.
 * @param ino The expected inode number. Without this check, a user could swap in another user's directory, which the
 *   caller would then chown.
 * @throws Error ESTALE if the directory was replaced; other system errors.
 */
export const adjustDirectory = (full: Buffer, ino: bigint, from: Buffer, entry: ScannedFile): void => {
	const fd = fs.openSync(full, fs.constants.O_RDONLY | fs.constants.O_DIRECTORY | fs.constants.O_NOFOLLOW);
	try {
		requireSameInode(fd, ino);
		fs.fchownSync(fd, entry.uid, entry.gid);
		replaceXattrs(fd, readXattrsOf(from));
		fs.fchmodSync(fd, entry.mode);
		orThrow(futimens(fd, entry.mtime, entry.mtime), 'utimensat');
	} finally {
		fs.closeSync(fd);
	}
};
