/** Names that nothing had a moment ago. */
import test from 'ava';
import {
	ABSENT_KEPT_MS,
	NegativeLookups,
	AGAIN_WITHIN_MS,
	createNotedNames,
	type NameThere,
	SOUGHT_MS,
} from '../../../src/overlay/caches/noted-names.ts';
import {createFreshnessCells, Freshness} from '../../../src/overlay/caches/freshness.ts';

/** Between two looks. */
const STEP_MS = SOUGHT_MS / 2;
const THERE = {parent: 1, reuse: 0, name: Buffer.from('optional')};

const setUp = (shared = true) => {
	const clock = {ms: 5000};
	const buffer = createFreshnessCells();
	const cells = createNotedNames();
	const parts = {isShared: () => shared, nodes: () => [], drop: () => true};
	/** Another thread's view. */
	const thread = (): Freshness => new Freshness(buffer, parts, () => clock.ms);
	const freshness = thread();
	freshness.begin();
	const negativeLookups = new NegativeLookups(cells, freshness);
	return {
		clock,
		thread,
		freshness,
		negativeLookups,
		of: (other: Freshness) => new NegativeLookups(cells, other),
		/** It is looked for until it is remembered. */
		seek: (there: NameThere): void => {
			for (let ms = 0; ms <= SOUGHT_MS; ms += STEP_MS) {
				negativeLookups.add(there);
				clock.ms += STEP_MS;
			}
			clock.ms -= STEP_MS;
		},
	};
};

test('an absent name is remembered for a moment, in its directory only', t => {
	const {clock, negativeLookups, seek} = setUp();
	t.false(negativeLookups.has(THERE));
	seek(THERE);
	t.true(negativeLookups.has(THERE));
	t.false(negativeLookups.has({...THERE, parent: 2}));
	t.false(negativeLookups.has({...THERE, reuse: 1}), 'another directory has the number now');
	t.false(negativeLookups.has({...THERE, name: Buffer.from('other')}));
	clock.ms += ABSENT_KEPT_MS;
	t.false(negativeLookups.has(THERE));
	t.true(negativeLookups.add(THERE), 'it still is looked for');
});

test('the time for which a name was remembered is no pause in the looks for it', t => {
	const {clock, negativeLookups, seek} = setUp();
	seek(THERE);
	clock.ms += ABSENT_KEPT_MS + AGAIN_WITHIN_MS - 1;
	t.true(negativeLookups.add(THERE));
	clock.ms += ABSENT_KEPT_MS + AGAIN_WITHIN_MS;
	t.false(negativeLookups.add(THERE));
});

test('only a name that is looked for again and again is remembered', t => {
	const {clock, negativeLookups} = setUp();
	for (let n = 0; n < 100; n++) t.false(negativeLookups.add(THERE), 'a hundred times in a moment');
	for (let n = 0; n < 10; n++) {
		clock.ms += SOUGHT_MS;
		t.false(negativeLookups.add(THERE), 'now and then');
	}
	clock.ms += STEP_MS;
	t.false(negativeLookups.add(THERE));
	clock.ms += SOUGHT_MS - STEP_MS;
	t.true(negativeLookups.add(THERE));
});

test('nothing is remembered beyond a lock or a new name, whichever thread it came from', t => {
	for (const happens of ['invalidateAfterLock', 'nameMade'] as const) {
		const {thread, freshness, negativeLookups, seek} = setUp();
		seek(THERE);
		thread()[happens]();
		t.false(negativeLookups.has(THERE), happens);
		t.false(negativeLookups.add(THERE), `${happens}, asked before`);
		freshness.begin();
		t.true(negativeLookups.add(THERE));
	}
});

test('of a local directory nothing is remembered: it answers as quickly itself', t => {
	const {negativeLookups, seek} = setUp(false);
	seek(THERE);
	t.false(negativeLookups.has(THERE));
});

test('what one thread was told all threads know', t => {
	const {thread, seek, of} = setUp();
	seek(THERE);
	t.true(of(thread()).has(THERE));
});

test('a hundred names that are looked for in turn are all remembered', t => {
	const {clock, negativeLookups} = setUp();
	const names = Array.from({length: 100}, (_, n) => ({...THERE, name: Buffer.from(`absent${n}`)}));
	for (let ms = 0; ms <= SOUGHT_MS; ms += STEP_MS) {
		clock.ms += STEP_MS;
		for (const there of names) negativeLookups.add(there);
	}
	t.is(names.filter(there => negativeLookups.has(there)).length, names.length);
});

test('a name is never taken for another one, however many there are', t => {
	const {negativeLookups, seek} = setUp();
	const names = Array.from({length: 5000}, (_, n) => Buffer.from(`name-${n}`));
	for (const name of names) {
		t.false(negativeLookups.has({...THERE, name}));
		seek({...THERE, name});
		t.true(negativeLookups.has({...THERE, name}));
	}
	const long = Buffer.alloc(65, 'x');
	seek({...THERE, name: long});
	t.false(negativeLookups.has({...THERE, name: long}), 'too long to be remembered');
	t.false(negativeLookups.has({...THERE, name: long.subarray(0, 64)}));
});

test('a name that was absent weeks ago is asked for', t => {
	const {clock, negativeLookups, seek} = setUp();
	seek(THERE);
	t.true(negativeLookups.has(THERE));
	for (const days of [25, 40]) {
		clock.ms += days * 86_400_000;
		t.false(negativeLookups.has(THERE), `${days} days`);
		clock.ms -= days * 86_400_000;
	}
});
