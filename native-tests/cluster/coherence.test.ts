/** A call sees the effect of all calls that have returned before it, on any node, without a pause (ADR-0017). */
import {setTimeout as delay} from 'node:timers/promises';
import {type ExecutionContext} from 'ava';
import {Agent, type Call} from '../support/clients/agent.ts';
import {
	type Cluster,
	fetchStatus,
	runHfsConfig,
	ROOT,
	SENTINELS,
	waitForSentinel,
} from '../support/cluster/cluster.ts';
import {startRequestCounter} from '../support/gluster/request-counter.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {checkConcurrentMkdir, checkRemovedDirectories, type RaceNode} from '../support/clients/races.ts';
import {fetchReadCounts, listAnnouncements, readUntilMirrorServes} from '../support/cluster/read-sources.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {runDoctor} from '../support/cluster/doctor.ts';
import {closeHistoryGaps} from '../support/cluster/history-gaps.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {bySize} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';
import {MANUAL_MOUNT, mountManually} from '../support/cluster/manual-mount.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const MIRROR_TREE = '/var/lib/hekafs/copy/tree';
/** The tests use two of the three servers, and h4, which is not a server. */
const fourNodes = sharedCluster(4, 3);

interface Fixture {
	readonly cluster: Cluster;
	readonly hosts: readonly [Host, Host, Host];
	/** One for each of these hosts, with paths relative to the test's directory. */
	readonly agents: readonly [Agent, Agent, Agent];
}

/** Creates a directory for one test, runs a shell script in it on h1, and starts the agents. */
const setUp = async (t: ExecutionContext, name: string, script: string): Promise<Fixture> => {
	const cluster = await fourNodes(t);
	const [h1, h2, h4] = [cluster.host(1), cluster.host(2), cluster.host(4)];
	await h1.shell(`set -e; umask 022; mkdir "$1"; cd "$1"; ${script}`, [`${ROOT}/${name}`]);
	const startAgent = async (host: Host): Promise<Agent> => {
		const agent = new Agent(host.namespaces.enter, `${ROOT}/${name}`);
		t.teardown(async () => agent[Symbol.asyncDispose]());
		await agent.run('list', '');
		return agent;
	};
	const agents = await Promise.all([startAgent(h1), startAgent(h2), startAgent(h4)]);
	return {cluster, hosts: [h1, h2, h4], agents};
};

/** Reads files until the host's mirror serves them, and asserts their content each time. */
const checkUntilMirrorServes = async (
	t: ExecutionContext,
	host: Host,
	agent: Agent,
	files: Readonly<Record<string, string>>,
): Promise<void> => {
	await readUntilMirrorServes(host, async () => {
		for (const [path, text] of Object.entries(files))
			t.is(await agent.run('read', path), text, `${path} on ${host.name}`);
	});
};

soakTest(
	NEEDS,
	'closing a duplicate and asking for capabilities need neither a server nor a lease',
	async t => {
		const {
			hosts: [h1],
		} = await setUp(t, 'cheap', ': >f');
		const rounds = bySize({small: 400, full: 1000});
		const script = `import contextlib, os
fd = os.open('${ROOT}/cheap/f', os.O_WRONLY)
for _ in range(${rounds}):
    os.close(os.dup(fd))
    with contextlib.suppress(OSError): os.getxattr(fd, 'security.capability')`;
		const countReads = async (): Promise<number> =>
			Object.values(await fetchReadCounts(h1)).reduce((sum, count) => sum + count);
		const [takeRequests, readsBefore] = [await startRequestCounter([h1]), await countReads()];
		await h1.run(['python3', '-c', script]);
		const [flushes, reads] = [
			(await takeRequests()).byKind['FLUSH'] ?? 0,
			(await countReads()) - readsBefore,
		];
		t.true(flushes < rounds && reads < rounds, `${flushes} flushes, ${reads} reads`);
	},
);

