/**
 * Judges the other members: which ones are cut off, ports in both directions, clocks, versions, and whether they take this node for a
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

const NO_FIREWALL = 'no firewall that is known here has rules; look at filters on the way between the nodes';
/** The subject of a finding about a port: the node that listens, and the port. */
const portSubject = (node: NodeUuid | string, port: number): string => `${node}:${port}`;

const opening = (on: string | null, command: string | undefined, port: number): Remedy => ({
	on,
	command: command ?? null,
	text: command === undefined ? `Let ${port}/tcp pass: ${NO_FIREWALL}.` : `Lets ${port}/tcp pass.`,
});

/** A port on a member gives no answer although the machine does. */
const blockedThere = (member: MemberSeen, seen: PortSeen): Finding => {
	const firewall = member.reach.kind === 'seen' ? member.reach.value.firewall : undefined;
	return finding(
		'port-blocked',
		portSubject(member.uuid, seen.port),
		`nothing comes back from port ${seen.port}/tcp of ${nodeName(member)}, although the machine answers`,
		opening(member.name, firewall && openPort(firewall, seen.port), seen.port),
	);
};

/** Whether the brick of a node runs: then its hekafsd usually does, too. */
const isBrickUp = ({uuid, brick}: MemberSeen, {report}: Observations): boolean =>
	brick?.result === 'open' ||
	(report.kind === 'seen' && report.value.servers.some(server => server.uuid === uuid && server.up));

/** A connection is refused when nothing listens at the port, but also by a firewall that rejects instead of dropping. */
const refusingHttp = (member: MemberSeen, seen: Observations): Finding => {
	const {http, name, uuid} = member;
	if (isBrickUp(member, seen))
		return finding(
			'port-blocked',
			portSubject(uuid, http.port),
			`port ${http.port}/tcp of ${nodeName(member)} refuses connections, but its brick is up: most likely hekafsd runs there, and a firewall rejects them`,
			there(
				name,
				'hfs_config doctor',
				`Says whether hekafsd runs there, and gives the command that starts it or lets ${http.port}/tcp pass.`,
			),
		);
	return finding(
		'peer-down',
		uuid,
		`port ${http.port}/tcp of ${nodeName(member)} refuses connections: hekafsd does not run there, or a firewall rejects them`,
		there(
			name,
			START_HEKAFSD_THERE,
			'Starts it if it does not run. If it does, `hfs_config doctor` there finds the firewall.',
		),
	);
};

const refusingBrick = (member: MemberSeen, {port}: PortSeen): Finding => {
	const {name, uuid, report, reach} = member;
	if (report.kind === 'seen' && report.value.brick?.running === true)
		return finding(
			'port-blocked',
			portSubject(uuid, port),
			`port ${port}/tcp of ${nodeName(member)} refuses connections, but its brick runs: a firewall rejects them`,
			opening(name, reach.kind === 'seen' ? openPort(reach.value.firewall, port) : undefined, port),
		);
	return finding(
		'brick-unreachable',
		uuid,
		`nobody listens at port ${port}/tcp of ${nodeName(member)}, where its brick should`,
		there(name, 'hfs_config heal', 'Starts the brick if it can, and says why not.'),
	);
};

const isSilent = ({http, brick, glusterd}: MemberSeen): boolean =>
	[http, brick, glusterd].every(
		port => port === null || port.result === 'silent' || port.result === 'failed',
	);

/**
 * A new machine has the name or the address of a member. When it is probed, glusterd answers "already in peer list" and goes on waiting for
 * the old machine.
 */
const replaced = (member: MemberSeen, {self}: Observations, mayRetire: boolean): Finding => {
	const {uuid, name, brick, claim, listed} = member;
	// The removal comes first: a revocation after the detach would invalidate the token.
	const steps = [
		...(brick === null && listed === 'never' ? [] : [hfs(self, `remove ${uuid}`)]),
		`gluster --mode=script peer detach ${quote(name)} force`,
		`gluster peer probe ${quote(name)}`,
		printJoin(self),
	];
	return finding(
		'node-replaced',
		uuid,
		`${name} is another machine now, node ${claim?.uuid}: the cluster still expects ${uuid} at that address`,
		mayRetire
			? here(
					steps.join(' && '),
					`Only if ${name} resolves to the right address and the old machine is permanently lost: removes the old one, and prints the command that joins the new one; run that on ${name}.${brick === null ? '' : ' Then `hfs_config serve` there makes it a config server.'}`,
				)
			: here(null, 'Make the other config servers reachable first: without a quorum no node can be removed.'),
	);
};

