/** The history deduplicates content, retains recent versions, and never refers to missing content. */
import test from 'ava';
import fc from 'fast-check';
import {
	readArchivedContent,
	HISTORY_DIRECTORY,
	HISTORY_MAX_BYTES,
	HISTORY_SLACK_BYTES,
	listLatestVersionsBelow,
	HistoryArchiver,
	listVersions,
	selectRetained,
	type ArchivedVersion,
	VersionIndex,
	MAX_DELAY_MS,
	DEBOUNCE_MS,
	VERSIONS_PER_FILE,
	VERSIONS_SLACK,
} from '../../../src/journal/history.ts';
import {selectVersion} from '../../../src/http/control-handlers.ts';
import {formatHistory, parseVersionSpec} from '../../../src/cli/history.ts';
import {MemoryJournal, makeJournalRecord, makeFileState} from '../../support/memory-journal.ts';
import {uuidOf} from '../../support/sets.ts';

const NODE = uuidOf(1);
const INDEX = `${HISTORY_DIRECTORY}/${NODE}/index`;
const PATH = Buffer.from('a/b');
const NO_LIMIT = Number.POSITIVE_INFINITY;

const setUp = () => {
	const files = new MemoryJournal();
	const archiver = new HistoryArchiver(NODE, () => files);
	let counter = 0;
	const change = async (content: string, name = 'a/b'): Promise<void> => {
		files.files.set(name, Buffer.from(content));
		archiver.enqueue([makeJournalRecord(++counter, {path: Buffer.from(name), after: makeFileState()})]);
		await archiver.flush();
	};
	const objects = () => [...files.files.keys()].filter(each => each.includes('/objects/'));
	return {files, archiver, change, objects};
};

test('retains each content after the file is removed, and stores equal content once', async t => {
	const {files, change, objects} = setUp();
	for (const content of ['one', 'two', 'two', 'one']) await change(content);
	await change('one', 'other');
	files.files.delete('a/b');
	const versions = await listVersions(files, PATH);
	const contents = await Promise.all(
		versions.map(async ({hash}) => String(await readArchivedContent(files, hash))),
	);
	t.deepEqual(contents, ['one', 'two', 'one']);
	t.is(objects().length, 2);
	t.deepEqual(await listVersions(files, Buffer.from('a')), []);
});

test('archives the files in a renamed directory recursively', async t => {
	const {files, archiver} = setUp();
	const rename = {operation: 'rename', path: Buffer.from('new/x'), to: Buffer.from('d/x')} as const;
	for (const name of ['d/x/key', 'd/x/sub/f', 'd/xy']) files.files.set(name, Buffer.from(name));
	// The file was written under a path that no longer exists.
	archiver.enqueue([
		makeJournalRecord(1, {path: Buffer.from('new/x/key'), after: makeFileState()}),
		makeJournalRecord(2, {...rename, after: makeFileState({mode: 0o40755})}),
	]);
	await archiver.flush();
	const [version] = await listVersions(files, Buffer.from('d/x/key'));
	t.is(String(await readArchivedContent(files, version!.hash)), 'd/x/key');
	files.files.delete('d/x/key');
	files.states_.set('d/x/sub/f', makeFileState());
	const below = async (path: string) =>
		(await listLatestVersionsBelow(files, Buffer.from(path))).map(
			each => `${String(each.path)} ${each.isRemoved}`,
		);
	t.deepEqual(await below('d'), ['d/x/key true', 'd/x/sub/f false']);
	t.deepEqual(await below(''), ['d/x/key true', 'd/x/sub/f false']);
	t.deepEqual(await below('d/x/key'), []);
});

