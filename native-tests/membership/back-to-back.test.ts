/** Commands that a script runs back to back, on nodes that have just started. */
import {Cluster, ROOT, waitForSentinel} from '../support/cluster/cluster.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {bySize} from '../support/size.ts';

const NEEDS = [...LAB, 'gluster'] as const;

soakTest(NEEDS, 'each command waits for the filesystem on a node that has just started', async t => {
	await using cluster = await Cluster.up(2);
	const [h1, h2] = [cluster.host(1), cluster.host(2)];
	await cluster.bootstrap();
	const archive = '/srv/backup.tar.zst';
	for (const args of [
		['init'],
		...bySize({small: [], full: [['heal'], ['remount']]}),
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
