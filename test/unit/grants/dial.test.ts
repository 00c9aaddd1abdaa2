/** Holders behind a proxy, and behind a slow resolver. The tests change globals, so they are serial. */
import {once} from 'node:events';
import {createServer} from 'node:http';
import {connect, createServer as createTcpServer} from 'node:net';
import {setTimeout as sleep} from 'node:timers/promises';
import test, {type ExecutionContext} from 'ava';
import {GrantClient} from '../../../src/grants/client.ts';
import {type Credential} from '../../../src/grants/credential.ts';
import {bypassesProxy} from '../../../src/grants/proxy.ts';
import {redeemToken} from '../../../src/grants/redeem.ts';
import {describeError} from '../../../src/system/errors.ts';
import {startGateway} from '../../support/grant-gateway.ts';
import {listenDuringTest} from '../../support/shaped-link.ts';
import {stubResolver} from '../../support/stub-resolver.ts';

const NEVER = new AbortController().signal;
const LOGIN = 'runner:s3cr%40t';

/** Replaces all proxy variables until the test ends. */
const setProxyVariables = (t: ExecutionContext, values: Record<string, string>): void => {
	for (const name of ['https_proxy', 'HTTPS_PROXY', 'no_proxy', 'NO_PROXY']) {
		const before = process.env[name] ?? '';
		t.teardown(() => void (process.env[name] = before));
		process.env[name] = values[name] ?? '';
	}
};

/** Starts a proxy that wants LOGIN, and connects every tunnel to one port of loopback. */
const startProxy = async (t: ExecutionContext, target: number) => {
	const requests: string[] = [];
	const server = createServer().on('connect', ({url, headers}, client) => {
		requests.push(url!);
		const login = atob(headers['proxy-authorization']?.replace('Basic ', '') ?? '');
		if (login !== decodeURIComponent(LOGIN)) {
			client.end(`HTTP/1.1 407 Not ${login}\r\n\r\n`);
			return;
		}
		client.write('HTTP/1.1 200 OK\r\n\r\n');
		const upstream = connect(target, '127.0.0.1').on('error', () => client.destroy());
		client.once('close', () => upstream.destroy());
		client.pipe(upstream).pipe(client);
	});
	return {address: `127.0.0.1:${await listenDuringTest(t, server)}`, requests};
};

const withAddresses = <T extends Pick<Credential, 'members'>>(secret: T, ...addresses: string[]): T => ({
	...secret,
	members: [{...secret.members[0]!, addresses}],
});

/** Resolves with the member that has accepted the credential, or with the message of the failure. */
const tryConnecting = async (credential: Credential): Promise<string> => {
	try {
		using session = await new GrantClient(credential).connect();
		return session.member;
	} catch (error) {
		return describeError(error);
	}
};

test.serial('a holder redeems and connects through a proxy, which resolves the name', async t => {
	const member = await startGateway(t);
	const proxy = await startProxy(t, member.node.port);
	stubResolver(t, 'proxied.invalid', async () => Promise.reject(new Error('only the proxy knows it')));
	setProxyVariables(t, {HTTPS_PROXY: `http://${LOGIN}@${proxy.address}`});
	const token = withAddresses(await member.createToken({read: ['a']}), 'proxied.invalid');
	const credential = await redeemToken(token, [], NEVER);
	setProxyVariables(t, {https_proxy: `${LOGIN}@${proxy.address}`, HTTPS_PROXY: 'socks5://ignored'});
	t.is(await tryConnecting(withAddresses(credential, 'proxied.invalid')), 'proxied.invalid');
	t.deepEqual(proxy.requests, Array(2).fill(`proxied.invalid:${member.node.port}`));

	setProxyVariables(t, {HTTPS_PROXY: proxy.address, NO_PROXY: 'example.org, 127.0.0.0/8'});
	t.is(await tryConnecting(credential), '127.0.0.1');
	t.is(proxy.requests.length, 2);
});

test.serial('a holder checks the pinned key also behind a proxy', async t => {
	const member = await startGateway(t);
	const credential = await member.createGrant({read: ['a']});
	const proxy = await startProxy(t, member.node.port);
	setProxyVariables(t, {HTTPS_PROXY: `${LOGIN}@${proxy.address}`});
	const members = [{...member.getContact(), keys: ['0'.repeat(64)]}];
	t.regex(await tryConnecting({...credential, members}), /its key is not that of a known member/);
	t.is(proxy.requests.length, 1);
});

