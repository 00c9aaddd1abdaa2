/**
 * The HTTP server on TCP and on the control socket: routes, authentication, and robustness against hostile clients.
 * Only the tests that wait for a timeout overlap. On a busy machine, more of them would exceed the server's timeouts.
 */
import {once} from 'node:events';
import {createServer, type IncomingMessage} from 'node:http';
import {request} from 'node:https';
import {connect} from 'node:net';
import {mkdtemp, readdir, rm, stat, writeFile} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {text as readText} from 'node:stream/consumers';
import {connect as connectTls} from 'node:tls';
import test from 'ava';
import {HekafsError} from '../../../../src/system/errors.ts';
import {createPeerPort} from '../../../../src/cluster/api/peer-client.ts';
import {PEER_ENDPOINTS, type PeerPath} from '../../../../src/cluster/api/peer-endpoints.ts';
import {type Credentials} from '../../../../src/membership/keys/key-store.ts';
import {connectTls as connectWithKey} from '../../../../src/membership/keys/tls-client.ts';
import {nextEpoch} from '../../../../src/membership/ids.ts';
import {renderSentinels} from '../../../../src/membership/report-text.ts';
import {parseReport, type StatusReport} from '../../../../src/membership/report.ts';
import {makeServerSet} from '../../../../src/membership/server-set.ts';
import {queryControl} from '../../../../src/cluster/api/control-client.ts';
import {CONTROL_ENDPOINTS} from '../../../../src/cluster/api/control-endpoints.ts';
import {
	createPeerClient,
	FILESYSTEM,
	memberCredentials,
	NODE_A,
	NODE_B,
	rawExchange,
	REPORT,
	SET,
	startNode,
	type HttpNode,
} from '../../../support/http-node.ts';
import {reservePort} from '../../../support/reserved-port.ts';
import {waitFor} from '../../../../native-tests/support/wait-for.ts';
import {memoryCredentials, newKey, NOW} from '../../../support/keys.ts';
import {uuidOf} from '../../../support/sets.ts';

const url = (node: HttpNode, path: string): string => `http://127.0.0.1:${node.port}${path}`;
/** Uses a new connection. On a busy machine, `fetch` reuses one just as the server closes it for being idle. */
const fetchOnce = async (address: string, init?: RequestInit): Promise<Response> =>
	fetch(address, {...init, headers: {connection: 'close'}});
const send = async (node: HttpNode, path: string, body: unknown = {}, credentials?: Credentials) =>
	(await createPeerClient(node.port, credentials)).send(NODE_A, path as PeerPath, body as object, 30_000);
const stillAlive = async (node: HttpNode): Promise<boolean> => (await fetchOnce(url(node, '/v1/status'))).ok;

test.serial('GET /v1/status returns the report as indented JSON with a final newline', async t => {
	await using node = await startNode();
	const response = await fetchOnce(url(node, '/v1/status?x=1'));
	const text = await response.text();
	t.is(response.status, 200);
	t.is(response.headers.get('content-type'), 'application/json; charset=utf-8');
	t.is(response.headers.get('cache-control'), 'no-store');
	t.deepEqual(JSON.parse(text), JSON.parse(JSON.stringify(REPORT)));
	t.true(text.includes('\n  "health": "healthy"') && text.endsWith('}\n'));
	t.is(await queryControl('/v1/status', {socketPath: node.socketPath}), text);
});

test.serial('the report for a peer lists only that peer as a member', async t => {
	const members = [uuidOf(2), NODE_B, uuidOf(4)].map(uuid => ({uuid, addresses: ['h'], connected: true}));
	await using node = await startNode({report: () => ({...REPORT, members})});
	t.deepEqual(((await send(node, '/v1/peer/status')) as StatusReport).members, [members[1]]);
});

test.serial('counts monitoring requests as activity, but not peer requests', async t => {
	let activity = 0;
	await using node = await startNode({onStatusRequest: () => activity++});
	await send(node, '/v1/peer/status');
	const counts = [activity];
	for (const path of ['/v1/status', '/metrics']) {
		await (await fetchOnce(url(node, path))).text();
		counts.push(activity);
	}
	t.deepEqual(counts, [0, 1, 2]);
});

