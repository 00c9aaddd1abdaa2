/** Finds names that resolve to the wrong node, on this node and on others. Pure. */
import {type NodeUuid} from '../membership/ids.ts';
import {finding, type Finding, quote} from './finding.ts';
import {type AddressSeen, type MemberSeen, type Observations} from './observations.ts';

export interface WrongAddress extends Omit<AddressSeen, 'holders'> {
	/** The member on which the name resolves incorrectly; null for this node. */
	readonly on: string | null;
	/** The node that answers at `ip`; undefined if no known node does. */
	readonly holder: NodeUuid | undefined;
	/** An IP address of `node`, if one is known. */
	readonly right: string | undefined;
}

/** A peer that has not joined has no certificate in the keyring, so it is identified by the UUID that it claims. */
const withClaimedHolders = (
	{addresses, self}: Observations,
	members: readonly MemberSeen[],
): readonly AddressSeen[] =>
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
	seen: Observations,
	members: readonly MemberSeen[],
): readonly WrongAddress[] => {
	const addresses = withClaimedHolders(seen, members);
	const otherHolder = (node: NodeUuid, ip: string): NodeUuid | undefined =>
		addresses.flatMap(one => (one.ip === ip ? one.holders : [])).find(holder => holder !== node);
	const answersAt = (node: NodeUuid): string | undefined =>
		addresses.find(({holders}) => holders.includes(node))?.ip;
	const resolvedElsewhere = members.flatMap(({name, reach}) =>
		reach.kind === 'seen' ? reach.value.addresses.map(one => ({on: name, ...one})) : [],
	);
	const rightOf = (node: NodeUuid, wrong: string): string | undefined =>
		[answersAt(node), ...resolvedElsewhere.map(one => (one.uuid === node ? one.address : undefined))].find(
			ip => ip !== undefined && ip !== wrong,
		);
	/** Detects the other half of two swapped names, where one name resolves to a machine that is powered off. */
	const answersOnlyUnderOtherName = (node: NodeUuid): boolean =>
		node !== seen.self.uuid &&
		answersAt(node) !== undefined &&
		!addresses.some(one => one.node === node && one.holders.includes(node));
	const local = addresses.flatMap(({node, name, ip}) => {
		const holder = otherHolder(node, ip);
		if (holder === undefined && !answersOnlyUnderOtherName(node)) return [];
		return [{on: null, node, name, ip, holder, right: rightOf(node, ip)}];
	});
	const remote = resolvedElsewhere.flatMap(({on, uuid: node, address: ip}) => {
		const holder = otherHolder(node, ip);
		const name = addresses.find(one => one.node === node)?.name;
		return holder === undefined || name === undefined
			? []
			: [{on, node, name, ip, holder, right: rightOf(node, ip)}];
	});
	return [...local, ...remote];
};

/** Builds the `address-wrong` finding. */
export const wrongAddressFinding = (
	{on, node, name, ip, holder, right}: WrongAddress,
	{self}: Observations,
	members: readonly MemberSeen[],
): Finding => {
	const nameOf = (uuid: NodeUuid): string =>
		uuid === self.uuid
			? `this node (${self.hostname})`
			: `${members.find(member => member.uuid === uuid)?.name ?? 'node'} (${uuid})`;
	const resolves = name === ip ? 'is the address of a node' : `resolves to ${ip} on ${on ?? 'this node'}`;
	const but =
		holder === undefined ? `${nameOf(node)} does not answer there` : `${nameOf(holder)} answers there`;
	const hint = right === undefined ? '' : ` The address of ${nameOf(node)} is ${right}.`;
	return finding(
		'address-wrong',
		`${node}:${ip}${on === null ? '' : ` on ${on}`}`,
		`${name} ${resolves}, but ${but}`,
		name === ip
			? {on, command: null, text: `Assign ${ip} to node ${node} again.${hint}`}
			: {
					on,
					command: `getent ahosts ${quote(name)}; grep -nwF -- ${quote(name)} /etc/hosts`,
					text: `Correct the entry in /etc/hosts or in DNS. The command shows the current entry.${hint}`,
				},
	);
};
