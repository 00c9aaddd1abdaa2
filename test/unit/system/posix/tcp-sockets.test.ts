import test from 'ava';
import {isLoopbackEndpoint} from '../../../../src/system/posix/tcp-sockets.ts';

test('recognizes loopback in both families, and no other address with a byte of 127', t => {
	const loopback = ['0101007F:5E24', '00000000000000000000000001000000:5E24'];
	const others = ['7F00000A:5E7F', '000000FD00000000000000000100007F:5E24'];
	t.deepEqual([...loopback, ...others].filter(isLoopbackEndpoint), loopback);
});
