/** The hook schedule on a simulated clock (delays, batching, retries), and the scan of matching files. */
import test from 'ava';
import {patternsOfDirectories} from '../../../src/util/globs.ts';
import {
	differencesOf,
	HookSchedule,
	type ListDirectory,
	lookAt,
	restAfterFailed,
	type Stamps,
	TRIES_MAX,
} from '../../../src/plugins/hook-schedule.ts';

const files = (of: Readonly<Record<string, string>>): Stamps => new Map(Object.entries(of));
const A1 = files({a: '1'});
const A2 = files({a: '2'});
const A2B = files({a: '2', b: '1'});

test('runs only if files differ from the last successful run', t => {
	const schedule = new HookSchedule(1000, 0, A1);
	schedule.saw(A1, 0);
	t.is(schedule.begin(1e9), undefined);
	const fresh = new HookSchedule(1000, 0, new Map());
	fresh.saw(A1, 0);
	t.deepEqual(fresh.begin(1000), ['a']);
});

test('batches changes within the delay, measured from the first change', t => {
	const schedule = new HookSchedule(1000, 0, A1);
	schedule.saw(A2, 0);
	t.is(schedule.state, 'waiting');
	t.is(schedule.begin(500), undefined);
	schedule.saw(A2B, 900);
	t.is(schedule.begin(999), undefined);
	t.deepEqual(schedule.begin(1000), ['a', 'b']);
	t.is(schedule.state, 'running');
	schedule.ended(true, 1100);
	schedule.saw(A2B, 1200);
	t.is(schedule.begin(1e9), undefined);
	t.deepEqual(schedule.done, A2B);
});

test('batches all changes during a run into one further run', t => {
	const schedule = new HookSchedule(0, 0, A1);
	schedule.saw(A2, 0);
	t.deepEqual(schedule.begin(0), ['a']);
	for (let i = 0; i < 100; i++) schedule.saw(files({a: '2', b: String(i)}), i);
	t.is(schedule.begin(5000), undefined);
	schedule.ended(true, 5000);
	t.deepEqual(schedule.begin(5000), ['b']);
	schedule.ended(true, 5001);
	t.is(schedule.begin(1e9), undefined);
});

test('runs for a deleted file, but not for a change that was reverted within the delay', t => {
	const schedule = new HookSchedule(1000, 0, A2B);
	schedule.saw(files({b: '1'}), 0);
	schedule.saw(A2B, 500);
	t.is(schedule.begin(1e9), undefined);
	schedule.saw(files({b: '1'}), 2000);
	t.deepEqual(schedule.begin(3000), ['a']);
});

test('retries with backoff, then waits for the next change', t => {
	const schedule = new HookSchedule(1000, 0, A1);
	schedule.saw(A2, 0);
	let now = 1000;
	for (let failures = 1; failures <= TRIES_MAX; failures++) {
		t.deepEqual(schedule.begin(now), ['a'], String(failures));
		schedule.saw(A2, now);
		schedule.ended(false, now);
		t.is(schedule.state, failures === TRIES_MAX ? 'failing' : 'retrying');
		const rest = restAfterFailed(failures);
		t.is(schedule.begin(now + Math.min(rest, 1e9) - 1), undefined);
		now += rest;
	}
	t.deepEqual([1, 2, 3, 4].map(restAfterFailed), [1000, 4000, 16_000, Number.POSITIVE_INFINITY]);
	schedule.saw(A2B, 1e6);
	t.is(schedule.state, 'failing');
	t.deepEqual(schedule.begin(1e6 + 1000), ['a', 'b']);
	schedule.ended(true, 1e6 + 1000);
	t.is(schedule.state, 'ready');
	t.false(schedule.isFailing);
	t.deepEqual(schedule.done, A2B);
});

test('keeps a change made during a failing run, and does not wait for the backoff', t => {
	const schedule = new HookSchedule(100, 0, A1);
	schedule.saw(A2, 0);
	schedule.begin(100);
	schedule.saw(A2B, 150);
	schedule.ended(false, 200);
	t.deepEqual(schedule.begin(250), ['a', 'b']);
	schedule.ended(true, 260);
	t.is(schedule.begin(1e9), undefined);
});

