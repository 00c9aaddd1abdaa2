/**
 * One run of the consistency checker: runs clients on four nodes and two followers, injects random faults, and checks the ledgers for
 * violations.
 */
import {setTimeout as delay} from 'node:timers/promises';
import {isDeepStrictEqual} from 'node:util';
import pLimit from 'p-limit';
import {createRandom} from '../crash/cases.ts';
import {checkReadsAfterWrites} from '../support/clients/read-after-write.ts';
import {Cluster, ROOT, fetchStatus, waitForSentinel} from '../support/cluster/cluster.ts';
import {createGrant} from '../support/cluster/grants.ts';
import {type HostProcess} from '../support/lab/host-process.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {mountExt4Disk} from '../support/faults/loop-disk.ts';
import {checkerClientPath} from '../support/programs.ts';
import {type ReadCounts, fetchReadCounts} from '../support/cluster/read-sources.ts';
import {countSeededBricks, createFillerFiles, SEEDED_FILES} from '../support/cluster/seeding.ts';
import {waitFor} from '../support/wait-for.ts';
import {createControlFile, readUnderLeases} from './client-control.ts';
import {
	computeMirrorPercent,
	countObservedCommits,
	listShortfalls,
	MIRROR_PERCENT,
	type RunCoverage,
} from './coverage.ts';
import {saveEvidence} from './evidence.ts';
import {FAULTS} from './faults.ts';
import {findPartialCommits, listFollowerReads} from './follower-states.ts';
import {CheckedFollower, GRANT, listFollowedDirectories} from './follower.ts';
import {DIRECTORIES, type Ledgers, parseLedger, type Tree} from './ledger.ts';
import {type Restart} from './register-reads.ts';
import {listRegisterDirectories, RELEASE_KEYS} from './registers.ts';
import {findViolations} from './violations.ts';
import {CYCLE_MS, FILES, readClockUs, SLOWDOWN} from './workload.ts';

const NODES = 4;
const SERVERS = 3;
/** Interval between periods without faults. Most faults prevent leases. */
const QUIET_INTERVAL_MS = 60_000;
/** How long a run may continue beyond its duration to reach its minimums (coverage.ts). */
const OVERTIME_MS = 600_000 * SLOWDOWN;
const HOLD_MS = [1000, 7000] as const;
const FAULT_INTERVAL_MS = [500, 6000] as const;
/** Range of the interval between two changes of the server set. */
const CHANGE_MS = [10_000, 30_000] as const;
/** How long a change of the server set waits for a healthy cluster before it starts anyway. */
const HEALTHY_WAIT_MS = 40_000;
/** Half of the changes run without faults. In the others, faults resume at most this long after the start. */
const HEAD_START_MS = 15_000;
/**
 * Time allowed for healing after the last fault. It takes seconds on an idle machine, but an overloaded one must not
 * fail the run.
 */
const RECOVERY_LIMIT_MS = 300_000;
/** Number of lines shown from each log if the cluster does not become healthy. */
const LINES_SHOWN = 25;
const SELF_HEAL_WARNINGS_SCRIPT = `grep -E '] [WE] ' /var/log/hekafs/self-heal.log | tail -n ${LINES_SHOWN / 5}`;
/** Matches the hekafsd log lines that explain why clients got ENOTCONN. */
const MOUNT_LOST = /^.*(?:cannot take over|aborting the mount|cannot reuse the private mount).*$/gm;
const COMMAND_LIMIT_MS = 120_000;

export interface CheckOptions {
	readonly seed: number;
	/** The least time for which faults are injected. The run continues until it has reached its minimums. */
	readonly durationMs: number;
	/** Names in `FAULTS`; default: all. */
	readonly faults?: readonly string[] | undefined;
	/** Extra files in the tree. Default: enough for a joining server to copy a brick. */
	readonly files?: number;
	readonly onEvent: (text: string) => void;
	/** Directory for diagnostics if the run fails. */
	readonly evidence?: string;
}

export interface CheckResult extends RunCoverage {
	readonly ledgers: Ledgers;
	/** Attempts at a fault that had no observable effect, such as a kill of a process that was not running. */
	readonly ineffectiveFaults: number;
	/** How many joins completed a copy of a brick. The others relied on self-heal. */
	readonly seededBricks: number;
	/** How often a running follower has continued with another member. */
	readonly failovers: number;
	/** Time from the end of the last fault until all nodes were healthy. */
	readonly recoveryMs: number;
	/** Includes each minimum that the run has not reached. */
	readonly violations: readonly string[];
}

