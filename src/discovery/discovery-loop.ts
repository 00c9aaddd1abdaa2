/** Repeats discovery, and keeps the last answer of each node. It informs the control loop and decides nothing. */
import {randomInt} from 'node:crypto';
import {readdirSync, readFileSync, statSync} from 'node:fs';
import {stat} from 'node:fs/promises';
import path from 'node:path';
import {discover, type Discovery} from './discover.ts';
import {PEER_STATUS_ARGUMENTS} from './peer-status.ts';
import {whomToAsk} from './whom-to-ask.ts';
import {run} from '../programs/command.ts';
import {areHealthy, isDetached, type Knowledge, setsIn} from '../heal/knowledge.ts';
import {type FilesystemId, type NodeUuid} from '../membership/ids.ts';
import {type PeerAnswer} from '../membership/peer-answer.ts';
import {reasonFor} from '../membership/reasons.ts';
import {type Reason} from '../membership/reason.ts';
import {type Member, type StatusReport} from '../membership/report.ts';
import {type Server} from '../membership/server-set.ts';
import {NamedAddresses} from '../heal/admission.ts';
import {afterAbout} from '../repeat.ts';

export interface DiscoveryLoopOptions {
	readonly self: NodeUuid;
	/** False for a local backend, which has no cluster. */
	readonly glusterd: boolean;
	/** Usually /var/lib/glusterd. */
	readonly glusterdDirectory: string;
	/** Port of the other nodes' hekafsd. */
	readonly peerPort: number;
	/** The filesystem that this node belongs to. */
	readonly filesystemId: () => FilesystemId | undefined;
	/** The servers that this node knows; they are asked even when glusterd does not list them. */
	readonly servers: () => readonly Server[];
	/** Whether this node knows of no problem, and of no change of the server set. */
	readonly quiet: () => boolean;
	/** How often to ask while it is quiet, given how often a node in use does. */
	readonly paceOf: (everyMs: number) => number;
	/** The node that changes the server set now; undefined while none does. */
	readonly changing: () => NodeUuid | 'somebody' | undefined;
}

/** How often nodes are asked while something is wrong or changes; a node that has missed a change follows within this time. */
const ASK_MS = 2000;
/** The same at rest. A node that misses a change of the server set is cut off from the bricks, and then asks at once. */
const ASK_QUIET_MS = 5000;
/** How often `gluster peer status` runs, which costs a process; members rarely change. */
const MEMBERS_MS = 10_000;
/** The same while glusterd's files say that nothing has changed. They don't say whether a peer is connected. */
const MEMBERS_QUIET_MS = 300_000;

/** Members' addresses are looked up the more seldom the more there are. One that is out of date only counts against the limit of strangers' connections. */
const RESOLVE_PER_NAME_MS = 7500;

/** More than a cluster has nodes. */
const ROUNDS_APART = 1 << 16;

/** When glusterd last replaced one of its files on peers, of which it has one for each; undefined when that can't be told. */
const peersChangedMs = async (glusterdDirectory: string): Promise<number | undefined> =>
	stat(path.join(glusterdDirectory, 'peers')).then(
		({mtimeMs}) => mtimeMs,
		() => undefined,
	);

/**
 * The names and addresses of the peers, as glusterd has stored them: bricks go on admitting them while it is down.
 * @returns undefined when they can't be read
 */
export const storedPeers = (glusterdDirectory: string): readonly string[] | undefined => {
	const directory = path.join(glusterdDirectory, 'peers');
	try {
		return readdirSync(directory).flatMap(name =>
			[...readFileSync(path.join(directory, name), 'latin1').matchAll(/^hostname\d+=(\S+)$/gm)].map(
				([, address]) => address!,
			),
		);
	} catch {
		return undefined;
	}
};

type Output = Awaited<ReturnType<typeof run>>;

export class DiscoveryLoop {
	readonly #o: DiscoveryLoopOptions;
	/** The last answer of each other node. */
	#answers: ReadonlyMap<NodeUuid, PeerAnswer> = new Map();
	#round = randomInt(ROUNDS_APART);
	#sinceAll = 0;
	/** Whether a node has reported something that contradicts what this one knows. */
	#doubt = false;
	readonly #abort = new AbortController();
	#latest: Discovery | undefined;
	#members: readonly Member[] = [];
	/** Made once for each round: the loop asks for it several times at each turn. */
	#knowledge: Knowledge | undefined;
	readonly #ips = new NamedAddresses({perNameMs: RESOLVE_PER_NAME_MS});
	/** Cancels the next round. */
	#callOff: () => void = () => undefined;
	/** Begins a round now; undefined while one is under way, or soon to come. */
	#begin: (() => void) | undefined;
	#peerStatus:
		| {readonly atMs: number; readonly changedMs: number | undefined; readonly output: Promise<Output>}
		| undefined;

