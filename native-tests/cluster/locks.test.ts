/**
 * File locks across server restarts and partitions: a lock has one holder, and a holder that loses it gets an error.
 */
import {type ExecutionContext} from 'ava';
import {type ClusterLocks} from '../../src/cluster/api/lock-holders.ts';
import {Cluster, runHfsConfig, ROOT, waitForSentinel} from '../support/cluster/cluster.ts';
import {ADMIN_ENV, createAdmin} from '../support/cluster/admin.ts';
import {readDocumentedCommands} from '../support/documents/documented.ts';
import {checkCommands} from '../support/documents/run-documented.ts';
import {Agent} from '../support/clients/agent.ts';
import {closeHistoryGaps} from '../support/cluster/history-gaps.ts';
import {type HostProcess} from '../support/lab/host-process.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {locksPath} from '../support/programs.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {bySize} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const KINDS = ['fcntl', 'fcntl-range', 'fcntl-shared', 'flock', 'flock-shared'];
const oneServer = sharedCluster(bySize({small: 3, full: 4}), 1);
const twoServers = sharedCluster(3, 2);
const threeServers = sharedCluster(3);
/** Number of the current test's directory. */
let directories = 0;

/** Returns the lock kinds for which a locks.py process has printed a line. */
const listReportedKinds = (locker: HostProcess): readonly string[] =>
	[
		...new Set(
			locker
				.output()
				.split('\n')
				.flatMap(line => KINDS.filter(kind => line.startsWith(`${kind} `))),
		),
	].sort();

const waitForAllKinds = async (locker: HostProcess, what: string): Promise<void> => {
	await waitFor(() => listReportedKinds(locker).length === KINDS.length, {what}).catch((error: unknown) => {
		throw new Error(`${String(error)}: ${locker.output()}`, {cause: error});
	});
};

/** Waits for the log line about the lost lock. The holder may get its error slightly earlier. */
const waitForLostLockLog = async (cluster: Cluster, host: Host): Promise<void> => {
	const isLogged = (): boolean =>
		cluster.readDaemonOutput(host).includes(`lost a lock on locks-${directories}/flock:`);
	await waitFor(isLogged, {what: 'the lost lock is logged'});
};

/** Asserts that the holder made no successful write after the contender got the lock. */
const checkNoOverlap = (t: ExecutionContext, holder: HostProcess, contender: HostProcess): void => {
	const firstTime = (locker: HostProcess, kind: string): number =>
		Number(new RegExp(`^${kind} \\w+ (\\S+)$`, 'm').exec(locker.output())?.[1] ?? Infinity);
	for (const kind of KINDS)
		t.true(
			firstTime(holder, kind) < firstTime(contender, kind),
			`${kind}: ${holder.output()}${contender.output().slice(0, 2000)}`,
		);
};

/**
 * Creates a directory for one test. Returns a function that starts locks.py in it; the process is killed when the test
 * ends.
 */
const createLockerFactory = async (t: ExecutionContext, creator: Host) => {
	const directory = `${ROOT}/locks-${++directories}`;
	await creator.run(['mkdir', directory]);
	return async (host: Host, mode: string, ...more: readonly string[]): Promise<HostProcess> => {
		const locker = await host.spawn(['python3', locksPath, mode, directory, ...more]);
		t.teardown(async () => locker[Symbol.asyncDispose]());
		await locker.waitForOutput(/^(held|tries|waiting)$/m);
		return locker;
	};
};

/** Starts a shell script in the test's directory, with `hfs_config` in its PATH. It is killed when the test ends. */
const startScript = async (t: ExecutionContext, host: Host, script: string): Promise<HostProcess> => {
	await createAdmin(host);
	const started = await host.spawn(['sh', '-c', `cd ${ROOT}/locks-${directories}\n${script}`], ADMIN_ENV);
	t.teardown(async () => started[Symbol.asyncDispose]());
	return started;
};

/** Starts `hfs_config lock` with a command that ignores SIGTERM, and prints the time while it runs. */
const startCandidate = async (t: ExecutionContext, host: Host): Promise<HostProcess> =>
	startScript(
		t,
		host,
		`exec hfs_config lock leader -- sh -c 'trap "" TERM; while date "+leads %s.%N"; do sleep 0.2; done'`,
	);

