/** The hook schedule on a simulated clock (delays, batching, retries), and the scan of matching files. */
import {hostname} from 'node:os';
import test, {type ExecutionContext} from 'ava';
import {
	assumeBytePath,
	type BytePath,
	getBaseName,
	getParentPath,
	joinPath,
	pathToBytes,
} from '../../../../src/system/util/byte-path.ts';
import {
	type HookTree,
	ReplacementDetector,
	scanTree,
	type HookTreeEntry,
} from '../../../../src/delivery/hooks/hook-scan.ts';
import {S_IFDIR, S_IFLNK, S_IFREG} from '../../../../src/system/posix/statx.ts';
import {
	diffStamps,
	HookSchedule,
	hookBackoffMs,
	type FileStamps,
	MAX_HOOK_ATTEMPTS,
} from '../../../../src/delivery/hooks/hook-schedule.ts';
import {pathMap} from '../../../support/path-map.ts';

const files = (of: Readonly<Record<string, string>>): FileStamps => pathMap(Object.entries(of));
const A1 = files({a: '1'});
const A2 = files({a: '2'});
const A2B = files({a: '2', b: '1'});

const GOOD = files({a: '1 10 644 0 0 good='});
const BAD = files({a: '2 20 644 0 0 bad='});
const REVERTED = files({a: '3 30 644 0 0 good='});

/** Returns the schedule of a hook that has begun a run on the stamps `GOOD`. */
const beginRollout = (): HookSchedule => {
	const schedule = new HookSchedule(0, new Map());
	schedule.recordScan(GOOD, 0);
	schedule.beginRun(0);
	return schedule;
};

test('a rollout skips rewritten files with the content, mode and owner of the last run', t => {
	const schedule = beginRollout();
	schedule.endRun(true, 0);
	t.true(schedule.needsCheck);
	for (const stamps of [GOOD, REVERTED]) schedule.recordScan(stamps, 0);
	t.like(schedule, {state: 'ready', needsCheck: false});
	schedule.recordScan(files({a: '3 40 600 0 0 good='}), 0);
	t.deepEqual(schedule.beginRun(0), ['a']);
});

const FAILED_RELEASES: Record<string, (schedule: HookSchedule) => void> = {
	'a scan has seen it': schedule => schedule.recordScan(BAD, 0),
	'a scan has seen a removal': schedule => schedule.recordScan(files({}), 0),
	'no scan has seen its transaction'(schedule) {
		for (const _ of ['release', 'rollback']) schedule.recordCommit([assumeBytePath('a')]);
	},
	'the scans have skipped a state': schedule => schedule.recordGap(),
};

for (const [how, receive] of Object.entries(FAILED_RELEASES))
	test(`a hook that has not run on a release runs once after its rollback, if ${how}`, t => {
		const schedule = beginRollout();
		schedule.endRun(true, 0);
		schedule.recordScan(GOOD, 0);
		receive(schedule);
		schedule.recordScan(REVERTED, 0);
		t.deepEqual(schedule.beginRun(0), ['a']);
		schedule.endRun(true, 0);
		schedule.recordCommit([assumeBytePath('a')]);
		schedule.recordScan(REVERTED, 0);
		t.is(schedule.state, 'ready');
	});

test('a run has no delay if deployments account for all of its paths', t => {
	const isDueAtOnce = (...steps: ReadonlyArray<FileStamps | string>): boolean => {
		const schedule = new HookSchedule(1000, A1);
		for (const step of steps)
			if (step === 'unknown paths') schedule.recordDeployment();
			else if (typeof step === 'string') schedule.recordCommit([assumeBytePath(step)]);
			else schedule.recordScan(step, 0);
		t.is(schedule.isUrgent, schedule.isDue(0));
		return schedule.isDue(0);
	};
	t.true(isDueAtOnce('a', A2));
	t.true(isDueAtOnce('unknown paths', A2B));
	t.true(isDueAtOnce(A2B, 'a', A2B, 'b', A2B), 'the records arrive after the files');
	t.false(isDueAtOnce(A2));
	t.false(isDueAtOnce('a', A2B), 'a plain write keeps its delay beside a deployment');
	for (const deployment of ['a', 'unknown paths'])
		t.false(isDueAtOnce(deployment, A1, A2), 'an earlier deployment has changed nothing');
});

