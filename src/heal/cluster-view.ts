/** The cluster view: what the peers report, as far as the controller needs it. Pure. */
import {type FilesystemId, getLineage, type NodeUuid, type SetId} from '../membership/ids.ts';
import {type PeerAnswer} from '../membership/peer-answer.ts';
import {type Reason} from '../membership/reason.ts';
import {type StatusReport} from '../membership/report.ts';
import {reasonFor} from '../membership/reasons.ts';
import {hasQuorum, hasServer, isSameSet, type Server, type ServerSet} from '../membership/server-set.ts';

export interface ReportedSet {
	readonly node: NodeUuid;
	readonly set: ServerSet;
	/** Whether that node reports itself as healthy. */
	readonly healthy: boolean;
	/** The servers to which that node is connected. */
	readonly connected?: readonly NodeUuid[];
	/** Whether that node refuses writes because too few of those servers are known to be healed. */
	readonly lacksHealedQuorum?: boolean;
}

export interface ClusterView {
	/** False until the first round of discovery has ended. */
	readonly polled: boolean;
	/** The number of other nodes, including servers; undefined while glusterd does not respond. */
	readonly members: number | undefined;
	/** The number of nodes in the keyring, including this one. If absent, all `members` count. */
	readonly joined?: number;
	/** The server sets that peers report. */
	readonly sets: readonly ReportedSet[];
	/** The target sets of the changes that peers are coordinating. */
	readonly activeChanges: readonly SetId[];
	/** Observations that may explain a problem but are not problems themselves, such as unreachable peers. */
	readonly hints: readonly Reason[];
	/** Why this node may not use its filesystem: it has no keyring, its key was revoked, or it is suspended (src/cluster/identity/). */
	readonly notJoined?: Reason | undefined;
	/** The address of an untrusted peer that claims to belong to a cluster. Used only for advice. */
	readonly nearbyCluster?: string | undefined;
	/** Whether every other config server reported itself as healthy in its latest report. */
	readonly areServersHealthy?: boolean;
	/** The `brick-down` reason of each server that reports one. */
	readonly bricksDown: ReadonlyMap<NodeUuid, Reason>;
	/** One reason for each other server that reports a failing disk although its brick is in service. */
	readonly failingDisks?: ReadonlyMap<NodeUuid, Reason>;
	/** The other servers that report their disks as within the reserve. */
	readonly fullServers?: readonly NodeUuid[];
	/** The other servers that report their remaining space as reserved for root. */
	readonly reservedServers?: readonly NodeUuid[];
	/** The address at which each other server's hekafsd responded to its latest poll. */
	readonly serverAddresses?: ReadonlyMap<NodeUuid, string>;
	/** Problems with the address, the identity or the glusterd of this machine, which do not suspend it. */
	readonly machineProblems?: readonly Reason[];
	/** The `address-changed` reason of each server that has contacted this node, but is not at its address. */
	readonly movedServers?: ReadonlyMap<NodeUuid, Reason>;
}

/** Extracts the server sets from status reports. */
export const collectReportedSets = (
	reports: ReadonlyArray<
		Pick<StatusReport, 'node' | 'set' | 'health'> & Partial<Pick<StatusReport, 'servers' | 'reasons'>>
	>,
): readonly ReportedSet[] =>
	reports.flatMap(({node, set, health, servers = [], reasons = []}) => {
		const connected = servers.filter(({up}) => up).map(({uuid}) => uuid);
		const lacksHealedQuorum = reasons.some(
			({code}) => code === 'no-healed-quorum' || code === 'server-needed',
		);
		return set === null
			? []
			: [{node: node.uuid, set, healthy: health === 'healthy', connected, lacksHealedQuorum}];
	});

/** Whether at least one server of `set` reports that set, and all that do are healthy. */
export const isReportedHealthy = (sets: readonly ReportedSet[], set: ServerSet): boolean => {
	const ofServers = sets.filter(each => hasServer(set, each.node) && isSameSet(each.set, set));
	return ofServers.length > 0 && ofServers.every(({healthy}) => healthy);
};

