/** Limits the requests that three servers send to the bricks for the workloads of `npm run bench`, and their idle wake-ups. */
import {readFileSync} from 'node:fs';
import {setTimeout as delay} from 'node:timers/promises';
import {type ExecutionContext} from 'ava';
import {queryControl} from '../../src/cluster/api/control-client.ts';
import {type TaskReport} from '../../src/system/util/tasks.ts';
import {
	BURSTS,
	createTree,
	formatRequestKinds,
	measure,
	type Measurement,
	overwritePeriodically,
	QUIET_FILE,
	readLightly,
	readTree,
	type Store,
	updateStatusFiles,
	withStatusWriters,
	writeInBurst,
} from '../support/clients/workloads.ts';
import {Cluster, ROOT, fetchStatus, findPrivateMount, runHfsConfig} from '../support/cluster/cluster.ts';
import {fetchReadCounts, readUntilMirrorServes} from '../support/cluster/read-sources.ts';
import {startRequestCounter} from '../support/gluster/request-counter.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {DEFAULT_TIMING} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';
import {hfsConfigPath} from '../support/programs.ts';

/**
 * A run may use `perOperation` requests for each file that it reads or writes, plus `perSecond` for the work that a
 * slow machine does more often meanwhile: polling, lease checks and status updates.
 */
const BUDGETS = {
	'light reading': {perOperation: 20, perSecond: 25},
	'quiet reading': {perOperation: 1, perSecond: 300},
	'reading under writers': {perOperation: 3, perSecond: 700},
	'reading under writers with a server down': {perOperation: 3, perSecond: 400},
	'unchanged apply': {perOperation: 3, perSecond: 80},
	/** Of the nodes that only mirror the files, from the start of `apply` until their mirrors have them. */
	'mirroring a deployment': {perOperation: 0.5, perSecond: 60},
	/** Of two standbys' nodes. Most of it is for following the journal of the leader, which has just created the file. */
	'waiting for a lock': {perOperation: 0, perSecond: 70},
	'periodic overwrite': {perOperation: 105, perSecond: 25},
	/** The same budget: followers on all members add no request. */
	'periodic overwrite with followers': {perOperation: 105, perSecond: 25},
	'burst of create': {perOperation: 55, perSecond: 80},
	'burst of overwrite': {perOperation: 59, perSecond: 80},
	'burst of replace': {perOperation: 80, perSecond: 80},
} as const;

/**
 * What an idle server may do per second. A slow machine does less. `wakeUps` counts each time that the main thread has
 * slept, also for a call in the thread pool, and so includes timers that belong to no task.
 */
const IDLE_BUDGET = {taskRuns: 8, wakeUps: 40};
/** A node is idle after 11 s without a request, and notices that within a second. */
const IDLE_AFTER_MS = 12_000;
const IDLE_RUN_MS = 6000;

const FILES = 100;
/** A local copy of the directory of `createTree`, on the first host. */
const SOURCE = '/srv/tree';
const MIRROR = '/var/lib/hekafs/copy/tree';
const BURST_WRITES = 10;
const STANDBY_RUN_MS = 2000;
/** The cheapest run counts. A stall or a scan adds requests to one run, whereas a costlier build adds them to all. */
const RUNS = 5;

const isWithinBudget = async (
	t: ExecutionContext,
	name: keyof typeof BUDGETS,
	run: () => Promise<Measurement>,
): Promise<boolean> => {
	const {perOperation, perSecond} = BUDGETS[name];
	const runs: Measurement[] = [];
	const shares: number[] = [];
	while (runs.length < RUNS && Math.min(...shares) > 1) {
		runs.push(await run());
		const {requests, operations, seconds} = runs.at(-1)!;
		const {total} = requests!;
		const budget = Math.round(perOperation * operations + perSecond * seconds);
		t.log(`${name}: ${total} of ${budget} requests, ${operations} operations in ${seconds.toFixed(1)} s`);
		shares.push(total / budget);
	}
	t.log(`${name}, per operation: ${formatRequestKinds(runs)}`);
	t.true(Math.min(...shares) > 0, 'requests are counted');
	return Math.min(...shares) <= 1;
};

/** Reads how often each task of a daemon has run, and how often its main thread has slept (proc_pid_status(5)). */
const readActivity = async (cluster: Cluster, host: Host) => {
	const socketPath = `/proc/${host.namespaces.initPid}/root/run/hekafs/control.sock`;
	// The cast is safe: the daemon is this build.
	const tasks = JSON.parse(await queryControl('/v1/tasks', {socketPath})) as readonly TaskReport[];
	const status = readFileSync(`/proc/${cluster.daemon(host).outsidePid}/status`, 'utf8');
	return {tasks, wakeUps: Number(/^voluntary_ctxt_switches:\s+(\d+)/m.exec(status)![1])};
};

