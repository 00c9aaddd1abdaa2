/** Reads the memory and CPU time of processes from /proc. */
import {readdirSync, readFileSync, readlinkSync} from 'node:fs';
import {setTimeout as delay} from 'node:timers/promises';
import {type Host} from '../native-tests/support/lab/lab-host.ts';

const readStatusMib = (pid: number, field: string): number => {
	const match = new RegExp(`^${field}:\\s+(\\d+) kB$`, 'm').exec(
		readFileSync(`/proc/${pid}/status`, 'latin1'),
	);
	if (match === null) throw new Error(`process ${pid} has no ${field}`);
	return Number(match[1]) / 1024;
};

/**
 * Returns a process's resident memory in MiB.
 * @throws Error if the process has exited.
 */
export const readRssMib = (pid: number): number => readStatusMib(pid, 'VmRSS');

/** Like `readRssMib`, without the pages of files, which the kernel can drop. */
export const readAnonymousMib = (pid: number): number => readStatusMib(pid, 'RssAnon');

/** USER_HZ of Linux. */
const TICKS_PER_S = 100;

/**
 * Returns the CPU time of a process, its threads and its reaped children, in milliseconds.
 * @throws Error if the process has exited.
 */
export const readCpuMs = (pid: number): number => {
	// The command name may contain anything, so parsing starts after it, at field 3. utime, stime, cutime and cstime are
	// fields 14 to 17.
	const fields = readFileSync(`/proc/${pid}/stat`, 'latin1').split(') ').at(-1)!.split(' ');
	const ticks = fields.slice(11, 15).reduce((total, field) => total + Number(field), 0);
	return (ticks * 1000) / TICKS_PER_S;
};

/** Maps a command-line pattern to the program's name in the tables. */
const PROGRAMS: ReadonlyArray<readonly [RegExp, string]> = [
	[/hekafsd\.js/, 'hekafsd'],
	// A waking launcher has yet to set its title.
	[/^hekafsd-run|launcher-process\.js/, 'helper'],
	[/--process-name brick/, 'brick'],
	[/--process-name fuse/, 'private mount'],
];

interface Process {
	readonly pid: number;
	readonly program: string;
}

const readCommand = (pid: string): string =>
	readFileSync(`/proc/${pid}/cmdline`, 'latin1').replaceAll('\0', ' ');

/** Lists a host's HekaFS and GlusterFS processes. */
export const listHostProcesses = (host: Host): readonly Process[] => {
	const pidNamespace = readlinkSync(`/proc/${host.namespaces.initPid}/ns/pid`);
	return readdirSync('/proc').flatMap(name => {
		try {
			if (!/^\d+$/.test(name) || readlinkSync(`/proc/${name}/ns/pid`) !== pidNamespace) return [];
			// The state holder shares hekafsd's memory, which would be counted twice.
			if (/^hekafsd-(holder|anchor)$/m.test(readFileSync(`/proc/${name}/comm`, 'latin1'))) return [];
			const command = readCommand(name);
			// Between fork(2) and execve(2), a subprocess has the command line of its parent.
			const parent = /^PPid:\s+(\d+)$/m.exec(readFileSync(`/proc/${name}/status`, 'latin1'))![1]!;
			if (command === readCommand(parent)) return [];
			// The lab runs each program under timeout(1), whose arguments would match too.
			if (command.startsWith('timeout ')) return [];
			const program = PROGRAMS.find(([pattern]) => pattern.test(command))?.[1];
			return program === undefined ? [] : [{pid: Number(name), program}];
		} catch {
			// The process has exited.
			return [];
		}
	});
};

/** Sums a metric over the processes of one program. */
const sumForProgram = (
	processes: readonly Process[],
	program: string,
	metric: (pid: number) => number,
): number =>
	processes.filter(each => each.program === program).reduce((total, {pid}) => total + metric(pid), 0);

/**
 * Sums a metric over hekafsd and its launcher.
 * @throws Error if one of them is not found, since the sum would then be too low.
 */
export const sumWithLauncher = (processes: readonly Process[], metric: (pid: number) => number): number =>
	['hekafsd', 'helper'].reduce((total, program) => {
		if (!processes.some(each => each.program === program)) throw new Error(`no ${program} process was found`);
		return total + sumForProgram(processes, program, metric);
	}, 0);

/** After this time without a request a node counts as idle (src/heal/controller-state.ts). */
export const IDLE_MS = 15_000;

/** One host's CPU time in milliseconds per second, and its memory in MiB. */
export interface Cost {
	readonly daemon: number;
	readonly mount: number;
	readonly brick: number;
	readonly mib: number;
}

/** Returns the machine's total and idle CPU time since boot, in ticks. */
const readMachineTimes = (): {readonly all: number; readonly idle: number} => {
	const ticks = /^cpu +(.*)$/m
		.exec(readFileSync('/proc/stat', 'latin1'))![1]!
		.split(' ')
		.slice(0, 8)
		.map(Number);
	return {all: ticks.reduce((sum, each) => sum + each, 0), idle: ticks[3]! + ticks[4]!};
};

/** Returns the cost of each host, and the busy fraction of the machine from 0 to 1. */
export const measureCosts = async (
	hosts: readonly Host[],
	seconds: number,
): Promise<{readonly costs: readonly Cost[]; readonly busy: number}> => {
	const processes = hosts.map(listHostProcesses);
	const readCpuTimes = (): ReadonlyArray<readonly number[]> =>
		processes.map(each => [
			sumWithLauncher(each, readCpuMs),
			...['private mount', 'brick'].map(program => sumForProgram(each, program, readCpuMs)),
		]);
	const before = readCpuTimes();
	const machine = readMachineTimes();
	const startMs = performance.now();
	await delay(seconds * 1000);
	const elapsedS = (performance.now() - startMs) / 1000;
	const {all, idle} = readMachineTimes();
	const costs = readCpuTimes().map((times, host) => {
		const [daemon, mount, brick] = times.map((ms, i) => (ms - before[host]![i]!) / elapsedS);
		return {
			daemon: daemon!,
			mount: mount!,
			brick: brick!,
			mib: sumWithLauncher(processes[host]!, readRssMib),
		};
	});
	return {costs, busy: 1 - (idle - machine.idle) / (all - machine.all)};
};
