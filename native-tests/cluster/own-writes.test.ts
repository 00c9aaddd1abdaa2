/**
 * Without quorum, a node still reads what it wrote or read before, even files that the mirror's follower had not
 * scanned yet.
 */
import {
	ROOT,
	runHfsConfig,
	Cluster,
	fetchStatus,
	waitForCompleteMirror,
	waitForSentinel,
} from '../support/cluster/cluster.ts';
import {listAnnouncements} from '../support/cluster/read-sources.ts';
import {cutPower, mountExt4Disk} from '../support/faults/loop-disk.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';
import {bySize} from '../support/size.ts';

const MIRROR_TREE = '/var/lib/hekafs/copy/tree';
const FILES = bySize({small: ['a', 'b'], full: ['a', 'b', 'c', 'd', 'e']});

const waitForMirrorReads = async (host: Host): Promise<void> => {
	await waitForSentinel(host, 'writable', false);
	await waitFor(async () => (await fetchStatus(host)).mirror?.serving === true, {
		what: 'the mirror serves reads',
	});
};

soakTest([...LAB, 'gluster'], 'a node reads its own earlier writes and reads without quorum', async t => {
	await using cluster = await Cluster.startServing(3);
	const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
	const crash = (host: Host): void => {
		cluster.daemon(host).signal('SIGKILL');
		host.kill(host.processes('--process-name brick')[0]!.pid);
	};
	await h1.shell(
		`cd ${ROOT}; chmod 751 .; mkdir d; for f in ${FILES.join(' ')}; do echo first >d/$f; done; echo 0 >n; echo live >d/left`,
	);
	cluster.daemon(h3).signal('SIGTERM');
	await waitForSentinel(h1, 'degraded', true);
	// h2 replaces each file just before h1 writes to it, so the follower has no chance to scan the new inode.
	for (const file of FILES) {
		await h2.shell(`cd ${ROOT}/d; echo other >.new; mv .new ${file}`);
		await h1.shell(`cd ${ROOT}/d; until grep -q other ${file}; do sleep 0.05; done; echo own-$1 >${file}`, [
			file,
		]);
	}
	// A change in `d` that is still queued would block the follower below. `log` flushes the journal.
	await runHfsConfig(h2, 'log');
	const flushedAt = Date.now();
	await waitFor(async () => Date.parse((await fetchStatus(h1)).mirror?.checkedAt ?? '') > flushedAt, {
		what: 'the mirror of h1 has the changes of h2',
	});
	// A second read must not return older content.
	await h2.shell(`echo read >${ROOT}/n`);
	await h1.shell(`cd ${ROOT}; until grep -q read n; do sleep 0.05; done; sleep 0.5`);
	// Keeps the follower from mirroring these files, as if quorum were lost right after their creation.
	await h1.run(['chattr', '+i', `${MIRROR_TREE}/d`]);
	try {
		// The mirror has this file under both names.
		await h1.shell(`mv ${ROOT}/d/left ${ROOT}/live; until [ -e ${MIRROR_TREE}/live ]; do sleep 0.05; done`);
		await h1.shell(`cd ${ROOT}/d; echo >made; echo >new; mv new renamed; ln made linked`);
		crash(h2);
		await waitForMirrorReads(h1);
	} finally {
		await h1.run(['chattr', '-i', `${MIRROR_TREE}/d`]);
	}
	const readRenameError = async (name: string): Promise<string> =>
		h1.shell(`cd ${ROOT}/d; mv -T ${name} a 2>&1 | sed 's/.*: //'`);
	for (const name of ['made', 'renamed', 'linked'])
		t.is(await readRenameError(name), 'Read-only file system\n', name);
	for (const name of ['new', 'never']) t.is(await readRenameError(name), 'No such file or directory\n', name);
	t.is(await h1.shell(`cd ${ROOT}/d; cat ${FILES.join(' ')}`), FILES.map(file => `own-${file}\n`).join(''));
	t.is(await h1.readFile(`${ROOT}/n`), 'read\n');

	await Promise.all([
		h1.shell(`cd ${ROOT}; until echo next >d/left; do cat live; sleep 0.05; done >/dev/null 2>&1`),
		cluster.start(h2),
	]);
	t.is(
		await h1.shell(`cd ${ROOT}; cat live d/left`),
		'live\nnext\n',
		'the former name must not resolve to the renamed file',
	);
	await waitForSentinel(h1, 'writable', true);
	t.is(
		await h1.shell(`stat -c %a ${ROOT}`),
		'751\n',
		'the root has its current mode, not the one from mount time',
	);
});

