/** Bindings for execve(2), which preserves the process ID, the working directory and selected descriptors. */
import type {Errno} from './errno.ts';
import {bind, checked, checkedStatus, cstring, type CString} from './libc.ts';

const sysFcntl = bind<(fd: number, command: number, argument: number) => number>(
	'int fcntl(int fd, int command, long argument)',
);
const sysExecve = bind<
	(path: CString, argv: ReadonlyArray<string | null>, envp: ReadonlyArray<string | null>) => number
>('int execve(const void *path, const char **argv, const char **envp)');

/** linux/fcntl.h */
const F_SETFD = 2;
const FD_CLOEXEC = 1;

/** Clears or sets FD_CLOEXEC. A descriptor without it is also inherited by every child process. */
export const setInheritable = (fd: number, isInheritable: boolean): 0 | Errno =>
	checkedStatus(sysFcntl(fd, F_SETFD, isInheritable ? 0 : FD_CLOEXEC));

/**
 * Replaces this process's program. All other threads are terminated, whatever they are doing.
 * @param argv The arguments, starting with the program's name.
 * @returns A negative errno; on success the call does not return.
 */
export const execve = (program: string, argv: readonly string[], env: NodeJS.ProcessEnv): number =>
	checked(
		sysExecve(
			cstring(program),
			[...argv, null],
			[...Object.entries(env).map(([name, value]) => `${name}=${value ?? ''}`), null],
		),
	);