const listLeadingTimes = (candidate: HostProcess): number[] =>
	[...candidate.output().matchAll(/^leads (\S+)$/gm)].map(([, time]) => Number(time));

/** Runs `disturb` while `host` is the leader, and asserts that it stays the leader. */
const checkLeaderStays = async (
	t: ExecutionContext,
	host: Host,
	disturb: () => Promise<unknown>,
): Promise<void> => {
	await host.run(['mkdir', `${ROOT}/locks-${++directories}`]);
	const leader = await startCandidate(t, host);
	await leader.waitForOutput(/leads/);
	await disturb();
	t.true(leader.running(), leader.output());
	t.notRegex(leader.output(), /hfs_config/);
};

/** Each line changes another file than the locked one. The last one uses a descriptor from before the loss. */
const CHANGES = [
	'echo 2 >data',
	'touch new',
	'mkdir directory',
	'mv data moved',
	'rm data',
	'chmod 600 data',
	'setsid sh -c "ln data link" 9>&-',
	'hfs_config apply /srv/source $PWD/applied --yes',
	'/bin/echo 2 >&8',
];

/** Takes a lock, and tries all CHANGES once /run/continue exists. Then closes the lock file, and writes again. */
const CRITICAL_SECTION = `mkdir -p /srv/source; echo 1 >/srv/source/f; echo 1 >data
exec 8>>data 9>>section; flock 9; echo held
until [ -e /run/continue ]; do sleep 0.1; done; rm /run/continue
${CHANGES.map(change => `${change} && echo succeeded`).join('\n')}
echo tried; until [ -e /run/continue ]; do sleep 0.1; done; rm /run/continue
exec 9>&-; echo 3 >after && echo unlocked`;

/**
 * Restarts a brick as a rolling upgrade does: only from a healthy state, and waits until the node is healthy again.
 */
const restartBrick = async (host: Host): Promise<void> => {
	// If the node were still degraded by the previous restart, that could be mistaken for this one.
	await waitForSentinel(host, 'healthy', true);
	host.kill(host.processes('--process-name brick')[0]!.pid);
	await waitForSentinel(host, 'healthy', false);
	await waitForSentinel(host, 'healthy', true);
};

/**
 * Asserts that the holder lost no lock and that no other process got one.
 * @param when Describes the preceding event, for the assertion message.
 * @param log Output of the holder's hekafsd, which may explain a lost lock.
 */
const checkLocksUnchanged = (
	t: ExecutionContext,
	when: string,
	{holder, others, log}: {holder: HostProcess; others: readonly HostProcess[]; log: string},
): void => {
	t.deepEqual(listReportedKinds(holder), [], `the holder was not notified ${when}: ${log.slice(-4000)}`);
	for (const other of others) t.deepEqual(listReportedKinds(other), [], `no process held a lock ${when}`);
};

const checkRollingRestart = async (
	t: ExecutionContext,
	cluster: Cluster,
	restarted: readonly Host[],
): Promise<void> => {
	const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
	const start = await createLockerFactory(t, h1);
	const holder = await start(h1, 'hold');
	const contenders = await Promise.all(
		bySize({small: [h3], full: [h2, h3]}).map(async host => start(host, 'rival')),
	);
	const waiting = [await start(h2, 'wait', 'flock'), await start(h3, 'wait', 'fcntl')];
	for (const host of restarted) {
		await restartBrick(host);
		const others = [...contenders, ...waiting];
		checkLocksUnchanged(t, `when ${host.name} was restarted`, {
			holder,
			others,
			log: cluster.readDaemonOutput(h1),
		});
	}
	holder.signal('SIGKILL');
	for (const contender of contenders)
		await waitForAllKinds(contender, 'a contender gets the locks of a dead holder');
	for (const other of waiting) t.is(await other.exited, 0, other.output());
};

