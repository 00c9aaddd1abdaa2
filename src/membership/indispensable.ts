/** Finds the servers whose failure would cost the server set its quorum. Pure. */
import {type NodeUuid} from './ids.ts';
import {hasQuorum, type ServerSet} from './server-set.ts';

/**
 * Lists the running servers without which there would be no quorum: the tie-breaker of an even set or, once other
 * servers are down, possibly all that remain.
 * @returns An empty list if there is no quorum already.
 */
export const findIndispensableServers = (set: ServerSet, up: ReadonlySet<NodeUuid>): readonly NodeUuid[] => {
	if (!hasQuorum(set, up)) return [];
	return set.servers
		.map(server => server.uuid)
		.filter(uuid => up.has(uuid) && !hasQuorum(set, new Set([...up].filter(other => other !== uuid))));
};
