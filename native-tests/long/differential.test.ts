/** A long run of the differential test (native-tests/support/differential.ts). */
import {runDifferentialTest} from '../support/differential.ts';
import {LAB, nativeTest} from '../support/requirements.ts';

nativeTest(
	[...LAB, 'gluster', 'gcc'],
	'three nodes that take turns get the results of a local directory, with one clock an hour behind',
	async t => runDifferentialTest(t, 20_000, -3600),
);
