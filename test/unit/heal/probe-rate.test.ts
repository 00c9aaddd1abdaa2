import test from 'ava';
import {createRateLimitedProbe} from '../../../src/heal/probe-rate.ts';
import {setOf, uuidOf, uuids} from '../../support/sets.ts';

test('probes a reachable brick less often in a large cluster, and an unreachable one every time', async t => {
	let nowMs = 0;
	const probed: string[] = [];
	const canConnect = async ({uuid, address}: {uuid: string; address: string}): Promise<boolean> => {
		probed.push(address);
		return Promise.resolve(uuid === uuidOf(1));
	};
	const reachable = createRateLimitedProbe(
		setOf(1, [1, 2]),
		canConnect,
		() => 50,
		() => nowMs,
	);
	for (nowMs of [0, 9999, 10_000]) t.deepEqual(await reachable(), uuids(1));
	t.deepEqual(probed, ['h1', 'h2', 'h2', 'h1', 'h2']);
});
