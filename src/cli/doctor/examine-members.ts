/** Checks the other members: reachability in both directions, keys, clocks and versions. Pure. */
import {formatHostPort} from '../../membership/address.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type PortCheck, type ReachResponse} from '../../membership/reach.ts';
import {hasQuorum} from '../../membership/server-set.ts';
import {
	hfsConfigCommand,
	installGlusterfsCommand,
	openPortCommand,
	printJoinCommand,
	REMOTE_START_GLUSTERD,
	REMOTE_START_HEKAFSD,
} from './commands.ts';
import {findWrongAddresses, wrongAddressFinding} from './examine-addresses.ts';
import {checkLinks, checkLinksBetweenMembers, explainByWitness} from './examine-links.ts';
import {
	withFindings,
	isTestedGlusterfs,
	combineResults,
	checkObserved,
	getLocalAddress,
	notChecked,
} from './examine-machine.ts';
import {
	explainNotJoined,
	formatMemberName,
	getLocalServerSet,
	untrustedPeerFinding,
} from './examine-trust.ts';
import {
	type DoctorCheckResult,
	createFinding,
	type Finding,
	localRemedy,
	shellQuote,
	type Remedy,
	remoteRemedy,
} from './finding.ts';
import {type MemberObservation, type Observations} from './observations.ts';

const NO_FIREWALL = 'No known firewall has any rules, so check for packet filters between the nodes';
/** Builds the subject of a port finding from the listening node and the port. */
const portSubject = (node: NodeUuid | string, port: number): string => `${node}:${port}`;

const openPortRemedy = (on: string | null, command: string | undefined, port: number): Remedy => ({
	on,
	command: command ?? null,
	text: command === undefined ? `Allow ${port}/tcp. ${NO_FIREWALL}.` : `Allow ${port}/tcp in the firewall.`,
});

/** Builds the finding for a port that drops packets although other ports of the member respond. */
const remotePortBlockedFinding = (member: MemberObservation, probe: PortCheck): Finding => {
	const firewall = member.reach.kind === 'seen' ? member.reach.value.firewall : undefined;
	return createFinding(
		'port-blocked',
		portSubject(member.uuid, probe.port),
		`port ${probe.port}/tcp of ${formatMemberName(member)} does not respond, although the machine is up`,
		openPortRemedy(member.name, firewall && openPortCommand(firewall, probe.port), probe.port),
	);
};

/** Whether a member's brick is running, in which case its hekafsd usually is too. */
const isBrickUp = ({uuid, brick}: MemberObservation, {report}: Observations): boolean =>
	brick?.result === 'open' ||
	(report.kind === 'seen' && report.value.servers.some(server => server.uuid === uuid && server.up));

/**
 * A refused connection means either that nothing is listening, or that a firewall rejects packets instead of dropping
 * them.
 */
const httpRefusedFinding = (member: MemberObservation, observed: Observations): Finding => {
	const {http, name, uuid} = member;
	if (isBrickUp(member, observed))
		return createFinding(
			'port-blocked',
			portSubject(uuid, http.port),
			`port ${http.port}/tcp of ${formatMemberName(member)} refuses connections, but its brick is up: a firewall probably rejects them`,
			remoteRemedy(
				name,
				'hfs_config doctor',
				`Run doctor there. It prints the command that starts hekafsd or opens ${http.port}/tcp.`,
			),
		);
	return createFinding(
		'peer-down',
		uuid,
		`port ${http.port}/tcp of ${formatMemberName(member)} refuses connections: hekafsd is not running, or a firewall rejects them`,
		remoteRemedy(
			name,
			REMOTE_START_HEKAFSD,
			'Start hekafsd. If it is already running, run `hfs_config doctor` there to check the firewall.',
		),
	);
};

/** A brick that is not running is a reason of its own node, and needs no finding. */
const checkRefusedBrick = (member: MemberObservation, {port}: PortCheck): readonly Finding[] => {
	const {name, uuid, report, reach} = member;
	if (report.kind === 'unseen' || report.value.brick?.running !== true) return [];
	return [
		createFinding(
			'port-blocked',
			portSubject(uuid, port),
			`port ${port}/tcp of ${formatMemberName(member)} refuses connections, but its brick is running: a firewall rejects them`,
			openPortRemedy(
				name,
				reach.kind === 'seen' ? openPortCommand(reach.value.firewall, port) : undefined,
				port,
			),
		),
	];
};

