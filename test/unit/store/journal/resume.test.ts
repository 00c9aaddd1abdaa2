/** A journal that continues at the positions of an earlier process. */
import test, {type ExecutionContext} from 'ava';
import {Gate} from '../../../../src/membership/gate.ts';
import {
	encodeFrames,
	encodeHeader,
	encodeRecord,
	getJournalDirectory,
	JOURNAL_DIRECTORY,
	segmentName,
	SEGMENTS_MAX,
} from '../../../../src/store/journal/format.ts';
import {Journal, type SavedJournals} from '../../../../src/store/journal/journal.ts';
import {type JournalOverlay} from '../../../../src/store/journal/ports.ts';
import {type Backing} from '../../../../src/system/backing/backing.ts';
import {FakeClock} from '../../../support/fake-clock.ts';
import {makeJournalRecord, MemoryJournal} from '../../../support/memory-journal.ts';
import {uuidOf} from '../../../support/sets.ts';
import {createStoreNode} from '../../../support/store-node.ts';

const [SELF, OTHER, NEW] = [1, 2, 3];
const OWN_COUNTER = 500;

const getPath = (node: number, first: number): string =>
	`${getJournalDirectory(uuidOf(node))}/${segmentName(first, [])}`;

/** Appends records to the segment that begins at `first`. */
const append = async (files: MemoryJournal, node: number, first: number, ...counters: number[]) => {
	for (const path of [JOURNAL_DIRECTORY, getJournalDirectory(uuidOf(node))]) await files.mkdir(path);
	const header = encodeHeader({node: uuidOf(node), run: 1, first, cleanly: true});
	const records = counters.map(counter => encodeRecord(makeJournalRecord(counter)));
	const isNew = !files.files.has(getPath(node, first));
	await files.append(getPath(node, first), encodeFrames(isNew ? [header, ...records] : records));
};

/** Reads the journals to their end. The clock stands still, so nothing runs in the background. */
const startJournal = async (t: ExecutionContext, files: MemoryJournal, saved?: SavedJournals) => {
	const clock = new FakeClock();
	const seen = {counters: new Array<number>(), past: new Array<number>(), gaps: 0};
	// Cast: the journal uses only `call`, and only with the methods of `MemoryJournal`.
	const backing = {
		call: async (name: 'list', args: [string]) => files[name](...args),
	} as unknown as Backing;
	// Cast: a journal that is not started reads only the counter.
	const overlay = {records: {counter: OWN_COUNTER}} as JournalOverlay;
	const journal = new Journal({
		node: {
			...createStoreNode(new Gate(), t.log, clock),
			self: uuidOf(SELF),
			current: {generation: 1, backingFor: () => backing},
			switching: {isDeferred: false},
			scaleProbeInterval: ms => ms,
		},
		counter: {start: 2 * OWN_COUNTER, cleanly: true, reserveAhead: () => t.fail(), close: () => t.fail()},
		overlay: () => overlay,
		saved,
		onRecords: (_, records) => seen.counters.push(...records.map(({counter}) => counter)),
		onPastRecords: (_, records) => seen.past.push(...records.map(({counter}) => counter)),
		onMissing: () => seen.gaps++,
	});
	t.is(journal.save(), undefined, 'there is no position before the first read');
	await journal.readToEnd();
	return {journal, seen, clock};
};

const restartJournal = async (t: ExecutionContext, whileDown: (files: MemoryJournal) => unknown) => {
	const files = new MemoryJournal();
	await append(files, SELF, OWN_COUNTER, OWN_COUNTER);
	await append(files, OTHER, 1, 1, 2);
	await append(files, OTHER, 3, 3, 5);
	const before = (await startJournal(t, files)).journal;
	await whileDown(files);
	return {files, before, ...(await startJournal(t, files, before.save()))};
};

test('a resumed journal delivers only the later records, even with a lower counter', async t => {
	const {journal, seen} = await restartJournal(t, async files => {
		await append(files, OTHER, 3, 4);
		await append(files, OTHER, 6, 6);
		await append(files, NEW, 70, 70);
		await files.remove(getPath(OTHER, 1));
	});
	t.true(journal.isResumed);
	t.deepEqual(seen, {counters: [4, 70, 6], past: [], gaps: 0});
});

test('a resumed journal keeps its version vector and its positions if nothing was written', async t => {
	const {journal, before, files, seen} = await restartJournal(t, () => undefined);
	t.is(journal.version, before.version);
	const next = await startJournal(t, files, journal.save());
	t.deepEqual([seen.counters, next.seen.counters, next.journal.version], [[], [], before.version]);
});

test('a resumed journal replays all records once, in the background or for a caller that needs them', async t => {
	const [waiting, idle] = [
		await restartJournal(t, async files => append(files, OTHER, 3, 6)),
		await restartJournal(t, async files => append(files, OTHER, 3, 6)),
	];
	await waiting.journal.catchUp('all');
	t.deepEqual(waiting.seen.past, [OWN_COUNTER, 1, 2, 3, 5, 6]);
	await idle.clock.advance(60_000);
	await append(idle.files, OTHER, 3, 7);
	await idle.journal.catchUp('all');
	t.deepEqual(idle.seen.past, waiting.seen.past);
});

for (const [what, cause] of Object.entries<(files: MemoryJournal) => Promise<unknown>>({
	'lost records': async files => append(files, OTHER, 900, 900),
	'damaged bytes': async files => files.append(getPath(OTHER, 3), Buffer.alloc(20)),
}))
	test(`a resumed journal reports ${what} after its position`, async t => {
		t.is((await restartJournal(t, cause)).seen.gaps, 1);
	});

for (const [what, cause] of Object.entries<(files: MemoryJournal) => Promise<unknown>>({
	'the segment of a position has expired': async files => {
		await append(files, OTHER, 6, 6);
		await files.remove(getPath(OTHER, 3));
	},
	'a journal was rolled back and has grown again': async files => {
		await files.remove(getPath(OTHER, 3));
		await append(files, OTHER, 3, 3, 4, 6);
	},
	'this machine was rolled back': async files => append(files, SELF, OWN_COUNTER + 1, OWN_COUNTER + 1),
	'a new journal may have lost its first segment': async files => {
		for (let i = 1; i < SEGMENTS_MAX; i++) await append(files, NEW, 100 + i, 100 + i);
	},
}))
	test(`a journal starts from the beginning if ${what}`, async t => {
		const {journal, seen} = await restartJournal(t, cause);
		t.false(journal.isResumed);
		t.deepEqual(seen.counters.slice(0, 3), [OWN_COUNTER, 1, 2]);
	});
