/** Listing followers, mostly right after their member has failed, in simulated time. */
import test from 'ava';
import {createHookReporter, type HookReport} from '../../../../src/delivery/rollout/hook-reports.ts';
import {FollowerList} from '../../../../src/delivery/rollout/follower-list.ts';
import {HekafsError} from '../../../../src/system/errors.ts';
import {TaskEvent, TaskRunner} from '../../../../src/system/util/tasks.ts';
import {FakeClock} from '../../../support/fake-clock.ts';
import {toPaths} from '../../../support/follower-trees.ts';

const FOLLOWER = {id: 'f', name: 'web', grant: 'g', goneMs: null, hooks: [], problem: null};
const FAILED = {...FOLLOWER, answer: {isComplete: true, results: [{hook: 'h', problem: 'exit code 1'}]}};

/**
 * Returns the follower's results. Its member never responds, and is not yet known to be down.
 * @param before What another member lists until the follower has reached it.
 */
const deploy = async (
	before: readonly object[],
	returnsAtMs: number,
	expiresAtMs = Infinity,
): Promise<string[]> => {
	const clock = new FakeClock();
	const [tasks, startMs] = [new TaskRunner(clock, () => undefined), clock.now()];
	const sendOnce = async (peer: string) =>
		peer === 'failed'
			? Promise.reject(new HekafsError('HEKAFS_PEER_UNREACHABLE', 'no response'))
			: {followers: clock.now() - startMs >= returnsAtMs ? [FAILED] : before};
	const followers = new FollowerList(
		{
			tasks,
			listExpiredGrants: () => (clock.now() - startMs < expiresAtMs ? [] : [{id: 'g'}]),
			listGrants: () => (clock.now() - startMs < expiresAtMs ? [{id: 'g', read: toPaths('web')}] : []),
			listPeers: () => ['failed', 'other'],
			listSilencesMs: () => [],
			client: {sendOnce},
		} as never,
		async () => Promise.resolve([]),
	);
	const hooks = {
		getResults: () => ({isComplete: true, results: []}),
		getTurn: () => null,
		listVanished: () => [],
		commits: {completed: new TaskEvent()},
	};
	const reports: HookReport[] = [];
	const waiting = createHookReporter(
		'self' as never,
		() => [],
		{sendOnce} as never,
		hooks,
		clock,
		followers,
	).awaitHooks(
		{id: '1', path: toPaths('web')[0]!, timeoutMs: 90_000, failsFast: false},
		{
			line: text => reports.push(JSON.parse(text) as HookReport),

			signal: new AbortController().signal,
		},
	);
	await clock.settled(waiting, 30_000);
	await tasks.stop();
	return reports.flatMap(({node, result}) => (node === 'web' ? [result] : []));
};

test('a deployment waits for the followers of a member that has stopped responding, whatever the others remember', async t => {
	const remembered = [{...FOLLOWER, goneMs: 20_000}];
	t.deepEqual(await deploy([], 12_000), ['failed']);
	t.deepEqual(await deploy(remembered, 12_000), ['failed']);
	t.deepEqual(await deploy(remembered, Infinity), ['down']);
});

test('a deployment does not fail on a follower whose grant expires during its hook', async t => {
	const running = [{...FOLLOWER, hooks: [{name: 'h', state: 'running'}]}];
	t.deepEqual(await deploy(running, Infinity, 2000), ['down']);
});

test('a purge names the holders of an expired grant', async t => {
	const tasks = new TaskRunner(new FakeClock(), () => undefined);
	const followers = new FollowerList(
		{
			tasks,
			listGrants: () => [],
			listExpiredGrants: () => ['web', 'db'].map(name => ({name, read: toPaths(name)})),
			listSilencesMs: () => [],
		} as never,
		async () => Promise.resolve([]),
	);
	t.deepEqual(await followers.listUnpurged(toPaths('web/key')[0]!), ['the holders of the expired grant web']);
	await tasks.stop();
});

test('a long poll for followers ends when the last of them has answered', async t => {
	const clock = new FakeClock();
	const tasks = new TaskRunner(clock, () => undefined);
	const listed = ['a', 'b'].map(id => ({...FOLLOWER, id}) as never);
	const followers = new FollowerList({tasks} as never, async () => Promise.resolve(listed));
	let hasEnded = false;
	void followers.listOwn({mayWait: true}).then(() => (hasEnded = true));
	for (const id of ['a', 'b']) {
		await clock.advance(1);
		t.false(hasEnded);
		followers.noteAnswer(id as never);
	}
	await clock.advance(1);
	t.true(hasEnded);
	await tasks.stop();
});
