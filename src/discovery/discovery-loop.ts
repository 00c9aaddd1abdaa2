/**
 * Runs discovery periodically and caches each node's latest response, from which the controller gets its cluster view.
 */
import {randomInt} from 'node:crypto';
import {statSync} from 'node:fs';
import {stat} from 'node:fs/promises';
import path from 'node:path';
import {discover, type Discovery, findMembers} from './discover.ts';
import {PEER_STATUS_ARGUMENTS} from './peer-status.ts';
import {whomToAsk} from './poll-targets.ts';
import {run} from '../subprocess/command.ts';
import {areHealthy, type Knowledge, setsIn} from '../heal/cluster-view.ts';
import {type FilesystemId, type NodeUuid} from '../membership/ids.ts';
import {claimsCluster, type PeerAnswer, type PeerContact} from '../membership/peer-answer.ts';
import {reasonFor} from '../membership/reasons.ts';
import {type Reason} from '../membership/reason.ts';
import {type Member, type StatusReport} from '../membership/report.ts';
import {type Server} from '../membership/server-set.ts';
import {HekafsError} from '../errors.ts';
import {type Credentials} from '../keys/key-store.ts';
import {afterAbout} from '../util/repeat.ts';

export interface DiscoveryLoopOptions {
	readonly self: NodeUuid;
	readonly credentials: Credentials;
	/** Why this node may not use its filesystem; undefined if it may. */
	readonly notJoined: () => Reason | undefined;
	/** False for a local backend, which has no cluster. */
	readonly glusterd: boolean;
	/** Usually /var/lib/glusterd. */
	readonly glusterdDirectory: string;
	/** Port of the other nodes' hekafsd. */
	readonly peerPort: number;
	/** The filesystem that this node belongs to. */
	readonly filesystemId: () => FilesystemId | undefined;
	/** The known config servers, which are polled even if glusterd does not list them. */
	readonly servers: () => readonly Server[];
	/** Whether this node is in a steady state: no known problem and no change of the server set. */
	readonly quiet: () => boolean;
	/** Scales the steady-state polling interval of an active node for this node, which may be idle. */
	readonly paceOf: (everyMs: number) => number;
	/**
	 * The coordinator of the current change of the server set; `unknown` if not identified; undefined without a change.
	 */
	readonly changing: () => NodeUuid | 'unknown' | undefined;
}

/** Polling interval during a problem or a change. A node that missed a change follows within this time. */
const ASK_MS = 2000;
/** Steady-state polling interval. A node that misses a change is fenced by the bricks and then polls at once. */
const ASK_QUIET_MS = 5000;
/** Interval of `gluster peer status`, which costs a process. Members rarely change. */
const MEMBERS_MS = 10_000;
/**
 * The longer interval while glusterd's peer files are unchanged. Those files do not show whether a peer is connected.
 */
const MEMBERS_QUIET_MS = 300_000;

/** Range of the random first round number; larger than any cluster. */
const ROUNDS_APART = 1 << 16;

/** When glusterd last replaced one of its per-peer files; undefined if that cannot be determined. */
const peersChangedMs = async (glusterdDirectory: string): Promise<number | undefined> =>
	stat(path.join(glusterdDirectory, 'peers')).then(
		({mtimeMs}) => mtimeMs,
		() => undefined,
	);

type Output = Awaited<ReturnType<typeof run>>;

/** Polls the other nodes in the background and maintains the cluster view. */
export class DiscoveryLoop {
	readonly #o: DiscoveryLoopOptions;
	/** The latest poll result for each other node. */
	#answers: ReadonlyMap<NodeUuid, PeerAnswer> = new Map();
	readonly #lastContacts = new Map<NodeUuid, {readonly version: string; readonly atMs: number}>();
	#round = randomInt(ROUNDS_APART);
	#sinceAll = 0;
	/** Whether a peer reports a different filesystem than this node's. */
	#doubt = false;
	readonly #abort = new AbortController();
	#latest: Discovery | undefined;
	#members: readonly Member[] = [];
	/** Cached per round, because the controller reads it several times per tick. */
	#knowledge: Knowledge | undefined;
	/** Sampled at the start of the last round: a node that has just joined must poll its peers before it acts. */
	#notJoined: Reason | undefined;
	#learnt: (peers: readonly Member[] | null) => void = () => undefined;
	/** Cancels the next round. */
	#callOff: () => void = () => undefined;
	/** Starts a round at once; undefined while a round is running or due soon. */
	#begin: (() => void) | undefined;
	#peerStatus:
		| {readonly atMs: number; readonly changedMs: number | undefined; readonly output: Promise<Output>}
		| undefined;

	constructor(options: DiscoveryLoopOptions) {
		this.#o = options;
	}

