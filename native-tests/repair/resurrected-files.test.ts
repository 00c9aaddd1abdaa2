/**
 * GlusterFS merges directory entries when no brick is a clean source, which resurrects removed files (GLUSTER.md G19,
 * G20).
 */
import {ROOT, fetchStatus, waitForSentinel} from '../support/cluster/cluster.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {readUntilMirrorServes} from '../support/cluster/read-sources.ts';
import {inBrick} from '../support/cluster/scrub.ts';
import {killAndRestart} from '../support/cluster/replacing.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';

const threeServers = sharedCluster(3);
const fourNodes = sharedCluster(4, 3);
const serverAndClient = sharedCluster(2, 1);

const NEEDS = [...LAB, 'gluster'] as const;

/** Marks a directory dirty, as a client does that dies unnoticed during an entry operation (GLUSTER.md G12). */
const markDirty = async (host: Host, directory: string): Promise<unknown> =>
	host.shell(
		`setfattr -n trusted.afr.dirty -v 0x000000000000000000000001 /var/lib/hekafs/bricks/*/${directory}`,
	);

/** Adds a name to a file directly on the bricks, as a merge with a brick that missed a rename does. */
const addStaleName = async (hosts: readonly Host[], file: string, name: string): Promise<void> => {
	for (const host of hosts) await host.shell(`cd /var/lib/hekafs/bricks/*/d && ln ${file} ${name}`);
};

soakTest(NEEDS, 'retains a former name that another node has linked again, but no removed link', async t => {
	const cluster = await threeServers(t);
	const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
	await h2.shell(`mkdir ${ROOT}/old && cd ${ROOT}/old && touch f && for n in $(seq 40); do ln f $n; done`);
	await h3.powerOff();
	for (const host of [h1, h2]) await waitForSentinel(host, 'degraded', true);
	// A heal skips some of these removals (GLUSTER.md G42). Neither the recent links by another node nor the later
	// changes may keep them.
	await h1.shell(`cd ${ROOT} && rm old/[0-9]* && echo 1 >old/f && mv old links`);
	await h1.shell(`mkdir ${ROOT}/d && cd ${ROOT}/d && echo 1 >a && mv a b`);
	await h2.shell(`cd ${ROOT}/d && ln b a`);
	await h1.shell(`cd ${ROOT}/d && stat a && echo 2 >>a`);
	const read = async (host: Host): Promise<string> => host.shell(`cd ${ROOT}/d && stat -c %h a b && cat b`);
	for (const host of [h1, h2]) t.is(await read(host), '2\n2\n1\n2\n', host.name);
	await cluster.boot(h3);
	for (const host of [h1, h2, h3]) await waitForSentinel(host, 'healthy', true);
	for (const host of [h1, h2, h3]) t.is(await read(host), '2\n2\n1\n2\n', `${host.name} after the heal`);
	for (const host of [h1, h2, h3])
		t.is(await host.shell('ls /var/lib/hekafs/bricks/*/links'), 'f\n', host.name);
});

soakTest(NEEDS, 'link counts are right once a writer that missed a server is healthy', async t => {
	const cluster = await fourNodes(t);
	const {hosts} = cluster.lab;
	const [server, writer] = [cluster.host(3), cluster.host(4)];
	const inDirectory = async (host: Host, script: string): Promise<string> =>
		host.shell(`cd ${ROOT}/counts && ${script}`);
	await writer.shell(`mkdir -p ${ROOT}/counts/tree`);
	await inDirectory(writer, 'touch unlinked former copied && ln unlinked link && ln copied tree/');
	await stopHekafsd(cluster.daemon(server));
	await waitForSentinel(writer, 'degraded', true);
	// GlusterFS may remove the heal's hidden links before the writer is healthy, but it ignores this name.
	for (const host of hosts.slice(0, 3))
		await inBrick(host, 'ln counts/unlinked "$(echo .glusterfs-anonymous-inode-*)/hidden"');
	await inDirectory(writer, 'rm -r link tree && mv former renamed');
	await cluster.start(server);
	await waitForSentinel(writer, 'healthy', true);
	// Reads go to the servers at first.
	const check = async (host: Host): Promise<void> =>
		void t.is(await inDirectory(host, `stat -c '%n %h' *`), 'copied 1\nrenamed 1\nunlinked 1\n', host.name);
	await Promise.all(hosts.map(async host => readUntilMirrorServes(host, async () => check(host))));
});

