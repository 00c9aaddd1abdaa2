/** Followers of one config server: their files, their hooks, and the commands that include them. */
import {type ExecutionContext} from 'ava';
import {createAdmin} from '../support/cluster/admin.ts';
import {Cluster, ROOT, runHfsConfig} from '../support/cluster/cluster.ts';
import {createGrant, HFS_CONFIG} from '../support/cluster/grants.ts';
import {readDocumentedCommands} from '../support/documents/documented.ts';
import {checkCommands} from '../support/documents/run-documented.ts';
import {cutPower, mountExt4Disk} from '../support/faults/loop-disk.ts';
import {type HostProcess} from '../support/lab/host-process.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {asNobody, etckeeperPath} from '../support/programs.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {TEST_TIMING} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster'] as const;

/** Starts a follower without root in /srv/NAME. Its hook, if any, appends each release to /srv/NAME.d/runs. */
const startFollower = async (host: Host, name: string, hook?: string): Promise<HostProcess> => {
	await host.shell('install -d -o nobody "$1" "$1.d" "$1.d/hooks.d"', [`/srv/${name}`]);
	if (hook !== undefined) await installHook(host, `/srv/${name}.d`, hook);
	const options = [
		'--grant',
		`/srv/${name}.grant`,
		...(hook === undefined ? [] : ['--plugins', `/srv/${name}.d`]),
	];
	const follower = await host.spawn(
		[...asNobody, ...HFS_CONFIG, 'follow', `/srv/${name}`, ...options],
		TEST_TIMING,
	);
	await follower.waitForOutput(/following/);
	return follower;
};

const installHook = async (host: Host, plugins: string, top: string): Promise<void> => {
	const text = `#!/bin/sh\n# hekafs-paths: ${top}/*\n# hekafs-delay: 0\n! tee -a ${plugins}/runs <"$HEKAFS_ROOT"/${top}/release | grep broken\n`;
	await host.shell(
		'mkdir -p "$1" && cat >"$1/.new" && chmod 755 "$1/.new" && mv "$1/.new" "$1/reload"',
		[`${plugins}/hooks.d`],
		{input: text},
	);
};

/** Applies a release with a rollback on failure. Returns the exit code and the sorted results. */
const deploy = async (
	host: Host,
	top: string,
	release: string,
): Promise<readonly [number | null, string[]]> => {
	await host.shell('mkdir -p /srv/source && cd /srv/source && echo "$1" | tee release >copy', [release]);
	const {exitCode, stdout} = await host.hfs([
		'apply',
		'/srv/source',
		top,
		'--yes',
		'--rollback-on-failure',
		'--json',
	]);
	const {hooks} = JSON.parse(stdout) as {hooks: Array<{node: string; result: string}>};
	return [exitCode, hooks.map(({node, result}) => `${node} ${result}`).sort()];
};

const waitForText = async (host: Host, file: string, text: string): Promise<unknown> =>
	waitFor(async () => (await host.exec(['cat', file])).stdout === text, {what: `${file} contains ${text}`});

const checkFiles = async (t: ExecutionContext, host: Host, follower: HostProcess): Promise<void> => {
	await host.shell('mkdir /srv/bound && mount --bind /srv/a /srv/bound');
	const inode = await host.shell('stat -c %i /srv/bound/web/same');
	t.deepEqual(await deploy(host, 'web', '1'), [0, ['a@h1 none', 'h1 none']]);
	t.is(
		await host.shell('cd /srv/bound/web && cat release copy link && stat -c %i same'),
		`1\n1\n1\n${inode}`,
	);
	await host.shell(`mkdir ${ROOT}/web/sub && echo plain >${ROOT}/web/sub/file`);
	await waitForText(host, '/srv/a/web/sub/file', 'plain\n');
	await host.shell('echo edited >/srv/a/web/sub/file');
	await follower.waitForOutput(/found a local edit of "web\/sub\/file"/);
	await waitForText(host, '/srv/a/web/sub/file', 'plain\n');
	await follower.waitForOutput(/moved the local version/);
	t.is(
		await host.shell('grep -rl plain /srv/a; cat /srv/a/.hekafs/edits/*/web/sub/file'),
		'/srv/a/web/sub/file\nedited\n',
	);
	t.is((await host.exec(['grep', '-r', 'secret\\|db', '/srv/a/web'])).exitCode, 1);
};

