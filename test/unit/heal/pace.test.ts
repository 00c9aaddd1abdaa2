/** How often a node looks after things while nobody uses it. */
import test from 'ava';
import {SimulatedRun} from '../../support/simulated-run.ts';

test('a node without a brick takes its time while nobody asks it for anything; a server never does', async t => {
	const run = new SimulatedRun({nodes: 3, seed: 1, servers: [1]});
	await run.rest();
	const paceOf = (number: number, idleForMs: number): number => {
		const {node} = run.cluster.daemon(number);
		Object.assign(node.ports.overlay, {idleForMs: () => idleForMs});
		return node.paceOf(1000);
	};
	t.is(paceOf(2, 60_000), 3000);
	t.is(paceOf(2, 10_000), 1000, 'a health check each ten seconds');
	t.is(paceOf(1, 60_000), 1000);
	Object.assign(run.cluster.daemon(2).node.ports, {isListening: () => true});
	t.is(paceOf(2, 60_000), 1000, 'a watcher or a hook waits for changes');
});

test('a node without a brick counts no heals while the config servers say that there are none', async t => {
	const run = new SimulatedRun({nodes: 3, seed: 1, servers: [1, 2]});
	await run.rest();
	await run.pass(60_000);
	const counts = [0, 0, 0];
	let pending = 0;
	for (const i of counts.keys())
		Object.assign(run.cluster.daemon(i + 1).node.ports.bricks, {
			countHeals: async () => {
				counts[i]!++;
				return Promise.resolve({pending, splitBrain: 0, unreachable: 0});
			},
		});
	await run.pass(300_000);
	t.deepEqual(
		counts.map(count => count > 0),
		[true, true, false],
	);
	const {loop} = run.cluster.daemon(3);
	t.is(loop.decision.health, 'healthy');
	pending = 7;
	await run.pass(40_000);
	t.is(loop.heals?.pending, 7, 'it counts by itself when they say something else');
});
