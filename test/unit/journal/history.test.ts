/** The history deduplicates content, retains recent versions, and never refers to missing content. */
import test from 'ava';
import fc from 'fast-check';
import {
	contentOf,
	HISTORY_DIRECTORY,
	HISTORY_MAX_BYTES,
	HISTORY_SLACK_BYTES,
	historyBelow,
	HistoryKeeper,
	historyOf,
	keptOf,
	type KeptVersion,
	KeptVersions,
	LONGEST_WAIT_MS,
	REST_MS,
	VERSIONS_PER_FILE,
	VERSIONS_SLACK,
} from '../../../src/journal/history.ts';
import {chooseVersion} from '../../../src/http/control-handlers.ts';
import {historyText, parseAt} from '../../../src/cli/history.ts';
import {MemoryJournal, recordOf, stateOf} from '../../support/memory-journal.ts';
import {uuidOf} from '../../support/sets.ts';

const NODE = uuidOf(1);
const INDEX = `${HISTORY_DIRECTORY}/${NODE}/index`;
const PATH = Buffer.from('a/b');
const NO_LIMIT = Number.POSITIVE_INFINITY;

const historyIn = () => {
	const files = new MemoryJournal();
	const keeper = new HistoryKeeper(NODE, () => files);
	let counter = 0;
	const change = async (content: string, name = 'a/b'): Promise<void> => {
		files.files.set(name, Buffer.from(content));
		keeper.changed([recordOf(++counter, {path: Buffer.from(name), after: stateOf()})]);
		await keeper.turn();
	};
	const objects = () => [...files.files.keys()].filter(each => each.includes('/objects/'));
	return {files, keeper, change, objects};
};

test('retains each content after the file is removed, and stores equal content once', async t => {
	const {files, change, objects} = historyIn();
	for (const content of ['one', 'two', 'two', 'one']) await change(content);
	await change('one', 'other');
	files.files.delete('a/b');
	const versions = await historyOf(files, PATH);
	const contents = await Promise.all(versions.map(async ({hash}) => String(await contentOf(files, hash))));
	t.deepEqual(contents, ['one', 'two', 'one']);
	t.is(objects().length, 2);
	t.deepEqual(await historyOf(files, Buffer.from('a')), []);
});

test('archives the files in a renamed directory recursively', async t => {
	const {files, keeper} = historyIn();
	const rename = {operation: 'rename', path: Buffer.from('new/x'), to: Buffer.from('d/x')} as const;
	for (const name of ['d/x/key', 'd/x/sub/f', 'd/xy']) files.files.set(name, Buffer.from(name));
	// The file was written under a path that no longer exists.
	keeper.changed([
		recordOf(1, {path: Buffer.from('new/x/key'), after: stateOf()}),
		recordOf(2, {...rename, after: stateOf({mode: 0o40755})}),
	]);
	await keeper.turn();
	const [version] = await historyOf(files, Buffer.from('d/x/key'));
	t.is(String(await contentOf(files, version!.hash)), 'd/x/key');
	files.files.delete('d/x/key');
	files.states_.set('d/x/sub/f', stateOf());
	const below = async (path: string) =>
		(await historyBelow(files, Buffer.from(path))).map(each => `${String(each.path)} ${each.isRemoved}`);
	t.deepEqual(await below('d'), ['d/x/key true', 'd/x/sub/f false']);
	t.deepEqual(await below(''), ['d/x/key true', 'd/x/sub/f false']);
	t.deepEqual(await below('d/x/key'), []);
});

test('merges equal content from several nodes into one version with a valid time', async t => {
	const files = new MemoryJournal();
	const keepers = [1, 2, 3].map(n => new HistoryKeeper(uuidOf(n), () => files));
	const write = (node: number, timeMs: number, content: string): void => {
		files.files.set('a/b', Buffer.from(content));
		files.changedMs.set('a/b', timeMs);
		keepers[node]!.changed([recordOf(timeMs, {path: PATH, after: stateOf(), timeMs})]);
	};
	write(0, 100, 'one');
	await keepers[0]!.turn();
	for (let i = 0; i < 9; i++) write(i % 3, 200 + i, `value ${i}`);
	for (const keeper of keepers) await keeper.turn();
	const versions = await historyOf(files, PATH);
	t.deepEqual(
		await Promise.all(versions.map(async v => [v.timeMs, String(await contentOf(files, v.hash))])),
		[
			[100, 'one'],
			[208, 'value 8'],
		],
	);
});

