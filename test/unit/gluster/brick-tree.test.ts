/** Tests the walk over a brick on a plain directory. */
import {mkdir, mkdtemp, rm, symlink, rename, readdir, readlink} from 'node:fs/promises';
import os from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {walkDirectories} from '../../../src/gluster/brick-tree.ts';
import {execFileSync} from 'node:child_process';

const walk = async (brick: string, options = {}): Promise<string[]> => {
	const found: string[] = [];
	for await (const {relativePath} of walkDirectories(brick, options)) found.push(relativePath);
	return found;
};

test('walks parents first, skipping symbolic links and the top-level .glusterfs', async t => {
	const brick = await mkdtemp(join(os.tmpdir(), 'hekafs-brick-'));
	t.teardown(async () => rm(brick, {recursive: true}));
	for (const path of ['.glusterfs/00', 'a/.glusterfs']) await mkdir(join(brick, path), {recursive: true});
	await symlink('a', join(brick, 'link'));
	t.deepEqual(await walk(brick), ['', 'a', 'a/.glusterfs']);
});

test('an unreadable directory appears empty, unless the walk is strict', async t => {
	const brick = join(os.tmpdir(), 'hekafs-no-such-brick');
	t.deepEqual(await walk(brick), ['']);
	await t.throwsAsync(walk(brick, {strict: true}), {code: 'ENOENT'});
});

const createDirectory = async (t: ExecutionContext, ...paths: readonly string[]): Promise<string> => {
	const top = await mkdtemp(join(os.tmpdir(), 'hekafs-brick-'));
	// Unlike node:fs, these programs accept paths beyond PATH_MAX.
	t.teardown(() => void execFileSync('rm', ['-r', top]));
	execFileSync('mkdir', ['-p', ...paths], {cwd: top});
	return top;
};

test('does not follow a symbolic link that replaces a listed directory', async t => {
	const top = await createDirectory(t, 'brick/a', 'outside/secret');
	const names: string[] = [];
	for await (const {entries} of walkDirectories(join(top, 'brick'))) {
		if (names.length === 0) {
			await rename(join(top, 'brick/a'), join(top, 'moved'));
			await symlink('../outside', join(top, 'brick/a'));
		}
		names.push(...entries.map(({name}) => name.toString()));
	}
	t.deepEqual(names, ['a']);
});

test('walks paths beyond PATH_MAX', async t => {
	const brick = await createDirectory(t, `${'d'.repeat(250)}/`.repeat(20));
	t.is((await walk(brick, {strict: true})).length, 21);
});

test('closes its descriptors when the caller stops early', async t => {
	const brick = await createDirectory(t, 'a/b/c');
	for await (const {relativePath} of walkDirectories(brick)) if (relativePath === 'a/b') break;
	for (const fd of await readdir('/proc/self/fd'))
		t.false((await readlink(`/proc/self/fd/${fd}`).catch(() => '')).startsWith(brick));
});
