/** Tests the runner of background jobs. */
import test from 'ava';
import {limitDutyCycle, TaskEvent, TaskRunner, type TaskSchedule} from '../../../../src/system/util/tasks.ts';
import {sleep} from '../../../../src/system/util/wait.ts';
import {FakeClock} from '../../../support/fake-clock.ts';

/** Starts a task that `event` wakes, and records when its runs begin. */
const startTask = (schedule: TaskSchedule, job: (clock: FakeClock) => unknown = () => undefined) => {
	const [clock, event, log, startsMs] = [new FakeClock(), new TaskEvent(), Array<string>(), Array<number>()];
	const runner = new TaskRunner(clock, text => log.push(text));
	const zeroMs = clock.now();
	const task = runner.run('check the disk', {on: [event], ...schedule}, async () => {
		startsMs.push(clock.now() - zeroMs);
		await job(clock);
	});
	return {clock, event, log, startsMs, runner, task};
};

test('a job runs after an event, and at the fallback interval without one', async t => {
	const {clock, event, startsMs} = startTask({atLeastEveryMs: 1000});
	await clock.advance(1300);
	event.emit();
	event.emit();
	t.deepEqual(startsMs, [1000]);
	await clock.advance(1500);
	t.deepEqual(startsMs, [1000, 1300, 2300]);
});

test('events during a run cause one more, after the pause', async t => {
	const schedule = {atLeastEveryMs: Infinity, pauseMs: limitDutyCycle(1 / 4, 1000)};
	const {clock, event, startsMs} = startTask(schedule, async each => sleep(each, 100));
	for (let i = 0; i < 3; i++) {
		event.emit();
		await clock.advance(10);
	}
	await clock.advance(60_000);
	t.deepEqual(startsMs, [0, 400]);
});

test('`runNow` resolves after a run that has begun since the call, and runs no stopped task', async t => {
	const {clock, event, startsMs, task} = startTask({atLeastEveryMs: Infinity, pauseMs: 1000}, async each =>
		sleep(each, 100),
	);
	event.emit();
	await clock.advance(50);
	let isDone = false;
	void task.runNow().then(() => (isDone = true));
	await clock.advance(149);
	t.deepEqual([startsMs, isDone], [[0, 100], false]);
	await clock.advance(1);
	t.true(isDone);
	await task.stop();
	await task.runNow();
	t.is(startsMs.length, 2);
});

test('a failing job is retried with a backoff, and each error is logged once', async t => {
	const errors = ['full', 'full', 'stalled'];
	const {clock, event, log, startsMs, task} = startTask({atLeastEveryMs: 60_000}, () => {
		if (errors.length > 0) throw new Error(errors.shift());
	});
	event.emit();
	await clock.advance(2000);
	t.like(task.report, {runs: 3, lastRunAgeMs: 500, error: 'stalled'});
	await clock.advance(30_000);
	t.deepEqual(startsMs, [0, 500, 1500, 3500]);
	t.deepEqual(log, ['cannot check the disk: full', 'cannot check the disk: stalled']);
	t.is(task.report.error, null);
});

test('stopping waits for the current run, and prevents further ones', async t => {
	const {clock, event, startsMs, runner, task} = startTask({atLeastEveryMs: 1000}, async each =>
		sleep(each, 100),
	);
	await clock.advance(1050);
	event.emit();
	await clock.settled(runner.stop(), 1000);
	t.like(task.report, {isRunning: false, totalDurationMs: 100});
	task.wake();
	await clock.advance(5000);
	t.deepEqual(startsMs, [1000]);
	t.is(runner.tasks.size, 0);
});
