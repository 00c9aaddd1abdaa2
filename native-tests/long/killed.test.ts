/** Each hekafsd of three nodes is killed thirty times, and nobody notices. */
import {Cluster, untilSentinel} from '../support/cluster.ts';
import {WHILE_KILLED} from '../support/python.ts';
import {goesOnWhile, killAndStart} from '../support/replacing.ts';
import {LAB, nativeTest} from '../support/requirements.ts';

const KILLS = 30;

nativeTest([...LAB, 'gluster', 'inotify'], 'thirty times kill -9 of each hekafsd', async t => {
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
