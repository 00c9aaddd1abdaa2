/** The estimate of the cluster time. */
import test from 'ava';
import {ClusterClock} from '../../../src/history/clock.ts';
import {type ClockSample} from '../../../src/membership/peer-answer.ts';
import {monotonicMs} from '../../../src/util/steady-clock.ts';

const setUp = (localMs: number) => {
	const state = {localMs, polls: 0, samples: new Map<string, ClockSample | 'local'>([['self', 'local']])};
	const clock = new ClusterClock({
		listSamples: () => state.samples,
		poll: async () => Promise.resolve(state.polls++),
		readWallClock: () => Math.floor(monotonicMs() + state.localMs),
	});
	const sample = (server: string, minMs: number, maxMs: number): void =>
		void state.samples.set(server, {minMs, maxMs, atMs: 0});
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
