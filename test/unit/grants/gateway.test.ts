import {once} from 'node:events';
import {cpSync, readdirSync, readFileSync, rmSync, writeFileSync} from 'node:fs';
import {request as requestHttps} from 'node:https';
import {type IncomingMessage} from 'node:http';
import {join} from 'node:path';
import {text as readText} from 'node:stream/consumers';
import test, {type ExecutionContext} from 'ava';
import {CONTROL_ENDPOINTS} from '../../../src/cluster/api/control-endpoints.ts';
import {PEER_ENDPOINTS} from '../../../src/cluster/api/peer-endpoints.ts';
import {createIdentity, GrantClient, type GrantSession} from '../../../src/grants/client.ts';
import {GatewayConnection} from '../../../src/grants/connection.ts';
import {type Credential} from '../../../src/grants/credential.ts';
import {GRANT_ENDPOINTS, type GrantHandlers} from '../../../src/grants/endpoints.ts';
import {type MemberContact} from '../../../src/grants/protocol.ts';
import {toAuditLines} from '../../../src/grants/records.ts';
import {generateHolderKey, redeemToken} from '../../../src/grants/redeem.ts';
import {CURRENT_FOR_MS} from '../../../src/grants/registry.ts';
import {HekafsError, DisclosedError} from '../../../src/system/errors.ts';
import {type Clock, pollUntil, realClock, unrefClock} from '../../../src/system/util/wait.ts';
import {startGateway} from '../../support/grant-gateway.ts';
import {createPeerClient, memberCredentials, NODE_A, NODE_B, NODE_C} from '../../support/http-node.ts';
import {newKey, withKey} from '../../support/keys.ts';

const NEVER = new AbortController().signal;
const SESSION = '/v1/grant/session';
const SOON = {intervalMs: 10, timeoutMs: 20_000};

const connect = async (t: ExecutionContext, credential: Credential): Promise<GrantSession> => {
	const session = await new GrantClient(credential, {machine: 'web1'}).connect();
	t.teardown(() => session.close());
	return session;
};

/** Connects without a session, so that any path can be requested. */
const connectRaw = async (t: ExecutionContext, port: number, pem: string): Promise<GatewayConnection> => {
	const connection = await GatewayConnection.open({host: '127.0.0.1', port}, createIdentity(pem), NEVER);
	t.teardown(() => connection.close());
	return connection;
};

const drain = async (stream: AsyncIterable<Buffer>): Promise<string> => readText(stream);

test('a token yields one credential, whose session shows its grant', async t => {
	const member = await startGateway(t);
	const token = await member.createToken({name: 'web', read: ['a'], deploy: ['b/c']});
	t.like(await member.list(), [{name: 'web', state: 'pending', lastContact: null}]);
	const wrong = redeemToken({...token, secret: 'x'}, [], NEVER);
	await t.throwsAsync(wrong, {code: 'HEKAFS_UNAUTHENTICATED', message: /not issued by this cluster/});
	const other = await startGateway(t, {}, {volume: member.volume});
	const attempts = await Promise.allSettled(
		[member, other, member].map(async each =>
			redeemToken({...token, members: [each.getContact()]}, [], NEVER),
		),
	);
	const credentials = attempts.flatMap(each => (each.status === 'fulfilled' ? [each.value] : []));
	t.is(credentials.length, 1);
	await t.throwsAsync(redeemToken(token, [], NEVER), {message: /already used/});
	const session = await connect(t, {...credentials[0]!, members: [member.getContact()]});
	t.like(session, {mountpoint: '/etc/hekafs', grant: {name: 'web', read: ['a'], deploy: ['b/c']}});
	t.like(await member.list(), [{state: 'active', lastContact: {machine: 'web1', connections: 1}}]);
	const stored = readdirSync(join(member.volume, '.hekafs/grants'));
	for (const name of stored)
		t.false(readFileSync(join(member.volume, '.hekafs/grants', name), 'utf8').includes(token.secret));
});

test('an expired or revoked token yields no credential, and frees its name', async t => {
	const member = await startGateway(t);
	const expired = await member.createToken({name: 'web', read: ['a'], ttlMs: 1});
	await t.throwsAsync(redeemToken(expired, [], NEVER), {message: /expired/});
	const revoked = await member.createToken({name: 'web', read: ['a']});
	await t.throwsAsync(member.createToken({name: 'web', read: ['b']}), {message: /already exists/});
	await member.revoke('web');
	await t.throwsAsync(redeemToken(revoked, [], NEVER), {code: 'HEKAFS_UNAUTHENTICATED', message: /revoked/});
	await connect(t, await member.createGrant({name: 'web', read: ['a']}));
	for (const path of ['', '..', 'a/../b', '.hekafs', '.hekafs/grants', '/a'])
		await t.throwsAsync(member.createToken({read: [path]}), {code: 'HEKAFS_USAGE'});
});

