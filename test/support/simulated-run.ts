/** Drives a simulated cluster with writers, and checks the invariants after every event. */
import {type NodeUuid} from '../../src/membership/ids.ts';
import {checkNow, unrest, Violation} from './cluster-checks.ts';
import {type ClusterOptions, SimulatedCluster} from './simulated-cluster.ts';
import {Writers} from './simulated-writers.ts';
import {uuidOf} from './sets.ts';

export type Request =
	| {readonly kind: 'serve'; readonly node: number; readonly found?: boolean}
	| {readonly kind: 'retire'; readonly node: number; readonly subject: number; readonly force?: boolean};

export type Outcome = {readonly done: string} | {readonly failed: string};

/** A request that takes longer than this will never finish, because its daemon is dead. */
const REQUEST_LIMIT_MS = 120_000;
/** Time allowed for convergence once everything is running again. */
export const REST_LIMIT_MS = 60_000;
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
	async pass(ms: number, done: () => boolean = () => false): Promise<void> {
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
		checkNow(this.cluster);
	}

	/** Starts a request. The promise never settles if the daemon crashes. */
	async begin(request: Request): Promise<Outcome> {
		const {cluster} = this;
		const {changes} = cluster.daemon(request.node);
		cluster.note(`request: ${JSON.stringify(request)}`);
		const progress = (): void => undefined;
		const carriedOut =
			request.kind === 'serve'
				? changes.serve({found: request.found ?? false, wait: false, progress})
				: changes.retire({subject: uuidOf(request.subject), force: request.force ?? false, progress});
		try {
			const done = await carriedOut;
			cluster.note(`done: ${done}`);
			return {done};
		} catch (error) {
			const failed = error instanceof Error ? error.message : String(error);
			cluster.note(`failed: ${failed}`);
			return {failed};
		}
	}

	/** Runs a request to its end. @returns undefined if the daemon crashed. */
	async request(request: Request): Promise<Outcome | undefined> {
		let outcome: Outcome | undefined;
		const {cluster} = this;
		const daemon = cluster.daemon(request.node);
		void this.begin(request).then(ended => (outcome = ended));
		await this.pass(REQUEST_LIMIT_MS, () => outcome !== undefined || !daemon.alive);
		return outcome;
	}

	/** Runs a request. @throws Unless it succeeds. */
	async require(request: Request): Promise<void> {
		const outcome = await this.request(request);
		if (outcome === undefined || 'failed' in outcome)
			throw new Error(`${JSON.stringify(request)}: ${outcome?.failed ?? 'the daemon crashed'}`);
	}

	/** Makes these nodes config servers, one at a time, and waits for convergence. */
	async founded(...servers: readonly number[]): Promise<void> {
		for (const node of servers) {
			await this.require({kind: 'serve', node});
			await this.rest();
		}
	}

	/** Removes all faults and restarts every node that is not permanently lost. */
	#mend(goneForGood: readonly number[]): void {
		const {cluster} = this;
		cluster.dies = () => undefined;
		cluster.fateOf = () => 'delivered';
		cluster.mend();
		for (const machine of cluster.machines)
			if (!goneForGood.includes(machine.number)) cluster.startDaemon(machine);
	}

	/** Removes all faults, and requires that no change is pending after a minute. */
	async settled(...goneForGood: readonly number[]): Promise<void> {
		const {cluster} = this;
		this.#mend(goneForGood);
		await this.pass(5000);
		const isPending = (): boolean =>
			cluster.machines.some(
				machine => !goneForGood.includes(machine.number) && machine.state?.pending != null,
			);
		await this.pass(REST_LIMIT_MS, () => !isPending());
		if (isPending()) throw new Violation('a change is still pending');
		await this.pass(5000);
	}

	/** Removes all faults, and requires that the cluster converges on its own and has kept all acknowledged writes. */
	async rest(...goneForGood: readonly number[]): Promise<void> {
		const {cluster} = this;
		this.#mend(goneForGood);
		const found: {why: string | undefined} = {why: 'not checked yet'};
		let lookedAtMs = 0;
		await this.pass(REST_LIMIT_MS + HEAL_LIMIT_MS, () => {
			if (cluster.clock.now() - lookedAtMs < 500) return false;
			lookedAtMs = cluster.clock.now();
			found.why = unrest(cluster, goneForGood);
			return found.why === undefined;
		});
		if (found.why !== undefined) throw new Violation(`no convergence: ${found.why}`);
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
