/** Missing records are detected; reordered records are not mistaken for a gap. */
import test from 'ava';
import {GapDetector} from '../../../../src/store/journal/gaps.ts';
import {type SegmentItem} from '../../../../src/store/journal/format.ts';
import {makeJournalRecord} from '../../../support/memory-journal.ts';
import {uuidOf} from '../../../support/sets.ts';

test('dates a gap by the last record before it', t => {
	const gaps = new GapDetector();
	const [one, other] = [uuidOf(1), uuidOf(2)];
	const at = (counter: number): SegmentItem => ({
		kind: 'record',
		record: makeJournalRecord(counter, {timeMs: counter * 10}),
	});
	const header = (run: number, cleanly: boolean): SegmentItem => ({
		kind: 'header',
		header: {node: one, run, first: 0, cleanly},
	});
	t.is(gaps.findGap(one, [at(1000), at(1001)]), undefined, 'nothing is known before the first record');
	t.is(gaps.findGap(one, [at(1003), at(1002)]), undefined);
	t.is(gaps.findGap(one, []), undefined);
	t.is(gaps.findGap(other, [at(7)]), undefined, 'nodes are tracked separately');
	t.is(gaps.findGap(one, [at(1004), at(70_000), at(140_000)]), 10_040);
	t.is(gaps.findGap(one, [at(140_001)]), undefined);
	t.is(gaps.findGap(one, [header(1, true), at(300_000)]), undefined, 'a new run after a clean shutdown');
	t.is(gaps.findGap(one, [header(1, true), at(400_000)]), 3_000_000, 'another segment of the same run');
	t.is(gaps.findGap(one, [header(2, false), at(500_000)]), 4_000_000, 'a new run after an unclean shutdown');
});
