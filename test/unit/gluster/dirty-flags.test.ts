/** The cleanup after interrupted transactions, as far as it needs neither GlusterFS nor root. */
import {existsSync} from 'node:fs';
import {link, mkdir, mkdtemp, rm, writeFile} from 'node:fs/promises';
import os from 'node:os';
import {dirname, join} from 'node:path';
import test from 'ava';
import {repairPartialCreates} from '../../../src/gluster/dirty-flags.ts';

const NAMED = '11111111-0000-4000-8000-000000000000';
const NAMELESS = '22222222-0000-4000-8000-000000000000';
const NOT_LISTED = '33333333-0000-4000-8000-000000000000';

test('removes an orphaned gfid handle only if it is pending heal', async t => {
	const brick = await mkdtemp(join(os.tmpdir(), 'hekafs-brick-'));
	t.teardown(async () => rm(brick, {recursive: true}));
	t.is(await repairPartialCreates(brick, 0), 0, 'a new brick has no index');
	const index = join(brick, '.glusterfs/indices/xattrop');
	await mkdir(index, {recursive: true});
	const handleOf = (gfid: string): string =>
		join(brick, '.glusterfs', gfid.slice(0, 2), gfid.slice(2, 4), gfid);
	for (const gfid of [NAMED, NAMELESS, NOT_LISTED]) {
		await mkdir(dirname(handleOf(gfid)), {recursive: true});
		await writeFile(handleOf(gfid), 'content');
		if (gfid !== NOT_LISTED) await writeFile(join(index, gfid), '');
	}
	await link(handleOf(NAMED), join(brick, 'name'));
	t.is(await repairPartialCreates(brick, 60_000), 0, 'the file may still be getting its name');
	t.is(await repairPartialCreates(brick, 0), 1);
	t.deepEqual(
		[NAMED, NAMELESS, NOT_LISTED].map(gfid => existsSync(handleOf(gfid))),
		[true, false, true],
	);
});
