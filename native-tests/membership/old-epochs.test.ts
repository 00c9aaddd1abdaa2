/** Clients of an older epoch are fenced, so two nodes never write through different server sets. */
import {Cluster, runHfsConfig, ROOT, waitForSentinel} from '../support/cluster/cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster'] as const;

/** Mounts an outdated volfile directly, bypassing hekafsd. */
const mountByHand = async (host: Host, volfile: string): Promise<void> => {
	await host.writeFile('/run/old.vol', volfile);
	await host.shell('mkdir -p /mnt/old && glusterfs -f /run/old.vol -l /run/old.log /mnt/old');
};

nativeTest(
	NEEDS,
	'mounts of overlapping server sets from older epochs can neither read nor write',
	async t => {
		await using cluster = await Cluster.startServing(3, 2, {isFresh: true});
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		const firstAndSecond = await runHfsConfig(h1, 'volfile');
		await mountByHand(h1, firstAndSecond);
		await waitFor(async () => (await h1.exec(['touch', '/mnt/old/while-it-was-right'])).exitCode === 0, {
			what: 'the old volfile works during its epoch',
		});
		await runHfsConfig(h3, 'serve');
		await runHfsConfig(h1, 'retire');
		const secondAndThird = await runHfsConfig(h3, 'volfile');
		await waitForSentinel(h1, 'healthy', true);
		await runHfsConfig(h1, 'serve');
		// The case that the fence prevents: h1 and h2 mount {h1, h2}, h3 mounts {h2, h3}, and all three bricks run.
		await mountByHand(h2, firstAndSecond);
		await mountByHand(h3, secondAndThird);
		for (const host of [h1, h2, h3]) {
			const written = await host.exec(['touch', `/mnt/old/split-${host.name}`]);
			t.not(written.exitCode, 0, `${host.name} wrote through an older epoch`);
			t.regex(written.stderr, /not connected/);
			t.not((await host.exec(['ls', '/mnt/old'])).exitCode, 0, `${host.name} read through an older epoch`);
			await host.run(['umount', '-l', '/mnt/old']);
		}
		t.true(await h3.exists(`${ROOT}/while-it-was-right`));
		t.notRegex(await h3.shell(`ls ${ROOT}`), /split/);
		// Control: the export name alone is the fence. With the current name, the same two servers accept the write.
		const [currentExport] = /conf-\w+/.exec(await runHfsConfig(h1, 'volfile'))!;
		await mountByHand(h1, firstAndSecond.replaceAll(/conf-\w+/g, currentExport));
		await waitFor(async () => (await h1.exec(['touch', '/mnt/old/split'])).exitCode === 0, {
			what: 'without the fence a subset of the servers can be written to',
		});
	},
);
