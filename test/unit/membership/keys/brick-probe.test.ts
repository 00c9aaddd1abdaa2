import {once} from 'node:events';
import {type AddressInfo, createServer} from 'node:net';
import {setImmediate} from 'node:timers/promises';
import test from 'ava';
import {probeBrick} from '../../../../src/membership/keys/brick-probe.ts';
import {memoryCredentials, newKey} from '../../../support/keys.ts';
import {uuidOf} from '../../../support/sets.ts';

const TIMEOUT_MS = 50;
const address = '127.0.0.1';

test('finds a hung brick reachable, also if the probing process is blocked beyond the timeout', async t => {
	const client = {credentials: memoryCredentials(await newKey()), self: uuidOf(1)};
	const brick = createServer(socket => socket.on('error', () => undefined).resume()).listen(0, address);
	t.teardown(() => void brick.close());
	await once(brick, 'listening');
	// From here, the event loop runs its timers before it polls the sockets.
	await setImmediate();
	const probe = probeBrick(
		{address, port: (brick.address() as AddressInfo).port},
		uuidOf(2),
		client,
		TIMEOUT_MS,
	);
	Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2 * TIMEOUT_MS);
	t.deepEqual(await probe, {ip: address, isHandshakeComplete: false});
});
