/** `hfs_config apply` on three servers: what readers, writers, backups, mirrors and hooks see of a commit. */
import {ROOT, runHfsConfig} from '../support/cluster/cluster.ts';
import {closeHistoryGaps} from '../support/cluster/history-gaps.ts';
import {listAnnouncements, readUntilMirrorServes} from '../support/cluster/read-sources.ts';
import {waitForReasonLine} from '../support/cluster/recovery.ts';
import {
	listRelease,
	waitForNoTransaction,
	pauseCommit,
	writeRelease,
	APPLY_RELEASE,
	RELEASE_SOURCE,
	RELEASE_TARGET,
} from '../support/cluster/releases.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';
import {bySize} from '../support/size.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const threeServers = sharedCluster(3);

const applyRelease = async (host: Host, number: number): Promise<string> => {
	const listing = await writeRelease(host, number);
	await runHfsConfig(host, ...APPLY_RELEASE);
	return listing;
};

/** Reads `a` and `b` in turn, and handles a signal ten times a second. Each line is a new release number, or an error. */
const READER = `import ctypes, os, signal, time
libc = ctypes.CDLL(None, use_errno=True)
signal.signal(signal.SIGALRM, lambda *_: None)
signal.setitimer(signal.ITIMER_REAL, 0.1, 0.1)
last = None
for i in range(6000):
    fd = libc.open(b'${RELEASE_TARGET}/' + [b'a', b'b'][i % 2], 0)
    seen = os.strerror(ctypes.get_errno()) if fd < 0 else os.read(fd, 9).decode().strip()
    libc.close(fd)
    if seen != last: print(seen, flush=True)
    last = seen
    time.sleep(0.01)`;

nativeTest(
	NEEDS,
	'a commit that outlasts the deadline delays only its directory, and nothing shows a part of it',
	async t => {
		const cluster = await threeServers(t);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		await closeHistoryGaps(h1);
		const before = await applyRelease(h1, 1);
		await using near = await h1.spawn(['python3', '-c', READER]);
		await using far = await h2.spawn(['python3', '-c', READER]);
		await using writer = await h3.spawn([
			'sh',
			'-ec',
			`exec 3>>${RELEASE_TARGET}/same; echo open; mkfifo /run/go; read go </run/go; echo more >&3; echo written`,
		]);
		for (const client of [near, far, writer]) await client.waitForOutput(/\n/);
		await writeRelease(h1, 2);
		const {resume} = await pauseCommit(h1, 'commit:placed-one');
		await h3.shell('echo >/run/go');
		const backup = runHfsConfig(h2, 'backup', '/srv/during.tar');
		const at = new Date().toISOString();
		await runHfsConfig(h3, 'rescan');
		// The deadline of a request is 10 s.
		await h2.shell(
			`set -e; end=$(($(date +%s) + 13)); while [ $(date +%s) -lt $end ]; do date >${ROOT}/nodes/status; cat ${ROOT}/nodes/status; sleep 1; done`,
		);
		t.deepEqual(
			[near, far, writer].map(client => client.output()),
			['1\n', '1\n', 'open\n'],
		);
		t.like(await resume(), {exitCode: 0});
		await writer.waitForOutput(/written/);
		for (const reader of [near, far]) {
			t.is((await reader.waitForOutput(/2\n/)).input, '1\n2\n');
			reader.signal('SIGKILL');
		}
		await backup;
		t.is(await h2.shell('tar -xOf /srv/during.tar ./app/a ./app/b ./app/kept/c'), '2\n2\n2\n');
		await runHfsConfig(h3, 'restore', RELEASE_TARGET, '--at', at, '--yes');
		t.is(await listRelease(h2), before);
	},
);

