/** A planner's observations of a healthy four-node cluster, for tests to modify. */
import {type ClusterObservation} from '../../src/heal/reconfigure/plan.ts';
import {type NodeUuid} from '../../src/membership/ids.ts';
import {type NodeState} from '../../src/membership/node-state.ts';
import {type PeerAnswer} from '../../src/membership/peer-answer.ts';
import {type StatusReport} from '../../src/membership/report.ts';
import {hasServer, type ServerSet, computeSetId} from '../../src/membership/server-set.ts';
import {generationOf, NOW, makeNodeReport, serverOf, uuidOf} from './sets.ts';

export const NODES = [1, 2, 3, 4] as const;

/** Builds the status response of node n. */
export const makePeerResponse = (
	n: number,
	set: ServerSet | null,
	changes: Partial<StatusReport> = {},
): PeerAnswer => ({kind: 'report', report: makeNodeReport(n, set, changes), address: `h${n}`});
export const UNRESPONSIVE: PeerAnswer = {kind: 'silent', problem: 'connection refused'};

/** Builds the state file of node n for a set. */
export const makeNodeState = (n: number, set: ServerSet): NodeState => ({
	format: 2,
	filesystemId: set.filesystemId,
	set,
	brick: hasServer(set, uuidOf(n))
		? {directory: `/var/lib/hekafs/bricks/${computeSetId(set)}`, port: 24_100, setId: computeSetId(set)}
		: null,
	founding: false,
	closed: 0,
	pending: null,
	retired: null,
});

/**
 * Builds node n's observation, in which all nodes respond. If there is a set, its servers are up and node n has
 * verified it.
 */
export const makeObservation = (n: number, set: ServerSet | null): ClusterObservation => {
	const others = NODES.filter(m => m !== n);
	return {
		now: NOW,
		self: serverOf(n),
		state: set === null ? undefined : makeNodeState(n, set),
		members: others.map(m => ({uuid: uuidOf(m), addresses: [`h${m}`], connected: true})),
		answers: new Map(others.map(m => [uuidOf(m), makePeerResponse(m, set)])),
		verdict: set === null ? undefined : {kind: 'agreed', generation: generationOf(1), set},
		up: new Set(set?.servers.map(s => s.uuid)),
	};
};

/** Replaces the responses of some nodes. Undefined removes a response. */
export const withResponses = (
	o: ClusterObservation,
	...answers: ReadonlyArray<readonly [number, PeerAnswer | undefined]>
): ClusterObservation => {
	const map = new Map<NodeUuid, PeerAnswer>(o.answers);
	for (const [n, answer] of answers)
		if (answer === undefined) map.delete(uuidOf(n));
		else map.set(uuidOf(n), answer);
	return {...o, answers: map};
};
