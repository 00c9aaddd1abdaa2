/** Tests that an interrupt finds its request in each of the tables. */
import test from 'ava';
import {ControlBlock, createControlBuffer, type InFlightRequest} from '../../../src/fuse/control.ts';
import {handleInterrupt, hasFatalSignal} from '../../../src/fuse/interrupts.ts';
import {createQueueBuffers, RequestQueue} from '../../../src/fuse/queue.ts';
import {OPCODE} from '../../../src/fuse/wire/abi.ts';
import {Errno} from '../../../src/system/posix/errno.ts';

const SLOT = 0;
const UNIQUE = 7;

const setUp = () => {
	const replies: number[] = [];
	const control = new ControlBlock(createControlBuffer(1), () => 5000);
	const table = (): RequestQueue => new RequestQueue(createQueueBuffers(4, 0, 256));
	const parked = table();
	const park = (): void => {
		parked.push(Buffer.alloc(64), 64, OPCODE.SETLKW, UNIQUE, 0, 0);
	};
	const context: Parameters<typeof handleInterrupt>[0] = {
		control,
		queue: table(),
		parked,
		sendError: (_low: number, _high: number, error: number) => void replies.push(error),
	};
	return {
		replies,
		control,
		park,
		context,
		interrupted: (ageMs = 0) => handleInterrupt(context, UNIQUE, 0, ageMs),
	};
};

test('interrupts a lock wait immediately, whether queued, parked or being retried', t => {
	const {replies, control, park, context, interrupted} = setUp();
	context.queue.push(Buffer.alloc(64), 64, OPCODE.SETLKW, UNIQUE, 0, 0, process.pid);
	t.true(interrupted());
	park();
	t.true(interrupted());
	control.beginRequest(SLOT, UNIQUE, 0, OPCODE.SETLKW, 0);
	t.true(interrupted());
	t.false(control.finishRequest(SLOT), 'the worker must not reply again');
	t.deepEqual(replies, [Errno.EINTR, Errno.EINTR, Errno.EINTR]);
});

test('finds a lock wait that is parked again while its interrupt is handled', t => {
	const {replies, control, park, interrupted} = setUp();
	control.beginRequest(SLOT, UNIQUE, 0, OPCODE.SETLKW, 0);
	const claim = control.claimReply.bind(control);
	control.claimReply = (request: InFlightRequest): boolean => {
		t.true(control.finishRequest(SLOT));
		park();
		return claim(request);
	};
	t.false(interrupted(), 'the interrupt stays pending');
	t.deepEqual(replies, []);
	t.true(interrupted());
	t.deepEqual(replies, [Errno.EINTR]);
});

test('drops an interrupt for an unknown request after one second', t => {
	const {replies, interrupted} = setUp();
	t.false(interrupted(0));
	t.false(interrupted(1000));
	t.true(interrupted(1001));
	t.deepEqual(replies, []);
});

test('does not interrupt the request of a client that survives the signal', t => {
	const {replies, control, context, interrupted} = setUp();
	const queue = (client: number): boolean =>
		context.queue.push(Buffer.alloc(64), 64, OPCODE.LOOKUP, UNIQUE, 0, 0, client);
	t.true(queue(process.pid));
	t.false(interrupted(5000), 'the client is alive');
	t.is(context.queue.pop(Buffer.alloc(256))?.length, 64);
	t.true(queue(0));
	t.false(interrupted(999));
	t.is(context.queue.pop(Buffer.alloc(256))?.length, 64);
	control.beginRequest(SLOT, UNIQUE, 0, OPCODE.CREATE, 0, process.pid);
	t.false(interrupted(5000), 'the client is alive');
	t.deepEqual(replies, []);
	control.beginRequest(SLOT, UNIQUE, 0, OPCODE.CREATE, 0);
	t.true(interrupted(5000), 'an unknown client counts as terminating');
});

test('a pending signal is fatal unless it is handled, ignored, blocked or harmless', t => {
	const status = (own: string, shared = '0', caught = '0'): string =>
		`Name:\tcat\nSigPnd:\t${own}\nShdPnd:\t${shared}\nSigBlk:\t0\nSigIgn:\t1000\nSigCgt:\t${caught}\n`;
	t.true(hasFatalSignal(status('0000000000000100')), 'SIGKILL');
	t.true(hasFatalSignal(status('0', '0000000000014000')), 'SIGTERM after SIGCHLD');
	t.false(hasFatalSignal(status('0', '4000', '0000000000004002')), 'SIGTERM is handled');
	t.false(hasFatalSignal(status('0000000000010000')), 'SIGCHLD');
	t.false(hasFatalSignal(status('0000000000001000')), 'SIGPIPE is ignored');
});
