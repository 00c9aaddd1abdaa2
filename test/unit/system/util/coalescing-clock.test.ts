/** Tests the coalescing of timers. */
import test from 'ava';
import {setCoalescedTimeout, alignDeadline} from '../../../../src/system/util/coalescing-clock.ts';

test('coalesces timers that are due at about the same time', async t => {
	const times = await Promise.all(
		[300, 340, 260].map(
			async ms =>
				new Promise<number>(resolve => {
					setCoalescedTimeout(ms, () => resolve(performance.now()));
				}),
		),
	);
	// Without coalescing they would be 40 ms apart. At least two of the three share a slot.
	const apart = times.toSorted((a, b) => a - b).filter((ms, i, all) => i > 0 && ms - all[i - 1]! > 20);
	t.true(apart.length <= 1, times.join(' '));
});

test('coalesces delays of a second or more that are half a second apart', async t => {
	const times = await Promise.all(
		[1000, 1250, 1500, 1750].map(
			async ms =>
				new Promise<number>(resolve => {
					setCoalescedTimeout(ms, () => resolve(performance.now()));
				}),
		),
	);
	const apart = times.filter((ms, i) => i > 0 && ms - times[i - 1]! > 200);
	t.true(apart.length <= 1, times.join(' '));
});

test('cancelling a timer does not affect the others', async t => {
	const done: string[] = [];
	const cancel = setCoalescedTimeout(250, () => done.push('first'));
	const other = new Promise<void>(resolve => {
		setCoalescedTimeout(250, () => {
			done.push('second');
			resolve();
		});
	});
	cancel();
	await other;
	t.deepEqual(done, ['second']);
});

test('aligns the jobs of an idle node to the same second', t => {
	t.deepEqual(
		[3020, 4020, 5020].map(nowMs => alignDeadline(nowMs, 3000)),
		[6000, 6000, 6000],
	);
	t.deepEqual(
		[5999, 6020].map(nowMs => alignDeadline(nowMs, 3000)),
		[9000, 9000],
	);
	t.is(alignDeadline(4020, 1000), 5000);
});
