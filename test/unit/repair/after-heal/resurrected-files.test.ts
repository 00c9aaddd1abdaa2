/** Resurrected names are removed, but later user changes survive in whichever order the journals are read. */
import test from 'ava';
import {type ControllerState} from '../../../../src/heal/controller-state.ts';
import {
	encodeFrames,
	encodeRecord,
	encodeSeen,
	getJournalDirectory,
	type JournalRecord,
} from '../../../../src/store/journal/format.ts';
import {type Journal} from '../../../../src/store/journal/journal.ts';
import {Errno} from '../../../../src/system/posix/errno.ts';
import {FormerNameRemover} from '../../../../src/repair/after-heal/former-names.ts';
import {toBytePath} from '../../../../src/system/util/byte-path.ts';
import {realClock} from '../../../../src/system/util/wait.ts';
import {ResurrectedFileCleaner} from '../../../../src/repair/after-heal/resurrected-files.ts';
import {MemoryJournal, makeJournalRecord, makeFileState} from '../../../support/memory-journal.ts';
import {setOf, uuidOf} from '../../../support/sets.ts';

const at = (timeMs: number, over: Partial<JournalRecord>): JournalRecord =>
	makeJournalRecord(timeMs, {timeMs, after: makeFileState(), ...over});
const DIRECTORY = makeFileState({ino: '0000000000000001', mode: 0o40755});
const named = (operation: 'rename' | 'link', path: string, to: string) =>
	({operation, path: Buffer.from(path), to: Buffer.from(to)}) as const;

const {ino: INO} = makeFileState();
/** A directory that is now at `moved`. */
const MOVED = makeFileState({ino: '00000000000000cc', mode: 0o40755});

const listHealed = (linked: readonly string[]) => ({
	list: async () => Promise.resolve({linked, forget: async () => Promise.resolve()}),
	findDirectories: async () =>
		Promise.resolve(
			new Map([
				[DIRECTORY.ino, toBytePath(Buffer.from(''))],
				[MOVED.ino, toBytePath(Buffer.from('moved'))],
			]),
		),
});

/**
 * Runs the cleaner and returns the names that remain.
 * @param names Hard links to one file.
 * @param journals The journals of two nodes, in reading order. A Buffer is another entry than a record.
 * @param meanwhile Records that arrive while the journals are being read.
 * @param isHealed Whether a heal has removed a name of the file from the local brick.
 */
const runCleaner = async (
	names: readonly string[],
	journals: ReadonlyArray<ReadonlyArray<JournalRecord | Buffer>>,
	meanwhile: readonly JournalRecord[] = [],
	isHealed = false,
): Promise<string[]> => {
	const news = [[], meanwhile];
	const files = new MemoryJournal();
	files.states_.set('', DIRECTORY).set('moved', MOVED);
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
		healedFiles: listHealed(isHealed ? [INO] : []),
	});
	for (const [i, entries] of journals.entries()) {
		const records = entries.filter((entry): entry is JournalRecord => !Buffer.isBuffer(entry));
		const payloads = entries.map(entry => (Buffer.isBuffer(entry) ? entry : encodeRecord(entry)));
		const directory = getJournalDirectory(uuidOf(i + 1));
		await files.mkdir(directory);
		await files.append(`${directory}/0000000000000001-0000.journal`, encodeFrames(payloads));
		cleaner.trackRecords(records);
		formerNames.trackRecords(records);
	}
	const count = await cleaner.remove(setOf(1, [1]));
	const remaining = [...files.states_.keys()].filter(name => name !== '' && name !== 'moved');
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

const OTHER = makeFileState({ino: '00000000000000dd'});
const RENAMED = at(2, {...named('rename', 'a', 'b'), inodes: [null, DIRECTORY.ino, DIRECTORY.ino]});
const REPLACED = at(3, {
	...named('rename', 'c', 'b'),
	after: OTHER,
	inodes: [null, null, null],
	replaced: INO,
});

test('removes a former name after the file was replaced or removed at its new name', async t => {
	t.deepEqual(await runCleaner(['a'], [[RENAMED, REPLACED]]), []);
	t.deepEqual(await runCleaner(['a'], [[REPLACED], [RENAMED]]), []);
	t.deepEqual(await runCleaner(['a'], [[RENAMED, at(3, {operation: 'unlink', path: Buffer.from('b')})]]), []);
});

