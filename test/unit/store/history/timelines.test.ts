/** The replay of events, and what it reports as uncertain. */
import test from 'ava';
import {EMPTY_CONTENT, type HistoryEvent} from '../../../../src/store/history/events.ts';
import {listPathVersions} from '../../../../src/store/history/file-versions.ts';
import {alignToRequest} from '../../../../src/store/history/past-tree.ts';
import {buildTimelines} from '../../../../src/store/history/timelines.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {at, BEGINNING, directory, entry, file, listTree} from '../../../support/history-events.ts';

const replay = (...events: ReadonlyArray<readonly HistoryEvent[]>) =>
	buildTimelines([...BEGINNING, ...events.flat()]);
const CREATED = at(10, 'a', file('F', 'one'), entry('f', null, 'F'));

test('follows the rename of a directory, in trees and in the versions of a path', t => {
	const timelines = replay(
		at(10, 'a', directory('D'), entry('new', null, 'D'), file('F', 'one'), entry('f', null, 'F', 'D')),
		at(20, 'b', entry('new', 'D', null), entry('d', null, 'D')),
		at(30, 'a', file('F', 'two')),
	);
	t.deepEqual(listTree(timelines, 15), ['new/', 'new/f=one']);
	t.deepEqual(listTree(timelines, 35, 'd/f'), ['d/', 'd/f=two']);
	t.deepEqual(
		listPathVersions(timelines, assumeBytePath('d')).map(({path, origin}) => `${path} ${origin.node}`),
		['d/f b', 'd/f a'],
	);
});

test('puts a removal before the creation that another node has recorded first', t => {
	const timelines = replay(
		CREATED,
		at(20, 'b', file('G', 'two'), entry('f', null, 'G')),
		at(21, 'a', entry('f', 'F', null)),
	);
	t.deepEqual(listTree(timelines, 15), ['f=one']);
	t.deepEqual(listTree(timelines, 30), ['f=two']);
});

test('doubts a name whose next event starts from another inode, back to the last scan', t => {
	const timelines = replay(
		CREATED,
		at(21, 'a', {kind: 'scan', startMs: 20}),
		at(30, 'b', entry('f', 'lost', null)),
	);
	t.deepEqual(listTree(timelines, 15), ['f=one']);
	t.deepEqual(listTree(timelines, 25), ['f=one', '!f uncertain']);
	t.deepEqual(listTree(timelines, 35), []);
});

test('ignores the findings of a scan that an event explains', t => {
	const timelines = replay(
		CREATED,
		at(20, 'b', file('F', 'two')),
		at(21, 'a', {...file('F', 'two'), isFound: true}),
		at(30, 'a', entry('f', undefined, null)),
		at(31, 'b', entry('f', 'F', null)),
		at(40, 'a', entry('g', undefined, 'F')),
	);
	t.deepEqual(listTree(timelines, 20.5), ['f=two', '!g uncertain']);
});

test('a gap lasts until the end of the first scan that starts after it', t => {
	const timelines = replay(
		at(50, 'a', {kind: 'gap', cause: 'crash', subject: 'b', fromMs: 10, untilMs: 20}),
		at(25, 'a', {kind: 'scan', startMs: 15}),
		at(40, 'a', {kind: 'scan', startMs: 30}),
	);
	t.deepEqual(
		[9, 11, 27, 39, 41].map(timeMs => listTree(timelines, timeMs).join()),
		['', '!crash', '!crash', '!crash', ''],
	);
});

test('a file that is being rewritten has its last closed version, and no empty one', t => {
	const timelines = replay(
		CREATED,
		at(20, 'a', {kind: 'inode', inode: 'F', content: {...EMPTY_CONTENT, emptiedBy: 7}}),
		at(22, 'a', {kind: 'inode', inode: 'F', opens: 7}),
		at(24, 'a', {...file('F', 'two'), closes: 7}),
	);
	for (const timeMs of [21, 23]) t.deepEqual(listTree(timelines, timeMs), ['f=one', '!f writing']);
	t.deepEqual(listTree(timelines, 25), ['f=two']);
	t.is(listPathVersions(timelines, '').length, 2);
});

test('resolves appends of two nodes that close the file in the opposite order', t => {
	const timelines = replay(CREATED, at(20, 'a', file('F', 'A', 4)), at(30, 'b', file('F', 'BA', 3)));
	t.deepEqual(listTree(timelines, 25), ['!f unrecorded']);
	t.deepEqual(listTree(timelines, 35), ['f=oneBA']);
});

test('a handle of another node spoils later versions only if it is closed after them', t => {
	const events = [
		CREATED,
		at(20, 'b', {kind: 'inode', inode: 'F', opens: 7}),
		at(30, 'a', {kind: 'inode', inode: 'F', opens: 1}, {...file('F', 'two'), closes: 1}),
	];
	t.deepEqual(listTree(replay(...events), 35), ['f=two']);
	t.deepEqual(listTree(replay(...events, at(40, 'b', {...file('F', 'three'), closes: 7})), 35), [
		'f=one',
		'!f writing',
	]);
});

test('retains a name that is removed and created again just after a scan has found it', t => {
	const timelines = replay(
		at(10, 'a', file('F', 'one'), entry('f', undefined, 'F')),
		at(20, 'a', entry('f', 'F', null)),
		at(30, 'a', file('G', 'two'), entry('f', null, 'G')),
	);
	t.deepEqual(listTree(timelines, 15), ['f=one']);
});

test('a time within a transaction shows none of it, and a later time all of it', t => {
	const events = at(20, 'a', file('G', 'two'), file('H', 'two'), entry('f', 'F', 'G'), entry('h', null, 'H'));
	const timelines = replay(
		CREATED,
		[...events, ...at(30, 'b', file('G', 'three'))].map(event => ({...event, counter: 7})),
	);
	const listAligned = (timeMs: number): string[] => listTree(timelines, alignToRequest(timelines, timeMs));
	for (const {timeMs} of events) t.deepEqual(listAligned(timeMs), ['f=one']);
	t.deepEqual(listAligned(25), ['f=two', 'h=two']);
});
