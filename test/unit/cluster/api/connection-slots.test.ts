/** Connection limits: clients that never finish their requests cannot lock other clients out. */
import {connect, type Socket} from 'node:net';
import {text} from 'node:stream/consumers';
import test from 'ava';
import {createPeerClient, NODE_A, startNode} from '../../../support/http-node.ts';

const SLOW_CLIENTS = 300;
const MEMBER = '127.0.0.1';
const STRANGER = '127.0.0.2';

/** Connects and sends the first part of a request. */
const beginRequest = async (port: number, from: string): Promise<Socket> =>
	await new Promise(resolve => {
		const socket = connect({port, host: '127.0.0.1', localAddress: from}, () => {
			socket.write('GET /v1/status HTTP/1.1\r\nconnection: close\r\nx: ');
			resolve(socket);
		});
		socket.on('error', () => socket.destroy());
	});
const finishRequest = async (socket: Socket): Promise<string> => {
	socket.write('y\r\n\r\n');
	return await text(socket).catch(String);
};

test('serves members and other clients while 300 clients never finish their headers', async t => {
	await using node = await startNode();
	await (await createPeerClient(node.port)).send(NODE_A, '/v1/peer/status', {}, 30_000);
	const early = await beginRequest(node.port, MEMBER);
	const slow: Socket[] = [];
	for (let i = 0; i < SLOW_CLIENTS; i++) slow.push(await beginRequest(node.port, STRANGER));
	try {
		for (const from of [MEMBER, STRANGER])
			t.regex(await finishRequest(await beginRequest(node.port, from)), /^HTTP\/1\.1 200 /, from);
		t.regex(await finishRequest(early), /^HTTP\/1\.1 200 /, 'a member that connected earlier');
		t.regex(
			await finishRequest(slow.at(-1)!),
			/^HTTP\/1\.1 200 /,
			'the newest slow client finishes its headers',
		);
	} finally {
		for (const socket of slow) socket.destroy();
	}
});
