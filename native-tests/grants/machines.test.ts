/** A follower in containers, on damaged disks, and beside a busy writer. */
import {ROOT, runHfsConfig} from '../support/cluster/cluster.ts';
import {createGrant, HFS_CONFIG} from '../support/cluster/grants.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {repositoryPath} from '../support/programs.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {bySize} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const useCluster = sharedCluster(bySize({small: 1, full: 3}));

/** Creates the directory NAME with two files, and a grant for it. Returns the command that follows it into a directory. */
const prepare = async (
	host: Host,
	name: string,
): Promise<(directory: string, ...options: string[]) => string[]> => {
	await host.shell(`cd ${ROOT} && mkdir -p $1/sub && echo 1 | tee $1/a >$1/sub/b`, [name]);
	await createGrant(host, host, name, name);
	return (directory, ...options) => [
		...HFS_CONFIG,
		'follow',
		directory,
		'--grant',
		`/srv/${name}.grant`,
		...options,
	];
};

const waitForText = async (host: Host, file: string, text: string): Promise<unknown> =>
	waitFor(async () => (await host.readFile(file)) === text, {what: `${file} contains ${text}`});

nativeTest(
	NEEDS,
	'a follower in a user namespace sets the owners that exist there, and names the others',
	async t => {
		const host = (await useCluster(t)).host(1);
		const follow = await prepare(host, 'owners');
		await host.shell(`cd ${ROOT}/owners && chown 0:33 a && chmod 640 a && chown 70000:33 sub/b`);
		const awaitMap = 'echo ready; until [ -n "$(cat /proc/self/uid_map)" ]; do sleep 0.05; done; exec "$@"';
		await using follower = await host.spawn([
			'unshare',
			'-U',
			'sh',
			'-c',
			awaitMap,
			'sh',
			...follow('/srv/owners', '--once'),
		]);
		await follower.waitForOutput(/ready/);
		await host.shell('for kind in gid uid; do echo 0 0 65536 >/proc/$1/${kind}_map; done', [
			String(follower.pid),
		]);
		t.is(await follower.exited, 0, follower.output());
		t.is(await host.shell('cd /srv/owners/owners && stat -c "%u:%g %a" a sub/b'), '0:33 640\n0:33 644\n');
		t.regex(follower.output(), /no UID 70000/);
	},
);

nativeTest(NEEDS, 'a follower updates and erases the files of an earlier image layer', async t => {
	const host = (await useCluster(t)).host(1);
	const follow = await prepare(host, 'image');
	await host.run(follow('/srv/lower', '--once'));
	const addLayer = `mkdir /srv/$1 /srv/$1.upper /srv/$1.work
		mount -t overlay -o lowerdir=/srv/lower,upperdir=/srv/$1.upper,workdir=/srv/$1.work,redirect_dir=off overlay /srv/$1`;
	for (const name of ['updated', 'revoked']) await host.shell(addLayer, [name]);
	await host.shell(`cd ${ROOT}/image && rm -r sub && mkdir new && echo 2 | tee a >new/c`);
	await host.run(follow('/srv/updated', '--once'));
	t.is(await host.shell('cd /srv/updated/image && ls && cat a new/c'), 'a\nnew\n2\n2\n');

	await runHfsConfig(host, 'grant', 'revoke', 'image');
	const {exitCode, stderr} = await host.exec(follow('/srv/revoked', '--once', '--allow-stale'));
	t.deepEqual([exitCode, await host.run(['ls', '/srv/revoked'])], [6, '']);
	t.regex(stderr, /revoked.*erased/);
});

