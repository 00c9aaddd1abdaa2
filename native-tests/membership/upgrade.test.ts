/** Upgrades a real installation of version 0.6.0 node by node, with the package's postinst. */
import {mkdtemp, rm} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {type ExecutionContext} from 'ava';
import {Agent} from '../support/clients/agent.ts';
import {checkReadsAfterWrites} from '../support/clients/read-after-write.ts';
import {listBrickContent, ROOT, waitForReason, waitForSentinel} from '../support/cluster/cluster.ts';
import {readUntilMirrorServes} from '../support/cluster/read-sources.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {Lab} from '../support/lab/lab.ts';
import {buildOldCommit, provideOldCommit} from '../support/daemon/old-build.ts';
import {repositoryPath} from '../support/programs.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {waitForProgress, checkWritersUndisturbed} from '../support/clients/run-writers.ts';
import {waitFor} from '../support/wait-for.ts';
import {bySize} from '../support/size.ts';

/** Runs a line of shell with the host's installed commands. @returns Standard output and standard error. */
const sh = async (host: Host, line: string): Promise<string> =>
	host.shell(`set -e; exec 2>&1; PATH=/usr/sbin:/usr/bin:$PATH; ${line}`);

/** Replaces the programs at the paths that the Debian package uses. */
const unpack = async (host: Host, build: string): Promise<void> => {
	await host.shell(
		`set -e
		rm -rf /usr/lib/hekafs /usr/sbin/hekafsd /usr/bin/hfs_config
		mkdir -p /usr/lib/hekafs/dist
		cd /usr/lib/hekafs
		cp -r "$1/dist/bin" dist/
		cp "$1/package.json" .
		ln -s "$1/node_modules" .
		ln -s /bin/true etckeeper-ignore
		wrap() { printf '#!/bin/sh\\nexec "%s" /usr/lib/hekafs/dist/bin/%s "$@"\\n' "$1" "$2" >"$3"; chmod 755 "$3"; }
		wrap "$2" hekafsd.js /usr/sbin/hekafsd
		wrap "$2" hfs-config.js /usr/bin/hfs_config`,
		[build, process.execPath],
	);
};

const startOldVersion = async (host: Host, build: string): Promise<void> => {
	await host.shell(
		'mkdir /run/upper /run/work && mount -t overlay -o lowerdir=/usr,upperdir=/run/upper,workdir=/run/work overlay /usr',
	);
	await unpack(host, build);
	await sh(host, 'hekafsd --daemonize');
};

const readPid = async (host: Host, name: string): Promise<string> => host.readFile(`/run/hekafs/${name}.pid`);

/** Installs this build, and waits until the cluster is healthy. */
const upgrade = async (t: ExecutionContext, host: Host, hosts: readonly Host[]): Promise<void> => {
	const [daemon, brick] = [await readPid(host, 'hekafsd'), await readPid(host, 'brick')];
	await unpack(host, repositoryPath);
	t.is(await sh(host, `sh '${repositoryPath}/packaging/debian/hekafs.postinst' configure 0.6.0`), '');
	t.is(await readPid(host, 'hekafsd'), daemon, 'a reload, not a restart');
	await waitForSentinel(host, 'healthy', true);
	t.not(await readPid(host, 'brick'), brick, 'the brick has its new volfile before the node is healthy');
	await waitForProgress(hosts.slice(-1));
	for (const each of hosts) await waitForSentinel(each, 'healthy', true);
};

/** Changes a file on one node, and reverts it on another. */
const assertUndo = async (t: ExecutionContext, writer: Host, restorer: Host, at: string): Promise<void> => {
	await writer.writeFile(`${ROOT}/app/conf`, `from ${writer.name}\n`);
	await sh(restorer, `hfs_config restore app --at ${at} --yes`);
	t.is(await writer.readFile(`${ROOT}/app/conf`), 'original\n');
	t.is(await sh(restorer, 'hfs_config show app/conf@-1'), `from ${writer.name}\n`);
};