test('a revocation ends the open requests of its grant, and of no other', async t => {
	const member = await startGateway(t);
	const [web, db] = [
		await member.createGrant({name: 'web', read: ['a']}),
		await member.createGrant({read: ['b']}),
	];
	const [revoked, kept] = [await connect(t, web), await connect(t, db)];
	const open = revoked.stream(SESSION, {});
	await open.next();
	const ended = t.throwsAsync(open.next(), {code: 'HEKAFS_KEY_REVOKED'});
	await member.revoke('web');
	await ended;
	await t.throwsAsync(drain(revoked.stream(SESSION, {})), {code: 'HEKAFS_KEY_REVOKED'});
	await t.throwsAsync(connect(t, web), {code: 'HEKAFS_KEY_REVOKED'});
	t.false((await kept.stream(SESSION, {}).next()).done);
	const operations = toAuditLines(member.registry.entries).filter(({grant}) => grant.name === 'web');
	t.like(operations, [{operation: 'create'}, {operation: 'redeem'}, {operation: 'revoke'}]);
});

test('an expiry ends the open requests of its grant without a revocation, which can follow', async t => {
	const member = await startGateway(t);
	const kept = await connect(t, await member.createGrant({name: 'db', read: ['b']}));
	const grantExpiresAt = new Date(Date.now() + 4000).toISOString();
	const web = await member.createGrant({name: 'web', read: ['a'], grantExpiresAt});
	const unused = await member.createToken({name: 'unused', read: ['a'], grantExpiresAt});
	const open = (await connect(t, web)).stream(SESSION, {});
	await open.next();
	const expired = {code: 'HEKAFS_UNAUTHENTICATED', message: `the grant web expired at ${grantExpiresAt}`};
	await t.throwsAsync(open.next(), expired);
	t.true(Date.now() - Date.parse(grantExpiresAt) < CURRENT_FOR_MS / 3, 'before the periodic check');
	await t.throwsAsync(connect(t, web), expired);
	await t.throwsAsync(redeemToken(unused, [], NEVER), {message: `the token expired at ${grantExpiresAt}`});
	t.false((await kept.stream(SESSION, {}).next()).done);
	t.deepEqual(
		[member.registry.grants, member.registry.expiredGrants].map(all => all.map(({name}) => name)),
		[['db'], ['web']],
	);
	t.like(await member.list(), [
		{expiresAt: null},
		{state: 'expired', expiresAt: grantExpiresAt},
		{state: 'expired', redeemedAt: null},
	]);
	await t.throwsAsync(member.createToken({read: ['a'], grantExpiresAt}), {message: /not in the future/});

	const renewed = await member.createGrant({name: 'web', read: ['a']});
	await t.throwsAsync(member.service.revokeExpired({name: 'db', author: 'root'}), {
		message: 'there is no expired grant db',
	});
	await member.service.revokeExpired({name: 'web', author: 'root'});
	await t.throwsAsync(connect(t, web), {code: 'HEKAFS_KEY_REVOKED'});
	await connect(t, renewed);
	await member.createToken({name: 'unused', read: ['a']});
	await member.revoke('unused');
	t.deepEqual(
		(await member.list()).map(({state}) => state),
		['active', 'revoked', 'revoked', 'active', 'revoked'],
	);
});

test('a grant that may only deploy or review has no part in following', async t => {
	const member = await startGateway(t);
	const {pem} = await member.createGrant({name: 'ci', deploy: ['a'], review: ['b']});
	const connection = await connectRaw(t, member.node.port, pem);
	for (const path of ['/v1/grant/follow', '/v1/grant/report', '/v1/grant/turn'])
		await t.throwsAsync(connection.call(path, {}), {
			code: 'HEKAFS_REFUSED',
			message: 'the grant ci may not follow a directory',
		});
});

test('a member that cannot read the grants stops serving them, as an outage', async t => {
	let aheadMs = 0;
	const clock: Clock = {
		now: () => realClock.now() + aheadMs,
		after: (ms, action) => unrefClock.after(Math.min(ms, 50), action),
	};
	const member = await startGateway(
		t,
		{},
		{clock: {...clock, after: (ms, action) => (ms === 12_000 ? unrefClock : clock).after(ms, action)}},
	);
	const credential = await member.createGrant({read: ['a']});
	const open = (await connect(t, credential)).stream(SESSION, {});
	await open.next();
	member.world.isMounted = false;
	await t.throwsAsync(connect(t, credential), {message: /is not available on the member/});
	t.true(member.gateway.isInUse);
	aheadMs = CURRENT_FOR_MS;
	await t.throwsAsync(open.next(), {code: 'HEKAFS_PEER_UNREACHABLE', message: /is not available/});
	await t.throwsAsync(connect(t, credential), {code: 'HEKAFS_PEER_UNREACHABLE'});
	member.world.isMounted = true;
	await connect(t, credential);
});

