/** Which failed calls make a node unhealthy (invariant P21). */
import test from 'ava';
import {OPCODE} from '../../../src/fuse/wire/abi.ts';
import {createFailureBuffer, FailedCalls} from '../../../src/overlay/tables/failed-calls.ts';
import {Errno} from '../../../src/system/posix/errno.ts';

test('a user who reaches a limit does not make the node unhealthy', t => {
	const recordFor = (uid: number, errno: Errno): unknown => {
		const failures = new FailedCalls(createFailureBuffer(), {state: 'open'});
		failures.record(OPCODE.OPEN, errno, uid);
		return failures.recent;
	};
	for (const name of ['ENFILE', 'ENOLCK'] as const) {
		t.is(recordFor(1000, Errno[name]), undefined);
		t.is(recordFor(0, Errno[name]), name);
	}
	t.is(recordFor(1000, Errno.EIO), 'EIO');
});