/** Returns the names of the config servers according to a node. */
const fetchServerNames = async (host: Host): Promise<readonly string[]> =>
	((await fetchStatus(host)).set?.servers ?? []).map(({address}) => address);

const fetchEpoch = async (host: Host): Promise<number> => (await fetchStatus(host)).set?.epoch ?? 0;

class CheckerRun {
	readonly #cluster: Cluster;
	readonly #options: CheckOptions;
	readonly #followers: readonly CheckedFollower[];
	readonly #endMs: number;
	readonly #clients = new Map<string, readonly HostProcess[]>();
	readonly #faults: Map<string, number>;
	/** The faults that are being injected now. */
	readonly #injecting = new Set<string>();
	/** The latest sample of each hekafsd. The reads between that sample and a kill are not counted. */
	readonly #readCounts = new Map<HostProcess, ReadCounts>();
	readonly #firstEpoch: number;
	#quietPeriods = 0;
	#schedules = 0;
	ineffectiveFaults = 0;
	readonly restarts: Restart[] = [];
	readonly violations: string[] = [];
	/** No new fault is injected while this has members. They never reject. */
	readonly #faultPauses = new Set<Promise<unknown>>();
	/** A change of the server set would otherwise start at the very moment at which a fault needs a healthy cluster. */
	readonly #pauseLock = pLimit(1);
	#undrawn: string[] = [];

	constructor(
		cluster: Cluster,
		options: CheckOptions,
		firstEpoch: number,
		followers: readonly CheckedFollower[],
	) {
		this.#followers = followers;
		this.#firstEpoch = firstEpoch;
		this.#faults = new Map((options.faults ?? Object.keys(FAULTS)).map(name => [name, 0]));
		this.#cluster = cluster;
		this.#options = options;
		this.#endMs = performance.now() + options.durationMs;
	}

