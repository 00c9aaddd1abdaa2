import {getEventListeners, once} from 'node:events';
import {createServer} from 'node:http';
import {type AddressInfo, createServer as createTcpServer, type Socket} from 'node:net';
import test, {type ExecutionContext} from 'ava';
import {pollAddress, type PeerPollOptions, pollPeer} from '../../../src/discovery/peer-http.ts';
import {ConnectionPool} from '../../../src/membership/keys/connection-pool.ts';
import {connectTls} from '../../../src/membership/keys/tls-client.ts';
import {type PeerAnswer} from '../../../src/membership/peer-answer.ts';
import {
	listenAsNodeA,
	memberCredentials,
	NODE_A,
	NODE_B,
	REPORT,
	startNode,
} from '../../support/http-node.ts';
import {reservePort} from '../../support/reserved-port.ts';
import {memoryCredentials, newKey, NOW, withKey} from '../../support/keys.ts';
import {makeNodeReport, uuidOf} from '../../support/sets.ts';

const {b: credentials} = await memberCredentials();
const report = {...REPORT, keyring: credentials.keyring.digest};
const json = JSON.stringify(report);
const {signal} = new AbortController();

const poll = async (port: number, options: Partial<PeerPollOptions> = {}): Promise<PeerAnswer> =>
	pollAddress(
		{uuid: NODE_A, address: '127.0.0.1', port},
		{credentials, signal, timeoutMs: 30_000, ...options},
	);
const problem = (answer: PeerAnswer): string =>
	answer.kind === 'report' ? 'report' : `${answer.kind}: ${answer.problem}`;

test('returns the report of a member', async t => {
	const port = await listenAsNodeA(t, (request, response) => {
		t.is(request.url, '/v1/peer/status');
		response.end(json);
	});
	const answer = await poll(port);
	t.like(answer, {kind: 'report', report, address: '127.0.0.1'});
});

test('leaves no listener on a long-lived abort signal', async t => {
	const lasting = new AbortController().signal;
	const port = await listenAsNodeA(t, (_request, response) => response.end(json));
	await pollAddress({uuid: NODE_A, address: '127.0.0.1', port}, {credentials, signal: lasting});
	t.deepEqual(getEventListeners(lasting, 'abort'), []);
	// Node stores the signals derived by AbortSignal.any under this symbol.
	const derived = Object.getOwnPropertySymbols(lasting).filter(symbol =>
		/dependant/i.test(symbol.description ?? ''),
	);
	t.deepEqual(
		derived.map(symbol => Reflect.get(lasting, symbol) as unknown),
		[undefined],
	);
	const gone = await pollAddress(
		{uuid: NODE_A, address: '127.0.0.1', port},
		{credentials, signal: AbortSignal.abort()},
	);
	t.is(gone.kind, 'silent');
});

test('is silent if the connection is refused', async t => {
	const port = await reservePort(t);
	t.regex(problem(await poll(port)), /^silent: 127.0.0.1:\d+: .*ECONNREFUSED/);
});

test('is silent if the name does not resolve', async t => {
	const answer = await pollAddress(
		{uuid: NODE_A, address: 'no.such.invalid', port: 80},
		{credentials, signal, timeoutMs: 5000},
	);
	t.is(answer.kind, 'silent');
});

test('times out if the peer accepts but never responds', async t => {
	const port = await listenAsNodeA(t, () => undefined);
	const start = performance.now();
	t.regex(problem(await poll(port, {timeoutMs: 300})), /^silent: .*no complete response within 300 ms/);
	t.true(performance.now() - start < 10_000);
});

test('times out if the response never ends', async t => {
	const port = await listenAsNodeA(t, (_request, response) => {
		response.write('{');
	});
	t.regex(problem(await poll(port, {timeoutMs: 1500})), /^silent: .*no complete response within 1500 ms/);
});

test('times out if the response trickles in', async t => {
	const port = await listenAsNodeA(t, (_request, response) => {
		const timer = setInterval(() => response.write(' '), 10);
		response.on('close', () => clearInterval(timer));
	});
	t.regex(problem(await poll(port, {timeoutMs: 1500})), /^silent: .*no complete response/);
});

test('closes the connection when a response exceeds the size limit', async t => {
	let sent = 0;
	let closed: () => void;
	const done = new Promise<void>(resolve => (closed = resolve));
	const port = await listenAsNodeA(t, (_request, response) => {
		const more = (): void => {
			while (!response.destroyed && response.write('x'.repeat(65_536))) sent += 65_536;
		};
		response.on('drain', more);
		response.on('close', () => closed());
		more();
	});
	t.regex(
		problem(await poll(port, {timeoutMs: 30_000})),
		/^invalid: .*the response has more than 262144 bytes$/,
	);
	await done;
	t.true(sent < 64 * 1024 * 1024);
});

