/**
 * Selects the nodes to poll in one round, so that the cost per node does not grow with the cluster (ADR-0077). Config
 * servers learn of a newer server set first, so in the steady state one server's report is enough. Pure.
 */
import {type NodeUuid} from '../membership/ids.ts';
import {type PeerAnswer} from '../membership/peer-answer.ts';

/**
 * Number of client nodes polled per round outside the steady state. With three config servers, one round reaches every
 * peer in a cluster of eight nodes.
 */
const OTHERS_PER_ROUND = 4;
/**
 * In the steady state a server polls the same client node at most once in this many rounds, or a sole client would be
 * kept busy.
 */
const ROUNDS_BETWEEN = 3;

export interface PollRound {
	/** Incremented each round. Nodes start at different numbers, so that they do not all poll the same node. */
	readonly number: number;
	/** Rounds since all other nodes were last polled. */
	readonly roundsSinceFullPoll: number;
	/** All other known nodes, including config servers. */
	readonly others: readonly NodeUuid[];
	/** The other config servers. */
	readonly servers: readonly NodeUuid[];
	/** Whether this node is a config server. */
	readonly serving: boolean;
	/** The latest poll result for each node. */
	readonly answers: ReadonlyMap<NodeUuid, PeerAnswer>;
	/** Whether there is no known problem and no change of the server set. */
	readonly steady: boolean;
	/** Whether a report contradicts this node's state, which only a poll of all nodes can resolve. */
	readonly hasConflict: boolean;
	/**
	 * The coordinator of the current change of the server set; `unknown` if not identified; undefined without a change.
	 */
	readonly changing: NodeUuid | 'unknown' | undefined;
}

/** Returns the subset of `others` to poll in this round. */
export const selectPollTargets = (round: PollRound): ReadonlySet<NodeUuid> => {
	const {number, roundsSinceFullPoll, others, servers, serving, answers, steady, hasConflict, changing} =
		round;
	// A config server must know which nodes are up, to check that they have reclaimed their locks
	// (src/heal/readiness.ts).
	const wantsAll = hasConflict || (serving && !steady);
	const isDue = wantsAll && changing === undefined && roundsSinceFullPoll * OTHERS_PER_ROUND >= others.length;
	// The coordinator must be found: after a few rounds without its report, the server set change counts as interrupted.
	if (isDue || changing === 'unknown') return new Set(others);
	const chosen = new Set(
		steady && !serving && servers.length > 0 ? [servers[number % servers.length]!] : servers,
	);
	// Poll client nodes round robin, to find what no server reports, such as a second filesystem or the first one.
	const nonServers = others.filter(node => !servers.includes(node));
	const count = servers.length > 0 && (steady || changing !== undefined) ? 1 : OTHERS_PER_ROUND;
	const cycleLength = steady && serving ? Math.max(nonServers.length, ROUNDS_BETWEEN) : nonServers.length;
	for (let i = 0; i < Math.min(count, nonServers.length); i++) {
		const node = nonServers[(number * count + i) % cycleLength];
		if (node !== undefined) chosen.add(node);
	}
	for (const node of others) {
		const answer = answers.get(node);
		const isCoordinator = answer?.kind === 'report' && answer.report.acting !== undefined;
		if (answer === undefined || isCoordinator || node === changing) chosen.add(node);
	}
	return chosen;
};
