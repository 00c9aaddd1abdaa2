/** Simulation: a server's brick during a change, while the control loop keeps running. */
import test from 'ava';
import {prepare, startBrick} from '../../src/heal/local-brick.ts';
import {type SetChange} from '../../src/membership/change.ts';
import {EPOCH} from '../support/founded-cluster.ts';
import {FS, NOW, setOf, uuidOf} from '../support/sets.ts';
import {SimulatedCluster} from '../support/simulated-cluster.ts';

const JOIN: SetChange = {
	format: 1,
	kind: 'join',
	from: setOf(EPOCH, [1, 2]),
	to: setOf(EPOCH + 1, [1, 2, 3], FS, 1),
	subject: uuidOf(3),
	by: uuidOf(3),
	startedAt: NOW,
	forced: false,
};

/** Creates a healthy cluster in which nodes 1 and 2 are config servers. */
const serving = async (): Promise<SimulatedCluster> => {
	const cluster = new SimulatedCluster({nodes: 3, seed: 1, servers: [1, 2]});
	await cluster.clock.advance(20_000);
	return cluster;
};

test("clears a brick's blame for the joining server before the brick can be restarted", async t => {
	const cluster = await serving();
	const daemon = cluster.daemon(1);
	const calls: string[] = [];
	cluster.dies = (caller, what, phase) => {
		if (caller === daemon && phase === 'after') calls.push(what);
		return undefined;
	};
	const both = Promise.all([prepare(daemon.node, JOIN), startBrick(daemon.node, JOIN.to)]);
	t.like((await cluster.clock.settled(both, 5000))[0], {kind: 'yes'});
	t.deepEqual(
		calls.filter(what => /brick|forget/.test(what)),
		['stop brick', 'forget', 'start brick'],
	);
});

test('restarts a brick during a change only if it is missing on two consecutive ticks', async t => {
	const cluster = await serving();
	const {clock, machines} = cluster;
	const {node, loop} = cluster.daemon(1);
	void node.exclusive(0, async () => new Promise(() => undefined));
	await clock.settled(prepare(node, JOIN), 5000);
	node.pendingHeardAtMs = clock.now();
	const turn = async (): Promise<unknown> => clock.settled(loop.turnNow(), 1000);
	await turn();
	t.is(machines[0]!.brick, undefined);
	await clock.settled(startBrick(node, JOIN.to), 1000);
	await turn();
	cluster.killBrick(1);
	await turn();
	t.is(machines[0]!.brick, undefined, 'the change may have stopped it');
	await turn();
	t.not(machines[0]!.brick, undefined);
});
