/** Tests timeouts, polling and retries. */
import test from 'ava';
import {
	type Clock,
	pollUntil,
	realClock,
	retry,
	unrefClock,
	withTimeout,
} from '../../../../src/system/util/wait.ts';
import {FakeClock} from '../../../support/fake-clock.ts';

const fail = (message: string): never => {
	throw new Error(message);
};

test('withTimeout passes on the outcome of the work and cancels its timer', async t => {
	let cancelled = 0;
	const clock: Clock = {now: () => 0, after: () => () => cancelled++};
	t.is(await withTimeout(Promise.resolve('done'), 100, () => 'late', clock), 'done');
	await t.throwsAsync(
		withTimeout(Promise.reject(new Error('failed')), 100, () => 'late', clock),
		{message: 'failed'},
	);
	t.is(cancelled, 2);
});

test('withTimeout passes on the outcome of onTimeout and ignores a late error', async t => {
	const clock = new FakeClock();
	const startMs = clock.now();
	const work = new Promise((_, reject) => clock.after(500, () => reject(new Error('ignored'))));
	t.is(
		await clock.settled(
			withTimeout(work, 100, () => 'late', clock),
			1000,
		),
		'late',
	);
	t.is(clock.now() - startMs, 100);
	await t.throwsAsync(
		clock.settled(
			withTimeout(work, 100, () => fail('late'), clock),
			1000,
		),
		{message: 'late'},
	);
	await clock.advance(1000);
});

test('only the timers of realClock keep the process alive', t => {
	const countTimers = (): number =>
		process.getActiveResourcesInfo().filter(name => name === 'Timeout').length;
	const before = countTimers();
	const cancels = [unrefClock.after(60_000, () => undefined)];
	t.is(countTimers(), before);
	cancels.push(realClock.after(60_000, () => undefined));
	t.is(countTimers(), before + 1);
	for (const cancel of cancels) cancel();
	t.is(countTimers(), before);
});

test('pollUntil returns the first truthy result, or the last result at the deadline', async t => {
	const clock = new FakeClock();
	const schedule = {intervalMs: 10, timeoutMs: 30, clock};
	let calls = 0;
	t.is(
		await clock.settled(
			pollUntil(() => ++calls === 2 && 'found', schedule),
			1000,
		),
		'found',
	);
	calls = 0;
	t.false(
		await clock.settled(
			pollUntil(() => ++calls === 0, schedule),
			1000,
		),
	);
	t.is(calls, 4);
	await t.throwsAsync(
		pollUntil(() => fail('failed'), schedule),
		{message: 'failed'},
	);
});

test('retry stops at a success, at an error that is not retryable, and at the deadline', async t => {
	const clock = new FakeClock();
	const run = async (failures: number, isRetryable: boolean): Promise<number> => {
		let calls = 0;
		const attempt = async (): Promise<number> =>
			Promise.resolve(++calls > failures ? calls : fail(`attempt ${calls}`));
		return clock.settled(
			retry(attempt, () => isRetryable, {intervalMs: 10, timeoutMs: 30, clock}),
			1000,
		);
	};
	t.is(await run(2, true), 3);
	await t.throwsAsync(run(2, false), {message: 'attempt 1'});
	await t.throwsAsync(run(9, true), {message: 'attempt 4'});
});
