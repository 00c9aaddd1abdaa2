/** A server whose disk is stalled, slow, read-only or failing withdraws its brick, and the cluster keeps writing. */
import {type ExecutionContext} from 'ava';
import {
	type Cluster,
	fetchStatus,
	ROOT,
	runHfsConfig,
	waitForSentinel,
	waitForReason,
} from '../support/cluster/cluster.ts';
import {
	freezeDisk,
	makeDiskFail,
	makeDiskReadOnly,
	rebootHost,
	slowDownDisk,
} from '../support/faults/disk-faults.ts';
import {runDoctor, selectOwnFindings} from '../support/cluster/doctor.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {moveToBtrfs, mountExt4Disk} from '../support/faults/loop-disk.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {runWriters, waitForProgress} from '../support/clients/run-writers.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {waitFor} from '../support/wait-for.ts';
import {type WriterReport} from '../support/clients/writer.ts';
import {bySize} from '../support/size.ts';

const NEEDS = [...LAB, 'gluster'] as const;
/** h4 is not a server. */
const fourNodes = sharedCluster(4, 3, {beforeStart: mountExt4Disk});
const PAUSE_MAX_MS = 10_000;
/** As in lost-server.test.ts: the outcome of one exclusive operation may be unknown when a brick disconnects. */
const IN_FLIGHT_FAILURE = /^(append|mkdir) EIO /;

/** Reads `from-h1` until it has its new content. Prints each other result, with the reason codes before and after it. */
const LIST_STALE_READS = `cd "$1"; while before=$(cut -f1 .hekafs/reason); text=$(cat from-h1 2>&1); [ "$text" != 'after the stall' ]
	do echo $text: $before, $(cut -f1 .hekafs/reason); sleep 0.02; done`;

/** Waits until every node names h3, its device and the fault. */
const waitForWithdrawal = async (cluster: Cluster, fault: string): Promise<void> => {
	const cause = `its brick is withdrawn: the disk of /var/lib/hekafs/bricks/\\S+ \\(/dev/loop\\d+\\) ${fault}`;
	const h3 = cluster.host(3);
	await waitForReason([h3], new RegExp(cause));
	const others = cluster.lab.hosts.filter(host => host !== h3);
	await waitForReason(others, new RegExp(`config server h3 .*${cause}`));
};

const checkWriters = (t: ExecutionContext, reports: readonly WriterReport[]): void => {
	for (const {failures, longestOperationMs, medianMs, lost, duplicates} of reports) {
		t.log(`longest pause ${longestOperationMs} ms; errors: ${failures.join(', ') || 'none'}`);
		t.deepEqual(
			failures.filter((failure, i) => i > 0 || !IN_FLIGHT_FAILURE.test(failure)),
			[],
		);
		// The second term allows for a busy machine.
		t.true(longestOperationMs <= PAUSE_MAX_MS + 20 * medianMs, `a pause of ${longestOperationMs} ms`);
		t.deepEqual({lost, duplicates}, {lost: [], duplicates: 0});
	}
};

const checkReadsAndWrites = async (t: ExecutionContext, cluster: Cluster, host: Host): Promise<void> => {
	await cluster.host(1).writeFile(`${ROOT}/from-h1`, t.title);
	t.is(await host.readFile(`${ROOT}/from-h1`), t.title);
	await waitForSentinel(host, 'writable', true);
	await host.writeFile(`${ROOT}/to-h1`, t.title);
	t.is(await cluster.host(1).readFile(`${ROOT}/to-h1`), t.title);
};

const waitUntilReconnected = async (t: ExecutionContext, cluster: Cluster): Promise<void> => {
	const startMs = performance.now();
	for (const host of cluster.lab.hosts) await waitForSentinel(host, 'healthy', true, 180_000);
	t.log(`healthy after ${Math.round(performance.now() - startMs)} ms`);
	await cluster.waitForIdenticalBricks(cluster.lab.hosts.slice(0, 3));
};

nativeTest(
	NEEDS,
	'a server with a stalled disk withdraws, keeps working as a client, and returns',
	async t => {
		const cluster = await fourNodes(t);
		const [h1, h3] = [cluster.host(1), cluster.host(3)];
		const reports = await runWriters([h1], async throttle => {
			await using _frozen = await freezeDisk(h3);
			await throttle();
			await waitForWithdrawal(cluster, 'has not completed a write');
			await waitForProgress([h1]);
			await checkReadsAndWrites(t, cluster, h3);
			t.is((await fetchStatus(h3)).health, 'degraded');
			const diagnosis = await runDoctor(h1);
			t.deepEqual(
				selectOwnFindings(diagnosis).filter(({severity}) => severity === 'problem'),
				[],
			);
			const {severity, remedy} = diagnosis.findings.find(({code}) => code === 'brick-down')!;
			t.deepEqual([severity, remedy.on], ['problem', 'h3']);
			t.regex(remedy.text, /^Check the disk/);
		});
		checkWriters(t, reports);
		await waitUntilReconnected(t, cluster);
	},
);

