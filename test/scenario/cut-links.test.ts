/** Simulation: all writers use the same servers, whichever links fail (invariant P25). */
import test from 'ava';
import {TURN_MS} from '../../src/repair/brick-health/cuts.ts';
import {times} from '../../src/system/times.ts';
import {SeededRandom} from '../support/fake-clock.ts';
import {SimulatedRun} from '../support/simulated-run.ts';

/** Time for an idle node to notice a fault, and for a server to withdraw. */
const NOTICE_MS = 8000;

const countTo = (count: number): number[] => Array.from({length: count}, (_, i) => i + 1);

/** Returns a healthy cluster whose last node is a client. */
const start = async (servers: number, seed = 1): Promise<SimulatedRun> => {
	const run = new SimulatedRun({nodes: servers + 1, seed, servers: countTo(servers)});
	await run.awaitConvergence();
	await run.advance(NOTICE_MS);
	return run;
};

const listWriters = ({cluster}: SimulatedRun): number[] =>
	countTo(cluster.machines.length).filter(
		node => cluster.isUp(node) && cluster.daemon(node).gate.state === 'open',
	);

const listWithdrawn = ({cluster}: SimulatedRun): number[] =>
	cluster.machines
		.filter(({state, brick}) => state?.brick != null && brick === undefined)
		.map(({number}) => number);

/** Returns the distinct sets of bricks that the nodes with an open gate write to. */
const listSubsets = (run: SimulatedRun): string[] => [
	...new Set(
		listWriters(run).map(node =>
			run.cluster
				.daemon(node)
				.overlay!.client.connectedBricks()
				.map(({uuid}) => uuid)
				.join(),
		),
	),
];

for (const servers of [2, 3, 4, 5]) {
	const client = servers + 1;

	test(`a client that is cut from one of ${servers} servers waits, then refuses and names the link`, async t => {
		const run = await start(servers);
		const {gate, loop} = run.cluster.daemon(client);
		run.cluster.partition(client, 2);
		await run.advance(NOTICE_MS);
		t.is(gate.state, 'switching');
		await run.advance(times.stuckMs);
		t.is(gate.state, 'refusing');
		t.true(gate.isCut);
		t.regex(
			loop.decision.reasons[0]!.text,
			/^the link from this node to config server h2 .* although h1 uses/,
		);
		t.deepEqual(listWriters(run), countTo(servers));
		await run.awaitConvergence();
	});

	test(`of ${servers} servers, the later of two that are cut withdraws until the link is back`, async t => {
		const run = await start(servers);
		run.cluster.partition(1, servers);
		// The second of two servers has only the client's reports.
		await run.advance(NOTICE_MS + (servers === 2 ? times.stuckMs : 0));
		for (let i = 0; i < 6; i++) {
			t.deepEqual(listWithdrawn(run), [servers]);
			t.deepEqual(listWriters(run), [...countTo(servers - 1), client]);
			await run.advance(NOTICE_MS);
		}
		const {reasons} = run.cluster.daemon(servers).loop.decision;
		t.true(reasons.some(({text}) => text.endsWith('withdrawn: its link to h1 is down')));
		await run.awaitConvergence();
		t.deepEqual(listWithdrawn(run), []);
	});

	test(`the failure of one of ${servers} servers closes the gates for under a second, and withdraws no brick`, async t => {
		const run = await start(servers);
		const {cluster} = run;
		cluster.powerOff(servers);
		let closedMs = 0;
		for (let ms = 0; ms < 4 * NOTICE_MS; ms += 50) {
			await run.advance(50);
			if (listWriters(run).length < servers) closedMs += 50;
		}
		t.true(closedMs < 1000, `${closedMs} ms`);
		await run.awaitConvergence();
		t.notRegex(cluster.log.join('\n'), /withdrawn/);
	});

	test(`with ${servers} servers and random cuts, the writers come to use the same bricks`, async t => {
		for (let seed = 1; seed <= 3; seed++) {
			const [run, random] = [await start(servers, seed), new SeededRandom(seed)];
			const nodes = countTo(client);
			for (let i = 0; i < 3; i++) {
				const node = random.pick(nodes);
				run.cluster.partition(node, random.pick(nodes.filter(other => other !== node)));
				await run.advance(servers * times.stuckMs + NOTICE_MS);
				t.true(listSubsets(run).length <= 1, `seed ${seed}\n${run.cluster.log.slice(-40).join('\n')}`);
			}
			await run.awaitConvergence();
		}
	});
}

