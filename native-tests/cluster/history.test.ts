/** Runs the history checker for 60 seconds with a fixed seed. HEKAFS_HISTORY_SEED overrides it. */
import test from 'ava';
import {LAB, nativeTest} from '../support/requirements.ts';
import {runHistoryChecker} from '../checker/run.ts';
import {formatSummary} from '../checker/summary.ts';

/** A fixed seed, so that a new failure points to a code change. */
const SEED = 13;
const SAMPLE_MS = 60_000;

test.beforeEach(t => t.timeout(1_200_000));

nativeTest([...LAB, 'gluster'], 'client histories have no violations under random faults', async t => {
	const seed = Number(process.env['HEKAFS_HISTORY_SEED'] ?? SEED);
	t.log(`HEKAFS_HISTORY_SEED=${seed}`);
	const result = await runHistoryChecker({seed, durationMs: SAMPLE_MS, onEvent: event => t.log(event)});
	t.log(formatSummary(result));
	t.deepEqual(result.violations, []);
});
