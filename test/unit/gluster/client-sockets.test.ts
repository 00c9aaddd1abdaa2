/** Tests the list of a process' connected sockets, with this process in the role of the client. */
import {once} from 'node:events';
import {connect, createServer} from 'node:net';
import test from 'ava';
import {ClientSockets} from '../../../src/gluster/client-sockets.ts';
import {listTcpSockets} from '../../../src/system/posix/tcp-sockets.ts';

test('reads the TCP table only once, although the process also has a Unix socket', async t => {
	const [unix, tcp] = [
		createServer().listen(`\0hekafs-test-${process.pid}`),
		createServer().listen(0, '127.0.0.1'),
	];
	await once(tcp, 'listening');
	// Cast: the address of a TCP server has a port.
	const client = connect((tcp.address() as {port: number}).port, '127.0.0.1');
	await Promise.all([once(tcp, 'connection'), once(client, 'connect')]);
	tcp.close();
	t.teardown(() => {
		client.destroy();
		unix.close();
	});
	let reads = 0;
	const sockets = new ClientSockets(pid => {
		reads++;
		return listTcpSockets(pid);
	});
	t.is(sockets.listConnected(process.pid)!.length, 2);
	t.is(sockets.listConnected(process.pid)!.length, 2);
	t.is(reads, 1);
});
