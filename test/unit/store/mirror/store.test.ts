/** The mirror on disk never serves data damaged by a crash or a bad disk. */
import test from 'ava';
import {execFileSync} from 'node:child_process';
import * as fs from 'node:fs';
import {join} from 'node:path';
import {setImmediate} from 'node:timers/promises';
import {METADATA_XATTR, RECORD_XATTR} from '../../../../src/store/mirror/record.ts';
import {MirrorStore, StagedEntry, readRecordAt, setRecord} from '../../../../src/store/mirror/store.ts';
import {close} from '../../../../src/system/posix/files.ts';
import {cstring} from '../../../../src/system/posix/libc.ts';
import {getxattr, removexattr, setxattr, XATTR_SIZE_MAX} from '../../../../src/system/posix/xattr.ts';
import {S_IFLNK, getFileType} from '../../../../src/system/posix/statx.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {ScratchMirror} from '../../../support/scratch-mirror.ts';

const flipBit = (path: string, name: typeof RECORD_XATTR): void => {
	const bytes = Buffer.alloc(4096);
	const size = getxattr(cstring(path), name, bytes);
	bytes[size >> 1]! ^= 1;
	setxattr(cstring(path), name, bytes.subarray(0, size));
};

test('stores only directories and regular files, accessible to their owner alone', async t => {
	const mirror = new ScratchMirror(t);
	mirror.write('d/program', 'x');
	fs.chmodSync(mirror.at('d/program'), 0o4777);
	fs.symlinkSync('/etc', mirror.at('link'));
	execFileSync('mkfifo', [mirror.at('fifo')]);
	await mirror.scan();
	const found = execFileSync('find', [mirror.directory, '-printf', String.raw`%y %m\n`], {encoding: 'utf8'});
	t.deepEqual(new Set(found.trim().split('\n')), new Set(['d 700', 'f 600']));
	t.deepEqual(mirror.describeMirror(), mirror.describeSource());
	t.is(
		mirror.withFile('link', ({statx}) => getFileType(statx)),
		S_IFLNK,
	);
});

test('the counts do not become negative when uncounted files of a previous process are removed', async t => {
	const mirror = new ScratchMirror(t);
	mirror.write('d/f', 'content');
	await mirror.scan();
	const store = new MirrorStore(mirror.directory);
	const root = await store.openInTree('');
	await store.remove(root, '', assumeBytePath('d')).finally(() => close(root));
	t.deepEqual([mirror.read('d/f'), store.files, store.bytes], ['ENOENT', 0, 0]);
});

test('a name never vanishes while a file and a directory replace each other', async t => {
	const mirror = new ScratchMirror(t);
	mirror.write('name', 'file');
	await mirror.scan();
	const name = join(mirror.directory, 'tree/name');
	for (const path of ['name/f', 'name']) {
		fs.rmSync(mirror.at('name'), {recursive: true});
		mirror.write(path, 'new');
		const progress = {isDone: false};
		const scanning = mirror.scan().finally(() => (progress.isDone = true));
		// The store awaits each system call, so this runs between any two of them.
		let wasMissing = false;
		while (!progress.isDone) {
			wasMissing ||= !fs.existsSync(name);
			await setImmediate();
		}
		await scanning;
		t.false(wasMissing);
		t.deepEqual(mirror.describeMirror(), mirror.describeSource());
	}
});

test('removes stale staged entries and the index of version 0.2.0, but not the tree', async t => {
	const mirror = new ScratchMirror(t);
	mirror.write('f', 'one');
	await mirror.scan();
	fs.mkdirSync(join(mirror.directory, 'new-0badf00d-1/below'), {recursive: true});
	for (const name of ['new-0badf00d-2', 'index-7', 'pack-1'])
		fs.writeFileSync(join(mirror.directory, name), 'x');
	await new MirrorStore(mirror.directory).prepare();
	t.deepEqual(fs.readdirSync(mirror.directory), ['tree']);
	t.is(mirror.read('f'), 'one');
});

