/** Blocking file access relative to open descriptors. Failures are negative errnos. */
import {readdirSync} from 'node:fs';
import {type Errno, getErrno, isErrno} from './errno.ts';
import {close, O, openat} from './files.ts';
import {AT_FDCWD, cstring, type CString} from './libc.ts';

/**
 * Returns a path to the descriptor's file that works regardless of its current name. See proc(5).
 * @param name Selects an entry of the open directory instead.
 */
export const procFdPath = (fd: number, name?: Uint8Array): CString =>
	cstring(
		name === undefined ? `/proc/self/fd/${fd}` : Buffer.concat([Buffer.from(`/proc/self/fd/${fd}/`), name]),
	);

/**
 * Opens a new file description for the file behind `fd`, which may be an O_PATH descriptor.
 * @param flags open(2) flags. O_CREAT and O_EXCL are ignored.
 * @returns A descriptor that the caller must close, or a negative errno.
 */
export const reopen = (fd: number, flags: number): number =>
	openat(AT_FDCWD, procFdPath(fd), (flags & ~(O.CREAT | O.EXCL)) | O.CLOEXEC | O.NOCTTY);

/**
 * Runs `use` with a descriptor that has just been opened, and closes it.
 * @param opened A negative errno is returned without calling `use`.
 */
export const closeAfter = <T>(opened: number, use: (fd: number) => T): T | Errno => {
	if (isErrno(opened)) return opened;
	try {
		return use(opened);
	} finally {
		close(opened);
	}
};

/**
 * Opens each name in the previous one, without following symbolic links.
 * @param start A directory's descriptor, which this function takes over. A negative errno is passed through.
 * @returns A descriptor that the caller must close (`start` if there are no names), or a negative errno.
 */
export const descend = (start: number, names: readonly Uint8Array[], flags: number): number =>
	names.reduce((fd, name) => {
		if (fd < 0) return fd;
		const next = openat(fd, cstring(name), flags | O.DIRECTORY | O.NOFOLLOW | O.CLOEXEC);
		close(fd);
		return next;
	}, start);

/** Returns the names in a directory, without `.` and `..`, or a negative errno. */
export const readNames = (directory: string | Buffer): Buffer[] | Errno => {
	try {
		return readdirSync(directory, {encoding: 'buffer'});
	} catch (error) {
		return getErrno(error);
	}
};
