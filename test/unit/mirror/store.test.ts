/** The mirror on disk never serves data damaged by a crash or a bad disk. */
import test from 'ava';
import {execFileSync} from 'node:child_process';
import * as fs from 'node:fs';
import {join} from 'node:path';
import {FACTS, RECORD, TYPE, typeOf} from '../../../src/mirror/record.ts';
import {CopyStore, Draft, recordAt, setRecord} from '../../../src/mirror/store.ts';
import {cstring} from '../../../src/posix/libc.ts';
import {getxattr, removexattr, setxattr, XATTR_SIZE_MAX} from '../../../src/posix/xattr.ts';
import {ScratchCopy} from '../../support/scratch-copy.ts';

const flipBit = (path: string, name: typeof RECORD): void => {
	const bytes = Buffer.alloc(4096);
	const size = getxattr(cstring(path), name, bytes);
	bytes[size >> 1]! ^= 1;
	setxattr(cstring(path), name, bytes.subarray(0, size));
};

test('stores only directories and regular files, accessible to their owner alone', async t => {
	const copy = new ScratchCopy(t);
	copy.write('d/program', 'x');
	fs.chmodSync(copy.at('d/program'), 0o4777);
	fs.symlinkSync('/etc', copy.at('link'));
	execFileSync('mkfifo', [copy.at('fifo')]);
	await copy.scan();
	const found = execFileSync('find', [copy.directory, '-printf', String.raw`%y %m\n`], {encoding: 'utf8'});
	t.deepEqual(new Set(found.trim().split('\n')), new Set(['d 700', 'f 600']));
	t.deepEqual(copy.copied(), copy.original());
	t.is(
		copy.withFile('link', ({statx}) => typeOf(statx)),
		TYPE.symlink,
	);
});

test('removes stale staged entries and the index of version 0.2.0, but not the tree', async t => {
	const copy = new ScratchCopy(t);
	copy.write('f', 'one');
	await copy.scan();
	fs.mkdirSync(join(copy.directory, 'new-0badf00d-1/below'), {recursive: true});
	for (const name of ['new-0badf00d-2', 'index-7', 'pack-1'])
		fs.writeFileSync(join(copy.directory, name), 'x');
	await new CopyStore(copy.directory).prepare();
	t.deepEqual(fs.readdirSync(copy.directory), ['tree']);
	t.is(copy.read('f'), 'one');
});

for (const [what, damage] of Object.entries({
	'a changed byte': path => fs.writeFileSync(path, 'contenT'),
	'a truncated end': path => fs.truncateSync(path, 3),
	'extra bytes': path => fs.appendFileSync(path, '\0'),
	'a changed record': path => flipBit(path, RECORD),
	'no record': path => void removexattr(cstring(path), RECORD),
} satisfies Record<string, (path: string) => void>))
	test(`returns EIO only for a file with ${what}, until a scan repairs it`, async t => {
		const copy = new ScratchCopy(t);
		for (const name of ['damaged', 'other']) copy.write(name, 'content');
		await copy.scan();
		t.is(copy.read('damaged'), 'content');
		damage(copy.onDisk('damaged'));
		t.deepEqual([copy.read('damaged'), copy.read('other')], ['EIO', 'content']);
		await copy.scan({verifies: true});
		t.deepEqual(copy.copied(), copy.original());
	});

test('rebuilds a directory with a corrupt record, and the whole mirror with corrupt metadata', async t => {
	const copy = new ScratchCopy(t);
	copy.write('d/f', 'content');
	await copy.scan();
	flipBit(copy.onDisk('d'), RECORD);
	t.is(copy.read('d/f'), 'EIO');
	await copy.scan();
	t.is(copy.read('d/f'), 'content');
	flipBit(copy.onDisk(''), FACTS);
	t.is(copy.view.facts(), undefined);
	await copy.scan();
	t.like(copy.view.facts(), {files: 3, bytes: 7});
});

test('retains the previous version and leaves no staged file when the disk is full', async t => {
	const copy = new ScratchCopy(t);
	copy.write('f', 'one');
	await copy.scan();
	copy.write('f', 'second');
	const full = fs.openSync('/dev/full', 'w');
	t.teardown(() => fs.closeSync(full));
	const withDraft = copy.store.withDraft.bind(copy.store);
	copy.store.withDraft = async (kind, use) => withDraft(kind, async ({path}) => use(new Draft(full, path)));
	await t.throwsAsync(copy.scan(), {code: 'ENOSPC'});
	t.is(copy.read('f'), 'one');
	t.deepEqual(fs.readdirSync(copy.directory), ['tree']);
});

test('mirrors user xattrs, and omits all of them if they do not fit', async t => {
	const copy = new ScratchCopy(t);
	copy.write('f', 'content');
	const name = cstring('user.k');
	t.is(setxattr(cstring(copy.at('f')), name, Buffer.from('v')), 0);
	await copy.scan();
	const xattrs = () =>
		copy.withFile('f', file => file.xattrs?.map(each => `${each.name.toString()}=${each.value.toString()}`));
	t.deepEqual(xattrs(), ['user.k=v']);
	const fd = fs.openSync(copy.onDisk('f'), 'r');
	t.teardown(() => fs.closeSync(fd));
	// More than any filesystem can store.
	setRecord(fd, {...recordAt(fd, '')!, xattrs: [{name, value: Buffer.alloc(XATTR_SIZE_MAX)}]});
	t.is(xattrs(), undefined);
	t.is(copy.read('f'), 'content');
});

test('creates the first mirror however little space the xattrs of the root leave for the metadata', async t => {
	// ext4 has one block for all xattrs of a file.
	for (let bytes = 3500; bytes <= 3900; bytes += 100) {
		const copy = new ScratchCopy(t);
		t.is(setxattr(cstring(copy.tree), cstring('user.k'), Buffer.alloc(bytes)), 0);
		await copy.scan();
		t.like(copy.view.facts(), {files: 1});
	}
});
