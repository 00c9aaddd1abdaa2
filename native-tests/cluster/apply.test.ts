/** `hfs_config apply` on three servers: what readers, writers, backups, mirrors and hooks see of a commit. */
import {type ExecutionContext} from 'ava';
import {Cluster, ROOT, runHfsConfig, waitForSentinel} from '../support/cluster/cluster.ts';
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
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';
import {bySize, HAS_SOAK_TESTS} from '../support/size.ts';
import {inBrick, runScrub} from '../support/cluster/scrub.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const threeServers = sharedCluster(3);

const applyRelease = async (host: Host, number: number): Promise<string> => {
	const listing = await writeRelease(host, number);
	await runHfsConfig(host, ...APPLY_RELEASE);
	return listing;
};

soakTest([...NEEDS, 'attr'], 'apply and restore ignore the attributes that the mount refuses', async t => {
	const h1 = (await threeServers(t)).host(1);
	await h1.shell(`mkdir -p /srv/labelled/labelled && cd /srv/labelled && echo 1 >labelled/f
		setfattr -n security.selinux -v unconfined_u:object_r:etc_t:s0 labelled labelled/f
		setfattr -n security.capability -v 0x0100000200040000000000000000000000000000 labelled/f
		setfattr -n user.kept -v yes labelled/f
		tar -cf /srv/labelled.tar --xattrs --xattrs-include='*' labelled`);
	await runHfsConfig(h1, 'restore', '/srv/labelled.tar', '--yes');
	t.is(await h1.shell(`cd ${ROOT} && getfattr -Rd -m - labelled`), '# file: labelled/f\nuser.kept="yes"\n\n');
	await h1.shell('echo 2 >>/srv/labelled/labelled/f');
	await runHfsConfig(h1, 'apply', '/srv/labelled/labelled', 'labelled', '--yes');
	t.is(await h1.shell(`cat ${ROOT}/labelled/f && rm -r ${ROOT}/labelled`), '1\n2\n');
});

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
		await runHfsConfig(h3, 'restore', RELEASE_TARGET, '--at', at, '--yes', '--widen');
		t.is(await listRelease(h2), before);
	},
);

