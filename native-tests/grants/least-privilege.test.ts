/** Three servers, a web server and a CI runner. The last two have no root, no GlusterFS and no FUSE. */
import {mkdir, rm, writeFile} from 'node:fs/promises';
import {dirname, join} from 'node:path';
import {isDeepStrictEqual} from 'node:util';
import {type ExecutionContext} from 'ava';
import {Cluster, joinAll, runHfsConfig, waitForSentinel} from '../support/cluster/cluster.ts';
import {type HostProcess} from '../support/lab/host-process.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {CHECKED_HEAP, repositoryPath} from '../support/programs.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {bySize, IS_FULL_SIZE, TEST_TIMING} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';

const HOME = '/srv/home';
const COPY = `${HOME}/config`;
const AS_USER = ['setpriv', '--reuid=65534', '--regid=65534', '--clear-groups', '--no-new-privs', '--'];
const HFS_CONFIG = [...AS_USER, process.execPath, '/srv/build/dist/bin/hfs-config.js'];
const NGINX = `nginx -p ${HOME} -e stderr -c ${COPY}/nginx/nginx.conf`;

/** The clone is bound elsewhere, because it may be in root's home directory. */
const SANDBOX = `set -e; install -d -o 65534 ${HOME}; mkdir /srv/build; mount --bind -o ro "$1" /srv/build
for path in /usr/sbin/gluster* /dev/fuse; do mount --bind /dev/null "$path"; done`;

const HOOK = `#!/bin/sh
# hekafs-paths: nginx/**
# hekafs-delay: 0
${NGINX} -t -q && if [ -s ${HOME}/nginx.pid ]; then ${NGINX} -s reload; fi
`;

/** `invalid` has a syntax error. `broken` is valid, but fails on the web server. */
type Quality = 'good' | 'invalid' | 'broken';
type Release = Readonly<Record<string, string>>;

const buildRelease = (number: number, quality: Quality): Release => ({
	'nginx.conf': `pid ${HOME}/nginx.pid; error_log stderr; daemon off; events {}
http {
	access_log ${quality === 'broken' ? `${HOME}/missing/log` : 'off'};
	${['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map(name => `${name}_temp_path ${HOME}/${name};`).join(' ')}
	server { ${quality === 'invalid' ? 'lisen' : 'listen'} 127.0.0.1:8000; return 200 "${number}"; }
}\n`,
	unchanged: 'the same\n',
	[`only-in-${number}`]: '',
	...Object.fromEntries(
		Array.from({length: bySize({small: 6, full: 60})}, (_, i) => [`parts/${i % 3}/${i}`, `${number}\n`]),
	),
});

const addSandbox = async (cluster: Cluster): Promise<Host> => {
	const host = await cluster.lab.addHost();
	await host.shell(SANDBOX, [repositoryPath]);
	return host;
};

/** The two holders, and what the runner has committed. */
class Site {
	/** In order, including rollbacks. */
	readonly committed: Release[] = [];
	readonly #t: ExecutionContext;
	readonly #web: Host;
	readonly #runner: Host;
	readonly #secret: string;
	#count = 0;
	#live = 0;

	constructor(t: ExecutionContext, web: Host, runner: Host, secret: string) {
		this.#t = t;
		this.#web = web;
		this.#runner = runner;
		this.#secret = secret;
	}

