/** Recognizes the threads of this process. */
import {bind} from './libc.ts';

const tgkill = bind<(pid: number, threadId: number, signal: number) => number>(
	'int tgkill(int tgid, int tid, int sig)',
);

/** Whether a thread belongs to this process. Signal 0 only checks that, and is cheaper than reading /proc. */
export const isOwnThread = (threadId: number): boolean => tgkill(process.pid, threadId, 0) === 0;
