/** Restoring an archive while users change the tree. */
import {createHash} from 'node:crypto';
import {
	closeSync,
	linkSync,
	mkdirSync,
	mkdtempSync,
	openSync,
	readdirSync,
	readFileSync,
	renameSync,
	rmSync,
	statSync,
	symlinkSync,
	writeFileSync,
} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import test from 'ava';
import {writeArchive} from '../../../../src/store/backup/archive.ts';
import {ExtractedArchive} from '../../../../src/store/backup/restore.ts';
import {assumeBytePath, toBytePath} from '../../../../src/system/util/byte-path.ts';

const {signal} = new AbortController();

test('does not follow a symlink that replaces a directory after the scan', async t => {
	const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-restore-test-'));
	t.teardown(() => rmSync(directory, {recursive: true, force: true}));
	const [root, outside, file] = ['root', 'outside', 'a.tar'].map(each => path.join(directory, each));
	const sub = path.join(root!, 'sub');
	mkdirSync(sub, {recursive: true});
	mkdirSync(outside!);
	writeFileSync(path.join(sub, 'x'), 'archived');
	linkSync(path.join(sub, 'x'), path.join(root!, 'y'));
	const fd = openSync(file!, 'wx');
	await writeArchive({
		root: root!,
		paths: ['', 'sub', 'sub/x', 'y'].map(assumeBytePath),
		compression: 'none',
		fd,
		signal,
	});
	closeSync(fd);
	const read = async (): Promise<ExtractedArchive> =>
		ExtractedArchive.read({
			file: file!,
			compression: 'none',
			root: root!,
			remove: false,
			signal,
			progress: () => undefined,
		});
	for (const name of ['sub/x', 'y']) rmSync(path.join(root!, name));
	{
		using unpacked = await read();
		renameSync(sub, `${sub}.aside`);
		symlinkSync(outside!, sub);
		await t.throwsAsync(unpacked.apply(), {code: 'HEKAFS_REFUSED'});
		t.deepEqual(readdirSync(outside!), []);
	}
	rmSync(sub);
	renameSync(`${sub}.aside`, sub);
	using unpacked = await read();
	await unpacked.apply();
	t.is(readFileSync(path.join(sub, 'x'), 'utf8'), 'archived');
	t.is(statSync(path.join(sub, 'x')).ino, statSync(path.join(root!, 'y')).ino);
	t.deepEqual(readdirSync(root!), ['sub', 'y']);
});

test('names a path that is not ASCII correctly in an error', async t => {
	const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-restore-test-'));
	t.teardown(() => rmSync(directory, {recursive: true, force: true}));
	const [root, file] = [path.join(directory, 'root'), path.join(directory, 'a.tar')];
	const sub = path.join(root, 'sub');
	mkdirSync(sub, {recursive: true});
	writeFileSync(path.join(sub, 'grün'), 'archived');
	const fd = openSync(file, 'wx');
	const paths = ['', 'sub', 'sub/grün'].map(each => toBytePath(Buffer.from(each)));
	await writeArchive({root, paths, compression: 'none', fd, signal});
	closeSync(fd);
	rmSync(path.join(sub, 'grün'));
	using unpacked = await ExtractedArchive.read({
		file,
		compression: 'none',
		root,
		remove: false,
		signal,
		progress: () => undefined,
	});
	rmSync(sub, {recursive: true});
	symlinkSync(directory, sub);
	await t.throwsAsync(unpacked.apply(), {message: /^cannot restore "sub\/grün"/});
});

test('tolerates a removed directory, and does not replace a changed file with a directory', async t => {
	const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-restore-test-'));
	t.teardown(() => rmSync(directory, {recursive: true, force: true}));
	const [root, file] = ['root', 'a.tar'].map(each => path.join(directory, each)) as [string, string];
	const sub = path.join(root, 'sub');
	mkdirSync(sub, {recursive: true});
	const fd = openSync(file, 'wx');
	await writeArchive({
		root,
		paths: ['', 'sub'].map(assumeBytePath),
		compression: 'none',
		fd,
		signal,
	});
	closeSync(fd);
	rmSync(sub, {recursive: true});
	writeFileSync(sub, 'a file');
	mkdirSync(path.join(root, 'extra'));
	writeFileSync(path.join(root, 'extra/f'), '');
	using unpacked = await ExtractedArchive.read({
		file,
		compression: 'none',
		root,
		remove: true,
		signal,
		progress: () => undefined,
	});
	rmSync(path.join(root, 'extra'), {recursive: true});
	writeFileSync(sub, 'changed');
	t.deepEqual(await unpacked.apply(), ['sub']);
	t.is(readFileSync(sub, 'utf8'), 'changed');
	t.deepEqual(readdirSync(root), ['sub']);
});