test('retains only the newest versions of a file and their contents', async t => {
	const {files, change, objects} = historyIn();
	for (let i = 0; i < VERSIONS_PER_FILE + VERSIONS_SLACK + 1; i++) await change(`content ${i}`);
	await change('content 1', 'other');
	const versions = await historyOf(files, PATH);
	t.is(versions.length, VERSIONS_PER_FILE);
	t.is(String(await contentOf(files, versions[0]!.hash)), `content ${VERSIONS_SLACK + 1}`);
	t.is(objects().length, VERSIONS_PER_FILE + 1);
});

test('debounces a changing file, up to a maximum delay', async t => {
	const {files, keeper, objects} = historyIn();
	files.files.set('a/b', Buffer.from('one'));
	const changedAt = (timeMs: number): void =>
		keeper.changed([recordOf(timeMs, {path: PATH, after: stateOf(), timeMs})]);
	changedAt(1000);
	await keeper.turn({nowMs: 1000 + REST_MS - 1, limitMs: NO_LIMIT});
	t.is(objects().length, 0);
	await keeper.turn({nowMs: 1000 + REST_MS, limitMs: NO_LIMIT});
	t.is(objects().length, 1);
	files.files.set('a/b', Buffer.from('two'));
	const began = 10_000;
	for (let now = began; now < began + LONGEST_WAIT_MS; now += 1000) {
		changedAt(now);
		await keeper.turn({nowMs: now, limitMs: NO_LIMIT});
	}
	t.is(objects().length, 1, 'the file never stopped changing');
	changedAt(began + LONGEST_WAIT_MS);
	await keeper.turn({nowMs: began + LONGEST_WAIT_MS, limitMs: NO_LIMIT});
	t.is(objects().length, 2);
});

test('leaves queued files to the next flush when the budget is used up', async t => {
	const {files, keeper, objects} = historyIn();
	files.files.set('a/b', Buffer.from('one'));
	keeper.changed([recordOf(1, {path: PATH, after: stateOf(), timeMs: 1000})]);
	await keeper.turn({nowMs: 1000 + REST_MS, limitMs: 0});
	t.is(objects().length, 0);
	await keeper.turn({nowMs: 1000 + REST_MS, limitMs: NO_LIMIT});
	t.is(objects().length, 1);
});

test('appends to the index once per flush, and only for archived files', async t => {
	const {files, keeper} = historyIn();
	const appended: string[] = [];
	const append = files.append.bind(files);
	files.append = async (path, ...rest) => {
		appended.push(path);
		return append(path, ...rest);
	};
	const names = ['a', 'b', 'c'].map(name => Buffer.from(name));
	for (const name of names) files.files.set(String(name), name);
	keeper.changed(names.map((path, i) => recordOf(i + 1, {path, after: stateOf()})));
	const keep = files.keep.bind(files);
	files.keep = async (paths, ...rest) => {
		if (String(paths[0]) === 'c') throw new Error('no quorum');
		return keep(paths.slice(0, 2), ...rest);
	};
	await t.throwsAsync(keeper.turn(), {message: 'no quorum'});
	t.is(appended.length, 1);
	t.deepEqual(await Promise.all(names.map(async name => (await historyOf(files, name)).length)), [1, 1, 0]);
	files.keep = keep;
	await keeper.turn();
	t.is(appended.length, 2);
	t.is((await historyOf(files, names[2]!)).length, 1);
});

test('resumes after a restart, and loses only the tail of a torn index', async t => {
	const {files, change, objects} = historyIn();
	await change('one');
	await change('two');
	files.files.set(INDEX, files.files.get(INDEX)!.subarray(0, -3));
	const again = new HistoryKeeper(NODE, () => files);
	files.files.set('a/b', Buffer.from('three'));
	again.changed([recordOf(9, {path: PATH, after: stateOf()})]);
	await again.turn();
	t.is(objects().length, 2, 'unreferenced content is removed');
	const versions = await historyOf(files, PATH);
	t.deepEqual(await Promise.all(versions.map(async ({hash}) => String(await contentOf(files, hash)))), [
		'one',
		'three',
	]);
});

