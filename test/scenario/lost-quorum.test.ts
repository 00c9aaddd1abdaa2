/** Simulation: where reads go at the moment a node loses quorum. */
import test from 'ava';
import {type GateState} from '../../src/membership/gate.ts';
import {SimulatedCluster} from '../support/simulated-cluster.ts';

test('switches reads to the mirror while the gate is switching, before it refuses', async t => {
	const cluster = new SimulatedCluster({nodes: 3, seed: 1, servers: [1, 2, 3]});
	await cluster.clock.advance(20_000);
	const {node, gate} = cluster.daemon(1);
	t.is(gate.state, 'open');
	const states: GateState[] = [];
	Object.assign(node.ports.overlay, {serveMirror: () => states.push(gate.state)});
	for (const number of [2, 3]) cluster.killBrick(number);
	for (const number of [2, 3]) cluster.crash(number);
	await cluster.clock.advance(10_000);
	t.is(states[0], 'switching');
	t.is(gate.state, 'refusing');
});