test('grants and revocations survive a volume that is older or has none, but not another filesystem', async t => {
	const first = await startGateway(t);
	const [web, db] = [
		await first.createGrant({name: 'web', read: ['a']}),
		await first.createGrant({read: ['b']}),
	];
	const directory = join(first.volume, '.hekafs/grants');
	cpSync(directory, `${directory}.old`, {recursive: true});
	await first.revoke('web');
	await first.stop();
	for (const isEmpty of [false, true]) {
		rmSync(directory, {recursive: true});
		if (!isEmpty) cpSync(`${directory}.old`, directory, {recursive: true});
		await (await startGateway(t, {}, {volume: first.volume, state: first.state})).registry.sync();
		const fresh = await startGateway(t, {}, {volume: first.volume});
		const members = [fresh.getContact()];
		await connect(t, {...db, members});
		await t.throwsAsync(connect(t, {...web, members}), {code: 'HEKAFS_KEY_REVOKED'});
	}
	writeFileSync(join(directory, `${web.id}.revoke`), '');
	const damaged = await startGateway(t, {}, {volume: first.volume});
	await t.throwsAsync(connect(t, {...web, members: [damaged.getContact()]}), {code: 'HEKAFS_KEY_REVOKED'});
	const moved = await startGateway(t, {}, {state: first.state});
	moved.world.filesystem = 'two';
	await t.throwsAsync(connect(t, {...db, members: [moved.getContact()]}), {code: 'HEKAFS_UNAUTHENTICATED'});
});

test('a holder fails over, and learns new members', async t => {
	const first = await startGateway(t);
	const second = await startGateway(t, {}, {volume: first.volume});
	const learned: Array<readonly MemberContact[]> = [];
	const client = new GrantClient(await first.createGrant({read: ['a']}), {
		onMembers: all => learned.push(all),
	});
	using session = await client.connect();
	first.world.peers.push({...second.getContact(), node: NODE_B});
	first.service.updateMembers();
	t.true(await pollUntil(() => learned.length === 1, SOON));
	const open = session.stream(SESSION, {});
	await open.next();
	const cut = t.throwsAsync(open.next(), {code: 'HEKAFS_PEER_UNREACHABLE'});
	await first.stop();
	await cut;
	using next = await client.connect();
	t.deepEqual(next.grant, session.grant);
	t.true(second.gateway.isInUse);
});

test('a holder follows rotations of a pinned key, and believes no other key', async t => {
	const member = await startGateway(t);
	const credential = await member.createGrant({name: 'web', read: ['a']});
	const {credentials} = member;
	const pinned = credentials.key;
	const rotate = async (node: typeof NODE_A, signer = credentials.key): Promise<void> => {
		const key = await newKey();
		Object.assign(credentials, {key, keyring: withKey(credentials.keyring, node, key, signer)});
	};
	await rotate(NODE_A);
	await rotate(NODE_A);
	await connect(t, credential);
	await member.revoke('web');
	// A node that the pinned key has admitted may have been removed since.
	await rotate(NODE_C, pinned);
	await t.throwsAsync(connect(t, credential), {
		code: 'HEKAFS_PEER_UNREACHABLE',
		message: /not that of a known/,
	});
	await rotate(NODE_A, (await memberCredentials()).b.key);
	await t.throwsAsync(connect(t, credential), {code: 'HEKAFS_PEER_UNREACHABLE'});
});

