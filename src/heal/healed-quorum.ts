/** Tracks on every node whether the connected bricks that are fully healed form a quorum (invariant P20). */
import {getErrorCode} from '../system/errors.ts';
import {type Task} from '../system/util/tasks.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {
	hasSyncRecords,
	isSameServers,
	judgeReplicas,
	type ReplicaStatus,
} from '../membership/replica-status.ts';
import {computeSetId, hasQuorum} from '../membership/server-set.ts';
import {type ReportedSet} from './cluster-view.ts';
import {type ControllerState} from './controller-state.ts';
import {isClean} from './heal-counter.ts';
import {type HealSummary} from './ports.ts';
import {type Connections, type ReplicaAnswers, ReplicaSynchronizer} from './replica-sync.ts';
import {times} from '../system/times.ts';

/** While writes wait, polls are at least this far apart for each node of the cluster, since all of them poll. */
const POLL_PER_NODE_MS = 10;
/** They back off, so that they add at most this share to the time since the last step. */
const POLL_DELAY_SHARE = 1 / 8;

/** Whether the rule applies. It needs no enforcement while all servers are connected, or without quorum. */
const isPartialQuorum = ({set, up}: Connections): boolean =>
	hasSyncRecords(set) && up.size < set.servers.length && hasQuorum(set, up);

/**
 * A brick counts as healed from the last count of zero heals until it is disconnected, so a failure in a healed cluster
 * needs no request. After each change of the connected bricks, the node polls their servers until these are in sync.
 *
 * That count holds only while all writers use the same bricks. The node therefore discards it, and waits for the proof
 * of a poll, after a cut, and when a connected server begins to report that it has no healed quorum.
 */
export class HealedQuorum {
	/** This node's part as a config server. */
	readonly replica: ReplicaSynchronizer;
	readonly #node: ControllerState;
	#connections: Connections | undefined;
	#heals: HealSummary | undefined;
	#healed: ReadonlySet<NodeUuid> = new Set();
	/** The connected servers that the last poll has shown to lack changes. */
	#blamed: ReadonlySet<NodeUuid> = new Set();
	#isSettled = false;
	/** The last arguments of `observeDoubts`. */
	#doubts: {readonly isCut: boolean; readonly servers: readonly NodeUuid[]} = {isCut: false, servers: []};
	/** The highest term in the last answers. */
	#term = 0;
	/** The last answers, and when they or the connections last changed. */
	#progress = {answers: '', atMs: 0};
	readonly #task: Task;

	/** @param onChange Called when a poll has changed `lagging`. */
	constructor(node: ControllerState, onChange: () => void) {
		this.#node = node;
		this.replica = new ReplicaSynchronizer(node);
		this.replica.recordOutdated.subscribe(() => {
			this.#isSettled = false;
			this.pollIfDue();
		});
		const schedule = {atLeastEveryMs: () => this.#pollDelayMs};
		this.#task = node.tasks.run('synchronize the connected bricks', schedule, async () => {
			const connections = this.#connections;
			if (connections === undefined || this.#isSettled || node.changing) return;
			const before = this.lagging.length;
			try {
				const isDone = await this.#poll(connections);
				this.#isSettled = isDone && connections === this.#connections;
			} finally {
				if (this.lagging.length !== before) onChange();
			}
		});
	}

	/** Prevents further polls. A running one is not awaited, because it may be blocked on the brick's disk. */
	stop(): void {
		this.replica.stop();
		void this.#task.stop();
	}

	/** The steps follow each other quickly while writes wait for them. Otherwise the control loop's ticks suffice. */
	get #pollDelayMs(): number {
		const {clusterSize, ports} = this.#node;
		const delayMs = Math.max(
			POLL_PER_NODE_MS * clusterSize,
			POLL_DELAY_SHARE * (ports.now() - this.#progress.atMs),
		);
		return !this.#isSettled && this.lagging.length > 0 && delayMs < times.busyTickMs ? delayMs : Infinity;
	}

