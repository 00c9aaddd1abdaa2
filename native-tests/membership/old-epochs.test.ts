/** Clients of an older epoch are fenced, so two nodes never write through different server sets. */
import {Cluster, runHfsConfig, waitForSentinel} from '../support/cluster/cluster.ts';
import {inBrick} from '../support/cluster/scrub.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {HAS_SOAK_TESTS} from '../support/size.ts';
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
		await using cluster = await Cluster.startServing(3);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		let oldVolfile = '';
		// The old set is first a superset of the current one, and then a subset. A quorum of its bricks runs in both cases.
		for (const command of HAS_SOAK_TESTS ? ['retire', 'serve'] : ['retire']) {
			oldVolfile = await runHfsConfig(h1, 'volfile');
			await mountByHand(h1, oldVolfile);
			await waitFor(async () => (await h1.exec(['touch', `/mnt/old/before-${command}`])).exitCode === 0, {
				what: 'the old volfile works during its epoch',
			});
			await cluster.waitForIdenticalBricks(command === 'retire' ? [h1, h2, h3] : [h1, h2]);
			await runHfsConfig(h3, command);
			for (const host of [h1, h2, h3]) await waitForSentinel(host, 'healthy', true);
			for (const host of [h2, h3]) await mountByHand(host, oldVolfile);
			for (const host of [h1, h2, h3]) {
				const written = await host.exec(['touch', `/mnt/old/split-${host.name}`]);
				t.not(written.exitCode, 0, `${host.name} wrote through an older epoch`);
				t.regex(written.stderr, /not connected/);
				t.not((await host.exec(['ls', '/mnt/old'])).exitCode, 0, `${host.name} read through an older epoch`);
				await host.run(['umount', '-l', '/mnt/old']);
			}
		}
		t.regex(await inBrick(h2, 'ls'), /before-retire/);
		t.notRegex(await inBrick(h2, 'ls'), /split/);
		// Control: the export name alone is the fence. With the current name, the same servers accept the write.
		const [currentExport] = /conf-\w+/.exec(await runHfsConfig(h1, 'volfile'))!;
		await mountByHand(h1, oldVolfile.replaceAll(/conf-\w+/g, currentExport));
		await waitFor(async () => (await h1.exec(['touch', '/mnt/old/split'])).exitCode === 0, {
			what: 'without the fence an old server set can be written to',
		});
	},
);