soakTest(
	NEEDS,
	'the names that a heal has skipped are on all bricks once their writer is healthy',
	async t => {
		const cluster = await fourNodes(t);
		const servers = cluster.lab.hosts.slice(0, 3);
		const [server, writer] = [cluster.host(3), cluster.host(4)];
		await writer.shell(
			`mkdir -p ${ROOT}/skipped/old && cd ${ROOT}/skipped && touch file && ln file old/inner`,
		);
		await stopHekafsd(cluster.daemon(server));
		await waitForSentinel(writer, 'degraded', true);
		await writer.shell(`cd ${ROOT}/skipped && mv old moved && ln file link`);
		// The writer looks its new names up once it reaches the server again.
		await writer.cut(server);
		await cluster.start(server);
		await cluster.waitForIdenticalBricks(servers);
		for (const host of servers)
			await readUntilMirrorServes(host, async () => host.shell(`ls -lR ${ROOT}/skipped`));
		// The state after a heal whose index had lost both new names (GLUSTER.md G54).
		await inBrick(
			server,
			`handle=$(find .glusterfs -lname '*/moved'); parent=$(find .glusterfs -lname '*/.glusterfs-anonymous-inode-*')
		mv skipped/moved "$(echo .glusterfs-anonymous-inode-*)/\${handle##*/}" && rm skipped/link &&
		ln -sfn "../../\${parent#*/}/\${handle##*/}" "$handle"`,
		);
		await cluster.lab.healNet();
		await waitForSentinel(writer, 'healthy', true);
		t.is(await inBrick(server, 'cd skipped && echo * moved/*'), 'file link moved moved/inner\n');
	},
);

