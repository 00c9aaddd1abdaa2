/** Tracking of removed, renamed and former names. */
import test from 'ava';
import {
	type SegmentItem,
	type FileState,
	type JournalRecord,
	type Operation,
} from '../../../../src/store/journal/format.ts';
import {
	getSharedIno,
	FormerNames,
	RemovalTracker,
	RenameTracker,
	filterResurrected,
} from '../../../../src/store/journal/rename-tracking.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {makeJournalRecord, makeFileState} from '../../../support/memory-journal.ts';

const INO = 'a'.repeat(16);
const state: FileState = {ino: INO, size: 0, mtimeSec: 0, mtimeNsec: 0, mode: 0o100644, uid: 0, gid: 0};

type Line = readonly [
	operation: Operation,
	path: string,
	to?: string | undefined,
	over?: Partial<JournalRecord>,
];

/** Returns the former name of the file that is called `name` after these records. */
const formerName = (name: string, lines: readonly Line[]): string | undefined => {
	const names = new FormerNames([INO]);
	const entries = lines.map(([operation, path, to, over], i): SegmentItem => ({
		kind: 'record',
		record: makeJournalRecord(i + 1, {
			timeMs: i,
			operation,
			path: Buffer.from(path),
			to: to === undefined ? null : Buffer.from(to),
			after: state,
			...over,
		}),
	}));
	// The journals of different nodes are read one after another.
	names.read(entries.filter((_, i) => i % 2 === 1));
	names.read(entries.filter((_, i) => i % 2 === 0));
	return names.find(INO, assumeBytePath(name));
};

test('former names: finds the source of a rename, unless the file has both names', t => {
	const made: Line = ['create', 'a.new'];
	t.is(formerName('a', [made, ['write', 'a.new'], ['rename', 'a.new', 'a']]), 'a.new');
	t.is(formerName('a', [made, ['rename', 'a.new', 'b'], ['rename', 'b', 'a']]), 'b');
	t.is(formerName('a', [made, ['rename', 'a.new', 'a'], ['link', 'a', 'a.new']]), undefined);
	t.is(formerName('a', [made, ['link', 'a.new', 'a~'], ['rename', 'a~', 'a']]), 'a~', 'ln -f');
	t.is(formerName('a', [['create', 'a']]), undefined);
});

test('former names: infers an unrecorded rename from the only recorded name', t => {
	const made: Line = ['create', 'a.new'];
	t.is(formerName('a', [made]), 'a.new');
	t.is(formerName('a', [made, ['link', 'a.new', 'b']]), undefined, 'it may have been either');
	t.is(formerName('a', []), undefined);
	t.is(formerName('a', [['link', 'a', 'backup/a']]), undefined, 'a is older than the records');
	t.is(formerName('a', [made, ['rename', 'a.new', 'b']]), 'b');
	t.is(
		formerName('a', [made, ['rename', 'a.new', 'a', {errno: 5}]]),
		'a.new',
		'a failed rename changed nothing',
	);
	t.is(
		formerName('a', [['create', 'other', undefined, {after: {...state, ino: 'b'.repeat(16)}}]]),
		undefined,
	);
});

test('former names: gives up if an ancestor was renamed', t => {
	const directory = {after: makeFileState({mode: 0o040755})};
	const moved: Line = ['rename', 'site.new', 'site', directory];
	t.is(formerName('site/a', [['create', 'site.new/a'], moved, ['link', 'site/a', 'site.new/a']]), undefined);
	t.is(formerName('site/a', [['create', 'site.new/a'], moved]), undefined);
	t.is(formerName('site/a', [moved, ['create', 'site/a.new']]), 'site/a.new', 'long before');
	t.is(
		formerName('site/a', [
			['create', 'site/a.new'],
			['rename', 'x', 'y', directory],
		]),
		'site/a.new',
	);
});

const makeIno = (number: number): string => number.toString(16).padStart(16, '0');

const makeRemoval = (path: string, ino: number, over: Partial<JournalRecord> = {}): JournalRecord =>
	makeJournalRecord(ino, {
		operation: 'unlink',
		path: Buffer.from(path),
		after: makeFileState({ino: makeIno(ino)}),
		...over,
	});

const listPaths = (removals: RemovalTracker): string[] =>
	removals.all.map(({path}) => Buffer.from(path).toString());

