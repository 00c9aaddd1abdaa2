/**
 * Runs discovery periodically and caches each node's latest response, from which the controller gets its cluster view.
 */
import {randomInt} from 'node:crypto';
import {statSync} from 'node:fs';
import {stat} from 'node:fs/promises';
import path from 'node:path';
import {monotonicMs} from '../system/util/steady-clock.ts';
import {
	discover,
	type DiscoverOptions,
	type DiscoveryResult,
	findMembers,
	withAssignedAddress,
	type PeerList,
	unknownPeers,
} from './discover.ts';
import {selectPollTargets} from './poll-targets.ts';
import {areHealthy, type ClusterView, collectReportedSets} from '../heal/cluster-view.ts';
import {type FilesystemId, type NodeUuid} from '../membership/ids.ts';
import {
	claimsCluster,
	type ClockSample,
	type PeerAnswer,
	type PeerContact,
} from '../membership/peer-answer.ts';
import {reasonFor} from '../membership/reasons.ts';
import {type Reason} from '../membership/reason.ts';
import {type Member, type StatusReport} from '../membership/report.ts';
import {type Server} from '../membership/server-set.ts';
import {HekafsError} from '../system/errors.ts';
import {ConnectionPool} from '../membership/keys/connection-pool.ts';
import {type Credentials} from '../membership/keys/key-store.ts';
import {type Task, type TaskRunner} from '../system/util/tasks.ts';
import {type Clock} from '../system/util/wait.ts';
import {PeerNameStore, withRecordedName, collectNames, type PeerNames} from './peer-names.ts';

export interface DiscoveryLoopOptions {
	readonly self: NodeUuid;
	readonly credentials: Credentials;
	readonly now: Clock['now'];
	/** Why this node may not use its filesystem; undefined if it may. */
	readonly notJoined: () => Reason | undefined;
	/** False for a local backend, which has no cluster. */
	readonly glusterd: boolean;
	/** Why glusterd's peers are not this node's peers; undefined if they are. */
	readonly glusterdProblem: () => Reason | undefined;
	/** Usually /var/lib/glusterd. */
	readonly glusterdDirectory: string;
	/** hekafsd's `--state`. */
	readonly stateDirectory: string;
	/** Port of the other nodes' hekafsd. */
	readonly peerPort: number;
	/** The filesystem that this node belongs to. */
	readonly filesystemId: () => FilesystemId | undefined;
	/** The known config servers, which are polled even if glusterd does not list them. */
	readonly servers: () => readonly Server[];
	/** Whether the first round may end with these results. See `DiscoverOptions.isSufficient`. */
	readonly mayStart: DiscoverOptions['isSufficient'];
	/** Whether this node is in a steady state: no known problem and no change of the server set. */
	readonly steady: () => boolean;
	/** Scales the steady-state polling interval of an active node for this node, which may be idle. */
	readonly scaleInterval: (intervalMs: number) => number;
	/**
	 * The coordinator of the current change of the server set; `unknown` if not identified; undefined without a change.
	 */
	readonly changing: () => NodeUuid | 'unknown' | undefined;
}

/**
 * Polling interval while the filesystem is unhealthy or the server set is changing. A node that missed a change follows
 * within this time.
 */
const POLL_MS = 2000;
/** Steady-state polling interval. A node that misses a server set change is fenced by the bricks and then polls at once. */
const STEADY_POLL_MS = 5000;
/** Interval of `gluster peer status`, which costs a process. Members rarely change. */
const MEMBERS_MS = 10_000;
/**
 * The longer interval while glusterd's peer files are unchanged. Those files do not show whether a peer is connected.
 */
const STEADY_MEMBERS_MS = 300_000;

/** Range of the random first round number; larger than any cluster. */
const FIRST_ROUND_RANGE = 1 << 16;

/** When glusterd last replaced one of its per-peer files; undefined if that cannot be determined. */
const readPeersMtime = async (glusterdDirectory: string): Promise<number | undefined> =>
	stat(path.join(glusterdDirectory, 'peers')).then(
		({mtimeMs}) => mtimeMs,
		() => undefined,
	);

