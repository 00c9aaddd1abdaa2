/** The faults that the consistency checker injects. */
import {readFileSync} from 'node:fs';
import {join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {STABLE_AFTER_MS} from '../../src/daemon/takeover.ts';
import {type Cluster, fetchStatus, waitForSentinel} from '../support/cluster/cluster.ts';
import {freezeDisk, makeDiskFail, makeDiskReadOnly, slowDownDisk} from '../support/faults/disk-faults.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {flapLink, losePacketsFrom, loseSomePackets} from '../support/faults/link-faults.ts';
import {cutPower, fillDisk, freeDiskSpace} from '../support/faults/loop-disk.ts';
import {becomesTrue, createControlFile, servesFrom} from './client-control.ts';
import {damageReplica} from './damaged-replica.ts';
import {blocksWrites, dropsPackets, failsToWrite, receivesNothing} from './fault-effects.ts';
import {parseLedger} from './ledger.ts';
import {stallBrickThreads} from './stalled-threads.ts';
import {CYCLE_MS, FILES, readClockUs} from './workload.ts';

/** A writer withdraws its announcement about 200 ms after its last change, so it is still announced at this age. */
const ANNOUNCED_US = 100_000;
/**
 * Other nodes try to remove an announcement after 15 s. Half of the stops are extended to outlast that. A kill is not:
 * on a busy machine, the next hekafsd would miss the 30 s within which it must take over the mount.
 */
const LONG_HOLD = {fromMs: 4000, extraMs: 12_000} as const;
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
	/** Records a violation that the fault itself has observed. */
	readonly onViolation: (text: string) => void;
	/** Runs an action during which no other fault starts. */
	readonly withFaultsPaused: <T>(action: () => Promise<T>) => Promise<T>;
}

/** Resolves once the cause is removed and the cluster can recover by itself, with whether an effect was observed. */
type InjectFault = (context: FaultContext) => Promise<boolean>;

/** Sends a signal, tolerating that hekafsd may already have stopped the process. */
const signal = (host: Host, pid: number, name: NodeJS.Signals): void => {
	try {
		host.signal(pid, name);
	} catch (error) {
		if (host.processes().some(process => process.pid === pid)) throw error;
	}
};

const findPids = (host: Host, name: keyof typeof PROCESSES): number[] =>
	host.processes(PROCESSES[name]).map(({pid}) => pid);

const kill =
	(name: keyof typeof PROCESSES): InjectFault =>
	async ({host}) => {
		const pids = findPids(host, name);
		for (const pid of pids) signal(host, pid, 'SIGKILL');
		return pids.length > 0 && becomesTrue(() => !findPids(host, name).some(pid => pids.includes(pid)));
	};

const stopProcesses = async (host: Host, pids: readonly number[], holdMs: number): Promise<boolean> => {
	for (const pid of pids) signal(host, pid, 'SIGSTOP');
	await delay(holdMs);
	const isStopped = host.processes().some(({pid, state}) => pids.includes(pid) && state === 'T');
	for (const pid of pids) signal(host, pid, 'SIGCONT');
	return isStopped;
};

const stop =
	(name: keyof typeof PROCESSES): InjectFault =>
	async ({host, holdMs}) =>
		stopProcesses(host, findPids(host, name), holdMs);

const killDaemon = async ({cluster, host, holdMs, onRestarted}: FaultContext): Promise<boolean> => {
	const daemon = cluster.daemon(host);
	const fromUs = readClockUs();
	const wasRunning = daemon.running();
	daemon.signal('SIGKILL');
	await daemon.exited;
	await delay(holdMs);
	await cluster.start(host);
	onRestarted(fromUs);
	// After three crashes in quicker succession, the mount is deliberately abandoned (ADR-0080).
	await delay(STABLE_AFTER_MS);
	return wasRunning;
};

const stopDaemon = async ({cluster, host, holdMs}: FaultContext): Promise<boolean> => {
	return stopProcesses(host, [cluster.daemon(host).pid], holdMs);
};

const stopDaemonLonger = async (context: FaultContext): Promise<boolean> => {
	const {holdMs} = context;
	return stopDaemon({...context, holdMs: holdMs + (holdMs > LONG_HOLD.fromMs ? LONG_HOLD.extraMs : 0)});
};

/** Stops all processes but the host's init, as `docker pause` does. */
const stopNode: InjectFault = async ({host, holdMs}) =>
	stopProcesses(
		host,
		host.processes().flatMap(({pid}) => (pid === 1 ? [] : pid)),
		holdMs + LONG_HOLD.extraMs,
	);

/** Whether a change on the host was acknowledged so recently that the host must still be announced. */
const isAnnounced = (host: Host): boolean => {
	const lines = readFileSync(join(host.directory, FILES.writerLedger), 'utf8').split('\n');
	return parseLedger(lines.slice(-4).join('\n')).some(
		({result, returnedUs}) => result === 'done' && readClockUs() - returnedUs < ANNOUNCED_US,
	);
};

/** Makes the host write continuously, and injects a fault in the midst of the writes. */
const whileAnnounced =
	(fault: InjectFault): InjectFault =>
	async context => {
		using _writing = createControlFile([context.host], FILES.writeContinuously);
		return (await becomesTrue(() => isAnnounced(context.host))) && (await fault(context));
	};

