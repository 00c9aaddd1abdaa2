/** Tests how often a node without users runs its background work. */
import test from 'ava';
import {SimulatedRun} from '../../support/simulated-run.ts';
import {times} from '../../../src/system/times.ts';

test('slows background work on an unused node, except work that a server does for the cluster', async t => {
	const run = new SimulatedRun({nodes: 3, seed: 1, servers: [1]});
	await run.awaitConvergence();
	await run.advance(60_000);
	const intervalOn = (number: number, idleForMs: number): number => {
		const {node} = run.cluster.daemon(number);
		Object.assign(node.ports.overlay, {idleForMs: () => idleForMs});
		return node.scaleInterval(1000);
	};
	t.is(intervalOn(2, 60_000), 3000);
	t.is(intervalOn(2, 10_000), 1000, 'a health check every ten seconds');
	t.is(intervalOn(1, 60_000), 3000);
	t.is(run.cluster.daemon(1).node.scaleInterval(1000, 'the cluster'), 1000);
	t.is(run.cluster.daemon(2).node.scaleInterval(1000, 'the cluster'), 1000, 'it was used ten seconds ago');
	Object.assign(run.cluster.daemon(2).node.ports, {hasOtherUsers: () => true});
	t.is(intervalOn(2, 60_000), 1000, 'a watcher or a hook waits for changes');
});

test('probes the mount and checks the brick in every third tick on a healthy config server', async t => {
	const run = new SimulatedRun({nodes: 2, seed: 1, servers: [1, 2]});
	await run.awaitConvergence();
	await run.advance(60_000);
	/** The simulation gives users to the first node only. */
	const counts = [1, 2].map(number => {
		const {ports, current} = run.cluster.daemon(number).node;
		const count = {brick: 0, mount: 0};
		const [running, up] = [ports.bricks.isRunning.bind(ports.bricks), current!.up.bind(current)];
		ports.bricks.isRunning = async (...args) => (count.brick++, running(...args));
		Object.assign(current!, {up: async () => (count.mount++, up())});
		// The simulation's discovery would add ticks.
		run.cluster.daemon(number).loop.onDiscovery = () => undefined;
		return count;
	});
	await run.advance(60_000);
	t.deepEqual(
		counts
			.flatMap(({brick, mount}) => [brick, mount])
			.map(count => Math.round(60_000 / times.tickMs / count)),
		[3, 3, 3, 3],
	);
	const {node} = run.cluster.daemon(2);
	t.is(node.clusterSize, 2);
	node.ports.gate.set({...node.ports.gate.view(), degraded: true});
	t.is(node.scaleInterval(1000), 1000, 'not while degraded');
});

test('counts no heals while the indices of all config servers are empty', async t => {
	const run = new SimulatedRun({nodes: 3, seed: 1, servers: [1, 2]});
	await run.awaitConvergence();
	await run.advance(60_000);
	const counts = [0, 0, 0];
	let pending = 0;
	for (const i of counts.keys())
		Object.assign(run.cluster.daemon(i + 1).node.ports.bricks, {
			countHeals: async () => {
				counts[i]!++;
				return Promise.resolve({pending, splitBrain: 0, unreachable: 0});
			},
		});
	await run.advance(300_000);
	t.deepEqual(counts, [0, 0, 0]);
	const controllerOn = (number: number) => run.cluster.daemon(number).loop;
	t.is(controllerOn(3).decision.health, 'healthy');
	pending = 7;
	Object.assign(run.cluster.daemon(1).node.ports.bricks, {isIndexEmpty: async () => Promise.resolve(false)});
	for (let s = 0; s < 40 && controllerOn(1).heals?.pending === 0; s++) await run.advance(1000);
	await run.advance(8000);
	t.deepEqual(
		[1, 2, 3].map(number => controllerOn(number).heals?.pending),
		[7, 7, 7],
		'the other nodes count as soon as a server reports heals',
	);
});

/** Returns a function that reads how often a node has counted heals since this call. */
const trackCounts = (run: SimulatedRun, number: number): (() => number) => {
	const {bricks} = run.cluster.daemon(number).node.ports;
	const countHeals = bricks.countHeals.bind(bricks);
	let counts = 0;
	bricks.countHeals = async (...args) => (counts++, countHeals(...args));
	return () => counts;
};

