/** Runs the monitor on the indices of a scratch directory, in simulated time. */
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {INDEX_NAMES, INDICES_DIRECTORY} from '../../../../src/gluster/brick-tree.ts';
import {Activity, QUIET_AFTER_MS} from '../../../../src/repair/activity.ts';
import {HealIndexMonitor} from '../../../../src/repair/brick-health/heal-index-monitor.ts';
import {times} from '../../../../src/system/times.ts';
import {TaskRunner} from '../../../../src/system/util/tasks.ts';
import {FakeClock} from '../../../support/fake-clock.ts';
import {until} from '../../../support/scratch-mirror.ts';

const GFID = '11111111-2222-4333-8444-555555555555';
const STEP_MS = 1000;

const startMonitor = (t: ExecutionContext) => {
	const brick = fs.mkdtempSync(join(tmpdir(), 'hekafs-index-'));
	const indices = join(brick, INDICES_DIRECTORY);
	for (const name of INDEX_NAMES) fs.mkdirSync(join(indices, name), {recursive: true});
	const clock = new FakeClock();
	const activity = new Activity({isIdle: false, ports: clock});
	let sweeps = 0;
	const monitor = new HealIndexMonitor({
		activity,
		getDirectory: () => brick,
		async requestSweep() {
			sweeps++;
			return Promise.resolve();
		},
	});
	const logged: string[] = [];
	const task = monitor.start(new TaskRunner(clock, text => logged.push(text)));
	t.teardown(async () => {
		await task.stop();
		fs.rmSync(brick, {recursive: true});
	});
	const countSweeps = async (ms: number): Promise<number> => {
		sweeps = 0;
		for (let passedMs = 0; passedMs < ms; passedMs += STEP_MS) {
			await clock.advance(STEP_MS);
			await until('the run has ended', () => !task.report.isRunning);
		}
		return sweeps;
	};
	return {indices, activity, monitor, logged, countSweeps};
};

for (const name of INDEX_NAMES)
	test(`sweeps stop in a quiet period, and resume for an entry in the index ${name}`, async t => {
		const {indices, activity, monitor, logged, countSweeps} = startMonitor(t);
		t.is(await countSweeps(2 * times.sweepMs), 2);
		t.is(await countSweeps(2 * times.fallbackMs), 0);
		t.true(monitor.isEmpty);
		fs.writeFileSync(join(indices, name, GFID), '');
		await until('the entry is noticed', () => !activity.isQuiet);
		t.false(monitor.isEmpty);
		t.is(await countSweeps(times.sweepMs - STEP_MS), 0, 'a write in progress is not disturbed');
		t.is(await countSweeps(STEP_MS), 1);
		for (let i = 0; i < QUIET_AFTER_MS / STEP_MS; i++)
			t.true((await countSweeps(times.sweepMs)) > 0, 'sweeps continue while the entry exists');
		t.deepEqual(logged, []);
	});

test('sweeps continue in a quiet period if the indices cannot be watched', async t => {
	const {indices, monitor, logged, countSweeps} = startMonitor(t);
	fs.rmSync(indices, {recursive: true});
	await countSweeps(times.fallbackMs);
	t.true((await countSweeps(times.sweepMs)) > 0);
	t.false(monitor.isEmpty);
	t.is(logged.length, 1);
});