soakTest(NEEDS, 'a write or removal after a remote directory swap affects the new directory', async t => {
	const {hosts, agents} = await setUp(t, 'swap', 'mkdir d e; printf old >d/f; printf old >e/f');
	const [a1, a2] = agents;
	const swap = async (directory: string): Promise<void> => {
		await checkUntilMirrorServes(t, hosts[0], a1, {[`${directory}/f`]: 'old'});
		await a2.run('rename', directory, `${directory}.bak`);
		await a2.run('mkdir', directory);
		await a2.run('write', `${directory}/f`, 'new');
	};
	await swap('d');
	await a1.run('write', 'd/f', 'mine');
	await swap('e');
	await a1.run('unlink', 'e/f');
	for (const agent of agents) {
		t.is(await agent.run('read', 'd/f'), 'mine');
		t.deepEqual(await agent.call('read', 'e/f'), {errno: 'ENOENT'});
		for (const path of ['d.bak/f', 'e.bak/f']) t.is(await agent.run('read', path), 'old', path);
	}

	const records = await waitFor(
		async () => {
			const lines = (await runHfsConfig(hosts[0], 'log', '--json')).trim().split('\n');
			// Cast: the format of `hfs_config log --json` (docs/reference/HISTORY.md).
			const all = lines.map(line => JSON.parse(line) as {operation?: string; path?: string; bytes?: number});
			const own = all.filter(({path}) => path?.startsWith('swap/'));
			return own.some(({operation}) => operation === 'unlink') && own;
		},
		{what: 'the log has the removal'},
	);
	t.deepEqual(
		records
			.filter(({operation, bytes}) => operation === 'unlink' || bytes === 'mine'.length)
			.map(({path}) => path),
		['swap/d/f', 'swap/e/f'],
	);
});

nativeTest(NEEDS, 'the next call sees a remote change of content, attributes or names', async t => {
	const {hosts, agents} = await setUp(t, 'next', 'printf one >f; printf private >g; chmod 600 g');
	const [a1, a2] = agents;
	await checkUntilMirrorServes(t, hosts[0], a1, {f: 'one'});
	const checkChange = async (change: Call, read: Call, expected: unknown): Promise<void> => {
		const what = `${read.join(' ')} after ${change.join(' ')}`;
		t.notDeepEqual(await a1.call(...read), expected, what);
		await a2.run(...change);
		t.deepEqual(await a1.call(...read), expected, what);
	};
	await checkChange(['rename', 'g', 'f'], ['stat', 'f'], {value: {mode: '-rw-------', size: 7, nlink: 1}});
	await checkChange(['overwrite', 'f', 'PRIVATE'], ['read', 'f'], {value: 'PRIVATE'});
	await checkChange(['append', 'f', '!'], ['read', 'f'], {value: 'PRIVATE!'});
	await checkChange(['create', 'new', 'here'], ['read', 'new'], {value: 'here'});
	await checkChange(['unlink', 'new'], ['list', ''], {value: ['f']});
	await checkChange(['rename', 'f', 'moved'], ['read', 'f'], {errno: 'ENOENT'});

	// If both names were cached for one inode, the kernel would report success without a request.
	await a1.run('link', 'moved', 'linked');
	await a2.run('unlink', 'moved');
	t.deepEqual(await a1.call('rename', 'moved', 'linked'), {errno: 'ENOENT'});
	await a2.run('rename', 'linked', 'last');
	t.deepEqual(await a1.call('rename', 'linked', 'last'), {errno: 'ENOENT'});
	t.deepEqual(await a1.run('list', ''), ['last']);
});

soakTest(NEEDS, 'a directory that another node has moved can be renamed into a third directory', async t => {
	const {hosts, agents} = await setUp(t, 'moved', 'mkdir -p a/x/below b c; printf one >a/x/below/f');
	const [a1, a2] = agents;
	// The first lookup of each new name is the one that rename(2) makes, from the servers and then from the mirror.
	for (const isMirrored of [false, true]) {
		t.is(await a1.run('read', 'a/x/below/f'), 'one');
		await a2.run('rename', 'a/x', 'b/x');
		if (isMirrored) await readUntilMirrorServes(hosts[0], async () => a1.run('list', 'c'));
		await a1.run('rename', 'b/x', 'c/x');
		t.is(await a1.run('read', 'c/x/below/f'), 'one');
		await a2.run('rename', 'c/x/below', 'b/below');
		await a1.run('rename', 'b/below', 'c/x/below');
		await a1.run('rename', 'c/x', 'a/x');
	}
	t.is(await a2.run('read', 'a/x/below/f'), 'one');
});