test('merges equal content from several nodes into one version with a valid time', async t => {
	const files = new MemoryJournal();
	const archivers = [1, 2, 3].map(n => new HistoryArchiver(uuidOf(n), () => files));
	const write = (node: number, timeMs: number, content: string): void => {
		files.files.set('a/b', Buffer.from(content));
		files.changedMs.set('a/b', timeMs);
		archivers[node]!.enqueue([makeJournalRecord(timeMs, {path: PATH, after: makeFileState(), timeMs})]);
	};
	write(0, 100, 'one');
	await archivers[0]!.flush();
	for (let i = 0; i < 9; i++) write(i % 3, 200 + i, `value ${i}`);
	for (const archiver of archivers) await archiver.flush();
	const versions = await listVersions(files, PATH);
	t.deepEqual(
		await Promise.all(versions.map(async v => [v.timeMs, String(await readArchivedContent(files, v.hash))])),
		[
			[100, 'one'],
			[208, 'value 8'],
		],
	);
});

test('retains only the newest versions of a file and their contents', async t => {
	const {files, change, objects} = setUp();
	for (let i = 0; i < VERSIONS_PER_FILE + VERSIONS_SLACK + 1; i++) await change(`content ${i}`);
	await change('content 1', 'other');
	const versions = await listVersions(files, PATH);
	t.is(versions.length, VERSIONS_PER_FILE);
	t.is(String(await readArchivedContent(files, versions[0]!.hash)), `content ${VERSIONS_SLACK + 1}`);
	t.is(objects().length, VERSIONS_PER_FILE + 1);
});

test('debounces a changing file, up to a maximum delay', async t => {
	const {files, archiver, objects} = setUp();
	files.files.set('a/b', Buffer.from('one'));
	const changedAt = (timeMs: number): void =>
		archiver.enqueue([makeJournalRecord(timeMs, {path: PATH, after: makeFileState(), timeMs})]);
	changedAt(1000);
	await archiver.flush({nowMs: 1000 + DEBOUNCE_MS - 1, limitMs: NO_LIMIT});
	t.is(objects().length, 0);
	await archiver.flush({nowMs: 1000 + DEBOUNCE_MS, limitMs: NO_LIMIT});
	t.is(objects().length, 1);
	files.files.set('a/b', Buffer.from('two'));
	const startMs = 10_000;
	for (let now = startMs; now < startMs + MAX_DELAY_MS; now += 1000) {
		changedAt(now);
		await archiver.flush({nowMs: now, limitMs: NO_LIMIT});
	}
	t.is(objects().length, 1, 'the file never stopped changing');
	changedAt(startMs + MAX_DELAY_MS);
	await archiver.flush({nowMs: startMs + MAX_DELAY_MS, limitMs: NO_LIMIT});
	t.is(objects().length, 2);
});

test('leaves queued files to the next flush when the budget is used up', async t => {
	const {files, archiver, objects} = setUp();
	files.files.set('a/b', Buffer.from('one'));
	archiver.enqueue([makeJournalRecord(1, {path: PATH, after: makeFileState(), timeMs: 1000})]);
	await archiver.flush({nowMs: 1000 + DEBOUNCE_MS, limitMs: 0});
	t.is(objects().length, 0);
	await archiver.flush({nowMs: 1000 + DEBOUNCE_MS, limitMs: NO_LIMIT});
	t.is(objects().length, 1);
});

test('appends to the index once per flush, and only for archived files', async t => {
	const {files, archiver} = setUp();
	const appended: string[] = [];
	const append = files.append.bind(files);
	files.append = async (path, ...rest) => {
		appended.push(path);
		return append(path, ...rest);
	};
	const names = ['a', 'b', 'c'].map(name => Buffer.from(name));
	for (const name of names) files.files.set(String(name), name);
	archiver.enqueue(names.map((path, i) => makeJournalRecord(i + 1, {path, after: makeFileState()})));
	const keep = files.keep.bind(files);
	files.keep = async (paths, ...rest) => {
		if (String(paths[0]) === 'c') throw new Error('no quorum');
		return keep(paths.slice(0, 2), ...rest);
	};
	await t.throwsAsync(archiver.flush(), {message: 'no quorum'});
	t.is(appended.length, 1);
	t.deepEqual(
		await Promise.all(names.map(async name => (await listVersions(files, name)).length)),
		[1, 1, 0],
	);
	files.keep = keep;
	await archiver.flush();
	t.is(appended.length, 2);
	t.is((await listVersions(files, names[2]!)).length, 1);
});

