/** P8: each POSIX test case has the same result through the overlay as on the backing filesystem. */
import {isDeepStrictEqual} from 'node:util';
import {
	POSIX_CASES_PROGRAM,
	listCrashedCases,
	diffResults,
	diffOverGluster,
	type PosixResults,
} from '../support/clients/posix-answers.ts';
import {testOverEachBacking} from '../support/overlay/backings.ts';

/** Only ends a run that hangs. Over GlusterFS the cases make thousands of requests. */
const CASES_TIMEOUT_MS = 480_000;

testOverEachBacking('files behave as on the backing filesystem', async (t, {ok}, kind) => {
	const runCases = async (directory: string, names: readonly string[] = []): Promise<PosixResults> =>
		JSON.parse(
			await ok(
				`mkdir ${directory}; BACKING=${kind} python3 ${POSIX_CASES_PROGRAM} ${directory} ${names.map(name => `"${name}"`).join(' ')}`,
				CASES_TIMEOUT_MS,
			),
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
	t.true(Object.keys(actual).length > 100);
	t.deepEqual(listCrashedCases(actual), []);
	if (kind === 'local') {
		t.deepEqual(diffResults(await runCases(`${scratch}/bck/p`), actual), []);
		return;
	}
	const ext4 = await runCases(`${scratch}/loc/r`);
	// The result of the bare mount matters only where the overlay differs from ext4.
	const differing = Object.keys(ext4).filter(name => !isDeepStrictEqual(actual[name], ext4[name]));
	const gluster = await runCases(`${scratch}/bck/p`, differing);
	t.deepEqual(diffOverGluster(actual, {...ext4, ...gluster}, ext4), []);
});
