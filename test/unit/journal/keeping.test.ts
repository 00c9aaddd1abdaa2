/** Writing and reading journals: a failed append loses nothing, records are delivered once, and gaps are shown. */
import test from 'ava';
import {JournalFollower} from '../../../src/journal/follower.ts';
import {JournalKeeper} from '../../../src/journal/writer.ts';
import {
	chosenLines,
	isChosen,
	lineAsJson,
	linesOfNode,
	type LogLine,
	mergeLines,
	pathText,
} from '../../../src/journal/log.ts';
import {
	encodeRecord,
	type SegmentItem,
	journalOf,
	type JournalRecord,
	type Operation,
	SEGMENT_MAX_BYTES,
	segmentName,
	SEGMENTS_MAX,
} from '../../../src/journal/format.ts';
import {type NodeUuid} from '../../../src/membership/ids.ts';
import {MemoryJournal, recordOf, stateOf} from '../../support/memory-journal.ts';
import {uuidOf} from '../../support/sets.ts';

const NODE = uuidOf(1);

const keeperOn = (
	files: MemoryJournal | undefined,
	over: {cleanly?: boolean; node?: NodeUuid; start?: number} = {},
) => {
	const ring: Buffer[] = [];
	const written: JournalRecord[] = [];
	const problems: unknown[] = [];
	const place = {files, released: 0};
	const keeper = new JournalKeeper({
		node: over.node ?? NODE,
		run: 1_700_000_000_000,
		cleanly: over.cleanly ?? true,
		start: over.start ?? 0,
		drain: () => ring.splice(0),
		release: () => (place.released = written.length),
		files: () => place.files,
		seen: () => new Map([[uuidOf(2), 5]]),
		onRecords: records => written.push(...records),
		onProblem: problem => problems.push(problem),
	});
	const push = (...records: JournalRecord[]) => ring.push(...records.map(encodeRecord));
	return {keeper, push, written, problems, place};
};

const readAll = async (files: MemoryJournal): Promise<Map<NodeUuid, SegmentItem[]>> => {
	const entries = new Map<NodeUuid, SegmentItem[]>();
	const follower = new JournalFollower({
		files: () => files,
		onlyOnce: () => false,
		onEntries: (node, read) => entries.set(node, [...(entries.get(node) ?? []), ...read]),
	});
	await follower.turn();
	return entries;
};

const countersIn = (entries: readonly SegmentItem[] = []): number[] =>
	entries.flatMap(entry => (entry.kind === 'record' ? [entry.record.counter] : []));

test('writes records in counter order with the current file state', async t => {
	const files = new MemoryJournal();
	files.states_.set('a/b', stateOf());
	const {keeper, push, written} = keeperOn(files);
	push(recordOf(2), recordOf(1, {operation: 'unlink'}), recordOf(3, {errno: 13}));
	await keeper.turn();
	const entries = (await readAll(files)).get(NODE)!;
	t.deepEqual(entries[0], {
		kind: 'header',
		header: {node: NODE, run: 1_700_000_000_000, first: 1, cleanly: true},
	});
	t.deepEqual(entries[1], {kind: 'seen', seen: new Map([[uuidOf(2), 5]])});
	t.deepEqual(countersIn(entries), [1, 2, 3]);
	t.deepEqual(
		written.map(r => r.after),
		[null, stateOf(), null],
	);
});

test('stats only the paths that still exist at the end of a batch', async t => {
	const files = new MemoryJournal();
	const asked: string[] = [];
	files.states = async paths => {
		asked.push(...paths);
		return Promise.resolve(paths.map(() => stateOf()));
	};
	const {keeper, push, written} = keeperOn(files);
	const of = (operation: Operation, path: string, to?: string) => ({
		operation,
		path: Buffer.from(path),
		to: to === undefined ? null : Buffer.from(to),
	});
	push(
		recordOf(1, of('create', 'new')),
		recordOf(2, of('rename', 'new', 'file')),
		recordOf(3, of('create', 'gone')),
		recordOf(4, of('unlink', 'gone')),
		recordOf(5, of('create', 'back')),
		recordOf(6, of('unlink', 'back')),
		recordOf(7, of('create', 'back')),
		recordOf(8, of('create', 'stays')),
		recordOf(9, {...of('unlink', 'stays'), errno: 13}),
	);
	await keeper.turn();
	t.deepEqual(asked, ['file', 'back', 'stays']);
	t.deepEqual(
		written.map(({after}) => after !== null),
		[false, true, false, false, true, false, true, true, false],
	);
});

