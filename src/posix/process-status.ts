/** What /proc says of a process. */
import {readFileSync} from 'node:fs';

/**
 * Reads a small file in the run directory or in /proc. Synchronously, without Node's thread pool: these reads at each turn of the loop were a third
 * of the work of an idle `hekafsd`.
 */
export const readOrNothing = (path: string): string => {
	try {
		return readFileSync(path, 'utf8');
	} catch {
		return '';
	}
};

/** From the third on: the second, the name in parentheses, may itself hold spaces and parentheses. proc_pid_stat(5). */
const fieldsOf = (text: string): readonly string[] => text.slice(text.lastIndexOf(')') + 2).split(' ');
const isDead = (state: string | undefined): boolean => state === 'Z' || state === 'X';

/** @param text content of /proc/PID/stat. @returns undefined for a process that has ended (zombie, dead) */
export const parseStartTicks = (text: string): string | undefined => {
	const fields = fieldsOf(text);
	return isDead(fields[0]) ? undefined : fields[19];
};

/** As `parseStartTicks`, of a process that may have ended. */
export const startTicksOf = (pid: number): string | undefined =>
	parseStartTicks(readOrNothing(`/proc/${pid}/stat`));

/** The start time tells a process from a later one with its number. */
export interface ProcessIdentity {
	readonly pid: number;
	/** Clock ticks since the boot, as /proc/PID/stat has them. */
	readonly startTicks: string;
}

export const identityOf = (pid: number): ProcessIdentity => ({pid, startTicks: startTicksOf(pid) ?? ''});

/** False as soon as its main thread has ended. */
export const isRunning = ({pid, startTicks}: ProcessIdentity): boolean => startTicksOf(pid) === startTicks;

/** Whether all threads of the process are gone. One that hangs in a mount outlives kill -9, and its call may still take effect. */
export const hasEnded = ({pid, startTicks}: ProcessIdentity): boolean => {
	const fields = fieldsOf(readOrNothing(`/proc/${pid}/stat`));
	const [state, threads, began] = [fields[0], fields[17], fields[19]];
	return began !== startTicks || (isDead(state) && Number(threads) <= 1);
};
