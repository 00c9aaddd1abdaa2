/** Tests the choice of the read source for each probe result. */
import test from 'ava';
import {FAILURE_TOLERATED_MS, type Look} from '../../../src/heal/probe.ts';
import {type ReadFacts, ANSWER_COUNTS_MS, BETTER_WAITS_MS, readsFrom} from '../../../src/heal/read-source.ts';
import {setOf, uuidOf} from '../../support/sample-set.ts';

const LATE_MS = 60_000;
const SET = setOf(3, 1, 2, 3);
const facts: ReadFacts = {
	look: undefined,
	switching: false,
	runningForMs: LATE_MS,
	mountFailed: false,
	answeredMsAgo: undefined,
	silentForMs: 2000,
	complete: true,
	ownServer: undefined,
};

test('falls back to the mirror for an unavailable mount, after a bounded wait during a change', t => {
	t.is(readsFrom({...facts, look: {kind: 'local'}}), 'mount');
	t.is(readsFrom({...facts, look: {kind: 'silent'}}), 'copy');
	t.is(readsFrom({...facts, look: {kind: 'failed'} as Look}), 'copy');
	t.is(readsFrom({...facts, look: {kind: 'failed'} as Look, switching: true}), 'mount');
	const long = {...facts, silentForMs: BETTER_WAITS_MS};
	t.is(readsFrom({...long, look: {kind: 'failed'} as Look, switching: true}), 'copy');
});

test('stays on a mount that has just served a write, even if the last probe timed out', t => {
	const answered = {...facts, answeredMsAgo: 10};
	t.is(readsFrom({...answered, look: {kind: 'silent'}}), 'mount');
	t.is(readsFrom({...answered, answeredMsAgo: ANSWER_COUNTS_MS, look: {kind: 'silent'}}), 'copy');
	t.is(readsFrom({...answered, look: {kind: 'failed'} as Look}), 'copy');
});

test('waits for the mount before using a mirror that lacks local writes', t => {
	const lacking = {...facts, complete: false};
	t.is(readsFrom({...lacking, look: {kind: 'silent'}}), 'mount');
	t.is(readsFrom({...lacking, silentForMs: BETTER_WAITS_MS, look: {kind: 'silent'}}), 'copy');
	// A failing mount is waited for only if the failure is usually transient.
	const failed = {
		kind: 'failed',
		problem: 'ENOTCONN',
		set: SET,
		reachable: new Set([uuidOf(1), uuidOf(2)]),
	} as const;
	t.is(readsFrom({...lacking, look: failed}), 'mount');
	t.is(readsFrom({...facts, look: failed}), 'copy');
	t.is(readsFrom({...lacking, look: {...failed, reachable: new Set([uuidOf(2)])}}), 'copy');
	t.is(
		readsFrom({...lacking, ownServer: uuidOf(1), look: {...failed, reachable: new Set([uuidOf(2)])}}),
		'mount',
	);
	t.is(readsFrom({...lacking, silentForMs: FAILURE_TOLERATED_MS, look: failed}), 'copy');
});

test('uses the mirror at startup once mounting fails or takes several seconds', t => {
	t.is(readsFrom({...facts, look: undefined, runningForMs: 100}), 'mount');
	t.is(readsFrom({...facts, look: undefined, runningForMs: 100, mountFailed: true}), 'copy');
	t.is(readsFrom({...facts, look: undefined}), 'copy');
});
