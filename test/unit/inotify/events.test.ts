/** Tests the conversion of journal records into events, and their coalescing. */
import test from 'ava';
import {type Act, actsOf, nameOf, parentOf, toldOf} from '../../../src/inotify/events.ts';
import {type JournalRecord} from '../../../src/journal/format.ts';
import {recordOf, stateOf} from '../../support/memory-journal.ts';

const acts = (operation: JournalRecord['operation'], path: string, over: Partial<JournalRecord> = {}) =>
	actsOf(recordOf(1, {operation, path: Buffer.from(path), ...over}));
const to = (path: string) => ({to: Buffer.from(path)});
/** Formats events as `kind path` or `move path > to`. */
const shown = (all: readonly Act[]): string[] =>
	all.map(act => `${act.kind} ${act.path}${act.kind === 'move' ? ` > ${act.to}` : ''}`);

test('maps each operation to the events that it raises locally', t => {
	const directory = stateOf({mode: 0o040755});
	t.deepEqual(shown(acts('create', 'a')), ['appear a', 'closed a']);
	t.deepEqual(acts('mkdir', 'd'), [{kind: 'appear', path: 'd', isDirectory: true}]);
	t.deepEqual(shown([...acts('symlink', 'l'), ...acts('mknod', 'p')]), ['appear l', 'appear p']);
	t.deepEqual(shown(acts('link', 'a', to('b'))), ['attributes a', 'appear b']);
	t.deepEqual(acts('unlink', 'a', {after: stateOf({ino: '00000000000000ff'})}), [
		{kind: 'vanish', path: 'a', isDirectory: false, ino: '00000000000000ff'},
	]);
	t.deepEqual(acts('rmdir', 'd', {after: null}), [{kind: 'vanish', path: 'd', isDirectory: true, ino: null}]);
	t.deepEqual(acts('rename', 'd', {...to('e'), after: directory}), [
		{kind: 'move', path: 'd', to: 'e', isDirectory: true},
	]);
	t.deepEqual(shown(acts('exchange', 'a', to('b'))), ['move a > b', 'move b > a']);
	t.deepEqual(shown([...acts('write', 'a'), ...acts('truncate', 'b')]), [
		'written a',
		'modified b',
		'closed b',
	]);
	for (const operation of ['chmod', 'chown', 'utimes', 'setxattr', 'removexattr'] as const)
		t.deepEqual(shown(acts(operation, 'a')), ['attributes a']);
	t.deepEqual(acts('unlink', 'a', {errno: 2}), []);
	t.deepEqual(actsOf(recordOf(1, {path: null})), []);
});

test('splits a path into parent and base name', t => {
	t.deepEqual(['a', 'a/b', 'a/b/c'].map(parentOf), ['', 'a', 'a/b']);
	t.deepEqual(['a', 'a/b', 'a/b/c'].map(nameOf), ['a', 'b', 'c']);
});

const written = (path: string): Act => ({kind: 'written', path});
const appear = (path: string): Act => ({kind: 'appear', path, isDirectory: false});
const vanish = (path: string): Act => ({kind: 'vanish', path, isDirectory: false, ino: null});
const move = (path: string, target: string): Act => ({
	kind: 'move',
	path,
	to: target,
	isDirectory: false,
});

test('preserves a small batch, except for repeated events on one file', t => {
	t.deepEqual(
		shown(toldOf([written('a'), written('b'), written('a'), vanish('a'), appear('a'), written('a')])),
		['written a', 'written b', 'vanish a', 'appear a', 'written a'],
	);
	t.deepEqual(shown(toldOf([1, 2].flatMap(n => [appear(`t${n}`), written(`t${n}`), move(`t${n}`, 'f')]))), [
		'appear t1',
		'written t1',
		'move t1 > f',
		'appear t2',
		'written t2',
		'move t2 > f',
	]);
});

test('reduces a large batch to its net effect', t => {
	const names = Array.from({length: 300}, (_, n) => `t${n}`);
	const replacing = names.flatMap(name => [appear(name), written(name), move(name, 'f')]);
	t.deepEqual(shown(toldOf(replacing)), ['move t299 > f'], 'the last file that had the name');
	t.deepEqual(shown(toldOf([...replacing, written('f')])), ['move t299 > f']);
	t.deepEqual(shown(toldOf([vanish('old'), ...replacing])), ['vanish old', 'move t299 > f']);
	t.deepEqual(
		toldOf(names.flatMap(name => [appear(name), written(name), vanish(name)])),
		[],
		'transient files are omitted',
	);
	const made = toldOf(names.flatMap(name => [appear(name), written(name)]));
	t.is(made.length, 600, 'every remaining file is reported');
	t.deepEqual(shown(made.slice(0, 2)), ['appear t0', 'written t0']);
	// Existing names that were renamed away are reported as removed, once.
	t.deepEqual(shown(toldOf([...names.map(name => move(name, 'f'))])), [
		...names.slice(0, -1).map(name => `vanish ${name}`),
		'move t299 > f',
	]);
});

test('a large batch still reports the removal of a replaced file to its watcher', t => {
	const others = Array.from({length: 300}, (_, n) => written(`t${n}`));
	const removed: Act = {kind: 'vanish', path: 'f', isDirectory: false, ino: '00000000000000ff'};
	const toldOfF = (...acts: readonly Act[]): readonly Act[] =>
		toldOf([...others, ...acts]).slice(others.length);
	const anew = [appear('f'), written('f')];
	t.deepEqual(toldOfF(removed, ...anew), [removed, ...anew]);
	t.deepEqual(toldOfF(written('f'), removed, ...anew, vanish('f'), ...anew), [removed, ...anew]);
	t.deepEqual(toldOfF(...anew, vanish('f'), ...anew), anew, 'a transient file can have no watcher');
	t.deepEqual(toldOfF(removed, ...anew, vanish('f')), [removed, vanish('f')]);
	t.deepEqual(toldOfF(move('x', 'f'), vanish('f')).slice(1), [move('x', 'f'), vanish('f')]);
	t.deepEqual(toldOfF(removed, ...anew, move('f', 'g')), [removed, move('f', 'g')]);
	t.deepEqual(
		toldOfF(removed, appear('x'), move('x', 'f')),
		[move('x', 'f')],
		'a rename implies the removal of the file it replaces',
	);
});
