/** A write removes a former name only if the journals rule out a legitimate link. */
import test from 'ava';
import {
	encodeFrames,
	encodeHeader,
	encodeRecord,
	encodeSeen,
	getJournalDirectory,
	type JournalRecord,
	SEGMENTS_MAX,
} from '../../../../src/store/journal/format.ts';
import {Errno} from '../../../../src/system/posix/errno.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {FormerNameRemover} from '../../../../src/repair/after-heal/former-names.ts';
import {makeFileState, makeJournalRecord, MemoryJournal} from '../../../support/memory-journal.ts';
import {uuidOf} from '../../../support/sets.ts';

const DIRECTORY = '00000000000000dd';
const OTHER_FILE = makeFileState({ino: '00000000000000ee'});

/** A record from the given minute, which is also its counter. */
const change = (
	minute: number,
	operation: 'rename' | 'link',
	path: string,
	to: string,
	over: Partial<JournalRecord> = {},
): Buffer =>
	encodeRecord(
		makeJournalRecord(minute, {
			timeMs: minute * 60_000,
			operation,
			path: Buffer.from(path),
			to: Buffer.from(to),
			...over,
		}),
	);
const seen = (node: number, counter: number): Buffer => encodeSeen(new Map([[uuidOf(node), counter]]));
const RENAME = change(5, 'rename', 'd/a', 'd/b');

/**
 * Creates a file with the names `d/a` and `d/b`.
 * @param late Appended to the second journal while the remover waits for links in progress.
 */
const setUp = async (
	first: readonly Buffer[],
	second: readonly Buffer[] = [],
	late: readonly Buffer[] = [],
) => {
	const files = new MemoryJournal();
	files.states_.set('d', makeFileState({ino: DIRECTORY}));
	for (const name of ['d/a', 'd/b']) files.states_.set(name, makeFileState());
	const append = async (node: number, payloads: readonly Buffer[]): Promise<unknown> =>
		files.append(
			`${getJournalDirectory(uuidOf(node))}/0000000000000001-0000.journal`,
			encodeFrames(payloads),
		);
	await files.mkdir('.hekafs/journal');
	for (const [i, payloads] of [first, second].entries()) {
		await files.mkdir(getJournalDirectory(uuidOf(i + 1)));
		await append(i + 1, payloads);
	}
	const after = (_ms: number, action: () => void): (() => void) => {
		void append(2, late).then(action);
		return () => undefined;
	};
	const events: string[] = [];
	const unread = [
		makeJournalRecord(5, {operation: 'rename', path: Buffer.from('d/a'), to: Buffer.from('d/b')}),
	];
	// The rename precedes a resume point, so only the replay of all records has it.
	const catchUp = async (extent?: string): Promise<void> => {
		if (extent === 'all') remover.trackRecords(unread.splice(0));
		return Promise.resolve();
	};
	const remover: FormerNameRemover = new FormerNameRemover({
		journal: {files, catchUp, writing: async write => write(files)},
		clock: {now: () => 0, after},
		log: () => events.push('logged'),
		publish: async () => Promise.resolve(void events.push('published')),
	});
	return {files, remover, events};
};

const isRemoved = async (...journals: Parameters<typeof setUp>): Promise<boolean> => {
	const {files, remover} = await setUp(...journals);
	await remover.checkWrite(Buffer.from('d/a'));
	return !files.states_.has('d/a');
};

test('removes the former name before a write through either name', async t => {
	for (const name of ['d/a', 'd/b']) {
		const {files, remover, events} = await setUp([RENAME]);
		t.is(await remover.checkWrite(Buffer.from(name)), Errno.ESTALE);
		t.deepEqual([...files.states_.keys()], ['d', 'd/b']);
		t.deepEqual(events, ['logged', 'published']);
	}
});

test('accepts a rename with an unknown outcome, and ignores unrelated links', async t => {
	t.true(await isRemoved([change(5, 'rename', 'd/a', 'd/b', {errno: Math.abs(Errno.EIO)})]));
	t.true(await isRemoved([RENAME], [change(6, 'link', 'd/b', 'backup/a')]));
	t.true(await isRemoved([RENAME], [change(5, 'rename', 'd/c', 'd/b', {after: OTHER_FILE})]));
});

test('retains both names if a later record may have assigned one', async t => {
	t.false(await isRemoved([RENAME, change(6, 'link', 'd/b', 'd/a')]));
	t.false(await isRemoved([RENAME, change(6, 'link', 'd/a', 'd/b')]));
	t.false(await isRemoved([RENAME, change(6, 'rename', 'd/c', 'd/a')]));
	t.false(await isRemoved([RENAME, change(6, 'rename', 'e', 'd')]));
	t.false(
		await isRemoved([RENAME, change(6, 'link', 'old/b', 'old/a', {inodes: [null, null, DIRECTORY]})]),
		'an outdated path',
	);
	t.false(await isRemoved([RENAME], [], [change(6, 'link', 'd/b', 'd/a')]), 'a link in progress');
});

test("another node's link is earlier only if the clocks and the version vector agree", async t => {
	const link = (minute: number): Buffer[] => [change(minute, 'link', 'd/b', 'd/a')];
	t.true(await isRemoved([seen(2, 1), RENAME], link(1)));
	t.false(await isRemoved([RENAME], link(1)));
	t.false(await isRemoved([seen(2, 6), RENAME], link(6)));
});

test('retains both names if records since the rename may have been pruned', async t => {
	const header = encodeHeader({node: uuidOf(2), run: 1, first: 1, cleanly: true});
	const prunedUntil = (minute: number): Buffer[] => [
		...Array.from({length: SEGMENTS_MAX}, () => header),
		change(minute, 'link', 'x', 'y'),
	];
	t.true(await isRemoved([seen(2, 1), RENAME], prunedUntil(1)));
	t.false(await isRemoved([seen(2, 1), RENAME], prunedUntil(9)));
});

test('retains a link that serves as a lock, although its last record is a removal', async t => {
	const {ino} = makeFileState();
	const unlink = (minute: number): Buffer =>
		change(minute, 'link', 'd/a', '', {
			operation: 'unlink',
			to: null,
			after: null,
			inodes: [ino, DIRECTORY, null],
		});
	const isLinkRemoved = async (late: readonly Buffer[]): Promise<boolean> => {
		const {files, remover} = await setUp([], [unlink(1)], late);
		const findDirectories = async () => Promise.resolve(new Map([[DIRECTORY, assumeBytePath('d')]]));
		for await (const isDone of remover.removeLinks(files, [ino], findDirectories)) t.true(isDone);
		return !files.states_.has('d/a');
	};
	t.true(await isLinkRemoved([]));
	t.false(
		await isLinkRemoved([change(2, 'link', 'd/b', 'd/a', {inodes: [ino, null, DIRECTORY]}), unlink(3)]),
	);
});

test('reads the journals only once for a legitimate link', async t => {
	const {files, remover} = await setUp([RENAME, change(6, 'link', 'd/b', 'd/a')]);
	t.is(await remover.checkWrite(Buffer.from('d/a')), 0);
	files.readAt = async () => Promise.reject(new Error('unexpected read'));
	t.is(await remover.checkWrite(Buffer.from('d/a')), 0);
});
