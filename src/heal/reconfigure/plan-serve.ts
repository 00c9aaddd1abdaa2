/**
 * Plans `hfs_config serve`, which bootstraps a filesystem if there is none and otherwise joins its server set. Pure.
 */
import {type SetChange} from '../../membership/change.ts';
import {type FilesystemId, FIRST_EPOCH, nextEpoch} from '../../membership/ids.ts';
import {claimsCluster} from '../../membership/peer-answer.ts';
import {serverNames} from '../../membership/reasons.ts';
import {type Member} from '../../membership/report.ts';
import {MAX_SERVERS} from '../../membership/schema.ts';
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
	sizeWarnings,
	stepsAfterDecision,
} from './plan.ts';

interface FoundRequest {
	/** A new random UUID. Ignored if an interrupted bootstrap already chose one. */
	readonly newFilesystemId: FilesystemId;
	/** `--found`: the operator asserts that no peer has a filesystem that this node should join. */
	readonly found: boolean;
}

/** Plans a join if this node belongs to a filesystem, otherwise a bootstrap. */
export const planServe = (o: ClusterObservation, request: FoundRequest): PlanResult =>
	o.verdict?.kind === 'agreed' || (o.state !== undefined && !o.state.founding)
		? planJoin(o)
		: planFound(o, request);

/**
 * Plans a join. Refuses unless the set is verified, all servers are up and know this node, and no heals are pending.
 */
export const planJoin = (o: ClusterObservation): PlanResult => {
	const from = agreedSet(o);
	if ('kind' in from) return from;
	const refusal = refusalOf(o, from);
	if (refusal !== undefined) return refusal;
	const {self, now} = o;
	const to = makeServerSet(from.filesystemId, nextEpoch(from.epoch), [...from.servers, self], nextAttempt(o));
	const change: SetChange = {
		format: 1,
		kind: 'join',
		from,
		to,
		subject: self.uuid,
		by: self.uuid,
		startedAt: now,
		forced: false,
	};
	const members = listeners(o);
	const servers = from.servers.map(s => s.uuid);
	return {
		kind: 'plan',
		from,
		to,
		change,
		steps: [
			{kind: 'lock'},
			{kind: 'requireHealthy', except: undefined},
			{kind: 'writeChange', change},
			// These steps precede `closeGate`, so that writers do not wait for them.
			{kind: 'prepareBrick'},
			{kind: 'announce', members},
			{kind: 'closeGate'},
			{kind: 'tellMembersSwitching', members},
			{kind: 'prepareServers', servers},
			{kind: 'startBricks', servers, fresh: true},
			{kind: 'requireHealed', servers},
			{kind: 'markNewBrick', servers},
			{kind: 'mountMaintenance', need: 'all'},
			{kind: 'decide', servers},
			...stepsAfterDecision(change, {
				by: self.uuid,
				now,
				members,
				areAll: allAnswer(o),
				brick: undefined,
			}),
		],
		warnings: sizeWarnings(to),
	};
};

const refusalOf = (o: ClusterObservation, from: ServerSet): Refusal | undefined => {
	if (hasServer(from, o.self.uuid))
		return refuse(
			'this node is already a config server',
			'Run `hfs_config status` to list the config servers.',
		);
	if (from.servers.length >= MAX_SERVERS)
		return refuse(
			`there are already ${from.servers.length} config servers, which is the maximum`,
			'Retire one first; three are recommended.',
		);
	if (o.members === null)
		return refuse(
			'cannot list the members of the cluster, so they cannot be notified of the change',
			'Start glusterd on this node, and check that `gluster peer status` works.',
		);
	if (o.state?.brick != null)
		return refuse(
			`this node's previous brick ${o.state.brick.directory} has not been archived yet`,
			'hekafsd archives it within seconds. Then try again.',
			'HEKAFS_BUSY',
		);
	return (
		oneFilesystem(o, from) ??
		allServing(o, from.servers) ??
		knownToServers(o, from) ??
		nothingToHeal(o, {pendingAllowed: false})
	);
};

/** A server must list this node as a member, or the other nodes would not find it. */
const knownToServers = (o: ClusterObservation, from: ServerSet): Refusal | undefined => {
	const known = from.servers.some(server => {
		const answer = o.answers.get(server.uuid);
		return answer?.kind === 'report' && answer.report.members.some(m => m.uuid === o.self.uuid);
	});
	return known
		? undefined
		: refuse(
				`none of the config servers (${serverNames(from)}) knows this node ${o.self.uuid} as a member`,
				`Run on one of them: gluster peer probe ${o.self.address}`,
				// The servers learn of a new member a few seconds after `gluster peer probe`.
				'HEKAFS_BUSY',
			);
};

