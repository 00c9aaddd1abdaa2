/** Runs a sample of the crash cases, for `./run-tests changed`. main.ts runs all cases. */
import {LAB, soakTest} from '../support/requirements.ts';
import {enumerateSetCases, KEY_CASES} from './cases.ts';
import {CrashLab} from './crash-lab.ts';
import {PLANS} from './plans.ts';
import {formatResult, runSeries} from './series.ts';

/** Selects the victim among the other servers. */
const SEED = 642_361;
/** Generous, because other tests compete for the CPUs. `npm run test:crash` enforces the real limit. */
const RECOVERY_LIMIT_MS = 300_000;

/**
 * One crash on each side of the vote, and in a key rotation at the point at which only the crashed node holds the
 * new keyring. In this order, each case leaves the cluster as the next one needs it.
 */
const SAMPLE = [
	'join writeRecord power-off-acting',
	'retire decide kill-acting',
	'rotate-key rotate:switched kill-acting',
];

soakTest(
	[...LAB, 'gluster'],
	'after crashes during server set and keyring changes, the nodes converge and no write is lost',
	async t => {
		const all = [...enumerateSetCases(PLANS), ...KEY_CASES];
		const remaining = SAMPLE.flatMap(name =>
			all.filter(({change, step, fault}) => `${change} ${step} ${fault}` === name),
		);
		await using lab = await CrashLab.up();
		const results = await runSeries(lab, {
			remaining,
			untilMs: Infinity,
			settleLimitMs: RECOVERY_LIMIT_MS,
			seed: SEED,
			onResult: (result, evidence) => t.log(`${evidence}\n${formatResult(result)}`.trim()),
		});
		t.deepEqual(results.filter(result => !result.ok).map(formatResult), []);
		t.is(results.length, SAMPLE.length);
	},
);