	constructor(options: DiscoveryLoopOptions) {
		this.#o = options;
	}

	/** @param learnt called after each round */
	start(learnt: () => void): void {
		if (!this.#o.glusterd) return;
		const round = async (): Promise<void> => {
			this.#begin = undefined;
			await this.#ask(others => this.#whom(others));
			if (this.#abort.signal.aborted) return;
			learnt();
			const quiet = this.#quiet;
			this.#callOff = afterAbout(quiet ? this.#o.paceOf(ASK_QUIET_MS) : ASK_MS, () => void round());
			if (quiet) this.#begin = () => void round();
		};
		void round();
	}

	/**
	 * To be called whenever something may have gone wrong: then nodes are asked now. Also when glusterd has got another peer: the servers restart
	 * their bricks for it one after the other, counted from when each of them has noticed.
	 */
	hasten(): void {
		if (this.#begin === undefined || (this.#quiet && !this.#arePeersNew)) return;
		this.#callOff();
		this.#begin();
	}

	stop(): void {
		this.#callOff();
		this.#begin = undefined;
		this.#abort.abort();
	}

	/** Asks all nodes now, and glusterd. */
	async askNow(): Promise<Discovery> {
		this.#peerStatus = undefined;
		return this.#ask();
	}

	/** The members that glusterd listed last; while it is down, their names and addresses still hold. */
	members(): readonly Member[] {
		return this.#members;
	}

	/** The reports of the nodes that answered when they were last asked. */
	reports(): readonly StatusReport[] {
		return [...this.#answers.values()].flatMap(answer => (answer.kind === 'report' ? [answer.report] : []));
	}

	/** Undefined when neither glusterd nor its files tell. */
	memberAddresses(): readonly string[] | undefined {
		return (
			this.#latest?.members?.flatMap(member => member.addresses) ?? storedPeers(this.#o.glusterdDirectory)
		);
	}

	/** The IP addresses by which the other nodes' connections are recognised. */
	ipAddresses(): ReadonlySet<string> {
		return this.#ips.latest;
	}

	/** The addresses of a node, best first: where it last answered, then those that glusterd has. */
	addressesOf(node: NodeUuid): readonly string[] {
		const answer = this.#answers.get(node);
		const answered = answer?.kind === 'report' ? [answer.address] : [];
		const named = this.members().find(member => member.uuid === node)?.addresses ?? [];
		return [...new Set([...answered, ...named])];
	}

	knowledge(): Knowledge {
		return (this.#knowledge ??= this.#conclude());
	}

	#conclude(): Knowledge {
		const latest = this.#latest;
		const reports = this.reports();
		return {
			asked: latest !== undefined || !this.#o.glusterd,
			members: latest?.members == null ? undefined : latest.others.length,
			sets: setsIn(reports),
			acting: reports.flatMap(({acting}) => (acting === undefined ? [] : [acting])),
			hints: latest === undefined ? [] : this.#hints(latest),
			detached: latest !== undefined && isDetached(this.#o.self, latest.members ?? [], this.#answers),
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
		const unknown = members === null ? [reasonFor.membersUnknown(problem ?? 'glusterd does not answer')] : [];
		const unreachable = [...this.#answers].flatMap(([node, answer]) =>
			answer.kind === 'report' ? [] : [reasonFor.peerUnreachable(node, answer.problem)],
		);
		return [...unknown, ...unreachable];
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

	/** Whether a report contradicts what this node knows: it names another filesystem, or its members lack this node. */
	#contradicts({filesystemId, members}: StatusReport): boolean {
		const {self, filesystemId: own} = this.#o;
		const mine = own();
		return (
			(mine !== undefined && filesystemId !== null && filesystemId !== mine) ||
			(members.length > 0 && !members.some(({uuid}) => uuid === self))
		);
	}

	/** @param whom chooses the nodes to ask; all others unless given */
	async #ask(whom?: (others: readonly NodeUuid[]) => ReadonlySet<NodeUuid>): Promise<Discovery> {
		const {self, peerPort, servers} = this.#o;
		const discovery = await discover(
			{
				self,
				port: peerPort,
				whom,
				alsoAsk: servers().map(({uuid, address}) => ({uuid, addresses: [address]})),
				run: async (program, args, options) =>
					args === PEER_STATUS_ARGUMENTS ? this.#membersOutput(options) : run(program, args, options),
			},
			{signal: this.#abort.signal},
		);
		this.#latest = discovery;
		const {others, answers} = discovery;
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
		// Without waiting for a name server.
		void this.#ips.of([...this.#members.flatMap(m => m.addresses), ...servers().map(s => s.address)]);
		return discovery;
	}

	/** Keeps the output for a while; after a failure the next round tries again. */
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