const ALONE =
	'This node has no peers, so it bootstraps its own filesystem. It can still join another cluster with `hfs_config join`, as long as nothing has been written to this filesystem.';

/**
 * Plans a bootstrap. Refuses if a filesystem exists or may exist. An interrupted bootstrap restarts with the same ID.
 */
export const planFound = (o: ClusterObservation, {newFilesystemId, found}: FoundRequest): PlanResult => {
	const refusal = existing(o) ?? (found ? undefined : (unjoined(o) ?? unasked(o)));
	if (refusal !== undefined) return refusal;
	const {self, now} = o;
	const filesystemId = o.state?.filesystemId ?? newFilesystemId;
	const to = makeServerSet(filesystemId, FIRST_EPOCH, [self]);
	return {
		kind: 'plan',
		from: undefined,
		to,
		change: undefined,
		steps: [
			{kind: 'prepareBrick'},
			{kind: 'startBricks', servers: [], fresh: true},
			{kind: 'mountMaintenance', need: 'all'},
			{kind: 'writeRecord', record: {format: 1, set: to, changedBy: self.uuid, changedAt: now}},
			{kind: 'writeMarker', marker: {format: 1, filesystemId, ...self, since: to.epoch}},
			{kind: 'adopt', members: []},
		],
		ignoresPeers: found,
		warnings: [...(o.members?.length === 0 ? [ALONE] : []), ...sizeWarnings(to)],
	};
};

const existing = (o: ClusterObservation): Refusal | undefined => {
	const {state, self} = o;
	if (o.verdict?.kind === 'agreed' || (state !== undefined && !state.founding))
		return state !== undefined && hasServer(state.set, self.uuid)
			? refuse('this node is already a config server', 'Run `hfs_config status` to list the config servers.')
			: refuse(
					`this node already belongs to the config filesystem ${state?.filesystemId ?? 'that it has mounted'}`,
					'Wait until `hfs_config status` shows that filesystem as mounted, then run `hfs_config serve` to become one of its servers.',
				);
	for (const [uuid, answer] of o.answers) {
		const id = answer.kind === 'report' ? answer.report.filesystemId : null;
		if (id !== null && id !== state?.filesystemId)
			return refuse(
				`a config filesystem already exists: node ${nodeName(o, uuid)} belongs to ${id}`,
				'Wait until `hfs_config status` shows that filesystem as mounted, then run `hfs_config serve` to become one of its servers.',
				'HEKAFS_BUSY',
			);
	}
	return undefined;
};

/** The peer's claim is not authenticated, so `--found` overrides it. */
const unjoined = (o: ClusterObservation): Refusal | undefined => {
	const [uuid] = [...o.answers].find(([, answer]) => claimsCluster(answer)) ?? [];
	if (uuid === undefined) return undefined;
	return refuse(
		`${nodeName(o, uuid)} belongs to a cluster that this node has not joined`,
		'Run `hfs_config token` there and `hfs_config join TOKEN` here, then `hfs_config serve` again. For a separate filesystem: hfs_config serve --found',
		'HEKAFS_NOT_JOINED',
	);
};

/** An unreachable node may have a filesystem, in which case this bootstrap would create a second one. */
const unasked = (o: ClusterObservation): Refusal | undefined => {
	const remedy = 'Or, if you are sure that no config filesystem exists yet, run: hfs_config serve --found';
	if (o.members === null)
		return refuse(
			'cannot list the members of the cluster, and one of them may have a config filesystem',
			`Start glusterd on this node, and check that \`gluster peer status\` works. ${remedy}`,
		);
	const hasAnswered = ({uuid}: Member): boolean => {
		const answer = o.answers.get(uuid);
		return answer?.kind === 'report' || (answer?.kind === 'untrusted' && answer.has !== undefined);
	};
	const silent = [
		...o.members.filter(member => !hasAnswered(member)).map(({uuid}) => nodeName(o, uuid)),
		...(o.unidentified ?? []),
	];
	if (silent.length === 0) return undefined;
	return refuse(
		`no reachable member has a config filesystem, but some members are unreachable: ${silent.join(', ')}`,
		`Start hekafsd on them. ${remedy}`,
	);
};
