/** GlusterFS merges names when no server is known to have missed nothing: what was removed is removed again (docs/adr/0061, 0062). */
import {Cluster, ROOT, statusOf, untilSentinel} from '../support/cluster.ts';
import {type Host} from '../support/lab-host.ts';
import {killAndStart} from '../support/replacing.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {EVENT_FORMAT, Watching} from '../support/watching.ts';

const NEEDS = [...LAB, 'gluster', 'inotify'] as const;

/** As it is after a client has died in the middle of a change of names there, when nobody has taken note of it (docs/adr/0055). */
const markAsChanging = async (host: Host, directory: string): Promise<unknown> =>
	host.shell(
		`setfattr -n trusted.afr.dirty -v 0x000000000000000000000001 /var/lib/hekafs/bricks/*/${directory}`,
	);

/** Gives a file one more name on the bricks, as a merge does with one that had missed a rename. */
const nameAgain = async (hosts: readonly Host[], file: string, name: string): Promise<void> => {
	for (const host of hosts) await host.shell(`cd /var/lib/hekafs/bricks/*/d && ln ${file} ${name}`);
};

nativeTest(NEEDS, 'removed files and directories that GlusterFS brings back are removed again', async t => {
	await using cluster = await Cluster.serving(4, 3);
	const [h1, h2, h3, h4] = [cluster.host(1), cluster.host(2), cluster.host(3), cluster.host(4)];
	const servers = [h1, h2, h3];
	await h1.shell(`mkdir -p ${ROOT}/d/sub && cd ${ROOT}/d && touch removed unwritten last kept sub/file`);
	const untilWhole = async (): Promise<void> => {
		for (const host of servers) await untilSentinel(host, 'healthy', true);
		await cluster.untilIdentical(servers);
	};
	await untilWhole();
	await h3.powerOff();
	// Until its mount answers again, a node reads from its copy, which may lack what another one has made just before.
	for (const host of [h1, h2, h4]) await untilSentinel(host, 'degraded', true);
	await h1.shell(`cd ${ROOT}/d && rm -r removed sub`);
	await h2.shell(`cd ${ROOT}/d && rm kept && echo new > kept`);
	await h1.shell(`cd ${ROOT}/d && echo 1 >f.new && mv f.new f && echo 1 >g.new && mv g.new g`);
	await nameAgain([h1, h2], 'f', 'f.new');
	await nameAgain([h1, h2], 'g', 'g.new');
	await h1.shell(`cd ${ROOT}/d && ln f f.bak && echo 2 >f.new`);
	t.is(await h2.readFile(`${ROOT}/d/f`), '1\n', 'a file is not written under the name that it had left');
	await h1.shell(`cd ${ROOT}/d && mv f.new f`);
	// Who gives the name back on another node, and another one beside it, wants both: this node has heard of it when its watchers have.
	await using watcher = await h1.spawn(['inotifywait', '-m', '-q', '--format', EVENT_FORMAT, `${ROOT}/d`]);
	const watching = new Watching(() => watcher.output(), ROOT);
	await h1.shell(`cd ${ROOT}/d && echo 3 >a && mv a b`);
	await h2.shell(`cd ${ROOT}/d && mv b a && ln a a.bak`);
	await watching.until(['CREATE d/a.bak']);
	t.is(await h1.readFile(`${ROOT}/d/a`), '3\n');
	// hekafsd is killed with the record in its memory: the servers refuse its journal meanwhile.
	const lockJournals = async (flag: string): Promise<void> => {
		const {uuid} = (await statusOf(h1)).node;
		for (const host of [h1, h2])
			await host.shell(`chattr -R ${flag} /var/lib/hekafs/bricks/*/.hekafs/journal/${uuid}`);
	};
	await lockJournals('+i');
	try {
		await h1.shell(`rm ${ROOT}/d/unwritten`);
		await killAndStart(cluster, h1);
	} finally {
		await lockJournals('-i');
	}
	// Only its journal tells of it, and nobody may read that before the power is gone.
	await h4.shell(`rm ${ROOT}/d/last`);
	await h4.powerOff();
	for (const host of [h1, h2]) await markAsChanging(host, 'd');
	await h3.powerOn();
	await h3.startGlusterd();
	await cluster.start(h3);
	// GlusterFS has to give up a merge that it can't end first: some 20 s on a quiet machine.
	await untilWhole();
	for (const host of servers) {
		t.is(
			await host.shell(`cd ${ROOT}/d && echo * && cat a f f.bak g kept`),
			'a a.bak f f.bak g kept\n3\n2\n1\n1\nnew\n',
			host.name,
		);
		t.is(await host.shell('ls -A /var/lib/hekafs/bricks/*/.hekafs | grep returned || true'), '');
	}
	const logs = servers.map(host => cluster.outputOf(host)).join('');
	t.regex(logs, /heal: removed a file .*: d\/removed\n/);
	t.regex(logs, /heal: removed a file .*: d\/g\.new\n/);
});
