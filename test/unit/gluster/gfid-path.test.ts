/** Tests the resolution of gfids on a directory tree that is laid out like a brick. */
import {linkSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {dirname, join} from 'node:path';
import test from 'ava';
import {getHandlePath} from '../../../src/gluster/brick-tree.ts';
import {findPathsOfGfids} from '../../../src/gluster/gfid-path.ts';

const gfidOf = (number: number): string => `00000000-0000-0000-0000-00000000000${number}`;

test('finds the root, directories and files, and omits handles without a name', async t => {
	const brick = mkdtempSync(join(tmpdir(), 'hekafs-gfid-'));
	t.teardown(() => rmSync(brick, {recursive: true}));
	const handleOf = (number: number): string => getHandlePath(brick, gfidOf(number));
	mkdirSync(dirname(handleOf(1)), {recursive: true});
	mkdirSync(join(brick, 'outer'));
	symlinkSync('../../..', handleOf(1));
	symlinkSync(`${gfidOf(1)}/outer`, handleOf(2));
	for (const number of [3, 4]) writeFileSync(handleOf(number), '');
	linkSync(handleOf(3), join(brick, 'outer/in\nner'));
	symlinkSync(`${gfidOf(5)}/cycle`, handleOf(5));
	t.deepEqual(
		[...(await findPathsOfGfids(brick, [1, 2, 3, 4, 5, 9].map(gfidOf)))],
		[
			[gfidOf(1), ''],
			[gfidOf(2), 'outer'],
			[gfidOf(3), 'outer/in\nner'],
		],
	);
});
