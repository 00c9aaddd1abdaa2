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

test('writers wait until the new set is in use, and no longer than was said', t => {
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

test('the old set works again after it was cut off: the change was undone, whoever was told', t => {
	const {switching} = begun();
	switching.looked(cutOff);
	switching.looked({kind: 'silent'});
	t.true(switching.underWay);
	// Told again, as a server is: that the mount was cut off still counts.
	switching.begin('a change', next, 30_000);
	switching.looked(agreed);
	t.is(switching.why, undefined);
});

test('a server that is told that the change is undone waits until its mount is connected again, some seconds at most', t => {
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

test('a change that nobody carries out in two rounds of discovery is over when the mount in use is right', t => {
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
	// Nothing to wait for: nothing happens.
	switching.undone();
	switching.heard([]);
	switching.looked(cutOff);
	t.is(switching.why, undefined);
});
