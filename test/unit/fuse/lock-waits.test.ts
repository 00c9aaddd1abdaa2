import {mock} from 'node:test';
import test from 'ava';
import {ControlBlock, createControlBuffer} from '../../../src/fuse/control.ts';
import {createLockWaitBuffers, LockWaits} from '../../../src/fuse/lock-waits.ts';
import {OPCODE} from '../../../src/fuse/wire/abi.ts';
import {Errno} from '../../../src/system/posix/errno.ts';
import {times} from '../../../src/system/times.ts';

const ROOT = 0;
const ALICE = 1000;
/** Negative as a signed 32-bit number. */
const BOB = 0xffff_fffe;

const setUp = () => {
	const buffers = createLockWaitBuffers();
	const waits = new LockWaits(new ControlBlock(createControlBuffer(1)), buffers, 0);
	const uids: number[] = [];
	const evicted: Array<{uid: number; error: number}> = [];
	const park = (id: number): boolean => {
		const memory = Buffer.alloc(88);
		memory.writeUInt32LE(id, 8);
		memory.writeUInt32LE(uids[id]!, 24);
		const request = {memory, length: memory.length, opcode: OPCODE.SETLKW, uniqueLow: id, uniqueHigh: 0};
		return waits.park(request, uids[id]!, 0, (low, _high, error) => evicted.push({uid: uids[low]!, error}));
	};
	return {
		capacity: buffers.parked.slots,
		evicted,
		/** Sends new requests, and returns how many were parked. */
		wait: (uid: number, count = 1): number =>
			Array.from({length: count}, () => park(uids.push(uid) - 1)).filter(Boolean).length,
		/** Runs the poller, and returns its attempts in order. The first `refusals` attempts fail; the others succeed. */
		serve: (refusals: number): Array<{id: number; uid: number}> => {
			const attempts: Array<{id: number; uid: number}> = [];
			const into = Buffer.alloc(256);
			waits.poll(into, () => {
				const id = into.readUInt32LE(8);
				return attempts.push({id, uid: uids[id]!}) > refusals || !park(id);
			});
			return attempts;
		},
	};
};

test('retries each user once per cycle, however many waits another user has', t => {
	const {wait, serve} = setUp();
	wait(ALICE, 3000);
	wait(BOB, 2);
	wait(ROOT);
	const order = serve(9).map(({uid}) => uid);
	t.deepEqual(order.slice(0, 9), [ROOT, ALICE, BOB, ROOT, ALICE, BOB, ROOT, ALICE, BOB]);
});

test("retries all of one user's waits in order", t => {
	const {wait, serve} = setUp();
	wait(ALICE, 3);
	wait(ROOT);
	const attempts = serve(12).filter(({uid}) => uid === ALICE);
	t.deepEqual(
		attempts.map(({id}) => id),
		[0, 1, 2, 0, 1, 2, 0, 1, 2],
	);
});

/**
 * Polls for a request on inode 7 without sleeping, and returns the last of twenty pauses between the attempts, in ms.
 * During each attempt, another worker can close the inode `released`, or park the request as a new one.
 */
const measurePause = (
	waitedMs: number,
	{released, isNew = false}: {released?: number; isNew?: boolean} = {},
): number => {
	const control = new ControlBlock(createControlBuffer(2));
	const buffers = createLockWaitBuffers();
	const [poller, other] = [new LockWaits(control, buffers, 0), new LockWaits(control, buffers, 1)];
	const memory = Buffer.alloc(88);
	memory.writeUInt32LE(7, 16);
	const request = {memory, length: memory.length, opcode: OPCODE.SETLKW, uniqueLow: 1, uniqueHigh: 0};
	const park = (waits: LockWaits): void =>
		void waits.park(request, ROOT, (control.now() - waitedMs) | 0, () => undefined);
	const pauses: number[] = [];
	const {wait} = Atomics;
	const mocked = mock.method(Atomics, 'wait', (array: Int32Array, at: number, value: number, ms: number) => {
		const result = wait(array, at, value, 0);
		if (result === 'timed-out') pauses.push(pauses.pop()! + ms);
		return result;
	});
	park(poller);
	poller.poll(Buffer.alloc(256), () => {
		if (pauses.push(0) > 20) return true;
		park(isNew ? other : poller);
		if (released !== undefined) other.notifyFinished(OPCODE.RELEASE, released);
		return false;
	});
	mocked.mock.restore();
	return Math.floor(pauses.at(-2)! / 10) * 10;
};

test('a long wait for a lock polls rarely, but at once after a release of its file or a new request', t => {
	t.deepEqual(
		[0, 20_000, 3_600_000].map(waitedMs => measurePause(waitedMs)),
		[50, 200, times.lockPollMs],
	);
	t.deepEqual(
		[7, 8].map(nodeid => measurePause(3_600_000, {released: nodeid})),
		[0, times.lockPollMs],
	);
	t.is(measurePause(3_600_000, {isNew: true}), 0);
});

test('a full table evicts from the user with the most waits', t => {
	const {capacity, evicted, wait, serve} = setUp();
	t.is(wait(ALICE, capacity - 1), capacity - 1);
	t.is(wait(BOB), 1);
	t.is(wait(ALICE), 0);
	t.is(wait(ROOT), 1);
	t.deepEqual(evicted, [{uid: ALICE, error: Errno.ENOLCK}]);
	t.is(serve(0).length, capacity, 'every other request is still parked');
});

test('eviction stops at equal shares', t => {
	const {capacity, evicted, wait} = setUp();
	wait(ALICE, capacity - 1);
	wait(ROOT);
	t.is(wait(BOB, capacity / 2 + 5), capacity / 2 - 1);
	t.is(wait(ALICE), 0);
	t.true(evicted.every(({uid}) => uid === ALICE));
});

test('a lock request follows only an earlier RELEASE of its inode, or a request that is leaving the queue', t => {
	const control = new ControlBlock(createControlBuffer(2));
	const begin = (slot: number, unique: number, opcode: number, nodeid: number): boolean => {
		control.prepareSlot(slot);
		control.beginRequest(slot, unique, 0, opcode, 0, 0, {nodeid, fh: 1});
		return control.followsRelease(0);
	};
	t.false(begin(0, 10, OPCODE.SETLK, 7));
	control.prepareSlot(1);
	control.setDequeuing(1, true);
	t.true(control.followsRelease(0));
	t.false(begin(1, 8, OPCODE.READ, 7));
	t.false(begin(1, 8, OPCODE.RELEASE, 6));
	t.false(begin(1, 12, OPCODE.RELEASE, 7));
	t.true(begin(1, 8, OPCODE.RELEASE, 7));
	control.finishRequest(1);
	t.false(control.followsRelease(0));
});
