/** Servers whose state is rolled back, as by restoring a virtual machine snapshot. */
import {Cluster, runHfsConfig, ROOT, fetchStatus} from '../support/cluster/cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';
import {bySize, HAS_SOAK_TESTS, HEAL_WAIT} from '../support/size.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const STATE = '/var/lib/hekafs';
const SNAPSHOT = '/srv/kept';

const takeSnapshot = async (host: Host): Promise<unknown> =>
	host.shell(`rm -rf ${SNAPSHOT} && cp -a ${STATE} ${SNAPSHOT}`);
const restoreSnapshot = async (host: Host): Promise<unknown> =>
	host.shell(`find ${STATE} -mindepth 1 -delete && cp -a ${SNAPSHOT}/. ${STATE}`);

/** Reads the rollback stamp of the brick in a state directory. Both parts are 0 if the brick has none yet. */
const readStamp = async (host: Host, state: string): Promise<[epoch: number, at: number]> => {
	const text = await host.shell(
		`getfattr --only-values -n trusted.hekafs.clock ${state}/bricks/*/.glusterfs || echo 0 0`,
	);
	return text.split(' ').map(Number) as [number, number];
};

/** Returns a server's rollback stamp as another node has recorded it. */
const fetchRollbackStamp = async (server: Host, observer: Host): Promise<number> => {
	const {node} = await fetchStatus(server);
	const {clocks} = await fetchStatus(observer);
	return clocks?.find(clock => clock.server === node.uuid)?.at ?? 0;
};

soakTest(NEEDS, 'a rolled-back server is rebuilt without resurrecting files', async t => {
	const count = bySize({small: 2, full: 3});
	await using cluster = await Cluster.startServing(count, count, {env: HEAL_WAIT});
	const {hosts} = cluster.lab;
	const [h1, h2] = hosts as [Host, Host];
	await h1.shell(`mkdir ${ROOT}/d && cd ${ROOT}/d && for i in $(seq 6); do echo old > $i; done`);
	await cluster.waitForIdenticalBricks(hosts);
	for (const host of hosts) await stopHekafsd(cluster.daemon(host));
	await Promise.all(hosts.map(takeSnapshot));
	await Promise.all(hosts.map(async host => cluster.start(host)));
	await cluster.waitUntilHealed();

	// h1 may learn of the stamp in the snapshot only now, so its present view is no baseline.
	const [, before] = await readStamp(h2, SNAPSHOT);
	await h1.shell(`cd ${ROOT}/d && rm 1 2 3 && echo new > 4 && mkdir ../later && echo new > ../later/5`);
	await waitFor(async () => (await fetchRollbackStamp(h2, h1)) > before, {
		intervalMs: 500,
		what: 'the others know that the brick of h2 has changed',
	});
	await stopHekafsd(cluster.daemon(h2));
	await restoreSnapshot(h2);
	await cluster.start(h2);
	await waitFor(() => /rolled back to 20/.test(cluster.readDaemonOutput(h2)), {
		what: 'h2 logs the rollback',
	});
	t.is(await h2.shell(`cat ${ROOT}/d/4`), 'new\n', 'the rolled-back brick is not read');
	await waitFor(async () => (await fetchStatus(h1)).set?.epoch === hosts.length + 2, {
		intervalMs: 500,
		what: 'h2 has left and joined again',
	});
	await cluster.waitUntilHealed();
	t.is(await h1.shell(`cd ${ROOT}/d && ls | wc -l && cat 4 ../later/5`), '3\nnew\nnew\n');
	await runHfsConfig(h1, 'heal', '--wait');
	if (!HAS_SOAK_TESTS) return;

	// A rollback of all servers is accepted.
	for (const host of hosts) await stopHekafsd(cluster.daemon(host));
	await Promise.all(hosts.map(restoreSnapshot));
	await Promise.all(hosts.map(async host => cluster.start(host)));
	await cluster.waitUntilHealed();
	t.is(await h1.shell(`cd ${ROOT}/d && ls | wc -l && cat 4`), '6\nold\n');
	t.is((await fetchStatus(h1)).set?.epoch, hosts.length);
});

soakTest(
	NEEDS,
	'a server that resumes from a snapshot does not hide the rollback with a new stamp',
	async t => {
		await using cluster = await Cluster.startServing(3);
		const [h1, h2, h3] = cluster.lab.hosts as [Host, Host, Host];
		const {uuid} = (await fetchStatus(h3)).node;
		const advanceStampOfH2 = async (): Promise<void> => {
			const before = await fetchRollbackStamp(h2, h2);
			await h2.shell(`date +%N >${ROOT}/file`);
			await waitFor(async () => (await fetchRollbackStamp(h2, h2)) > before, {
				intervalMs: 500,
				what: 'h2 advances its stamp',
			});
		};
		await waitFor(async () => (await fetchRollbackStamp(h3, h1)) > 0, {what: 'h1 knows a stamp of h3'});
		// A resumed hekafsd has reports from before the snapshot, and has yet to get new ones.
		const rule = ['ipproto', 'tcp', 'dport', '8080', 'prohibit'];
		await h3.run(['ip', 'rule', 'add', ...rule]);
		// h1 remembers a stamp that h3 wrote after the snapshot, and that is in neither its brick nor its memory.
		await stopHekafsd(cluster.daemon(h1));
		const [epoch, at] = await readStamp(h3, STATE);
		const stored = JSON.parse(await h1.readFile(`${STATE}/brick-clocks.json`)) as object;
		await h1.writeFile(
			`${STATE}/brick-clocks.json`,
			JSON.stringify({...stored, servers: [{server: uuid, epoch, at: at + 1}]}),
		);
		await cluster.start(h1);
		// All servers use the same interval, so h3 has its turn between the first and the last of these.
		for (let i = 0; i < 3; i++) await advanceStampOfH2();
		t.is(await fetchRollbackStamp(h3, h3), at);
		await h3.run(['ip', 'rule', 'del', ...rule]);
		await cluster.daemon(h3).waitForOutput(/rolled back to 20/);
	},
);
