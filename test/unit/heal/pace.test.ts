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

test('no node counts heals while the indices of all config servers are empty', async t => {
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
	t.deepEqual(counts, [0, 0, 0]);
	const loopOf = (number: number) => run.cluster.daemon(number).loop;
	t.is(loopOf(3).decision.health, 'healthy');
	pending = 7;
	Object.assign(run.cluster.daemon(1).node.ports.bricks, {isIndexEmpty: async () => Promise.resolve(false)});
	for (let s = 0; s < 40 && loopOf(1).heals?.pending === 0; s++) await run.pass(1000);
	await run.pass(8000);
	t.deepEqual(
		[1, 2, 3].map(number => loopOf(number).heals?.pending),
		[7, 7, 7],
		'the others count as soon as they hear of it',
	);
});
