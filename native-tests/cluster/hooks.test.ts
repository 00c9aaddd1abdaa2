/** Hooks on GlusterFS nodes: missed changes, wrong clocks and rejected replacements. */
import {ROOT, waitForSentinel} from '../support/cluster/cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {repositoryPath, wrongClockSourcePath} from '../support/programs.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';
import {bySize} from '../support/size.ts';

const NEEDS = [...LAB, 'gluster', 'gcc', 'attr'] as const;

/** Logs the changed paths and the content that it reads. */
const HOOK = `#!/bin/sh
# hekafs-paths: haproxy/*.cfg
{ tr '\\0' ' '; cat "$HEKAFS_ROOT"/haproxy/*.cfg | tr '\\n' '+'; echo; } >> /run/hook-runs
`;

const install = async (host: Host, hook = HOOK): Promise<void> => {
	await host.shell('mkdir -p /etc/hekafs.d/hooks.d');
	await host.writeFile('/etc/hekafs.d/hooks.d/haproxy', hook);
	await host.shell('chmod 755 /etc/hekafs.d /etc/hekafs.d/hooks.d /etc/hekafs.d/hooks.d/haproxy');
};

const readRuns = async (host: Host): Promise<string[]> =>
	(await host.exec(['cat', '/run/hook-runs'])).stdout.split('\n').slice(0, -1);

const waitForRuns = async (host: Host, count: number): Promise<string[]> => {
	await waitFor(async () => (await readRuns(host)).length >= count, {
		intervalMs: 50,
		what: `${count} runs on ${host.name}: ${JSON.stringify(await readRuns(host))}`,
	});
	return readRuns(host);
};

const threeServers = sharedCluster(3);

soakTest(NEEDS, 'a change runs the hook once on each node, also on one that was down', async t => {
	const cluster = await threeServers(t);
	const [h1, h2] = [cluster.host(1), cluster.host(2)];
	for (const host of [h1, h2]) {
		await install(host);
		t.teardown(async () => {
			await host.run(['rm', '/etc/hekafs.d/hooks.d/haproxy']);
		});
	}
	await h1.shell(`mkdir ${ROOT}/haproxy`);
	// A needless run would precede the run for the next change, or add its paths to it.
	const expected: string[] = [];
	const checkNextRun = async (line: string): Promise<void> => {
		expected.push(line);
		t.deepEqual(await waitForRuns(h2, expected.length), expected);
	};
	for (const writer of [h1, h2]) {
		await writer.shell(`echo ${writer.name} >${ROOT}/haproxy/${writer.name}.cfg`);
		await checkNextRun(writer === h1 ? 'haproxy/h1.cfg h1+' : 'haproxy/h2.cfg h1+h2+');
		t.deepEqual(await waitForRuns(h1, expected.length), expected);
	}

	// A node that vanishes during its run would stop the rollout.
	const waitUntilIdle = async (): Promise<unknown> =>
		waitFor(async () => (await h1.hfs(['status', '--ok-to-stop'])).exitCode === 0, {
			what: 'the rollout has ended',
		});
	await waitUntilIdle();
	const daemon = cluster.daemon(h2);
	daemon.signal('SIGKILL');
	await daemon.exited;
	await h1.shell(`cd ${ROOT}/haproxy; echo killed >h1.cfg; echo b >b.cfg`);
	await cluster.start(h2);
	await checkNextRun('haproxy/b.cfg haproxy/h1.cfg b+killed+h2+');

	await waitForSentinel(h2, 'healthy', true);
	await waitUntilIdle();
	await h2.partition();
	await waitForSentinel(h2, 'writable', false);
	await waitForSentinel(h1, 'degraded', true);
	await h1.shell(`cd ${ROOT}/haproxy; echo cut >h1.cfg; rm b.cfg`);
	await waitFor(async () => (await readRuns(h1)).at(-1)!.endsWith(' cut+h2+'), {what: 'the hook runs on h1'});
	t.deepEqual(await readRuns(h2), expected, 'a partitioned node does not run the hook');
	await h2.healNet();
	await checkNextRun('haproxy/b.cfg haproxy/h1.cfg cut+h2+');

	await cluster.waitUntilHealed();
	await h1.shell(`touch ${ROOT}/haproxy/marker.cfg`);
	await checkNextRun('haproxy/marker.cfg cut+h2+');
});

/** Installs a hook without a delay, which logs the output of a command as one line. */
const installProbe = async (host: Host, patterns: string, command: string): Promise<void> =>
	install(
		host,
		`#!/bin/sh\n# hekafs-paths: ${patterns}\n# hekafs-delay: 0\ncd ${ROOT}; echo $(${command}) >>/run/hook-runs\n`,
	);

const waitForLastRun = async (host: Host, line: string): Promise<void> => {
	await waitFor(async () => (await readRuns(host)).at(-1) === line, {
		what: `the hook on ${host.name} logs ${line}`,
	});
};

