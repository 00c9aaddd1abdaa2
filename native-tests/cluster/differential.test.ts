/** The differential test (native-tests/support/clients/differential.ts). */
import {runDifferentialTest} from '../support/clients/differential.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {bySize} from '../support/size.ts';

const CALLS = bySize({small: 300, full: 10_000});
const OFFSETS_S = bySize({small: [3600], full: [3600, -3600]});

for (const offsetS of OFFSETS_S)
	soakTest(
		[...LAB, 'gluster', 'gcc'],
		`three nodes that take turns get the results of a local directory, with one clock an hour ${offsetS > 0 ? 'ahead' : 'behind'}`,
		async t => runDifferentialTest(t, CALLS, offsetS),
	);
