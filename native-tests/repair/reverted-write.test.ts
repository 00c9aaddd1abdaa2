/** A heal that undoes an acknowledged write is reported, with the command that restores the file. */
import {Cluster, ROOT, runHfsConfig, SENTINELS, waitForSentinel} from '../support/cluster/cluster.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {inBrick} from '../support/cluster/scrub.ts';
import {waitFor} from '../support/wait-for.ts';
import {AUTOMATIC_SCRUBS} from '../support/size.ts';

soakTest(
	[...LAB, 'gluster'],
	'reports the files that a heal has set back, until they are restored or accepted',
	async t => {
		await using cluster = await Cluster.startServing(3, 3, {env: AUTOMATIC_SCRUBS});
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		await h2.shell(
			`cd ${ROOT}; echo old-content | tee public private >rolled-back; chmod 600 private; cp -p rolled-back /run/saved`,
		);
		await stopHekafsd(cluster.daemon(h3));
		await h2.shell(`cd ${ROOT}; echo new | tee public private >rolled-back; cp -p /run/saved rolled-back`);
		await runHfsConfig(h2, 'history', 'public');
		// With a dirty flag in place of the blame, GlusterFS heals from the longest replica.
		for (const host of [h1, h2])
			await inBrick(
				host,
				`for f in public private; do
for name in $(getfattr -m '^trusted.afr' $f | grep ^trusted); do setfattr -x $name $f; done
setfattr -n trusted.afr.dirty -v 0x000000010000000000000000 $f; done`,
			);
		await cluster.start(h3);

		const reason = await waitFor(
			async () => /^write-reverted\t.*/m.exec(await h2.readFile(`${SENTINELS}/reason`))?.[0] ?? false,
			{what: 'the loss is reported'},
		);
		t.is(await h2.readFile(`${ROOT}/public`), 'old-content\n');
		t.regex(reason, /2 files/);
		t.notRegex(reason, /private/);
		t.notRegex(await h2.readFile(`${SENTINELS}/status`), /restore \//);
		t.regex(cluster.readDaemonOutput(h1), /private has older content .* run: hfs_config restore \S+private@/);
		t.regex((await h2.hfs(['status'])).stdout, /private@/);

		await runHfsConfig(h2, ...reason.split('run: hfs_config ')[1]!.split(' '));
		await h3.shell(`touch ${ROOT}/private`);
		for (const host of cluster.lab.hosts) await waitForSentinel(host, 'healthy', true);
		t.is(await h3.shell(`cd ${ROOT}; cat public private`), 'new\nold-content\n');
	},
);
