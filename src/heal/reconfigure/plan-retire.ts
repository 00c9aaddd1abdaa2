/** Plans the retirement of a config server: either this node or a dead one. Pure. */
import {type SetChange} from '../../membership/change.ts';
import {nextEpoch, type NodeUuid} from '../../membership/ids.ts';
import {formatServers} from '../../membership/reasons.ts';
import {hasServer, makeServerSet} from '../../membership/server-set.ts';
import {
	requireVerifiedSet,
	areAllReachable,
	requireServersUp,
	type ClusterObservation,
	listRespondingPeers,
	nextAttempt,
	describeNode,
	requireOneFilesystem,
	type ChangePlan,
	refusal,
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
export const planRetire = (observation: ClusterObservation, {subject}: RetireGoal): ChangePlan => {
	const from = requireVerifiedSet(observation);
	if (!hasServer(from, subject))
		throw refusal(
			`${describeNode(observation, subject)} is not a config server`,
			`The config servers of epoch ${from.epoch} are: ${formatServers(from)}`,
		);
	if (from.servers.length === 1)
		throw refusal(
			'cannot retire the last config server: the configuration would be lost',
			'Make another node a config server first: run `hfs_config serve` there.',
		);
	if (subject !== observation.self.uuid) requireDead(observation, subject);
	requireOneFilesystem(observation, from);
	const remaining = from.servers.filter(s => s.uuid !== subject);
	requireServersUp(observation, remaining);
	const {self, now, state} = observation;
	const to = makeServerSet(from.filesystemId, nextEpoch(from.epoch), remaining, nextAttempt(observation));
	const change: SetChange = {format: 1, kind: 'retire', from, to, subject, by: self.uuid, startedAt: now};
	const dead = !observation.up.has(subject);
	const members = listRespondingPeers(observation);
	const servers = (dead ? remaining : from.servers).map(s => s.uuid);
	const steps: readonly ChangeStep[] = [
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
	return {from, to, change, steps, warnings: warnAboutSize(to)};
};

/** A remote node that shows any sign of life may be writing, so it must retire itself. */
const requireDead = (observation: ClusterObservation, subject: NodeUuid): void => {
	const answer = observation.answers.get(subject);
	const sign = observation.up.has(subject)
		? 'its brick is up'
		: answer?.kind === 'report'
			? 'its hekafsd responds'
			: answer?.kind === 'invalid' && answer.other === undefined
				? `something responds at ${answer.address}`
				: undefined;
	if (sign === undefined) return;
	throw refusal(
		`${describeNode(observation, subject)} is alive (${sign}) and cannot be retired from here`,
		'Run `hfs_config retire` on that node. Or, if it will never serve again, stop its hekafsd first.',
	);
};
