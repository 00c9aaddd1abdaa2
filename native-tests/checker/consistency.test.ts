/** Runs the consistency checker with a fixed seed. HEKAFS_CHECKER_SEED overrides it. */
import {LAB, nativeTest} from '../support/requirements.ts';
import {bySize} from '../support/size.ts';
import {FAULTS} from './faults.ts';
import {runConsistencyChecker} from './run.ts';
import {formatSummary} from './summary.ts';

/** A fixed seed, so that a new failure points to a code change. */
const SEED = 13;
/**
 * The small run ends as soon as each of its faults has taken effect. CI covers damaged replicas in repair/scrub.test.ts,
 * killed bricks in cluster/lost-server.test.ts, stalled disks in cluster/bad-disk.test.ts, stalled brick threads in
 * cluster/lost-calls.test.ts, and a partial partition in cluster/cut-link.test.ts.
 */
const SIZE = bySize({
	small: {
		durationMs: 0,
		files: 0,
		faults: [
			'SIGSTOP of the mount',
			'kill -9 of an announced writer',
			'SIGSTOP of a lease holder',
			'network partition',
			'power cut',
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
