/** Plans the retirement of a config server: either this node or a dead one. Pure. */
import {type SetChange} from '../../membership/change.ts';
import {forcedEpoch, nextEpoch, type NodeUuid} from '../../membership/ids.ts';
import {formatServer, formatServers} from '../../membership/reasons.ts';
import {hasServer, makeServerSet, type ServerSet} from '../../membership/server-set.ts';
import {
	getVerifiedSet,
	areAllReachable,
	refuseIfServerDown,
	type ClusterObservation,
	listRespondingPeers,
	nextAttempt,
	describeNode,
	refuseIfUnhealed,
	refuseIfTwoFilesystems,
	type PlanResult,
	type PlanRefusal,
	refuse,
	listUnreachableMembers,
	warnAboutSize,
	type ChangeStep,
	planAfterDecision,
} from './plan.ts';

export interface RetireGoal {
	readonly subject: NodeUuid;
	/**
	 * `--force`: the operator asserts that the machine is permanently off. Applies only if the first of two servers is
	 * dead, which leaves the other without quorum.
	 */
	readonly force: boolean;
}

/**
 * Plans a retirement. Refuses for the last server, a node that is not a config server, or a remote node that is alive,
 * and unless all other servers are up. Retiring the dead first server of two requires `force`.
 */
export const planRetire = (observation: ClusterObservation, request: RetireGoal): PlanResult => {
	const {subject} = request;
	const twoServerSet = subject === observation.self.uuid ? undefined : findTwoServerSet(observation, subject);
	if (twoServerSet !== undefined)
		return (
			refuseIfAlive(observation, subject) ??
			refuseIfSeenByOthers(observation, subject) ??
			refuseIfNewerEpoch(observation, twoServerSet) ??
			refuseIfMembersUnreachable(observation, subject) ??
			planWithoutQuorum(observation, twoServerSet, request)
		);
	const from = getVerifiedSet(observation);
	if ('kind' in from) return from;
	const dead = !observation.up.has(subject);
	const refusal =
		refuseIfNotServer(observation, from, subject) ??
		refuseIfLastServer(from) ??
		refuseIfAlive(observation, subject) ??
		refuseIfTwoFilesystems(observation, from) ??
		refuseIfServerDown(
			observation,
			from.servers.filter(s => s.uuid !== subject),
		) ??
		refuseIfUnhealed(observation, {pendingAllowed: dead});
	if (refusal !== undefined) return refusal;
	// With a quorum, `--force` is unnecessary and ignored.
	const change = buildChange(observation, from, {subject, force: false});
	const {to} = change;
	return {
		kind: 'plan',
		from,
		to,
		change,
		steps: buildSteps(observation, change, dead),
		warnings: warnAboutSize(to),
	};
};

/** Returns the last known server set if it has two servers and lost its quorum with `subject`. */
const findTwoServerSet = (observation: ClusterObservation, subject: NodeUuid): ServerSet | undefined => {
	const set = observation.state?.set;
	const isUnverified = observation.verdict === undefined || observation.verdict.kind === 'unknown';
	return isUnverified && set?.servers.length === 2 && set.servers[0]!.uuid === subject ? set : undefined;
};

/** A remote node that shows any sign of life may be writing, so it must retire itself. */
const refuseIfAlive = (observation: ClusterObservation, subject: NodeUuid): PlanRefusal | undefined => {
	if (subject === observation.self.uuid) return undefined;
	const answer = observation.answers.get(subject);
	const sign = observation.up.has(subject)
		? 'its brick is up'
		: answer?.kind === 'report'
			? 'its hekafsd responds'
			: answer?.kind === 'invalid' && answer.other === undefined
				? `something responds at ${answer.address}`
				: undefined;
	if (sign === undefined) return undefined;
	return refuse(
		`${describeNode(observation, subject)} is alive (${sign}) and cannot be retired from here`,
		'Run `hfs_config retire` on that node. Or, if it will never serve again, stop its hekafsd first.',
	);
};

/**
 * Refuses while another node is connected to the brick of `subject`. That server is then only partitioned from this
 * node, and its writes would be lost, since no quorum decides. Nodes detect a lost server within seconds, hence
 * HEKAFS_BUSY.
 */
const refuseIfSeenByOthers = (
	observation: ClusterObservation,
	subject: NodeUuid,
): PlanRefusal | undefined => {
	const witness = [...observation.answers.values()].find(
		answer => answer.kind === 'report' && answer.report.servers.some(s => s.uuid === subject && s.up),
	);
	if (witness?.kind !== 'report') return undefined;
	return refuse(
		`${describeNode(observation, subject)} is not down: ${describeNode(observation, witness.report.node.uuid)} has a connection to its brick`,
		'Fix the network between that server and this node, then run `hfs_config retire` on that server. Or stop its hekafsd and try again in a few seconds.',
		'HEKAFS_BUSY',
	);
};

/**
 * Refuses while another node reports a newer epoch. The local brick may then lack changes, so a server of that epoch
 * must return first.
 */