test('rejects garbage, an empty body, redirects and other status codes', async t => {
	let body: string | Buffer = 'hello';
	let status = 200;
	const port = await listenAsNodeA(t, (_request, response) => {
		response.writeHead(status, {location: '/v1/status'}).end(body);
	});
	t.regex(problem(await poll(port)), /^invalid: .*not JSON/);
	body = Buffer.from([0xff, 0xfe, 0x00]);
	t.regex(problem(await poll(port)), /^invalid: .*not UTF-8/);
	body = '';
	t.regex(problem(await poll(port)), /^invalid: .*empty/);
	body = json;
	for (status of [204, 302, 404, 500]) t.regex(problem(await poll(port)), new RegExp(`status ${status}$`));
});

test('returns no report from a server that does not speak HTTP', async t => {
	const server = createTcpServer(socket => {
		socket.on('error', () => undefined);
		socket.end('SSH-2.0-OpenSSH_9.2\r\n');
	}).listen(0, '127.0.0.1');
	await once(server, 'listening');
	t.teardown(() => server.close());
	const answer = await poll((server.address() as AddressInfo).port);
	t.not(answer.kind, 'report');
});

test('rejects the report of another node', async t => {
	const port = await listenAsNodeA(t, (_request, response) =>
		response.end(JSON.stringify(makeNodeReport(2, null))),
	);
	t.regex(problem(await poll(port)), /^invalid: .*expected node 11111111-.*report is from node 00000002-/);
});

test('returns the first report of several addresses, and prefers an invalid response to none', async t => {
	const port = await listenAsNodeA(t, (_request, response) => response.end(json));
	const peer = {uuid: NODE_A, port};
	t.like(await pollPeer({...peer, addresses: ['127.9.9.9', '127.0.0.1']}, {credentials, signal}), {
		kind: 'report',
		address: '127.0.0.1',
	});
	const other = await pollPeer(
		{uuid: NODE_B, port, addresses: ['127.9.9.9', '127.0.0.1', '127.9.9.8']},
		{credentials, signal},
	);
	t.like(other, {kind: 'invalid', address: '127.0.0.1'});
	t.like(await pollPeer({...peer, addresses: []}, {credentials, signal}), {
		kind: 'silent',
		problem: 'no address is known',
	});
});

test('tries the next address when one hangs', async t => {
	let hang = true;
	const port = await listenAsNodeA(t, (_request, response) => {
		if (!hang) response.end(json);
		hang = false;
	});
	const answer = await pollPeer(
		{uuid: NODE_A, port, addresses: ['127.0.0.1', '127.0.0.1']},
		{credentials, signal, timeoutMs: 4000},
	);
	t.is(answer.kind, 'report');
});

test('returns at once when aborted', async t => {
	const port = await listenAsNodeA(t, () => undefined);
	const controller = new AbortController();
	const polling = pollPeer(
		{uuid: NODE_A, port, addresses: ['127.0.0.1', '127.0.0.1']},
		{credentials, signal: controller.signal, timeoutMs: 60_000},
	);
	controller.abort(new Error('stopping'));
	t.regex(problem(await polling), /^silent: .*stopping/);
});

test('rejects a clear-text report', async t => {
	const server = createServer((_request, response) => response.end(json)).listen(0, '127.0.0.1');
	await once(server, 'listening');
	t.teardown(() => server.close());
	t.regex(problem(await poll((server.address() as AddressInfo).port)), /^untrusted: .*does not use TLS/);
});

test('rejects a report from an unlisted key, even if that node trusts this one', async t => {
	const key = await newKey();
	// The peer's copy of the keyring lists the peer's key, under a signature that this node cannot verify.
	const forged = withKey(credentials.keyring, NODE_A, key, key);
	await using node = await startNode({credentials: memoryCredentials(key, forged)});
	t.like(await poll(node.port, {credentials: (await memberCredentials()).b}), {
		kind: 'untrusted',
		has: 'keyring',
	});
});

test('names the member that responds at the address of another', async t => {
	await using node = await startNode();
	const answer = await pollAddress(
		{uuid: NODE_B, address: '127.0.0.1', port: node.port},
		{credentials, signal, timeoutMs: 30_000},
	);
	t.like(answer, {kind: 'invalid', other: NODE_A});
});