soakTest(
	[...LAB, 'gluster'],
	'a commit that the mirror could not store is refused without quorum',
	async t => {
		await using cluster = await Cluster.startServing(2, 1);
		const [server, client] = [cluster.host(1), cluster.host(2)];
		await client.shell(`mkdir ${ROOT}/app /run/app; cd ${ROOT}/app; echo old | tee changed same /run/app/same
	echo new >/run/app/changed`);
		await waitForCompleteMirror(client);
		// The list of pending commits cannot be replaced then, as on a read-only disk.
		await client.shell('mkdir /var/lib/hekafs/copy.pending.next');
		await runHfsConfig(client, 'apply', '/run/app', `${ROOT}/app`, '--yes');
		await server.powerOff();
		await waitForMirrorReads(client);
		t.is(
			await client.shell(`cd ${ROOT}/app; cat changed same 2>&1 || true`),
			'cat: changed: Read-only file system\nold\n',
		);
	},
);

/** Prints the content of each file, or the error. */
const readEach = async (host: Host, directory: string, names: string): Promise<string[]> => {
	const script = `cd ${ROOT}/${directory}; for name in ${names}; do cat $name 2>&1 | sed 's/.*: //'; done`;
	return (await host.shell(script)).trimEnd().split('\n');
};

const REFUSED = 'Read-only file system';

for (const end of ['a power cut', 'a clean stop'] as const)
	soakTest([...LAB, 'gluster'], `a node reads no older file without quorum after ${end}`, async t => {
		await using cluster = await Cluster.startServing(2, 1, {beforeStart: mountExt4Disk});
		const [server, client] = [cluster.host(1), cluster.host(2)];
		const names = 'saved rewritten read mirrored same';
		await client.shell(`mkdir ${ROOT}/d; cd ${ROOT}/d; echo old | tee ${names}`);
		await waitForCompleteMirror(client);
		await client.shell('sync -f /var/lib/hekafs');
		await server.shell(`echo new >${ROOT}/d/mirrored`);
		await client.shell(
			`until grep -q new ${MIRROR_TREE}/d/mirrored; do sleep 0.01; done; cat ${ROOT}/d/mirrored`,
		);
		await server.shell(`echo new >${ROOT}/d/read`);
		// The stopped client process ends all updates of the mirror, sooner than a partition could.
		await client.shell(
			`cd ${ROOT}/d; cat read; echo new >rewritten; echo new >next; mv next saved; kill -STOP $1`,
			[String(client.processes('--process-name fuse')[0]!.pid)],
		);
		await server.powerOff();
		if (end === 'a clean stop') await stopHekafsd(cluster.daemon(client));
		await cutPower([client]);
		await cluster.boot(client);
		await waitForMirrorReads(client);
		const found = await readEach(client, 'd', names);
		t.log(found.join(', '));
		t.deepEqual(
			found.map((text, i) => (i < 3 && text === REFUSED ? 'new' : text)),
			['new', 'new', 'new', 'new', 'old'],
		);
	});

/** Stops the main thread of a process, by PTRACE_SEIZE and PTRACE_INTERRUPT, until this script ends. */
const HOLD_THREAD = `import ctypes, signal, sys
for request in 0x4206, 0x4207: assert ctypes.CDLL(None).ptrace(request, int(sys.argv[1]), None, None) == 0
print('held'); signal.pause()`;

soakTest([...LAB, 'gluster'], 'a node that has missed a commit shows one release without quorum', async t => {
	await using cluster = await Cluster.startServing(2, 1);
	const [server, client] = [cluster.host(1), cluster.host(2)];
	await client.shell(`mkdir ${ROOT}/app; cd ${ROOT}/app; echo old | tee a b c same`);
	await waitForCompleteMirror(client);
	// A commit refuses to pass a writer that is announced and does not respond.
	await waitFor(async () => (await listAnnouncements(server)).length === 0, {
		what: 'the client has withdrawn its announcement',
	});
	await server.shell('mkdir /run/app; cd /run/app; echo new | tee a b c; echo old >same');
	const mount = client.processes('--process-name fuse')[0]!.pid;
	// Only the main thread reads the journals.
	const holder = await client.spawn(['python3', '-uc', HOLD_THREAD, String(cluster.daemon(client).pid)]);
	await waitFor(() => holder.output() === 'held\n', {what: 'the main thread is held'});
	await runHfsConfig(server, 'apply', '/run/app', `${ROOT}/app`, '--yes');
	// The thread continues once the read has either completed or had ample time to.
	const script = `(cat ${ROOT}/app/a; kill -STOP $1) & sleep 1; kill $2; wait`;
	t.is(await client.shell(script, [String(mount), String(holder.pid)]), 'new\n');
	await server.powerOff();
	client.signal(mount, 'SIGKILL');
	await waitForMirrorReads(client);
	const found = await readEach(client, 'app', 'a b c same');
	t.log(found.join(', '));
	t.deepEqual(
		found.map((text, i) => (i < 3 && text === REFUSED ? 'new' : text)),
		['new', 'new', 'new', 'old'],
	);
});
