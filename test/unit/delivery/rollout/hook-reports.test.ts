/** Gathering the results of hooks from peers of this and the previous version. */
import test from 'ava';
import {type PeerReply} from '../../../../src/cluster/api/peer-endpoints.ts';
import {createHookReporter, type HookReport} from '../../../../src/delivery/rollout/hook-reports.ts';
import {POLL_MS} from '../../../../src/delivery/rollout/long-poll.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {TaskEvent} from '../../../../src/system/util/tasks.ts';
import {sleep} from '../../../../src/system/util/wait.ts';
import {FakeClock} from '../../../support/fake-clock.ts';
import {createPeerClient, NODE_A, NODE_B, startNode} from '../../../support/http-node.ts';

const path = assumeBytePath('p');

/** Asks NODE_A about the present content of `path`. */
const query = async (port: number): Promise<readonly HookReport[]> => {
	const reports: HookReport[] = [];
	await createHookReporter(
		NODE_B,
		() => [{uuid: NODE_A, addresses: [], connected: true, answers: true}],
		await createPeerClient(port),
		{
			getResults: () => ({isComplete: true, results: [], warning: undefined}),
			getTurn: () => null,
			listVanished: () => [],
			commits: {completed: new TaskEvent()},
		},
	).awaitHooks(
		{path, timeoutMs: 10_000, failsFast: false},
		{
			line: text => reports.push(JSON.parse(text) as HookReport),

			signal: new AbortController().signal,
		},
	);
	return reports.filter(({node}) => node === NODE_A);
};

test('a peer reports on the present content of a path', async t => {
	await using peer = await startNode({
		deployments: createHookReporter(NODE_A, () => [], await createPeerClient(0), {
			getTurn: () => null,
			listVanished: () => [],
			commits: {completed: new TaskEvent()},
			getResults: request => ({
				isComplete: true,
				results: [{hook: 'h', problem: `${request.isQuery} ${request.path}`}],
				warning: undefined,
			}),
		}),
	});
	t.like(await query(peer.port), [{hook: 'h', result: 'failed', problem: 'true p'}]);
});

type Reply = PeerReply<'/v1/peer/hook-results'>;
const TIMEOUT_MS = 10_000;
const finish = (problem: string | null): Reply => ({isComplete: true, results: [{hook: 'h', problem}]});
const queue = (...stoppedBy: Array<typeof NODE_A>): Reply => ({
	isComplete: false,
	results: [],
	pending: [{hook: 'h', isQueued: true, stoppedBy}],
});

/** Waits for NODE_A and NODE_B, whose replies depend on the elapsed time. Returns the results in order. */
const waitForRollout = async (
	replyA: (ms: number) => Reply,
	replyB: (ms: number) => Reply,
	node?: typeof NODE_B,
): Promise<string[]> => {
	const clock = new FakeClock();
	const startMs = clock.now();
	const results: string[] = [];
	const waiting = createHookReporter(
		NODE_B,
		() => [{uuid: NODE_A, addresses: [], connected: true, answers: true}],
		{sendOnce: async () => Promise.resolve(replyA(clock.now() - startMs) as never)},
		{
			getResults: () => replyB(clock.now() - startMs),
			getTurn: () => null,
			listVanished: () => [],
			commits: {completed: new TaskEvent()},
		},
		clock,
	).awaitHooks(
		{id: '1', timeoutMs: TIMEOUT_MS, failsFast: false, node},
		{
			line: text => results.push((JSON.parse(text) as HookReport).result),

			signal: new AbortController().signal,
		},
	);
	await clock.settled(waiting, 3 * TIMEOUT_MS);
	return results;
};

test('reports a stopped rollout without waiting for the timeout', async t => {
	const isStopped = (): Reply => queue(NODE_A);
	t.deepEqual(await waitForRollout(() => finish('exit code 1'), isStopped), ['failed', 'stopped']);
	t.deepEqual(await waitForRollout(() => queue(), isStopped, NODE_B), ['stopped']);
});

test('a node that has vanished during its run fails the wait without the timeout', async t => {
	const results = await waitForRollout(
		() => {
			throw new Error('unreachable');
		},
		ms => (ms < 1000 ? queue() : {...queue(NODE_A), vanished: [{hook: 'h', node: NODE_A}]}),
	);
	t.deepEqual(results, ['failed', 'stopped']);
});