const isUnresponsive = ({http, brick, glusterd}: MemberObservation): boolean =>
	[http, brick, glusterd].every(
		port => port === null || port.result === 'silent' || port.result === 'failed',
	);

/**
 * Builds the finding for a new machine that has a member's name or address. Probing it is not enough: glusterd replies
 * "already in peer list" and still expects the old machine.
 */
const nodeReplacedFinding = (
	member: MemberObservation,
	{self}: Observations,
	mayRetire: boolean,
): Finding => {
	const {uuid, name, brick, claim, listed} = member;
	// Remove first: a revocation after the detach would invalidate the token.
	const steps = [
		...(brick === null && listed === 'never' ? [] : [hfsConfigCommand(self, `remove ${uuid}`)]),
		`gluster --mode=script peer detach ${shellQuote(name)} force`,
		`gluster peer probe ${shellQuote(name)}`,
		printJoinCommand(self),
	];
	return createFinding(
		'node-replaced',
		uuid,
		`${name} is now a different machine (node ${claim?.uuid}), but the cluster still expects node ${uuid} at that address`,
		mayRetire
			? localRemedy(
					steps.join(' && '),
					`Make sure that ${name} resolves to the right address and that the old machine is permanently lost. Then remove the old node, and run the printed join command on ${name}.${brick === null ? '' : ' Finally run `hfs_config serve` there to make it a config server.'}`,
				)
			: localRemedy(null, 'Make the other config servers reachable first: removing a node requires quorum.'),
	);
};

/** Builds the finding for a hekafsd port that accepts connections but does not answer requests. */
const foreignListenerFinding = (member: MemberObservation): Finding => {
	const {name, uuid, http, has} = member;
	const where = `port ${http.port}/tcp of ${formatMemberName(member)}`;
	const remedy = remoteRemedy(name, 'hfs_config doctor', 'Run doctor there to identify the process.');
	return has === 'no-tls'
		? createFinding(
				'port-in-use',
				portSubject(uuid, http.port),
				`${where} is in use by another program`,
				remedy,
			)
		: createFinding(
				'hekafsd-unresponsive',
				uuid,
				`${where} accepts connections but does not answer: hekafsd hangs, or another process holds the port`,
				remedy,
			);
};

const isNotHekafsd = (member: MemberObservation): boolean =>
	member.has === 'no-answer' || member.has === 'no-tls';

/**
 * Checks connections from this node to a member. Unresolvable names and blocking routes are reported by other checks.
 */
const checkOutbound = (
	member: MemberObservation,
	observed: Observations,
	mayRetire: boolean,
): DoctorCheckResult => {
	const {http, brick, glusterd, name, uuid} = member;
	const all = [http, brick, glusterd].filter(port => port !== null);
	if (all.every(({result}) => result === 'unresolved' || result === 'failed'))
		return notChecked('ports', `${formatMemberName(member)}: ${http.problem}`);
	// The reason `server-down` has the advice for a lost config server.
	const detachAdvice =
		brick === null && mayRetire
			? ` Only if it is permanently lost, run \`gluster --mode=script peer detach ${name} force\`. This revokes its key; to return, it needs \`gluster peer probe ${name}\` here and a new \`hfs_config join\`.`
			: '';
	if (isUnresponsive(member))
		return withFindings(
			explainByWitness(member, observed) ??
				createFinding(
					'node-unresponsive',
					uuid,
					`${formatMemberName(member)} does not respond on any port`,
					localRemedy(null, `Check its power and network, for example with \`ping ${name}\`.${detachAdvice}`),
				),
		);
	const findings = all
		.filter(({result}) => result === 'silent')
		.map(port => remotePortBlockedFinding(member, port));
	if (http.result === 'refused') findings.push(httpRefusedFinding(member, observed));
	else if (isNotHekafsd(member)) findings.push(foreignListenerFinding(member));
	else if (brick?.result === 'refused' && member.has === null)
		findings.push(...checkRefusedBrick(member, brick));
	if (glusterd.result === 'refused')
		findings.push(
			createFinding(
				'glusterd-down',
				uuid,
				`glusterd is not running on ${formatMemberName(member)}`,
				remoteRemedy(name, REMOTE_START_GLUSTERD, 'Start glusterd.'),
			),
		);
	return withFindings(...findings);
};

const checkReportReceived = ({http, report, ...member}: MemberObservation): DoctorCheckResult =>
	http.result === 'open' && report.kind === 'unseen'
		? notChecked('agreement', `${formatMemberName(member)}: ${report.problem}`)
		: withFindings();

