/** The journal records of a transaction, and what their readers learn about the contents of a new directory. */
import {mkdtempSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {RecordPositions} from '../../../../src/repair/after-heal/record-order.ts';
import {expandRecord} from '../../../../src/store/journal/contents.ts';
import {
	decodeEntry,
	encodeFrame,
	encodeRecord,
	FRAME_MAX_BYTES,
	type JournalRecord,
	type SegmentItem,
} from '../../../../src/store/journal/format.ts';
import {filterLines, toLogLines} from '../../../../src/store/journal/log.ts';
import {FormerNames} from '../../../../src/store/journal/rename-tracking.ts';
import {ReplicaVersions} from '../../../../src/store/journal/versions.ts';
import {PendingCommits, readPendingCommits} from '../../../../src/store/mirror/pending-commits.ts';
import {type CommitEntry, type CommittedState} from '../../../../src/store/transaction/manifest.ts';
import {toJournalRecords} from '../../../../src/store/transaction/records.ts';
import {formatIno} from '../../../../src/system/backing/files.ts';
import {assumeBytePath, getParentPath, toBytePath} from '../../../../src/system/util/byte-path.ts';
import {TaskRunner} from '../../../../src/system/util/tasks.ts';
import {FakeClock} from '../../../support/fake-clock.ts';
import {uuidOf} from '../../../support/sets.ts';

const NODE = uuidOf(1);
const [DIRECTORY, FILE, LINK] = [0o040755, 0o100640, 0o120777];

const inodes = new Map<string, string>();
const getIno = (key: string): string => inodes.getOrInsert(key, formatIno(BigInt(inodes.size + 1)));

const createState = (key: string, mode: number): CommittedState => ({
	...{ino: getIno(key), mode, size: key.length, xattrs: []},
	...{mtimeSec: 2 ** 32, mtimeNsec: 999_999_999, uid: 2 ** 32 - 2, gid: 2 ** 32 - 3},
});

/** @param mode Null removes the entry. */
const createEntry = (name: string, mode: number | null, formerMode?: number): CommitEntry => {
	const path = assumeBytePath(name);
	const former = formerMode === DIRECTORY && mode === DIRECTORY ? path : `former ${path}`;
	return {
		path,
		parent: getIno(getParentPath(path)),
		before: formerMode === undefined ? null : createState(former, formerMode),
		after: mode === null ? null : createState(path, mode),
	};
};

/** Returns the records as another node reads them. */
const journal = (entries: readonly CommitEntry[], isPacked: boolean, exclude?: string[]): JournalRecord[] => {
	const note = {id: 'id', verb: 'apply', top: '', author: 'u@h', message: '', beforeMs: 1, exclude};
	const manifest = {note: {...note, changes: entries.length}, pid: 1, hasLinks: false, entries};
	return toJournalRecords({...manifest, times: 'none'}, isPacked).flatMap((record, i) => {
		const payload = encodeRecord({...record, timeMs: 1, counter: i + 1});
		// Throws if the record exceeds a frame.
		encodeFrame(payload);
		const item = decodeEntry(payload);
		return item.kind === 'record' ? [item.record] : [];
	});
};

const getTarget = ({path, to}: JournalRecord): string => toBytePath(to ?? path!);
const normalize = (records: readonly JournalRecord[]): readonly JournalRecord[] =>
	records.map(record => ({...record, counter: 0})).toSorted((a, b) => (getTarget(a) < getTarget(b) ? -1 : 1));
const toItems = (records: readonly JournalRecord[]): SegmentItem[] =>
	records.map(record => ({kind: 'record', record}));

const NEW = [createEntry('new', DIRECTORY), createEntry('new/file', FILE)];
const MIXED = [
	createEntry('empty', DIRECTORY),
	createEntry('gone', null, FILE),
	createEntry('new', DIRECTORY),
	createEntry('new-file', FILE),
	createEntry('new/sub', DIRECTORY),
	createEntry('new/sub/\xff', FILE),
	createEntry('new/to', LINK),
	createEntry('old', DIRECTORY, DIRECTORY),
	createEntry('old/added', FILE),
	createEntry('retyped', DIRECTORY, FILE),
	createEntry('retyped/file', FILE),
];

test('a new directory is recorded as one rename, which expands to the record of each path', t => {
	const packed = journal(MIXED, true, ['*.pid']);
	t.deepEqual(
		packed.map(record => `${record.operation} ${getTarget(record)}`),
		[
			'unlink gone',
			'mkdir empty',
			'rename new',
			'create new-file',
			'chmod old',
			'create old/added',
			'rename retyped',
		],
	);
	t.deepEqual(normalize(packed.flatMap(expandRecord)), normalize(journal(MIXED, false, ['*.pid'])));
});

for (const [what, prefix, exclude] of [
	['short names', '', undefined],
	['long names and patterns', '\xff'.repeat(3800), ['x'.repeat(FRAME_MAX_BYTES / 2 - 4)]],
] as const)
	test(`the contents of a large directory with ${what} follow in records that fit into frames`, t => {
		const files = Array.from({length: prefix === '' ? 1000 : 40}, (_, i) =>
			createEntry(`a/${prefix}${i}`, FILE),
		);
		const entries = [createEntry('a', DIRECTORY), ...files, createEntry('b', DIRECTORY)];
		const [packed, plain] = [true, false].map(isPacked =>
			journal(entries, isPacked, exclude && [...exclude]),
		);
		t.deepEqual(packed!.slice(0, 2).map(getTarget), ['a', 'b'], 'the root can be released early');
		t.true(packed!.length <= 13);
		t.deepEqual(normalize(packed!.flatMap(expandRecord)), normalize(plain!));
	});

test('the log finds a file of a new directory, also in an expired record', t => {
	const records = journal(NEW, true);
	for (const lines of [toLogLines(NODE, toItems(records)), toLogLines(NODE, [], records)])
		t.like(filterLines(lines, {path: Buffer.from('new/file')}), [{record: {operation: 'create'}}]);
});

test('the repairs know the creation of a file in a new directory', t => {
	const [items, {path, after}] = [toItems(journal(NEW, true)), NEW[1]!];
	const versions = new ReplicaVersions(new Map([['file', {state: after!, by: 'state'}]]));
	versions.read(NODE, items);
	t.deepEqual(versions.get('file'), new Map([[NODE, 1]]));
	const names = new FormerNames([after!.ino]);
	names.read(items);
	t.is(names.find(after!.ino, assumeBytePath('new/renamed')), path);
	const operations = [...new RecordPositions().read(NODE, items)].map(([{operation}]) => operation);
	t.deepEqual(operations, ['mkdir', 'create']);
});

test('each file of a new directory is pending until the mirror has it', async t => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-pending-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const updater = {
		catchUp: () => () => false,
		listOutdatedPaths: () => [],
		flush: async () => Promise.resolve(),
	};
	const mirror = join(directory, 'mirror');
	const pending = new PendingCommits(mirror, updater, new TaskRunner(new FakeClock(), text => t.fail(text)));
	pending.add(journal(NEW, true));
	await pending.save();
	t.deepEqual<string[], string[]>([...readPendingCommits(mirror).keys()], ['new', 'new/file']);
});
