import test from 'ava';
import {chooseAction, type ReconcileInput, describeAction} from '../../../src/heal/reconcile.ts';
import {toRetiredState} from '../../../src/heal/switch-mount.ts';
import {type ControllerDecision} from '../../../src/heal/decide.ts';
import {type NodeState} from '../../../src/membership/node-state.ts';
import {computeSetId} from '../../../src/membership/server-set.ts';
import {FILESYSTEM, setOf, uuidOf} from '../../support/sample-set.ts';
import {times} from '../../../src/system/times.ts';

const SET = setOf(3, 1, 2, 3);
const makeState = (over: Partial<NodeState> = {}): NodeState => ({
	format: 2,
	filesystemId: FILESYSTEM,
	set: SET,
	brick: {directory: '/b', port: 24100, setId: computeSetId(SET)},
	founding: false,
	closed: 0,
	pending: null,
	retired: null,
	...over,
});
const AGREED: ControllerDecision = {
	gate: 'open',
	degraded: false,
	unhealed: false,
	verdict: 'agreed',
	health: 'healthy',
	reasons: [],
	fullVerdict: undefined,
};
const makeInput = (over: Partial<ReconcileInput>): ReconcileInput => ({
	self: uuidOf(1),
	state: makeState(),
	brickRunning: true,
	brickFailed: false,
	brickStuck: false,
	brickRolledBack: false,
	selfHeal: 'full',
	isOtherServerDown: false,
	orphaned: false,
	newestKnown: SET,
	mounted: SET,
	mountAlive: true,
	unresponsiveForMs: 0,
	quorumBack: false,
	decision: AGREED,
	...over,
});
const kind = (over: Partial<ReconcileInput>): string => chooseAction(makeInput(over)).kind;

test('does nothing in the desired state', t => {
	t.is(kind({}), 'none');
	t.is(kind({state: undefined, newestKnown: undefined, mounted: undefined}), 'none');
});

test('starts a stopped brick before mounting', t => {
	t.is(kind({brickRunning: false, mounted: undefined}), 'start-brick');
});

test('runs no self-heal daemon while another server is down', t => {
	t.is(kind({isOtherServerDown: true}), 'stop-self-heal');
	t.is(kind({isOtherServerDown: true, selfHeal: 'managed'}), 'none');
	t.is(kind({selfHeal: 'partial'}), 'start-self-heal');
	t.is(kind({isOtherServerDown: true, selfHeal: undefined}), 'none');
});

test('restarts a dead self-heal daemon if nothing is more urgent', t => {
	t.is(kind({selfHeal: undefined}), 'start-self-heal');
	t.is(kind({selfHeal: undefined, mountAlive: false}), 'adopt');
	t.is(kind({selfHeal: undefined, state: makeState({brick: null})}), 'none');
});

test('restarts a brick that is running but unresponsive', t => {
	t.is(kind({brickStuck: true}), 'restart-brick');
	t.is(kind({brickStuck: true, brickRunning: false}), 'start-brick');
	t.is(kind({brickStuck: true, state: makeState({brick: null})}), 'none');
});

test('rebuilds a rolled-back brick once the set is verified', t => {
	t.is(kind({brickRolledBack: true}), 'rebuild-brick');
	t.is(kind({brickRolledBack: true, mounted: undefined}), 'adopt');
	t.is(kind({brickRolledBack: true, decision: {...AGREED, verdict: 'unknown'}}), 'none');
	t.is(kind({brickRolledBack: true, selfHeal: undefined, state: makeState({brick: null})}), 'none');
	t.regex(describeAction({kind: 'rebuild-brick', directory: '/b'}), /archive the rolled-back brick \/b /);
});

test('rejoins after leaving for a rebuild', t => {
	const after = setOf(4, 2, 3);
	const state = makeState({set: after, brick: null, rejoinsAfter: computeSetId(after)});
	const afterLeaving = {state, newestKnown: after, mounted: after};
	t.deepEqual(chooseAction(makeInput(afterLeaving)), {kind: 'rebuild-brick', directory: undefined});
	t.is(kind({...afterLeaving, decision: {...AGREED, verdict: 'unknown'}}), 'none');
	t.is(kind({...afterLeaving, state: {...state, rejoinsAfter: undefined}}), 'none', 'retired');
	t.is(kind({state: makeState({rejoinsAfter: computeSetId(after)})}), 'none', 'it has joined');
	t.regex(describeAction({kind: 'rebuild-brick', directory: undefined}), /rejoin the config servers/);
	t.is(toRetiredState(state, after, '/r', '').rejoinsAfter, state.rejoinsAfter);
	t.is(toRetiredState(state, setOf(5, 2, 3), '/r', '').rejoinsAfter, undefined, 'retired by another node');
});

