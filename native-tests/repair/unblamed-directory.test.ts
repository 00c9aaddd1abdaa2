/** The self-heal daemon never completes a heal if a directory has lost its blame or its changed names (GLUSTER.md G15, G54). */
import {fetchStatus, waitForSentinel} from '../support/cluster/cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';

const threeServers = sharedCluster(3);

/**
 * Files here are never looked up again, like old versions in the history. User files are looked up by every node's
 * mirror.
 */
const IN_MOUNT = '/run/hekafs/gen/*/.hekafs';
const IN_BRICK = '/var/lib/hekafs/bricks/*/.hekafs';

const restartBrick = async (host: Host): Promise<void> => {
	const findPid = (): number | undefined => host.processes('--process-name brick')[0]?.pid;
	const before = findPid()!;
	host.kill(before);
	await waitFor(() => (findPid() ?? before) !== before, {what: `the brick of ${host.name} has restarted`});
};

soakTest(
	[...LAB, 'gluster'],
	'heals missing files on a server that is not blamed for their directory',
	async t => {
		const cluster = await threeServers(t);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		const {uuid} = (await fetchStatus(h3)).node;
		await h1.shell(`cd ${IN_MOUNT} && mkdir d && echo old >d/replaced`);
		await h3.partition();
		await waitForSentinel(h1, 'degraded', true);
		await waitFor(() => h1.processes('glustershd').length === 0, {what: 'the self-heal daemon has stopped'});
		await h1.shell(
			`cd ${IN_MOUNT}/d && echo 1 >missing && rm replaced && echo new >replaced && mkdir directory`,
		);
		// Simulates a directory heal that skipped these names.
		for (const host of [h1, h2]) await host.shell(`setfattr -x trusted.afr.cfs-${uuid} ${IN_BRICK}/d`);
		// A restarted brick has no paths in memory, so glfsheal lists gfids.
		for (const host of [h1, h2]) await restartBrick(host);
		await h3.healNet();
		await cluster.waitUntilHealed();
		t.is(
			await h3.shell(`cd ${IN_BRICK}/d && cat missing replaced && ls -d directory`),
			'1\nnew\ndirectory\n',
		);
		t.regex(
			[h1, h2, h3].map(host => cluster.readDaemonOutput(host)).join(''),
			/still pending: \S+\/d\/missing: h1 has inode \w+, blames h3 for data.*; h3 lacks it\n/,
		);
	},
);

soakTest([...LAB, 'gluster'], 'heals a directory that has lost its index of changed names', async t => {
	const cluster = await threeServers(t);
	const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
	await h1.shell(`cd ${IN_MOUNT} && mkdir unindexed && touch unindexed/old`);
	await h3.partition();
	await waitForSentinel(h1, 'degraded', true);
	await h1.shell(`cd ${IN_MOUNT}/unindexed && mv old new`);
	// As the brick does after a concurrent chmod.
	for (const host of [h1, h2])
		await host.shell(`rm -r "$(dirname ${IN_BRICK}/../.glusterfs/indices/entry-changes/*/old)"`);
	await h3.healNet();
	await cluster.waitUntilHealed();
	t.is(await h3.shell(`ls ${IN_BRICK}/unindexed`), 'new\n');
});