	/**
	 * Starts polling. Does nothing with a local backend.
	 * @param onRound Called after each round with glusterd's peers, or with null if glusterd did not respond.
	 */
	start(learnt: (peers: readonly Member[] | null) => void): void {
		if (!this.#o.glusterd) return;
		this.#learnt = learnt;
		const round = async (): Promise<void> => {
			this.#begin = undefined;
			const {members} = await this.#ask(others => this.#whom(others));
			if (this.#abort.signal.aborted) return;
			learnt(members);
			const quiet = this.#quiet;
			this.#callOff = afterAbout(quiet ? this.#o.paceOf(ASK_QUIET_MS) : ASK_MS, () => void round());
			if (quiet) this.#begin = () => void round();
		};
		void round();
	}

	/** Starts the next round early if the steady state has ended or glusterd's peers have changed. */
	hasten(): void {
		if (this.#begin === undefined || (this.#quiet && !this.#arePeersNew)) return;
		this.#callOff();
		this.#begin();
	}

	/** Lists the last successful poll of each peer. */
	listContacts(): readonly PeerContact[] {
		const nowMs = performance.now();
		return [...this.#lastContacts].map(([uuid, {version, atMs}]) => ({uuid, version, ageMs: nowMs - atMs}));
	}

	/** Stops polling and aborts the requests in flight. */
	stop(): void {
		this.#callOff();
		this.#begin = undefined;
		this.#abort.abort();
	}

	/** Queries glusterd and polls all nodes now, bypassing the caches. Never rejects. */
	async askNow(): Promise<Discovery> {
		this.#peerStatus = undefined;
		return this.#ask();
	}

	/** Runs `pollAll` and notifies the controller. */
	async refresh(): Promise<void> {
		this.#learnt((await this.askNow()).members);
	}

	/**
	 * The peers that `gluster peer status` lists now.
	 * @throws HekafsError HEKAFS_PROGRAM_FAILED if glusterd does not answer.
	 */
	async pool(): Promise<readonly NodeUuid[]> {
		const {members, problem} = await findMembers({run, self: this.#o.self}, this.#abort.signal);
		if (members !== null) return members.map(({uuid}) => uuid);
		const {text, remedy} = reasonFor.membersUnknown(problem ?? '');
		throw new HekafsError('HEKAFS_PROGRAM_FAILED', text, {remedy});
	}

	/** The members that glusterd listed last. The list is retained while glusterd is down. */
	members(): readonly Member[] {
		return this.#members;
	}

	/** The reports of the nodes that responded to their latest poll. */
	reports(): readonly StatusReport[] {
		return [...this.#answers].flatMap(([node, answer]) =>
			// The key may have been revoked since the poll.
			answer.kind === 'report' && this.#hasJoined(node) ? [answer.report] : [],
		);
	}

	/**
	 * Lists a node's addresses, best first: where it last responded, then glusterd's names, then the one in the server
	 * set.
	 */
	addressesOf(node: NodeUuid): readonly string[] {
		const answer = this.#answers.get(node);
		const answered = answer?.kind === 'report' ? [answer.address] : [];
		const named = this.members().find(member => member.uuid === node)?.addresses ?? [];
		const recorded = this.#o.servers().flatMap(({uuid, address}) => (uuid === node ? [address] : []));
		return [...new Set([...answered, ...named, ...recorded])];
	}

	/** Returns the cluster view as of the last round. */
	knowledge(): Knowledge {
		return (this.#knowledge ??= this.#conclude());
	}

	#conclude(): Knowledge {
		const latest = this.#latest;
		const reports = this.reports();
		return {
			asked: latest !== undefined || !this.#o.glusterd,
			members: latest?.members == null ? undefined : latest.others.length,
			joined: new Set(this.#o.credentials.keyring.validKeys.map(({node}) => node)).size,
			sets: setsIn(reports),
			acting: reports.flatMap(({acting}) => (acting === undefined ? [] : [acting])),
			hints: latest === undefined ? [] : this.#hints(latest),
			notJoined: this.#notJoined ?? this.#o.notJoined(),
			nearbyCluster: [...this.#answers].flatMap(([node, answer]) =>
				claimsCluster(answer) ? [this.#nameOf(node)] : [],
			)[0],
			areServersHealthy: areHealthy(
				this.#o.servers().filter(({uuid}) => uuid !== this.#o.self),
				this.#answers,
			),
			bricksDown: new Map(
				reports.flatMap(({node, reasons}) =>
					reasons.filter(({code}) => code === 'brick-down').map(reason => [node.uuid, reason] as const),
				),
			),
		};
	}

	#hints({members, problem}: Discovery): readonly Reason[] {
		const unknown =
			members === null ? [reasonFor.membersUnknown(problem ?? 'glusterd is not responding')] : [];
		const isServer = (node: NodeUuid): boolean => this.#o.servers().some(({uuid}) => uuid === node);
		const unreachable = [...this.#answers].flatMap(([node, answer]) => {
			if (answer.kind === 'report') return [];
			if (answer.kind !== 'untrusted') return [reasonFor.peerUnreachable(this.#nameOf(node), answer.problem)];
			// A peer that has not joined is irrelevant unless it is a config server.
			const matters = isServer(node) || answer.has === undefined;
			return matters ? [reasonFor.peerUntrusted(this.#nameOf(node), answer.problem)] : [];
		});
		return [...unknown, ...unreachable];
	}

	#nameOf(node: NodeUuid): string {
		return this.addressesOf(node)[0] ?? node;
	}

	#hasJoined(node: NodeUuid): boolean {
		return this.#o.credentials.keyring.keysOf(node).length > 0;
	}

	get #quiet(): boolean {
		return !this.#doubt && this.#o.quiet();
	}

	get #arePeersNew(): boolean {
		const peers = statSync(path.join(this.#o.glusterdDirectory, 'peers'), {throwIfNoEntry: false});
		return this.#peerStatus !== undefined && this.#peerStatus.changedMs !== peers?.mtimeMs;
	}

	#whom(others: readonly NodeUuid[]): ReadonlySet<NodeUuid> {
		const {self, servers, changing} = this.#o;
		const known = new Set(others);
		const serving = servers().map(({uuid}) => uuid);
		return whomToAsk({
			number: this.#round++,
			sinceAll: this.#sinceAll++,
			others,
			servers: serving.filter(uuid => known.has(uuid)),
			serving: serving.includes(self),
			answers: this.#answers,
			quiet: this.#quiet,
			doubt: this.#doubt,
			changing: changing(),
		});
	}

	/** Whether a report names another filesystem than this node's. */
	#contradicts({filesystemId}: StatusReport): boolean {
		const own = this.#o.filesystemId();
		return own !== undefined && filesystemId !== null && filesystemId !== own;
	}

	/** @param selectTargets Selects the nodes to poll. Default: all other nodes. */
	async #ask(whom?: (others: readonly NodeUuid[]) => ReadonlySet<NodeUuid>): Promise<Discovery> {
		const {self, peerPort, servers, credentials} = this.#o;
		const notJoined = this.#o.notJoined();
		const found = await discover(
			{
				self,
				credentials,
				port: peerPort,
				whom,
				alsoAsk: servers().map(({uuid, address}) => ({uuid, addresses: [address]})),
				run: async (program, args, options) =>
					args === PEER_STATUS_ARGUMENTS ? this.#membersOutput(options) : run(program, args, options),
			},
			{signal: this.#abort.signal},
		);
		const discovery: Discovery = {
			...found,
			members: found.members?.map(member => ({...member, joined: this.#hasJoined(member.uuid)})) ?? null,
			// Another response in this round may have delivered a key revocation.
			answers: new Map(
				[...found.answers].map(([node, answer]) => [
					node,
					answer.kind === 'report' && !this.#hasJoined(node)
						? {kind: 'untrusted', problem: 'its key was revoked', has: 'keyring'}
						: answer,
				]),
			),
		};
		this.#latest = discovery;
		this.#notJoined = notJoined;
		const {others, answers} = discovery;
		for (const [uuid, answer] of answers)
			if (answer.kind === 'report')
				this.#lastContacts.set(uuid, {version: answer.report.version, atMs: performance.now()});
		if (answers.size === others.length) this.#sinceAll = 0;
		this.#answers = new Map(
			others.flatMap(uuid => {
				const answer = answers.get(uuid) ?? this.#answers.get(uuid);
				return answer === undefined ? [] : [[uuid, answer] as const];
			}),
		);
		this.#doubt = this.reports().some(report => this.#contradicts(report));
		this.#members = (discovery.members ?? this.#members).map(member => {
			const answer = this.#answers.get(member.uuid);
			return answer === undefined ? member : {...member, answers: answer.kind === 'report'};
		});
		this.#knowledge = undefined;
		return discovery;
	}

	/** Runs `gluster peer status` or returns its cached output. Failures are not cached. */
	async #membersOutput(options: Parameters<typeof run>[2]): Promise<Output> {
		const now = performance.now();
		const changedMs = await peersChangedMs(this.#o.glusterdDirectory);
		const kept = this.#peerStatus;
		const isKnown = changedMs !== undefined;
		const isStale =
			kept === undefined ||
			(isKnown && changedMs !== kept.changedMs) ||
			now - kept.atMs > (isKnown && this.#quiet ? MEMBERS_QUIET_MS : MEMBERS_MS);
		if (isStale)
			this.#peerStatus = {atMs: now, changedMs, output: run('gluster', PEER_STATUS_ARGUMENTS, options)};
		try {
			const output = await this.#peerStatus!.output;
			if (output.exitCode !== 0) this.#peerStatus = undefined;
			return output;
		} catch (error) {
			this.#peerStatus = undefined;
			throw error;
		}
	}
}
