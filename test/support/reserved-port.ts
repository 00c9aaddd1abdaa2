/** Reserves TCP ports on loopback, for tests that need a port without a listener. */
import {once} from 'node:events';
import {type AddressInfo, connect, createServer} from 'node:net';
import {type ExecutionContext} from 'ava';

/**
 * Returns a port of 127.0.0.1 that refuses connections, and that the kernel assigns to no other socket until the test
 * ends. The port of a closed server may go to a concurrent test; this one stays bound to the client end of a connection.
 * A server that names the port can still listen on it.
 * @see SO_REUSEADDR in socket(7)
 */
export const reservePort = async (t: ExecutionContext): Promise<number> => {
	const host = '127.0.0.1';
	const server = createServer().listen(0, host);
	await once(server, 'listening');
	const client = connect({host, port: (server.address() as AddressInfo).port, localAddress: host});
	t.teardown(() => {
		client.destroy();
		server.close();
	});
	await once(client, 'connect');
	return client.localPort!;
};
