/** Checks the other members: reachability in both directions, keys, clocks and versions. Pure. */
import {formatHostPort} from '../../membership/address.ts';
import {type PortCheck} from '../../membership/reach.ts';
import {hasQuorum} from '../../membership/server-set.ts';
import {quoteWord} from '../../system/util/quote-word.ts';
import {openPortCommand, remoteStartCommand, TESTED_GLUSTERFS} from './commands.ts';
import {findWrongAddresses, wrongAddressFinding} from './examine-addresses.ts';
import {checkLinks, checkLinksBetweenMembers, explainByWitness, seesServer} from './examine-links.ts';
import {
	explainNotJoined,
	formatMemberName,
	getLocalServerSet,
	nodeReplacedFinding,
	untrustedPeerFinding,
} from './examine-trust.ts';
import {type CheckItem, createFinding, type Finding} from './finding.ts';
import {type MemberObservation, type Observations} from './observations.ts';

/** Whether each of a member's ports has one of the results. */
const hasOnly = (
	{http, brick, glusterd}: MemberObservation,
	...results: ReadonlyArray<PortCheck['result']>
): boolean => [http, brick, glusterd].every(port => port === null || results.includes(port.result));

const isUnresponsive = (member: MemberObservation): boolean => hasOnly(member, 'silent', 'failed');
const isNotHekafsd = ({has}: MemberObservation): boolean => has === 'no-answer' || has === 'no-tls';

/**
 * Checks the ports of a member whose machine is up. A refused connection means either that nothing is listening, or
 * that a firewall rejects packets instead of dropping them. A brick that is not running is a reason of its own node.
 */
const checkRemotePorts = function* (member: MemberObservation, observed: Observations): Generator<Finding> {
	const {http, brick, glusterd, name: on, uuid, has, report, reach} = member;
	const describe = ({port}: PortCheck, text: string): string =>
		`port ${port}/tcp of ${formatMemberName(member)} ${text}`;
	const runDoctor = {on, command: 'hfs_config doctor', text: 'Run doctor there, which names the cause.'};
	const reportBlocked = (probe: PortCheck, text: string): Finding =>
		createFinding(
			'port-blocked',
			`${uuid}:${probe.port}`,
			describe(probe, text),
			reach.value === undefined
				? runDoctor
				: {on, command: openPortCommand(reach.value.firewall, probe.port)},
		);
	for (const probe of [http, brick, glusterd])
		if (probe?.result === 'silent')
			yield reportBlocked(probe, 'does not respond, although the machine is up');
	// If the brick is running, its hekafsd usually is too.
	if (http.result === 'refused' && (brick?.result === 'open' || seesServer(observed.report.value, uuid)))
		yield reportBlocked(http, 'refuses connections, but its brick is up: a firewall probably rejects them');
	else if (http.result === 'refused') {
		const text = describe(http, 'refuses connections: hekafsd is not running, or a firewall rejects them');
		yield createFinding('peer-down', uuid, text, {on, command: remoteStartCommand('hekafsd')});
	}
	if (has === 'no-tls')
		yield createFinding(
			'port-in-use',
			`${uuid}:${http.port}`,
			describe(http, 'is in use by another program'),
			runDoctor,
		);
	if (has === 'no-answer') {
		const text = 'accepts connections but does not answer: hekafsd hangs, or another process holds the port';
		yield createFinding('hekafsd-unresponsive', uuid, describe(http, text), runDoctor);
	}
	if (brick?.result === 'refused' && report.value?.brick?.running === true)
		yield reportBlocked(brick, 'refuses connections, but its brick is running: a firewall rejects them');
	if (glusterd.result === 'refused') {
		const text = `glusterd is not running on ${formatMemberName(member)}`;
		yield createFinding('glusterd-down', uuid, text, {on, command: remoteStartCommand('glusterd')});
	}
};

/** The reason `server-down` has the advice for a lost config server. */
const unresponsiveFinding = (member: MemberObservation, mayRetire: boolean): Finding => {
	const {name, uuid, brick} = member;
	const text = `Check its power and network. Only if it is permanently lost, run \`gluster --mode=script peer detach ${name} force\`. This revokes its key; to return, it needs \`gluster peer probe ${name}\` here and a new \`hfs_config join\`.`;
	const remedy = brick === null && mayRetire ? {text} : {};
	return createFinding(
		'node-unresponsive',
		uuid,
		`${formatMemberName(member)} does not respond on any port`,
		remedy,
	);
};

