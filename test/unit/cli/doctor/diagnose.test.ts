import {execFileSync} from 'node:child_process';
import test from 'ava';
import {shellQuote} from '../../../../src/cli/doctor/finding.ts';
import {startGlusterdCommand, startHekafsdCommand} from '../../../../src/cli/doctor/commands.ts';
import {diagnose} from '../../../../src/cli/doctor/diagnose.ts';
import {reasonFor} from '../../../../src/membership/reasons.ts';
import {
	failedPort,
	BETA,
	findingCodes,
	DISK,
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
	const {findings, unchecked, passed, result} = diagnose(HEALTHY);
	t.deepEqual([findings, unchecked], [[], []]);
	t.deepEqual(passed, Object.keys(DOCTOR_CHECKS));
	t.is(result, 'healthy');
});

test('reports failed probes as unchecked, never as passed', t => {
	const gone = asUnobserved('no answer');
	const {findings, unchecked, passed, result} = diagnose({
		...HEALTHY,
		fuse: gone,
		hekafsd: gone,
		report: gone,
		glusterd: gone,
		programs: gone,
		disks: [gone, gone],
		xattr: gone,
		staleMounts: gone,
		routes: gone,
		members: gone,
	});
	t.deepEqual(findings, []);
	t.is(result, 'incomplete');
	t.deepEqual(passed, ['settings', 'keys', 'names']);
	for (const check of [
		'fuse',
		'disk',
		'programs',
		'glusterd',
		'hekafsd',
		'routes',
		'ports',
		'xattr',
		'mounts',
		'agreement',
	])
		t.is(unchecked.filter(one => one.check === check).length, 1, check);
});

test('explains the FUSE request timeouts and how to disable them', t => {
	const result = onlyFinding({requestLimits: asObserved({defaultS: 15, maxS: 0})});
	t.is(result.code, 'fuse-time-limit');
	t.regex(result.text, /^fs\.fuse\.default_request_timeout = 15: .*private GlusterFS mount/);
	t.notRegex(result.text, /lock/);
	t.is(
		result.remedy.command,
		'sysctl -w fs.fuse.default_request_timeout=0 fs.fuse.max_request_timeout=0 && hfs_config remount',
	);
	t.regex(
		onlyFinding({requestLimits: asObserved({defaultS: 0, maxS: 60})}).text,
		/private GlusterFS mount.*lock/,
	);
	const self = {...HEALTHY.self, backend: 'local'} as const;
	t.deepEqual(findingCodes({self, requestLimits: asObserved({defaultS: 15, maxS: 0})}), []);
	const local = onlyFinding({self, requestLimits: asObserved({defaultS: 15, maxS: 60})});
	t.notRegex(`${local.text}${local.remedy.command}`, /GlusterFS|remount/);
});

test('comments out an invalid line of the configuration file, but not other invalid settings', t => {
	const {code, subject, remedy} = onlyFinding({settings: ["/etc/my conf:3: unknown key 'x'"]});
	t.deepEqual([code, subject], ['config-invalid', '/etc/my conf:3']);
	t.is(remedy.command, "sed -i '3s/^/# /' '/etc/my conf' && hekafsd --check-config");
	t.is(onlyFinding({settings: ['unknown variable HEKAFS_RUNN']}).remedy.command, 'hekafsd --check-config');
	t.deepEqual(findingCodes({state: asUnobserved('/var/lib/hekafs/state.json: it is not JSON')}), [
		'state-invalid',
	]);
});

test('recreates a missing or unusable /dev/fuse', t => {
	t.regex(
		onlyFinding({fuse: asObserved('missing')}).remedy.command!,
		/modprobe -q fuse; \[ -c \/dev\/fuse \] \|\| mknod/,
	);
	t.regex(onlyFinding({fuse: asObserved('unusable')}).remedy.command!, /rm -f \/dev\/fuse/);
});