soakTest(NEEDS, 'locks survive changes of the server set', async t => {
	const cluster = await oneServer(t);
	const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
	const [lastToServe, client] = cluster.lab.hosts.slice(-2) as [Host, Host];
	const start = await createLockerFactory(t, h1);
	const holder = await start(client, 'hold');
	const contenders = [await start(h1, 'rival'), await start(lastToServe, 'rival')];
	for (const [host, command] of [
		[h2, 'serve'],
		...bySize({small: [], full: [[h3, 'serve'] as const]}),
		[h2, 'retire'],
		...bySize({small: [], full: [[h3, 'retire'] as const]}),
	] as const) {
		await runHfsConfig(host, command);
		checkLocksUnchanged(t, `after ${command} on ${host.name}`, {
			holder,
			others: contenders,
			log: cluster.readDaemonOutput(client),
		});
	}
	holder.signal('SIGKILL');
	for (const contender of contenders)
		await waitForAllKinds(contender, 'a contender gets the locks of a dead holder');
});

soakTest(
	NEEDS,
	'a node that follows a server set change too late reports lost locks to the holder',
	async t => {
		const cluster = await oneServer(t);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		const start = await createLockerFactory(t, h1);
		const holder = await start(h3, 'hold');
		const contender = await start(h1, 'rival');
		cluster.daemon(h3).signal('SIGSTOP');
		await runHfsConfig(h2, 'serve');
		await waitForAllKinds(contender, 'others get the locks');
		contender.signal('SIGKILL');
		t.is(await contender.exited, null);
		cluster.daemon(h3).signal('SIGCONT');
		await waitForAllKinds(holder, 'the holder is notified');
		checkNoOverlap(t, holder, contender);
		await waitForLostLockLog(cluster, h3);
	},
);

soakTest(
	NEEDS,
	'a node that was partitioned before a server set change reports lost locks, even if it follows in time',
	async t => {
		await using cluster = await Cluster.startServing(3, 1);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		const start = await createLockerFactory(t, h1);
		const holder = await start(h3, 'hold');
		const contender = await start(h1, 'rival');
		await h3.partition();
		await waitForAllKinds(contender, 'others get the locks');
		contender.signal('SIGKILL');
		t.is(await contender.exited, null);
		const serving = runHfsConfig(h2, 'serve');
		// Any later, and the file that marks the lock grace period would be gone.
		const hasSwitched = (): boolean => cluster.readDaemonOutput(h1).includes('in use, epoch 2');
		await Promise.race([serving, waitFor(hasSwitched, {what: 'the first node follows'})]);
		await h3.healNet();
		await Promise.all([serving, waitForAllKinds(holder, 'the holder is notified')]);
		checkNoOverlap(t, holder, contender);
	},
);

soakTest(NEEDS, 'locks survive a rolling restart of two servers', async t => {
	const cluster = await twoServers(t);
	// The third node had not joined yet when the second began to serve.
	const held = await cluster.host(1).shell('cd /var/lib/hekafs/bricks/*/.hekafs && ls -d keep-loc* || true');
	t.is(held, '', 'new locks are granted at once');
	await checkRollingRestart(
		t,
		cluster,
		bySize({small: [1, 2], full: [1, 2, 1]}).map(number => cluster.host(number)),
	);
});

soakTest(
	NEEDS,
	'restarting the first of two servers while the second is down reports lost locks to the holder',
	async t => {
		const cluster = await twoServers(t);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		const start = await createLockerFactory(t, h1);
		const holder = await start(h3, 'hold');
		const contender = await start(h1, 'rival');
		await h2.powerOff();
		await waitForSentinel(h3, 'degraded', true);
		t.deepEqual(
			[...listReportedKinds(holder), ...listReportedKinds(contender)],
			[],
			'the first server knows the locks',
		);
		h1.kill(h1.processes('--process-name brick')[0]!.pid);
		await waitForAllKinds(holder, 'the holder is notified');
		checkNoOverlap(t, holder, contender);
	},
);

