/** Clusters on IPv6-only and dual-stack networks. */
import {type ExecutionContext} from 'ava';
import {describeBricks, runAsAdmin, waitForAdvice, waitForPool} from '../support/cluster/changed-machines.ts';
import {Cluster, fetchStatus, ROOT, runHfsConfig, waitForSentinel} from '../support/cluster/cluster.ts';
import {runDoctor} from '../support/cluster/doctor.ts';
import {waitForReasonLine} from '../support/cluster/recovery.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster', 'ipv6'] as const;
/** Not a unique local prefix, to which a resolver may prefer IPv4 (RFC 6724). */
const PREFIX = '2001:db8::';
const IPV6_HOSTS = [1, 2, 3].map(index => `${PREFIX}${index} h${index}\n`).join('');
const SET_INET6 = "sed -i '/address-family inet6/s/^#//' /etc/glusterfs/glusterd.vol";

const addAddress = async (host: Host, address = `${PREFIX}${host.index}`): Promise<void> => {
	await host.shell(
		'echo 0 | tee /proc/sys/net/ipv6/conf/*/disable_ipv6 && ip address replace "$1/64" dev eth0 nodad',
		[address],
	);
};

const listListeners = async (host: Host): Promise<string> =>
	host.shell(`ss -Hltn 'sport = :8080 or sport = :24100' | awk '{print $4}' | sort | xargs printf '%s '`);

const assertReplicates = async (
	t: ExecutionContext,
	writer: Host,
	reader: Host,
	text: string,
): Promise<void> => {
	await writer.writeFile(`${ROOT}/file`, text);
	t.is(await reader.readFile(`${ROOT}/file`), text);
};

soakTest(NEEDS, 'an IPv6-only cluster forms, fails over, moves a server and recovers', async t => {
	await using cluster = await Cluster.up(3, {
		glusterd: false,
		async beforeStart(host) {
			await host.shell('ip -4 address flush dev eth0');
			await addAddress(host);
			// h3 has no name.
			await host.writeFile(
				'/etc/hosts',
				`127.0.0.1 localhost\n::1 localhost\n${IPV6_HOSTS.replace(/.* h3\n/, '')}`,
			);
			if (host.index === 2) await host.writeFile('/proc/sys/net/ipv6/bindv6only', '1');
			if (host.index !== 1) await host.shell(SET_INET6);
			await host.startGlusterd();
		},
	});
	const {hosts} = cluster.lab;
	const [h1, h2, h3] = hosts as [Host, Host, Host];

	const [finding] = (await runDoctor(h1)).findings;
	t.is(finding?.code, 'ipv6-disabled');
	await runAsAdmin(t, h1, finding!.remedy.command!);
	await waitFor(
		async () => (await listListeners(h1)) === '*:8080 ' && (await h1.exists(`${ROOT}/.hekafs/reason`)),
		{what: 'hekafsd of h1 restarts with IPv6'},
	);

	for (const name of ['h2', `${PREFIX}3`]) await h1.run(['gluster', 'peer', 'probe', name]);
	await waitForPool(hosts);
	await cluster.bootstrap();
	for (const host of [h2, h3]) await runHfsConfig(host, 'serve');
	await assertReplicates(t, h3, h2, 'formed');
	await cluster.waitUntilHealed();
	t.like(await runDoctor(h2), {findings: [], result: 'healthy'});
	for (const name of ['h2', `[${PREFIX}3]`])
		t.regex(
			await h1.run(['curl', '-fsS', '--noproxy', '*', `http://${name}:8080/v1/status`]),
			/"serving":\s*true/,
		);

	// GlusterFS rejects this spelling of the new address.
	const moved = `${PREFIX.slice(0, -1)}0:0:3::`;
	const bricks = await describeBricks(hosts);
	await addAddress(h3, moved);
	await h3.run(['ip', 'address', 'del', `${PREFIX}3/64`, 'dev', 'eth0']);
	// If its mount waits long for h3, a node reads from its mirror.
	for (const host of [h1, h2])
		await waitFor(
			async () =>
				/\tup[^]*\tdown/.test(await host.readFile(`${ROOT}/.hekafs/servers`)) &&
				(await fetchStatus(host)).health === 'degraded',
			{what: `${host.name} continues without h3`},
		);
	await assertReplicates(t, h1, h2, 'without h3');
	const {command} = await waitForAdvice(h3, 'address-changed', /do not reach this node/);
	t.is(command, `hfs_config set-address ${moved}`);
	await runAsAdmin(t, h3, command);
	await cluster.waitUntilHealed();
	t.deepEqual(await describeBricks(hosts), bricks);

	await h1.powerOff();
	await h2.powerOff();
	await waitForReasonLine(h3, 'no-quorum');
	await runHfsConfig(h3, 'recover', '--yes', '--use', `${moved}:brick`);
	await waitForSentinel(h3, 'writable', true);
	t.is(await h3.readFile(`${ROOT}/file`), 'without h3');
});

soakTest(NEEDS, 'a dual-stack cluster stays on IPv4, and works while only some nodes have inet6', async t => {
	await using cluster = await Cluster.startServing(3, 2);
	const {hosts} = cluster.lab;
	const [h1, h2, h3] = hosts as [Host, Host, Host];
	for (const host of hosts) await addAddress(host);
	for (const host of hosts)
		await host.shell('printf %s "$1" >>/etc/hosts; echo multi on >/etc/host.conf', [IPV6_HOSTS]);
	t.true((await h1.run(['getent', 'ahosts', 'h2'])).startsWith(PREFIX));
	t.like(await runDoctor(h1), {findings: [], result: 'healthy'});
	t.is(await listListeners(h1), '0.0.0.0:24100 0.0.0.0:8080 ');

	for (const host of [h2, h3]) {
		await host.shell(SET_INET6);
		await stopHekafsd(cluster.daemon(host));
		await cluster.start(host);
		for (const each of hosts) await waitForSentinel(each, 'healthy', true);
	}
	t.is(await listListeners(h2), '*:24100 *:8080 ');
	await runHfsConfig(h3, 'serve');
	await assertReplicates(t, h3, h1, 'mixed');
	await cluster.waitUntilHealed();

	// The brick of h2 sees the IPv4 connections of h1 at mapped addresses, and must still recognize them.
	const listConnections = async (): Promise<string> =>
		h1.shell(
			`ss -Htnp state established "dst $1:24100" | grep "pid=$(cat /run/hekafs/gen-$2.pid)," | awk '{print $3}'`,
			[h2.address, String((await fetchStatus(h1)).gate.generation)],
		);
	const readRevocations = async (): Promise<string> => h2.readFile('/run/hekafs/revocations-enforced');
	const [connections, revocations] = [await listConnections(), await readRevocations()];
	t.not(connections, '');
	await runHfsConfig(h3, 'rotate-key');
	await waitFor(async () => (await readRevocations()) !== revocations, {
		what: 'h2 enforces the revocation',
	});
	t.is(await listConnections(), connections);
});
