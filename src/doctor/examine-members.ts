/**
 * Checks the other members: reachability in both directions, clocks, versions, and whether they accept this node as a
 * member. Pure.
 */
import {hostPort} from '../membership/address.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type PortSeen, type ReachAnswer} from '../membership/reach.ts';
import {hasQuorum} from '../membership/server-set.ts';
import {
	hfs,
	installGlusterfs,
	openPort,
	printJoin,
	START_GLUSTERD_THERE,
	START_HEKAFSD_THERE,
} from './commands.ts';
import {findWrongAddresses, wrongAddressFinding} from './examine-addresses.ts';
import {found, isTestedGlusterfs, joined, judged, ownAddress, unseen} from './examine-machine.ts';
import {
	chooseIssuer,
	nodeName,
	ownJoinFinding,
	ownSet,
	runsOldVersion,
	untrustedPeerFinding,
} from './examine-trust.ts';
import {type Examined, finding, type Finding, here, quote, type Remedy, there} from './finding.ts';
import {type MemberSeen, type Observations} from './observations.ts';

const NO_FIREWALL = 'No known firewall has any rules, so check for packet filters between the nodes';
/** Builds the subject of a port finding from the listening node and the port. */
const portSubject = (node: NodeUuid | string, port: number): string => `${node}:${port}`;

const opening = (on: string | null, command: string | undefined, port: number): Remedy => ({
	on,
	command: command ?? null,
	text: command === undefined ? `Allow ${port}/tcp. ${NO_FIREWALL}.` : `Allow ${port}/tcp in the firewall.`,
});

/** Builds the finding for a port that drops packets although other ports of the member respond. */
const blockedThere = (member: MemberSeen, seen: PortSeen): Finding => {
	const firewall = member.reach.kind === 'seen' ? member.reach.value.firewall : undefined;
	return finding(
		'port-blocked',
		portSubject(member.uuid, seen.port),
		`port ${seen.port}/tcp of ${nodeName(member)} does not respond, although the machine is up`,
		opening(member.name, firewall && openPort(firewall, seen.port), seen.port),
	);
};

/** Whether a member's brick is running, in which case its hekafsd usually is too. */
const isBrickUp = ({uuid, brick}: MemberSeen, {report}: Observations): boolean =>
	brick?.result === 'open' ||
	(report.kind === 'seen' && report.value.servers.some(server => server.uuid === uuid && server.up));

/**
 * A refused connection means either that nothing is listening, or that a firewall rejects packets instead of dropping
 * them.
 */
const refusingHttp = (member: MemberSeen, seen: Observations): Finding => {
	const {http, name, uuid} = member;
	if (isBrickUp(member, seen))
		return finding(
			'port-blocked',
			portSubject(uuid, http.port),
			`port ${http.port}/tcp of ${nodeName(member)} refuses connections, but its brick is up: a firewall probably rejects them`,
			there(
				name,
				'hfs_config doctor',
				`Run doctor there. It prints the command that starts hekafsd or opens ${http.port}/tcp.`,
			),
		);
	return finding(
		'peer-down',
		uuid,
		`port ${http.port}/tcp of ${nodeName(member)} refuses connections: hekafsd is not running, or a firewall rejects them`,
		there(
			name,
			START_HEKAFSD_THERE,
			'Start hekafsd. If it is already running, run `hfs_config doctor` there to check the firewall.',
		),
	);
};

const refusingBrick = (member: MemberSeen, {port}: PortSeen): Finding => {
	const {name, uuid, report, reach} = member;
	if (report.kind === 'seen' && report.value.brick?.running === true)
		return finding(
			'port-blocked',
			portSubject(uuid, port),
			`port ${port}/tcp of ${nodeName(member)} refuses connections, but its brick is running: a firewall rejects them`,
			opening(name, reach.kind === 'seen' ? openPort(reach.value.firewall, port) : undefined, port),
		);
	return finding(
		'brick-unreachable',
		uuid,
		`the brick of ${nodeName(member)} is not listening on port ${port}/tcp`,
		there(name, 'hfs_config heal', 'Try to start the brick; the command reports any error.'),
	);
};

const isSilent = ({http, brick, glusterd}: MemberSeen): boolean =>
	[http, brick, glusterd].every(
		port => port === null || port.result === 'silent' || port.result === 'failed',
	);

/**
 * Builds the finding for a new machine that has a member's name or address. Probing it is not enough: glusterd replies
 * "already in peer list" and still expects the old machine.
 */
