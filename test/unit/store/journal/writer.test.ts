/** Writing and reading journals: a failed append loses nothing, records are delivered once, and gaps are shown. */
import test from 'ava';
import {JournalTailer} from '../../../../src/store/journal/tailer.ts';
import {JournalWriter} from '../../../../src/store/journal/writer.ts';
import {
	filterLines,
	matchesQuery,
	logLineToJson,
	toLogLines,
	type LogLine,
	mergeLines,
} from '../../../../src/store/journal/log.ts';
import {escapePath} from '../../../../src/system/util/display-path.ts';
import {
	encodeRecord,
	type SegmentItem,
	getJournalDirectory,
	JOURNAL_DIRECTORY,
	type JournalRecord,
	type Operation,
	SEGMENT_MAX_BYTES,
	segmentName,
	SEGMENTS_MAX,
} from '../../../../src/store/journal/format.ts';
import {type NodeUuid} from '../../../../src/membership/ids.ts';
import {times} from '../../../../src/system/times.ts';
import {MemoryJournal, makeJournalRecord, makeFileState} from '../../../support/memory-journal.ts';
import {uuidOf} from '../../../support/sets.ts';
import {readExpired} from '../../../../src/store/journal/expired.ts';

const NODE = uuidOf(1);

const createWriter = (
	files: MemoryJournal | undefined,
	over: {cleanly?: boolean; node?: NodeUuid; start?: number} = {},
) => {
	const ring: Buffer[] = [];
	const written: JournalRecord[] = [];
	const problems: unknown[] = [];
	const state = {files, released: 0, seenAtMs: 0, nowMs: 0};
	const writer = new JournalWriter({
		node: over.node ?? NODE,
		run: 1_700_000_000_000,
		cleanly: over.cleanly ?? true,
		start: over.start ?? 0,
		now: () => state.nowMs,
		drain: () => ring.splice(0),
		release: () => (state.released = written.length),
		files: () => state.files,
		seen: () => new Map([[uuidOf(2), 5]]),
		seenAtMs: () => state.seenAtMs,
		onRecords: records => written.push(...records),
		onProblem: problem => problems.push(problem),
	});
	const push = (...records: JournalRecord[]) => ring.push(...records.map(encodeRecord));
	return {writer, push, written, problems, state};
};

const readAll = async (files: MemoryJournal): Promise<Map<NodeUuid, SegmentItem[]>> => {
	const entries = new Map<NodeUuid, SegmentItem[]>();
	const tailer = new JournalTailer({
		files: () => files,
		onlyOnce: () => false,
		onEntries: (node, read) => entries.set(node, [...(entries.get(node) ?? []), ...read]),
	});
	await tailer.tick();
	return entries;
};

const countersIn = (entries: readonly SegmentItem[] = []): number[] =>
	entries.flatMap(entry => (entry.kind === 'record' ? [entry.record.counter] : []));

test('writes records in counter order with the current file state', async t => {
	const files = new MemoryJournal();
	files.states_.set('a/b', makeFileState());
	const {writer, push, written} = createWriter(files);
	push(makeJournalRecord(2), makeJournalRecord(1, {operation: 'unlink'}), makeJournalRecord(3, {errno: 13}));
	await writer.flush();
	const entries = (await readAll(files)).get(NODE)!;
	t.deepEqual(entries[0], {
		kind: 'header',
		header: {node: NODE, run: 1_700_000_000_000, first: 1, cleanly: true},
	});
	t.deepEqual(entries[1], {kind: 'seen', seen: new Map([[uuidOf(2), 5]])});
	t.deepEqual(countersIn(entries), [1, 2, 3]);
	t.deepEqual(
		written.map(r => r.after),
		[null, makeFileState(), null],
	);
});