/**
 * Reports local ports that refuse the member although a process listens on them. A missing listener is another
 * finding.
 */
const checkRefusedPorts = (
	member: MemberObservation,
	{called, ports}: ReachResponse,
	{self, listening}: Observations,
): DoctorCheckResult => {
	const refused = ports.filter(({result}) => result === 'refused');
	if (refused.length === 0) return withFindings();
	return checkObserved('ports', listening, own =>
		withFindings(
			...refused
				.filter(({port}) => own.includes(port))
				.map(({port}) =>
					createFinding(
						'port-blocked',
						portSubject(self.uuid ?? self.hostname, port),
						`a firewall rejects connections from ${formatMemberName(member)} to port ${port}/tcp of this node (${called ?? 'address unknown'}), on which ${port === self.httpPort ? 'hekafsd' : 'the brick'} is listening`,
						openPortRemedy(null, openPortCommand(self.firewall, port), port),
					),
				),
		),
	);
};

/** Checks connections from a member to this node, as reported by the member. */
const checkInbound = (member: MemberObservation, observed: Observations): DoctorCheckResult => {
	const {self} = observed;
	if (member.http.result !== 'open')
		return notChecked(
			'ports',
			`connections from ${formatMemberName(member)} to this node: its hekafsd is unreachable`,
		);
	return checkObserved('ports', member.reach, answer => {
		const {called, ports} = answer;
		return combineResults([
			checkRefusedPorts(member, answer, observed),
			called === null
				? notChecked(
						'ports',
						`connections from ${formatMemberName(member)} to this node: it has no address for this node`,
					)
				: withFindings(),
			withFindings(
				...ports
					.filter(({result}) => result === 'silent' || result === 'failed')
					.map(({port, problem}) =>
						createFinding(
							'port-blocked',
							portSubject(self.uuid ?? self.hostname, port),
							`${formatMemberName(member)} cannot reach port ${port}/tcp of this node (${called ?? 'address unknown'}): ${problem}`,
							openPortRemedy(null, openPortCommand(self.firewall, port), port),
						),
					),
				...ports
					.filter(({result}) => result === 'unresolved')
					.map(({problem}) =>
						createFinding(
							'name-unresolved',
							`${called ?? ''} on ${member.name}`,
							`${formatMemberName(member)} cannot resolve this node's name${called === null ? '' : `, ${called}`}: ${problem}`,
							remoteRemedy(
								member.name,
								`echo '${getLocalAddress(observed)} ${called ?? 'NAME'}' >> /etc/hosts`,
								"Add this node's address to /etc/hosts.",
							),
						),
					)
					.slice(0, 1),
			),
		]);
	});
};

/** Clock skew above which file times and the log mislead, and the split-brain policy `newest` can choose wrongly. */
const MAX_CLOCK_SKEW_MS = 10_000;

/** Whether this node is in the partition that has quorum. Only there is it safe to advise retiring a server. */
const hasReachableQuorum = (members: readonly MemberObservation[], observed: Observations): boolean => {
	const {self} = observed;
	const set = getLocalServerSet(observed);
	const responds = ({http, brick, glusterd}: MemberObservation): boolean =>
		[http, brick, glusterd].some(port => port?.result === 'open' || port?.result === 'refused');
	const up = new Set(members.filter(responds).map(({uuid}) => uuid));
	if (self.uuid !== null) up.add(self.uuid);
	return set != null && hasQuorum(set, up);
};

/** If at least half of all nodes are unresponsive, the likely cause is this node's own network, unless it has quorum. */
const checkIsolation = (members: readonly MemberObservation[], observed: Observations): DoctorCheckResult => {
	const {outboundRoute} = observed;
	if (hasReachableQuorum(members, observed)) return withFindings();
	const unresponsive = members.filter(isUnresponsive);
	if (unresponsive.length < 2 || unresponsive.length * 2 < members.length + 1) return withFindings();
	const count = unresponsive.length === members.length ? 'none' : members.length - unresponsive.length;
	const route =
		outboundRoute.kind === 'unseen'
			? ''
			: outboundRoute.value === null
				? '; there is no route to them, so an interface is down or has lost its address'
				: `; the route to them uses ${outboundRoute.value.device} with address ${outboundRoute.value.address}`;
	return withFindings(
		createFinding(
			'node-isolated',
			'network',
			`this node reaches ${count} of the ${members.length} other nodes (no response from ${unresponsive.map(({name}) => name).join(', ')})${route}`,
			localRemedy(
				`ip -br address; ping -c 3 -W 2 ${shellQuote(unresponsive[0]!.name)}`,
				"Check this node's network first: cable, interface state, address and switch. Then check the other nodes. Do not recover or change the server set from this node until you know that they are off.",
			),
		),
	);
};

