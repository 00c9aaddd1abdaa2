/**
 * Limits on how many nodes a hook runs at once, and stops its rollout after a failure (ADR-0102).
 *
 * Invariant: a node starts a run only if it has first marked itself active, and has then asked all nodes and found fewer
 * than N others active and none failed. Of any N + 1 nodes, the last to mark itself therefore finds the other N. N is
 * `hekafs-parallel`; by default it is 1 until some node has succeeded on the release, and then unlimited.
 *
 * An active node that stops responding stays active until its run must have ended, and has failed after `turnLostMs`.
 * The failure of a silent node stops only the release on which it has failed, because that node cannot run a correction.
 * Tickets only order the waiting nodes; the invariant does not depend on them.
 *
 * A node that is off (`TurnNode.isOff`) is asked too, but its reply is not awaited. The invariant then needs that node to
 * await this one's reply, which it does after every start and every loss of quorum; see src/cluster/off-nodes.ts.
 *
 * Waiting nodes poll. A node that succeeds or withdraws its claim also wakes them, but they decide only on their own requests.
 *
 * Followers cannot be asked. They take part through a relay, which stores their state on all members before it replies.
 * The relay selects the nodes by their changed files, so a turn is valid only for the files that its claim has named.
 */
import {type NodeUuid} from '../../membership/ids.ts';
import {type Member} from '../../membership/report.ts';
import {HekafsError} from '../../system/errors.ts';
import {times} from '../../system/times.ts';
import {type BytePath, isWithin} from '../../system/util/byte-path.ts';
import {type Task, type TaskRunner} from '../../system/util/tasks.ts';
import {withTimeout} from '../../system/util/wait.ts';
import {summarizePaths} from './path-summary.ts';
import {type LostNode, type TurnState} from './protocol.ts';

/** A stopped rollout can last for days, and is polled this many times less often. */
const STOPPED_FACTOR = 4;

/** By description: whether each kind of connection between this node and the cluster works. */
export type NodeLinks = ReadonlyMap<string, boolean>;

export const NO_TURN: TurnState = {activeMs: 0, hasFailed: false, ticket: 0};

/** The nodes that a relay finds in the way of a run, or successful on the same release. All others are idle. */
export interface RelayedTurns {
	readonly states: ReadonlyArray<readonly [NodeUuid, TurnState]>;
	/** How many nodes wait for a turn. */
	readonly waiting: number;
}

/** Another member. */
export interface TurnNode extends Pick<Member, 'uuid' | 'answers' | 'joined'> {
	/** Whether its last poll has had no response, and this node has had quorum ever since that poll began. */
	readonly isOff?: boolean;
}

/** The cluster, as a rollout needs it. */
export interface TurnPeers {
	readonly self: NodeUuid;
	readonly tasks: TaskRunner;
	/** Lists the other nodes. */
	readonly list: () => readonly TurnNode[];
	/** Whether this node may start hooks, which needs quorum. */
	readonly canRun: () => boolean;
	/**
	 * Calls `HookTurn.respond` on another node.
	 * @throws HekafsError if the node is unreachable.
	 */
	readonly ask: (node: NodeUuid, hook: string, claim: TurnState | undefined) => Promise<TurnState | null>;
	/** Exchanges states with the nodes that `list` lacks. Resolves with null if the relay is unreachable. */
	readonly relay?: (
		hook: string,
		state: TurnState,
		settings: Pick<TurnHook, 'parallel' | 'patterns'> & {readonly changes: readonly BytePath[]},
	) => Promise<RelayedTurns | null>;
	/** Makes the waiting members and followers ask again. On a follower, `relay` has that effect. */
	readonly wakeOthers?: (hook: string) => void;
	/** Set on a follower, which must tell the relay of each change. */
	readonly isFollower?: boolean;
	/** Without it, a run that cuts off its node is noticed only by the other nodes. */
	readonly testLinks?: () => Promise<NodeLinks>;
}