// On a slow machine the change itself outlasts a lease, so only the unit tests of Announcer prove that it waits.
nativeTest(NEEDS, 'a node that held a lease reads a remote change as soon as it has returned', async t => {
	const rounds = bySize({small: 2, full: 40});
	/** Longer than a lease, and than the usual proof that the mirror is current. */
	const pauseMs = 60;
	const {hosts, agents} = await setUp(
		t,
		'wait',
		`for i in $(seq 101 ${100 + rounds}); do mkdir ../wait$i; printf old >../wait$i/f; printf new >../wait$i/g; done`,
	);
	const [h1, , h4] = hosts;
	const [writer, , reader] = agents;
	for (let version = 101; version <= 100 + rounds; version++) {
		// A directory that is changed again and again would stay announced.
		const [path, other] = [`../wait${version}/f`, `../wait${version}/g`];
		const checkOld = async (): Promise<void> => {
			t.is(await reader.run('read', path), 'old');
		};
		// A slow change would outlast the lease even if the writer did not wait, so each is a single request.
		const change: Call = version % 2 === 0 ? ['rename', other, path] : ['pwrite', 'f', 0, 'new'];
		await writer.run('open', 'f', path, 'rw');
		await waitFor(async () => (await listAnnouncements(h1)).length === 0, {
			what: 'the writer has withdrawn',
			intervalMs: 10,
		});
		await readUntilMirrorServes(h4, checkOld);
		// The last of these reads starts a new lease just before the change.
		for (let i = 0; i < 3; i++) {
			await delay(pauseMs);
			await checkOld();
		}
		const progress = {isChanged: false};
		const changing = writer.run(...change).finally(() => (progress.isChanged = true));
		while (!progress.isChanged) t.regex(String(await reader.run('read', path)), /^(old|new)$/);
		await changing;
		t.is(await reader.run('read', path), 'new', change[0]);
		await writer.run('close', 'f');
	}
});

nativeTest(NEEDS, 'a descriptor opened from the mirror follows its file and supports locks', async t => {
	const names = ['log', 'replaced', 'removed', 'locked'];
	const {hosts, agents} = await setUp(t, 'open', `for f in ${names.join(' ')} new; do printf $f >$f; done`);
	const [a1, a2] = agents;
	await readUntilMirrorServes(hosts[0], async () => {
		for (const name of names) await a1.run('open', name, name, 'r');
	});

	// As `tail -f` reads.
	t.is(await a1.run('readToEnd', 'log'), 'log');
	for (const line of ['one\n', 'two\n']) {
		await a2.run('append', 'log', line);
		t.is(await a1.run('readToEnd', 'log'), line);
	}
	await a2.run('overwrite', 'log', 'LOG');
	t.is(await a1.run('pread', 'log', 0), 'LOGone\ntwo\n');
	await hosts[1].shell(
		`cd ${ROOT}/open; touch -r log /run/times; printf Log 1<>log; touch -r /run/times log`,
	);
	t.is(
		await a1.run('pread', 'log', 0),
		'Logone\ntwo\n',
		'after a change that preserves the size and the mtime',
	);

	// Nothing was read through these descriptors yet, so the page cache cannot supply the content.
	await a2.run('rename', 'new', 'replaced');
	await a2.run('unlink', 'removed');
	t.is(await a1.run('pread', 'replaced', 0), 'replaced');
	t.is(await a1.run('pread', 'removed', 0), 'removed');
	await checkUntilMirrorServes(t, hosts[0], a1, {replaced: 'new'});
	t.is(await a1.run('pread', 'replaced', 0), 'replaced', 'after the mirror has replaced the file');
	t.is(await a1.run('pread', 'removed', 0), 'removed', 'after the mirror has removed the file');

	await a1.run('flock', 'locked');
	await a2.run('open', 'locked', 'locked', 'r');
	t.deepEqual(await a2.call('flock', 'locked'), {errno: 'EAGAIN'});
	await a1.run('close', 'locked');
	// The kernel sends RELEASE after close(2) has returned.
	await waitFor(async () => 'value' in (await a2.call('flock', 'locked')), {what: 'h2 gets the lock'});
});

