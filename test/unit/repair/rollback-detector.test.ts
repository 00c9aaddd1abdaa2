import test from 'ava';
import {type Node} from '../../../src/heal/controller-state.ts';
import {parseReport} from '../../../src/membership/report.ts';
import {BrickAges, type BrickAgesOptions} from '../../../src/repair/rollback-detector.ts';
import {bytesOf, reportOf, setOf, uuidOf} from '../../support/sets.ts';

test('records and reports only its own stamp and those of current servers', t => {
	const set = setOf(70, [1, 2]);
	const clocks = Array.from({length: 40}, (_, i) => ({server: uuidOf(i + 1), epoch: i + 1, at: 1}));
	const read = parseReport(bytesOf(reportOf(2, set, {clocks})));
	t.is(read.kind, 'report');
	if (read.kind !== 'report') return;
	const state = {filesystemId: set.filesystemId, set, brick: {directory: '/nowhere'}};
	// The cast: the test provides only the parts of a node that `applyReports` reads.
	const node = {state, self: uuidOf(40)} as unknown as Node;
	const store = {readBrickClocks: () => undefined, writeBrickClocks: () => undefined};
	const ages = new BrickAges({node, store} as unknown as BrickAgesOptions);
	ages.learn([read.report]);
	t.deepEqual(
		ages.told()?.map(({server}) => server),
		[1, 2, 40].map(uuidOf),
	);
});

test('accepts rollback stamps only from servers of its own set, whatever a report claims', t => {
	const set = setOf(2, [1, 2]);
	const state = {filesystemId: set.filesystemId, set, brick: {directory: '/nowhere'}};
	// The cast: the test provides only the parts of a node that `applyReports` reads.
	const node = {state, self: uuidOf(1)} as unknown as Node;
	const ages = new BrickAges({
		node,
		store: {readBrickClocks: () => undefined},
		// The cast: the test provides only the options that `applyReports` reads.
	} as unknown as BrickAgesOptions);
	const clocks = [{server: uuidOf(2), epoch: 2, at: 1}];
	ages.learn([reportOf(3, setOf(2, [1, 2, 3]), {serving: true, clocks})]);
	t.deepEqual(ages.told(), []);
	ages.learn([reportOf(2, set, {clocks})]);
	t.deepEqual(ages.told(), clocks);
});
