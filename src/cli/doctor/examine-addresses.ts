/** Finds names that resolve to nothing or to the wrong node, and a missing IPv6 listener. Pure. */
import {isIPv6} from 'node:net';
import {GLUSTERD_VOLFILE} from '../../gluster/address-family.ts';
import {preferIpv4} from '../../membership/address.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {quoteWord} from '../../system/util/quote-word.ts';
import {hfsConfigCommand, startCommand} from './commands.ts';
import {createFinding, type Finding, type Remedy} from './finding.ts';
import {type AddressObservation, type MemberObservation, type Observations} from './observations.ts';

export interface WrongAddress extends Omit<AddressObservation, 'holders'> {
	/** The member on which the name resolves incorrectly; null for this node. */
	readonly on: string | null;
	/** The node that answers at `ip`; undefined if no known node does. */
	readonly holder: NodeUuid | undefined;
	/** An IP address of `node`, if one is known. */
	readonly correctIp: string | undefined;
}

/** A peer that has not joined has no certificate in the keyring, so it is identified by the UUID that it claims. */
const withClaimedHolders = (
	{addresses, self, localAddresses}: Observations,
	members: readonly MemberObservation[],
): readonly AddressObservation[] =>
	addresses.map(address => {
		if (address.holders.length > 0) return address;
		if (localAddresses.includes(address.ip) && self.uuid !== null) return {...address, holders: [self.uuid]};
		const claimed = members.find(({name}) => name === address.name)?.claim?.uuid;
		return members.some(({uuid}) => uuid === claimed) ? {...address, holders: [claimed!]} : address;
	});

/**
 * Compares what each node name resolves to, here and on other members, with the certificate presented at that address.
 */
export const findWrongAddresses = (
	observed: Observations,
	members: readonly MemberObservation[],
): readonly WrongAddress[] => {
	const addresses = withClaimedHolders(observed, members);
	const findOtherHolder = (node: NodeUuid, ip: string): NodeUuid | undefined =>
		addresses.flatMap(entry => (entry.ip === ip ? entry.holders : [])).find(holder => holder !== node);
	const findRespondingIp = (node: NodeUuid): string | undefined =>
		addresses.find(({holders}) => holders.includes(node))?.ip;
	const resolvedElsewhere = members.flatMap(
		({name, reach}) => reach.value?.addresses.map(entry => ({on: name, ...entry})) ?? [],
	);
	const findCorrectIp = (node: NodeUuid, wrong: string): string | undefined =>
		[
			findRespondingIp(node),
			...resolvedElsewhere.map(entry => (entry.uuid === node ? entry.address : undefined)),
		].find(ip => ip !== undefined && ip !== wrong);
	/** Detects the other half of two swapped names, where one name resolves to a machine that is powered off. */
	const answersOnlyUnderOtherName = (node: NodeUuid): boolean =>
		node !== observed.self.uuid &&
		findRespondingIp(node) !== undefined &&
		!addresses.some(entry => entry.node === node && entry.holders.includes(node));
	const local = addresses.flatMap(({node, name, ip}) => {
		const holder = findOtherHolder(node, ip);
		if (holder === undefined && !answersOnlyUnderOtherName(node)) return [];
		return [{on: null, node, name, ip, holder, correctIp: findCorrectIp(node, ip)}];
	});
	const remote = resolvedElsewhere.flatMap(({on, uuid: node, address: ip}) => {
		const holder = findOtherHolder(node, ip);
		const name = addresses.find(entry => entry.node === node)?.name;
		return holder === undefined || name === undefined
			? []
			: [{on, node, name, ip, holder, correctIp: findCorrectIp(node, ip)}];
	});
	return [...local, ...remote];
};

/** Builds the `address-wrong` finding. */
export const wrongAddressFinding = (
	{on, node, name, ip, holder, correctIp}: WrongAddress,
	{self}: Observations,
	members: readonly MemberObservation[],
): Finding => {
	const describeNode = (uuid: NodeUuid): string =>
		uuid === self.uuid
			? `this node (${self.hostname})`
			: `${members.find(member => member.uuid === uuid)?.name ?? 'node'} (${uuid})`;
	const resolution = name === ip ? 'is the address of a node' : `resolves to ${ip} on ${on ?? 'this node'}`;
	const conflict =
		holder === undefined
			? `${describeNode(node)} does not answer there`
			: `${describeNode(holder)} answers there`;
	const hint = correctIp === undefined ? '' : ` The address of ${describeNode(node)} is ${correctIp}.`;
	return createFinding(
		'address-wrong',
		`${node}:${ip}${on === null ? '' : ` on ${on}`}`,
		`${name} ${resolution}, but ${conflict}`,
		name === ip
			? {on, text: `Assign ${ip} to node ${node} again.${hint}`}
			: {
					on,
					command: `getent ahosts ${quoteWord(name)}; grep -nwF -- ${quoteWord(name)} /etc/hosts`,
					text: `Correct the entry in /etc/hosts or in DNS. The command shows the current entry.${hint}`,
				},
	);
};

