/** CTDB's own helper holds the recovery lock of a Samba cluster while each hekafsd is replaced, and after each has been killed. */
import {Cluster, config, ROOT, untilSentinel} from '../support/cluster.ts';
import {type Host} from '../support/lab-host.ts';
import {killAndStart} from '../support/replacing.ts';
import {LAB, nativeTest} from '../support/requirements.ts';

/** It says "0" when it has the lock and "1" when somebody else does, and checks every second whether the file is still the same. */
const HELPER = ['/usr/libexec/ctdb/ctdb_mutex_fcntl_helper', `${ROOT}/reclock`, '1'];

nativeTest(
	[...LAB, 'gluster', 'ctdb'],
	"ctdb's recovery lock stays through upgrades and crashes",
	async t => {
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
	},
);