const replaced = (member: MemberSeen, {self}: Observations, mayRetire: boolean): Finding => {
	const {uuid, name, brick, claim, listed} = member;
	// Remove first: a revocation after the detach would invalidate the token.
	const steps = [
		...(brick === null && listed === 'never' ? [] : [hfs(self, `remove ${uuid}`)]),
		`gluster --mode=script peer detach ${quote(name)} force`,
		`gluster peer probe ${quote(name)}`,
		printJoin(self),
	];
	return finding(
		'node-replaced',
		uuid,
		`${name} is now a different machine (node ${claim?.uuid}), but the cluster still expects node ${uuid} at that address`,
		mayRetire
			? here(
					steps.join(' && '),
					`Make sure that ${name} resolves to the right address and that the old machine is permanently lost. Then remove the old node, and run the printed join command on ${name}.${brick === null ? '' : ' Finally run `hfs_config serve` there to make it a config server.'}`,
				)
			: here(null, 'Make the other config servers reachable first: removing a node requires quorum.'),
	);
};

/** Builds the finding for a hekafsd port that accepts connections but does not answer requests. */
const notHekafsd = (member: MemberSeen): Finding => {
	const {name, uuid, http, has} = member;
	const where = `port ${http.port}/tcp of ${nodeName(member)}`;
	const remedy = there(name, 'hfs_config doctor', 'Run doctor there to identify the process.');
	return has === 'no-tls'
		? finding('port-in-use', portSubject(uuid, http.port), `${where} is in use by another program`, remedy)
		: finding(
				'hekafsd-unresponsive',
				uuid,
				`${where} accepts connections but does not answer: hekafsd hangs, or another process holds the port`,
				remedy,
			);
};

const isNotHekafsd = (member: MemberSeen): boolean =>
	member.has === 'no-answer' || (member.has === 'no-tls' && !runsOldVersion(member));

/**
 * Checks connections from this node to a member. Unresolvable names and blocking routes are reported by other checks.
 */
const outward = (member: MemberSeen, seen: Observations, mayRetire: boolean): Examined => {
	const {http, brick, glusterd, name, uuid} = member;
	const all = [http, brick, glusterd].filter(port => port !== null);
	if (all.every(({result}) => result === 'unresolved' || result === 'failed'))
		return unseen('ports', `${nodeName(member)}: ${http.problem}`);
	// A node that is not a config server does not need to be retired, only detached.
	const leaving =
		brick === null
			? `\`gluster --mode=script peer detach ${name} force\`. This revokes its key; to return, it needs \`gluster peer probe ${name}\` here and a new \`hfs_config join\``
			: `\`hfs_config retire ${uuid}\``;
	if (isSilent(member))
		return found(
			finding(
				'node-unresponsive',
				uuid,
				`${nodeName(member)} does not respond on any port`,
				here(
					null,
					`Check its power and network, for example with \`ping ${name}\`.${mayRetire ? ` Only if it is permanently lost, run ${leaving}.` : ''}`,
				),
			),
		);
	const findings = all.filter(({result}) => result === 'silent').map(port => blockedThere(member, port));
	if (http.result === 'refused') findings.push(refusingHttp(member, seen));
	else if (isNotHekafsd(member)) findings.push(notHekafsd(member));
	else if (brick?.result === 'refused' && member.has === null) findings.push(refusingBrick(member, brick));
	if (glusterd.result === 'refused')
		findings.push(
			finding(
				'glusterd-down',
				uuid,
				`glusterd is not running on ${nodeName(member)}`,
				there(name, START_GLUSTERD_THERE, 'Start glusterd.'),
			),
		);
	return found(...findings);
};

const missingReport = ({http, report, ...member}: MemberSeen): Examined =>
	http.result === 'open' && report.kind === 'unseen'
		? unseen('agreement', `${nodeName(member)}: ${report.problem}`)
		: found();

/**
 * Reports local ports that refuse the member although a process listens on them. A missing listener is another
 * finding.
 */
