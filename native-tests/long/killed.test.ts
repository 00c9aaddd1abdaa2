/** Clients do not notice when each hekafsd of three nodes is killed thirty times. */
import {Cluster, waitForSentinel} from '../support/cluster.ts';
import {KILL_TOLERANT_ENV} from '../support/python.ts';
import {checkClientsSurvive, killAndRestart} from '../support/replacing.ts';
import {LAB, nativeTest} from '../support/requirements.ts';

const KILLS = 30;

nativeTest([...LAB, 'gluster', 'inotify'], 'clients survive thirty kills of each hekafsd', async t => {
	t.timeout(900_000);
	await using cluster = await Cluster.startServing(3);
	await checkClientsSurvive(
		t,
		cluster,
		KILLS,
		async host => {
			await killAndRestart(cluster, host);
			await waitForSentinel(host, 'healthy', true);
		},
		KILL_TOLERANT_ENV,
	);
});
