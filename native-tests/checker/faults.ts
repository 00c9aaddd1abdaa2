/** The faults that the history checker injects. */
import {setTimeout as delay} from 'node:timers/promises';
import {STABLE_AFTER_MS} from '../../src/daemon/crash-recovery.ts';
import {type Cluster} from '../support/cluster.ts';
import {type Host} from '../support/lab-host.ts';
import {cutPower, fillDisk, freeDiskSpace} from '../support/loop-disk.ts';

/** A substring of each process's command line. */
const PROCESSES = {
	brick: '--process-name brick',
	mount: '--process-name fuse',
	'self-heal daemon': '--process-name glustershd',
} as const;

export interface FaultContext {
	readonly cluster: Cluster;
	readonly host: Host;
	/** Duration of the fault. */
	readonly holdMs: number;
	/** Restarts the host's client after a power cut. */
	readonly onPowerRestored: () => Promise<void>;
}

/** Sends a signal, tolerating that hekafsd may already have stopped the process. */
const signal = (host: Host, pid: number, name: NodeJS.Signals): void => {
	try {
		host.signal(pid, name);
	} catch (error) {
		if (host.processes().some(process => process.pid === pid)) throw error;
	}
};

const kill =
	(name: keyof typeof PROCESSES) =>
	async ({host}: FaultContext): Promise<void> => {
		for (const {pid} of host.processes(PROCESSES[name])) signal(host, pid, 'SIGKILL');
		return Promise.resolve();
	};

const stop =
	(name: keyof typeof PROCESSES) =>
	async ({host, holdMs}: FaultContext): Promise<void> => {
		const pids = host.processes(PROCESSES[name]).map(({pid}) => pid);
		for (const pid of pids) signal(host, pid, 'SIGSTOP');
		await delay(holdMs);
		for (const pid of pids) signal(host, pid, 'SIGCONT');
	};

/**
 * Faults by their name in the report. Each function returns once the cause is removed and the cluster can recover by
 * itself.
 */
export const FAULTS: Readonly<Record<string, (context: FaultContext) => Promise<void>>> = {
	'kill -9 of the brick': kill('brick'),
	'kill -9 of the mount': kill('mount'),
	'kill -9 of the self-heal daemon': kill('self-heal daemon'),
	'SIGSTOP of the brick': stop('brick'),
	'SIGSTOP of the mount': stop('mount'),
	'kill -9 of hekafsd': async ({cluster, host, holdMs}) => {
		const daemon = cluster.daemon(host);
		daemon.signal('SIGKILL');
		await daemon.exited;
		await delay(holdMs);
		await cluster.start(host);
		// After three crashes in quicker succession, the mount is deliberately abandoned (ADR-0080).
		await delay(STABLE_AFTER_MS);
	},
	'full disk': async ({host, holdMs}) => {
		await fillDisk(host);
		await delay(holdMs);
		await freeDiskSpace(host);
	},
	'network partition': async ({host, holdMs}) => {
		await host.partition();
		await delay(holdMs);
		await host.healNet();
	},
	'power cut': async ({cluster, host, holdMs, onPowerRestored}) => {
		await cutPower([host]);
		await delay(holdMs);
		await host.powerOn();
		await host.startGlusterd();
		await cluster.start(host);
		await onPowerRestored();
	},
};