test('preserves files written after the scan, and tolerates removed ones', async t => {
	const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-restore-test-'));
	t.teardown(() => rmSync(directory, {recursive: true, force: true}));
	const [root, file] = ['root', 'a.tar'].map(each => path.join(directory, each)) as [string, string];
	mkdirSync(root);
	const x = path.join(root, 'x');
	writeFileSync(x, 'archived');
	const fd = openSync(file, 'wx');
	await writeArchive({
		root,
		paths: ['', 'x'].map(assumeBytePath),
		compression: 'none',
		fd,
		signal,
	});
	closeSync(fd);
	rmSync(x);
	const extra = path.join(root, 'extra');
	writeFileSync(extra, '');
	const read = async (): Promise<ExtractedArchive> =>
		ExtractedArchive.read({file, compression: 'none', root, remove: true, signal, progress: () => undefined});
	{
		using unpacked = await read();
		writeFileSync(x, 'new');
		t.deepEqual(await unpacked.apply(), ['x']);
		t.is(readFileSync(x, 'utf8'), 'new');
	}
	for (const change of [
		() => writeFileSync(x, 'newest'),
		() => {
			writeFileSync(`${x}.tmp`, 'new');
			renameSync(`${x}.tmp`, x);
		},
	]) {
		writeFileSync(extra, '');
		using unpacked = await read();
		change();
		const current = readFileSync(x, 'utf8');
		writeFileSync(extra, 'new');
		t.deepEqual((await unpacked.apply()).toSorted(), ['extra', 'x']);
		t.deepEqual(
			[x, extra].map(each => readFileSync(each, 'utf8')),
			[current, 'new'],
		);
	}
	rmSync(x);
	writeFileSync(extra, '');
	const leftOver = path.join(root, '.hekafs-restore.0123456789abcdef');
	writeFileSync(leftOver, '');
	{
		using preserving = await ExtractedArchive.read({
			file,
			compression: 'none',
			root,
			remove: false,
			signal,
			progress: () => undefined,
		});
		t.deepEqual(preserving.plan.extra, ['extra']);
		await preserving.apply();
		t.deepEqual(
			readdirSync(root),
			['extra', 'x'],
			'temporary files of an interrupted restore are always removed',
		);
	}
	rmSync(x);
	using unpacked = await read();
	rmSync(extra);
	t.deepEqual(await unpacked.apply(), []);
	t.deepEqual(readdirSync(root), ['x']);
});

test('restores a file although the archive also has its temporary file', async t => {
	const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-restore-test-'));
	t.teardown(() => rmSync(directory, {recursive: true, force: true}));
	const [root, file] = ['root', 'a.tar'].map(each => path.join(directory, each)) as [string, string];
	const names = [`.hekafs-restore.${createHash('sha256').update('x').digest('hex').slice(0, 16)}`, 'x'];
	mkdirSync(root);
	for (const name of names) writeFileSync(path.join(root, name), name);
	const fd = openSync(file, 'wx');
	await writeArchive({root, paths: ['', ...names].map(assumeBytePath), compression: 'none', fd, signal});
	closeSync(fd);
	for (const name of names) rmSync(path.join(root, name));
	using unpacked = await ExtractedArchive.read({
		file,
		compression: 'none',
		root,
		remove: false,
		signal,
		progress: () => undefined,
	});
	t.deepEqual(await unpacked.apply(), []);
	t.deepEqual(readdirSync(root), ['x']);
});

test('preserves a file that appears in a directory which the restore has just created', async t => {
	const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-restore-test-'));
	t.teardown(() => rmSync(directory, {recursive: true, force: true}));
	const [root, file] = ['root', 'a.tar'].map(each => path.join(directory, each)) as [string, string];
	const x = path.join(root, 'sub/x');
	mkdirSync(path.dirname(x), {recursive: true});
	writeFileSync(x, 'archived');
	const fd = openSync(file, 'wx');
	await writeArchive({
		root,
		paths: ['', 'sub', 'sub/x'].map(assumeBytePath),
		compression: 'none',
		fd,
		signal,
	});
	closeSync(fd);
	rmSync(path.dirname(x), {recursive: true});
	const progress = (_text: string, done?: number): void =>
		done === 1 ? writeFileSync(x, 'theirs') : undefined;
	using unpacked = await ExtractedArchive.read({
		file,
		compression: 'none',
		root,
		remove: false,
		signal,
		progress,
	});
	t.deepEqual(await unpacked.apply(), ['sub/x']);
	t.is(readFileSync(x, 'utf8'), 'theirs');
	t.deepEqual(readdirSync(path.dirname(x)), ['x']);
});
