/** Plans the retirement of a config server: this node, or one that is dead. Pure. */
import {type SetChange} from '../../membership/change.ts';
import {epochOnWord, nextEpoch, type NodeUuid} from '../../membership/ids.ts';
import {serverName, serverNames} from '../../membership/reasons.ts';
import {hasServer, makeServerSet, type ServerSet} from '../../membership/server-set.ts';
import {
	agreedSet,
	allAnswer,
	allServing,
	type ClusterObservation,
	listeners,
	nextAttempt,
	nodeName,
	nothingToHeal,
	oneFilesystem,
	type PlanResult,
	type Refusal,
	refuse,
	silentMembers,
	sizeWarnings,
	type Step,
	stepsAfterDecision,
} from './plan.ts';

export interface RetireGoal {
	readonly subject: NodeUuid;
	/**
	 * Whether the operator vouches that the machine is off for good (`--force`). Used only when the first of two servers is dead: the other
	 * one has no quorum then, and can't decide otherwise.
	 */
	readonly force: boolean;
}

/**
 * Refused for the last server, for a node that is no server, for a remote node that is alive, and while the other servers are not all up.
 * If the dead server is the first of two, `force` is needed.
 */
export const planRetire = (o: ClusterObservation, request: RetireGoal): PlanResult => {
	const {subject} = request;
	const halved = subject === o.self.uuid ? undefined : halvedSet(o, subject);
	if (halved !== undefined)
		return (
			alive(o, subject) ??
			seenByOthers(o, subject) ??
			newerKnown(o, halved) ??
			unheard(o, subject) ??
			planWithoutQuorum(o, halved, request)
		);
	const from = agreedSet(o);
	if ('kind' in from) return from;
	const dead = !o.up.has(subject);
	const refusal =
		notServing(o, from, subject) ??
		lastServer(from) ??
		alive(o, subject) ??
		oneFilesystem(o, from) ??
		allServing(
			o,
			from.servers.filter(s => s.uuid !== subject),
		) ??
		nothingToHeal(o, {pendingAllowed: dead});
	if (refusal !== undefined) return refusal;
	// The operator's word counts only where the cluster can't know better.
	const change = changeOf(o, from, {subject, force: false});
	const {to} = change;
	return {
		kind: 'plan',
		from,
		to,
		change,
		steps: stepsOf(o, change, dead),
		warnings: sizeWarnings(to),
	};
};

/** The set that this node knew last, if it has two servers and has lost its quorum with `subject`. */
const halvedSet = (o: ClusterObservation, subject: NodeUuid): ServerSet | undefined => {
	const set = o.state?.set;
	const unsure = o.verdict === undefined || o.verdict.kind === 'unknown';
	return unsure && set?.servers.length === 2 && set.servers[0]!.uuid === subject ? set : undefined;
};

/** A remote node that shows any sign of life has to leave by itself, since it may be writing. */
const alive = (o: ClusterObservation, subject: NodeUuid): Refusal | undefined => {
	if (subject === o.self.uuid) return undefined;
	const answer = o.answers.get(subject);
	const sign = o.up.has(subject)
		? 'its brick is up'
		: answer?.kind === 'report'
			? 'its hekafsd answers'
			: answer?.kind === 'invalid' && answer.other === undefined
				? `something answers at ${answer.address}`
				: undefined;
	if (sign === undefined) return undefined;
	return refuse(
		`${nodeName(o, subject)} is alive (${sign}) and can't be retired from here`,
		'Run `hfs_config retire` on that node; or stop its hekafsd first, if it will never serve again.',
	);
};

/**
 * Refuses while another node has a connection to the brick of `subject`. That server is only cut off from this node then, and what is written
 * there would be lost: no quorum decides. Nodes notice a lost server within seconds, hence HEKAFS_BUSY.
 */
const seenByOthers = (o: ClusterObservation, subject: NodeUuid): Refusal | undefined => {
	const witness = [...o.answers.values()].find(
		answer => answer.kind === 'report' && answer.report.servers.some(s => s.uuid === subject && s.up),
	);
	if (witness?.kind !== 'report') return undefined;
	return refuse(
		`${nodeName(o, subject)} is not down: ${nodeName(o, witness.report.node.uuid)} has a connection to its brick`,
		'Mend the network between it and this node; it leaves the set with `hfs_config retire`, run there. Or stop its hekafsd first: the other nodes notice it within seconds.',
		'HEKAFS_BUSY',
	);
};