test('removals: lists deleted files, entries before their directory', t => {
	const removals = new RemovalTracker();
	removals.apply([
		makeRemoval('d', 1, {operation: 'rmdir'}),
		makeRemoval('d/f', 2),
		makeRemoval('d/failed', 3, {errno: 2}),
		makeRemoval('d/other-name-left', 4, {after: null}),
		makeRemoval('d/written', 5, {operation: 'write'}),
		makeRemoval('.hfs-locks/held/1', 6),
	]);
	t.deepEqual(listPaths(removals), ['d/f', 'd']);
	removals.forget(removals.all.slice(0, 1));
	t.deepEqual(listPaths(removals), ['d']);
});

test('removals: drops a file that was linked or changed later', t => {
	const removals = new RemovalTracker();
	// ln f g; rm f; mv g f: the link may have been too recent to show in the link count.
	removals.apply([makeRemoval('f', 1), makeRemoval('h', 2), makeRemoval('k', 3)]);
	const later = {after: makeFileState({ino: makeIno(1)}), timeMs: makeRemoval('f', 1).timeMs + 5};
	removals.apply([
		makeJournalRecord(9, {operation: 'rename', path: Buffer.from('g'), to: Buffer.from('f'), ...later}),
	]);
	removals.apply([makeJournalRecord(9, {path: Buffer.from('h'), after: makeFileState({ino: makeIno(2)})})]);
	// A late record from another node that precedes the removal.
	removals.apply([makeJournalRecord(2, {path: Buffer.from('k'), after: makeFileState({ino: makeIno(3)})})]);
	t.deepEqual(listPaths(removals), ['k']);
});

test('removals: does not treat a new file with the same name as resurrected', t => {
	const removals = new RemovalTracker();
	removals.apply([makeRemoval('a', 1), makeRemoval('b', 2), makeRemoval('c', 3)]);
	const found = [null, makeFileState({ino: makeIno(2)}), makeFileState({ino: makeIno(9)})];
	t.deepEqual(
		filterResurrected(removals.all, found).map(({ino}) => ino),
		[makeIno(2)],
	);
});

test('removals: tracks only the last 8192', t => {
	const removals = new RemovalTracker();
	removals.apply(Array.from({length: 8200}, (_, i) => makeRemoval(`f${i}`, i)));
	t.is(removals.all.length, 8192);
	t.false(listPaths(removals).includes('f7'));
	t.true(listPaths(removals).includes('f8'));
});

const at = (timeMs: number, over: Partial<JournalRecord>): JournalRecord =>
	makeJournalRecord(timeMs, {timeMs, ...over});
const rename = (timeMs: number, from: string, to: string, over: Partial<JournalRecord> = {}): JournalRecord =>
	at(timeMs, {operation: 'rename', path: Buffer.from(from), to: Buffer.from(to), ...over});
const listRenames = (renames: RenameTracker): string[] =>
	renames.all.map(({from, to}) => `${Buffer.from(from).toString()} → ${Buffer.from(to).toString()}`);

test('renames: tracks the last rename from each name, even if the name is reused', t => {
	const renames = new RenameTracker();
	renames.apply([
		rename(1, 'f.new', 'f'),
		rename(2, 'a', 'b'),
		rename(3, 'c', 'd'),
		rename(4, 'failed', 'x', {errno: 17}),
		rename(5, '.hfs-locks/held/1', '.hfs-locks/held/2'),
		at(6, {operation: 'write', path: Buffer.from('f.new')}),
		at(7, {operation: 'link', path: Buffer.from('b'), to: Buffer.from('a')}),
		rename(8, 'd', 'c'),
	]);
	t.deepEqual(listRenames(renames), ['f.new → f', 'a → b', 'c → d', 'd → c']);
	// The second record arrives late from another node.
	renames.apply([rename(10, 'f.new', 'g'), rename(3, 'f.new', 'f')]);
	t.deepEqual(listRenames(renames), ['a → b', 'c → d', 'd → c', 'f.new → g']);
});

test('renames: tracks only the last 8192', t => {
	const renames = new RenameTracker();
	renames.apply(Array.from({length: 8200}, (_, i) => rename(i + 1, `f${i}`, 'f')));
	t.is(renames.all.length, 8192);
	t.is(listRenames(renames)[0], 'f8 → f');
});

test('renames: detects when both names refer to the same file', t => {
	const [one, two] = [makeFileState({ino: '0000000000000001'}), makeFileState({ino: '0000000000000002'})];
	t.is(getSharedIno(one, one), one.ino);
	t.is(getSharedIno(one, two), undefined);
	t.is(getSharedIno(one, null), undefined);
	const directory = makeFileState({mode: 0o040755});
	t.is(getSharedIno(directory, directory), undefined, 'a directory has one name');
});
