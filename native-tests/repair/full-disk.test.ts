/**
 * A config server's disk fills up, alone or while another server is down. It catches up once there is space
 * (GLUSTER.md G13, G16).
 */

import {ROOT, fetchStatus, waitForSentinel, waitForReason} from '../support/cluster/cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {fillDisk, freeDiskSpace, mountExt4Disk, useUpInodes} from '../support/faults/loop-disk.ts';
import {waitForReasonLine} from '../support/cluster/recovery.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const threeServers = sharedCluster(3, 3, {beforeStart: mountExt4Disk});

/** Creates 60 names, and lists a few. After SIGUSR1, lists the rest and prints the numbers of all and of distinct names. */
const LIST_IN_TWO_PARTS = `import ctypes, os, signal, struct, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
os.mkdir(sys.argv[1])
for i in range(60): os.mknod(f'{sys.argv[1]}/{i:0100}')
libc, records = ctypes.CDLL(None, use_errno=True), ctypes.create_string_buffer(1024)
fd, names = os.open(sys.argv[1], os.O_RDONLY), []
def list_part():
    size, at = libc.getdents64(fd, records, len(records)), 0
    if size < 0: sys.exit(os.strerror(ctypes.get_errno()))
    while at < size:
        names.append(records.raw[at + 19:].split(b'\\0')[0])
        at += struct.unpack_from('H', records, at + 16)[0]
    return size
list_part()
print('paused', flush=True)
signal.sigwait([signal.SIGUSR1])
while list_part(): pass
print(len(names), len(set(names)))`;

soakTest(NEEDS, 'a server without inodes stops its brick, and a listing continues on another', async t => {
	const cluster = await threeServers(t);
	const h3 = cluster.host(3);
	// A server lists its own brick, and not its mirror while it is writing. Each disk has its own order and offsets.
	await using lister = await h3.spawn(['python3', '-c', LIST_IN_TWO_PARTS, `${ROOT}/listed`]);
	await lister.waitForOutput(/^paused$/m);
	await using filler = await useUpInodes(h3);
	await waitForReason([h3], /has no free inodes/);
	await waitFor(() => h3.processes('--process-name brick').length === 0, {what: 'the brick has stopped'});
	lister.signal('SIGUSR1');
	await lister.exited;
	t.is(lister.output(), 'paused\n62 62\n');
	filler.signal('SIGKILL');
	await filler.exited;
	await freeDiskSpace(h3);
	await cluster.waitUntilHealed();
});

nativeTest(
	NEEDS,
	"writes continue while one server's disk is full, and it heals once there is space",
	async t => {
		const cluster = await threeServers(t);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		await h1.shell(`mkdir ${ROOT}/filled && cd ${ROOT}/filled && echo old > replaced && echo old > removed`);
		await fillDisk(h3);
		await h1.shell(
			`cd ${ROOT}/filled && mkdir made && ln -s made link && echo new > .new && mv .new replaced && rm removed && echo new > made/file`,
		);
		await waitForReason([h3], /is full/);
		t.is(
			await h2.shell(`cd ${ROOT}/filled && ls && cat replaced link/file`),
			'link\nmade\nreplaced\nnew\nnew\n',
		);
		const daemon = cluster.daemon(h3);
		daemon.signal('SIGKILL');
		await daemon.exited;
		await cluster.start(h3);
		await waitForSentinel(h3, 'writable', true);
		await h3.shell(`echo new >${ROOT}/filled/made/file`);
		await freeDiskSpace(h3);
		await cluster.waitUntilHealed();
		await waitFor(async () => (await fetchStatus(h3)).reasons.length === 0, {
			what: 'h3 reports no problem',
		});
		// A full disk can leave a file without its gfid handle.
		await h3.shell('cd /var/lib/hekafs/bricks/*/ && find .glusterfs -samefile filled/made/file -delete');
		await h1.shell(`echo newer > ${ROOT}/filled/made/file`);
		await waitForSentinel(h1, 'healthy', false);
		await cluster.waitUntilHealed();
		t.is(await h3.shell('cat /var/lib/hekafs/bricks/*/filled/made/file'), 'newer\n');
	},
);

/** Runs a script in `filled`, and returns the numbers that it prints. */
const readNumbers = async (host: Host, script: string): Promise<number[]> =>
	((await host.shell(`cd ${ROOT}/filled && ${script}`)).match(/\d+/g) ?? []).map(Number);

soakTest(NEEDS, 'removed files stay removed after a full disk while another server is down', async t => {
	const cluster = await threeServers(t);
	const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
	await h1.shell(`rm -rf ${ROOT}/filled && mkdir ${ROOT}/filled && cd ${ROOT}/filled && touch $(seq 40)`);
	await cluster.waitUntilHealed();
	await h3.partition();
	await waitForSentinel(h1, 'degraded', true);
	await fillDisk(h2);
	// No quorum of bricks has space, so these can fail, some on a brick that cannot record the failure. A listing would
	// not show their outcome, because it may come from a mirror that lags.
	const failed = await readNumbers(h1, 'for i in $(seq 10); do rm $i || echo $i; done');
	t.log(`failed removals: ${failed.join()}`);
	await waitForReason([h2], /is full/);
	// h1 stays writable until it notices the stopped brick.
	await waitForReasonLine(h1, 'no-quorum');
	await freeDiskSpace(h2);
	await waitForSentinel(h1, 'writable', true);
	await h1.shell(`cd ${ROOT}/filled && rm $(seq 21 40)`);
	await h3.healNet();
	await cluster.waitUntilHealed();
	const remaining = await readNumbers(h1, 'ls -v');
	t.deepEqual(
		remaining.filter(name => !failed.includes(name)),
		[11, 12, 13, 14, 15, 16, 17, 18, 19, 20],
	);
	for (const host of [h2, h3]) t.deepEqual(await readNumbers(host, 'ls -v'), remaining, host.name);
	// A full disk can also leave a name without a gfid, which the other bricks have since removed.
	await fillDisk(h3);
	await waitForSentinel(h1, 'degraded', true);
	await h1.shell(`cd ${ROOT}/filled && touch half && rm half`);
	await h3.shell('cd /var/lib/hekafs/bricks/*/filled && touch half');
	await freeDiskSpace(h3);
	await cluster.waitUntilHealed();
});
