/** Reads the state and identity of processes from /proc. */
import {readFileSync} from 'node:fs';

/**
 * Reads a small file in /proc or the run directory. It is synchronous because, through the thread pool, these reads on
 * each tick of the control loop were a third of an idle hekafsd's work.
 * @returns An empty string on any error.
 */
export const readOrNothing = (path: string): string => {
	try {
		return readFileSync(path, 'utf8');
	} catch {
		return '';
	}
};

/**
 * Splits /proc/PID/stat from the third field on. The second, the name, may contain spaces and parentheses
 * (proc_pid_stat(5)).
 */
const fieldsOf = (text: string): readonly string[] => text.slice(text.lastIndexOf(')') + 2).split(' ');
const isDead = (state: string | undefined): boolean => state === 'Z' || state === 'X';

/**
 * Extracts a process's start time, in clock ticks since boot.
 * @param text The content of /proc/PID/stat.
 * @returns undefined for a zombie or dead process.
 */
export const parseStartTicks = (text: string): string | undefined => {
	const fields = fieldsOf(text);
	return isDead(fields[0]) ? undefined : fields[19];
};

/** Reads a process's start time, in clock ticks since boot; undefined if the process has exited. */
export const startTicksOf = (pid: number): string | undefined =>
	parseStartTicks(readOrNothing(`/proc/${pid}/stat`));

/** Identifies a process. The start time distinguishes it from a later process that reuses the PID. */
export interface ProcessIdentity {
	readonly pid: number;
	/** Clock ticks since boot, from /proc/PID/stat. */
	readonly startTicks: string;
}

/** Reads the identity of a process. `startTicks` is empty if the process has exited. */
export const identityOf = (pid: number): ProcessIdentity => ({pid, startTicks: startTicksOf(pid) ?? ''});

/** Whether the process's main thread is alive. */
export const isRunning = ({pid, startTicks}: ProcessIdentity): boolean => startTicksOf(pid) === startTicks;

/**
 * Whether all threads of the process are gone. A thread that hangs in a mount survives SIGKILL, and its call may still
 * take effect.
 */
export const hasEnded = ({pid, startTicks}: ProcessIdentity): boolean => {
	const fields = fieldsOf(readOrNothing(`/proc/${pid}/stat`));
	const [state, threads, began] = [fields[0], fields[17], fields[19]];
	return began !== startTicks || (isDead(state) && Number(threads) <= 1);
};
