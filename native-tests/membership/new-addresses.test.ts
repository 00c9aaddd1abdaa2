/** Config servers get new addresses or names, and keep their bricks. */
import {
	changeAddress,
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
import {runDoctor} from '../support/cluster/doctor.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';
import {HAS_SOAK_TESTS} from '../support/size.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const NODES = 'docs/guides/NODES.md';

const editHostsFiles = async (hosts: readonly Host[], edit: (text: string) => string): Promise<void> => {
	for (const host of hosts) await host.writeFile('/etc/hosts', edit(await host.readFile('/etc/hosts')));
};

nativeTest(NEEDS, 'a server that gets a new name or address is never refilled', async t => {
	await using cluster = await Cluster.startServing(3);
	const {hosts} = cluster.lab;
	const [h1, h2, h3] = hosts as [Host, Host, Host];
	// The lab has no DNS server, so an unknown name would otherwise look like a DNS outage.
	for (const host of hosts) await host.run(['sed', '-i', 's/^hosts:.*/hosts: files/', '/etc/nsswitch.conf']);
	await writeSampleTree(h1);
	const bricks = await describeBricks(hosts);
	const subnet = h3.address.replace(/\d+$/, '');
	const assertRecovered = async (tree: string): Promise<void> => {
		await cluster.waitUntilHealed();
		t.deepEqual(await describeBricks(hosts), bricks);
		for (const host of hosts) t.is(await listTree(host), tree);
	};
	const writeAndList = async (name: string): Promise<string> => {
		await h1.writeFile(`${ROOT}/${name}`, `${name}\n`);
		return listTree(h1);
	};

	// A new DHCP lease at a restart, and DNS follows: no command is needed.
	if (HAS_SOAK_TESTS) {
		await stopHekafsd(cluster.daemon(h3));
		await changeAddress(h3, `${subnet}203`);
		await editHostsFiles(hosts, text => text.replace(`${h3.address} h3\n`, `${subnet}203 h3\n`));
		const afterLease = await writeAndList('lease');
		await cluster.start(h3);
		await assertRecovered(afterLease);
		t.notRegex(cluster.daemon(h3).output(), /do not reach this node|has moved from/);
	}

	// A new name at the same address.
	await stopHekafsd(cluster.daemon(h3));
	await h3.run(['hostname', 'db3']);
	await editHostsFiles(hosts, text => text.replace(' h3\n', ' db3\n'));
	await cluster.start(h3);
	for (const host of [h3, h1]) {
		t.is((await waitForAdvice(host, 'address-changed')).command, 'hfs_config set-address db3');
		const {remedy} = await expectOnlyFinding(t, host, 'address-changed');
		t.regex(remedy.text, /`hfs_config set-address db3`/);
	}
	const afterRename = await writeAndList('rename');
	t.regex((await h1.hfs(['set-address', 'db4'])).stderr, /no member answers at db4/);
	await followSection(t, cluster, [NODES, 'A new address or name']);
	await assertRecovered(afterRename);
	// h2 can stay healthy throughout, and adopts the name in its next round of discovery.
	await waitFor(async () => (await h2.readFile(`${ROOT}/.hekafs/servers`)).includes('\tdb3\tup'), {
		what: 'h2 shows the new name',
	});

	if (!HAS_SOAK_TESTS) return;

	// A new address while the server runs, and DNS does not follow.
	await changeAddress(h3, `${subnet}204`);
	const {command} = await waitForAdvice(h3, 'address-changed', /do not reach this node/);
	await waitFor(() => h3.processes('glusterfsd').length === 0, {what: 'the brick of h3 stops'});
	const afterMove = await writeAndList('move');
	await runAsAdmin(t, h3, command);
	await assertRecovered(afterMove);

	for (const host of [h1, h2])
		await runAsAdmin(t, host, (await expectOnlyFinding(t, host, 'glusterd-outdated')).remedy.command!);
	await runAsAdmin(t, h3, 'hfs_config repair-glusterd');
	await waitForPool(hosts);
	t.deepEqual((await runDoctor(h1)).findings, []);
});

soakTest(NEEDS, 'all servers move at once, after they were probed by IP address', async t => {
	await using cluster = await Cluster.up(3, {glusterd: false});
	const hosts = [...cluster.lab.hosts];
	const [h1, h2, h3] = hosts as [Host, Host, Host];
	for (const host of hosts) {
		await stopHekafsd(cluster.daemon(host));
		await host.writeFile('/etc/hosts', `127.0.0.1 localhost\n127.0.1.1 ${host.name}\n`);
		await host.startGlusterd();
	}
	for (const {address} of [h2, h3]) await h1.run(['gluster', 'peer', 'probe', address]);
	await waitForPool(hosts);
	for (const host of hosts) await cluster.start(host);
	await cluster.bootstrap();
	for (const host of [h2, h3]) await runHfsConfig(host, 'serve');
	await writeSampleTree(h1);
	await cluster.waitUntilHealed();
	const [tree, bricks] = [await listTree(h1), await describeBricks(hosts)];
	for (const host of hosts) {
		t.is(await listTree(host), tree);
		await waitForMirror(host);
	}

	for (const host of hosts) await stopHekafsd(cluster.daemon(host));
	for (const host of hosts) {
		await changeAddress(host, `10.1.0.${host.index}`);
		await cluster.start(host);
	}
	for (const host of hosts) {
		const {command} = await waitForAdvice(host, 'address-changed');
		t.is(command, `hfs_config set-address 10.1.0.${host.index} OTHER_ADDRESS...`);
		t.is(await listTree(host), tree);
	}
	t.regex((await expectOnlyFinding(t, h2, 'address-changed')).remedy.text, /set-address 10\.1\.0\.2 OTHER/);

	await followSection(t, cluster, [NODES, 'New addresses for all nodes']);
	await cluster.waitUntilHealed();
	await waitForPool(hosts);
	t.deepEqual(await describeBricks(hosts), bricks);
	t.deepEqual((await runDoctor(h2)).findings, []);

	// A node can be added, and gets the new addresses.
	const h4 = await cluster.lab.addHost();
	await changeAddress(h4, '10.1.0.4');
	await h4.startGlusterd();
	await cluster.start(h4);
	await h2.run(['gluster', 'peer', 'probe', '10.1.0.4']);
	await waitForPool(cluster.lab.hosts);
	await joinAll(h2, [h4]);
	await waitForSentinel(h4, 'healthy', true);
	t.deepEqual(
		(await fetchStatus(h4)).set?.servers.map(({address}) => address),
		['10.1.0.1', '10.1.0.2', '10.1.0.3'],
	);
	for (const host of cluster.lab.hosts) t.is(await listTree(host), tree);
});