	/** The connected servers that may lack changes, if the others are no quorum; otherwise none. */
	get lagging(): readonly NodeUuid[] {
		const connections = this.#connections;
		if (connections === undefined || !isPartialQuorum(connections)) return [];
		if (hasQuorum(connections.set, this.#healed)) return [];
		return [...(this.#blamed.size > 0 ? this.#blamed : connections.up)].filter(
			uuid => !this.#healed.has(uuid),
		);
	}

	/**
	 * Whether writes wait for a heal that has a source and makes progress. A count of pending heals would only slow it,
	 * because each node's count locks every pending entry.
	 */
	get isHealUrgent(): boolean {
		const hasSource = this.#blamed.size < (this.#connections?.up.size ?? 0);
		return (
			this.lagging.length > 0 && hasSource && this.#node.ports.now() - this.#progress.atMs < times.sweepMs
		);
	}

	/** Whether two connected bricks may only seem to be in split brain, because one has yet to drop its obsolete blame. */
	get mayHaveObsoleteBlame(): boolean {
		const connections = this.#connections;
		return (
			connections !== undefined && isPartialQuorum(connections) && !this.replica.isBlameCurrent(connections)
		);
	}

	/**
	 * Takes in the latest probe. Call before each decision about the gate.
	 * @param heals The count of pending heals; undefined unless it is for the bricks that are connected now.
	 */
	observe(heals: HealSummary | undefined): void {
		const {current, state, connectedServers, mustKeepBrickStopped: isBrickHeld} = this.#node;
		const set = current?.set ?? state?.set;
		if (set === undefined) return;
		const previous = this.#connections;
		const isSameSet = previous !== undefined && computeSetId(previous.set) === computeSetId(set);
		const up = connectedServers ?? (isSameSet ? previous.up : new Set<NodeUuid>());
		if (!isSameSet || !isSameServers([...up], previous.up) || isBrickHeld !== previous.isBrickHeld) {
			this.#connections = {set, up, isBrickHeld};
			this.#healed = new Set([...this.#healed].filter(uuid => isSameSet && up.has(uuid)));
			this.#isSettled = false;
			this.#blamed = new Set();
			this.#term = 0;
			this.#progress = {answers: '', atMs: this.#node.ports.now()};
		}
		if (heals !== this.#heals && (heals?.pending ?? 0) > 0) this.#isSettled = false;
		this.#heals = heals;
		if (heals === undefined || up.size < set.servers.length) return;
		if (isClean(heals)) this.#healed = up;
		// A count does not show which brick has missed a change.
		else if (heals.pending + heals.splitBrain > 0 && this.#healed.size === up.size) this.#healed = new Set();
	}

	/**
	 * Takes in the signs that another node may have written without a connected brick. Call after `observe`.
	 * @param isCut Whether another server uses a brick that this node lacks. Reads rely on the count until the cut ends.
	 */
	observeDoubts(isCut: boolean, reports: readonly ReportedSet[]): void {
		const previous = this.#doubts;
		const servers = reports
			.filter(({node, lacksHealedQuorum}) => lacksHealedQuorum === true && this.#connections?.up.has(node))
			.map(({node}) => node);
		this.#doubts = {isCut, servers};
		const hasCutEnded = previous.isCut && !isCut;
		if (!hasCutEnded && servers.every(uuid => previous.servers.includes(uuid))) return;
		this.#healed = new Set();
		this.#isSettled = false;
	}

	/** Soon polls the connected servers and runs this server's part, unless all is settled. */
	pollIfDue(): void {
		if (this.#node.changing) this.#isSettled = false;
		else if (this.#connections !== undefined && !this.#isSettled) this.#task.wake();
	}

	/** Returns whether nothing is left to do until the connections change. */
	async #poll(connections: Connections): Promise<boolean> {
		const {set, up} = connections;
		const heals = this.#heals;
		const ask = async (): Promise<ReplicaAnswers> => this.#ask(connections);
		await this.replica.inspect(connections);
		if (up.size === set.servers.length)
			return this.replica.finish(connections, heals !== undefined && isClean(heals), ask);
		if (!isPartialQuorum(connections)) return true;
		const answers = await ask();
		if (connections !== this.#connections) return false;
		const text = JSON.stringify([...answers.statuses]);
		if (text !== this.#progress.answers) this.#progress = {answers: text, atMs: this.#node.ports.now()};
		const {lagging, healed} = judgeReplicas(answers.statuses, up);
		this.#blamed = lagging;
		this.#healed = new Set([...this.#healed, ...healed].filter(uuid => !lagging.has(uuid)));
		const isSynchronized = await this.replica.synchronize(connections, answers, heals);
		// If a server has yet to notice the failure, the next count of pending heals causes another poll.
		return isSynchronized && healed.length === up.size;
	}

	async #ask({set, up}: Connections): Promise<ReplicaAnswers> {
		const {self, ports} = this.#node;
		const request = {setId: computeSetId(set), term: this.#term};
		const servers = set.servers.map(({uuid}) => uuid).filter(uuid => up.has(uuid));
		const results = await Promise.allSettled(
			servers.map(async uuid =>
				uuid === self ? this.replica.handle(request) : ports.peers.replica(uuid, request),
			),
		);
		const statuses = new Map<NodeUuid, ReplicaStatus>();
		let isAnyUnreachable = false;
		for (const [i, result] of results.entries())
			if (result.status === 'fulfilled') statuses.set(servers[i]!, result.value);
			else isAnyUnreachable ||= getErrorCode(result.reason) === 'HEKAFS_PEER_UNREACHABLE';
		this.#term = Math.max(0, ...[...statuses.values()].map(({record}) => record.term));
		return {statuses, isAnyUnreachable};
	}
}
