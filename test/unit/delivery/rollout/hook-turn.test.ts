/** The rollout protocol on a simulated clock and network. */
import test from 'ava';
import {type NodeUuid} from '../../../../src/membership/ids.ts';
import {HookTurn} from '../../../../src/delivery/rollout/hook-turn.ts';
import {HekafsError} from '../../../../src/system/errors.ts';
import {times} from '../../../../src/system/times.ts';
import {TaskRunner} from '../../../../src/system/util/tasks.ts';
import {sleep, startInterval} from '../../../../src/system/util/wait.ts';
import {FakeClock, SeededRandom} from '../../../support/fake-clock.ts';

const LIMIT_MS = 60_000;
const HOUR_MS = 3_600_000;
/** Enough for a few turns with a node that does not respond. */
const TURNS_MS = 10 * times.turnRequestMs;

/** Creates nodes whose hook starts when it `isDue` and has its turn. */
const simulate = (count: number, parallel: number | 'default' = 1, seed = 1) => {
	const [clock, random] = [new FakeClock(), new SeededRandom(seed)];
	const tasks = new TaskRunner(clock, text => log.errors.push(text));
	const log = {starts: [] as number[], errors: [] as string[], requests: 0, peak: 0};
	const createNode = (index: number) => {
		const uuid = `node${index}` as NodeUuid;
		const node = {
			uuid,
			parallel: parallel === 'default' ? undefined : parallel,
			patterns: ['**'],
			release: '0',
			isCurrent: true,
			isOrigin: false,
			limitMs: LIMIT_MS,
			hasFailed: false,
			isForced: false,
			listChanges: () => [],
			isDue: false,
			isRunning: false,
			runMs: 1000,
			fails: false,
			link: 'up' as 'up' | 'cut' | 'old version',
			hasQuorum: true,
		};
		const canRun = (): boolean => node.hasQuorum && node.link !== 'cut';
		const turn: HookTurn = new HookTurn(
			'h',
			{
				self: uuid,
				tasks,
				canRun,
				list: () => nodes.flatMap(each => (each.uuid === uuid ? [] : [{uuid: each.uuid}])),
				async ask(to, _hook, claim) {
					log.requests++;
					const peer = nodes.find(each => each.uuid === to)!;
					await sleep(clock, random.below(40));
					if (peer.link === 'old version') throw new HekafsError('HEKAFS_USAGE', 'path not found');
					if (peer.link === 'cut' || node.link === 'cut') return new Promise<never>(() => undefined);
					const reply = peer.turn.respond(uuid, claim);
					await sleep(clock, random.below(40));
					return reply;
				},
			},
			() => node,
			() => undefined,
		);
		startInterval(clock, 500, () => {
			if (!node.isDue || node.isRunning || !canRun() || !turn.take()) return;
			Object.assign(node, {isDue: false, isRunning: true, isForced: false});
			log.starts.push(index);
			log.peak = Math.max(log.peak, nodes.filter(each => each.isRunning).length);
			clock.after(node.runMs, () => {
				Object.assign(node, {isRunning: false, hasFailed: node.fails, isCurrent: !node.fails && !node.isDue});
				turn.release();
			});
		});
		return Object.assign(node, {turn});
	};
	const nodes: Array<{uuid: NodeUuid; link: string; isRunning: boolean; turn: HookTurn}> = [];
	const all = Array.from({length: count}, (_, index) => createNode(index));
	nodes.push(...all);
	let releases = 0;
	const change = (fails = false, selected = all, release = String(++releases)): void => {
		for (const node of selected) {
			Object.assign(node, {isDue: true, isCurrent: false, fails, release});
			node.turn.noteRelease();
		}
	};
	const waitForStarts = async (starts: number, limitMs = TURNS_MS): Promise<void> =>
		clock.until(() => log.starts.length >= starts, limitMs, `${starts} runs start`);
	return {clock, random, log, nodes: all, change, waitForStarts};
};

/** Returns three nodes after a release has failed on the first. */
const stopRollout = async () => {
	const cluster = simulate(3);
	cluster.change(true, cluster.nodes.slice(0, 1));
	await cluster.waitForStarts(1);
	cluster.change(true, cluster.nodes.slice(1));
	await cluster.clock.advance(TURNS_MS);
	return {...cluster, failed: cluster.nodes[0]!};
};