nativeTest(
	NEEDS,
	'a change in the path is a conflict that names its author, and a change elsewhere is none',
	async t => {
		const cluster = await threeServers(t);
		const [h1, h2] = [cluster.host(1), cluster.host(2)];
		await applyRelease(h1, 3);
		await writeRelease(h1, 4);
		for (const [script, path] of [
			['echo SAME >same', 'same'],
			...bySize({
				small: [],
				full: [
					['touch kept/added', 'kept/added'],
					['rm b', 'b'],
				] as const,
			}),
		] as const) {
			const {resume} = await pauseCommit(h1, 'commit:staged');
			await h2.shell(`cd ${RELEASE_TARGET}; ${script}`);
			const {exitCode, stderr} = await resume();
			t.is(exitCode, 6);
			t.regex(stderr, new RegExp(`app/${path} changed since[^]* h2 root `));
			t.is(await h2.readFile(`${RELEASE_TARGET}/a`), '3\n');
		}
		const {digest} = JSON.parse(await runHfsConfig(h1, ...APPLY_RELEASE, '--dry-run', '--json')) as {
			digest: string;
		};
		const expected = await writeRelease(h2, 5);
		const {resume} = await pauseCommit(h2, 'commit:staged', [...APPLY_RELEASE, '--if-match', digest]);
		await h1.shell(`echo elsewhere >${ROOT}/elsewhere`);
		t.like(await resume(), {exitCode: 0});
		t.regex((await h1.hfs([...APPLY_RELEASE, '--if-match', digest])).stderr, /root@h2 apply app/);
		t.is(await listRelease(h1), expected);

		await writeRelease(h2, 6);
		const rivals = await Promise.all([h1, h2].map(async host => pauseCommit(host, 'commit:staged')));
		const codes = await Promise.all(rivals.map(async each => (await each.resume()).exitCode));
		t.deepEqual(codes.toSorted(), [0, 6]);
		t.is(await listRelease(h1), await listRelease(codes[0] === 0 ? h1 : h2, RELEASE_SOURCE));
		await waitForNoTransaction(h1);
	},
);

/** Starts a new HAProxy, which takes over from the previous one. HAProxy refuses a key that is not the certificate's. */
const HAPROXY_HOOK = `#!/bin/sh
# hekafs-paths: proxy/*
# hekafs-delay: 0
echo >>/run/hook-runs
echo >/run/reload
exit "$(cat /run/reloaded)"
`;
/** Stands for the service manager, since a hook's processes end with the hook. */
const SERVICE = `mkfifo /run/reload /run/reloaded; echo ready
for i in $(seq 100); do
	cat /run/reload; haproxy -D -f ${ROOT}/proxy/haproxy.cfg -p /run/haproxy.pid -st $(cat /run/haproxy.pid); echo $? >/run/reloaded
done`;
const HAPROXY_CONFIG = `global\n maxconn 10\nfrontend site\n timeout client 5s\n bind 127.0.0.1:8443 ssl crt ${ROOT}/proxy/site.crt\n`;
const ROTATIONS = bySize({small: 1, full: 20});

soakTest(
	[...NEEDS, 'haproxy'],
	'rotates a certificate with its key under HAProxy, and rolls back a failed reload',
	async t => {
		const cluster = await threeServers(t);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		for (const host of [h2, h3]) {
			const service = await host.spawn(['sh', '-c', SERVICE]);
			t.teardown(async () => {
				await service[Symbol.asyncDispose]();
				await host.shell('rm /etc/hekafs.d/hooks.d/haproxy; kill $(cat /run/haproxy.pid)');
			});
			await service.waitForOutput(/ready/);
			await host.shell('printf %s "$1" >/run/hook; install -D /run/hook /etc/hekafs.d/hooks.d/haproxy', [
				HAPROXY_HOOK,
			]);
			await cluster.daemon(host).waitForOutput(/hook haproxy loaded/);
		}
		await using _status = await h2.spawn([
			'sh',
			'-c',
			`for i in $(seq 300); do date >${ROOT}/nodes/status; sleep 1; done`,
		]);
		const deploy = async (number: number, config: string) => {
			await h1.shell(
				`mkdir -p /srv/proxy; cd /srv/proxy; printf %s "$1" >haproxy.cfg
			openssl req -x509 -newkey ed25519 -nodes -subj /CN=release${number} -keyout site.crt.key -out site.crt`,
				[config],
			);
			return h1.hfs(['apply', '/srv/proxy', 'proxy', '--yes', '--rollback-on-failure']);
		};
		const waitForCertificate = async (number: number): Promise<void> => {
			for (const host of [h2, h3])
				await waitFor(
					async () =>
						(await host.shell('openssl s_client -connect 127.0.0.1:8443 </dev/null; true')).includes(
							`release${number}\n`,
						),
					{what: `${host.name} serves release ${number}`},
				);
		};
		for (let number = 0; number <= ROTATIONS; number++) {
			const {exitCode, stdout, stderr} = await deploy(number, HAPROXY_CONFIG);
			t.is(exitCode, 0, stdout + stderr);
			t.deepEqual(stdout.match(/^h\d: .*/gm)?.sort(), [
				'h1: no hook matches',
				'h2: haproxy: ok',
				'h3: haproxy: ok',
			]);
			t.notRegex(stdout, /PRIVATE KEY/);
			await waitForCertificate(number);
		}
		const repeated = await runHfsConfig(h1, 'apply', '/srv/proxy', 'proxy', '--wait');
		t.deepEqual(repeated.match(/^h\d: .*/gm)?.sort(), [
			'h1: no hook matches',
			'h2: haproxy: ok',
			'h3: haproxy: ok',
		]);
		for (const host of [h2, h3]) t.is((await host.readFile('/run/hook-runs')).length, ROTATIONS + 1);

		const {exitCode, stdout, stderr} = await deploy(99, `${HAPROXY_CONFIG} default_backend missing\n`);
		t.is(exitCode, 1);
		t.regex(stdout + stderr, /h\d: haproxy: failed[^]*Rolling back[^]*h2: haproxy: ok[^]*was rolled back/);
		t.is(await h3.readFile(`${ROOT}/proxy/haproxy.cfg`), HAPROXY_CONFIG);
		await waitForCertificate(ROTATIONS);
	},
);