/** Pauses the writers, makes the host read continuously, and stops its hekafsd once its mirror serves under a lease. */
const stopLeaseHolder: InjectFault = async context => {
	const {cluster, host, holdMs, withFaultsPaused} = context;
	// Other faults and pending heals can prevent a lease.
	const reading = await withFaultsPaused(async () => {
		using _paused = createControlFile(cluster.lab.hosts, FILES.pauseWriting);
		await waitForSentinel(host, 'healthy', true, HEALTHY_WAIT_MS).catch(() => undefined);
		const file = createControlFile([host], FILES.readContinuously);
		return {file, hasLease: await servesFrom(host, 'mirror')};
	});
	using _reading = reading.file;
	if (!reading.hasLease) return false;
	// The extra cycle lets the other nodes replace their registers, so a lease that survived would give stale reads.
	const wasStopped = await stopDaemon({...context, holdMs: holdMs + CYCLE_MS});
	await delay(READ_AFTER_RESUME_MS);
	return wasStopped;
};

/** Separates the host from a server while both reach the others. One of the two must then refuse writes (invariant P25). */
const partitionAsymmetrically: InjectFault = async ({cluster, host, holdMs, withFaultsPaused}) =>
	withFaultsPaused(async () => {
		const server = cluster.host(host.index === 3 ? 1 : 3);
		await waitForSentinel(host, 'healthy', true, HEALTHY_WAIT_MS).catch(() => undefined);
		using _reading = createControlFile([host, server], FILES.readContinuously);
		using _writing = createControlFile([host, server], FILES.writeContinuously);
		await using _fault = await losePacketsFrom(host, server);
		const refusing = host.index > server.index ? host : server;
		const isRefusing = await becomesTrue(async () =>
			(await fetchStatus(refusing)).reasons.some(({code}) => code === 'link-down'),
		);
		await delay(2 * holdMs);
		return isRefusing;
	});

const cyclePower = async ({
	cluster,
	host,
	holdMs,
	onPowerRestored,
	onRestarted,
}: FaultContext): Promise<boolean> => {
	const fromUs = readClockUs();
	await cutPower([host]);
	await delay(holdMs);
	const hasExited = await becomesTrue(() => !cluster.daemon(host).running());
	await cluster.boot(host);
	onRestarted(fromUs);
	await onPowerRestored();
	return hasExited;
};

/** Holds a fault that disposal ends. */
const whileInjected =
	(
		inject: (host: Host) => AsyncDisposable | Promise<AsyncDisposable>,
		observe: (host: Host) => Promise<boolean>,
		extraMs: number,
	): InjectFault =>
	async ({host, holdMs}) => {
		await using _fault = await inject(host);
		const [hasEffect] = await Promise.all([observe(host), delay(holdMs + extraMs)]);
		return hasEffect;
	};

/** Holds a fault that only a fresh mount of the disk ends. */
const untilRebooted =
	(inject: (host: Host) => Promise<void>, error: RegExp): InjectFault =>
	async context => {
		await inject(context.host);
		await delay(context.holdMs + DISK_EXTRA_MS);
		const hasEffect = await failsToWrite(context.host, error);
		await cyclePower({...context, holdMs: 0});
		return hasEffect;
	};

const fill = async (host: Host): Promise<AsyncDisposable> => {
	await fillDisk(host);
	return {[Symbol.asyncDispose]: async () => freeDiskSpace(host)};
};

const partition = async (host: Host): Promise<AsyncDisposable> => {
	await host.partition();
	return {[Symbol.asyncDispose]: async () => host.healNet()};
};

/** Faults by their name in the report. */
export const FAULTS: Readonly<Record<string, InjectFault>> = {
	'kill -9 of the brick': kill('brick'),
	'kill -9 of the mount': kill('mount'),
	'kill -9 of the self-heal daemon': kill('self-heal daemon'),
	'SIGSTOP of the brick': stop('brick'),
	'SIGSTOP of the mount': stop('mount'),
	'kill -9 of hekafsd': killDaemon,
	'kill -9 of an announced writer': whileAnnounced(killDaemon),
	'SIGSTOP of an announced writer': whileAnnounced(stopDaemonLonger),
	'SIGSTOP of a writing node': whileAnnounced(stopNode),
	'SIGSTOP of a lease holder': stopLeaseHolder,
	'stalled brick threads': stallBrickThreads,
	'damaged replica': damageReplica,
	'full disk': whileInjected(fill, async host => failsToWrite(host, /No space left/), 0),
	'network partition': whileInjected(partition, receivesNothing, 0),
	'asymmetric partition': partitionAsymmetrically,
	'power cut': cyclePower,
	'stalled disk': whileInjected(freezeDisk, blocksWrites, DISK_EXTRA_MS),
	'slow disk': whileInjected(slowDownDisk, blocksWrites, DISK_EXTRA_MS),
	'read-only disk': untilRebooted(makeDiskReadOnly, /Read-only file system/),
	'failing disk': untilRebooted(makeDiskFail, /Input\/output error/),
	'packet loss': whileInjected(loseSomePackets, dropsPackets, LINK_EXTRA_MS),
	'flapping link': whileInjected(flapLink, receivesNothing, LINK_EXTRA_MS),
};
