/** Tests the repeated measurement of links against a peer that is too busy to accept connections. */
import {once} from 'node:events';
import test from 'ava';
import {execa} from 'execa';
import {isLinkFaulty} from '../../../src/discovery/measure-link.ts';

/** Prints its port, and then accepts no connection until its standard input ends. */
const BUSY_PEER = `
const server = require('net').createServer().listen({host: '127.0.0.1', port: 0, backlog: 8}, () => {
	require('fs').writeSync(1, String(server.address().port));
	require('fs').readFileSync(0);
	process.exit();
});`;

test('does not take the full accept queue of a busy peer for packet loss', async t => {
	const peer = execa(process.execPath, ['-e', BUSY_PEER]);
	t.teardown(async () => {
		peer.stdin.end();
		await peer;
	});
	const [port] = (await once(peer.stdout, 'data')) as [Buffer];
	t.false(await isLinkFaulty('127.0.0.1', Number(port)));
});
