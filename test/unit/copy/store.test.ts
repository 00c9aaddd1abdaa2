/** Where copies lie: what a crash or a bad disk leaves is never taken for a copy. */
import test, {type ExecutionContext} from 'ava';
import * as fs from 'node:fs';
import {syncBuiltinESMExports} from 'node:module';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {crc32} from 'node:zlib';
import {CopyIndex} from '../../../src/copy/copy-index.ts';
import {CopyStore, indexPath, packPath} from '../../../src/copy/store.ts';
import {TYPE} from '../../../src/copy/node.ts';
import {type CopyTree, treeOf} from '../../../src/copy/tree.ts';
import {copyNode, directoryNode} from '../../support/copy-trees.ts';

const FACTS = {checkedMs: 1, updatedMs: 2, quiet: true, filesystem: '0f9d2a4c-0000-4000-8000-000000000001'};

const scratch = (t: ExecutionContext): string => {
	const directory = fs.mkdtempSync(join(tmpdir(), 'hekafs-copy-'));
	t.teardown(() => fs.rmSync(directory, {recursive: true}));
	return join(directory, 'copy');
};

/** Publishes a tree with one file of that content. */
const publish = (store: CopyStore, text: string, served = 0): void => {
	const bytes = Buffer.from(text);
	const content = {offset: store.append(bytes), length: bytes.length, crc: crc32(bytes)};
	const tree: CopyTree = {
		root: 1n,
		nodes: new Map([
			[1n, directoryNode(1n, new Map([['f', 2n]]))],
			[2n, copyNode(2n, TYPE.regular, {content})],
		]),
	};
	store.publish(tree, FACTS, served).close();
};

/** The content of `f` as a new process finds it; undefined: no copy. */
const reopened = (directory: string): string | undefined => {
	const store = new CopyStore(directory);
	const index = store.open();
	store.close();
	if (index === undefined) return undefined;
	const place = index.lookup(index.root(), Buffer.from('f'))!;
	const {offset, length} = index.content(place);
	return fs
		.readFileSync(packPath(directory, index.facts.pack))
		.subarray(offset, offset + length)
		.toString();
};

const published = (t: ExecutionContext, ...texts: string[]): string => {
	const directory = scratch(t);
	const store = new CopyStore(directory);
	t.is(store.open(), undefined);
	for (const text of texts) publish(store, text);
	store.close();
	return directory;
};

test('the newest copy is there after a restart; directory and files are for root only', t => {
	const directory = published(t, 'one', 'two');
	t.is(reopened(directory), 'two');
	t.is(fs.statSync(directory).mode & 0o777, 0o700);
	for (const file of fs.readdirSync(directory)) t.is(fs.statSync(join(directory, file)).mode & 0o777, 0o600);
});

test('power lost before the index has its name: the copy before is there, and the next one has room', t => {
	const directory = published(t, 'one');
	// Content written, index half written, not renamed.
	fs.appendFileSync(packPath(directory, 1), 'two');
	fs.writeFileSync(join(directory, 'index.new'), fs.readFileSync(indexPath(directory, 1)).subarray(0, 100));
	t.is(reopened(directory), 'one');
	const store = new CopyStore(directory);
	store.open();
	publish(store, 'three');
	store.close();
	t.is(reopened(directory), 'three');
});

test('power lost after the rename of an index whose bytes are not on the disk: the copy before is there', t => {
	const directory = published(t, 'one', 'two');
	fs.truncateSync(indexPath(directory, 2), 50);
	t.is(reopened(directory), 'one');
	fs.writeFileSync(indexPath(directory, 9), '');
	t.is(reopened(directory), 'one');
	const store = new CopyStore(directory);
	store.open();
	// Numbers that were used are never used again: a reader may have one open.
	t.true(store.serial > 9);
	store.close();
});

test('a content that is not as it was written, or not there, makes the copy none', t => {
	const damaged = published(t, 'content');
	const bytes = fs.readFileSync(packPath(damaged, 1));
	bytes[2]! ^= 1;
	fs.writeFileSync(packPath(damaged, 1), bytes);
	t.is(reopened(damaged), undefined);
	const short = published(t, 'content');
	fs.truncateSync(packPath(short, 1), 3);
	t.is(reopened(short), undefined);
	const gone = published(t, 'content');
	fs.rmSync(packPath(gone, 1));
	t.is(reopened(gone), undefined);
});

test('a pack that can not be written anew: the copy stays, and the next one is whole', t => {
	const directory = published(t, '0'.repeat(9 << 20), '1'.repeat(9 << 20));
	const store = new CopyStore(directory);
	store.open();
	fs.symlinkSync('/absent/pack', packPath(directory, 2));
	t.throws(() => publish(store, '2'.repeat(9 << 20)), {code: 'ENOENT'});
	store.forget();
	t.true(reopened(directory)?.startsWith('1'));
	publish(store, '3');
	store.close();
	t.is(reopened(directory), '3');
});

test('an index that can not be written after the pack was: the copy stays, and the next one is whole', t => {
	const directory = published(t, '0'.repeat(9 << 20), '1'.repeat(9 << 20));
	const store = new CopyStore(directory);
	const index = store.open()!;
	fs.symlinkSync('/dev/full', join(directory, 'index.new'));
	t.throws(() => publish(store, '2'.repeat(9 << 20)), {code: 'ENOSPC'});
	store.forget();
	t.false(fs.existsSync(packPath(directory, 2)));
	fs.rmSync(join(directory, 'index.new'));
	store.publish(treeOf(index), FACTS, 0);
	store.close();
	t.true(reopened(directory)?.startsWith('1'));
});

test.serial('an index is written to its end, also when the disk takes it in parts', t => {
	const builtin = process.getBuiltinModule('node:fs');
	const {writeSync} = builtin;
	const inParts = (fd: number, bytes: Uint8Array, offset = 0, length = bytes.length - offset, at?: number) =>
		writeSync(fd, bytes, offset, Math.min(length, 100), at);
	builtin.writeSync = inParts as typeof writeSync;
	syncBuiltinESMExports();
	t.teardown(() => {
		builtin.writeSync = writeSync;
		syncBuiltinESMExports();
	});
	t.is(reopened(published(t, 'content')), 'content');
});

test('a copy that is served stays on the disk, with its pack, whatever comes after it', t => {
	const directory = published(t, 'served');
	const store = new CopyStore(directory);
	store.open();
	const served = store.serial;
	// Each is large enough for the pack to be written anew.
	for (let i = 0; i < 6; i++) publish(store, String(i).repeat(9 << 20), served);
	store.close();
	const index = CopyIndex.open(indexPath(directory, served))!;
	t.is(fs.readFileSync(packPath(directory, index.facts.pack)).subarray(0, 6).toString(), 'served');
	t.true(fs.readdirSync(directory).filter(name => name.startsWith('index-')).length <= 4);
	t.is(reopened(directory)?.length, 9 << 20);
});