for (const [what, damage] of Object.entries({
	'a changed byte': path => fs.writeFileSync(path, 'contenT'),
	'a truncated end': path => fs.truncateSync(path, 3),
	'extra bytes': path => fs.appendFileSync(path, '\0'),
	'a changed record': path => flipBit(path, RECORD_XATTR),
	'no record': path => void removexattr(cstring(path), RECORD_XATTR),
} satisfies Record<string, (path: string) => void>))
	test(`returns EIO only for a file with ${what}, until a scan repairs it`, async t => {
		const mirror = new ScratchMirror(t);
		for (const name of ['damaged', 'other']) mirror.write(name, 'content');
		await mirror.scan();
		t.is(mirror.read('damaged'), 'content');
		damage(mirror.onDisk('damaged'));
		t.deepEqual([mirror.read('damaged'), mirror.read('other')], ['EIO', 'content']);
		await mirror.scan({verifies: true});
		t.deepEqual(mirror.describeMirror(), mirror.describeSource());
	});

test('rebuilds a directory with a corrupt record, and the whole mirror with corrupt metadata', async t => {
	const mirror = new ScratchMirror(t);
	mirror.write('d/f', 'content');
	await mirror.scan();
	flipBit(mirror.onDisk('d'), RECORD_XATTR);
	t.is(mirror.read('d'), 'EIO');
	await mirror.scan();
	t.is(mirror.read('d/f'), 'content');
	flipBit(mirror.onDisk(''), METADATA_XATTR);
	t.is(mirror.view.readMetadata(), undefined);
	await mirror.scan();
	t.like(mirror.view.readMetadata(), {files: 3, bytes: 7});
});

test('retains the previous version and leaves no staged file when the disk is full', async t => {
	const mirror = new ScratchMirror(t);
	mirror.write('f', 'one');
	await mirror.scan();
	mirror.write('f', 'second');
	const full = fs.openSync('/dev/full', 'w');
	t.teardown(() => fs.closeSync(full));
	const withStagedEntry = mirror.store.withStagedEntry.bind(mirror.store);
	mirror.store.withStagedEntry = async (kind, use) =>
		withStagedEntry(kind, async ({path}) => use(new StagedEntry(full, path)));
	await t.throwsAsync(mirror.scan(), {code: 'ENOSPC'});
	t.is(mirror.read('f'), 'one');
	t.deepEqual(fs.readdirSync(mirror.directory), ['tree']);
});

test('mirrors user xattrs, and omits all of them if they do not fit', async t => {
	const mirror = new ScratchMirror(t);
	mirror.write('f', 'content');
	const name = cstring('user.k');
	t.is(setxattr(cstring(mirror.at('f')), name, Buffer.from('v')), 0);
	await mirror.scan();
	const xattrs = () =>
		mirror.withFile('f', file =>
			file.xattrs?.map(each => `${each.name.toString()}=${each.value.toString()}`),
		);
	t.deepEqual(xattrs(), ['user.k=v']);
	const fd = fs.openSync(mirror.onDisk('f'), 'r');
	t.teardown(() => fs.closeSync(fd));
	// More than any filesystem can store.
	await setRecord(fd, {
		...(await readRecordAt(fd, ''))!,
		xattrs: [{name, value: Buffer.alloc(XATTR_SIZE_MAX)}],
	});
	t.is(xattrs(), undefined);
	t.is(mirror.read('f'), 'content');
});

test('creates the first mirror however little space the xattrs of the root leave for the metadata', async t => {
	// ext4 has one block for all xattrs of a file.
	for (let bytes = 3500; bytes <= 3900; bytes += 100) {
		const mirror = new ScratchMirror(t);
		t.is(setxattr(cstring(mirror.tree), cstring('user.k'), Buffer.alloc(bytes)), 0);
		await mirror.scan();
		t.like(mirror.view.readMetadata(), {files: 1});
	}
});
