/** Nodes whose glusterd is down, or has not run yet. */
import {
	Cluster,
	runHfsConfig,
	joinAll,
	ROOT,
	SENTINELS,
	fetchStatus,
	waitForSentinel,
} from '../support/cluster/cluster.ts';
import {countConnectedPeers, Lab, probePeers} from '../support/lab/lab.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster'] as const;

soakTest(
	NEEDS,
	'the filesystem works without glusterd, and a restarted hekafsd still finds its servers',
	async t => {
		await using cluster = await Cluster.startServing(2);
		const [h1, h2] = [cluster.host(1), cluster.host(2)];
		for (const host of [h1, h2]) host.kill(host.processes('glusterd -p')[0]!.pid);
		t.not((await h1.exec(['gluster', 'peer', 'status'])).exitCode, 0, 'glusterd is down');
		t.true(await h1.exists(`${SENTINELS}/healthy`));
		cluster.daemon(h2).signal('SIGTERM');
		t.is(await cluster.daemon(h2).exited, 0);
		await cluster.start(h2);
		await waitForSentinel(h2, 'healthy', true);
		await h2.writeFile(`${ROOT}/without-glusterd`, 'fine\n');
		// If h2 is the tie-breaker, h1 had no quorum in the meantime.
		await waitForSentinel(h1, 'writable', true);
		t.is(await h1.readFile(`${ROOT}/without-glusterd`), 'fine\n');
		const refused = await h2.hfs(['init']);
		t.is(refused.exitCode, 6);
		for (const host of [h1, h2]) await host.startGlusterd();
		await waitFor(async () => (await countConnectedPeers(h1)) === 1, {
			what: 'the pool is connected again',
		});
		await waitForSentinel(h1, 'healthy', true);
	},
);

soakTest(NEEDS, "a hekafsd started before glusterd's first run switches to glusterd's UUID", async t => {
	await using lab = await Lab.up(2);
	const [h1, h2] = [lab.host(1), lab.host(2)];
	// On h1, glusterd runs but has no UUID yet. On h2, it does not run.
	await h1.startGlusterd();
	const daemons = await Promise.all([h1, h2].map(async host => host.startHekafsd()));
	const ownUuid = (await fetchStatus(h2)).node.uuid;
	await h2.startGlusterd();
	await probePeers([h1, h2]);
	await waitFor(async () => (await fetchStatus(h2)).node.uuid !== ownUuid, {
		what: 'h2 uses the UUID of its glusterd',
	});
	for (const host of [h1, h2])
		t.regex(
			await host.readFile('/var/lib/glusterd/glusterd.info'),
			new RegExp((await fetchStatus(host)).node.uuid),
		);
	await waitFor(async () => (await h1.hfs(['serve'])).exitCode === 0, {
		what: 'h1 bootstraps a filesystem without --bootstrap',
	});
	await runHfsConfig(h1, 'init');
	await joinAll(h1, [h2]);
	await runHfsConfig(h2, 'serve');
	await waitForSentinel(h2, 'healthy', true);
	for (const daemon of daemons) t.true(daemon.running(), 'no daemon was restarted');
});