	/**
	 * Runs the pipeline, and checks its outcome. Returns its output.
	 * @param member To try first.
	 */
	async deploy(quality: Quality, member?: Host): Promise<string> {
		const release = buildRelease(++this.#count, quality);
		const source = join(this.#runner.directory, HOME, 'source');
		await rm(source, {recursive: true, force: true});
		for (const [path, content] of Object.entries(release)) {
			await mkdir(dirname(join(source, path)), {recursive: true});
			await writeFile(join(source, path), content);
		}
		const apply = ['apply', 'source', 'nginx', '--delete', '--yes', '--rollback-on-failure'];
		const {exitCode, stdout, stderr} = await this.#runner.exec(['env', '-C', HOME, ...HFS_CONFIG, ...apply], {
			env: {
				...CHECKED_HEAP,
				HEKAFS_GRANT: this.#secret,
				TMPDIR: HOME,
				...(member && {HEKAFS_SERVERS: member.address}),
			},
		});
		const output = stdout + stderr;
		this.#t.is(exitCode, {good: 0, invalid: 6, broken: 1}[quality], `release ${this.#count}:\n${output}`);
		if (quality === 'invalid') this.#t.regex(output, /unknown directive "lisen"/);
		else if (quality === 'broken') {
			this.#t.regex(output, /^web@h4: reload: failed: .*missing\/log[^]*was rolled back/m);
			this.committed.push(release, this.committed.at(-1)!);
		} else {
			this.committed.push(release);
			this.#live = this.#count;
		}
		return output;
	}

	async fetchPage(): Promise<string> {
		return this.#web.run(['curl', '-sS', '--noproxy', '*', 'http://127.0.0.1:8000/']);
	}

	/** Waits until nginx serves the last good release. */
	async waitUntilLive(): Promise<void> {
		await waitFor(async () => (await this.fetchPage()) === String(this.#live), {
			what: `nginx serves release ${this.#live}`,
		});
	}