	get #hosts(): readonly Host[] {
		return this.#cluster.lab.hosts;
	}

	get #isOverdue(): boolean {
		return performance.now() >= this.#endMs + OVERTIME_MS;
	}

	async #sampleReads(host: Host): Promise<void> {
		const daemon = this.#cluster.daemon(host);
		this.#readCounts.set(daemon, await fetchReadCounts(host));
	}

	async #countReads(): Promise<ReadCounts> {
		for (const host of this.#hosts) await this.#sampleReads(host);
		const sum = (source: keyof ReadCounts): number =>
			[...this.#readCounts.values()].reduce((total, counts) => total + counts[source], 0);
		return {mirror: sum('mirror'), lease: sum('lease'), uncached: sum('uncached')};
	}

	/** Call while no fault is injected. */
	async #measureCoverage(): Promise<RunCoverage> {
		const ledgers = await Promise.all(this.#hosts.map(async host => host.readFile(FILES.writerLedger)));
		const commitLedgers = await Promise.all(
			this.#hosts.map(async host => host.readFile(FILES.committerLedger)),
		);
		return {
			acknowledgedWrites: ledgers.flatMap(parseLedger).filter(({result}) => result === 'done').length,
			commits: countObservedCommits(commitLedgers.flatMap(parseLedger)),
			followedCommits: Math.min(
				...this.#followers.map(
					({states}) => new Set(states.flatMap(({values}) => values.get(RELEASE_KEYS[0]!) ?? [])).size,
				),
			),
			readCounts: await this.#countReads(),
			faults: this.#faults,
			schedules: this.#schedules,
			changes: (await fetchEpoch(this.#hosts[0]!)) - this.#firstEpoch,
		};
	}

	async #runSchedule(turn: number): Promise<void> {
		const [writer, mover, reader] = [0, 1, 2].map(i => this.#hosts[(turn + i) % NODES]!);
		try {
			this.violations.push(
				...(await checkReadsAfterWrites({writer: writer!, mover: mover!, readers: [reader!, writer!]})),
			);
			this.#schedules++;
		} catch (error) {
			// A fault that began before this period may still be in effect.
			this.#options.onEvent(`the schedule with moved files was interrupted: ${String(error)}`);
		}
	}

	async #runQuietPeriod(hasSchedule = true): Promise<void> {
		const turn = this.#quietPeriods++;
		using _paused = createControlFile(this.#hosts, FILES.pauseWriting);
		if (hasSchedule) await this.#runSchedule(turn);
		await readUnderLeases(
			this.#hosts,
			turn,
			async () => computeMirrorPercent(await this.#countReads()) > MIRROR_PERCENT,
		);
	}

	/** Pauses the faults at intervals, beginning at once, for reads from the mirrors and under leases. */
	async insertQuietPeriods(): Promise<void> {
		for (;;) {
			await this.#runWhenHealthy(this.#hosts.at(-1)!, COMMAND_LIMIT_MS, async () => this.#runQuietPeriod());
			if (performance.now() + QUIET_INTERVAL_MS >= this.#endMs) return;
			await delay(QUIET_INTERVAL_MS);
		}
	}

	/** Reads from the mirrors as the faults have left them, and continues until the run has reached its minimums. */
	async reachMinimums(): Promise<RunCoverage> {
		for (;;) {
			await this.#runQuietPeriod(this.#schedules === 0);
			const coverage = await this.#measureCoverage();
			if (this.#isOverdue || listShortfalls(coverage, this.#options.durationMs).length === 0) return coverage;
			// The normal workload supplies writes, commits and uncached reads.
			if (computeMirrorPercent(coverage.readCounts) >= MIRROR_PERCENT) await delay(CYCLE_MS);
		}
	}

	async startClients(host: Host): Promise<void> {
		const nodes = this.#hosts.map(({name}) => name).join();
		const start = async (mode: string): Promise<HostProcess> =>
			host.spawn(['node', checkerClientPath, mode, ROOT, host.name, nodes]);
		this.#clients.set(host.name, await Promise.all([start('write'), start('read'), start('commit')]));
	}

	async #withFaultsPaused<T>(action: () => Promise<T>): Promise<T> {
		const result = this.#pauseLock(action);
		const pause = result.catch(() => undefined);
		this.#faultPauses.add(pause);
		await pause;
		this.#faultPauses.delete(pause);
		return result;
	}

	/**
	 * Draws without replacement, so that a long run injects every fault about equally often. After the run's duration, it
	 * returns only faults that have yet to take effect, and then undefined.
	 */
	#drawFault(random: () => number): string | undefined {
		if (this.#isOverdue) return undefined;
		if (performance.now() >= this.#endMs)
			this.#undrawn = [...this.#faults].flatMap(([name, count]) =>
				count > 0 || this.#injecting.has(name) ? [] : name,
			);
		else if (this.#undrawn.length === 0) this.#undrawn = [...this.#faults.keys()];
		return this.#undrawn.splice(Math.floor(random() * this.#undrawn.length), 1)[0];
	}

	/**
	 * Injects faults into these hosts, one at a time. Two concurrent calls occasionally cause a loss of quorum.
	 * @param follower Moves to the host of each fault, which may still be behind after its previous fault.
	 */
	async injectFaults(hosts: readonly Host[], follower: CheckedFollower, seed: number): Promise<void> {
		const random = createRandom(seed);
		const between = ([from, to]: readonly [number, number]): number => from + random() * (to - from);
		for (;;) {
			while (this.#faultPauses.size > 0) await Promise.all(this.#faultPauses);
			const name = this.#drawFault(random);
			if (name === undefined) return;
			this.#injecting.add(name);
			const host = hosts[Math.floor(random() * hosts.length)]!;
			const holdMs = between(HOLD_MS);
			await follower.restartAt(host);
			this.#options.onEvent(`${host.name}: ${name}, ${(holdMs / 1000).toFixed(1)} s, at ${readClockUs()} µs`);
			await this.#sampleReads(host).catch(() => undefined);
			const hasEffect = await FAULTS[name]!({
				cluster: this.#cluster,
				host,
				holdMs,
				onPowerRestored: async () => this.startClients(host),
				onRestarted: fromUs => {
					const hasRemounted = this.#cluster.daemon(host).output().includes('cannot take over');
					this.restarts.push({node: host.name, fromUs, toUs: readClockUs(), hasRemounted});
				},
				onViolation: text => void this.violations.push(text),
				withFaultsPaused: async action => this.#withFaultsPaused(action),
			});
			this.#injecting.delete(name);
			if (hasEffect) this.#faults.set(name, this.#faults.get(name)! + 1);
			else {
				this.ineffectiveFaults++;
				this.#options.onEvent(`${host.name}: ${name} had no effect`);
			}
			await delay(between(FAULT_INTERVAL_MS));
		}
	}

	/** Makes a host alternately serve and retire while faults are injected. */
	async changeSet(host: Host, seed: number): Promise<void> {
		const random = createRandom(seed);
		const isDone = async (): Promise<boolean> =>
			this.#isOverdue || (performance.now() >= this.#endMs && (await fetchEpoch(host)) > this.#firstEpoch);
		while (!(await isDone())) {
			await delay(CHANGE_MS[0] + random() * (CHANGE_MS[1] - CHANGE_MS[0]));
			if (await isDone()) return;
			// A change that has started may complete after the command has failed, so the current role is queried each time.
			const serves = (await fetchServerNames(host)).includes(host.name);
			const headStartMs = random() < 0.5 ? COMMAND_LIMIT_MS : random() * HEAD_START_MS;
			const {exitCode, stderr} = await this.#runWhenHealthy(host, headStartMs, async () =>
				host.hfs(serves ? ['retire'] : ['serve', '--no-wait'], {timeoutMs: COMMAND_LIMIT_MS}),
			);
			const errorLine = /^hfs_config: .*/m.exec(stderr)?.[0] ?? '';
			this.#options.onEvent(
				`${host.name}: ${serves ? 'retire' : 'serve'} exited with ${String(exitCode)} ${errorLine}`,
			);
		}
	}

	/**
	 * Pauses the faults and starts an action once the host is healthy. Faults resume after `headStartMs`, or when the
	 * action ends.
	 */
	async #runWhenHealthy<T>(host: Host, headStartMs: number, action: () => Promise<T>): Promise<T> {
		let started: Promise<T> | undefined;
		await this.#withFaultsPaused(async () => {
			await waitForSentinel(host, 'healthy', true, HEALTHY_WAIT_MS).catch(() => undefined);
			started = action();
			await Promise.race([started, delay(headStartMs, undefined, {ref: false})]);
		});
		return started!;
	}

	/** Stops the clients and returns their ledgers. */
	async ledgers(): Promise<Ledgers> {
		return new Map(
			await Promise.all(
				this.#hosts.map(async host => {
					await host.writeFile(FILES.stop, '');
					for (const client of this.#clients.get(host.name)!)
						if ((await client.exited) !== 0)
							throw new Error(`a client on ${host.name} failed:\n${client.output()}`);
					const changes = parseLedger(await host.readFile(FILES.writerLedger));
					const reads = parseLedger(await host.readFile(FILES.readerLedger));
					const commits = parseLedger(await host.readFile(FILES.committerLedger));
					return [
						host.name,
						[...changes, ...reads, ...commits].sort((a, b) => a.invokedUs - b.invokedUs),
					] as const;
				}),
			),
		);
	}
}