test.serial('passes forAll of a locks request to the handler', async t => {
	await using node = await startNode();
	await createPeerPort(await createPeerClient(node.port), NODE_B).post(NODE_A, {
		kind: 'locks',
		set: SET,
		forAll: true,
	});
	t.like(node.calls[0], {name: 'locks', request: {forAll: true}});
});

test.serial('shows plugin patterns and messages only to root', async t => {
	const hook = {
		name: 'h',
		patterns: ['tenants/acme/*'],
		state: 'failing' as const,
		succeeded: 0,
		failed: 4,
		last: null,
		lastError: {at: REPORT.time, message: 'bad password acme'},
	};
	const validator = {name: 'v', patterns: ['acme'], failing: false, accepted: 1, refused: 0, failed: 0};
	const plugins = {validators: [validator], hooks: [hook], problems: [{name: 'p', problem: 'acme'}]};
	const report: StatusReport = {...REPORT, plugins};
	await using node = await startNode({report: () => report});
	const publicText = await (await fetchOnce(url(node, '/v1/status'))).text();
	t.notRegex(publicText, /acme/);
	const read = parseReport(Buffer.from(publicText));
	t.is(read.kind === 'report' && read.report.plugins?.hooks[0]?.state, 'failing', 'other nodes can parse it');
	t.notRegex(Object.values(renderSentinels(report)).join(''), /acme/);
	const rootReport = JSON.parse(
		await queryControl('/v1/status', {socketPath: node.socketPath}),
	) as StatusReport;
	t.deepEqual(rootReport.plugins, plugins);
});

test.serial('GET / and /metrics return plain text, and HEAD has no body', async t => {
	await using node = await startNode();
	t.regex(await (await fetchOnce(url(node, '/'))).text(), /GET \/v1\/status/);
	t.is(await (await fetchOnce(url(node, '/metrics'))).text(), 'hekafs_gate_open 1\n');
	const head = await fetchOnce(url(node, '/metrics'), {method: 'HEAD'});
	t.is(head.headers.get('content-length'), '19');
	t.is(await head.text(), '');
});

test.serial('unknown paths and methods are refused with code, message and remedy', async t => {
	await using node = await startNode();
	const missing = await fetchOnce(url(node, '/nothing'));
	t.is(missing.status, 404);
	t.deepEqual(await missing.json(), {
		code: 'HEKAFS_USAGE',
		message: 'path not found: /nothing',
		remedy: 'GET / lists the available paths.',
	});
	const wrong = await fetchOnce(url(node, '/v1/status'), {method: 'POST', body: '{}'});
	t.is(wrong.status, 405);
	t.is(wrong.headers.get('allow'), 'GET, HEAD');
});

test.serial('disconnects a client that pipelines requests', async t => {
	let requests = 0;
	await using node = await startNode({
		report() {
			requests++;
			return REPORT;
		},
	});
	const socket = connect(node.port, '127.0.0.1');
	socket.on('error', () => undefined).resume();
	socket.write('GET /v1/status HTTP/1.1\r\nhost: a\r\n\r\n'.repeat(1000));
	await new Promise(resolve => socket.once('close', resolve));
	t.is(requests, 1);
	t.true(await stillAlive(node));
});

test.serial('control paths do not exist on TCP', async t => {
	await using node = await startNode();
	for (const path of Object.keys(CONTROL_ENDPOINTS))
		t.is((await fetchOnce(url(node, path), {method: 'POST', body: '{}'})).status, 404, path);
	const {key} = (await memberCredentials()).b;
	using member = await connectWithKey(
		{address: '127.0.0.1', port: node.port},
		key,
		AbortSignal.timeout(30_000),
	);
	t.is((await member.post('/v1/token', {}, 4096)).status, 404, 'nor for a member');
	t.deepEqual(node.calls, []);
});

test.serial('returns 500 if the report fails, and keeps serving', async t => {
	let fail = true;
	await using node = await startNode({
		report() {
			if (fail) throw new Error('broken');
			return REPORT;
		},
	});
	const response = await fetchOnce(url(node, '/v1/status'));
	t.is(response.status, 500);
	t.like(await response.json(), {code: 'HEKAFS_INTERNAL', message: 'broken'});
	fail = false;
	t.true(await stillAlive(node));
});

