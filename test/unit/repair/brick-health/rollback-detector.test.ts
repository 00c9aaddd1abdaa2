import test from 'ava';
import {type ControllerState} from '../../../../src/heal/controller-state.ts';
import {parseReport} from '../../../../src/membership/report.ts';
import {
	RollbackDetector,
	type RollbackDetectorOptions,
} from '../../../../src/repair/brick-health/rollback-detector.ts';
import {encodeBytes, makeNodeReport, setOf, uuidOf} from '../../../support/sets.ts';

test('records and reports only its own stamp and the stamps of current servers', async t => {
	const set = setOf(70, [1, 2]);
	const clocks = Array.from({length: 40}, (_, i) => ({server: uuidOf(i + 1), epoch: i + 1, at: 1}));
	const read = parseReport(encodeBytes(makeNodeReport(2, set, {clocks})));
	t.is(read.kind, 'report');
	if (read.kind !== 'report') return;
	const state = {filesystemId: set.filesystemId, set, brick: {directory: '/nowhere'}};
	// The cast: the test provides only the parts of a node that `applyReports` reads.
	const node = {
		state,
		self: uuidOf(40),
		withBrickLock: async (action: () => Promise<void>) => action(),
	} as unknown as ControllerState;
	const store = {readRollbackStamps: () => undefined, writeRollbackStamps: () => undefined};
	// The cast: the test provides only the options that `applyReports` and `getStamps` read.
	const detector = new RollbackDetector({node, store} as unknown as RollbackDetectorOptions);
	await detector.applyReports([read.report]);
	t.deepEqual(
		detector.getStamps()?.map(({server}) => server),
		[1, 2, 40].map(uuidOf),
	);
});

test('accepts rollback stamps only from servers of its own set, whatever a report claims', async t => {
	const set = setOf(2, [1, 2]);
	const state = {filesystemId: set.filesystemId, set, brick: {directory: '/nowhere'}};
	// The cast: the test provides only the parts of a node that `applyReports` reads.
	const node = {state, self: uuidOf(1)} as unknown as ControllerState;
	const detector = new RollbackDetector({
		node,
		store: {readRollbackStamps: () => undefined},
		// The cast: the test provides only the options that `applyReports` reads.
	} as unknown as RollbackDetectorOptions);
	const clocks = [{server: uuidOf(2), epoch: 2, at: 1}];
	await detector.applyReports([makeNodeReport(3, setOf(2, [1, 2, 3]), {serving: true, clocks})]);
	t.deepEqual(detector.getStamps(), []);
	await detector.applyReports([makeNodeReport(2, set, {clocks})]);
	t.deepEqual(detector.getStamps(), clocks);
});
