import test from 'ava';
import {machineReasonFor} from '../../../../src/cluster/identity/reasons.ts';
import {type Reason} from '../../../../src/membership/reason.ts';
import {
	asObserved,
	asUnobserved,
	BETA,
	doctorReport,
	failedPort,
	findingCodes,
	GAMMA,
	onlyFinding,
	withReasons,
} from '../../../support/doctor-observations.ts';

const claim = {nonce: '', hostname: 'beta', ip: '10.0.0.9'};
const reportedByBeta = (reason: Reason) => ({
	members: asObserved([{...BETA, report: asObserved(doctorReport({}, reason))}, GAMMA]),
});

test("runs a clone's remedy on the clone, and never on its original", t => {
	const command = 'hfs_config reset-identity';
	t.like(onlyFinding(withReasons(machineReasonFor.duplicate('alpha'))).remedy, {on: null, command});
	for (const observed of [withReasons, reportedByBeta].map(build => build(machineReasonFor.cloned(claim))))
		t.like(onlyFinding(observed).remedy, {on: claim.ip, command});
});

test('does not advise retiring a server that has moved', t => {
	const silent = {
		...BETA,
		http: failedPort('silent', 8080),
		glusterd: failedPort('silent', 24_007),
		brick: failedPort('silent', 24_100),
	};
	const members = asObserved([silent, GAMMA]);
	t.notDeepEqual(findingCodes({members}), []);
	t.like(onlyFinding({members, ...withReasons(machineReasonFor.serverMoved(BETA.uuid, claim, 'beta'))}), {
		subject: BETA.uuid,
		remedy: {on: null, command: 'hfs_config set-address 10.0.0.9'},
	});
});

test('a moved client hides no finding that its address does not explain', t => {
	const moved = machineReasonFor.addressChanged(claim, 'gamma', 'no route');
	const members = asObserved([
		BETA,
		{...GAMMA, report: asObserved(doctorReport({node: {uuid: GAMMA.uuid, hostname: 'gamma'}}, moved))},
	]);
	for (const code of ['split-brain', 'no-space', 'no-quorum'] as const)
		t.deepEqual(findingCodes({members, ...withReasons({code, text: code, remedy: ''})}), [
			'address-changed',
			code,
		]);
});

test("a node's own move explains an unresponsive member only if no member responds", t => {
	const silence = (member: typeof BETA) => ({
		...member,
		http: failedPort('silent', 8080),
		glusterd: failedPort('silent', 24_007),
		brick: null,
		report: asUnobserved('no response'),
	});
	const moved = withReasons(machineReasonFor.addressUnconfirmed('10.0.0.1', '10.0.0.9'));
	t.deepEqual(findingCodes({...moved, members: asObserved([BETA, silence(GAMMA)])}), [
		'address-changed',
		'node-unresponsive',
	]);
	t.deepEqual(findingCodes({...moved, members: asObserved([silence(BETA), silence(GAMMA)])}), [
		'address-changed',
	]);
});

test('offers no command that would replace a restarting server by its clone', t => {
	for (const reason of [
		machineReasonFor.serverMoved(BETA.uuid, claim, 'beta', '10.0.0.2'),
		machineReasonFor.addressChanged(claim, 'beta', 'no route', '10.0.0.2'),
	]) {
		const {command, text} = onlyFinding(withReasons(reason)).remedy;
		t.is(command, null);
		t.regex(
			text,
			/^If a machine still exists at the old address 10\.0\.0\.2, start it.* Only if .*set-address 10\.0\.0\.9/,
		);
	}
});

test('prints no command that has a placeholder', t => {
	for (const reason of [
		machineReasonFor.addressUnconfirmed('10.0.0.1', '10.0.0.9'),
		machineReasonFor.addressChanged({...claim, ip: null}, '10.0.0.1', 'no route'),
	])
		t.is(onlyFinding(withReasons(reason)).remedy.command, null);
});

test('repairs glusterd on the node that reports the problem', t => {
	const command = 'hfs_config repair-glusterd';
	t.like(onlyFinding(reportedByBeta(machineReasonFor.glusterdReset(BETA.uuid, 'it has no peers'))).remedy, {
		on: 'beta',
		command,
	});
	t.like(onlyFinding({outdatedPeers: ['10.0.0.2']}), {
		code: 'glusterd-outdated',
		remedy: {on: null, command},
	});
});