const rejected = (
	member: MemberSeen,
	{called, ports}: ReachAnswer,
	{self, listening}: Observations,
): Examined => {
	const refused = ports.filter(({result}) => result === 'refused');
	if (refused.length === 0) return found();
	return judged('ports', listening, own =>
		found(
			...refused
				.filter(({port}) => own.includes(port))
				.map(({port}) =>
					finding(
						'port-blocked',
						portSubject(self.uuid ?? self.hostname, port),
						`a firewall rejects connections from ${nodeName(member)} to port ${port}/tcp of this node (${called ?? 'address unknown'}), on which ${port === self.httpPort ? 'hekafsd' : 'the brick'} is listening`,
						opening(null, openPort(self.firewall, port), port),
					),
				),
		),
	);
};

/** Checks connections from a member to this node, as reported by the member. */
const inward = (member: MemberSeen, seen: Observations): Examined => {
	const {self} = seen;
	if (member.http.result !== 'open')
		return unseen('ports', `connections from ${nodeName(member)} to this node: its hekafsd is unreachable`);
	return judged('ports', member.reach, answer => {
		const {called, ports} = answer;
		return joined([
			rejected(member, answer, seen),
			called === null
				? unseen(
						'ports',
						`connections from ${nodeName(member)} to this node: it has no address for this node`,
					)
				: found(),
			found(
				...ports
					.filter(({result}) => result === 'silent' || result === 'failed')
					.map(({port, problem}) =>
						finding(
							'port-blocked',
							portSubject(self.uuid ?? self.hostname, port),
							`${nodeName(member)} cannot reach port ${port}/tcp of this node (${called ?? 'address unknown'}): ${problem}`,
							opening(null, openPort(self.firewall, port), port),
						),
					),
				...ports
					.filter(({result}) => result === 'unresolved')
					.map(({problem}) =>
						finding(
							'name-unresolved',
							`${called ?? ''} on ${member.name}`,
							`${nodeName(member)} cannot resolve this node's name, ${called ?? ''}: ${problem}`,
							there(
								member.name,
								`echo '${ownAddress(seen)} ${called ?? ''}' >> /etc/hosts`,
								"Add this node's address to /etc/hosts.",
							),
						),
					)
					.slice(0, 1),
			),
		]);
	});
};

/**
 * Whether a member's peer list lacks this node. The list may be empty, and is ignored, while the member's glusterd is
 * down.
 */
const isStranger = ({report, claim, glusterd}: MemberSeen, self: NodeUuid): boolean => {
	const peers = report.kind === 'seen' ? report.value.members.map(({uuid}) => uuid) : claim?.peers;
	return glusterd.result === 'open' && peers?.includes(self) === false;
};

/**
 * Checks that the other nodes list this node as a peer. If a node is detached while it is down, its own glusterd does
 * not notice.
 */
const examineAdmission = (
	members: readonly MemberSeen[],
	{self: {uuid, hostname}}: Observations,
): Examined => {
	const strangers = uuid === null ? [] : members.filter(member => isStranger(member, uuid));
	const issuer = chooseIssuer(strangers);
	if (issuer === undefined) return found();
	return found(
		finding(
			'not-a-member',
			uuid ?? hostname,
			`this node is not a peer of glusterd on ${strangers.map(nodeName).join(', ')}: it was detached (\`gluster peer detach\`), possibly while it was down`,
			there(
				issuer.name,
				`gluster peer probe ${quote(hostname)} && ${printJoin()}`,
				'Probe this node again, then run the printed join command on this node.',
			),
		),
	);
};

/** Maximum clock skew that the kernel cache logic tolerates (ADR-0017). */
const CLOCK_LIMIT_MS = 10_000;

/** Whether this node is in the partition that has quorum. Only there is it safe to advise retiring a server. */
const isWithQuorum = (members: readonly MemberSeen[], seen: Observations): boolean => {
	const {self} = seen;
	const set = ownSet(seen);
	const gives = ({http, brick, glusterd}: MemberSeen): boolean =>
		[http, brick, glusterd].some(port => port?.result === 'open' || port?.result === 'refused');
	const up = new Set(members.filter(gives).map(({uuid}) => uuid));
	if (self.uuid !== null) up.add(self.uuid);
	return set != null && hasQuorum(set, up);
};

