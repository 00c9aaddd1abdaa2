/** From which source a `ProvedTree` takes each entry, and what the hooks' scans make of it. */
import {randomBytes} from 'node:crypto';
import * as fs from 'node:fs';
import {crc32} from 'node:zlib';
import test, {type ExecutionContext} from 'ava';
import {scanTree as scanForHooks} from '../../../../src/delivery/hooks/hook-scan.ts';
import {HookTreeReader} from '../../../../src/delivery/hooks/hook-tree.ts';
import {scanTree} from '../../../../src/store/tree/scan.ts';
import {compileCoverage} from '../../../../src/store/lease/coverage.ts';
import {computeScope, ROOT_SCOPE, type Scope, WHOLE_TREE} from '../../../../src/store/lease/protocol.ts';
import {readRecordAt, setRecord} from '../../../../src/store/mirror/store.ts';
import {
	collectContent,
	DirectoryReader,
	MirrorTree,
	ProvedTree,
	type TreeAccess,
} from '../../../../src/store/tree/reader.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {ScratchMirror, until} from '../../../support/scratch-mirror.ts';

const FILES = ['a/deep/f', 'a/f', 'b/f', 'f'];

const setUp = async (t: ExecutionContext): Promise<ScratchMirror> => {
	const mirror = new ScratchMirror(t);
	for (const path of FILES) mirror.write(path, 'old');
	await mirror.scan();
	return mirror;
};

const prove = (
	{tree, directory}: ScratchMirror,
	outdated: readonly string[] = [],
	unproved: readonly Scope[] = [],
) =>
	new ProvedTree(
		new DirectoryReader(tree),
		compileCoverage({directory, outdated: outdated.map(assumeBytePath), unproved}),
	);

/** Lists the files whose size or content is not that of `setUp`. */
const listNewer = async (t: ExecutionContext, tree: TreeAccess): Promise<string[]> => {
	const newer: string[] = [];
	for (const [path, {kind, size}] of await scanTree(tree, {signal: new AbortController().signal})) {
		if (kind !== 'file') continue;
		const content = await collectContent((await tree.read(path))!);
		t.is(content.length, size, path);
		if (String(content) !== 'old') newer.push(path);
	}
	return newer;
};

test('a proved tree reads the servers exactly where the mirror may be outdated', async t => {
	const mirror = await setUp(t);
	for (const path of [...FILES, 'b/new']) mirror.write(path, 'newer');
	for (const [outdated, unproved, expected] of [
		[[], [], []],
		[['a/deep'], [], ['a/deep/f']],
		[['b/f', 'b/new'], [], ['b/f', 'b/new']],
		[[], [computeScope(Buffer.from('a'))], ['a/deep/f', 'a/f']],
		[[], [WHOLE_TREE], ['a/deep/f', 'a/f', 'b/f', 'b/new', 'f']],
	] as const) {
		const tree = prove(mirror, outdated, unproved);
		const contents = await Promise.all(
			[...FILES, 'b/new'].sort().map(async path => {
				const entry = await tree.read(assumeBytePath(path));
				return entry !== null && String(await collectContent(entry)) === 'newer' ? [path] : [];
			}),
		);
		t.deepEqual(contents.flat(), [...expected]);
	}
});

test('a proved tree lists new and removed names, and a busy root does not affect other directories', async t => {
	const mirror = await setUp(t);
	for (const path of ['a/deep/f', 'b/new', 'f']) mirror.write(path, 'newer');
	fs.rmSync(mirror.at('b/f'));
	t.deepEqual(await listNewer(t, prove(mirror, ['b/f', 'b/new'], [ROOT_SCOPE])), ['b/new', 'f']);
});

test('a proved tree reads no older state of an entry than it has listed', async t => {
	const mirror = await setUp(t);
	const tree = prove(mirror, ['a/other']);
	// These changes follow the proof, and only the servers can list their directory.
	for (const path of ['a/f', 'a/new', 'a/sub/f']) mirror.write(path, 'newer');
	t.deepEqual(await listNewer(t, tree), ['a/f', 'a/new', 'a/sub/f']);
});

test('a proved tree reads the servers if the mirror is damaged or gone', async t => {
	const mirror = await setUp(t);
	fs.writeFileSync(mirror.onDisk('a/f'), 'bad');
	t.deepEqual(await listNewer(t, prove(mirror)), []);
	fs.rmSync(mirror.directory, {recursive: true});
	mirror.write('f', 'newer');
	t.deepEqual(await listNewer(t, prove(mirror)), ['f']);
});

