/** Reaches the file behind a descriptor through /proc/self/fd. */
import {O, openat} from '../posix/files.ts';
import {AT_FDCWD, cstring, type CString} from '../posix/libc.ts';

/** A path that leads to the descriptor's file itself, whatever its name is now. */
export const pathOfDescriptor = (fd: number): CString => cstring(`/proc/self/fd/${fd}`);

/** Opens the file of an O_PATH descriptor. */
export const reopen = (fd: number, flags: number): number =>
	openat(AT_FDCWD, pathOfDescriptor(fd), (flags & ~(O.CREAT | O.EXCL)) | O.CLOEXEC | O.NOCTTY);
