/**
 * Measures the CPU time of a job with a cgroup. getrusage(2) would miss the lab hosts, because the kernel discards the
 * times of the processes that die with their PID namespace.
 */
import {mkdtempSync, readFileSync, rmdirSync} from 'node:fs';
import {join} from 'node:path';
import {waitFor} from '../support/wait-for.ts';

export interface CpuMeter extends AsyncDisposable {
	/** The prefix of a command whose processes are measured, until they move to another cgroup. */
	readonly prefix: readonly string[];
	/** Returns the CPU time so far, in seconds. */
	read(): number;
}

const NO_METER: CpuMeter = {prefix: [], read: () => 0, [Symbol.asyncDispose]: async () => Promise.resolve()};

/**
 * Creates a cgroup below that of this process. Disposal removes it.
 * @returns A meter that stays at 0 if the machine has no cgroup v2, or does not let this user create one.
 * @see cgroups(7)
 */
export const createCpuMeter = (): CpuMeter => {
	const top = /^(?:\S+ ){4}(\S+) .* - cgroup2 /m.exec(readFileSync('/proc/self/mountinfo', 'utf8'))?.[1];
	if (top === undefined) return NO_METER;
	const own = /^0::(.*)/m.exec(readFileSync('/proc/self/cgroup', 'utf8'))?.[1] ?? '/';
	let group: string;
	try {
		group = mkdtempSync(join(top, own, 'hekafs-job-'));
	} catch (error) {
		if (/^(EACCES|EPERM|EROFS|ENOENT)$/.test((error as NodeJS.ErrnoException).code ?? '')) return NO_METER;
		throw error;
	}
	return {
		prefix: ['sh', '-c', '{ echo $$ >"$0/cgroup.procs"; } 2>/dev/null; exec "$@"', group],
		read: () => Number(/^usage_usec (\d+)/m.exec(readFileSync(join(group, 'cpu.stat'), 'utf8'))![1]) / 1e6,
		async [Symbol.asyncDispose]() {
			// Killed processes leave a moment later. If one stays, run-tests reports it as a leftover.
			const remove = (): boolean => {
				rmdirSync(group);
				return true;
			};
			await waitFor(remove, {what: 'the cgroup is empty', deadlineMs: 5000}).catch(() => undefined);
		},
	};
};
