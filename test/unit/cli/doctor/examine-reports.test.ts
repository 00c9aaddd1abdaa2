/** The doctor's comparison of validators between nodes, and its warnings of a low disk and of expiring grants. */
import test from 'ava';
import {type Observations} from '../../../../src/cli/doctor/observations.ts';
import {type StatusReport} from '../../../../src/membership/report.ts';
import {
	BETA,
	findingCodes,
	GAMMA,
	onlyFinding,
	doctorReport,
	asObserved,
} from '../../../support/doctor-observations.ts';

type Digests = Readonly<Record<string, string | undefined>>;

const buildPlugins = (digests: Digests): StatusReport['plugins'] => ({
	validators: Object.entries(digests).map(([name, digest]) => ({
		name,
		digest,
		patterns: [],
		failing: false,
		accepted: 0,
		refused: 0,
		failed: 0,
	})),
	hooks: [],
	problems: [],
});

/** Builds a cluster in which gamma has the same validators as this node. */
const withValidators = (local: Digests, onBeta: Partial<StatusReport>): Partial<Observations> => {
	const plugins = buildPlugins(local);
	return {
		report: asObserved(doctorReport({plugins})),
		members: asObserved([
			{...BETA, report: asObserved(doctorReport({node: {uuid: BETA.uuid, hostname: 'beta'}, ...onBeta}))},
			{...GAMMA, report: asObserved(doctorReport({node: {uuid: GAMMA.uuid, hostname: 'gamma'}, plugins}))},
		]),
	};
};

test('names missing, extra and modified validators', t => {
	const plugins = buildPlugins({same: '1', modified: '3', extra: '4'});
	t.like(onlyFinding(withValidators({same: '1', modified: '2', local: '5'}, {plugins})), {
		code: 'validators-differ',
		severity: 'warning',
		subject: BETA.uuid,
		text: 'beta and this node have different validators: extra is missing on this node, local is missing on beta, modified has different content',
		remedy: {on: 'beta', command: 'hfs_config plugins'},
	});
});

test('warns of a node without any plugins', t => {
	t.deepEqual(findingCodes(withValidators({a: '1'}, {plugins: null})), ['validators-differ']);
});

test('does not warn if validators are equal, a digest is unknown, or the node is starting', t => {
	t.deepEqual(findingCodes(withValidators({a: '1', b: '2'}, {plugins: buildPlugins({b: '2', a: '1'})})), []);
	t.deepEqual(findingCodes(withValidators({a: '1'}, {plugins: buildPlugins({a: undefined})})), []);
	t.deepEqual(
		findingCodes(withValidators({a: '1'}, {reasons: [{code: 'starting', text: '', remedy: ''}]})),
		[],
	);
});

test('warns of a disk that is low on space', t => {
	const space = {level: 'low', reservedForRoot: false, freeBytes: 100 << 20, freeInodes: null} as const;
	const {code, text} = onlyFinding({report: asObserved(doctorReport({space}))});
	t.is(code, 'disk-low');
	t.regex(text, /100 MiB free/);
});

test('doctor warns of a grant that expires soon or has expired, and spares its successor', t => {
	const find = (hasExpired: boolean) =>
		onlyFinding({
			report: asObserved(
				doctorReport({grantExpiries: [{name: 'ci', expiresAt: '2030-01-01T00:00:00.000Z', hasExpired}]}),
			),
		});
	t.like(find(false), {code: 'grant-expiring', subject: 'ci'});
	t.like(find(true), {code: 'grant-expired', subject: 'ci'});
	t.regex(JSON.stringify(find(true)), /grant revoke --expired ci/);
});