const readTreeFrom = async (host: Host, nodes: readonly string[]): Promise<Tree> =>
	JSON.parse(
		await host.run(['node', checkerClientPath, 'dump', ROOT, host.name, nodes.join()], {
			timeoutMs: COMMAND_LIMIT_MS,
		}),
	) as Tree;

/** Returns the last hekafsd log lines, without debug output, and the last warnings of the self-heal daemon. */
const readLogTail = async (cluster: Cluster, host: Host): Promise<string> => {
	const logged = cluster.readDaemonOutput(host).match(/^\S+ hekafsd: .*/gm) ?? [];
	const {stdout} = await host.exec(['sh', '-c', SELF_HEAL_WARNINGS_SCRIPT]);
	return [`${host.name}:`, ...logged.slice(-LINES_SHOWN), stdout].join('\n');
};

/** Waits until a host is healthy. The error includes status and logs, because the hosts are destroyed afterwards. */
const waitUntilHealthy = async (cluster: Cluster, host: Host): Promise<void> => {
	await waitForSentinel(host, 'healthy', true, RECOVERY_LIMIT_MS).catch(async (cause: unknown) => {
		const logs = await Promise.all(cluster.lab.hosts.map(async each => readLogTail(cluster, each)));
		const status = (await host.hfs(['status'])).stdout;
		throw new Error([`${host.name} did not become healthy:`, status, ...logs].join('\n'), {cause});
	});
};

