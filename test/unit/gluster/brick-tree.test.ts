/** Tests the walk over a brick on a plain directory. */
import {mkdir, mkdtemp, rm, symlink} from 'node:fs/promises';
import os from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {walkDirectories} from '../../../src/gluster/brick-tree.ts';

const walk = async (brick: string, options = {}): Promise<string[]> => {
	const found: string[] = [];
	for await (const {path} of walkDirectories(brick, options)) found.push(path.toString().slice(brick.length));
	return found;
};

test('walks parents first, skipping symbolic links and the top-level .glusterfs', async t => {
	const brick = await mkdtemp(join(os.tmpdir(), 'hekafs-brick-'));
	t.teardown(async () => rm(brick, {recursive: true}));
	for (const path of ['.glusterfs/00', 'a/.glusterfs']) await mkdir(join(brick, path), {recursive: true});
	await symlink('a', join(brick, 'link'));
	t.deepEqual(await walk(brick), ['', '/a', '/a/.glusterfs']);
});

test('an unreadable directory appears empty, unless the walk is strict', async t => {
	const brick = join(os.tmpdir(), 'hekafs-no-such-brick');
	t.deepEqual(await walk(brick), ['']);
	await t.throwsAsync(walk(brick, {strict: true}), {code: 'ENOENT'});
});
