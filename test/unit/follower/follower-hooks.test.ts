/** The hooks of a follower, on a local directory. */
import * as fs from 'node:fs';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {FollowerHooks} from '../../../src/follower/follower-hooks.ts';
import {type LocalTree} from '../../../src/follower/local-tree.ts';
import {assumeBytePath} from '../../../src/system/util/byte-path.ts';
import {systemClock} from '../../../src/system/util/coalescing-clock.ts';
import {TaskEvent, TaskRunner} from '../../../src/system/util/tasks.ts';
import {pollUntil} from '../../../src/system/util/wait.ts';
import {makeScratch} from '../../support/follower-trees.ts';
import {NODE_A} from '../../support/http-node.ts';

const startHooks = (t: ExecutionContext, firstLine: string, delay = 0) => {
	const directory = makeScratch(t);
	for (const name of ['hooks.d', 'web']) fs.mkdirSync(join(directory, name), 0o755);
	fs.writeFileSync(
		join(directory, 'hooks.d/reload'),
		`${firstLine}\n# hekafs-paths: web/*\n# hekafs-delay: ${delay}\ncat ${directory}/web/conf >>${directory}/runs\n`,
		{mode: 0o755},
	);
	const state = {view: {revision: 0}, logged: [] as string[], status: [] as readonly object[]};
	const tasks = new TaskRunner(systemClock, text => state.logged.push(text));
	const mountChanged = new TaskEvent();
	const hooks = new FollowerHooks({
		plugins: directory,
		// Cast: the hooks use only the paths.
		tree: {
			directory,
			meta: {path: directory},
			has: (path: string) => path.startsWith('web'),
		} as unknown as LocalTree,
		self: NODE_A,
		tasks,
		relay: async () => Promise.resolve({states: [], waiting: 0}),
		changed: () => undefined,
		answered: () => undefined,
		setStatus: status => (state.status = status),
		mountChanged,
		getMount: () => state.view,
		getEpoch: () => state.view.revision,
	});
	t.teardown(async () => {
		await hooks.stop();
		await tasks.stop();
	});
	const receive = (content: string): void => {
		fs.writeFileSync(join(directory, 'new'), content);
		fs.utimesSync(join(directory, 'new'), 0, state.view.revision);
		fs.renameSync(join(directory, 'new'), join(directory, 'web/conf'));
		state.view = {revision: state.view.revision + 1};
		mountChanged.emit();
	};
	const ask = async (id: string) => {
		const answer = () => hooks.answer({id, path: assumeBytePath('web')});
		t.true(await pollUntil(() => answer().isComplete, {intervalMs: 10, timeoutMs: 30_000}));
		return answer().results;
	};
	return {hooks, state, receive, ask, readRuns: () => fs.readFileSync(join(directory, 'runs'), 'utf8')};
};

test('a follower runs its hook after a rollback that was faster than its scan', async t => {
	const {hooks, receive, ask, readRuns} = startHooks(t, '#!/bin/sh');
	receive('good\n');
	await hooks.load();
	await ask('first');
	// The scan that follows a run would find the rewritten file in any case.
	await ask('checked');
	for (const content of ['bad\n', 'good\n']) receive(content);
	t.deepEqual(await ask('rollback'), [{hook: 'reload', problem: null}]);
	t.is(readRuns(), 'good\ngood\n');
});

test("a follower runs its hook for a deployment without the hook's delay", async t => {
	const {hooks, receive, ask} = startHooks(t, '#!/bin/sh', 3600);
	await hooks.load();
	receive('deployed\n');
	hooks.onDeployment();
	t.deepEqual(await ask('deployment'), [{hook: 'reload', problem: null}]);
});

test('a hook that a follower cannot load fails a question that arrives before the loading', async t => {
	const {hooks, state, receive, ask} = startHooks(t, '#!/no/sh');
	receive('good\n');
	const [results] = await Promise.all([ask('early'), hooks.load()]);
	const problem = 'its interpreter /no/sh is not installed';
	t.deepEqual(results, [{hook: 'reload', problem}]);
	t.deepEqual(state.status, [{name: 'reload', state: 'unusable', problem}]);
	t.deepEqual(state.logged, [`hook reload skipped: ${problem}`]);
});