test('a node that missed a rotation learns the new key, and gets the report at once', async t => {
	const {a, b} = await memberCredentials();
	const next = await newKey();
	const rotated = withKey(a.keyring, NODE_A, next, a.key).revoke(a.key.fingerprint, 'replaced', next, NOW);
	await using node = await startNode({credentials: memoryCredentials(next, rotated)});
	t.is((await poll(node.port, {credentials: b})).kind, 'report');
	t.is(b.keyring.digest, rotated.digest);
});

test('a new member introduces itself to a node that missed its join', async t => {
	const {a, b} = await memberCredentials();
	const key = await newKey();
	await using node = await startNode({credentials: a});
	const newcomer = memoryCredentials(key, withKey(b.keyring, uuidOf(3), key, b.key));
	t.is((await poll(node.port, {credentials: newcomer})).kind, 'report');
	t.is(a.keyring.findOwner(key.fingerprint), uuidOf(3));
});

test('a removed node gets no report, but learns of its removal', async t => {
	const {a, b} = await memberCredentials();
	a.keyring = a.keyring.revoke(b.key.fingerprint, 'removed', a.key, NOW);
	await using node = await startNode({credentials: a});
	t.is((await poll(node.port, {credentials: b})).kind, 'untrusted');
	t.is(b.keyring.find(b.key.fingerprint)?.revocation?.cause, 'removed');
});

test('a server with an unlisted key may send only a short keyring', async t => {
	const port = await listenAsNodeA(t, (_request, response) => response.end(' '.repeat(300_000)));
	t.regex(
		problem(await poll(port, {credentials: memoryCredentials(await newKey())})),
		/more than 262144 bytes/,
	);
});

/** Starts a peer that records the connection of each request, and a pool to poll it with. */
const startPooled = async (
	t: ExecutionContext,
	onRequest = (_socket: Socket, _count: number): boolean => true,
) => {
	const {a, b} = await memberCredentials();
	const sockets: Socket[] = [];
	const port = await listenAsNodeA(t, ({socket}, response) => {
		// Only the client closes an idle connection.
		response.once('finish', () => socket.setTimeout(0));
		if (onRequest(socket, sockets.push(socket))) response.end(json);
	});
	const options = {credentials: b, pool: new ConnectionPool(b)};
	return {
		a,
		b,
		sockets,
		next: async (more: Partial<PeerPollOptions> = {}) => problem(await poll(port, {...options, ...more})),
	};
};

test('polls over one connection, and repeats a request that the peer has cut off', async t => {
	const {sockets, next} = await startPooled(
		t,
		(socket, count) => count !== 20 || !socket.destroy().destroyed,
	);
	for (let i = 0; i < 30; i++) t.is(await next(), 'report');
	t.is(new Set(sockets).size, 2);
});

test('concurrent requests reuse their connections, until one of these fails', async t => {
	const abort = new AbortController();
	const {sockets, next} = await startPooled(t, (_socket, count) => {
		if (count === 5) abort.abort();
		return count !== 5;
	});
	for (let i = 0; i < 2; i++) await Promise.all([next(), next()]);
	await next({signal: abort.signal});
	t.is(new Set(sockets).size, 2);
	await next();
	t.is(new Set(sockets).size, 3);
});

test('does not reuse a connection after an aborted request, or with a replaced key', async t => {
	const abort = new AbortController();
	const {b, sockets, next} = await startPooled(t, (_socket, count) => {
		if (count === 2) abort.abort();
		return count !== 2;
	});
	await next();
	t.not(await next({signal: abort.signal}), 'report');
	await next();
	Object.assign(b, {key: await newKey()});
	await next();
	t.deepEqual(
		sockets.map(socket => sockets.indexOf(socket)),
		[0, 0, 2, 3],
	);
});

test("closes an idle connection when the server's key is revoked", async t => {
	const {a, b, sockets, next} = await startPooled(t);
	await next();
	t.timeout(20_000, 'only the idle timeout closes the connection');
	b.merge(b.keyring.revoke(a.key.fingerprint, 'removed', b.key, NOW).records);
	await t.notThrowsAsync(once(sockets[0]!, 'close'));
});

test("a server closes an idle connection when the client's key is revoked", async t => {
	const {a, b} = await memberCredentials();
	await using node = await startNode({credentials: a});
	const kept: Socket[] = [];
	{
		using connection = await connectTls({address: '127.0.0.1', port: node.port}, b.key, signal, {
			keep: socket => kept.push(socket.resume()),
		});
		await connection.post('/v1/peer/status', {}, 1 << 20);
	}
	t.timeout(20_000, 'only the idle timeout closes the connection');
	a.merge(a.keyring.revoke(b.key.fingerprint, 'removed', a.key, NOW).records);
	await t.notThrowsAsync(once(kept[0]!, 'close'));
});
