/** Runs the consistency checker with a fixed seed. HEKAFS_CHECKER_SEED overrides it. */
import {LAB, nativeTest} from '../support/requirements.ts';
import {bySize} from '../support/size.ts';
import {FAULTS} from './faults.ts';
import {runConsistencyChecker} from './run.ts';
import {formatSummary} from './summary.ts';

/** A fixed seed, so that a new failure points to a code change. */
const SEED = 13;
/**
 * The small run ends as soon as each of its faults has taken effect. repair/scrub.test.ts covers damaged replicas at
 * every size, cluster/lost-calls.test.ts stalled brick threads, and cluster/differential.test.ts a partial partition.
 */
const SIZE = bySize({
	small: {
		durationMs: 0,
		files: 0,
		faults: [
			'kill -9 of the brick',
			'SIGSTOP of the mount',
			'kill -9 of an announced writer',
			'SIGSTOP of a lease holder',
			'network partition',
			'power cut',
			'stalled disk',
		],
	},
	full: {durationMs: 600_000, faults: Object.keys(FAULTS)},
});

nativeTest([...LAB, 'gluster', 'nft'], 'client ledgers have no violations under random faults', async t => {
	const seed = Number(process.env['HEKAFS_CHECKER_SEED'] ?? SEED);
	t.log(`HEKAFS_CHECKER_SEED=${seed}`);
	const result = await runConsistencyChecker({
		seed,
		...SIZE,
		onEvent: event => t.log(event),
	});
	t.log(formatSummary(result));
	t.deepEqual(result.violations, []);
});
