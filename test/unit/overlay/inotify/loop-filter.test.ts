/**
 * Tests that watchers which rewrite a file on several nodes do not loop, and that real changes are still delivered.
 */
import test from 'ava';
import {type ReplayEvent} from '../../../../src/overlay/inotify/events.ts';
import {FeedbackLoopFilter} from '../../../../src/overlay/inotify/loop-filter.ts';
import {assumeBytePath, getParentPath} from '../../../../src/system/util/byte-path.ts';
import {MemoryJournal, makeJournalRecord, makeFileState} from '../../../support/memory-journal.ts';

const PATH = assumeBytePath('d/f');
const WRITTEN: readonly ReplayEvent[] = [{kind: 'written', path: PATH}];

const setUp = () => {
	const files = new MemoryJournal();
	let nsec = 0;
	/** Writes the file, and returns the journal record. */
	const write = (content: string) => {
		const after = makeFileState({mtimeNsec: ++nsec, size: content.length});
		files.files.set(PATH, Buffer.from(content));
		files.states_.set(PATH, after);
		return makeJournalRecord(nsec, {operation: 'write', path: Buffer.from(PATH), after});
	};
	const watched = new Set([PATH, 'd']);
	const isWatched = (path: string): boolean =>
		watched.has(path) || watched.has(getParentPath(assumeBytePath(path)));
	return {files, write, watched, filter: new FeedbackLoopFilter(() => files, isWatched)};
};

test('suppresses content that a local watcher has just written, and delivers other content', async t => {
	const {write, filter} = setUp();
	write('a');
	t.deepEqual(await filter.filterEvents(WRITTEN, 0), WRITTEN);
	await filter.recordLocalWrites([write('A')], 500);
	write('A');
	t.deepEqual(
		await filter.filterEvents(WRITTEN, 1000),
		[],
		'the same program on another node writes the same content',
	);
	write('b');
	t.deepEqual(await filter.filterEvents(WRITTEN, 2000), WRITTEN);
	write('A');
	t.deepEqual(await filter.filterEvents(WRITTEN, 3000), WRITTEN, 'the local content was replaced meanwhile');
});

test('ends the loop of simultaneous writers that overwrite each other', async t => {
	const {write, filter} = setUp();
	write('a');
	await filter.filterEvents(WRITTEN, 0);
	const delivered: number[] = [];
	for (let i = 1; i <= 5; i++) {
		const own = write('A');
		write('A');
		await filter.recordLocalWrites([own], 100 * i);
		delivered.push((await filter.filterEvents(WRITTEN, 100 * i + 50)).length);
	}
	t.deepEqual(delivered, [1, 1, 0, 0, 0]);
	await filter.recordLocalWrites([write('A')], 600);
	write('b');
	t.is((await filter.filterEvents(WRITTEN, 650)).length, 1);
});

test('suppresses an identical replacement under both its temporary and its final name', async t => {
	const {write, filter} = setUp();
	write('a');
	await filter.filterEvents(WRITTEN, 0);
	await filter.recordLocalWrites([write('A')], 500);
	write('A');
	const replaced: readonly ReplayEvent[] = [
		{kind: 'appear', path: assumeBytePath('d/tmp'), isDirectory: false},
		{kind: 'written', path: assumeBytePath('d/tmp')},
		{kind: 'move', path: assumeBytePath('d/tmp'), to: PATH, isDirectory: false},
		{kind: 'written', path: assumeBytePath('d/other')},
	];
	t.deepEqual(await filter.filterEvents(replaced, 1000), replaced.slice(3));
	t.deepEqual(
		await filter.filterEvents(replaced.slice(2), 1000),
		replaced.slice(2),
		'the temporary name existed before',
	);
});

const replacedBy = (path: string): ReplayEvent => ({
	kind: 'move',
	path: assumeBytePath(path),
	to: PATH,
	isDirectory: false,
});

