/** The faults that the history checker injects. */
import {readFileSync, rmSync, writeFileSync} from 'node:fs';
import {join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {STABLE_AFTER_MS} from '../../src/daemon/crash-recovery.ts';
import {queryControl} from '../../src/http/control-client.ts';
import {type Cluster, waitForSentinel} from '../support/cluster.ts';
import {freezeDisk, makeDiskFail, makeDiskReadOnly, slowDownDisk} from '../support/disk-faults.ts';
import {type Host} from '../support/lab-host.ts';
import {flapLink, loseSomePackets} from '../support/link-faults.ts';
import {cutPower, fillDisk, freeDiskSpace} from '../support/loop-disk.ts';
import {waitFor} from '../support/wait-for.ts';
import {damageReplica} from './damaged-replica.ts';
import {readHistory} from './history.ts';
import {CYCLE_MS, FILES, readClockUs} from './workload.ts';

/** A writer withdraws its announcement about 200 ms after its last change, so it is still announced at this age. */
const ANNOUNCED_US = 100_000;
/**
 * Other nodes try to remove an announcement after 15 s. Half of the stops are extended to outlast that. A kill is not:
 * on a busy machine, the next hekafsd would miss the 30 s within which it must take over the mount.
 */
const LONG_HOLD = {fromMs: 4000, extraMs: 12_000} as const;
/** How long a fault waits for an announcement or a lease. There is neither while another fault prevents it. */
const PRECONDITION_WAIT_MS = 30_000;
/** How long a fault that needs a healthy cluster waits for the previous faults to end and to be healed. */
const HEALTHY_WAIT_MS = 120_000;
/** Added to the duration of disk and link faults, so that some last long enough for the server to withdraw. */
const DISK_EXTRA_MS = 3000;
const LINK_EXTRA_MS = 20_000;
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
	/** Records a violation that the fault itself has observed. */
	readonly onViolation: (text: string) => void;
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

const stopDaemonLonger = async (context: FaultContext): Promise<void> => {
	const {holdMs} = context;
	await stopDaemon({...context, holdMs: holdMs + (holdMs > LONG_HOLD.fromMs ? LONG_HOLD.extraMs : 0)});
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
		const {host, onSkipped} = context;
		using _writing = createControlFile(host, FILES.writeContinuously);
		if (await waitForPrecondition(() => isAnnounced(host))) await fault(context);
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
	// No lease is granted while a server is down or heals are pending.
	const reading = await withFaultsPaused(async () => {
		await waitForSentinel(host, 'healthy', true, HEALTHY_WAIT_MS).catch(() => undefined);
		const file = createControlFile(host, FILES.readContinuously);
		return {file, hasLease: await waitForPrecondition(createLeaseCondition(host))};
	});
	using _reading = reading.file;
	if (reading.hasLease) {
		// The extra cycle lets the other nodes replace their registers, so a lease that survived would give stale reads.
		await stopDaemon({...context, holdMs: holdMs + CYCLE_MS});
		await delay(READ_AFTER_RESUME_MS);
	} else onSkipped();
};

const cyclePower = async ({
	cluster,
	host,
	holdMs,
	onPowerRestored,
	onRestarted,
}: FaultContext): Promise<void> => {
	const fromUs = readClockUs();
	await cutPower([host]);
	await delay(holdMs);
	await host.powerOn();
	await host.startGlusterd();
	await cluster.start(host);
	onRestarted(fromUs);
	await onPowerRestored();
};

/** Holds a fault that disposal ends. */
const whileInjected =
	(inject: (host: Host) => AsyncDisposable | Promise<AsyncDisposable>, extraMs: number) =>
	async ({host, holdMs}: FaultContext): Promise<void> => {
		await using _fault = await inject(host);
		await delay(holdMs + extraMs);
	};

/** Holds a fault that only a fresh mount of the disk ends. */
const untilRebooted =
	(inject: (host: Host) => Promise<void>) =>
	async (context: FaultContext): Promise<void> => {
		await inject(context.host);
		await delay(context.holdMs + DISK_EXTRA_MS);
		await cyclePower({...context, holdMs: 0});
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
	'SIGSTOP of an announced writer': whileAnnounced(stopDaemonLonger),
	'SIGSTOP of a lease holder': stopLeaseHolder,
	'damaged replica': damageReplica,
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
	'power cut': cyclePower,
	'stalled disk': whileInjected(freezeDisk, DISK_EXTRA_MS),
	'slow disk': whileInjected(slowDownDisk, DISK_EXTRA_MS),
	'read-only disk': untilRebooted(makeDiskReadOnly),
	'failing disk': untilRebooted(makeDiskFail),
	'packet loss': whileInjected(loseSomePackets, LINK_EXTRA_MS),
	'flapping link': whileInjected(flapLink, LINK_EXTRA_MS),
};