const refuseIfNewerEpoch = (observation: ClusterObservation, from: ServerSet): PlanRefusal | undefined => {
	for (const [uuid, answer] of observation.answers) {
		const set = answer.kind === 'report' ? answer.report.set : null;
		if (set?.filesystemId === from.filesystemId && set.epoch > from.epoch)
			return refuse(
				`${describeNode(observation, uuid)} knows epoch ${set.epoch}, but this node only epoch ${from.epoch}: its replica may be stale`,
				`Start a config server of epoch ${set.epoch}: ${formatServers(set)}`,
			);
	}
	return undefined;
};

/**
 * Refuses while a member is unreachable. That member may serve a newer set, created while this node was down. If this
 * node continued alone with its old brick, two sets would take writes (invariant P1).
 */
const refuseIfMembersUnreachable = (
	observation: ClusterObservation,
	subject: NodeUuid,
): PlanRefusal | undefined => {
	if (observation.members === null)
		return refuse(
			'cannot list the members of the cluster, and one of them may know a newer server set',
			'Start glusterd on this node, and check that `gluster peer status` works.',
		);
	const unreachable = listUnreachableMembers(observation, [subject]);
	if (unreachable.length === 0) return undefined;
	return refuse(
		`unreachable members may know a newer server set: ${unreachable.join(', ')}`,
		'Start hekafsd on them and check `gluster peer status`. To remove a machine that is permanently lost, run: gluster peer detach HOST force',
		'HEKAFS_PEER_UNREACHABLE',
	);
};

/**
 * Plans the retirement of the dead first server of two. The other has no quorum, so there is no lock to take and no
 * mount to probe. Only the operator can know that the first server is off and not merely partitioned.
 */
const planWithoutQuorum = (
	observation: ClusterObservation,
	from: ServerSet,
	{subject, force}: RetireGoal,
): PlanResult => {
	const dead = describeNode(observation, subject);
	const survivor = from.servers.find(s => s.uuid !== subject)!;
	if (survivor.uuid !== observation.self.uuid)
		return refuse(
			`without ${dead} there is no quorum, so only the other server can retire it`,
			`Run it on ${formatServer(survivor)}: hfs_config retire ${subject} --force`,
		);
	if (observation.state?.brick == null)
		return refuse(
			'this node has no record of its brick directory, so the remaining replica cannot be served',
			'Restore state.json in the state directory from a backup.',
			'HEKAFS_STATE_INVALID',
		);
	if (!force)
		return refuse(
			`without ${dead} there is no quorum, and this node cannot tell whether that server is dead or only partitioned; if it is alive, writes made there would be lost`,
			`If that machine is off and will never come back: hfs_config retire ${subject} --force`,
		);
	const change = buildChange(observation, from, {subject, force});
	const {to} = change;
	const servers = [survivor.uuid];
	return {
		kind: 'plan',
		from,
		to,
		change,
		steps: [
			{kind: 'closeGate'},
			{kind: 'prepareServers', servers},
			{kind: 'startBricks', servers, fresh: false},
			{kind: 'mountMaintenance', need: 'all'},
			{kind: 'decide', servers},
			...planAfterDecision(change, {
				by: survivor.uuid,
				now: observation.now,
				members: listRespondingPeers(observation),
				brick: observation.state.brick.directory,
			}),
		],
		warnings: [...warnAboutSize(to), `${dead} must never be started again with its old brick.`],
	};
};

const refuseIfNotServer = (
	observation: ClusterObservation,
	set: ServerSet,
	subject: NodeUuid,
): PlanRefusal | undefined =>
	hasServer(set, subject)
		? undefined
		: refuse(
				`${describeNode(observation, subject)} is not a config server`,
				`The config servers of epoch ${set.epoch} are: ${formatServers(set)}`,
			);

const refuseIfLastServer = (set: ServerSet): PlanRefusal | undefined =>
	set.servers.length > 1
		? undefined
		: refuse(
				'cannot retire the last config server: the configuration would be lost',
				'Make another node a config server first: run `hfs_config serve` there.',
			);

const buildChange = (
	observation: ClusterObservation,
	from: ServerSet,
	{subject, force}: RetireGoal,
): SetChange => ({
	format: 1,
	kind: 'retire',
	from,
	to: makeServerSet(
		from.filesystemId,
		force ? forcedEpoch(from.epoch) : nextEpoch(from.epoch),
		from.servers.filter(s => s.uuid !== subject),
		nextAttempt(observation),
	),
	subject,
	by: observation.self.uuid,
	startedAt: observation.now,
	forced: force,
});

const buildSteps = (
	observation: ClusterObservation,
	change: SetChange,
	dead: boolean,
): readonly ChangeStep[] => {
	const {self, now, state} = observation;
	const {from, subject} = change;
	const members = listRespondingPeers(observation);
	const servers = from.servers.map(s => s.uuid).filter(uuid => !dead || uuid !== subject);
	return [
		{kind: 'lock'},
		{kind: 'requireHealthy', except: dead ? subject : undefined},
		{kind: 'writeChange', change},
		{kind: 'announce', members},
		{kind: 'closeGate'},
		{kind: 'tellMembersSwitching', members},
		{kind: 'prepareServers', servers},
		{kind: 'startBricks', servers, fresh: false},
		{kind: 'requireHealed', servers},
		{kind: 'mountMaintenance', need: 'all'},
		{kind: 'decide', servers},
		...planAfterDecision(change, {
			by: self.uuid,
			now,
			members,
			areAll: areAllReachable(observation),
			brick: state?.brick?.directory,
		}),
	];
};
