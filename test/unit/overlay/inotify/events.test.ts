/** Tests the conversion of journal records into events, and their coalescing. */
import test from 'ava';
import {type ReplayEvent, recordToEvents, coalesceEvents} from '../../../../src/overlay/inotify/events.ts';
import {type JournalRecord} from '../../../../src/store/journal/format.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {makeJournalRecord, makeFileState} from '../../../support/memory-journal.ts';

const events = (operation: JournalRecord['operation'], path: string, over: Partial<JournalRecord> = {}) =>
	recordToEvents(makeJournalRecord(1, {operation, path: Buffer.from(path), ...over}));
const to = (path: string) => ({to: Buffer.from(path)});
/** Formats events as `kind path` or `move path > to`. */
const format = (all: readonly ReplayEvent[]): string[] =>
	all.map(event => `${event.kind} ${event.path}${event.kind === 'move' ? ` > ${event.to}` : ''}`);

test('maps each operation to the events that it raises locally', t => {
	const directory = makeFileState({mode: 0o040755});
	t.deepEqual(format(events('create', 'a')), ['appear a', 'closed a']);
	t.deepEqual(events('mkdir', 'd'), [{kind: 'appear', path: 'd', isDirectory: true}]);
	t.deepEqual(format([...events('symlink', 'l'), ...events('mknod', 'p')]), ['appear l', 'appear p']);
	t.deepEqual(format(events('link', 'a', to('b'))), ['attributes a', 'appear b']);
	t.deepEqual(events('unlink', 'a', {after: makeFileState({ino: '00000000000000ff'})}), [
		{kind: 'vanish', path: 'a', isDirectory: false, ino: '00000000000000ff'},
	]);
	t.deepEqual(events('rmdir', 'd', {after: null}), [
		{kind: 'vanish', path: 'd', isDirectory: true, ino: null},
	]);
	t.deepEqual(events('rename', 'd', {...to('e'), after: directory}), [
		{kind: 'move', path: 'd', to: 'e', isDirectory: true},
	]);
	t.deepEqual(format(events('exchange', 'a', to('b'))), ['move a > b', 'move b > a']);
	t.deepEqual(format([...events('write', 'a'), ...events('truncate', 'b')]), [
		'written a',
		'modified b',
		'closed b',
	]);
	for (const operation of ['chmod', 'chown', 'utimes', 'setxattr', 'removexattr'] as const)
		t.deepEqual(format(events(operation, 'a')), ['attributes a']);
	t.deepEqual(events('unlink', 'a', {errno: 2}), []);
	t.deepEqual(recordToEvents(makeJournalRecord(1, {path: null})), []);
});

const written = (path: string): ReplayEvent => ({kind: 'written', path: assumeBytePath(path)});
const appear = (path: string): ReplayEvent => ({
	kind: 'appear',
	path: assumeBytePath(path),
	isDirectory: false,
});
const vanish = (path: string): ReplayEvent => ({
	kind: 'vanish',
	path: assumeBytePath(path),
	isDirectory: false,
	ino: null,
});
const move = (path: string, target: string): ReplayEvent => ({
	kind: 'move',
	path: assumeBytePath(path),
	to: assumeBytePath(target),
	isDirectory: false,
});

test('preserves a small batch, except for repeated events on one file', t => {
	t.deepEqual(
		format(
			coalesceEvents([written('a'), written('b'), written('a'), vanish('a'), appear('a'), written('a')]),
		),
		['written a', 'written b', 'vanish a', 'appear a', 'written a'],
	);
	t.deepEqual(
		format(coalesceEvents([1, 2].flatMap(n => [appear(`t${n}`), written(`t${n}`), move(`t${n}`, 'f')]))),
		['appear t1', 'written t1', 'move t1 > f', 'appear t2', 'written t2', 'move t2 > f'],
	);
});

test('reduces a large batch to its net effect', t => {
	const names = Array.from({length: 300}, (_, n) => `t${n}`);
	const replacing = names.flatMap(name => [appear(name), written(name), move(name, 'f')]);
	t.deepEqual(format(coalesceEvents(replacing)), ['move t299 > f'], 'the last file that had the name');
	t.deepEqual(format(coalesceEvents([...replacing, written('f')])), ['move t299 > f']);
	t.deepEqual(format(coalesceEvents([vanish('old'), ...replacing])), ['vanish old', 'move t299 > f']);
	t.deepEqual(
		coalesceEvents(names.flatMap(name => [appear(name), written(name), vanish(name)])),
		[],
		'transient files are omitted',
	);
	const created = coalesceEvents(names.flatMap(name => [appear(name), written(name)]));
	t.is(created.length, 600, 'every remaining file is reported');
	t.deepEqual(format(created.slice(0, 2)), ['appear t0', 'written t0']);
	// Existing names that were renamed away are reported as removed, once.
	t.deepEqual(format(coalesceEvents([...names.map(name => move(name, 'f'))])), [
		...names.slice(0, -1).map(name => `vanish ${name}`),
		'move t299 > f',
	]);
});

test('a large batch still reports the removal of a replaced file to its watcher', t => {
	const others = Array.from({length: 300}, (_, n) => written(`t${n}`));
	const removed: ReplayEvent = {
		kind: 'vanish',
		path: assumeBytePath('f'),
		isDirectory: false,
		ino: '00000000000000ff',
	};
	const coalesceTail = (...events: readonly ReplayEvent[]): readonly ReplayEvent[] =>
		coalesceEvents([...others, ...events]).slice(others.length);
	const recreated = [appear('f'), written('f')];
	t.deepEqual(coalesceTail(removed, ...recreated), [removed, ...recreated]);
	t.deepEqual(coalesceTail(written('f'), removed, ...recreated, vanish('f'), ...recreated), [
		removed,
		...recreated,
	]);
	t.deepEqual(
		coalesceTail(...recreated, vanish('f'), ...recreated),
		recreated,
		'a transient file can have no watcher',
	);
	t.deepEqual(coalesceTail(removed, ...recreated, vanish('f')), [removed, vanish('f')]);
	t.deepEqual(coalesceTail(move('x', 'f'), vanish('f')).slice(1), [move('x', 'f'), vanish('f')]);
	t.deepEqual(coalesceTail(removed, ...recreated, move('f', 'g')), [removed, move('f', 'g')]);
	t.deepEqual(
		coalesceTail(removed, appear('x'), move('x', 'f')),
		[move('x', 'f')],
		'a rename implies the removal of the file it replaces',
	);
});
