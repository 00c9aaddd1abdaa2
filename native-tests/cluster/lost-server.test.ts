/** When a server dies or is partitioned, writers on the other nodes at most pause, and no write is lost. */
import {type ExecutionContext} from 'ava';
import {type Cluster, ROOT, SENTINELS, fetchStatus, waitForSentinel} from '../support/cluster/cluster.ts';
import {readUntilMirrorServes} from '../support/cluster/read-sources.ts';
import {waitForReasonLine} from '../support/cluster/recovery.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {runWriters, waitForProgress} from '../support/clients/run-writers.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {bySize} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const threeServers = sharedCluster(3);
/**
 * GlusterFS occasionally fails an operation that is in flight when a brick's connection breaks. The overlay retries it
 * if it had no effect, but cannot tell which client created an existing exclusive name, and returns EIO. All later
 * operations must succeed.
 */
const IN_FLIGHT_FAILURE = /^(append|mkdir) EIO /;
const IN_FLIGHT_MAX = 1;
/** The kernel drops the connection after three seconds (GLUSTER.md G4). GlusterFS alone needs four to eight, or more. */
const PARTITION_PAUSE_MAX_MS = 6000;
const MOUNT_KILLS = bySize({small: 1, full: 10});

/** Runs writers on `hosts` while `fault` is injected and undone, then waits for healthy nodes and identical bricks. */
const runWritersDuring = async (
	t: ExecutionContext,
	cluster: Cluster,
	hosts: readonly Host[],
	fault: Parameters<typeof runWriters>[1],
	pauseMaxMs = Infinity,
): Promise<void> => {
	for (const [i, report] of (await runWriters(hosts, fault)).entries()) {
		t.log(`${hosts[i]!.name}: ${report.rounds} rounds, longest ${report.longestMs} ms`);
		t.log(report.failures.join(', '));
		const others = report.failures.filter(failure => !IN_FLIGHT_FAILURE.test(failure));
		t.deepEqual(others, [], hosts[i]!.name);
		t.true(report.failures.length <= IN_FLIGHT_MAX, `${hosts[i]!.name}: ${report.failures.join(', ')}`);
		const {longestMs, medianMs} = report;
		t.true(
			longestMs <= pauseMaxMs + 20 * medianMs,
			`${hosts[i]!.name}: a pause of ${longestMs} ms; a round takes ${medianMs} ms`,
		);
		t.deepEqual(report.lost, []);
		t.is(report.duplicates, 0);
	}
	for (const host of cluster.lab.hosts) await waitForSentinel(host, 'healthy', true);
	await cluster.waitForIdenticalBricks(cluster.lab.hosts);
};

nativeTest(
	NEEDS,
	'killed bricks, self-heal daemons and mounts restart automatically while writers continue',
	async t => {
		const cluster = await threeServers(t);
		const {hosts} = cluster.lab;
		const victim = cluster.host(2);
		await runWritersDuring(t, cluster, hosts, async throttle => {
			victim.kill(victim.processes('--process-name brick')[0]!.pid);
			await waitForSentinel(cluster.host(1), 'degraded', true);
			await throttle();
			await waitForSentinel(cluster.host(1), 'healthy', true);
		});
		const selfHeal = (): number | undefined => victim.processes('--process-name glustershd')[0]?.pid;
		const killed = await waitFor(selfHeal, {what: 'the self-heal daemon runs'});
		victim.kill(killed);
		await waitFor(async () => Promise.resolve(![undefined, killed].includes(selfHeal())), {
			what: 'a new self-heal daemon runs',
		});
		// Kills the private mount that a writer uses, so the kernel aborts its requests in flight. A third writer
		// would slow the remount on two CPUs to nearly `--write-wait`.
		await runWritersDuring(t, cluster, [cluster.host(1), victim], async () => {
			for (let i = 0; i < MOUNT_KILLS; i++) {
				const {generation} = (await fetchStatus(victim)).gate;
				victim.kill(victim.processes('--process-name fuse')[0]!.pid);
				await waitFor(async () => (await fetchStatus(victim)).gate.generation > generation, {
					what: 'a new private mount is in use',
				});
				// Otherwise one write could wait through all the remounts, and exceed `--write-wait`.
				await waitForProgress([victim]);
			}
		});
	},
);

nativeTest(
	NEEDS,
	'a partitioned server only pauses writers on other nodes, and catches up afterwards',
	async t => {
		const cluster = await threeServers(t);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		const partition = async (): Promise<void> => {
			await h3.partition();
			await waitForSentinel(h1, 'degraded', true);
			await waitForSentinel(h2, 'degraded', true);
			// The isolated node has no quorum and refuses writes.
			await waitForSentinel(h3, 'writable', false);
			t.not((await h3.exec(['touch', `${ROOT}/alone`])).exitCode, 0);
			await h3.healNet();
		};
		await runWritersDuring(t, cluster, [h1, h2], partition, PARTITION_PAUSE_MAX_MS);
		t.false(await h1.exists(`${ROOT}/alone`));
	},
);

nativeTest(NEEDS, 'a hung server sends no reads to the mirror, unless the quorum needs it', async t => {
	const cluster = await threeServers(t);
	const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
	// A running hekafsd would restart the brick.
	const hang = (host: Host): Disposable => {
		const pids = [cluster.daemon(host).outsidePid, host.processes('--process-name brick')[0]!.outsidePid];
		for (const pid of pids) process.kill(pid, 'SIGSTOP');
		return {[Symbol.dispose]: () => pids.forEach(pid => process.kill(pid, 'SIGCONT'))};
	};
	await h1.shell(`echo before >${ROOT}/hung`);
	await readUntilMirrorServes(h1, async () => h1.readFile(`${ROOT}/hung`));
	using _third = hang(h3);
	// Further requests restart the client's ping timer, so it waits for the server as long as it can.
	const codes = await h1.shell(`until test -e ${SENTINELS}/degraded; do
			cut -f1 ${SENTINELS}/reason; cat ${ROOT}/hung >/dev/null & sleep 0.25
		done; wait`);
	t.regex(codes, /^mount-unresponsive$/m);
	t.notRegex(codes, /^reading-mirror$/m);
	// A count that included the hung brick would always time out.
	await waitFor(async () => (await fetchStatus(h1)).heals !== null, {what: 'h1 has counted without h3'});

	// By itself, a new client would wait for the hung brick for longer than a read does.
	h1.kill(h1.processes('--process-name fuse')[0]!.pid);
	t.is(
		await h1.shell(`cat ${ROOT}/hung; grep -c ^reading-mirror ${SENTINELS}/reason || true`),
		'before\n0\n',
	);
	await waitForSentinel(h1, 'writable', true);

	using _second = hang(h2);
	await waitForReasonLine(h1, 'reading-mirror');
	t.is(await h1.readFile(`${ROOT}/hung`), 'before\n');
});