test.serial('passes the parsed set and the authenticated sender to the handler', async t => {
	await using node = await startNode();
	for (const path of ['/v1/peer/switching', '/v1/peer/adopt']) {
		const body = {set: SET, from: NODE_A, reason: 'a test\n\u001b[31m'};
		const reply = await send(node, path, body);
		t.deepEqual(reply, {done: path.slice('/v1/peer/'.length)});
	}
	t.is(node.calls.length, 2);
	for (const call of node.calls) t.deepEqual(call.request, {set: SET, reason: 'a test  [31m', from: NODE_B});
});

test.serial('parses a change request and its reply', async t => {
	await using node = await startNode();
	const to = makeServerSet(FILESYSTEM, nextEpoch(SET.epoch), SET.servers.slice(0, 1), 7);
	const change = {
		format: 1,
		kind: 'retire',
		from: SET,
		to,
		subject: NODE_B,
		by: NODE_B,
		startedAt: '2026-01-02T03:04:05.000Z',
	} as const;
	const post = async (question: unknown) =>
		send(node, '/v1/peer/change', {change, question, reason: 'a test'});
	for (const question of [
		{kind: 'prepare'},
		{kind: 'promise', ballot: 33},
		{kind: 'accept', ballot: 33, word: 'go'},
		{kind: 'abandon'},
		{kind: 'start'},
		{kind: 'heal'},
		{kind: 'marked'},
		{kind: 'blames', among: [NODE_B]},
	]) {
		const reply = await post(question);
		t.deepEqual(reply, {kind: 'yes', accepted: null});
		t.like(node.calls.at(-1)?.request, {question, reason: 'a test'});
	}
	for (const question of [
		undefined,
		{kind: 'found'},
		{kind: 'promise'},
		{kind: 'accept', ballot: -1, word: 'go'},
		{kind: 'accept', ballot: 1, word: 'perhaps'},
		{kind: 'blames', among: ['everybody']},
	])
		await t.throwsAsync(post(question), {code: 'HEKAFS_PEER_INVALID'});
	const port = createPeerPort(await createPeerClient(node.port), NODE_B);
	await t.throwsAsync(port.countBlame(NODE_A, change, []), {message: /invalid reply/}, 'a vote is no count');
});

const MEMBERS_ONLY = Object.keys(PEER_ENDPOINTS).filter(
	path => path !== '/v1/peer/keyring' && path !== '/v1/peer/join',
);

test.serial('does not serve peer routes without TLS', async t => {
	await using node = await startNode();
	const body = JSON.stringify({set: SET, reason: 'x'});
	for (const path of Object.keys(PEER_ENDPOINTS))
		t.is((await fetchOnce(url(node, path), {method: 'POST', body})).status, 404, path);
	t.deepEqual(node.calls, []);
});

test.serial('refuses a client whose key is unlisted or revoked', async t => {
	const {a, b} = await memberCredentials();
	const stranger = memoryCredentials(await newKey(), b.keyring);
	await using node = await startNode({credentials: a});
	a.keyring = a.keyring.revoke(b.key.fingerprint, 'removed', a.key, NOW);
	for (const credentials of [stranger, b])
		for (const path of MEMBERS_ONLY)
			await t.throwsAsync(
				send(node, path, {set: SET, reason: 'x'}, credentials),
				{code: 'HEKAFS_UNAUTHENTICATED'},
				path,
			);
	t.deepEqual(node.calls, []);
	t.deepEqual(await send(node, '/v1/peer/keyring', {records: [], want: 'all'}, stranger), {
		records: [],
		has: 'keyring',
	});
});

test.serial('refuses a TLS client without a certificate', async t => {
	await using node = await startNode();
	const options = {
		port: node.port,
		host: '127.0.0.1',
		method: 'POST',
		rejectUnauthorized: false,
		agent: false,
	};
	for (const path of Object.keys(PEER_ENDPOINTS)) {
		const [response] = (await once(request({...options, path}).end(), 'response')) as [IncomingMessage];
		t.is(response.resume().statusCode, 401, path);
	}
});

test.serial('only a member may send a large keyring', async t => {
	const {b} = await memberCredentials();
	await using node = await startNode();
	const body = {want: 'all', records: Array.from({length: 600}, () => b.keyring.records[0])};
	t.like(await send(node, '/v1/peer/keyring', body), {has: 'keyring'});
	await t.throwsAsync(send(node, '/v1/peer/keyring', body, memoryCredentials(await newKey(), b.keyring)));
});

