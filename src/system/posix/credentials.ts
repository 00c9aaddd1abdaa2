/**
 * Changes the filesystem credentials of the calling thread only, using calls that glibc does not broadcast to all
 * threads.
 */
import {Errno} from './errno.ts';
import {bind, checked, checkedStatus, syscallNumber, type Int64} from './libc.ts';

const sysSetfsuid = bind<(uid: number) => number>('int setfsuid(unsigned int uid)');
const sysSetfsgid = bind<(gid: number) => number>('int setfsgid(unsigned int gid)');
const sysSyscall = bind<(number: Int64, size: Int64, list: Buffer | null) => Int64>(
	'int64_t syscall(int64_t number, int64_t size, const void *list)',
);
const sysSyscall0 = bind<(number: Int64) => Int64>('int64_t syscall(int64_t number)');

/**
 * Sets the uid for this thread's permission checks and new files. A nonzero uid also drops the thread's file
 * capabilities, and returning to 0 restores them (capabilities(7)). The call cannot report failure.
 * @returns The previous uid.
 */
export const setfsuid = (uid: number): number => sysSetfsuid(uid);

/** Like `setfsuid`, for the group; call this one first. Returns the previous gid. */
export const setfsgid = (gid: number): number => sysSetfsgid(gid);

const groupsBuffer = Buffer.alloc(4 * 64);

/**
 * Sets this thread's supplementary groups with the raw system call, because glibc's setgroups changes all threads.
 * @param groups Only the first 64 are used.
 */
export const setThreadGroups = (groups: readonly number[]): 0 | Errno => {
	const number = syscallNumber('setgroups');
	if (number === undefined) return Errno.ENOSYS;
	const count = Math.min(groups.length, 64);
	for (let i = 0; i < count; i++) groupsBuffer.writeUInt32LE(groups[i]!, i * 4);
	return checkedStatus(sysSyscall(number, count, groupsBuffer));
};

/** Returns the calling thread's ID, as listed in /proc/PID/task. */
export const gettid = (): number => {
	const number = syscallNumber('gettid');
	return number === undefined ? Errno.ENOSYS : checked(sysSyscall0(number));
};
