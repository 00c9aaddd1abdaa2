/** Plans `hfs_config serve`: founds a filesystem if there is none, else joins it. Pure. */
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
	/** A new random UUID, used unless this node has begun founding before. */
	readonly newFilesystemId: FilesystemId;
	/** Whether the operator vouches that no peer belongs to a filesystem that this node should join (`--found`). */
	readonly found: boolean;
}

/** A node that belongs to a filesystem joins. Only a node that belongs to none may found one, and only when no other node has one. */
export const planServe = (o: ClusterObservation, request: FoundRequest): PlanResult =>
	o.verdict?.kind === 'agreed' || (o.state !== undefined && !o.state.founding)
		? planJoin(o)
		: planFound(o, request);

/** Refused unless the set is verified, all servers are up and can be reached, nothing is pending, and the servers know this node. */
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
			// These steps come first, since writers need not wait for them.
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
		return refuse('this node is a config server already', 'Look with: hfs_config status');
	if (from.servers.length >= MAX_SERVERS)
		return refuse(
			`there are ${from.servers.length} config servers already`,
			'Retire one first; three are recommended.',
		);
	if (o.members === null)
		return refuse(
			'the members of the cluster are not known, so they could not be told of the change',
			'Start glusterd, and look at: gluster peer status',
		);
	if (o.state?.brick != null)
		return refuse(
			`the brick of this node's earlier service, ${o.state.brick.directory}, has not been moved aside yet`,
			'That happens by itself within seconds; then try again.',
			'HEKAFS_BUSY',
		);
	return (
		oneFilesystem(o, from) ??
		allServing(o, from.servers) ??
		knownToServers(o, from) ??
		nothingToHeal(o, {pendingAllowed: false})
	);
};

/** The servers must know this node: otherwise the other nodes would not find it. */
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
				// They hear of a new member some seconds after the probe.
				'HEKAFS_BUSY',
			);
};

const ALONE =
	'This node is alone in its cluster, so it founds a filesystem of its own. It can still join another cluster with `hfs_config join`, as long as nobody has written to this filesystem.';

/** Refused when there is a filesystem, or may be one. A founding that was cut off begins again with the same id. */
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
			? refuse('this node is a config server already', 'Look with: hfs_config status')
			: refuse(
					`this node belongs to the config filesystem ${state?.filesystemId ?? 'that it has mounted'} already`,
					'`hfs_config serve` makes it a server of that one, as soon as that is mounted: hfs_config status',
				);
	for (const [uuid, answer] of o.answers) {
		const id = answer.kind === 'report' ? answer.report.filesystemId : null;
		if (id !== null && id !== state?.filesystemId)
			return refuse(
				`there is a config filesystem already: node ${nodeName(o, uuid)} belongs to ${id}`,
				'Wait until this node has mounted it (hfs_config status); then `hfs_config serve` joins it.',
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

/** A node that can't be asked may belong to a filesystem; then the one founded here would be the second. */
const unasked = (o: ClusterObservation): Refusal | undefined => {
	const remedy =
		'Start what is missing; or, if you know that there is no config filesystem yet: hfs_config serve --found';
	if (o.members === null)
		return refuse(
			'the members of the cluster are not known, and one of them may have a config filesystem',
			`gluster peer status has to work. ${remedy}`,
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
		`nobody who answers has a config filesystem, but these members can't be asked: ${silent.join(', ')}`,
		remedy,
	);
};
