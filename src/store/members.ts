/** The nodes that can change the tree, for the protocols that are faster if all of them respond. */
import {type NodeUuid} from '../membership/ids.ts';

/**
 * A node needs a key in the config servers' keyrings to mount the tree. So if every listed node responds with the same
 * `digest`, the list is complete.
 */
export interface KeyedMembers {
	/** Lists the other nodes that have a valid key. */
	listOthers(): readonly NodeUuid[];
	/** Whether a node has not responded to its last poll, so that a request would only wait for its timeout. */
	isDown(node: NodeUuid): boolean;
	/** Identifies the keyring. */
	getDigest(): string;
}
