/** Repairs of a single brick's replicas, with a local directory in place of the brick. */
import {mkdir, mkdtemp, readdir, readFile, rename, rm, writeFile} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {openBacking, runInBacking} from '../../../../src/system/backing/backing.ts';
import {
	listInodes,
	readReplica,
	removeReplica,
	replaceReplica,
	setChangelogCounter,
} from '../../../../src/repair/split-brain/brick-files.ts';

const XATTR = 'user.changelog';
const [FILE, NEXT] = [Buffer.from('f'), Buffer.from('next')];

/** Creates a brick with the files `f` and `next`, each of which contains its name. */
const setUp = async (t: ExecutionContext) => {
	const brick = await mkdtemp(join(tmpdir(), 'hekafs-brick-files-'));
	const backing = openBacking({root: brick});
	t.teardown(async () => {
		await backing[Symbol.asyncDispose]();
		await rm(brick, {recursive: true, force: true});
	});
	for (const name of ['f', 'next']) await writeFile(join(brick, name), name);
	const run = async <T>(operation: (root: number) => Promise<T>): Promise<T> =>
		runInBacking(backing, operation, {timeoutMs: 30_000});
	const read = async (path: Buffer) => (await run(async root => readReplica(root, path, [XATTR])))!;
	return {brick, run, read};
};

test('sets a changelog counter unless the file was replaced', async t => {
	const {brick, run, read} = await setUp(t);
	const target = {path: FILE, ino: (await read(FILE)).ino};
	await run(async root => setChangelogCounter(root, target, XATTR, 4, 1));
	t.deepEqual((await read(FILE)).changelogs, ['000000000000000100000000']);
	await rename(join(brick, 'next'), join(brick, 'f'));
	await run(async root => setChangelogCounter(root, target, XATTR, 4, 1));
	t.deepEqual((await read(FILE)).changelogs, [null]);
});

test('removes a replica recursively only if its inode matches', async t => {
	const {brick, run, read} = await setUp(t);
	await mkdir(join(brick, 'd/sub'), {recursive: true});
	const path = Buffer.from('d');
	const {ino} = await read(path);
	await run(async root => removeReplica(root, {path: FILE, ino}));
	await run(async root => removeReplica(root, {path, ino}));
	t.deepEqual(await readdir(brick), ['f', 'next']);
});

test('replaces a replica only if its inode matches', async t => {
	const {brick, run, read} = await setUp(t);
	const [old, next] = [await read(FILE), await read(NEXT)];
	await run(async root => replaceReplica(root, {path: FILE, ino: next.ino}, NEXT));
	t.is(await readFile(join(brick, 'f'), 'utf8'), 'f');
	await run(async root => replaceReplica(root, {path: FILE, ino: old.ino}, NEXT));
	t.deepEqual(await run(async root => listInodes(root, Buffer.alloc(0))), [{name: FILE, ino: next.ino}]);
});