nativeTest(
	NEEDS,
	'a change in the path is a conflict that names its author, unlike one elsewhere or a repeated chmod',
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
		// Hooks and configuration management do this at any time.
		const repeatAccess = async () =>
			h1.shell(`cd ${RELEASE_TARGET}; for f in a same; do chmod --reference=$f $f; chown root:root $f; done`);
		await repeatAccess();
		const {resume} = await pauseCommit(h2, 'commit:staged', [...APPLY_RELEASE, '--if-match', digest]);
		await h1.shell(`echo elsewhere >${ROOT}/elsewhere`);
		await repeatAccess();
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

nativeTest(
	NEEDS,
	'a node refuses a deployment for whose paths only another member has a validator',
	async t => {
		const cluster = await threeServers(t);
		const [h1, h2] = [cluster.host(1), cluster.host(2)];
		await h1.shell(
			`printf '#!/bin/sh\\n# hekafs-paths: guarded/\\n' >/run/v; install -D /run/v /etc/hekafs.d/guard`,
		);
		await cluster.daemon(h1).waitForOutput(/validator guard loaded/);
		await h2.shell('mkdir /srv/guarded; touch /srv/guarded/f');
		const refused = await h2.hfs(['apply', '/srv/guarded', 'guarded', '--yes']);
		t.is(refused.exitCode, 6);
		t.regex(refused.stderr, /lacks validators.*\s+h1 checks guarded\/ with guard/);
		await runHfsConfig(h2, 'apply', '/srv/guarded', 'unguarded', '--yes');
		await h1.shell('chmod -x /etc/hekafs.d/guard');
		await waitForReasonLine(h1, 'validator-unusable');
		await h1.shell('rm /etc/hekafs.d/guard');
		await runHfsConfig(h2, 'apply', '/srv/guarded', 'guarded', '--yes');
	},
);

soakTest(
	NEEDS,
	'a node rejects plain writes for whose paths only other members have a validator',
	async t => {
		const cluster = await threeServers(t);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		const install = async (host: Host): Promise<void> => {
			await host.shell(
				`printf '#!/bin/sh\\n# hekafs-paths: lacking/*.json\\n' >/run/v; install -D /run/v /etc/hekafs.d/json`,
			);
			await cluster.daemon(host).waitForOutput(/validator json loaded/);
		};
		const run = async (line: string) => h2.exec(['sh', '-c', `cd ${ROOT}/lacking && ${line}`]);
		await h2.shell(`mkdir ${ROOT}/lacking; cd ${ROOT}/lacking; echo old >a.json; echo { >draft`);
		for (const host of [h1, h3]) await install(host);
		await waitFor(
			async () =>
				/"h1".*"h3"|"h3".*"h1"/s.test(
					(await h2.exec(['cat', '/var/lib/hekafs/peer-validators.json'])).stdout,
				),
			{
				what: 'h2 knows the validators',
			},
		);
		for (const line of ['cp draft a.json', 'install draft a.json', 'mv draft a.json', 'ln draft b.json'])
			t.regex((await run(line)).stderr, /Operation canceled/, line);
		t.is(await h1.shell(`cd ${ROOT}/lacking; cat a.json; ls`), 'old\na.json\ndraft\n');
		t.regex(await h2.readFile(`${ROOT}/.hekafs/rejected`), /b\.json\tjson\tthis node lacks .* on h1, h3;/);
		t.like(await run('cp draft other'), {exitCode: 0});

		await install(h2);
		t.like(await run('cp draft a.json'), {exitCode: 0});
		for (const host of [h2, h1, h3]) {
			await host.run(['rm', '/etc/hekafs.d/json']);
			await cluster.daemon(host).waitForOutput(/validator json unloaded/);
		}
		t.like(await run('cp draft b.json && rm -r ../lacking'), {exitCode: 0});
	},
);

soakTest(NEEDS, 'a node remembers the validator of an unreachable member across a restart', async t => {
	await using cluster = await Cluster.startServing(3);
	const [h1, h2] = [cluster.host(1), cluster.host(2)];
	const install = `printf '#!/bin/sh\\n# hekafs-paths: *.json\\n' >/run/v; install -D /run/v /etc/hekafs.d/json`;
	const write = async () => h2.exec(['cp', '/etc/passwd', `${ROOT}/a.json`]);
	await h1.shell(install);
	await waitFor(
		async () => (await h2.exec(['grep', 'h1', '/var/lib/hekafs/peer-validators.json'])).exitCode === 0,
		{
			what: 'h2 knows the validator',
		},
	);
	await h1.powerOff();
	await stopHekafsd(cluster.daemon(h2));
	await cluster.start(h2);
	await waitForSentinel(h2, 'writable', true);
	t.regex((await write()).stderr, /Operation canceled/);
	await h2.shell(install);
	await cluster.daemon(h2).waitForOutput(/validator json loaded/);
	await h2.run(['rm', '/etc/hekafs.d/json']);
	await cluster.daemon(h2).waitForOutput(/validator json unloaded/);
	t.like(await write(), {exitCode: 0});
});

/** Installs a hook on all nodes until the end of the test. */
const installHook = async (
	t: ExecutionContext,
	cluster: Cluster,
	name: string,
	text: string,
): Promise<void> => {
	const file = `/etc/hekafs.d/hooks.d/${name}`;
	for (const host of cluster.lab.hosts) {
		await host.shell('printf %s "$1" >/run/hook; install -D /run/hook "$2"', [text, file]);
		t.teardown(async () => {
			await host.run(['rm', file]);
		});
	}
	for (const host of cluster.lab.hosts)
		await cluster.daemon(host).waitForOutput(new RegExp(`hook ${name} loaded`));
};

/** Returns the results that `--wait` has printed, sorted and without the nodes and messages. */
const listResults = (output: string): string[] =>
	[...output.matchAll(/^h\d: \w+: (ok|failed|not run)/gm)].map(([, result]) => result!).sort();
const ALL_OK = ['ok', 'ok', 'ok'];

/** Logs its node and release, and fails for a bad release or if it runs on another node too. */
const ROLLING_HOOK = `#!/bin/sh -e
# hekafs-paths: rolling/release
# hekafs-delay: 0
# hekafs-parallel: 1
cd ${ROOT}/rolling-runs; mkdir running
release=$(cat ../rolling/release); echo $(hostname) $release >>log
rmdir running; [ $release != bad ]
`;

nativeTest(NEEDS, 'a hook runs on one node at a time, stops at a failure, and runs on demand', async t => {
	const cluster = await threeServers(t);
	const h1 = cluster.host(1);
	await h1.shell(`mkdir ${ROOT}/rolling-runs /srv/rolling`);
	await installHook(t, cluster, 'rolling', ROLLING_HOOK);
	/** Returns the results of a command, and the distinct runs since the last call. */
	const run = async (...args: string[]) => {
		const {exitCode, stdout} = await h1.hfs(args);
		const log = await h1.shell(`cd ${ROOT}/rolling-runs; touch log; mv log old; sort -u old`);
		return {exitCode, results: listResults(stdout), runs: log.split('\n').slice(0, -1)};
	};
	const deploy = async (release: string) => {
		await h1.writeFile('/srv/rolling/release', release);
		return run('apply', '/srv/rolling', 'rolling', '--yes');
	};
	const onAllNodes = (release: string) => ({
		exitCode: 0,
		results: ALL_OK,
		runs: ['h1', 'h2', 'h3'].map(name => `${name} ${release}`),
	});
	t.deepEqual(await deploy('1'), onAllNodes('1'));

	const reverted = await deploy('bad');
	const [first] = reverted.runs.find(each => each.endsWith('bad'))!.split(' ');
	t.like(reverted, {exitCode: 1});
	t.deepEqual(reverted.runs, [...onAllNodes('1').runs, `${first} bad`].sort());
	t.deepEqual(
		reverted.results.filter(result => result !== 'not run'),
		['failed', ...ALL_OK],
	);

	await h1.shell(
		`echo bad >/run/release; cp /run/release ${ROOT}/rolling/new; mv ${ROOT}/rolling/new ${ROOT}/rolling/release`,
	);
	for (const host of cluster.lab.hosts)
		await waitFor(
			async () => /^(hook-failed|rollout-stopped):[^]*run-hook/m.test((await host.hfs(['status'])).stdout),
			{
				what: `${host.name} shows the stopped rollout`,
			},
		);
	t.like(await h1.hfs(['status', '--ok-to-stop']), {exitCode: 6});
	const stopped = await run('run-hook', 'rolling', '--all');
	t.like(stopped, {exitCode: 1, results: ['failed', 'not run', 'not run']});
	t.is(stopped.runs.length, 1);

	const corrected = await deploy('2');
	// The failed node may have retried the bad release meanwhile.
	t.deepEqual({...corrected, runs: corrected.runs.filter(each => each !== stopped.runs[0])}, onAllNodes('2'));
	t.deepEqual(await run('run-hook', 'rolling', 'h2'), {exitCode: 0, results: ['ok'], runs: ['h2 2']});
});

nativeTest(
	NEEDS,
	'by default, apply compares declared owners and waits for a hook on another node',
	async t => {
		const cluster = await threeServers(t);
		const [h1, h2] = [cluster.host(1), cluster.host(2)];
		const setGid = async (host: Host, gid: number) =>
			host.shell(`sed -i /^deployed:/d /etc/group; echo deployed:x:${gid}: >>/etc/group`);
		const apply = async () => h1.hfs(['apply', '/srv/owned', 'owned', '--yes', '--no-rollback']);
		await h1.shell(
			`mkdir /srv/owned; cd /srv/owned; touch a.key; echo '*.key 0640 root deployed' >.hekafs-access`,
		);
		t.teardown(async () => {
			await h2.shell(`rm -rf /etc/hekafs.d/hooks.d/owned ${ROOT}/owned`);
		});
		await setGid(h1, 4001);
		await setGid(h2, 4002);
		const refused = await apply();
		t.is(refused.exitCode, 6);
		t.regex(refused.stderr, /the group deployed has the ID 4001 on h1; 4002 on h2/);

		await setGid(h2, 4001);
		await h2.shell('printf %s "$1" >/run/hook; install -D /run/hook /etc/hekafs.d/hooks.d/owned', [
			`#!/bin/sh\n# hekafs-paths: owned/*.{key,pem}\n# hekafs-delay: 0\n[ ! -e ${ROOT}/owned/a.key ]`,
		]);
		await cluster.daemon(h2).waitForOutput(/hook owned loaded/);
		const failed = await apply();
		t.is(failed.exitCode, 1, failed.stderr);
		t.deepEqual(listResults(failed.stdout), ['failed']);

		await setGid(h2, 4002);
		await waitFor(async () => h1.exists('/var/lib/hekafs/copy/tree/owned/.hekafs-access'), {
			what: 'the mirror has the rules',
		});
		t.regex((await h1.hfs(['doctor', '--json'])).stdout, /"owners-differ"[^}]*4001 on h1; 4002 on h2/);
	},
);

