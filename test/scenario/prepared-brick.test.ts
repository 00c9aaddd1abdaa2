/** Simulation: a server's brick during a change, while the control loop keeps running. */
import test from 'ava';
import {prepareForChange, startBrick} from '../../src/heal/local-brick.ts';
import {type SetChange} from '../../src/membership/change.ts';
import {EPOCH} from '../support/seeded-cluster.ts';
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
};

/** Creates a healthy cluster in which nodes 1 and 2 are config servers. */
const startCluster = async (): Promise<SimulatedCluster> => {
	const cluster = new SimulatedCluster({nodes: 3, seed: 1, servers: [1, 2]});
	await cluster.clock.advance(20_000);
	return cluster;
};

test("clears a brick's blame for the joining server before the brick can be restarted", async t => {
	const cluster = await startCluster();
	const daemon = cluster.daemon(1);
	const calls: string[] = [];
	let restarted: Promise<boolean> | undefined;
	cluster.crashAt = (caller, call, phase) => {
		if (caller === daemon && phase === 'after') calls.push(call);
		if (caller === daemon && call === 'stop brick') restarted ??= startBrick(daemon.node, JOIN.to);
		return undefined;
	};
	t.like(await cluster.clock.settled(prepareForChange(daemon.node, JOIN), 5000), {kind: 'yes'});
	t.true(await cluster.clock.settled(restarted!, 5000));
	t.deepEqual(
		calls.filter(call => /brick|drop blame/.test(call)),
		['stop brick', 'drop blame', 'start brick'],
	);
});

test('restarts a brick during a change only if it is missing on two consecutive ticks', async t => {
	const cluster = await startCluster();
	const {clock, machines} = cluster;
	const {node, loop} = cluster.daemon(1);
	void node.runExclusive(0, async () => new Promise(() => undefined));
	await clock.settled(prepareForChange(node, JOIN), 5000);
	node.coordination.recordProgress();
	const tick = async (): Promise<unknown> => clock.settled(loop.tickNow(), 1000);
	await tick();
	t.is(machines[0]!.brick, undefined);
	await clock.settled(startBrick(node, JOIN.to), 1000);
	await tick();
	cluster.killBrick(1);
	await tick();
	t.is(machines[0]!.brick, undefined, 'the change may have stopped it');
	await tick();
	t.not(machines[0]!.brick, undefined);
});
