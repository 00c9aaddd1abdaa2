import {setImmediate as tick} from 'node:timers/promises';
import test from 'ava';
import {createAdmissionBatches} from '../../../../src/cluster/trust/admit.ts';
import {type TrustContext} from '../../../../src/cluster/trust/context.ts';
import {type NodeUuid} from '../../../../src/membership/ids.ts';
import {setOf, uuidOf} from '../../../support/sets.ts';

test('polls all members while a config server is slow to list its peers', async t => {
	const polled: NodeUuid[] = [];
	const context = {
		node: {self: uuidOf(1), state: {set: setOf(1, [1, 2])}},
		keys: {isMember: true, keyring: {validKeys: [1, 2, 3].map(n => ({node: uuidOf(n)}))}},
		discovery: {
			listPeers: async () => Promise.resolve([]),
			pollNodes: async (nodes: readonly NodeUuid[]) => Promise.resolve(polled.push(...nodes)),
		},
		peers: {send: async () => new Promise(() => undefined)},
	};
	// The cast is safe because the survey reads only these fields.
	void createAdmissionBatches(context as unknown as TrustContext).survey(uuidOf(9));
	await tick();
	t.deepEqual(polled, [uuidOf(9), uuidOf(2), uuidOf(3)]);
});