for (const parallel of [1, 2, 3])
	test(`runs on every node, and on ${parallel} at once`, async t => {
		for (let seed = 0; seed < 10; seed++) {
			const {log, change, waitForStarts, nodes} = simulate(5, parallel, seed);
			for (const node of nodes) node.runMs = 3000;
			change();
			await waitForStarts(5);
			t.like(log, {peak: parallel, errors: []});
			t.is(new Set(log.starts).size, 5);
		}
	});

test('continual changes starve no node', async t => {
	const {clock, log, change, waitForStarts} = simulate(3);
	startInterval(clock, 100, change);
	await waitForStarts(6);
	t.is(new Set(log.starts).size, 3);
	t.is(log.peak, 1);
});

test('sends no requests before and after a rollout', async t => {
	const {clock, log, change} = simulate(3);
	await clock.advance(TURNS_MS);
	t.is(log.requests, 0);
	change();
	await clock.advance(TURNS_MS);
	const {requests} = log;
	await clock.advance(TURNS_MS);
	t.is(log.requests, requests);
});

test('a failure stops the rollout, and a correction runs on the failed node first', async t => {
	const {log, nodes, change, waitForStarts, failed} = await stopRollout();
	t.deepEqual(log.starts, [0]);
	for (const {turn} of nodes) t.deepEqual(turn.stoppedBy, [failed.uuid]);
	change();
	await waitForStarts(4);
	t.deepEqual([log.starts[1], log.peak], [0, 1]);
	for (const {turn} of nodes) t.deepEqual(turn.stoppedBy, []);
});

test('a node that has finished learns of a later failure', async t => {
	const {clock, nodes, change} = simulate(2);
	change(true, nodes.slice(1));
	await clock.advance(TURNS_MS);
	t.deepEqual(nodes[0]!.turn.stoppedBy, [nodes[1]!.uuid]);
});

test('a forced run ignores the failure', async t => {
	const {clock, log, nodes} = await stopRollout();
	nodes[2]!.isForced = true;
	await clock.advance(TURNS_MS);
	t.deepEqual(log.starts, [0, 2]);
});

for (const [fault, state] of Object.entries({
	'is cut off': {link: 'cut'},
	'has no quorum': {hasQuorum: false},
})) {
	test(`a failed node that ${fault} stops the rollout until the files change`, async t => {
		const {clock, log, nodes, change, waitForStarts, failed} = await stopRollout();
		Object.assign(failed, state);
		await clock.advance(10 * LIMIT_MS);
		t.deepEqual(log.starts, [0]);
		change(false, nodes.slice(1));
		await waitForStarts(3);
	});

	test(`a waiting node that ${fault} does not block the queue`, async t => {
		const {clock, log, nodes, change, waitForStarts} = simulate(3);
		nodes[0]!.runMs = 10_000;
		change();
		await waitForStarts(1);
		await clock.advance(2000);
		Object.assign(nodes[1]!, state);
		await waitForStarts(2);
		t.deepEqual(log.starts, [0, 2]);
	});
}

/** Returns nodes after the first has been cut off during its run of the release `bad`. The last was down then. */
const loseNode = async (parallel: number | 'default', limitMs: number) => {
	const cluster = simulate(4, parallel);
	const {clock, nodes, change, waitForStarts} = cluster;
	for (const node of nodes) node.limitMs = limitMs;
	nodes[3]!.link = 'cut';
	change(false, nodes.slice(0, 1), 'bad');
	await waitForStarts(1);
	nodes[0]!.link = 'cut';
	// These nodes see the release only after the run has begun.
	change(false, nodes.slice(1), 'bad');
	await clock.advance(times.turnLostMs + 2 * times.turnRequestMs);
	return cluster;
};