nativeTest(NEEDS, 'a bind-mounted or open file stays readable after any node has replaced it', async t => {
	const names = ['mv', 'sed', 'local', 'rm', 'apply', 'edit', 'restore', 'moved'];
	const {hosts, agents} = await setUp(
		t,
		'bound',
		`mkdir d; for f in ${names.join(' ')} open; do printf first >$f; done; printf other >d/f`,
	);
	const [h1, h2, h4] = hosts;
	const [, a2, a4] = agents;
	await closeHistoryGaps(h1);
	const bind = 'for f in "$@"; do : >/srv/$f; mount --bind $f /srv/$f; done; mount --bind d /mnt';
	const container = await h4.spawn([
		...['unshare', '--mount', 'sh', '-ec'],
		`cd ${ROOT}/bound; mount -t tmpfs tmpfs /srv; ${bind}; echo "pid $$"; exec sleep infinity`,
		...['sh', ...names],
	]);
	t.teardown(async () => container[Symbol.asyncDispose]());
	await container.waitForOutput(/^pid \d+$/m);
	const inContainer = `/proc/${/^pid (\d+)$/m.exec(container.output())![1]!}/root/srv`;
	await a4.run('open', 'open', 'open', 'r');

	// No mirror need have the last content of these files.
	const rewrite = (name: string): string => `printf 'old ${name}' >${name}`;
	await a2.run('setxattr', 'mv', 'user.a', 'b');
	await h2.shell(
		`set -e; cd ${ROOT}/bound
		${rewrite('mv')}; chmod 640 mv; printf new >new; mv new mv
		${rewrite('open')}; printf new >new; mv new open
		${rewrite('sed')}; sed -i 's/.*/new/' sed
		${rewrite('rm')}; rm rm
		mv moved d/moved; printf new >moved; printf 'old moved' >d/moved
		${['apply', 'edit', 'restore'].map(rewrite).join('; ')}
		mkdir -p /srv/bound; printf new >/srv/bound/apply`,
	);
	await h4.shell(`cd ${ROOT}/bound; ${rewrite('local')}; sed -i 's/.*/new/' local`);
	await runHfsConfig(h2, 'apply', '/srv/bound', 'bound', '--yes');
	const edit = await h1.hfs(['edit', 'bound/edit'], {env: {VISUAL: 'sed -i s/.*/new/'}});
	t.is(edit.exitCode, 0, edit.stderr);
	await runHfsConfig(h1, 'restore', 'bound/restore@-1', '--yes');

	const checkOldContents = async (when: string): Promise<void> => {
		for (const name of names)
			t.deepEqual(await a4.call('read', `${inContainer}/${name}`), {value: `old ${name}`}, `${name} ${when}`);
	};
	await checkOldContents('after its replacement');
	t.is(
		await h4.shell(`cd ${ROOT}/bound; cat mv sed local apply edit moved open restore`),
		`${'new'.repeat(7)}first`,
	);
	t.deepEqual(await a4.run('stat', `${inContainer}/mv`), {mode: '-rw-r-----', size: 6, nlink: 0});
	t.is(await a4.run('getxattr', `${inContainer}/mv`, 'user.a'), 'b');
	t.is(await h4.shell(`cp -a ${inContainer}/mv ${ROOT}/bound/copy; cat ${ROOT}/bound/copy`), 'old mv');
	for (const write of ['overwrite', 'append', 'write'])
		t.deepEqual(await a4.call(write, `${inContainer}/mv`, 'lost'), {errno: 'ESTALE'}, write);
	await a2.run('append', 'd/moved', '!');
	t.is(await a4.run('read', `${inContainer}/moved`), 'old moved!', 'a moved file is no copy');
	await a2.run('write', 'd/moved', 'old moved');

	await runHfsConfig(h4, 'remount');
	t.is(await a4.run('pread', 'open', 0), 'old open');
	t.deepEqual(await a4.run('fstat', 'open'), {mode: '-rw-r--r--', size: 8, nlink: 0});
	await checkOldContents('after a remount');
	t.deepEqual(
		(await runDoctor(h4)).findings
			.flatMap(({code, subject}) => (code === 'file-bind-mounted' ? [subject] : []))
			.sort(),
		names.map(name => `${ROOT}/bound/${name}`).sort(),
	);
});