test('rewrites a torn index even if the first load failed', async t => {
	const {files, change} = historyIn();
	await change('one');
	await change('two');
	files.files.set(INDEX, files.files.get(INDEX)!.subarray(0, -3));
	const again = new HistoryKeeper(NODE, () => files);
	const remove = files.remove.bind(files);
	files.remove = async () => Promise.reject(new Error('no quorum'));
	for (const [i, content] of ['three', 'four'].entries()) {
		files.files.set('a/b', Buffer.from(content));
		again.changed([recordOf(9 + i, {path: PATH, after: stateOf()})]);
		await again.turn().catch(() => undefined);
		files.remove = remove;
	}
	const versions = await historyOf(files, PATH);
	t.is(String(await contentOf(files, versions.at(-1)!.hash)), 'four');
});

test("orders versions correctly when the previous writer's clock is ahead", async t => {
	const files = new MemoryJournal();
	const keepers = [1, 2].map(n => new HistoryKeeper(uuidOf(n), () => files));
	const record = (timeMs: number) => recordOf(timeMs, {path: PATH, after: stateOf(), timeMs});
	for (const [node, timeMs] of [6000, 4000].entries()) {
		files.files.set('a/b', Buffer.from(`of ${node}`));
		files.changedMs.set('a/b', timeMs);
		keepers[node]!.changed([record(timeMs)]);
		keepers[1 - node]!.changedElsewhere([record(timeMs)]);
		await keepers[node]!.turn();
	}
	const versions = await historyOf(files, PATH);
	t.is(String(await contentOf(files, versions.at(-1)!.hash)), 'of 1');
});

test('reads an oversized index and prunes it at the next change', async t => {
	const {files, keeper, objects} = historyIn();
	const names = Array.from({length: 800}, (_, i) => `${i}`.padEnd(4000, '-'));
	for (const name of names) files.files.set(name, Buffer.from(name));
	keeper.changed(names.map((name, i) => recordOf(i + 1, {path: Buffer.from(name), after: stateOf()})));
	await keeper.turn();
	const size = () => files.files.get(INDEX)!.length;
	const count = async (name: string) => (await historyOf(files, Buffer.from(name))).length;
	t.true(size() > 3_000_000);
	t.is(await count(names[0]!), 1);
	const again = new HistoryKeeper(NODE, () => files);
	files.files.set('a/b', Buffer.from('new'));
	again.changed([recordOf(900, {path: PATH, after: stateOf()})]);
	await again.turn();
	t.true(size() > 1_700_000 && size() <= 1.75 * 1024 * 1024);
	t.deepEqual(await Promise.all([names[0]!, names.at(-1)!, 'a/b'].map(count)), [0, 1, 1]);
	t.true(objects().length < 600);
});

test('does not treat a spurious ENOENT for the index as an empty history', async t => {
	const {files, change, objects} = historyIn();
	await change('one');
	const again = new HistoryKeeper(NODE, () => files);
	const read = files.read.bind(files);
	files.read = async () => Promise.resolve(null);
	files.files.set('a/b', Buffer.from('two'));
	again.changed([recordOf(9, {path: PATH, after: stateOf()})]);
	await t.throwsAsync(again.turn(), {code: 'HEKAFS_MOUNT_LOST'});
	t.is(objects().length, 1);
	files.read = read;
	await again.turn();
	t.is((await historyOf(files, PATH)).length, 2);
});

test('retries archiving after a filesystem error', async t => {
	const {files, keeper, change} = historyIn();
	await change('one');
	files.failAfter = 5;
	await t.throwsAsync(change('two'));
	await keeper.turn();
	const versions = await historyOf(files, PATH);
	t.is(versions.length, 2);
	t.is(String(await contentOf(files, versions[1]!.hash)), 'two');
});

test('does not return content that fails its hash', async t => {
	const {files, change, objects} = historyIn();
	await change('one');
	files.files.set(objects()[0]!, Buffer.from('on'));
	t.is(await contentOf(files, (await historyOf(files, PATH))[0]!.hash), null);
});

