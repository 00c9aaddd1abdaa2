import test from 'ava';
import {describeScrubResult, type ScrubResult} from '../../../src/membership/scrub-result.ts';
import {FILESYSTEM} from '../../support/http-node.ts';

const CLEAN: ScrubResult = {
	filesystemId: FILESYSTEM,
	sequence: 1,
	finishedAt: new Date(0).toISOString(),
	tookMs: 5,
	entries: 1,
	skipped: 0,
	repaired: 0,
	unrepaired: 0,
	undecided: 0,
	damaged: [],
};

test('says "no differences" only if nothing was or remains damaged', t => {
	t.is(describeScrubResult(CLEAN), '1 entry compared, no differences');
	t.is(describeScrubResult({...CLEAN, entries: 9, repaired: 2}), '9 entries compared, 2 repaired');
	t.is(
		describeScrubResult({...CLEAN, entries: 9, unrepaired: 1, skipped: 3}),
		'9 entries compared, 1 not repaired, 3 skipped (in use)',
	);
});
