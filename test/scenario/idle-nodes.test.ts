/** Simulation: in a large cluster, idle nodes switch to a new server set one after another. */
import test from 'ava';
import {times} from '../../src/system/times.ts';
import {type SimulatedDaemon} from '../support/simulated-daemon.ts';
import {SimulatedRun} from '../support/simulated-run.ts';
import {EPOCH} from '../support/seeded-cluster.ts';
import {setOf} from '../support/sets.ts';

const RETIRE = {kind: 'retire', node: 3, subject: 3} as const;
/** In the simulation, even-numbered nodes have no users. Node 2 is a config server, so it is never idle. */
const IDLE = [4, 6, 8, 10];

const startSteadyCluster = async (nodes = 10): Promise<SimulatedRun> => {
	const run = new SimulatedRun({nodes, seed: 1, servers: [1, 2, 3]});
	await run.awaitConvergence();
	await run.advance(10_000);
	return run;
};

const hasSwitched = ({overlay}: SimulatedDaemon): boolean => overlay?.set.epoch === EPOCH + 1;

/** The nodes that still use the old set. */
const nodesOnOldSet = ({cluster}: SimulatedRun): readonly number[] =>
	cluster.machines.map(({number}) => number).filter(number => !hasSwitched(cluster.daemon(number)));

const markInUse = ({node}: SimulatedDaemon): void =>
	void Object.assign(node.ports.overlay, {idleForMs: () => 0});

test('idle nodes wait behind a closed gate, start no threads, and then switch one at a time', async t => {
	const run = await startSteadyCluster();
	const idle = IDLE.map(number => run.cluster.daemon(number));
	let threads = 0;
	let counts = 0;
	for (const {ports} of idle.map(({node}) => node)) {
		const expect = (wanted: boolean): void => void (threads += Number(wanted));
		Object.assign(ports.overlay, {expect, prepareGeneration: async () => Promise.resolve(threads++)});
		const countHeals = ports.bricks.countHeals.bind(ports.bricks);
		ports.bricks.countHeals = async (...what) => countHeals(...what).finally(() => counts++);
	}
	await run.require(RETIRE);
	t.deepEqual(nodesOnOldSet(run), IDLE);
	t.is(threads, 0);
	for (const {gate, loop, node} of idle) {
		t.false(await node.current!.alive(), 'a fenced client would keep reconnecting');
		t.is(gate.state, 'switching');
		t.regex(loop.decision.reasons[0]!.text, /this node is idle and switches over within \d+ s/);
	}
	const switchedAtMs: number[] = [];
	for (let remaining = IDLE.length - 1; remaining >= 0; remaining--) {
		await run.advance(20_000, () => nodesOnOldSet(run).length === remaining);
		switchedAtMs.push(run.cluster.clock.now());
	}
	t.deepEqual(nodesOnOldSet(run), []);
	t.true(
		switchedAtMs.every((ms, i) => i === 0 || ms - switchedAtMs[i - 1]! >= 500),
		switchedAtMs.join(' '),
	);
	await run.advance(5000);
	t.deepEqual(
		idle.map(({loop}) => loop.decision.health),
		idle.map(() => 'healthy'),
	);
	t.is(counts, 0, 'only the servers count heals');
	await run.awaitConvergence();
});

test('a deferred node is degraded while the servers heal, and counts heals only once it is used', async t => {
	const run = await startSteadyCluster();
	for (const number of [1, 2, 10])
		run.cluster.daemon(number).node.ports.bricks.countHeals = async set =>
			Promise.resolve({pending: set.epoch > EPOCH ? 7 : 0, splitBrain: 0, unreachable: 0});
	const deferred = run.cluster.daemon(10);
	void run.begin(RETIRE);
	await run.advance(30_000, () => hasSwitched(deferred));
	await run.advance(30_000, () => deferred.loop.decision.health === 'healthy');
	t.is(deferred.loop.decision.health, 'degraded');
	t.is(deferred.loop.heals, undefined);
	t.true(deferred.loop.isSteady);
	markInUse(deferred);
	await run.advance(5000);
	t.is(deferred.loop.heals?.pending, 7);
});

test('an idle node switches immediately when it is used, monitored or sent a command', async t => {
	const run = await startSteadyCluster();
	void run.begin(RETIRE);
	await run.advance(20_000, () => hasSwitched(run.cluster.daemon(1)));
	// One round of discovery.
	await run.advance(2100);
	markInUse(run.cluster.daemon(10));
	void run.cluster.daemon(8).loop.tickNow();
	run.cluster.daemon(6).loop.resume();
	await run.advance(700);
	t.deepEqual(nodesOnOldSet(run), [4]);
});

