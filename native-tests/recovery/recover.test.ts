/** `hfs_config recover` after each kind of loss, by the commands that `reason` and the guide print. */
import {createAdmin} from '../support/cluster/admin.ts';
import {Cluster, ROOT, runHfsConfig, waitForSentinel} from '../support/cluster/cluster.ts';
import {runDoctor, selectOwnFindings} from '../support/cluster/doctor.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {
	findRecoverCommand,
	listArchived,
	listMirroredTree,
	listTree,
	makeVariedTree,
	runConfirmed,
	waitForReasonLine,
} from '../support/cluster/recovery.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {runDocumentSection} from '../support/documents/run-documented.ts';
import {HAS_SOAK_TESTS} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';

const fourNodes = sharedCluster(4, 3);

const NEEDS = [...LAB, 'gluster'] as const;
const UID = 'tenants/acme/uid';

const waitForArchive = async (host: Host, expected: string): Promise<void> => {
	await waitFor(async () => (await listArchived(host)).join() === expected, {
		what: `${host.name} has archived: ${expected}`,
	});
};

nativeTest(
	NEEDS,
	'two of three servers are lost: a client recovers with the history, and both return together',
	async t => {
		const cluster = await fourNodes(t);
		const [h1, h2, h3, h4] = [cluster.host(1), cluster.host(2), cluster.host(3), cluster.host(4)];
		await makeVariedTree(h4);
		const beforeWrite = new Date().toISOString();
		await h4.writeFile(`${ROOT}/${UID}`, 'two\n');
		const history = await runHfsConfig(h4, 'history', UID, '--json');
		const original = await listMirroredTree([h3, h4]);
		t.regex((await h4.hfs(['recover', '--yes'])).stderr, /nothing to recover/);
		for (const host of [h1, h2]) await host.powerOff();

		const command = findRecoverCommand(await waitForReasonLine(h4, 'no-quorum'));
		await waitForReasonLine(h3, 'no-quorum');
		const unconfirmed = await h4.hfs(['recover']);
		t.is(unconfirmed.exitCode, 2, unconfirmed.stderr);
		t.regex(unconfirmed.stdout, /^\* +brick of h3 .* ago\)/m);
		const retired = await h3.hfs(['retire', 'h1']);
		t.is(retired.exitCode, 6, retired.stderr);
		t.regex(retired.stderr, /hfs_config recover/);
		const admin = await createAdmin(h4);
		const mistyped = await admin.bash(`echo yes | script -qec '${command}' /dev/null`);
		t.is(mistyped.exitCode, 6, mistyped.stdout);
		t.regex(mistyped.stdout, /not confirmed/);
		const printed = await runConfirmed(t, admin, command);
		t.log(printed);
		for (const host of [h4, h3]) {
			await waitForSentinel(host, 'healthy', true);
			t.is(await listTree(host), original, host.name);
		}
		t.is(await runHfsConfig(h3, 'history', UID, '--json'), history);
		await waitFor(
			async () => (await h3.hfs(['diff', `${ROOT}/${UID}`, '--at', beforeWrite])).exitCode === 0,
			{
				what: 'a time before the recovery is exact',
			},
		);
		t.is(await runHfsConfig(h3, 'history', UID, '--json'), history, 'the new inodes add no version');
		t.regex(await runHfsConfig(h3, 'log', '--path', UID), /write/);
		await waitForArchive(h3, 'brick,mirror');
		await waitForArchive(h4, 'mirror');
		const findings = selectOwnFindings(await runDoctor(h4));
		t.deepEqual(
			findings.map(({code}) => code),
			['node-unresponsive', 'node-unresponsive'],
			JSON.stringify(findings),
		);

		// A writer that stops at its first failure.
		const writer = await h3.spawn([
			'sh',
			'-ec',
			`until [ -e /run/stop ]; do date > ${ROOT}/tick; sleep 0.2; done`,
		]);
		await cluster.boot(h1, h2);
		for (const host of [h1, h2]) {
			await waitForArchive(host, 'brick,mirror');
			await waitForSentinel(host, 'healthy', true);
		}
		await h3.writeFile('/run/stop', '');
		await writer.exited;
		t.is(writer.output(), '');
		await h1.run(['rm', `${ROOT}/tick`]);
		for (const host of cluster.lab.hosts) t.is(await listTree(host), original, host.name);
		if (!HAS_SOAK_TESTS) return;

		await runHfsConfig(h1, 'serve');
		await cluster.waitForIdenticalBricks([h4, h1]);
		await runHfsConfig(h1, 'scrub');
		t.is(await listTree(h1), original);
		for (const host of cluster.lab.hosts) await waitForSentinel(host, 'healthy', true);
		t.deepEqual((await runDoctor(h4)).findings, []);
	},
);

soakTest(
	NEEDS,
	'all servers are lost: the newest mirror wins, no mirror is deleted, and a backup can be chosen',
	async t => {
		await using cluster = await Cluster.startServing(3, 1);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		await makeVariedTree(h1);
		const backedUp = await listMirroredTree([h2]);
		await runHfsConfig(h2, 'backup', '/srv/old.tar.zst');
		await stopHekafsd(cluster.daemon(h2));
		// The only difference between the mirrors is a removal.
		await h1.run(['rm', `${ROOT}/tenants/acme/relative`]);
		const original = await listMirroredTree([h3]);
		await h1.powerOff();
		await cluster.start(h2);
		await waitForReasonLine(h3, 'no-quorum');

		const admin = await createAdmin(h2);
		const printed = await runConfirmed(
			t,
			admin,
			findRecoverCommand(await waitForReasonLine(h2, 'no-quorum')),
		);
		t.regex(printed, /files of the mirror of h3[^]*- the history/);
		for (const host of [h2, h3]) {
			await waitForSentinel(host, 'healthy', true);
			t.is(await listTree(host), original, host.name);
			await waitForArchive(host, 'mirror');
		}
		t.is(await h2.shell('cat /var/lib/hekafs/retired/*/tree/tenants/acme/relative'), '../acme/uid');
		const [, removal = ''] = /will not return, run: (.*?)\r?$/m.exec(printed) ?? [];
		t.is((await admin.bash(removal)).exitCode, 0, removal);
		await h3.writeFile(`${ROOT}/${UID}`, 'later\n');
		t.is(await h2.readFile(`${ROOT}/${UID}`), 'later\n');
		t.regex(await runHfsConfig(h3, 'log', '--path', UID), /write/);

		// The only brick is lost as well.
		await stopHekafsd(cluster.daemon(h2));
		await h2.shell('rm -r /var/lib/hekafs/bricks');
		await cluster.start(h2);
		await waitForReasonLine(h2, 'brick-down');
		await waitForReasonLine(h3, 'no-quorum');
		await runDocumentSection(t, admin, 'docs/guides/RECOVERY.md', 'Recovering from a backup', {
			'/srv/backup/hekafs-2026-11-27.tar.zst': '/srv/old.tar.zst --yes',
		});
		for (const host of [h2, h3]) {
			await waitForSentinel(host, 'healthy', true);
			t.is(await listTree(host), backedUp, host.name);
		}
		t.deepEqual((await runDoctor(h2)).findings, []);
	},
);
