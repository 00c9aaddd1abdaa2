/** The results of discovery that the loop needs. */
import {type FilesystemId, type NodeUuid, type SetId} from '../membership/ids.ts';
import {type PeerAnswer} from '../membership/peer-answer.ts';
import {type Reason} from '../membership/reason.ts';
import {type Member, type StatusReport} from '../membership/report.ts';
import {reasonFor} from '../membership/reasons.ts';
import {hasServer, sameSet, type Server, type ServerSet} from '../membership/server-set.ts';

export interface ReportedSet {
	readonly node: NodeUuid;
	readonly set: ServerSet;
	/** Of a filesystem that nobody has used yet. */
	readonly unused: boolean;
	/** Whether that node says that it is healthy. */
	readonly healthy: boolean;
}

export interface Knowledge {
	/** False until the first answer of discovery. */
	readonly asked: boolean;
	/** How many other nodes there are, members and servers; undefined while glusterd does not tell. */
	readonly members: number | undefined;
	/** The sets that peers report. */
	readonly sets: readonly ReportedSet[];
	/** The new sets of the changes that peers carry out now. */
	readonly acting: readonly SetId[];
	/** Facts that may explain a problem, but are none by themselves: peers that don't answer. */
	readonly hints: readonly Reason[];
	/** Whether this node was detached from the cluster. If that happened while it was off, its own glusterd does not know. */
	readonly detached: boolean;
	/** Whether each config server, other than this node, said last that it is healthy. */
	readonly areServersHealthy?: boolean;
	/** Why bricks do not run, as their servers report. */
	readonly bricksDown: ReadonlyMap<NodeUuid, Reason>;
}

/** The sets that these reports name. */
export const setsIn = (reports: readonly StatusReport[]): readonly ReportedSet[] =>
	reports.flatMap(({node, set, unused, health}) =>
		set === null ? [] : [{node: node.uuid, set, unused: unused === true, healthy: health === 'healthy'}],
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
	{sets, members}: Pick<Knowledge, 'sets' | 'members'>,
	own: FilesystemId | undefined,
): TwoFilesystems | undefined => {
	const ours = followedOf(sets, own);
	const other = sets.find(({set}) => set.filesystemId !== ours)?.set;
	if (ours === undefined || other === undefined) return undefined;
	const having = countOf(sets, ours) + (own === undefined ? 0 : 1);
	return {
		reason: reasonFor.twoFilesystems(ours, other),
		oursGoesOn: members !== undefined && having * 2 > members + 1,
	};
};

/**
 * The set that a node follows instead of its own filesystem, which nobody has used: as on a machine that served alone before it was probed.
 * A used filesystem is followed first. Of unused ones the one with the smallest id stays. So two never give way to each other.
 * @param own of a filesystem that nobody has used
 * @returns undefined when `own` stays, or when several others are used: then the admin has to choose
 */
export const givesWayTo = (sets: readonly ReportedSet[], own: FilesystemId): ServerSet | undefined => {
	const idsOf = (some: readonly ReportedSet[]) =>
		[...new Set(some.map(({set}) => set.filesystemId))].toSorted();
	const all = idsOf(sets);
	const used = idsOf(sets.filter(({unused}) => !unused));
	const chosen = used.length > 0 ? used : all;
	if (all.includes(own) || used.length > 1 || chosen.length === 0) return undefined;
	return used.length === 0 && own < chosen[0]! ? undefined : newestOf(sets, chosen[0]);
};

/** The newest set that this node may follow: none while it is not clear which of two filesystems goes on. */
export const setToFollow = (knowledge: Knowledge, own: FilesystemId | undefined): ServerSet | undefined =>
	otherFilesystem(knowledge, own)?.oursGoesOn === false ? undefined : newestOf(knowledge.sets, own);

/**
 * Whether no node that answers takes this one for a member. A node that lists no members at all does not count, unless its glusterd rejects
 * this node's: its hekafsd may just have started, as when all machines are switched on at once.
 * @param members as this node's glusterd has them
 */
export const isDetached = (
	self: NodeUuid,
	members: readonly Member[],
	answers: ReadonlyMap<NodeUuid, PeerAnswer>,
): boolean => {
	const known = [...answers].flatMap(([node, answer]): readonly boolean[] => {
		if (answer.kind !== 'report') return [];
		if (members.some(({uuid, rejects}) => uuid === node && rejects)) return [false];
		const list = answer.report.members;
		return list.length === 0 ? [] : [list.some(({uuid}) => uuid === self)];
	});
	return known.length > 0 && !known.includes(true);
};
