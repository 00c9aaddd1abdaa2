/** Memory and processor time of a process, from /proc. */
import {readdirSync, readFileSync, readlinkSync} from 'node:fs';
import {type Host} from '../native-tests/support/lab-host.ts';

/** Resident memory in MiB (`VmRSS`). @throws Error when the process has ended */
export const rssMib = (pid: number): number => {
	const found = /^VmRSS:\s+(\d+) kB$/m.exec(readFileSync(`/proc/${pid}/status`, 'latin1'));
	if (found === null) throw new Error(`process ${pid} has no VmRSS`);
	return Number(found[1]) / 1024;
};

/** USER_HZ of Linux. */
const TICKS_PER_S = 100;

/** Processor time of a process, of its threads and of the children that it has waited for, in ms. @throws Error when it has ended */
export const processorMs = (pid: number): number => {
	// Behind the name, which may hold anything: the fields from the third on; utime, stime, cutime and cstime are the 14th to the 17th.
	const fields = readFileSync(`/proc/${pid}/stat`, 'latin1').split(') ').at(-1)!.split(' ');
	const ticks = fields.slice(11, 15).reduce((total, field) => total + Number(field), 0);
	return (ticks * 1000) / TICKS_PER_S;
};

/** Argument of a process → the program that the table names. */
const PROGRAMS: ReadonlyArray<readonly [RegExp, string]> = [
	[/hekafsd\.js/, 'hekafsd'],
	[/^hekafsd-run/, 'helper'],
	[/--process-name brick/, 'brick'],
	[/--process-name fuse/, 'private mount'],
];

interface Process {
	readonly pid: number;
	readonly program: string;
}

/** The processes of a host that count. */
export const processesOf = (host: Host): readonly Process[] => {
	const own = readlinkSync(`/proc/${host.namespaces.initPid}/ns/pid`);
	return readdirSync('/proc').flatMap(name => {
		try {
			if (!/^\d+$/.test(name) || readlinkSync(`/proc/${name}/ns/pid`) !== own) return [];
			// It has the memory of hekafsd, which would count twice.
			if (readFileSync(`/proc/${name}/comm`, 'latin1') === 'hekafsd-anchor\n') return [];
			const command = readFileSync(`/proc/${name}/cmdline`, 'latin1').replaceAll('\0', ' ');
			// The lab runs each program below timeout(1), whose arguments name it.
			if (command.startsWith('timeout ')) return [];
			const program = PROGRAMS.find(([pattern]) => pattern.test(command))?.[1];
			return program === undefined ? [] : [{pid: Number(name), program}];
		} catch {
			// It has ended.
			return [];
		}
	});
};

/** The sum of a figure over the processes of one program. */
export const ofProgram = (
	processes: readonly Process[],
	program: string,
	of: (pid: number) => number,
): number => processes.filter(each => each.program === program).reduce((total, {pid}) => total + of(pid), 0);

/**
 * The sum of a figure over hekafsd and the helper that starts its programs.
 * @throws Error when one of them is not found: the sum would look better than it is
 */
export const withHelper = (processes: readonly Process[], of: (pid: number) => number): number =>
	['hekafsd', 'helper'].reduce((total, program) => {
		if (!processes.some(each => each.program === program))
			throw new Error(`no process of ${program} is found`);
		return total + ofProgram(processes, program, of);
	}, 0);
