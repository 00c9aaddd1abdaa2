/**
 * Simulation: a node with a working mount tries to mount a server set that a peer reported, but whose servers never
 * respond.
 */
import test from 'ava';
import {SimulatedCluster} from '../support/simulated-cluster.ts';
import {setOf} from '../support/sets.ts';

test('a trial mount does not close the gate of a working one', async t => {
	const cluster = new SimulatedCluster({nodes: 4, seed: 1, servers: [1, 2, 3]});
	await cluster.clock.advance(20_000);
	const reporter = cluster.daemon(3);
	const report = reporter.report();
	const set = {...setOf(report.set!.epoch + 1, [1, 2]), filesystemId: report.set!.filesystemId};
	Object.assign(reporter, {report: () => ({...report, set})});
	const {gate, mounts} = cluster.daemon(4);
	const states = new Set<string>();
	await cluster.clock.advance(60_000, () => {
		states.add(`gate ${gate.state}`).add(`${mounts.size} mounted`);
		return false;
	});
	t.deepEqual([...states].toSorted(), ['1 mounted', '2 mounted', 'gate open']);
});
