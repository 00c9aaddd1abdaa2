/** Reads `/proc` to list the processes of a PID namespace, with their PIDs inside and outside of it. */
import {readdirSync, readFileSync, readlinkSync} from 'node:fs';

export interface MachineProcess {
	/** PID in the process's own namespace. */
	readonly pid: number;
	/** PID in the machine's namespace, as `process.kill` needs it. */
	readonly outsidePid: number;
	/** State letter of proc(5): R running, S sleeping, D blocked, T stopped, Z zombie. */
	readonly state: string;
	readonly argv: readonly string[];
}

const readOrNull = <T>(read: () => T): T | null => {
	try {
		return read();
	} catch {
		return null; // The process has exited.
	}
};

const listNumericEntries = (directory: string): number[] =>
	(readOrNull(() => readdirSync(directory)) ?? []).filter(name => /^\d+$/.test(name)).map(Number);

/** Returns the PID namespace of a process, such as `pid:[4026532278]`, or null if the process has exited. */
export const readPidNamespace = (outsidePid: number): string | null =>
	readOrNull(() => readlinkSync(`/proc/${outsidePid}/ns/pid`));

/** Reads a process's entry in `/proc`. Returns null if the process has exited. */
export const readProcess = (outsidePid: number): MachineProcess | null =>
	readOrNull(() => {
		const status = readFileSync(`/proc/${outsidePid}/status`, 'utf8');
		// NSpid lists the PIDs from the outermost namespace to the innermost (proc(5), since Linux 4.1).
		const innerPid = /^NSpid:.*?(\d+)$/m.exec(status)?.[1];
		const commandLine = readFileSync(`/proc/${outsidePid}/cmdline`, 'utf8');
		return {
			pid: Number(innerPid ?? outsidePid),
			outsidePid,
			state: /^State:\s+(\S)/m.exec(status)?.[1] ?? '?',
			argv: commandLine.replace(/\0$/, '').split('\0'),
		};
	});

/** Describes a process for diagnostics, with one line per thread: its state and the top of its kernel stack. */
export const describeThreads = ({outsidePid, argv}: MachineProcess): string => {
	const threads = listNumericEntries(`/proc/${outsidePid}/task`).map(thread => {
		const read = (name: string): string =>
			readOrNull(() => readFileSync(`/proc/${outsidePid}/task/${thread}/${name}`, 'utf8').trim()) ?? '?';
		return `  ${thread} ${/^State:\s+(\S)/m.exec(read('status'))?.[1] ?? '?'} ${read('stack').split('\n').slice(0, 4).join(' ')}`;
	});
	return [`${outsidePid} ${argv.join(' ').slice(0, 120)}`, ...threads].join('\n');
};

/** Lists the processes of a PID namespace. Zombies are included, with an empty command line. */
export const listNamespaceProcesses = (pidNamespace: string): MachineProcess[] =>
	listNumericEntries('/proc')
		.filter(pid => readPidNamespace(pid) === pidNamespace)
		.map(readProcess)
		.filter(entry => entry !== null);

/** Lists the PIDs of a process's children, in the machine's namespace. */
export const listChildPids = (outsidePid: number): number[] =>
	listNumericEntries('/proc').filter(pid => {
		// The parent PID is the second field after the parenthesized command name (proc(5), stat).
		const stat = readOrNull(() => readFileSync(`/proc/${pid}/stat`, 'utf8'));
		return stat !== null && Number(stat.slice(stat.lastIndexOf(')') + 2).split(' ')[1]) === outsidePid;
	});