for (const health of ['healthy', 'degraded'] as const)
	test(`${health === 'healthy' ? 'counts no' : 'counts'} heals on a node that joins a ${health} cluster`, async t => {
		const run = new SimulatedRun({nodes: 4, seed: 1, servers: [1, 2, 3]});
		const {cluster} = run;
		await run.awaitConvergence();
		cluster.crash(4);
		if (health === 'degraded') cluster.powerOff(3);
		await run.advance(10_000);
		cluster.machine(4).stateFile = undefined;
		cluster.startDaemon(cluster.machine(4));
		const counts = trackCounts(run, 4);
		await run.advance(10_000);
		t.is(cluster.daemon(4).loop.decision.health, health);
		t.is(counts() > 0, health === 'degraded');
	});

test('counts no heals on an idle node until all config servers miss their polls', async t => {
	const run = new SimulatedRun({nodes: 4, seed: 1, servers: [1, 2]});
	await run.awaitConvergence();
	await run.advance(60_000);
	const counts = [2, 3, 4].map(number => trackCounts(run, number));
	// The bricks keep running.
	run.cluster.crash(1);
	await run.advance(60_000);
	t.deepEqual(
		counts.map(read => read() > 0),
		[true, true, false],
	);
	run.cluster.crash(2);
	await run.advance(5000);
	t.not(counts[2]!(), 0);
});

test('probes less often on an idle node the larger the cluster, and every 3 s once it is used', async t => {
	const run = new SimulatedRun({nodes: 2, seed: 1, servers: [1]});
	await run.awaitConvergence();
	await run.advance(60_000);
	const {node, loop: controller} = run.cluster.daemon(2);
	// Discovery would reset the cluster size.
	controller.onDiscovery = () => undefined;
	let probes = 0;
	const up = node.current!.up.bind(node.current);
	Object.assign(node.current!, {up: async () => (probes++, up())});
	const secondsApart = async (clusterSize: number): Promise<number> => {
		[node.clusterSize, probes] = [clusterSize, 0];
		await run.advance(600_000);
		return Math.round(600 / probes);
	};
	t.deepEqual([await secondsApart(25), await secondsApart(50), await secondsApart(100)], [3, 6, 12]);
	const {gate} = node.ports;
	t.is(node.scaleProbeInterval(1000), 12_000);
	gate.set({...gate.view(), degraded: true});
	t.is(node.scaleProbeInterval(1000), 3000, 'a server is down');
	Object.assign(node.ports.overlay, {idleForMs: () => 0});
	t.is(await secondsApart(100), 3);
	Object.assign(node.ports.overlay, {longestRunningMs: () => 1000});
	t.is(await secondsApart(100), 1, 'a call may be waiting for a hung server');
});

test('probes at once on an unused node that learns of a newer set', async t => {
	const run = new SimulatedRun({nodes: 2, seed: 1, servers: [1, 2]});
	await run.awaitConvergence();
	await run.advance(60_000);
	const {node, loop: controller} = run.cluster.daemon(2);
	let probes = 0;
	const up = node.current!.up.bind(node.current);
	Object.assign(node.current!, {up: async () => (probes++, up())});
	await run.advance(10_000, () => probes > 0);
	const probesAfterDiscovery = async (): Promise<number> => {
		await run.advance(100);
		probes = 0;
		controller.onDiscovery();
		await run.advance(100);
		return probes;
	};
	t.is(await probesAfterDiscovery(), 0);
	node.highestKnownEpoch++;
	t.not(await probesAfterDiscovery(), 0);
});

test('notices a closed connection in the next tick, without waiting for a routine probe', async t => {
	const run = new SimulatedRun({nodes: 3, seed: 1, servers: [1, 2, 3]});
	await run.awaitConvergence();
	await run.advance(60_000);
	const {node, loop} = run.cluster.daemon(1);
	loop.onDiscovery = () => undefined;
	const {probe} = node;
	await run.advance(10_000, () => node.probe !== probe);
	run.cluster.powerOff(3);
	await run.advance(1.1 * times.tickMs);
	t.is(loop.decision.health, 'degraded');
});
