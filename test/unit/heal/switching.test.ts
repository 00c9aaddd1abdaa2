import test from 'ava';
import {type Look} from '../../../src/heal/probe.ts';
import {Switching} from '../../../src/heal/reconfigure/switching.ts';
import {setIdOf} from '../../../src/membership/server-set.ts';
import {generationOf, markerRead, recordOf, setOf, uuids} from '../../support/sets.ts';

const mounted = setOf(2, [1, 2]);
const next = setIdOf(setOf(3, [1, 2, 3]));
const agreed: Look = {
	kind: 'seen',
	view: {
		generation: generationOf(1),
		mounted,
		up: uuids(1, 2),
		record: {kind: 'record', record: recordOf(mounted)},
		markers: [1, 2].map(n => markerRead(n)),
	},
};
const cutOff: Look = {kind: 'failed', problem: 'ENOTCONN', set: mounted, reachable: uuids(1, 2)};

const begun = () => {
	const clock = {ms: 0};
	const switching = new Switching({now: () => clock.ms});
	switching.begin('a change', next, 30_000);
	return {clock, switching};
};

test('makes writers wait until the switchover or the time limit', t => {
	const {clock, switching} = begun();
	switching.looked(agreed);
	t.is(switching.why, 'a change', 'before the fence the old set still works');
	t.true(switching.underWay);
	clock.ms = 29_999;
	t.is(switching.why, 'a change');
	clock.ms = 30_000;
	t.is(switching.why, undefined);
	t.false(switching.underWay);

	switching.begin('a change', next, 30_000);
	switching.end();
	t.is(switching.why, undefined);
});

test('infers a rollback when the old set works again after the fence', t => {
	const {switching} = begun();
	switching.looked(cutOff);
	switching.looked({kind: 'silent'});
	t.true(switching.underWay);
	// A server is notified twice, which must not erase that the mount was fenced.
	switching.begin('a change', next, 30_000);
	switching.looked(agreed);
	t.is(switching.why, undefined);
});

test('waits a bounded time for the mount to reconnect after a rollback', t => {
	const {clock, switching} = begun();
	switching.undone();
	t.is(switching.why, 'a change');
	t.false(switching.underWay);
	clock.ms = 10_000;
	t.is(switching.why, undefined);

	switching.begin('a change', next, 30_000);
	switching.undone();
	switching.looked(agreed);
	t.is(switching.why, undefined);
});

test('ends a change that is unreported for two rounds once the current mount is verified', t => {
	const {switching} = begun();
	switching.heard([]);
	switching.heard([next]);
	switching.heard([]);
	t.true(switching.underWay);
	switching.heard([]);
	t.false(switching.underWay);
	t.is(switching.why, 'a change', 'others may complete it');
	switching.looked(agreed);
	t.is(switching.why, undefined);
	// Without a change, these calls have no effect.
	switching.undone();
	switching.heard([]);
	switching.looked(cutOff);
	t.is(switching.why, undefined);
});