test('an earlier failure does not fail the wait for its correction', async t => {
	const results = await waitForRollout(
		ms => (ms < 1000 ? queue() : finish(null)),
		ms => (ms < 2000 ? queue(NODE_A) : finish(null)),
	);
	t.deepEqual(results, ['ok', 'ok']);
});

test('the timeout applies to each step of a rollout', async t => {
	const finishAt = (share: number) => (ms: number) => (ms < share * TIMEOUT_MS ? queue() : finish(null));
	t.deepEqual(await waitForRollout(finishAt(0.8), finishAt(1.6)), ['ok', 'ok']);
	t.deepEqual(await waitForRollout(finishAt(0.8), finishAt(2)), ['ok', 'timeout']);
});

test('waits for a follower whose member has just failed, but not once it has had time to return', async t => {
	const waitWithFollower = async (returnsAtMs: number) => {
		const clock = new FakeClock();
		const startMs = clock.now();
		const getMs = (): number => clock.now() - startMs;
		const follower = {id: NODE_A, name: 'web', goneMs: null, hooks: [], answer: finish('exit code 1')};
		const results: string[] = [];
		const waiting = createHookReporter(
			NODE_B,
			() => [],
			{sendOnce: () => t.fail()},
			{
				getResults: () => finish(null),
				getTurn: () => null,
				listVanished: () => [],
				commits: {completed: new TaskEvent()},
			},
			clock,
			{
				list: async () => Promise.resolve(getMs() >= returnsAtMs ? [follower as never] : []),
				hasExpired: () => false,
				mayBeFailingOver: () => getMs() < 5000,
			},
		).awaitHooks(
			{id: '1', timeoutMs: TIMEOUT_MS, failsFast: false},
			{
				line: text => results.push((JSON.parse(text) as HookReport).result),

				signal: new AbortController().signal,
			},
		);
		await clock.settled(waiting, 3 * TIMEOUT_MS);
		return results;
	};
	t.deepEqual(await waitWithFollower(0), ['ok', 'failed']);
	t.deepEqual(await waitWithFollower(4900), ['ok', 'failed']);
	t.deepEqual(await waitWithFollower(6000), ['ok']);
});

const END_MS = 2.25 * POLL_MS;

/** Waits for two members whose hooks end at END_MS. Returns the results, the duration and the requests to NODE_A. */
const waitForPeer = async (peer: 'up' | '0.6.0' | 'off' | 'back') => {
	const clock = new FakeClock();
	const [startMs, completed] = [clock.now(), new TaskEvent()];
	const getResults = (): Reply => (clock.now() - startMs < END_MS ? queue() : finish(null));
	const hooks = {getResults, getTurn: () => null, listVanished: () => [], commits: {completed}};
	clock.after(END_MS, completed.emit);
	const outcome = {results: [] as string[], requests: 0, ms: 0};
	const isOff = peer === 'off' || peer === 'back';
	const client = {
		async sendOnce(_peer: unknown, _path: unknown, body: unknown): Promise<never> {
			outcome.requests++;
			if (peer === 'off') await sleep(clock, TIMEOUT_MS);
			return reporter.getHookResults({id: '1', ...(peer !== '0.6.0' && (body as object))}) as never;
		},
	};
	const reporter = createHookReporter(
		NODE_B,
		() => [{uuid: NODE_A, answers: !isOff, isOff}],
		client,
		hooks,
		clock,
	);
	const line = (text: string): void => void outcome.results.push((JSON.parse(text) as HookReport).result);
	const waiting = reporter
		.awaitHooks({id: '1', timeoutMs: TIMEOUT_MS}, {line, signal: new AbortController().signal})
		.then(() => (outcome.ms = clock.now() - startMs));
	await clock.settled(waiting, 3 * TIMEOUT_MS);
	return outcome;
};

test('the wait ends with the last hook, and polls a member of 0.6.0 no more often than others', async t => {
	t.deepEqual(await waitForPeer('up'), {results: ['ok', 'ok'], requests: 3, ms: END_MS});
	t.deepEqual(await waitForPeer('0.6.0'), {results: ['ok', 'ok'], requests: 4, ms: 3 * POLL_MS});
});

test('a member that is off does not prolong the wait, but is awaited if it has just returned', async t => {
	t.like(await waitForPeer('off'), {results: ['ok', 'down'], ms: END_MS});
	t.like(await waitForPeer('back'), {results: ['ok', 'ok'], ms: END_MS});
});
