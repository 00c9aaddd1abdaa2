/**
 * Selects the nodes to poll in one round, so that the cost per node does not grow with the cluster. Config
 * servers learn of a newer server set first, so in the steady state one server's report is enough. Pure.
 */
import {type NodeUuid} from '../membership/ids.ts';
import {type PeerAnswer} from '../membership/peer-answer.ts';

/**
 * Number of client nodes polled per round outside the steady state. With three config servers, one round reaches every
 * peer in a cluster of eight nodes.
 */
const OTHERS_PER_ROUND = 4;
/** Number of responding nodes that a node polls per round before it joins. Each costs a TLS handshake. */
const WAITING_PER_ROUND = 2;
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
	/** Whether a node's latest poll preceded its join, or that of this node. */
	readonly isOutdated: (node: NodeUuid) => boolean;
	/** Whether this node has neither a keyring nor a filesystem. */
	readonly isWaitingToJoin: boolean;
	/** Whether there is no known problem and no change of the server set. */
	readonly steady: boolean;
	/** Whether a report contradicts this node's state, which only a poll of all nodes can resolve. */
	readonly hasConflict: boolean;
	/**
	 * The coordinator of the current change of the server set; `unknown` if not identified; undefined without a change.
	 */
	readonly changing: NodeUuid | 'unknown' | undefined;
}

/** Returns up to `count` nodes, round robin. */
const rotate = (
	nodes: readonly NodeUuid[],
	number: number,
	count: number,
	cycleLength = nodes.length,
): readonly NodeUuid[] =>
	nodes.slice(0, count).flatMap((_, i) => nodes[(number * count + i) % cycleLength] ?? []);

/** Whether a node must be polled out of turn: it has no result yet, or coordinates a change. */
const isUrgent = (node: NodeUuid, {answers, changing}: PollRound): boolean => {
	const answer = answers.get(node);
	if (answer === undefined || node === changing) return true;
	return answer.kind === 'report' && answer.report.acting !== undefined;
};

/** Returns the subset of `others` to poll in this round. */
export const selectPollTargets = (round: PollRound): ReadonlySet<NodeUuid> => {
	const {number, roundsSinceFullPoll, others, servers, serving, answers, steady, hasConflict, changing} =
		round;
	const urgent = others.filter(node => isUrgent(node, round));
	if (round.isWaitingToJoin) {
		// An unreachable node is this node's reason, so its return must be seen soon.
		const silent = others.filter(node => answers.get(node)?.kind === 'silent');
		return new Set([
			...urgent,
			...rotate(others, number, WAITING_PER_ROUND),
			...rotate(silent, number, OTHERS_PER_ROUND),
		]);
	}
	// A config server must know which nodes are up, to check that they have reclaimed their locks
	// (src/heal/readiness.ts).
	const wantsAll = hasConflict || (serving && !steady);
	const isDue = wantsAll && changing === undefined && roundsSinceFullPoll * OTHERS_PER_ROUND >= others.length;
	// The coordinator must be found: after a few rounds without its report, the server set change counts as interrupted.
	if (isDue || changing === 'unknown') return new Set(others);
	const chosenServers = steady && !serving ? rotate(servers, number, 1) : servers;
	// Poll client nodes round robin, to find what no server reports, such as a second filesystem or the first one.
	const nonServers = others.filter(node => !servers.includes(node));
	const count = servers.length > 0 && (steady || changing !== undefined) ? 1 : OTHERS_PER_ROUND;
	const cycleLength = steady && serving ? Math.max(nonServers.length, ROUNDS_BETWEEN) : nonServers.length;
	// After many joins, a client catches up gradually.
	const outdated = rotate(others.filter(round.isOutdated), number, serving ? others.length : 1);
	return new Set([
		...chosenServers,
		...outdated,
		...rotate(nonServers, number, count, cycleLength),
		...urgent,
	]);
};
