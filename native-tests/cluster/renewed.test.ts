/** Each hekafsd of a cluster is replaced, by an upgrade or after a crash, and nobody notices. */
import {config, untilSentinel} from '../support/cluster.ts';
import {WHILE_KILLED} from '../support/python.ts';
import {goesOnWhile, killAndStart} from '../support/replacing.ts';
import {LAB, nativeTest} from '../support/requirements.ts';

const ROUNDS = 2;

nativeTest(
	[...LAB, 'gluster', 'inotify'],
	'hekafsd is replaced on one node after the other: files stay open, locks stay with their holders',
	async t =>
		goesOnWhile(t, ROUNDS, async (_cluster, host) => {
			await config(host, 'reload');
			await untilSentinel(host, 'healthy', true);
		}),
);

nativeTest(
	[...LAB, 'gluster', 'inotify'],
	'kill -9 of one hekafsd after the other: the same holds',
	async t =>
		goesOnWhile(
			t,
			ROUNDS,
			async (cluster, host) => {
				await killAndStart(cluster, host);
				await untilSentinel(host, 'healthy', true);
			},
			WHILE_KILLED,
		),
);
