/**
 * The parts of a change of the server set: the steps as data, what a planner looks at, and what it answers; then the conditions and last
 * steps that several changes have in common. Pure. The lists of steps are in plan-serve.ts and plan-retire.ts; execute.ts runs them.
 */
import {type HekafsErrorCode} from '../../errors.ts';
import {type ChangeIntent, type SetChange} from '../../membership/change.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type Marker, type SetRecord} from '../../membership/marker.ts';
import {type NodeState} from '../../membership/node-state.ts';
import {type PeerAnswer} from '../../membership/peer-answer.ts';
import {KEEP_ONE, serverName} from '../../membership/reasons.ts';
import {type Member, type StatusReport} from '../../membership/report.ts';
import {type Server, type ServerSet} from '../../membership/server-set.ts';
import {type Verdict} from '../../membership/verdict.ts';
import {attemptAbove} from '../../membership/vote.ts';

/** One thing to do, without choices. All steps use the old and the new set of their plan. */
export type Step =
	/** Takes the cluster's lock, through the mount in use. */
	| {readonly kind: 'lock'}
	| {readonly kind: 'unlock'}
	/**
	 * Looks again, now under the lock: all servers are up, nothing is pending, there is no split brain. `except`: a dead server that
	 * leaves.
	 */
	| {readonly kind: 'requireHealthy'; readonly except: NodeUuid | undefined}
	| {readonly kind: 'writeChange'; readonly change: ChangeIntent}
	| {readonly kind: 'removeChange'}
	/** Writers wait from here on, instead of being refused. */
	| {readonly kind: 'closeGate'}
	| {readonly kind: 'announce'; readonly members: readonly NodeUuid[]}
	| {readonly kind: 'tellMembersSwitching'; readonly members: readonly NodeUuid[]}
	/** Makes a new, empty brick directory on this node. An old one is moved aside, never reused. */
	| {readonly kind: 'prepareBrick'}
	/** Each server records the change and stops its brick, before any brick is started again (the fence, P1). */
	| {readonly kind: 'prepareServers'; readonly servers: readonly NodeUuid[]}
	/** Starts existing bricks under the name of the new set. `fresh`: this node's new brick, too; no node mounts it before it is marked. */
	| {readonly kind: 'startBricks'; readonly servers: readonly NodeUuid[]; readonly fresh: boolean}
	/** Looks again behind the fence: none of these servers, the leaving one included, lacks anything that another one has (P2). */
	| {readonly kind: 'requireHealed'; readonly servers: readonly NodeUuid[]}
	/**
	 * Marks the new brick to be healed, before any ordinary mount of the new set exists, which would show an empty root (docs/GLUSTER.md).
	 * Each of the servers confirms the mark on its own brick.
	 */
	| {readonly kind: 'markNewBrick'; readonly servers: readonly NodeUuid[]}
	/** Mounts the new set beside the old one, not yet for users. */
	| {readonly kind: 'mountMaintenance'; readonly need: 'all' | 'quorum'}
	/** The servers of the old set decide for the new one: from here on the change only goes forward. */
	| {readonly kind: 'decide'; readonly servers: readonly NodeUuid[]}
	| {readonly kind: 'writeRecord'; readonly record: SetRecord}
	| {readonly kind: 'writeMarker'; readonly marker: Marker}
	| {readonly kind: 'removeMarker'; readonly uuid: NodeUuid}
	/** Removes all markers but those of the set, and writes missing ones: the remaining server may have missed some changes of markers. */
	| {readonly kind: 'matchMarkers'; readonly set: ServerSet}
	/**
	 * Gives the new mount to the overlay once its markers agree. At the same time the members are told to mount the new set. `areAll`:
	 * whether `members` are all other nodes of the cluster.
	 */
	| {readonly kind: 'adopt'; readonly members: readonly NodeUuid[]; readonly areAll?: boolean}
	/** Moves this node's brick out of the way, keeping what is in it (P7). */
	| {readonly kind: 'setBrickAside'; readonly directory: string};

