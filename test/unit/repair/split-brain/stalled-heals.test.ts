import test from 'ava';
import {STALLED_AFTER_MS, StalledHeals} from '../../../../src/repair/split-brain/repair-schedule.ts';

test('ignores a falling heal count, and checks a stalled one with backoff', t => {
	const heals = new StalledHeals();
	t.false(heals.update(9, 0));
	t.false(heals.update(3, 5000));
	t.false(heals.update(7, 9000));
	t.false(heals.update(3, 5000 + STALLED_AFTER_MS - 1));
	t.true(heals.update(4, 5000 + STALLED_AFTER_MS));
	heals.recordCheck(false);
	t.false(heals.update(3, 20_000));
	t.false(heals.update(3, 20_000 + STALLED_AFTER_MS));
	t.true(heals.update(3, 20_000 + 2 * STALLED_AFTER_MS));
	heals.recordCheck(true);
	t.false(heals.update(3, 50_000));
	t.true(heals.update(3, 50_000 + STALLED_AFTER_MS));
	t.false(heals.update(undefined, 70_000), 'a server is down');
	t.false(heals.update(3, 70_000));
	t.false(heals.update(0, 100_000));
	t.false(heals.update(3, 100_000));
});
