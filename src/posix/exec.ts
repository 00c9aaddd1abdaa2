/** Replaces the program of this process: number, working directory, and descriptors that are to be kept stay. */
import {bind, checked, cstring, type CString} from './libc.ts';

const sysFcntl = bind<(fd: number, command: number, argument: number) => number>(
	'int fcntl(int fd, int command, long argument)',
);
const sysExecve = bind<
	(path: CString, argv: ReadonlyArray<string | null>, envp: ReadonlyArray<string | null>) => number
>('int execve(const void *path, const char **argv, const char **envp)');

/** linux/fcntl.h */
const F_SETFD = 2;
const FD_CLOEXEC = 1;

/** Says whether a descriptor outlives the next execve(2), in this process and in each that it starts. @returns 0 or a negative errno */
export const keepInExec = (fd: number, isKept: boolean): number =>
	checked(sysFcntl(fd, F_SETFD, isKept ? 0 : FD_CLOEXEC));

/**
 * Begins anew with another program. All threads end, whatever they do.
 * @param argv with the program's name first
 * @returns only when that fails: a negative errno
 */
export const execve = (program: string, argv: readonly string[], env: NodeJS.ProcessEnv): number =>
	checked(
		sysExecve(
			cstring(program),
			[...argv, null],
			[...Object.entries(env).map(([name, value]) => `${name}=${value ?? ''}`), null],
		),
	);
