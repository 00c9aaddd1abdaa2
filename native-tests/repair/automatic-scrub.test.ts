/** Automatic scrubs, the scrub before a rebuild, and the cost of a scrub. */
import {createAdmin} from '../support/admin.ts';
import {Cluster, ROOT} from '../support/cluster.ts';
import {stopHekafsd} from '../support/host-daemons.ts';
import {type Host} from '../support/lab-host.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {runDocumentSection} from '../support/run-documented.ts';
import {inBrick, runScrub} from '../support/scrub.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const MANUAL_ONLY = {env: {HEKAFS_SCRUB_INTERVAL: '0'}};
/** A rebuild consists of two scrubs, a repair and two changes of the server set. */
const REBUILD_TIMEOUT_MS = 480_000;
const SCRUBBED = /scrub: \d+ entries compared/;

const waitUntilRepaired = async (host: Host): Promise<unknown> =>
	waitFor(async () => (await inBrick(host, 'cat file')) === 'right\n', {
		what: `the replica on ${host.name} is repaired`,
		intervalMs: 500,
	});

nativeTest(NEEDS, 'a server that has restarted is scrubbed', async t => {
	await using cluster = await Cluster.startServing(3);
	const [h1, , h3] = cluster.lab.hosts as [Host, Host, Host];
	await h1.shell(`echo right >${ROOT}/file`);
	await cluster.daemon(h1).waitForOutput(SCRUBBED);
	await stopHekafsd(cluster.daemon(h3));
	await inBrick(h3, 'corrupt file');
	await cluster.start(h3);
	await waitUntilRepaired(h3);
	t.regex(cluster.readDaemonOutput(h1), /file has different contents; repairing h3 from h1, h2/);
});

nativeTest(NEEDS, 'bricks are scrubbed periodically', async t => {
	await using cluster = await Cluster.startServing(3, 3, {env: {HEKAFS_SCRUB_INTERVAL: '10'}});
	const [h1, h2] = cluster.lab.hosts as [Host, Host];
	await h1.shell(`echo right >${ROOT}/file`);
	await cluster.daemon(h1).waitForOutput(SCRUBBED);
	await inBrick(h2, 'corrupt file');
	await waitUntilRepaired(h2);
	t.regex(cluster.readDaemonOutput(h1), /file has different contents; repairing h2 from h1, h3/);
});

nativeTest(NEEDS, 'a rebuild of a sound server first repairs the others with its vote', async t => {
	await using cluster = await Cluster.startServing(3, 3, MANUAL_ONLY);
	const [h1, , h3] = cluster.lab.hosts as [Host, Host, Host];
	await h1.shell(`cd ${ROOT} && echo right >file && echo right >edited && ln -s right link && touch xattr`);
	// Only a majority can decide the xattr and the link. sed replaces the file with one that has no gfid.
	await inBrick(
		h1,
		'corrupt file && setfattr -n user.x -v 1 xattr && sed -i s/right/wrong/ edited && ln -sfn wrong link',
	);
	const {exitCode, stderr} = await h3.hfs(['serve', '--rebuild'], {timeoutMs: REBUILD_TIMEOUT_MS});
	t.is(exitCode, 0, stderr);
	await cluster.waitUntilHealed();
	for (const host of cluster.lab.hosts)
		t.is(await inBrick(host, 'cat file edited && readlink link && getfattr -d xattr'), 'right\n'.repeat(3));
	t.regex(
		await runDocumentSection(t, await createAdmin(h3), 'docs/OPERATING.md', 'Damaged replicas'),
		/no differences/,
	);
});

const FILES = 20_000;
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
const SHA256SUM = 'find . -name .glusterfs -prune -o -type f -exec sha256sum {} + >/dev/null';

nativeTest(NEEDS, 'a scrub of 20,000 files takes at most five times as long as sha256sum', async t => {
	await using cluster = await Cluster.startServing(3, 3, MANUAL_ONLY);
	const {hosts} = cluster.lab;
	await Promise.all(hosts.map(async host => inBrick(host, POPULATE)));
	const baselines: number[] = [];
	const scrubs: number[] = [];
	for (let round = 0; round < 5; round++) {
		// The hosts share the CPUs, so the baseline also reads all bricks at once.
		const startMs = performance.now();
		await Promise.all(hosts.map(async host => inBrick(host, SHA256SUM)));
		baselines.push(Math.round(performance.now() - startMs));
		const {entries, unrepaired, tookMs} = await runScrub(cluster.host(1));
		t.true(entries > FILES && unrepaired === 0);
		scrubs.push(tookMs);
	}
	t.log(`sha256sum: ${baselines.join(', ')} ms; scrub: ${scrubs.join(', ')} ms`);
	t.true(Math.min(...scrubs) <= 5 * Math.min(...baselines));
});
