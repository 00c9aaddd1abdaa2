/** How often the whole tree is scanned. */
import test from 'ava';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {ScanSchedule} from '../../../../src/store/mirror/scan-schedule.ts';
import {FakeClock} from '../../../support/fake-clock.ts';

const clock = new FakeClock();

/** Returns the interval after a full scan in seconds, rounded down to a multiple of ten. */
const getIntervalS = (
	passMs: number,
	nodes: number,
	earlier?: {ms: number; files: number},
	slowdown = 1,
): number => {
	const schedule = new ScanSchedule(clock, 10_000);
	if (earlier !== undefined) schedule.recordPass(earlier.ms, earlier.files);
	schedule.recordPass(passMs, 200);
	const nowMs = clock.now();
	schedule.recordScan({nodes, slowdown}, nowMs);
	return Math.floor((schedule.nextScanMs - nowMs) / 10_000) * 10;
};

test('scans less often in a larger cluster, but at least once an hour', t => {
	t.is(getIntervalS(5, 50), 10);
	t.is(getIntervalS(2000, 3), 20);
	t.is(getIntervalS(2000, 50), 2500);
	t.is(getIntervalS(20_000, 50), 3600);
});

test('discards a fast pass once the tree has grown substantially', t => {
	t.is(getIntervalS(400, 50, {ms: 40, files: 150}), 50);
	t.is(getIntervalS(400, 50, {ms: 40, files: 1}), 500);
});

test('scans less often on an idle node, but at least once an hour', t => {
	t.is(getIntervalS(5, 4, undefined, 3), 30);
	t.is(getIntervalS(200, 50, undefined, 3), 750);
	t.is(getIntervalS(2000, 50, undefined, 3), 3600);
});

test('delays the next full scan after a long one, but not reported changes', t => {
	const schedule = new ScanSchedule(clock, 10_000);
	const nowMs = clock.now();
	schedule.recordPass(1000, 200);
	schedule.recordScan({nodes: 3, slowdown: 1}, nowMs - 1000);
	t.is(schedule.cooldownUntilMs, 0);
	schedule.scanSoon();
	t.true(schedule.nextScanMs >= nowMs + 500);
});

test('yields to a remote burst for seconds, unless a reader waits', t => {
	const schedule = new ScanSchedule(clock, 10_000);
	schedule.startCooldown(clock.now() - 1000);
	t.true(schedule.getApplyTimeMs(1, 'awaited') <= clock.now());
	t.true(schedule.getApplyTimeMs(1, 'remote') > schedule.cooldownUntilMs + 2000);
	schedule.recordFailure();
	t.true(schedule.getApplyTimeMs(1, 'awaited') > clock.now(), 'a failure is not retried at once');
});

test('combines the versions of a file that another node keeps rewriting', t => {
	const schedule = new ScanSchedule(clock, 10_000);
	const startMs = clock.now();
	for (let i = 0; i < 2; i++) schedule.startCooldown(clock.now(), [assumeBytePath('status')]);
	t.true(schedule.getApplyTimeMs(1, 'remote') >= startMs + 3000);
});
