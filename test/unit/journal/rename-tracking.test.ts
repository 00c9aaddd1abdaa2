/** Tracking of removed, renamed and former names. */
import test from 'ava';
import {
	type SegmentItem,
	type FileState,
	type JournalRecord,
	type Operation,
} from '../../../src/journal/format.ts';
import {
	Departures,
	directoriesAbove,
	fileOfBoth,
	FormerNames,
	Removals,
	Renames,
	returnedAmong,
} from '../../../src/journal/rename-tracking.ts';
import {recordOf, stateOf} from '../../support/memory-journal.ts';
import {uuidOf} from '../../support/sets.ts';

/** `[operation, path]`, followed by the target of a rename or the mode of a removed directory. */
type Step = readonly [JournalRecord['operation'], string, (string | number)?];

const after = (...steps: readonly Step[]): Departures =>
	new Departures(
		steps.map(([operation, path, more], i) => ({
			kind: 'record',
			node: uuidOf(1),
			timeMs: i,
			record: recordOf(i, {
				operation,
				path: Buffer.from(path),
				to: typeof more === 'string' ? Buffer.from(more) : null,
				after: typeof more === 'number' ? stateOf({mode: 0o040000 | more}) : null,
			}),
		})),
	);

const modeOf = (departures: Departures, path: string): string | undefined => {
	const state = departures.lastStateOf(path);
	return state && (state.mode & 0o7777).toString(8);
};

test('reports the state of a directory at its last removal', t => {
	const removed = after(
		['rmdir', 'd/sub', 0o755],
		['rmdir', 'd', 0o755],
		['mkdir', 'd'],
		['mkdir', 'd/sub'],
		['rmdir', 'd/sub', 0o700],
		['rmdir', 'd', 0o711],
	);
	t.is(modeOf(removed, 'd'), '711');
	t.is(modeOf(removed, 'd/sub'), '700');
	t.is(modeOf(removed, 'other'), undefined);
});

test('follows renames to the removal, as done by the hfs_* scripts', t => {
	const removed = after(
		['rmdir', 'locks/held/1/old/acme/volumes', 0o755],
		['rename', 'tenants/acme', 'locks/held/1/old/acme'],
		['rename', 'locks/held/1', 'locks/gone'],
		['rmdir', 'locks/gone/old/acme/volumes', 0o750],
		['rmdir', 'locks/gone/old/acme', 0o2700],
		['mkdir', 'locks/gone/old/acme'],
		['rmdir', 'locks/gone/old/acme', 0o777],
	);
	t.is(modeOf(removed, 'tenants/acme'), '2700');
	t.is(modeOf(removed, 'tenants/acme/volumes'), '750');
	const exchanged = after(['exchange', 'd', 'new'], ['rmdir', 'new', 0o700], ['rmdir', 'd', 0o755]);
	t.is(modeOf(exchanged, 'new'), '700');
	t.is(modeOf(exchanged, 'd'), '755');
});

test('never substitutes an older state for an unrecorded one', t => {
	t.is(modeOf(after(['rmdir', 'd', 0o755], ['mkdir', 'd']), 'd'), undefined, 'the last removal is missing');
	t.is(modeOf(after(['rmdir', 'd', 0o755], ['rmdir', 'd']), 'd'), undefined, 'by an older hekafsd');
	t.is(modeOf(after(['rmdir', 'd', 0o755], ['mkdir', 'd'], ['rename', 'd', 'e']), 'd'), undefined);
	const failed = recordOf(1, {operation: 'rmdir', path: Buffer.from('d'), errno: 39, after: stateOf()});
	t.is(
		new Departures([{kind: 'record', node: uuidOf(1), timeMs: 1, record: failed}]).lastStateOf('d'),
		undefined,
	);
});

test('distinguishes a rename from a move into the lock directory of a script', t => {
	const gone = after(
		['create', 'd/f.new'],
		['rename', 'd/f.new', 'd/f'],
		['unlink', 'd/f'],
		['rename', 'd/again', 'd/old'],
		['create', 'd/again'],
		['rename', 'd/volume', '.hfs-locks/held/1/old/volume'],
	);
	const names = ['d/f.new', 'd/f', 'd/again', 'd/volume', 'd/never'];
	t.deepEqual(
		names.filter(name => gone.wasRenamed(name)),
		['d/f.new'],
	);
});