test('a node that is used during the change switches as soon as a server has the new set, without a notification', async t => {
	const run = await startSteadyCluster();
	const used = run.cluster.daemon(10);
	// The change never finishes, so it stays in the status reports.
	run.cluster.deliveryOf = (_from, _to, {kind}) => (kind === 'adopt' ? {delayMs: 30_000} : 'delivered');
	void run.begin(RETIRE);
	await run.advance(10_000, () => used.node.switching.isDeferred);
	markInUse(used);
	await run.advance(10_000, () => hasSwitched(run.cluster.daemon(3)));
	await run.advance(5000, () => hasSwitched(used));
	t.true(hasSwitched(used));
});

test('the first user of a deferred node gets the full write wait, however long the node has deferred', async t => {
	const run = await startSteadyCluster();
	const {node, gate} = run.cluster.daemon(10);
	const {clock} = run.cluster;
	let waitRestartedMs = 0;
	gate.restartWait = () => void (waitRestartedMs = clock.now());
	let copies = 0;
	Object.assign(node.ports.overlay, {serveMirror: () => copies++});
	t.true(node.defer(setOf(EPOCH + 1, [1, 2]), 'a change', 60_000));
	run.cluster.deliveryOf = (_from, to) => (to === node.self ? 'lost' : 'delivered');
	await run.require(RETIRE);
	await run.advance(40_000);
	t.true(clock.now() - waitRestartedMs <= 500, 'a write would be refused immediately');
	markInUse(run.cluster.daemon(10));
	await run.advance(1000);
	t.deepEqual(nodesOnOldSet(run), []);
	t.is(copies, 0, 'the mirror lacks the writes made since the change');
});

test('nodes with locks, watchers or hooks never defer, nor does any node of a cluster of eight', async t => {
	const run = await startSteadyCluster();
	Object.assign(run.cluster.daemon(4).node.ports.overlay, {hasLocks: () => true});
	Object.assign(run.cluster.daemon(6).node.ports, {hasOtherUsers: () => true});
	await run.require(RETIRE);
	t.deepEqual(nodesOnOldSet(run), [8, 10]);
	const small = await startSteadyCluster(8);
	await small.require(RETIRE);
	t.deepEqual(nodesOnOldSet(small), []);
});

test('a deferring node does not keep other nodes from becoming healthy', async t => {
	const run = await startSteadyCluster();
	const {node, peers} = run.cluster.daemon(10);
	void run.begin(RETIRE);
	await run.advance(10_000, () => node.switching.isDeferred);
	t.true(node.changing);
	await t.notThrowsAsync(peers.locks({set: setOf(EPOCH, [1, 2, 3]), reason: ''}));
});

for (const step of ['closeGate', 'startBricks', 'decide', 'writeRecord', 'adopt'])
	test(`the cluster converges if the coordinator is killed at ${step}`, async t => {
		const run = await startSteadyCluster();
		let deferring = 0;
		run.cluster.onLog = (daemon, text) => {
			if (!text.includes(`, ${step}: `) || daemon.machine.number !== 3 || deferring > 0) return;
			deferring = IDLE.filter(number => run.cluster.daemon(number).node.switching.isDeferred).length;
			daemon.crash();
		};
		await run.request(RETIRE);
		t.is(deferring, IDLE.length);
		await run.awaitRecovery();
		await run.awaitConvergence();
	});

test('a deferred node mounts its former set again if the change does not take place', async t => {
	const run = await startSteadyCluster();
	const used = run.cluster.daemon(10);
	t.true(used.node.defer(setOf(EPOCH + 1, [1, 2]), 'a change', 60_000));
	markInUse(used);
	await run.advance(8000);
	t.like(used.gate.view(), {state: 'open', epoch: EPOCH});
});

test('a healthy server inspects its processes only after a probe, and still restarts its brick in one tick', async t => {
	const run = await startSteadyCluster(3);
	const {bricks} = run.cluster.daemon(1).node.ports;
	const isRunning = bricks.isRunning.bind(bricks);
	let inspections = 0;
	bricks.isRunning = async (...what) => isRunning(...what).finally(() => inspections++);
	const probes = 10;
	await run.advance(probes * times.idleProbeMs);
	t.true(inspections > 0 && inspections <= probes + 2, `${inspections} inspections`);
	const before = inspections;
	await run.advance(times.idleProbeMs, () => inspections > before);
	const start = bricks.start.bind(bricks);
	let starts = 0;
	bricks.start = async (...what) => {
		starts++;
		return start(...what);
	};
	run.cluster.killBrick(1);
	await run.advance(times.tickMs + times.busyTickMs);
	t.is(starts, 1);
	await run.awaitConvergence();
});
