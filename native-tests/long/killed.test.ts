/** Clients do not notice when each hekafsd of three nodes is killed thirty times. */
import {Cluster, untilSentinel} from '../support/cluster.ts';
import {WHILE_KILLED} from '../support/python.ts';
import {goesOnWhile, killAndStart} from '../support/replacing.ts';
import {LAB, nativeTest} from '../support/requirements.ts';

const KILLS = 30;

nativeTest([...LAB, 'gluster', 'inotify'], 'clients survive thirty kills of each hekafsd', async t => {
	t.timeout(900_000);
	await using cluster = await Cluster.serving(3);
	await goesOnWhile(
		t,
		cluster,
		KILLS,
		async host => {
			await killAndStart(cluster, host);
			await untilSentinel(host, 'healthy', true);
		},
		WHILE_KILLED,
	);
});
