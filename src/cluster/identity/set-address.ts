/** `hfs_config set-address`: records new addresses of members in the keyring. */
import {lookup} from 'node:dns/promises';
import {isIPv4, isIPv6} from 'node:net';
import {innermostMessage} from '../../discovery/peer-http.ts';
import {HekafsError} from '../../system/errors.ts';
import {type ControlResult} from '../api/control.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {hasServer} from '../../membership/server-set.ts';
import {displayName, distributeKeyring, otherMembers, type TrustContext} from '../trust/context.ts';
import {type Identification, identifyEndpoint} from './identify.ts';
import {type Locator} from './locator.ts';
import {type Sighting} from '../api/machine-protocol.ts';
import {type AddressFamily, GLUSTERD_VOLFILE} from '../../gluster/address-family.ts';
import {isLocalOnly} from '../../membership/address.ts';

export interface SetAddressContext extends TrustContext {
	readonly locator: Pick<Locator, 'askMembers' | 'createClaim' | 'recordAddress'>;
	readonly peerPort: number;
	readonly family: AddressFamily;
}

const refusal = (text: string, remedy: string): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', text, {remedy: `${remedy} Nothing was changed.`});

const cloneRefusal = (address: string): HekafsError =>
	refusal(
		`the machine at ${address} is a clone of a running node`,
		'Run `hfs_config reset-identity` there. To move the node to that machine instead, switch the original off and restart hekafsd on the clone.',
	);

/**
 * Identifies the member that answers at an address.
 * @throws HekafsError HEKAFS_REFUSED if none does, or if the machine is a duplicate.
 */
const findOwner = async (
	{keys, peerPort: port}: SetAddressContext,
	address: string,
): Promise<Identification> => {
	const owner = await identifyEndpoint({address, port}, keys).catch((error: unknown) => {
		throw refusal(
			`no member answers at ${address}: ${innermostMessage(error)}`,
			`Check the address, and that hekafsd is running there and port ${port}/tcp is open.${isIPv6(address) ? ` IPv6 needs \`inet6\` in ${GLUSTERD_VOLFILE} there.` : ''}`,
		);
	});
	if (owner.isDuplicate) throw cloneRefusal(address);
	return owner;
};

/** This node's own name may resolve only here, for example through 127.0.1.1 in /etc/hosts. */
const requireReachable = async (
	{locator}: SetAddressContext,
	candidate: string,
): Promise<readonly Sighting[]> => {
	const sightings = await locator.askMembers({claim: locator.createClaim(), movedFrom: null, candidate});
	for (const sighting of sightings) {
		if (sighting.found === 'other' || sighting.found === 'clone') throw cloneRefusal(candidate);
		if (sighting.found === 'nothing')
			throw refusal(
				`another member does not reach this node at ${candidate}: ${sighting.problem}`,
				'Give a name or address that works on all nodes.',
			);
	}
	return sightings;
};

/**
 * Checks that other nodes can mount a brick at an address.
 * @param sightings Where other members reached the address. This node's own name may resolve to loopback here.
 * @throws HekafsError HEKAFS_REFUSED
 */
export const requireBrickAddress = async (
	address: string,
	sightings: readonly Sighting[],
	family: AddressFamily,
): Promise<void> => {
	const resolved = await lookup(address, {all: true}).catch(() => []);
	const ips = [
		...resolved.map(each => each.address),
		...sightings.flatMap(each => (each.found === 'claimant' ? [each.ip] : [])),
	].filter(ip => !isLocalOnly(ip));
	if (ips.length === 0)
		throw refusal(
			`a config server needs an address other than loopback or link-local, and ${address} does not resolve to one`,
			"Give the server's IP address, or a name that resolves to it on all nodes.",
		);
	if (family === 'inet' && !ips.some(ip => isIPv4(ip)))
		throw refusal(
			`${address} needs IPv6, but this node uses only IPv4`,
			`On every node, set \`option transport.address-family inet6\` in ${GLUSTERD_VOLFILE}, and restart glusterd and hekafsd.`,
		);
};

/**
 * Assigns each address to the member whose key answers there, and distributes the keyring. Needs no quorum. Idempotent.
 * @param addresses Host names or IP addresses, at most one per member.
 * @returns A text for the admin. `health` is `degraded` if a member did not receive the addresses.
 * @throws HekafsError HEKAFS_REFUSED if an address is not usable, in which case none is recorded; HEKAFS_NO_SPACE.
 */
export const setAddresses = async (
	context: SetAddressContext,
	addresses: readonly string[],
): Promise<ControlResult> => {
	const {node, keys, discovery} = context;
	// Also fetches the latest address records, which the new ones must supersede.
	await discovery.pollAll();
	const owners = await Promise.all(addresses.map(async address => findOwner(context, address)));
	const assigned = new Map<NodeUuid, string>();
	for (const [i, {node: owner}] of owners.entries()) {
		const [address, earlier] = [addresses[i]!, assigned.get(owner)];
		if (earlier !== undefined)
			throw refusal(`the same node answers at ${earlier} and ${address}`, 'Give one address per node.');
		assigned.set(owner, address);
	}
	const own = assigned.get(node.self);
	const sightings = own === undefined ? [] : await requireReachable(context, own);
	for (const [member, address] of assigned)
		if (node.state !== undefined && hasServer(node.state.set, member))
			await requireBrickAddress(address, member === node.self ? sightings : [], context.family);
	await keys.commit(keyring =>
		[...assigned]
			.filter(([member, address]) => keyring.findAddress(member) !== address)
			.reduce(
				(result, [member, address]) => result.setAddress(member, address, keys.key, new Date()),
				keyring,
			),
	);
	const local = owners.find(owner => owner.node === node.self);
	if (local !== undefined) context.locator.recordAddress(local.ip);
	const confirmed = await distributeKeyring(context);
	await discovery.refresh();
	const missed = otherMembers(context).filter(uuid => !confirmed.has(uuid));
	const lines = [...assigned].map(
		([member, address]) => `${keys.keyring.findValidKeys(member)[0]?.name ?? member} is now at ${address}.`,
	);
	if (missed.length > 0)
		lines.push(
			`Not reached: ${missed.map(uuid => displayName(context, uuid)).join(', ')}. They learn the addresses when they next reach a member. If they have new addresses too, run this command with those.`,
		);
	lines.push('To update glusterd as well, run `hfs_config repair-glusterd` on each node, one at a time.');
	return {text: lines.join('\n'), ...(missed.length > 0 && {health: 'degraded'})};
};
