/** The calls of a backing directory. */
import {
	link,
	mkdir,
	mkdtemp,
	readdir,
	readFile,
	readlink,
	rename,
	rm,
	stat,
	symlink,
	writeFile,
} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import test from 'ava';
import {openBacking} from '../../../../src/system/backing/backing.ts';
import {BackingDirectory} from '../../../../src/system/backing/directory.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';

const T = {timeoutMs: 30_000};
/** Longer than `STABLE_AFTER_MS` in src/system/backing/read-cache.ts. */
const STABLE_MS = 2500;

test('states: handles several directories, odd names and missing files, and follows no links', async t => {
	const root = await mkdtemp(join(tmpdir(), 'hekafs-backing-'));
	t.teardown(async () => rm(root, {recursive: true, force: true}));
	await mkdir(join(root, 'a/b'), {recursive: true});
	await symlink('a', join(root, 'link'));
	const sizes = new Map([
		['top', 1],
		['a/one', 2],
		['a/b/deep', 3],
		['a/\xff\n', 4],
		['a/two', 5],
	]);
	for (const [name, size] of sizes)
		await writeFile(Buffer.from(`${root}/${name}`, 'latin1'), Buffer.alloc(size));
	await using backing = openBacking({root});
	const paths = [
		...sizes.keys(),
		'absent',
		'a/absent',
		'absent/one',
		'top/one',
		'link/one',
		'link/b/deep',
		'link',
		'',
	];
	const found = await backing.call('states', [paths.map(assumeBytePath)], T);
	t.deepEqual(
		found.slice(0, -2).map(state => state?.size),
		[...sizes.values(), ...Array.from({length: 6}, () => undefined)],
	);
	t.deepEqual(
		found.slice(-2).map(state => (state!.mode & 0o170000).toString(8)),
		['120000', '40000'],
	);
	await t.throwsAsync(backing.call('states', [[assumeBytePath('a/../top')]], T), {
		code: 'HEKAFS_STATE_INVALID',
	});
});

test('readFilesCached: skips dot files and sees a replaced file at once', async t => {
	const root = await mkdtemp(join(tmpdir(), 'hekafs-files-'));
	t.teardown(async () => rm(root, {recursive: true, force: true}));
	await using backing = openBacking({root});
	const readFiles = async (maxFiles = 9): Promise<string[] | undefined> =>
		(await backing.call('readFilesCached', ['d', 99, maxFiles, Infinity], T))?.map(
			({name, content}) => `${name}: ${Buffer.from(content).toString()}`,
		);
	t.is(await readFiles(), undefined);
	await mkdir(join(root, 'd'));
	for (const name of ['b', 'a', '.a.tmp']) await writeFile(join(root, 'd', name), `of ${name}`);
	t.deepEqual(await readFiles(), ['a: of a', 'b: of b']);
	t.deepEqual(await readFiles(1), ['a: of a']);
	await writeFile(join(root, 'd/.new'), 'new');
	await rename(join(root, 'd/.new'), join(root, 'd/a'));
	t.deepEqual(await readFiles(), ['a: new', 'b: of b']);

	// After this delay the directory counts as stable, so its contents are cached.
	await delay(STABLE_MS);
	t.deepEqual(await readFiles(), ['a: new', 'b: of b']);
	await writeFile(join(root, 'd/b'), 'in place');
	t.deepEqual(await readFiles(), ['a: new', 'b: of b'], 'the directory is unchanged');
	await rm(join(root, 'd/a'));
	t.deepEqual(await readFiles(), ['b: in place']);
});

test('does not confuse a cached directory with its replacement', async t => {
	const root = await mkdtemp(join(tmpdir(), 'hekafs-exchanged-'));
	t.teardown(async () => rm(root, {recursive: true, force: true}));
	const make = async (directory: string, content: string): Promise<void> => {
		await mkdir(join(root, directory));
		await writeFile(join(root, directory, 'a'), content);
	};
	await make('moved', 'old');
	await make('removed', 'old');
	await delay(STABLE_MS);
	await using backing = openBacking({root});
	const moved = async (): Promise<string> =>
		String((await backing.call('readFilesCached', ['moved', 99, 9, Infinity], T))?.[0]?.content);
	const removed = async (): Promise<number | undefined> =>
		(await backing.call('readTails', ['removed', [{path: 'a', offset: 0, revalidate: true}], 99], T))[0]
			?.length;
	t.deepEqual([await moved(), await removed()], ['old', 3]);
	await rename(join(root, 'moved'), join(root, 'aside'));
	await make('moved', 'newer');
	t.is(await moved(), 'newer');
	await rm(join(root, 'removed'), {recursive: true});
	t.is(await removed(), undefined);
	await make('removed', 'newer');
	t.is(await removed(), 5);
});

