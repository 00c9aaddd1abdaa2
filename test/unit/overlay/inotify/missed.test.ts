/** Tests the events inferred after a gap in the journal records. */
import test from 'ava';
import {inferMissedEvents} from '../../../../src/overlay/inotify/replay.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {FAKE_INO, type FakeEntry, fakeListing} from '../../../support/fake-listing.ts';
import {pathMap} from '../../../support/path-map.ts';

const SINCE_MS = 1_700_000_000_000;

const entry = (...fields: FakeEntry): FakeEntry => fields;
const filesWith = (entries: readonly FakeEntry[] | null) => ({
	list: async () => Promise.resolve(entries && fakeListing(entries)),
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
		['same', watched(FAKE_INO)],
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