/** Whether a node that nothing uses stays within `IDLE_BUDGET` in one of several runs. */
const isIdleWithinBudget = async (t: ExecutionContext, cluster: Cluster, host: Host): Promise<boolean> => {
	for (let run = 0; run < RUNS; run++) {
		const startMs = performance.now();
		const before = await readActivity(cluster, host);
		await delay(IDLE_RUN_MS);
		const after = await readActivity(cluster, host);
		const seconds = (performance.now() - startMs) / 1000;
		const counts = after.tasks
			.map(({name, runs}) => ({
				name,
				runs: runs - (before.tasks.find(task => task.name === name)?.runs ?? 0),
			}))
			.filter(({runs}) => runs > 0);
		const taskRuns = counts.reduce((sum, {runs}) => sum + runs, 0) / seconds;
		const wakeUps = (after.wakeUps - before.wakeUps) / seconds;
		t.log(
			`idle, per second: ${taskRuns.toFixed(1)} of ${IDLE_BUDGET.taskRuns} task runs, ${wakeUps.toFixed(1)} of ${IDLE_BUDGET.wakeUps} wake-ups`,
		);
		t.log(
			`idle, runs in ${seconds.toFixed(1)} s: ${counts.map(({name, runs}) => `${name} ${runs}`).join(', ')}`,
		);
		t.true(wakeUps > 0 && after.tasks.length > 0, 'wake-ups and tasks are counted');
		if (taskRuns <= IDLE_BUDGET.taskRuns && wakeUps <= IDLE_BUDGET.wakeUps) return true;
	}
	return false;
};

const waitForMirrors = async ({hosts}: Store): Promise<unknown> =>
	Promise.all(
		hosts.map(async host => readUntilMirrorServes(host, async () => host.readFile(`${ROOT}/${QUIET_FILE}`))),
	);

const applyUnchanged = async (t: ExecutionContext, store: Store): Promise<Measurement> =>
	measure(store, async () => {
		const startMs = performance.now();
		t.regex(
			await runHfsConfig(store.hosts[0]!, 'apply', SOURCE, `${ROOT}/tree`, '--yes'),
			/Nothing to change/,
		);
		return {operations: FILES, ms: (performance.now() - startMs) / FILES};
	});

/** Deploys a new copy of the tree on the first host, and counts the requests of the others. */
const deployCopy = async ({hosts}: Store, others: Store, name: string): Promise<Measurement> =>
	measure(others, async () => {
		await runHfsConfig(hosts[0]!, 'apply', SOURCE, `${ROOT}/${name}`, '--yes');
		for (const host of hosts)
			await waitFor(async () => (await host.exec(['test', '-e', `${MIRROR}/${name}`])).exitCode === 0, {
				what: `the mirror of ${host.name} has ${name}`,
			});
		return {operations: FILES, ms: 0};
	});

/** Lists all attributes of the entries in a directory, except for the size of directories, which depends on the brick. */
const listAttributes = async (host: Host, directory: string): Promise<string> =>
	host.shell(
		`cd "$1" && find . -printf '%p %M %n %U %G %i %A@ %T@ %C@' ! -type d -printf ' %s %b' , -printf '\\n' | sort`,
		[directory],
	);

/** Counts the read requests that a host's overlay serves during an action, and for one further file. */
const countOverlayReads = async (host: Host, action: () => Promise<void>): Promise<number> => {
	const fetchTotal = async (): Promise<number> =>
		Object.values(await fetchReadCounts(host)).reduce((sum, count) => sum + count);
	const before = await fetchTotal();
	await action();
	// The metrics are cached, so only a different total is certain to be from after the action.
	await host.readFile(`${ROOT}/${QUIET_FILE}`);
	await waitFor(async () => (await fetchTotal()) > before, {what: `${host.name} has counted a read`});
	return (await fetchTotal()) - before;
};

/** Starts `hfs_config lock` on each host, and returns once the first leads and the others wait. */
const startCandidates = async (hosts: readonly Host[]): Promise<AsyncDisposable> => {
	const candidates = new AsyncDisposableStack();
	const command = ['sh', '-c', 'echo leads; exec sleep 600'];
	for (const host of hosts) {
		const argv = ['node', hfsConfigPath, 'lock', `${ROOT}/work/leader`, '--', ...command];
		await candidates.use(await host.spawn(argv)).waitForOutput(/leads|waiting/);
	}
	return candidates;
};

