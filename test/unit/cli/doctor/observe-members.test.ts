import {once} from 'node:events';
import {createServer} from 'node:http';
import {type AddressInfo} from 'node:net';
import test from 'ava';
import {diagnose} from '../../../../src/cli/doctor/diagnose.ts';
import {observeMember, probeAddresses, type MemberQuery} from '../../../../src/cli/doctor/observe-members.ts';
import {observeNetwork} from '../../../../src/cli/doctor/observe-network.ts';
import {listOtherNodes} from '../../../../src/cli/doctor/observe.ts';
import {HEALTHY, doctorReport, asObserved} from '../../../support/doctor-observations.ts';
import {
	memberCredentials,
	NODE_A,
	NODE_B,
	NODE_C,
	SET,
	startNode,
	type HttpNode,
} from '../../../support/http-node.ts';
import {reservePort} from '../../../support/reserved-port.ts';
import {memoryCredentials, newKey} from '../../../support/keys.ts';
import {probePorts, handleReachRequest} from '../../../../src/cluster/api/reach.ts';

const {b: credentials} = await memberCredentials();
const buildQuery = (node: Pick<HttpNode, 'port'>, changes: Partial<MemberQuery> = {}): MemberQuery => ({
	self: NODE_B,
	set: null,
	peerPort: node.port,
	credentials,
	ownPorts: [8080],
	signal: new AbortController().signal,
	...changes,
});
const MEMBER = {uuid: NODE_A, addresses: ['127.0.0.1']};

test('measures a clock skew of one hour from the time in a report', async t => {
	await using node = await startNode({
		report: () => doctorReport({time: new Date(Date.now() + 3_600_000).toISOString()}),
	});
	const member = await observeMember(MEMBER, buildQuery(node));
	const clock = member.clock.value;
	t.true(Math.abs(clock!.aheadMs - 3_600_000) <= clock!.uncertaintyMs + 10);
	t.is(member.http.result, 'open');
	const {findings} = diagnose({
		...HEALTHY,
		self: {...HEALTHY.self, uuid: NODE_B},
		addresses: [],
		members: asObserved([{...member, glusterd: {port: 24_007, result: 'open', problem: ''}}]),
	});
	t.deepEqual(
		findings.map(({code, subject}) => [code, subject]),
		[['clock-differs', 'clocks']],
	);
});

test('sends a reachability request unless this node has no key', async t => {
	await using node = await startNode();
	const asked = await observeMember(MEMBER, buildQuery(node));
	t.truthy(asked.reach.value);
	t.deepEqual(node.calls, [{name: 'reach', request: {from: NODE_B, ports: [8080]}}]);
	const without = await observeMember(MEMBER, buildQuery(node, {credentials: undefined}));
	t.truthy(without.reach.problem);
	t.is(node.calls.length, 1);
});

test('a peer that does not list this node is identified by its public report', async t => {
	await using node = await startNode();
	const member = await observeMember(
		MEMBER,
		buildQuery(node, {credentials: memoryCredentials(await newKey())}),
	);
	t.like(member, {listed: 'never', has: 'keyring', claim: {uuid: NODE_A}});
});

test('recognizes a listener without TLS', async t => {
	await using server = createServer((_, response) => response.end('hello')).listen(0, '127.0.0.1');
	await once(server, 'listening');
	const member = await observeMember(MEMBER, buildQuery(server.address() as AddressInfo));
	t.like(member, {has: 'no-tls', claim: null});
});

test('an address is attributed to the member whose certificate any of its ports presents', async t => {
	await using node = await startNode();
	const closed = await reservePort(t);
	const query = {self: NODE_B, set: null, credentials};
	const listAddresses = await probeAddresses([{...MEMBER, uuid: NODE_C}], [closed, node.port], query);
	t.deepEqual(listAddresses(), [{node: NODE_C, name: '127.0.0.1', ip: '127.0.0.1', holders: [NODE_A]}]);
});

test('reports the port results of a stopped member and sends no requests', async t => {
	const gone = {port: await reservePort(t)};
	const member = await observeMember(MEMBER, buildQuery(gone, {set: SET}));
	t.is(member.http.result, 'refused');
	for (const {problem} of [member.report, member.clock, member.reach]) t.truthy(problem);
	t.is(member.brick?.port, 24_100);
	t.deepEqual(
		(await probePorts(['no-such-name.invalid'], [80])).map(({result}) => result),
		['unresolved'],
	);
	t.deepEqual(
		(await probePorts([], [80])).map(({result}) => result),
		['unresolved'],
	);
});

test('probes only the known addresses of the requesting node', async t => {
	await using node = await startNode();
	const known = {
		members: () => [{uuid: NODE_B, addresses: ['127.0.0.1'], connected: true}],
		listAddresses: (uuid: string) => (uuid === NODE_B ? ['127.0.0.1'] : []),
	};
	const answer = await handleReachRequest({from: NODE_B, ports: [node.port]}, known);
	t.deepEqual(answer.ports, [{port: node.port, result: 'open', problem: '', ip: '127.0.0.1'}]);
	t.deepEqual([answer.called, answer.addresses], ['127.0.0.1', [{uuid: NODE_B, address: '127.0.0.1'}]]);
	await t.throwsAsync(async () => handleReachRequest({from: NODE_C, ports: [node.port]}, known), {
		code: 'HEKAFS_REFUSED',
	});
});

test('finds a foreign listener on a port of this node, and does not count one on loopback as listening', async t => {
	await using server = createServer().listen(0, '127.0.0.1');
	await once(server, 'listening');
	const {port} = server.address() as AddressInfo;
	const network = await observeNetwork({address: 'localhost', listen: {host: '::', port}}, undefined, [
		MEMBER,
	]);
	t.false(network.listening.includes(port));
	t.like(network, {localAddress: '127.0.0.1', occupiedPorts: [{port}]});
	t.true(network.ipv4Only.includes('hekafsd'));
});

test('lists members and servers that glusterd does not know, but not this node', t => {
	const members = [{uuid: NODE_C, addresses: ['gamma'], connected: true}];
	t.deepEqual(
		listOtherNodes(members, SET, NODE_A).map(({uuid}) => uuid),
		[NODE_C, NODE_B],
	);
	t.deepEqual(listOtherNodes([], null, null), []);
});