nativeTest(
	NEEDS,
	'reads of a continuously replaced name never fail, and return no replaced version',
	async t => {
		const {agents} = await setUp(t, 'hot', 'printf 0 >file; ln -s 0 link');
		const [writer] = agents;
		const versions = bySize({small: 20, full: 500});
		const progress = {replaced: 0, isDone: false};
		const replace = async (): Promise<void> => {
			for (let version = 1; version <= versions; progress.replaced = version++) {
				await writer.run('create', 'new', String(version));
				await writer.run('rename', 'new', 'file');
				await writer.run('symlink', String(version), 'new');
				await writer.run('rename', 'new', 'link');
			}
		};
		const problems: string[] = [];
		const calls: Call[] = [
			['read', 'file'],
			['readlink', 'link'],
			['stat', 'file'],
			['lstat', 'link'],
		];
		const read = async (agent: Agent): Promise<void> => {
			while (!progress.isDone)
				for (const call of calls) {
					const {replaced} = progress;
					const answer = await agent.call(...call);
					if (
						'errno' in answer ||
						(typeof answer.value === 'string' && !(Number.parseInt(answer.value, 10) >= replaced))
					)
						problems.push(`${call[0]} after version ${replaced}: ${JSON.stringify(answer)}`);
				}
		};
		await Promise.all([replace().finally(() => (progress.isDone = true)), ...agents.slice(1).map(read)]);
		t.deepEqual(problems, []);
	},
);

soakTest(
	NEEDS,
	'concurrent mkdir -p succeeds, and a remotely removed directory behaves as a local one',
	async t => {
		const cluster = await fourNodes(t);
		const directory = `${ROOT}/changing`;
		await cluster.host(1).run(['mkdir', directory]);
		const nodes = cluster.lab.hosts.map(({namespaces}) => ({prefix: namespaces.enter, directory}));
		await checkConcurrentMkdir(t, nodes, bySize({small: 4, full: 20}));
		// Addresses a host's tree from the machine, so that one process can use two hosts at once.
		const fromOutside = ({namespaces}: Host): RaceNode => ({
			prefix: [],
			directory: `/proc/${namespaces.initPid}/root${directory}`,
		});
		await checkRemovedDirectories(t, fromOutside(cluster.host(1)), fromOutside(cluster.host(2)));
	},
);

const MANUAL_HOOK = `#!/bin/sh
# hekafs-paths: manual/f
cat "$HEKAFS_ROOT/manual/f" >/run/hook-saw
`;

soakTest(
	NEEDS,
	'rescan shows a change through a manual mount at once, and opens no unchanged directory',
	async t => {
		// A smaller tree is scanned through the mount (LISTED_MIN_ENTRIES in src/store/mirror/listings.ts).
		const directories = 200;
		const {hosts, agents} = await setUp(t, 'manual', `printf old >f; mkdir $(seq ${directories})`);
		const [h1, h2, h4] = hosts;
		const [a1, , a4] = agents;
		const waitForHook = async (text: string): Promise<unknown> =>
			waitFor(async () => (await h2.exec(['cat', '/run/hook-saw'])).stdout === text, {
				what: `the hook sees ${text}`,
			});
		await h2.shell(
			'umask 022; mkdir -p "$1"; cat >"$1/manual"; chmod 755 "$1/manual"',
			['/etc/hekafs.d/hooks.d'],
			{input: MANUAL_HOOK},
		);
		t.teardown(async () => {
			await h2.run(['rm', '/etc/hekafs.d/hooks.d/manual']);
		});
		await mountManually(t, h2);
		await waitForHook('old');
		await checkUntilMirrorServes(t, h1, a1, {f: 'old'});
		await checkUntilMirrorServes(t, h4, a4, {f: 'old'});
		const countRequests = await startRequestCounter([h4]);
		await h2.shell(`printf new 1<>${MANUAL_MOUNT}/manual/f`);
		await runHfsConfig(h1, 'rescan');
		await checkUntilMirrorServes(t, h1, a1, {f: 'new'});
		// No client reads on h2 and h4.
		await waitFor(async () => (await h4.readFile(`${MIRROR_TREE}/manual/f`)) === 'new', {
			what: 'h4 mirrors the change',
		});
		await checkUntilMirrorServes(t, h4, a4, {f: 'new'});
		const {OPENDIR = 0} = (await countRequests()).byKind;
		t.true(OPENDIR < directories, `${OPENDIR} requests`);
		await waitForHook('new');
	},
);

soakTest(NEEDS, 'the control plane of every node notices an in-place change of the set record', async t => {
	const cluster = await fourNodes(t);
	const [h1, h2] = [cluster.host(1), cluster.host(2)];
	await mountManually(t, h2);
	const record = `${MANUAL_MOUNT}/.hekafs/set`;
	const original = await h2.readFile(record);
	// Same size, so only the timestamp reveals the change.
	const corrupted = original.replace('1', '9');
	t.not(corrupted, original);
	await h2.writeFile(record, corrupted);
	for (const host of cluster.lab.hosts) await waitForSentinel(host, 'writable', false);
	t.regex(await h1.readFile(`${SENTINELS}/reason`), /markers-unreadable/);
	await h2.writeFile(record, original);
	for (const host of cluster.lab.hosts) await waitForSentinel(host, 'writable', true);
});