test('scales the free-space threshold with the disk size, and offers to delete rotated logs', t => {
	const disk = (changes: Partial<typeof DISK>) => ({disks: [asObserved({...DISK, ...changes})]});
	t.deepEqual(findingCodes(disk({freeBytes: 3e8})), ['disk-full']);
	t.deepEqual(findingCodes(disk({totalBytes: 1e13, freeBytes: 2e9})), []);
	t.deepEqual(findingCodes(disk({totalBytes: 1e8, freeBytes: 3e7})), ['disk-full']);
	t.deepEqual(findingCodes(disk({totalBytes: 2e7, freeBytes: 1.5e7})), []);
	t.regex(onlyFinding(disk({freeBytes: 0})).remedy.command!, /^du /);
	t.is(
		onlyFinding({disks: [asObserved({...DISK, freeBytes: 0, rotatedLogs: ["/var/log/it's.log.1"]})]}).remedy
			.command,
		"rm -f -- '/var/log/it'\\''s.log.1'",
	);
	t.regex(onlyFinding(disk({freeInodes: 10})).remedy.command!, /--inodes/);
	t.deepEqual(
		findingCodes(disk({freeInodes: 0, totalInodes: 0})),
		[],
		'the filesystem does not count inodes',
	);
});

test('reports missing, shadowed and untested GlusterFS programs', t => {
	const program = (...files: ReadonlyArray<readonly [string, string | null]>) => ({
		programs: asObserved([{name: 'glusterfsd', files: files.map(([path, version]) => ({path, version}))}]),
	});
	t.is(onlyFinding(program()).remedy.command, 'apt-get install -y glusterfs-server');
	const hidden = onlyFinding(program(['/opt/glusterfs', null], ['/usr/sbin/glusterfs', '10.3']));
	t.is(hidden.code, 'glusterfs-shadowed');
	t.is(hidden.remedy.command, 'mv /opt/glusterfs /opt/glusterfs.aside; hash -r');
	for (const tested of ['10.3', '11.1'])
		t.deepEqual(findingCodes(program(['/usr/sbin/glusterfs', tested])), [], `Debian has ${tested}`);
	t.is(onlyFinding(program(['/usr/sbin/glusterfs', '9.2'])).code, 'glusterfs-untested');
	t.is(diagnose({...HEALTHY, ...program(['/usr/sbin/glusterfs', '9.2'])}).result, 'warnings');
	const self = {...HEALTHY.self, hasApt: false};
	for (const fault of [program(), program(['/usr/sbin/glusterfs', '9.2']), {hasOpenssl: asObserved(false)}])
		t.is(onlyFinding({...fault, self}).remedy.command, null, 'no command without apt-get');
});

test('starts a stopped daemon, and kills an unresponsive one first', t => {
	t.is(onlyFinding({glusterd: asObserved({kind: 'down', problem: 'x'})}).remedy.command, 'glusterd');
	t.is(
		onlyFinding({glusterd: asObserved({kind: 'unresponsive', pid: 7, problem: 'x'})}).remedy.command,
		'kill -KILL 7; glusterd',
	);
	t.is(startGlusterdCommand({...HEALTHY.self, units: ['hekafsd', 'glusterd']}), 'systemctl restart glusterd');
	t.is(startHekafsdCommand({...HEALTHY.self, units: ['hekafsd', 'glusterd']}), 'systemctl restart hekafsd');
	t.is(startHekafsdCommand({...HEALTHY.self, runIsDefault: false}), null, 'its other flags are not known');
	const down = diagnose({
		...HEALTHY,
		hekafsd: asObserved({kind: 'down', problem: 'x'}),
		report: asUnobserved('x'),
	});
	t.deepEqual(
		down.findings.map(({code, remedy}) => [code, remedy.command]),
		[['hekafsd-down', 'hekafsd --daemonize']],
	);
	t.deepEqual(
		down.unchecked.map(({check}) => check),
		['mounts', 'agreement'],
	);
	for (const [pid, command] of [
		[9, 'kill -KILL 9; hekafsd --daemonize'],
		[null, 'hekafsd --daemonize'],
	] as const)
		t.is(
			onlyFinding({hekafsd: asObserved({kind: 'unresponsive', pid, problem: 'x'})}).remedy.command,
			command,
		);
	const own = {...HEALTHY.self, runIsDefault: false};
	t.is(
		onlyFinding({self: own, hekafsd: asObserved({kind: 'unresponsive', pid: 9, problem: 'x'})}).remedy
			.command,
		null,
	);
});