test('readTails: reads through an open descriptor, and finds a replaced file if it revalidates', async t => {
	const root = await mkdtemp(join(tmpdir(), 'hekafs-tails-'));
	t.teardown(async () => rm(root, {recursive: true, force: true}));
	await using backing = openBacking({root});
	const read = async (offset: number, revalidate: boolean) =>
		(await backing.call('readTails', ['', [{path: 'a', offset, revalidate}], 9000], T))[0]?.toString();
	const text = '0123456'.repeat(2000);
	await writeFile(join(root, 'a'), text);
	t.is(await read(1, false), text.slice(1, 9001));
	await rm(join(root, 'a'));
	await writeFile(join(root, 'a'), 'new');
	t.is(await read(9001, false), text.slice(9001));
	t.is(await read(0, true), 'new');
});

test('readFilesCached: does not cache a spurious ENOENT', async t => {
	const root = await mkdtemp(join(tmpdir(), 'hekafs-denied-'));
	t.teardown(async () => rm(root, {recursive: true, force: true}));
	await mkdir(join(root, 'd'));
	await writeFile(join(root, 'd/a'), '');
	await delay(STABLE_MS);
	/** GlusterFS briefly returns spurious ENOENT while servers connect or disconnect. */
	class FlakyDirectory extends BackingDirectory {
		returnsEnoent = true;
		override async readCached(path: string, maxBytes: number): Promise<Buffer | null> {
			return this.returnsEnoent ? null : super.readCached(path, maxBytes);
		}
	}
	const directory = new FlakyDirectory(root, undefined);
	t.teardown(async () => directory.close());
	t.deepEqual(await directory.readFilesCached('d', 99, 9, Infinity), []);
	directory.returnsEnoent = false;
	t.is((await directory.readFilesCached('d', 99, 9, Infinity))?.length, 1);
});

test('append: follows a replaced or removed file, and keeps few descriptors open until it is closed', async t => {
	const root = await mkdtemp(join(tmpdir(), 'hekafs-growing-'));
	t.teardown(async () => rm(root, {recursive: true, force: true}));
	const isOpen = async (): Promise<string[]> => {
		const targets = (await readdir('/proc/self/fd')).map(async fd =>
			readlink(`/proc/self/fd/${fd}`).catch(() => ''),
		);
		return (await Promise.all(targets)).filter(target => target.startsWith(`${root}/`)).toSorted();
	};
	{
		await using backing = openBacking({root});
		const append = async (name: string, text: string): Promise<number> =>
			backing.call('append', [name, Buffer.from(text), 0o600], T);
		t.is(await append('a', 'one'), 3);
		t.is(await append('a', ' two'), 7);
		t.deepEqual(await isOpen(), [join(root, 'a')]);

		await writeFile(join(root, 'new'), 'new');
		await rename(join(root, 'new'), join(root, 'a'));
		t.is(await append('a', ' three'), 9);
		t.is(await readFile(join(root, 'a'), 'utf8'), 'new three');

		await rm(join(root, 'a'));
		t.is(await append('a', 'four'), 4);
		t.is(await readFile(join(root, 'a'), 'utf8'), 'four');

		await append('b', '1');
		await append('a', ' five');
		await append('c', '1');
		t.deepEqual(
			await isOpen(),
			[join(root, 'a'), join(root, 'c')],
			'the least recently used descriptor is closed',
		);
		await t.throwsAsync(append('missing/d', '1'), {code: 'HEKAFS_STATE_UNREADABLE'});
		t.is(await append('a', ' six'), 13);
	}
	t.deepEqual(await isOpen(), []);
});

test('removeIfSame: removes only the given inode, and a directory only if it is empty', async t => {
	const root = await mkdtemp(join(tmpdir(), 'hekafs-backing-'));
	t.teardown(async () => rm(root, {recursive: true, force: true}));
	await mkdir(join(root, '.hekafs'));
	await mkdir(join(root, 'd/sub'), {recursive: true});
	await writeFile(join(root, 'd/f'), 'one');
	await link(join(root, 'd/f'), join(root, 'other-name'));
	await using backing = openBacking({root});
	const inoOf = async (path: string): Promise<string> =>
		(await stat(join(root, path), {bigint: true})).ino.toString(16).padStart(16, '0');
	const remove = async (path: string, ino: string, keepsLastLink = false): Promise<boolean> =>
		backing.call('removeIfSame', [Buffer.from(path), ino, keepsLastLink], T);

	const [file, directory, sub] = [await inoOf('d/f'), await inoOf('d'), await inoOf('d/sub')];
	t.false(await remove('d/f', sub), 'another file');
	t.false(await remove('d/absent', file));
	t.false(await remove('absent/f', file));
	t.false(await remove('d', directory), 'not empty');
	t.deepEqual((await readdir(join(root, 'd'))).toSorted(), ['f', 'sub']);
	t.true(await remove('d/f', file, true));
	t.false(await remove('other-name', file, true), 'the last link');
	t.true(await remove('d/sub', sub));
	t.true(await remove('d', directory));
	t.deepEqual((await readdir(root)).toSorted(), ['.hekafs', 'other-name']);
	t.deepEqual(await readdir(join(root, '.hekafs')), []);
});
