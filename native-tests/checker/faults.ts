/** What breaks on a host, and how it is mended. */
import {setTimeout as delay} from 'node:timers/promises';
import {SETTLED_AFTER_MS} from '../../src/daemon/crash-recovery.ts';
import {type Cluster} from '../support/cluster.ts';
import {type Host} from '../support/lab-host.ts';
import {cutPower, fillDisk, makeRoom} from '../support/own-disk.ts';

/** What its command line contains. */
const PROCESSES = {
	brick: '--process-name brick',
	mount: '--process-name fuse',
	'self-heal daemon': '--process-name glustershd',
} as const;

export interface Faulty {
	readonly cluster: Cluster;
	readonly host: Host;
	/** How long it stays broken. */
	readonly holdMs: number;
	/** After a power cut: the clients of the host begin again. */
	readonly onReturn: () => Promise<void>;
}

/** hekafsd may have ended it meanwhile. */
const signal = (host: Host, pid: number, name: NodeJS.Signals): void => {
	try {
		host.signal(pid, name);
	} catch (error) {
		if (host.processes().some(process => process.pid === pid)) throw error;
	}
};

const kill =
	(name: keyof typeof PROCESSES) =>
	async ({host}: Faulty): Promise<void> => {
		for (const {pid} of host.processes(PROCESSES[name])) signal(host, pid, 'SIGKILL');
		return Promise.resolve();
	};

const stop =
	(name: keyof typeof PROCESSES) =>
	async ({host, holdMs}: Faulty): Promise<void> => {
		const pids = host.processes(PROCESSES[name]).map(({pid}) => pid);
		for (const pid of pids) signal(host, pid, 'SIGSTOP');
		await delay(holdMs);
		for (const pid of pids) signal(host, pid, 'SIGCONT');
	};

/** By name, as the report lists them. Each ends when what it broke can mend itself. */
export const FAULTS: Readonly<Record<string, (faulty: Faulty) => Promise<void>>> = {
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
		// When three in a row die sooner, the mount is given up on purpose (daemon/given-up.test.ts).
		await delay(SETTLED_AFTER_MS);
	},
	'full disk': async ({host, holdMs}) => {
		await fillDisk(host);
		await delay(holdMs);
		await makeRoom(host);
	},
	'cut off without a word': async ({host, holdMs}) => {
		await host.partition();
		await delay(holdMs);
		await host.healNet();
	},
	'power cut': async ({cluster, host, holdMs, onReturn}) => {
		await cutPower([host]);
		await delay(holdMs);
		await host.powerOn();
		await host.startGlusterd();
		await cluster.start(host);
		await onReturn();
	},
};
