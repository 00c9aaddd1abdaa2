/** Simulation: the first round of discovery ends while a server that has just started is planning its first action. */
import test from 'ava';
import {machineReasonFor} from '../../src/cluster/identity/reasons.ts';
import {SimulatedCluster} from '../support/simulated-cluster.ts';

/** Longer than a simulated round of discovery. Planning inspects processes, which is slow on a busy machine. */
const PLANNING_MS = 100;

test('a server that its first poll suspends never starts its brick', async t => {
	const cluster = new SimulatedCluster({nodes: 3, seed: 1, servers: [1, 2, 3]});
	await cluster.clock.advance(20_000);
	cluster.powerOff(3);
	const machine = cluster.machine(3);
	cluster.onStart = daemon => {
		daemon.suspension = machineReasonFor.duplicate('h3');
		daemon.node.ports.bricks.findSelfHeal = async () =>
			new Promise(resolve => void daemon.after(PLANNING_MS, () => resolve(undefined)));
	};
	cluster.startDaemon(machine);
	await cluster.clock.advance(20_000, () => machine.brick !== undefined);
	t.is(machine.brick?.name, undefined);
	t.is(cluster.daemon(3).loop.decision.reasons[0]?.code, 'duplicate-node');
});