/** Reads this node's own file too, and repeats a chmod of its files. */
const DEFAULT_HOOK = `#!/bin/sh -e
# hekafs-paths: first/release .hekafs/local/own
# hekafs-delay: 0
cd ${ROOT}; chmod 600 first/release
echo $(cat first/release .hekafs/local/own) >>/run/first-runs; grep -v bad first/release
`;

nativeTest(
	NEEDS,
	'by default one node runs a hook first, and status shows the release of each node',
	async t => {
		const cluster = await threeServers(t);
		const [h1, h2] = [cluster.host(1), cluster.host(2)];
		await h1.shell(`mkdir /srv/first ${ROOT}/first; echo 1 >/srv/first/release; install -m 600 /srv/first/release ${ROOT}/first
		for node in h1 h2 h3; do mkdir ${ROOT}/nodes/$node; echo own >${ROOT}/nodes/$node/own; done`);
		t.is(await h2.shell(`readlink -f ${ROOT}/.hekafs/local`), `${ROOT}/nodes/h2\n`);
		await installHook(t, cluster, 'first', DEFAULT_HOOK);
		const deploy = async (release: string): Promise<string[]> => {
			await h1.writeFile('/srv/first/release', `${release}\n`);
			const {stdout, stderr} = await h1.hfs(['apply', '/srv/first', 'first', '--yes', '--no-rollback']);
			t.log(stderr);
			return listResults(stdout);
		};
		const readRuns = async (): Promise<string[]> =>
			Promise.all(cluster.lab.hosts.map(async host => host.readFile('/run/first-runs')));
		const readRollout = async (): Promise<string> => (await h2.hfs(['status', 'first'])).stdout;
		t.deepEqual(await deploy('1'), ALL_OK);
		t.regex(await readRollout(), /^first +3 of 3 .* no deployment$/m, 'apply had nothing to change');
		t.like(await h2.hfs(['status', '--ok-to-stop']), {exitCode: 0});

		t.deepEqual(await deploy('bad'), ['failed', 'not run', 'not run']);
		t.regex(await readRollout(), /^first +0 of 3 .*\n +3 of 3 [^]*^h\d +behind .* hook first failed$/m);
		t.is((await readRuns())[0], '1 own\n', 'the deploying node is not the first');
		await runHfsConfig(h1, 'reload');
		await waitForReasonLine(h1, 'rollout-stopped');
		t.deepEqual(await deploy('1'), ALL_OK);
		t.regex(await readRollout(), /^Machines: 3 of 3 current\n.*\nfirst +3 of 3 +\w{12} .* root@h1 apply\n$/);
		const runs = await readRuns();
		t.is(runs[0], '1 own\n1 own\n', 'the service may have restarted with the bad release');
		t.is(runs.filter(each => each === '1 own\n1 own\n').length, 2, 'so may that of any other node');

		await h1.shell(
			`echo changed >/run/own; install /run/own ${ROOT}/nodes/h2/new; mv ${ROOT}/nodes/h2/new ${ROOT}/nodes/h2/own`,
		);
		runs[1] = `${runs[1]!}1 changed\n`;
		await waitFor(async () => (await readRuns())[1] === runs[1], {what: 'h2 runs the hook for its own file'});
		t.deepEqual(await readRuns(), runs);
	},
);