test('resumes after a restart, and loses only the tail of a torn index', async t => {
	const {files, change, objects} = setUp();
	await change('one');
	await change('two');
	files.files.set(INDEX, files.files.get(INDEX)!.subarray(0, -3));
	const restarted = new HistoryArchiver(NODE, () => files);
	files.files.set('a/b', Buffer.from('three'));
	restarted.enqueue([makeJournalRecord(9, {path: PATH, after: makeFileState()})]);
	await restarted.flush();
	t.is(objects().length, 2, 'unreferenced content is removed');
	const versions = await listVersions(files, PATH);
	t.deepEqual(
		await Promise.all(versions.map(async ({hash}) => String(await readArchivedContent(files, hash)))),
		['one', 'three'],
	);
});

test('rewrites a torn index even if the first load failed', async t => {
	const {files, change} = setUp();
	await change('one');
	await change('two');
	files.files.set(INDEX, files.files.get(INDEX)!.subarray(0, -3));
	const restarted = new HistoryArchiver(NODE, () => files);
	const remove = files.remove.bind(files);
	files.remove = async () => Promise.reject(new Error('no quorum'));
	for (const [i, content] of ['three', 'four'].entries()) {
		files.files.set('a/b', Buffer.from(content));
		restarted.enqueue([makeJournalRecord(9 + i, {path: PATH, after: makeFileState()})]);
		await restarted.flush().catch(() => undefined);
		files.remove = remove;
	}
	const versions = await listVersions(files, PATH);
	t.is(String(await readArchivedContent(files, versions.at(-1)!.hash)), 'four');
});

test("orders versions correctly when the previous writer's clock is ahead", async t => {
	const files = new MemoryJournal();
	const archivers = [1, 2].map(n => new HistoryArchiver(uuidOf(n), () => files));
	const record = (timeMs: number) => makeJournalRecord(timeMs, {path: PATH, after: makeFileState(), timeMs});
	for (const [node, timeMs] of [6000, 4000].entries()) {
		files.files.set('a/b', Buffer.from(`of ${node}`));
		files.changedMs.set('a/b', timeMs);
		archivers[node]!.enqueue([record(timeMs)]);
		archivers[1 - node]!.recordRemoteChanges([record(timeMs)]);
		await archivers[node]!.flush();
	}
	const versions = await listVersions(files, PATH);
	t.is(String(await readArchivedContent(files, versions.at(-1)!.hash)), 'of 1');
});

test('reads an oversized index and prunes it at the next change', async t => {
	const {files, archiver, objects} = setUp();
	const names = Array.from({length: 800}, (_, i) => `${i}`.padEnd(4000, '-'));
	for (const name of names) files.files.set(name, Buffer.from(name));
	archiver.enqueue(
		names.map((name, i) => makeJournalRecord(i + 1, {path: Buffer.from(name), after: makeFileState()})),
	);
	await archiver.flush();
	const size = () => files.files.get(INDEX)!.length;
	const count = async (name: string) => (await listVersions(files, Buffer.from(name))).length;
	t.true(size() > 3_000_000);
	t.is(await count(names[0]!), 1);
	const restarted = new HistoryArchiver(NODE, () => files);
	files.files.set('a/b', Buffer.from('new'));
	restarted.enqueue([makeJournalRecord(900, {path: PATH, after: makeFileState()})]);
	await restarted.flush();
	t.true(size() > 1_700_000 && size() <= 1.75 * 1024 * 1024);
	t.deepEqual(await Promise.all([names[0]!, names.at(-1)!, 'a/b'].map(count)), [0, 1, 1]);
	t.true(objects().length < 600);
});

