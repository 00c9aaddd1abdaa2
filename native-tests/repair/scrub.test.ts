/** A scrub finds replicas that differ although GlusterFS blames no server, and repairs them (invariant P15). */
import {type ExecutionContext} from 'ava';
import {
	type Cluster,
	fetchStatus,
	ROOT,
	runHfsConfig,
	SENTINELS,
	waitForSentinel,
} from '../support/cluster/cluster.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {inBrick, listQuarantined, MIRROR, runScrub, waitForMirrored} from '../support/cluster/scrub.ts';
import {readUntilMirrorServes} from '../support/cluster/read-sources.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {bySize} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster'] as const;
/** An automatic scrub could repair the damage first. native-tests/repair/automatic-scrub.test.ts covers those. */
const getSharedCluster = sharedCluster(3, 3, {
	env: {HEKAFS_SCRUB_INTERVAL: '0', HEKAFS_HISTORY_FILE_LIMIT: '1'},
});

const getCluster = async (t: ExecutionContext): Promise<[Cluster, Host, Host, Host]> => {
	const cluster = await getSharedCluster(t);
	return [cluster, cluster.host(1), cluster.host(2), cluster.host(3)];
};

nativeTest(NEEDS, 'repairs contents, attributes, names and mirrors from the majority', async t => {
	const [cluster, h1, h2, h3] = await getCluster(t);
	await h1.shell(`mkdir ${ROOT}/a && cd ${ROOT}/a && mkdir tree &&
		for f in flipped short mode xattr deleted tree/inner mirrored; do echo right >$f; done`);
	await h1.shell(
		'cd /run/hekafs/gen/*/.hekafs && mkdir -p unused/objects && echo right >unused/objects/file',
	);
	await runHfsConfig(h1, 'history', 'a/mirrored');
	await waitForMirrored(h2, 'a/mirrored', 'right');
	// AFR chooses the brick that a mirror reads from, so all are damaged until the mirror of h2 has copied the file.
	for (const host of [h1, h2, h3]) await inBrick(host, 'corrupt a/mirrored');
	await h2.run(['rm', `${MIRROR}/a/mirrored`]);
	// Only h2 scans, and has finished before the lookups could repair the damage below.
	await runHfsConfig(h2, 'reload');
	await readUntilMirrorServes(h2, async () => h2.readFile(`${ROOT}/a/mode`));
	await waitForMirrored(h2, 'a/mirrored', 'Xight');
	for (const host of [h1, h3]) await inBrick(host, 'echo right 1<>a/mirrored');
	// A change of its attributes makes the mirror read the damaged file, before the later one.
	await waitForMirrored(h1, 'a/flipped', 'right');
	await inBrick(h1, 'corrupt a/flipped');
	await h1.shell(`cd ${ROOT}/a && chmod 600 flipped && echo later >later`);
	await waitForMirrored(h1, 'a/later', 'later');
	t.is(await h1.readFile(`${MIRROR}/a/flipped`), 'right\n');
	await inBrick(h1, 'chmod 666 a/mode && rm -r a/deleted a/tree');
	await inBrick(h3, 'truncate -s 2 a/short && setfattr -n user.x -v 1 a/xattr');
	// No mirror scans the internal metadata, so no lookup repairs or spreads these names before the scrub sees them.
	await inBrick(h2, 'rm -r .hekafs/unused/objects');
	await inBrick(h1, 'mkdir .hekafs/stray && echo stray >.hekafs/stray/file');

	const result = await runScrub(h3);
	t.regex(result.differences.join('\n'), /objects is missing .*; repairing h2 from h1, h3/);
	t.like(result, {unrepaired: 0});
	for (const host of [h1, h2, h3])
		t.regex(cluster.readDaemonOutput(host), /gate open, degraded: .*a scrub found \d+ files/, host.name);
	await cluster.waitUntilHealed();
	const quarantined = await listQuarantined(h3, '');
	t.deepEqual(quarantined.map(({path, kind, lost}) => `${path} ${kind} ${lost.address}`).sort(), [
		'.hekafs/stray gfid h1',
		'a/flipped data h1',
		'a/mirrored data h2',
		'a/mode metadata h1',
		'a/short data h3',
		'a/xattr metadata h3',
	]);
	await runHfsConfig(
		h3,
		'quarantine',
		'restore',
		quarantined.find(({path}) => path === 'a/flipped')!.id,
		'--to',
		'lost',
	);
	await waitForMirrored(h2, 'a/mirrored', 'right');
	for (const host of [h1, h2, h3])
		t.is(
			await host.shell(
				`cd ${ROOT}/a && cat flipped mirrored short deleted tree/inner ../lost && stat -c %a mode`,
			),
			`${'right\n'.repeat(5)}Xight\n644\n`,
		);
	t.regex(await runHfsConfig(h1, 'status'), /^Scrub: +\d+[sm] ago, \d+ entries compared, \d+ repaired/m);
	await waitFor(
		async () =>
			/^hekafs_scrub_entries\{result="repaired"\} [1-9]/m.test(await h1.readFile(`${SENTINELS}/metrics`)),
		{
			what: 'the metrics show the repairs',
		},
	);
});

