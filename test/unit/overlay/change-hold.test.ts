/** A hold lets open files be finished, and ends without the main thread. */
import test from 'ava';
import {CHANGE_STEP, ChangeHold, createHoldBuffer} from '../../../src/overlay/tables/change-hold.ts';
import {realClock, sleep} from '../../../src/system/util/wait.ts';

const LONG_MS = 59_000;

test('lets a file that was just opened be finished, and does not wait for an older handle', async t => {
	const hold = new ChangeHold(createHoldBuffer());
	const writers = [{fh: 1}, {fh: 2}];
	hold.markBegun(2);
	const held = hold.begin(LONG_MS, () => writers);
	t.is(await Promise.race([held, sleep(realClock, 20)]), undefined);
	hold.run(CHANGE_STEP.continue, () => writers.pop());
	t.true(await held);
	hold.end();
	t.true(hold.run(CHANGE_STEP.begin, () => true));
});

test('a change waits until the hold expires, although nothing ends it', async t => {
	const hold = new ChangeHold(createHoldBuffer());
	const startMs = performance.now();
	await hold.begin(100, () => []);
	t.true(hold.run(CHANGE_STEP.begin, () => performance.now()) - startMs > 90);
});