/** Checks connections from a member to this node, as reported by the member. A missing listener is another finding. */
const checkInbound = function* (member: MemberObservation, observed: Observations): Generator<CheckItem> {
	const {self, firewall, listening, localAddress} = observed;
	const [label, {value: reach, problem: cause}] = [formatMemberName(member), member.reach];
	if (reach?.called == null) {
		const text = `connections from ${label} to this node: ${cause ?? 'it has no address for this node'}`;
		yield {check: 'ports', text};
		return;
	}
	const {called, ports} = reach;
	for (const {port, result, problem} of ports)
		if (result === 'silent' || result === 'failed' || (result === 'refused' && listening.includes(port)))
			yield createFinding(
				'port-blocked',
				`${self.uuid ?? self.hostname}:${port}`,
				`${label} cannot reach port ${port}/tcp of this node (${called}): ${result === 'refused' ? 'a firewall rejects the connection' : problem}`,
				{command: openPortCommand(firewall, port)},
			);
	const unresolved = ports.find(({result}) => result === 'unresolved');
	if (unresolved !== undefined)
		yield createFinding(
			'name-unresolved',
			`${called} on ${member.name}`,
			`${label} cannot resolve this node's name, ${called}: ${unresolved.problem}`,
			{on: member.name, command: `echo ${quoteWord(`${localAddress} ${called}`)} >> /etc/hosts`},
		);
};

/** Whether this node is in the partition that has quorum. Only there is it safe to advise retiring a server. */
const hasReachableQuorum = (members: readonly MemberObservation[], observed: Observations): boolean => {
	const set = getLocalServerSet(observed);
	const up = new Set(
		members.filter(member => !hasOnly(member, 'silent', 'failed', 'unresolved')).map(({uuid}) => uuid),
	);
	if (observed.self.uuid !== null) up.add(observed.self.uuid);
	return set !== null && hasQuorum(set, up);
};

/** If at least half of all nodes are unresponsive, the likely cause is this node's own network, unless it has quorum. */
const checkIsolation = function* (
	members: readonly MemberObservation[],
	observed: Observations,
): Generator<Finding> {
	const names = members.filter(isUnresponsive).map(({name}) => name);
	if (names.length < 2 || names.length * 2 <= members.length || hasReachableQuorum(members, observed)) return;
	const text = `this node reaches ${members.length - names.length || 'none'} of the ${members.length} other nodes (no response from ${names.join(', ')})`;
	yield createFinding('node-isolated', 'network', text, {
		command: `ip -br address; ip route; ping -c 3 -W 2 ${quoteWord(names[0]!)}`,
	});
};

/** Clock skew above which file times and the log mislead, and the split-brain policy `newest` can choose wrongly. */
const MAX_CLOCK_SKEW_MS = 10_000;

/**
 * Reports clocks that deviate from the median. With two nodes, or two equally large groups, the wrong clock cannot be
 * identified.
 */
const checkClocks = function* (
	members: readonly MemberObservation[],
	{self}: Observations,
): Generator<CheckItem> {
	for (const member of members)
		if (member.clock.problem !== undefined)
			yield {check: 'clocks', text: `${formatMemberName(member)}: ${member.clock.problem}`};
	const others = members.flatMap(member => (member.clock.value ? [{member, ...member.clock.value}] : []));
	const readings = [...others, {member: undefined, aheadMs: 0, uncertaintyMs: 0}];
	const sorted = readings.map(({aheadMs}) => aheadMs).toSorted((a, b) => a - b);
	const medianMs = sorted[Math.floor(others.length / 2)]!;
	const apartMs = sorted[Math.ceil(others.length / 2)]! - medianMs;
	if (apartMs - Math.max(...readings.map(({uncertaintyMs}) => uncertaintyMs)) > MAX_CLOCK_SKEW_MS) {
		const text = `the clocks of this node and of ${others.map(({member}) => formatMemberName(member)).join(', ')} are up to ${Math.round(apartMs / 1000)} s apart`;
		yield createFinding('clock-differs', 'clocks', text, {
			text: 'Compare `date -u` on each node with a reliable clock, correct the wrong one, and enable time synchronization.',
		});
		return;
	}
	const reference = others.find(({aheadMs}) => Math.abs(aheadMs - medianMs) <= MAX_CLOCK_SKEW_MS / 2)?.member;
	const source = formatHostPort(reference?.name ?? self.hostname, reference?.http.port ?? self.httpPort);
	// With an empty argument, date(1) would set the clock to midnight.
	const command = `t=$(curl -sI http://${source}/v1/status | sed -n 's/^[Dd]ate: //p'); [ -n "$t" ] && date -s "$t"`;
	for (const {member, aheadMs, uncertaintyMs} of readings) {
		const skewMs = Math.abs(aheadMs - medianMs);
		if (skewMs - uncertaintyMs <= MAX_CLOCK_SKEW_MS) continue;
		const text = `the clock of ${member ? formatMemberName(member) : 'this node'} is ${Math.round(skewMs / 1000)} s ${aheadMs < medianMs ? 'behind' : 'ahead of'} most others`;
		yield createFinding('clock-differs', (member ?? self).uuid ?? self.hostname, text, {
			on: member?.name ?? null,
			command,
		});
	}
};

