/** Loading hooks: header settings, reloads and persisted state. Only the tests of rollouts execute a hook. */
import {chmodSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {fileURLToPath} from 'node:url';
import {setTimeout as delay} from 'node:timers/promises';
import test, {type ExecutionContext} from 'ava';
import {scanPluginFolder, type PluginFile} from '../../../../src/deploy/plugins/folder.ts';
import {CommitResults} from '../../../../src/delivery/rollout/commit-results.ts';
import {HookStateStore} from '../../../../src/delivery/hooks/hook-state.ts';
import {Hooks, parseHookSettings} from '../../../../src/delivery/hooks/hooks.ts';
import {parseHeaderSettings} from '../../../../src/deploy/plugins/header.ts';
import {type TurnPeers} from '../../../../src/delivery/rollout/hook-turn.ts';
import {times} from '../../../../src/system/times.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {TaskRunner} from '../../../../src/system/util/tasks.ts';
import {pollUntil} from '../../../../src/system/util/wait.ts';
import {FakeClock} from '../../../support/fake-clock.ts';
import {NODE_A, NODE_B} from '../../../support/http-node.ts';
import {pathMap} from '../../../support/path-map.ts';

const file = (head: string): PluginFile => ({
	name: 'h',
	file: '/h',
	kind: 'command',
	stamp: '1',
	settings: parseHeaderSettings(head),
});

test('parses paths, delay and limit from the header and checks their bounds', t => {
	t.deepEqual(parseHookSettings(file('# hekafs-paths: a b/*')), {
		patterns: ['a', 'b/*'],
		delayMs: 1000,
		limitMs: 60_000,
	});
	t.deepEqual(parseHookSettings(file('# hekafs-paths: a\n# hekafs-delay: 0\n# hekafs-limit: 2.5')), {
		patterns: ['a'],
		delayMs: 0,
		limitMs: 2500,
	});
	const parseProblem = (head: string): string => {
		const settings = parseHookSettings(file(head));
		return 'problem' in settings ? settings.problem : '';
	};
	t.regex(parseProblem(''), /; its header needs a line '# hekafs-paths:/);
	t.regex(parseProblem('# hekafs-paths: /a'), /begins with a slash/);
	for (const value of ['-1', 'x', '1e3', '3601', ''])
		t.regex(
			parseProblem(`# hekafs-paths: a\n# hekafs-delay: ${value}`),
			/hekafs-delay: '.*' is not a number of seconds/,
		);
	t.like(parseHookSettings(file('# hekafs-paths: a\n# hekafs-parallel: 2')), {parallel: 2});
	for (const value of ['0', '1.5', ''])
		t.regex(
			parseProblem(`# hekafs-paths: a\n# hekafs-parallel: ${value}`),
			/is not a positive number of nodes/,
		);
	t.regex(
		parseProblem('# hekafs-paths: a\n# hekafs-paralel: 1'),
		/^line 2: hekafs-paralel is not one of .*parallel/,
	);
	t.regex(parseProblem('# hekafs-paths: a\n# hekafs-limit: 0'), /hekafs-limit: '0' is not a number/);
});

/** Call after `createFolder`, so that the hooks have stopped writing when the folder is removed. */
const createHooks = (t: ExecutionContext, options: ConstructorParameters<typeof Hooks>[0]): Hooks => {
	const hooks = new Hooks(options);
	t.teardown(async () => {
		hooks.stop();
		await Promise.all(hooks.all.map(async hook => hook.flush()));
	});
	return hooks;
};

const createFolder = (
	t: ExecutionContext,
): {outer: string; inner: string; writeHook: (name: string, text: string) => void} => {
	const outer = mkdtempSync(join(tmpdir(), 'hekafs-hooks-'));
	t.teardown(() => rmSync(outer, {recursive: true}));
	const inner = join(outer, 'hooks.d');
	mkdirSync(inner, {mode: 0o755});
	const writeHook = (name: string, text: string): void => {
		writeFileSync(join(inner, name), text);
		chmodSync(join(inner, name), 0o755);
	};
	return {outer, inner, writeHook};
};

test('loads, replaces and unloads hooks, fails the runs of an invalid version, and refuses writable folders', async t => {
	const {outer, inner, writeHook} = createFolder(t);
	const logged: string[] = [];
	const hooks = createHooks(t, {
		directory: inner,
		stateStore: new HookStateStore(join(outer, 'memory')),
		root: '/',
		changed: () => undefined,
		log: text => logged.push(text),
	});
	t.false(await hooks.reload(0));
	writeHook('a', '# hekafs-paths: x/*');
	writeHook('b.js', '# hekafs-paths: y');
	writeHook('c', '');
	writeFileSync(join(inner, 'README'), '# hekafs-paths: x');
	t.true(await hooks.reload(0));
	t.deepEqual(
		hooks.all.map(({name}) => name),
		['a', 'b.js'],
	);
	t.deepEqual(
		hooks.problems.map(({name}) => name),
		['c'],
	);
	t.false(await hooks.reload(0));
	writeHook('a', '# hekafs-delay: never\n# hekafs-paths: x/*');
	t.true(await hooks.reload(0));
	t.deepEqual(hooks.patterns, ['x/*', 'y']);
	t.regex(logged.at(-1)!, /hook a failed to load: line 1: hekafs-delay/);
	t.like(hooks.listUnusable(assumeBytePath('x')), [{name: 'c'}, {name: 'a'}]);
	const result = hooks.all[0]!.requestRun(false);
	hooks.recordScan(new Map(), 0);
	t.regex((await result)!.problem!, /^line 1: hekafs-delay: 'never'/);
	writeHook('a', '# hekafs-paths: z  ');
	t.true(await hooks.reload(0));
	t.deepEqual(hooks.patterns, ['z', 'y']);
	t.is(hooks.all[0]!.loadProblem, undefined);
	t.deepEqual(
		hooks.all.map(({status}) => status.state),
		['ready', 'ready'],
	);
	const stateStore = new HookStateStore(join(outer, 'memory'));
	await hooks.all[0]!.flush();
	await stateStore.write('a', {files: pathMap([['z', '1']])});
	rmSync(join(inner, 'a'));
	t.true(await hooks.reload(0));
	for (let tries = 0; stateStore.read('a').files.size > 0 && tries < 1000; tries++) await delay(5);
	t.is(stateStore.read('a').files.size, 0, 'a later hook of the same name starts without state');
	chmodSync(outer, 0o777);
	t.true(await hooks.reload(0));
	t.is(hooks.all.length, 0);
	t.like(hooks.problems, [{name: inner}]);
	t.true(logged.some(text => /^hook .*hooks\.d skipped: .* is writable by/.test(text)));
	chmodSync(outer, 0o755);
	chmodSync(inner, 0o777);
	t.true(await hooks.reload(0));
	t.regex(hooks.problems[0]!.problem, /is writable by its group or by all users/);
	rmSync(inner, {recursive: true});
	await hooks.reload(0);
	t.deepEqual([hooks.all.length, hooks.problems.length], [0, 0]);
});

test('a query reports whether a hook has succeeded on the present content of a path', async t => {
	const {outer, inner, writeHook} = createFolder(t);
	const stateStore = new HookStateStore(join(outer, 'memory'));
	await stateStore.write('a', {
		files: pathMap([
			['same/f', '1'],
			['changed/f', '1'],
			['removed/f', '1'],
		]),
	});
	writeHook('a', '# hekafs-paths: */f');
	const hooks = createHooks(t, {
		directory: inner,
		stateStore,
		root: '/',
		changed: () => undefined,
		log: () => undefined,
	});
	await hooks.reload(0);
	// Without its file, each run of the hook fails.
	rmSync(join(inner, 'a'));
	const stamps = pathMap([
		['same/f', '1'],
		['changed/f', '2'],
		['link/f', '2'],
	]);
	const target = {
		path: assumeBytePath('target/f'),
		name: Buffer.from('f'),
		ino: '',
		mode: 0,
		size: 0,
		stamp: '2',
		digest: null,
	};
	const scan = {files: new Map([[assumeBytePath('link/f'), target]]), linked: new Set<never>()};
	const commits = new CommitResults();
	const query = (id: string, path: string): void => {
		t.true(commits.addQuery(id, assumeBytePath(path)));
		commits.answerQueries(commits.queries, hooks.all, scan);
		t.false(commits.addQuery(id, assumeBytePath(path)));
	};
	const listSuccesses = async (id: string): Promise<boolean[]> => {
		t.true(await pollUntil(() => commits.get(id)!.isComplete, {intervalMs: 1, timeoutMs: 10_000}));
		return commits.get(id)!.results.map(({problem}) => problem === null);
	};
	hooks.recordScan(stamps, 0);
	query('pending', 'changed');
	query('unaffected', 'same');
	t.deepEqual(await listSuccesses('unaffected'), [true]);
	t.false(commits.get('pending')!.isComplete);
	hooks.recordScan(stamps, 1000);
	t.deepEqual(await listSuccesses('pending'), [false]);
	for (const [path, expected] of Object.entries({
		'': [false],
		changed: [false],
		removed: [false],
		target: [false],
		same: [true],
		other: [],
	})) {
		query(path, path);
		t.deepEqual(await listSuccesses(path), expected, path);
	}
	const reverted = pathMap(['same/f', 'changed/f', 'removed/f'].map(path => [path, '1'] as const));
	hooks.recordScan(reverted, 2000);
	query('reverted', 'changed');
	hooks.recordScan(reverted, 3000);
	t.deepEqual(await listSuccesses('reverted'), [false], 'the hook has also failed on the former content');
});

test("a transaction's directory stands for the files below it, unless only its attributes change", async t => {
	const {outer, inner, writeHook} = createFolder(t);
	writeHook('a', '# hekafs-paths: */sub/*');
	const hooks = createHooks(t, {
		directory: inner,
		stateStore: new HookStateStore(join(outer, 'memory')),
		root: '/',
		changed: () => undefined,
		log: () => undefined,
	});
	await hooks.reload(0);
	const [commits, hook] = [new CommitResults(), hooks.all[0]!];
	const stamps = pathMap([['new/sub/f', '1']]);
	const commit = (id: string, operation: string, path: string): void =>
		commits.addCommit({id, paths: pathMap([[path, operation !== 'chmod']]), isLocal: true});
	/** Returns the hooks that have run for a transaction. The clock stands still, so no delay ends. */
	const scan = async (id: string): Promise<string[]> => {
		commits.recordScan(hooks.all, {stamps, files: new Map()});
		hooks.recordScan(stamps, 0);
		t.true(await pollUntil(() => commits.get(id)!.isComplete, {intervalMs: 1, timeoutMs: 10_000}));
		return commits.get(id)!.results.map(({hook}) => hook);
	};
	commit('new', 'mkdir', 'new');
	t.deepEqual(await scan('new'), ['a']);
	commit('mode', 'chmod', 'new');
	t.deepEqual(await scan('mode'), []);
	commit('unseen', 'mkdir', 'bad');
	commit('rollback', 'unlink', 'bad/sub/f');
	t.deepEqual(await scan('rollback'), ['a']);
	t.is(hook.status.succeeded, 2, 'the hook runs after the rollback of a directory that no scan has seen');
});

test('after a restart, an unfinished run stops the rollout and is repeated', async t => {
	const {outer, inner, writeHook} = createFolder(t);
	const clock = new FakeClock();
	const tasks = new TaskRunner(clock, () => undefined);
	const start = async (): Promise<Hooks> => {
		const hooks = createHooks(t, {
			directory: inner,
			stateStore: new HookStateStore(join(outer, 'memory')),
			root: '/',
			changed: () => undefined,
			log: () => undefined,
			peers: {
				self: NODE_A,
				tasks,
				list: () => [],
				canRun: () => true,
				ask: async () => Promise.resolve(null),
			},
		});
		await hooks.reload(0);
		return hooks;
	};
	writeHook('plain', '# hekafs-paths: other\n# hekafs-parallel: all');
	writeHook('a', '#!/bin/sh\n# hekafs-paths: f\nexec sleep 600');
	const first = await start();
	t.is(tasks.tasks.size, 1, 'a hook that needs no turn has no task');
	const result = first.all[0]!.requestRun(false);
	first.recordScan(new Map(), 0);
	t.false(first.isDue(0), 'a hook that waits for its turn causes no scans');
	await clock.advance(0);
	first.recordScan(new Map(), 0);
	const isMarked = () => new HookStateStore(join(outer, 'memory')).read('a').unfinished;
	t.true(await pollUntil(isMarked, {intervalMs: 1, timeoutMs: 60_000}));
	first.stop();
	t.regex((await result)!.problem!, /^(the hook was stopped|killed by SIG)/);
	t.like((await start()).all[0]!.status, {state: 'waiting', stoppedBy: [NODE_A]});
});

test('only a change of content clears the failure of a node that does not respond', async t => {
	const {outer, inner, writeHook} = createFolder(t);
	writeHook('a', '# hekafs-paths: f\n# hekafs-parallel: 1');
	const hooks = createHooks(t, {
		directory: inner,
		stateStore: new HookStateStore(join(outer, 'memory')),
		root: '/',
		changed: () => undefined,
		log: () => undefined,
		peers: {
			self: NODE_A,
			tasks: new TaskRunner(new FakeClock(), () => undefined),
			list: () => [{uuid: NODE_B}],
			canRun: () => true,
			ask: async () => Promise.resolve(null),
		},
	});
	await hooks.reload(0);
	const turn = hooks.all[0]!.turn!;
	hooks.recordScan(pathMap([['f', '1 10 644 0 0 bad=']]), 0);
	turn.respond(NODE_B, {activeMs: 0, hasFailed: true, ticket: 0});
	hooks.recordScan(pathMap([['f', '1 20 644 0 0 bad=']]), 0);
	t.deepEqual(turn.stoppedBy, [NODE_B]);
	for (const isForced of [false, true]) {
		void hooks.all[0]!.requestRun(isForced);
		t.is(turn.isStopped, !isForced, 'only a forced run ignores the stopped rollout');
	}
	hooks.recordScan(pathMap([['f', '1 30 644 0 0 good=']]), 0);
	t.deepEqual(turn.stoppedBy, []);
});

const [GOOD, BAD, REVERTED] = ['1 10 644 0 0 good=', '2 20 644 0 0 bad=', '3 30 644 0 0 good='].map(stamp =>
	pathMap([['f', stamp]]),
);

/** Prepares a hook without a delay, which has succeeded on `GOOD`. Each call of `start` stands for a new hekafsd. */
const prepareRollout = async (t: ExecutionContext, peers: Partial<TurnPeers>) => {
	const {outer, inner, writeHook} = createFolder(t);
	const [clock, stateStore] = [new FakeClock(), new HookStateStore(join(outer, 'memory'))];
	writeHook('a', '#!/bin/sh\n# hekafs-paths: *\n# hekafs-delay: 0\n');
	await stateStore.write('a', {files: GOOD!});
	const tasks = new TaskRunner(clock, t.fail);
	const start = async () => {
		const hooks = createHooks(t, {
			directory: inner,
			stateStore,
			root: '/',
			changed: () => undefined,
			log: () => undefined,
			peers: {
				self: NODE_A,
				tasks,
				list: () => [{uuid: NODE_B}],
				canRun: () => true,
				ask: async () => Promise.resolve(null),
				...peers,
			},
		});
		await hooks.reload(0);
		return {hooks, hook: hooks.all[0]!};
	};
	const waitUntil = async (check: () => boolean): Promise<void> => {
		const step = async (): Promise<boolean> => clock.advance(times.tickMs).then(check);
		t.true(await pollUntil(step, {intervalMs: 1, timeoutMs: 60_000}));
	};
	return {start, waitUntil, read: () => stateStore.read('a')};
};

test('a node that restarts during a stopped rollout runs the hook after the rollback', async t => {
	const added = pathMap([...GOOD!, ['new', '4 40 644 0 0 bad=']]);
	for (const [release, rollback] of [
		[BAD!, REVERTED!],
		[added, GOOD!],
	] as const) {
		const {start, waitUntil, read} = await prepareRollout(t, {
			ask: async () => Promise.resolve({activeMs: 0, hasFailed: true, ticket: 0}),
		});
		const first = await start();
		for (const stamps of [GOOD!, release]) first.hooks.recordScan(stamps, 0);
		await waitUntil(() => read().unconfirmed?.length === 1);
		first.hooks.stop();
		const {hooks, hook} = await start();
		hooks.recordScan(rollback, 0);
		const {running} = first.hook.status.release!;
		t.like(hook.status, {state: 'waiting', release: {running, present: running, hasRestarted: true}});
		await waitUntil(() => hook.turn!.isStopped);
		hooks.stop();
	}
});

test('a node that has vanished during its run still stops the rollout after a restart', async t => {
	const {start, waitUntil, read} = await prepareRollout(t, {});
	const first = await start();
	first.hook.recordScan(BAD!, 0);
	first.hook.turn!.respond(NODE_B, {activeMs: 1, hasFailed: false, ticket: 0});
	await waitUntil(() => first.hook.turn!.isStopped && read().lost?.length === 1);
	first.hooks.stop();
	const {hooks, hook} = await start();
	hooks.stop();
	hook.recordScan(BAD!, 0);
	t.deepEqual(hook.status.stoppedBy, [NODE_B]);
});

test('a run that breaks a connection of its node fails without a retry, until the connection is back', async t => {
	const links = new Map([
		['in', true],
		['never', false],
	]);
	let tests = 0;
	const testLinks = async () => Promise.resolve(new Map(links).set('in', tests++ === 0 || links.get('in')!));
	const {start, waitUntil, read} = await prepareRollout(t, {testLinks});
	const {hooks, hook} = await start();
	const run = async (stamps: typeof GOOD, runs: number): Promise<void> =>
		waitUntil(() => {
			hooks.recordScan(stamps!, 0);
			return hook.status.succeeded + hook.status.failed === runs;
		});
	links.set('in', false);
	await run(BAD, 1);
	t.like(hook.status, {
		state: 'failing',
		lastError: {message: 'it has cut off this node: connections in fail'},
	});
	await run(pathMap([['f', '5 50 644 0 0 worse=']]), 2);
	t.like(hook.status, {failed: 2});
	links.set('in', true);
	await run(REVERTED, 3);
	t.like(hook.status, {state: 'ready', stoppedBy: []});
	hooks.stop();
	await waitUntil(() => read().unfinished === false);
});

test('persists hook state, and treats a missing or corrupt file as empty', async t => {
	const {outer} = createFolder(t);
	const directory = join(outer, 'memory');
	const stateStore = new HookStateStore(directory);
	t.is(stateStore.read('a').files.size, 0);
	const stamps = pathMap([
		['caf\u00C3\u00A9', '1 2'],
		['__proto__', '3'],
	]);
	await stateStore.write('a', {files: stamps});
	t.deepEqual([...stateStore.read('a').files], [...stamps]);
	t.deepEqual(readdirSync(directory), ['a.json']);
	for (const text of ['', '[]', 'null', '{"format":2,"files":{"a":"1"}}', '{"format":1}']) {
		writeFileSync(join(directory, 'a.json'), text);
		t.is(stateStore.read('a').files.size, 0, text);
	}
	t.is(readFileSync(join(directory, 'a.json'), 'utf8'), '{"format":1}');
});

test('the haproxy example has a valid header', async t => {
	// This file runs as dist/test/unit/deploy/hooks/hooks.test.js.
	const example = fileURLToPath(new URL('../../../../../examples/hekafs.d/hooks.d/haproxy', import.meta.url));
	// Installed as a copy, because other users may be able to write to the directories above the clone.
	const {inner, writeHook} = createFolder(t);
	writeHook('haproxy', readFileSync(example, 'utf8'));
	const {files} = await scanPluginFolder(inner, false);
	t.deepEqual(
		files.map(({name}) => name),
		['haproxy'],
	);
	t.deepEqual(parseHookSettings(files[0]!), {patterns: ['haproxy/*.cfg'], delayMs: 1000, limitMs: 30_000});
});