const invalidBodies: Record<string, unknown> = {
	'no object': [],
	'no reason': {set: SET},
	'no set': {reason: 'x'},
	'epoch 0': {reason: 'x', set: {...SET, epoch: 0}},
	'a foreign id': {reason: 'x', set: {...SET, filesystemId: '../../etc'}},
	'no servers': {reason: 'x', set: {...SET, servers: []}},
	'17 servers': {reason: 'x', set: {...SET, servers: Array.from({length: 17}, () => SET.servers[0])}},
	'a server twice': {reason: 'x', set: {...SET, servers: [SET.servers[0], SET.servers[0]]}},
	'a hostile address': {
		reason: 'x',
		set: {...SET, servers: [{...SET.servers[0], address: 'a\noption x y'}]},
	},
	'a port out of range': {reason: 'x', set: {...SET, servers: [{...SET.servers[0], port: 70_000}]}},
};
test.serial('refuses authenticated requests with invalid bodies', async t => {
	await using node = await startNode();
	for (const [what, body] of Object.entries(invalidBodies))
		await t.throwsAsync(send(node, '/v1/peer/adopt', body), {code: 'HEKAFS_PEER_INVALID'}, what);
	t.deepEqual(node.calls, []);
});

test.serial('refuses oversized bodies with and without a content length', async t => {
	await using node = await startNode();
	const {key} = (await memberCredentials()).b;
	const exchange = async (rest: string): Promise<string> => {
		const socket = connectTls({
			port: node.port,
			host: '127.0.0.1',
			secureContext: key.secureContext,
			rejectUnauthorized: false,
		});
		socket.write(`POST /v1/peer/adopt HTTP/1.1\r\nhost: x\r\n${rest}`);
		return readText(socket).catch(() => '');
	};
	t.regex(await exchange('content-length: 99999999999\r\n\r\n'), /^HTTP\/1\.1 413 /);
	const chunk = `10000\r\n${'x'.repeat(0x10000)}\r\n`;
	const chunked = await exchange(`transfer-encoding: chunked\r\n\r\n${chunk.repeat(40)}`);
	t.true(chunked === '' || chunked.startsWith('HTTP/1.1 413 '), chunked.slice(0, 80));
	t.true(await stillAlive(node));
});

const hostile: Record<string, string | Buffer> = {
	'random bytes': Buffer.from(Array.from({length: 2000}, (_, i) => (i * 167 + 13) & 0xff)),
	'a TLS hello': Buffer.from('16030100c8010000c40303', 'hex'),
	'an endless path': `GET /${'a'.repeat(20_000)} HTTP/1.1\r\n\r\n`,
	'endless headers': `GET / HTTP/1.1\r\n${'x: y\r\n'.repeat(20_000)}\r\n`,
	'a negative length': 'POST /v1/peer/adopt HTTP/1.1\r\ncontent-length: -5\r\n\r\n',
	'two lengths': 'POST /v1/peer/adopt HTTP/1.1\r\ncontent-length: 5\r\ncontent-length: 6\r\n\r\nhello',
	CONNECT: 'CONNECT 10.0.0.1:80 HTTP/1.1\r\nhost: x\r\n\r\n',
	'an upgrade':
		'GET /v1/status HTTP/1.1\r\nhost: x\r\nconnection: upgrade, close\r\nupgrade: websocket\r\n\r\n',
	'HTTP 0.9': 'GET /\r\n',
	'a proxy request': 'GET http://other/ HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n',
	'a bad escape': 'GET /%ff%zz HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n',
};
for (const [what, bytes] of Object.entries(hostile))
	test(`survives ${what}`, async t => {
		await using node = await startNode();
		await rawExchange(node.port, bytes, 1000);
		t.true(await stillAlive(node));
		t.deepEqual(node.calls, []);
	});

