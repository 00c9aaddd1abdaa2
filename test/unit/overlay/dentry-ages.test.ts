/** Which lookups make the overlay ask the servers. */
import test from 'ava';
import {createInodeBuffer, FIRST_NODEID} from '../../../src/overlay/tables/inode-layout.ts';
import {TOGETHER_MS, DentryAges} from '../../../src/overlay/caches/dentry-ages.ts';

const VALID_MS = 800;
const [ONE, OTHER] = [4711, 4712];

/** Two threads of the overlay, with times from `startMs` on. */
const setUp = (startMs = 5000) => {
	const nodes = createInodeBuffer(128);
	const [telling, asking] = [new DentryAges(nodes, VALID_MS), new DentryAges(nodes, VALID_MS)];
	return {
		tell: (ms: number, thread: number | undefined) => telling.add(FIRST_NODEID, (startMs + ms) | 0, thread),
		isDoubted: (ms: number, thread: number) => asking.isDoubted(FIRST_NODEID, (startMs + ms) | 0, thread),
	};
};

test('a lookup is a doubt while the dentry is valid, also when the clock wraps', t => {
	for (const startMs of [5000, 2 ** 31 - 100]) {
		const {tell, isDoubted} = setUp(startMs);
		tell(0, ONE);
		t.true(isDoubted(0, ONE));
		t.true(isDoubted(VALID_MS - 1, OTHER));
		t.false(isDoubted(VALID_MS, ONE));
	}
});

test('threads that find a dentry expired together have no doubt, and do not prolong that time', t => {
	const {tell, isDoubted} = setUp();
	tell(0, ONE);
	t.false(isDoubted(TOGETHER_MS - 1, OTHER));
	tell(TOGETHER_MS - 1, OTHER);
	t.true(isDoubted(TOGETHER_MS - 1, ONE));
	t.true(isDoubted(TOGETHER_MS, OTHER + 1));
});

test('after a name that was made, or told while it was valid, every lookup is a doubt', t => {
	const {tell, isDoubted} = setUp();
	tell(0, undefined);
	t.true(isDoubted(1, OTHER));
	tell(VALID_MS, ONE);
	tell(VALID_MS + TOGETHER_MS, ONE);
	t.true(isDoubted(VALID_MS + TOGETHER_MS + 1, OTHER));
});