test('retains the only name of a file unless the journals prove that the file was deleted', async t => {
	const rewritten = at(4, {path: Buffer.from('a'), inodes: [INO, null, null]});
	const relinked = at(4, {...named('link', 'a', 'b'), inodes: [INO, null, null]});
	for (const [title, journal] of Object.entries({
		'the new name is lost': [RENAMED],
		'another file was replaced': [RENAMED, {...REPLACED, replaced: OTHER.ino}],
		'the replacement failed': [RENAMED, {...REPLACED, errno: Math.abs(Errno.ENOTCONN)}],
		'the rename may have failed': [{...RENAMED, errno: Math.abs(Errno.ENOTCONN)}, REPLACED],
		'the rename was in another directory': [
			{...RENAMED, inodes: [null, OTHER.ino, OTHER.ino] as const},
			REPLACED,
		],
		'the rename moved another file': [at(1, {}), {...RENAMED, after: OTHER}, REPLACED],
		'a write has no record yet': [{...RENAMED, after: makeFileState({size: 1})}, REPLACED],
		'the former name has new content': [RENAMED, REPLACED, rewritten],
		'the replaced name was a link': [RENAMED, relinked, {...REPLACED, counter: 5}],
	}))
		t.deepEqual(await runCleaner(['a'], [journal]), ['a'], title);
});

test('removes a resurrected file unless a user has changed it since', async t => {
	const path = Buffer.from('a');
	const removed = [at(2, {operation: 'unlink', path})];
	t.deepEqual(await runCleaner(['a'], [[at(1, {path})], removed]), []);
	t.deepEqual(await runCleaner(['a'], [[at(7, {path})], removed]), ['a']);
	t.deepEqual(await runCleaner(['a'], [removed, [at(7, {path})]]), ['a']);
	t.deepEqual(await runCleaner(['a'], [removed], [at(7, {path})]), ['a']);
});

const unlinked = (timeMs: number, path: string, directory = DIRECTORY.ino): JournalRecord =>
	at(timeMs, {operation: 'unlink', path: Buffer.from(path), after: null, inodes: [INO, directory, null]});

const linked = (timeMs: number, to: string): JournalRecord =>
	at(timeMs, {...named('link', 'f', to), inodes: [INO, null, DIRECTORY.ino]});
const written = (timeMs: number, path: string): JournalRecord =>
	at(timeMs, {operation: 'write', path: Buffer.from(path), inodes: [INO, null, null]});
const withOffset = (clockOffsetMs: number): Buffer => encodeSeen(new Map(), clockOffsetMs);

/** Like `runCleaner`, after a heal has removed a name of the file. */
const runAfterHeal = async (names: readonly string[], ...journals: Parameters<typeof runCleaner>[1]) =>
	runCleaner(names, journals, [], true);

test('removes resurrected hard links only after a heal of the file', async t => {
	const journal = [linked(1, 'a'), unlinked(2, 'a'), unlinked(3, 'b')];
	t.deepEqual(await runAfterHeal(['a', 'b', 'f'], journal), ['f']);
	t.deepEqual(await runCleaner(['a', 'f'], [journal]), ['a', 'f']);
});

test('removes a resurrected hard link whatever has happened to the file and its directory', async t => {
	const removal = unlinked(5, 'a');
	const cases: Record<string, Parameters<typeof runCleaner>[1]> = {
		'another node has just linked it': [
			[withOffset(0), linked(4, 'a')],
			[withOffset(0), removal],
		],
		'that node has a clock that is ahead': [
			[withOffset(-90_000), linked(90_004, 'a')],
			[withOffset(0), removal],
		],
		'the file was written at its other name': [[removal, written(6, 'f')]],
		'another file has had the name': [
			[removal, {...linked(6, 'a'), inodes: [OTHER.ino, null, DIRECTORY.ino]}],
		],
		'the name was renamed twice': [[RENAMED, at(6, {...RENAMED, ...named('rename', 'b', 'c'), counter: 6})]],
	};
	for (const [title, journals] of Object.entries(cases))
		t.deepEqual(await runAfterHeal(['a', 'f'], ...journals), ['f'], title);
	t.deepEqual(await runAfterHeal(['moved/a', 'f'], [unlinked(2, 'old/a', MOVED.ino)]), ['f']);
	t.deepEqual(await runAfterHeal(['a'], [removal, unlinked(6, 'f')]), [], 'the other name was removed');
	t.deepEqual(await runAfterHeal(['a'], [RENAMED]), ['a'], 'a rename does not delete a file');
});

