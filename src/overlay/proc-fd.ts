/** Reaches the file behind a descriptor through /proc/self/fd. */
import {O, openat} from '../posix/files.ts';
import {AT_FDCWD, cstring, type CString} from '../posix/libc.ts';

/** Returns a path to the descriptor's file that works regardless of its current name. See proc(5). */
export const procFdPath = (fd: number): CString => cstring(`/proc/self/fd/${fd}`);

/**
 * Opens a new file description for the file behind `fd`, which may be an O_PATH descriptor.
 * @param flags open(2) flags. O_CREAT and O_EXCL are ignored.
 * @returns A descriptor that the caller must close, or a negative errno.
 */
export const reopen = (fd: number, flags: number): number =>
	openat(AT_FDCWD, procFdPath(fd), (flags & ~(O.CREAT | O.EXCL)) | O.CLOEXEC | O.NOCTTY);
