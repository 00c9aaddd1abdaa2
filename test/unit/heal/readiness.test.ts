/**
 * A node is healthy only after all nodes have reclaimed their locks. Checking this must take few requests in a large
 * cluster.
 */
import {setImmediate as tick} from 'node:timers/promises';
import test from 'ava';
import {HekafsError} from '../../../src/system/errors.ts';
import {TaskEvent} from '../../../src/system/util/tasks.ts';
import {ClusterReadiness} from '../../../src/heal/readiness.ts';
import {type ControllerState} from '../../../src/heal/controller-state.ts';
import {PeerHandler} from '../../../src/heal/reconfigure/peer-handler.ts';
import {type OverlayControl, type PeerRequest} from '../../../src/heal/ports.ts';
import {type NodeUuid} from '../../../src/membership/ids.ts';
import {setOf, uuidOf} from '../../support/sets.ts';

const NODES = 50;
const SET = setOf(1, [1, 2, 3]);
const NUMBERS = Array.from({length: NODES}, (_, i) => i + 1);

const makeCluster = () => {
	const state = {requests: 0, down: new Set<number>(), withoutLocks: new Set<number>()};
	const post = async (peer: NodeUuid, request: PeerRequest): Promise<void> => {
		state.requests++;
		await tick();
		const n = NUMBERS.find(each => uuidOf(each) === peer)!;
		if (state.down.has(n)) throw new HekafsError('HEKAFS_PEER_UNREACHABLE', 'it is down');
		await nodes[n - 1]!.handler.locks({...request, reason: ''});
	};
	const nodes = NUMBERS.map((n): {readonly all: ClusterReadiness; readonly handler: PeerHandler} => {
		const overlay = {
			reclaimLocks: async () => Promise.resolve(!state.withoutLocks.has(n)),
		} satisfies Partial<OverlayControl>;
		const ports = {overlay, peers: {post}};
		// The cast avoids building a complete node; the readiness check reads only these fields.
		const node = {
			self: uuidOf(n),
			changing: false,
			healMayHaveEnded: new TaskEvent(),
			ports,
		} as unknown as ControllerState;
		const members = NUMBERS.map(each => ({
			uuid: uuidOf(each),
			addresses: [],
			connected: true,
			answers: true,
		}));
		const all = new ClusterReadiness(node, () => members);
		return {all, handler: new PeerHandler(node, () => undefined, all)};
	});
	return {state, require: async (n: number) => nodes[n - 1]!.all.require(SET)};
};

test('needs a linear number of requests when all nodes check at once', async t => {
	const {state, require} = makeCluster();
	await Promise.all(NUMBERS.map(require));
	t.true(state.requests < 7 * NODES, `${state.requests}`);
});

for (const down of [[], [1], [1, 2, 3]])
	test(`fails on every node while one lacks its locks, with ${down.length} of 3 config servers down`, async t => {
		const {state, require} = makeCluster();
		state.down = new Set(down);
		state.withoutLocks.add(40);
		for (const n of [3, 20]) await t.throwsAsync(require(n), {code: 'HEKAFS_BUSY'});
		state.withoutLocks.clear();
		await require(20);
	});

test('gives a caller that arrives during a round the result of the next round', async t => {
	const {state, require} = makeCluster();
	const first = require(20);
	// Wait until the server has sent its first requests.
	while (state.requests < 2) await tick();
	await Promise.all([first, require(21)]);
	t.is(state.requests, 2 * NODES);
});

for (const busy of [2, 40])
	test(`repeats a check without asking all clients while node ${busy} is not ready`, async t => {
		const {state, require} = makeCluster();
		state.withoutLocks.add(busy);
		await t.throwsAsync(require(1));
		state.requests = 0;
		await t.throwsAsync(require(1));
		t.true(state.requests <= 3, `${state.requests}`);
		state.withoutLocks = new Set([41]);
		await t.throwsAsync(require(1), {code: 'HEKAFS_BUSY'});
	});
