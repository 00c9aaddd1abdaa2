import test from 'ava';
import {isAtRest, untilAtRest, untilFilled} from '../../../src/heal/reconfigure/coordinator.ts';
import {type Loop} from '../../../src/heal/controller.ts';
import {type Node} from '../../../src/heal/controller-state.ts';
import {type Heals} from '../../../src/heal/ports.ts';
import {FakeClock} from '../../support/fake-clock.ts';
import {setOf, uuidOf} from '../../support/sets.ts';
import {SimulatedRun} from '../../support/simulated-run.ts';

test('is stable when neither the gate nor the mount is about to change', t => {
	t.true(isAtRest({gate: 'open', next: 'none', asked: true}));
	t.true(isAtRest({gate: 'refusing', next: 'none', asked: true}), 'no quorum, or no filesystem');
	t.true(isAtRest({gate: 'open', next: 'start-self-heal', asked: true}), 'the mount stays');
	t.false(isAtRest({gate: 'switching', next: 'none', asked: true}));
	t.false(isAtRest({gate: 'open', next: 'adopt', asked: true}), 'another node has changed the set');
	t.false(isAtRest({gate: 'refusing', next: 'none', asked: false}), 'not polled yet');
});

/** Checks the names of a stub's members, but not their types. */
type Mock<T> = {readonly [Key in keyof T]?: unknown};
const restAfter = (turns: number) => {
	let nowMs = 0;
	let turned = 0;
	const ports = {
		now: () => nowMs,
		after: (ms: number, action: () => void) => {
			nowMs += ms;
			action();
			return () => undefined;
		},
	};
	// The casts avoid building a cluster; the wait uses only these members.
	const loop = {
		turnNow: async () => Promise.resolve({gate: ++turned > turns ? 'open' : 'refusing'}),
		plannedCorrection: async () => Promise.resolve({kind: turned > turns ? 'none' : 'adopt'}),
	} satisfies Mock<Loop> as unknown as Loop;
	const node = {ports, asked: true} satisfies Mock<Node> as unknown as Node;
	const said: string[] = [];
	const decided = untilAtRest({node, loop, discover: async () => Promise.resolve()}, text => said.push(text));
	return {decided, said, nowMs: () => nowMs};
};

test('waits up to 20 s for the node to stabilize, and reports that once', async t => {
	const resting = restAfter(0);
	t.is((await resting.decided).gate, 'open');
	t.deepEqual([resting.said.length, resting.nowMs()], [0, 0]);
	const following = restAfter(5);
	t.is((await following.decided).gate, 'open');
	t.is(following.said.length, 1);
	const never = restAfter(Infinity);
	t.is((await never.decided).gate, 'refusing');
	t.is(never.nowMs(), 20_000);
});

const MINUTE_MS = 60_000;

/** Waits for a new server to be filled. Returns the last progress message and the elapsed time. */
const filled = async (
	count: (ms: number) => Heals,
	signal?: AbortSignal,
): Promise<{said: string; ms: number}> => {
	const clock = new FakeClock();
	const startMs = clock.now();
	const set = setOf(2, [1, 2]);
	const bricks = {countHeals: async () => Promise.resolve(clock.now() - startMs).then(count)};
	// The cast avoids building a complete node; the wait reads only these fields.
	const node = {state: {set}, ports: {now: clock.now, after: clock.after, bricks}} as unknown as Node;
	let said = '';
	await clock.settled(untilFilled(node, set, {progress: text => (said = text), signal}), 60 * MINUTE_MS);
	return {said, ms: clock.now() - startMs};
};

