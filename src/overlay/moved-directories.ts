/**
 * Lets rename(2) reach a directory that another node has moved to another parent. The kernel allows one dentry per
 * directory inode, and moves it when a lookup finds the inode elsewhere. That needs the filesystem's rename mutex, which
 * a rename between directories already holds during its own lookups, so it fails with ESTALE (`__d_unalias` in
 * fs/dcache.c). Only then does the directory get a second inode, because watches and locks stay with the first.
 */
import {syscallNumber} from '../system/posix/libc.ts';
import {readFileOrEmpty} from '../system/posix/process-status.ts';
import {pause} from './guard.ts';

const RENAME_CALLS = new Set((['rename', 'renameat', 'renameat2'] as const).map(syscallNumber));
const RUNNING_TRIES = 20;

/**
 * Whether a thread may be inside rename(2).
 * @param threadId From a FUSE request that the thread waits for.
 * @returns True also if that cannot be determined, as for a thread in another PID namespace.
 * @see proc_pid_syscall(5)
 */
export const mayBeRenaming = (threadId: number): boolean => {
	const path = `/proc/${threadId}/syscall`;
	let text = readFileOrEmpty(path);
	// The request can arrive before its thread has gone to sleep.
	for (let i = 0; i < RUNNING_TRIES && text.startsWith('running'); i++) {
		pause(1);
		text = readFileOrEmpty(path);
	}
	const number = Number.parseInt(text, 10);
	return Number.isNaN(number) || RENAME_CALLS.has(number);
};
