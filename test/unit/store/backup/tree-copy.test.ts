/** An update of the temporary copy reads only what the journals name, and equals a fresh copy. */
import * as fs from 'node:fs';
import test from 'ava';
import {encodeTarStream} from '../../../../src/store/backup/create.ts';
import {readMount} from '../../../../src/store/backup/read-tree.ts';
import {listChangeKeys, TreeCopy} from '../../../../src/store/backup/tree-copy.ts';
import {type ChangedInodes} from '../../../../src/store/journal/format.ts';
import {makeJournalRecord} from '../../../support/memory-journal.ts';
import {ScratchMirror} from '../../../support/scratch-mirror.ts';

const encode = async (tree: Parameters<typeof encodeTarStream>[0]): Promise<string> => {
	let text = '';
	for await (const chunk of encodeTarStream(tree)) text += chunk.toString('latin1');
	return text;
};

const listKeys = (path: string, inodes: ChangedInodes, to?: string): readonly string[] =>
	listChangeKeys(
		makeJournalRecord(1, {path: Buffer.from(path), to: to === undefined ? null : Buffer.from(to), inodes}),
	)!;

test('follows hard links, outdated paths and replaced directories, and skips the rest', async t => {
	const scratch = new ScratchMirror(t);
	const ino = (path: string): string =>
		fs.statSync(scratch.at(path), {bigint: true}).ino.toString(16).padStart(16, '0');
	for (const directory of ['quiet', 'a', 'b', 'c', 'live', 'next']) {
		fs.mkdirSync(scratch.at(directory));
		scratch.write(`${directory}/f`, directory);
	}
	fs.linkSync(scratch.at('a/f'), scratch.at('b/link'));
	let count = 0;
	using copy = new TreeCopy(undefined, read => (count = read));
	await copy.update(scratch.tree);
	fs.appendFileSync(scratch.at('a/f'), 'more');
	scratch.write('c/new', 'replacement');
	for (const [from, to] of [
		['c/new', 'c/f'],
		['live', 'old'],
		['next', 'live'],
	] as const)
		fs.renameSync(scratch.at(from), scratch.at(to));
	const changes = [
		listKeys('former/f', [ino('a/f'), null, null]),
		listKeys('former/new', [null, ino('c'), ino('c')], 'former/f'),
		listKeys('live', [null, ino(''), ino('')], 'old'),
		listKeys('next', [null, ino(''), ino('')], 'live'),
	];
	await copy.update(scratch.tree, new Set(changes.flat()));
	t.is(await encode(copy.read()), await encode(readMount(scratch.tree, undefined, () => t.fail())));
	t.is(count, 11, 'the root, and five directories with one file each');
});
