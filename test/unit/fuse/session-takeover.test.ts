/** Tests the recovery of requests that a killed process had read but not replied to. */
import test from 'ava';
import {createQueueBuffers, RequestQueue} from '../../../src/fuse/queue.ts';
import {takeOverRequests, drainQueue} from '../../../src/fuse/session-takeover.ts';
import {OPCODE} from '../../../src/fuse/wire/abi.ts';
import {RequestBuffer} from '../../../src/fuse/wire/request.ts';
import {Errno} from '../../../src/system/posix/errno.ts';

const NEWEST = 1_000_000n;
const LOCK_WAIT = NEWEST - 100n;
const OLD = 2n;

/** Builds a request with a unique ID, in base64 as in the handover file. */
const request = (number: bigint): string => {
	const buffers = createQueueBuffers(4, 0, 64);
	const message = Buffer.alloc(64);
	message.writeBigUInt64LE(number, 8);
	new RequestQueue(buffers).push(message, 64, 1, Number(number), 0, 0);
	return drainQueue(new RequestQueue(buffers))[0]!;
};

const recover = (hasResend: boolean) => {
	const sent: Buffer[] = [];
	const handover = {
		waiting: [request(LOCK_WAIT)],
		killed: {last: [OLD, NEWEST], released: [{nodeid: 7, fh: 9}]},
	};
	const recovered = takeOverRequests(handover, message => {
		sent.push(Buffer.from(message));
		return hasResend ? message.length : Errno.EINVAL;
	});
	return {recovered, sent, handover};
};

test('relies on the kernel to resend all requests, including lock waits', t => {
	const {recovered, sent} = recover(true);
	t.deepEqual(recovered, []);
	t.deepEqual(sent, [Buffer.from([16, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0])]);
});

test('without RESEND, fails every possibly outstanding request with EIO, except lock waits', t => {
	const {recovered, sent, handover} = recover(false);
	t.deepEqual(recovered.slice(0, -1), handover.waiting);
	const release = new RequestBuffer(4096);
	t.is(release.parse(Buffer.from(recovered.at(-1)!, 'base64').copy(release.memory)), undefined);
	t.deepEqual([release.opcode, release.nodeid, release.fh], [OPCODE.RELEASE, 7, 9]);
	const replies = sent.slice(1);
	const numbers = replies.map(reply => reply.readBigUInt64LE(8));
	t.true(replies.every(reply => reply.readInt32LE(4) === Errno.EIO && reply.length === 16));
	for (const number of [OLD, LOCK_WAIT - 2n, LOCK_WAIT + 2n, NEWEST, NEWEST + 2n])
		t.true(numbers.includes(number), `${number}`);
	t.false(numbers.includes(LOCK_WAIT));
	t.false(numbers.includes(0n), 'unique ID 0 would be a notification');
});

test('after a reload, recovers only the lock waits', t => {
	const waiting = [request(LOCK_WAIT)];
	const never = (): number => {
		t.fail('sent');
		return 0;
	};
	t.is(takeOverRequests({waiting}, never), waiting);
});
