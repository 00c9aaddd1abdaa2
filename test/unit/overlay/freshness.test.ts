/** What the kernel may keep before and after somebody gets a lock. */
import test from 'ava';
import {createFreshnessCells, Freshness} from '../../../src/overlay/caches/freshness.ts';

const ALL = [1, 7, 9];

const setUp = (shared = true, startMs = 1000) => {
	const clock = {ms: startMs};
	const dropped: number[] = [];
	const state = {shared};
	const parts = {
		isShared: () => state.shared,
		nodes: () => ALL,
		drop: (nodeid: number) => dropped.push(nodeid) > 0,
	};
	const buffer = createFreshnessCells();
	/** Another thread's view. */
	const thread = (): Freshness => new Freshness(buffer, parts, () => clock.ms | 0);
	return {clock, dropped, state, parts, thread, freshness: thread()};
};

test('a lock drops what was told since the lock before', t => {
	const {dropped, freshness} = setUp();
	freshness.begin();
	t.true(freshness.told(5));
	t.true(freshness.told(6));
	freshness.begin();
	freshness.invalidateAfterLock();
	t.deepEqual(dropped, [5, 6]);
	freshness.invalidateAfterLock();
	t.deepEqual(dropped, [5, 6]);
	freshness.begin();
	t.true(freshness.told(6));
	freshness.invalidateAfterLock();
	t.deepEqual(dropped, [5, 6, 6]);
});

test('attributes in the reply to a request that is a lock are dropped by the next lock', t => {
	const {dropped, thread, freshness} = setUp();
	freshness.begin();
	freshness.told(5);
	freshness.invalidateAfterLock();
	dropped.length = 0;
	thread().invalidateAfterLock();
	t.deepEqual(dropped, [5]);
});

test('a drop that comes before the kernel knows the file is repeated by the next lock', t => {
	const {dropped, parts, thread, freshness} = setUp();
	freshness.begin();
	freshness.told(5);
	parts.drop = nodeid => dropped.push(nodeid) > 1;
	for (let lock = 0; lock < 3; lock++) thread().invalidateAfterLock();
	t.deepEqual(dropped, [5, 5]);
});

test('what was asked for before a lock is not kept, whichever thread had it', t => {
	const {thread, freshness} = setUp();
	freshness.begin();
	thread().invalidateAfterLock();
	t.false(freshness.told(5));
	freshness.begin();
	t.true(freshness.told(5));
});

test('after too many notes all files are dropped, then notes count again', t => {
	const {dropped, freshness} = setUp();
	freshness.begin();
	for (let n = 0; n <= 8192; n++) freshness.told(2);
	freshness.begin();
	freshness.invalidateAfterLock();
	t.deepEqual(dropped, ALL);
	freshness.begin();
	freshness.told(3);
	freshness.invalidateAfterLock();
	t.deepEqual(dropped, [...ALL, 3]);
});

test('notes that come while others are dropped, so many that they are written over, drop all', t => {
	const {dropped, parts, thread, freshness} = setUp();
	const other = thread();
	freshness.begin();
	freshness.told(5);
	let once = true;
	parts.drop = nodeid => {
		dropped.push(nodeid);
		if (once) {
			once = false;
			for (let n = 0; n < 8192; n++) other.told(2);
		}
		return true;
	};
	freshness.invalidateAfterLock();
	t.deepEqual(dropped, [5, ...ALL]);
});

test('only an absent name that is looked for again and again is kept', t => {
	const {freshness} = setUp();
	freshness.begin();
	t.is(freshness.absentMs(false, 800), 0);
	t.is(freshness.absentMs(true, 800), 50);
	t.is(freshness.absentMs(true, 0), 0);
});

test('the lock waits until a name that is kept as absent has expired, and none is kept for ten seconds', t => {
	const {clock, freshness} = setUp();
	freshness.begin();
	freshness.absentMs(true, 800);
	const before = performance.now();
	freshness.invalidateAfterLock();
	// The clock of the test stands still: all of it was left.
	t.true(performance.now() - before >= 99);
	freshness.begin();
	t.is(freshness.absentMs(true, 800), 0);
	// More than once: on a busy machine this thread may stand still for as long as the lock would wait.
	const waits = Array.from({length: 5}, () => {
		clock.ms += 10_001;
		freshness.begin();
		t.is(freshness.absentMs(true, 800), 50);
		clock.ms += 100;
		const again = performance.now();
		freshness.invalidateAfterLock();
		return performance.now() - again;
	});
	t.true(Math.min(...waits) < 90, waits.join());
});

test('an absent name that was looked up before a lock is not kept', t => {
	const {clock, thread, freshness} = setUp();
	freshness.begin();
	thread().invalidateAfterLock();
	clock.ms += 10_001;
	t.is(freshness.absentMs(true, 800), 0);
});

test('the servers are asked, and names looked at again, for a while after a lock', t => {
	const {clock, freshness} = setUp(true, 2 ** 31 - 400);
	t.false(
		freshness.mustRevalidateAttributes || freshness.mustRevalidateNames || freshness.dentriesMayBeStale,
	);
	freshness.invalidateAfterLock();
	clock.ms += 150;
	t.true(freshness.mustRevalidateNames);
	clock.ms += 1;
	t.false(freshness.mustRevalidateNames);
	clock.ms += 149;
	t.true(freshness.mustRevalidateAttributes && freshness.dentriesMayBeStale);
	clock.ms += 1;
	t.false(freshness.mustRevalidateAttributes);
	clock.ms += 699;
	t.true(freshness.dentriesMayBeStale);
	clock.ms += 1;
	t.false(freshness.dentriesMayBeStale);
});

test('nothing of that where nobody else can change the files', t => {
	const {dropped, freshness} = setUp(false);
	freshness.begin();
	t.true(freshness.told(5));
	freshness.invalidateAfterLock();
	t.true(freshness.told(5));
	t.deepEqual(dropped, []);
	t.is(freshness.absentMs(false, 800), 800);
	t.false(freshness.dentriesMayBeStale);
});

test('a lock of weeks ago raises no doubts', t => {
	const {clock, thread} = setUp();
	thread().invalidateAfterLock();
	const since = clock.ms | 0;
	clock.ms += 30 * 86_400_000;
	const late = thread();
	t.false(late.dentriesMayBeStale || late.mustRevalidateAttributes || late.mustRevalidateNames);
	t.false(late.lockedSince(clock.ms | 0));
	t.true(late.lockedSince(since));
	const before = clock.ms | 0;
	clock.ms += 61_000;
	late.invalidateAfterLock();
	t.true(late.lockedSince(before));
});

test('after more notes than 31 bits count, a lock drops the attributes of all files', t => {
	const buffer = createFreshnessCells();
	const NOTED = 3;
	new Int32Array(buffer)[NOTED] = (2 ** 31 + 5) | 0;
	const dropped: number[] = [];
	const parts = {
		isShared: () => true,
		nodes: () => ALL,
		drop: (nodeid: number) => dropped.push(nodeid) > 0,
	};
	new Freshness(buffer, parts, () => 1000).invalidateAfterLock();
	t.deepEqual(dropped, ALL);
});