test('the scan after a run without a delay is urgent, and a later plain write has its delay', t => {
	const schedule = new HookSchedule(1000, A1);
	schedule.recordDeployment();
	schedule.recordScan(A2, 0);
	schedule.beginRun(0);
	t.false(schedule.isUrgent);
	schedule.endRun(true, 0);
	t.true(schedule.isUrgent);
	schedule.recordScan(A1, 0);
	t.deepEqual([schedule.isUrgent, schedule.isDue(999), schedule.isDue(1000)], [false, false, true]);
});

test('a rollout runs for reverted files if a run may have read other content', t => {
	const [during, unchecked, failed] = [beginRollout(), beginRollout(), beginRollout()];
	during.recordScan(BAD, 0);
	for (const schedule of [during, unchecked, failed]) schedule.endRun(true, 0);
	unchecked.recordScan(BAD, 0);
	for (const stamps of [GOOD, BAD]) failed.recordScan(stamps, 0);
	failed.beginRun(0);
	failed.endRun(false, 0);
	failed.recordScan(BAD, 0);
	for (const schedule of [during, unchecked, failed]) {
		schedule.recordScan(REVERTED, 0);
		t.deepEqual(schedule.beginRun(0), ['a']);
	}
});

test('a hook that changes only the times of its own file does not run forever', t => {
	for (const [change, expected] of [
		['chmod', 1],
		['touch', 2],
	] as const)
		for (const succeeds of [true, false]) {
			const schedule = new HookSchedule(0, new Map());
			let runs = 0;
			for (; runs < 10; runs++) {
				schedule.recordScan(files({a: `1 ${runs} 0 5 ${change === 'touch' ? runs : 0} 0 600 0 0 same=`}), 0);
				if (schedule.beginRun(0) === undefined) break;
				schedule.endRun(succeeds, 0);
			}
			t.is(runs, expected, change);
		}
});

test('a run on demand and its retries get all files, without the delay', t => {
	const schedule = new HookSchedule(1000, A2B);
	schedule.requestRun();
	schedule.recordScan(A2B, 0);
	t.deepEqual(schedule.beginRun(0), ['a', 'b']);
	schedule.endRun(false, 0);
	t.deepEqual(schedule.beginRun(1e6), ['a', 'b']);
	schedule.endRun(true, 1e6);
	schedule.recordScan(files({a: '3', b: '1'}), 1e6);
	t.deepEqual(schedule.beginRun(2e6), ['a']);
});

test('runs only if files differ from the last successful run', t => {
	const schedule = new HookSchedule(1000, A1);
	schedule.recordScan(A1, 0);
	t.is(schedule.beginRun(1e9), undefined);
	const fresh = new HookSchedule(1000, new Map());
	fresh.recordScan(A1, 0);
	t.deepEqual(fresh.beginRun(1000), ['a']);
});

test('batches changes within the delay, measured from the first change', t => {
	const schedule = new HookSchedule(1000, A1);
	schedule.recordScan(A2, 0);
	t.is(schedule.state, 'waiting');
	t.is(schedule.beginRun(500), undefined);
	schedule.recordScan(A2B, 900);
	t.is(schedule.beginRun(999), undefined);
	t.deepEqual(schedule.beginRun(1000), ['a', 'b']);
	t.is(schedule.state, 'running');
	schedule.endRun(true, 1100);
	schedule.recordScan(A2B, 1200);
	t.is(schedule.beginRun(1e9), undefined);
	t.deepEqual(schedule.lastSuccess, A2B);
});

