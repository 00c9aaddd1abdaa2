/** Commands that a script runs back to back, on nodes that have just started or are still following a change. */
import {Cluster, runHfsConfig, ROOT, waitForSentinel} from '../support/cluster.ts';
import {stopHekafsd} from '../support/host-daemons.ts';
import {type Host} from '../support/lab-host.ts';
import {LAB, nativeTest} from '../support/requirements.ts';

const NEEDS = [...LAB, 'gluster', 'zstd'] as const;

/**
 * A mount namespace inherits its parent's mounts. If the parent also runs hekafsd, those mounts are hidden under the
 * new /run.
 */
const hideMount = async (host: Host): Promise<void> => {
	const directory = '/run/hekafs/gen/2';
	await host.shell(
		'mkdir -p "$1" && mount -t tmpfs covered "$1" && mount -t tmpfs -o mode=755 over /run/hekafs',
		[directory],
	);
};

nativeTest(
	NEEDS,
	'serve succeeds on each node in sequence, despite hidden mounts of another hekafsd',
	async t => {
		await using cluster = await Cluster.up(3, {beforeStart: hideMount});
		await cluster.bootstrap();
		for (const host of cluster.lab.hosts.slice(1))
			t.regex(await runHfsConfig(host, 'serve'), /is now one of \d config servers/);
		// The exit code reflects the health, which is `healthy` once pending heals have been counted.
		t.regex(await runHfsConfig(cluster.host(2), 'remount'), /generation \d+ is in use/);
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
	await waitForSentinel(h1, 'healthy', true);
});
