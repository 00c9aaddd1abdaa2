import test from 'ava';
import {HekafsError} from '../../../src/system/errors.ts';
import {isStable, waitUntilStable, waitUntilFilled} from '../../../src/heal/reconfigure/coordinator.ts';
import {type Controller} from '../../../src/heal/controller.ts';
import {type ControllerState} from '../../../src/heal/controller-state.ts';
import {type HealSummary} from '../../../src/heal/ports.ts';
import {FakeClock} from '../../support/fake-clock.ts';
import {setOf, uuidOf} from '../../support/sets.ts';
import {SimulatedRun} from '../../support/simulated-run.ts';

test('is stable when neither the gate nor the mount is about to change', t => {
	t.true(isStable({gate: 'open', next: 'none', polled: true}));
	t.true(isStable({gate: 'refusing', next: 'none', polled: true}), 'no quorum, or no filesystem');
	t.true(isStable({gate: 'open', next: 'start-self-heal', polled: true}), 'the mount stays');
	t.false(isStable({gate: 'switching', next: 'none', polled: true}));
	t.false(isStable({gate: 'open', next: 'adopt', polled: true}), 'another node has changed the set');
	t.false(isStable({gate: 'refusing', next: 'none', polled: false}), 'not polled yet');
});

/** Checks the names of a stub's members, but not their types. */
type Mock<T> = {readonly [Key in keyof T]?: unknown};
const stabilizeAfter = (ticks: number) => {
	let nowMs = 0;
	let ticked = 0;
	const ports = {
		now: () => nowMs,
		after: (ms: number, action: () => void) => {
			nowMs += ms;
			action();
			return () => undefined;
		},
	};
	// The cast avoids building a cluster; the wait uses only these members.
	const controller = {
		tickNow: async () => Promise.resolve({gate: ++ticked > ticks ? 'open' : 'refusing'}),
		planAction: async () => Promise.resolve({kind: ticked > ticks ? 'none' : 'adopt'}),
	} satisfies Mock<Controller> as unknown as Controller;
	// The cast avoids building a complete node; the wait reads only these fields.
	const node = {ports, polled: true} satisfies Mock<ControllerState> as unknown as ControllerState;
	const messages: string[] = [];
	const decided = waitUntilStable({node, controller, discover: async () => Promise.resolve()}, text =>
		messages.push(text),
	);
	return {decided, messages, nowMs: () => nowMs};
};

test('waits up to 20 s for the node to stabilize, and reports that once', async t => {
	const stable = stabilizeAfter(0);
	t.is((await stable.decided).gate, 'open');
	t.deepEqual([stable.messages.length, stable.nowMs()], [0, 0]);
	const following = stabilizeAfter(5);
	t.is((await following.decided).gate, 'open');
	t.is(following.messages.length, 1);
	const never = stabilizeAfter(Infinity);
	t.is((await never.decided).gate, 'refusing');
	t.is(never.nowMs(), 20_000);
});

const MINUTE_MS = 60_000;

/** Waits for a new server to be healed. Returns the last progress message and the elapsed time. */
const waitForFill = async (
	count: (ms: number) => HealSummary,
	signal?: AbortSignal,
): Promise<{messages: string; ms: number}> => {
	const clock = new FakeClock();
	const startMs = clock.now();
	const set = setOf(2, [1, 2]);
	const bricks = {countHeals: async () => Promise.resolve(clock.now() - startMs).then(count)};
	// The cast avoids building a complete node; the wait reads only these fields.
	const node = {
		state: {set},
		ports: {now: clock.now, after: clock.after, bricks},
	} as unknown as ControllerState;
	let messages = '';
	await clock.settled(
		waitUntilFilled(node, set, {progress: text => (messages = text), signal}),
		60 * MINUTE_MS,
	);
	return {messages, ms: clock.now() - startMs};
};

test('does not consider a new server healed while heals cannot be counted', async t => {
	const uncounted = (): never => {
		throw new Error('no answer');
	};
	const none: HealSummary = {pending: 0, splitBrain: 0, unreachable: 0};
	const late = await waitForFill(ms => (ms < 10 * MINUTE_MS ? uncounted() : none));
	t.true(late.ms >= 10 * MINUTE_MS && late.ms < 12 * MINUTE_MS, `${late.ms} ms`);
	t.is(late.messages, 'filling the new server');
	const never = await waitForFill(uncounted);
	t.true(never.ms >= 30 * MINUTE_MS && never.ms < 32 * MINUTE_MS, `${never.ms} ms`);
	t.regex(never.messages, /^note: heals may still be pending/);
	const few = await waitForFill(() => ({...none, pending: 1}));
	t.true(few.ms >= 30_000 && few.ms < 2 * MINUTE_MS, 'writes in progress');
	t.regex(few.messages, /^note: 1 heal is pending/);
});

