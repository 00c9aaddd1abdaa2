/** A short run of the differential test (native-tests/support/differential.ts). */
import {runDifferentialTest} from '../support/differential.ts';
import {LAB, nativeTest} from '../support/requirements.ts';

nativeTest(
	[...LAB, 'gluster', 'gcc'],
	'three nodes that take turns get the results of a local directory, with one clock an hour ahead',
	async t => runDifferentialTest(t, 600, 3600),
);
