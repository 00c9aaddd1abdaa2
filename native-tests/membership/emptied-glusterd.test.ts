/** An admin empties /var/lib/glusterd, a common cure for trouble with glusterd. */
import {
	describeBricks,
	expectOnlyFinding,
	followSection,
	listTree,
	runAsAdmin,
	waitForAdvice,
	waitForPool,
	writeSampleTree,
} from '../support/cluster/changed-machines.ts';
import {Cluster, fetchStatus, ROOT, runHfsConfig, waitForSentinel} from '../support/cluster/cluster.ts';
import {runDoctor} from '../support/cluster/doctor.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const serverAndClient = sharedCluster(2, 1);

/** @param retained A name in the directory that is not removed. */
const emptyGlusterd = async (host: Host, retained = 'nothing'): Promise<void> => {
	await host.shell(
		'pid=$(cat /run/glusterd.pid); kill -9 $pid; tail --pid=$pid -f /dev/null; find /var/lib/glusterd -mindepth 1 ! -path "/var/lib/glusterd/$1" -delete',
		[retained],
	);
	await host.startGlusterd();
};

soakTest(
	NEEDS,
	'a server keeps working, and the remedy restores its UUID, peers and data volumes',
	async t => {
		await using cluster = await Cluster.startServing(3);
		const {hosts} = cluster.lab;
		const [h1, h2, h3] = hosts as [Host, Host, Host];
		await writeSampleTree(h1);
		await h1.run(['gluster', '--mode=script', 'volume', 'create', 'data', 'h1:/srv/data', 'force']);
		const bricks = await describeBricks(hosts);
		const {uuid} = (await fetchStatus(h3)).node;

		await stopHekafsd(cluster.daemon(h3));
		await emptyGlusterd(h3);
		await h3.run(['gluster', 'system::', 'uuid', 'get']);
		await cluster.start(h3);
		const {command} = await waitForAdvice(h3, 'glusterd-reset', new RegExp(`restores the UUID ${uuid}`));
		for (const host of [h1, h2]) await waitForSentinel(host, 'healthy', true);
		await h3.writeFile(`${ROOT}/meanwhile`, 'written\n');
		const tree = await listTree(h1);
		t.is(await listTree(h3), tree);
		for (const [host, on] of [
			[h3, null],
			[h1, 'h3'],
		] as const) {
			const {remedy} = await expectOnlyFinding(t, host, 'glusterd-reset');
			t.is(remedy.on, on);
			t.true(remedy.text.includes(command) && remedy.text.includes(uuid));
		}
		await followSection(t, cluster, ['docs/guides/NODES.md', 'An emptied glusterd directory']);
		await waitForPool(hosts);
		t.is(await h3.run(['gluster', 'volume', 'list']), 'data\n');

		// GlusterFS' own advice for a rejected peer retains the UUID.
		await emptyGlusterd(h2, 'glusterd.info');
		await runAsAdmin(t, h2, (await waitForAdvice(h2, 'glusterd-reset', /it has no peers/)).command);
		await waitForPool(hosts);

		await cluster.waitUntilHealed();
		t.deepEqual((await runDoctor(h3)).findings, []);
		t.deepEqual(await describeBricks(hosts), bricks);
		for (const host of hosts) t.is(await listTree(host), tree);
	},
);

soakTest(NEEDS, 'no member is revoked when the directory is emptied on all running nodes', async t => {
	const cluster = await serverAndClient(t);
	const {hosts} = cluster.lab;
	const [h1, h2] = hosts as [Host, Host];
	await writeSampleTree(h1);
	const tree = await listTree(h1);
	const members = await runHfsConfig(h1, 'members');

	for (const host of hosts) await emptyGlusterd(host);
	for (const host of hosts) await waitForAdvice(host, 'glusterd-reset');
	await stopHekafsd(cluster.daemon(h2));
	await cluster.start(h2);
	for (const host of hosts) {
		const {command} = await waitForAdvice(host, 'glusterd-reset');
		t.is(await listTree(host), tree);
		await runAsAdmin(t, host, command);
		t.regex(await host.readFile('/var/lib/glusterd/glusterd.info'), /^operating-version=\d{6}$/m);
	}
	await waitForPool(hosts);
	for (const host of hosts) await waitForSentinel(host, 'healthy', true);
	t.is(await runHfsConfig(h1, 'members'), members);
	for (const host of hosts) t.is(await listTree(host), tree);
});

soakTest(NEEDS, 'a sole server that retains only its UUID revokes no client', async t => {
	const cluster = await serverAndClient(t);
	const {hosts} = cluster.lab;
	const [h1, h2] = hosts as [Host, Host];
	const members = await runHfsConfig(h1, 'members');

	await emptyGlusterd(h1, 'glusterd.info');
	const {command} = await waitForAdvice(h1, 'glusterd-reset', /it has no peers/);
	await h2.writeFile(`${ROOT}/meanwhile`, 'written\n');
	await runAsAdmin(t, h1, command);
	await waitForPool(hosts);
	for (const host of hosts) await waitForSentinel(host, 'healthy', true);
	t.is(await runHfsConfig(h1, 'members'), members);
	t.is(await listTree(h2), await listTree(h1));
});