	async readStatus(): Promise<{member: string; problem: string | null}> {
		return JSON.parse(await this.#web.readFile(`${COPY}/.hekafs/status.json`)) as never;
	}
}

/** Asserts that each state that the watcher has seen was committed, and that none is older than the one before. */
const checkStates = (t: ExecutionContext, watcher: HostProcess, committed: readonly Release[]): void => {
	t.true(watcher.running(), watcher.output());
	const seen = watcher.output().trim().split('\n');
	let position = 0;
	for (const line of seen) {
		const state: unknown = JSON.parse(line);
		position = committed.findIndex((each, i) => i >= position && isDeepStrictEqual(each, state));
		t.not(position, -1, `not committed, or older than the state before: ${line}`);
	}
	t.deepEqual(JSON.parse(seen.at(-1)!), committed.at(-1));
	t.log(`the follower had ${seen.length} of ${committed.length} committed states`);
};

const replaceServer = async (cluster: Cluster, member: Host, old: Host): Promise<Host> => {
	const added = await cluster.lab.addHost();
	await added.startGlusterd();
	await member.run(['gluster', '--mode=script', 'peer', 'probe', added.name]);
	await cluster.start(added);
	await joinAll(member, [added]);
	await runHfsConfig(added, 'serve');
	await runHfsConfig(member, 'remove', old.name);
	return added;
};

soakTest(
	[...LAB, 'gluster', 'nginx', 'nft', 'inotify'],
	'a follower always has one committed state, while a runner deploys and servers and the follower fail',
	async t => {
		const validator = `${repositoryPath}/examples/hekafs.d/nginx`;
		await using cluster = await Cluster.startServing(3, 3, {
			async beforeStart(host) {
				await host.run(['install', '-D', '-t', '/etc/hekafs.d', validator]);
			},
		});
		const servers = [...cluster.lab.hosts];
		const [web, runner] = [await addSandbox(cluster), await addSandbox(cluster)];
		const redeem = async (holder: Host, grant: readonly string[], ...options: string[]): Promise<string> =>
			holder.run([...HFS_CONFIG, 'grant', 'redeem', ...options], {
				input: await runHfsConfig(servers[0]!, 'grant', 'create', ...grant),
			});
		await redeem(web, ['web', '--read', 'nginx'], '--out', `${HOME}/grant`);
		const site = new Site(t, web, runner, await redeem(runner, ['ci', '--deploy', 'nginx']));
		await web.shell('cat >/srv/hook && install -D /srv/hook /srv/plugins/hooks.d/reload', [], {input: HOOK});
		const followers: HostProcess[] = [];
		t.teardown(() => {
			if (t.passed) return;
			t.log(followers.map(each => each.output()).join('--\n'));
			for (const host of cluster.lab.hosts) t.log(host.name, cluster.readDaemonOutput(host).slice(-3000));
		});
		const startFollower = async (): Promise<void> => {
			const follow = ['follow', COPY, '--grant', `${HOME}/grant`, '--plugins', '/srv/plugins'];
			followers.push(
				await web.spawn([...HFS_CONFIG, ...follow], {...TEST_TIMING, ...CHECKED_HEAP, TMPDIR: HOME}),
			);
			await followers.at(-1)!.waitForOutput(/following/);
		};
		await site.deploy('good');
		await startFollower();
		await using watcher = await web.spawn([
			'python3',
			'/srv/build/native-tests/support/clients/watch-tree.py',
			COPY,
			'nginx',
		]);
		await using nginx = await web.spawn([...AS_USER, ...NGINX.split(' ')]);
		await site.waitUntilLive();
		await site.deploy('invalid');

		// The server that the follower uses loses power.
		const {member} = await site.readStatus();
		const lost = servers.find(({name, address}) => [name, address].includes(member))!;
		const [kept, replaced] = servers.filter(each => each !== lost) as [Host, Host];
		await lost.powerOff();
		await waitForSentinel(kept, 'healthy', false);
		t.regex(await site.deploy('good'), /^web@h4: reload: ok/m);
		await site.waitUntilLive();
		await site.deploy('broken');
		await cluster.boot(lost);
		await waitForSentinel(lost, 'healthy', true);

		// The follower is killed while it stores a release.
		for (let round = 0; round < bySize({small: 1, full: 5}); round++) {
			const script = `inotifywait -r -e create --exclude status "$1" && kill -KILL "$2"`;
			await using killer = await web.spawn(['sh', '-c', script, 'sh', COPY, String(followers.at(-1)!.pid)]);
			await killer.waitForOutput(/Watches established/);
			await site.deploy('good');
			t.is(await killer.exited, 0, killer.output());
			await startFollower();
			await site.waitUntilLive();
		}

		// A command that runs on the replaced server would end with that server's removal.
		const [added] = await Promise.all([replaceServer(cluster, kept, replaced), site.deploy('good', kept)]);
		await site.waitUntilLive();
		await waitFor(
			async () => /^web@h4 .* current$/m.test(await runHfsConfig(kept, 'status', '--followers')),
			{
				what: 'the follower uses a remaining member',
			},
		);

		// The follower is cut off, and afterwards reaches only the server that its credential does not name.
		const page = await site.fetchPage();
		for (const server of [...servers, added]) await web.cut(server);
		t.regex(await site.deploy('good'), /^web@h4: .*down/m);
		t.is(await site.fetchPage(), page);
		await cluster.lab.healNet();
		for (const server of servers) await web.cut(server);
		await waitFor(async () => [added.name, added.address].includes((await site.readStatus()).member), {
			what: 'the follower uses the new server',
		});
		await site.waitUntilLive();
		if (IS_FULL_SIZE) await site.deploy('broken');
		await site.waitUntilLive();
		checkStates(t, watcher, site.committed);
		t.true(nginx.running(), nginx.output());
		t.regex(await runHfsConfig(kept, 'grant', 'list'), /^web +active +nginx( +-){4} +now, h4 /m);
		t.regex(
			await runHfsConfig(added, 'log'),
			/-- redeem grant web by h4 [^]* grant:ci \(nobody@h5\) apply nginx/,
		);

		// A member that misses the revocation stops serving, and reports it once it has quorum again.
		if (IS_FULL_SIZE) for (const server of servers) await added.cut(server);
		await waitForSentinel(kept, 'healthy', !IS_FULL_SIZE);
		await runHfsConfig(kept, 'grant', 'revoke', 'web');
		if (IS_FULL_SIZE) {
			await waitFor(async () => (await site.readStatus()).problem, {
				what: 'the follower has lost its member',
			});
			await cluster.lab.healNet();
		}
		await waitFor(() => !followers.at(-1)!.running(), {what: 'the follower exits'});
		t.is(await followers.at(-1)!.exited, 6);
		t.is(await web.run(['ls', COPY]), '');
	},
);
