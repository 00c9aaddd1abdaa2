/** Which contents a purge erases. */
import test from 'ava';
import {PRUNED_ENTRY, type HistoryEvent} from '../../../../src/store/history/events.ts';
import {applyPurges, selectPurged} from '../../../../src/store/history/purge.ts';
import {buildTimelines} from '../../../../src/store/history/timelines.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {at, BEGINNING, directory, entry, file, listTree} from '../../../support/history-events.ts';

const purge = (path: string, ...events: ReadonlyArray<readonly HistoryEvent[]>) => {
	const order = {kind: 'purge', path: assumeBytePath(path), timeMs: 100} as const;
	const before = buildTimelines([...BEGINNING, ...events.flat(), ...at(100, 'a', order)]);
	const after = applyPurges(before);
	const retained = [...after.inodes.values()]
		.flat()
		.flatMap(({content}) =>
			typeof content !== 'string' && content.data instanceof Buffer ? [content.data.toString()] : [],
		);
	return {...selectPurged(before, order), after, retained};
};

test('erases earlier names, but neither the present content nor later ones', t => {
	const {retained, present, after} = purge(
		'key',
		at(10, 'a', file('F', 'draft'), entry('key.new', null, 'F'), file('F', 'secret')),
		at(20, 'a', entry('key.new', 'F', null), entry('key', null, 'F')),
		at(30, 'a', file('G', 'present'), entry('key', 'F', 'G')),
		at(200, 'a', file('G', 'later'), file('G', 'latest')),
	);
	t.deepEqual([retained, present], [['present', 'later', 'latest'], ['key']]);
	t.deepEqual(listTree(after, 15), ['!key.new purged']);
	t.is(applyPurges(after), after);
});

test('erases what a directory had under its earlier name', t => {
	const events = at(
		10,
		'a',
		directory('D'),
		entry('d.new', null, 'D'),
		file('F', 'secret'),
		entry('f', null, 'F', 'D'),
		entry('f', 'F', null, 'D'),
		entry('d.new', 'D', null),
		entry('d', null, 'D'),
	);
	for (const path of ['', 'd', 'd/f']) t.deepEqual(purge(path, events).retained, []);
	t.deepEqual(purge('d/other', events).retained, ['secret']);
});

test('names the copies and later names that it leaves alone', t => {
	const {retained, copies} = purge(
		'key',
		at(10, 'a', file('F', 'secret'), entry('key', null, 'F'), file('G', 'secret'), entry('copy', null, 'G')),
		at(20, 'a', entry('key', 'F', null), entry('moved', null, 'F'), file('F', 'edited'), file('F', 'again')),
	);
	t.deepEqual(
		[retained, copies],
		[
			['edited', 'again', 'secret'],
			['copy', 'moved'],
		],
	);
});

test('spares other files that had the same inode number', t => {
	const events = ['before', 'key', 'after'].map((name, i) =>
		at(10 + i, 'a', {...file('F', name), isCreation: true}, entry(name, null, 'F'), entry(name, 'F', null)),
	);
	t.deepEqual(purge('key', ...events).retained, ['before', 'after']);
});

test('erases a content whose name was pruned', t => {
	t.deepEqual(purge('key', at(10, 'a', file('F', 'secret'), entry('key', null, PRUNED_ENTRY))).retained, []);
});

test('erases drafts that never got the name', t => {
	const events = ['key.new', '.key.swp', 'key~', 'key.pub'].map(name =>
		at(10, 'a', file(name, name), entry(name, null, name), entry(name, name, null)),
	);
	t.deepEqual(purge('key', ...events).retained, ['key.pub']);
});

test('names a copy of an appended secret, but not the source of its replacement', t => {
	const events = at(
		10,
		'a',
		file('F', 'pw='),
		entry('key', null, 'F'),
		file('F', 'secret', 3),
		file('G', 'pw=secret'),
		entry('copy', null, 'G'),
		file('H', 'clean'),
		entry('template', null, 'H'),
		file('F', 'clean'),
	);
	t.deepEqual(purge('key', events).copies, ['copy']);
});

test('lists a shredded file under the given name', t => {
	const events = at(
		10,
		'a',
		file('F', 'secret'),
		entry('key', null, 'F'),
		entry('key', 'F', null),
		entry('0', null, 'F'),
		entry('0', 'F', null),
	);
	t.deepEqual(Object.fromEntries(purge('key', events).counts), {key: 1});
});
