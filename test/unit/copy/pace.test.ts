/** How often the whole tree is compared with the copy. */
import test from 'ava';
import {Pace} from '../../../src/copy/follow.ts';

/** @returns the rest after a look, in whole seconds */
const restS = (passMs: number, nodes: number): number => {
	const pace = new Pace(10_000);
	pace.passed(passMs);
	const nowMs = performance.now();
	pace.looked(nodes);
	return Math.floor((pace.nextLookMs - nowMs) / 10_000) * 10;
};

test('the looks of all nodes take the less of the time the more nodes there are; each looks once an hour at least', t => {
	t.is(restS(5, 50), 10);
	t.is(restS(2000, 3), 20);
	t.is(restS(2000, 50), 2500);
	t.is(restS(20_000, 50), 3600);
});