test('a witness that does not answer neither opens the gate of a cut node nor lifts its refusal', async t => {
	const run = await start(3);
	const {cluster} = run;
	const {gate, loop} = cluster.daemon(4);
	cluster.deliveryOf = () => 'lost';
	cluster.partition(4, 3);
	await run.advance(NOTICE_MS, () => gate.state !== 'open');
	const states = new Set<string>();
	await run.advance(3000, () => !states.add(gate.state));
	cluster.deliveryOf = () => 'delivered';
	await run.advance(NOTICE_MS, () => !states.add(gate.state));
	cluster.deliveryOf = () => 'lost';
	await run.advance(4 * NOTICE_MS, () => !states.add(gate.state));
	t.deepEqual([...states], ['switching', 'refusing']);
	t.is(loop.decision.reasons[0]!.code, 'link-down');
});

test('writes go on after a failure if the other servers run without their hekafsd', async t => {
	const run = await start(3);
	for (const node of [1, 2]) run.cluster.crash(node);
	run.cluster.powerOff(3);
	await run.advance(times.witnessWaitMs + NOTICE_MS);
	t.deepEqual(listWriters(run), [4]);
});

test('a node writes while the server that it is cut from is down, and stops when that returns', async t => {
	const run = await start(3);
	const {cluster} = run;
	cluster.partition(4, 3);
	await run.advance(NOTICE_MS);
	cluster.powerOff(3);
	await run.advance(NOTICE_MS);
	t.deepEqual(listWriters(run), [1, 2, 4]);
	cluster.startDaemon(cluster.machine(3));
	await run.advance(NOTICE_MS);
	t.deepEqual(listWriters(run), [1, 2, 3]);
});

test('the earlier of two servers withdraws if the later one cannot', async t => {
	const run = await start(3);
	run.cluster.crash(3);
	run.cluster.partition(1, 3);
	await run.advance(TURN_MS.earlier + NOTICE_MS);
	t.deepEqual(listWithdrawn(run), [1]);
});

test('a server with several failed links withdraws instead of its peers', async t => {
	const run = await start(5);
	for (const other of [3, 4, 5]) run.cluster.partition(1, other);
	await run.advance(4 * NOTICE_MS);
	t.deepEqual(listWithdrawn(run), [1]);
	t.deepEqual(listWriters(run), [2, 3, 4, 5, 6]);
});

for (const blocked of [[3], [2, 3, 4]])
	test(`a server withdraws a brick to which nodes ${blocked.join(', ')} cannot connect, and all write`, async t => {
		const run = await start(3);
		for (const node of blocked) run.cluster.blockBrick(node, 1);
		await run.advance(10 * NOTICE_MS);
		t.deepEqual(listWithdrawn(run), [1]);
		t.deepEqual(listWriters(run), [1, 2, 3, 4]);
		await run.awaitConvergence();
	});

test('a server that has withdrawn for a cut returns if the quorum needs it', async t => {
	const run = await start(3);
	run.cluster.partition(1, 3);
	await run.advance(NOTICE_MS);
	run.cluster.powerOff(1);
	await run.advance(2 * NOTICE_MS);
	t.deepEqual(listWriters(run), [2, 3, 4]);
});

/**
 * Cuts h1 from h2, as under heavy load: h2 gets no answers, and so writes without h1. Then h2 may withdraw, but the heal
 * of h1 does not start, and the requests of h1 get no answer.
 * @param unanswered The kinds of those requests.
 */
const writePastCut = async (unanswered: readonly string[]): Promise<SimulatedRun> => {
	const run = await start(3);
	const {cluster} = run;
	const loseRequests = (ofH2: readonly string[]): void => {
		const lost = [['withdrawal', ...unanswered], ofH2];
		cluster.deliveryOf = ({machine}, _to, {kind}) =>
			lost[machine.number - 1]?.includes(kind) === true ? 'lost' : 'delivered';
	};
	loseRequests(['links', 'withdrawal']);
	void cluster.daemon(3).node.ports.bricks.stopSelfHeal();
	cluster.daemon(3).node.ports.bricks.startSelfHeal = async () => Promise.resolve();
	cluster.partition(1, 2);
	await run.advance(times.witnessWaitMs + NOTICE_MS);
	loseRequests([]);
	await run.advance(times.fallbackMs, () => listWithdrawn(run).includes(2));
	return run;
};

test('a node that was cut from a server does not write after its withdrawal until the others are proved healed', async t => {
	const run = await writePastCut(['replica']);
	const {gate, loop} = run.cluster.daemon(1);
	const states = new Set<string>();
	await run.advance(NOTICE_MS, () => !states.add(gate.state));
	t.false(states.has('open'));
	t.is(loop.decision.reasons[0]!.code, 'no-healed-quorum');
	t.deepEqual(listWriters(run), []);
});

test('a node that has not noticed a cut stops writing once a server reports no healed quorum', async t => {
	const run = await writePastCut(['replica', 'links']);
	await run.advance(NOTICE_MS);
	t.deepEqual(listWithdrawn(run), [2]);
	t.deepEqual(listWriters(run), []);
});
