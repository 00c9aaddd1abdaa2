/** Tests the events inferred after a gap in the journal records. */
import test from 'ava';
import {type BackingDirent} from '../../../../src/system/backing/directory.ts';
import {inferMissedEvents} from '../../../../src/overlay/inotify/replay.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {pathMap} from '../../../support/path-map.ts';

const SINCE_MS = 1_700_000_000_000;

const entry = (name: string, changedMs: number, isDirectory = false): BackingDirent => ({
	name: Buffer.from(name),
	ino: `ino of ${name}`,
	isDirectory,
	mode: 0,
	size: 0,
	changedMs,
});
const filesWith = (entries: readonly BackingDirent[] | null) => ({
	entries: async () => Promise.resolve(entries),
});

test('infers created, removed and changed files from a listing', async t => {
	const files = filesWith([
		entry('old', SINCE_MS - 60_000),
		entry('changed', SINCE_MS + 1),
		entry('new', SINCE_MS + 1),
		entry('sub', SINCE_MS + 1, true),
		entry('.hekafs', SINCE_MS + 1, true),
	]);
	const known = pathMap(['old', 'changed', 'gone'].map(name => [name, undefined]));
	t.deepEqual(await inferMissedEvents(files, '', known, SINCE_MS), [
		{kind: 'vanish', path: 'gone', isDirectory: false, ino: null},
		{kind: 'written', path: 'changed'},
		{kind: 'appear', path: 'new', isDirectory: false},
		{kind: 'written', path: 'new'},
		{kind: 'appear', path: 'sub', isDirectory: true},
		{kind: 'attributes', path: 'sub'},
	]);
	t.deepEqual(
		await inferMissedEvents(filesWith([entry('new', SINCE_MS)]), assumeBytePath('d'), new Map(), SINCE_MS),
		[
			{kind: 'appear', path: 'd/new', isDirectory: false},
			{kind: 'written', path: 'd/new'},
		],
	);
	t.deepEqual(
		await inferMissedEvents(filesWith(null), assumeBytePath('d'), known, SINCE_MS),
		[],
		'no directory',
	);
});

test('reports the removal of a watched file even if its name was reused', async t => {
	const watched = (ino: string, isDirectory = false) => ({ino, isDirectory});
	const files = filesWith([entry('same', SINCE_MS), entry('replaced', SINCE_MS)]);
	const known = pathMap([
		['same', watched('ino of same')],
		['replaced', watched('former')],
		['gone', watched('directory', true)],
	]);
	t.deepEqual(await inferMissedEvents(files, '', known, SINCE_MS), [
		{kind: 'vanish', path: 'gone', isDirectory: true, ino: 'directory'},
		{kind: 'written', path: 'same'},
		{kind: 'vanish', path: 'replaced', isDirectory: false, ino: 'former'},
		{kind: 'appear', path: 'replaced', isDirectory: false},
		{kind: 'written', path: 'replaced'},
	]);
});
