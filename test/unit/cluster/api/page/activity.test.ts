/** The changes and the health of the last hour. */
import test from 'ava';
import {ActivityRecorder} from '../../../../../src/cluster/api/page/activity.ts';

const at = (minute: number): number => Date.UTC(2026, 0, 2, 3, minute, 30);

/** Returns the minutes with changes, as pairs of position and count. */
const listChanges = (activity: ActivityRecorder, minute: number): number[][] =>
	activity.list(at(minute)).flatMap(({changes}, i) => (changes === 0 ? [] : [[i, changes]]));

/** Returns the initial of each minute's health, or a dash. */
const formatHealth = (activity: ActivityRecorder, minute: number): string =>
	activity
		.list(at(minute))
		.map(({health}) => health?.[0] ?? '-')
		.join('');

test('counts changes in any order, ignores old ones, and counts future ones as current', t => {
	const activity = new ActivityRecorder();
	for (const minute of [60, 1, 0, 500, -60]) activity.addChange(at(minute), at(60));
	t.deepEqual(listChanges(activity, 60), [
		[0, 1],
		[59, 2],
	]);
	t.deepEqual(listChanges(activity, 61), [[58, 2]]);
	t.deepEqual(listChanges(activity, 120), []);
});

test('keeps the worst health of a minute, and extends the last one over minutes without a record', t => {
	const activity = new ActivityRecorder();
	activity.recordHealth('healthy', at(0));
	activity.recordHealth('refusing', at(2));
	activity.recordHealth('degraded', at(2));
	activity.recordHealth('healthy', at(4));
	t.is(formatHealth(activity, 6), 'hhrddhh'.padStart(60, '-'));
	t.is(formatHealth(activity, 100_000), 'h'.repeat(60));
});

test('shows nothing from the future after the clock is set back', t => {
	const activity = new ActivityRecorder();
	activity.recordHealth('refusing', at(600));
	activity.addChange(at(600), at(600));
	activity.recordHealth('healthy', at(0));
	t.is(formatHealth(activity, 1), 'hh'.padStart(60, '-'));
	t.deepEqual(listChanges(activity, 1), []);
});