const HELD_LIMIT_S = 20;
/** Records its release, and keeps its turn while `/run/held-open` exists. */
const HELD_HOOK = `#!/bin/sh -e
# hekafs-paths: held/release
# hekafs-delay: 0
# hekafs-parallel: 1
# hekafs-limit: ${HELD_LIMIT_S}
cp ${ROOT}/held/release /run/held-release
while [ -e /run/held-open ]; do sleep 0.1; done
`;

soakTest(
	NEEDS,
	'a node that is frozen in its turn has failed, and keeps its turn until the limit of the hook',
	async t => {
		const cluster = await threeServers(t);
		const {hosts} = cluster.lab;
		const deploy = async (host: Host, release: string, ...options: string[]): Promise<string[]> => {
			await host.shell(`mkdir -p /srv/held; printf ${release} >/srv/held/release`);
			return listResults(await runHfsConfig(host, 'apply', '/srv/held', 'held', '--yes', ...options));
		};
		const waitForStart = async (among: readonly Host[]): Promise<Host> =>
			waitFor(
				async () => {
					for (const host of among) if ((await host.readFile('/run/held-release')) === '2') return host;
					return false;
				},
				{what: 'a node starts the hook'},
			);
		await installHook(t, cluster, 'held', HELD_HOOK);
		t.deepEqual(await deploy(cluster.host(1), '1', '--wait'), ALL_OK);

		for (const host of hosts) await host.writeFile('/run/held-open', '');
		const deployedMs = performance.now();
		await deploy(cluster.host(1), '2', '--no-wait');
		const first = await waitForStart(hosts);
		const others = hosts.filter(host => host !== first);
		{
			using _frozen = first.freeze();
			for (const host of others) await host.run(['rm', '/run/held-open']);
			for (const host of others) await waitForReasonLine(host, 'rollout-stopped');
			for (const host of others) t.is(await host.readFile('/run/held-release'), '1');
			t.deepEqual(await deploy(others[0]!, '3', '--wait'), ['ok', 'ok']);
			t.true(performance.now() - deployedMs > HELD_LIMIT_S * 1000, 'the first run could have continued');
		}
		await first.run(['rm', '/run/held-open']);
		await waitFor(async () => (await first.readFile('/run/held-release')) === '3', {
			what: 'the resumed node runs the present release',
		});
		await cluster.waitUntilHealed();
		t.deepEqual(await deploy(first, '4', '--wait'), ALL_OK);
	},
);