nativeTest(NEEDS, 'a partitioned node reports lost locks to the holder', async t => {
	const cluster = await threeServers(t);
	const [h1, h2] = [cluster.host(1), cluster.host(2)];
	const start = await createLockerFactory(t, h1);
	const holder = await start(h1, 'hold');
	const contender = await start(h2, 'rival');
	const [section, leader] = [await startScript(t, h1, CRITICAL_SECTION), await startCandidate(t, h1)];
	await Promise.all([section.waitForOutput(/held/), leader.waitForOutput(/leads/)]);
	const standby = await startCandidate(t, h2);
	await h1.partition();
	await waitForAllKinds(contender, 'others get the locks');
	await standby.waitForOutput(/on h1 has not released the lock/);
	await standby.waitForOutput(/leads/);
	await h1.healNet();
	t.is(await leader.exited, 6, leader.output());
	t.true(listLeadingTimes(leader).at(-1)! < listLeadingTimes(standby)[0]!, 'one leader at a time');
	await waitForAllKinds(holder, 'the holder is notified');
	checkNoOverlap(t, holder, contender);
	t.regex(holder.output(), /^flock EBADFD /m);
	await waitForLostLockLog(cluster, h1);

	const directory = `${ROOT}/locks-${directories}`;
	await waitForSentinel(h1, 'writable', true);
	await h1.run(['touch', '/run/continue']);
	await section.waitForOutput(/tried/);
	t.notRegex(section.output(), /succeeded/);
	t.is(
		section.output().match(/bad state|the lock on \S+ was lost/g)?.length,
		CHANGES.length,
		section.output(),
	);
	// Other processes can write, even with the lock file open.
	await h1.shell(`cd ${directory}; exec 9<section; echo 1 >other; touch /run/continue`);
	await section.waitForOutput(/unlocked/);
	t.is(await h2.shell(`cd ${directory}; cat data after; ls -d applied new link 2>&- || :`), '1\n3\n');
});

nativeTest(NEEDS, 'locks and open replaced files survive a rolling restart of three servers', async t => {
	const cluster = await threeServers(t);
	const [h1, h2] = [cluster.host(1), cluster.host(2)];
	await using reader = new Agent(h2.namespaces.enter, ROOT);
	await reader.run('create', 'replaced', 'old');
	await reader.run('open', 'f', 'replaced', 'rw');
	await closeHistoryGaps(h1);
	await h1.run(['sed', '-i', 's/old/new/', `${ROOT}/replaced`]);
	await checkLeaderStays(t, h1, async () =>
		checkRollingRestart(
			t,
			cluster,
			bySize({small: [1, 2, 3], full: [1, 2, 3, 1]}).map(number => cluster.host(number)),
		),
	);
	t.deepEqual(await reader.call('pread', 'f', 0), {value: 'old'});
	t.deepEqual(await reader.call('fstat', 'f'), {value: {mode: '-rw-r--r--', size: 3, nlink: 0}});
	t.deepEqual(await reader.call('pwrite', 'f', 0, 'lost'), {errno: 'ESTALE'});
});

nativeTest(NEEDS, 'the cron job of the guide runs on one node only', async t => {
	const cluster = await threeServers(t);
	const [h1, h2] = [await createAdmin(cluster.host(1)), await createAdmin(cluster.host(2))];
	await checkCommands(t, readDocumentedCommands('docs/guides/LEADER.md'), name => (name === 'h1' ? h1 : h2));
});

soakTest(NEEDS, 'a remount keeps the locks of the node', async t => {
	const cluster = await threeServers(t);
	const [h1, h2] = [cluster.host(1), cluster.host(2)];
	const start = await createLockerFactory(t, h1);
	const holder = await start(h1, 'hold');
	for (const when of ['after the first remount', 'after the second remount']) {
		await runHfsConfig(h1, 'remount');
		await waitForSentinel(h1, 'healthy', true);
		const contender = await h2.exec(['flock', '-ns', `${ROOT}/locks-${directories}/flock`, 'true']);
		t.is(contender.exitCode, 1, when);
		checkLocksUnchanged(t, when, {holder, others: [], log: cluster.readDaemonOutput(h1)});
		t.false(cluster.readDaemonOutput(h1).includes(`locks-${directories}/flock`), `no loss is logged ${when}`);
	}
});