/** The planners' input: this node, the reports of other nodes, and the look through its mount. */
export interface ClusterObservation {
	/** ISO 8601, for records. */
	readonly now: string;
	/** This node as a server: its brick's port, and the address by which the others reach it. */
	readonly self: Server;
	readonly state: NodeState | undefined;
	/** The other nodes; null while they are not known. */
	readonly members: readonly Member[] | null;
	/** Peers that glusterd lists without their UUID yet: members that can't be asked. */
	readonly unidentified?: readonly string[] | undefined;
	/** The answers of the other nodes. A node that is missing here was not asked, which counts as silence. */
	readonly answers: ReadonlyMap<NodeUuid, PeerAnswer>;
	/** `agreed`, or `unknown` with the reasons why the set is not verified. Undefined: this node belongs to no filesystem. */
	readonly verdict: Verdict | undefined;
	/** Servers whose bricks the mount in use is connected to or, when that mount fails, whose bricks take connections. */
	readonly up: ReadonlySet<NodeUuid>;
	/** Null while they can't be counted; they are counted again under the lock. */
	readonly heals: StatusReport['heals'];
}

export interface Plan {
	readonly kind: 'plan';
	/** Undefined when the filesystem is founded. */
	readonly from: ServerSet | undefined;
	readonly to: ServerSet;
	/** The change on which the servers of the old set decide; undefined when the filesystem is founded. */
	readonly change: SetChange | undefined;
	readonly steps: readonly Step[];
	/** With `serve --found`: bootstrapping goes on whatever untrusted peers claim. */
	readonly ignoresPeers?: boolean;
	/** Warnings for the operator; the change is made all the same. */
	readonly warnings: readonly string[];
}

export interface Refusal {
	readonly kind: 'refused';
	readonly code: HekafsErrorCode;
	readonly message: string;
	readonly remedy: string;
}

export type PlanResult = Plan | Refusal;

export const refuse = (
	message: string,
	remedy: string,
	code: HekafsErrorCode = 'HEKAFS_REFUSED',
): Refusal => ({kind: 'refused', code, message, remedy});

const list = (uuids: readonly NodeUuid[], nameOf: NameOf): string =>
	uuids.length === 0 ? 'nobody' : uuids.map(nameOf).join(', ');

export type NameOf = (uuid: NodeUuid) => string;

/** Names the nodes of a plan by their addresses, for people. */
export const namesIn = ({members}: Pick<ClusterObservation, 'members'>, {from, to}: Plan): NameOf => {
	const names = new Map<NodeUuid, string | undefined>([
		...(members ?? []).map(({uuid, addresses}) => [uuid, addresses[0]] as const),
		...[...(from?.servers ?? []), ...to.servers].map(({uuid, address}) => [uuid, address] as const),
	]);
	return uuid => names.get(uuid) ?? uuid;
};

/** One sentence for `hfs_config plan` and the log. @param nameOf how a node is called; its UUID unless given */
export const describeStep = (step: Step, nameOf: NameOf = uuid => uuid): string => {
	switch (step.kind) {
		case 'lock':
			return 'take the lock of the cluster, so that no other node changes the set meanwhile';
		case 'unlock':
			return 'release the lock of the cluster';
		case 'requireHealthy':
			return step.except === undefined
				? 'make sure that all servers are up and nothing is waiting to be healed'
				: `make sure that all servers but ${nameOf(step.except)} are up and there is no split brain`;
		case 'writeChange':
			return `write down that epoch ${step.change.to.epoch} is about to begin`;
		case 'removeChange':
			return 'remove the note that a change is under way';
		case 'closeGate':
			return 'let writers on this node wait';
		case 'announce':
			return `have all nodes make ready for the change: this one, ${list(step.members, nameOf)}`;
		case 'tellMembersSwitching':
			return `tell the other nodes to let writers wait: ${list(step.members, nameOf)}`;
		case 'prepareBrick':
			return 'make a new, empty brick directory on this node';
		case 'prepareServers':
			return `write the change down on ${list(step.servers, nameOf)} and stop their bricks`;
		case 'startBricks':
			return step.servers.length === 0
				? "start this node's new brick"
				: `start the bricks of ${list(step.servers, nameOf)}${step.fresh ? ' and the new one of this node' : ''} under the name of the new set, which cuts off clients of the old one`;
		case 'requireHealed':
			return `make sure that nothing waits to be healed among ${list(step.servers, nameOf)}`;
		case 'markNewBrick':
			return `mark the new brick as empty on ${list(step.servers, nameOf)}, so that it is filled from there`;
		case 'mountMaintenance':
			return 'mount the new set beside the old one, not yet for users';
		case 'decide':
			return `let the servers of the old set decide for the new one: ${list(step.servers, nameOf)}`;
		case 'writeRecord':
			return `record epoch ${step.record.set.epoch} with ${list(
				step.record.set.servers.map(s => s.uuid),
				nameOf,
			)} in the filesystem`;
		case 'writeMarker':
			return `write the marker of ${nameOf(step.marker.uuid)}`;
		case 'removeMarker':
			return `remove the marker of ${nameOf(step.uuid)}`;
		case 'matchMarkers':
			return `make the markers those of ${list(
				step.set.servers.map(s => s.uuid),
				nameOf,
			)}`;
		case 'adopt':
			return `verify the new mount against its markers and switch to it; tell the other nodes to mount the new set: ${list(step.members, nameOf)}`;
		case 'setBrickAside':
			return `move this node's old brick ${step.directory} aside`;
	}
};