/** If at least half of all nodes are unresponsive, the likely cause is this node's own network. */
const isolation = (members: readonly MemberSeen[], {wayOut}: Observations): Examined => {
	const silent = members.filter(isSilent);
	if (silent.length < 2 || silent.length * 2 < members.length + 1) return found();
	const count = silent.length === members.length ? 'none' : members.length - silent.length;
	const way =
		wayOut.kind === 'unseen'
			? ''
			: wayOut.value === null
				? '; there is no route to them, so an interface is down or has lost its address'
				: `; the route to them uses ${wayOut.value.device} with address ${wayOut.value.address}`;
	return found(
		finding(
			'node-isolated',
			'network',
			`this node reaches ${count} of the ${members.length} other nodes (no response from ${silent.map(({name}) => name).join(', ')})${way}`,
			here(
				`ip -br address; ping -c 3 -W 2 ${quote(silent[0]!.name)}`,
				"Check this node's network first: cable, interface state, address and switch. Then check the other nodes. Do not change the server set from this node.",
			),
		),
	);
};

const median = (sorted: readonly number[]): number => sorted[Math.floor((sorted.length - 1) / 2)]!;

/**
 * Reports clocks that deviate from the median. With two nodes, or two equally large groups, the wrong clock cannot be
 * identified.
 */
const clocks = (members: readonly MemberSeen[], {self}: Observations): Examined => {
	const read = members.flatMap(member =>
		member.clock.kind === 'seen' ? [{member, ...member.clock.value}] : [],
	);
	const silent = members.flatMap(({clock, ...member}) =>
		clock.kind === 'seen' ? [] : [unseen('clocks', `${nodeName(member)}: ${clock.problem}`)],
	);
	const sorted = [0, ...read.map(({aheadMs}) => aheadMs)].toSorted((a, b) => a - b);
	const apartMs = sorted[Math.floor(sorted.length / 2)]! - median(sorted);
	const errorMs = Math.max(0, ...read.map(({uncertaintyMs}) => uncertaintyMs));
	// The clocks form two groups of equal size.
	if (apartMs - errorMs > CLOCK_LIMIT_MS)
		return joined([
			...silent,
			found(
				finding(
					'clock-differs',
					'clocks',
					`the clocks of this node and of ${read.map(({member}) => nodeName(member)).join(', ')} are up to ${Math.round(apartMs / 1000)} s apart`,
					here(
						null,
						'Compare \`date -u\` on each node with a reliable clock and correct the wrong one. Then enable chrony or systemd-timesyncd.',
					),
				),
			),
		]);
	const middle = median(sorted);
	const right = read.find(({aheadMs}) => Math.abs(aheadMs - middle) <= CLOCK_LIMIT_MS / 2)?.member;
	const seconds = (ms: number): string =>
		`${Math.round(Math.abs(ms) / 1000)} s ${ms < 0 ? 'behind' : 'ahead of'}`;
	const setFrom = (source: string): string =>
		// With an empty argument, date(1) would set the clock to midnight.
		`t=$(curl -sI http://${source}/v1/status | sed -n 's/^[Dd]ate: //p'); [ -n "$t" ] && date -s "$t"`;
	const words = 'Set the time from a node whose clock is correct, then enable chrony or systemd-timesyncd.';
	const selfIsWrong = Math.abs(middle) > CLOCK_LIMIT_MS;
	const wrong = read.filter(
		({aheadMs, uncertaintyMs}) => Math.abs(aheadMs - middle) - uncertaintyMs > CLOCK_LIMIT_MS,
	);
	const own = `${self.hostname}:${self.httpPort}`;
	return joined([
		...silent,
		found(
			...(selfIsWrong && right !== undefined
				? [
						finding(
							'clock-differs',
							self.uuid ?? self.hostname,
							`the clock of this node is ${seconds(-middle)} most others`,
							here(setFrom(hostPort(right.name, right.http.port)), words),
						),
					]
				: []),
			...wrong.map(({member, aheadMs}) =>
				finding(
					'clock-differs',
					member.uuid,
					`the clock of ${nodeName(member)} is ${seconds(aheadMs - middle)} ${read.length > 1 ? 'most others' : "this node's"}`,
					there(
						member.name,
						setFrom(right === undefined || selfIsWrong ? own : hostPort(right.name, right.http.port)),
						words,
					),
				),
			),
		),
	]);
};

