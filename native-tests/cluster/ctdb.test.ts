/** CTDB's mutex helper holds a Samba cluster's recovery lock while each hekafsd is reloaded or killed. */
import {Cluster, runHfsConfig, ROOT, waitForSentinel} from '../support/cluster/cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {killAndRestart} from '../support/cluster/replacing.ts';
import {LAB, soakTest} from '../support/requirements.ts';

/**
 * Prints "0" if it got the lock and "1" if another process holds it. Checks every second that the file is unchanged.
 */
const HELPER = ['/usr/libexec/ctdb/ctdb_mutex_fcntl_helper', `${ROOT}/reclock`, '1'];

soakTest([...LAB, 'gluster', 'ctdb'], "CTDB's recovery lock survives reloads and crashes", async t => {
	await using cluster = await Cluster.startServing(3);
	const [h1, h2] = [cluster.host(1), cluster.host(2)];
	const holder = await h1.spawn(HELPER);
	await holder.waitForOutput(/^0/);
	const isRefused = async (): Promise<boolean> => {
		const contender = await h2.spawn(HELPER);
		await contender.waitForOutput(/^[013]/);
		contender.signal('SIGTERM');
		return contender.output().startsWith('1');
	};
	const replace: ReadonlyArray<(host: Host) => Promise<unknown>> = [
		async host => runHfsConfig(host, 'reload'),
		async host => killAndRestart(cluster, host),
	];
	for (const each of replace)
		for (const host of cluster.lab.hosts) {
			await each(host);
			await waitForSentinel(host, 'healthy', true);
			t.true(await isRefused(), holder.output());
			t.true(holder.running(), holder.output());
		}
	holder.signal('SIGKILL');
	await holder.exited;
	t.false(await isRefused());
});