const LOOK = 'Look with: hfs_config status';

/** A node for people: its first address, if it has one, and its UUID. */
export const nodeName = (o: ClusterObservation, uuid: NodeUuid): string => {
	const address =
		o.members?.find(m => m.uuid === uuid)?.addresses[0] ??
		o.state?.set.servers.find(s => s.uuid === uuid)?.address;
	return address === undefined ? uuid : serverName({uuid, address});
};

/** The nodes to tell about a change: those that answer. The fence cuts off the others, which follow when they are back. */
export const listeners = (o: ClusterObservation): readonly NodeUuid[] =>
	[...o.answers]
		.filter(([uuid, answer]) => answer.kind === 'report' && uuid !== o.self.uuid)
		.map(([uuid]) => uuid);

/** The members that did not answer with a report, by name, without those in `except`. Peers that have not joined do not count. */
export const silentMembers = (o: ClusterObservation, except: readonly NodeUuid[] = []): readonly string[] =>
	(o.members ?? [])
		.filter(
			({uuid, joined}) =>
				joined !== false && !except.includes(uuid) && o.answers.get(uuid)?.kind !== 'report',
		)
		.map(({uuid}) => nodeName(o, uuid));

/** Whether every node of the cluster has answered with a report. */
export const allAnswer = (o: ClusterObservation): boolean =>
	o.members !== null && silentMembers(o).length === 0;

/** The set in use, verified; or why there is none. */
export const agreedSet = (o: ClusterObservation): ServerSet | Refusal => {
	if (o.verdict?.kind === 'agreed') return o.verdict.set;
	const [reason] = o.verdict?.reasons ?? [];
	return refuse(
		`the server set can be changed only while it is verified: ${reason?.text ?? 'the config filesystem is not mounted on this node'}`,
		reason?.remedy ?? LOOK,
		// Another node's change, which passes.
		reason?.code === 'changing' ? 'HEKAFS_BUSY' : undefined,
	);
};

/** Two filesystems in one cluster: nothing is changed until there is one. */
export const oneFilesystem = (o: ClusterObservation, set: ServerSet): Refusal | undefined => {
	for (const [uuid, answer] of o.answers) {
		const other = answer.kind === 'report' ? answer.report.filesystemId : null;
		if (other !== null && other !== set.filesystemId)
			return refuse(
				`node ${nodeName(o, uuid)} belongs to the config filesystem ${other}, this one to ${set.filesystemId}`,
				`Two config filesystems in one cluster: ${KEEP_ONE}`,
			);
	}
	return undefined;
};

/** Whether all bricks are connected, and each of the other servers has a hekafsd that can restart its brick. */
export const allServing = (o: ClusterObservation, servers: readonly Server[]): Refusal | undefined => {
	for (const server of servers) {
		const answer = o.answers.get(server.uuid);
		const isUp = o.up.has(server.uuid);
		if (!isUp && (server.uuid === o.self.uuid || answer?.kind === 'report'))
			return refuse(
				`the brick of config server ${serverName(server)} is down`,
				'Its hekafsd starts it again: wait until `hfs_config status` says healthy; until then it says what is wrong.',
				'HEKAFS_BUSY',
			);
		if (!isUp)
			return refuse(
				`config server ${serverName(server)} is down`,
				`Start hekafsd there, or retire a server that will never come back with: hfs_config retire ${server.uuid}`,
			);
		if (server.uuid !== o.self.uuid && answer?.kind !== 'report')
			return refuse(
				`hekafsd on config server ${serverName(server)} can't be asked: ${answer?.problem ?? 'it is not among the members of this cluster'}`,
				'It has to restart its brick for the new set: start hekafsd there, and look at: gluster peer status',
				'HEKAFS_PEER_UNREACHABLE',
			);
	}
	return undefined;
};

