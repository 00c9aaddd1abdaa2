/** Runs the history checker for 60 seconds with a fixed seed. HEKAFS_HISTORY_SEED overrides it. */
import test from 'ava';
import {LAB, nativeTest} from '../support/requirements.ts';
import {FAULTS} from './faults.ts';
import {runHistoryChecker} from './run.ts';
import {formatSummary} from './summary.ts';

/** A fixed seed, so that a new failure points to a code change. */
const SEED = 13;
const SAMPLE_MS = 60_000;
/** These faults pause all others until the cluster is healthy, which could use up the whole sample. */
const PAUSING_FAULTS = new Set(['SIGSTOP of a lease holder', 'damaged replica']);

test.beforeEach(t => t.timeout(1_200_000));

nativeTest([...LAB, 'gluster', 'nft'], 'client histories have no violations under random faults', async t => {
	const seed = Number(process.env['HEKAFS_HISTORY_SEED'] ?? SEED);
	t.log(`HEKAFS_HISTORY_SEED=${seed}`);
	const result = await runHistoryChecker({
		seed,
		durationMs: SAMPLE_MS,
		faults: Object.keys(FAULTS).filter(name => !PAUSING_FAULTS.has(name)),
		onEvent: event => t.log(event),
	});
	t.log(formatSummary(result));
	t.deepEqual(result.violations, []);
});
