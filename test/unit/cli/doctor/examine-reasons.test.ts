/** The doctor prints the nodes' reasons unchanged. */
import test from 'ava';
import {diagnose} from '../../../../src/cli/doctor/diagnose.ts';
import {type MemberObservation} from '../../../../src/cli/doctor/observations.ts';
import {machineReasonFor} from '../../../../src/cluster/identity/reasons.ts';
import {REASON_CODES} from '../../../../src/membership/catalogue.ts';
import {type Reason} from '../../../../src/membership/reason.ts';
import {reasonFor} from '../../../../src/membership/reasons.ts';
import {parseReport} from '../../../../src/membership/report.ts';
import {
	asObserved,
	asUnobserved,
	BETA,
	doctorReport,
	failedPort,
	findingCodes,
	GAMMA,
	HEALTHY,
	onlyFinding,
	STALE_MOUNT,
	withReasons,
} from '../../../support/doctor-observations.ts';
import {NODE_A, NODE_B, SET} from '../../../support/http-node.ts';

const CLAIM = {nonce: '', hostname: 'beta', ip: '10.0.0.9'};
const reporting = (member: MemberObservation, ...reasons: readonly Reason[]): MemberObservation => ({
	...member,
	report: asObserved(doctorReport({node: {uuid: member.uuid, hostname: member.name}}, ...reasons)),
});

test('prints every reason with the name of its node and its own remedy', t => {
	for (const code of REASON_CODES) {
		const members = asObserved([reporting(BETA, {code, text: 'the text', remedy: 'The remedy.'}), GAMMA]);
		const {findings, unchecked} = diagnose({...HEALTHY, members});
		if (['starting', 'changing', 'stopping'].includes(code))
			t.deepEqual([findings, unchecked.map(({text}) => text.includes('on beta: the text'))], [[], [true]]);
		else
			t.like(findings, [
				{
					code,
					subject: NODE_B,
					text: 'on beta: the text',
					remedy: {on: 'beta', command: null, text: 'The remedy.'},
				},
				undefined,
			]);
	}
});

test('prints a reason once if several nodes report it', t => {
	const reason = reasonFor.markerMissing(SET.servers[1]!, SET);
	const members = asObserved([reporting(BETA, reason), GAMMA]);
	t.like(onlyFinding({...withReasons(reason), members}), {
		subject: NODE_B,
		text: `on alpha, beta: ${reason.text}`,
		remedy: {on: null},
	});
});

test('counts a reason as a problem or a warning by its code', t => {
	for (const [reason, result] of [
		[reasonFor.noFilesystem(), 'problems'],
		[reasonFor.splitBrain(1), 'problems'],
		[reasonFor.healsPending(1), 'warnings'],
		[reasonFor.readingMirror(new Date(0)), 'warnings'],
	] as const)
		t.is(diagnose({...HEALTHY, ...withReasons(reason)}).result, result, reason.code);
});

test("lists the reasons in their order, after the doctor's own findings", t => {
	const reasons = withReasons(reasonFor.mountFailed('x'), reasonFor.diskFull(SET.servers[0]!));
	t.deepEqual(findingCodes(reasons, STALE_MOUNT), ['mount-leftover', 'mount-failed', 'disk-full']);
});

test('names the process on a local port while hekafsd is down, and otherwise leaves that to hekafsd', t => {
	for (const [port, code] of [
		[8080, 'port-in-use'],
		[24_100, 'brick-down'],
	] as const) {
		const occupiedPorts = [{port, description: 'nc'}];
		const finding = onlyFinding({occupiedPorts, report: asUnobserved('x')});
		t.is(finding.code, code);
		t.regex(`${finding.text} ${finding.remedy.text}`, /in use by nc Stop that process/);
		t.deepEqual(findingCodes({occupiedPorts}), []);
	}
});

test('a moved server explains the findings about that server, and no others', t => {
	const silence = (member: MemberObservation): MemberObservation => ({
		...member,
		http: failedPort('silent', 8080),
		report: asUnobserved('no response'),
	});
	const moved = withReasons(machineReasonFor.serverMoved(NODE_B, CLAIM, 'beta'));
	t.deepEqual(findingCodes({...moved, members: asObserved([silence(BETA), GAMMA])}), ['address-changed']);
	t.deepEqual(findingCodes({...moved, members: asObserved([BETA, silence(GAMMA)])}), [
		'port-blocked',
		'address-changed',
	]);
});

test('a reason keeps its remedy if its subject or cause is unusable, and is then about its node', t => {
	const {code, text, remedy} = reasonFor.brickLost('gone');
	for (const subject of [{marker: '../set'}, {newAddress: 'a; reboot'}, 'text']) {
		const reasons = [{code, text, remedy, subject, cause: 'future'}];
		const read = parseReport(Buffer.from(JSON.stringify({...doctorReport({}), reasons})));
		if (read.kind !== 'report') throw new Error(read.problem);
		t.like(onlyFinding(withReasons(...read.report.reasons)), {subject: NODE_A, remedy: {text: remedy}});
	}
});
