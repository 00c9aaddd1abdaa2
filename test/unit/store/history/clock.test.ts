/** The estimate of the cluster time. */
import test from 'ava';
import {ClusterClock} from '../../../../src/store/history/clock.ts';
import {type ClockPeriod} from '../../../../src/store/history/events.ts';
import {buildTimelines} from '../../../../src/store/history/timelines.ts';
import {findHorizon, resolveWallTime} from '../../../../src/store/history/wall-time.ts';
import {type ClockSample} from '../../../../src/membership/peer-answer.ts';
import {monotonicMs} from '../../../../src/system/util/steady-clock.ts';
import {at} from '../../../support/history-events.ts';

const setUp = (localMs: number) => {
	const state = {
		localMs,
		polls: 0,
		leads: [0],
		samples: new Map<string, ClockSample | 'local' | null>([['self', 'local']]),
	};
	const clock = new ClusterClock({
		listSamples: () => state.samples,
		listLeads: () => state.leads,
		poll: async () => Promise.resolve(state.polls++),
		readWallClock: () => Math.floor(monotonicMs() + state.localMs),
	});
	const sample = (server: string, minMs: number, maxMs: number, agreedSinceMs?: number): void =>
		void state.samples.set(server, {minMs, maxMs, atMs: 0, agreedSinceMs});
	return {state, clock, sample};
};

test('follows the median of the servers, and narrows it with each sample', t => {
	const {clock, sample} = setUp(9e9);
	sample('behind', 0, 10);
	sample('right', 5e9, 5e9 + 100);
	t.is(clock.update(), 5e9 + 50);
	sample('right', 5e9 - 100, 5e9 + 2);
	t.is(clock.update(), 5e9 + 1);
	sample('right', 6e9, 6e9 + 10);
	t.is(clock.update(), 6e9 + 5, 'after a step');
});

test('uses the local clock while the samples do not contradict it', t => {
	const {clock, sample} = setUp(5e9);
	for (const server of ['a', 'b']) sample(server, 5e9 - 10_000, 5e9 + 90_000);
	t.true(Math.abs(clock.update() - 5e9) < 10_000);
});

test('polls the servers after the local clock has jumped', async t => {
	const {state, clock} = setUp(5e9);
	state.localMs += 3_600_000;
	await clock.synchronize();
	t.is(state.polls, 1);
});

const toBillions = (offsetMs: number): number => Math.round(offsetMs / 1e9);

for (const wrongMs of [1e9, 9e9])
	test(`both of two servers ignore the one that has restarted with its clock ${wrongMs < 5e9 ? 'behind' : 'ahead'}`, t => {
		const [right, wrong] = [setUp(5e9), setUp(wrongMs)];
		right.sample('other', wrongMs, wrongMs, monotonicMs());
		wrong.sample('other', 5e9, 5e9, 0);
		t.deepEqual(
			[right, wrong].map(({clock}) => toBillions(clock.update())),
			[5, 5],
		);
		t.is(wrong.clock.report().agreedForMs, null);
		wrong.state.samples.set('other', null).set('third', null);
		t.is(toBillions(wrong.clock.update()), 5, 'also while it reaches no other server');
	});

test('adopts the lead of another node', t => {
	const {state, clock} = setUp(5e9);
	state.leads = [0, 2e9];
	t.is(toBillions(clock.update()), 7);
});

const period = (fromMs: number, untilMs: number, leadMs: number): ClockPeriod => ({
	kind: 'clock',
	fromMs: fromMs + leadMs,
	untilMs: untilMs + leadMs,
	leadMs,
});

test('resolves wall times across steps, and detects those that occurred twice', t => {
	const current = period(590, 700, 2000);
	const timelines = buildTimelines(
		at(1, 'a', period(500, 600, 0), period(900, 910, 0), period(10, 20, 2000)),
		500,
	);
	const resolved = [5, 15, 550, 595, 650, 905, 750].map(wallMs =>
		resolveWallTime(timelines, wallMs, current),
	);
	t.deepEqual(
		resolved.map(({timeMs, isRepeated}) => `${timeMs}${isRepeated ? ' twice' : ''}`),
		['0', '2015', '550', '2595 twice', '2650', '905', '2750'],
	);
});

test('counts elapsed time once for all nodes, and skips steps', t => {
	const timelines = buildTimelines(at(1, 'a', period(500, 600, 0), period(520, 590, 0), period(900, 910, 0)));
	t.deepEqual(
		[5, 30, 111].map(ageMs => findHorizon(timelines, ageMs)),
		[905, 580, 0],
	);
});
