/** P8: each POSIX test case has the same result through the overlay as on the backing filesystem. */
import {isDeepStrictEqual} from 'node:util';
import {
	POSIX_CASES_PROGRAM,
	listCrashedCases,
	diffResults,
	type PosixResults,
} from '../support/clients/posix-answers.ts';
import {testOverEachBacking} from '../support/overlay/backings.ts';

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
const CASES_TIMEOUT_MS = 480_000;

testOverEachBacking('files behave as on the backing filesystem', async (t, {ok}, kind) => {
	const runCases = async (directory: string): Promise<PosixResults> =>
		JSON.parse(
			await ok(`mkdir ${directory}; python3 ${POSIX_CASES_PROGRAM} ${directory}`, CASES_TIMEOUT_MS),
		) as PosixResults;
	// All paths have the same length, because some cases reach the limit of 4,095 bytes.
	const scratch = await ok('mktemp -d');
	await using _mounts = {
		[Symbol.asyncDispose]: async () => {
			await ok(`cd ${scratch}; umount -l bck mnt; rm -r --one-file-system ${scratch}`);
		},
	};
	await ok(`cd ${scratch}; chmod 755 .; mkdir bck mnt loc; mount --bind $B bck; mount --bind $M mnt`);
	const actual = await runCases(`${scratch}/mnt/q`);
	const backingResults = await runCases(`${scratch}/bck/p`);
	t.true(Object.keys(backingResults).length > 100);
	t.deepEqual(listCrashedCases(actual), []);
	if (kind === 'local') {
		t.deepEqual(diffResults(backingResults, actual), []);
		return;
	}
	const {[REFUSED_ON_PURPOSE]: zeroed, ...others} = actual;
	const refused = [16, 17, 16].map(mode => [mode, 'ENOTSUP', 20_000, 20_000]);
	t.deepEqual(zeroed, refused, 'GlusterFS would report success without zeroing');
	const ext4 = await runCases(`${scratch}/loc/r`);
	const expected = Object.fromEntries(
		Object.keys(others).map(name => [
			name,
			diffResults({[name]: ext4[name]}, {[name]: actual[name]}).length === 0
				? ext4[name]
				: mergeExpected(backingResults[name], ext4[name], actual[name]),
		]),
	);
	t.deepEqual(diffResults(expected, others), []);
});
