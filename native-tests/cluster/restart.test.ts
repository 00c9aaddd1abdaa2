/** Replacing each hekafsd of a cluster, by a reload or after a crash, is invisible to clients. */
import {runHfsConfig, ROOT, waitForSentinel, Cluster} from '../support/cluster/cluster.ts';
import {readUntilMirrorServes} from '../support/cluster/read-sources.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {locksPath} from '../support/programs.ts';
import {KILL_TOLERANT_ENV} from '../support/clients/python.ts';
import {checkClientsSurvive, killAndRestart} from '../support/cluster/replacing.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {bySize} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';

const ROUNDS = bySize({small: 1, full: 30});
const threeServers = sharedCluster(3);

soakTest(
	[...LAB, 'gluster', 'inotify'],
	'open files and locks survive a rolling reload of hekafsd',
	async t =>
		checkClientsSurvive(t, await threeServers(t), ROUNDS, async host => {
			await runHfsConfig(host, 'reload');
			await waitForSentinel(host, 'healthy', true);
		}),
);

nativeTest(
	[...LAB, 'gluster', 'inotify'],
	'open files and locks survive a rolling kill -9 of hekafsd',
	async t => {
		const cluster = await threeServers(t);
		const replace = async (host: Host): Promise<void> => {
			await killAndRestart(cluster, host);
			await waitForSentinel(host, 'healthy', true);
		};
		await checkClientsSurvive(t, cluster, ROUNDS, replace, KILL_TOLERANT_ENV);
	},
);

soakTest(
	[...LAB, 'gluster'],
	'open files and locks survive kill -9 of hekafsd during a server set change',
	async t => {
		await using cluster = await Cluster.startServing(4, 2);
		const [h1, h3, h4] = [cluster.host(1), cluster.host(3), cluster.host(4)];
		await h1.shell(`mkdir ${ROOT}/d; echo one >${ROOT}/d/f`);
		const holder = await h4.spawn(['python3', locksPath, 'hold', `${ROOT}/d`]);
		await holder.waitForOutput(/^held$/m);
		const contender = await h1.spawn(['python3', locksPath, 'rival', `${ROOT}/d`]);
		await contender.waitForOutput(/^tries$/m);
		const script = `cd ${ROOT}/d; exec 6<f 7>>f; echo open; until test -e /run/go; do sleep 0.1; done; echo two >&7; cat <&6`;
		const user = await h4.spawn(['sh', '-c', script]);
		await user.waitForOutput(/^open$/m);
		// At this point the bricks export the new server set's name, so the old mount cannot be opened.
		await h3.shell('mkdir /run/pause; echo before:mountMaintenance >/run/pause/at');
		const served = runHfsConfig(h3, 'serve');
		await waitFor(async () => h3.exists('/run/pause/paused'), {what: 'the change is paused'});
		await killAndRestart(cluster, h4);
		await h3.run(['rm', '/run/pause/paused']);
		await served;
		for (const host of cluster.lab.hosts) await waitForSentinel(host, 'healthy', true);
		await h4.run(['touch', '/run/go']);
		await user.exited;
		const log = cluster.daemon(h4).output();
		t.regex(log, /cannot reuse the private mount of the previous hekafsd/);
		t.notRegex(log, /gate refusing[^]*hekafsd: mounted /, 'health checks were answered before any decision');
		t.notRegex(log, /lost a lock on \S+:/);
		t.deepEqual(
			[user, holder, contender].map(program => program.output()),
			['open\none\ntwo\n', 'held\n', 'tries\n'],
		);
	},
);

soakTest(
	[...LAB, 'gluster'],
	'a restarted server resumes its mirror, and reads what it has missed',
	async t => {
		await using cluster = await Cluster.startServing(3, 3, {hostEnv: {h1: {DEBUG: 'hekafs:mirror'}}});
		const [h1, h2] = [cluster.host(1), cluster.host(2)];
		const readUntilMirrored = async (expected: string): Promise<unknown> =>
			readUntilMirrorServes(h1, async () => t.is(await h1.shell(`cd ${ROOT}/d; cat own moved/f`), expected));
		const restart = async (whileDown: () => Promise<unknown>, expected: string): Promise<boolean> => {
			await stopHekafsd(cluster.daemon(h1));
			await whileDown();
			await cluster.start(h1);
			await waitForSentinel(h1, 'writable', true);
			await readUntilMirrored(expected);
			return cluster.daemon(h1).output().includes('resumed without a scan');
		};
		// Only a tree of 200 entries is resumed.
		await h1.shell(
			`cd ${ROOT}; mkdir d d/moved many; echo 1 | tee d/own >d/moved/f; cd many; touch $(seq 200)`,
		);
		await readUntilMirrored('1\n1\n');
		await h1.shell(`echo 2 >${ROOT}/d/own`);
		const replace = `cd ${ROOT}/d; mv moved old; mkdir new; echo 3 >new/f; mv new moved`;
		t.true(await restart(async () => h2.shell(replace), '2\n3\n'), cluster.readDaemonOutput(h1));
		const bypassOverlay = async (): Promise<void> => {
			await h2.shell('cd /run/hekafs/gen/*/d; echo 4 >moved/f');
			await runHfsConfig(h2, 'rescan');
		};
		t.false(await restart(bypassOverlay, '2\n4\n'), 'the scan stamp has changed');
	},
);