/** The port of the member's hekafsd accepts connections, but no hekafsd answers. */
const notHekafsd = (member: MemberSeen): Finding => {
	const {name, uuid, http, has} = member;
	const where = `port ${http.port}/tcp of ${nodeName(member)}`;
	const remedy = there(name, 'hfs_config doctor', 'Names the process, and shows the command that stops it.');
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

/** Judges the way from this node to the member. Other checks find names without an address and routes that lead nowhere. */
const outward = (member: MemberSeen, seen: Observations, mayRetire: boolean): Examined => {
	const {http, brick, glusterd, name, uuid} = member;
	const all = [http, brick, glusterd].filter(port => port !== null);
	if (all.every(({result}) => result === 'unresolved' || result === 'failed'))
		return unseen('ports', `${nodeName(member)}: ${http.problem}`);
	// A node that is no config server, or was retired, only has to leave the cluster.
	const leaving =
		brick === null
			? `\`gluster --mode=script peer detach ${name} force\`. That revokes its key; to come back, it needs \`gluster peer probe ${name}\` here and a new \`hfs_config join\``
			: `\`hfs_config retire ${uuid}\``;
	if (isSilent(member))
		return found(
			finding(
				'node-unresponsive',
				uuid,
				`${nodeName(member)} does not answer at all: no port gives a sign`,
				here(
					null,
					`Is the machine on, and is its network? \`ping ${name}\` shows it.${mayRetire ? ` Only if it will never come back: ${leaving}.` : ''}`,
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
				`glusterd does not run on ${nodeName(member)}`,
				there(name, START_GLUSTERD_THERE, 'Starts it.'),
			),
		);
	return found(...findings);
};

const missingReport = ({http, report, ...member}: MemberSeen): Examined =>
	http.result === 'open' && report.kind === 'unseen'
		? unseen('agreement', `${nodeName(member)}: ${report.problem}`)
		: found();

/** Ports of this node that refuse the member. If nothing listens there, that is a finding about this node, not about the way. */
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
						`${nodeName(member)} is refused at port ${port}/tcp of this node, which it calls ${called ?? 'nothing'}, although ${port === self.httpPort ? 'hekafsd' : 'the brick'} listens there: a firewall rejects it`,
						opening(null, openPort(self.firewall, port), port),
					),
				),
		),
	);
};

/** Judges the way from the member to this node, as the member reports it. */
const inward = (member: MemberSeen, seen: Observations): Examined => {
	const {self} = seen;
	if (member.http.result !== 'open')
		return unseen('ports', `whether ${nodeName(member)} reaches this node: it can't be asked`);
	return judged('ports', member.reach, answer => {
		const {called, ports} = answer;
		return joined([
			rejected(member, answer, seen),
			called === null
				? unseen(
						'ports',
						`${nodeName(member)} does not know this node, so it can't say whether it reaches it`,
					)
				: found(),
			found(
				...ports
					.filter(({result}) => result === 'silent' || result === 'failed')
					.map(({port, problem}) =>
						finding(
							'port-blocked',
							portSubject(self.uuid ?? self.hostname, port),
							`${nodeName(member)} does not reach port ${port}/tcp of this node, which it calls ${called ?? 'nothing'}: ${problem}`,
							opening(null, openPort(self.firewall, port), port),
						),
					),
				...ports
					.filter(({result}) => result === 'unresolved')
					.map(({problem}) =>
						finding(
							'name-unresolved',
							`${called ?? ''} on ${member.name}`,
							`on ${nodeName(member)} the name of this node, ${called ?? ''}, has no address: ${problem}`,
							there(
								member.name,
								`echo '${ownAddress(seen)} ${called ?? ''}' >> /etc/hosts`,
								'Tells that machine the address of this one.',
							),
						),
					)
					.slice(0, 1),
			),
		]);
	});
};

/** While glusterd does not run there, its hekafsd may know no members. */
const isStranger = ({report, claim, glusterd}: MemberSeen, self: NodeUuid): boolean => {
	const peers = report.kind === 'seen' ? report.value.members.map(({uuid}) => uuid) : claim?.peers;
	return glusterd.result === 'open' && peers?.includes(self) === false;
};

/**
 * Judges whether the others take this node for a member. A node that was detached while it was off does not learn that from its own
 * glusterd.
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
			`this node is not a peer of glusterd on ${strangers.map(nodeName).join(', ')}: it was detached (\`gluster peer detach\`), perhaps while it was off`,
			there(
				issuer.name,
				`gluster peer probe ${quote(hostname)} && ${printJoin()}`,
				'Makes this node a peer again, and prints the command that joins it; run that command here.',
			),
		),
	);
};

/** The kernel's caches rely on clocks that agree within this (docs/adr/0017-what-the-kernel-keeps.md). */
const CLOCK_LIMIT_MS = 10_000;

