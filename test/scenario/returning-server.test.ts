/** Simulation: a server returns after it has missed writes. */
import test from 'ava';
import {times} from '../../src/system/times.ts';
import {countBlamedPaths} from '../support/memory-bricks.ts';
import {uuidOf} from '../support/sets.ts';
import {SimulatedRun} from '../support/simulated-run.ts';

/** Time for all nodes to notice a fault and write. */
const NOTICE_MS = 8000;
/** A count waits for the locks of the heal. One that takes this long is followed by the longest pause. */
const SLOW_COUNT_MS = 2000;
/** The heal begins during that pause. */
const HEAL_DELAY_MS = 3500;
const NODES = [1, 2, 3, 4];

test('all nodes are healthy soon after a heal has ended, and none before', async t => {
	const run = new SimulatedRun({nodes: NODES.length, seed: 1, servers: [1, 2, 3]});
	await run.awaitConvergence();
	const {cluster} = run;
	cluster.powerOff(3);
	await run.advance(NOTICE_MS);
	cluster.startDaemon(cluster.machine(3));
	const isHealed = (): boolean =>
		[1, 2].every(node => countBlamedPaths(cluster.machine(node).brick!.disk, [uuidOf(3)]) === 0);
	const listHealthy = (): number[] =>
		NODES.filter(node => cluster.daemon(node).loop.decision.health === 'healthy');
	for (const daemon of NODES.map(node => cluster.daemon(node))) {
		const {bricks} = daemon.node.ports;
		const [countHeals, startSelfHeal] = [bricks.countHeals.bind(bricks), bricks.startSelfHeal.bind(bricks)];
		bricks.findSelfHeal = async () => Promise.resolve('full');
		bricks.startSelfHeal = async () => Promise.resolve();
		daemon.after(HEAL_DELAY_MS, () => {
			if (daemon.machine.brick !== undefined) void startSelfHeal(daemon.node.state!.set);
		});
		bricks.countHeals = async (...args) => {
			const heals = await countHeals(...args);
			if (heals.pending > 0) await new Promise<void>(resolve => void daemon.after(SLOW_COUNT_MS, resolve));
			// The simulated daemon omits the readiness check that follows a count of zero.
			else for (const node of NODES) await cluster.daemon(node).handle({kind: 'locks', set: args[0]});
			return heals;
		};
	}
	await run.advance(60_000, () => isHealed() || listHealthy().length > 0);
	t.deepEqual(listHealthy(), []);
	await run.advance(times.tickMs);
	t.deepEqual(listHealthy(), NODES);
});
