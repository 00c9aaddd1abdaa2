/** A single HTTP request and response. */
import {createServer} from 'node:http';
import {type AddressInfo} from 'node:net';
import test from 'ava';
import {sendHttpRequest} from '../../../../src/system/util/http-exchange.ts';

test('rejects the exchange if the data callback throws', async t => {
	const server = createServer((_, response) => void response.write('piece'));
	t.teardown(() => server.close().closeAllConnections());
	await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve));
	// The cast is safe for a TCP server.
	const {port} = server.address() as AddressInfo;
	const full = new Error('no space');
	const response = sendHttpRequest({
		target: {host: '127.0.0.1', port},
		maxBytes: 100,
		signal: new AbortController().signal,
		onData() {
			throw full;
		},
	});
	t.is(await t.throwsAsync(response), full);
});
