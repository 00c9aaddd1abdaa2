/** GlusterFS 11 lists a peer under the name that was probed last. */
import {waitForPool} from '../support/cluster/changed-machines.ts';
import {Cluster, joinAll, runHfsConfig, SENTINELS, waitForSentinel} from '../support/cluster/cluster.ts';
import {runDoctor} from '../support/cluster/doctor.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

soakTest([...LAB, 'gluster'], 'probing a server by a further name neither renames nor moves it', async t => {
	await using cluster = await Cluster.startServing(2);
	const [h1, h2, h3] = [cluster.host(1), cluster.host(2), await cluster.lab.addHost()];
	const {hosts} = cluster.lab;
	const address = h2.address.replace(/\d+$/, '202');
	await h2.run(['ip', 'address', 'add', `${address}/24`, 'dev', 'eth0']);
	for (const host of hosts) await host.shell('echo "$1 backup2" >>/etc/hosts', [address]);
	await h1.run(['gluster', 'peer', 'probe', 'backup2']);
	const assertUnchanged = async (host: Host): Promise<void> => {
		await waitForSentinel(host, 'healthy', true);
		await waitFor(async () => (await host.readFile(`${SENTINELS}/status`)).includes('backup2'), {
			what: `${host.name} knows the further name`,
		});
		t.regex(await host.readFile(`${SENTINELS}/members`), /\th2\t/);
		t.regex(await host.shell('cat /run/hekafs/gen-*.vol'), /remote-host h2\n/);
	};
	await assertUnchanged(h1);

	await stopHekafsd(cluster.daemon(h1));
	await cluster.start(h1);
	await assertUnchanged(h1);

	await h3.startGlusterd();
	await h1.run(['gluster', 'peer', 'probe', 'h3']);
	await waitForPool(hosts);
	await cluster.start(h3);
	await joinAll(h1, [h3]);
	await assertUnchanged(h3);

	// A further name is not an old address either.
	await runHfsConfig(h1, 'set-address', 'h2');
	for (const host of hosts) await waitForSentinel(host, 'healthy', true);
	t.deepEqual((await runDoctor(h1)).findings, []);
});
