import test from 'ava';
import {createFinding} from '../../../../src/cli/doctor/finding.ts';
import {diagnose} from '../../../../src/cli/doctor/diagnose.ts';
import {reasonFor} from '../../../../src/membership/reasons.ts';
import {
	failedPort,
	BETA,
	findingCodes,
	listPassed,
	STALE_MOUNT,
	GAMMA,
	HEALTHY,
	onlyFinding,
	REACH,
	doctorReport,
	withReasons,
	asObserved,
	asUnobserved,
} from '../../../support/doctor-observations.ts';
import {NODE_A, NODE_B, NODE_C, SET} from '../../../support/http-node.ts';
import {DOCTOR_CHECKS} from '../../../../src/membership/catalogue.ts';

test('passes every check on a healthy cluster', t => {
	const diagnosis = diagnose(HEALTHY);
	t.like(diagnosis, {result: 'healthy'});
	t.deepEqual([diagnosis.findings, diagnosis.unchecked], [[], []]);
	t.deepEqual(listPassed(diagnosis), Object.keys(DOCTOR_CHECKS));
});

test('reports failed probes as unchecked, never as passed', t => {
	const gone = asUnobserved('no answer');
	const diagnosis = diagnose({...HEALTHY, report: gone, routes: gone, members: gone}, [
		{check: 'disk', text: 'x'},
	]);
	t.deepEqual([diagnosis.findings, diagnosis.result], [[], 'incomplete']);
	t.deepEqual(
		diagnosis.unchecked.map(({check}) => check),
		['disk', 'routes', 'ports', 'agreement'],
	);
	t.deepEqual(
		diagnosis.checks.flatMap(({name, result}) => (result === 'incomplete' ? [name] : [])),
		['disk', 'routes', 'ports', 'clocks', 'versions', 'agreement'],
	);
});