test('runs for a revert that follows a failed run', t => {
	const schedule = new HookSchedule(0, 0, A1);
	schedule.saw(A2, 0);
	schedule.begin(0);
	schedule.ended(false, 1);
	schedule.saw(A1, 2);
	t.deepEqual(schedule.begin(2), ['a']);
	schedule.ended(true, 3);
	t.is(schedule.begin(1e9), undefined);
});

test('retries immediately after the hook changes, and ignores files that no longer match', t => {
	const schedule = new HookSchedule(1000, 0, A2B);
	schedule.renew(stamps => new Map([...stamps].filter(([path]) => path === 'a')), 0);
	schedule.saw(A2, 0);
	t.is(schedule.begin(1e9), undefined);
	schedule.saw(A1, 0);
	schedule.begin(1000);
	schedule.ended(false, 1000);
	t.is(schedule.begin(1001), undefined);
	schedule.renew(stamps => stamps, 1001);
	t.deepEqual(schedule.begin(1001), ['a']);
	schedule.ended(true, 1002);
	t.is(schedule.begin(1e9), undefined);
});

test('runs only for changes older than the cache timeout, and defers newer ones', t => {
	const schedule = new HookSchedule(1000, 1000, A1);
	schedule.saw(A2, 0);
	schedule.saw(A2, 1000);
	t.deepEqual(schedule.begin(1000), ['a'], 'scanned a second ago');
	schedule.ended(true, 1000);
	schedule.saw(A1, 2000);
	schedule.saw(A2B, 2900);
	schedule.saw(A2B, 3000);
	t.true(schedule.isDue(3000));
	t.is(schedule.begin(3000), undefined);
	t.false(schedule.isDue(3899));
	schedule.saw(files({a: '2', b: '1', c: '1'}), 3500);
	t.deepEqual(schedule.begin(3900), ['b'], 'excludes the change from half a second ago');
	schedule.saw(files({a: '2', b: '1', c: '1'}), 4001);
	schedule.ended(true, 4100);
	t.deepEqual(schedule.done, A2B);
	t.is(schedule.begin(4899), undefined);
	t.deepEqual(schedule.begin(4900), ['c']);
});

test('does not run for a file that is deleted before the cache timeout', t => {
	const schedule = new HookSchedule(0, 1000, A1);
	schedule.saw(A2B, 0);
	t.is(schedule.begin(0), undefined);
	schedule.saw(A1, 500);
	t.is(schedule.begin(1e9), undefined);
});

/** Creates a deterministic random number generator. */
const numbers = (seed: number): ((below: number) => number) => {
	let state = seed;
	return below => {
		state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
		return Math.floor((state / 2 ** 32) * below);
	};
};

test('converges on the final tree without overlapping runs, for random event orders', t => {
	for (let seed = 1; seed <= 300; seed++) {
		const number = numbers(seed);
		let tree = new Map<string, string>();
		const schedule = new HookSchedule(number(3) * 100, number(3) * 100, tree);
		let now = 0;
		let running: Stamps | undefined;
		let served: Stamps = tree;
		const step = (quiet: boolean): void => {
			now += number(200);
			const what = number(4);
			if (what === 0 && !quiet) tree = new Map(tree).set(`f${number(3)}`, String(now));
			else if (what === 1 && !quiet) {
				tree = new Map(tree);
				tree.delete(`f${number(3)}`);
			} else if (what === 2 && running !== undefined) {
				const well = quiet || number(2) === 0;
				if (well) served = running;
				running = undefined;
				schedule.ended(well, now);
			} else {
				schedule.saw(tree, now);
				if (schedule.begin(now) === undefined) return;
				t.is(running, undefined, `seed ${seed}`);
				running = tree;
			}
		};
		for (let i = 0; i < 60; i++) step(false);
		tree = new Map(tree).set('last', String(now));
		for (let i = 0; i < 60; i++) step(true);
		t.deepEqual([...served].toSorted(), [...tree].toSorted(), `seed ${seed}`);
	}
});

