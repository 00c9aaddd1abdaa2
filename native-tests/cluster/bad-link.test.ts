/** A server that keeps dropping out stays out until its link is sound, unless the quorum needs it (ADR-0090). */
import {setTimeout as delay} from 'node:timers/promises';
import {BACKOFF_MS} from '../../src/repair/brick-health/withdrawal.ts';
import {ROOT, SENTINELS, waitForSentinel} from '../support/cluster/cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {flapLink, loseLargePackets, loseSomePackets} from '../support/faults/link-faults.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {runWriters, waitForProgress} from '../support/clients/run-writers.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {bySize, DEFAULT_TIMING} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster', 'nft'] as const;
/** A shortened backoff would end within one flap of the link. */
const threeServers = sharedCluster(3, 3, {env: DEFAULT_TIMING});
/** Longer than the first backoff, so that a brick which returned without a test of the link would be seen. */
const OBSERVE_MS = BACKOFF_MS.initial * bySize({small: 1.3, full: 2.5});
const DEADLINE_MS = 180_000;

const waitForWithdrawal = async (host: Host): Promise<void> => {
	await waitFor(
		async () => /withdrawn: it keeps dropping out/.test(await host.readFile(`${SENTINELS}/reason`)),
		{
			what: `${host.name} withdraws its brick`,
			intervalMs: 500,
			deadlineMs: DEADLINE_MS,
		},
	);
};

const FAULTS = [
	['an MTU mismatch', loseLargePackets],
	['30 % packet loss', loseSomePackets],
	['a flapping link', flapLink],
] as const;

for (const [fault, inject] of bySize({small: FAULTS.slice(0, 1), full: [...FAULTS]}))
	soakTest(NEEDS, `a server with ${fault} stays out, and returns when the link is sound`, async t => {
		const cluster = await threeServers(t);
		const [h1, h3] = [cluster.host(1), cluster.host(3)];
		const [report] = await runWriters([h1], async throttle => {
			await throttle();
			const startMs = performance.now();
			await using _fault = await inject(h3);
			// The writer's own requests may all fit into small packets.
			await h1.writeFile(`${ROOT}/large`, 'x'.repeat(20_000)).catch((error: unknown) => {
				// Until the withdrawal, each request waits for the retransmissions to h3.
				t.regex(String(error), /Connection timed out/);
				t.log('the large write timed out');
			});
			await waitForWithdrawal(h3);
			t.log(`withdrawn after ${Math.round(performance.now() - startMs)} ms`);
			const starts = (): number => cluster.readDaemonOutput(h3).split("start this node's brick").length;
			const before = starts();
			await Promise.all([waitForProgress([h1]), delay(OBSERVE_MS)]);
			t.is(starts(), before, 'the brick stayed out');
			t.deepEqual(h3.processes('--process-name brick'), []);
		});
		t.log(`longest pause ${report!.longestOperationMs} ms; errors: ${report!.failures.join(', ') || 'none'}`);
		t.deepEqual(report!.lost, []);
		const endMs = performance.now();
		for (const host of cluster.lab.hosts) await waitForSentinel(host, 'healthy', true, DEADLINE_MS);
		t.log(`healthy after ${Math.round(performance.now() - endMs)} ms`);
		await cluster.waitForIdenticalBricks(cluster.lab.hosts);
	});

soakTest(NEEDS, 'a withdrawn server returns despite its link when the others lose quorum', async t => {
	const cluster = await threeServers(t);
	const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
	await using _fault = flapLink(h3);
	await waitForWithdrawal(h3);
	await h2.partition();
	await waitForSentinel(h1, 'writable', false);
	await waitFor(async () => (await h1.exec(['touch', `${ROOT}/needed`])).exitCode === 0, {
		what: 'h1 writes with the help of h3',
		deadlineMs: DEADLINE_MS,
	});
	t.regex(cluster.readDaemonOutput(h3), /returning the brick to service: the other servers have no quorum/);
	await h2.healNet();
});
