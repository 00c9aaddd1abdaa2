/** Findings about keys, untrusted peers, wrong addresses and occupied ports. */
import test from 'ava';
import {printJoin} from '../../../src/doctor/commands.ts';
import {diagnose} from '../../../src/doctor/diagnose.ts';
import {type MemberSeen, type Observations} from '../../../src/doctor/observations.ts';
import {brickFailure} from '../../../src/gluster/brick.ts';
import {type NodeUuid} from '../../../src/membership/ids.ts';
import {reasonFor} from '../../../src/membership/reasons.ts';
import {
	at,
	BETA,
	codes,
	GAMMA,
	HEALTHY,
	only,
	REACH,
	reportOf,
	saying,
	seen,
	unseen,
} from '../../support/doctor-seen.ts';
import {FILESYSTEM, NODE_A, NODE_B, NODE_C, SET} from '../../support/http-node.ts';

const AWAY = {report: unseen('x'), clock: unseen('x'), reach: unseen('x')};
const CLAIM = {version: '0.3.0', filesystemId: null, peers: [NODE_A]};
const untrusted = (member: MemberSeen, changes: Partial<MemberSeen> = {}): MemberSeen => ({
	...member,
	...AWAY,
	listed: 'never',
	has: 'nothing',
	claim: {...CLAIM, uuid: member.uuid},
	...changes,
});
const BETA_DOWN = saying(
	reasonFor.tooFewServers(SET, new Set([NODE_A])),
	reasonFor.serverDown(SET.servers[1]!),
	reasonFor.peerUntrusted('beta', 'x'),
);

test('an exposed key is restricted, and rotated if hekafsd runs', t => {
	const keys = seen({kind: 'key-exposed', file: '/s/node.pem', problem: 'x'} as const);
	const restrict = 'chown root /s/node.pem && chmod 600 /s/node.pem';
	t.is(only({keys}).remedy.command, `${restrict} && hfs_config rotate-key`);
	t.is(only({keys, report: unseen('x')}).remedy.command, restrict);
});

test('a damaged key or keyring and a missing openssl are findings', t => {
	const members = seen([BETA, GAMMA].map(member => ({...member, ...AWAY, listed: 'never' as const})));
	for (const kind of ['key-invalid', 'keyring-invalid'] as const) {
		const {code, remedy} = only({members, keys: seen({kind, file: '/f', problem: 'x'})});
		t.deepEqual([code, remedy.command], [kind, 'mv /f /f.damaged']);
		t.regex(remedy.text, /hfs_config join/);
	}
	t.is(only({hasOpenssl: seen(false)}).remedy.command, 'apt-get install -y openssl');
});

test('an untrusted client is one warning, with nothing left unchecked', t => {
	const separate = {...CLAIM, uuid: NODE_C, filesystemId: FILESYSTEM.replace('f', 'e') as typeof FILESYSTEM};
	const cases: ReadonlyArray<readonly [Partial<MemberSeen>, RegExp, string | null]> = [
		[{}, /has not joined/, printJoin()],
		[{has: null, claim: null, http: at('refused', 8080)}, /has not joined/, printJoin()],
		[{listed: 'revoked', has: 'keyring'}, /was removed/, printJoin()],
		[{listed: 'valid'}, /lost its key/, printJoin()],
		[{has: 'no-tls', claim: {...CLAIM, uuid: NODE_C, version: '0.2.0'}}, /runs HekaFS 0\.2\.0/, null],
		[{has: 'keyring', claim: separate}, /separate cluster/, null],
	];
	for (const [changes, text, command] of cases) {
		const {findings, unchecked, result} = diagnose({
			...HEALTHY,
			members: seen([BETA, untrusted(GAMMA, changes)]),
		});
		t.deepEqual(
			[findings.map(one => [one.code, one.remedy.command]), unchecked, result],
			[[['peer-untrusted', command]], [], 'warnings'],
		);
		t.regex(findings[0]!.text, text);
	}
});

test('an untrusted server explains a lost quorum; an untrusted client does not', t => {
	const server = only({
		...BETA_DOWN,
		members: seen([untrusted(BETA, {brick: at('refused', 24_100)}), GAMMA]),
	});
	t.deepEqual([server.code, server.severity], ['peer-untrusted', 'problem']);
	t.deepEqual(codes({...BETA_DOWN, members: seen([BETA, untrusted(GAMMA)])}), [
		'peer-untrusted',
		'no-quorum',
		'server-down',
	]);
});

