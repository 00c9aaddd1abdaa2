/**
 * Bindings for extended attributes, by path, by symbolic link (`l` prefix) and by descriptor (`f` prefix). Failures
 * are negative errnos. See xattr(7).
 */
import type {Errno} from './errno.ts';
import {bind, checked, checkedStatus, type CString, cstring, type Int64} from './libc.ts';
import {procFdPath} from './blocking.ts';

const sysSet = bind<(path: CString, name: CString, value: Buffer, size: number, flags: number) => number>(
	'int setxattr(const void *path, const void *name, const void *value, size_t size, int flags)',
);
const sysGet = bind<(path: CString, name: CString, into: Buffer, size: number) => Int64>(
	'int64_t getxattr(const void *path, const void *name, void *into, size_t size)',
);
const sysList = bind<(path: CString, into: Buffer, size: number) => Int64>(
	'int64_t listxattr(const void *path, void *into, size_t size)',
);
const sysRemove = bind<(path: CString, name: CString) => number>(
	'int removexattr(const void *path, const void *name)',
);
const sysLSet = bind<(path: CString, name: CString, value: Buffer, size: number, flags: number) => number>(
	'int lsetxattr(const void *path, const void *name, const void *value, size_t size, int flags)',
);
const sysLGet = bind<(path: CString, name: CString, into: Buffer, size: number) => Int64>(
	'int64_t lgetxattr(const void *path, const void *name, void *into, size_t size)',
);
const sysLList = bind<(path: CString, into: Buffer, size: number) => Int64>(
	'int64_t llistxattr(const void *path, void *into, size_t size)',
);
const sysFSet = bind<(fd: number, name: CString, value: Buffer, size: number, flags: number) => number>(
	'int fsetxattr(int fd, const void *name, const void *value, size_t size, int flags)',
);
const sysFGet = bind<(fd: number, name: CString, into: Buffer, size: number) => Int64>(
	'int64_t fgetxattr(int fd, const void *name, void *into, size_t size)',
);
const sysFList = bind<(fd: number, into: Buffer, size: number) => Int64>(
	'int64_t flistxattr(int fd, void *into, size_t size)',
);
const sysFRemove = bind<(fd: number, name: CString) => number>('int fremovexattr(int fd, const void *name)');

// By path, following symbolic links.

/** Sets an attribute. `flags` is XATTR_CREATE, XATTR_REPLACE or 0, as in setxattr(2). */
export const setxattr = (path: CString, name: CString, value: Buffer, flags = 0): 0 | Errno =>
	checkedStatus(sysSet(path, name, value, value.length, flags));
/** Reads an attribute and returns its size; -ERANGE if it does not fit. An empty `into` queries only the size. */
export const getxattr = (path: CString, name: CString, into: Buffer): number =>
	checked(sysGet(path, name, into, into.length));
/** Reads the NUL-terminated attribute names and returns their total size. An empty `into` queries only the size. */
export const listxattr = (path: CString, into: Buffer): number => checked(sysList(path, into, into.length));
/** Removes an attribute. */
export const removexattr = (path: CString, name: CString): 0 | Errno => checkedStatus(sysRemove(path, name));

// By path, without following a final symbolic link.

/** Like `setxattr`, on a symbolic link itself. */
export const lsetxattr = (path: CString, name: CString, value: Buffer, flags = 0): 0 | Errno =>
	checkedStatus(sysLSet(path, name, value, value.length, flags));
/** Like `getxattr`, on a symbolic link itself. */
export const lgetxattr = (path: CString, name: CString, into: Buffer): number =>
	checked(sysLGet(path, name, into, into.length));
/** Like `listxattr`, on a symbolic link itself. */
export const llistxattr = (path: CString, into: Buffer): number => checked(sysLList(path, into, into.length));

// By descriptor. O.PATH descriptors fail with EBADF.

/** Like `setxattr`, on an open file. */
export const fsetxattr = (fd: number, name: CString, value: Buffer, flags = 0): 0 | Errno =>
	checkedStatus(sysFSet(fd, name, value, value.length, flags));
/** Like `getxattr`, on an open file. */
export const fgetxattr = (fd: number, name: CString, into: Buffer): number =>
	checked(sysFGet(fd, name, into, into.length));
/** Like `listxattr`, on an open file. */
export const flistxattr = (fd: number, into: Buffer): number => checked(sysFList(fd, into, into.length));
/** Like `removexattr`, on an open file. */
export const fremovexattr = (fd: number, name: CString): 0 | Errno => checkedStatus(sysFRemove(fd, name));

// The extended attributes that users see.

export interface Xattr {
	readonly name: Buffer;
	readonly value: Buffer;
}

/**
 * A GlusterFS mount refuses these. Each machine's kernel labels its own files, including temporary ones and those of a
 * brick, and a capability has no effect on a nosuid mount.
 */
export const NEVER_STORED_XATTRS: readonly string[] = ['security.capability', 'security.selinux'];

/**
 * Matches the attributes that belong to a file of the tree. All others are neither shown, compared nor copied: `trusted.*`
 * and `glusterfs.*` control replication, and the kernel would not enforce `system.posix_acl_*` (no FUSE_POSIX_ACL).
 */
export const USER_VISIBLE_XATTR = new RegExp(
	`^(?!(?:${NEVER_STORED_XATTRS.join('|').replaceAll('.', '\\.')})$)(?:user|security)\\.`,
);

/** Tests a name against USER_VISIBLE_XATTR. */
export const isUserVisibleXattr = (name: Buffer): boolean => USER_VISIBLE_XATTR.test(name.toString('latin1'));

/** XATTR_LIST_MAX and XATTR_SIZE_MAX of linux/limits.h. */
export const XATTR_SIZE_MAX = 65536;
const scratch = Buffer.alloc(XATTR_SIZE_MAX);

/** Reads all user-visible attributes of an open file, skipping any that cannot be read. */
export const readUserXattrs = (fd: number): readonly Xattr[] => {
	const path = procFdPath(fd);
	const size = listxattr(path, scratch);
	if (size <= 0) return [];
	const found: Xattr[] = [];
	for (const text of scratch.toString('latin1', 0, size).split('\0')) {
		const xattr = cstring(Buffer.from(text, 'latin1'));
		if (!isUserVisibleXattr(xattr)) continue;
		const length = getxattr(path, xattr, scratch);
		if (length >= 0) found.push({name: Buffer.from(xattr), value: Buffer.from(scratch.subarray(0, length))});
	}
	return found;
};
