/** The reasons for a machine that was cloned, moved or renamed, or whose glusterd has lost its state. */
import {isIP} from 'node:net';
import {isAddress} from '../../membership/address.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type Reason, type ReasonSubject} from '../../membership/reason.ts';
import {type MachineClaim} from '../api/machine-protocol.ts';

const IF_CLONED = 'If the machine is a clone, run `hfs_config reset-identity --force` on it instead.';

/** Chooses the address to propose for a machine that the cluster knows as `known`: a new host name, or its IP address. */
const proposeAddress = (claim: MachineClaim, known: string): string | undefined =>
	isRenamed(claim, known) ? claim.hostname : (claim.ip ?? undefined);

/**
 * Whether the machine's host name has changed since it was last reached, and `known` is another name. `known` alone
 * proves nothing: a node may be probed under any name. Domains are ignored.
 */
export const isRenamed = ({hostname, recordedHostname = hostname}: MachineClaim, known: string): boolean => {
	const [own, recorded, theirs] = [hostname, recordedHostname, known].map(name =>
		name.split('.')[0]!.toLowerCase(),
	);
	return isIP(known) === 0 && isAddress(hostname) && own !== recorded && own !== theirs;
};

/**
 * A machine that has moved may be a clone whose original is restarting. Its remedy starts with that condition, and its
 * subject has no new address, so that no script records it.
 */
const adviseSetAddress = (
	claim: MachineClaim,
	known: string,
	movedFrom: string | undefined,
	subject: ReasonSubject = {},
): Pick<Reason, 'remedy' | 'subject'> => {
	const newAddress = proposeAddress(claim, known);
	const action = `\`hfs_config set-address ${newAddress ?? 'ADDRESS'}\`${isIP(known) === 0 ? `, or make ${known} resolve to ${claim.ip ?? 'the machine'} on all nodes` : ''}`;
	return movedFrom === undefined
		? {remedy: `Run ${action}. ${IF_CLONED}`, subject: {...subject, newAddress}}
		: {
				remedy: `If a machine still exists at the old address ${movedFrom}, start it: the one at ${claim.ip ?? 'the new address'} is then a clone. Only if the old machine no longer exists, run ${action}. On a clone, run \`hfs_config reset-identity --force\` instead.`,
				subject,
			};
};

/** Reason constructors. `known` is the address that the other nodes use for the node, and `movedFrom` the IP address that it has lost. */
export const machineReasonFor = {
	duplicate: (original: string): Reason => ({
		code: 'duplicate-node',
		text: `this machine is a clone of the node at ${original}: it has the same key and UUID, so it runs no brick and refuses writes`,
		remedy:
			'Run `hfs_config reset-identity` on this machine, which archives its brick. Do not probe the machine before that.',
	}),
	/** Reported by the original. */
	cloned: ({hostname, ip}: MachineClaim): Reason => ({
		code: 'node-cloned',
		text: `the machine at ${ip ?? hostname} (host name ${hostname}) is a clone of this node: it has the same key and UUID`,
		remedy: `Run \`hfs_config reset-identity\` on ${ip ?? hostname}, or switch that machine off. Do not probe it before that.`,
		subject: {address: ip ?? hostname},
	}),
	addressChanged: (claim: MachineClaim, known: string, problem: string, movedFrom?: string): Reason => ({
		code: 'address-changed',
		text: `the other nodes do not reach this node at ${known} (${problem}); it is now ${claim.hostname} at ${claim.ip ?? 'an unknown address'}`,
		...adviseSetAddress(claim, known, movedFrom),
	}),
	/** Reported by the original while its name resolves to a clone. */
	addressTaken: ({ip}: MachineClaim, known: string, cloneIp: string): Reason => ({
		code: 'address-changed',
		text: `the other nodes reach a clone of this node at ${known} (${cloneIp}); this node is at ${ip ?? 'an unknown address'}`,
		remedy: `Run \`hfs_config set-address ${ip ?? 'ADDRESS'}\`${isIP(known) === 0 ? `, or make ${known} resolve to ${ip ?? 'this machine'} on all nodes` : ''}. Then run \`hfs_config reset-identity\` on ${cloneIp}.`,
		subject: {newAddress: ip ?? undefined},
	}),
	/** Reported by the members that the moved server has contacted. */
	serverMoved: (node: NodeUuid, claim: MachineClaim, known: string, movedFrom?: string): Reason => ({
		code: 'address-changed',
		text: `config server ${known} (${node}) does not answer at that address; a machine with its key is now ${claim.hostname} at ${claim.ip ?? 'an unknown address'}`,
		...adviseSetAddress(claim, known, movedFrom, {node, address: known}),
	}),
	/** @param ip The new address; undefined if the machine has gained none. */
	addressUnconfirmed: (movedFrom: string, ip: string | undefined): Reason => ({
		code: 'address-changed',
		text: `this node ${ip === undefined ? `does not have its address ${movedFrom}` : `has moved from ${movedFrom} to ${ip}`}, and no other node responds`,
		remedy: `If the other nodes have new addresses too, run \`hfs_config set-address ${ip ?? 'ADDRESS'} OTHER_ADDRESS...\` with all new addresses. Otherwise fix the network, or start hekafsd on the other nodes. ${IF_CLONED}`,
	}),
	notReached: (known: string, problem: string): Reason => ({
		code: 'not-reached',
		text: `no other node reaches this config server at ${known}: ${problem}`,
		remedy:
			'Run `hfs_config doctor` to check names, routes and the firewall. If the node has a new name or address, run `hfs_config set-address ADDRESS`.',
	}),
	/** @param problem What is wrong with glusterd, as a clause. */
	glusterdReset: (self: NodeUuid, problem: string): Reason => ({
		code: 'glusterd-reset',
		text: `glusterd has lost its state: ${problem}`,
		remedy: `Run \`hfs_config repair-glusterd\`, which restores the UUID ${self} and the peers, and restarts glusterd. Do not probe or detach this node.`,
	}),
} as const;