/** The grant `a` reads web. */
const checkAudit = async (t: ExecutionContext, host: Host): Promise<void> => {
	const token = await runHfsConfig(
		host,
		'grant',
		'create',
		'b',
		'--read',
		'db',
		'--review',
		'web',
		'--expires',
		'10s',
	);
	await host.run([...HFS_CONFIG, 'grant', 'redeem', '--out', '/srv/b.grant'], {input: token});
	await host.shell(`chmod 600 ${ROOT}/db/key && ln -s ../db ${ROOT}/web/db`);
	const fetch = [...HFS_CONFIG, 'follow', '--once', '/srv/b', '--grant', '/srv/b.grant'];
	await host.run(fetch);
	t.regex(
		await runHfsConfig(host, 'log', 'db/key', '--user', 'grant:b'),
		/^\S+ h1 grant:b \(h1\) follow db \(read private content\)\s*$/,
	);
	t.regex(await runHfsConfig(host, 'log'), /create grant b by \S+: read db; review web; expires 2/);
	await waitFor(
		async () =>
			/^hekafs_grants_expired 1$/m.test(
				await host.run(['curl', '-s', '--noproxy', '*', 'http://127.0.0.1:8080/metrics']),
			),
		{
			what: 'the grant expires',
		},
	);
	t.regex((await host.exec(fetch)).stderr, /the grant b expired at /);
	t.is(await host.readFile('/srv/b/db/key'), 'secret\n');
	t.regex(
		await runHfsConfig(host, 'grant', 'list', 'web/db/key'),
		/^GRANT.*\nb +grant expired +may have copies \(was db\/key: read with private files\) .*\s*$/,
	);
	await runHfsConfig(host, 'status');
	await runHfsConfig(host, 'grant', 'revoke', '--expired', 'b');
	t.is((await host.exec(fetch)).exitCode, 6);
	t.is(await host.shell('ls /srv/b'), '');
};

nativeTest(
	NEEDS,
	'a follower without root has its directory, drops purged files, and erases all after a revocation',
	async t => {
		await using cluster = await Cluster.startServing(1);
		const host = cluster.host(1);
		await host.shell(
			`cd ${ROOT} && mkdir web db && echo secret >db/key && : >web/same && ln -s ${ROOT}/web/release web/link`,
		);
		await createGrant(host, host, 'a', 'web');
		await using follower = await startFollower(host, 'a');
		await checkFiles(t, host, follower);
		for (const mode of ['700', '755']) {
			await host.shell(`chmod ${mode} ${ROOT}`);
			await waitFor(async () => (await host.shell('stat -c %a /srv/a/web')) === `${mode}\n`, {
				what: 'the follower has the protection of the root',
			});
		}
		await waitFor(
			async () => /^a@h1 +h1 +[\da-f]{12} +current$/m.test(await runHfsConfig(host, 'status', '--followers')),
			{
				what: 'status shows the follower',
			},
		);

		await host.shell(`rm ${ROOT}/web/sub/file`);
		await runHfsConfig(host, 'purge', 'web/sub', '--yes');
		t.is(
			(await host.exec(['grep', '-r', 'plain\\|edited\\|sub/file', '/srv/a', '--exclude=status.json']))
				.exitCode,
			1,
		);
		follower.signal('SIGKILL');
		await follower.exited;
		const purge = await host.hfs(['purge', 'web', '--yes']);
		t.regex(purge.stdout, /Not reached: the follower a@h1/);
		t.is(purge.exitCode, 3);
		t.deepEqual(await deploy(host, 'web', '2'), [0, ['a@h1 down', 'h1 none']]);

		await using restarted = await startFollower(host, 'a');
		t.is(await host.readFile('/srv/a/web/release'), '2\n');
		await checkAudit(t, host);
		await runHfsConfig(host, 'grant', 'revoke', 'a');
		t.is(await restarted.exited, 6, restarted.output());
		t.is(await host.shell('ls /srv/a'), '');
	},
);

nativeTest(
	NEEDS,
	'followers take part in a rollout, and fail only the deployments of their directories',
	async t => {
		await using cluster = await Cluster.startServing(1);
		const host = cluster.host(1);
		for (const top of ['web', 'db']) await deploy(host, top, '0');
		for (const [name, top] of Object.entries({a: 'web', b: 'web', c: 'db'}))
			await createGrant(host, host, name, top);
		await installHook(host, '/etc/hekafs.d', 'web');
		await using _a = await startFollower(host, 'a', 'web');
		await using _b = await startFollower(host, 'b', 'web');
		await using _c = await startFollower(host, 'c', 'db');
		for (const plugins of ['/etc/hekafs.d', '/srv/a.d', '/srv/b.d', '/srv/c.d'])
			await waitForText(host, `${plugins}/runs`, '0\n');

		// The hook of c has the same name, and stays failed from here on.
		await host.shell(`echo broken >${ROOT}/db/release`);
		await waitFor(
			async () => /^c@h1 .* hook reload failed$/m.test(await runHfsConfig(host, 'status', '--followers')),
			{what: 'status shows the failure'},
		);
		t.deepEqual(await deploy(host, 'web', '1'), [0, ['a@h1 ok', 'b@h1 ok', 'h1 ok']]);

		const [exitCode, results] = await deploy(host, 'web', 'broken');
		t.deepEqual([exitCode, results.filter(each => each.endsWith('failed')).length], [1, 1]);
		const runs = ['/etc/hekafs.d/runs', '/srv/a.d/runs', '/srv/b.d/runs'];
		t.is(await host.shell('grep -l broken "$@" | wc -l; tail -qn 1 "$@"', runs), '1\n1\n1\n1\n');
		t.regex(await runHfsConfig(host, 'run-hook', 'reload', 'b@h1'), /^b@h1: reload: ok\n$/);
	},
);