test('batches all changes during a run into one further run', t => {
	const schedule = new HookSchedule(0, A1);
	schedule.recordScan(A2, 0);
	t.deepEqual(schedule.beginRun(0), ['a']);
	for (let i = 0; i < 100; i++) schedule.recordScan(files({a: '2', b: String(i)}), i);
	t.is(schedule.beginRun(5000), undefined);
	schedule.endRun(true, 5000);
	t.deepEqual(schedule.beginRun(5000), ['b']);
	schedule.endRun(true, 5001);
	t.is(schedule.beginRun(1e9), undefined);
});

test('runs for a deleted file, but not for a replacement that was rejected within the delay', t => {
	const schedule = new HookSchedule(1000, A2B);
	schedule.recordScan(files({b: '1'}), 0, new Set([assumeBytePath('a')]));
	schedule.recordScan(A2B, 500);
	t.is(schedule.beginRun(1e9), undefined);
	schedule.recordScan(files({b: '1'}), 2000);
	t.deepEqual(schedule.beginRun(3000), ['a']);
});

test('retries with backoff, then waits for the next change', t => {
	const schedule = new HookSchedule(1000, A1);
	schedule.recordScan(A2, 0);
	let now = 1000;
	for (let failures = 1; failures <= MAX_HOOK_ATTEMPTS; failures++) {
		t.deepEqual(schedule.beginRun(now), ['a'], String(failures));
		schedule.recordScan(A2, now);
		schedule.endRun(false, now);
		t.is(schedule.state, failures === MAX_HOOK_ATTEMPTS ? 'failing' : 'retrying');
		const backoffMs = hookBackoffMs(failures);
		t.is(schedule.beginRun(now + Math.min(backoffMs, 1e9) - 1), undefined);
		now += backoffMs;
	}
	t.deepEqual([1, 2, 3, 4].map(hookBackoffMs), [1000, 4000, 16_000, Number.POSITIVE_INFINITY]);
	schedule.recordScan(A2B, 1e6);
	t.is(schedule.state, 'failing');
	t.deepEqual(schedule.beginRun(1e6 + 1000), ['a', 'b']);
	schedule.endRun(true, 1e6 + 1000);
	t.is(schedule.state, 'ready');
	t.false(schedule.isFailing);
	t.deepEqual(schedule.lastSuccess, A2B);
});

test('keeps a change made during a failing run, and does not wait for the backoff', t => {
	const schedule = new HookSchedule(100, A1);
	schedule.recordScan(A2, 0);
	schedule.beginRun(100);
	schedule.recordScan(A2B, 150);
	schedule.endRun(false, 200);
	t.deepEqual(schedule.beginRun(250), ['a', 'b']);
	schedule.endRun(true, 260);
	t.is(schedule.beginRun(1e9), undefined);
});

test('passes a reverted path to each run that follows a failed run, until one succeeds', t => {
	const schedule = new HookSchedule(0, A1);
	schedule.recordScan(A2, 0);
	schedule.beginRun(0);
	schedule.endRun(false, 1);
	schedule.recordScan(A1, 2);
	t.deepEqual(schedule.beginRun(2), ['a']);
	schedule.endRun(false, 3);
	t.deepEqual(schedule.beginRun(1e6), ['a']);
	schedule.endRun(true, 1e6);
	t.is(schedule.beginRun(1e9), undefined);
});

test('retries immediately after the hook changes, and ignores files that no longer match', t => {
	const schedule = new HookSchedule(1000, A2B);
	schedule.reconfigure(path => path === 'a', 0);
	schedule.recordScan(A2, 0);
	t.is(schedule.beginRun(1e9), undefined);
	schedule.recordScan(files({a: '1', c: '1'}), 0);
	schedule.beginRun(1000);
	schedule.endRun(false, 1000);
	t.is(schedule.beginRun(1001), undefined);
	schedule.reconfigure(path => path === 'a', 1001);
	t.deepEqual(schedule.beginRun(1001), ['a']);
	schedule.endRun(true, 1002);
	t.is(schedule.beginRun(1e9), undefined);
});

