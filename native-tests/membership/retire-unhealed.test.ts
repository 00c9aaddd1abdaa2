/**
 * A server dies before another one is healed. GlusterFS heals only when all bricks are up, so waiting does not help
 * (GLUSTER.md G28).
 */
import {
	Cluster,
	runHfsConfig,
	ROOT,
	fetchStatus,
	waitForSentinel,
	PAUSE_DIRECTORY,
} from '../support/cluster/cluster.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

/** The step after the fenced heal and before the decision. */
const AFTER_HEAL = 'before:10';
const IN_BRICK = 'cd /var/lib/hekafs/bricks/*/d';

const buildChangeScript = (name: string): string =>
	`cd ${ROOT}/d; echo new >changed-${name}; rm removed-${name}; mkdir made-${name}; echo made >made-${name}/file`;
const buildCheckScript = (name: string): string =>
	`${IN_BRICK}; test ! -e removed-${name} && cat changed-${name} made-${name}/file`;

/** h1 misses changes and returns only after h3 has gone down. */
const leaveUnhealed = async (cluster: Cluster, name: string): Promise<void> => {
	const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
	await stopHekafsd(cluster.daemon(h1));
	await h2.shell(buildChangeScript(name));
	await stopHekafsd(cluster.daemon(h3));
	await waitForSentinel(h2, 'writable', false);
	await cluster.start(h1);
	for (const host of [h1, h2]) await waitForSentinel(host, 'writable', true);
};

soakTest(
	[...LAB, 'gluster'],
	'retiring a dead server heals the others; after a rollback, that server is healed when it returns',
	async t => {
		await using cluster = await Cluster.startServing(3);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		await h2.shell(
			`mkdir ${ROOT}/d; cd ${ROOT}/d; for n in a b c; do echo old | tee changed-$n >removed-$n; done`,
		);

		const refused = await h2.hfs(['retire', 'h3']);
		t.is(refused.exitCode, 6);
		t.regex(refused.stderr, /is alive .*\n.*Run `hfs_config retire` on that node/);
		await leaveUnhealed(cluster, 'a');
		await h2.shell(buildChangeScript('b'));
		await h2.shell(`mkdir ${PAUSE_DIRECTORY}; echo ${AFTER_HEAL} >${PAUSE_DIRECTORY}/at`);
		const interrupted = h2.hfs(['retire', 'h3']);
		await waitFor(async () => h2.exists(`${PAUSE_DIRECTORY}/paused`), {what: 'h1 is healed'});
		t.is(await h1.shell(buildCheckScript('a')), 'new\nmade\n');
		cluster.daemon(h2).signal('SIGKILL');
		await cluster.daemon(h2).exited;
		t.not((await interrupted).exitCode, 0);
		for (const host of [h2, h3]) await cluster.start(host);
		await cluster.waitUntilHealed();
		t.is(await h3.shell(buildCheckScript('b')), 'new\nmade\n');

		await leaveUnhealed(cluster, 'c');
		await runHfsConfig(h2, 'retire', 'h3');
		t.is((await fetchStatus(h2)).health, 'healthy');
		await cluster.waitForIdenticalBricks([h1, h2]);
		t.is(await h1.shell(buildCheckScript('c')), 'new\nmade\n');
	},
);
