/** Drives a simulated cluster with writers, and checks the invariants after every event. */
import {type NodeUuid} from '../../src/membership/ids.ts';
import {checkInvariants, findDivergence, InvariantViolation} from './cluster-checks.ts';
import {type ClusterOptions, SimulatedCluster} from './simulated-cluster.ts';
import {Writers} from './simulated-writers.ts';
import {uuidOf} from './sets.ts';

export type SimulatedRequest =
	| {readonly kind: 'serve'; readonly node: number; readonly bootstrap?: boolean}
	| {readonly kind: 'retire'; readonly node: number; readonly subject: number};

export type RequestOutcome = {readonly done: string} | {readonly failed: string};

/** A request that takes longer than this will never finish, because its daemon is dead. */
const REQUEST_LIMIT_MS = 120_000;
/** Time allowed for convergence once everything is running again. */
export const CONVERGENCE_LIMIT_MS = 60_000;
/** Additional time for healing a new brick. */
const HEAL_LIMIT_MS = 60_000;

/** One simulation: a cluster, its writers and the invariant checks. */
export class SimulatedRun {
	readonly cluster: SimulatedCluster;
	readonly writers: Writers;
	#checked = -1;

	constructor(options: ClusterOptions) {
		this.cluster = new SimulatedCluster(options);
		this.writers = new Writers(this.cluster);
	}

	/** Advances the clock by `ms`, or until `done` returns true. @throws InvariantViolation */
	async advance(ms: number, done: () => boolean = () => false): Promise<void> {
		await this.cluster.clock.advance(ms, () => {
			this.check();
			return done();
		});
	}

	/** Checks the invariants if anything has changed. @throws InvariantViolation */
	check(): void {
		if (this.writers.violation !== undefined) throw this.writers.violation;
		if (this.#checked === this.cluster.version) return;
		this.#checked = this.cluster.version;
		checkInvariants(this.cluster);
		this.writers.checkWritable();
	}

	/** Starts a request. The promise never settles if the daemon crashes. */
	async begin(request: SimulatedRequest): Promise<RequestOutcome> {
		const {cluster} = this;
		const {changes} = cluster.daemon(request.node);
		cluster.trace(`request: ${JSON.stringify(request)}`);
		const progress = (): void => undefined;
		const operation =
			request.kind === 'serve'
				? changes.serve({bootstrap: request.bootstrap ?? false, wait: false, progress})
				: changes.retire({subject: uuidOf(request.subject), progress});
		try {
			const done = await operation;
			cluster.trace(`done: ${done}`);
			return {done};
		} catch (error) {
			const failed = error instanceof Error ? error.message : String(error);
			cluster.trace(`failed: ${failed}`);
			return {failed};
		}
	}

	/** Runs a request to its end. @returns undefined if the daemon crashed. */
	async request(request: SimulatedRequest): Promise<RequestOutcome | undefined> {
		let outcome: RequestOutcome | undefined;
		const {cluster} = this;
		const daemon = cluster.daemon(request.node);
		void this.begin(request).then(ended => (outcome = ended));
		await this.advance(REQUEST_LIMIT_MS, () => outcome !== undefined || !daemon.alive);
		return outcome;
	}

	/** Runs a request. @throws Unless it succeeds. */
	async require(request: SimulatedRequest): Promise<void> {
		const outcome = await this.request(request);
		if (outcome === undefined || 'failed' in outcome)
			throw new Error(`${JSON.stringify(request)}: ${outcome?.failed ?? 'the daemon crashed'}`);
	}

	/** Makes these nodes config servers, one at a time, and waits for convergence. */
	async bootstrap(...servers: readonly number[]): Promise<void> {
		for (const node of servers) {
			await this.require({kind: 'serve', node});
			await this.awaitConvergence();
		}
	}

	/** Removes all faults and restarts every node that is not permanently lost. */
	removeFaults(lostNodes: readonly number[]): void {
		const {cluster} = this;
		cluster.crashAt = () => undefined;
		cluster.deliveryOf = () => 'delivered';
		cluster.healPartitions();
		for (const machine of cluster.machines)
			if (!lostNodes.includes(machine.number)) cluster.startDaemon(machine);
	}

	/** Removes all faults, and requires that no change is pending after a minute. */
	async awaitRecovery(...lostNodes: readonly number[]): Promise<void> {
		const {cluster} = this;
		this.removeFaults(lostNodes);
		await this.advance(5000);
		const isPending = (): boolean =>
			cluster.machines.some(machine => !lostNodes.includes(machine.number) && machine.state?.pending != null);
		await this.advance(CONVERGENCE_LIMIT_MS, () => !isPending());
		if (isPending()) throw new InvariantViolation('a change is still pending');
		await this.advance(5000);
	}

	/** Removes all faults, and requires that the cluster converges on its own and has kept all acknowledged writes. */
	async awaitConvergence(...lostNodes: readonly number[]): Promise<void> {
		const {cluster} = this;
		this.removeFaults(lostNodes);
		const divergence: {reason: string | undefined} = {reason: 'not checked yet'};
		let checkedAtMs = 0;
		await this.advance(CONVERGENCE_LIMIT_MS + HEAL_LIMIT_MS, () => {
			if (cluster.clock.now() - checkedAtMs < 500) return false;
			checkedAtMs = cluster.clock.now();
			divergence.reason = findDivergence(cluster, lostNodes);
			return divergence.reason === undefined;
		});
		if (divergence.reason !== undefined) throw new InvariantViolation(`no convergence: ${divergence.reason}`);
		this.writers.checkAll();
	}

	/** Returns the numbers of the config servers, according to the first running node. */
	servers(): readonly number[] {
		const {cluster} = this;
		const set = cluster.machines.find(machine => cluster.isUp(machine.number))?.state?.set;
		const numberOf = (uuid: NodeUuid): number => cluster.machines.find(m => m.uuid === uuid)!.number;
		return set?.servers.map(server => numberOf(server.uuid)) ?? [];
	}
}
