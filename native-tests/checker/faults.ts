/** The faults that the history checker injects. */
import {readFileSync, rmSync, writeFileSync} from 'node:fs';
import {join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {STABLE_AFTER_MS} from '../../src/daemon/crash-recovery.ts';
import {queryControl} from '../../src/http/control-client.ts';
import {type Cluster} from '../support/cluster.ts';
import {type Host} from '../support/lab-host.ts';
import {cutPower, fillDisk, freeDiskSpace} from '../support/loop-disk.ts';
import {waitFor} from '../support/wait-for.ts';
import {readHistory} from './history.ts';
import {CYCLE_MS, FILES, readClockUs} from './workload.ts';

/** A writer withdraws its announcement about 200 ms after its last change, so it is still announced at this age. */
const ANNOUNCED_US = 100_000;
/** Other nodes remove an announcement after 15 s. Half of the writer faults are extended to outlast that. */
const LONG_HOLD = {fromMs: 4000, extraMs: 12_000} as const;
/** How long a fault waits for an announcement or a lease. There is neither while another fault prevents it. */
const PRECONDITION_WAIT_MS = 30_000;
/** How long a reader keeps reading continuously after SIGCONT. */
const READ_AFTER_RESUME_MS = 1000;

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
	/** Restarts the host's clients after a power cut. */
	readonly onPowerRestored: () => Promise<void>;
	/** Records that hekafsd was killed after `fromUs` (see `readClockUs`), and that a new one runs now. */
	readonly onRestarted: (fromUs: number) => void;
	/** Records that the fault was not injected, because its precondition did not come true. */
	readonly onSkipped: () => void;
	/** Runs an action during which no other fault starts. */
	readonly withFaultsPaused: <T>(action: () => Promise<T>) => Promise<T>;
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

const killDaemon = async ({cluster, host, holdMs, onRestarted}: FaultContext): Promise<void> => {
	const daemon = cluster.daemon(host);
	const fromUs = readClockUs();
	daemon.signal('SIGKILL');
	await daemon.exited;
	await delay(holdMs);
	await cluster.start(host);
	onRestarted(fromUs);
	// After three crashes in quicker succession, the mount is deliberately abandoned (ADR-0080).
	await delay(STABLE_AFTER_MS);
};

const stopDaemon = async ({cluster, host, holdMs}: FaultContext): Promise<void> => {
	cluster.daemon(host).signal('SIGSTOP');
	await delay(holdMs);
	cluster.daemon(host).signal('SIGCONT');
};

/** Creates one of the clients' control files on a host. Disposal removes it. */
const createControlFile = (host: Host, file: string): Disposable => {
	writeFileSync(join(host.directory, file), '');
	return {[Symbol.dispose]: () => rmSync(join(host.directory, file))};
};

/** Resolves with true as soon as the condition holds, and with false if it does not hold in time. */
const waitForPrecondition = async (condition: () => boolean | Promise<boolean>): Promise<boolean> =>
	waitFor(condition, {what: 'the precondition', deadlineMs: PRECONDITION_WAIT_MS, intervalMs: 20}).catch(
		() => false,
	);

/** Whether a change on the host was acknowledged so recently that the host must still be announced. */
const isAnnounced = (host: Host): boolean => {
	const lines = readFileSync(join(host.directory, FILES.writerLedger), 'utf8').split('\n');
	return readHistory(lines.slice(-4).join('\n')).some(
		({result, returnedUs}) => result === 'done' && readClockUs() - returnedUs < ANNOUNCED_US,
	);
};

/** Makes the host write continuously, and injects a fault in the midst of the writes. */
const whileAnnounced =
	(fault: (context: FaultContext) => Promise<void>) =>
	async (context: FaultContext): Promise<void> => {
		const {host, holdMs, onSkipped} = context;
		using _writing = createControlFile(host, FILES.writeContinuously);
		const extraMs = holdMs > LONG_HOLD.fromMs ? LONG_HOLD.extraMs : 0;
		if (await waitForPrecondition(() => isAnnounced(host)))
			await fault({...context, holdMs: holdMs + extraMs});
		else onSkipped();
	};

/**
 * Returns how many read requests a host's current hekafsd has served, by the `source` label of `hekafs_reads_total`.
 * @throws Error if hekafsd does not respond.
 */
export const fetchReadCounts = async ({namespaces}: Host): Promise<ReadonlyMap<string, number>> => {
	const socketPath = `/proc/${namespaces.initPid}/root/run/hekafs/control.sock`;
	const metrics = await queryControl('/metrics', {socketPath});
	const samples = metrics.matchAll(/^hekafs_reads_total\{.*source="(\w+)".*\} (\d+)/gm);
	return new Map([...samples].map(([, source, count]) => [source!, Number(count)]));
};

/** Returns a condition that holds if the host has served reads since the previous call, all of them under a lease. */
const createLeaseCondition = (host: Host): (() => Promise<boolean>) => {
	let previous: ReadonlyMap<string, number> | undefined;
	return async () => {
		const before = previous;
		const now = await fetchReadCounts(host);
		previous = now;
		const hasGrown = (source: string): boolean =>
			before !== undefined && (now.get(source) ?? 0) > (before.get(source) ?? 0);
		return (hasGrown('mirror') || hasGrown('lease')) && !hasGrown('uncached');
	};
};

/** Makes the host read continuously, and stops its hekafsd once the reads are served under a lease. */
const stopLeaseHolder = async (context: FaultContext): Promise<void> => {
	const {host, holdMs, onSkipped, withFaultsPaused} = context;
	using _reading = createControlFile(host, FILES.readContinuously);
	// No lease is granted while a server is down or heals are pending.
	if (await withFaultsPaused(async () => waitForPrecondition(createLeaseCondition(host)))) {
		// The extra cycle lets the other nodes replace their registers, so a lease that survived would give stale reads.
		await stopDaemon({...context, holdMs: holdMs + CYCLE_MS});
		await delay(READ_AFTER_RESUME_MS);
	} else onSkipped();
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
	'kill -9 of hekafsd': killDaemon,
	'kill -9 of an announced writer': whileAnnounced(killDaemon),
	'SIGSTOP of an announced writer': whileAnnounced(stopDaemon),
	'SIGSTOP of a lease holder': stopLeaseHolder,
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
	'power cut': async ({cluster, host, holdMs, onPowerRestored, onRestarted}) => {
		const fromUs = readClockUs();
		await cutPower([host]);
		await delay(holdMs);
		await host.powerOn();
		await host.startGlusterd();
		await cluster.start(host);
		onRestarted(fromUs);
		await onPowerRestored();
	},
};
