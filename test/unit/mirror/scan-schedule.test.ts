/** How often the whole tree is scanned. */
import test from 'ava';
import {ScanPace} from '../../../src/mirror/scan-schedule.ts';

/** Returns the interval after a full scan in seconds, rounded down to a multiple of ten. */
const restS = (
	passMs: number,
	nodes: number,
	earlier?: {ms: number; files: number},
	slowdown = 1,
): number => {
	const pace = new ScanPace(10_000);
	if (earlier !== undefined) pace.passed(earlier.ms, earlier.files);
	pace.passed(passMs, 200);
	const nowMs = performance.now();
	pace.looked({nodes, slowdown}, nowMs);
	return Math.floor((pace.nextLookMs - nowMs) / 10_000) * 10;
};

test('scans less often in a larger cluster, but at least once an hour', t => {
	t.is(restS(5, 50), 10);
	t.is(restS(2000, 3), 20);
	t.is(restS(2000, 50), 2500);
	t.is(restS(20_000, 50), 3600);
});

test('discards a fast pass once the tree has grown substantially', t => {
	t.is(restS(400, 50, {ms: 40, files: 150}), 50);
	t.is(restS(400, 50, {ms: 40, files: 1}), 500);
});

test('scans less often on an idle node, but at least once an hour', t => {
	t.is(restS(5, 4, undefined, 3), 30);
	t.is(restS(200, 50, undefined, 3), 750);
	t.is(restS(2000, 50, undefined, 3), 3600);
});

test('delays the next full scan after a long one, but not reported changes', t => {
	const pace = new ScanPace(10_000);
	const nowMs = performance.now();
	pace.passed(1000, 200);
	pace.looked({nodes: 3, slowdown: 1}, nowMs - 1000);
	t.false(pace.isResting);
	pace.soon();
	t.true(pace.nextLookMs >= nowMs + 500);
});
