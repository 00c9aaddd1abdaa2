/** GlusterFS always has room for its own extended attributes (invariant P18). */
import {
	Cluster,
	findPrivateMount,
	ROOT,
	runHfsConfig,
	SENTINELS,
	waitForSentinel,
} from '../support/cluster/cluster.ts';
import {XATTR_BUDGET_BYTES} from '../../src/gluster/xattr-budget.ts';
import {MAX_SERVERS} from '../../src/membership/schema.ts';
import {runDoctor} from '../support/cluster/doctor.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {mountDisk, mountExt4Disk} from '../support/faults/loop-disk.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {inBrick, runScrub} from '../support/cluster/scrub.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {waitFor} from '../support/wait-for.ts';
import {bySize} from '../support/size.ts';

const NEEDS = [...LAB, 'gluster', 'attr'] as const;
const SERVERS = bySize({small: 2, full: 3});
const onExt4 = sharedCluster(3, 3, {beforeStart: mountExt4Disk});
const onXfsAndExt4 = sharedCluster(SERVERS, SERVERS, {
	beforeStart: async host => mountDisk(host, host.index === SERVERS ? 'ext4' : 'xfs'),
});

const PRELUDE = `import errno, os, sys, uuid
os.chdir(sys.argv[1])
def attempt(call, *args):
    try: call(*args)
    except OSError as error: return errno.errorcode[error.errno]
    return 'ok'
`;

/** Runs Python in a directory, and returns the words that it prints. */
const runPython = async (host: Host, script: string, directory = ROOT): Promise<string[]> =>
	(await host.run(['python3', '-c', PRELUDE + script, directory])).trim().split(/\s+/);

const inTree = async (host: Host, script: string): Promise<string> =>
	host.shell(`set -e; cd ${ROOT}; ${script}`);

/** Bypasses the budget, as a direct mount and a recovery do. */
const setOversized = async (host: Host, path: string, bytes = 3000): Promise<unknown> =>
	runPython(host, `os.setxattr('${path}', 'user.big', b'x' * ${bytes})`, await findPrivateMount(host));

/** The largest value of `user.a`. */
const LARGEST = XATTR_BUDGET_BYTES - 20 - 'user.a'.length;

nativeTest(NEEDS, 'a heal preserves changes to files with many links or the largest attributes', async t => {
	const cluster = await onExt4(t);
	const [h1, h3] = [cluster.host(1), cluster.host(3)];
	await inTree(h1, 'mkdir t d; for f in linked full d/removed unknown; do echo old-content >$f; done');
	const links = await runPython(
		h1,
		`for path in 'full', 'd':
    for size in ${LARGEST}, *range(3800, 4096, 8): attempt(os.setxattr, path, 'user.a', b'x' * size)
print(*{attempt(os.link, 'linked', f't/host{i}.conf') for i in range(1, 51)})`,
	);
	await stopHekafsd(cluster.daemon(h3));
	await waitForSentinel(h1, 'degraded', true);
	await inTree(h1, 'echo new >linked; echo new >full; sync linked full; rm d/removed || :');
	await setOversized(h1, 'unknown');
	const unknown = await runPython(h1, `print(attempt(open, 'unknown', 'w')); os.unlink('unknown')`);
	await cluster.start(h3);
	await cluster.waitUntilHealed();
	t.is(await inBrick(h3, 'cat linked full; ls d'), 'new\nnew\n');
	t.deepEqual(links, ['ok']);
	t.deepEqual(unknown, ['ENOSPC'], 'refused although no scrub has seen the file');
});

nativeTest(NEEDS, 'the budget leaves room on ext4 for the largest server set', async t => {
	const h1 = (await onExt4(t)).host(1);
	await inTree(h1, 'mkdir room; touch room/f');
	const paths = `'.', 'room', 'room/f'`;
	await runPython(h1, `for path in ${paths}: os.setxattr(path, 'user.a', b'x' * ${LARGEST})`);
	const script = `for path in ${paths}:
    present = sum(name.startswith('trusted.afr.cfs-') for name in os.listxattr(path))
    added = {f'trusted.afr.cfs-{uuid.uuid4()}': 12 for _ in range(present, ${MAX_SERVERS})}
    added |= {'trusted.gfid2path.' + '0' * 16: 37 + 255, 'trusted.label': 128}
    print(*{attempt(os.setxattr, path, name, bytes(size)) for name, size in added.items()})
    for name in added: attempt(os.removexattr, path, name)`;
	t.deepEqual(await runPython(h1, script, (await inBrick(h1, 'pwd')).trim()), ['ok', 'ok', 'ok']);
});

