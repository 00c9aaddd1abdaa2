/** Checks the network paths between the nodes: packet loss, MTU, and pairs of nodes that cannot reach each other. Pure. */
import {isIPv6} from 'node:net';
import {hasPacketLoss} from '../../discovery/measure-link.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type StatusReport} from '../../membership/report.ts';
import {withFindings} from './examine-machine.ts';
import {
	type DoctorCheckResult,
	createFinding,
	type Finding,
	localRemedy,
	remoteRemedy,
	shellQuote,
} from './finding.ts';
import {type MemberObservation, type Observations} from './observations.ts';

/** The IP and ICMP headers, which ping(8) adds to the size given with `-s`. */
const PING_HEADER_BYTES = {ipv4: 28, ipv6: 48};

const isLossy = ({link}: MemberObservation): boolean => link !== undefined && hasPacketLoss(link);

/** Returns the member's MTU if it is on the same network as this node and uses another one. */
const findDifferentMtu = ({link, reach}: MemberObservation): number | undefined => {
	const theirs = reach.kind === 'seen' ? reach.value.mtu : undefined;
	return link?.mtu?.isDirect === true && theirs !== link.mtu.bytes ? theirs : undefined;
};

/** Builds one finding for a fault on the paths to all of several members, since this node's link is then the cause. */
const locateFault = (
	affected: readonly MemberObservation[],
	members: readonly MemberObservation[],
	{self}: Observations,
	build: (member: MemberObservation, subject: string, link: string) => Finding,
): readonly Finding[] => {
	const reachable = members.filter(({link}) => (link?.answered ?? 0) > 0);
	return affected.length > 1 && affected.length === reachable.length
		? [build(affected[0]!, self.uuid ?? self.hostname, "this node's link")]
		: affected.map(member => build(member, member.uuid, `the path to ${member.name}`));
};

const packetLossFinding = ({name, link}: MemberObservation, subject: string, where: string): Finding =>
	createFinding(
		'packet-loss',
		subject,
		`${where} loses packets: ${link!.lost} of ${link!.lost + link!.answered} connection attempts to ${name} got no response`,
		localRemedy(
			`ip -s link; ping -c 100 -i 0.1 -q ${shellQuote(link!.ip ?? name)}`,
			'Check the cable, the switch port and the error counters at both ends, and whether the link is saturated.',
		),
	);

const mtuFinding = (member: MemberObservation, subject: string, where: string): Finding => {
	const {name, link} = member;
	const {bytes, device} = link!.mtu!;
	const {ip = name} = link!;
	return createFinding(
		'mtu-mismatch',
		subject,
		link!.dropsLargePackets
			? `${where} drops large packets: small ones reach ${name}, but those of ${bytes} bytes, the MTU of ${device}, do not`
			: `${where} has an MTU mismatch: ${device} has ${bytes} here, but ${name} on the same network has ${findDifferentMtu(member)}`,
		localRemedy(
			`ping -c 3 -M do -s ${bytes - PING_HEADER_BYTES[isIPv6(ip) ? 'ipv6' : 'ipv4']} ${shellQuote(ip)}`,
			'Use one MTU on all nodes, and at least that MTU on every switch and tunnel between them. The command succeeds once full-size packets arrive.',
		),
	);
};

/** Reports lossy paths and MTU mismatches between this node and the members. */
export const checkLinks = (
	members: readonly MemberObservation[],
	observed: Observations,
): DoctorCheckResult => {
	const mismatched = members.filter(
		member =>
			!isLossy(member) && (member.link?.dropsLargePackets === true || findDifferentMtu(member) !== undefined),
	);
	return withFindings(
		...locateFault(members.filter(isLossy), members, observed, packetLossFinding),
		...locateFault(mismatched, members, observed, mtuFinding),
	);
};

/** Whether the reporting node's mount is connected to a config server. */
const seesServer = ({servers}: StatusReport, server: string): boolean =>
	servers.some(({uuid, up}) => uuid === server && up);

type NamedNode = {readonly uuid: NodeUuid; readonly name: string};

/**
 * Builds the finding for two running nodes without a connection. It is the same in either order.
 * @param witness A node that reaches both.
 */
const linkDownFinding = (one: NamedNode, other: NamedNode, witness: string, on: string | null): Finding => {
	const [a, b] = [one, other].toSorted((x, y) => x.name.localeCompare(y.name)) as [NamedNode, NamedNode];
	const advice = `Check the routes, switches and firewalls between ${a.name} and ${b.name}. Both are running, so do not retire either.`;
	const command = `ping -c 3 -W 2 ${shellQuote(other.name)}`;
	return createFinding(
		'link-down',
		`${a.uuid}:${b.uuid}`,
		`${a.name} and ${b.name} cannot reach each other, although ${witness} reaches both`,
		on === null ? localRemedy(command, advice) : remoteRemedy(on, command, advice),
	);
};

/**
 * Builds the finding for a config server that does not respond here, if the other servers that respond are all
 * connected to it. Clients are no witnesses, because the report of an idle one can be old.
 */
export const explainByWitness = (
	{uuid, name}: MemberObservation,
	{self, members}: Observations,
): Finding | undefined => {
	const witnesses = (members.kind === 'seen' ? members.value : []).flatMap(({name: witness, report}) =>
		report.kind === 'seen' && report.value.serving
			? [{witness, isConnected: seesServer(report.value, uuid)}]
			: [],
	);
	if (self.uuid === null || witnesses.length === 0 || !witnesses.every(({isConnected}) => isConnected))
		return undefined;
	return linkDownFinding({uuid: self.uuid, name: self.hostname}, {uuid, name}, witnesses[0]!.witness, null);
};

/** Finds the members that report a config server as down, although this node reaches its brick and its hekafsd. */
export const checkLinksBetweenMembers = ({report: own, members}: Observations): DoctorCheckResult => {
	if (own.kind === 'unseen' || members.kind === 'unseen') return withFindings();
	const reached = members.value.filter(
		({uuid, brick, report}) =>
			brick?.result === 'open' && report.kind === 'seen' && seesServer(own.value, uuid),
	);
	const findings = members.value.flatMap(member =>
		(member.report.kind === 'seen' ? member.report.value.reasons : []).flatMap(({code, subject}) =>
			reached
				.filter(({uuid}) => code === 'server-down' && uuid === subject?.node)
				.map(server => linkDownFinding(member, server, 'this node', member.name)),
		),
	);
	// Two servers report each other.
	return withFindings(...new Map(findings.map(finding => [finding.subject, finding])).values());
};
