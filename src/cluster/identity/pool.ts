/** Detects that glusterd has lost its state, and reconstructs its pool from the other members. Pure. */
import {type NodeUuid} from '../../membership/ids.ts';
import {type Keyring} from '../../membership/keyring.ts';
import {type Reason} from '../../membership/reason.ts';
import {type Member} from '../../membership/report.ts';
import {type PoolDescription} from '../api/machine-protocol.ts';
import {machineReasonFor} from './reasons.ts';

/**
 * Explains why glusterd's peers are not this node's peers.
 * @param glusterdUuid The UUID in glusterd.info; undefined if there is none.
 * @param hasOtherMembers Without other members, a node needs no glusterd.
 */
export const checkGlusterdUuid = (
	self: NodeUuid,
	glusterdUuid: string | undefined,
	hasOtherMembers: boolean,
): Reason | undefined => {
	if (glusterdUuid === self || (glusterdUuid === undefined && !hasOtherMembers)) return undefined;
	const has = glusterdUuid === undefined ? 'no UUID' : `the UUID ${glusterdUuid}`;
	return machineReasonFor.glusterdReset(self, `it has ${has}, but the cluster knows this node as ${self}`);
};

type KnownPeer = Pick<Member, 'uuid' | 'addresses'>;

/**
 * Lists the peers that this node's glusterd should have: those of any source, and all members of the keyring.
 * @param sources Peers from glusterd on this node or on others, and the config servers; best first.
 * @returns For each peer, the address from `hfs_config set-address` first. Its former addresses stay as aliases,
 *   because data volumes may name their bricks by them, unless they now belong to another node.
 */
export const mergePeers = (
	self: NodeUuid,
	keyring: Keyring,
	sources: readonly KnownPeer[],
): PoolDescription['peers'] => {
	const uuids = new Set([...sources.map(({uuid}) => uuid), ...keyring.validKeys.map(({node}) => node)]);
	const assigned = new Set([...uuids].map(uuid => keyring.findAddress(uuid)));
	uuids.delete(self);
	return [...uuids].flatMap(uuid => {
		const known = sources.flatMap(peer => (peer.uuid === uuid ? peer.addresses : []));
		const aliases = known.filter(address => !assigned.has(address));
		const first = keyring.findAddress(uuid) ?? aliases[0] ?? keyring.findValidKeys(uuid)[0]?.name;
		return first === undefined ? [] : [{uuid, addresses: [...new Set([first, ...aliases])]}];
	});
};
