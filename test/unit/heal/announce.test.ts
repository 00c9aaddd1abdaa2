/** Before writers wait for a change, all nodes make ready for it; who does not answer holds nobody up for long. */
import test from 'ava';
import {AllReady} from '../../../src/heal/readiness.ts';
import {type ChangeContext, runStep} from '../../../src/heal/reconfigure/steps.ts';
import {type Node} from '../../../src/heal/controller-state.ts';
import {PeerHandler} from '../../../src/heal/reconfigure/peer-handler.ts';
import {type PeerRequest} from '../../../src/heal/ports.ts';
import {type NodeUuid} from '../../../src/membership/ids.ts';
import {FakeClock} from '../../support/fake-clock.ts';
import {setOf, uuidOf} from '../../support/sets.ts';

const handlerOf = (node: Node): PeerHandler =>
	new PeerHandler(node, () => undefined, new AllReady(node, () => []));

test('this node and the others are ready before the next step; one that hangs is waited for 5 s', async t => {
	const clock = new FakeClock();
	const ready: number[] = [];
	const nodeOf = (n: number, ports: object = {}): Node => {
		const overlay = {makeReady: async () => Promise.resolve(void ready.push(n))};
		// The cast: a whole node has forty parts, this step uses only these ports.
		return {ports: {...ports, overlay}} as unknown as Node;
	};
	const member = handlerOf(nodeOf(2));
	const post = async (peer: NodeUuid, {set}: PeerRequest): Promise<unknown> =>
		peer === uuidOf(2) ? member.announce({set, reason: ''}) : new Promise(() => undefined);
	const node = nodeOf(1, {now: clock.now, after: clock.after, peers: {post}});
	// The cast: of a change's context the step reads only this.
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

test('writers wait 5 s at most for a node that hangs when it is told of the change', async t => {
	const clock = new FakeClock();
	const post = async (): Promise<void> => new Promise(() => undefined);
	// The casts: as above.
	const node = {ports: {now: clock.now, after: clock.after, peers: {post}}} as unknown as Node;
	// The cast: of a change's context the step reads only these fields.
	const context = {
		node,
		to: setOf(2, [1, 2]),
		deferring: new Set(),
	} as unknown as ChangeContext;
	const startMs = clock.now();
	await clock.settled(runStep(context, {kind: 'tellMembersSwitching', members: [uuidOf(3)]}), 60_000);
	t.is(clock.now() - startMs, 5000);
});

test('while the server set changes no lock is taken anew: a brick that stops at that moment would make it count as lost', async t => {
	let taken = 0;
	const overlay = {hasLocks: () => true, keepLocks: async () => Promise.resolve(++taken > 0)};
	const locks = async (changing: boolean): Promise<unknown> => {
		// The cast: as above; the request reads only these.
		const node = {self: uuidOf(2), changing, ports: {overlay}} as unknown as Node;
		return handlerOf(node).locks({set: setOf(2, [1, 2]), reason: ''});
	};
	await t.throwsAsync(async () => locks(true), {code: 'HEKAFS_BUSY'});
	t.is(taken, 0);
	await locks(false);
	t.is(taken, 1);
});