nativeTest(
	[...NEEDS, 'etckeeper'],
	"etckeeper commits neither a follower's files nor its credential",
	async t => {
		await using cluster = await Cluster.startServing(1);
		const host = cluster.host(1);
		await host.shell(
			`cd ${ROOT} && mkdir -p t/web && echo MARKER >t/web/key && chmod 700 t && chown 33:34 t`,
		);
		await host.shell('mkdir -p /srv/etc/open && chown nobody /srv/etc/open && cp -r "$1" /srv/etckeeper', [
			etckeeperPath,
		]);
		const env = {
			ETCKEEPER_DIR: '/srv/etc',
			ETCKEEPER_CONF_DIR: '/srv/etckeeper/etc/etckeeper',
			PATH: `/srv/etckeeper/usr/bin:${process.env['PATH']!}`,
		};
		const redeem = async (name: string): Promise<unknown> =>
			host.run([...HFS_CONFIG, 'grant', 'redeem', '--out', `/srv/etc/${name} [1].new`], {
				env,
				input: await runHfsConfig(host, 'grant', 'create', name, '--read', 't/web'),
			});
		const follow = async (name: string, grant: string, prefix: readonly string[] = []): Promise<string> => {
			const command = [...prefix, ...HFS_CONFIG, 'follow', `/srv/etc/${name}`, '--once', '--grant', grant];
			const {exitCode, stderr} = await host.exec(command, {env});
			t.is(exitCode, 0, stderr);
			return stderr;
		};
		const commit = async (): Promise<string> =>
			host.shell('date +%N >/srv/etc/other && etckeeper commit change >&2 && git -C /srv/etc ls-files', [], {
				env,
			});
		const OTHERS = '.etckeeper\n.gitignore\nother\n';

		// No package has installed its hooks on this member.
		t.regex(await host.shell('cat /etc/.gitignore'), /^\/hekafs$/m);
		await redeem('a');
		t.is(await follow('early', '/srv/etc/a [1].new'), '');
		t.is(await host.shell('stat -c "%a %u %g" /srv/etc/early/t'), '700 33 34\n');
		await host.shell('etckeeper init', [], {env});
		await redeem('b');
		await createGrant(host, host, 'c', 't/web');
		for (let time = 0; time < 2; time++) t.is(await follow('open', '/srv/c.grant', asNobody), '');
		t.is(await commit(), OTHERS);

		await host.shell('cd /srv/etc && cp -a early late && cp /srv/c.grant late.grant');
		t.regex(await commit(), /^late\/t\/web\/key$/m);
		await host.shell(`chmod 750 ${ROOT} && chmod 755 ${ROOT}/t`);
		t.is((await follow('late', '/srv/etc/late.grant')).match(/remain in its history/g)?.length, 2);
		await host.shell(`chmod 755 ${ROOT}`);
		t.is(await host.shell('stat -c "%a %u %g" /srv/etc/late/t'), '750 0 0\n');
		t.is(await commit(), OTHERS);
	},
);

nativeTest(NEEDS, 'the guide to followers works, and a follower has one state after a power cut', async t => {
	await using cluster = await Cluster.startServing(1);
	const [member, host] = [cluster.host(1), await cluster.lab.addHost()];
	const admins = {h1: await createAdmin(member), h2: await createAdmin(host)};
	await checkCommands(
		t,
		readDocumentedCommands('docs/guides/FOLLOWER.md'),
		name => admins[name === 'h2' ? 'h2' : 'h1'],
	);

	const directory = '/var/lib/hekafs/copy';
	await createGrant(member, host, 'a', 'one', 'two');
	for (const files of [2, 20]) {
		await mountExt4Disk(host);
		const follower = await host.spawn([...HFS_CONFIG, 'follow', directory, '--grant', '/srv/a.grant']);
		await follower.waitForOutput(/following/);
		const fill = `for d in one two; do mkdir -p $d; for i in $(seq ${files}); do echo ${files} >$d/$i; done; done`;
		await member.shell(`mkdir -p /srv/both && cd /srv/both && ${fill}`);
		await runHfsConfig(member, 'apply', '/srv/both', ROOT, '--yes', '--wait');
		await cutPower([host]);
		await host.powerOn();
		await mountExt4Disk(host);
		t.is(await host.shell('cat "$1"/one/* "$1"/two/*', [directory]), `${files}\n`.repeat(2 * files));
	}
});
