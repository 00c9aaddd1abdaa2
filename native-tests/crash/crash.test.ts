/**
 * Runs a short sample of `npm run test:crash` and unit-tests its pure parts. HEKAFS_CRASH_SEED selects another sample.
 */
import {readdirSync, readFileSync} from 'node:fs';
import {join} from 'node:path';
import test from 'ava';
import {repositoryPath} from '../support/programs.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {
	type Case,
	formatCaseName,
	enumerateSetCases,
	KEY_CASES,
	KEY_POINTS,
	shuffleCases,
	parseLoggedSteps,
} from './cases.ts';
import {CrashLab} from './crash-lab.ts';
import {findLedgerViolations, readLedger} from './ledger.ts';
import {updateReliabilityTables} from './reliability.ts';
import {summarise} from './results.ts';
import {formatResult, runSeries, type SeriesOptions} from './series.ts';

/** A fixed seed, so that a new failure points to a code change. `npm run test:crash` runs all cases. */
const SEED = 642_361;
/** After the first two cases, none starts later than this. One case takes 10 to 40 s. */
const SAMPLE_MS = 20_000;
/** Generous, because other tests compete for the CPUs. `npm run test:crash` enforces the real limit. */
const RECOVERY_LIMIT_MS = 300_000;

/** One case for each command: the point at which only the crashed node holds the latest change. */
const KEY_SAMPLE = new Set(['rotate:switched', 'remove:committed', 'admit:committed']);

test.beforeEach(t => t.timeout(1_200_000));

nativeTest(
	[...LAB, 'gluster'],
	'after crashes during server set and keyring changes, the nodes converge and no write is lost',
	async t => {
		const seed = Number(process.env['HEKAFS_CRASH_SEED'] ?? SEED);
		t.log(`HEKAFS_CRASH_SEED=${seed}`);
		await using lab = await CrashLab.up();
		const all = enumerateSetCases(await lab.learnPlans());
		// Bootstrap cases are left to the full run, because resetting the cluster takes longer than the sample may.
		const cases = shuffleCases(all, seed).filter(crashCase => crashCase.change !== 'found');
		const common: Pick<SeriesOptions, 'settleLimitMs' | 'seed' | 'onResult'> = {
			settleLimitMs: RECOVERY_LIMIT_MS,
			seed,
			onResult: (result, evidence) => t.log(`${evidence}\n${formatResult(result)}`.trim()),
		};
		const results = await runSeries(lab, {
			...common,
			remaining: [...cases],
			untilMs: performance.now() + SAMPLE_MS,
			atLeast: 2,
		});
		t.deepEqual(
			results.filter(result => !result.ok).map(formatResult),
			[],
			`HEKAFS_CRASH_SEED=${seed}; of ${all.length} cases ${results.length} were tried`,
		);
		const remaining = KEY_CASES.filter(
			({change, step, fault}) =>
				KEY_SAMPLE.has(step) && fault === (change === 'join-cluster' ? 'kill-issuer' : 'kill-acting'),
		);
		const keyResults = await runSeries(lab, {...common, remaining, untilMs: Infinity});
		t.deepEqual(keyResults.filter(result => !result.ok).map(formatResult), []);
		t.is(keyResults.length, KEY_SAMPLE.size);
	},
);

const plans = {found: ['a'], join: ['a', 'b'], retire: ['a', 'b', 'c']};

test('enumerates every fault at every step of every plan, and after the last step', t => {
	const all = enumerateSetCases(plans);
	t.is(all.length, (2 + 3 + 4) * 5);
	t.is(
		all.filter(crashCase => crashCase.change === 'join' && crashCase.step === 'end' && crashCase.point === 3)
			.length,
		5,
	);
	// A new step is covered automatically.
	t.is(
		enumerateSetCases({...plans, found: ['a', 'new']}).filter(crashCase => crashCase.step === 'new').length,
		5,
	);
});

test('the keyring cases cover every pause point in src/trust', t => {
	const directory = join(repositoryPath, 'src/trust');
	const sources = readdirSync(directory).map(name => readFileSync(join(directory, name), 'utf8'));
	const points = [...sources.join('').matchAll(/atStep\?\.\('(.*?)'\)/g)].map(([, point]) => point!);
	t.deepEqual(Object.values(KEY_POINTS).flat().toSorted(), points.toSorted());
});