test('stops waiting for a new server when the client exits', async t => {
	const gone = new AbortController();
	const {messages, ms} = await waitForFill(at => {
		if (at > MINUTE_MS) gone.abort();
		return {pending: 1000, splitBrain: 0, unreachable: 0};
	}, gone.signal);
	t.true(ms >= MINUTE_MS && ms < 2 * MINUTE_MS, `${ms} ms`);
	t.is(messages, 'filling the new server');
});

/**
 * Simulates three nodes with the given servers. On node `late`, the first three starts of the self-heal daemon fail.
 */
const withLateHealing = async (late: number, servers: readonly number[]): Promise<SimulatedRun> => {
	const run = new SimulatedRun({nodes: 3, seed: 1, servers});
	await run.advance(20_000);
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
	await run.awaitConvergence();
	t.deepEqual(run.servers(), [1]);
});

test('completes a join although the self-heal daemon starts late', async t => {
	const run = await withLateHealing(3, [1, 2]);
	await run.require({kind: 'serve', node: 3});
	await run.awaitConvergence();
	t.deepEqual(run.servers(), [1, 2, 3]);
});

test('retires a dead server although its pending heals are too many to count', async t => {
	const run = new SimulatedRun({nodes: 3, seed: 1, servers: [1, 2, 3]});
	await run.awaitConvergence();
	run.cluster.powerOff(3);
	await run.advance(60_000);
	const countHeals = async (): Promise<never> =>
		Promise.reject(new HekafsError('HEKAFS_TIMEOUT', 'glfsheal timed out'));
	Object.assign(run.cluster.daemon(1).node.ports.bricks, {countHeals});
	await run.require({kind: 'retire', node: 1, subject: 3});
	t.is(run.cluster.machine(1).state?.set.servers.length, 2);
});

for (const [heals, message] of [
	[{pending: 20, splitBrain: 0}, '20 heals are pending'],
	[{pending: 1, splitBrain: 1}, '1 file is in split brain'],
] as const)
	test(`refuses to retire a server while ${message}`, async t => {
		const run = new SimulatedRun({nodes: 3, seed: 1, servers: [1, 2, 3]});
		await run.awaitConvergence();
		const {node, changes} = run.cluster.daemon(3);
		node.ports.bricks.countHeals = async () => Promise.resolve({...heals, unreachable: 0});
		const refused = t.throwsAsync(changes.retire({subject: node.self, progress: () => undefined}), {message});
		await run.advance(3 * MINUTE_MS);
		await refused;
		t.is(node.state?.set.servers.length, 3);
	});

/** Makes this node's changes fail at the steps for which `shouldFail` is true. */
const failWhen = (
	run: SimulatedRun,
	number: number,
	shouldFail: (at: string, node: ControllerState) => boolean,
): void => {
	const {node} = run.cluster.daemon(number);
	// oxlint-disable-next-line typescript/require-await -- the port is asynchronous, and what it throws must reject
	const atStep = async (at: string): Promise<void> => {
		if (shouldFail(at, node)) throw new Error('ENOTCONN');
	};
	Object.assign(node.ports, {atStep});
};

test('ignores a failure that occurs after the new set is in use', async t => {
	const run = new SimulatedRun({nodes: 3, seed: 1});
	await run.advance(5000);
	failWhen(run, 1, (_at, {state}) => state?.founding === false);
	await run.require({kind: 'serve', node: 1});
	await run.awaitConvergence();
	failWhen(run, 2, at => at === 'before:unlock');
	await run.require({kind: 'serve', node: 2});
	await run.awaitConvergence();
	t.deepEqual(run.servers(), [1, 2]);
});

test('waits for a server that is restarting its brick when a change begins', async t => {
	const run = new SimulatedRun({nodes: 3, seed: 1, servers: [1, 2]});
	await run.awaitConvergence();
	const {node} = run.cluster.daemon(3);
	let restarts = 0;
	// oxlint-disable-next-line typescript/require-await -- the port is asynchronous
	const atStep = async (at: string): Promise<void> => {
		if (at !== 'before:requireHealthy' || restarts > 0 || node.probe?.kind !== 'seen') return;
		restarts++;
		node.mount.recordProbe({...node.probe, view: {...node.probe.view, up: new Set([uuidOf(1)])}});
	};
	Object.assign(node.ports, {atStep});
	await run.require({kind: 'serve', node: 3});
	await run.awaitConvergence();
	t.is(restarts, 1);
	t.deepEqual(run.servers(), [1, 2, 3]);
});