test('suppresses the rename of an identical replacement if only the file is watched', async t => {
	const {write, watched, filter} = setUp();
	watched.delete('d');
	write('a');
	await filter.filterEvents(WRITTEN, 0);
	await filter.recordLocalWrites([write('A')], 500);
	write('A');
	t.deepEqual(await filter.filterEvents([replacedBy('d/tmp')], 1000), []);
	t.deepEqual(await filter.filterEvents([replacedBy('d/tmp2')], 1500), []);
	write('b');
	t.deepEqual(
		await filter.filterEvents(WRITTEN, 2000),
		[replacedBy('d/tmp'), ...WRITTEN],
		'the next real change also reports the replacement',
	);
	write('c');
	t.deepEqual(await filter.filterEvents(WRITTEN, 3000), WRITTEN, 'once');
});

test('defers the removal of an identically recreated file until the next real change', async t => {
	const {write, filter} = setUp();
	write('a');
	await filter.filterEvents(WRITTEN, 0);
	await filter.recordLocalWrites([write('A')], 500);
	write('A');
	const recreated: readonly ReplayEvent[] = [
		{kind: 'vanish', path: PATH, isDirectory: false, ino: '00000000000000ab'},
		{kind: 'appear', path: PATH, isDirectory: false},
	];
	t.deepEqual(await filter.filterEvents([...recreated, ...WRITTEN], 1000), []);
	const changed: readonly ReplayEvent[] = [{kind: 'attributes', path: PATH}];
	t.deepEqual(await filter.filterEvents(changed, 2000), [...recreated, ...changed]);
});

test('delivers the same content again after an intervening change', async t => {
	const {files, write, filter} = setUp();
	const react = async (nowMs: number): Promise<void> => {
		write('a');
		await filter.filterEvents(WRITTEN, nowMs);
		await filter.recordLocalWrites([write('A')], nowMs + 500);
	};
	await react(0);
	await filter.recordLocalWrites([write('z')], 60_000);
	write('A');
	t.deepEqual(await filter.filterEvents(WRITTEN, 61_000), WRITTEN, 'written locally, long after the event');

	await react(100_000);
	const removed = makeJournalRecord(100, {operation: 'unlink', path: Buffer.from(PATH)});
	files.states_.delete(PATH);
	await filter.recordLocalWrites([removed], 101_000);
	write('A');
	t.deepEqual(await filter.filterEvents(WRITTEN, 102_000), WRITTEN, 'removed locally');

	for (const event of [
		{kind: 'vanish', path: PATH, isDirectory: false, ino: null},
		{kind: 'move', path: PATH, to: assumeBytePath('d/g'), isDirectory: false},
	] as const) {
		await react(200_000);
		t.deepEqual(await filter.filterEvents([event], 201_000), [event]);
		t.deepEqual(await filter.filterEvents(WRITTEN, 202_000), WRITTEN, `${event.kind} by another node`);
	}
});

test('delivers events when in doubt', async t => {
	const {files, write, filter} = setUp();
	const first = write('a');
	await filter.recordLocalWrites([first], 0);
	t.deepEqual(await filter.filterEvents(WRITTEN, 0), WRITTEN, 'the write was not a reaction');
	const own = write('A');
	write('b');
	await filter.recordLocalWrites([own], 500);
	t.deepEqual(await filter.filterEvents(WRITTEN, 1000), WRITTEN, 'another node has written since');
	await filter.recordLocalWrites([write('c')], 1500);
	filter.markUndelivered(WRITTEN);
	t.deepEqual(await filter.filterEvents(WRITTEN, 2000), WRITTEN, 'the earlier event was not delivered');
	await filter.recordLocalWrites([write('d')], 60_000);
	t.deepEqual(await filter.filterEvents(WRITTEN, 60_000), WRITTEN, 'the last event was long before');
	await filter.recordLocalWrites([write('e')], 60_000);
	files.read = async () => Promise.reject(new Error('no quorum'));
	t.deepEqual(await filter.filterEvents(WRITTEN, 60_000), WRITTEN);
});