/** Installs a hook that takes turns, and copies the release to `output`. */
const installHook = async (host: Host, plugins: string, output: string): Promise<void> => {
	const hook = `#!/bin/sh\n# hekafs-paths: rollout/*/release\n# hekafs-parallel: 1\ncat "$HEKAFS_ROOT"/rollout/*/release >${output}\n`;
	await host.shell('printf %s "$1" >/run/hook; install -D /run/hook "$2/hooks.d/rollout"', [hook, plugins]);
};

/** Starts a follower of `rollout` with that hook, in `/srv/NAME`. */
const startFollower = async (host: Host, name: string, build: string): Promise<AsyncDisposable> => {
	const home = `/srv/${name}`;
	await installHook(host, home, `${home}/release`);
	await sh(
		host,
		`hfs_config grant create ${name} --read rollout | hfs_config grant redeem --out ${home}/grant`,
	);
	const options = ['--grant', `${home}/grant`, '--plugins', home];
	const follower = await host.spawn([
		'node',
		`${build}/dist/bin/hfs-config.js`,
		'follow',
		`${home}/tree`,
		...options,
	]);
	await follower.waitForOutput(/following/);
	return follower;
};

/**
 * Deploys a release in a new directory, whose packed record a member of 0.6.0 could not read. When the command returns, the
 * hook must have run on all members, and on the followers on h3.
 */
const assertRollout = async (
	t: ExecutionContext,
	deployer: Host,
	hosts: readonly Host[],
	release: string,
): Promise<void> => {
	await sh(
		deployer,
		`rm -rf /run/new; mkdir -p /run/new/${release}; printf ${release} >/run/new/${release}/release`,
	);
	await sh(deployer, 'hfs_config apply /run/new rollout --delete --yes --rollback-on-failure');
	for (const host of hosts) t.is(await host.readFile('/run/release'), release, host.name);
	for (const name of ['old', 'new'])
		t.is(await hosts[2]!.readFile(`/srv/${name}/release`), release, `${name} follower`);
};

/** During the action, two nodes take turns at writing a file, which the other reads just before and just after. */
const withReadChecks = async (
	t: ExecutionContext,
	hosts: readonly [Host, Host],
	action: () => Promise<void>,
): Promise<void> => {
	await using one = new Agent(hosts[0].namespaces.enter, ROOT);
	await using other = new Agent(hosts[1].namespaces.enter, ROOT);
	const running = action().then(() => false);
	for (let turn = 0; await Promise.race([running, delay(bySize({small: 1500, full: 500}), true)]); turn++) {
		const [writer, reader] = turn % 2 === 0 ? [one, other] : [other, one];
		await reader.run('read', 'turns/file');
		await writer.run('write', 'turns/file', String(turn));
		t.is(await reader.run('read', 'turns/file'), String(turn), `written by ${hosts[turn % 2]!.name}`);
	}
};

