/** A brick on btrfs is not synchronous (ADR-0069), and `serve` and the doctor warn of that. */
import {Cluster, ROOT, runHfsConfig, waitForSentinel} from '../support/cluster/cluster.ts';
import {runDoctor} from '../support/cluster/doctor.ts';
import {mountDisk} from '../support/faults/loop-disk.ts';
import {LAB, soakTest} from '../support/requirements.ts';

soakTest([...LAB, 'gluster', 'btrfs'], 'serve and doctor warn of a brick on btrfs', async t => {
	await using cluster = await Cluster.up(1, {beforeStart: async host => mountDisk(host, 'btrfs')});
	const h1 = cluster.host(1);
	t.regex(await runHfsConfig(h1, 'serve', '--bootstrap'), /^Warning: the brick is on btrfs/m);
	await waitForSentinel(h1, 'healthy', true);
	t.true((await runDoctor(h1)).findings.some(({code}) => code === 'brick-not-durable'));
	await h1.shell(`echo new >${ROOT}/f`);
	t.log(await h1.shell('cd /var/lib/hekafs/bricks/*/ && lsattr -d . f'));
});