test('a node that has not joined gets one finding, also while hekafsd is down', t => {
	const members = seen([GAMMA, BETA].map(member => untrusted(member, {has: 'keyring'})));
	const cases: ReadonlyArray<Partial<Observations>> = [
		{keys: seen({kind: 'no-keyring'}), report: seen(reportOf({set: null}, reasonFor.notJoined('gamma')))},
		{keys: seen({kind: 'no-keyring'}), report: unseen('x')},
		{keys: seen({kind: 'not-listed', revocation: undefined}), report: unseen('x')},
	];
	for (const changes of cases) {
		const {code, remedy} = only({...changes, members});
		t.deepEqual([code, remedy.on, remedy.command], ['not-joined', 'beta', printJoin()]);
	}
	const {unchecked, passed} = diagnose({...HEALTHY, ...cases[0], members});
	t.is(unchecked.length, 1);
	t.false(passed.includes('clocks'));
});

test('after an upgrade, every node names the first server as the issuer', t => {
	const upgraded = {
		keys: seen({kind: 'no-keyring'} as const),
		members: seen([untrusted(GAMMA, {has: 'filesystem'})]),
	};
	t.is(only(upgraded).remedy.on, null);
	t.is(only({...upgraded, self: {...HEALTHY.self, uuid: NODE_B}, members: seen([])}).remedy.on, 'alpha');
});

const beta = (ip: string, ...holders: readonly NodeUuid[]) => ({node: NODE_B, name: 'beta', ip, holders});

test('a wrong address names the name, the IP address and the member that answers, and explains the rest', t => {
	const reach = seen({...REACH, addresses: [{uuid: NODE_B, address: '10.0.0.2'}]});
	const members = seen([
		{...BETA, ...AWAY, brick: at('refused', 24_100)},
		{...GAMMA, reach},
	]);
	const {code, text, remedy} = only({
		...BETA_DOWN,
		members,
		addresses: [beta('10.0.0.3', NODE_C), HEALTHY.addresses[2]!],
	});
	t.is(code, 'address-wrong');
	t.is(text, `beta resolves to 10.0.0.3 on this node, but gamma (${NODE_C}) answers there`);
	t.regex(remedy.text, /is 10\.0\.0\.2\.$/);
	t.regex(only({members, addresses: [beta('10.0.0.1')]}).text, /this node \(alpha\) answers/);
});

test('a name that leads to a peer that has not joined is a wrong address, not a replaced machine', t => {
	const members = seen([
		untrusted(GAMMA, {...BETA, ...AWAY, has: 'nothing', claim: {...CLAIM, uuid: NODE_C}}),
		untrusted(GAMMA),
	]);
	const addresses = [beta('10.0.0.3'), {...HEALTHY.addresses[2]!, holders: []}];
	t.deepEqual(codes({members, addresses}), ['address-wrong', 'peer-untrusted']);
});

test('of two swapped names both are wrong, also if one machine is off', t => {
	const off = {...BETA, ...AWAY, http: at('silent', 1), brick: at('silent', 2), glusterd: at('silent', 3)};
	const addresses = [beta('10.0.0.3'), {node: NODE_C, name: 'gamma', ip: '10.0.0.2', holders: [NODE_B]}];
	const {findings} = diagnose({
		...HEALTHY,
		...BETA_DOWN,
		addresses,
		members: seen([off, {...GAMMA, ...AWAY}]),
	});
	t.deepEqual(
		findings.map(({code}) => code),
		['address-wrong', 'address-wrong'],
	);
	t.notRegex(JSON.stringify(findings), /retire|remove|detach/);
});

test('a wrong address on another node is found from here', t => {
	const reach = seen({...REACH, addresses: [{uuid: NODE_B, address: '10.0.0.1'}]});
	const report = seen(reportOf({}, reasonFor.serverDown(SET.servers[1]!)));
	const {code, remedy} = only({members: seen([BETA, {...GAMMA, reach, report}])});
	t.deepEqual([code, remedy.on], ['address-wrong', 'gamma']);
});

test('an occupied port is one finding, on that node and on the others', t => {
	const error = brickFailure({directory: '/b', port: 24_100, logFile: '/l'}, 1, ['Address already in use']);
	const brickDown = reasonFor.brickDown(error.message);
	for (const [port, reasons] of [
		[8080, [reasonFor.portInUse('port 8080 is in use by nc')]],
		[24_100, [brickDown, reasonFor.serverDown(SET.servers[0]!, brickDown)]],
	] as const) {
		const {code, text, remedy} = only({
			...saying(...reasons),
			occupiedPorts: seen([{port, pid: 7, description: 'nc'}]),
		});
		t.deepEqual([code, remedy.command], ['port-in-use', 'kill 7']);
		t.regex(text, /in use by nc, so .* cannot listen$/);
	}
	for (const [changes, expected] of [
		[{report: seen(reportOf({node: {uuid: NODE_B, hostname: 'beta'}}, brickDown))}, 'port-in-use'],
		[{...AWAY, has: 'no-tls'}, 'port-in-use'],
		[{...AWAY, has: 'no-answer'}, 'hekafsd-unresponsive'],
	] as const) {
		const {code, remedy} = only({members: seen([{...BETA, ...changes}, GAMMA])});
		t.deepEqual([code, remedy.on, remedy.command], [expected, 'beta', 'hfs_config doctor']);
	}
});
