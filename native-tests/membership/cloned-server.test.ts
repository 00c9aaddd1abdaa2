/** A copy of a config server's disks starts at another address. */
import {join} from 'node:path';
import {
	describeBricks,
	expectOnlyFinding,
	followSection,
	listTree,
	runAsAdmin,
	waitForAdvice,
	waitForMirror,
	waitForPool,
	writeSampleTree,
} from '../support/cluster/changed-machines.ts';
import {
	Cluster,
	fetchStatus,
	joinAll,
	ROOT,
	runHfsConfig,
	waitForSentinel,
} from '../support/cluster/cluster.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {runOrThrow} from '../support/lab/run-command.ts';
import {bySize} from '../support/size.ts';

nativeTest(
	[...LAB, 'gluster'],
	'a clone does nothing, with or without its original, until it gets a new identity',
	async t => {
		await using cluster = await Cluster.startServing(3);
		const servers = [...cluster.lab.hosts];
		const [h1, , h3] = servers as [Host, Host, Host];
		await writeSampleTree(h3);
		await waitForMirror(h3);
		const [tree, bricks] = [await listTree(h1), await describeBricks(servers)];
		const {uuid} = (await fetchStatus(h3)).node;

		await stopHekafsd(cluster.daemon(h3));
		const h4 = await cluster.lab.addHost();
		for (const name of ['glusterd', 'hekafs'])
			await runOrThrow(
				[],
				['cp', '-a', `${join(h3.directory, 'var/lib', name)}/.`, join(h4.directory, 'var/lib', name)],
			);
		await h4.run(['hostname', 'h3']);
		await h4.startGlusterd();
		await cluster.start(h4);
		const assertIdle = async (): Promise<void> => {
			t.deepEqual([...h4.processes('glusterfsd'), ...h4.processes('gen-')], []);
			t.not((await h4.exec(['touch', `${ROOT}/by-clone`])).exitCode, 0);
			for (const command of ['retire', 'serve', 'remount', 'rotate-key', 'token', 'repair-glusterd'])
				t.is((await h4.hfs([command])).exitCode, 6, command);
			t.is(await listTree(h4), tree);
		};
		await waitForAdvice(h4, 'address-changed', /old address .*, start it.*reset-identity --force/);
		t.regex((await h4.hfs(['reset-identity', '--force'])).stderr, /data volumes.*--force --yes/s);
		await assertIdle();

		await cluster.start(h3);
		const advice = await waitForAdvice(h4, 'duplicate-node');
		t.is((await waitForAdvice(h3, 'node-cloned', new RegExp(`on ${h4.address},`))).command, advice.command);
		await waitForSentinel(h3, 'writable', true);
		await assertIdle();
		t.is((await h1.hfs(['set-address', h4.address])).exitCode, 6);
		t.regex((await h3.hfs(['reset-identity'])).stderr, /this machine is the original/);
		await waitForSentinel(h1, 'healthy', true);
		t.true((await expectOnlyFinding(t, h4, 'duplicate-node')).remedy.text.includes(advice.command));
		const {remedy} = await expectOnlyFinding(t, h1, 'node-cloned');
		t.true(remedy.text.includes(`\`${advice.command}\` on ${h4.address}`), remedy.text);

		await h4.run(['hostname', 'h4']);
		t.is(advice.command, 'hfs_config reset-identity');
		await followSection(t, cluster, ['docs/guides/NODES.md', 'A cloned machine']);
		for (const host of cluster.lab.hosts) await waitForSentinel(host, 'healthy', true);
		await waitForPool(cluster.lab.hosts);
		t.not((await fetchStatus(h4)).node.uuid, uuid);
		t.deepEqual(await describeBricks(servers), bricks);
		for (const host of cluster.lab.hosts) t.is(await listTree(host), tree);
		// The brick and the mirror.
		const archived = 'cd /var/lib/hekafs/retired && cat */sample/file identity-*/copy/tree/sample/file';
		t.is(await runAsAdmin(t, h4, archived), 'one\none\n');
		await runHfsConfig(h1, 'scrub');
	},
);

soakTest([...LAB, 'gluster'], 'a server that was reset by force rejoins as its output advises', async t => {
	await using cluster = await Cluster.startServing(bySize({small: 2, full: 3}));
	const {hosts} = cluster.lab;
	const [h1, reset] = [cluster.host(1), hosts.at(-1)!];
	await writeSampleTree(h1);
	const tree = await listTree(h1);

	const output = await runHfsConfig(reset, 'reset-identity', '--force', '--yes');
	const commands = [...output.matchAll(/`([^`]+ HOST[^`]*)`/g)].map(([, command]) => command!);
	t.is(commands.length, 3, output);
	// Without a terminal, gluster's question before a detach needs an answer.
	for (const command of commands) await runAsAdmin(t, h1, `echo y | ${command.replace('HOST', reset.name)}`);
	await waitForPool(hosts);
	await joinAll(h1, [reset]);
	await runHfsConfig(reset, 'serve');
	for (const host of hosts) await waitForSentinel(host, 'healthy', true);
	t.is(await listTree(reset), tree);
	t.is((await fetchStatus(h1)).set?.servers.length, hosts.length);
});
