/** The doctor decides by the subject and cause of a reason, and copes with reports that lack them. */
import test from 'ava';
import {machineReasonFor} from '../../../../src/cluster/identity/reasons.ts';
import {type Reason} from '../../../../src/membership/reason.ts';
import {reasonFor} from '../../../../src/membership/reasons.ts';
import {parseReport} from '../../../../src/membership/report.ts';
import {
	asObserved,
	BETA,
	doctorReport,
	GAMMA,
	onlyFinding,
	withReasons,
} from '../../../support/doctor-observations.ts';
import {SET} from '../../../support/http-node.ts';

const SERVER = SET.servers[1]!;
const CLAIM = {hostname: 'copy', ip: '10.0.0.9'} as Parameters<typeof machineReasonFor.cloned>[0];
const REASONS: readonly Reason[] = [
	reasonFor.brickLost('gone'),
	reasonFor.brickFull('/srv/a brick'),
	reasonFor.brickWithoutInodes('/srv/a brick'),
	reasonFor.brickWithdrawn('bad', 'link-failing', 1000),
	reasonFor.brickWithdrawn('bad', 'disk-failing', 1000),
	reasonFor.serverDown(SERVER),
	reasonFor.serverNeeded(SET, new Set(), 'x'),
	reasonFor.markerMissing(SERVER, SET),
	reasonFor.markerInvalid('a b', 'x'),
	machineReasonFor.cloned(CLAIM),
	machineReasonFor.addressChanged(CLAIM, '10.0.0.1', 'x'),
];

/** Returns the remedy for a reason that has arrived as JSON. */
const findRemedy = (reason: object) => {
	const read = parseReport(Buffer.from(JSON.stringify({...doctorReport({}), reasons: [reason]})));
	if (read.kind !== 'report') throw new Error(JSON.stringify(read));
	return onlyFinding(withReasons(...read.report.reasons)).remedy;
};

const toOldFormat = ({code, text, remedy}: Reason): Reason => ({code, text, remedy});

test('the command does not depend on the wording', t => {
	for (const reason of REASONS) {
		const {on, command} = onlyFinding(withReasons(reason)).remedy;
		t.not(command, null, reason.text);
		t.like(findRemedy({...reason, text: 'reworded', remedy: 'Reworded.'}), {on, command}, reason.text);
	}
});

test('a reason from 0.3.0, or with unusable data, gets its own remedy and no command', t => {
	const subjects = [{marker: '../set'}, {newAddress: 'a; reboot'}, 'text'];
	for (const reason of REASONS.map(toOldFormat))
		for (const data of [{}, ...subjects.map(subject => ({subject, cause: 'future'}))])
			t.like(findRemedy({...reason, ...data}), {command: null, text: reason.remedy}, reason.text);
});

test('a server that nodes of both versions report as down is one finding', t => {
	const reason = reasonFor.serverDown(SERVER);
	const report = asObserved(doctorReport({}, toOldFormat(reason)));
	t.like(onlyFinding({...withReasons(reason), members: asObserved([BETA, {...GAMMA, report}])}), {
		code: 'server-down',
		subject: SERVER.uuid,
	});
});