/** Creates a deterministic random number generator. */
const createRandom = (seed: number): ((below: number) => number) => {
	let state = seed;
	return below => {
		state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
		return Math.floor((state / 2 ** 32) * below);
	};
};

test('converges on the final tree without overlapping runs, for random event orders', t => {
	for (let seed = 1; seed <= 300; seed++) {
		const random = createRandom(seed);
		let tree = new Map<BytePath, string>();
		const schedule = new HookSchedule(random(3) * 100, tree);
		let now = 0;
		let running: FileStamps | undefined;
		let processed: FileStamps = tree;
		const step = (isDraining: boolean): void => {
			now += random(200);
			const action = random(4);
			if (action === 0 && !isDraining) tree = new Map(tree).set(assumeBytePath(`f${random(3)}`), String(now));
			else if (action === 1 && !isDraining) {
				tree = new Map(tree);
				tree.delete(assumeBytePath(`f${random(3)}`));
			} else if (action === 2 && running !== undefined) {
				const succeeded = isDraining || random(2) === 0;
				if (succeeded) processed = running;
				running = undefined;
				schedule.endRun(succeeded, now);
			} else {
				schedule.recordScan(tree, now);
				if (schedule.beginRun(now) === undefined) return;
				t.is(running, undefined, `seed ${seed}`);
				running = tree;
			}
		};
		for (let i = 0; i < 60; i++) step(false);
		tree = new Map(tree).set(assumeBytePath('last'), String(now));
		for (let i = 0; i < 60; i++) step(true);
		t.deepEqual([...processed].toSorted(), [...tree].toSorted(), `seed ${seed}`);
	}
});

/** Fakes a tree. An entry is a directory or a symbolic link if its path is a key of `directories` or `links`. */
const tree = (
	directories: Readonly<Record<string, readonly string[]>>,
	listed: string[] = [],
	links: Readonly<Record<string, string>> = {},
): HookTree => {
	const describe = (path: BytePath): HookTreeEntry => ({
		name: pathToBytes(getBaseName(path)),
		ino: path,
		size: 1,
		mode: path in directories ? S_IFDIR : path in links ? S_IFLNK : S_IFREG,
		stamp: `stamp of ${getBaseName(path)}`,
	});
	return {
		mountpoint: '/etc/hekafs',
		async list(path) {
			listed.push(path);
			return Promise.resolve(
				directories[path]?.map(name => describe(joinPath(path, assumeBytePath(name)))) ?? null,
			);
		},
		lookUp: async path =>
			Promise.resolve(
				path === '' || directories[getParentPath(path)]?.includes(getBaseName(path)) === true
					? describe(path)
					: null,
			),
		summarize: async ({path}) => Promise.resolve(links[path] ?? null),
	};
};

const scanStamps = async (...args: Parameters<typeof scanTree>): Promise<FileStamps> =>
	(await scanTree(...args)).stamps;

const TREE = {
	'': ['.hekafs', '.meta', 'haproxy', 'other', 'tenants', 'top.cfg'],
	'.hekafs': ['x.cfg'],
	haproxy: ['a.cfg', 'b.txt', 'deep'],
	'haproxy/deep': ['c.cfg'],
	other: ['d.cfg'],
	tenants: ['one', 'two'],
	'tenants/one': ['quota'],
	'tenants/two': ['quota'],
};

test('scan lists only directories that can contain matches', async t => {
	const listed: string[] = [];
	const stamps = await scanStamps(['haproxy/*.cfg', 'tenants/*/quota'], tree(TREE, listed));
	t.deepEqual([...stamps.keys()].toSorted(), ['haproxy/a.cfg', 'tenants/one/quota', 'tenants/two/quota']);
	t.deepEqual(listed.toSorted(), ['', 'haproxy', 'tenants', 'tenants/one', 'tenants/two']);
	t.is(stamps.get(assumeBytePath('haproxy/a.cfg')), 'stamp of a.cfg');
});