/** The present state of the local hook. */
export interface TurnHook {
	/** Undefined for the default. */
	readonly parallel: number | undefined;
	readonly patterns: readonly string[];
	readonly release: string;
	readonly isCurrent: boolean;
	/** Whether the release was deployed from this node. */
	readonly isOrigin: boolean;
	readonly limitMs: number;
	readonly hasFailed: boolean;
	/** Whether the next run ignores the failures of other nodes. */
	readonly isForced: boolean;
	/** Lists the paths on whose present state the hook has yet to succeed. */
	readonly listChanges: () => readonly BytePath[];
}

/** Another node, as last seen. */
interface SeenNode extends Pick<TurnState, 'activeMs' | 'hasFailed' | 'ticket'> {
	/** When it was last asked, and when it last responded. */
	readonly atMs: number;
	readonly heardMs: number;
	/** Whether it was active when it last responded. */
	readonly wasActive: boolean;
	/** The releases that its failure stops. The first is the one that this node had then. */
	readonly releases: readonly string[];
}

const getSilenceMs = ({atMs, heardMs}: SeenNode): number => atMs - heardMs;

/** Updates a node that has not responded. */
const ageNode = (last: SeenNode, atMs: number): SeenNode => {
	const remainingMs = last.wasActive ? times.turnLostMs - (atMs - last.heardMs) : 0;
	return {
		...last,
		atMs,
		activeMs: Math.max(0, last.activeMs - (atMs - last.atMs), remainingMs),
		hasFailed: last.hasFailed || (last.wasActive && remainingMs <= 0),
		ticket: 0,
	};
};

/** This node's part in the rollouts of one hook. It sends requests only while some node has a run to do. */
export class HookTurn {
	readonly #name: string;
	readonly #peers: TurnPeers;
	readonly #getHook: () => TurnHook;
	readonly #changed: () => void;
	readonly #task: Task;
	/** The other nodes that were active, failed or waiting when last seen. */
	readonly #seen = new Map<NodeUuid, SeenNode>();
	#phase: 'idle' | 'waiting' | 'claiming' | 'granted' | 'running' = 'idle';
	/** When the claim or the run began. */
	#sinceMs = 0;
	#ticket = 0;
	#queuedMs = 0;
	/** A release on which another node has succeeded, as learned while waiting. */
	#provenRelease: string | undefined;
	/** Whether the turn was granted beside other active nodes, because of `#provenRelease`. */
	#needsProof = false;
	/** The last reply of the relay; null if it has not responded. */
	#relayed: RelayedTurns | null = {states: [], waiting: 0};
	/** The members of `#seen` that came from the relay, which also notices their silence. */
	#relayedNodes = new Set<NodeUuid>();
	/** The changes that the relay has received with the last claim. */
	#claimed: readonly BytePath[] = [''];
	/** The `#summary` that the relay has received. */
	#told = '';
	/** Whether other nodes may be waiting for the success of this node's last run. */
	#isAwaited = false;
	#wokenMs = -Infinity;

