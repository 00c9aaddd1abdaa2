/** Hooks on two GlusterFS nodes: each change runs them on both, and a node that missed changes runs them once. */
import {setTimeout as delay} from 'node:timers/promises';
import {Cluster, ROOT, waitForSentinel} from '../support/cluster.ts';
import {type Host} from '../support/lab-host.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster'] as const;

/** Logs the changed paths and the content that it reads. */
const HOOK = `#!/bin/sh
# hekafs-paths: haproxy/*.cfg
{ tr '\\0' ' '; cat "$HEKAFS_ROOT"/haproxy/*.cfg | tr '\\n' '+'; echo; } >> /run/hook-runs
`;

const install = async (host: Host): Promise<void> => {
	await host.shell('mkdir -p /etc/hekafs.d/hooks.d');
	await host.writeFile('/etc/hekafs.d/hooks.d/haproxy', HOOK);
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

/** Longer than any delay after which a hook could run again. */
const QUIET_PERIOD_MS = 6000;

nativeTest(NEEDS, 'a change runs the hook on both nodes, and once on a node that was down', async t => {
	await using cluster = await Cluster.startServing(2);
	const [h1, h2] = [cluster.host(1), cluster.host(2)];
	const both = [h1, h2];
	await Promise.all(both.map(install));
	await h1.shell(`mkdir ${ROOT}/haproxy`);
	for (const [i, writer] of [h1, h2].entries()) {
		const startMs = performance.now();
		await writer.shell(`echo ${writer.name} > ${ROOT}/haproxy/a.cfg`);
		await Promise.all(
			both.map(async host => {
				const runs = await waitForRuns(host, i + 1);
				t.log(
					`changed on ${writer.name}, ran on ${host.name} after ${Math.round(performance.now() - startMs)} ms`,
				);
				t.is(runs.at(-1), `haproxy/a.cfg ${writer.name}+`);
			}),
		);
		await delay(QUIET_PERIOD_MS);
		for (const host of both) t.is((await readRuns(host)).length, i + 1, `${host.name}, once for one change`);
	}

	const daemon = cluster.daemon(h2);
	daemon.signal('SIGKILL');
	await daemon.exited;
	await h1.shell(`echo killed > ${ROOT}/haproxy/a.cfg; echo b > ${ROOT}/haproxy/b.cfg`);
	await waitForRuns(h1, 3);
	await cluster.start(h2);
	t.is((await waitForRuns(h2, 3)).at(-1), 'haproxy/a.cfg haproxy/b.cfg killed+b+');
	await waitForSentinel(h1, 'healthy', true);
	await delay(QUIET_PERIOD_MS);
	t.is((await readRuns(h2)).length, 3);

	const before = (await readRuns(h1)).length;
	await h2.partition();
	await waitForSentinel(h2, 'writable', false);
	await waitForSentinel(h1, 'degraded', true);
	await h1.shell(`echo cut > ${ROOT}/haproxy/a.cfg; rm ${ROOT}/haproxy/b.cfg`);
	await waitForRuns(h1, before + 1);
	await delay(QUIET_PERIOD_MS);
	t.is((await readRuns(h2)).length, 3, 'a partitioned node does not run the hook');
	await h2.healNet();
	const runs = await waitForRuns(h2, 4);
	t.is(runs.at(-1), 'haproxy/a.cfg haproxy/b.cfg cut+');
	await waitForSentinel(h2, 'healthy', true);
	await delay(QUIET_PERIOD_MS);
	t.log('runs on h1', JSON.stringify(await readRuns(h1)), 'on h2', JSON.stringify(await readRuns(h2)));
	t.is((await readRuns(h2)).length, 4, 'the hook runs once, even after the replicas are healed');
});