/** Starts a follower of the directory `work` on each host. */
const startFollowers = async (hosts: readonly Host[]): Promise<AsyncDisposable> => {
	const followers = new AsyncDisposableStack();
	const command = ['node', hfsConfigPath];
	for (const host of hosts) {
		await host.shell(
			`"$@" grant create ${host.name} --read work | "$@" grant redeem --out /srv/grant`,
			command,
		);
		const follower = await host.spawn([...command, 'follow', '/srv/followed', '--grant', '/srv/grant']);
		await followers.use(follower).waitForOutput(/following/);
	}
	return followers;
};

const openStore = async (hosts: readonly Host[]): Promise<Store> => ({
	hosts,
	target: ROOT,
	takeRequests: await startRequestCounter(hosts),
});

nativeTest(
	[...LAB, 'gluster'],
	'reads, writes and background work stay within their request budgets',
	async t => {
		await using cluster = await Cluster.startServing(3, 3, {env: DEFAULT_TIMING});
		const exceeded: string[] = [];
		const check = async (name: keyof typeof BUDGETS, run: () => Promise<Measurement>): Promise<void> => {
			if (!(await isWithinBudget(t, name, run))) exceeded.push(name);
		};
		const store = await openStore(cluster.lab.hosts);
		await createTree(store, FILES);
		await cluster.host(1).run(['cp', '-rp', `${ROOT}/tree`, SOURCE]);
		const idle = delay(IDLE_AFTER_MS);
		// A mirror is quiet once no writer is announced, and its node has read all journals once more.
		for (const host of store.hosts)
			await waitFor(async () => (await fetchStatus(host)).mirror!.quiet, {
				what: `the mirror of ${host.name} is quiet`,
			});
		await idle;
		if (!(await isIdleWithinBudget(t, cluster, cluster.host(2)))) exceeded.push('idle');
		// Under a lease the overlay sends few requests too, so the budget alone would not show that it is bypassed.
		const reads = await countOverlayReads(cluster.host(1), async () =>
			check('unchanged apply', async () => applyUnchanged(t, store)),
		);
		t.log(`unchanged apply: ${reads} reads through the overlay`);
		if (reads >= FILES) exceeded.push('reads of apply through the overlay');
		const others = await openStore(cluster.lab.hosts.slice(1));
		let copies = 0;
		await check('mirroring a deployment', async () => deployCopy(store, others, `copy${++copies}`));
		const reader = cluster.host(2);
		const expected = await listAttributes(reader, `${await findPrivateMount(reader)}/copy1`);
		await readUntilMirrorServes(reader, async () =>
			t.is(await listAttributes(reader, `${ROOT}/copy1`), expected),
		);
		await waitForMirrors(store);
		await check('quiet reading', async () => readTree(store, FILES));
		await check('light reading', async () => readLightly(store, 2));
		{
			await using _candidates = await startCandidates(store.hosts);
			await check('waiting for a lock', async () =>
				measure(others, async () => delay(STANDBY_RUN_MS, {operations: 1, ms: 0})),
			);
		}
		await check('periodic overwrite', async () => overwritePeriodically(store, 2));
		for (const operation of BURSTS)
			await check(`burst of ${operation}`, async () => writeInBurst(store, operation, BURST_WRITES));
		// This RENAME_NOREPLACE would time out if the last burst had kept its lock on the directory's names.
		await cluster.host(2).run(['mv', '-n', `${ROOT}/work/file`, `${ROOT}/work/moved`]);
		t.true((await cluster.host(1).run(['ls', `${ROOT}/work`])).includes('moved'));
		await waitForMirrors(store);
		await withStatusWriters(store, async () =>
			check('reading under writers', async () => readTree(store, FILES)),
		);
		{
			await using _followers = await startFollowers(store.hosts);
			await check('periodic overwrite with followers', async () => overwritePeriodically(store, 2));
		}

		// The announcement of a node that was powered off must not cost anything in other directories either.
		await cluster.host(3).powerOff();
		const degraded = await openStore(cluster.lab.hosts.slice(0, 2));
		await updateStatusFiles(degraded, 0);
		await waitForMirrors(degraded);
		await withStatusWriters(degraded, async () =>
			check('reading under writers with a server down', async () => readTree(degraded, FILES)),
		);
		t.deepEqual(exceeded, []);
	},
);