for (const parallel of [1, 'default'] as const)
	for (const limitMs of [1000, LIMIT_MS])
		test(`a node that vanishes during its run has failed (parallel ${parallel}, limit ${limitMs} ms)`, async t => {
			const {clock, log, nodes, change, waitForStarts} = await loseNode(parallel, limitMs);
			t.deepEqual(nodes[1]!.turn.vanished, [nodes[0]!.uuid]);
			nodes[3]!.link = 'up';
			await clock.advance(10 * LIMIT_MS);
			t.deepEqual(log.starts, [0], 'the node that has returned is stopped too');
			change(false, nodes.slice(1));
			await waitForStarts(4);
			await clock.advance(TURNS_MS);
			change(false, nodes.slice(1), 'bad');
			await clock.advance(10 * LIMIT_MS);
			t.is(log.starts.length, 4, 'the same release is stopped again');
			nodes[0]!.link = 'up';
			await waitForStarts(7);
		});

test('a correction waits until the run of a vanished node must have ended', async t => {
	const {clock, log, nodes, change, waitForStarts} = await loseNode(1, LIMIT_MS);
	change(false, nodes.slice(1));
	await clock.advance(LIMIT_MS - times.turnLostMs - 2 * times.turnRequestMs);
	t.deepEqual(log.starts, [0]);
	await waitForStarts(3, times.turnStartMs + TURNS_MS);
});

test('by default, one node runs first and the others together after its success', async t => {
	for (let seed = 0; seed < 10; seed++) {
		const {clock, log, nodes, change, waitForStarts} = simulate(5, 'default', seed);
		for (const node of nodes) node.runMs = 5000;
		for (const done of [0, 5]) {
			change();
			await waitForStarts(done + 1);
			await clock.advance(4900);
			t.is(log.starts.length, done + 1);
			await clock.advance(TURNS_MS);
			t.deepEqual([log.peak, log.starts.length, log.errors], [4, done + 5, []]);
		}
		change(true);
		await clock.advance(TURNS_MS);
		t.is(log.starts.length, 11, 'a failure stops the rollout');
	}
});

test('the node that has deployed a release does not run first, unless no other node has a run', async t => {
	const {clock, log, nodes, change, waitForStarts} = simulate(3, 'default');
	nodes[0]!.isOrigin = true;
	change(false, nodes.slice(0, 1), 'new');
	await clock.advance(2000);
	change(false, nodes.slice(1), 'new');
	await waitForStarts(3);
	t.not(log.starts[0], 0);
	change(false, nodes.slice(0, 1));
	await waitForStarts(4);
});

test('a turn that is not used in time expires', async t => {
	const {clock, log, nodes, change, waitForStarts} = simulate(2);
	const {turn} = nodes[0]!;
	t.false(turn.take());
	await clock.until(() => !turn.isWaiting, TURNS_MS, 'the turn is granted');
	nodes[1]!.runMs = HOUR_MS;
	change(false, nodes.slice(1));
	await waitForStarts(1, times.turnStartMs + TURNS_MS);
	t.deepEqual(log.starts, [1]);
	t.false(turn.take());
});

for (const link of ['cut', 'old version'] as const)
	test(`a node that takes no part (${link}) does not stop the rollout`, async t => {
		const {log, nodes, change, waitForStarts} = simulate(3);
		nodes[0]!.link = link;
		change(false, nodes.slice(1));
		await waitForStarts(2);
		t.is(log.peak, 1);
	});

test('a node that was frozen while it claimed its turn asks again', async t => {
	const clock = new FakeClock();
	let [frozenMs, claims] = [0, 0];
	const {after, afterCoalesced} = clock;
	const turn = new HookTurn(
		'h',
		{
			self: 'node0' as NodeUuid,
			tasks: new TaskRunner({now: () => clock.now() + frozenMs, after, afterCoalesced}, () => undefined),
			canRun: () => true,
			list: () => [{uuid: 'node1' as NodeUuid}],
			async ask(_node, _hook, claim) {
				if (claim !== undefined && ++claims === 1) frozenMs = times.turnStartMs / 2;
				return Promise.resolve(null);
			},
		},
		() => ({
			patterns: ['**'],
			parallel: 1,
			limitMs: LIMIT_MS,
			hasFailed: false,
			isForced: false,
			release: '',
			listChanges: () => [],
			isCurrent: false,
			isOrigin: false,
		}),
		() => undefined,
	);
	t.false(turn.take());
	await clock.until(() => !turn.isWaiting, TURNS_MS, 'the turn is granted');
	t.is(claims, 2);
});