test('a holder sees only disclosed errors, and no handler can report a revocation', async t => {
	let failure: Error | undefined;
	const session: GrantHandlers[typeof SESSION] = async function* () {
		yield await Promise.resolve('first');
		if (failure !== undefined) throw failure;
	};
	const member = await startGateway(t, {[SESSION]: session});
	const raw = await connectRaw(t, member.node.port, (await member.createGrant({read: ['a']})).pem);
	t.is(await drain(raw.stream(SESSION, {})), 'first');
	for (const [error, code, isShown] of [
		[new DisclosedError('HEKAFS_REJECTED', 'db/password'), 'HEKAFS_REJECTED', true],
		[new HekafsError('HEKAFS_CONFLICT', 'db/password', {remedy: 'db/password'}), 'HEKAFS_CONFLICT', false],
		[new TypeError('db/password'), 'HEKAFS_INTERNAL', false],
		[new DisclosedError('HEKAFS_KEY_REVOKED', 'db/password'), 'HEKAFS_PEER_UNREACHABLE', false],
	] as const) {
		failure = error;
		const seen = await t.throwsAsync<HekafsError>(drain(raw.stream(SESSION, {})), {code});
		t.is(`${seen.message} ${seen.remedy ?? ''}`.includes('db/password'), isShown);
	}
	t.regex(member.world.logged[0]!, /db\/password/);
	await t.throwsAsync(drain(raw.stream(SESSION, {pad: 'x'.repeat(2 ** 20)})), {message: /exceeds 16/});
	await t.throwsAsync(drain(raw.stream(SESSION, [])), {code: 'HEKAFS_USAGE'});
});

test('the key of a grant reaches exactly the reviewed endpoints', async t => {
	// Before adding a path, cover it in the property test in native-tests/grants/.
	t.deepEqual(Object.keys(GRANT_ENDPOINTS).toSorted(), [
		'/v1/grant/command',
		'/v1/grant/follow',
		'/v1/grant/report',
		SESSION,
		'/v1/grant/turn',
	]);
	const member = await startGateway(t);
	const {pem} = await member.createGrant({deploy: ['a']});
	const others = [...Object.keys({...PEER_ENDPOINTS, ...CONTROL_ENDPOINTS}), '/', '/metrics', '/v1/status'];
	const raw = await connectRaw(t, member.node.port, pem);
	for (const path of [...others, '/v1/grant/session?x', '/v1/grant/../peer/status'])
		await t.throwsAsync(raw.call(path, {}), {message: /does not know this request/}, path);
	const post = async (path: string, body: object): Promise<readonly [number | undefined, string]> => {
		const options = {key: pem, cert: pem, ca: [], rejectUnauthorized: false, agent: false};
		const request = requestHttps({
			host: '127.0.0.1',
			port: member.node.port,
			path,
			method: 'POST',
			...options,
		});
		const [response] = (await once(request.end(JSON.stringify(body)), 'response')) as [IncomingMessage];
		return [response.statusCode, await readText(response)];
	};
	const open: string[] = [];
	for (const path of [...others, ...Object.keys(GRANT_ENDPOINTS)])
		if (![401, 404].includes((await post(path, {}))[0]!)) open.push(path);
	// These accept any key, because the body carries its own proof.
	t.deepEqual(open, ['/v1/peer/keyring', '/v1/peer/join']);
	t.notRegex((await post(open[0]!, {records: []}))[1], /certificate/);
	t.deepEqual(member.node.calls, []);
	for (const stranger of [generateHolderKey(), (await memberCredentials()).b.key.pem])
		for (const path of Object.keys(GRANT_ENDPOINTS)) {
			const connection = await connectRaw(t, member.node.port, stranger);
			await t.throwsAsync(connection.call(path, {}), {code: 'HEKAFS_UNAUTHENTICATED'});
		}
});

test('a grant that fills the gateway locks no other grant out', async t => {
	const member = await startGateway(t, {}, {maxConnections: 4});
	const [greedy, other] = [await member.createGrant({read: ['a']}), await member.createGrant({read: ['b']})];
	for (let i = 0; i < 4; i++) await connect(t, greedy);
	await t.throwsAsync(connect(t, greedy), {message: /too many connections/});
	await connect(t, other);
	await connect(t, other);
	await t.throwsAsync(connect(t, other), {message: /too many connections/});
	t.like(await member.list(), [{lastContact: {connections: 2}}, {lastContact: {connections: 2}}]);
});

test.serial('more holders than the port has slots stay connected beside a peer', async t => {
	const member = await startGateway(t);
	const client = new GrantClient(await member.createGrant({read: ['a']}));
	const peer = await createPeerClient(member.node.port);
	await peer.send(NODE_A, '/v1/peer/pool', {}, 10_000);
	const sessions: GrantSession[] = [];
	t.teardown(() => sessions.forEach(session => session.close()));
	const count = Number(process.env['HEKAFS_HOLDERS'] ?? 300);
	while (sessions.length < count) {
		await member.registry.sync();
		sessions.push(...(await Promise.all(Array.from({length: 100}, async () => client.connect()))));
	}
	await peer.send(NODE_A, '/v1/peer/pool', {}, 10_000);
	t.like(await member.list(), [{lastContact: {connections: count}}]);
	for (const session of sessions) session.close();
	t.true(await pollUntil(() => !member.gateway.isInUse, SOON));
});
