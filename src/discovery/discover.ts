/** Discovery: finds the other nodes of the cluster and asks them for their status. One observation, without decisions. */
import createDebug from 'debug';
import {type Credentials} from '../keys/key-store.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type PeerAnswer} from '../membership/peer-answer.ts';
import {type Member} from '../membership/report.ts';
import {ASK_TIMEOUT_MS, type AskOptions, askPeer, errorMessage, type PeerToAsk} from './peer-http.ts';
import {parsePeerStatus, PEER_STATUS_ARGUMENTS, type ProgramOutput} from './peer-status.ts';

const debug = createDebug('hekafs:discovery');

/** glusterd answers in 0.1 s; after this it counts as hung. */
const PEER_STATUS_TIMEOUT_MS = 5000;

/** Answers wait for each other in the thread that reads them. On a busy node a late one would count as silence, and refuse a change. */
const ASK_EACH_MS = 200;

export interface DiscoverOptions {
	readonly self: NodeUuid;
	readonly credentials: Credentials;
	/** Runs a program; rejects when it is missing or late (`subprocess/command.ts`). */
	readonly run: (
		program: string,
		args: readonly string[],
		options: {readonly timeoutMs: number; readonly signal: AbortSignal},
	) => Promise<ProgramOutput>;
	/** Port of the other nodes' hekafsd. */
	readonly port: number;
	/** Nodes to ask even when glusterd doesn't list them: the servers that this node knows. */
	readonly alsoAsk?: ReadonlyArray<Pick<Member, 'uuid' | 'addresses'>> | undefined;
	/** Chooses whom to ask; all of them unless given. */
	readonly whom?: ((others: readonly NodeUuid[]) => ReadonlySet<NodeUuid>) | undefined;
	/** `askPeer` unless a test gives another. */
	readonly ask?: ((peer: PeerToAsk, options: AskOptions) => Promise<PeerAnswer>) | undefined;
}

export interface Discovery {
	/** The other nodes; null while they are unknown, and then `problem` says why. */
	readonly members: readonly Member[] | null;
	readonly problem: string | undefined;
	/** Peers whose UUID glusterd doesn't know yet. */
	readonly unidentified: readonly string[];
	/** The other nodes that could be asked: members, and the servers that this node knows. */
	readonly others: readonly NodeUuid[];
	/** One answer for each node that was asked. */
	readonly answers: ReadonlyMap<NodeUuid, PeerAnswer>;
}

/** The parsed outputs: one output is used several times. */
const parsed = new WeakMap<ProgramOutput, ReturnType<typeof parsePeerStatus>>();

/** Runs `gluster peer status`. Never rejects. */
export const findMembers = async (
	{run, self}: Pick<DiscoverOptions, 'run' | 'self'>,
	signal: AbortSignal,
): Promise<Omit<Discovery, 'answers' | 'others'>> => {
	const unknown = (problem: string) => ({members: null, problem, unidentified: []});
	try {
		const output = await run('gluster', PEER_STATUS_ARGUMENTS, {timeoutMs: PEER_STATUS_TIMEOUT_MS, signal});
		const status = parsed.get(output) ?? parsePeerStatus(output);
		parsed.set(output, status);
		if (status.kind === 'problem') return unknown(status.problem);
		const members = status.members.filter(m => m.uuid !== self);
		return {members, problem: undefined, unidentified: status.unidentified};
	} catch (error) {
		return unknown(errorMessage(error));
	}
};

/** The nodes to ask: glusterd's names first, then what we know ourselves. */
const targets = (
	members: readonly Member[],
	{alsoAsk = [], self, port}: DiscoverOptions,
): readonly PeerToAsk[] => {
	const addresses = new Map<NodeUuid, readonly string[]>();
	for (const node of [...members, ...alsoAsk])
		if (node.uuid !== self)
			addresses.set(node.uuid, [...new Set([...(addresses.get(node.uuid) ?? []), ...node.addresses])]);
	return [...addresses].map(([uuid, list]) => ({uuid, addresses: list, port}));
};

/** Finds the other nodes and asks them in parallel, each with its own deadline. Never rejects. */
export const discover = async (
	options: DiscoverOptions,
	{signal}: {readonly signal: AbortSignal},
): Promise<Discovery> => {
	const {ask = askPeer, whom, credentials} = options;
	const found = await findMembers(options, signal);
	const known = targets(found.members ?? [], options);
	const others = known.map(({uuid}) => uuid);
	const chosen = whom?.(others);
	const asked = known.filter(({uuid}) => chosen?.has(uuid) !== false);
	// Not in the rounds of the loop: a node that is off would hold up each start, and the news of a change, for that long.
	const timeoutMs = Math.max(ASK_TIMEOUT_MS, whom === undefined ? asked.length * ASK_EACH_MS : 0);
	const answers = await Promise.all(
		asked.map(async peer => {
			const answer = await ask(peer, {timeoutMs, credentials, signal});
			debug('%s: %s', peer.uuid, answer.kind === 'report' ? answer.report.health : answer.problem);
			return [peer.uuid, answer] as const;
		}),
	);
	return {...found, others, answers: new Map(answers)};
};