test('scan descends to any depth but skips .hekafs', async t => {
	const stamps = await scanStamps(['**/*.cfg'], tree(TREE));
	t.deepEqual([...stamps.keys()].toSorted(), [
		'haproxy/a.cfg',
		'haproxy/deep/c.cfg',
		'other/d.cfg',
		'top.cfg',
	]);
	const below = await scanStamps(['haproxy/**'], tree(TREE));
	t.deepEqual(
		[...below.keys()].toSorted(),
		['a.cfg', 'b.txt', 'deep', 'deep/c.cfg'].map(name => `haproxy/${name}`),
	);
	t.is((await scanStamps(['*/quota'], tree({'': ['gone'], gone: ['quota']}))).size, 1);
});

test('scan distinguishes names that are not valid UTF-8', async t => {
	const stamps = await scanStamps(['*'], tree({'': ['\u00FF', '\u00FE', 'caf\u00C3\u00A9']}));
	t.is(stamps.size, 3);
	t.is((await scanStamps(['caf\u00E9'], tree({'': ['caf\u00C3\u00A9']}))).size, 1);
});

test('scan treats a missing directory as empty and fails on an unreadable one', async t => {
	t.is((await scanStamps(['gone/*'], tree({'': ['gone']}))).size, 0);
	const broken: HookTree = {
		...tree(TREE),
		list: async path => (path === '' ? tree(TREE).list(path) : Promise.reject(new Error('ENOTCONN'))),
	};
	await t.throwsAsync(scanStamps(['haproxy/*'], broken), {message: 'ENOTCONN'});
});

test('scan fails if too many files match', async t => {
	const many = Array.from({length: 65_537}, (_, i) => `f${i}`);
	await t.throwsAsync(scanStamps(['*'], tree({'': many})), {message: /more than 65536 files/});
});

test('diff reports changed, added and removed files', t => {
	const before = pathMap([
		['same', '1'],
		['changed', '1'],
		['gone', '1'],
	]);
	const now = pathMap([
		['same', '1'],
		['changed', '2'],
		['new', '1'],
	]);
	t.deepEqual([...diffStamps(before, now)].toSorted(), ['changed', 'gone', 'new']);
});

test('scan resolves links as the kernel does, but only within the filesystem', async t => {
	for (const [target, expected] of [
		['../top.cfg', 'top.cfg'],
		['/etc//hekafs/./top.cfg', 'top.cfg'],
		['../../../../etc/hekafs/top.cfg', 'top.cfg'],
		['deep/../a.cfg', 'haproxy/a.cfg'],
		['..', ''],
		['../..'],
		['/top.cfg'],
		['/etc/hekafs2/top.cfg'],
		['../.hekafs/x.cfg'],
		['../.meta'],
		['../top.cfg/x'],
		['missing'],
		['link'],
	] as const) {
		const links = {'other/link': target, 'other/deep': '../haproxy/deep'};
		const scan = await scanTree(['other/link'], tree({...TREE, other: ['link', 'deep']}, [], links));
		t.is<unknown, unknown>(scan.files.get(assumeBytePath('other/link'))?.path, expected, target);
		t.is(scan.stamps.size, 1);
	}
});

test('scan follows .hekafs/local in patterns and links, but not with a wildcard', async t => {
	const own = `nodes/${hostname()}`;
	const directories = {
		'': ['nodes', 'link'],
		nodes: [hostname(), 'other'],
		[own]: ['f'],
		'nodes/other': ['f'],
	};
	const linked = tree(directories, [], {link: '/etc/hekafs/.hekafs/local/f'});
	const scan = await scanTree(['.hekafs/local/*', 'link', '*/local/f'], linked);
	t.deepEqual(
		[...scan.files].map(([alias, {path}]) => `${alias} ${path}`),
		[`.hekafs/local/f ${own}/f`, `link ${own}/f`],
	);
	t.true(scan.linked.has(assumeBytePath(own)));
});

