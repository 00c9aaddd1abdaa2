/** Simulation: a mount problem is cleared when the mount recovers on its own. */
import test from 'ava';
import {reasonFor} from '../../src/membership/reasons.ts';
import {SimulatedCluster} from '../support/simulated-cluster.ts';

test('clears a mount failure once the old mount responds again', async t => {
	const cluster = new SimulatedCluster({nodes: 3, seed: 1, servers: [1, 2, 3]});
	await cluster.clock.advance(20_000);
	const {loop, node} = cluster.daemon(1);
	t.is(loop.decision.health, 'healthy');
	node.setMountProblem(reasonFor.mountFailed('the mount is unresponsive'));
	await cluster.clock.advance(5000);
	t.is(loop.decision.health, 'healthy');
});

test('backs off while mounting fails', async t => {
	const cluster = new SimulatedCluster({nodes: 2, seed: 1, servers: [1]});
	const attemptsMs: number[] = [];
	cluster.daemon(2).node.ports.mounts.mount = async () => {
		attemptsMs.push(cluster.clock.now());
		return Promise.reject(new Error('no /dev/fuse'));
	};
	await cluster.clock.advance(30_000);
	const pausesMs = attemptsMs.slice(1).map((atMs, i) => atMs - attemptsMs[i]!);
	t.true(pausesMs.at(-1)! > 3 * pausesMs[0]!, pausesMs.join());
});
