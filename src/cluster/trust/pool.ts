/** Asks the config servers whether a node is a peer in their glusterd's pool. */
import {type NodeUuid} from '../../membership/ids.ts';
import {type ServerSet} from '../../membership/server-set.ts';
import {type TrustContext} from './context.ts';

const POOL_TIMEOUT_MS = 6000;

/**
 * Fetches each config server's peer list. Every server runs `gluster peer status` for this request; no cached result
 * is used. Never rejects.
 * @returns The peers of each server that answered and whose glusterd is running.
 */
export const fetchServerPools = async (
	{node, discovery, peers}: TrustContext,
	set: ServerSet,
): Promise<ReadonlyMap<NodeUuid, ReadonlySet<NodeUuid>>> => {
	const pools = new Map<NodeUuid, ReadonlySet<NodeUuid>>();
	const fetchPool = async (server: NodeUuid): Promise<readonly NodeUuid[]> =>
		server === node.self
			? discovery.listPeers()
			: (await peers.send(server, '/v1/peer/pool', {}, POOL_TIMEOUT_MS)).peers;
	await Promise.allSettled(
		set.servers.map(async ({uuid}) => pools.set(uuid, new Set([uuid, ...(await fetchPool(uuid))]))),
	);
	return pools;
};