soakTest(
	[...LAB, 'gluster'],
	'three servers upgrade from 0.6.0 one by one under writers, with followers of both versions',
	async t => {
		const build = await mkdtemp(join(tmpdir(), 'hekafs-old-'));
		t.teardown(async () => rm(build, {recursive: true}));
		await provideOldCommit();
		await buildOldCommit(build);
		await using lab = await Lab.up(3, {glusterd: true});
		const {hosts} = lab;
		const [h1, h2, h3] = hosts as [Host, Host, Host];
		await Promise.all(hosts.map(async host => startOldVersion(host, build)));
		await sh(h1, 'hfs_config serve; hfs_config init');
		const token = (await sh(h1, 'hfs_config token --nodes 2')).trim();
		for (const host of [h2, h3]) await sh(host, `hfs_config join ${token}; hfs_config serve`);
		await sh(
			h2,
			`cd ${ROOT}; mkdir -p app turns rollout/0; : >turns/file; echo >rollout/0/release; echo original >app/conf; : >held; yes TOPSECRET | head -500 >leak`,
		);
		await sh(h3, `rm ${ROOT}/leak`);
		for (const host of hosts) {
			await installHook(host, '/etc/hekafs.d', '/run/release');
			await waitFor(async () => (await sh(host, 'hfs_config plugins')).includes('rollout'), {
				what: `${host.name} has loaded the hook`,
			});
		}
		await using _oldFollower = await startFollower(h3, 'old', build);
		await using _newFollower = await startFollower(h3, 'new', repositoryPath);
		await assertRollout(t, h2, hosts, 'old-members');

		await using holder = new Agent(h1.namespaces.enter, ROOT);
		await holder.run('open', 'held', 'held', 'rw');
		await holder.run('flock', 'held');
		await holder.run('pwrite', 'held', 0, 'before ');

		// h1 is upgraded first, and h3 last. The read checks write with both versions at every size.
		const underWriters = async (action: () => Promise<void>): Promise<void> =>
			checkWritersUndisturbed(t, bySize({small: [h3], full: [h1, h3]}), action);
		const at = new Date().toISOString();
		await underWriters(async () => {
			await withReadChecks(t, [h1, h3], async () => upgrade(t, h1, hosts));

			t.regex(await sh(h1, 'hfs_config purge leak --yes'), /^Erased 1 version/m);
			await assertUndo(t, h1, h2, at);
			await assertUndo(t, h3, h1, at);
			await assertRollout(t, h1, hosts, 'by-new-member');
			await assertRollout(t, h2, hosts, 'by-old-member');
			t.regex(
				await sh(h1, 'hfs_config status --followers'),
				/^new@h3 .* \w{12} +current\nold@h3 .* \w{12} +current$/m,
			);

			// The quorum then has a server of each version (ADR-0100).
			await sh(h2, 'pid=$(cat /run/hekafs/hekafsd.pid); kill $pid; tail --pid=$pid -f /dev/null');
			await waitForReason([h1], /^server-down/m);
			await assertUndo(t, h1, h3, at);
			await sh(h2, 'hekafsd --daemonize');
			for (const host of hosts) await waitForSentinel(host, 'healthy', true);
		});

		// A continuous writer keeps the mirrors from serving its directory, so the writers pause for these checks.
		t.deepEqual(await checkReadsAfterWrites({writer: h1, mover: h2, readers: [h3, h1]}), []);
		await using oldWriter = new Agent(h3.namespaces.enter, ROOT);
		for (const text of ['one', 'two']) {
			await readUntilMirrorServes(h1, async () => holder.run('read', 'turns/file'));
			await oldWriter.run('write', 'turns/file', text);
			t.is(await holder.run('read', 'turns/file'), text);
		}
		await readUntilMirrorServes(h1, async () => t.is(await holder.run('read', 'turns/file'), 'two'));

		await underWriters(async () => {
			for (const host of [h2, h3]) await withReadChecks(t, [h2, h3], async () => upgrade(t, host, hosts));
			await assertUndo(t, h2, h3, at);
			await assertRollout(t, h1, hosts, 'new-members');
		});

		t.like(await h2.exec(['flock', '-n', `${ROOT}/held`, 'true']), {exitCode: 1});
		await holder.run('pwrite', 'held', 'before '.length, 'after');
		await holder.run('close', 'held');
		t.regex(await sh(h1, 'hfs_config history held --json'), /"size":12\b/);
		t.is(await h3.readFile(`${ROOT}/held`), 'before after');
		for (const host of hosts) t.is(await host.shell('grep -rlsF TOPSECRET /var/lib/hekafs || true'), '');
		await waitFor(async () => new Set(await Promise.all(hosts.map(listBrickContent))).size === 1, {
			what: 'the bricks are identical',
			intervalMs: 500,
		});
	},
);