test('does not treat a spurious ENOENT for the index as an empty history', async t => {
	const {files, change, objects} = setUp();
	await change('one');
	const restarted = new HistoryArchiver(NODE, () => files);
	const read = files.read.bind(files);
	files.read = async () => Promise.resolve(null);
	files.files.set('a/b', Buffer.from('two'));
	restarted.enqueue([makeJournalRecord(9, {path: PATH, after: makeFileState()})]);
	await t.throwsAsync(restarted.flush(), {code: 'HEKAFS_MOUNT_LOST'});
	t.is(objects().length, 1);
	files.read = read;
	await restarted.flush();
	t.is((await listVersions(files, PATH)).length, 2);
});

test('retries archiving after a filesystem error', async t => {
	const {files, archiver, change} = setUp();
	await change('one');
	files.failAfter = 5;
	await t.throwsAsync(change('two'));
	await archiver.flush();
	const versions = await listVersions(files, PATH);
	t.is(versions.length, 2);
	t.is(String(await readArchivedContent(files, versions[1]!.hash)), 'two');
});

test('does not return content that fails its hash', async t => {
	const {files, change, objects} = setUp();
	await change('one');
	files.files.set(objects()[0]!, Buffer.from('on'));
	t.is(await readArchivedContent(files, (await listVersions(files, PATH))[0]!.hash), null);
});

test('does not let split brain in a renamed directory block other files', async t => {
	const {files, archiver, objects} = setUp();
	files.files.set('a/b', Buffer.from('one'));
	files.entries = async () => Promise.reject(Object.assign(new Error('EIO'), {code: 'EIO'}));
	const to = Buffer.from('d');
	archiver.enqueue([
		makeJournalRecord(1, {operation: 'rename', to, after: makeFileState({mode: 0o40755})}),
		makeJournalRecord(2, {path: PATH, after: makeFileState()}),
	]);
	await archiver.flush();
	t.is(objects().length, 1);
});

test('archives nothing for directories, failures and removals', async t => {
	const {files, archiver, objects} = setUp();
	archiver.enqueue([
		makeJournalRecord(1, {after: makeFileState({mode: 0o40755})}),
		makeJournalRecord(2, {after: null}),
		makeJournalRecord(3, {path: null, after: makeFileState()}),
		makeJournalRecord(4, {after: makeFileState({size: 10_000_000})}),
	]);
	await archiver.flush();
	t.deepEqual(objects(), []);
	t.false(files.files.has(INDEX));
});

const version = (hash: string, over: Partial<ArchivedVersion> = {}): ArchivedVersion => ({
	path: PATH,
	hash: hash.padEnd(64, '0'),
	size: 1,
	mode: 0o644,
	uid: 0,
	gid: 0,
	counter: 1,
	timeMs: 0,
	...over,
});

test('records a new version for unchanged content, since another node may have changed it in between', async t => {
	const {files, archiver} = setUp();
	const write = async (counter: number, content: string): Promise<void> => {
		files.files.set('a/b', Buffer.from(content));
		archiver.enqueue([
			makeJournalRecord(counter, {path: PATH, after: makeFileState(), timeMs: 1000 * counter}),
		]);
		await archiver.flush();
	};
	const listTimes = async (): Promise<readonly number[]> =>
		(await listVersions(files, PATH)).map(({timeMs}) => timeMs / 1000);
	await write(1, 'one');
	await write(3, 'one');
	t.deepEqual(await listTimes(), [3]);
	await archiver.flush();
	const other = new HistoryArchiver(uuidOf(2), () => files);
	files.files.set('a/b', Buffer.from('two'));
	other.enqueue([makeJournalRecord(1, {path: PATH, after: makeFileState(), timeMs: 4000})]);
	await other.flush();
	await write(5, 'one');
	t.deepEqual(await listTimes(), [3, 4, 5]);
});