/**
 * Replaces an entry of the directory $1 while another mount looks it up, until lookups return wrong times (GLUSTER.md
 * G40). $2 is the command that creates the replacement.
 */
const PROVOKE_WRONG_TIMES = `mkdir -p ${ROOT}/$1; cd ${ROOT}/$1; directory=$1
for i in $(seq 60); do eval "$2"; mv new entry
	mtime() { stat -c %.9Y --cached=$1 /run/hekafs/gen/*/$directory/entry; }
	[ "$(mtime always)" = "$(mtime never)" ] || { echo "after $i renames"; break; }
done`;
const POLL_NAME = `import glob, os, sys
path = glob.glob('/run/hekafs/gen/*')[0] + f'/{sys.argv[1]}/entry'
for _ in range(200000): os.path.lexists(path)`;

const REPLACEMENTS = {file: 'echo $i >new', ...bySize({small: {}, full: {symlink: 'ln -s $i new'}})};

for (const [kind, create] of Object.entries(REPLACEMENTS))
	nativeTest(
		NEEDS,
		`a ${kind} that was replaced during a lookup has its own times, and causes no conflict`,
		async t => {
			const cluster = await threeServers(t);
			const h1 = cluster.host(1);
			const raced = `raced-${kind}`;
			{
				await using _poller = await cluster.host(2).spawn(['python3', '-c', POLL_NAME, raced]);
				t.log(`wrong times: ${(await h1.shell(PROVOKE_WRONG_TIMES, [raced, create])) || 'never'}`);
			}
			const readMtime = async (root = ROOT): Promise<string> =>
				h1.shell(`stat -c %.9Y --cached=never ${root}/${raced}/entry`);
			const mtime = await readMtime('/run/hekafs/gen/*');
			// A sole writer reads from the servers under a lease.
			const leased = await h1.shell(
				`cd ${ROOT}/${raced}; for i in $(seq 10); do echo >>other; stat -c %.9Y entry entry entry; done | sort -u`,
			);
			t.is(leased, mtime);
			await waitFor(async () => (await listAnnouncements(h1)).length === 0, {what: 'no node writes'});
			await readUntilMirrorServes(h1, readMtime);
			t.is(await readMtime(), mtime, 'from the mirror');
			await h1.shell(`mkdir /srv/${raced}; echo applied >/srv/${raced}/entry`);
			await runHfsConfig(h1, 'apply', `/srv/${raced}`, raced, '--yes');
		},
	);

nativeTest(NEEDS, 'a mirror shows no part of a commit, which needs two of three servers', async t => {
	const cluster = await threeServers(t);
	const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
	const before = await applyRelease(h1, 7);
	await waitFor(async () => !(await h3.exists('/var/lib/hekafs/copy.pending')), {
		what: 'the mirror has the commit',
	});
	await writeRelease(h1, 8);
	const halfway = await pauseCommit(h1, 'commit:placed-one');
	await runHfsConfig(h3, 'rescan');
	// These reads make the mirror begin the scan.
	await h3.shell(`set -e; for i in $(seq 30); do ls ${ROOT}/nodes; sleep 0.1; done`);
	await h3.partition();
	await waitForReasonLine(h3, 'reading-mirror');
	t.is(await listRelease(h3), before);
	t.like(await halfway.resume(), {exitCode: 0});

	await h3.powerOff();
	await waitFor(async () => /h3 +server +down/.test((await h1.hfs(['status'])).stdout), {what: 'h3 is down'});
	const last = await writeRelease(h1, 9);
	t.regex(await runHfsConfig(h1, ...APPLY_RELEASE, '--wait'), /^h3: down/m);
	t.is(await listRelease(h2), last);

	await writeRelease(h1, 10);
	const {resume} = await pauseCommit(h1, 'commit:staged');
	await h2.partition();
	const {exitCode, stderr} = await resume();
	t.is(exitCode, 6);
	t.regex(stderr, /Nothing was changed/);
	await h2.healNet();
	await waitForNoTransaction(h1);
	t.is(await listRelease(h1), last);
});
