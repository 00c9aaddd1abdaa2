/** Switches the whole process to another user. */
import {readdirSync, readFileSync} from 'node:fs';
import {errnoName, isErrno, systemError} from './errno.ts';
import {bind, checkedStatus} from './libc.ts';

const sysSetgroups = bind<(size: number, list: null) => number>(
	'int setgroups(size_t size, const void *list)',
);
const sysSetgid = bind<(gid: number) => number>('int setgid(unsigned int gid)');
const sysSetuid = bind<(uid: number) => number>('int setuid(unsigned int uid)');

/** Keeps libuv from starting a polling thread for io_uring. Pass it to a process that calls `switchUser`. */
export const NO_IO_URING = 'UV_USE_IO_URING=0';

/** Such a thread executes requests with the credentials that the process had when it created the ring. */
const hasIoUringPoller = (): boolean =>
	readdirSync('/proc/self/task').some(tid =>
		readFileSync(`/proc/self/task/${tid}/comm`, 'latin1').startsWith('iou-sqp'),
	);

const requireSuccess = (syscall: string, result: number): void => {
	const status = checkedStatus(result);
	if (isErrno(status)) throw systemError(errnoName(status), syscall);
};

/**
 * Permanently sets the user and group of all threads, and clears the supplementary groups. `process.setuid` is not
 * available in Debian 13's Node.js 20, which cannot tell whether its libuv uses io_uring.
 * @throws EPERM if the process is not root, or has an io_uring thread that would stay privileged.
 * @see IORING_SETUP_SQPOLL in io_uring_setup(2)
 */
export const switchUser = (uid: number, gid: number): void => {
	if (hasIoUringPoller()) throw systemError('EPERM', 'an io_uring thread would keep its privileges');
	requireSuccess('setgroups', sysSetgroups(0, null));
	requireSuccess('setgid', sysSetgid(gid));
	requireSuccess('setuid', sysSetuid(uid));
};
