/** Automatic scrubs, the scrub before a rebuild, and a scrub of many files. */
import {type ExecutionContext} from 'ava';
import {createAdmin} from '../support/cluster/admin.ts';
import {Cluster, ROOT, runHfsConfig} from '../support/cluster/cluster.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {listArchived} from '../support/cluster/recovery.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {runDocumentSection} from '../support/documents/run-documented.ts';
import {inBrick, runScrub} from '../support/cluster/scrub.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {AUTOMATIC_SCRUBS, bySize} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const manualOnly = sharedCluster(3, 3, {env: {HEKAFS_SCRUB_INTERVAL: '0'}});
/** A rebuild consists of two scrubs, a repair and two changes of the server set. */
const REBUILD_TIMEOUT_MS = 480_000;
const SERVERS = bySize({small: 2, full: 3});
const REPAIRED = new RegExp(
	`file has different contents; repairing h2 from ${bySize({small: 'h1', full: 'h1, h3'})}`,
);
const SCRUBBED = /scrub: \d+ entries compared/;

const waitUntilRepaired = async (host: Host): Promise<unknown> =>
	waitFor(async () => (await inBrick(host, 'cat file')) === 'right\n', {
		what: `the replica on ${host.name} is repaired`,
		intervalMs: 500,
	});

/** Starts a cluster, writes `file`, and waits for a scrub. Between two servers, the file's history decides a repair. */
const startScrubbed = async (
	t: ExecutionContext,
	env: Readonly<Record<string, string>>,
): Promise<Cluster> => {
	const cluster = await Cluster.startServing(SERVERS, SERVERS, {env});
	t.teardown(async () => cluster[Symbol.asyncDispose]());
	const h1 = cluster.host(1);
	await h1.shell(`echo right >${ROOT}/file`);
	await runHfsConfig(h1, 'history', 'file');
	await cluster.daemon(h1).waitForOutput(SCRUBBED);
	return cluster;
};

soakTest(NEEDS, 'a server that has restarted is scrubbed', async t => {
	const cluster = await startScrubbed(t, AUTOMATIC_SCRUBS);
	const h2 = cluster.host(2);
	await stopHekafsd(cluster.daemon(h2));
	await inBrick(h2, 'corrupt file');
	await cluster.start(h2);
	await waitUntilRepaired(h2);
	t.regex(cluster.readDaemonOutput(cluster.host(1)), REPAIRED);
});

soakTest(NEEDS, 'bricks are scrubbed periodically', async t => {
	const cluster = await startScrubbed(t, {HEKAFS_SCRUB_INTERVAL: '10'});
	await inBrick(cluster.host(2), 'corrupt file');
	await waitUntilRepaired(cluster.host(2));
	t.regex(cluster.readDaemonOutput(cluster.host(1)), REPAIRED);
});

soakTest(NEEDS, 'a rebuild of a sound server first repairs the others with its vote', async t => {
	const cluster = await manualOnly(t);
	const [h1, , h3] = cluster.lab.hosts as [Host, Host, Host];
	await h1.shell(`cd ${ROOT} && echo right >file && echo right >edited && ln -s right link && touch xattr`);
	// Only a majority can decide the xattr and the link. sed replaces the file with one that has no gfid.
	await inBrick(
		h1,
		'corrupt file && setfattr -n user.x -v 1 xattr && sed -i s/right/wrong/ edited && ln -sfn wrong link',
	);
	const {exitCode, stderr} = await h3.hfs(['serve', '--rebuild'], {timeoutMs: REBUILD_TIMEOUT_MS});
	t.is(exitCode, 0, stderr);
	t.deepEqual(await listArchived(h3), ['brick']);
	await cluster.waitUntilHealed();
	for (const host of cluster.lab.hosts)
		t.is(await inBrick(host, 'cat file edited && readlink link && getfattr -d xattr'), 'right\n'.repeat(3));
	t.regex(
		await runDocumentSection(t, await createAdmin(h3), 'docs/guides/TROUBLESHOOTING.md', 'Damaged replicas'),
		/no differences/,
	);
});

const FILES = bySize({small: 500, full: 20_000});
/** Writes the same files into each brick. Through the mount this would take a quarter of an hour. */
const POPULATE = `python3 -c '
import os, random
random.seed(1)
os.mkdir(".hekafs/many")
os.system("chattr -S .hekafs/many")
os.setxattr(".hekafs/many", "trusted.gfid", random.randbytes(16))
for i in range(${FILES}):
    path = ".hekafs/many/%d" % (i // 100)
    if i % 100 == 0:
        os.mkdir(path)
        os.setxattr(path, "trusted.gfid", random.randbytes(16))
    with open("%s/%d" % (path, i), "wb") as file:
        file.write(random.randbytes(2048))
        os.setxattr(file.fileno(), "trusted.gfid", random.randbytes(16))
'`;

soakTest(NEEDS, `a scrub compares all of ${FILES} files`, async t => {
	const cluster = await manualOnly(t);
	await Promise.all(cluster.lab.hosts.map(async host => inBrick(host, POPULATE)));
	const {entries, differences} = await runScrub(cluster.host(1));
	t.true(entries > FILES);
	t.deepEqual(differences, []);
});