/** Restarts HAProxy, which refuses a key that is not the certificate's. */
const HAPROXY_HOOK = `#!/bin/sh
# hekafs-paths: proxy/*
# hekafs-delay: 0
# hekafs-parallel: 1
echo >>/run/hook-runs
echo >/run/restart
exit "$(cat /run/restarted)"
`;
/**
 * Stands for the service manager, since a hook's processes end with the hook. The service takes a second to start, and
 * stays down with a bad release.
 */
const SERVICE = `mkfifo /run/restart /run/restarted; echo ready
for i in $(seq 100); do
	cat /run/restart; kill $(cat /run/haproxy.pid); rm -f /run/haproxy.pid; sleep 1
	haproxy -D -f ${ROOT}/proxy/haproxy.cfg -p /run/haproxy.pid; echo $? >/run/restarted
done`;
const HAPROXY_CONFIG = `global\n maxconn 10\nfrontend site\n mode http\n timeout client 5s\n bind :8443 ssl crt ${ROOT}/proxy/site.crt\n http-request return status 200\n`;
/** Tries the nodes in turn for each request, and prints the one that has responded. */
const CLIENT = `import http.client, ssl, time
context = ssl._create_unverified_context()
def request(node):
    try:
        connection = http.client.HTTPSConnection(node, 8443, context=context)
        connection.request('GET', '/')
        return connection.getresponse().status == 200
    except (OSError, http.client.HTTPException):
        return False
for _ in range(20000):
    print(next(filter(request, ['h1', 'h2', 'h3']), 'failed'), flush=True)
    time.sleep(0.05)`;
