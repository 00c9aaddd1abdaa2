/** P8: each POSIX test case has the same result through the overlay as on the backing filesystem. */
import {isDeepStrictEqual} from 'node:util';
import {
	POSIX_CASES_PROGRAM,
	listCrashedCases,
	diffResults,
	type PosixResults,
} from '../support/posix-answers.ts';
import {registerBackingTeardown, testOverEachBacking} from '../support/backings.ts';
import {withOverlay} from '../support/overlay-under-test.ts';

/** The one case that the overlay deliberately refuses over GlusterFS. */
const REFUSED_ON_PURPOSE = 'zeroed ranges';

/**
 * Builds the expected result of a case with several values. Over GlusterFS, the overlay may match ext4 instead of the
 * bare mount in each.
 */
const mergeExpected = (backingResults: unknown, ext4: unknown, actual: unknown): unknown =>
	Array.isArray(backingResults) &&
	Array.isArray(ext4) &&
	Array.isArray(actual) &&
	backingResults.length === ext4.length
		? backingResults.map((value: unknown, i) =>
				isDeepStrictEqual(actual[i], ext4[i]) ? (ext4[i] as unknown) : value,
			)
		: backingResults;

/** Only ends a run that hangs. Over GlusterFS the cases make thousands of requests. */
const CASES_TIMEOUT_MS = 240_000;

registerBackingTeardown();

testOverEachBacking('files behave as on the backing filesystem', async (t, {kind, one}) => {
	await withOverlay(
		t,
		async ({ok}) => {
			const runCases = async (directory: string): Promise<PosixResults> =>
				JSON.parse(
					await ok(`mkdir ${directory}; python3 ${POSIX_CASES_PROGRAM} ${directory}`, CASES_TIMEOUT_MS),
				) as PosixResults;
			// All paths have the same length, because some cases reach the limit of 4,095 bytes.
			await ok('mkdir $M/../bck $M/../loc; mount --bind $B $M/../bck');
			const backingResults = await runCases('$M/../bck/p').finally(() => ok('umount $M/../bck'));
			const actual = await runCases('$M/../mnt/q');
			t.true(Object.keys(backingResults).length > 100);
			t.deepEqual(listCrashedCases(actual), []);
			if (kind === 'local') {
				t.deepEqual(diffResults(backingResults, actual), []);
				return;
			}
			const {[REFUSED_ON_PURPOSE]: zeroed, ...others} = actual;
			const refused = [16, 17, 16].map(mode => [mode, 'ENOTSUP', 20_000, 20_000]);
			t.deepEqual(zeroed, refused, 'GlusterFS would report success without zeroing');
			const ext4 = await runCases('$M/../loc/r');
			const expected = Object.fromEntries(
				Object.keys(others).map(name => [
					name,
					diffResults({[name]: ext4[name]}, {[name]: actual[name]}).length === 0
						? ext4[name]
						: mergeExpected(backingResults[name], ext4[name], actual[name]),
				]),
			);
			t.deepEqual(diffResults(expected, others), []);
		},
		{backing: one},
	);
});