soakTest(NEEDS, 'a client with a stalled disk reads and writes through the servers', async t => {
	const cluster = await fourNodes(t);
	const h4 = cluster.host(4);
	{
		await using _frozen = await freezeDisk(h4);
		// The change makes the mirror write to the disk.
		await checkReadsAndWrites(t, cluster, h4);
		await waitForReason([h4], /^disk-failing\tthe disk of \/var\/lib\/hekafs \(/m);
		await checkReadsAndWrites(t, cluster, h4);
		t.is((await fetchStatus(h4)).gate.state, 'open');
		t.is((await h4.hfs(['doctor'])).exitCode, 4, 'the doctor exits although a probe is stuck on the disk');
		await waitForSentinel(cluster.host(1), 'healthy', true);
	}
	await waitUntilReconnected(t, cluster);
});

soakTest(NEEDS, 'no server withdraws when all disks stall, and the cluster recovers by itself', async t => {
	const cluster = await fourNodes(t);
	const servers = cluster.lab.hosts.slice(0, 3);
	const listBricks = (): unknown =>
		servers.map(host => host.processes('--process-name brick').map(({pid}) => pid));
	const bricks = listBricks();
	{
		await using _first = await freezeDisk(servers[0]!);
		await using _second = await freezeDisk(servers[1]!);
		await using _third = await freezeDisk(servers[2]!);
		await cluster.host(4).spawn(['touch', `${ROOT}/blocked`]);
		await waitForReason([servers[0]!], /^disk-failing/m);
		for (const name of ['h2', 'h3'])
			await waitForReason(
				[servers[0]!, cluster.host(4)],
				new RegExp(`config server ${name} .*: the disk of`),
			);
		t.deepEqual(listBricks(), bricks);
	}
	await waitUntilReconnected(t, cluster);
	await checkReadsAndWrites(t, cluster, cluster.host(4));
});

soakTest(NEEDS, 'a server with a very slow disk withdraws, and returns', async t => {
	const cluster = await fourNodes(t);
	const reports = await runWriters([cluster.host(1)], async throttle => {
		await using _slow = slowDownDisk(cluster.host(3));
		await throttle();
		await waitForWithdrawal(cluster, 'takes more than');
		await waitForProgress([cluster.host(1)]);
	});
	checkWriters(t, reports);
	await waitUntilReconnected(t, cluster);
});

const FAILURES = [
	['returns I/O errors', makeDiskFail],
	['is read-only', makeDiskReadOnly],
] as const;

for (const [fault, inject] of bySize({small: FAILURES.slice(0, 1), full: [...FAILURES]}))
	soakTest(NEEDS, `a server whose disk ${fault} withdraws, and keeps working as a client`, async t => {
		const cluster = await fourNodes(t);
		const [h1, h3] = [cluster.host(1), cluster.host(3)];
		const reports = await runWriters([h1], async throttle => {
			await inject(h3);
			await throttle();
			await waitForWithdrawal(cluster, fault);
			// This reads a file that the writer replaces by rename.
			await waitForProgress([h1]);
			await checkReadsAndWrites(t, cluster, h3);
		});
		checkWriters(t, reports);
		await rebootHost(cluster, h3);
		await waitUntilReconnected(t, cluster);
	});

nativeTest(NEEDS, 'a server with a stalled disk stays in service if the quorum needs it', async t => {
	const cluster = await fourNodes(t);
	const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
	await h2.partition();
	await waitForReason([h1], /config server h2 .* is down/);
	const [brick] = h3.processes('--process-name brick');
	{
		await using _frozen = await freezeDisk(h3);
		await waitForReason([h1], /^server-disk-failing\tconfig server h3 /m);
		t.deepEqual(h3.processes('--process-name brick'), [brick]);
	}
	// A node whose mount has hung reads its mirror until it notices the quorum, which h1 may do first.
	await h1.writeFile(`${ROOT}/from-h1`, 'after the stall');
	const stale = (await h3.shell(LIST_STALE_READS, [ROOT])).split('\n').slice(0, -1);
	t.log(`${stale.length} reads have missed the write`);
	t.deepEqual(
		stale.filter(line => !line.includes('reading-mirror')),
		[],
	);
	await checkReadsAndWrites(t, cluster, h3);
	await h2.healNet();
	await waitUntilReconnected(t, cluster);
});

soakTest(NEEDS, 'a client with a stalled disk follows changes of the keyring and the server set', async t => {
	const cluster = await fourNodes(t);
	const h4 = cluster.host(4);
	await using _frozen = await freezeDisk(h4);
	await runHfsConfig(cluster.host(2), 'rotate-key');
	t.is((await fetchStatus(h4)).gate.state, 'open');
	await runHfsConfig(cluster.host(3), 'retire');
	await checkReadsAndWrites(t, cluster, h4);
	await waitFor(async () => (await fetchStatus(h4)).set?.servers.length === 2, {
		what: 'h4 has the new set',
	});
});

soakTest(NEEDS, 'a server that exceeds its quota withdraws, and the advice names the quota', async t => {
	// On btrfs, statfs(2) does not show the quota, and even an overwrite needs new space.
	const cluster = await sharedCluster(3)(t);
	const h3 = cluster.host(3);
	await moveToBtrfs(cluster, h3);
	await h3.shell(
		'cd /var/lib/hekafs && btrfs quota enable . && btrfs quota rescan -W . && btrfs qgroup limit 4K .',
	);
	await waitForWithdrawal(cluster, 'has exceeded its quota');
	for (const host of cluster.lab.hosts) {
		const reasons = await host.readFile(`${ROOT}/.hekafs/reason`);
		t.regex(reasons, /Raise the quota/, host.name);
		t.notRegex(reasons, /disk-failing|dmesg/, host.name);
	}
	await checkReadsAndWrites(t, cluster, cluster.host(2));
	await h3.shell('btrfs quota disable /var/lib/hekafs');
	await waitUntilReconnected(t, cluster);
});
