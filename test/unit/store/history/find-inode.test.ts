import test from 'ava';
import {type HistoryEvent} from '../../../../src/store/history/events.ts';
import {InodeFinder} from '../../../../src/store/history/find-inode.ts';
import {type HistoryView} from '../../../../src/store/history/history.ts';
import {ContentLoader, type HistoryFiles} from '../../../../src/store/history/store.ts';
import {buildTimelines} from '../../../../src/store/history/timelines.ts';
import {formatIno} from '../../../../src/system/backing/files.ts';
import {at, BEGINNING, directory, entry, file} from '../../../support/history-events.ts';

const INO = 7n;
const FILE = formatIno(INO);
const CREATED = [
	...BEGINNING,
	...at(10, 'a', directory('d'), entry('d', null, 'd'), file(FILE, 'one'), entry('f', null, FILE, 'd')),
];
const REMOVED = at(30, 'b', entry('f', FILE, null, 'd'));

/**
 * Searches for the file twice, and returns the first result and the number of reads of the history.
 * @param views The further events that each read finds. The last list applies to all later reads.
 * @param present The path that the file has on the servers.
 */
const search = async (views: ReadonlyArray<readonly HistoryEvent[]>, present?: string) => {
	let reads = 0;
	const states = async (paths: readonly string[]) =>
		Promise.resolve(paths.map(path => (path === present ? {ino: FILE} : null)));
	// Cast: the contents are in their events, so the search makes no other call.
	const files = {states} as unknown as HistoryFiles;
	const finder = new InodeFinder({
		now: async () => Promise.resolve(100 + 100 * reads),
		read: async (_waitMs, query) => {
			const timelines = buildTimelines([...CREATED, ...(views[reads++] ?? views.at(-1)!)]);
			// Cast: the search uses no other part of the view.
			return query({timelines, files, loader: new ContentLoader(files)} as HistoryView);
		},
	});
	const fate = await finder.find(INO);
	await finder.find(INO);
	return {found: fate && ('path' in fate ? `at ${fate.path}` : fate.content.toString()), reads};
};

test('finds the last content of a file that was removed by itself or with its directory', async t => {
	const written = at(20, 'a', file(FILE, 'two'));
	for (const removal of [REMOVED, at(30, 'b', entry('d', 'd', null))])
		t.like(await search([[...written, ...removal]]), {found: 'two'});
});

test('finds a file at its new path, and at its other link', async t => {
	const renamed = at(30, 'b', entry('d', 'd', null), entry('e', null, 'd'));
	t.like(await search([renamed], 'e/f'), {found: 'at e/f'});
	t.like(await search([[...at(20, 'a', entry('g', null, FILE)), ...REMOVED]], 'g'), {found: 'at g'});
});

test('waits until the history has the removal of a file and all changes before it', async t => {
	const written = at(20, 'a', file(FILE, 'two'));
	t.like(await search([[], [...written, ...REMOVED]]), {found: 'two'});
	const late = at(150, 'b', entry('f', FILE, null, 'd'));
	t.like(await search([late, [...written, ...late]]), {found: 'two'});
});

test('refuses a removed file whose last content is uncertain, and does not search again at once', async t => {
	for (const change of [
		{kind: 'inode', inode: FILE, opens: 1},
		{kind: 'inode', inode: FILE, content: 'too-large'},
		{kind: 'inode', inode: FILE, content: 'purged'},
		{kind: 'gap', cause: 'crash', subject: 'a', fromMs: 20, untilMs: 21},
	] as const)
		t.deepEqual(await search([[...at(20, 'a', change), ...REMOVED]]), {found: undefined, reads: 1});
});
