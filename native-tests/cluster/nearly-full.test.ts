/** The config servers' disks approach and enter the reserve (ADR-0089), and the mirror's disk fills up. */
import {
	fetchStatus,
	ROOT,
	runHfsConfig,
	SENTINELS,
	waitForSentinel,
	waitForReason,
} from '../support/cluster/cluster.ts';
import {AS_USER, expectReplacements, prepareReplacements} from '../support/clients/replacing-programs.ts';
import {runDoctor} from '../support/cluster/doctor.ts';
import {freeDiskSpace, leaveFreeSpace, mountExt4Disk} from '../support/faults/loop-disk.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster'] as const;
/** h4 is a client, which learns of full disks only from the servers' reports. */
const getCluster = sharedCluster(4, 3, {beforeStart: mountExt4Disk});

soakTest(NEEDS, 'warns of a disk that is low on space, and stays healthy', async t => {
	const cluster = await getCluster(t);
	const [h1, h3] = [cluster.host(1), cluster.host(3)];
	await leaveFreeSpace(h3, 110);
	await waitFor(() => cluster.readDaemonOutput(h3).includes("the brick's disk is low on space"), {
		what: 'h3 logs the warning',
	});
	t.regex(await runHfsConfig(h3, 'status'), /^Health: +healthy$.*^Disk: +low on space: \d+ MiB/ms);
	const {findings} = await runDoctor(h1);
	t.deepEqual(
		findings.filter(({check}) => check === 'disk').map(({code, remedy}) => [code, remedy.on]),
		[['disk-low', 'h3']],
	);
	await freeDiskSpace(h3);
});

nativeTest(NEEDS, 'accepts writes with one nearly full server, and only removals with two', async t => {
	const cluster = await getCluster(t);
	const [h1, h2, h3, h4] = [cluster.host(1), cluster.host(2), cluster.host(3), cluster.host(4)];
	await h1.shell(`cd ${ROOT} && echo old >f && mkdir d && touch d/a d/b`);
	await prepareReplacements(h4, `${ROOT}/replaced`);
	await leaveFreeSpace(h3, 50);
	await waitForReason([h4], /^disk-full\t.* h3 /);
	await h4.shell(`test -e ${SENTINELS}/writable && echo kept >${ROOT}/f`);
	t.is(await h3.shell('cat /var/lib/hekafs/bricks/*/f'), 'kept\n', 'the full server remains a replica');

	await leaveFreeSpace(h2, 100);
	const createAsUser = `cd ${ROOT}/replaced && ${AS_USER} mktemp -p .`;
	await waitFor(async () => /No space left/.test((await h4.exec(['sh', '-c', createAsUser])).stderr), {
		what: 'a user is refused',
	});
	await h4.shell(`echo kept >${ROOT}/f`);
	await freeDiskSpace(h2);

	await leaveFreeSpace(h2, 50);
	for (const host of [h1, h2, h4]) {
		await waitForReason([host], /^no-space\t.*nearly full: h2 .*, h3 /);
		t.notRegex(await host.shell(`ls ${SENTINELS}`), /^(healthy|writable|degraded)$/m);
		for (const line of ['echo new >f', 'echo new >>f', 'touch new', 'mkdir new']) {
			const {stderr} = await host.exec(['sh', '-c', `cd ${ROOT} && ${line}`]);
			t.regex(stderr, /No space left on device/, `${host.name}: ${line}`);
		}
		t.is(await host.readFile(`${ROOT}/f`), 'kept\n');
	}
	t.is((await fetchStatus(h4)).health, 'refusing');
	await expectReplacements(t, h4, `${ROOT}/replaced`);
	await h4.shell(`cd ${ROOT} && mv d/a d/c && rm -r d`);
	t.not((await h1.exec(['test', '-e', `${ROOT}/d`])).exitCode, 0);

	await freeDiskSpace(h2);
	await waitForSentinel(h4, 'writable', true);
	await h4.shell(`echo new >${ROOT}/f`);
	await freeDiskSpace(h3);
});

soakTest(NEEDS, 'stops a bulk writer before it fills the disks, so that its file can be removed', async t => {
	const cluster = await getCluster(t);
	const [servers, h4] = [cluster.lab.hosts.slice(0, 3), cluster.host(4)];
	for (const host of servers) await leaveFreeSpace(host, 95);
	const {stderr} = await h4.exec(['dd', 'if=/dev/zero', `of=${ROOT}/bulk`, 'bs=1M', 'count=200']);
	t.log(stderr);
	t.regex(stderr, /No space left on device/);
	for (const host of servers) t.notRegex(cluster.readDaemonOutput(host), /stopping the brick/);
	await h4.run(['rm', `${ROOT}/bulk`]);
	await waitForSentinel(h4, 'writable', true);
	for (const host of servers) await freeDiskSpace(host);
});

soakTest(NEEDS, 'undoes a save that full disks cut short', async t => {
	const cluster = await getCluster(t);
	const [servers, h4] = [cluster.lab.hosts.slice(0, 3), cluster.host(4)];
	await h4.run(['mkdir', '-m', '777', `${ROOT}/spool`]);
	for (const host of servers) await leaveFreeSpace(host, 80);
	await waitFor(
		async () =>
			/No space left/.test((await h4.exec(['sh', '-c', `${AS_USER} mktemp -p ${ROOT}/spool`])).stderr),
		{
			what: 'a user is refused',
		},
	);
	await h4.shell(`seq 99999 >${ROOT}/saved`);
	const former = await h4.shell(`cksum ${ROOT}/saved`);
	const {stderr} = await h4.exec(['dd', 'if=/dev/zero', `of=${ROOT}/saved`, 'bs=1M', 'count=200'], {
		timeoutMs: 90_000,
	});
	t.regex(stderr, /No space left on device/);
	t.is(await h4.shell(`cksum ${ROOT}/saved`), former);
	await h4.run(['rm', '-r', `${ROOT}/saved`, `${ROOT}/spool`]);
	for (const host of servers) await freeDiskSpace(host);
	await waitForSentinel(h4, 'writable', true);
});

soakTest(NEEDS, 'does not mirror a large file that would almost fill the disk', async t => {
	const cluster = await getCluster(t);
	const [h1, h4] = [cluster.host(1), cluster.host(4)];
	// The mirror's copy of an earlier test's file would otherwise be removed later, and make room for this one.
	const listLarge = `ls ${ROOT} >/dev/null; find /var/lib/hekafs/copy -type f -size +1M; sync -f /var/lib/hekafs`;
	await waitFor(async () => (await h4.shell(listLarge)) === '', {what: 'the mirror has no large file'});
	await leaveFreeSpace(h4, 24);
	await h1.run(['truncate', '-s', '4M', `${ROOT}/large`]);
	await waitForReason([h4], /^mirror-incomplete\t.*ENOSPC/);
	t.is(await h4.shell(`cd ${ROOT} && echo written >small && cat small`), 'written\n');
	t.is((await fetchStatus(h4)).quota?.usedBytes, null);
	await freeDiskSpace(h4);
	await t.notThrowsAsync(waitForSentinel(h4, 'healthy', true));
});