test('does not let split brain in a renamed directory block other files', async t => {
	const {files, keeper, objects} = historyIn();
	files.files.set('a/b', Buffer.from('one'));
	files.entries = async () => Promise.reject(Object.assign(new Error('EIO'), {code: 'EIO'}));
	const to = Buffer.from('d');
	keeper.changed([
		recordOf(1, {operation: 'rename', to, after: stateOf({mode: 0o40755})}),
		recordOf(2, {path: PATH, after: stateOf()}),
	]);
	await keeper.turn();
	t.is(objects().length, 1);
});

test('archives nothing for directories, failures and removals', async t => {
	const {files, keeper, objects} = historyIn();
	keeper.changed([
		recordOf(1, {after: stateOf({mode: 0o40755})}),
		recordOf(2, {after: null}),
		recordOf(3, {path: null, after: stateOf()}),
		recordOf(4, {after: stateOf({size: 10_000_000})}),
	]);
	await keeper.turn();
	t.deepEqual(objects(), []);
	t.false(files.files.has(INDEX));
});

const version = (hash: string, over: Partial<KeptVersion> = {}): KeptVersion => ({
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
	const {files, keeper} = historyIn();
	const write = async (counter: number, content: string): Promise<void> => {
		files.files.set('a/b', Buffer.from(content));
		keeper.changed([recordOf(counter, {path: PATH, after: stateOf(), timeMs: 1000 * counter})]);
		await keeper.turn();
	};
	const timesOf = async (): Promise<readonly number[]> =>
		(await historyOf(files, PATH)).map(({timeMs}) => timeMs / 1000);
	await write(1, 'one');
	await write(3, 'one');
	t.deepEqual(await timesOf(), [3]);
	await keeper.turn();
	const other = new HistoryKeeper(uuidOf(2), () => files);
	files.files.set('a/b', Buffer.from('two'));
	other.changed([recordOf(1, {path: PATH, after: stateOf(), timeMs: 4000})]);
	await other.turn();
	await write(5, 'one');
	t.deepEqual(await timesOf(), [3, 4, 5]);
});

test('counts versions that differ only in time as one', t => {
	const times = Array.from({length: 50}, (_, i) => version('a', {timeMs: i}));
	const versions = new KeptVersions([version('b'), ...times]);
	t.false(versions.isTooMuch);
	t.deepEqual(
		keptOf(versions.all).map(({hash, timeMs}) => [hash[0], timeMs]),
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
		keptOf(versions).map(({hash}) => hash[0]),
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
			const versions = new KeptVersions([]);
			const sizes = new Map<number, number>();
			for (const {file, hash, size} of changes) {
				// Equal content has equal size.
				const known = sizes.get(hash) ?? size;
				sizes.set(hash, known);
				const path = Buffer.from(`file ${file}`);
				const added = version(String(100 + hash), {path, size: known});
				versions.add(added);
				t.is(versions.lastOf(path), added);
			}
			const countOf = (each: readonly KeptVersion[]): number => {
				const ofFile = (file: number) => each.filter(({path}) => path.equals(Buffer.from(`file ${file}`)));
				const distinct = (some: readonly KeptVersion[]) =>
					some.filter(({hash}, i) => some[i + 1]?.hash !== hash).length;
				return distinct(ofFile(0)) + distinct(ofFile(1));
			};
			const left = countOf(versions.all) - countOf(keptOf(versions.all));
			const bytes = [...sizes.values()].reduce((sum, size) => sum + size, 0);
			outcomes.add(versions.isTooMuch);
			// Pruning must drop something, or every new version would rewrite the index.
			if (versions.isTooMuch) t.true(left > 0);
			else t.true(left <= 2 * VERSIONS_SLACK || bytes > HISTORY_MAX_BYTES);
			if (bytes > HISTORY_MAX_BYTES + HISTORY_SLACK_BYTES) t.true(versions.isTooMuch);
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
	t.is(chooseVersion(versions, 'ef01').counter, 2);
	for (const bad of ['abcd', 'ef0', '9999'])
		t.throws(() => chooseVersion(versions, bad), {code: 'HEKAFS_REFUSED'});
	t.deepEqual(parseAt('a@b@12'), {path: 'a@b', version: '12'});
	for (const bad of ['a', 'a@', '@a']) t.throws(() => parseAt(bad), {code: 'HEKAFS_USAGE'});
	t.is(
		historyText([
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
