/** Without quorum, a node serves reads from its verified mirror, reports that, and switches back automatically. */
import {setTimeout as delay} from 'node:timers/promises';
import {
	ROOT,
	Cluster,
	SENTINELS,
	type Status,
	fetchStatus,
	waitForSentinel,
} from '../support/cluster/cluster.ts';
import {type ExecutionContext} from 'ava';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';

const threeServers = sharedCluster(3);

const MIRROR_TREE = '/var/lib/hekafs/copy/tree';
const NEEDS = [...LAB, 'gluster'] as const;
/** The mirror is checked at least once within this time. */
const CHECK_INTERVAL_MS = 11_000;

const PROBE = `import os,sys,time
root=sys.argv[1]
times=[]
for i in range(200):
    start=time.monotonic()
    assert open(root+'/secret').read()=='two\\n'
    times.append(time.monotonic()-start)
    s=os.stat(root+'/d/f'); assert (s.st_mtime_ns,s.st_uid,s.st_gid,s.st_mode&0o555)==(1234567890123456789,5,6,0o440), s
    assert os.listdir(root+'/d')
start=time.monotonic()
try: open(root+'/secret','w'); print('written')
except OSError as e: print(e.errno)
print(round((time.monotonic()-start)*1000,1), round(sorted(times)[197]*1000,2))
`;

/** Reads continuously until /run/reader-end exists, then reports the failed reads. */
const READER = `import os,sys,time
failed=[]; longest=0
while not os.path.exists('/run/reader-end'):
    start=time.monotonic()
    try: open(sys.argv[1]+'/secret').read(); os.listdir(sys.argv[1]+'/d')
    except OSError as e: failed.append((start, e.errno))
    longest=max(longest, time.monotonic()-start)
    time.sleep(.005)
span=failed[-1][0]-failed[0][0] if failed else 0
print(f'{len(failed)} reads failed, first to last {span*1000:.0f} ms, errnos {sorted(set(e for _,e in failed))}; longest read {longest*1000:.0f} ms')
open('/run/reader-errors','w').write(' '.join(str(e) for e in sorted(set(e for _,e in failed))))
`;

/**
 * Kills every daemon and brick at once, then restarts one node, which must serve reads from the mirror on its disk.
 */
const restartAlone = async (
	t: ExecutionContext,
	cluster: Cluster,
	fetchMirrorStatus: () => Promise<Status['mirror']>,
): Promise<void> => {
	const [h1, h2] = [cluster.host(1), cluster.host(2)];
	const changedAt = Date.now();
	await h1.shell(`cd ${ROOT}; mkdir own; echo old | tee own/saved own/same; chmod 600 secret`);
	// A restarted node refuses the files that its clients changed or read and that the mirror has yet to apply.
	await waitFor(
		async () => {
			const mirror = await fetchMirrorStatus();
			return mirror?.complete === true && Date.parse(mirror.updatedAt ?? '') > changedAt;
		},
		{what: 'the mirror has every change of this node'},
	);
	t.log(`a local change reached the mirror within ${Date.now() - changedAt} ms, including polling`);
	// The mirror cannot apply this save, as if the node had failed right after it.
	await h1.shell(`chattr +i ${MIRROR_TREE}/own; cd ${ROOT}/own; echo new >next; mv next saved`);
	for (const host of [h2, h1]) {
		cluster.daemon(host).signal('SIGKILL');
		for (const brick of host.processes('--process-name brick')) host.kill(brick.pid);
	}
	await h1.run(['chattr', '-i', `${MIRROR_TREE}/own`]);
	const before = performance.now();
	await cluster.start(h1);
	await waitFor(async () => (await fetchMirrorStatus())?.serving === true, {
		what: 'the mirror serves reads after a restart',
	});
	t.log(`reads work ${Math.round(performance.now() - before)} ms after hekafsd was started on the only node`);
	t.is((await h1.shell(`cd ${ROOT}; cat secret link 2>&1; stat -c %a d/f`)).trim(), 'three\nx\n640');
	t.is(
		await h1.shell(`cd ${ROOT}/own; cat saved same 2>&1 || true`),
		'cat: saved: Read-only file system\nold\n',
		'a restarted node does not show the file that its client has replaced',
	);
	t.not((await h1.exec(['sh', '-c', `echo four >${ROOT}/secret`])).exitCode, 0);
};

/** Stops hekafsd while a new private mount, not yet in use, waits for quorum. No process or mount may remain. */
const stopWhileMounting = async (t: ExecutionContext, cluster: Cluster, host: Host): Promise<void> => {
	await waitFor(() => host.processes('--process-name fuse').length > 0, {what: 'a mount waits for a quorum'});
	await stopHekafsd(cluster.daemon(host));
	t.deepEqual(host.processes('-p /run/hekafs/'), []);
	t.is(await host.shell('grep " /run/hekafs/" /proc/mounts || true'), '');
};