/** Whether this node is on the side with the quorum: only there can a server be retired or called dead. */
const isWithQuorum = (members: readonly MemberSeen[], seen: Observations): boolean => {
	const {self} = seen;
	const set = ownSet(seen);
	const gives = ({http, brick, glusterd}: MemberSeen): boolean =>
		[http, brick, glusterd].some(port => port?.result === 'open' || port?.result === 'refused');
	const up = new Set(members.filter(gives).map(({uuid}) => uuid));
	if (self.uuid !== null) up.add(self.uuid);
	return set != null && hasQuorum(set, up);
};

/** When half of all nodes or more are silent, the common cause is this node's own network. */
const isolation = (members: readonly MemberSeen[], {wayOut}: Observations): Examined => {
	const silent = members.filter(isSilent);
	if (silent.length < 2 || silent.length * 2 < members.length + 1) return found();
	const count = silent.length === members.length ? 'none' : members.length - silent.length;
	const way =
		wayOut.kind === 'unseen'
			? ''
			: wayOut.value === null
				? '; no route leads to them: an interface is down, or has lost its address'
				: `; the way to them is ${wayOut.value.device} with address ${wayOut.value.address}`;
	return found(
		finding(
			'node-isolated',
			'network',
			`this node reaches ${count} of the ${members.length} others, silent are ${silent.map(({name}) => name).join(', ')}${way}`,
			here(
				`ip -br address; ping -c 3 -W 2 ${quote(silent[0]!.name)}`,
				'Look at the network of this node first: its cable, its interface (UP?), its address, the switch. Only if all that is well, look at the others; change no server set from here.',
			),
		),
	);
};

const median = (sorted: readonly number[]): number => sorted[Math.floor((sorted.length - 1) / 2)]!;

/** Finds the wrong clock: with three nodes or more it is the one that differs from the others; with two it can't be told, nor with two pairs. */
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
	// Half of the clocks against the other half.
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
						'Compare `date -u` on each with a clock that is right, and set the wrong one; then let chrony or systemd-timesyncd keep it.',
					),
				),
			),
		]);
	const middle = median(sorted);
	const right = read.find(({aheadMs}) => Math.abs(aheadMs - middle) <= CLOCK_LIMIT_MS / 2)?.member;
	const seconds = (ms: number): string =>
		`${Math.round(Math.abs(ms) / 1000)} s ${ms < 0 ? 'behind' : 'ahead'}`;
	const setFrom = (source: string): string =>
		// Without an answer date(1) would set midnight.
		`t=$(curl -sI http://${source}/v1/status | sed -n 's/^[Dd]ate: //p'); [ -n "$t" ] && date -s "$t"`;
	const words = 'Takes the time of a node that is right; then let chrony or systemd-timesyncd keep it.';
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
							`the clock of this node is ${seconds(-middle)} of most others`,
							here(setFrom(hostPort(right.name, right.http.port)), words),
						),
					]
				: []),
			...wrong.map(({member, aheadMs}) =>
				finding(
					'clock-differs',
					member.uuid,
					`the clock of ${nodeName(member)} is ${seconds(aheadMs - middle)} of ${read.length > 1 ? 'most others' : "this node's"}`,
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
					`${nodeName(member)} has GlusterFS ${its}, this node ${own}`,
					{
						on,
						command: installGlusterfs(version),
						text: 'Installs the same version there, where a package source has it and the one there is older.',
					},
				),
			);
		}
		if (ours !== undefined && member.report.kind === 'seen' && member.report.value.version !== ours)
			list.push(
				finding(
					'hekafs-differs',
					member.uuid,
					`${nodeName(member)} runs hekafsd ${member.report.value.version}, this node ${ours}`,
					here(null, 'Install the newer one on all nodes, one after the other.'),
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
		'other nodes answer only members, so their clocks, versions and reports are not checked either',
	),
	skipped: ['clocks', 'versions', 'agreement'],
};

/** Each peer gets the first diagnosis that applies: wrong address, replaced machine, untrusted key, then the checks of its ports. */
const examinePeers = (members: readonly MemberSeen[], seen: Observations): Examined => {
	const wrong = findWrongAddresses(seen, members);
	const addressed = members.filter(({uuid}) => !wrong.some(({on, node}) => on === null && node === uuid));
	// Any user can answer on a free port, so the certificate of the member's brick outweighs a claim.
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
	// While a name is wrong, a node that seems lost may be running.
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

export const examineMembers = (seen: Observations): Examined => {
	if (seen.self.backend === 'local') return found();
	if (seen.members.kind === 'seen') return examinePeers(seen.members.value, seen);
	const notJoined = ownJoinFinding(seen, []);
	return joined([
		unseen('ports', seen.members.problem),
		notJoined === undefined ? found() : found(notJoined),
	]);
};
