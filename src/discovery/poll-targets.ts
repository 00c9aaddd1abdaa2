/**
 * Chooses the nodes to ask for a status report in one round, so that the cost of a node does not grow with the cluster. Config servers are
 * the first to know a newer set, and one of their answers is enough while nothing is wrong. Pure. (docs/adr/0077)
 */
import {type NodeUuid} from '../membership/ids.ts';
import {type PeerAnswer} from '../membership/peer-answer.ts';

/** While something is wrong, this many further nodes are asked in a round: with three servers, all of a cluster of eight. */
const OTHERS_PER_ROUND = 4;
/** At rest a server asks the same further node in one of so many rounds at most. Else all servers keep the only one busy. */
const ROUNDS_BETWEEN = 3;

export interface Round {
	/** Grows by one with each round. Nodes begin with different numbers, or all would ask the same one. */
	readonly number: number;
	/** Rounds since all others were asked. */
	readonly sinceAll: number;
	/** All other nodes that are known, config servers among them. */
	readonly others: readonly NodeUuid[];
	/** The other config servers. */
	readonly servers: readonly NodeUuid[];
	/** Whether this node is a config server. */
	readonly serving: boolean;
	/** The last answer of each. */
	readonly answers: ReadonlyMap<NodeUuid, PeerAnswer>;
	/** Whether this node knows of no problem, and of no change of the set. */
	readonly quiet: boolean;
	/** Whether a report contradicts what this node knows. Only the answers of all show who is right. */
	readonly doubt: boolean;
	/** The node that changes the server set now; undefined while none does. */
	readonly changing: NodeUuid | 'somebody' | undefined;
}

/** @returns some of `others` */
export const whomToAsk = (round: Round): ReadonlySet<NodeUuid> => {
	const {number, sinceAll, others, servers, serving, answers, quiet, doubt, changing} = round;
	// A config server has to know who answers: it asks them whether their locks are back (src/heal/readiness.ts).
	const wantsAll = doubt || (serving && !quiet);
	const isDue = wantsAll && changing === undefined && sinceAll * OTHERS_PER_ROUND >= others.length;
	// A node that is not heard of for some rounds counts as dead, and its change as cut off.
	if (isDue || changing === 'somebody') return new Set(others);
	const chosen = new Set(
		quiet && !serving && servers.length > 0 ? [servers[number % servers.length]!] : servers,
	);
	// Further nodes in turn, so that what no server reports is found, too, such as a second filesystem, or the first.
	const further = others.filter(node => !servers.includes(node));
	const count = servers.length > 0 && (quiet || changing !== undefined) ? 1 : OTHERS_PER_ROUND;
	const turns = quiet && serving ? Math.max(further.length, ROUNDS_BETWEEN) : further.length;
	for (let i = 0; i < Math.min(count, further.length); i++) {
		const node = further[(number * count + i) % turns];
		if (node !== undefined) chosen.add(node);
	}
	for (const node of others) {
		const answer = answers.get(node);
		const acts = answer?.kind === 'report' && answer.report.acting !== undefined;
		if (answer === undefined || acts || node === changing) chosen.add(node);
	}
	return chosen;
};