const checkCluster = async (
	cluster: Cluster,
	followers: readonly CheckedFollower[],
	options: CheckOptions,
): Promise<CheckResult> => {
	const {hosts} = cluster.lab;
	const nodes = hosts.map(({name}) => name);
	const directories = [...DIRECTORIES, ...listRegisterDirectories(nodes)];
	await hosts[0]!.run(['mkdir', '-p', ...directories.map(name => `${ROOT}/${name}`)]);
	await createFillerFiles(hosts[0]!, options.files ?? SEEDED_FILES);
	// A node that lost quorum before mirroring the directories would legitimately return ENOENT for them.
	const mirrorPaths = directories.map(name => `/var/lib/hekafs/copy/tree/${name}`);
	for (const host of hosts)
		await waitFor(async () => (await host.exec(['stat', ...mirrorPaths])).exitCode === 0, {
			what: `the mirror of ${host.name} has the directories`,
		});
	await createGrant(hosts[0]!, hosts[3]!, GRANT, ...listFollowedDirectories(nodes));
	await Promise.all(followers.map(async follower => follower.restartAt(hosts[3]!)));
	const run = new CheckerRun(cluster, options, await fetchEpoch(hosts[0]!), followers);
	for (const host of hosts) await run.startClients(host);
	const {seed} = options;
	await Promise.all([
		run.insertQuietPeriods(),
		run.injectFaults(hosts.slice(0, 2), followers[0]!, seed),
		run.injectFaults(hosts.slice(2, 3), followers[1]!, seed + 1),
		run.changeSet(hosts[3]!, seed + 2),
	]);
	options.onEvent('fault injection has ended');
	for (const host of hosts)
		for (const line of cluster.readDaemonOutput(host).match(MOUNT_LOST) ?? [])
			options.onEvent(`${host.name}: ${line}`);
	const faultsEndedMs = performance.now();
	for (const host of hosts) await waitUntilHealthy(cluster, host);
	const recoveryMs = Math.round(performance.now() - faultsEndedMs);
	const coverage = await run.reachMinimums();
	const ledgers = await run.ledgers();
	const trees = await Promise.all(hosts.map(async host => readTreeFrom(host, nodes)));
	const differences = await Promise.all(followers.map(async follower => follower.compareWithCluster()));
	const followerLedgers = followers.map(({name, states}) => [name, listFollowerReads(states)] as const);
	const violations = [
		...run.violations,
		...findViolations(new Map([...ledgers, ...followerLedgers]), trees[0]!, run.restarts),
		...followers.flatMap(({name, states}) => findPartialCommits(name, states)),
		...differences.flat(),
	];
	for (const [i, tree] of trees.entries())
		if (!isDeepStrictEqual(tree, trees[0]))
			violations.push(`${hosts[i]!.name} sees a different tree than h1`);
	for (const shortfall of listShortfalls(coverage, options.durationMs))
		violations.push(`the run is incomplete: ${shortfall}`);
	const servers = await fetchServerNames(hosts[0]!);
	await cluster.waitForIdenticalBricks(hosts.filter(({name}) => servers.includes(name)));
	const seededBricks = countSeededBricks(cluster.readDaemonOutput(hosts[3]!));
	return {
		...coverage,
		ledgers,
		ineffectiveFaults: run.ineffectiveFaults,
		seededBricks,
		failovers: followers.reduce((sum, {failovers}) => sum + failovers, 0),
		recoveryMs,
		violations,
	};
};

/**
 * Starts a cluster and runs the consistency checker on it.
 * @throws Error if the cluster does not become healthy again after the faults.
 */
export const runConsistencyChecker = async (options: CheckOptions): Promise<CheckResult> => {
	await using cluster = await Cluster.startServing(NODES, SERVERS, {
		beforeStart: mountExt4Disk,
		isAsShipped: true,
	});
	const nodes = cluster.lab.hosts.map(({name}) => name);
	using first = new CheckedFollower('follower1', cluster.host(NODES), nodes);
	using second = new CheckedFollower('follower2', cluster.host(NODES), nodes);
	const followers = [first, second];
	let passed = false;
	try {
		const result = await checkCluster(cluster, followers, options);
		passed = result.violations.length === 0;
		return result;
	} finally {
		if (!passed && options.evidence !== undefined) await saveEvidence(cluster, followers, options.evidence);
	}
};