test('repairs a glusterd that has old addresses', t => {
	t.like(onlyFinding({outdatedPeers: ['10.0.0.2']}), {
		code: 'glusterd-outdated',
		remedy: {on: null, command: 'hfs_config repair-glusterd'},
	});
});

test('reports missing xattr support, and unmounts only an empty filesystem', t => {
	const xattr = {path: '/b', trusted: false, type: 'ramfs', blockBytes: 4096, emptyMount: true};
	t.is(onlyFinding({xattr: asObserved(xattr)}).remedy.command, 'umount /b');
	t.is(onlyFinding({xattr: asObserved({...xattr, emptyMount: false})}).remedy.command, null);
});

test('points out a file that is bind-mounted without its directory', t => {
	const fileMounts = asObserved([{path: '/etc/hekafs/a.conf', pid: 12, target: '/etc/a.conf'}]);
	t.like(onlyFinding({fileMounts}), {code: 'file-bind-mounted', subject: '/etc/hekafs/a.conf'});
});

test('unmounts a stale mount and kills its process', t => {
	t.is(
		onlyFinding({staleMounts: asObserved([{path: '/run/hekafs/gen/9', pid: null}])}).remedy.command,
		'umount -l /run/hekafs/gen/9',
	);
	t.is(
		onlyFinding({staleMounts: asObserved([{path: '/m', pid: 12}])}).remedy.command,
		'umount -l /m; kill 12',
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
	t.is(
		onlyFinding({names, outboundRoute: asObserved({device: 'eth1', address: '10.9.0.1'})}).remedy.command,
		"echo '10.9.0.1 alpha' >> /etc/hosts",
		'the source address of the route to the members',
	);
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
	const ours = asObserved([{name: 'glusterfs', files: [{path: '/usr/sbin/glusterfs', version: '9.2'}]}]);
	t.deepEqual(
		findingCodes({programs: ours, members: asObserved([BETA])}),
		['glusterfs-untested'],
		'one cause',
	);
	const newer = {...BETA, report: asObserved(doctorReport({version: '9.9.9'}))};
	t.is(onlyFinding({members: asObserved([newer])}).code, 'hekafs-differs');
});

test('skips the GlusterFS checks with a local backend', t => {
	const self = {...HEALTHY.self, backend: 'local'} as const;
	const {findings, unchecked, passed} = diagnose({
		...HEALTHY,
		self,
		members: asUnobserved('x'),
		glusterd: asUnobserved('x'),
		programs: asObserved([{name: 'x', files: []}]),
	});
	t.deepEqual([findings, unchecked], [[], []]);
	t.deepEqual(passed, ['settings', 'keys', 'fuse', 'disk', 'hekafsd', 'agreement']);
});

test('orders causes before consequences, and quotes shell arguments losslessly', t => {
	const mixed = findingCodes({
		fuse: asObserved('missing'),
		staleMounts: asObserved([{path: '/m', pid: null}]),
		settings: ['/f:1: x'],
	});
	t.deepEqual(mixed, ['config-invalid', 'fuse-missing', 'mount-leftover']);
	for (const argument of ['plain', "it's $HOME `x`", ''])
		t.is(execFileSync('sh', ['-c', `printf %s ${shellQuote(argument)}`]).toString(), argument);
});