test('removes the resurrected hard links that a transaction had removed', async t => {
	const transaction = {
		id: '0'.repeat(12),
		verb: 'apply',
		top: '',
		author: 'root@h1',
		message: '',
		changes: 2,
		beforeMs: 1,
	};
	const journal = ['a', 'b'].map((path, i) =>
		at(2 + i, {
			operation: 'unlink',
			path: Buffer.from(path),
			inodes: [null, DIRECTORY.ino, null],
			transaction,
		}),
	);
	t.deepEqual(await runAfterHeal(['a', 'b', 'f'], journal), ['f']);
});

test('retains a removed hard link that a user may have created again', async t => {
	const hasSeenRemoval = encodeSeen(new Map([[uuidOf(2), 4]]), 0);
	for (const [title, journals] of Object.entries({
		'a later write to the name': [[unlinked(2, 'a'), written(3, 'a')]],
		'a later link': [[unlinked(2, 'a'), linked(3, 'a')]],
		'a later link that may have failed': [
			[unlinked(2, 'a'), {...linked(3, 'a'), errno: Math.abs(Errno.ENOTCONN)}],
		],
		'a later link without a path': [[unlinked(2, 'a'), {...linked(3, 'a'), to: null}]],
		'a later rename of an unknown file': [
			[unlinked(1, 'a'), {...RENAMED, ...named('rename', 'c', 'a'), after: null}],
		],
		'a link by a node whose clock is behind': [
			[withOffset(2), linked(3, 'a')],
			[withOffset(0), unlinked(4, 'a')],
		],
		'a link by a node that has seen the removal': [
			[hasSeenRemoval, linked(3, 'a')],
			[withOffset(0), unlinked(4, 'a')],
		],
		'a link by version 0.4.0': [[linked(3, 'a')], [withOffset(0), unlinked(4, 'a')]],
		'a removal in another directory': [[unlinked(2, 'a', OTHER.ino)]],
		'a rename to another link of the file': [
			[withOffset(0), linked(1, 'f')],
			[withOffset(0), {...RENAMED, ...named('rename', 'a', 'f'), replaced: INO}],
		],
		'a failed removal': [[{...unlinked(2, 'a'), errno: Math.abs(Errno.ENOTCONN)}]],
	}))
		t.deepEqual(await runAfterHeal(['a', 'f'], ...journals), ['a', 'f'], title);
});

test('retains a name that was written before its directory was renamed', async t => {
	const moved = (timeMs: number) => at(timeMs, {...named('rename', 'old', 'moved'), after: MOVED});
	const rewritten = [unlinked(2, 'old/a', MOVED.ino), unlinked(3, 'f'), written(4, 'old/a'), moved(5)];
	t.deepEqual(await runAfterHeal(['moved/a'], rewritten), ['moved/a']);
	const elsewhere = [moved(1), unlinked(2, 'moved/a', MOVED.ino), written(3, 'a')];
	t.deepEqual(await runAfterHeal(['moved/a', 'a'], elsewhere), ['a']);
});

test('completes interrupted removals on a config server, and counts the restored files', async t => {
	const files = new MemoryJournal();
	files.completeRemovals = async () => Promise.resolve([Buffer.from('a')]);
	const journal: Pick<Journal, 'catchUp' | 'files' | 'writing'> = {
		files,
		catchUp: async () => Promise.resolve(),
		writing: async write => write(files),
	};
	const log = (): void => undefined;
	const cleaner = new ResurrectedFileCleaner({
		// The cast: the test provides only the members that the code under test uses.
		node: {self: uuidOf(1), ports: {log}} as unknown as ControllerState,
		journal,
		formerNames: new FormerNameRemover({journal, clock: realClock, log, publish: journal.catchUp}),
		healedFiles: listHealed([]),
	});
	t.is(await cleaner.remove(setOf(1, [1])), 1);
	t.is(await cleaner.remove(setOf(1, [2])), 0);
});