nativeTest(NEEDS, 'removes files and directories that GlusterFS resurrects', async t => {
	const cluster = await fourNodes(t);
	const [h1, h2, h3, h4] = [cluster.host(1), cluster.host(2), cluster.host(3), cluster.host(4)];
	const servers = [h1, h2, h3];
	await h1.shell(`mkdir -p ${ROOT}/d/sub && cd ${ROOT}/d && touch removed unwritten last kept sub/file`);
	const waitUntilHealed = async (): Promise<void> => {
		for (const host of servers) await waitForSentinel(host, 'healthy', true);
		await cluster.waitForIdenticalBricks(servers);
	};
	await waitUntilHealed();
	await h3.powerOff();
	await h1.shell(`cd ${ROOT}/d && rm -r removed sub`);
	await h2.shell(`cd ${ROOT}/d && rm kept && echo new > kept`);
	await h1.shell(`cd ${ROOT}/d && echo 1 >f.new && mv f.new f && echo 1 >g.new && mv g.new g`);
	await addStaleName([h1, h2], 'f', 'f.new');
	await addStaleName([h1, h2], 'g', 'g.new');
	await h1.shell(`cd ${ROOT}/d && ln f f.bak && echo 2 >f.new`);
	t.is(await h2.readFile(`${ROOT}/d/f`), '1\n', 'a write to a stale name must not reach the renamed file');
	await h1.shell(`cd ${ROOT}/d && mv f.new f`);
	// The file is replaced at its new name, so that the stale name is its only one.
	await h1.shell(`cd ${ROOT}/d && echo 1 >h.1 && mv h.1 h`);
	await addStaleName([h1, h2], 'h', 'h.1');
	await h2.shell(`cd ${ROOT}/d && echo 2 >h.2 && mv h.2 h`);
	// Another node restores the old name and adds a link; both must stay.
	await h1.shell(`cd ${ROOT}/d && echo 3 >a && mv a b`);
	await h2.shell(`cd ${ROOT}/d && mv b a && ln a a.bak`);
	t.is(await h1.readFile(`${ROOT}/d/a`), '3\n');
	// hekafsd is killed with the record only in memory, because the bricks reject writes to its journal.
	const lockJournals = async (flag: string): Promise<void> => {
		const {uuid} = (await fetchStatus(h1)).node;
		for (const host of [h1, h2])
			await host.shell(`chattr -R ${flag} /var/lib/hekafs/bricks/*/.hekafs/journal/${uuid}`);
	};
	await lockJournals('+i');
	try {
		await h1.shell(`rm ${ROOT}/d/unwritten`);
		await killAndRestart(cluster, h1);
	} finally {
		await lockJournals('-i');
	}
	// Only h4's journal records this removal, and no other node may have read it before the power-off.
	await h4.shell(`rm ${ROOT}/d/last`);
	await h4.powerOff();
	for (const host of [h1, h2]) await markDirty(host, 'd');
	await cluster.boot(h3);
	// GlusterFS first has to abandon a merge that it cannot finish, which takes about 20 s on an idle machine.
	await waitUntilHealed();
	for (const host of servers) {
		t.is(
			await host.shell(`cd ${ROOT}/d && echo * && cat a f f.bak g kept`),
			'a a.bak f f.bak g h kept\n3\n2\n1\n1\nnew\n',
			host.name,
		);
		// A `.path` file alone hides nothing, and may stay for ten minutes (src/system/backing/set-aside.ts).
		t.notRegex(await host.shell('ls -A /var/lib/hekafs/bricks/*/.hekafs'), /^returned-[\da-f-]+$/m);
	}
	const logs = servers.map(host => cluster.readDaemonOutput(host)).join('');
	t.regex(logs, /heal: removed a file .*: d\/removed\n/);
	t.regex(logs, /heal: removed a file .*: d\/g\.new\n/);
});

soakTest(NEEDS, 'a write removes the former name of a rename that left no record', async t => {
	const cluster = await serverAndClient(t);
	// Only servers repair after heals, so on h2 nothing but the write can remove a name.
	const [server, writer] = [cluster.host(1), cluster.host(2)];
	const writes = {f: 'echo 2 >f.new', g: 'echo 2 >>g.new'};
	await writer.shell(`mkdir ${ROOT}/d && cd ${ROOT}/d && echo 1 >manual`);
	for (const name of Object.keys(writes))
		await writer.shell(
			`cd ${ROOT}/d && echo 0 >${name}.new && mv ${name}.new ${name} && echo 1 >${name}.new`,
		);
	// link(2) returns once all records so far are written.
	await writer.shell(`cd ${ROOT}/d && touch x && ln x y`);
	await killAndRestart(cluster, writer);
	for (const host of [server, writer]) await waitForSentinel(host, 'healthy', true);
	// The second renames reached some replicas, and the merge left both names. No rename explains the third link.
	await server.shell(`cd /run/hekafs/*/[0-9]*/d && ln -f f.new f && ln -f g.new g && ln manual manual.link`);
	for (const [name, write] of Object.entries(writes)) {
		await writer.shell(`cd ${ROOT}/d && ${write}`);
		t.is(await server.shell(`cd ${ROOT}/d && cat ${name} ${name}.new`), '1\n2\n', write);
		await writer.shell(`cd ${ROOT}/d && mv ${name}.new ${name}`);
	}
	await writer.shell(`cd ${ROOT}/d && echo 2 >manual`);
	t.is(
		await server.shell(`cd ${ROOT}/d && echo * && cat f g manual.link`),
		'f g manual manual.link x y\n2\n2\n2\n',
	);
	t.regex(cluster.readDaemonOutput(writer), /heal: removed a file .*: d\/f\.new\n/);
});