/** glusterfs unmounts on SIGTERM. The empty mount point underneath must not be mirrored as an empty configuration. */
const terminatePrivateMount = async (
	t: ExecutionContext,
	host: Host,
	fetchMirrorStatus: () => Promise<Status['mirror']>,
): Promise<void> => {
	const {files} = (await fetchMirrorStatus())!;
	for (const {pid} of host.processes('--process-name fuse')) host.signal(pid, 'SIGTERM');
	const checkDeadlineMs = performance.now() + CHECK_INTERVAL_MS;
	while (performance.now() < checkDeadlineMs) {
		t.is((await fetchMirrorStatus())!.files, files);
		await delay(200);
	}
};

nativeTest(
	NEEDS,
	'without quorum, reads come from the mirror and writes fail with EROFS until a second server returns',
	async t => {
		const cluster = await threeServers(t);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		await h1.shell(`cd ${ROOT}; mkdir d; echo x >d/f; ln -s d/f link; ln d/f hard; echo one >secret; chmod 600 secret; echo line >log
		setfattr -n user.k -v v d/f; chown 5:6 d/f; chmod 640 d/f; python3 -c "import os; os.utime('d/f',ns=(1234567890123456789,)*2)"
		(exec 6<secret 7<log; touch /run/holding; until test -e /run/lost; do sleep 0.1; done; cat <&7 >/run/rotated 2>&1; cat <&6 >/run/held;
		until test -e /run/back; do sleep 0.1; done; stat -L -c %i /proc/self/fd/6 >>/run/held) >/dev/null 2>&1 &
		until test -e /run/holding; do sleep 0.1; done; echo two >secret`);
		await h2.shell(`cd ${ROOT}; mv log log.1`);
		const ino = (await h1.shell(`stat -c %i ${ROOT}/secret`)).trim();
		const fetchMirrorStatus = async () => (await fetchStatus(h1)).mirror;
		const wroteAt = Date.now();
		const isChecked = async (): Promise<boolean> => {
			// An idle node would check less often than CHECK_INTERVAL_MS.
			await h1.shell(`cat ${ROOT}/secret`);
			return Date.parse((await fetchMirrorStatus())?.checkedAt ?? '') > wroteAt;
		};
		await waitFor(isChecked, {
			what: `the mirror is up to date: ${JSON.stringify(await fetchMirrorStatus())} ${cluster.daemon(h1).output().slice(-1500)}`,
		});
		t.log('mirror', JSON.stringify(await fetchMirrorStatus()));
		t.is(
			(await h1.shell(`find /var/lib/hekafs/copy -printf '%y %m %u\\n' | sort -u`)).trim(),
			'd 700 root\nf 600 root',
		);
		await h1.shell('cat >/run/reader.py', [], {input: READER});
		const reader = await h1.spawn(['python3', '/run/reader.py', ROOT]);
		for (const host of [h2, h3]) {
			cluster.daemon(host).signal('SIGKILL');
			host.kill(host.processes('--process-name brick')[0]!.pid);
		}
		await waitForSentinel(h1, 'writable', false);
		await waitFor(async () => (await fetchMirrorStatus())?.serving === true, {
			what: 'the mirror serves reads',
		});
		await h1.shell('touch /run/reader-end; until test -e /run/reader-errors; do sleep 0.05; done');
		t.log(`during the switch to the mirror: ${reader.output().trim()}`);
		// Never ENOENT, which a script would take for an empty configuration.
		t.regex(await h1.shell('cat /run/reader-errors'), /^(107)?$/);
		const [errno, latencies] = (await h1.shell('python3 - "$1"', [ROOT], {input: PROBE})).trim().split('\n');
		t.log(`write refused after, reads p99 in ms: ${latencies}`);
		t.is(errno, '30');
		t.is(
			(
				await h1.shell(
					`cd ${ROOT}; cat link hard; getfattr -n user.k --only-values d/f; stat -c %h hard; stat -c %i secret`,
				)
			).trim(),
			`x\nx\nv2\n${ino}`,
		);
		t.regex((await h1.exec(['cat', `${SENTINELS}/reason`])).stdout, /^reading-mirror\t/m);
		await terminatePrivateMount(t, h1, fetchMirrorStatus);
		await h1.shell('touch /run/lost; until test -s /run/held; do sleep 0.1; done');
		t.is(await h1.readFile('/run/rotated'), 'line\n', 'an open file that another node has renamed');
		const before = performance.now();
		await cluster.start(h2);
		await waitForSentinel(h1, 'writable', true);
		t.log(
			`writes work again ${Math.round(performance.now() - before)} ms after hekafsd of the second server was started`,
		);
		await h1.shell(`echo three >${ROOT}/secret; touch /run/back`);
		t.is((await h1.shell(`cat ${ROOT}/secret`)).trim(), 'three');
		await waitFor(async () => (await h1.shell('cat /run/held')).trim() === `two\n${ino}`, {
			what: 'the open file is the same file again',
		});
		t.false((await fetchMirrorStatus())!.serving);
		await restartAlone(t, cluster, fetchMirrorStatus);
		await stopWhileMounting(t, cluster, h1);
	},
);
