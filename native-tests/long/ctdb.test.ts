/** CTDB's mutex helper holds a Samba cluster's recovery lock while each hekafsd is reloaded or killed. */
import {Cluster, config, ROOT, untilSentinel} from '../support/cluster.ts';
import {type Host} from '../support/lab-host.ts';
import {killAndStart} from '../support/replacing.ts';
import {LAB, nativeTest} from '../support/requirements.ts';

/**
 * Prints "0" if it got the lock and "1" if another process holds it. Checks every second that the file is unchanged.
 */
const HELPER = ['/usr/libexec/ctdb/ctdb_mutex_fcntl_helper', `${ROOT}/reclock`, '1'];

nativeTest([...LAB, 'gluster', 'ctdb'], "CTDB's recovery lock survives reloads and crashes", async t => {
	await using cluster = await Cluster.serving(3);
	const [h1, h2] = [cluster.host(1), cluster.host(2)];
	const holder = await h1.spawn(HELPER);
	await holder.waitForOutput(/^0/);
	const isRefused = async (): Promise<boolean> => {
		const rival = await h2.spawn(HELPER);
		await rival.waitForOutput(/^[013]/);
		rival.signal('SIGTERM');
		return rival.output().startsWith('1');
	};
	const replace: ReadonlyArray<(host: Host) => Promise<unknown>> = [
		async host => config(host, 'reload'),
		async host => killAndStart(cluster, host),
	];
	for (const each of replace)
		for (const host of cluster.lab.hosts) {
			await each(host);
			await untilSentinel(host, 'healthy', true);
			t.true(await isRefused(), holder.output());
			t.true(holder.running(), holder.output());
		}
	holder.signal('SIGKILL');
	await holder.exited;
	t.false(await isRefused());
});
