/**
 * Limits how often a node connects to a brick that is up. While its mount fails, every node probes the bricks twice a second. A brick
 * parses all members' certificates for each connection, at about 0.7 ms each (GlusterFS 10.3, OpenSSL 3.0), so fifty nodes without quorum
 * would overload the surviving brick.
 */
import {type NodeUuid} from '../membership/ids.ts';
import {type Server, type ServerSet} from '../membership/server-set.ts';
import {realClock} from '../system/util/wait.ts';

/** All members together then connect to one brick at most five times a second. */
const REUSE_PER_MEMBER_MS = 200;

/**
 * Creates a rate-limited reachability check for the bricks of a server set.
 * @param canConnect Probes one server; must not reject.
 * @param members The number of nodes in the cluster.
 * @param now Monotonic time in milliseconds.
 * @returns A function that lists the reachable servers. It caches only successes, so a returning brick is seen at
 *   once.
 */
export const createRateLimitedProbe = (
	{servers}: ServerSet,
	canConnect: (server: Server) => Promise<boolean>,
	members: () => number,
	now = realClock.now,
): (() => Promise<ReadonlySet<NodeUuid>>) => {
	const reachedAt = new Map<NodeUuid, number>();
	const probe = async (server: Server): Promise<readonly NodeUuid[]> => {
		const {uuid} = server;
		if (now() - (reachedAt.get(uuid) ?? -Infinity) < members() * REUSE_PER_MEMBER_MS) return [uuid];
		if (!(await canConnect(server))) return [];
		reachedAt.set(uuid, now());
		return [uuid];
	};
	return async () => new Set((await Promise.all(servers.map(probe))).flat());
};
