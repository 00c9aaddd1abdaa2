/** Follows docs/guides/NODES.md to replace a permanently lost config server with a new machine of the same name. */
import {Cluster, ROOT, waitForSentinel} from '../support/cluster/cluster.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {expectOnlyFinding, followSection} from '../support/cluster/changed-machines.ts';

soakTest(
	[...LAB, 'gluster'],
	"the doctor detects a new machine with a lost server's name, and the documented steps make it a server",
	async t => {
		await using cluster = await Cluster.startServing(3);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		await h1.writeFile(`${ROOT}/kept`, 'kept\n');

		await stopHekafsd(cluster.daemon(h3));
		await h3.shell(
			'pid=$(cat /run/glusterd.pid); kill -9 $pid; rm -rf /run/glusterd.pid /var/lib/glusterd/* /var/lib/hekafs/*',
		);
		await h3.startGlusterd();
		await cluster.start(h3);

		await expectOnlyFinding(t, h1, 'node-replaced');
		await followSection(t, cluster, ['docs/guides/NODES.md', 'Replacing a lost server']);
		for (const host of [h1, h2, h3]) await waitForSentinel(host, 'healthy', true);
		await cluster.waitForIdenticalBricks([h1, h2, h3]);
		t.is(await h3.readFile(`${ROOT}/kept`), 'kept\n');
	},
);
