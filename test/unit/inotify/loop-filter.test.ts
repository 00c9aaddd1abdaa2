/**
 * Tests that watchers which rewrite a file on several nodes do not loop, and that real changes are still delivered.
 */
import test from 'ava';
import {type Act, parentOf} from '../../../src/inotify/events.ts';
import {Reactions} from '../../../src/inotify/loop-filter.ts';
import {MemoryJournal, recordOf, stateOf} from '../../support/memory-journal.ts';

const PATH = 'd/f';
const WRITTEN: readonly Act[] = [{kind: 'written', path: PATH}];

const setUp = () => {
	const files = new MemoryJournal();
	let nsec = 0;
	/** Writes the file, and returns the journal record. */
	const write = (content: string) => {
		const after = stateOf({mtimeNsec: ++nsec, size: content.length});
		files.files.set(PATH, Buffer.from(content));
		files.states_.set(PATH, after);
		return recordOf(nsec, {operation: 'write', path: Buffer.from(PATH), after});
	};
	const watched = new Set([PATH, 'd']);
	const isWatched = (path: string): boolean => watched.has(path) || watched.has(parentOf(path));
	return {files, write, watched, filter: new Reactions(() => files, isWatched)};
};

test('suppresses content that a local watcher has just written, and delivers other content', async t => {
	const {write, filter} = setUp();
	write('a');
	t.deepEqual(await filter.newsAmong(WRITTEN, 0), WRITTEN);
	await filter.wrote([write('A')], 500);
	write('A');
	t.deepEqual(
		await filter.newsAmong(WRITTEN, 1000),
		[],
		'the same program on another node writes the same content',
	);
	write('b');
	t.deepEqual(await filter.newsAmong(WRITTEN, 2000), WRITTEN);
	write('A');
	t.deepEqual(await filter.newsAmong(WRITTEN, 3000), WRITTEN, 'the local content was replaced meanwhile');
});

test('ends the loop of simultaneous writers that overwrite each other', async t => {
	const {write, filter} = setUp();
	write('a');
	await filter.newsAmong(WRITTEN, 0);
	const told: number[] = [];
	for (let i = 1; i <= 5; i++) {
		const own = write('A');
		write('A');
		await filter.wrote([own], 100 * i);
		told.push((await filter.newsAmong(WRITTEN, 100 * i + 50)).length);
	}
	t.deepEqual(told, [1, 1, 0, 0, 0]);
	await filter.wrote([write('A')], 600);
	write('b');
	t.is((await filter.newsAmong(WRITTEN, 650)).length, 1);
});

test('suppresses an identical replacement under both its temporary and its final name', async t => {
	const {write, filter} = setUp();
	write('a');
	await filter.newsAmong(WRITTEN, 0);
	await filter.wrote([write('A')], 500);
	write('A');
	const replaced: readonly Act[] = [
		{kind: 'appear', path: 'd/tmp', isDirectory: false},
		{kind: 'written', path: 'd/tmp'},
		{kind: 'move', path: 'd/tmp', to: PATH, isDirectory: false},
		{kind: 'written', path: 'd/other'},
	];
	t.deepEqual(await filter.newsAmong(replaced, 1000), replaced.slice(3));
	t.deepEqual(
		await filter.newsAmong(replaced.slice(2), 1000),
		replaced.slice(2),
		'the temporary name existed before',
	);
});

const replacedBy = (path: string): Act => ({kind: 'move', path, to: PATH, isDirectory: false});

test('suppresses the rename of an identical replacement if only the file is watched', async t => {
	const {write, watched, filter} = setUp();
	watched.delete('d');
	write('a');
	await filter.newsAmong(WRITTEN, 0);
	await filter.wrote([write('A')], 500);
	write('A');
	t.deepEqual(await filter.newsAmong([replacedBy('d/tmp')], 1000), []);
	t.deepEqual(await filter.newsAmong([replacedBy('d/tmp2')], 1500), []);
	write('b');
	t.deepEqual(
		await filter.newsAmong(WRITTEN, 2000),
		[replacedBy('d/tmp'), ...WRITTEN],
		'the next real change also reports the replacement',
	);
	write('c');
	t.deepEqual(await filter.newsAmong(WRITTEN, 3000), WRITTEN, 'once');
});

test('defers the removal of an identically recreated file until the next real change', async t => {
	const {write, filter} = setUp();
	write('a');
	await filter.newsAmong(WRITTEN, 0);
	await filter.wrote([write('A')], 500);
	write('A');
	const anew: readonly Act[] = [
		{kind: 'vanish', path: PATH, isDirectory: false, ino: '00000000000000ab'},
		{kind: 'appear', path: PATH, isDirectory: false},
	];
	t.deepEqual(await filter.newsAmong([...anew, ...WRITTEN], 1000), []);
	const changed: readonly Act[] = [{kind: 'attributes', path: PATH}];
	t.deepEqual(await filter.newsAmong(changed, 2000), [...anew, ...changed]);
});

test('delivers the same content again after an intervening change', async t => {
	const {files, write, filter} = setUp();
	const react = async (nowMs: number): Promise<void> => {
		write('a');
		await filter.newsAmong(WRITTEN, nowMs);
		await filter.wrote([write('A')], nowMs + 500);
	};
	await react(0);
	await filter.wrote([write('z')], 60_000);
	write('A');
	t.deepEqual(await filter.newsAmong(WRITTEN, 61_000), WRITTEN, 'written locally, long after the event');

	await react(100_000);
	const removed = recordOf(100, {operation: 'unlink', path: Buffer.from(PATH)});
	files.states_.delete(PATH);
	await filter.wrote([removed], 101_000);
	write('A');
	t.deepEqual(await filter.newsAmong(WRITTEN, 102_000), WRITTEN, 'removed locally');

	for (const act of [
		{kind: 'vanish', path: PATH, isDirectory: false, ino: null},
		{kind: 'move', path: PATH, to: 'd/g', isDirectory: false},
	] as const) {
		await react(200_000);
		t.deepEqual(await filter.newsAmong([act], 201_000), [act]);
		t.deepEqual(await filter.newsAmong(WRITTEN, 202_000), WRITTEN, `${act.kind} by another node`);
	}
});

test('delivers events when in doubt', async t => {
	const {files, write, filter} = setUp();
	const first = write('a');
	await filter.wrote([first], 0);
	t.deepEqual(await filter.newsAmong(WRITTEN, 0), WRITTEN, 'the write was not a reaction');
	const own = write('A');
	write('b');
	await filter.wrote([own], 500);
	t.deepEqual(await filter.newsAmong(WRITTEN, 1000), WRITTEN, 'another node has written since');
	await filter.wrote([write('c')], 1500);
	filter.untold(WRITTEN);
	t.deepEqual(await filter.newsAmong(WRITTEN, 2000), WRITTEN, 'the earlier event was not delivered');
	await filter.wrote([write('d')], 60_000);
	t.deepEqual(await filter.newsAmong(WRITTEN, 60_000), WRITTEN, 'the last event was long before');
	await filter.wrote([write('e')], 60_000);
	files.read = async () => Promise.reject(new Error('no quorum'));
	t.deepEqual(await filter.newsAmong(WRITTEN, 60_000), WRITTEN);
});
