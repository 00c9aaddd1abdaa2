/** Further clusters that are not as they should be, or busy from all sides; some minutes. */
import {Cluster, config, joinAll, ROOT, SENTINELS, statusOf, untilSentinel} from '../support/cluster.ts';
import {connectedPeers, Lab, probePeers} from '../support/lab.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster'] as const;

nativeTest(
	NEEDS,
	'without glusterd the filesystem goes on, and a restarted hekafsd finds its servers by itself',
	async t => {
		await using cluster = await Cluster.serving(2);
		const [h1, h2] = [cluster.host(1), cluster.host(2)];
		for (const host of [h1, h2]) host.kill(host.processes('glusterd -p')[0]!.pid);
		t.not((await h1.exec(['gluster', 'peer', 'status'])).exitCode, 0, 'glusterd is down');
		t.true(await h1.exists(`${SENTINELS}/healthy`));
		cluster.daemon(h2).signal('SIGTERM');
		t.is(await cluster.daemon(h2).exited, 0);
		await cluster.start(h2);
		await untilSentinel(h2, 'healthy', true);
		await h2.writeFile(`${ROOT}/without-glusterd`, 'fine\n');
		// If h2 is the one of the two that breaks ties, h1 was without quorum meanwhile.
		await untilSentinel(h1, 'writable', true);
		t.is(await h1.readFile(`${ROOT}/without-glusterd`), 'fine\n');
		const refused = await h2.hfs(['init']);
		t.is(refused.exitCode, 6);
		for (const host of [h1, h2]) await host.startGlusterd();
		await waitFor(async () => (await connectedPeers(h1)) === 1, {
			what: 'the pool is whole again',
		});
		await untilSentinel(h1, 'healthy', true);
	},
);

nativeTest(
	NEEDS,
	'the example scripts on three nodes at once: ranges never overlap, every node sees the same',
	async t => {
		await using cluster = await Cluster.serving(3);
		const hosts = cluster.lab.hosts;
		const examples = new URL('../../../examples/', import.meta.url).pathname;
		// Each node claims five ranges, every one of them also wanted by the two other nodes.
		const claims = await Promise.all(
			hosts.map(async host =>
				host.exec([
					'sh',
					'-c',
					`n=0; for i in 0 1 2 3 4; do lo=$((10000 + i * 1000)); if "$1"/hfs_add_tenant "$2-$i" secret $lo $((lo + 499)) $((lo + 500)) $((lo + 999)) >/dev/null; then n=$((n + 1)); fi; done; echo $n`,
					'sh',
					examples,
					host.name,
				]),
			),
		);
		const won = claims.map(claim => Number(claim.stdout));
		t.is(
			won.reduce((sum, n) => sum + n, 0),
			5,
			`each range has one winner: ${won.join(', ')}; ${claims.map(c => c.stderr).join('')}`,
		);
		const lists = await Promise.all(hosts.map(async host => host.run([`${examples}hfs_list_tenants`])));
		t.is(lists[0]!.trim().split('\n').length, 5);
		for (const list of lists) t.is(list, lists[0]!);
		t.is((await statusOf(hosts[0]!)).health, 'healthy');
	},
);

nativeTest(
	NEEDS,
	'fresh machines: hekafsd has started before glusterd has ever run, and takes the UUID that it gets',
	async t => {
		await using lab = await Lab.up(2);
		const [h1, h2] = [lab.host(1), lab.host(2)];
		// One finds glusterd running that has no UUID yet, one finds none.
		await h1.startGlusterd();
		const daemons = await Promise.all([h1, h2].map(async host => host.startHekafsd()));
		const ownUuid = (await statusOf(h2)).node.uuid;
		await h2.startGlusterd();
		await probePeers([h1, h2]);
		await waitFor(async () => (await statusOf(h2).catch(() => undefined))?.node.uuid !== ownUuid, {
			what: 'h2 goes by the UUID of its glusterd',
		});
		for (const host of [h1, h2])
			t.regex(
				await host.readFile('/var/lib/glusterd/glusterd.info'),
				new RegExp((await statusOf(host)).node.uuid),
			);
		await waitFor(async () => (await h1.hfs(['serve'])).exitCode === 0, {
			what: 'h1 founds a filesystem without being told to',
		});
		await config(h1, 'init');
		await joinAll(h1, [h2]);
		await config(h2, 'serve');
		await untilSentinel(h2, 'healthy', true);
		for (const daemon of daemons) t.true(daemon.running(), 'each is still the process that it was');
	},
);