test('disconnects a client that never finishes its headers, and serves others meanwhile', async t => {
	await using node = await startNode();
	const slow = connect(node.port, '127.0.0.1');
	const closed = new Promise(resolve => slow.once('close', resolve));
	slow.on('error', () => undefined);
	slow.resume();
	slow.write('GET /v1/status HTTP/1.1\r\nx: ');
	const drip = setInterval(() => slow.write('y'), 200);
	t.true(await stillAlive(node));
	const startMs = Date.now();
	await closed;
	clearInterval(drip);
	t.true(Date.now() - startMs < 9000);
});

test.serial(
	'names the process that holds the port, serves the socket meanwhile, and takes the port once it is free',
	async t => {
		const tcp = {host: '127.0.0.1', port: await reservePort(t)};
		const squatter = await startNode({tcp});
		const problems: Array<string | undefined> = [];
		await using node = await startNode({tcp, onPortInUse: problem => problems.push(problem)});
		t.regex(
			problems[0]!,
			new RegExp(`^port ${tcp.port} is in use by \\S+ \\(process ${process.pid}, uid \\d+\\)$`),
		);
		t.regex(await queryControl('/v1/status', {socketPath: node.socketPath}), /"health"/);
		await squatter[Symbol.asyncDispose]();
		await waitFor(() => problems.includes(undefined), {what: 'the port is taken'});
		t.true(await stillAlive({...node, port: tcp.port}));
	},
);

for (const [what, bytes] of [
	['nothing', ''],
	['half a TLS handshake', '\u0016\u0003\u0001'],
] as const)
	test(`closes a connection that sends ${what}`, async t => {
		await using node = await startNode();
		const socket = connect(node.port, '127.0.0.1')
			.on('error', () => undefined)
			.resume();
		socket.write(bytes);
		await waitFor(() => socket.closed, {what: 'the server closes the connection', deadlineMs: 45_000});
		t.true(await stillAlive(node));
	});

test.serial('fails with a remedy if the listen address is not local', async t => {
	const error = await t.throwsAsync(startNode({tcp: {host: '192.0.2.1', port: 0}}), {
		instanceOf: HekafsError,
		code: 'HEKAFS_USAGE',
	});
	t.regex(String(error.remedy), /--listen/);
});

test.serial('the socket has mode 0600 in a directory with mode 0700 and is removed at the end', async t => {
	const directory = await mkdtemp(join(tmpdir(), 'hekafs-http-'));
	t.teardown(async () => rm(directory, {recursive: true}));
	const socketPath = join(directory, 'run', 'control.sock');
	{
		await using node = await startNode({socketPath});
		t.is((await stat(socketPath)).mode & 0o7777, 0o600);
		t.is((await stat(join(directory, 'run'))).mode & 0o7777, 0o700);
		t.deepEqual(await readdir(join(directory, 'run')), ['control.sock']);
		t.truthy(node);
	}
	t.deepEqual(await readdir(join(directory, 'run')), []);
});

test.serial('replaces a stale socket, but not a regular file', async t => {
	const directory = await mkdtemp(join(tmpdir(), 'hekafs-http-'));
	t.teardown(async () => rm(directory, {recursive: true}));
	const socketPath = join(directory, 'control.sock');
	const stale = createServer().listen(socketPath);
	await new Promise(resolve => stale.once('listening', resolve));
	// Leave the socket file behind, as a killed process does, by moving it aside while close() would unlink it.
	const {rename} = await import('node:fs/promises');
	await rename(socketPath, `${socketPath}.kept`);
	await new Promise(resolve => stale.close(resolve));
	await rename(`${socketPath}.kept`, socketPath);
	await using node = await startNode({socketPath});
	t.regex(await queryControl('/v1/status', {socketPath: node.socketPath}), /"format": 2/);

	const file = join(directory, 'file');
	await writeFile(file, '');
	await t.throwsAsync(startNode({socketPath: file}), {code: 'HEKAFS_STATE_INVALID'});
});

test.serial('closing does not wait for idle or slow connections', async t => {
	const node = await startNode();
	const idle = connect(node.port, '127.0.0.1');
	idle.on('error', () => undefined);
	await new Promise(resolve => idle.once('connect', resolve));
	idle.write('GET / HTTP/1.1\r\nx:');
	const startMs = Date.now();
	await node[Symbol.asyncDispose]();
	// By default, Node waits until the connection closes, which takes minutes.
	t.true(Date.now() - startMs < 30_000);
	idle.destroy();
});
