/** The results of discovery that the loop needs. */
import {type FilesystemId, type NodeUuid, type SetId} from '../membership/ids.ts';
import {type PeerAnswer} from '../membership/peer-answer.ts';
import {type Reason} from '../membership/reason.ts';
import {type StatusReport} from '../membership/report.ts';
import {reasonFor} from '../membership/reasons.ts';
import {hasServer, sameSet, type Server, type ServerSet} from '../membership/server-set.ts';

export interface ReportedSet {
	readonly node: NodeUuid;
	readonly set: ServerSet;
	/** Whether that node says that it is healthy. */
	readonly healthy: boolean;
}

export interface Knowledge {
	/** False until the first answer of discovery. */
	readonly asked: boolean;
	/** How many other nodes there are, members and servers; undefined while glusterd does not tell. */
	readonly members: number | undefined;
	/** How many nodes the keyring lists, this one included. Absent where all `members` count. */
	readonly joined?: number;
	/** The sets that peers report. */
	readonly sets: readonly ReportedSet[];
	/** The new sets of the changes that peers carry out now. */
	readonly acting: readonly SetId[];
	/** Facts that may explain a problem, but are none by themselves: peers that don't answer. */
	readonly hints: readonly Reason[];
	/** Why this node may not use its filesystem: it has no keyring, or its key was revoked. */
	readonly notJoined?: Reason | undefined;
	/** The address of an untrusted peer that says it belongs to a cluster; only for advice. */
	readonly nearbyCluster?: string | undefined;
	/** Whether each config server, other than this node, said last that it is healthy. */
	readonly areServersHealthy?: boolean;
	/** Why bricks do not run, as their servers report. */
	readonly bricksDown: ReadonlyMap<NodeUuid, Reason>;
}

/** The sets that these reports name. */
export const setsIn = (reports: readonly StatusReport[]): readonly ReportedSet[] =>
	reports.flatMap(({node, set, health}) =>
		set === null ? [] : [{node: node.uuid, set, healthy: health === 'healthy'}],
	);

/** Whether servers of `set` have reported it, and each of them that it is healthy. */
export const isHealthyBy = (sets: readonly ReportedSet[], set: ServerSet): boolean => {
	const ofServers = sets.filter(each => hasServer(set, each.node) && sameSet(each.set, set));
	return ofServers.length > 0 && ofServers.every(({healthy}) => healthy);
};

/** Whether each of these servers has answered last that it is healthy. */
export const areHealthy = (servers: readonly Server[], answers: ReadonlyMap<NodeUuid, PeerAnswer>): boolean =>
	servers.every(({uuid}) => {
		const answer = answers.get(uuid);
		return answer?.kind === 'report' && answer.report.health === 'healthy';
	});

const countOf = (sets: readonly ReportedSet[], filesystemId: FilesystemId): number =>
	sets.filter(({set}) => set.filesystemId === filesystemId).length;

/** The filesystem of this node or, if it has none yet, that of most peers. */
const followedOf = (sets: readonly ReportedSet[], own: FilesystemId | undefined): FilesystemId | undefined =>
	own ??
	sets
		.map(({set}) => set.filesystemId)
		.reduce<FilesystemId | undefined>(
			(most, id) => (most !== undefined && countOf(sets, most) >= countOf(sets, id) ? most : id),
			undefined,
		);

/** The set of the newest epoch that peers report, of the filesystem that this node follows. */
export const newestOf = (
	sets: readonly ReportedSet[],
	own: FilesystemId | undefined,
): ServerSet | undefined => {
	const followed = followedOf(sets, own);
	return sets
		.map(reported => reported.set)
		.filter(set => set.filesystemId === followed)
		.reduce<ServerSet | undefined>(
			(newest, set) => (newest !== undefined && newest.epoch >= set.epoch ? newest : set),
			undefined,
		);
};

/** Peers report another filesystem than ours. Nodes may then write only if it is certain that theirs goes on. */
export interface TwoFilesystems {
	readonly reason: Reason;
	/** Whether more than half of all members belong to ours. No other filesystem can have that majority, so ours goes on. */
	readonly oursGoesOn: boolean;
}

/** @param own undefined: this node has no filesystem yet */
export const otherFilesystem = (
	{sets, members, joined}: Pick<Knowledge, 'sets' | 'members' | 'joined'>,
	own: FilesystemId | undefined,
): TwoFilesystems | undefined => {
	const ours = followedOf(sets, own);
	const other = sets.find(({set}) => set.filesystemId !== ours)?.set;
	if (ours === undefined || other === undefined) return undefined;
	const having = countOf(sets, ours) + (own === undefined ? 0 : 1);
	return {
		reason: reasonFor.twoFilesystems(ours, other),
		oursGoesOn: members !== undefined && having * 2 > (joined ?? members + 1),
	};
};

/** The newest set that this node may follow: none while it is not clear which of two filesystems goes on. */
export const setToFollow = (knowledge: Knowledge, own: FilesystemId | undefined): ServerSet | undefined =>
	otherFilesystem(knowledge, own)?.oursGoesOn === false ? undefined : newestOf(knowledge.sets, own);