test('retries failed writes, in a new segment after a torn append', async t => {
	const files = new MemoryJournal();
	const {keeper, push, problems, place} = keeperOn(files);
	push(recordOf(1));
	await keeper.turn();
	files.failAfter = 20;
	push(recordOf(2));
	await keeper.turn();
	t.is(problems.length, 1);
	t.is(keeper.waiting, 1);
	place.files = undefined;
	push(recordOf(3));
	await keeper.turn();
	t.is(keeper.waiting, 2);
	place.files = files;
	await keeper.turn();
	t.deepEqual(countersIn((await readAll(files)).get(NODE)), [1, 2, 3]);
	t.is([...files.files.keys()].length, 2);
});

test('delivers the unwritten records of killed runs once, before the unclean shutdown line', async t => {
	const files = new MemoryJournal();
	const killed = keeperOn(files);
	killed.push(recordOf(1));
	await killed.keeper.turn();
	files.failAfter = 20;
	killed.push(recordOf(2), recordOf(3));
	await killed.keeper.turn();
	t.is(killed.place.released, 1, 'unwritten records are not released');
	const told: SegmentItem[] = [];
	const follower = new JournalFollower({
		files: () => files,
		onlyOnce: () => false,
		onEntries: (_node, entries) => told.push(...entries),
	});
	// The killed run started a segment for its last record, and died before releasing the others.
	killed.push(recordOf(4));
	files.files.set(`${journalOf(NODE)}/${segmentName(4, [])}`, Buffer.alloc(0));
	await follower.turn();
	const next = keeperOn(files, {cleanly: false, start: 2000});
	next.push(...[1, 2, 3, 4, 1001, 2001].map(counter => recordOf(counter)));
	await next.keeper.turn();
	t.is(next.place.released, 6);
	await follower.turn();
	await follower.turn();
	t.deepEqual(
		linesOfNode(NODE, told).map(line => (line.kind === 'record' ? line.record.counter : line.kind)),
		[1, 2, 3, 4, 'cut-off', 1001, 'cut-off', 2001],
	);
});

test('shrinks batches that exceed the deadline', async t => {
	const files = new MemoryJournal();
	const states = files.states.bind(files);
	let calls = 0;
	files.states = async paths => {
		calls++;
		// While a call is overdue, the following calls fail at once.
		const isLate = paths.length > 100 || calls % 3 === 0;
		return isLate ? Promise.reject(new Error('no answer in time')) : states(paths);
	};
	const {keeper, push} = keeperOn(files);
	const counters = Array.from({length: 3000}, (_, i) => i + 1);
	push(...counters.map(counter => recordOf(counter, {path: Buffer.from(`f${counter}`)})));
	// Far fewer flushes than records suffice, because batches grow again after a success.
	for (let turn = 0; turn < 100; turn++) await keeper.turn();
	t.is(keeper.waiting, 0);
	t.deepEqual(countersIn((await readAll(files)).get(NODE)), counters);
});

test('deduplicates records that were written twice after a failed append', async t => {
	const files = new MemoryJournal();
	const {keeper, push} = keeperOn(files);
	push(recordOf(1), recordOf(2));
	files.failAfter = 100_000;
	await keeper.turn();
	await keeper.turn();
	const entries = (await readAll(files)).get(NODE)!;
	t.deepEqual(countersIn(entries), [1, 2, 1, 2]);
	t.deepEqual(
		linesOfNode(NODE, entries).map(line => line.kind === 'record' && line.record.counter),
		[1, 2],
	);
});

test('rotates segments at their size limit and removes the oldest', async t => {
	const files = new MemoryJournal();
	const {keeper, push} = keeperOn(files);
	const path = Buffer.alloc(4000, 0x61);
	const perFile = Math.ceil(SEGMENT_MAX_BYTES / 4000);
	for (let i = 0; i < (SEGMENTS_MAX + 20) * perFile; i++) {
		push(recordOf(i + 1, {path}));
		if (i % 20 === 0) await keeper.turn();
	}
	await keeper.turn();
	const sizes = [...files.files.values()].map(bytes => bytes.length);
	t.is(sizes.length, SEGMENTS_MAX);
	t.true(Math.max(...sizes) < SEGMENT_MAX_BYTES + 100_000);
	const counters = countersIn((await readAll(files)).get(NODE));
	t.is(counters.at(-1), (SEGMENTS_MAX + 20) * perFile);
	t.is(counters.length, counters.at(-1)! - counters[0]! + 1);
});