nativeTest(
	NEEDS,
	'hfs_config locks lists holders and waiters of all nodes, and names an unresponsive node',
	async t => {
		const cluster = await threeServers(t);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		const start = await createLockerFactory(t, h1);
		const directory = `locks-${directories}`;
		const list = async (path: string): Promise<string[]> =>
			(JSON.parse(await runHfsConfig(h1, 'locks', '--json', path)) as ClusterLocks).locks.map(
				lock =>
					`${lock.path} ${lock.node} ${lock.kind} ${lock.mode} ${lock.state} ${lock.command} ${lock.user}`,
			);
		await start(h2, 'hold');
		t.deepEqual(await list(directory), [
			`${directory}/fcntl h2 posix exclusive held python3 root`,
			`${directory}/fcntl-range h2 posix exclusive held python3 root`,
			`${directory}/fcntl-shared h2 posix shared held python3 root`,
			`${directory}/flock h2 flock exclusive held python3 root`,
			`${directory}/flock-shared h2 flock shared held python3 root`,
		]);

		// As in hekafs(7): flock(1) exits at once, and the shell holds the lock.
		const file = `${ROOT}/${directory}/script`;
		await h1.shell(`touch ${file} && chmod 644 ${file}`);
		const script = `exec 9<${file} && flock 9 && echo "held $$" && exec sleep 600`;
		const holder = await h2.spawn([
			'setpriv',
			'--reuid=65534',
			'--regid=65534',
			'--clear-groups',
			'sh',
			'-c',
			script,
		]);
		t.teardown(async () => holder[Symbol.asyncDispose]());
		await holder.waitForOutput(/^held \d+$/m);
		const pid = /^held (\d+)$/m.exec(holder.output())![1]!;
		const waiter = await h1.spawn(['flock', file, 'true']);
		t.teardown(async () => waiter[Symbol.asyncDispose]());
		const expected = [
			`${directory}/script h2 flock exclusive held sleep nobody`,
			`${directory}/script h1 flock exclusive waiting flock root`,
		];
		await waitFor(async () => (await list(file)).join() === expected.join(), {what: expected.join(', ')});

		cluster.daemon(h3).signal('SIGSTOP');
		const partial = await h1.hfs(['locks', file]).finally(() => cluster.daemon(h3).signal('SIGCONT'));
		t.is(partial.exitCode, 3);
		t.regex(partial.stdout, new RegExp(`/script +h2 +flock +exclusive +held +${pid} +sleep +nobody$`, 'm'));
		t.regex(partial.stderr, /^Could not list the locks on h3: .*did not respond/m);

		holder.signal('SIGKILL');
		t.is(await waiter.exited, 0);
		await waitFor(async () => (await list(file)).length === 0, {what: 'released locks are not listed'});
	},
);

for (const isRestarted of [true, false])
	soakTest(
		NEEDS,
		`a standby starts if the leader's hekafsd hangs, and is ${isRestarted ? 'then' : 'never'} restarted`,
		async t => {
			const cluster = await threeServers(t);
			const [h1, h2] = [cluster.host(1), cluster.host(2)];
			await h1.run(['mkdir', `${ROOT}/locks-${++directories}`]);
			const leader = await startCandidate(t, h1);
			await leader.waitForOutput(/leads/);
			const standby = await startCandidate(t, h2);
			await standby.waitForOutput(/is locked; waiting/);
			const hungAt = Date.now() / 1000;
			cluster.daemon(h1).signal('SIGSTOP');
			await waitFor(() => cluster.readDaemonOutput(h1).includes('killing it'), {
				what: 'the hung hekafsd is killed',
			});
			if (isRestarted) await cluster.start(h1);
			await standby.waitForOutput(/leads/);
			t.log(`the standby started after ${Math.round(listLeadingTimes(standby)[0]! - hungAt)} s`);
			t.is(await leader.exited, 6, leader.output());
			t.true(listLeadingTimes(leader).at(-1)! < listLeadingTimes(standby)[0]!, 'one leader at a time');
		},
	);

soakTest(
	NEEDS,
	'a leader stays through a remount, a hung server, a lost server and its retirement',
	async t => {
		const cluster = await threeServers(t);
		const [h1, h3] = [cluster.host(1), cluster.host(3)];
		await checkLeaderStays(t, h1, async () => {
			await runHfsConfig(h1, 'remount');
			{
				using _frozen = h3.freeze();
				await waitForSentinel(h1, 'degraded', true);
				await h1.run(['touch', `${ROOT}/locks-${directories}/written`]);
			}
			for (const host of cluster.lab.hosts) await waitForSentinel(host, 'healthy', true);
			await h3.powerOff();
			await waitForSentinel(h1, 'degraded', true);
			await runHfsConfig(h1, 'retire', 'h3');
			// No lock is granted until the grace period has ended, which takes longer than the leader's lease.
			await h1.run(['flock', `${ROOT}/locks-${directories}/written`, 'true']);
		});
	},
);
