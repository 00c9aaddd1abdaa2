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

/** @param text content of /proc/PID/stat. @returns undefined for a process that has ended (zombie, dead) */
export const parseStartTicks = (text: string): string | undefined => {
	// The second field, the name in parentheses, may itself hold spaces and parentheses. proc_pid_stat(5).
	const fields = text.slice(text.lastIndexOf(')') + 2).split(' ');
	const [state] = fields;
	return state === 'Z' || state === 'X' ? undefined : fields[19];
};

/** As `parseStartTicks`, of a process that may have ended. */
export const startTicksOf = (pid: number): string | undefined =>
	parseStartTicks(readOrNothing(`/proc/${pid}/stat`));
