/** Programs on several nodes that write when they are told must not go on for ever; whatever is another content is told. */
import test from 'ava';
import {type Act, parentOf} from '../../../src/inotify/events.ts';
import {Reactions} from '../../../src/inotify/loop-filter.ts';
import {MemoryJournal, recordOf, stateOf} from '../../support/memory-journal.ts';

const PATH = 'd/f';
const WRITTEN: readonly Act[] = [{kind: 'written', path: PATH}];

const setUp = () => {
	const files = new MemoryJournal();
	let nsec = 0;
	/** Somebody writes. @returns the record of it */
	const write = (content: string) => {
		const after = stateOf({mtimeNsec: ++nsec, size: content.length});
		files.files.set(PATH, Buffer.from(content));
		files.states_.set(PATH, after);
		return recordOf(nsec, {operation: 'write', path: Buffer.from(PATH), after});
	};
	const watched = new Set([PATH, 'd']);
	const isWatched = (path: string): boolean => watched.has(path) || watched.has(parentOf(path));
	return {files, write, watched, reactions: new Reactions(() => files, isWatched)};
};

test('what a program has written itself after it was told is no news, another content is', async t => {
	const {write, reactions} = setUp();
	write('a');
	t.deepEqual(await reactions.newsAmong(WRITTEN, 0), WRITTEN);
	await reactions.wrote([write('A')], 500);
	write('A');
	t.deepEqual(await reactions.newsAmong(WRITTEN, 1000), [], 'its twin writes the same');
	write('b');
	t.deepEqual(await reactions.newsAmong(WRITTEN, 2000), WRITTEN);
	write('A');
	t.deepEqual(
		await reactions.newsAmong(WRITTEN, 3000),
		WRITTEN,
		'what it has written was replaced meanwhile',
	);
});

test('programs that answer at the same moment come to an end, though nobody sees what each has written', async t => {
	const {write, reactions} = setUp();
	write('a');
	await reactions.newsAmong(WRITTEN, 0);
	const told: number[] = [];
	for (let i = 1; i <= 5; i++) {
		const own = write('A');
		write('A');
		await reactions.wrote([own], 100 * i);
		told.push((await reactions.newsAmong(WRITTEN, 100 * i + 50)).length);
	}
	t.deepEqual(told, [1, 1, 0, 0, 0]);
	await reactions.wrote([write('A')], 600);
	write('b');
	t.is((await reactions.newsAmong(WRITTEN, 650)).length, 1);
});

test('a new file with the same content says nothing either, under neither name', async t => {
	const {write, reactions} = setUp();
	write('a');
	await reactions.newsAmong(WRITTEN, 0);
	await reactions.wrote([write('A')], 500);
	write('A');
	const replaced: readonly Act[] = [
		{kind: 'appear', path: 'd/tmp', isDirectory: false},
		{kind: 'written', path: 'd/tmp'},
		{kind: 'move', path: 'd/tmp', to: PATH, isDirectory: false},
		{kind: 'written', path: 'd/other'},
	];
	t.deepEqual(await reactions.newsAmong(replaced, 1000), replaced.slice(3));
	t.deepEqual(
		await reactions.newsAmong(replaced.slice(2), 1000),
		replaced.slice(2),
		'the name was there before',
	);
});

const replacedBy = (path: string): Act => ({kind: 'move', path, to: PATH, isDirectory: false});

test('where only the file is watched, a rename alone is told of an equal one that replaces it: no news either', async t => {
	const {write, watched, reactions} = setUp();
	watched.delete('d');
	write('a');
	await reactions.newsAmong(WRITTEN, 0);
	await reactions.wrote([write('A')], 500);
	write('A');
	t.deepEqual(await reactions.newsAmong([replacedBy('d/tmp')], 1000), []);
	t.deepEqual(await reactions.newsAmong([replacedBy('d/tmp2')], 1500), []);
	write('b');
	t.deepEqual(
		await reactions.newsAmong(WRITTEN, 2000),
		[replacedBy('d/tmp'), ...WRITTEN],
		'with the next news who watches the former file is told of its end',
	);
	write('c');
	t.deepEqual(await reactions.newsAmong(WRITTEN, 3000), WRITTEN, 'once');
});

test('a file that is removed and made again, equal: its end is told with the next news', async t => {
	const {write, reactions} = setUp();
	write('a');
	await reactions.newsAmong(WRITTEN, 0);
	await reactions.wrote([write('A')], 500);
	write('A');
	const anew: readonly Act[] = [
		{kind: 'vanish', path: PATH, isDirectory: false, ino: '00000000000000ab'},
		{kind: 'appear', path: PATH, isDirectory: false},
	];
	t.deepEqual(await reactions.newsAmong([...anew, ...WRITTEN], 1000), []);
	const changed: readonly Act[] = [{kind: 'attributes', path: PATH}];
	t.deepEqual(await reactions.newsAmong(changed, 2000), [...anew, ...changed]);
});

test('what has changed since is forgotten: the same content is news again', async t => {
	const {files, write, reactions} = setUp();
	const react = async (nowMs: number): Promise<void> => {
		write('a');
		await reactions.newsAmong(WRITTEN, nowMs);
		await reactions.wrote([write('A')], nowMs + 500);
	};
	await react(0);
	await reactions.wrote([write('z')], 60_000);
	write('A');
	t.deepEqual(await reactions.newsAmong(WRITTEN, 61_000), WRITTEN, 'written here, long after it was told');

	await react(100_000);
	const removed = recordOf(100, {operation: 'unlink', path: Buffer.from(PATH)});
	files.states_.delete(PATH);
	await reactions.wrote([removed], 101_000);
	write('A');
	t.deepEqual(await reactions.newsAmong(WRITTEN, 102_000), WRITTEN, 'removed here');

	for (const act of [
		{kind: 'vanish', path: PATH, isDirectory: false, ino: null},
		{kind: 'move', path: PATH, to: 'd/g', isDirectory: false},
	] as const) {
		await react(200_000);
		t.deepEqual(await reactions.newsAmong([act], 201_000), [act]);
		t.deepEqual(await reactions.newsAmong(WRITTEN, 202_000), WRITTEN, `${act.kind} by another node`);
	}
});

test('in doubt it is told', async t => {
	const {files, write, reactions} = setUp();
	const first = write('a');
	await reactions.wrote([first], 0);
	t.deepEqual(await reactions.newsAmong(WRITTEN, 0), WRITTEN, 'nobody had been told');
	const own = write('A');
	write('b');
	await reactions.wrote([own], 500);
	t.deepEqual(await reactions.newsAmong(WRITTEN, 1000), WRITTEN, 'another node has written since');
	await reactions.wrote([write('c')], 1500);
	reactions.untold(WRITTEN);
	t.deepEqual(await reactions.newsAmong(WRITTEN, 2000), WRITTEN, 'it could not be told');
	await reactions.wrote([write('d')], 60_000);
	t.deepEqual(await reactions.newsAmong(WRITTEN, 60_000), WRITTEN, 'it was told long before');
	await reactions.wrote([write('e')], 60_000);
	files.read = async () => Promise.reject(new Error('no quorum'));
	t.deepEqual(await reactions.newsAmong(WRITTEN, 60_000), WRITTEN);
});
