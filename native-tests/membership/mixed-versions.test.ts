/** Rolling change of the GlusterFS version as described in docs/guides/INSTALL.md, with server set changes in between. */
import {Cluster, runHfsConfig, joinAll, ROOT, waitForSentinel} from '../support/cluster/cluster.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {switchGlusterVersion, readGlusterVersion} from '../support/gluster/other-gluster.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {checkWritersUndisturbed} from '../support/clients/run-writers.ts';
import {bySize, IS_FULL_SIZE} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';

const BRICK_PORT = 24_100;

/** Restarts a host's hekafsd with the other version of GlusterFS, and waits until all nodes are healthy. */
const restartWithOtherGluster = async (cluster: Cluster, host: Host): Promise<void> => {
	await switchGlusterVersion(host);
	await stopHekafsd(cluster.daemon(host));
	await cluster.start(host);
	for (const each of cluster.lab.hosts) await waitForSentinel(each, 'healthy', true);
};

/**
 * Whether a brick accepts a TLS client with this key. TLS 1.2 reports a rejected client certificate during the handshake.
 * @param identity Path of a private key and certificate on `client`.
 */
const accepts = async (server: Host, client: Host, identity: string): Promise<boolean> => {
	const connect = ['-tls1_2', '-connect', `${server.name}:${BRICK_PORT}`, '-cert', identity];
	return (await client.exec(['openssl', 's_client', ...connect], {input: ''})).exitCode === 0;
};

const isConnected = async (server: Host, client: Host): Promise<boolean> =>
	(await server.run([
		'ss',
		'-Htn',
		'state',
		'established',
		`sport = :${BRICK_PORT} and dst ${client.address}`,
	])) !== '';

soakTest(
	[...LAB, 'gluster', 'other-gluster'],
	'writers see no errors during a rolling GlusterFS version change with key rotations, removals and joins',
	async t => {
		const [identity, oldIdentity] = ['/var/lib/hekafs/node.pem', '/srv/old.pem'];
		await using cluster = await Cluster.startServing(
			bySize({small: 3, full: 4}),
			bySize({small: 2, full: 3}),
		);
		const [h1, h2, ...others] = cluster.lab.hosts as [Host, Host, ...Host[]];
		const client = others.at(-1)!;
		await checkWritersUndisturbed(t, [h1], async () => {
			for (const host of [h2, client]) await restartWithOtherGluster(cluster, host);
		});
		t.not(await readGlusterVersion(h1), await readGlusterVersion(h2));
		const mixed = [h1, h2];
		const bricks = (): number[] => mixed.map(host => host.processes('--process-name brick')[0]!.pid);
		const bricksBefore = bricks();
		await checkWritersUndisturbed(t, bySize({small: [h2], full: mixed}), async () => {
			for (const host of mixed) {
				await host.run(['cp', identity, oldIdentity]);
				await runHfsConfig(host, 'rotate-key');
				for (const server of mixed) {
					t.true(await accepts(server, host, identity), `${server.name} accepts the new key of ${host.name}`);
					t.false(
						await accepts(server, host, oldIdentity),
						`${server.name} refuses the old key of ${host.name}`,
					);
				}
			}
			// New connections: each version's client must accept the new certificate of each version's brick.
			for (const host of bySize({small: [h1, client], full: others})) {
				await runHfsConfig(host, 'remount');
				await waitForSentinel(host, 'healthy', true);
			}

			// A client, and at the full size a server with the other version.
			for (const removed of others.toReversed()) {
				for (const server of mixed) t.true(await isConnected(server, removed));
				await runHfsConfig(h1, 'remove', removed.name);
				await waitForSentinel(removed, 'healthy', false);
				for (const server of mixed) {
					t.false(await accepts(server, removed, identity), `${server.name} refuses ${removed.name}`);
					await waitFor(async () => !(await isConnected(server, removed)), {
						what: `${server.name} disconnects ${removed.name}`,
					});
				}
				t.not((await removed.exec(['touch', `${ROOT}/removed`])).exitCode, 0);
				if (removed === client) t.deepEqual(bricks(), bricksBefore);
			}
		});
		await joinAll(h2, others);
		for (const host of cluster.lab.hosts) await waitForSentinel(host, 'healthy', true);
		await cluster.waitForIdenticalBricks(mixed);

		// The small run stops before h1 has changed.
		if (!IS_FULL_SIZE) return;
		await checkWritersUndisturbed(t, [client], async () => {
			for (const host of others) await runHfsConfig(host, 'serve');
			for (const host of [h1, cluster.host(3)]) await restartWithOtherGluster(cluster, host);
		});
		await cluster.waitUntilHealed();
	},
);