const median = (sorted: readonly number[]): number => sorted[Math.floor((sorted.length - 1) / 2)]!;

/**
 * Reports clocks that deviate from the median. With two nodes, or two equally large groups, the wrong clock cannot be
 * identified.
 */
const checkClocks = (members: readonly MemberObservation[], {self}: Observations): DoctorCheckResult => {
	const readings = members.flatMap(member =>
		member.clock.kind === 'seen' ? [{member, ...member.clock.value}] : [],
	);
	const unreadable = members.flatMap(({clock, ...member}) =>
		clock.kind === 'seen' ? [] : [notChecked('clocks', `${formatMemberName(member)}: ${clock.problem}`)],
	);
	const sorted = [0, ...readings.map(({aheadMs}) => aheadMs)].toSorted((a, b) => a - b);
	const apartMs = sorted[Math.floor(sorted.length / 2)]! - median(sorted);
	const errorMs = Math.max(0, ...readings.map(({uncertaintyMs}) => uncertaintyMs));
	// The clocks form two groups of equal size.
	if (apartMs - errorMs > MAX_CLOCK_SKEW_MS)
		return combineResults([
			...unreadable,
			withFindings(
				createFinding(
					'clock-differs',
					'clocks',
					`the clocks of this node and of ${readings.map(({member}) => formatMemberName(member)).join(', ')} are up to ${Math.round(apartMs / 1000)} s apart`,
					localRemedy(
						null,
						'Compare `date -u` on each node with a reliable clock and correct the wrong one. Then enable chrony or systemd-timesyncd.',
					),
				),
			),
		]);
	const middle = median(sorted);
	const reference = readings.find(({aheadMs}) => Math.abs(aheadMs - middle) <= MAX_CLOCK_SKEW_MS / 2)?.member;
	const formatSkew = (ms: number): string =>
		`${Math.round(Math.abs(ms) / 1000)} s ${ms < 0 ? 'behind' : 'ahead of'}`;
	const setClockCommand = (source: string): string =>
		// With an empty argument, date(1) would set the clock to midnight.
		`t=$(curl -sI http://${source}/v1/status | sed -n 's/^[Dd]ate: //p'); [ -n "$t" ] && date -s "$t"`;
	const advice = 'Set the time from a node whose clock is correct, then enable chrony or systemd-timesyncd.';
	const selfIsWrong = Math.abs(middle) > MAX_CLOCK_SKEW_MS;
	const wrong = readings.filter(
		({aheadMs, uncertaintyMs}) => Math.abs(aheadMs - middle) - uncertaintyMs > MAX_CLOCK_SKEW_MS,
	);
	const own = `${self.hostname}:${self.httpPort}`;
	return combineResults([
		...unreadable,
		withFindings(
			...(selfIsWrong && reference !== undefined
				? [
						createFinding(
							'clock-differs',
							self.uuid ?? self.hostname,
							`the clock of this node is ${formatSkew(-middle)} most others`,
							localRemedy(setClockCommand(formatHostPort(reference.name, reference.http.port)), advice),
						),
					]
				: []),
			...wrong.map(({member, aheadMs}) =>
				createFinding(
					'clock-differs',
					member.uuid,
					`the clock of ${formatMemberName(member)} is ${formatSkew(aheadMs - middle)} ${readings.length > 1 ? 'most others' : "this node's"}`,
					remoteRemedy(
						member.name,
						setClockCommand(
							reference === undefined || selfIsWrong
								? own
								: formatHostPort(reference.name, reference.http.port),
						),
						advice,
					),
				),
			),
		),
	]);
};