test('mounts through the other servers if the brick cannot start and they have quorum', t => {
	const lost = {brickRunning: false, brickFailed: true, mounted: undefined} as const;
	t.is(kind(lost), 'adopt');
	t.is(kind({...lost, mounted: SET}), 'start-brick', 'it is tried again');
	const alone = setOf(1, 1);
	t.is(kind({...lost, state: makeState({set: alone}), newestKnown: alone}), 'start-brick');
	const two = setOf(2, 1, 2);
	t.is(kind({...lost, state: makeState({set: two}), newestKnown: two}), 'start-brick', 'the first of two');
	t.is(kind({...lost, self: uuidOf(2), state: makeState({set: two}), newestKnown: two}), 'adopt');
});

test('switches over to a newer epoch that includes this node, never to an older one', t => {
	const newer = setOf(4, 1, 2, 3, 4);
	t.deepEqual(chooseAction(makeInput({newestKnown: newer})), {
		kind: 'adopt',
		set: newer,
		why: 'a peer reports epoch 4',
	});
	t.is(kind({newestKnown: setOf(2, 1, 2)}), 'none');
});

test('retires this node when a newer epoch excludes it', t => {
	t.deepEqual(chooseAction(makeInput({newestKnown: setOf(4, 2, 3)})), {
		kind: 'become-retired',
		set: setOf(4, 2, 3),
		directory: '/b',
	});
});

test('learns the set from its peers on a node without a brick', t => {
	t.is(kind({state: undefined, mounted: undefined}), 'adopt');
});

test('replaces a mount that is gone, long unresponsive, or of an older epoch', t => {
	t.is(kind({mounted: undefined}), 'adopt');
	t.is(kind({mountAlive: false}), 'adopt');
	t.is(kind({unresponsiveForMs: times.stuckMs}), 'none');
	t.is(kind({unresponsiveForMs: times.stuckMs + 1}), 'adopt');
	t.is(kind({mounted: setOf(2, 1, 2)}), 'adopt');
});

test('reconnects a mount once a quorum is reachable again', t => {
	t.is(kind({quorumBack: true}), 'reconnect');
	t.is(kind({quorumBack: true, brickRunning: false}), 'start-brick', 'it may be needed for quorum');
	t.is(kind({quorumBack: true, mounted: setOf(2, 1, 2)}), 'adopt');
	t.regex(describeAction({kind: 'reconnect', set: SET}), /epoch 3: a quorum is reachable again/);
});

test('mounts again when a server that is down responds at another address', t => {
	t.is(kind({hasOutdatedAddress: false}), 'none');
	t.is(kind({hasOutdatedAddress: true}), 'adopt');
});

test('mounts the recorded set only if it is newer', t => {
	const disagreed = (recorded: typeof SET): ControllerDecision => ({
		...AGREED,
		gate: 'refusing',
		verdict: 'disagreed',
		fullVerdict: {kind: 'disagreed', reasons: [], recorded},
	});
	t.is(kind({decision: disagreed(setOf(5, 1, 2))}), 'adopt-recorded');
	t.is(kind({decision: disagreed(setOf(3, 1, 2))}), 'none');
});

const CHANGE = {
	format: 1,
	kind: 'join',
	from: SET,
	to: setOf(4, 1, 2, 3, 4),
	subject: uuidOf(4),
	by: uuidOf(4),
	startedAt: '2026-01-01T00:00:00.000Z',
} as const;
const pending = makeState({pending: {change: CHANGE, promised: 0, accepted: null}});

test('only runs the brick under the new name during a pending change, until that is orphaned', t => {
	t.is(kind({state: pending, mounted: undefined}), 'none');
	t.deepEqual(chooseAction(makeInput({state: pending, brickRunning: false})), {
		kind: 'start-brick',
		set: CHANGE.to,
	});
	t.deepEqual(chooseAction(makeInput({state: pending, orphaned: true})), {kind: 'settle', change: CHANGE});
	t.is(kind({state: pending, orphaned: true, newestKnown: CHANGE.to}), 'adopt');
});

test('drops a pending change for the set of a recovery', t => {
	t.is(kind({state: pending, orphaned: true, newestKnown: setOf(1000, 2)}), 'become-retired');
});

test('does not retire a joining node because the old set excludes it', t => {
	t.is(kind({self: uuidOf(4), state: pending}), 'none');
	t.is(kind({self: uuidOf(4), state: pending, newestKnown: setOf(4, 1, 2)}), 'become-retired');
});

test('recovers an interrupted bootstrap', t => {
	t.is(
		kind({state: makeState({founding: true}), newestKnown: undefined, mounted: undefined}),
		'settle-founding',
	);
});

test('describes every reconcile action', t => {
	for (const action of [
		chooseAction(makeInput({})),
		chooseAction(makeInput({brickRunning: false})),
		chooseAction(makeInput({newestKnown: setOf(4, 2, 3)})),
		chooseAction(makeInput({mounted: undefined})),
		chooseAction(makeInput({state: pending, orphaned: true})),
		chooseAction(makeInput({state: makeState({founding: true}), newestKnown: undefined})),
		{kind: 'adopt-recorded', set: SET} as const,
	])
		t.true(describeAction(action).length > 20);
});