const versions = (members: readonly MemberSeen[], seen: Observations): Examined => {
	const own =
		seen.programs.kind === 'seen'
			? seen.programs.value.find(({name}) => name === 'glusterfs')?.files[0]?.version
			: undefined;
	const ours = seen.report.kind === 'seen' ? seen.report.value.version : undefined;
	const findings = members.flatMap((member): readonly Finding[] => {
		const list: Finding[] = [];
		const its = member.reach.kind === 'seen' ? member.reach.value.glusterfs : undefined;
		if (own != null && its != null && own !== its && !(isTestedGlusterfs(own) && isTestedGlusterfs(its))) {
			const [on, version] = isTestedGlusterfs(own) ? [member.name, own] : [null, its];
			list.push(
				finding(
					'glusterfs-differs',
					member.uuid,
					`${nodeName(member)} has GlusterFS ${its}, but this node has ${own}`,
					{
						on,
						command: installGlusterfs(version),
						text: 'Install the same version on both nodes. The command works only as an upgrade, and only if the version is available.',
					},
				),
			);
		}
		if (ours !== undefined && member.report.kind === 'seen' && member.report.value.version !== ours)
			list.push(
				finding(
					'hekafs-differs',
					member.uuid,
					`${nodeName(member)} runs hekafsd ${member.report.value.version}, but this node runs ${ours}`,
					here(null, 'Install the newer version on all nodes, one at a time.'),
				),
			);
		return list;
	});
	return found(...findings);
};

/** The checks that need an authenticated answer from a member. */
const compareWith = (members: readonly MemberSeen[], seen: Observations): Examined =>
	joined([
		...members.flatMap(member => [missingReport(member), inward(member, seen)]),
		clocks(members, seen),
		versions(members, seen),
	]);

const NEEDS_MEMBERSHIP: Examined = {
	...unseen(
		'ports',
		'other nodes answer only members, so their clocks, versions and status reports were skipped too',
	),
	skipped: ['clocks', 'versions', 'agreement'],
};

/** Each peer gets the first diagnosis that applies: wrong address, replaced machine, untrusted key, then the checks of its ports. */
const examinePeers = (members: readonly MemberSeen[], seen: Observations): Examined => {
	const wrong = findWrongAddresses(seen, members);
	const addressed = members.filter(({uuid}) => !wrong.some(({on, node}) => on === null && node === uuid));
	// Any local user can listen on a free port, so the certificate of the member's brick outweighs an unauthenticated
	// claim.
	const isReplaced = ({uuid, claim}: MemberSeen): boolean =>
		claim !== null && claim.uuid !== uuid && !seen.addresses.some(({holders}) => holders.includes(uuid));
	const present = addressed.filter(member => !isReplaced(member));
	const notJoined = ownJoinFinding(seen, present);
	const hasKey = seen.keys.kind === 'seen' && ['member', 'no-keyring'].includes(seen.keys.value.kind);
	const isTrusted = hasKey && notJoined === undefined;
	const isInCluster = isTrusted && ownSet(seen) !== null;
	const rejectsKeys = (member: MemberSeen): boolean => member.has !== null && !isNotHekafsd(member);
	// The state of a peer that is neither a member nor a server does not matter to the cluster.
	const isOutsider = ({listed, brick}: MemberSeen): boolean => listed !== 'valid' && brick === null;
	const untrusted = present.filter(
		member => runsOldVersion(member) || (isInCluster && (rejectsKeys(member) || isOutsider(member))),
	);
	const others = present.filter(member => !untrusted.includes(member));
	const comparable = others.filter(({has}) => has === null);
	// While a name resolves incorrectly, a node that seems lost may still be running.
	const mayRetire = isTrusted && wrong.length === 0 && isWithQuorum(others, seen);
	return joined([
		found(
			...wrong.map(address => wrongAddressFinding(address, seen, members)),
			...addressed.filter(isReplaced).map(member => replaced(member, seen, mayRetire)),
			...(notJoined === undefined ? [] : [notJoined]),
			...untrusted.map(member => untrustedPeerFinding(member, seen)),
		),
		isolation(others, seen),
		...others.map(member => outward(member, seen, mayRetire)),
		examineAdmission(isInCluster ? others : present, seen),
		isTrusted || members.length === 0 ? compareWith(comparable, seen) : NEEDS_MEMBERSHIP,
		{...found(), skipped: comparable.length === 0 && members.length > 0 ? ['clocks', 'versions'] : []},
	]);
};

/** Runs all checks that involve other nodes. */
export const examineMembers = (seen: Observations): Examined => {
	if (seen.self.backend === 'local') return found();
	if (seen.members.kind === 'seen') return examinePeers(seen.members.value, seen);
	const notJoined = ownJoinFinding(seen, []);
	return joined([
		{...unseen('ports', seen.members.problem), skipped: ['clocks', 'versions']},
		notJoined === undefined ? found() : found(notJoined),
	]);
};