/** @param pendingAllowed for a dead server that leaves: the heals that wait for it can't be told from others */
export const nothingToHeal = (
	{heals}: ClusterObservation,
	{pendingAllowed}: {readonly pendingAllowed: boolean},
): Refusal | undefined => {
	if (heals === null) return undefined;
	if (heals.splitBrain > 0)
		return refuse(
			`${heals.splitBrain} files are in split brain`,
			'Choose a version of each first; `hfs_config status` says how.',
		);
	if (heals.pending > 0 && !pendingAllowed)
		return refuse(
			`${heals.pending} heals are pending`,
			'Servers heal each other by themselves: wait until `hfs_config status` says healthy, then try again.',
			'HEKAFS_BUSY',
		);
	return undefined;
};

/** Warnings about the size of a set. */
export const sizeWarnings = (set: ServerSet): readonly string[] => {
	const n = set.servers.length;
	if (n === 1) return ['One config server: its disk is the only copy. Three are recommended.'];
	if (n === 2)
		return [
			`Two config servers: without ${serverName(set.servers[0]!)} the filesystem is read-only. Three are recommended.`,
		];
	return n % 2 === 0 ? [`${n} config servers survive no more failures than ${n - 1}.`] : [];
};

/** An attempt number above all earlier ones from this set that are known. */
export const nextAttempt = (o: ClusterObservation): number => {
	const reported = [...o.answers.values()].map(a => (a.kind === 'report' ? (a.report.closed ?? 0) : 0));
	return attemptAbove(Math.max(o.state?.closed ?? 0, ...reported), o.self.uuid);
};

/** How a change is completed after the decision: by the node that began it, or by a server that settles it. */
export interface Completion {
	/** The node that completes it. */
	readonly by: NodeUuid;
	/** ISO 8601. */
	readonly now: string;
	/** The nodes to tell. */
	readonly members: readonly NodeUuid[];
	/** Whether `members` are all other nodes of the cluster. */
	readonly areAll?: boolean;
	/** The brick of the node that completes it, when there is one. */
	readonly brick: string | undefined;
}

const recordOf = ({kind, to, subject, forced}: SetChange, {by, now}: Completion): SetRecord => ({
	format: 1,
	set: to,
	changedBy: by,
	changedAt: now,
	...(kind === 'retire' && forced ? {givenUp: subject} : {}),
});

/** Writes record and markers, and has all nodes mount the new set. Each step may have been done before. */
export const stepsAfterDecision = (change: SetChange, completion: Completion): readonly Step[] => {
	const {kind, to, subject, forced} = change;
	const joined = to.servers.find(server => server.uuid === subject);
	const {by, brick, members, areAll = false} = completion;
	return [
		{kind: 'writeRecord', record: recordOf(change, completion)},
		kind === 'join' && joined !== undefined
			? {
					kind: 'writeMarker',
					marker: {format: 1, filesystemId: to.filesystemId, ...joined, since: to.epoch},
				}
			: forced
				? {kind: 'matchMarkers', set: to}
				: {kind: 'removeMarker', uuid: subject},
		{kind: 'removeChange'},
		// Before this node adopts the set and so forgets the change: after a crash, the brick to put aside must still be known.
		...(kind === 'retire' && subject === by && brick !== undefined
			? [{kind: 'setBrickAside', directory: brick} as const]
			: []),
		{kind: 'adopt', members, areAll},
		{kind: 'unlock'},
	];
};

/** Completes a change that was decided and then cut off. A quorum of the new set is enough. */
export const planCompletion = (change: SetChange, completion: Completion): readonly Step[] => [
	{kind: 'mountMaintenance', need: 'quorum'},
	...stepsAfterDecision(change, completion),
];
