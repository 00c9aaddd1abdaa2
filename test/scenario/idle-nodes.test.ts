/** Simulation: in a large cluster, idle nodes switch to a new server set one after another (ADR-0082). */
import test from 'ava';
import {type Daemon} from '../support/simulated-daemon.ts';
import {SimulatedRun} from '../support/simulated-run.ts';
import {EPOCH} from '../support/founded-cluster.ts';
import {setOf} from '../support/sets.ts';

const RETIRE = {kind: 'retire', node: 3, subject: 3} as const;
/** In the simulation, even-numbered nodes have no users. Node 2 is a config server, so it is never idle. */
const IDLE = [4, 6, 8, 10];

const calm = async (nodes = 10): Promise<SimulatedRun> => {
	const run = new SimulatedRun({nodes, seed: 1, servers: [1, 2, 3]});
	await run.rest();
	await run.pass(10_000);
	return run;
};

const hasFollowed = ({overlay}: Daemon): boolean => overlay?.set.epoch === EPOCH + 1;

/** The nodes that still use the old set. */
const behind = ({cluster}: SimulatedRun): readonly number[] =>
	cluster.machines.map(({number}) => number).filter(number => !hasFollowed(cluster.daemon(number)));

const use = ({node}: Daemon): void => void Object.assign(node.ports.overlay, {idleForMs: () => 0});

test('idle nodes wait behind a closed gate, start no threads, and then switch one at a time', async t => {
	const run = await calm();
	const idle = IDLE.map(number => run.cluster.daemon(number));
	let threads = 0;
	let counts = 0;
	for (const {ports} of idle.map(({node}) => node)) {
		const expect = (wanted: boolean): void => void (threads += Number(wanted));
		Object.assign(ports.overlay, {expect, makeReady: async () => Promise.resolve(threads++)});
		const countHeals = ports.bricks.countHeals.bind(ports.bricks);
		ports.bricks.countHeals = async (...what) => countHeals(...what).finally(() => counts++);
	}
	await run.require(RETIRE);
	t.deepEqual(behind(run), IDLE);
	t.is(threads, 0);
	for (const {gate, loop} of idle) {
		t.is(gate.state, 'switching');
		t.regex(loop.decision.reasons[0]!.text, /this node is idle and switches over within \d+ s/);
	}
	const times: number[] = [];
	for (let left = IDLE.length - 1; left >= 0; left--) {
		await run.pass(20_000, () => behind(run).length === left);
		times.push(run.cluster.clock.now());
	}
	t.deepEqual(behind(run), []);
	t.true(
		times.every((ms, i) => i === 0 || ms - times[i - 1]! >= 500),
		times.join(' '),
	);
	await run.pass(5000);
	t.deepEqual(
		idle.map(({loop}) => loop.decision.health),
		idle.map(() => 'healthy'),
	);
	t.is(counts, 0, 'only the servers count heals');
	await run.rest();
});

test('a deferred node is degraded while the servers heal, and counts heals only once it is used', async t => {
	const run = await calm();
	for (const number of [1, 2, 10])
		run.cluster.daemon(number).node.ports.bricks.countHeals = async set =>
			Promise.resolve({pending: set.epoch > EPOCH ? 7 : 0, splitBrain: 0, unreachable: 0});
	const late = run.cluster.daemon(10);
	void run.begin(RETIRE);
	await run.pass(30_000, () => hasFollowed(late));
	await run.pass(30_000, () => late.loop.decision.health === 'healthy');
	t.is(late.loop.decision.health, 'degraded');
	t.is(late.loop.heals, undefined);
	t.true(late.loop.isCalm);
	use(late);
	await run.pass(5000);
	t.is(late.loop.heals?.pending, 7);
});

test('an idle node switches immediately when it is used, monitored or sent a command', async t => {
	const run = await calm();
	void run.begin(RETIRE);
	await run.pass(20_000, () => hasFollowed(run.cluster.daemon(1)));
	// One round of discovery.
	await run.pass(2100);
	use(run.cluster.daemon(10));
	void run.cluster.daemon(8).loop.turnNow();
	run.cluster.daemon(6).loop.resume();
	await run.pass(700);
	t.deepEqual(behind(run), [4]);
});

test('a node that is used during the change switches as soon as a server has the new set, without a notification', async t => {
	const run = await calm();
	const used = run.cluster.daemon(10);
	// The change never finishes, so it stays in the status reports.
	run.cluster.fateOf = (_from, _to, {kind}) => (kind === 'adopt' ? {delayMs: 30_000} : 'delivered');
	void run.begin(RETIRE);
	await run.pass(10_000, () => used.node.switching.isDeferred);
	use(used);
	await run.pass(5000, () => hasFollowed(used));
	t.true(hasFollowed(used));
});

test('the first user of a deferred node gets the full write wait, however long the node has deferred', async t => {
	const run = await calm();
	const {node, gate} = run.cluster.daemon(10);
	const {clock} = run.cluster;
	let anewMs = 0;
	gate.waitAnew = () => void (anewMs = clock.now());
	let copies = 0;
	Object.assign(node.ports.overlay, {serveCopy: () => copies++});
	t.true(node.defer(setOf(EPOCH + 1, [1, 2]), 'a change', 60_000));
	run.cluster.fateOf = (_from, to) => (to === node.self ? 'lost' : 'delivered');
	await run.require(RETIRE);
	await run.pass(40_000);
	t.true(clock.now() - anewMs <= 500, 'a write would be refused immediately');
	use(run.cluster.daemon(10));
	await run.pass(1000);
	t.deepEqual(behind(run), []);
	t.is(copies, 0, 'the mirror lacks the writes made since the change');
});

test('nodes with locks, watchers or hooks never defer, nor does any node of a cluster of eight', async t => {
	const run = await calm();
	Object.assign(run.cluster.daemon(4).node.ports.overlay, {hasLocks: () => true});
	Object.assign(run.cluster.daemon(6).node.ports, {isListening: () => true});
	await run.require(RETIRE);
	t.deepEqual(behind(run), [8, 10]);
	const small = await calm(8);
	await small.require(RETIRE);
	t.deepEqual(behind(small), []);
});

test('a deferring node does not keep other nodes from becoming healthy', async t => {
	const run = await calm();
	const {node, peers} = run.cluster.daemon(10);
	void run.begin(RETIRE);
	await run.pass(10_000, () => node.switching.isDeferred);
	t.true(node.changing);
	await t.notThrowsAsync(peers.locks({set: setOf(EPOCH, [1, 2, 3]), reason: ''}));
});

for (const step of ['closeGate', 'startBricks', 'decide', 'writeRecord', 'adopt'])
	test(`the cluster converges if the coordinator is killed at ${step}`, async t => {
		const run = await calm();
		let deferring = 0;
		run.cluster.onLog = (daemon, text) => {
			if (!text.includes(`, ${step}: `) || daemon.machine.number !== 3 || deferring > 0) return;
			deferring = IDLE.filter(number => run.cluster.daemon(number).node.switching.isDeferred).length;
			daemon.crash();
		};
		await run.request(RETIRE);
		t.is(deferring, IDLE.length);
		await run.settled();
		await run.rest();
	});
