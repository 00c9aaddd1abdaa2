/** A set of Linux namespaces (net, mount, pid, uts, ipc) that lives exactly as long as its init process. */
import {execa} from 'execa';
import {
	listChildPids,
	type MachineProcess,
	readPidNamespace,
	listNamespaceProcesses,
	describeThreads,
} from './machine-processes.ts';
import {waitFor} from '../wait-for.ts';

export interface Namespaces {
	/** PID of the init process in the machine's namespace. */
	readonly initPid: number;
	/** The `nsenter` prefix that runs a command in all the namespaces, with working directory `/`. */
	readonly enter: readonly string[];
	/** The `nsenter` prefix for the network namespace only. The command sees the machine's files and `/proc`. */
	readonly enterNetwork: readonly string[];
	/** Whether init still runs. */
	alive(): boolean;
	processes(): MachineProcess[];
	/** Kills every process inside with SIGKILL and waits until they are gone. Throws if one remains. */
	end(): Promise<void>;
}

// Bash as init reaps orphaned daemons.
const INIT_LOOP = `
echo ready
exec >&- 2>&-
trap 'exit 0' TERM
while :; do sleep 1000000 & wait $!; done`;

/**
 * Starts namespaces whose init runs a bash script and then sleeps. They never outlive the calling process: the
 * parent-death signal kills `unshare`, which kills init.
 * @param args Passed to `setup` as $1, $2 and so on.
 * @param logFile Receives the standard error of `setup`.
 * @throws Error if the setup fails.
 */
export const startNamespaces = async (
	setup: string,
	args: readonly string[],
	logFile: string,
): Promise<Namespaces> => {
	const unshare = execa(
		'setpriv',
		[
			...['--pdeathsig', 'KILL', 'unshare', '--net', '--mount', '--pid', '--uts', '--ipc', '--fork'],
			...['--kill-child=KILL', '--mount-proc', '--propagation', 'private'],
			...['bash', '-c', `set -e\n${setup}\nset +e${INIT_LOOP}`, 'init', ...args],
		],
		{stdin: 'ignore', stdout: 'pipe', stderr: {file: logFile}, reject: false, buffer: false, detached: true},
	);
	let exited = false;
	const hasExited = (): boolean => exited;
	const ended = unshare.then(() => {
		exited = true;
	});
	let output = '';
	unshare.stdout.setEncoding('utf8').on('data', (text: string) => (output += text));
	await waitFor(() => output.includes('ready') || hasExited(), {
		what: `init is ready (see ${logFile})`,
		intervalMs: 5,
	});
	const initPid = hasExited() ? undefined : listChildPids(unshare.pid!)[0];
	const pidNamespace = initPid === undefined ? null : readPidNamespace(initPid);
	if (initPid === undefined || pidNamespace === null) {
		throw new Error(`cannot set up the namespaces; see ${logFile}`);
	}
	return {
		initPid,
		enter: ['nsenter', '-t', String(initPid), '-m', '-n', '-u', '-i', '-p', '--wd=/', '--'],
		enterNetwork: ['nsenter', '-t', String(initPid), '-n', '--'],
		alive: () => !hasExited() && readPidNamespace(initPid) === pidNamespace,
		processes: () => listNamespaceProcesses(pidNamespace),
		end: async () => {
			// The kernel kills every process in a PID namespace before its init is reaped (pid_namespaces(7)). It then
			// reuses the namespace's number, so a process with that number may belong to another lab.
			if (!hasExited() && readPidNamespace(initPid) === pidNamespace) process.kill(initPid, 'SIGKILL');
			await waitFor(() => hasExited() && readPidNamespace(initPid) !== pidNamespace, {
				what: `no process is left in ${pidNamespace}`,
				intervalMs: 10,
			}).catch((error: unknown) => {
				throw new Error(
					`remaining processes:\n${listNamespaceProcesses(pidNamespace).map(describeThreads).join('\n')}`,
					{
						cause: error,
					},
				);
			});
			await ended;
		},
	};
};
