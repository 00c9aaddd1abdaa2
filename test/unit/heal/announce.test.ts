/** All nodes prepare for a change before writers wait, and an unresponsive node causes only a bounded delay. */
import test from 'ava';
import {ClusterReadiness} from '../../../src/heal/readiness.ts';
import {type ChangeContext, runStep} from '../../../src/heal/reconfigure/steps.ts';
import {type ControllerState} from '../../../src/heal/controller-state.ts';
import {PeerHandler} from '../../../src/heal/reconfigure/peer-handler.ts';
import {type OverlayControl, type PeerRequest} from '../../../src/heal/ports.ts';
import {type NodeUuid} from '../../../src/membership/ids.ts';
import {TaskEvent} from '../../../src/system/util/tasks.ts';
import {FakeClock} from '../../support/fake-clock.ts';
import {setOf, uuidOf} from '../../support/sets.ts';

const makeHandler = (node: ControllerState): PeerHandler =>
	new PeerHandler(node, () => undefined, new ClusterReadiness(node, () => []));

test('waits for all nodes to prepare, but at most 5 s for one that hangs', async t => {
	const clock = new FakeClock();
	const ready: number[] = [];
	const makeNode = (n: number, ports: object = {}): ControllerState => {
		const overlay = {
			prepareGeneration: async () => Promise.resolve(void ready.push(n)),
		} satisfies Partial<OverlayControl>;
		// The cast avoids building a complete node; the step uses only these ports.
		return {ports: {...ports, overlay}} as unknown as ControllerState;
	};
	const member = makeHandler(makeNode(2));
	const post = async (peer: NodeUuid, {set}: PeerRequest): Promise<unknown> =>
		peer === uuidOf(2) ? member.announce({set, reason: ''}) : new Promise(() => undefined);
	const node = makeNode(1, {now: clock.now, after: clock.after, peers: {post}});
	// The cast is safe because the step reads only these fields.
	const context = {node, to: setOf(2, [1, 2])} as unknown as ChangeContext;
	const announce = async (...members: number[]): Promise<number> => {
		const startMs = clock.now();
		await clock.settled(runStep(context, {kind: 'announce', members: members.map(uuidOf)}), 60_000);
		return clock.now() - startMs;
	};
	t.is(await announce(2), 0);
	t.deepEqual(ready, [1, 2]);
	t.is(await announce(2, 3), 5000);
});

test('keeps writers waiting at most 5 s for a node that hangs when notified', async t => {
	const clock = new FakeClock();
	const post = async (): Promise<void> => new Promise(() => undefined);
	// The cast avoids building a complete node; the step uses only these ports.
	const node = {ports: {now: clock.now, after: clock.after, peers: {post}}} as unknown as ControllerState;
	// The cast is safe because the step reads only these fields.
	const context = {
		node,
		to: setOf(2, [1, 2]),
		deferring: new Set(),
	} as unknown as ChangeContext;
	const startMs = clock.now();
	await clock.settled(runStep(context, {kind: 'tellMembersSwitching', members: [uuidOf(3)]}), 60_000);
	t.is(clock.now() - startMs, 5000);
});

test('reclaims no locks during a change, when a stopping brick would make them look lost', async t => {
	let reclaims = 0;
	const overlay = {
		hasLocks: () => true,
		reclaimLocks: async () => Promise.resolve(++reclaims > 0),
	} satisfies Partial<OverlayControl>;
	const locks = async (changing: boolean): Promise<unknown> => {
		// The cast is safe because the request reads only these fields.
		const healMayHaveEnded = new TaskEvent();
		const node = {
			self: uuidOf(2),
			changing,
			healMayHaveEnded,
			ports: {overlay},
		} as unknown as ControllerState;
		return makeHandler(node).locks({set: setOf(2, [1, 2]), reason: ''});
	};
	await t.throwsAsync(async () => locks(true), {code: 'HEKAFS_BUSY'});
	t.is(reclaims, 0);
	await locks(false);
	t.is(reclaims, 1);
});
