/** Runs one round of discovery: lists the other nodes of the cluster and polls them for their status reports. */
import createDebug from 'debug';
import {type Credentials} from '../membership/keys/key-store.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type Keyring} from '../membership/keyring.ts';
import {type PeerAnswer} from '../membership/peer-answer.ts';
import {type Member} from '../membership/report.ts';
import {times} from '../system/times.ts';
import {withTimeout} from '../system/util/wait.ts';
import {
	POLL_TIMEOUT_MS,
	type PeerPollOptions,
	pollPeer,
	innermostMessage,
	type PollTarget,
} from './peer-http.ts';
import {parsePeerStatus, PEER_STATUS_ARGUMENTS} from './peer-status.ts';
import {run} from '../system/subprocess/command.ts';

const debug = createDebug('hekafs:discovery');

/** glusterd normally responds in 0.1 s. After this long it is considered hung. */
const PEER_STATUS_TIMEOUT_MS = 5000;

/**
 * Timeout per polled node. One thread reads all responses, and on a busy node a false timeout would block a server set change.
 */
const TIMEOUT_PER_NODE_MS = 200;

export interface DiscoverOptions {
	readonly self: NodeUuid;
	readonly credentials: Credentials;
	/** Port of the other nodes' hekafsd. */
	readonly port: number;
	/** Nodes to poll even if glusterd does not list them: the known config servers. */
	readonly extraTargets?: ReadonlyArray<Pick<Member, 'uuid' | 'addresses'>> | undefined;
	/** Nodes to poll only if glusterd lists no peers. */
	readonly fallbackTargets?: ReadonlyArray<Pick<Member, 'uuid' | 'addresses'>> | undefined;
	/** Selects the nodes to poll. Default: all. */
	readonly selectTargets?: ((others: readonly NodeUuid[]) => ReadonlySet<NodeUuid>) | undefined;
	/** Whether this is a round of the background loop, and not of a command. */
	readonly isPeriodic?: boolean | undefined;
	/**
	 * Whether the round may end with these results. It then waits only briefly for the other nodes, since those that are
	 * up respond at about the same time. Default: it waits for all.
	 */
	readonly isSufficient?: ((answers: ReadonlyMap<NodeUuid, PeerAnswer>) => boolean) | undefined;
	readonly pool?: PeerPollOptions['pool'];
	/** Replaces `pollPeer` in tests. */
	readonly poll?: ((peer: PollTarget, options: PeerPollOptions) => Promise<PeerAnswer>) | undefined;
}

/** The peers that glusterd lists. */
export interface PeerList {
	/** The other nodes; null if they are unknown, in which case `problem` says why. */
	readonly members: readonly Member[] | null;
	readonly problem: string | undefined;
	/** Peers whose UUID glusterd doesn't know yet. */
	readonly unidentified: readonly string[];
}

export interface DiscoveryResult extends PeerList {
	/** All candidates for polling: the members and the known config servers. */
	readonly others: readonly NodeUuid[];
	/** One result for each polled node, unless `isSufficient` has ended the round before it. */
	readonly answers: ReadonlyMap<NodeUuid, PeerAnswer>;
}

/** Creates the result for peers that cannot be listed. */
export const unknownPeers = (problem: string): PeerList => ({members: null, problem, unidentified: []});

/** Lists the other nodes with `gluster peer status`. Never rejects; a failure is returned in `problem`. */
export const findMembers = async (
	self: NodeUuid,
	signal: AbortSignal,
	runProgram = run,
): Promise<PeerList> => {
	try {
		const options = {timeoutMs: PEER_STATUS_TIMEOUT_MS, signal};
		const status = parsePeerStatus(await runProgram('gluster', PEER_STATUS_ARGUMENTS, options));
		if (status.kind === 'problem') return unknownPeers(status.problem);
		return {
			members: status.members.filter(m => m.uuid !== self),
			problem: undefined,
			unidentified: status.unidentified,
		};
	} catch (error) {
		return unknownPeers(innermostMessage(error));
	}
};

/** Replaces a node's addresses by the one that `hfs_config set-address` has assigned, since the former may now be another node's. */
export const withAssignedAddress = <T extends Pick<Member, 'uuid' | 'addresses'>>(
	node: T,
	keyring: Keyring | undefined,
): T => {
	const assigned = keyring?.findAddress(node.uuid);
	return assigned === undefined ? node : {...node, addresses: [assigned]};
};

/** Merges the addresses of each node, with glusterd's names first. */
const collectTargets = (
	members: ReadonlyArray<Pick<Member, 'uuid' | 'addresses'>>,
	{extraTargets = [], self, port, credentials}: DiscoverOptions,
): readonly PollTarget[] => {
	const addresses = new Map<NodeUuid, readonly string[]>();
	for (const node of [...members, ...extraTargets])
		if (node.uuid !== self)
			addresses.set(node.uuid, [...new Set([...(addresses.get(node.uuid) ?? []), ...node.addresses])]);
	return [...addresses].map(([uuid, list]) =>
		withAssignedAddress({uuid, addresses: list, port}, credentials.keyring),
	);
};

/** Polls the other nodes in parallel, each with its own deadline. Never rejects. */
export const discover = async (
	membership: PeerList,
	options: DiscoverOptions,
	signal: AbortSignal,
): Promise<DiscoveryResult> => {
	const {poll = pollPeer, selectTargets, credentials, pool, isPeriodic = false, isSufficient} = options;
	const listed = membership.members?.length === 0 ? options.fallbackTargets : membership.members;
	const known = collectTargets(listed ?? [], options);
	const others = known.map(({uuid}) => uuid);
	const chosen = selectTargets?.(others);
	const polled = known.filter(({uuid}) => chosen?.has(uuid) !== false);
	// Periodic rounds use the short timeout: otherwise a node that is off would delay every start and every change.
	const timeoutMs = Math.max(POLL_TIMEOUT_MS, isPeriodic ? 0 : polled.length * TIMEOUT_PER_NODE_MS);
	const received = new Map<NodeUuid, PeerAnswer>();
	const polls = polled.map(async peer => {
		const answer = await poll(peer, {timeoutMs, credentials, pool, signal});
		debug('%s: %s', peer.uuid, answer.kind === 'report' ? answer.report.health : answer.problem);
		received.set(peer.uuid, answer);
	});
	const all = Promise.all(polls);
	const endEarly = async (request: Promise<void>): Promise<unknown> => {
		await request;
		return isSufficient?.(received) === true ? withTimeout(all, times.busyTickMs, () => undefined) : all;
	};
	await Promise.race([all, ...polls.map(endEarly)]);
	const answered = others.filter(uuid => received.has(uuid));
	return {...membership, others, answers: new Map(answered.map(uuid => [uuid, received.get(uuid)!]))};
};