/** Polls the other nodes in the background and maintains the cluster view. */
export class DiscoveryLoop {
	readonly #options: DiscoveryLoopOptions;
	readonly #pool: ConnectionPool;
	readonly #nameStore: PeerNameStore;
	/** The latest poll result for each other node. */
	#answers: ReadonlyMap<NodeUuid, PeerAnswer> = new Map();
	/** The results of polls that began while this node's keyring did not list the polled node. */
	readonly #answersBeforeJoin = new WeakSet<PeerAnswer>();
	/** When the polls without a response began. */
	readonly #silentPollsMs = new WeakMap<PeerAnswer, number>();
	readonly #lastContacts = new Map<NodeUuid, {readonly version: string; readonly atMs: number}>();
	#round = randomInt(FIRST_ROUND_RANGE);
	#roundsSinceFullPoll = 0;
	/** Whether a peer reports a different filesystem than this node's. */
	#hasConflict = false;
	readonly #abort = new AbortController();
	#latest: DiscoveryResult | undefined;
	#members: readonly Member[] = [];
	/** Cached per round, because the controller reads it several times per tick. */
	#clusterView: ClusterView | undefined;
	/** glusterd's last list of peers that was not empty. */
	#lastPeers: readonly Member[] = [];
	/** Sampled at the start of the last round: a node that has just joined must poll its peers before it acts. */
	#notJoined: Reason | undefined;
	#onRound: (peers: readonly Member[] | null) => Promise<void> = async () => Promise.resolve();
	#task: Task | undefined;
	/** Whether the loop is waiting for its next round at the rate of the steady state. */
	#isSlowed = false;
	#peerStatus:
		| {readonly atMs: number; readonly changedMs: number | undefined; readonly list: Promise<PeerList>}
		| undefined;

	constructor(options: DiscoveryLoopOptions) {
		this.#options = options;
		this.#pool = new ConnectionPool(options.credentials);
		this.#nameStore = new PeerNameStore(options.stateDirectory);
	}