test('a run of keyring cases leaves the server set table unchanged', t => {
	const setTable = '<!-- begin: written by npm run test:crash -->\nold\n<!-- end -->\n';
	const result = {
		tried: KEY_CASES[0]!,
		ok: true,
		problem: '',
		settledMs: 1000,
		became: 'the old keyring',
		acknowledged: 10,
		at: '2026-01-02T03:00:05.000Z',
	} as const;
	const text = updateReliabilityTables(
		`${setTable}<!-- begin: keyring, written by npm run test:crash -->\n<!-- end -->\n`,
		{all: [...enumerateSetCases(plans), ...KEY_CASES], results: [result], passedOnRerun: []},
	);
	t.true(text.startsWith(setTable));
	t.true(text.includes('| join-cluster | 16 | 1 | 1 | 0 | 1 | 1.0 s | 1.0 s |'));
});

test('the order of cases is determined by the seed', t => {
	const all = enumerateSetCases(plans);
	t.deepEqual(shuffleCases(all, 7), shuffleCases(all, 7));
	t.notDeepEqual(shuffleCases(all, 7), shuffleCases(all, 8));
	const names = (cases: readonly Case[]): string[] =>
		cases.map(crashCase => JSON.stringify(crashCase)).toSorted();
	t.deepEqual(names(shuffleCases(all, 7)), names(all));
});

test('parses the steps of the last complete plan in the log', t => {
	const log = 'x step 1 of 2, lock: take\nx step 2 of 2, unlock: give\nstep 1 of 1, adopt: mount\n';
	t.deepEqual(parseLoggedSteps(log), ['adopt']);
	t.throws(() => parseLoggedSteps('step 2 of 2, unlock: give'), {message: /not all/});
	t.throws(() => parseLoggedSteps(''), {message: /no step/});
});

test('a ledger guarantees acknowledged operations but not attempted ones', t => {
	const ledger = readLedger(
		'try make 1\ndid make 1\ntry make 2\n# make 2: EROFS\ntry make 3\ndid make 3\ntry remove 1\ndid remove 1\ntry make 4\ndid make 4\ntry remove 4\ntry make 5\ndid make',
	);
	t.deepEqual([...ledger.present], [3]);
	t.deepEqual([...ledger.absent], [1]);
	t.deepEqual(findLedgerViolations(ledger, new Map([['3', 'content 3']])), []);
	t.deepEqual(
		findLedgerViolations(
			ledger,
			new Map([
				['3', 'content 2'],
				['1', 'content 1'],
			]),
		),
		['file 3 holds "content 2"', 'the removed file 1 is back'],
	);
	t.deepEqual(findLedgerViolations(ledger, new Map()), ['the acknowledged file 3 is missing']);
});

test('the report counts the cases and lists the failures', t => {
	const all = enumerateSetCases(plans);
	const results = all.slice(0, 4).map((tried, i) => ({
		tried,
		ok: i !== 1,
		problem: i === 1 ? 'bricks differ' : '',
		settledMs: 1000 * (i + 1),
		became: i === 0 ? ('the old set' as const) : ('the new set' as const),
		acknowledged: 10,
		at: `2026-01-02T03:0${i}:05.000Z`,
	}));
	const document = 'above\n<!-- begin: written by npm run test:crash -->\nold\n<!-- end -->\nbelow\n';
	const text = updateReliabilityTables(document, {all, results, passedOnRerun: []});
	t.regex(text, /^above\n[^]*\nbelow\n$/);
	t.notRegex(text, /\nold\n/);
	t.regex(text, /2026-01-02 03:00 to 2026-01-02 03:03 .*: 4 of 45 cases tried, 3 passed, 1 failed; 40 ack/);
	t.regex(text, /\| found \| 10 \| 4 \| 3 \| 3 \| 1 \| 3\.0 s \| 4\.0 s \|/);
	t.regex(
		text,
		/Failed:\n\n- found, before step 1 \(a\): kill -9 of another server's hekafsd: bricks differ/,
	);
	t.throws(() => updateReliabilityTables('text', {all, results, passedOnRerun: []}), {
		message: /no generated section/,
	});

	// A later run has repeated the failed case, and another case's step no longer exists.
	const again = {...results[1]!, ok: true, at: '2026-01-03T00:00:00.000Z'};
	const gone = {...results[0]!, tried: {...all[0]!, step: 'gone'}};
	const summary = summarise(all, [...results, again, gone]);
	t.deepEqual(
		summary.last.map(result => formatCaseName(result.tried)).toSorted(),
		all.slice(0, 4).map(formatCaseName).toSorted(),
	);
	t.deepEqual(summary.passedOnRerun, [results[1]!]);
	const later = updateReliabilityTables(document, {
		all,
		results: summary.last,
		passedOnRerun: summary.passedOnRerun,
	});
	t.notRegex(later, /Failed:/);
	t.regex(later, /Failed at first, but passed on a rerun:\n\n- found, .* bricks differ/);
});
