/**
 * Changes the filesystem credentials of the calling thread only, using calls that glibc does not broadcast to all
 * threads.
 */
import {Errno, isErrno} from './errno.ts';
import {bind, bindSyscall} from './libc.ts';

const sysSetfsuid = bind<(uid: number) => number>('int setfsuid(unsigned int uid)');
const sysSetfsgid = bind<(gid: number) => number>('int setfsgid(unsigned int gid)');
const sysSetgroups = bindSyscall<[size: number, list: Uint32Array]>(
	'setgroups',
	'int64_t size, const void *list',
);

/**
 * Sets the uid for this thread's permission checks and new files. A nonzero uid also drops the thread's file
 * capabilities, and returning to 0 restores them (capabilities(7)). The call cannot report failure.
 * @returns The previous uid.
 */
export const setfsuid = (uid: number): number => sysSetfsuid(uid);

/** Like `setfsuid`, for the group; call this one first. Returns the previous gid. */
export const setfsgid = (gid: number): number => sysSetfsgid(gid);

/**
 * Sets this thread's supplementary groups with the raw system call, because glibc's setgroups changes all threads.
 * @param groups Only the first 64 are used.
 */
export const setThreadGroups = (groups: readonly number[]): 0 | Errno => {
	const list = Uint32Array.from(groups.slice(0, 64));
	const result = sysSetgroups(list.length, list);
	return isErrno(result) ? result : 0;
};
