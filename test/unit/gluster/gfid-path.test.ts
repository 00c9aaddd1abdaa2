/** Tests the resolution of gfids on a directory tree that is laid out like a brick. */
import {mkdirSync, mkdtempSync, rmSync, symlinkSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {dirname, join} from 'node:path';
import test from 'ava';
import {getHandlePath} from '../../../src/gluster/brick-tree.ts';
import {findPathOfGfid} from '../../../src/gluster/gfid-path.ts';

const gfidOf = (number: number): string => `00000000-0000-0000-0000-00000000000${number}`;

test('follows the handles of directories up to the root, but not through a gap or a cycle', async t => {
	const brick = mkdtempSync(join(tmpdir(), 'hekafs-gfid-'));
	t.teardown(() => rmSync(brick, {recursive: true}));
	for (const [number, parent, name] of [
		[2, 1, 'outer'],
		[3, 2, 'in\nner'],
		[4, 9, 'orphan'],
		[5, 6, 'a'],
		[6, 5, 'b'],
	] as const) {
		const handle = getHandlePath(brick, gfidOf(number));
		mkdirSync(dirname(handle), {recursive: true});
		symlinkSync(`../../00/00/${gfidOf(parent)}/${name}`, handle);
	}
	t.deepEqual(await Promise.all([1, 3, 4, 5, 9].map(async number => findPathOfGfid(brick, gfidOf(number)))), [
		'',
		'outer/in\nner',
		undefined,
		undefined,
		undefined,
	]);
});
