/** Tests the scheduling of background work. */
import test from 'ava';
import {setTimeout as delay} from 'node:timers/promises';
import {
	setCoalescedTimeout,
	alignDeadline,
	repeat,
	computeInterval,
} from '../../../../src/system/util/repeat.ts';

const SCHEDULE = {intervalMs: 100, maxDutyCycle: 1 / 10, maxIntervalMs: 1000};

test('lengthens the interval after a slow run, within the minimum and maximum', t => {
	t.is(computeInterval(SCHEDULE, 0), 100);
	t.is(computeInterval(SCHEDULE, 11), 100);
	t.is(computeInterval(SCHEDULE, 50), 450);
	t.is(computeInterval(SCHEDULE, 5000), 1000);
});

test('runs sequentially until stopped', async t => {
	let runs = 0;
	let running = 0;
	let done = (): void => undefined;
	const third = new Promise<void>(resolve => (done = resolve));
	const stop = repeat({intervalMs: 1, maxDutyCycle: 1 / 2, maxIntervalMs: 2}, async () => {
		t.is(++running, 1, 'concurrent runs');
		await delay(5);
		running--;
		if (++runs < 3) return;
		stop();
		done();
	});
	await third;
	await delay(50);
	t.is(runs, 3);
});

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

test('runs only when there is work, and evaluates the schedule for each run', async t => {
	const scheduledAfter: number[] = [];
	let runs = 0;
	let wake = (): void => undefined;
	const stop = repeat(
		() => {
			scheduledAfter.push(runs);
			return {intervalMs: 1, maxDutyCycle: 1, maxIntervalMs: 1};
		},
		() => {
			runs++;
		},
		async () =>
			new Promise(resolve => {
				wake = resolve;
			}),
	);
	await delay(50);
	t.is(runs, 0);
	wake();
	await delay(50);
	t.is(runs, 1);
	stop();
	wake();
	await delay(50);
	t.is(runs, 1);
	t.deepEqual(scheduledAfter, [0]);
});

test('counts the time spent waiting for work towards the interval', async t => {
	const LONG_MS = 100;
	const runTimesMs: number[] = [];
	let wake = (): void => undefined;
	const stop = repeat(
		{intervalMs: 1, maxDutyCycle: 1 / 11, maxIntervalMs: 1000},
		async () => {
			runTimesMs.push(performance.now());
			await delay(LONG_MS);
		},
		async () =>
			new Promise(resolve => {
				wake = resolve;
			}),
	);
	wake();
	await delay(LONG_MS + 1100);
	const dueMs = performance.now();
	wake();
	await delay(500);
	stop();
	t.is(runTimesMs.length, 2);
	t.true(runTimesMs[1]! - dueMs < 500, `${runTimesMs[1]! - dueMs} ms`);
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