/**
 * Refuses while another node reports a newer epoch. This node's brick may lack changes then, so a server of that epoch has to come back
 * first.
 */
const newerKnown = (o: ClusterObservation, from: ServerSet): Refusal | undefined => {
	for (const [uuid, answer] of o.answers) {
		const set = answer.kind === 'report' ? answer.report.set : null;
		if (set?.filesystemId === from.filesystemId && set.epoch > from.epoch)
			return refuse(
				`${nodeName(o, uuid)} knows epoch ${set.epoch}, this node only epoch ${from.epoch}: its copy may be older`,
				`Start a config server of epoch ${set.epoch}: ${serverNames(set)}`,
			);
	}
	return undefined;
};

/**
 * Refuses while a member can't be asked. That member may serve a newer set, which was made while this node was away. If this node went on
 * alone with its old brick, two sets would take writes (P1).
 */
const unheard = (o: ClusterObservation, subject: NodeUuid): Refusal | undefined => {
	if (o.members === null)
		return refuse(
			'the members of the cluster are not known, and one of them may know a newer server set',
			'gluster peer status has to work on this node: start glusterd.',
		);
	const silent = silentMembers(o, [subject]);
	if (silent.length === 0) return undefined;
	return refuse(
		`these members can't be asked, and one of them may know a newer server set: ${silent.join(', ')}`,
		'Start hekafsd there and look at: gluster peer status; a machine that is gone for good leaves the cluster with: gluster peer detach HOST force',
		'HEKAFS_PEER_UNREACHABLE',
	);
};

/**
 * Of two servers the first is dead, and GlusterFS gives the other no quorum. So there is no lock to take, and no mount to look through.
 * Only an operator can know that the first server is off, and not merely cut off and still in use.
 */
const planWithoutQuorum = (
	o: ClusterObservation,
	from: ServerSet,
	{subject, force}: RetireGoal,
): PlanResult => {
	const dead = nodeName(o, subject);
	const survivor = from.servers.find(s => s.uuid !== subject)!;
	if (survivor.uuid !== o.self.uuid)
		return refuse(
			`without ${dead} there is no quorum, so only the other server can retire it`,
			`Run it on ${serverName(survivor)}: hfs_config retire ${subject} --force`,
		);
	if (o.state?.brick == null)
		return refuse(
			"this node's brick directory is not known, so the copy that is left can't be served",
			'Restore state.json in its state directory from a backup.',
			'HEKAFS_STATE_INVALID',
		);
	if (!force)
		return refuse(
			`without ${dead} there is no quorum, and from here it can't be told whether it is dead or only cut off; if it is alive, writes made there would be lost`,
			`If that machine is off and will never come back: hfs_config retire ${subject} --force`,
		);
	const change = changeOf(o, from, {subject, force});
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
			...stepsAfterDecision(change, {
				by: survivor.uuid,
				now: o.now,
				members: listeners(o),
				brick: o.state.brick.directory,
			}),
		],
		warnings: [...sizeWarnings(to), `${dead} must never be started again with its old brick.`],
	};
};

const notServing = (o: ClusterObservation, set: ServerSet, subject: NodeUuid): Refusal | undefined =>
	hasServer(set, subject)
		? undefined
		: refuse(
				`${nodeName(o, subject)} is not a config server`,
				`The config servers of epoch ${set.epoch} are: ${serverNames(set)}`,
			);

const lastServer = (set: ServerSet): Refusal | undefined =>
	set.servers.length > 1
		? undefined
		: refuse(
				'the last config server can not be retired: the configuration would be gone',
				'Make another node a config server first: run `hfs_config serve` there.',
			);

const changeOf = (o: ClusterObservation, from: ServerSet, {subject, force}: RetireGoal): SetChange => ({
	format: 1,
	kind: 'retire',
	from,
	to: makeServerSet(
		from.filesystemId,
		force ? epochOnWord(from.epoch) : nextEpoch(from.epoch),
		from.servers.filter(s => s.uuid !== subject),
		nextAttempt(o),
	),
	subject,
	by: o.self.uuid,
	startedAt: o.now,
	forced: force,
});

const stepsOf = (o: ClusterObservation, change: SetChange, dead: boolean): readonly Step[] => {
	const {self, now, state} = o;
	const {from, subject} = change;
	const members = listeners(o);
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
		...stepsAfterDecision(change, {
			by: self.uuid,
			now,
			members,
			areAll: allAnswer(o),
			brick: state?.brick?.directory,
		}),
	];
};
