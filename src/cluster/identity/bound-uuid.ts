/** Finds the UUID to which a node's data and key are bound, whatever glusterd says. Pure. */
import {type Credentials} from '../../membership/keys/key-store.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type NodeState} from '../../membership/node-state.ts';

/**
 * Returns the owner of the node's brick or, on a client, of its valid key.
 * @returns Undefined if the node belongs to no filesystem or was removed, and so may take glusterd's UUID.
 */
export const findBoundUuid = (
	state: NodeState | null | undefined,
	credentials: Pick<Credentials, 'key' | 'keyring'> | undefined,
): NodeUuid | undefined => {
	if (state == null) return undefined;
	const owner = credentials?.keyring.findOwner(credentials.key.fingerprint);
	return state.brick === null ? owner : (state.node ?? owner);
};
