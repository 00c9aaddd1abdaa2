import test from 'ava';
import {Activity, QUIET_AFTER_MS, QUIET_INTERVAL_MS} from '../../../src/repair/activity.ts';
import {TaskRunner} from '../../../src/system/util/tasks.ts';
import {FakeClock} from '../../support/fake-clock.ts';

const ACTIVE_MS = 1000;

test('a monitor slows down in a quiet period, and runs at once when activity resumes', async t => {
	const clock = new FakeClock();
	const activity = new Activity({isIdle: false, ports: clock});
	let runs = 0;
	new TaskRunner(clock, t.fail).run('count', activity.schedule(ACTIVE_MS), () => runs++);
	const countRuns = async (ms: number): Promise<number> => {
		runs = 0;
		await clock.advance(ms);
		return runs;
	};
	t.is(await countRuns(QUIET_AFTER_MS), QUIET_AFTER_MS / ACTIVE_MS);
	t.is(await countRuns(10 * QUIET_INTERVAL_MS), 10);
	activity.record();
	t.is(await countRuns(0), 1);
	activity.record();
	t.is(await countRuns(0), 0, 'further activity causes no extra run');
	t.is(await countRuns(5 * ACTIVE_MS), 5);
});

test('the monitors of an idle client share one wake-up, also during activity', t => {
	const activity = new Activity({isIdle: true, ports: new FakeClock()});
	t.deepEqual(
		[200, 2000, 10_000].map(ms => activity.scaleInterval(ms)),
		[3000, 3000, 9000],
	);
});