test('counts versions that differ only in time as one', t => {
	const times = Array.from({length: 50}, (_, i) => version('a', {timeMs: i}));
	const versions = new VersionIndex([version('b'), ...times]);
	t.false(versions.exceedsLimits);
	t.deepEqual(
		selectRetained(versions.all).map(({hash, timeMs}) => [hash[0], timeMs]),
		[
			['b', 0],
			['a', 49],
		],
	);
});

test('evicts the oldest versions when the contents exceed the size limit', t => {
	const size = 30 * 1024 * 1024;
	const versions = ['a', 'b', 'c'].map(hash => version(hash, {size}));
	t.deepEqual(
		selectRetained(versions).map(({hash}) => hash[0]),
		['b', 'c'],
	);
});

test('detects exceeded limits incrementally for any sequence of versions', t => {
	const change = fc.record({file: fc.nat(1), hash: fc.nat(40), size: fc.nat(5 * 1024 * 1024)});
	// Disable fast-check's bias, since small numbers never reach the limits.
	const changed = fc.noBias(fc.array(change, {maxLength: 100, size: 'max'}));
	const outcomes = new Set<boolean>();
	fc.assert(
		fc.property(changed, changes => {
			const versions = new VersionIndex([]);
			const sizes = new Map<number, number>();
			for (const {file, hash, size} of changes) {
				// Equal content has equal size.
				const known = sizes.get(hash) ?? size;
				sizes.set(hash, known);
				const path = Buffer.from(`file ${file}`);
				const added = version(String(100 + hash), {path, size: known});
				versions.add(added);
				t.is(versions.getLatest(path), added);
			}
			const countDistinct = (each: readonly ArchivedVersion[]): number => {
				const ofFile = (file: number) => each.filter(({path}) => path.equals(Buffer.from(`file ${file}`)));
				const distinct = (some: readonly ArchivedVersion[]) =>
					some.filter(({hash}, i) => some[i + 1]?.hash !== hash).length;
				return distinct(ofFile(0)) + distinct(ofFile(1));
			};
			const pruned = countDistinct(versions.all) - countDistinct(selectRetained(versions.all));
			const bytes = [...sizes.values()].reduce((sum, size) => sum + size, 0);
			outcomes.add(versions.exceedsLimits);
			// Pruning must drop something, or every new version would rewrite the index.
			if (versions.exceedsLimits) t.true(pruned > 0);
			else t.true(pruned <= 2 * VERSIONS_SLACK || bytes > HISTORY_MAX_BYTES);
			if (bytes > HISTORY_MAX_BYTES + HISTORY_SLACK_BYTES) t.true(versions.exceedsLimits);
		}),
	);
	t.is(outcomes.size, 2);
});

test('selects a version by a prefix of its hash', t => {
	const versions = [
		version('abcd1'),
		version('abcd2'),
		version('ef012', {counter: 1}),
		version('ef012', {counter: 2}),
	];
	t.is(selectVersion(versions, 'ef01').counter, 2);
	for (const bad of ['abcd', 'ef0', '9999'])
		t.throws(() => selectVersion(versions, bad), {code: 'HEKAFS_REFUSED'});
	t.deepEqual(parseVersionSpec('a@b@12'), {path: 'a@b', version: '12'});
	for (const bad of ['a', 'a@', '@a']) t.throws(() => parseVersionSpec(bad), {code: 'HEKAFS_USAGE'});
	t.is(
		formatHistory([
			{
				version: 'ab'.repeat(32),
				time: 'T',
				size: 3,
				mode: 0o600,
				uid: 54_321,
				gid: 54_322,
				path: '',
				pathBytes: '',
				removed: false,
				content: '',
			},
		]),
		'VERSION       TIME  SIZE  MODE  OWNER        AUTHOR  REF\nabababababab  T     3 B   0600  54321:54322  -       @-1\n',
	);
});
