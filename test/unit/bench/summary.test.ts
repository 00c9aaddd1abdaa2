import test from 'ava';
import {CLIENTS, OPERATIONS} from '../../../bench/operations.ts';
import {
	geometricMean,
	latencyTable,
	median,
	overallRatio,
	ratio,
	ratiosTable,
	type Sample,
} from '../../../bench/summary.ts';

/** Builds samples with one rate per row. Each round is twice as fast as the previous one. */
const buildSamples = (rates: Readonly<Record<string, number>>): Sample[] =>
	[1, 2, 3].flatMap(round =>
		Object.entries(rates).flatMap(([row, rate]) =>
			OPERATIONS.flatMap(({name: operation}) =>
				CLIENTS.map(clients => {
					const perSecond = rate * 2 ** round;
					return {round, row, operation, clients, perSecond, p50Us: 1e6 / perSecond, cpuUs: 1};
				}),
			),
		),
	);

test('computes the median of odd and even counts, and throws for an empty list', t => {
	t.is(median([3, 1, 2]), 2);
	t.is(median([4, 1, 2, 3]), 2.5);
	t.throws(() => median([]), {instanceOf: RangeError});
});

test('computes the geometric mean of ratios', t => t.true(Math.abs(geometricMean([4, 0.25, 8]) - 2) < 1e-9));

test('ratios compare samples of the same round', t => {
	const samples = buildSamples({a: 30, b: 10});
	const result = ratio(samples, ['a', 'b'], 'create', 8);
	t.deepEqual([result.min, result.median, result.max].map(Math.round), [3, 3, 3]);
	t.is(Math.round(overallRatio(samples, ['a', 'b']) * 1000), 3000);
});

test('tables have one line per operation', t => {
	const samples = buildSamples({a: 30, b: 10});
	t.is(ratiosTable(samples, [['a', 'b']]).split('\n').length, 2 + OPERATIONS.length * CLIENTS.length + 1);
	const latencies = latencyTable(samples).split('\n');
	t.is(latencies.length, 2 + OPERATIONS.length);
	// The second of three rounds has the median rate: 4 times 30 and 4 times 10 per second.
	t.true(latencies.slice(2).every(line => line.endsWith(' | 8,333 | 25,000 |')));
});
