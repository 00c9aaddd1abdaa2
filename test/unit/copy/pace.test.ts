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

test('all nodes together keep the bricks busy with a large tree for half of the time at most', t => {
	t.is(restS(10, 50), 10);
	t.is(restS(2000, 3), 20);
	t.is(restS(2000, 50), 200);
});
