import test from 'ava';
import {evaluateLocalTargets} from '../../../bench/targets.ts';
import {CLIENTS, OPERATIONS} from '../../../bench/operations.ts';
import {
	formatTargetsTable,
	formatValuesTable,
	geometricMean,
	isMet,
	latencyTable,
	median,
	overallRatio,
	ratio,
	ratiosTable,
	type Sample,
} from '../../../bench/summary.ts';
import {addOptions, addTranslators, stackTranslators} from '../../../bench/volfile-variants.ts';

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
	t.is(formatValuesTable(samples, 1).split('\n').length, 2 + OPERATIONS.length);
	const latencies = latencyTable(samples).split('\n');
	t.is(latencies.length, 2 + OPERATIONS.length);
	// The second of three rounds has the median rate: 4 times 30 and 4 times 10 per second.
	t.true(latencies.slice(2).every(line => line.endsWith(' | 8,333 | 25,000 |')));
});

test('evaluates performance targets against the samples', t => {
	const rows = {
		overlay: 20,
		'bindfs, 0 s': 30,
		'fuse-native, 0 s': 4,
	};
	const bars = evaluateLocalTargets(buildSamples(rows));
	t.deepEqual(bars.map(isMet).slice(0, 2), [false, true]);
	t.is(formatTargetsTable(bars).match(/\*\*not met\*\*/g)?.length, bars.filter(bar => !isMet(bar)).length);
});

const VOLFILE = `volume utime
    type features/utime
    subvolumes afr
end-volume

volume top
    type debug/io-stats
    subvolumes utime
end-volume
`;

test('inserts translators directly below the top one', t => {
	const text = addTranslators(VOLFILE, [
		['a', 'performance/a'],
		['b', 'performance/b', {x: 'on'}],
	]);
	t.regex(text, /volume a\n {4}type performance\/a\n {4}subvolumes utime\n/);
	t.regex(text, /volume b\n {4}type performance\/b\n {4}option x on\n {4}subvolumes a\n/);
	t.regex(text, /volume top\n.*\n {4}subvolumes b\n/);
	t.throws(() => addTranslators('volume other\nend-volume\n', []));
});

test('reorders translators and leaves those above them in place', t => {
	const text = VOLFILE.replace(
		'volume utime',
		'volume base\n    type storage/posix\nend-volume\n\nvolume utime',
	).replace('subvolumes afr', 'subvolumes base');
	const subvolumes = [
		...stackTranslators(text, ['utime', 'base']).matchAll(
			/volume (\w+)\n[^]*?(?:subvolumes (\w+)\n)?end-volume/g,
		),
	];
	t.deepEqual(
		subvolumes.map(([, name, below]) => [name, below]),
		[
			['utime', undefined],
			['base', 'utime'],
			['top', 'base'],
		],
	);
	t.throws(() => stackTranslators(text, ['missing']));
});

test('adds options to every translator of a type', t => {
	t.regex(addOptions(VOLFILE, 'features/utime', {noatime: 'on'}), /utime\n {4}option noatime on\n/);
});
