/** Which contents a purge erases. */
import test from 'ava';
import {PRUNED_ENTRY, type HistoryEvent} from '../../../../src/store/history/events.ts';
import {applyPurges, listLinkTargets, selectPurged} from '../../../../src/store/history/purge.ts';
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
	const targets = listLinkTargets(before, order, assumeBytePath('/mnt')).map(({target}) => String(target));
	return {...selectPurged(before, order), after, retained, targets};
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

const symlink = (inode: string, target: string) => ({
	...file(inode, ''),
	target: assumeBytePath(target),
	xattrs: [],
});

/** A tree as certbot makes it: `live/key` led to `archive/1`, and now leads to `archive/2`. */
const RENEWED = [
	...at(10, 'a', directory('A'), entry('archive', null, 'A'), directory('D'), entry('live', null, 'D')),
	...at(
		11,
		'a',
		file('F', 'old'),
		entry('1', null, 'F', 'A'),
		symlink('K', '../archive/1'),
		entry('key', null, 'K', 'D'),
	),
	...at(
		12,
		'a',
		file('G', 'new'),
		entry('2', null, 'G', 'A'),
		symlink('L', '/mnt/archive/2'),
		entry('key', 'K', 'L', 'D'),
	),
	...at(13, 'a', entry('1', 'F', null, 'A')),
];

test('names the former and present targets of symbolic links, until they are purged', t => {
	for (const path of ['live/key', 'live'])
		t.deepEqual(purge(path, RENEWED).targets, ['/mnt/archive/1', '/mnt/archive/2']);
	t.deepEqual(purge('', RENEWED).targets, []);
	const order = {kind: 'purge', path: assumeBytePath('live/key'), timeMs: 200} as const;
	t.deepEqual<unknown, unknown>(
		listLinkTargets(purge('archive/1', RENEWED).after, order, assumeBytePath('/mnt')),
		[{link: 'live/key', target: '/mnt/archive/2'}],
	);
});

test('names the next step through a linked directory, a loop and a link out of the mount', t => {
	const links = Object.entries({current: 'live', loop: 'loop/x', out: '/etc/ssl/key'}).flatMap(
		([name, target]) => at(20, 'a', symlink(name, target), entry(name, null, name)),
	);
	t.deepEqual(
		['current/key', 'current/none', 'loop/a', 'out', ''].map(path => purge(path, RENEWED, links).targets),
		[['/mnt/live/key'], [], ['/mnt/loop/x/a'], ['/etc/ssl/key'], []],
	);
});
