/** Plans the retirement of a config server: either this node or a dead one. Pure. */
import {type SetChange} from '../../membership/change.ts';
import {nextEpoch, type NodeUuid} from '../../membership/ids.ts';
import {formatServers} from '../../membership/reasons.ts';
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
	warnAboutSize,
	type ChangeStep,
	planAfterDecision,
} from './plan.ts';

export interface RetireGoal {
	readonly subject: NodeUuid;
}

/**
 * Plans a retirement. Refuses for the last server, a node that is not a config server, or a remote node that is alive,
 * and unless all other servers are up.
 */
export const planRetire = (observation: ClusterObservation, request: RetireGoal): PlanResult => {
	const {subject} = request;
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
	const change = buildChange(observation, from, subject);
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

const buildChange = (observation: ClusterObservation, from: ServerSet, subject: NodeUuid): SetChange => ({
	format: 1,
	kind: 'retire',
	from,
	to: makeServerSet(
		from.filesystemId,
		nextEpoch(from.epoch),
		from.servers.filter(s => s.uuid !== subject),
		nextAttempt(observation),
	),
	subject,
	by: observation.self.uuid,
	startedAt: observation.now,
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