const RELEASES = bySize({small: 5, full: 20});

soakTest(
	[...NEEDS, 'haproxy'],
	'no request to HAProxy fails during five releases with new certificates and a bad one',
	async t => {
		const cluster = await threeServers(t);
		const {hosts} = cluster.lab;
		const h1 = cluster.host(1);
		for (const host of hosts) {
			const service = await host.spawn(['sh', '-c', SERVICE]);
			t.teardown(async () => {
				await service[Symbol.asyncDispose]();
				await host.shell('kill $(cat /run/haproxy.pid); true');
			});
			await service.waitForOutput(/ready/);
		}
		await installHook(t, cluster, 'haproxy', HAPROXY_HOOK);
		await using _status = await cluster
			.host(2)
			.spawn(['sh', '-c', `for i in $(seq 300); do date >${ROOT}/nodes/status; sleep 1; done`]);
		const deploy = async (number: number, config: string) => {
			await h1.shell(
				`mkdir -p /srv/proxy; cd /srv/proxy; printf %s "$1" >haproxy.cfg
			openssl req -x509 -newkey ed25519 -nodes -subj /CN=release${number} -keyout site.crt.key -out site.crt`,
				[config],
			);
			return h1.hfs(['apply', '/srv/proxy', 'proxy', '--yes']);
		};
		const checkCertificates = async (number: number): Promise<void> => {
			for (const host of hosts)
				t.regex(
					await host.shell('openssl s_client -connect 127.0.0.1:8443 </dev/null; true'),
					new RegExp(`release${number}\n`),
				);
		};
		const deployGoodRelease = async (number: number): Promise<void> => {
			const {exitCode, stdout, stderr} = await deploy(number, HAPROXY_CONFIG);
			t.is(exitCode, 0, stdout + stderr);
			t.deepEqual(listResults(stdout), ALL_OK);
			t.notRegex(stdout, /PRIVATE KEY/);
			await checkCertificates(number);
		};
		const countRuns = async (): Promise<number[]> =>
			Promise.all(hosts.map(async host => (await host.readFile('/run/hook-runs')).length));
		await deployGoodRelease(0);
		await using client = await h1.spawn(['python3', '-c', CLIENT]);
		await client.waitForOutput(/\n/);
		for (let number = 1; number <= RELEASES; number++) await deployGoodRelease(number);
		t.deepEqual(listResults(await runHfsConfig(h1, 'apply', '/srv/proxy', 'proxy', '--wait')), ALL_OK);
		t.deepEqual(new Set(await countRuns()), new Set([RELEASES + 1]));

		const {exitCode, stdout, stderr} = await deploy(99, `${HAPROXY_CONFIG} default_backend missing\n`);
		t.is(exitCode, 1);
		t.regex(stdout + stderr, /h\d: haproxy: failed[^]*Rolling back[^]*was rolled back\n/);
		t.is(await cluster.host(3).readFile(`${ROOT}/proxy/haproxy.cfg`), HAPROXY_CONFIG);
		await checkCertificates(RELEASES);
		t.false(client.output().includes('failed'), 'no request has failed');
		t.is((await countRuns()).filter(runs => runs === RELEASES + 2).length, 2, 'only one node has tried it');
		t.regex(client.output(), /h2/, 'the client has failed over');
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
	soakTest(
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
			if (kind === 'file' && HAS_SOAK_TESTS) {
				await inBrick(h1, `corrupt ${raced}/entry`);
				t.like(await runScrub(h1), {repaired: 1, unrepaired: 0}, 'its damaged replica can be quarantined');
				await cluster.waitUntilHealed();
			}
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
