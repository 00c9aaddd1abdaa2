/** Commands that scripts run right after each other: they meet nodes that have just started, or still follow a change. */
import {Cluster, config, ROOT, untilSentinel} from '../support/cluster.ts';
import {stopHekafsd} from '../support/host-daemons.ts';
import {type Host} from '../support/lab-host.ts';
import {LAB, nativeTest} from '../support/requirements.ts';

const NEEDS = [...LAB, 'gluster', 'zstd'] as const;

/** A namespace begins with the mounts of the one that it was made in; where that runs hekafsd, too, these are hidden below the new /run. */
const hideMount = async (host: Host): Promise<void> => {
	const directory = '/run/hekafs/gen/2';
	await host.shell(
		'mkdir -p "$1" && mount -t tmpfs covered "$1" && mount -t tmpfs -o mode=755 over /run/hekafs',
		[directory],
	);
};

nativeTest(
	NEEDS,
	'serve on one node after the other, with mounts of another hekafsd hidden on each',
	async t => {
		await using cluster = await Cluster.up(3, {beforeStart: hideMount});
		await cluster.bootstrap();
		for (const host of cluster.lab.hosts.slice(1))
			t.regex(await config(host, 'serve'), /is now one of \d config servers/);
		// Its exit code is that of the state, which is healthy once the heals are counted.
		t.regex(await config(cluster.host(2), 'remount'), /generation \d+ is in use/);
	},
);

nativeTest(NEEDS, 'each command waits for the filesystem on a node that has just started', async t => {
	await using cluster = await Cluster.up(2);
	const [h1, h2] = [cluster.host(1), cluster.host(2)];
	await cluster.bootstrap();
	const archive = '/srv/backup.tar.zst';
	for (const args of [
		['init'],
		['verify'],
		['heal'],
		['remount'],
		['backup', archive],
		['restore', archive, '--yes'],
		['serve'],
		['retire'],
	]) {
		await stopHekafsd(cluster.daemon(h2));
		await cluster.start(h2);
		const {exitCode, stdout, stderr} = await h2.hfs(args);
		t.is(exitCode, 0, `${args.join(' ')}: ${stdout}${stderr}`);
		if (args[0] === 'backup') await h1.run(['rmdir', `${ROOT}/volumes`]);
		if (args[0] === 'restore') t.true(await h2.exists(`${ROOT}/volumes`));
	}
	await untilSentinel(h1, 'healthy', true);
});
