/** Resurrected names are removed, but later user changes survive in whichever order the journals are read. */
import test from 'ava';
import {type ControllerState} from '../../../src/heal/controller-state.ts';
import {
	encodeFrames,
	encodeRecord,
	getJournalDirectory,
	type JournalRecord,
} from '../../../src/journal/format.ts';
import {type Journal} from '../../../src/journal/journal.ts';
import {FormerNameRemover} from '../../../src/repair/former-names.ts';
import {realClock} from '../../../src/util/wait.ts';
import {ResurrectedFileCleaner} from '../../../src/repair/resurrected-files.ts';
import {MemoryJournal, makeJournalRecord, makeFileState} from '../../support/memory-journal.ts';
import {setOf, uuidOf} from '../../support/sets.ts';

const at = (timeMs: number, over: Partial<JournalRecord>): JournalRecord =>
	makeJournalRecord(timeMs, {timeMs, after: makeFileState(), ...over});
const named = (operation: 'rename' | 'link', path: string, to: string) =>
	({operation, path: Buffer.from(path), to: Buffer.from(to)}) as const;

/**
 * Runs the cleaner and returns the names that remain.
 * @param names Hard links to one file.
 * @param journals The journals of two nodes, in reading order.
 * @param meanwhile Records that arrive while the journals are being read.
 */
const runCleaner = async (
	names: readonly string[],
	journals: readonly JournalRecord[][],
	meanwhile: readonly JournalRecord[] = [],
): Promise<string[]> => {
	const news = [[], meanwhile];
	const files = new MemoryJournal();
	for (const name of names) files.states_.set(name, makeFileState());
	await files.mkdir('.hekafs/journal');
	const journal: Pick<Journal, 'catchUp' | 'files' | 'writing'> = {
		files,
		catchUp: async () => {
			cleaner.trackRecords(news.shift() ?? []);
			return Promise.resolve();
		},
		writing: async write => write(files),
	};
	const formerNames = new FormerNameRemover({
		journal,
		clock: {now: () => 0, after: (_ms, action) => realClock.after(0, action)},
		log: () => undefined,
		publish: async () => Promise.resolve(),
	});
	const cleaner: ResurrectedFileCleaner = new ResurrectedFileCleaner({
		// The cast: the cleaner needs only the node's UUID and log.
		node: {self: uuidOf(1), ports: {log: () => undefined}} as unknown as ControllerState,
		journal,
		formerNames,
	});
	for (const [i, records] of journals.entries()) {
		const directory = getJournalDirectory(uuidOf(i + 1));
		await files.mkdir(directory);
		await files.append(`${directory}/0000000000000001-0000.journal`, encodeFrames(records.map(encodeRecord)));
		cleaner.trackRecords(records);
		formerNames.trackRecords(records);
	}
	const count = await cleaner.remove(setOf(1, [1]));
	const remaining = [...files.states_.keys()];
	return count === names.length - remaining.length ? remaining : ['a wrong count'];
};

test('removes a former name unless a user has linked it again', async t => {
	const renamed = [at(2, named('rename', 'a', 'b'))];
	t.deepEqual(await runCleaner(['a', 'b'], [[at(1, named('link', 'x', 'a')), ...renamed]]), ['b']);
	t.deepEqual(await runCleaner(['a', 'b'], [[at(7, named('link', 'b', 'a'))], renamed]), ['a', 'b']);
	t.deepEqual(await runCleaner(['a', 'b'], [renamed, [at(7, named('link', 'b', 'a'))]]), ['a', 'b']);
});

test('removes a former name whose rename has no record, even after writes through it', async t => {
	const path = Buffer.from('a');
	const earlier = at(1, {...named('rename', 'a', 'b'), after: makeFileState({ino: '00000000000000dd'})});
	const later = [at(2, {operation: 'create', path}), at(3, {operation: 'write', path})];
	t.deepEqual(await runCleaner(['a', 'b'], [[earlier, ...later]]), ['b']);
	t.deepEqual(await runCleaner(['a', 'b'], [later]), ['a', 'b'], 'a link through a manual mount');
});

test('retains a name reused through a directory rename: mv site/a site.new/, mv site.new site, cp -al site backup', async t => {
	const journal = [
		at(2, named('rename', 'site/a', 'site.new/a')),
		at(3, {
			...named('rename', 'site.new', 'site'),
			after: makeFileState({mode: 0o40755, ino: '00000000000000dd'}),
		}),
		at(4, named('link', 'site/a', 'site.new/a')),
	];
	t.deepEqual(await runCleaner(['site/a', 'site.new/a'], [journal, []]), ['site/a', 'site.new/a']);
});

test('removes a resurrected file unless a user has changed it since', async t => {
	const path = Buffer.from('a');
	const removed = [at(2, {operation: 'unlink', path})];
	t.deepEqual(await runCleaner(['a'], [[at(1, {path})], removed]), []);
	t.deepEqual(await runCleaner(['a'], [[at(7, {path})], removed]), ['a']);
	t.deepEqual(await runCleaner(['a'], [removed, [at(7, {path})]]), ['a']);
	t.deepEqual(await runCleaner(['a'], [removed], [at(7, {path})]), ['a']);
});