soakTest(NEEDS, 'reports no difference while files are being written', async t => {
	const [, h1, h2, h3] = await getCluster(t);
	const script = `mkdir ${ROOT}/$1 && cd ${ROOT}/$1 && echo started && i=0 && until [ -e /run/stop-writing ]; do
		i=$((i + 1)); echo $i >>log; echo $i >new; chmod 6$((i % 8))0 new; mv new file; mkdir d; rmdir d; done`;
	const writers = await Promise.all(
		[h1, h2].map(async host => host.spawn(['sh', '-ec', script, 'sh', host.name])),
	);
	for (const writer of writers) await writer.waitForOutput(/started/);
	for (let i = 0; i < bySize({small: 1, full: 5}); i++)
		t.like(await runScrub(h3), {differences: [], repaired: 0, unrepaired: 0});
	for (const host of [h1, h2]) await host.writeFile('/run/stop-writing', '');
	for (const writer of writers) t.is(await writer.exited, 0, writer.output());
});

soakTest(
	NEEDS,
	'a backup refuses damaged content while a server is down, and repairs it otherwise',
	async t => {
		const [cluster, h1, h2, h3] = await getCluster(t);
		await h1.shell(`mkdir ${ROOT}/b && echo right >${ROOT}/b/file`);
		await waitForMirrored(h1, 'b/file', 'right');
		await stopHekafsd(cluster.daemon(h3));
		await waitForSentinel(h1, 'degraded', true);
		for (const host of [h1, h2]) await inBrick(host, 'corrupt b/file');
		// With an intact mirror, neither the read nor the backup would need the servers.
		await h1.shell(`echo wrong 1<>${MIRROR}/b/file`);
		// This read must not replace the checksum in the mirror.
		t.is(await h1.readFile(`${ROOT}/b/file`), 'Xight\n');
		const refused = await h1.hfs(['backup', '/srv/backup.tar']);
		t.regex(refused.stderr, /replicas were not compared[^]*"b\/file" contradicts the checksum/);
		t.is(refused.exitCode, 6);
		await inBrick(h2, 'echo right 1<>b/file');
		await cluster.start(h3);
		for (const host of cluster.lab.hosts) await waitForSentinel(host, 'healthy', true);
		await runHfsConfig(h1, 'backup', '/srv/backup.tar');
		t.is(await h1.run(['tar', '-xOf', '/srv/backup.tar', './b/file']), 'right\n');
		t.is(await inBrick(h1, 'cat b/file'), 'right\n');
	},
);

nativeTest(NEEDS, 'with two servers, checksums or the admin decide before a third is filled', async t => {
	const [cluster, h1, h2, h3] = await getCluster(t);
	// The history omits files above its limit.
	await h1.shell(`mkdir ${ROOT}/c && cd ${ROOT}/c && echo right >history && yes right | head -c 1100000 | dd obs=1M status=none >mirrors &&
		cp mirrors admin`);
	await runHfsConfig(h1, 'history', 'c/history');
	await runHfsConfig(h3, 'retire');
	for (const host of [h1, h2])
		for (const name of ['history', 'mirrors']) await waitForMirrored(host, `c/${name}`, 'right');
	await waitForMirrored(h1, 'c/admin', 'right');
	// The mirror of h1 loses two files, and can only copy their damage.
	await inBrick(h1, `corrupt c/history c/mirrors c/admin && rm ${MIRROR}/c/history ${MIRROR}/c/admin`);

	const refused = await h3.hfs(['serve']);
	t.is(refused.exitCode, 6, refused.stderr);
	t.regex(
		refused.stderr,
		/c\/history has different contents; repairing h1 from h2 because it matches the history/,
	);
	t.regex(
		refused.stderr,
		/c\/mirrors has different contents; repairing h1 from h2 because it matches the mirrors/,
	);
	t.regex(
		refused.stderr,
		/c\/admin has different contents; no majority or checksum decides[^]*scrub --keep NODE/,
	);
	for (const host of [h1, h2, h3]) {
		t.false(await host.exists(`${SENTINELS}/healthy`), host.name);
		t.regex(await host.readFile(`${SENTINELS}/reason`), /^replicas-differ\t.* 1 file .*scrub --keep NODE/m);
	}
	t.is((await fetchStatus(h1)).set?.servers.length, 2);

	t.like(await runScrub(h1, '--keep', 'h2'), {repaired: 1, unrepaired: 0});
	for (const host of cluster.lab.hosts) await waitForSentinel(host, 'healthy', true);
	t.is(await inBrick(h1, 'cd c && head -qn 1 history mirrors admin'), 'right\n'.repeat(3));
});