nativeTest(
	NEEDS,
	'without quorum, a node does not read an older version than before, even after a reload and a crash',
	async t => {
		const names = ['replaced', 'overwritten', 'removed'];
		const {cluster, hosts, agents} = await setUp(
			t,
			'back',
			`for f in ${names.join(' ')} same; do printf first >$f; done`,
		);
		const [h1, , h4] = hosts;
		const [a1, , a4] = agents;
		await checkUntilMirrorServes(t, h4, a4, {replaced: 'first'});
		// Blocks the mirror, as if quorum were lost before it could apply the changes.
		const blocked = ['', ...names].map(name => `${MIRROR_TREE}/back/${name}`);
		await h4.run(['chattr', '+i', ...blocked]);
		try {
			await a1.run('create', 'new', 'later');
			await a1.run('rename', 'new', 'replaced');
			await a1.run('overwrite', 'overwritten', 'later');
			await a1.run('unlink', 'removed');
			await waitFor(async () => (await listAnnouncements(h1)).length === 0, {
				what: 'the writer has withdrawn',
			});
			const latest = [{value: 'later'}, {value: 'later'}, {errno: 'ENOENT'}];
			for (const [i, name] of names.entries()) t.deepEqual(await a4.call('read', name), latest[i], name);

			await runHfsConfig(h4, 'reload');
			await waitForSentinel(h4, 'writable', true);
			const killed = cluster.daemon(h4);
			killed.signal('SIGKILL');
			await killed.exited;
			await cluster.start(h4);

			await waitForSentinel(h4, 'writable', true);
			await h1.writeFile(`${ROOT}/back/theirs`, 'read');
			await h4.shell(`cd ${ROOT}/back && cat theirs && printf written >mine.new && mv mine.new mine`);

			await h4.partition();
			await waitForSentinel(h4, 'writable', false);
			await waitFor(async () => (await fetchStatus(h4)).mirror?.serving === true, {
				what: 'h4 reads from its mirror',
			});
			for (const [i, name] of names.entries()) {
				const answer = await a4.call('read', name);
				if (!('errno' in answer && answer.errno === 'EROFS')) t.deepEqual(answer, latest[i], name);
			}
			t.is(await a4.run('read', 'same'), 'first');
			t.deepEqual([await a4.run('read', 'theirs'), await a4.run('read', 'mine')], ['read', 'written']);
		} finally {
			await h4.run(['chattr', '-i', ...blocked]);
			await h4.healNet();
		}
	},
);

// This test is last because it leaves h4 powered off.
soakTest(
	NEEDS,
	'after a writer is killed while announced, the mirrors serve its unjournaled write',
	async t => {
		const {cluster, hosts, agents} = await setUp(t, 'killed', 'printf old >f');
		const [h1, h2, h4] = hosts;
		const [a1, a2, a4] = agents;
		const checkSurvivors = async (text: string): Promise<unknown> =>
			Promise.all([
				checkUntilMirrorServes(t, h1, a1, {f: text}),
				checkUntilMirrorServes(t, h2, a2, {f: text}),
			]);
		await checkSurvivors('old');
		// The mirrors can serve this directory while others are still announced.
		await waitFor(async () => (await listAnnouncements(h1)).length === 0, {
			what: 'earlier writers have withdrawn',
		});
		const clients = h4.processes().filter(({argv}) => /(^|\/)glusterfs$/.test(argv[0] ?? ''));
		// The journal records a write when its descriptor is closed.
		await a4.run('open', 'f', 'f', 'rw');
		await a4.run('pwrite', 'f', 0, 'new');
		cluster.daemon(h4).signal('SIGKILL');
		// Closes the connections, so that the bricks release the writer's locks without waiting for a TCP timeout.
		for (const {pid} of clients) h4.kill(pid);
		await h4.powerOff();
		t.is((await listAnnouncements(h1)).length, 1, 'the killed writer is still announced');

		await checkSurvivors('new');
		t.deepEqual(await listAnnouncements(h1), []);
	},
);
