/** Which members a rollout does not wait for. */
import test from 'ava';
import {trackOffNodes} from '../../../src/cluster/off-nodes.ts';
import {TaskEvent} from '../../../src/system/util/tasks.ts';
import {NODE_A} from '../../support/http-node.ts';

test('a member is off only if this node has had quorum since the start of its failed poll', t => {
	const state = {nowMs: 0, hasQuorum: true, pollMs: undefined as number | undefined};
	const changed = new TaskEvent();
	const list = trackOffNodes(
		{members: () => [{uuid: NODE_A, addresses: [], connected: false}], findSilentPollMs: () => state.pollMs},
		{now: () => state.nowMs, hasQuorum: () => state.hasQuorum, changed},
	);
	const change = (changes: Partial<typeof state>): void => {
		Object.assign(state, changes);
		changed.emit();
	};
	const isOff = (): boolean | undefined => list()[0]!.isOff;
	change({});
	t.false(isOff());
	change({nowMs: 2, pollMs: 1});
	t.true(isOff());
	change({nowMs: 3, hasQuorum: false});
	change({nowMs: 4, hasQuorum: true});
	t.false(isOff(), 'the other node may have polled this one during the partition');
	change({nowMs: 6, pollMs: 5});
	t.true(isOff());
});