test('follower: reads each appended entry once, including those of a new node', async t => {
	const files = new MemoryJournal();
	const {keeper, push} = keeperOn(files);
	const read: number[] = [];
	const follower = new JournalFollower({
		files: () => files,
		onlyOnce: () => false,
		onEntries: (_, entries) => read.push(...countersIn(entries)),
	});
	await follower.turn();
	for (let i = 1; i <= 30; i++) {
		push(recordOf(i, {path: Buffer.alloc(4000)}), recordOf(1000 + i, {path: Buffer.alloc(20_000)}));
		await keeper.turn();
		await follower.turn();
	}
	for (let i = 0; i < 5; i++) await follower.turn();
	t.deepEqual(
		read.toSorted((a, b) => a - b),
		[...Array.from({length: 30}, (_, i) => i + 1), ...Array.from({length: 30}, (_, i) => 1001 + i)],
	);
	t.true([...files.files.keys()].every(path => path.startsWith(journalOf(NODE))));
});

test('follower: reads the journals after a write, and periodically without one', async t => {
	const files = new MemoryJournal();
	const {keeper, push} = keeperOn(files);
	const read: number[] = [];
	const follower = new JournalFollower({
		files: () => files,
		onlyOnce: () => false,
		onEntries: (_, entries) => read.push(...countersIn(entries)),
	});
	push(recordOf(1));
	await keeper.turn();
	for (let i = 0; i < 5; i++) await follower.turn();
	const before = files.looks;
	for (let i = 0; i < 4; i++) await follower.turn();
	t.is(files.looks, before);
	push(recordOf(2));
	await keeper.turn();
	await follower.turn();
	t.deepEqual(read, [1, 2]);

	// A node that fails to signal its write.
	files.touch = async () => Promise.reject(new Error('no quorum'));
	push(recordOf(3));
	await keeper.turn();
	for (let i = 0; i < 11; i++) await follower.turn();
	t.deepEqual(read, [1, 2, 3]);
});

test('follower: does no more idle reads in a large cluster than in a small one', async t => {
	const looksAmong = async (nodes: number): Promise<number> => {
		const files = new MemoryJournal();
		for (let i = 1; i <= nodes; i++) {
			const {keeper, push} = keeperOn(files, {node: uuidOf(i)});
			push(recordOf(1));
			await keeper.turn();
		}
		const follower = new JournalFollower({
			files: () => files,
			onlyOnce: () => false,
			onEntries: () => undefined,
		});
		for (let i = 0; i < 2; i++) await follower.turn();
		const before = files.looks;
		for (let i = 0; i < 600; i++) await follower.turn();
		return files.looks - before;
	};
	t.is(await looksAmong(50), await looksAmong(4));
});

test('follower: stays idle while no journal exists', async t => {
	const files = new MemoryJournal();
	let listings = 0;
	files.listAgain = async () => Promise.resolve(listings++).then(() => null);
	const follower = new JournalFollower({
		files: () => files,
		onlyOnce: () => false,
		onEntries: () => undefined,
	});
	for (let i = 0; i < 10; i++) await follower.turn();
	t.is(listings, 2);
});

test('follower: finds the first record of a node in the next fast poll', async t => {
	const files = new MemoryJournal();
	const read: number[] = [];
	const follower = new JournalFollower({
		files: () => files,
		onlyOnce: () => false,
		onEntries: (_, entries) => read.push(...countersIn(entries)),
	});
	for (let i = 1; i <= 4; i++) {
		const {keeper, push} = keeperOn(files, {node: uuidOf(i)});
		push(recordOf(i));
		await keeper.turn();
		await follower.turn(true);
		t.is(read.at(-1), i);
	}
});

const entriesOf = (...counters: number[]): SegmentItem[] =>
	counters.map(counter => ({kind: 'record', record: recordOf(counter)}));
const headerOf = (first: number, cleanly: boolean): SegmentItem => ({
	kind: 'header',
	header: {node: NODE, run: 1_700_000_000_000 + first, first, cleanly},
});
const shapeOf = (line: LogLine): unknown =>
	line.kind === 'record' ? line.record.counter : line.kind === 'missing' ? [line.from, line.to] : line.kind;

test('marks gaps within a run and unclean shutdowns', t => {
	const entries = [headerOf(1, true), ...entriesOf(1, 2, 5), headerOf(100, false), ...entriesOf(100)];
	t.deepEqual(linesOfNode(NODE, entries).map(shapeOf), [1, 2, [3, 4], 5, 'cut-off', 100]);
	const clean = [headerOf(1, true), ...entriesOf(1), headerOf(9, true), ...entriesOf(9)];
	t.deepEqual(linesOfNode(NODE, clean).map(shapeOf), [1, 9], 'counters are contiguous only within a run');
});