test('the mirror provides a large file in parts, after it has verified all of them', async t => {
	const [mirror, path] = [await setUp(t), assumeBytePath('large')];
	const content = randomBytes((2 << 20) + 1);
	mirror.write(path, content);
	await mirror.scan();
	const tree = new MirrorTree(mirror.directory);
	const [entry, parts] = [(await tree.read(path))!, [] as Buffer[]];
	for await (const part of entry.content) parts.push(part);
	t.is(parts.length, 3);
	t.true(Buffer.concat(parts).equals(content));

	mirror.write(path, randomBytes(content.length));
	await mirror.scan({suspects: new Set([mirror.inoAt(path)])});
	t.true((await collectContent(entry)).equals(parts[0]!), 'no part of another version follows');
	fs.truncateSync(mirror.onDisk(path), content.length - 1);
	await t.throwsAsync(tree.read(path), {code: 'EIO'});
});

test('a directory reader lists a large directory completely, and follows no symbolic link', async t => {
	const mirror = await setUp(t);
	for (let i = 0; i < 250; i++) mirror.write(`b/${i}`, '');
	fs.symlinkSync('a', mirror.at('link'));
	const reader = new DirectoryReader(mirror.tree);
	t.is((await reader.list(assumeBytePath('b')))?.entries.size, 251);
	for (const path of ['link', 'link/deep', 'f']) t.is(await reader.list(assumeBytePath(path)), null);
	t.is(await reader.read(assumeBytePath('link/f')), null);
	await t.throwsAsync(reader.list(assumeBytePath('../copy')), {code: 'EINVAL'});
});

test("the hooks' stamps are the same from both sources, and change with anything but a directory's entries", async t => {
	const mirror = await setUp(t);
	fs.symlinkSync('f', mirror.at('link'));
	await mirror.scan();
	const reader = new HookTreeReader();
	const scan = async (tree: TreeAccess = new DirectoryReader(mirror.tree), each = reader) =>
		(await scanForHooks(['*'], each.bind(tree, '/mnt'))).stamps;
	t.deepEqual(await scan(prove(mirror), new HookTreeReader()), await scan());
	const changesStamp = async (name: string, change: () => unknown): Promise<boolean> => {
		const before = (await scan()).get(assumeBytePath(name));
		// Timestamps have the granularity of the kernel's clock.
		await until('the next tick', () => {
			mirror.write('b/f', '');
			return fs.statSync(mirror.at('b/f')).ctimeMs > fs.statSync(mirror.at(name)).ctimeMs;
		});
		change();
		return (await scan()).get(assumeBytePath(name)) !== before;
	};
	const {atime, mtime} = fs.statSync(mirror.at('f'));
	t.true(await changesStamp('f', () => mirror.write('f', 'new')));
	t.true(await changesStamp('f', () => fs.utimesSync(mirror.at('f'), atime, mtime)));
	t.true(await changesStamp('f', () => fs.chmodSync(mirror.at('f'), 0o600)));
	t.false(await changesStamp('f', () => fs.readFileSync(mirror.at('f'))));
	t.false(await changesStamp('a', () => mirror.write('a/x', '')));
	t.true(await changesStamp('a', () => fs.chmodSync(mirror.at('a'), 0o700)));
});

test('hooks read a file again only if the mirror has another checksum, even with the same attributes', async t => {
	const [mirror, reader] = [await setUp(t), new HookTreeReader()];
	let reads = 0;
	const scan = async (unproved: readonly Scope[]) => {
		const tree = prove(mirror, [], unproved);
		const counting: TreeAccess = {
			list: async (...args) => tree.list(...args),
			read: async (...args) => tree.read(...args).finally(() => reads++),
		};
		return (await scanForHooks(['f'], reader.bind(counting, '/mnt'))).stamps;
	};
	const before = await scan([]);
	t.deepEqual([await scan([WHOLE_TREE]), reads], [before, 1]);
	const fd = fs.openSync(mirror.onDisk('f'), 'r+');
	fs.writeSync(fd, 'new');
	await setRecord(fd, {...(await readRecordAt(fd, ''))!, crc: crc32('new')});
	fs.closeSync(fd);
	t.notDeepEqual(await scan([]), before);
});

test('the updater reports a difference only once the mirror has it', async t => {
	const mirror = await setUp(t);
	mirror.write('f', 'newer');
	const seen: string[] = [];
	const updater = mirror.updater({onDifference: path => path === 'f' && seen.push(mirror.read('f'))});
	updater.follow({path: mirror.tree}, mirror.view.readMetadata()!.filesystem);
	await until('the difference', () => seen.length > 0);
	t.is(seen[0], 'newer');
});
