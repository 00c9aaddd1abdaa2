import test from 'ava';
import {type ProbeResult} from '../../../src/heal/probe.ts';
import {SwitchoverTracker} from '../../../src/heal/reconfigure/switching.ts';
import {computeSetId} from '../../../src/membership/server-set.ts';
import {generationOf, markerRead, makeSetRecord, setOf, uuids} from '../../support/sets.ts';

const mounted = setOf(2, [1, 2]);
const next = computeSetId(setOf(3, [1, 2, 3]));
const agreed: ProbeResult = {
	kind: 'seen',
	view: {
		generation: generationOf(1),
		mounted,
		up: uuids(1, 2),
		record: {kind: 'record', record: makeSetRecord(mounted)},
		markers: [1, 2].map(n => markerRead(n)),
	},
};
const fenced: ProbeResult = {kind: 'failed', problem: 'ENOTCONN', set: mounted, reachable: uuids(1, 2)};

const beginChange = () => {
	const clock = {ms: 0};
	const switching = new SwitchoverTracker({now: () => clock.ms});
	switching.begin('a change', next, 30_000);
	return {clock, switching};
};

test('makes writers wait until the switchover or the time limit', t => {
	const {clock, switching} = beginChange();
	switching.recordProbe(agreed);
	t.is(switching.why, 'a change', 'before the fence the old set still works');
	t.true(switching.inProgress);
	clock.ms = 29_999;
	t.is(switching.why, 'a change');
	clock.ms = 30_000;
	t.is(switching.why, undefined);
	t.false(switching.inProgress);

	switching.begin('a change', next, 30_000);
	switching.end();
	t.is(switching.why, undefined);
});

test('infers a rollback when the old set works again after the fence', t => {
	const {switching} = beginChange();
	switching.recordProbe(fenced);
	switching.recordProbe({kind: 'silent'});
	t.true(switching.inProgress);
	// A server is notified twice, which must not erase that the mount was fenced.
	switching.begin('a change', next, 30_000);
	switching.recordProbe(agreed);
	t.is(switching.why, undefined);
});

test('waits a bounded time for the mount to reconnect after a rollback', t => {
	const {clock, switching} = beginChange();
	switching.markAbandoned();
	t.is(switching.why, 'a change');
	t.false(switching.inProgress);
	clock.ms = 10_000;
	t.is(switching.why, undefined);

	switching.begin('a change', next, 30_000);
	switching.markAbandoned();
	switching.recordProbe(agreed);
	t.is(switching.why, undefined);
});

test('ends a change that is unreported for two rounds once the current mount is verified', t => {
	const {switching} = beginChange();
	switching.recordDiscovery([]);
	switching.recordDiscovery([next]);
	switching.recordDiscovery([]);
	t.true(switching.inProgress);
	switching.recordDiscovery([]);
	t.false(switching.inProgress);
	t.is(switching.why, 'a change', 'others may complete it');
	switching.recordProbe(agreed);
	t.is(switching.why, undefined);
	// Without a change, these calls have no effect.
	switching.markAbandoned();
	switching.recordDiscovery([]);
	switching.recordProbe(fenced);
	t.is(switching.why, undefined);
});