test('stats only the paths that still exist at the end of a batch', async t => {
	const files = new MemoryJournal();
	const statted: string[] = [];
	files.states = async paths => {
		statted.push(...paths);
		return Promise.resolve(paths.map(() => makeFileState()));
	};
	const {writer, push, written} = createWriter(files);
	const of = (operation: Operation, path: string, to?: string) => ({
		operation,
		path: Buffer.from(path),
		to: to === undefined ? null : Buffer.from(to),
	});
	push(
		makeJournalRecord(1, of('create', 'new')),
		makeJournalRecord(2, of('rename', 'new', 'file')),
		makeJournalRecord(3, of('create', 'gone')),
		makeJournalRecord(4, of('unlink', 'gone')),
		makeJournalRecord(5, of('create', 'back')),
		makeJournalRecord(6, of('unlink', 'back')),
		makeJournalRecord(7, of('create', 'back')),
		makeJournalRecord(8, of('create', 'stays')),
		makeJournalRecord(9, {...of('unlink', 'stays'), errno: 13}),
	);
	await writer.flush();
	t.deepEqual(statted, ['file', 'back', 'stays']);
	t.deepEqual(
		written.map(({after}) => after !== null),
		[false, true, false, false, true, false, true, true, false],
	);
});

test('uses the state from a close, unless the file or the seen vector has changed since', async t => {
	const files = new MemoryJournal();
	files.states_.set('a/b', makeFileState({size: 99}));
	const {writer, push, written, state} = createWriter(files);
	const close = (counter: number) => makeJournalRecord(counter, {after: makeFileState({size: counter})});
	const writeSizes = async (...records: JournalRecord[]) => {
		push(...records);
		await writer.flush();
		return written.splice(0).map(({after}) => after?.size);
	};
	t.deepEqual(await writeSizes(makeJournalRecord(1, {operation: 'truncate'}), close(2)), [2, 2]);
	t.deepEqual(await writeSizes(close(3), makeJournalRecord(4, {operation: 'chmod'})), [99, 99]);
	state.seenAtMs = close(5).timeMs;
	t.deepEqual(await writeSizes(close(5)), [99]);
});

test('retries failed writes, in a new segment after a torn append', async t => {
	const files = new MemoryJournal();
	const {writer, push, problems, state} = createWriter(files);
	push(makeJournalRecord(1));
	await writer.flush();
	files.failAfter = 20;
	push(makeJournalRecord(2));
	await writer.flush();
	t.is(problems.length, 1);
	t.is(writer.waiting, 1);
	state.files = undefined;
	push(makeJournalRecord(3));
	await writer.flush();
	t.is(writer.waiting, 2);
	state.files = files;
	await writer.flush();
	t.deepEqual(countersIn((await readAll(files)).get(NODE)), [1, 2, 3]);
	t.is([...files.files.keys()].length, 2);
});

