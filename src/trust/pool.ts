/** Asks the config servers whether a node is a peer in their glusterd's pool. */
import * as z from 'zod';
import {PEER_PATHS} from '../http/peer-requests.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {nodeUuidSchema} from '../membership/schema.ts';
import {type ServerSet} from '../membership/server-set.ts';
import {type TrustContext} from './context.ts';

const POOL_TIMEOUT_MS = 6000;
const replySchema = z.object({peers: z.array(nodeUuidSchema)});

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
			: replySchema.parse(await peers.send(server, PEER_PATHS.pool, {}, POOL_TIMEOUT_MS)).peers;
	await Promise.allSettled(
		set.servers.map(async ({uuid}) => pools.set(uuid, new Set([uuid, ...(await fetchPool(uuid))]))),
	);
	return pools;
};
