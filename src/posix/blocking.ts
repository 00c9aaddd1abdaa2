/** Blocking file access relative to open descriptors. Failures are negative errnos. */
import {O, openat} from './files.ts';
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
