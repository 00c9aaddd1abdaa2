/** Finds names that resolve to the wrong node, on this node and on others. Pure. */
import {type NodeUuid} from '../../membership/ids.ts';
import {createFinding, type Finding, shellQuote} from './finding.ts';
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
	{addresses, self}: Observations,
	members: readonly MemberObservation[],
): readonly AddressObservation[] =>
	addresses.map(address => {
		if (address.holders.length > 0) return address;
		if (self.addresses.includes(address.ip) && self.uuid !== null) return {...address, holders: [self.uuid]};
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
	const resolvedElsewhere = members.flatMap(({name, reach}) =>
		reach.kind === 'seen' ? reach.value.addresses.map(entry => ({on: name, ...entry})) : [],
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
			? {on, command: null, text: `Assign ${ip} to node ${node} again.${hint}`}
			: {
					on,
					command: `getent ahosts ${shellQuote(name)}; grep -nwF -- ${shellQuote(name)} /etc/hosts`,
					text: `Correct the entry in /etc/hosts or in DNS. The command shows the current entry.${hint}`,
				},
	);
};
