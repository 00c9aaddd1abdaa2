import test from 'ava';
import {selectByHostname} from '../../../../src/cluster/trust/disconnect.ts';
import {type Keyring} from '../../../../src/membership/keyring.ts';
import {parseEndpointAddress} from '../../../../src/system/posix/tcp-sockets.ts';
import {uuidOf} from '../../../support/sets.ts';

test('a lock blames the silent member with its host name, or all silent ones if no member has that name', t => {
	// Cast: only the node and the name of each key are read.
	const validKeys = [1, 2, 3].map(n => ({node: uuidOf(n), name: `h${n}`})) as unknown as Keyring['validKeys'];
	const silent = [uuidOf(2), uuidOf(3)];
	t.deepEqual(selectByHostname({validKeys}, silent, ['h1', 'h3']), [uuidOf(3)]);
	t.deepEqual(selectByHostname({validKeys}, silent, ['h1']), []);
	t.deepEqual(selectByHostname({validKeys}, silent, ['renamed']), silent);
});

test("a connection's address has the notation of a name lookup", t => {
	t.is(parseEndpointAddress('0400000A:5E24'), '10.0.0.4');
	t.is(parseEndpointAddress('B80D0120000000000000000004000000:5E24'), '2001:db8::4');
});