/** All tested GlusterFS versions work together. */
const checkVersions = function* (member: MemberObservation, {report}: Observations): Generator<Finding> {
	const {uuid, name: on} = member;
	const [glusterfs, theirs, ours] = [
		member.reach.value?.glusterfs,
		member.report.value?.version,
		report.value?.version,
	];
	if (glusterfs != null && !TESTED_GLUSTERFS.includes(glusterfs)) {
		const text = `${formatMemberName(member)} has GlusterFS ${glusterfs}`;
		yield createFinding('glusterfs-differs', uuid, text, {on, command: 'hfs_config doctor'});
	}
	if (theirs !== undefined && ours !== undefined && theirs !== ours)
		yield createFinding(
			'hekafs-differs',
			uuid,
			`${formatMemberName(member)} runs hekafsd ${theirs}, but this node runs ${ours}`,
		);
};

/** The checks that need an authenticated answer from a member. */
const compareWithMembers = function* (
	members: readonly MemberObservation[],
	observed: Observations,
): Generator<CheckItem> {
	for (const member of members) {
		if (member.http.result === 'open' && member.report.problem !== undefined)
			yield {check: 'agreement', text: `${formatMemberName(member)}: ${member.report.problem}`};
		yield* checkInbound(member, observed);
		yield* checkVersions(member, observed);
	}
	yield* checkClocks(members, observed);
};

const NOT_COMPARED: readonly CheckItem[] = [
	{check: 'clocks', text: ''},
	{check: 'versions', text: ''},
];
const NEEDS_MEMBERSHIP: readonly CheckItem[] = [
	{
		check: 'ports',
		text: 'other nodes answer only members, so their clocks, versions and status reports were skipped too',
	},
	{check: 'agreement', text: ''},
	...NOT_COMPARED,
];

/** Each peer gets the first diagnosis that applies: wrong address, replaced machine, untrusted key, then the checks of its ports. */
export const checkMembers = function* (observed: Observations): Generator<CheckItem> {
	const {
		report,
		keys,
		members: {value: members, problem},
	} = observed;
	if (members === undefined) {
		yield* [{check: 'ports', text: problem} as const, ...NOT_COMPARED];
		return;
	}
	const wrong = findWrongAddresses(observed, members);
	const addressed = members.filter(({uuid}) => !wrong.some(({on, node}) => on === null && node === uuid));
	// Any local user can listen on a free port, so the certificate of the member's brick outweighs an unauthenticated
	// claim.
	const isReplaced = ({uuid, claim}: MemberObservation): boolean =>
		claim !== null && claim.uuid !== uuid && !observed.addresses.some(({holders}) => holders.includes(uuid));
	const mustJoin =
		explainNotJoined(observed) !== undefined ||
		report.value?.reasons.some(({code}) => code === 'not-joined') === true;
	const isTrusted = keys.kind !== 'none' && !mustJoin;
	const set = isTrusted ? getLocalServerSet(observed) : null;
	const others: MemberObservation[] = [];
	for (const member of addressed.filter(each => !isReplaced(each))) {
		const rejectsKeys = member.has !== null && !isNotHekafsd(member);
		// The state of a peer that is neither a member nor a server does not matter to the cluster.
		const isOutsider = member.listed !== 'valid' && member.brick === null;
		if (set !== null && (rejectsKeys || isOutsider)) yield untrustedPeerFinding(member, set);
		else others.push(member);
	}
	// While a name resolves incorrectly, a node that seems lost may still be running.
	const mayRetire = isTrusted && wrong.length === 0 && hasReachableQuorum(others, observed);
	for (const address of wrong) yield wrongAddressFinding(address, observed, members);
	for (const member of addressed.filter(isReplaced)) yield nodeReplacedFinding(member, observed, mayRetire);
	yield* checkIsolation(others, observed);
	yield* checkLinks(addressed, observed);
	yield* checkLinksBetweenMembers(members, observed);
	for (const member of others)
		// Other checks report unresolvable names and blocking routes.
		if (hasOnly(member, 'unresolved', 'failed'))
			yield {check: 'ports', text: `${formatMemberName(member)}: ${member.http.problem}`};
		else if (isUnresponsive(member))
			yield explainByWitness(member, members, observed) ?? unresponsiveFinding(member, mayRetire);
		else yield* checkRemotePorts(member, observed);
	if (members.length === 0) return;
	const comparable = others.filter(({has}) => has === null);
	if (comparable.length === 0) yield* NOT_COMPARED;
	yield* isTrusted ? compareWithMembers(comparable, observed) : NEEDS_MEMBERSHIP;
};
