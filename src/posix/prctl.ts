/** Process attributes that the kernel resets when the user ID changes. */
import {constants} from 'node:os';
import {bind, checked, type Int64} from './libc.ts';

const PR_SET_PDEATHSIG = 1;
const PR_SET_DUMPABLE = 4;

const sysPrctl = bind<(option: number, value: Int64) => number>('int prctl(int option, uint64_t value)');

/**
 * Has the kernel send SIGKILL to this process when its parent exits.
 * @returns 0 or a negative errno.
 * @see prctl(2)
 */
export const dieWithParent = (): number => checked(sysPrctl(PR_SET_PDEATHSIG, constants.signals.SIGKILL));

/**
 * Lets other processes with the same user and group IDs, such as this one's children, use `/proc/PID/fd`.
 * @returns 0 or a negative errno.
 * @see prctl(2)
 */
export const setDumpable = (): number => checked(sysPrctl(PR_SET_DUMPABLE, 1));