/** Fakes a directory listing. An entry is a directory if its path is a key of `directories`. */
const tree =
	(directories: Readonly<Record<string, readonly string[]>>, asked: string[] = []): ListDirectory =>
	async path => {
		const directory = Buffer.from(path).toString('latin1');
		asked.push(directory);
		const names = directories[directory];
		if (names === undefined) return Promise.resolve(null);
		return Promise.resolve(
			names.map(name => ({
				name: Buffer.from(name, 'latin1'),
				isDirectory: (directory === '' ? name : `${directory}/${name}`) in directories,
				stamp: `stamp of ${name}`,
			})),
		);
	};

const TREE = {
	'': ['.hekafs', 'haproxy', 'other', 'tenants', 'top.cfg'],
	'.hekafs': ['x.cfg'],
	haproxy: ['a.cfg', 'b.txt', 'deep'],
	'haproxy/deep': ['c.cfg'],
	other: ['d.cfg'],
	tenants: ['one', 'two'],
	'tenants/one': ['quota'],
	'tenants/two': ['quota'],
};

test('scan lists only directories that can contain matches', async t => {
	const asked: string[] = [];
	const found = await lookAt(['haproxy/*.cfg', 'tenants/*/quota'], tree(TREE, asked));
	t.deepEqual([...found.keys()].toSorted(), ['haproxy/a.cfg', 'tenants/one/quota', 'tenants/two/quota']);
	t.deepEqual(asked.toSorted(), ['', 'haproxy', 'tenants', 'tenants/one', 'tenants/two']);
	t.is(found.get('haproxy/a.cfg'), 'stamp of a.cfg');
});

test('scan descends to any depth but skips .hekafs', async t => {
	const found = await lookAt(['**/*.cfg'], tree(TREE));
	t.deepEqual([...found.keys()].toSorted(), [
		'haproxy/a.cfg',
		'haproxy/deep/c.cfg',
		'other/d.cfg',
		'top.cfg',
	]);
	const below = await lookAt(['haproxy/**'], tree(TREE));
	t.deepEqual(
		[...below.keys()].toSorted(),
		['a.cfg', 'b.txt', 'deep', 'deep/c.cfg'].map(name => `haproxy/${name}`),
	);
	t.is((await lookAt(['*/quota'], tree({'': ['gone'], gone: ['quota']}))).size, 1);
});

test('scan distinguishes names that are not valid UTF-8', async t => {
	const found = await lookAt(['*'], tree({'': ['\u00FF', '\u00FE', 'caf\u00C3\u00A9']}));
	t.is(found.size, 3);
	t.is((await lookAt(['caf\u00E9'], tree({'': ['caf\u00C3\u00A9']}))).size, 1);
});

test('scan treats a missing directory as empty and fails on an unreadable one', async t => {
	t.is((await lookAt(['gone/*'], tree({'': ['gone']}))).size, 0);
	const broken: ListDirectory = async path =>
		path.length === 0 ? tree(TREE)(path) : Promise.reject(new Error('ENOTCONN'));
	await t.throwsAsync(lookAt(['haproxy/*'], broken), {message: 'ENOTCONN'});
});

test('scan fails if too many files match', async t => {
	const many = Array.from({length: 65_537}, (_, i) => `f${i}`);
	await t.throwsAsync(lookAt(['*'], tree({'': many})), {message: /more than 65536 files/});
});

test('diff reports changed, added and removed files', t => {
	const before = new Map([
		['same', '1'],
		['changed', '1'],
		['gone', '1'],
	]);
	const now = new Map([
		['same', '1'],
		['changed', '2'],
		['new', '1'],
	]);
	t.deepEqual([...differencesOf(before, now)].toSorted(), ['changed', 'gone', 'new']);
});

test('derives the directory patterns from file patterns', t => {
	t.deepEqual(patternsOfDirectories(['a/*/c', 'top']), ['a', 'a/*']);
	t.deepEqual(patternsOfDirectories(['**/x/y', 'a/**', 'a/b/**/c']), ['**', 'a', 'a/**', 'a/b', 'a/b/**']);
});