test('shows an unclean shutdown under a path filter only if that run changed the path', t => {
	const at = (counter: number, path: string): SegmentItem => ({
		kind: 'record',
		record: recordOf(counter, {path: Buffer.from(path)}),
	});
	const entries = [
		at(1, 'x'),
		headerOf(100, false),
		at(100, 'y'),
		headerOf(200, false),
		at(200, 'y'),
		at(205, 'y'),
	];
	const chosen = (path?: string) =>
		chosenLines(linesOfNode(NODE, entries), {path: path === undefined ? undefined : Buffer.from(path)}).map(
			shapeOf,
		);
	t.deepEqual(chosen(), [1, 'cut-off', 100, 'cut-off', 200, [201, 204], 205]);
	t.deepEqual(chosen('x'), [1, 'cut-off', [201, 204]]);
	t.deepEqual(chosen('y'), [100, 'cut-off', 200, [201, 204], 205]);
	t.deepEqual(chosen('z'), [[201, 204]]);
});

test('merges nodes by time and filters by path, user, node and time', t => {
	const record = (node: NodeUuid, timeMs: number, over: Partial<JournalRecord> = {}): LogLine => ({
		kind: 'record',
		node,
		timeMs,
		record: recordOf(timeMs, {timeMs, ...over}),
	});
	const one = [record(NODE, 1), record(NODE, 5), record(NODE, 4)];
	const two = [record(uuidOf(2), 2), record(uuidOf(2), 6, {uid: 7, path: Buffer.from('a/bc')})];
	const merged = mergeLines([one, two, []]);
	t.deepEqual(
		merged.map(line => line.timeMs),
		[1, 2, 5, 4, 6],
	);
	const chosen = (query: Parameters<typeof isChosen>[1]) =>
		merged.filter(line => isChosen(line, query)).map(line => line.timeMs);
	t.deepEqual(chosen({path: Buffer.from('a/b')}), [1, 2, 5, 4]);
	t.deepEqual(chosen({path: Buffer.from('a')}), [1, 2, 5, 4, 6]);
	t.deepEqual(chosen({path: Buffer.alloc(0)}), [1, 2, 5, 4, 6]);
	t.deepEqual(chosen({path: Buffer.from('a/b/c')}), []);
	t.deepEqual(chosen({uid: 7}), [6]);
	t.deepEqual(chosen({node: uuidOf(2), sinceMs: 3}), [6]);
	t.true(isChosen(record(NODE, 1, {path: null, to: Buffer.from('x')}), {path: Buffer.from('x')}));
	t.true(isChosen({kind: 'missing', node: NODE, timeMs: 1, from: 1, to: 2}, {uid: 9}));
	const lock = record(NODE, 1, {path: Buffer.from('.hfs-locks/held')});
	t.deepEqual(
		[{}, {locks: true}, {path: Buffer.from('.hfs-locks')}].map(query => isChosen(lock, query)),
		[false, true, true],
	);
	const made = record(NODE, 1, {path: Buffer.from('.hfs-locks/new'), to: Buffer.from('tenants/A')});
	t.true(isChosen(made, {}), 'a move out of the lock directory is shown');
});

test('escapes misleading bytes in JSON lines', t => {
	t.is(pathText(Buffer.from('a b/ä')), 'a b/ä');
	t.is(pathText(Buffer.from('a\\n\n\u001b[1m')), 'a\\\\n\\x0a\\x1b[1m');
	t.is(pathText(Buffer.from([0x61, 0xff, 0x5c])), 'a\\xff\\x5c');
	const names = {errnoName: (errno: number) => `E${errno}`};
	const record = recordOf(9, {errno: 13, to: Buffer.from('x'), after: stateOf(), path: null});
	const json = lineAsJson({kind: 'record', node: NODE, timeMs: 0, record}, names);
	t.like(json, {result: 'E13', to: 'x', path: null, writes: 1, bytes: 3, time: '1970-01-01T00:00:00.000Z'});
	const named = {...record, command: '\u001b[1A'};
	t.is(lineAsJson({kind: 'record', node: NODE, timeMs: 0, record: named}, names)['command'], '\\x1b[1A');
	t.like(lineAsJson({kind: 'missing', node: NODE, timeMs: 0, from: 1, to: 2}, names), {from: 1, to: 2});
	t.is(lineAsJson({kind: 'cut-off', node: NODE, timeMs: 0}, names)['kind'], 'cut-off');
});
