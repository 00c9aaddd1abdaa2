/** The life of a cluster on three real nodes. This is the native test of the default tier of `run-tests`. */
import {
	Cluster,
	runHfsConfig,
	ROOT,
	waitForCompleteMirror,
	waitForSentinel,
	waitForReason,
} from '../support/cluster/cluster.ts';
import {LAB, nativeTest} from '../support/requirements.ts';

nativeTest(
	[...LAB, 'gluster'],
	'three nodes bootstrap, join, write, lock, back up, undo, lose a server, lose quorum and recover',
	async t => {
		await using cluster = await Cluster.up(3, {isAsShipped: true});
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		const file = `${ROOT}/greeting`;

		await waitForReason([h1], /^no-filesystem\t/m);
		t.regex((await h1.exec(['ls', ROOT])).stderr, /not connected/, 'the tree never appears to be empty');
		t.regex((await h1.exec(['touch', file])).stderr, /not connected/);
		t.is((await h1.hfs(['status'])).exitCode, 4);
		await cluster.bootstrap();
		await runHfsConfig(h2, 'serve');
		await runHfsConfig(h3, 'serve');
		for (const host of [h1, h2, h3]) await waitForSentinel(host, 'healthy', true);
		await h1.writeFile(file, 'three servers\n');
		for (const host of [h2, h3]) t.is(await host.readFile(file), 'three servers\n');

		const holder = await h2.spawn(['sh', '-c', `exec 9<${file} && flock 9 && echo held && exec sleep 600`]);
		await holder.waitForOutput(/^held$/m);
		t.is((await h1.exec(['flock', '-n', file, 'true'])).exitCode, 1, 'a lock excludes other nodes');
		holder.signal('SIGKILL');
		await h1.run(['flock', file, 'true']);

		await runHfsConfig(h2, 'backup', '/srv/backup.tar');
		const beforeRemoval = new Date().toISOString();
		t.is(await h2.run(['tar', '-xOf', '/srv/backup.tar', './greeting']), 'three servers\n');
		await h3.run(['rm', file]);
		await runHfsConfig(h1, 'restore', file, '--at', beforeRemoval, '--yes');
		t.is(await h2.readFile(file), 'three servers\n', "one node undoes another node's removal");

		await h3.powerOff();
		await waitForSentinel(h1, 'degraded', true);
		await h1.writeFile(file, 'two servers\n');
		await waitForCompleteMirror(h1);

		await h2.powerOff();
		await waitForReason([h1], /^no-quorum\t/m);
		t.regex((await h1.exec(['sh', '-c', `echo refused >${file}`])).stderr, /Read-only file system/);
		t.is(await h1.readFile(file), 'two servers\n', 'reads continue without quorum');

		await cluster.boot(h2, h3);
		await cluster.waitUntilHealed();
		t.is(await h3.readFile(file), 'two servers\n');
		await h3.run(['touch', `${ROOT}/recovered`]);
	},
);