test('lists the ancestors of a path without the root', t => {
	t.deepEqual(directoriesAbove('a/b/c'), ['a', 'a/b']);
	t.deepEqual(directoriesAbove('a'), []);
});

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
		record: recordOf(i + 1, {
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
	return names.of(INO, name);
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
	const directory = {after: stateOf({mode: 0o040755})};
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

const inoOf = (number: number): string => number.toString(16).padStart(16, '0');

const removalOf = (path: string, ino: number, over: Partial<JournalRecord> = {}): JournalRecord =>
	recordOf(ino, {operation: 'unlink', path: Buffer.from(path), after: stateOf({ino: inoOf(ino)}), ...over});

const pathsOf = (removals: Removals): string[] => removals.all.map(({path}) => Buffer.from(path).toString());

test('removals: lists deleted files, entries before their directory', t => {
	const removals = new Removals();
	removals.learn([
		removalOf('d', 1, {operation: 'rmdir'}),
		removalOf('d/f', 2),
		removalOf('d/failed', 3, {errno: 2}),
		removalOf('d/other-name-left', 4, {after: null}),
		removalOf('d/written', 5, {operation: 'write'}),
		removalOf('.hfs-locks/held/1', 6),
	]);
	t.deepEqual(pathsOf(removals), ['d/f', 'd']);
	removals.forget(removals.all.slice(0, 1));
	t.deepEqual(pathsOf(removals), ['d']);
});

test('removals: drops a file that was linked or changed later', t => {
	const removals = new Removals();
	// ln f g; rm f; mv g f: the link may have been too recent to show in the link count.
	removals.learn([removalOf('f', 1), removalOf('h', 2), removalOf('k', 3)]);
	const later = {after: stateOf({ino: inoOf(1)}), timeMs: removalOf('f', 1).timeMs + 5};
	removals.learn([
		recordOf(9, {operation: 'rename', path: Buffer.from('g'), to: Buffer.from('f'), ...later}),
	]);
	removals.learn([recordOf(9, {path: Buffer.from('h'), after: stateOf({ino: inoOf(2)})})]);
	// A late record from another node that precedes the removal.
	removals.learn([recordOf(2, {path: Buffer.from('k'), after: stateOf({ino: inoOf(3)})})]);
	t.deepEqual(pathsOf(removals), ['k']);
});

test('removals: does not treat a new file with the same name as resurrected', t => {
	const removals = new Removals();
	removals.learn([removalOf('a', 1), removalOf('b', 2), removalOf('c', 3)]);
	const found = [null, stateOf({ino: inoOf(2)}), stateOf({ino: inoOf(9)})];
	t.deepEqual(
		returnedAmong(removals.all, found).map(({ino}) => ino),
		[inoOf(2)],
	);
});

test('removals: tracks only the last 8192', t => {
	const removals = new Removals();
	removals.learn(Array.from({length: 8200}, (_, i) => removalOf(`f${i}`, i)));
	t.is(removals.all.length, 8192);
	t.false(pathsOf(removals).includes('f7'));
	t.true(pathsOf(removals).includes('f8'));
});

const at = (timeMs: number, over: Partial<JournalRecord>): JournalRecord =>
	recordOf(timeMs, {timeMs, ...over});
const rename = (timeMs: number, from: string, to: string, over: Partial<JournalRecord> = {}): JournalRecord =>
	at(timeMs, {operation: 'rename', path: Buffer.from(from), to: Buffer.from(to), ...over});
const told = (renames: Renames): string[] =>
	renames.all.map(({from, to}) => `${Buffer.from(from).toString()} → ${Buffer.from(to).toString()}`);

test('renames: tracks the last rename from each name until the name is reused', t => {
	const renames = new Renames();
	renames.learn([
		rename(1, 'f.new', 'f'),
		rename(2, 'a', 'b'),
		rename(3, 'c', 'd'),
		rename(4, 'failed', 'x', {errno: 17}),
		rename(5, '.hfs-locks/held/1', '.hfs-locks/held/2'),
		at(6, {operation: 'write', path: Buffer.from('f.new')}),
		at(7, {operation: 'link', path: Buffer.from('b'), to: Buffer.from('a')}),
		rename(8, 'd', 'c'),
	]);
	t.deepEqual(told(renames), ['f.new → f', 'd → c']);
	renames.learn([at(9, {operation: 'create', path: Buffer.from('f.new')}), rename(10, 'f.new', 'g')]);
	t.deepEqual(told(renames), ['d → c', 'f.new → g']);
	// Late records from another node.
	renames.learn([at(3, {operation: 'create', path: Buffer.from('d')}), rename(3, 'f.new', 'f')]);
	t.deepEqual(told(renames), ['d → c', 'f.new → g']);
	renames.forget(renames.all.slice(0, 1));
	t.deepEqual(told(renames), ['f.new → g']);
});

test('renames: treats the names below a moved directory as reused', t => {
	const directory = {after: stateOf({mode: 0o40755})};
	const renames = new Renames();
	renames.learn([
		rename(1, 'site/a', 'site.new/a'),
		rename(2, 'sites/a', 'b'),
		rename(3, 'x/a', 'c'),
		rename(4, 'site.new', 'site', directory),
		at(5, {operation: 'exchange', path: Buffer.from('x'), to: Buffer.from('y')}),
	]);
	t.deepEqual(told(renames), ['sites/a → b', 'site.new → site']);
});

test('renames: tracks only the last 8192', t => {
	const renames = new Renames();
	renames.learn(Array.from({length: 8200}, (_, i) => rename(i + 1, `f${i}`, 'f')));
	t.is(renames.all.length, 8192);
	t.is(told(renames)[0], 'f8 → f');
});

test('renames: detects when both names refer to the same file', t => {
	const [one, two] = [stateOf({ino: '0000000000000001'}), stateOf({ino: '0000000000000002'})];
	t.is(fileOfBoth(one, one), one.ino);
	t.is(fileOfBoth(one, two), undefined);
	t.is(fileOfBoth(one, null), undefined);
	const directory = stateOf({mode: 0o040755});
	t.is(fileOfBoth(directory, directory), undefined, 'a directory has one name');
});