const WRONG_CLOCK = '/run/wrong-clock.so';
const getCluster = sharedCluster(3, bySize({small: 2, full: 3}), {
	hostEnv: {h3: {LD_PRELOAD: WRONG_CLOCK}},
	async beforeStart(host) {
		if (host.name === 'h3')
			await host.run([
				'gcc',
				'-shared',
				'-fPIC',
				'-DOFFSET_S=-3600',
				'-o',
				WRONG_CLOCK,
				wrongClockSourcePath,
			]);
	},
});

soakTest(NEEDS, 'a hook runs for changes by a node whose clock is behind', async t => {
	const cluster = await getCluster(t);
	const [h1, h3] = [cluster.host(1), cluster.host(3)];
	const copy = (text: string): string =>
		`echo ${text} >/run/f; chmod 644 /run/f; touch -d @1 /run/f; cp -p /run/f ${ROOT}/f`;
	await h1.shell(copy('old'));
	// The delay hides the intermediate states of cp.
	await install(
		h1,
		`#!/bin/sh\n# hekafs-paths: f\ncd ${ROOT}; echo $(cat f; stat -c '%a %u' f) >>/run/hook-runs\n`,
	);
	for (const [change, line] of [
		['true', 'old 644 0'],
		[copy('new'), 'new 644 0'],
		[`chmod 600 ${ROOT}/f`, 'new 600 0'],
		[`chown 7 ${ROOT}/f`, 'new 600 7'],
	] as const) {
		await h3.shell(change);
		await t.notThrowsAsync(waitForLastRun(h1, line));
	}
});

/** Commands that remove `a.json` and then write invalid content to a new file. */
const DEPLOYMENTS = [
	// git removes its output and tries again (findings/git-checkout-ignores-second-close-error.sh).
	'git --git-dir /run/new/.git checkout -f',
	'install /run/new/a.json .',
	'install --backup /run/new/a.json .',
	...bySize({
		small: [],
		full: [
			'tar -xf /run/new.tar',
			'cp /run/new/a.json /run; mv /run/a.json .',
			'cp --remove-destination /run/new/a.json .',
		],
	}),
	// A slow download leaves the new file empty for longer than hooks take to start.
	'{ head -c 512 /run/new.tar; sleep 4; tail -c +513 /run/new.tar; } | tar -x -b 1',
];

soakTest(NEEDS, 'a rejected replacement restores the removed file on all nodes before hooks run', async t => {
	const cluster = await getCluster(t);
	const [h1, h2] = [cluster.host(1), cluster.host(2)];
	await h1.shell(`mkdir /run/new ${ROOT}/d; cd /run/new; echo { >a.json; tar -cf ../new.tar a.json
	git init -q; git add .; git -c user.name=a -c user.email=a@example.org commit -qm a
	cd ${ROOT}/d; echo 1 >a.json; chown 12:34 a.json; chmod 640 a.json; setfattr -n user.a -v b a.json; touch -d @99 a.json`);
	for (const host of [h1, h2]) {
		await host.shell(`install -D -m 644 -t /etc/hekafs.d ${repositoryPath}/examples/hekafs.d/syntax.mjs`);
		await waitFor(async () => (await host.hfs(['plugins'])).stdout.includes('syntax.mjs'), {
			what: 'the validator is loaded',
		});
		await installProbe(host, 'd/*.json', 'echo read; cat d/a.json; stat -c %i d/a.json');
	}
	const waitForHooks = async (): Promise<void> => {
		const ino = (await h1.shell(`stat -c %i ${ROOT}/d/a.json`)).trim();
		for (const host of [h1, h2]) await waitForLastRun(host, `read 1 ${ino}`);
	};
	const deploy = async (command: string, reader = h2): Promise<void> => {
		const describe = `cd ${ROOT}/d; cat a.json; stat -c '%u:%g %a %Y' a.json; getfattr --only-values -n user.a a.json`;
		const {stdout, stderr} = await h1.exec(['sh', '-c', `cd ${ROOT}/d; ${command}; ${describe}`]);
		t.is(stdout, '1\n12:34 640 99\nb', command);
		t.is(await reader.shell(describe), stdout, command);
		// git ignores the result of close(2).
		if (!command.startsWith('git')) t.regex(stderr, /Operation canceled/);
	};
	await waitForHooks();
	for (const command of DEPLOYMENTS) {
		await deploy(command);
		// The restored file is the same release, for which no hook runs.
		await h1.shell(`date +%s%N >${ROOT}/d/marker.json`);
		await waitForHooks();
	}
	for (const host of [h1, h2])
		t.deepEqual(
			(await readRuns(host)).filter(line => /^read(?! 1 )/.test(line)),
			[],
		);
	const log = (await h2.hfs(['log', '--path', 'd/a.json'])).stdout;
	t.regex(log, /git.* rejected by syntax\.mjs\n(.*\n)?.*hekafsd.* create d\/a\.json/);
	await h2.powerOff();
	await deploy(DEPLOYMENTS[1]!, cluster.host(3));
});
