/** Reads the state and identity of processes from /proc. */
import {readFileSync} from 'node:fs';
import {ignoreSystemError} from './errno.ts';

/**
 * Reads a small file in /proc or the run directory. It is synchronous because, through the thread pool, these reads on
 * each tick of the control loop were a third of an idle hekafsd's work.
 * @returns An empty string if the file cannot be read.
 */
export const readFileOrEmpty = (path: string): string =>
	ignoreSystemError(() => readFileSync(path, 'utf8')) ?? '';

/**
 * Splits /proc/PID/stat from the third field on. The second, the name, may contain spaces and parentheses
 * (proc_pid_stat(5)).
 */
const splitStatFields = (text: string): readonly string[] => text.slice(text.lastIndexOf(')') + 2).split(' ');
const isDead = (state: string | undefined): boolean => state === 'Z' || state === 'X';

/**
 * Extracts a process's start time, in clock ticks since boot.
 * @param text The content of /proc/PID/stat.
 * @returns undefined for a zombie or dead process.
 */
export const parseStartTicks = (text: string): string | undefined => {
	const fields = splitStatFields(text);
	return isDead(fields[0]) ? undefined : fields[19];
};

/** Reads a process's start time, in clock ticks since boot; undefined if the process has exited. */
export const readStartTicks = (pid: number): string | undefined =>
	parseStartTicks(readFileOrEmpty(`/proc/${pid}/stat`));

/** Identifies a process. The start time distinguishes it from a later process that reuses the PID. */
export interface ProcessIdentity {
	readonly pid: number;
	/** Clock ticks since boot, from /proc/PID/stat. */
	readonly startTicks: string;
}

/** Reads the identity of a process. `startTicks` is empty if the process has exited. */
export const identifyProcess = (pid: number): ProcessIdentity => ({
	pid,
	startTicks: readStartTicks(pid) ?? '',
});

/** Whether the process's main thread is alive. */
export const isRunning = ({pid, startTicks}: ProcessIdentity): boolean => readStartTicks(pid) === startTicks;

/**
 * Whether all threads of the process are gone. A thread that hangs in a mount survives SIGKILL, and its call may still
 * take effect.
 */
export const hasExited = ({pid, startTicks}: ProcessIdentity): boolean => {
	const fields = splitStatFields(readFileOrEmpty(`/proc/${pid}/stat`));
	const [state, threads, actualStartTicks] = [fields[0], fields[17], fields[19]];
	return actualStartTicks !== startTicks || (isDead(state) && Number(threads) <= 1);
};
