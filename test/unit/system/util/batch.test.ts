import test from 'ava';
import {batchCalls} from '../../../../src/system/util/batch.ts';

test('calls during a run share the next run, even if the first fails', async t => {
	const later: Array<Promise<string>> = [];
	const call = batchCalls(async (items: readonly number[]): Promise<string> => {
		if (items[0] !== 1) return items.join();
		later.push(call(2));
		await new Promise(resolve => setImmediate(resolve));
		later.push(call(3));
		throw new Error('failed');
	});
	await t.throwsAsync(call(1));
	t.deepEqual(await Promise.all(later), ['2,3', '2,3']);
	t.is(await call(4), '4');
});