/** Reports the names that do not resolve here. This node's own name has to resolve only if another node may use it. */
export const checkNames = function* ({
	names,
	members,
	report,
	localAddress,
}: Observations): Generator<Finding> {
	const replies = members.value?.flatMap(({reach}) => reach.value ?? []);
	const isInUse = (name: string): boolean =>
		replies === undefined ||
		replies.some(({called}) => called === name) ||
		report.value?.set?.servers.some(({address}) => address === name) === true;
	const resolvedElsewhere = replies?.flatMap(({addresses}) => addresses);
	for (const {name, node, addresses, problem} of names) {
		if (addresses.length > 0 || (node === null && !isInUse(name))) continue;
		const ip = node === null ? localAddress : resolvedElsewhere?.find(({uuid}) => uuid === node)?.address;
		const text = `cannot resolve ${name} (${node === null ? 'this node' : `node ${node}`}): ${problem}`;
		const command = ip === undefined ? null : `echo ${quoteWord(`${ip} ${name}`)} >> /etc/hosts`;
		yield createFinding('name-unresolved', name, text, {command});
	}
};

/** Replaces the option, whether it is missing, commented out or set to `inet`. */
const SET_INET6 = `sed -i -e '/transport.address-family/d' -e '/^end-volume/i option transport.address-family inet6' ${GLUSTERD_VOLFILE}`;
const STOP_GLUSTERD = 'while kill $(pgrep -x --ns $$ --nslist pid glusterd) 2>/dev/null; do sleep 1; done';

/** Explains why the cluster cannot work over IPv4 alone; undefined if it can. */
const explainIpv6Need = ({self, localAddress, names, members}: Observations): string | undefined => {
	// A node with peers may merely have lost its IPv4 address.
	if (isIPv6(localAddress) && names.every(({node}) => node === null))
		return 'this machine has no IPv4 address';
	const peer = names.find(({node, addresses}) => node !== null && isIPv6(preferIpv4(addresses)[0] ?? ''));
	if (peer !== undefined) return `${peer.name} is reachable only over IPv6`;
	const caller = members.value?.find(({reach}) =>
		reach.value?.addresses.some(({uuid, address}) => uuid === self.uuid && isIPv6(address)),
	);
	return caller && `${caller.name} has only an IPv6 address for this node`;
};

const enableIpv6Remedy = ({self, ipv4Only, keys}: Observations): Partial<Remedy> => {
	if (ipv4Only.includes('listen'))
		return {text: `Change hekafsd's \`listen\` setting to :${self.httpPort}, and restart hekafsd.`};
	const isUnset = ipv4Only.includes('glusterd.vol');
	const commands = isUnset ? [SET_INET6] : [];
	if (isUnset || ipv4Only.includes('glusterd'))
		commands.push(
			...(self.units.includes('glusterd') ? [] : [STOP_GLUSTERD]),
			startCommand(self, 'glusterd'),
		);
	const hasUnit = self.runIsDefault && self.units.includes('hekafsd');
	// hekafsd restarts by itself until it has joined.
	if (keys.kind !== 'no-keyring' && (isUnset || ipv4Only.includes('hekafsd')))
		commands.push(hasUnit ? startCommand(self, 'hekafsd') : hfsConfigCommand(self, 'reload'));
	return {command: commands.join(' && ') || null};
};

const IPV4_ONLY_TEXTS = {
	'glusterd.vol': 'glusterd.vol does not enable IPv6',
	listen: "hekafsd's `listen` setting is an IPv4 address",
	glusterd: 'glusterd listens only on IPv4',
	hekafsd: 'hekafsd listens only on IPv4',
};

/** Reports a node that needs IPv6, but accepts only IPv4. */
export const checkAddressFamily = function* (observed: Observations): Generator<Finding> {
	const {
		self,
		ipv4Only: [cause],
	} = observed;
	const need = explainIpv6Need(observed);
	if (need === undefined || cause === undefined) return;
	const text = `${need}, but ${IPV4_ONLY_TEXTS[cause]}`;
	yield createFinding('ipv6-disabled', self.uuid ?? self.hostname, text, enableIpv6Remedy(observed));
};
