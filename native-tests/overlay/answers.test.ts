/** P8: each POSIX test case has the same result through the overlay as on the backing filesystem. */
import {isDeepStrictEqual} from 'node:util';
import {ANSWERS_PROGRAM, broken, differences, type Answers} from '../support/posix-answers.ts';
import {endBackings, overEach} from '../support/backings.ts';
import {withOverlay} from '../support/overlay-under-test.ts';

/** The one case that the overlay deliberately refuses over GlusterFS. */
const REFUSED_ON_PURPOSE = 'zeroed ranges';

/**
 * Builds the expected result of a case with several values. Over GlusterFS, the overlay may match ext4 instead of the
 * bare mount in each.
 */
const eachOfEither = (below: unknown, ext4: unknown, found: unknown): unknown =>
	Array.isArray(below) && Array.isArray(ext4) && Array.isArray(found) && below.length === ext4.length
		? below.map((answer: unknown, i) =>
				isDeepStrictEqual(found[i], ext4[i]) ? (ext4[i] as unknown) : answer,
			)
		: below;

endBackings();

overEach('files behave as on the backing filesystem', async (t, {kind, one}) => {
	await withOverlay(
		t,
		async ({ok}) => {
			const ask = async (directory: string): Promise<Answers> =>
				JSON.parse(await ok(`mkdir ${directory}; python3 ${ANSWERS_PROGRAM} ${directory}`)) as Answers;
			// All paths have the same length, because some cases reach the limit of 4,095 bytes.
			await ok('mkdir $M/../bck $M/../loc; mount --bind $B $M/../bck');
			const below = await ask('$M/../bck/p').finally(() => ok('umount $M/../bck'));
			const found = await ask('$M/../mnt/q');
			t.true(Object.keys(below).length > 100);
			t.deepEqual(broken(found), []);
			if (kind === 'local') {
				t.deepEqual(differences(below, found), []);
				return;
			}
			const {[REFUSED_ON_PURPOSE]: zeroed, ...others} = found;
			const refused = [16, 17, 16].map(how => [how, 'ENOTSUP', 20_000, 20_000]);
			t.deepEqual(zeroed, refused, 'GlusterFS would report success without zeroing');
			const ext4 = await ask('$M/../loc/r');
			const either = Object.fromEntries(
				Object.keys(others).map(name => [
					name,
					differences({[name]: ext4[name]}, {[name]: found[name]}).length === 0
						? ext4[name]
						: eachOfEither(below[name], ext4[name], found[name]),
				]),
			);
			t.deepEqual(differences(either, others), []);
		},
		{backing: one},
	);
});