test("a finding has the catalogue's remedy, whose links name their files", t => {
	t.deepEqual(createFinding('disk-low', '', '', {on: 'beta'}).remedy, {
		on: 'beta',
		command: null,
		text: 'Free space (see docs/guides/TROUBLESHOOTING.md#a-full-disk).',
	});
	t.regex(
		createFinding('file-bind-mounted', '', '').remedy.text,
		/directory \(see docs\/guides\/MIGRATING\.md#/,
	);
});

test('adds an unresolved name to /etc/hosts only if its address is known', t => {
	const gone = {addresses: [], problem: 'no such name'};
	t.is(
		onlyFinding({names: [{name: 'gamma', node: NODE_C, ...gone}]}).remedy.command,
		"echo '10.0.0.3 gamma' >> /etc/hosts",
	);
	t.is(
		onlyFinding({names: [{name: 'alpha', node: null, ...gone}]}).remedy.command,
		"echo '10.0.0.1 alpha' >> /etc/hosts",
	);
	const names = [{name: 'alpha', node: null, ...gone}];
	t.deepEqual(diagnose({...HEALTHY, names: [{...names[0]!, name: 'unused'}]}).findings, []);
	t.is(onlyFinding({names: [{name: 'beta', node: NODE_B, ...gone}]}).remedy.command, null);
	const alone = diagnose({
		...HEALTHY,
		names: [{name: 'beta', node: NODE_B, ...gone}],
		members: asUnobserved('x'),
	});
	t.is(alone.findings[0]!.remedy.command, null);
	const other = {...BETA, reach: asUnobserved('x')};
	t.is(
		diagnose({...HEALTHY, names: [{name: 'gamma', node: NODE_C, ...gone}], members: asObserved([other])})
			.findings[0]!.remedy.command,
		null,
	);
});

test('reports an unreachable node once, before the reasons that it causes', t => {
	const away = {report: asUnobserved('x'), clock: asUnobserved('x'), reach: asUnobserved('x')};
	const reasons = [reasonFor.noQuorum(SET, new Set([NODE_A]))];
	const lost = withReasons(...reasons);
	const silent = {
		...BETA,
		...away,
		http: failedPort('silent', 1),
		brick: failedPort('silent', 2),
		glusterd: failedPort('silent', 3),
	};
	const client = {...GAMMA, report: asObserved(doctorReport({serving: false}))};
	t.deepEqual(findingCodes({...lost, members: asObserved([silent, client])}), [
		'node-unresponsive',
		'no-quorum',
	]);
	const down = {...BETA, ...away, http: failedPort('refused', 8080), brick: failedPort('refused', 24_100)};
	const servers = SET.servers.map(({uuid, address}) => ({uuid, address, up: uuid === NODE_A}));
	const alone = {report: asObserved(doctorReport({servers}, ...reasons))};
	t.deepEqual(findingCodes({...alone, members: asObserved([down, GAMMA])}), ['peer-down', 'no-quorum']);
	const failed = {
		...BETA,
		...away,
		http: failedPort('failed', 1),
		brick: failedPort('failed', 2),
		glusterd: failedPort('failed', 3),
	};
	const routes = asObserved([{node: NODE_B, route: 'blackhole 10.0.0.2'}]);
	const {findings, unchecked} = diagnose({...HEALTHY, ...lost, routes, members: asObserved([failed, GAMMA])});
	t.deepEqual(
		findings.map(({code, remedy}) => [code, remedy.command]),
		[
			['route-blocked', 'ip route del blackhole 10.0.0.2'],
			['no-quorum', null],
		],
	);
	t.true(unchecked.some(({check}) => check === 'ports'));
});

test('marks checks as incomplete if a member sends an invalid reply', t => {
	const {unchecked} = diagnose({
		...HEALTHY,
		members: asObserved([
			{...BETA, report: asUnobserved('not a report'), clock: asUnobserved('x'), reach: asUnobserved('y')},
		]),
	});
	t.deepEqual(unchecked.map(({check}) => check).sort(), ['agreement', 'clocks', 'ports']);
});

test('reports clock skew above 10 s plus the measurement error, and identifies the outlier', t => {
	const clock = (member: typeof BETA, aheadMs: number, uncertaintyMs = 5) => ({
		...member,
		clock: asObserved({aheadMs, uncertaintyMs}),
	});
	t.deepEqual(findingCodes({members: asObserved([clock(BETA, 9_000), GAMMA])}), []);
	t.deepEqual(findingCodes({members: asObserved([clock(BETA, -11_000, 1500), GAMMA])}), []);
	const wrong = onlyFinding({members: asObserved([clock(BETA, -3600_000), GAMMA])});
	t.deepEqual([wrong.subject, wrong.remedy.on], [NODE_B, 'beta']);
	t.regex(wrong.text, /3600 s behind most others/);
	t.regex(wrong.remedy.command!, /http:\/\/gamma:8080.*\[ -n "\$t" \] && date -s "\$t"$/);
	const here = onlyFinding({members: asObserved([clock(BETA, 20_000), clock(GAMMA, 20_100)])});
	t.deepEqual([here.subject, here.remedy.on], [NODE_A, null]);
	t.regex(here.text, /this node is 20 s behind/);
	for (const aheadMs of [20_000, -20_000]) {
		const two = onlyFinding({members: asObserved([clock(BETA, aheadMs)])});
		t.regex(two.text, /this node and of beta .* are up to 20 s apart/);
		t.is(two.remedy.command, null, 'the wrong clock cannot be identified');
	}
});

test('reports differing versions unless they were tested together', t => {
	const having = (glusterfs: string) => ({
		members: asObserved([{...BETA, reach: asObserved({...REACH, glusterfs})}]),
	});
	t.deepEqual(findingCodes(having('11.1')), [], 'tested together');
	t.deepEqual(
		[onlyFinding(having('9.2'))].map(({code, remedy}) => [code, remedy.on]),
		[['glusterfs-differs', 'beta']],
	);
	const ours = createFinding('glusterfs-untested', '/usr/sbin/glusterfs', 'x');
	t.deepEqual(findingCodes(having('9.2'), ours), ['glusterfs-untested'], 'one cause');
	const newer = {...BETA, report: asObserved(doctorReport({version: '9.9.9'}))};
	t.is(onlyFinding({members: asObserved([newer])}).code, 'hekafs-differs');
});

test('skips the GlusterFS checks with a local backend', t => {
	const self = {...HEALTHY.self, backend: 'local'} as const;
	const diagnosis = diagnose({...HEALTHY, self, members: asUnobserved('x'), routes: asUnobserved('x')});
	t.is(diagnosis.result, 'healthy');
	t.deepEqual(listPassed(diagnosis), [
		'settings',
		'keys',
		'fuse',
		'disk',
		'hekafsd',
		'followers',
		'agreement',
	]);
});

test('orders causes before consequences', t => {
	const local = [createFinding('fuse-missing', '', ''), STALE_MOUNT, createFinding('config-invalid', '', '')];
	t.deepEqual(findingCodes({}, ...local), ['config-invalid', 'fuse-missing', 'mount-leftover']);
});
