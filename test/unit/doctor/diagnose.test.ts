import {execFileSync} from 'node:child_process';
import test from 'ava';
import {CATALOGUE, CHECKS, FINDING_CODES, quote} from '../../../src/doctor/finding.ts';
import {startGlusterd, startHere} from '../../../src/doctor/commands.ts';
import {diagnose} from '../../../src/doctor/diagnose.ts';
import {type Epoch} from '../../../src/membership/ids.ts';
import {parseMarker} from '../../../src/membership/marker.ts';
import {type Reason} from '../../../src/membership/reason.ts';
import {reasonFor} from '../../../src/membership/reasons.ts';
import {makeServerSet} from '../../../src/membership/server-set.ts';
import {
	at,
	BETA,
	codes,
	DISK,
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

const marker = {
	format: 1,
	filesystemId: FILESYSTEM,
	uuid: NODE_C,
	address: 'gamma',
	port: 24_100,
	since: 1 as Epoch,
} as const;
test('passes every check on a healthy cluster', t => {
	const {findings, unchecked, passed, result} = diagnose(HEALTHY);
	t.deepEqual([findings, unchecked], [[], []]);
	t.deepEqual(passed, Object.keys(CHECKS));
	t.is(result, 'healthy');
});

test('reports failed probes as unchecked, never as passed', t => {
	const gone = unseen('no answer');
	const {findings, unchecked, passed, result} = diagnose({
		...HEALTHY,
		fuse: gone,
		hekafsd: gone,
		report: gone,
		glusterd: gone,
		programs: gone,
		disks: [gone, gone],
		xattr: gone,
		leftovers: gone,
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
	const found = only({requestLimits: seen({defaultS: 15, maxS: 0})});
	t.is(found.code, 'fuse-time-limit');
	t.regex(found.text, /^fs\.fuse\.default_request_timeout = 15: .*private GlusterFS mount/);
	t.notRegex(found.text, /lock/);
	t.is(
		found.remedy.command,
		'sysctl -w fs.fuse.default_request_timeout=0 fs.fuse.max_request_timeout=0 && hfs_config remount',
	);
	t.regex(only({requestLimits: seen({defaultS: 0, maxS: 60})}).text, /private GlusterFS mount.*lock/);
	const self = {...HEALTHY.self, backend: 'local'} as const;
	t.deepEqual(codes({self, requestLimits: seen({defaultS: 15, maxS: 0})}), []);
	const local = only({self, requestLimits: seen({defaultS: 15, maxS: 60})});
	t.notRegex(`${local.text}${local.remedy.command}`, /GlusterFS|remount/);
});

test('comments out an invalid line of the configuration file, but not other invalid settings', t => {
	const {code, subject, remedy} = only({settings: ["/etc/my conf:3: unknown key 'x'"]});
	t.deepEqual([code, subject], ['config-invalid', '/etc/my conf:3']);
	t.is(remedy.command, "sed -i '3s/^/# /' '/etc/my conf' && hekafsd --check-config");
	t.is(only({settings: ['unknown variable HEKAFS_RUNN']}).remedy.command, 'hekafsd --check-config');
	t.deepEqual(codes({state: unseen('/var/lib/hekafs/state.json: it is not JSON')}), ['state-invalid']);
});

test('recreates a missing or unusable /dev/fuse', t => {
	t.regex(only({fuse: seen('missing')}).remedy.command!, /modprobe -q fuse; \[ -c \/dev\/fuse \] \|\| mknod/);
	t.regex(only({fuse: seen('unusable')}).remedy.command!, /rm -f \/dev\/fuse/);
});

test('scales the free-space threshold with the disk size, and offers to delete rotated logs', t => {
	const disk = (changes: Partial<typeof DISK>) => ({disks: [seen({...DISK, ...changes})]});
	t.deepEqual(codes(disk({freeBytes: 3e8})), ['disk-full']);
	t.deepEqual(codes(disk({totalBytes: 1e13, freeBytes: 2e9})), []);
	t.deepEqual(codes(disk({totalBytes: 1e8, freeBytes: 3e7})), ['disk-full']);
	t.deepEqual(codes(disk({totalBytes: 2e7, freeBytes: 1.5e7})), []);
	t.regex(only(disk({freeBytes: 0})).remedy.command!, /^du /);
	t.is(
		only({disks: [seen({...DISK, freeBytes: 0, spare: ["/var/log/it's.log.1"]})]}).remedy.command,
		"rm -f -- '/var/log/it'\\''s.log.1'",
	);
	t.regex(only(disk({freeInodes: 10})).remedy.command!, /--inodes/);
	t.deepEqual(codes(disk({freeInodes: 0, totalInodes: 0})), [], 'the filesystem does not count inodes');
});

test('reports missing, shadowed and untested GlusterFS programs', t => {
	const program = (...files: ReadonlyArray<readonly [string, string | null]>) => ({
		programs: seen([{name: 'glusterfsd', files: files.map(([path, version]) => ({path, version}))}]),
	});
	t.is(only(program()).remedy.command, 'apt-get install -y glusterfs-server');
	const hidden = only(program(['/opt/glusterfs', null], ['/usr/sbin/glusterfs', '10.3']));
	t.is(hidden.code, 'glusterfs-shadowed');
	t.is(hidden.remedy.command, 'mv /opt/glusterfs /opt/glusterfs.aside; hash -r');
	for (const tested of ['10.3', '11.1'])
		t.deepEqual(codes(program(['/usr/sbin/glusterfs', tested])), [], `Debian has ${tested}`);
	t.is(only(program(['/usr/sbin/glusterfs', '9.2'])).code, 'glusterfs-untested');
	t.is(diagnose({...HEALTHY, ...program(['/usr/sbin/glusterfs', '9.2'])}).result, 'warnings');
});

test('starts a stopped daemon, and kills an unresponsive one first', t => {
	t.is(only({glusterd: seen({kind: 'down', problem: 'x'})}).remedy.command, 'glusterd');
	t.is(
		only({glusterd: seen({kind: 'unresponsive', pid: 7, problem: 'x'})}).remedy.command,
		'kill -KILL 7; glusterd',
	);
	t.is(startGlusterd({...HEALTHY.self, units: ['hekafsd', 'glusterd']}), 'systemctl restart glusterd');
	t.is(startHere({...HEALTHY.self, units: ['hekafsd', 'glusterd']}), 'systemctl restart hekafsd');
	t.is(startHere({...HEALTHY.self, runIsDefault: false}), null, 'its other flags are not known');
	const down = diagnose({...HEALTHY, hekafsd: seen({kind: 'down', problem: 'x'}), report: unseen('x')});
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
		t.is(only({hekafsd: seen({kind: 'unresponsive', pid, problem: 'x'})}).remedy.command, command);
	const own = {...HEALTHY.self, runIsDefault: false};
	t.is(only({self: own, hekafsd: seen({kind: 'unresponsive', pid: 9, problem: 'x'})}).remedy.command, null);
});

test('reports missing xattr support, and unmounts only an empty filesystem', t => {
	const xattr = {path: '/b', trusted: false, type: 'ramfs', emptyMount: true};
	t.is(only({xattr: seen(xattr)}).remedy.command, 'umount /b');
	t.is(only({xattr: seen({...xattr, emptyMount: false})}).remedy.command, null);
});

test('unmounts a stale mount and kills its process', t => {
	t.is(
		only({leftovers: seen([{path: '/run/hekafs/gen/9', pid: null}])}).remedy.command,
		'umount -l /run/hekafs/gen/9',
	);
	t.is(only({leftovers: seen([{path: '/m', pid: 12}])}).remedy.command, 'umount -l /m; kill 12');
});

test('adds an unresolved name to /etc/hosts only if its address is known', t => {
	const gone = {addresses: [], problem: 'no such name'};
	t.is(
		only({names: [{name: 'gamma', node: NODE_C, ...gone}]}).remedy.command,
		"echo '10.0.0.3 gamma' >> /etc/hosts",
	);
	t.is(
		only({names: [{name: 'alpha', node: null, ...gone}]}).remedy.command,
		"echo '10.0.0.1 alpha' >> /etc/hosts",
	);
	const names = [{name: 'alpha', node: null, ...gone}];
	t.is(
		only({names, wayOut: seen({device: 'eth1', address: '10.9.0.1'})}).remedy.command,
		"echo '10.9.0.1 alpha' >> /etc/hosts",
		'the source address of the route to the members',
	);
	t.deepEqual(diagnose({...HEALTHY, names: [{...names[0]!, name: 'unused'}]}).findings, []);
	t.is(only({names: [{name: 'beta', node: NODE_B, ...gone}]}).remedy.command, null);
	const alone = diagnose({...HEALTHY, names: [{name: 'beta', node: NODE_B, ...gone}], members: unseen('x')});
	t.is(alone.findings[0]!.remedy.command, null);
	const other = {...BETA, reach: unseen('x')};
	t.is(
		diagnose({...HEALTHY, names: [{name: 'gamma', node: NODE_C, ...gone}], members: seen([other])})
			.findings[0]!.remedy.command,
		null,
	);
});

test('reports an unreachable node once, without its consequences', t => {
	const away = {report: unseen('x'), clock: unseen('x'), reach: unseen('x')};
	const reasons = [
		reasonFor.tooFewServers(SET, new Set([NODE_A])),
		reasonFor.serverDown(SET.servers[1]!),
		reasonFor.healsUnknown(),
	];
	const lost = saying(...reasons);
	const silent = {...BETA, ...away, http: at('silent', 1), brick: at('silent', 2), glusterd: at('silent', 3)};
	t.deepEqual(codes({...lost, members: seen([silent, GAMMA])}), ['node-unresponsive']);
	const down = {...BETA, ...away, http: at('refused', 8080), brick: at('refused', 24_100)};
	const servers = SET.servers.map(({uuid, address}) => ({uuid, address, up: uuid === NODE_A}));
	const alone = {report: seen(reportOf({servers}, ...reasons))};
	t.deepEqual(codes({...alone, members: seen([down, GAMMA])}), ['peer-down']);
	const failed = {...BETA, ...away, http: at('failed', 1), brick: at('failed', 2), glusterd: at('failed', 3)};
	const routes = seen([{node: NODE_B, route: 'blackhole 10.0.0.2'}]);
	const {findings, unchecked} = diagnose({...HEALTHY, ...lost, routes, members: seen([failed, GAMMA])});
	t.deepEqual(
		findings.map(({code, remedy}) => [code, remedy.command]),
		[['route-blocked', 'ip route del blackhole 10.0.0.2']],
	);
	t.true(unchecked.some(({check}) => check === 'ports'));
	t.deepEqual(codes(lost), ['no-quorum', 'server-down'], 'no root cause was found');
});

test('marks checks as incomplete if a member sends an invalid reply', t => {
	const {unchecked} = diagnose({
		...HEALTHY,
		members: seen([{...BETA, report: unseen('not a report'), clock: unseen('x'), reach: unseen('y')}]),
	});
	t.deepEqual(unchecked.map(({check}) => check).sort(), ['agreement', 'clocks', 'ports']);
});

test('reports clock skew above 10 s plus the measurement error, and identifies the outlier', t => {
	const clock = (member: typeof BETA, aheadMs: number, uncertaintyMs = 5) => ({
		...member,
		clock: seen({aheadMs, uncertaintyMs}),
	});
	t.deepEqual(codes({members: seen([clock(BETA, 9_000), GAMMA])}), []);
	t.deepEqual(codes({members: seen([clock(BETA, -11_000, 1500), GAMMA])}), []);
	const wrong = only({members: seen([clock(BETA, -3600_000), GAMMA])});
	t.deepEqual([wrong.subject, wrong.remedy.on], [NODE_B, 'beta']);
	t.regex(wrong.text, /3600 s behind most others/);
	t.regex(wrong.remedy.command!, /http:\/\/gamma:8080.*\[ -n "\$t" \] && date -s "\$t"$/);
	const here = only({members: seen([clock(BETA, 20_000), clock(GAMMA, 20_100)])});
	t.deepEqual([here.subject, here.remedy.on], [NODE_A, null]);
	t.regex(here.text, /this node is 20 s behind/);
	for (const aheadMs of [20_000, -20_000]) {
		const two = only({members: seen([clock(BETA, aheadMs)])});
		t.regex(two.text, /this node and of beta .* are up to 20 s apart/);
		t.is(two.remedy.command, null, 'the wrong clock cannot be identified');
	}
});

test('reports differing versions unless they were tested together', t => {
	const having = (glusterfs: string) => ({members: seen([{...BETA, reach: seen({...REACH, glusterfs})}])});
	t.deepEqual(codes(having('11.1')), [], 'tested together');
	t.deepEqual(
		[only(having('9.2'))].map(({code, remedy}) => [code, remedy.on]),
		[['glusterfs-differs', 'beta']],
	);
	const ours = seen([{name: 'glusterfs', files: [{path: '/usr/sbin/glusterfs', version: '9.2'}]}]);
	t.deepEqual(codes({programs: ours, members: seen([BETA])}), ['glusterfs-untested'], 'one cause');
	const newer = {...BETA, report: seen(reportOf({version: '9.9.9'}))};
	t.is(only({members: seen([newer])}).code, 'hekafs-differs');
});

test('rewrites missing markers and removes foreign ones', t => {
	const missing = only(saying(reasonFor.markerMissing(SET.servers[1]!, SET)));
	t.deepEqual([missing.code, missing.subject, missing.remedy.on], ['marker-missing', NODE_B, null]);
	const json = /echo '(.+)' >/.exec(missing.remedy.command!)?.[1] ?? '';
	t.is(parseMarker(NODE_B, Buffer.from(json)).kind, 'marker');
	const foreign = only(saying(reasonFor.markerForeign(NODE_C, marker, SET)));
	t.is(foreign.subject, NODE_C);
	t.true(foreign.remedy.command!.includes(`rm -f $d/.hekafs/markers/${NODE_C}`));
	t.true(only(saying(reasonFor.markerInvalid(NODE_A, 'it is empty'))).remedy.command!.includes('echo'));
	t.is(
		only({report: seen(reportOf({set: null}, reasonFor.markerInvalid(NODE_A, 'it is empty')))}).remedy
			.command,
		null,
	);
	for (const {remedy} of [missing, foreign])
		t.notThrows(() => execFileSync('bash', ['-n'], {input: remedy.command!}));
});

test('merges identical reasons, and names the node for node-local reasons', t => {
	const reason = reasonFor.markerMissing(SET.servers[1]!, SET);
	const both = {...saying(reason), members: seen([{...BETA, report: seen(reportOf({}, reason))}])};
	t.is(only(both).code, 'marker-missing');
	const stopped = {running: false, port: 24_100, epoch: 1 as Epoch};
	const its = reportOf(
		{node: {uuid: NODE_B, hostname: 'beta'}, brick: stopped},
		reasonFor.brickDown('port in use'),
	);
	const brick = only({members: seen([{...BETA, brick: at('refused', 24_100), report: seen(its)}])});
	t.deepEqual(
		[brick.code, brick.subject, brick.remedy.on, brick.remedy.command],
		['brick-down', NODE_B, 'beta', 'hfs_config heal'],
	);
	t.regex(brick.text, /^on beta: /);
});

test('attributes differing epochs to the node that is behind', t => {
	const newer = makeServerSet(FILESYSTEM, 2 as Epoch, SET.servers);
	const beta = (set: typeof SET | null) => ({members: seen([{...BETA, report: seen(reportOf({set}))}])});
	const here = only(beta(newer));
	t.deepEqual([here.code, here.subject, here.remedy.on], ['epoch-differs', NODE_A, null]);
	t.is(only({...beta(SET), report: seen(reportOf({set: newer}))}).remedy.on, 'beta');
	t.deepEqual(codes(beta(null)), []);
	t.deepEqual(codes({...beta(SET), report: seen(reportOf({set: null}))}), []);
});

test('gives each status reason a remedy, and marks transient states as incomplete', t => {
	const commands = (reason: Reason): string | null => only(saying(reason)).remedy.command;
	t.is(commands(reasonFor.noFilesystem()), 'hfs_config serve');
	t.regex(only(saying(reasonFor.noMembers())).remedy.text, /gluster peer probe/);
	t.is(commands(reasonFor.healsPending(3)), 'hfs_config heal');
	t.is(commands(reasonFor.mountFailed('x')), 'hfs_config remount');
	t.is(commands(reasonFor.brickLost('x')), 'hfs_config serve --rebuild');
	t.regex(commands(reasonFor.brickFull('/srv/b'))!, /^du .*df --output=target -- \/srv\/b /);
	t.is(commands(reasonFor.markersUnreadable('x')), 'hfs_config verify');
	t.regex(commands(reasonFor.splitBrain(2))!, /glfsheal hekafs split-brain-info/);
	t.is(commands(reasonFor.copyNotKept('x')), null);
	const self = {...HEALTHY.self, runIsDefault: false, run: '/tmp/run'};
	t.is(only({...saying(reasonFor.healsPending(3)), self}).remedy.command, 'hfs_config --run /tmp/run heal');
	const {findings, unchecked, result} = diagnose({
		...HEALTHY,
		...saying(reasonFor.changing(), reasonFor.readingCopy(new Date(0))),
	});
	t.deepEqual([findings.length, unchecked.length, result], [0, 1, 'incomplete']);
});

test('skips the GlusterFS checks with a local backend', t => {
	const self = {...HEALTHY.self, backend: 'local'} as const;
	const {findings, unchecked, passed} = diagnose({
		...HEALTHY,
		self,
		members: unseen('x'),
		glusterd: unseen('x'),
		programs: seen([{name: 'x', files: []}]),
	});
	t.deepEqual([findings, unchecked], [[], []]);
	t.deepEqual(passed, ['settings', 'keys', 'fuse', 'disk', 'hekafsd', 'agreement']);
});

test('orders causes before consequences, and quotes shell arguments losslessly', t => {
	t.is(new Set(FINDING_CODES).size, FINDING_CODES.length);
	for (const code of FINDING_CODES)
		t.true(CATALOGUE[code].why.length > 10 && CATALOGUE[code].check in CHECKS, code);
	const mixed = codes({
		fuse: seen('missing'),
		leftovers: seen([{path: '/m', pid: null}]),
		settings: ['/f:1: x'],
	});
	t.deepEqual(mixed, ['config-invalid', 'fuse-missing', 'mount-leftover']);
	for (const word of ['plain', "it's $HOME `x`", ''])
		t.is(execFileSync('sh', ['-c', `printf %s ${quote(word)}`]).toString(), word);
});