nativeTest(
	NEEDS,
	'without the cluster, only a complete copy makes a follower ready, or satisfies --allow-stale',
	async t => {
		const host = (await useCluster(t)).host(1);
		const follow = await prepare(host, 'stale');
		const release = await host.run(follow('/srv/whole', '--once'));
		await host.shell(
			'cp -a /srv/whole /srv/strict && cp -a /srv/whole /srv/holed && rm /srv/holed/stale/sub/b',
		);
		const runOffline = async (name: string, ...options: string[]) => {
			const socket = `/run/notify-${name}`;
			await using manager = await host.spawn([
				'python3',
				`${repositoryPath}/native-tests/support/daemon/notify-socket.py`,
				socket,
				'/',
			]);
			await manager.waitForOutput(/bound/);
			const argv = ['unshare', '-n', ...follow(`/srv/${name}`, '--once', ...options)];
			const {exitCode, stdout} = await host.exec(argv, {env: {NOTIFY_SOCKET: socket}});
			await host.run([
				'python3',
				'-c',
				`import socket; socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b'END', '${socket}')`,
			]);
			await manager.waitForOutput(/END/);
			return [exitCode, stdout, manager.output().includes('READY=1')];
		};
		const results = ['whole', 'holed', 'empty'].map(async name => runOffline(name, '--allow-stale'));
		t.deepEqual(await Promise.all([...results, runOffline('strict')]), [
			[0, release, true],
			[1, '', false],
			[1, '', false],
			[1, '', true],
		]);
		const mistyped = await host.exec(['unshare', '-n', ...follow('/srv/whole', '--once', '--allow-stale')], {
			env: {https_proxy: 'htp://proxy:3128', no_proxy: '', NO_PROXY: ''},
		});
		t.is(mistyped.exitCode, 2, mistyped.stderr);
	},
);

nativeTest(NEEDS, 'a follower restores its removed directory, and reports a full disk', async t => {
	const host = (await useCluster(t)).host(1);
	const follow = await prepare(host, 'damage');
	await host.shell('mkdir /srv/small && mount -t tmpfs -o size=1m tmpfs /srv/small');
	const copy = '/srv/small/copy';
	await using follower = await host.spawn(follow(copy));
	await follower.waitForOutput(/following/);
	for (const [i, removed] of [copy, `${copy}/.hekafs`].entries()) {
		await host.run(['rm', '-r', removed]);
		await follower.waitForOutput(new RegExp(`(was removed[^]*following[^]*){${i + 1}}`));
		t.is(await host.readFile(`${copy}/damage/sub/b`), '1\n');
	}

	t.is((await runHfsConfig(host, 'status', '--followers')).match(/^damage@/gm)!.length, 1);

	await host.shell(`cat /dev/zero >/srv/small/filling 2>/dev/null; seq 9999 >${ROOT}/damage/a`);
	await waitFor(async () => /"problem": "no space/.test(await host.readFile(`${copy}/.hekafs/status.json`)), {
		what: 'the status file names the full disk',
	});
	await waitFor(async () => /damage@h1 .*no space/.test(await runHfsConfig(host, 'status', '--followers')), {
		what: 'status names the full disk',
	});
	await host.shell(`rm /srv/small/filling; echo 3 >${ROOT}/damage/a`);
	await waitForText(host, `${copy}/damage/a`, '3\n');
});

nativeTest(NEEDS, 'a loop of write and rename ends no stream of a follower', async t => {
	const cluster = await useCluster(t);
	const [host, writerHost] = [cluster.host(1), cluster.lab.hosts.at(-1)!];
	const follow = await prepare(host, 'busy');
	const loop = `import os
os.chdir('${ROOT}/busy')
for i in range(100000):
    with open('new', 'w') as file: file.write(str(i))
    os.rename('new', 'state')
    if i == 0: print('running', flush=True)`;
	await using writer = await writerHost.spawn(['python3', '-c', loop]);
	await writer.waitForOutput(/running/);
	await using follower = await host.spawn(follow('/srv/busy'));
	await follower.waitForOutput(/following/);
	for (let round = 2; round < bySize({small: 20, full: 100}); round++) {
		await host.writeFile(`${ROOT}/busy/a`, `${round}\n`);
		await waitForText(host, '/srv/busy/busy/a', `${round}\n`);
		t.regex(await host.readFile('/srv/busy/busy/state'), /^\d+$/);
	}
	t.true(writer.running(), writer.output());
	t.notRegex(follower.output(), /^(?!following|switched)./m);
	for (const each of cluster.lab.hosts)
		t.notRegex(cluster.readDaemonOutput(each), /cannot read the files of followers/);
});