	/** @param changed Called when the turn is granted, or `stoppedBy` or `lost` has changed. */
	constructor(name: string, peers: TurnPeers, getHook: () => TurnHook, changed: () => void) {
		this.#name = name;
		this.#peers = peers;
		this.#getHook = getHook;
		this.#changed = changed;
		const schedule = {atLeastEveryMs: () => this.#getIntervalMs()};
		this.#task = peers.tasks.run(`coordinate the hook ${name}`, schedule, async () => this.#poll());
	}

	get isWaiting(): boolean {
		return this.#phase === 'waiting' || this.#phase === 'claiming';
	}

	/** The nodes on which the hook has failed, which can include this one. */
	get stoppedBy(): readonly NodeUuid[] {
		const others = [...this.#seen].flatMap(([node, seen]) => (this.#isStoppedBy(seen) ? [node] : []));
		return this.#getHook().hasFailed ? [this.#peers.self, ...others] : others;
	}

	/** Those of `stoppedBy` that have been silent for `turnLostMs`. */
	get vanished(): readonly NodeUuid[] {
		return [...this.#seen].flatMap(([node, seen]) =>
			this.#isStoppedBy(seen) && getSilenceMs(seen) >= times.turnLostMs ? [node] : [],
		);
	}

	/** What other nodes, and this one after a restart, must know to stop the same releases. */
	get lost(): readonly LostNode[] {
		return [...this.#seen].flatMap(([node, seen]) =>
			getSilenceMs(seen) > 0 && (seen.wasActive || seen.hasFailed) ? [{node, releases: seen.releases}] : [],
		);
	}

	/** Whether a failure on another node keeps the hook from running here. */
	get isStopped(): boolean {
		const {hasFailed, isForced} = this.#getHook();
		return !hasFailed && !isForced && this.stoppedBy.length > 0;
	}

	/** The changed paths, as the relay needs them. */
	get changes(): readonly BytePath[] {
		return summarizePaths(this.#getHook().listChanges());
	}

	/** Starts a run if the turn has been granted, and otherwise queues for it. @returns Whether the run may start. */
	take(): boolean {
		if (this.#phase === 'granted' && this.#isGrantValid) {
			[this.#phase, this.#sinceMs, this.#ticket] = ['running', this.#now(), 0];
			this.#isAwaited = true;
			return true;
		}
		if (!this.isWaiting) {
			[this.#phase, this.#queuedMs] = ['waiting', this.#now()];
			this.#task.wake();
		}
		return false;
	}

	/** Ends the run, or leaves the queue. */
	release(): void {
		[this.#phase, this.#ticket, this.#provenRelease] = ['idle', 0, undefined];
		if (this.#hasNews) this.#task.wake();
		if (!this.#isAwaited || !this.#getHook().isCurrent) return;
		this.#isAwaited = false;
		this.#peers.wakeOthers?.(this.#name);
	}

	/** Call when another node may have made room. A large rollout polls less often, and this at most doubles its requests. */
	wake(): void {
		if (!this.isWaiting || this.#now() - this.#wokenMs < this.#pollMs - times.turnPollMs) return;
		this.#wokenMs = this.#now();
		this.#task.wake();
	}

	/** Call after each scan. A node can begin a run before this one has seen the release, so a recent run counts for it. */
	noteRelease(): void {
		for (const [node, seen] of this.#seen)
			if (seen.wasActive && this.#now() - seen.heardMs < times.turnClaimMs)
				this.#seen.set(node, {...seen, releases: seen.releases.with(0, this.#getHook().release)});
	}

	/** Adopts the `lost` of another node, or of this one before a restart. It is dropped when the lost node responds. */
	addLost(lost: readonly LostNode[]): void {
		const silence = {activeMs: 0, ticket: 0, heardMs: -Infinity, wasActive: false};
		for (const {node, releases} of lost)
			if (!this.#seen.has(node) && node !== this.#peers.self) {
				this.#seen.set(node, {...silence, atMs: this.#now(), hasFailed: true, releases});
				if (!this.isWaiting) this.#task.wake();
			}
	}

	/**
	 * Handles another node's request. A claim is remembered, because its sender may be unreachable later.
	 * @returns Null without quorum: this node could not run a corrected release, so it must count as unreachable.
	 */
	respond(from: NodeUuid, claim: TurnState | undefined): TurnState | null {
		if (claim !== undefined) {
			this.#record(from, claim);
			if (!this.isWaiting) this.#task.wake();
		}
		return this.#phase === 'running' || this.#peers.canRun() ? this.#state : null;
	}

	stop(): void {
		void this.#task.stop();
	}

	get #state(): TurnState {
		const {limitMs, hasFailed, release, isCurrent} = this.#getHook();
		const elapsedMs = Math.floor(this.#now() - this.#sinceMs);
		const isClaimed =
			(this.#phase === 'claiming' || this.#phase === 'granted') && elapsedMs < times.turnStartMs;
		let activeMs = isClaimed ? times.turnStartMs + limitMs - elapsedMs : 0;
		if (this.#phase === 'running') activeMs = Math.max(limitMs - elapsedMs, 0) + times.turnRequestMs;
		const ticket = this.#phase === 'waiting' ? this.#ticket : 0;
		return {activeMs, hasFailed, ticket, release, isCurrent, lost: this.lost};
	}

	get #summary(): string {
		const {hasFailed, isCurrent, release} = this.#getHook();
		return JSON.stringify([this.#phase === 'idle', hasFailed, isCurrent && release]);
	}

	get #hasNews(): boolean {
		return this.#peers.isFollower === true && this.#summary !== this.#told;
	}

	get #isGrantValid(): boolean {
		const isClaimed = (path: BytePath): boolean => this.#claimed.some(each => isWithin(path, each));
		return this.#state.activeMs > 0 && (!this.#needsProof || this.#isProven) && this.changes.every(isClaimed);
	}

	get #pollMs(): number {
		return Math.max(
			times.turnPollMs,
			times.turnPollPerNodeMs * this.#peers.list().length,
			times.turnPollPerFollowerMs * (this.#relayed?.waiting ?? 0),
		);
	}

	get #isProven(): boolean {
		return this.#provenRelease === this.#getHook().release;
	}

	#isStoppedBy({hasFailed, releases}: SeenNode): boolean {
		return hasFailed && releases.includes(this.#getHook().release);
	}

	/** Whether a node is silent, and its failure concerns only other releases. It is polled rarely. */
	#isDormant(seen: SeenNode): boolean {
		return getSilenceMs(seen) > 0 && seen.activeMs === 0 && !this.#isStoppedBy(seen);
	}

	#isInTheWay(node: NodeUuid): boolean {
		const seen = this.#seen.get(node);
		return seen !== undefined && !this.#isDormant(seen);
	}

	#record(node: NodeUuid, {activeMs, hasFailed, ticket, release}: TurnState): void {
		const [atMs, own] = [this.#now(), this.#getHook().release];
		const seen = {activeMs, hasFailed, ticket, atMs, heardMs: atMs, wasActive: activeMs > 0};
		if (activeMs > 0 || hasFailed || ticket > 0)
			this.#seen.set(node, {...seen, releases: [own, release ?? own]});
		else this.#seen.delete(node);
	}

	#now(): number {
		return this.#peers.tasks.clock.now();
	}

	#getIntervalMs(): number {
		const mustTell =
			this.#peers.isFollower === true && (this.#state.activeMs > 0 || this.#getHook().hasFailed);
		const limitMs = mustTell || this.#hasNews ? times.followerKeepaliveMs : Infinity;
		if (!this.isWaiting && [...this.#seen.values()].every(seen => this.#isDormant(seen)))
			return Math.min(limitMs, this.#seen.size === 0 ? Infinity : times.fallbackMs);
		return Math.min(limitMs, (this.stoppedBy.length > 0 ? STOPPED_FACTOR : 1) * this.#pollMs);
	}

	async #poll(): Promise<void> {
		const describe = (): string => JSON.stringify([this.stoppedBy, this.lost]);
		const before = describe();
		if (this.isWaiting && !this.#peers.canRun()) this.release();
		const {isWaiting} = this;
		const replies = await this.#ask(({uuid, answers}) =>
			isWaiting ? answers !== false || this.#isInTheWay(uuid) : this.#seen.has(uuid),
		);
		if (isWaiting && this.isWaiting && !this.#yieldsTo(replies)) await this.#claimIfNext();
		if (this.#phase === 'granted' || describe() !== before) this.#changed();
	}

	/** The deploying node lets another one go first: if the release cut it off, it could not roll back. */
	#yieldsTo(replies: readonly TurnState[]): boolean {
		const {isOrigin, hasFailed} = this.#getHook();
		const mayWait =
			isOrigin && !hasFailed && !this.#isProven && this.#now() - this.#queuedMs < times.turnClaimMs;
		return mayWait && replies.some(({release}) => release !== undefined);
	}

	async #claimIfNext(): Promise<void> {
		// A stopped node must not be ahead of the failed node, which runs the correction first.
		if (this.isStopped) this.#ticket = 0;
		else this.#ticket ||= 1 + Math.max(0, ...[...this.#seen.values()].map(({ticket}) => ticket));
		const isAhead = (node: NodeUuid, {ticket}: SeenNode): boolean =>
			ticket > 0 && (ticket < this.#ticket || (ticket === this.#ticket && node < this.#peers.self));
		if (!this.#hasRoom(isAhead)) return;
		[this.#phase, this.#sinceMs] = ['claiming', this.#now()];
		await this.#ask(() => true, this.#state);
		this.#endClaim();
	}

	#endClaim(): void {
		if (this.#phase !== 'claiming') return;
		// If this process was frozen, its requests have timed out through no fault of the other nodes.
		const isTimely = this.#now() - this.#sinceMs < times.turnClaimMs;
		this.#phase = isTimely && this.#relayed !== null && this.#hasRoom(() => false) ? 'granted' : 'waiting';
		this.#needsProof =
			this.#getHook().parallel === undefined && [...this.#seen.values()].some(({activeMs}) => activeMs > 0);
		if (this.#phase === 'granted' || this.#relayed === null) return;
		// Claims have collided. The tickets decide once the nodes have seen that the claims are withdrawn.
		this.#peers.wakeOthers?.(this.#name);
		this.wake();
	}

	#hasRoom(isAhead: (node: NodeUuid, state: SeenNode) => boolean): boolean {
		const others = [...this.#seen].filter(([node, state]) => state.activeMs > 0 || isAhead(node, state));
		return !this.isStopped && others.length < (this.#getHook().parallel ?? (this.#isProven ? Infinity : 1));
	}

	/** Updates `#seen` from the selected nodes. @returns Their replies. */
	async #ask(isSelected: (node: TurnNode) => boolean, claim?: TurnState): Promise<readonly TurnState[]> {
		const {list, ask, canRun, tasks} = this.#peers;
		const nodes = list();
		// Right after a start, the list is still empty.
		for (const node of canRun() ? this.#seen.keys() : [])
			if (!nodes.some(({uuid}) => uuid === node) && !this.#relayedNodes.has(node)) this.#seen.delete(node);
		const replies = new Map<NodeUuid, TurnState>();
		let hasEnded = false;
		const update = async ({uuid}: TurnNode): Promise<void> => {
			const askedMs = this.#now();
			const request = ask(uuid, this.#name, claim).catch((error: unknown) => {
				if (error instanceof HekafsError) return null;
				throw error;
			});
			const reply = await withTimeout(request, times.turnRequestMs, () => null, tasks.clock);
			// The late result of a node that was off could be older than that of a later request.
			if (hasEnded) return;
			const last = this.#seen.get(uuid);
			if (reply !== null) replies.set(uuid, reply);
			// A claim that has arrived meanwhile can be newer than the reply.
			if (last !== undefined && last.heardMs > askedMs) return;
			if (reply !== null) this.#record(uuid, reply);
			else if (last?.wasActive === true || last?.hasFailed === true)
				this.#seen.set(uuid, ageNode(last, this.#now()));
			else this.#seen.delete(uuid);
		};
		const selected = nodes.filter(isSelected);
		const isAwaited = selected.map(({uuid, isOff}) => isOff !== true || this.#isInTheWay(uuid));
		const updates = selected.map(update);
		await Promise.race([Promise.all(updates), Promise.all(updates.filter((_, i) => isAwaited[i]))]);
		hasEnded = true;
		if (this.#peers.relay !== undefined)
			for (const [node, state] of await this.#askRelay()) replies.set(node, state);
		for (const {release, isCurrent, lost = []} of this.isWaiting ? replies.values() : []) {
			if (isCurrent === true && release === this.#getHook().release) this.#provenRelease = release;
			this.addLost(lost.filter(({node}) => !replies.has(node) && nodes.some(({uuid}) => uuid === node)));
		}
		return [...replies.values()];
	}

	/** Updates `#seen` from the relay. @returns Its reply. */
	async #askRelay(): Promise<RelayedTurns['states']> {
		const {relay, tasks} = this.#peers;
		const [summary, {changes}, {parallel, patterns}] = [this.#summary, this, this.#getHook()];
		if (this.#phase === 'claiming') this.#claimed = changes;
		const request = relay!(this.#name, this.#state, {parallel, patterns, changes});
		this.#relayed = await withTimeout(request, times.turnClaimMs, () => null, tasks.clock);
		if (this.#relayed === null) return [];
		this.#told = summary;
		for (const node of this.#relayedNodes) this.#seen.delete(node);
		this.#relayedNodes = new Set(this.#relayed.states.map(([node]) => node));
		for (const [node, state] of this.#relayed.states) this.#record(node, state);
		return this.#relayed.states;
	}
}
