/**
 * Opens and reads the entries of a brick that clients may be changing. No symbolic link is followed. Every call blocks,
 * so only subprocesses may use this; the daemon uses brick-tree.ts. Failures are thrown as system errors.
 */
import {orThrow} from '../system/backing/files.ts';
import {procFdPath} from '../system/posix/blocking.ts';
import {Errno} from '../system/posix/errno.ts';
import {close, O, openat} from '../system/posix/files.ts';
import {AT, cstring, type CString, EMPTY_PATH, toCString} from '../system/posix/libc.ts';
import {getdents64, parseDirents} from '../system/posix/names.ts';
import {S_IFDIR, S_IFREG, statx, STATX_SIZE, getFileType} from '../system/posix/statx.ts';
import {fgetxattr, flistxattr, getxattr, listxattr, XATTR_SIZE_MAX} from '../system/posix/xattr.ts';
import {type BytePath, assumeBytePath} from '../system/util/byte-path.ts';

/** An open entry of a brick. */
export interface BrickEntry {
	readonly fd: number;
	/** Whether `fd` may be an O_PATH descriptor, whose content and xattrs are only accessible by path. */
	readonly isPathOnly: boolean;
	/** Its `struct statx`. */
	readonly attributes: Buffer;
}

const DOT = cstring('.');
const scratch = Buffer.allocUnsafeSlow(XATTR_SIZE_MAX);
const shortList = scratch.subarray(0, 1024);

/** Whether a call failed because the name was removed or replaced meanwhile. */
const isGone = (result: number): boolean =>
	result === Errno.ENOENT || result === Errno.ENOTDIR || result === Errno.ELOOP;

/**
 * Calls `use` with a descriptor, and closes it.
 * @param fd The result of an open, which may be a negative errno.
 * @returns undefined if the name did not exist.
 */
export const withOpened = <T>(fd: number, use: (fd: number) => T): T | undefined => {
	if (isGone(fd)) return undefined;
	orThrow(fd, 'open');
	try {
		return use(fd);
	} finally {
		close(fd);
	}
};

/** Reads the current attributes of a descriptor, which may be O_PATH. */
export const statEntry = (fd: number): BrickEntry => {
	const attributes = Buffer.allocUnsafe(STATX_SIZE);
	orThrow(statx(fd, EMPTY_PATH, AT.EMPTY_PATH | AT.SYMLINK_NOFOLLOW, attributes), 'statx');
	return {fd, isPathOnly: true, attributes};
};

/** Calls `use` with an entry of an open directory. Returns undefined if the name does not exist. */
export const withEntry = <T>(
	directory: number,
	name: BytePath,
	use: (entry: BrickEntry) => T,
): T | undefined =>
	withOpened(openat(directory, toCString(name), O.PATH | O.NOFOLLOW | O.CLOEXEC), fd => use(statEntry(fd)));

/**
 * Like `withEntry`, but opens a file or directory for reading, which is faster if every entry is read. If the name is
 * replaced during the call, the attributes may be those of the previous file.
 */
export const withReadableEntry: typeof withEntry = (directory, name, use) => {
	const cName = Buffer.from(`${name}\0`, 'latin1');
	const attributes = Buffer.allocUnsafe(STATX_SIZE);
	const found = statx(directory, cName, AT.SYMLINK_NOFOLLOW, attributes);
	if (isGone(found)) return undefined;
	orThrow(found, 'statx');
	// Opening a device or a FIFO has side effects.
	const isPathOnly = ![S_IFREG, S_IFDIR].includes(getFileType(attributes));
	const flags = isPathOnly ? O.PATH : O.RDONLY | O.NONBLOCK | O.NOATIME | O.NOCTTY;
	return withOpened(openat(directory, cName, flags | O.NOFOLLOW | O.CLOEXEC), fd =>
		use({fd, isPathOnly, attributes}),
	);
};

/** Lists an open directory, unsorted and without `.` and `..`. A removed directory is empty. */
export const listNames = (directory: number): BytePath[] => {
	// A name that is removed and created again can be listed twice.
	const names = new Set<BytePath>();
	withOpened(openat(directory, DOT, O.RDONLY | O.CLOEXEC), fd => {
		for (let size; (size = getdents64(fd, scratch)) !== 0 && !isGone(size);)
			for (const [name] of parseDirents(scratch, orThrow(size, 'getdents')))
				names.add(assumeBytePath(name.toString('latin1')));
	});
	return [...names].filter(name => name !== '.' && name !== '..');
};

/** Returns the NUL-terminated names of an entry's xattrs, decoded as Latin-1. */
export const listXattrs = ({fd, isPathOnly}: BrickEntry): string => {
	const list = (into: Buffer): number =>
		isPathOnly ? listxattr(procFdPath(fd), into) : flistxattr(fd, into);
	const first = list(shortList);
	return scratch.toString('latin1', 0, orThrow(first === Errno.ERANGE ? list(scratch) : first, 'listxattr'));
};

/** Returns an xattr's value, valid until the next call of this module; undefined if it is not set or exceeds `maxBytes`. */
export const readXattr = (
	{fd, isPathOnly}: BrickEntry,
	name: CString,
	maxBytes = XATTR_SIZE_MAX,
): Buffer | undefined => {
	// The kernel allocates and clears a buffer of the requested size.
	const into = scratch.subarray(0, maxBytes);
	const size = isPathOnly ? getxattr(procFdPath(fd), name, into) : fgetxattr(fd, name, into);
	return size === Errno.ENODATA || size === Errno.ERANGE
		? undefined
		: scratch.subarray(0, orThrow(size, 'getxattr'));
};