test.serial('a failing proxy is named, but not its credentials', async t => {
	const member = await startGateway(t);
	const credential = await member.createGrant({read: ['a']});
	const {address} = await startProxy(t, member.node.port);
	const respond = async (text: string): Promise<string> =>
		`127.0.0.1:${await listenDuringTest(
			t,
			createTcpServer(socket => socket.once('data', () => socket.end(text))),
		)}`;
	const invalid = /^HTTPS_PROXY or https_proxy is not the URL of an HTTP proxy/;
	for (const [setting, message] of [
		[`runner:s3cr-wrong@${address}`, new RegExp(`the proxy ${address}: .*407 .*check the user and password`)],
		[
			`${LOGIN}@${await respond('HTTP/1.1 403 No\r\n\r\n')}`,
			/the proxy .* 403 Forbidden .*must allow CONNECT/,
		],
		[`${LOGIN}@${await respond('SSH-2.0\r\n\r\n')}`, /the proxy .*: it is not an HTTP proxy/],
		[`${LOGIN}@${await respond('')}`, /the proxy .* ended unexpectedly/],
		[`https://${LOGIN}@${await respond('HTTP/1.1 400 Bad\r\n\r\n')}`, /the proxy .*SSL/],
		[`socks5://${LOGIN}@${address}`, invalid],
		[`http://runner:s3cr%t@${address}`, invalid],
		[`http://runner:1/s3cr@${address}`, invalid],
	] as const) {
		setProxyVariables(t, {HTTPS_PROXY: setting});
		const text = await tryConnecting(credential);
		t.regex(text, message);
		t.notRegex(text, /runner|s3cr/);
	}
});

test.serial('an interrupted holder closes its connection to a silent proxy', async t => {
	const credential = await (await startGateway(t)).createGrant({read: ['a']});
	const [server, interruption] = [createTcpServer(), new AbortController()];
	const closed = new Promise(resolve =>
		server.on('connection', socket =>
			socket.on('data', () => interruption.abort(new Error('interrupted'))).on('close', resolve),
		),
	);
	setProxyVariables(t, {HTTPS_PROXY: `127.0.0.1:${await listenDuringTest(t, server)}`});
	await t.throwsAsync(new GrantClient(credential).connect(interruption.signal), {message: 'interrupted'});
	await closed;
});

test('NO_PROXY takes domains, addresses, subnets and ports', t => {
	const matches = (host: string) => (entry: string) => bypassesProxy({host, port: 8080}, `other, ${entry}`);
	for (const [host, matching, others] of [
		[
			'h1.example.org',
			['*', 'H1.example.org', 'example.org', '.example.org', '*.example.org.', 'org:8080'],
			['', 'ample.org', 'h1', 'org:443', '0.0.0.0/0'],
		],
		[
			'10.1.2.3',
			['*', '10.1.2.3', '10.0.0.0/8', '10.1.2.3:8080'],
			['2.3', '10.1.3.0/24', '10.1.2.30', '::/0'],
		],
		[
			'fd00::1',
			['fd00:0::1', '[fd00::1]', '[fd00::1]:8080', 'fd00::/8'],
			['fd00::2', '[fd00::1]:443', '10.0.0.0/8'],
		],
	] as const)
		t.deepEqual([...matching, ...others].filter(matches(host)), [...matching]);
});

test.serial('a holder waits for a slow lookup, and does not wait for the next', async t => {
	const member = await startGateway(t);
	const never = new EventTarget();
	let lookups = 0;
	// The resolver waits this long for a silent name server.
	stubResolver(t, 'slow.invalid', async () => (++lookups === 1 ? sleep(5000) : once(never, 'answer')));
	const credential = await redeemToken(
		withAddresses(await member.createToken({read: ['a']}), 'slow.invalid'),
		[],
		NEVER,
	);
	t.is(await tryConnecting(withAddresses(credential, 'slow.invalid')), 'slow.invalid');
	t.is(lookups, 2);
});

test.serial('a holder tries the other addresses while no name server responds', async t => {
	const credential = await (await startGateway(t)).createGrant({read: ['a']});
	stubResolver(t, 'silent.invalid', async () => once(new EventTarget(), 'answer'));
	t.is(await tryConnecting(withAddresses(credential, 'silent.invalid', '127.0.0.1')), '127.0.0.1');
});
