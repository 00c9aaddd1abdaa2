/** Several clients change files at random and check each result against an in-memory model. The seed is logged. */
import {randomInt} from 'node:crypto';
import {testOverEachBacking} from '../support/overlay/backings.ts';
import {RANDOM_FILES_PROGRAM} from '../support/clients/posix-answers.ts';
import {bySize} from '../support/size.ts';
import {DEFAULT_TIMEOUT_MS} from '../support/wait-for.ts';

const CLIENTS = 4;
/** Operations per client. HEKAFS_RANDOM_OPERATIONS overrides it. */
const OPERATIONS = bySize({small: {local: 1000, GlusterFS: 60}, full: {local: 10_000, GlusterFS: 2000}});

testOverEachBacking(
	'random reads, writes, mappings, holes, truncations and renames match the model',
	async (t, {sh}, kind) => {
		// HEKAFS_SEED repeats a run.
		const seed = Number(process.env['HEKAFS_SEED'] ?? randomInt(1, 1_000_000));
		t.log(`HEKAFS_SEED=${seed}`);
		const operations = Number(process.env['HEKAFS_RANDOM_OPERATIONS'] ?? OPERATIONS[kind]);
		const runs = await Promise.all(
			Array.from({length: CLIENTS}, (_, i) =>
				sh(
					`python3 ${RANDOM_FILES_PROGRAM} $M ${seed + i} ${operations}`,
					DEFAULT_TIMEOUT_MS + operations * 500,
				),
			),
		);
		for (const {code, stdout, stderr} of runs) t.is(code, 0, stdout + stderr);
		const listing = await sh('ls $B | wc -l; cd $B; for f in *; do cmp $f $M/$f || exit 1; done');
		t.deepEqual([listing.code, listing.stdout.trim()], [0, String(CLIENTS)]);
	},
);