test('does not consider a new server filled while heals cannot be counted', async t => {
	const uncounted = (): never => {
		throw new Error('no answer');
	};
	const none: Heals = {pending: 0, splitBrain: 0, unreachable: 0};
	const late = await filled(ms => (ms < 10 * MINUTE_MS ? uncounted() : none));
	t.true(late.ms >= 10 * MINUTE_MS && late.ms < 12 * MINUTE_MS, `${late.ms} ms`);
	t.is(late.said, 'filling the new server');
	const never = await filled(uncounted);
	t.true(never.ms >= 30 * MINUTE_MS && never.ms < 32 * MINUTE_MS, `${never.ms} ms`);
	t.regex(never.said, /^note: heals may still be pending/);
	const few = await filled(() => ({...none, pending: 1}));
	t.true(few.ms >= 30_000 && few.ms < 2 * MINUTE_MS, 'writes in progress');
	t.regex(few.said, /^note: 1 heal is pending/);
});

test('stops waiting for a new server when the client exits', async t => {
	const gone = new AbortController();
	const {said, ms} = await filled(at => {
		if (at > MINUTE_MS) gone.abort();
		return {pending: 1000, splitBrain: 0, unreachable: 0};
	}, gone.signal);
	t.true(ms >= MINUTE_MS && ms < 2 * MINUTE_MS, `${ms} ms`);
	t.is(said, 'filling the new server');
});

/**
 * Simulates three nodes with the given servers. On node `late`, the first three starts of the self-heal daemon fail.
 */
const withLateHealing = async (late: number, servers: readonly number[]): Promise<SimulatedRun> => {
	const run = new SimulatedRun({nodes: 3, seed: 1, servers});
	await run.pass(20_000);
	const {bricks} = run.cluster.daemon(late).node.ports;
	const start = bricks.startSelfHeal.bind(bricks);
	let failures = 3;
	const startSelfHeal: typeof start = async (...sets) => {
		if (failures-- > 0) throw new Error('the self-heal daemon did not start in time');
		return start(...sets);
	};
	Object.assign(bricks, {startSelfHeal});
	return run;
};

test('completes a bootstrap although the self-heal daemon starts late', async t => {
	const run = await withLateHealing(1, []);
	await run.require({kind: 'serve', node: 1});
	await run.rest();
	t.deepEqual(run.servers(), [1]);
});

test('completes a join although the self-heal daemon starts late', async t => {
	const run = await withLateHealing(3, [1, 2]);
	await run.require({kind: 'serve', node: 3});
	await run.rest();
	t.deepEqual(run.servers(), [1, 2, 3]);
});

/** Makes this node's changes fail at the steps for which `shouldFail` is true. */
const failWhen = (run: SimulatedRun, number: number, isOver: (at: string, node: Node) => boolean): void => {
	const {node} = run.cluster.daemon(number);
	// oxlint-disable-next-line typescript/require-await -- the port is asynchronous, and what it throws must reject
	const atStep = async (at: string): Promise<void> => {
		if (isOver(at, node)) throw new Error('ENOTCONN');
	};
	Object.assign(node.ports, {atStep});
};

test('ignores a failure that occurs after the new set is in use', async t => {
	const run = new SimulatedRun({nodes: 3, seed: 1});
	await run.pass(5000);
	failWhen(run, 1, (_at, {state}) => state?.founding === false);
	await run.require({kind: 'serve', node: 1});
	await run.rest();
	failWhen(run, 2, at => at === 'before:unlock');
	await run.require({kind: 'serve', node: 2});
	await run.rest();
	t.deepEqual(run.servers(), [1, 2]);
});

test('waits for a server that is restarting its brick when a change begins', async t => {
	const run = new SimulatedRun({nodes: 3, seed: 1, servers: [1, 2]});
	await run.rest();
	const {node} = run.cluster.daemon(3);
	let restarts = 0;
	// oxlint-disable-next-line typescript/require-await -- the port is asynchronous
	const atStep = async (at: string): Promise<void> => {
		if (at !== 'before:requireHealthy' || restarts > 0 || node.look?.kind !== 'seen') return;
		restarts++;
		node.look = {...node.look, view: {...node.look.view, up: new Set([uuidOf(1)])}};
	};
	Object.assign(node.ports, {atStep});
	await run.require({kind: 'serve', node: 3});
	await run.rest();
	t.is(restarts, 1);
	t.deepEqual(run.servers(), [1, 2, 3]);
});
