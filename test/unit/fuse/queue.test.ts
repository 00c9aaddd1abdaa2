/** Tests how a full request queue distinguishes progress from a stall. */
import test from 'ava';
import {createQueueBuffers, RequestQueue} from '../../../src/fuse/queue.ts';
import {OPCODE} from '../../../src/fuse/wire/abi.ts';

test('reports progress only after a request is dequeued', t => {
	const queue = new RequestQueue(createQueueBuffers(2, 0, 64));
	const push = (): boolean => queue.push(Buffer.alloc(8), 8, OPCODE.LOOKUP, 1, 0, 0);
	t.deepEqual([push(), push(), push()], [true, true, false]);
	const {dequeueCount} = queue;
	t.false(queue.waitForProgress(dequeueCount));
	t.is(queue.pop(Buffer.alloc(64))?.length, 8);
	t.true(queue.waitForProgress(dequeueCount));
	t.true(push());
});
