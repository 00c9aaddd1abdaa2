/** How often the whole tree is compared with the copy. */
import test from 'ava';
import {ScanPace} from '../../../src/mirror/scan-schedule.ts';

/** @returns the rest after a look, in whole seconds */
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

test('the looks of all nodes take the less of the time the more nodes there are; each looks once an hour at least', t => {
	t.is(restS(5, 50), 10);
	t.is(restS(2000, 3), 20);
	t.is(restS(2000, 50), 2500);
	t.is(restS(20_000, 50), 3600);
});

test('a quick look counts only while the tree has not grown much since', t => {
	t.is(restS(400, 50, {ms: 40, files: 150}), 50);
	t.is(restS(400, 50, {ms: 40, files: 1}), 500);
});

test('an idle node compares its tree more seldom, and still once an hour', t => {
	t.is(restS(5, 4, undefined, 3), 30);
	t.is(restS(200, 50, undefined, 3), 750);
	t.is(restS(2000, 50, undefined, 3), 3600);
});

test('after a long look the next one rests, and a reported change does not', t => {
	const pace = new ScanPace(10_000);
	const nowMs = performance.now();
	pace.passed(1000, 200);
	pace.looked({nodes: 3, slowdown: 1}, nowMs - 1000);
	t.false(pace.isResting);
	pace.soon();
	t.true(pace.nextLookMs >= nowMs + 500);
});