/** Whether each of these servers was healthy in its latest poll. */
export const areHealthy = (servers: readonly Server[], answers: ReadonlyMap<NodeUuid, PeerAnswer>): boolean =>
	servers.every(({uuid}) => {
		const answer = answers.get(uuid);
		return answer?.kind === 'report' && answer.report.health === 'healthy';
	});

/**
 * Whether a node that has just started may act on its recorded set without waiting for the remaining peers: other servers
 * have that set mounted, and form a quorum with this node. A server mounts only after its own first poll, so two that
 * start together do not confirm a set that a recovery has replaced (MEMBERSHIP.md).
 */
export const isSetInUse = (
	set: ServerSet | undefined,
	self: NodeUuid,
	answers: ReadonlyMap<NodeUuid, PeerAnswer>,
): boolean => {
	if (set === undefined) return false;
	const isUsing = (report: StatusReport): boolean =>
		report.set !== null &&
		isSameSet(report.set, set) &&
		report.gate.generation > 0 &&
		!report.reasons.some(({code}) => code === 'epoch-differs');
	const using = set.servers.flatMap(({uuid}) => {
		const answer = answers.get(uuid);
		return answer?.kind === 'report' && isUsing(answer.report) ? [uuid] : [];
	});
	return using.length > 0 && hasQuorum(set, new Set([...using, self]));
};

const countReports = (sets: readonly ReportedSet[], filesystemId: FilesystemId): number =>
	sets.filter(({set}) => set.filesystemId === filesystemId).length;

/** Returns this node's filesystem or, if it has none, the one that most peers report. */
const chooseFilesystem = (
	sets: readonly ReportedSet[],
	own: FilesystemId | undefined,
): FilesystemId | undefined =>
	own ??
	sets
		.map(({set}) => set.filesystemId)
		.reduce<FilesystemId | undefined>(
			(most, id) => (most !== undefined && countReports(sets, most) >= countReports(sets, id) ? most : id),
			undefined,
		);

/** Returns the reported set with the highest epoch, within the filesystem that this node follows. */
export const findNewestSet = (
	sets: readonly ReportedSet[],
	own: FilesystemId | undefined,
): ServerSet | undefined => {
	const followed = chooseFilesystem(sets, own);
	return sets
		.map(reported => reported.set)
		.filter(set => set.filesystemId === followed)
		.reduce<ServerSet | undefined>(
			(newest, set) => (newest !== undefined && newest.epoch >= set.epoch ? newest : set),
			undefined,
		);
};

/** Returns the reported set that has replaced `mounted` through `hfs_config recover`, if there is one. */
export const findRecoveredSet = (
	sets: readonly ReportedSet[],
	mounted: ServerSet | undefined,
): ServerSet | undefined => {
	if (mounted === undefined) return undefined;
	const newest = findNewestSet(sets, mounted.filesystemId);
	return newest !== undefined && getLineage(newest.epoch) > getLineage(mounted.epoch) ? newest : undefined;
};

/** A peer reports a different filesystem. This node may write only if its own filesystem is certain to prevail. */
export interface FilesystemConflict {
	readonly reason: Reason;
	/** Whether more than half of all members use this node's filesystem, which no other filesystem can then match. */
	readonly hasMajority: boolean;
}

/**
 * Detects a second filesystem in the cluster.
 * @param own Undefined if this node has no filesystem yet.
 */
export const findFilesystemConflict = (
	{sets, members, joined}: Pick<ClusterView, 'sets' | 'members' | 'joined'>,
	own: FilesystemId | undefined,
): FilesystemConflict | undefined => {
	const ours = chooseFilesystem(sets, own);
	const other = sets.find(({set}) => set.filesystemId !== ours)?.set;
	if (ours === undefined || other === undefined) return undefined;
	const supporters = countReports(sets, ours) + (own === undefined ? 0 : 1);
	return {
		reason: reasonFor.twoFilesystems(ours, other),
		hasMajority: members !== undefined && supporters * 2 > (joined ?? members + 1),
	};
};

/**
 * Returns the newest set that this node may follow; undefined while it is unclear which of two filesystems prevails.
 */
export const chooseSetToFollow = (view: ClusterView, own: FilesystemId | undefined): ServerSet | undefined =>
	findFilesystemConflict(view, own)?.hasMajority === false ? undefined : findNewestSet(view.sets, own);
