/** When a hook runs, by a clock that the test moves: delays, what comes meanwhile, retries. */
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

test('nothing changed: it never runs; files that it has never run for are changed', t => {
	const schedule = new HookSchedule(1000, 0, A1);
	schedule.saw(A1, 0);
	t.is(schedule.begin(1e9), undefined);
	const fresh = new HookSchedule(1000, 0, new Map());
	fresh.saw(A1, 0);
	t.deepEqual(fresh.begin(1000), ['a']);
});

test('what changes within the delay is one run, counted from the first change', t => {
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

test('whatever changes while it runs is exactly one more run, after its end', t => {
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

test('a removed file is a change; one that came and went is none', t => {
	const schedule = new HookSchedule(1000, 0, A2B);
	schedule.saw(files({b: '1'}), 0);
	schedule.saw(A2B, 500);
	t.is(schedule.begin(1e9), undefined);
	schedule.saw(files({b: '1'}), 2000);
	t.deepEqual(schedule.begin(3000), ['a']);
});

test('what failed is tried again after rests, a few times; then only when something changes', t => {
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

test('a change during a rest does not wait for its end; one while it fails is not lost', t => {
	const schedule = new HookSchedule(100, 0, A1);
	schedule.saw(A2, 0);
	schedule.begin(100);
	schedule.saw(A2B, 150);
	schedule.ended(false, 200);
	t.deepEqual(schedule.begin(250), ['a', 'b']);
	schedule.ended(true, 260);
	t.is(schedule.begin(1e9), undefined);
});

test('back to how it last ran well, after a run that failed: it runs for that, too', t => {
	const schedule = new HookSchedule(0, 0, A1);
	schedule.saw(A2, 0);
	schedule.begin(0);
	schedule.ended(false, 1);
	schedule.saw(A1, 2);
	t.deepEqual(schedule.begin(2), ['a']);
	schedule.ended(true, 3);
	t.is(schedule.begin(1e9), undefined);
});

test('another program, other patterns: what failed is tried at once, what it names no more is no removal', t => {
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

test('a run is for what was seen long enough ago; what comes in between is for the next one', t => {
	const schedule = new HookSchedule(1000, 1000, A1);
	schedule.saw(A2, 0);
	schedule.saw(A2, 1000);
	t.deepEqual(schedule.begin(1000), ['a'], 'seen a second ago');
	schedule.ended(true, 1000);
	schedule.saw(A1, 2000);
	schedule.saw(A2B, 2900);
	schedule.saw(A2B, 3000);
	t.true(schedule.isDue(3000));
	t.is(schedule.begin(3000), undefined);
	t.false(schedule.isDue(3899));
	schedule.saw(files({a: '2', b: '1', c: '1'}), 3500);
	t.deepEqual(schedule.begin(3900), ['b'], 'not what was seen half a second ago');
	schedule.saw(files({a: '2', b: '1', c: '1'}), 4001);
	schedule.ended(true, 4100);
	t.deepEqual(schedule.done, A2B);
	t.is(schedule.begin(4899), undefined);
	t.deepEqual(schedule.begin(4900), ['c']);
});

test('a new file that is gone again before its run has settled runs nothing', t => {
	const schedule = new HookSchedule(0, 1000, A1);
	schedule.saw(A2B, 0);
	t.is(schedule.begin(0), undefined);
	schedule.saw(A1, 500);
	t.is(schedule.begin(1e9), undefined);
});

/** A generator of numbers that is the same each time. */
const numbers = (seed: number): ((below: number) => number) => {
	let state = seed;
	return below => {
		state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
		return Math.floor((state / 2 ** 32) * below);
	};
};

test('any order of changes, looks, ends: when all rests, it has run well for what is there, never two at once', t => {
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

/** Directories by path; a name that is itself a path there is a directory. */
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

test('look: files that match, in directories in which they can be, and no other directory', async t => {
	const asked: string[] = [];
	const found = await lookAt(['haproxy/*.cfg', 'tenants/*/quota'], tree(TREE, asked));
	t.deepEqual([...found.keys()].toSorted(), ['haproxy/a.cfg', 'tenants/one/quota', 'tenants/two/quota']);
	t.deepEqual(asked.toSorted(), ['', 'haproxy', 'tenants', 'tenants/one', 'tenants/two']);
	t.is(found.get('haproxy/a.cfg'), 'stamp of a.cfg');
});

test('look: any depth, but never the machinery', async t => {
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

test('look: names are bytes: two that no text can tell apart are two', async t => {
	const found = await lookAt(['*'], tree({'': ['\u00FF', '\u00FE', 'caf\u00C3\u00A9']}));
	t.is(found.size, 3);
	t.is((await lookAt(['caf\u00E9'], tree({'': ['caf\u00C3\u00A9']}))).size, 1);
});

test('look: a directory that is gone is empty; one that can not be read ends the look', async t => {
	t.is((await lookAt(['gone/*'], tree({'': ['gone']}))).size, 0);
	const broken: ListDirectory = async path =>
		path.length === 0 ? tree(TREE)(path) : Promise.reject(new Error('ENOTCONN'));
	await t.throwsAsync(lookAt(['haproxy/*'], broken), {message: 'ENOTCONN'});
});

test('look: too many files are a fault', async t => {
	const many = Array.from({length: 65_537}, (_, i) => `f${i}`);
	await t.throwsAsync(lookAt(['*'], tree({'': many})), {message: /more than 65536 files/});
});

test('look: differences: changed, new, removed', t => {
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

test('look: directories that patterns lead through', t => {
	t.deepEqual(patternsOfDirectories(['a/*/c', 'top']), ['a', 'a/*']);
	t.deepEqual(patternsOfDirectories(['**/x/y', 'a/**', 'a/b/**/c']), ['**', 'a', 'a/**', 'a/b', 'a/b/**']);
});