const checkVersions = (members: readonly MemberObservation[], observed: Observations): DoctorCheckResult => {
	const own =
		observed.programs.kind === 'seen'
			? observed.programs.value.find(({name}) => name === 'glusterfs')?.files[0]?.version
			: undefined;
	const ours = observed.report.kind === 'seen' ? observed.report.value.version : undefined;
	const findings = members.flatMap((member): readonly Finding[] => {
		const list: Finding[] = [];
		const theirs = member.reach.kind === 'seen' ? member.reach.value.glusterfs : undefined;
		if (
			own != null &&
			theirs != null &&
			own !== theirs &&
			!(isTestedGlusterfs(own) && isTestedGlusterfs(theirs))
		) {
			const [on, version] = isTestedGlusterfs(own) ? [member.name, own] : [null, theirs];
			list.push(
				createFinding(
					'glusterfs-differs',
					member.uuid,
					`${formatMemberName(member)} has GlusterFS ${theirs}, but this node has ${own}`,
					{
						on,
						command: observed.self.hasApt ? installGlusterfsCommand(version) : null,
						text: 'Install the same version on both nodes. Do not downgrade.',
					},
				),
			);
		}
		if (ours !== undefined && member.report.kind === 'seen' && member.report.value.version !== ours)
			list.push(
				createFinding(
					'hekafs-differs',
					member.uuid,
					`${formatMemberName(member)} runs hekafsd ${member.report.value.version}, but this node runs ${ours}`,
					localRemedy(null, 'Install the newer version on all nodes, one at a time.'),
				),
			);
		return list;
	});
	return withFindings(...findings);
};

/** The checks that need an authenticated answer from a member. */
const compareWithMembers = (
	members: readonly MemberObservation[],
	observed: Observations,
): DoctorCheckResult =>
	combineResults([
		...members.flatMap(member => [checkReportReceived(member), checkInbound(member, observed)]),
		checkClocks(members, observed),
		checkVersions(members, observed),
	]);

const NEEDS_MEMBERSHIP: DoctorCheckResult = {
	...notChecked(
		'ports',
		'other nodes answer only members, so their clocks, versions and status reports were skipped too',
	),
	skipped: ['clocks', 'versions', 'agreement'],
};

/** Each peer gets the first diagnosis that applies: wrong address, replaced machine, untrusted key, then the checks of its ports. */
const checkPeers = (members: readonly MemberObservation[], observed: Observations): DoctorCheckResult => {
	const wrong = findWrongAddresses(observed, members);
	const addressed = members.filter(({uuid}) => !wrong.some(({on, node}) => on === null && node === uuid));
	// Any local user can listen on a free port, so the certificate of the member's brick outweighs an unauthenticated
	// claim.
	const isReplaced = ({uuid, claim}: MemberObservation): boolean =>
		claim !== null && claim.uuid !== uuid && !observed.addresses.some(({holders}) => holders.includes(uuid));
	const present = addressed.filter(member => !isReplaced(member));
	const {report} = observed;
	const mustJoin =
		explainNotJoined(observed) !== undefined ||
		(report.kind === 'seen' && report.value.reasons.some(({code}) => code === 'not-joined'));
	const hasKey = observed.keys.kind === 'seen' && ['member', 'no-keyring'].includes(observed.keys.value.kind);
	const isTrusted = hasKey && !mustJoin;
	const isInCluster = isTrusted && getLocalServerSet(observed) !== null;
	const rejectsKeys = (member: MemberObservation): boolean => member.has !== null && !isNotHekafsd(member);
	// The state of a peer that is neither a member nor a server does not matter to the cluster.
	const isOutsider = ({listed, brick}: MemberObservation): boolean => listed !== 'valid' && brick === null;
	const untrusted = present.filter(member => isInCluster && (rejectsKeys(member) || isOutsider(member)));
	const others = present.filter(member => !untrusted.includes(member));
	const comparable = others.filter(({has}) => has === null);
	// While a name resolves incorrectly, a node that seems lost may still be running.
	const mayRetire = isTrusted && wrong.length === 0 && hasReachableQuorum(others, observed);
	return combineResults([
		withFindings(
			...wrong.map(address => wrongAddressFinding(address, observed, members)),
			...addressed.filter(isReplaced).map(member => nodeReplacedFinding(member, observed, mayRetire)),
			...untrusted.map(member => untrustedPeerFinding(member, observed)),
		),
		checkIsolation(others, observed),
		checkLinks(addressed, observed),
		checkLinksBetweenMembers(observed),
		...others.map(member => checkOutbound(member, observed, mayRetire)),
		isTrusted || members.length === 0 ? compareWithMembers(comparable, observed) : NEEDS_MEMBERSHIP,
		{...withFindings(), skipped: comparable.length === 0 && members.length > 0 ? ['clocks', 'versions'] : []},
	]);
};

/** Runs all checks that involve other nodes. */
export const checkMembers = (observed: Observations): DoctorCheckResult => {
	if (observed.self.backend === 'local') return withFindings();
	if (observed.members.kind === 'seen') return checkPeers(observed.members.value, observed);
	return {...notChecked('ports', observed.members.problem), skipped: ['clocks', 'versions']};
};
