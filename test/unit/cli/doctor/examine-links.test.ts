/** The doctor's findings about the network paths between nodes. */
import test from 'ava';
import {type LinkMeasurement} from '../../../../src/discovery/measure-link.ts';
import {type MemberObservation} from '../../../../src/cli/doctor/observations.ts';
import {reasonFor} from '../../../../src/membership/reasons.ts';
import {
	asObserved,
	asUnobserved,
	BETA,
	doctorReport,
	failedPort,
	findingCodes,
	GAMMA,
	onlyFinding,
	REACH,
} from '../../../support/doctor-observations.ts';
import {NODE_A, NODE_B, SET} from '../../../support/http-node.ts';

const MTU = {bytes: 1500, device: 'eth0', isDirect: true};
const withLink = (member: MemberObservation, changes: Partial<LinkMeasurement> = {}): MemberObservation => ({
	...member,
	link: {ip: '10.0.0.2', answered: 40, lost: 0, mtu: MTU, dropsLargePackets: false, ...changes},
});
const observe = (...members: MemberObservation[]) => ({members: asObserved(members)});
const LOSSY = {answered: 36, lost: 4};

test('reports packet loss from 10 %, instead of the ports that timed out because of it', t => {
	t.deepEqual(findingCodes(observe(withLink(BETA, {answered: 37, lost: 3}), withLink(GAMMA))), []);
	const beta = withLink({...BETA, brick: failedPort('silent', 24_100)}, LOSSY);
	t.like(onlyFinding(observe(beta, withLink(GAMMA))), {code: 'packet-loss', subject: NODE_B});
});

test('does not take a blocked port for packet loss', t => {
	const beta = withLink({...BETA, http: failedPort('silent', 8080)}, {answered: 0, lost: 40});
	t.deepEqual(findingCodes(observe(beta, withLink(GAMMA))), ['port-blocked']);
});

test('blames the local link if the paths to all members are lossy', t => {
	t.like(onlyFinding(observe(withLink(BETA, LOSSY), withLink(GAMMA, LOSSY))), {
		code: 'packet-loss',
		subject: NODE_A,
	});
});

test('accepts different MTUs only across a router', t => {
	const beta = {...BETA, reach: asObserved({...REACH, mtu: 9000})};
	t.deepEqual(findingCodes(observe(withLink(beta), GAMMA)), ['mtu-mismatch']);
	t.deepEqual(findingCodes(observe(withLink(beta, {mtu: {...MTU, isDirect: false}}), GAMMA)), []);
});

test('calls a server unresponsive only if the other servers have lost it too', t => {
	const beta: MemberObservation = {
		...BETA,
		http: failedPort('silent', 8080),
		brick: failedPort('silent', 24_100),
		glusterd: failedPort('silent', 24_007),
		report: asUnobserved('no response'),
	};
	const codes = (serving: boolean, up: boolean): string[] => {
		const report = asObserved(doctorReport({serving, servers: [{uuid: NODE_B, address: 'beta', up}]}));
		return findingCodes(observe(beta, {...GAMMA, report}));
	};
	t.deepEqual(codes(true, true), ['link-down']);
	t.deepEqual(codes(true, false), ['node-unresponsive']);
	t.deepEqual(codes(false, true), ['node-unresponsive']);
});

test('names two running nodes of which one reports the other as down', t => {
	const report = asObserved(doctorReport({}, reasonFor.serverDown(SET.servers[1]!)));
	const gamma = {...GAMMA, report};
	t.deepEqual(findingCodes(observe(BETA, gamma)), ['link-down', 'server-down']);
	t.deepEqual(findingCodes(observe(withLink(BETA, LOSSY), withLink(gamma))), ['packet-loss', 'server-down']);
});

test('names the cut link for which a server has withdrawn its brick', t => {
	const cut = reasonFor.linkDown(SET.servers[1]!, SET.servers[0]!);
	const withdrawn = reasonFor.brickWithdrawn('its link to beta is down', 'link-failing', 10_000);
	const gamma = {...GAMMA, report: asObserved(doctorReport({}, cut, withdrawn))};
	t.deepEqual(findingCodes(observe(BETA, gamma)), ['link-down', 'link-down', 'brick-down']);
});

test("keeps a node's reason link-down beside a more specific finding", t => {
	const report = asObserved(doctorReport({}, reasonFor.linkDown(SET.servers[1]!, SET.servers[0]!)));
	const observed = observe(withLink(BETA, LOSSY), withLink({...GAMMA, report}));
	t.deepEqual(findingCodes(observed), ['packet-loss', 'link-down']);
});