test('scan enters each link of a directory loop once', async t => {
	const names = Array.from({length: 30}, (_, i) => `l${i}`);
	const looped = tree({'': [...names, 'a.cfg']}, [], Object.fromEntries(names.map(name => [name, '.'])));
	t.is((await scanStamps(['**/*.cfg'], looped)).size, names.length + 1);
	t.true((await scanStamps(['**/*.cfg', 'l7/l7/*.cfg'], looped)).has(assumeBytePath('l7/l7/a.cfg')));
});

/** The time of a scan, the file that it finds, and whether hooks must wait then. */
type ReplacementStep = readonly [
	nowMs: number,
	file: readonly [ino: string, content: string | null, stamp?: string] | undefined,
	waits: boolean,
];

const checkReplacement = (t: ExecutionContext, steps: readonly ReplacementStep[]): void => {
	const path = assumeBytePath('a');
	for (const isValidated of [true, false]) {
		const detector = new ReplacementDetector();
		for (const [nowMs, file, waits] of steps) {
			const [ino = '', digest = null, stamp = ''] = file ?? [];
			const found = {
				path,
				name: pathToBytes(path),
				ino,
				size: digest?.length ?? 1,
				mode: S_IFREG,
				stamp,
				digest,
			};
			const replaced = detector.update(new Map(file && [[path, found]]), () => isValidated, nowMs);
			t.is(replaced.length > 0, waits && isValidated, String(nowMs));
		}
	}
};

test(
	'hooks wait briefly for a missing validated file, and longer for an empty replacement',
	checkReplacement,
	[
		[0, ['a', 'one'], false],
		[1, undefined, true],
		[2, ['b', ''], true],
		[20_000, ['b', ''], true],
		[20_001, undefined, true],
		[20_002, ['c', 'two'], false],
		[30_000, undefined, true],
		[33_000, undefined, false],
		[40_000, ['d', 'three'], false],
		[50_000, ['e', ''], true],
		[80_000, ['e', ''], false],
	],
);

test('hooks wait until a restored file has stayed unchanged, but not for new content', checkReplacement, [
	[0, ['a', 'old'], false],
	[1, ['b', 'old'], true],
	[2000, ['b', 'old', 'with its mtime'], true],
	[4000, ['b', 'old', 'with its mtime'], true],
	// The second attempt removes the file during a scan.
	[4500, ['b', null, 'with its mtime'], true],
	[6000, ['c', 'old'], true],
	[9000, ['c', 'old'], false],
	[10_000, ['c', 'old', 'after chmod'], false],
	[11_000, ['c', null, 'after chmod'], true],
	[11_001, ['d', 'new'], false],
	[12_000, ['e', 'newer'], false],
]);

test('scan follows a link on each route that a pattern without a globstar takes', async t => {
	const links = {'on/a': '../app', 'on/b': '../app', 'app/current': 'v1'};
	const linked = tree(
		{'': ['on', 'app'], on: ['a', 'b'], app: ['current', 'v1'], 'app/v1': ['f']},
		[],
		links,
	);
	t.deepEqual(
		[...(await scanStamps(['on/*/current/*'], linked)).keys()],
		['on/a/current/f', 'on/b/current/f'],
	);
});

test('a link whose target cannot be looked up does not fail the scan', async t => {
	const lookUp = async () => Promise.reject(new Error('ENAMETOOLONG'));
	t.is((await scanStamps(['*'], {...tree({'': ['link', 'f']}, [], {link: 'x'}), lookUp})).size, 2);
});

test('links to too many files are reported, and hide no real file', async t => {
	const list = (prefix: string, length: number) => Array.from({length}, (_, i) => `${prefix}${i}`);
	const links = Object.fromEntries(list('link', 60).map(name => [name, 'real']));
	const {stamps, overflow} = await scanTree(
		['*/*'],
		tree({'': [...Object.keys(links), 'real'], real: list('f', 5000)}, [], links),
	);
	t.regex(overflow!, /^link/);
	t.true(stamps.has(assumeBytePath('real/f4999')));
});