soakTest(NEEDS, 'oversized files are named, and refuse changes until the attribute is removed', async t => {
	const cluster = await onExt4(t);
	const [h1, h2] = [cluster.host(1), cluster.host(2)];
	await inTree(h1, 'mkdir -p old/d/sub; cd old; echo old | tee f g d/f');
	for (const path of ['old/f', 'old/d']) await setOversized(h1, path);
	const {exitCode, stdout} = await h1.hfs(['scrub']);
	t.regex(stdout, /old\/d: the extended attributes exceed.*\n.*old\/f: the extended attributes exceed/);
	t.is(exitCode, 3);
	const {findings} = await runDoctor(h2);
	t.regex(findings.find(({code}) => code === 'xattrs-oversized')?.text ?? '', /old\/d, .*old\/f: /);
	const changes = `os.chdir('old'); fd = os.open('f', os.O_RDWR)
print(*[attempt(*call) for call in [
    (os.write, fd, b'x'), (os.ftruncate, fd, 1), (os.posix_fallocate, fd, 0, 9), (os.truncate, 'f', 1), (open, 'f', 'w'),
    (os.copy_file_range, os.open('g', os.O_RDONLY), fd, 1), (os.chmod, 'f', 0o600), (os.setxattr, 'f', 'user.a', b''),
    (os.link, 'f', 'l'), (os.rename, 'f', 'r'), (open, 'd/new', 'w'), (os.mkdir, 'd/m'), (os.link, 'g', 'd/l'),
    (os.rename, 'g', 'd/g'), (os.rename, 'd/sub', 'sub'), (os.unlink, 'd/f')]])`;
	t.deepEqual([...new Set(await runPython(h2, changes))], ['ENOSPC']);
	t.is(await inTree(h1, 'cat old/f; ls old/d'), 'old\nf\nsub\n');
	await inTree(h2, 'setfattr -x user.big old/f; setfattr -n user.big -v small old/d');
	t.deepEqual([...new Set(await runPython(h2, changes))], ['ok']);
	t.is((await runScrub(h1)).oversized, undefined);
});

soakTest([...NEEDS, 'xfs'], 'the limit is the same on ext4 and XFS, also when nodes race', async t => {
	const {hosts} = (await onXfsAndExt4(t)).lab;
	const rounds = bySize({small: 4, full: 10});
	await inTree(
		hosts[0]!,
		`mkdir race ready; touch f; cd race; touch $(seq ${rounds / 2}); mkdir $(seq ${rounds / 2 + 1} ${rounds})`,
	);
	const race = async (host: Host): Promise<string[]> =>
		runPython(
			host,
			`for i in range(1, ${rounds} + 1):
    os.mkdir(f'ready/{i}-${host.name}')
    while len(os.listdir('ready')) < ${SERVERS} * i: pass
    print(attempt(os.setxattr, f'race/{i}', 'user.${host.name}', b'x' * 1200))`,
		);
	const results = await Promise.all(hosts.map(race));
	for (let i = 0; i < rounds; i++)
		t.deepEqual(results.map(each => each[i]!).sort(), [...hosts.slice(1).map(() => 'ENOSPC'), 'ok']);
	const script = `for size in ${LARGEST}, ${LARGEST + 1}, 10240: print(attempt(os.setxattr, 'f', 'user.a', b'x' * size))`;
	for (const host of hosts) {
		t.deepEqual(await runPython(host, script), ['ok', 'ENOSPC', 'ENOSPC']);
		t.is((await inBrick(host, 'getfattr --only-values -n user.a f')).length, LARGEST);
	}
});

soakTest([...NEEDS, 'xfs'], 'a heal that makes no progress names its file and cause', async t => {
	const cluster = await onXfsAndExt4(t);
	const h1 = cluster.host(1);
	await inTree(h1, 'touch stuck');
	await setOversized(h1, 'stuck', 10_240);
	await waitFor(async () => /^heal-stalled/m.test(await h1.readFile(`${SENTINELS}/reason`)), {
		what: 'h1 reports the stalled heal',
		intervalMs: 250,
	});
	t.regex(cluster.readDaemonOutput(h1), /no progress: \S+\/stuck: the file's extended attributes exceed/);
	t.regex(await runHfsConfig(h1, 'heal', '--dry-run'), /\/stuck is not being healed/);
	const {findings} = await runDoctor(h1);
	t.regex(
		findings.find(({code}) => code === 'heal-stalled')?.remedy.text ?? '',
		/`hfs_config heal --dry-run`/,
	);
	await inTree(cluster.host(SERVERS), 'setfattr -x user.big stuck');
	await cluster.waitUntilHealed();
});

soakTest(
	NEEDS,
	'serve refuses small ext4 blocks and oversized files, and a restore omits oversized attributes',
	async t => {
		await using cluster = await Cluster.startServing(2, 1);
		const [h1, h2] = [cluster.host(1), cluster.host(2)];
		await h1.shell(`cd ${await findPrivateMount(h1)} && echo old >f`);
		await setOversized(h1, 'f');
		await runHfsConfig(h1, 'rescan');
		t.regex((await h2.hfs(['serve'])).stderr, /cannot fill a new brick while files have oversized/);
		// A single server cannot miss a change.
		await inTree(h1, 'echo new >f');
		await runHfsConfig(h1, 'backup', '/srv/old.tar');
		await inTree(h1, 'rm f');
		t.regex((await h1.hfs(['restore', '--yes', '/srv/old.tar'])).stderr, /"f": omitted extended attributes/);
		t.is(await inTree(h1, 'cat f'), 'new\n');
		await h2.shell(
			'cd /var/lib/hekafs && mkfs.ext4 -q -b 1024 /srv/small 300M && mkdir -p bricks && mount -o loop /srv/small bricks',
		);
		t.regex((await h2.hfs(['serve'])).stderr, /blocks of 1024 bytes/);
	},
);