	/**
	 * Starts polling. Does nothing with a local backend.
	 * @param onRound Called after each round with glusterd's peers, or with null if glusterd did not respond. Must not
	 *   reject. The next round waits for it.
	 */
	start(tasks: TaskRunner, onRound: (peers: readonly Member[] | null) => Promise<void>): void {
		if (!this.#options.glusterd) return;
		this.#onRound = onRound;
		const atLeastEveryMs = (): number =>
			this.#isSlowed ? this.#options.scaleInterval(this.#isSteady ? STEADY_POLL_MS : POLL_MS) : POLL_MS;
		this.#task = tasks.run('poll the other nodes', {atLeastEveryMs}, async () => {
			this.#isSlowed = false;
			const {members} = await this.#poll({
				selectTargets: others => this.#selectTargets(others),
				isPeriodic: true,
				isSufficient: this.#latest === undefined ? this.#options.mayStart : undefined,
				pool: this.#pool,
			});
			if (this.#abort.signal.aborted) return;
			await onRound(members);
			this.#isSlowed = this.#maySlow;
		});
		this.#task.wake();
	}

	/** Starts the next round early if the steady state has ended or glusterd's peers have changed. */
	pollIfNeeded(): void {
		if (this.#isSlowed && (!this.#maySlow || this.#havePeersChanged)) this.#task?.wake();
	}

	/** Lists the last successful poll of each peer. */
	listContacts(): readonly PeerContact[] {
		const nowMs = this.#options.now();
		return [...this.#lastContacts].map(([uuid, {version, atMs}]) => ({uuid, version, ageMs: nowMs - atMs}));
	}

	/** Returns when the latest poll of a node began, if it has had no response. */
	findSilentPollMs(node: NodeUuid): number | undefined {
		const answer = this.#answers.get(node);
		return answer && this.#silentPollsMs.get(answer);
	}

	/** Returns the config servers' clocks, with null for those that missed their latest poll; undefined before the first round. */
	listServerClocks(): ReadonlyMap<NodeUuid, ClockSample | 'local' | null> | undefined {
		const {self, servers, glusterd} = this.#options;
		if (glusterd && this.#latest === undefined) return undefined;
		const clocks = new Map<NodeUuid, ClockSample | 'local' | null>();
		for (const {uuid} of servers()) {
			const answer = this.#answers.get(uuid);
			const clock = uuid === self ? 'local' : answer?.kind === 'report' ? answer.clock : undefined;
			clocks.set(uuid, clock ?? null);
		}
		return clocks;
	}

	/** Returns by how many ms the clocks of this node and of those that respond differ at least. */
	measureClockSkew(): number {
		const localMs = Date.now() - monotonicMs();
		const samples = [...this.#answers.values()].flatMap(each =>
			each.kind === 'report' ? (each.clock ?? []) : [],
		);
		return (
			Math.max(localMs, ...samples.map(({minMs}) => minMs)) -
			Math.min(localMs, ...samples.map(({maxMs}) => maxMs))
		);
	}

	/** Stops polling and aborts the requests in flight. */
	stop(): void {
		void this.#task?.stop();
		this.#abort.abort();
	}

	/** Queries glusterd and polls all nodes now, bypassing the caches and on new connections. Never rejects. */
	async pollAll(): Promise<DiscoveryResult> {
		this.#peerStatus = undefined;
		return this.#poll();
	}

	/** Polls some nodes now, and reuses their connections. Queries glusterd only if one of them is new. Never rejects. */
	async pollNodes(nodes: readonly NodeUuid[]): Promise<DiscoveryResult> {
		const isKnown = (node: NodeUuid): boolean =>
			node === this.#options.self || this.#members.some(({uuid}) => uuid === node);
		if (!nodes.every(isKnown)) this.#peerStatus = undefined;
		return this.#poll({selectTargets: () => new Set(nodes), pool: this.#pool});
	}

	/** Runs `pollNodes`, or by default `pollAll`, and notifies the controller. */
	async refresh(nodes?: readonly NodeUuid[]): Promise<void> {
		const {members} = await (nodes === undefined ? this.pollAll() : this.pollNodes(nodes));
		await this.#onRound(members);
	}

	/**
	 * The peers that `gluster peer status` lists now.
	 * @throws HekafsError HEKAFS_PROGRAM_FAILED if glusterd does not answer.
	 */
	async listPeers(): Promise<readonly NodeUuid[]> {
		const lost = this.#options.glusterdProblem();
		if (lost !== undefined) throw new HekafsError('HEKAFS_PROGRAM_FAILED', lost.text, {remedy: lost.remedy});
		const {members, problem} = await findMembers(this.#options.self, this.#abort.signal);
		if (members !== null) return members.map(({uuid}) => uuid);
		const {text, remedy} = reasonFor.membersUnknown(problem ?? '');
		throw new HekafsError('HEKAFS_PROGRAM_FAILED', text, {remedy});
	}

	/** The members that glusterd listed last, at their current addresses. The list is retained while glusterd is down. */
	members(): readonly Member[] {
		return this.#members.map(member => withAssignedAddress(member, this.#options.credentials.keyring));
	}

	/** Like `members`, but with the addresses that glusterd has. */
	listedMembers(): readonly Member[] {
		return this.#members;
	}

	/** The names that this node uses for the members, and a member's name for this node. */
	listNames(): PeerNames {
		return {...collectNames(this.reports().flatMap(({members}) => members)), ...this.#nameStore.names};
	}

	/** Adopts another node's `listNames` when this node joins. A name applies only if the local glusterd lists it. */
	adoptNames(names: PeerNames): void {
		this.#nameStore.record(names);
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
	 * set. An address from `hfs_config set-address` replaces them all.
	 */
	listAddresses(node: NodeUuid): readonly string[] {
		const assigned = this.#options.credentials.keyring.findAddress(node);
		if (assigned !== undefined) return [assigned];
		const answer = this.#answers.get(node);
		const lastUsed = answer?.kind === 'report' ? [answer.address] : [];
		const named = this.#members.find(member => member.uuid === node)?.addresses ?? [];
		const recorded = this.#options.servers().flatMap(({uuid, address}) => (uuid === node ? [address] : []));
		return [...new Set([...lastUsed, ...named, ...recorded])];
	}

	/** Returns the cluster view as of the last round. */
	clusterView(): ClusterView {
		return (this.#clusterView ??= this.#buildClusterView());
	}

	#buildClusterView(): ClusterView {
		const latest = this.#latest;
		const reports = this.reports();
		return {
			polled: latest !== undefined || !this.#options.glusterd,
			members: latest?.members == null ? undefined : latest.others.length,
			joined: new Set(this.#options.credentials.keyring.validKeys.map(({node}) => node)).size,
			sets: collectReportedSets(reports),
			activeChanges: reports.flatMap(({acting}) => (acting === undefined ? [] : [acting])),
			hints: latest === undefined ? [] : this.#collectHints(latest),
			notJoined: this.#notJoined ?? this.#options.notJoined(),
			nearbyCluster: [...this.#answers].flatMap(([node, answer]) =>
				claimsCluster(answer) ? [this.#displayName(node)] : [],
			)[0],
			areServersHealthy: areHealthy(
				this.#options.servers().filter(({uuid}) => uuid !== this.#options.self),
				this.#answers,
			),
			serverAddresses: new Map(
				this.#options
					.servers()
					.flatMap(({uuid}) =>
						this.#answers.get(uuid)?.kind === 'report' ? [[uuid, this.#displayName(uuid)] as const] : [],
					),
			),
			fullServers: reports.filter(({space}) => space?.level === 'full').map(({node}) => node.uuid),
			reservedServers: reports
				.filter(({space}) => space?.reservedForRoot === true)
				.map(({node}) => node.uuid),
			bricksDown: new Map(
				reports.flatMap(({node, reasons}) =>
					reasons.filter(({code}) => code === 'brick-down').map(reason => [node.uuid, reason] as const),
				),
			),
			failingDisks: new Map(
				this.#options.servers().flatMap(server => {
					const reasons = reports.find(({node}) => node.uuid === server.uuid)?.reasons ?? [];
					const disk = reasons.find(({code}) => code === 'disk-failing' || code === 'quota-exceeded');
					const isDown = reasons.some(({code}) => code === 'brick-down');
					return disk === undefined || isDown
						? []
						: [[server.uuid, reasonFor.serverDiskFailing(server, disk)]];
				}),
			),
		};
	}

	#collectHints({members, problem}: DiscoveryResult): readonly Reason[] {
		const unknown =
			members === null && this.#options.glusterdProblem() === undefined
				? [reasonFor.membersUnknown(problem ?? 'glusterd is not responding')]
				: [];
		const isServer = (node: NodeUuid): boolean => this.#options.servers().some(({uuid}) => uuid === node);
		const unreachable = [...this.#answers].flatMap(([node, answer]) => {
			if (answer.kind === 'report') return [];
			if (answer.kind !== 'untrusted')
				return [reasonFor.peerUnreachable(this.#displayName(node), answer.problem)];
			// A peer that has not joined is irrelevant unless it is a config server.
			const isRelevant = isServer(node) || answer.has === undefined;
			return isRelevant ? [reasonFor.peerUntrusted(this.#displayName(node), answer.problem)] : [];
		});
		return [...unknown, ...unreachable];
	}

	#displayName(node: NodeUuid): string {
		return this.listAddresses(node)[0] ?? node;
	}

	#hasJoined(node: NodeUuid): boolean {
		return this.#options.credentials.keyring.findValidKeys(node).length > 0;
	}

	/** Whether the latest poll of a member failed only because it, or this node, had yet to join. */
	#isOutdated(node: NodeUuid): boolean {
		const answer = this.#answers.get(node);
		const hadNotJoined =
			answer?.kind === 'untrusted' && (answer.has === 'nothing' || this.#answersBeforeJoin.has(answer));
		return hadNotJoined && this.#hasJoined(node);
	}

	get #isSteady(): boolean {
		return !this.#hasConflict && this.#options.steady();
	}

	/** Whether this node has neither a keyring nor a filesystem. No peer then sends it a report, so its polls only yield advice. */
	get #isWaitingToJoin(): boolean {
		return this.#options.credentials.keyring.isEmpty && this.#options.filesystemId() === undefined;
	}

	get #maySlow(): boolean {
		return this.#isSteady || this.#isWaitingToJoin;
	}

	get #havePeersChanged(): boolean {
		const peers = statSync(path.join(this.#options.glusterdDirectory, 'peers'), {throwIfNoEntry: false});
		return this.#peerStatus !== undefined && this.#peerStatus.changedMs !== peers?.mtimeMs;
	}

	#selectTargets(others: readonly NodeUuid[]): ReadonlySet<NodeUuid> {
		const {self, servers, changing} = this.#options;
		const known = new Set(others);
		const serving = servers().map(({uuid}) => uuid);
		return selectPollTargets({
			number: this.#round++,
			roundsSinceFullPoll: this.#roundsSinceFullPoll++,
			others,
			servers: serving.filter(uuid => known.has(uuid)),
			serving: serving.includes(self),
			answers: this.#answers,
			isOutdated: node => this.#isOutdated(node),
			isWaitingToJoin: this.#isWaitingToJoin,
			steady: this.#isSteady,
			hasConflict: this.#hasConflict,
			changing: changing(),
		});
	}

	/**
	 * A sole server whose glusterd lists no peers has no other server to poll. Only the members can then say whether they
	 * were detached, or whether glusterd has lost its state.
	 */
	#listFallbackTargets(): ReadonlyArray<Pick<Member, 'uuid' | 'addresses'>> {
		const {self, servers, credentials} = this.#options;
		if (servers().length !== 1 || servers()[0]!.uuid !== self) return [];
		return credentials.keyring.validKeys.map(({node, name}) => ({
			uuid: node,
			addresses: this.#lastPeers.find(({uuid}) => uuid === node)?.addresses ?? [name],
		}));
	}

	/** Whether a report names another filesystem than this node's. */
	#contradicts({filesystemId}: StatusReport): boolean {
		const own = this.#options.filesystemId();
		return own !== undefined && filesystemId !== null && filesystemId !== own;
	}

	async #poll(
		round: Pick<DiscoverOptions, 'selectTargets' | 'isPeriodic' | 'isSufficient' | 'pool'> = {},
	): Promise<DiscoveryResult> {
		const {self, peerPort, servers, credentials} = this.#options;
		const notJoined = this.#options.notJoined();
		const [keyringBefore, startMs] = [credentials.keyring, this.#options.now()];
		const glusterdProblem = this.#options.glusterdProblem()?.text;
		const listed = glusterdProblem === undefined ? await this.#listMembers() : unknownPeers(glusterdProblem);
		const result = await discover(
			listed,
			{
				self,
				credentials,
				port: peerPort,
				...round,
				fallbackTargets: this.#listFallbackTargets(),
				extraTargets: [
					...(glusterdProblem === undefined ? [] : this.#members),
					...servers().map(({uuid, address}) => ({uuid, addresses: [address]})),
				],
			},
			this.#abort.signal,
		);
		const discovery: DiscoveryResult = {
			...result,
			members: result.members?.map(member => ({...member, joined: this.#hasJoined(member.uuid)})) ?? null,
			// Another response in this round may have delivered a key revocation.
			answers: new Map(
				[...result.answers].map(([node, answer]) => [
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
		for (const [uuid, answer] of answers) {
			if (keyringBefore.findValidKeys(uuid).length === 0) this.#answersBeforeJoin.add(answer);
			if (answer.kind === 'silent') this.#silentPollsMs.set(answer, startMs);
			if (answer.kind === 'report')
				this.#lastContacts.set(uuid, {version: answer.report.version, atMs: this.#options.now()});
		}
		if (answers.size === others.length) this.#roundsSinceFullPoll = 0;
		this.#answers = new Map(
			others.flatMap(uuid => {
				const answer = answers.get(uuid) ?? this.#answers.get(uuid);
				return answer === undefined ? [] : [[uuid, answer] as const];
			}),
		);
		this.#hasConflict = this.reports().some(report => this.#contradicts(report));
		this.#members = (discovery.members ?? this.#members).map(member => {
			const answer = this.#answers.get(member.uuid);
			const isUnknown =
				answer === undefined || (this.#answersBeforeJoin.has(answer) && this.#isOutdated(member.uuid));
			return isUnknown ? member : {...member, answers: answer.kind === 'report'};
		});
		if (this.#members.length > 0) {
			this.#lastPeers = this.#members;
			this.#recordNames();
		}
		this.#clusterView = undefined;
		return discovery;
	}

	/** Fixes the name of each member that has joined. Until this node has a filesystem, the adopted names apply. */
	#recordNames(): void {
		if (this.#options.filesystemId() === undefined) return;
		// Rounds can overlap, so this one may have begun before a name was recorded.
		const members = this.#members.map(member => withRecordedName(member, this.#nameStore.names));
		this.#nameStore.record(collectNames(members.filter(({uuid}) => this.#hasJoined(uuid))));
	}

	/** Runs `findMembers` or takes its cached result, and puts the recorded names first. Failures are not cached. */
	async #listMembers(): Promise<PeerList> {
		const now = this.#options.now();
		const changedMs = await readPeersMtime(this.#options.glusterdDirectory);
		const cached = this.#peerStatus;
		const isKnown = changedMs !== undefined;
		const isStale =
			cached === undefined ||
			(isKnown && changedMs !== cached.changedMs) ||
			now - cached.atMs >
				(isKnown && this.#isSteady ? STEADY_MEMBERS_MS : this.#options.scaleInterval(MEMBERS_MS));
		if (isStale)
			this.#peerStatus = {atMs: now, changedMs, list: findMembers(this.#options.self, this.#abort.signal)};
		const list = await this.#peerStatus!.list;
		if (list.members === null) this.#peerStatus = undefined;
		return {
			...list,
			members: list.members?.map(each => withRecordedName(each, this.#nameStore.names)) ?? null,
		};
	}
}
