/** `hfs_config purge`: no file on any node retains the secret, also with writers and with a server that is down. */
import assert from 'node:assert/strict';
import {createAdmin} from '../support/cluster/admin.ts';
import {ROOT, runHfsConfig, waitForSentinel, SENTINELS} from '../support/cluster/cluster.ts';
import {closeHistoryGaps} from '../support/cluster/history-gaps.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {nativeTest, LAB, soakTest} from '../support/requirements.ts';
import {runDocumentSection} from '../support/documents/run-documented.ts';
import {waitForMirrored, listQuarantined, runScrub, inBrick} from '../support/cluster/scrub.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {waitFor} from '../support/wait-for.ts';
import {bySize} from '../support/size.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const getCluster = sharedCluster(3);

/** Lists the files of a node, including its brick's internal ones, that contain a text. */
const findText = async (host: Host, text: string): Promise<string> =>
	host.shell(`grep -rlsF ${text} /var/lib/hekafs /var/log/hekafs || true`);

nativeTest(NEEDS, 'erases a secret from the history, the quarantine and the mirrors', async t => {
	const cluster = await getCluster(t);
	const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
	// A replaced file that is still bind-mounted is read from a copy, which must be in no file.
	await closeHistoryGaps(h1);
	await h3.shell(
		`set -e; cd ${ROOT}/keys; echo TOPSECRET bound >leaked.pem; : >/run/bound; mount --bind leaked.pem /run/bound`,
	);
	await h2.shell(
		`cd ${ROOT}/keys; yes TOPSECRET | head -500 >leaked.pem.new; mv leaked.pem.new leaked.pem; echo 1 >other; echo 2 >other`,
	);
	t.is(await h3.readFile('/run/bound'), 'TOPSECRET bound\n');
	await h3.shell(`echo TOPSECRET >${ROOT}/keys/leaked.pem`);
	for (const host of cluster.lab.hosts) await waitForMirrored(host, 'keys/leaked.pem', 'TOPSECRET');
	await inBrick(h3, 'corrupt keys/leaked.pem');
	await runScrub(h1);
	await waitFor(async () => (await listQuarantined(h2, 'keys')).length === 1, {
		what: 'the damaged replica is quarantined',
	});

	await inBrick(h3, 'cp -r .hekafs/quarantine /run/staged');
	t.like(await h1.hfs(['purge', 'keys/leaked.pem']), {exitCode: 2}, 'without confirmation');
	t.like(await h1.hfs(['purge', 'keys/mistyped', '--yes']), {exitCode: 6});
	t.like(JSON.parse(await runHfsConfig(h1, 'purge', 'keys/leaked.pem', '--dry-run', '--json')), {
		history: [{path: 'keys/leaked.pem', versions: 2}],
		present: ['keys/leaked.pem'],
	});
	await h1.shell(`cd ${ROOT}; ln -s keys/leaked.pem live.pem; rm live.pem`);
	const linked = await h1.hfs(['purge', 'live.pem', '--dry-run']);
	t.is(linked.exitCode, 3, linked.stdout + linked.stderr);
	t.regex(linked.stdout, /^Not reached: \S+\/keys\/leaked.pem, behind the symbolic link live.pem$/m);
	t.regex(await findText(h1, 'OPSECRET'), /history.*\.data/);

	t.regex(
		await runDocumentSection(t, await createAdmin(h1), 'docs/guides/CHANGES.md', 'A leaked secret'),
		/^Erased 4 versions/m,
	);
	for (const host of cluster.lab.hosts) t.is(await findText(host, 'OPSECRET'), '', host.name);
	await h3.run(['umount', '/run/bound']);
	t.deepEqual(await listQuarantined(h2, 'keys'), []);
	t.is(await runHfsConfig(h2, 'show', 'keys/other@-1'), '1\n');
	t.regex(
		await runHfsConfig(h3, 'log', 'keys/leaked.pem'),
		/h1 .*hfs_config\[\d+\] +purge +keys\/leaked.pem/,
	);

	// As if h3 had been unable to publish the replica until now.
	await stopHekafsd(cluster.daemon(h3));
	await h3.shell('mkdir -p /var/lib/hekafs/quarantine; cp /run/staged/*.* /var/lib/hekafs/quarantine');
	await waitForSentinel(h1, 'healthy', false);
	await cluster.start(h3);
	await waitForSentinel(h3, 'healthy', true);
	await waitFor(async () => (await listQuarantined(h3, 'keys')).length === 0, {
		what: 'the late item is purged',
	});
});

soakTest(
	NEEDS,
	'reaches a server that returns later, and loses no version of a concurrent writer',
	async t => {
		const cluster = await getCluster(t);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		await h3.shell(`cd ${ROOT}; mkdir vault; yes PASSWORD | head -500 >vault/a; echo PASSWORD >vault/b`);
		await waitForMirrored(h3, 'vault/b', 'PASSWORD');
		await runHfsConfig(h3, 'history', 'vault');
		await h3.powerOff();
		for (const host of [h1, h2])
			await waitFor(async () => (await host.readFile(`${SENTINELS}/reason`)).startsWith('server-down'), {
				what: `${host.name} has noticed the failure`,
			});
		await h2.shell(`shred -u ${ROOT}/vault/a && rm -r ${ROOT}/vault && mkdir -p /var/lib/hekafs/retired/old`);

		const writer = h2.shell(
			`for i in $(seq 1000); do echo $i >${ROOT}/status; test -e /run/stop && break; sleep ${bySize({small: 0.5, full: 0.1})}; done; echo $i`,
			[],
			{timeoutMs: 180_000},
		);
		const {exitCode, stdout, stderr} = await h1.hfs(['purge', 'vault', '--yes']);
		await h2.writeFile('/run/stop', '');
		const writes = Number(await writer);
		t.is(exitCode, 3, stdout + stderr);
		t.deepEqual(stdout.match(/(?<=^Not reached: )[^:\n]*/gm)?.sort(), [
			'h3',
			'the archive /var/lib/hekafs/retired/old on h2',
		]);
		t.notRegex(stdout, /^Not reached: h3.*; [A-Z]/m, 'a second remedy');
		for (const host of [h1, h2]) t.is(await findText(host, 'PASSWORD'), '', host.name);
		t.is((await runHfsConfig(h2, 'history', 'status', '--json')).match(/"size":[1-9]/g)?.length, writes);

		await h3.powerOn();
		t.not(await findText(h3, 'PASSWORD'), '');
		await cluster.start(h3);
		await waitForSentinel(h3, 'healthy', true);
		await waitFor(
			async () => {
				for (const host of cluster.lab.hosts) assert.equal(await findText(host, 'PASSWORD'), '');
				return true;
			},
			{what: 'the returned server is purged'},
		);
	},
);
