/** A config server whose brick was lost or damaged gets a new one, which is healed from the others. */
import {createAdmin} from '../support/cluster/admin.ts';
import {
	Cluster,
	joinAll,
	runHfsConfig,
	ROOT,
	waitForReason,
	waitForSentinel,
} from '../support/cluster/cluster.ts';
import {waitForReasonLine} from '../support/cluster/recovery.ts';
import {runDocumentSection} from '../support/documents/run-documented.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {bySize, HAS_SOAK_TESTS, IS_FULL_SIZE} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const BRICKS = '/var/lib/hekafs/bricks';
const CHANGE_VOLUME_ID = `setfattr -n trusted.glusterfs.volume-id -v 0x${'ab'.repeat(16)} ${BRICKS}/*`;

nativeTest(
	NEEDS,
	'a node with a lost brick stays usable, and serve --rebuild replaces the brick',
	async t => {
		await using cluster = await Cluster.startServing(3);
		const [h1, last] = [cluster.host(1), cluster.lab.hosts.at(-1)!];
		await h1.shell(
			`mkdir ${ROOT}/d && for i in $(seq ${bySize({small: 10, full: 50})}); do echo $i > ${ROOT}/d/$i; done`,
		);

		await stopHekafsd(cluster.daemon(last));
		await last.shell(`rm -rf ${BRICKS}/*`);
		await cluster.start(last);
		await waitForSentinel(last, 'writable', true);
		t.is(await last.readFile(`${ROOT}/d/7`), '7\n');
		await last.writeFile(`${ROOT}/d/7`, 'seven\n');
		await waitFor(async () => (await last.readFile(`${ROOT}/.hekafs/reason`)).includes('its brick is lost'), {
			what: 'the node reports the lost brick',
		});
		await runDocumentSection(
			t,
			await createAdmin(last),
			'docs/guides/TROUBLESHOOTING.md',
			'A lost or damaged brick',
		);
		await cluster.waitUntilHealed();
		if (!HAS_SOAK_TESTS) return;

		// A frozen brick still has a process, so it must be detected as unresponsive.
		const [frozen] = last.processes('glusterfsd');
		last.stop(frozen!.pid);
		await waitForSentinel(last, 'healthy', false);
		await waitForSentinel(last, 'healthy', true);
		t.false(
			last.processes('glusterfsd').some(({pid}) => pid === frozen!.pid),
			'the frozen brick was replaced',
		);

		// Each further cause of a lost brick costs two changes of the server set.
		if (!IS_FULL_SIZE) return;

		// Reinstalled with the lost machine's UUID, as the GlusterFS documentation advises. The key is new.
		await stopHekafsd(cluster.daemon(last));
		await last.shell('rm -rf /var/lib/hekafs/*');
		await cluster.start(last);
		await joinAll(h1, [last]);
		await waitFor(async () => (await last.readFile(`${ROOT}/.hekafs/reason`)).includes('serve --rebuild'), {
			what: 'the node suggests serve --rebuild',
		});
		await runHfsConfig(last, 'serve', '--rebuild');
		await cluster.waitUntilHealed();

		// Deletes the whole directory of a running brick.
		await h1.shell(`rm -rf ${BRICKS}/*`);
		await runHfsConfig(h1, 'serve', '--rebuild');
		await cluster.waitUntilHealed();
		t.is(await h1.readFile(`${ROOT}/d/7`), 'seven\n');
	},
);

nativeTest(NEEDS, 'a returning server does not change a brick of another filesystem', async t => {
	await using cluster = await Cluster.startServing(3);
	const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
	await stopHekafsd(cluster.daemon(h3));
	await h1.writeFile(`${ROOT}/missed`, '');
	await waitFor(async () => h2.shell(`ls ${BRICKS}/*/.glusterfs/indices/hekafs-in-sync`), {
		what: 'h2 has the sync record that a returning brick copies',
	});
	await h3.shell(CHANGE_VOLUME_ID);
	const listFiles = async (): Promise<string> =>
		h3.shell(`find ${BRICKS} -type f -printf '%p %s %C@\\n' | sort`);
	const before = await listFiles();
	await cluster.start(h3);
	await waitForReason([h3], /is a brick of another filesystem/);
	t.is(await listFiles(), before);
});

nativeTest(NEEDS, 'the only server names a brick of another filesystem', async t => {
	await using cluster = await Cluster.startServing(1);
	const host = cluster.host(1);
	await stopHekafsd(cluster.daemon(host));
	await host.shell(CHANGE_VOLUME_ID);
	await cluster.start(host);
	t.regex(await waitForReasonLine(host, 'brick-down'), /is a brick of another filesystem/);
});
