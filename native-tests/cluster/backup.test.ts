/** A backup shows the tree at one moment, while other nodes keep changing it (ADR-0033). */
import {type ExecutionContext} from 'ava';
import {fetchStatus, ROOT, runHfsConfig, waitForSentinel} from '../support/cluster/cluster.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {inBrick, MIRROR} from '../support/cluster/scrub.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const threeServers = sharedCluster(3);
const STOP_FILE = '/run/stop-writing';

/** Replaces `z` with each round's number. */
const WRITER = `for n in $(seq 3000); do echo $n >${ROOT}/new && mv ${ROOT}/new ${ROOT}/z; echo round $n; done`;

/** Rewrites a status file in place, so that it is incomplete most of the time, and appends to a log that stays open. */
const STATUS_WRITER = `mkdir -p ${ROOT}/nodes; exec 3>>${ROOT}/nodes/$1.log
for n in $(seq 30000); do
	{ echo $n; sleep 0.1; echo $n; } >${ROOT}/nodes/$1 && echo $n >&3 || exit 1
	echo round $n; [ ! -e ${STOP_FILE} ] || exit 0
done`;

/** Takes a backup on the first host while all of them write without a pause. Returns its source. */
const backUpUnderWriters = async (
	t: ExecutionContext,
	hosts: readonly Host[],
	file: string,
): Promise<unknown> => {
	const writers = await Promise.all(
		hosts.map(async (host, i) => {
			await host.run(['rm', '-f', STOP_FILE]);
			const writer = await host.spawn(['sh', '-c', STATUS_WRITER, 'sh', String(i)]);
			await writer.waitForOutput(/round 1/);
			return writer;
		}),
	);
	const backup = await hosts[0]!.hfs(['backup', file, '--no-verify', '--json'], {timeoutMs: 180_000});
	for (const host of hosts) await host.writeFile(STOP_FILE, '');
	for (const writer of writers) t.is(await writer.exited, 0, writer.output());
	t.is(backup.exitCode, 0, backup.stdout + backup.stderr);
	t.log(backup.stderr);
	t.like(JSON.parse(backup.stdout), {consistent: true});
	for (const i of hosts.keys()) {
		const read = async (name: string) =>
			(await hosts[0]!.run(['tar', '-xOf', file, `./nodes/${name}`])).trim().split('\n').map(Number);
		const [status, logged] = [await read(`${i}`), (await read(`${i}.log`)).at(-1)!];
		t.deepEqual(status, [status[0], status[0]], 'the status file is complete');
		t.true(
			[logged, logged + 1].includes(status[0]!),
			`the status is ${status[0]}, the log ends with ${logged}`,
		);
	}
	return /"source": ?"(\w+)"/.exec(backup.stdout)?.[1];
};

const readArchived = async (host: Host, file: string, name: string): Promise<number> =>
	Number(await host.run(['tar', '-xOf', file, `./${name}`]));

soakTest(
	NEEDS,
	'writers that never pause are archived as of one moment, even from a damaged mirror',
	async t => {
		const cluster = await threeServers(t);
		const hosts = [cluster.host(2), cluster.host(1)] as const;
		await hosts[0].writeFile(`${ROOT}/quiet`, 'right\n');
		t.is(await backUpUnderWriters(t, hosts, '/srv/busy.tar'), 'mirror');
		await hosts[0].shell(`echo wrong 1<>${MIRROR}/quiet`);
		t.is(await backUpUnderWriters(t, hosts, '/srv/damaged.tar'), 'mirror');
		t.is(await hosts[0].run(['tar', '-xOf', '/srv/damaged.tar', './quiet']), 'right\n');
		await hosts[0].run(['rm', `${ROOT}/quiet`]);
	},
);

soakTest(NEEDS, 'a backup reads the mirror during a heal, on a server that has missed changes', async t => {
	const cluster = await threeServers(t);
	const [h1, h3] = [cluster.host(1), cluster.host(3)];
	await h1.shell(`echo 1 >${ROOT}/missed`);
	await stopHekafsd(cluster.daemon(h3));
	await waitForSentinel(h1, 'degraded', true);
	await h1.shell(`echo 2 >${ROOT}/missed`);
	// An immutable replica cannot be healed.
	await inBrick(h3, 'chattr +i missed');
	try {
		await cluster.start(h3);
		await waitForSentinel(h3, 'writable', true);
		t.is(await backUpUnderWriters(t, [h3, h1], '/srv/healing.tar'), 'mirror');
		t.is(await readArchived(h3, '/srv/healing.tar', 'missed'), 2);
		t.like(await fetchStatus(h3), {health: 'degraded'}, 'the heal is still pending');
	} finally {
		await inBrick(h3, 'chattr -i missed');
	}
	await cluster.waitUntilHealed();
});

soakTest(
	NEEDS,
	'a backup works after a writer has lost power, and without quorum, and recovers a node without state',
	async t => {
		const cluster = await threeServers(t);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		const writer = await h3.spawn(['sh', '-c', WRITER]);
		await writer.waitForOutput(/round 3/);
		await h3.powerOff();
		await waitForSentinel(h1, 'degraded', true);
		await backUpUnderWriters(t, [h1, h2], '/srv/degraded.tar');
		const last = Number(await h1.readFile(`${ROOT}/z`));
		t.is(await readArchived(h1, '/srv/degraded.tar', 'z'), last);
		await h2.powerOff();
		await waitFor(
			async () => (await h1.readFile(`${ROOT}/.hekafs/reason`)).includes("from this node's mirror"),
			{
				what: 'h1 serves its mirror',
			},
		);
		await runHfsConfig(h1, 'backup', '/srv/offline.tar', '--inexact');
		await stopHekafsd(cluster.daemon(h1));
		await h1.shell('cd /var/lib/hekafs && rm -r bricks copy state.json');
		await cluster.start(h1);
		await runHfsConfig(h1, 'recover', '--from', '/srv/offline.tar', '--yes');
		t.is(Number(await h1.readFile(`${ROOT}/z`)), last);
	},
);