test('delivers the unwritten records of killed runs once, before the unclean shutdown line', async t => {
	const files = new MemoryJournal();
	const killed = createWriter(files);
	killed.push(makeJournalRecord(1));
	await killed.writer.flush();
	files.failAfter = 20;
	killed.push(makeJournalRecord(2), makeJournalRecord(3));
	await killed.writer.flush();
	t.is(killed.state.released, 1, 'unwritten records are not released');
	const delivered: SegmentItem[] = [];
	const tailer = new JournalTailer({
		files: () => files,
		onlyOnce: () => false,
		onEntries: (_node, entries) => delivered.push(...entries),
	});
	// The killed run started a segment for its last record, and died before releasing the others.
	killed.push(makeJournalRecord(4));
	files.files.set(`${getJournalDirectory(NODE)}/${segmentName(4, [])}`, Buffer.alloc(0));
	await tailer.tick();
	const next = createWriter(files, {cleanly: false, start: 2000});
	next.push(...[1, 2, 3, 4, 1001, 2001].map(counter => makeJournalRecord(counter)));
	await next.writer.flush();
	t.is(next.state.released, 6);
	await tailer.tick();
	await tailer.tick();
	t.deepEqual(
		toLogLines(NODE, delivered).map(line => (line.kind === 'record' ? line.record.counter : line.kind)),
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
	const {writer, push} = createWriter(files);
	const counters = Array.from({length: 3000}, (_, i) => i + 1);
	push(...counters.map(counter => makeJournalRecord(counter, {path: Buffer.from(`f${counter}`)})));
	// Far fewer flushes than records suffice, because batches grow again after a success.
	for (let round = 0; round < 100; round++) await writer.flush();
	t.is(writer.waiting, 0);
	t.deepEqual(countersIn((await readAll(files)).get(NODE)), counters);
});

test('deduplicates records that were written twice after a failed append', async t => {
	const files = new MemoryJournal();
	const {writer, push} = createWriter(files);
	push(makeJournalRecord(1), makeJournalRecord(2));
	files.failAfter = 100_000;
	await writer.flush();
	await writer.flush();
	const entries = (await readAll(files)).get(NODE)!;
	t.deepEqual(countersIn(entries), [1, 2, 1, 2]);
	t.deepEqual(
		toLogLines(NODE, entries).map(line => line.kind === 'record' && line.record.counter),
		[1, 2],
	);
});

test('rotates segments at their size limit and removes the oldest', async t => {
	const files = new MemoryJournal();
	const {writer, push} = createWriter(files);
	const path = Buffer.alloc(4000, 0x61);
	const perFile = Math.ceil(SEGMENT_MAX_BYTES / 4000);
	for (let i = 0; i < (SEGMENTS_MAX + 20) * perFile; i++) {
		push(makeJournalRecord(i + 1, {path}));
		if (i % 20 === 0) await writer.flush();
	}
	await writer.flush();
	const sizes = [...files.files]
		.filter(([name]) => name.endsWith('.journal'))
		.map(([, bytes]) => bytes.length);
	t.is(sizes.length, SEGMENTS_MAX);
	t.true(Math.max(...sizes) < SEGMENT_MAX_BYTES + 100_000);
	const counters = countersIn((await readAll(files)).get(NODE));
	t.is(counters.at(-1), (SEGMENTS_MAX + 20) * perFile);
	t.is(counters.length, counters.at(-1)! - counters[0]! + 1);
});

test('a busy path and its temporary files evict only their own records from the log', async t => {
	const files = new MemoryJournal();
	const {writer, push, problems} = createWriter(files);
	const toPath = (name: string): Buffer => Buffer.from(`${'d'.repeat(3000)}/${name}`);
	let counter = 0;
	while (counter < 20) push(makeJournalRecord(++counter, {path: toPath('quiet')}));
	while (counter < 10_000) {
		const path = toPath(`status.${counter}`);
		push(
			makeJournalRecord(++counter, {path}),
			makeJournalRecord(++counter, {operation: 'rename', path, to: toPath('status')}),
		);
		if (counter % 10 === 0) await writer.flush();
	}
	const lines = toLogLines(
		NODE,
		(await readAll(files)).get(NODE)!,
		await readExpired(files, getJournalDirectory(NODE)),
	);
	t.is(filterLines(lines, {path: toPath('quiet')}).length, 20);
	t.true([...files.files.values()].reduce((sum, {length}) => sum + length, 0) < 26 << 20);
	t.deepEqual(problems, []);
});

test('tailer: reads each appended entry once, including entries from a new node', async t => {
	const files = new MemoryJournal();
	const {writer, push} = createWriter(files);
	const read: number[] = [];
	const tailer = new JournalTailer({
		files: () => files,
		onlyOnce: () => false,
		onEntries: (_, entries) => read.push(...countersIn(entries)),
	});
	await tailer.tick();
	for (let i = 1; i <= 30; i++) {
		push(
			makeJournalRecord(i, {path: Buffer.alloc(4000)}),
			makeJournalRecord(1000 + i, {path: Buffer.alloc(20_000)}),
		);
		await writer.flush();
		await tailer.tick();
	}
	for (let i = 0; i < 5; i++) await tailer.tick();
	t.deepEqual(
		read.toSorted((a, b) => a - b),
		[...Array.from({length: 30}, (_, i) => i + 1), ...Array.from({length: 30}, (_, i) => 1001 + i)],
	);
	t.true([...files.files.keys()].every(path => path.startsWith(getJournalDirectory(NODE))));
});

test('tailer: reports damage to any byte of a frame, and reads the records after it', async t => {
	const frameBytes = 8 + encodeRecord(makeJournalRecord(2)).length;
	for (let at = 1; at <= frameBytes; at++) {
		const files = new MemoryJournal();
		const {writer, push} = createWriter(files);
		const read: Array<number | 'damage'> = [];
		const tailer = new JournalTailer({
			files: () => files,
			onlyOnce: () => false,
			onEntries: (_, entries) => read.push(...countersIn(entries)),
			onDamage: () => read.push('damage'),
		});
		push(makeJournalRecord(1), makeJournalRecord(2));
		await writer.flush();
		const segment = [...files.files.values()][0]!;
		segment[segment.length - at]! ^= 0x80;
		await tailer.readToEnd();
		await tailer.readToEnd();
		push(makeJournalRecord(3));
		await writer.flush();
		await tailer.tick();
		t.deepEqual(read, [1, 'damage', 3], `byte ${at} from the end`);
	}
});

/** Follows two writers on a clock that the test sets. */
const followTwoWriters = () => {
	const files = new MemoryJournal();
	const writers = [1, 2].map(i => createWriter(files, {node: uuidOf(i)}));
	const read: number[] = [];
	const tailer = new JournalTailer({
		files: () => files,
		now: () => writers[0]!.state.nowMs,
		onlyOnce: () => false,
		onEntries: (_, entries) => read.push(...countersIn(entries)),
	});
	const advance = (ms: number): void => writers.forEach(({state}) => (state.nowMs += ms));
	const write = async (counter: number, {writer, push} = writers[0]!): Promise<void> => {
		push(makeJournalRecord(counter));
		await writer.flush(false);
	};
	const countTouches = async (): Promise<number> => Number((await files.readTimes()).mtime);
	return {files, writers, read, tailer, advance, write, countTouches};
};

test('tailer: finds a periodic append without a touch, however late it polls, and then stops reading', async t => {
	const {files, read, tailer, advance, write, countTouches} = followTwoWriters();
	await write(1);
	await tailer.tick();
	advance(times.periodicMs - 1);
	await tailer.tick();
	await write(2);
	advance(10 * times.periodicMs);
	await tailer.tick();
	t.deepEqual([read, await countTouches()], [[1, 2], 1]);
	advance(times.periodicMs);
	files.readCount = 0;
	for (let i = 0; i < 5; i++) await tailer.tick();
	t.is(files.readCount, 1);
	await write(3);
	await tailer.tick();
	t.deepEqual([read, await countTouches()], [[1, 2, 3], 2]);
});

test('touches after an append that ends too late, after a failed touch, and once for a caller that waits', async t => {
	const {files, writers, advance, write, countTouches} = followTwoWriters();
	const [append, touch] = [files.append.bind(files), files.touch.bind(files)];
	await write(1);
	files.append = async (...args) => append(...args).finally(() => advance(times.periodicMs));
	await write(2);
	t.is(await countTouches(), 2);
	files.append = append;
	files.touch = async () => Promise.reject(new Error('no quorum'));
	await write(3);
	files.touch = touch;
	for (const counter of [4, 5]) await write(counter);
	t.is(await countTouches(), 3);
	for (let i = 0; i < 2; i++) await writers[0]!.writer.flush();
	t.is(await countTouches(), 4);
});

test('tailer: fast polls read one active journal each, in turn', async t => {
	const {files, writers, read, tailer, advance, write} = followTwoWriters();
	for (const [i, writer] of writers.entries()) await write(1 + i, writer);
	await tailer.tick();
	for (const [i, writer] of writers.entries()) await write(3 + i, writer);
	files.readCount = 0;
	for (let i = 0; i < 2; i++) {
		advance(100);
		await tailer.tick(true);
	}
	t.deepEqual([read, files.readCount], [[1, 2, 3, 4], 2]);
});

test('tailer: a sweep finds the records of a node that has died before its touch', async t => {
	const {files, read, tailer, write} = followTwoWriters();
	await tailer.tick();
	files.touch = async () => Promise.reject(new Error('no quorum'));
	await write(1);
	let ticks = 0;
	for (; read.length === 0 && ticks < 1000; ticks++) await tailer.tick();
	t.is(ticks, 100);
});

test('tailer: does no more idle reads in a large cluster than in a small one', async t => {
	const countIdleReads = async (nodes: number): Promise<number> => {
		const files = new MemoryJournal();
		for (let i = 1; i <= nodes; i++) {
			const {writer, push} = createWriter(files, {node: uuidOf(i)});
			push(makeJournalRecord(1));
			await writer.flush();
		}
		let nowMs = 0;
		const tailer = new JournalTailer({
			files: () => files,
			now: () => (nowMs += times.periodicMs),
			onlyOnce: () => false,
			onEntries: () => undefined,
		});
		for (let i = 0; i < 2; i++) await tailer.tick();
		const before = files.readCount;
		for (let i = 0; i < 6000; i++) await tailer.tick();
		return files.readCount - before;
	};
	t.is(await countIdleReads(50), await countIdleReads(4));
});

test('tailer: stays idle while no journal exists', async t => {
	const files = new MemoryJournal();
	let listings = 0;
	files.listCached = async () => Promise.resolve(listings++).then(() => []);
	const tailer = new JournalTailer({
		files: () => files,
		onlyOnce: () => false,
		onEntries: () => undefined,
	});
	for (let i = 0; i < 10; i++) await tailer.tick();
	t.is(listings, 1);
});

test('tailer: finds the first record of a node in the next fast poll', async t => {
	const files = new MemoryJournal();
	const read: number[] = [];
	const tailer = new JournalTailer({
		files: () => files,
		onlyOnce: () => false,
		onEntries: (_, entries) => read.push(...countersIn(entries)),
	});
	for (let i = 1; i <= 4; i++) {
		const {writer, push} = createWriter(files, {node: uuidOf(i)});
		push(makeJournalRecord(i));
		await writer.flush();
		await tailer.tick(true);
		t.is(read.at(-1), i);
	}
});

/** A tailer of a healed cluster that has read the first record of one writer. */
const startFollowing = async () => {
	const files = new MemoryJournal();
	const {writer, push} = createWriter(files);
	const [read, cluster] = [new Array<number>(), {isHealed: true}];
	const tailer = new JournalTailer({
		files: () => files,
		isHealed: () => cluster.isHealed,
		onlyOnce: () => false,
		onEntries: (_, entries) => read.push(...countersIn(entries)),
	});
	const write = async (counter: number): Promise<void> => {
		push(makeJournalRecord(counter));
		await writer.flush();
	};
	await write(1);
	await tailer.tick();
	return {files, writer, write, tailer, read, cluster};
};

test('tailer: an append costs one read and no listing', async t => {
	const {files, write, tailer, read} = await startFollowing();
	files.listCached = async () => Promise.reject(new Error('unexpected listing'));
	files.readCount = 0;
	await write(2);
	await tailer.tick();
	t.deepEqual([read, files.readCount], [[1, 2], 1]);
});

test('tailer: revalidates a segment for a proof, before leaving it, and while a server is unhealed', async t => {
	const {files, writer, write, tailer, read, cluster} = await startFollowing();
	const readTails = files.readTails.bind(files);
	// The open descriptor reads a replica that misses all appends.
	files.readTails = async (parent, tails, maxBytes) =>
		tails[0]!.revalidate || tails[0]!.offset === 0 ? readTails(parent, tails, maxBytes) : [Buffer.alloc(0)];
	await write(2);
	await tailer.readToEnd();
	t.deepEqual(read, [1, 2]);
	await write(3);
	writer.closeSegment();
	await write(4);
	await tailer.tick();
	await write(5);
	await tailer.tick();
	t.deepEqual(read, [1, 2, 3, 4]);
	cluster.isHealed = false;
	await tailer.tick();
	t.deepEqual(read, [1, 2, 3, 4, 5]);
});

test('tailer: a spurious ENOENT fails a proof and skips no record, but a pruned segment is skipped', async t => {
	const {files, writer, write, tailer, read} = await startFollowing();
	const [list, readAt] = [files.list.bind(files), files.readAt.bind(files)];
	for (const counter of [2, 3, 4]) {
		await write(counter);
		writer.closeSegment();
	}
	const [first, second] = files.files.keys();
	for (const denied of [JOURNAL_DIRECTORY, getJournalDirectory(NODE), first]) {
		files.list = async path => (path === denied ? null : list(path));
		files.readAt = async (path, ...rest) => (path === denied ? null : readAt(path, ...rest));
		await t.throwsAsync(tailer.readToEnd(), {code: 'HEKAFS_MOUNT_LOST'}, denied);
	}
	files.readAt = readAt;
	files.files.delete(second!);
	await tailer.readToEnd();
	t.deepEqual(read, [1, 2, 4]);
});

const makeEntries = (...counters: number[]): SegmentItem[] =>
	counters.map(counter => ({kind: 'record', record: makeJournalRecord(counter)}));
const makeHeader = (first: number, cleanly: boolean): SegmentItem => ({
	kind: 'header',
	header: {node: NODE, run: 1_700_000_000_000 + first, first, cleanly},
});
const summarize = (line: LogLine): unknown =>
	line.kind === 'record' ? line.record.counter : line.kind === 'missing' ? [line.from, line.to] : line.kind;

test('marks gaps within a run and unclean shutdowns', t => {
	const entries = [makeHeader(1, true), ...makeEntries(1, 2, 5), makeHeader(100, false), ...makeEntries(100)];
	t.deepEqual(toLogLines(NODE, entries).map(summarize), [1, 2, [3, 4], 5, 'cut-off', 100]);
	const clean = [makeHeader(1, true), ...makeEntries(1), makeHeader(9, true), ...makeEntries(9)];
	t.deepEqual(toLogLines(NODE, clean).map(summarize), [1, 9], 'counters are contiguous only within a run');
});

test('shows an unclean shutdown under a path filter only if that run changed the path', t => {
	const at = (counter: number, path: string): SegmentItem => ({
		kind: 'record',
		record: makeJournalRecord(counter, {path: Buffer.from(path)}),
	});
	const entries = [
		at(1, 'x'),
		makeHeader(100, false),
		at(100, 'y'),
		makeHeader(200, false),
		at(200, 'y'),
		at(205, 'y'),
	];
	const select = (path?: string) =>
		filterLines(toLogLines(NODE, entries), {path: path === undefined ? undefined : Buffer.from(path)}).map(
			summarize,
		);
	t.deepEqual(select(), [1, 'cut-off', 100, 'cut-off', 200, [201, 204], 205]);
	t.deepEqual(select('x'), [1, 'cut-off', [201, 204]]);
	t.deepEqual(select('y'), [100, 'cut-off', 200, [201, 204], 205]);
	t.deepEqual(select('z'), [[201, 204]]);
});

test('merges nodes by time and filters by path, user, node and time', t => {
	const record = (node: NodeUuid, timeMs: number, over: Partial<JournalRecord> = {}): LogLine => ({
		kind: 'record',
		node,
		timeMs,
		record: makeJournalRecord(timeMs, {timeMs, ...over}),
	});
	const one = [record(NODE, 1), record(NODE, 5), record(NODE, 4)];
	const two = [record(uuidOf(2), 2), record(uuidOf(2), 6, {uid: 7, path: Buffer.from('a/bc')})];
	const merged = mergeLines([one, two, []]);
	t.deepEqual(
		merged.map(line => line.timeMs),
		[1, 2, 5, 4, 6],
	);
	const select = (query: Parameters<typeof matchesQuery>[1]) =>
		merged.filter(line => matchesQuery(line, query)).map(line => line.timeMs);
	t.deepEqual(select({path: Buffer.from('a/b')}), [1, 2, 5, 4]);
	t.deepEqual(select({path: Buffer.from('a')}), [1, 2, 5, 4, 6]);
	t.deepEqual(select({path: Buffer.alloc(0)}), [1, 2, 5, 4, 6]);
	t.deepEqual(select({path: Buffer.from('a/b/c')}), []);
	t.deepEqual(select({uid: 7}), [6]);
	t.deepEqual(select({node: uuidOf(2), sinceMs: 3}), [6]);
	t.true(matchesQuery(record(NODE, 1, {path: null, to: Buffer.from('x')}), {path: Buffer.from('x')}));
	t.true(matchesQuery({kind: 'missing', node: NODE, timeMs: 1, from: 1, to: 2}, {uid: 9}));
	const lock = record(NODE, 1, {path: Buffer.from('.hfs-locks/held')});
	t.deepEqual(
		[{}, {locks: true}, {path: Buffer.from('.hfs-locks')}].map(query => matchesQuery(lock, query)),
		[false, true, true],
	);
	const made = record(NODE, 1, {path: Buffer.from('.hfs-locks/new'), to: Buffer.from('tenants/A')});
	t.true(matchesQuery(made, {}), 'a move out of the lock directory is shown');
});

test('escapes misleading bytes in JSON lines', t => {
	t.is(escapePath(Buffer.from('a b/ä')), 'a b/ä');
	t.is(escapePath(Buffer.from('a\\n\n\u001b[1m')), 'a\\\\n\\x0a\\x1b[1m');
	t.is(escapePath(Buffer.from([0x61, 0xff, 0x5c])), 'a\\xff\\x5c');
	const names = {errnoName: (errno: number) => `E${errno}`};
	const record = makeJournalRecord(9, {errno: 13, to: Buffer.from('x'), after: makeFileState(), path: null});
	const json = logLineToJson({kind: 'record', node: NODE, timeMs: 0, record}, names);
	t.like(json, {result: 'E13', to: 'x', path: null, writes: 1, bytes: 3, time: '1970-01-01T00:00:00.000Z'});
	const named = {...record, command: '\u001b[1A'};
	t.is(logLineToJson({kind: 'record', node: NODE, timeMs: 0, record: named}, names)['command'], '\\x1b[1A');
	t.like(logLineToJson({kind: 'missing', node: NODE, timeMs: 0, from: 1, to: 2}, names), {from: 1, to: 2});
	t.is(logLineToJson({kind: 'cut-off', node: NODE, timeMs: 0}, names)['kind'], 'cut-off');
});

test('counts the records that it drops while the journal cannot be written', async t => {
	const {writer, push} = createWriter(undefined);
	const COUNT = 20_003;
	for (let counter = 1; counter <= COUNT; counter++) push(makeJournalRecord(counter));
	await writer.flush();
	t.deepEqual([writer.waiting, writer.dropped], [COUNT - 3, 3]);
});

test('reading to the end finds a new journal, and fails if nothing is mounted', async t => {
	const state: {files: MemoryJournal | undefined} = {files: new MemoryJournal()};
	const entries: SegmentItem[] = [];
	const tailer = new JournalTailer({
		files: () => state.files,
		onlyOnce: () => false,
		onEntries: (_node, read) => void entries.push(...read),
	});
	await tailer.tick();
	const {writer, push} = createWriter(state.files);
	push(makeJournalRecord(1));
	await writer.flush();
	await tailer.readToEnd();
	t.deepEqual(countersIn(entries), [1]);
	state.files = undefined;
	await t.throwsAsync(tailer.readToEnd(), {code: 'HEKAFS_MOUNT_LOST'});
});

test('a flush reports whether its records are written', async t => {
	const {writer, push, state} = createWriter(new MemoryJournal());
	push(makeJournalRecord(1));
	t.true(await writer.flush());
	state.files = undefined;
	push(makeJournalRecord(2));
	t.false(await writer.flush());
});
