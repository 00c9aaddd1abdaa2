/**
 * Changes of the server set as an operator asks for them: waits until the node is at rest, observes the cluster, has a plan made and
 * executed.
 */
import {randomUUID} from 'node:crypto';
import {describeError, errorCodeOf, HekafsError} from '../../errors.ts';
import {type GateState} from '../../membership/gate.ts';
import {type FilesystemId, type NodeUuid} from '../../membership/ids.ts';
import {isToRejoin, lacksBrick} from '../../membership/node-state.ts';
import {type PeerAnswer} from '../../membership/peer-answer.ts';
import {type Member} from '../../membership/report.ts';
import {sameSet, type Server, type ServerSet, setIdOf} from '../../membership/server-set.ts';
import {type Verdict} from '../../membership/verdict.ts';
import {adopt} from '../switch-mount.ts';
import {type Correction} from '../reconcile.ts';
import {type Decision} from '../decide.ts';
import {isClean, restAfterCount} from '../heal-counter.ts';
import {type Loop} from '../controller.ts';
import {type Node} from '../controller-state.ts';
import {execute} from './execute.ts';
import {planRetire, type RetireGoal} from './plan-retire.ts';
import {planServe} from './plan-serve.ts';
import {type ClusterObservation, namesIn, type Plan, type PlanResult} from './plan.ts';
import {sleep} from '../ports.ts';

export interface RestFacts {
	readonly gate: GateState;
	/** The correction that this node would make now. */
	readonly next: Correction['kind'];
	/** Whether the other nodes were asked since hekafsd has started. Before that, this node follows no set. */
	readonly asked: boolean;
}

export interface RestOptions {
	readonly node: Node;
	readonly loop: Loop;
	/** Asks the other nodes now: one of them may have just changed the set. */
	readonly discover: () => Promise<unknown>;
}

/** The results of discovery that the planners need. */
export interface Findings {
	readonly members: readonly Member[] | null;
	readonly answers: ReadonlyMap<NodeUuid, PeerAnswer>;
	/** Peers of which glusterd does not know the UUID yet. */
	readonly unidentified: readonly string[];
}

export interface ChangesOptions {
	readonly node: Node;
	readonly loop: Loop;
	/** Asks everybody now. */
	readonly discover: () => Promise<Findings>;
	/** The address by which other nodes reach this one. */
	readonly addressOfSelf: (findings: Findings) => Promise<string>;
}

export type Progress = (text: string, done?: number, total?: number, step?: string) => void;

/** The program that asks for a change, such as `hfs_config`. */
interface Asker {
	readonly progress: Progress;
	/** Aborted when the asking program has ended: a change that has not begun does not begin any more. */
	readonly signal?: AbortSignal | undefined;
}

/** How long a change waits for its turn in `Node.exclusive`, behind a correction or another change. */
const TURN_WAIT_MS = 15_000;
/** How long a change is tried again while something is in its way that passes: another change, heals, a member that the servers don't know yet. */
const BUSY_LIMIT_MS = 60_000;
const BUSY_POLL_MS = 1000;
/** Two nodes that were in each other's way try again at different times. */
const BUSY_SPREAD_MS = 3000;

export class Changes {
	readonly #o: ChangesOptions;
	/** The first halves of rebuilds, one after the other. */
	#leaving: Promise<void> = Promise.resolve();
	/** The second half of a rebuild, for all who ask for one meanwhile. */
	#rejoining: Promise<Plan> | undefined;

	constructor(options: ChangesOptions) {
		this.#o = options;
	}

	/** Makes this node a config server: founds the filesystem, or joins it. @returns what was done, as text */
	async serve(request: {found: boolean; wait: boolean} & Asker): Promise<string> {
		return this.#served(await this.#serve(request, request.found), request);
	}

	/**
	 * Gives this server a new, empty brick that the others fill, for a brick whose files were lost or damaged. GlusterFS does not notice
	 * such damage. The server leaves the set and joins it again; the old brick is kept aside. A server whose brick can't be started leaves
	 * as a dead server would. Once it has left, it joins again whatever happens to the asking program; if that fails, or hekafsd ends,
	 * repair/rollback-detector.ts calls this again.
	 * @returns what was done, as text
	 */
	async rebuild(request: {wait: boolean} & Asker): Promise<string> {
		const left = this.#leaving.then(async () => this.#leave(request));
		this.#leaving = left.catch(() => undefined);
		await left;
		this.#rejoining ??= this.#serve({progress: request.progress}, false).finally(() => {
			this.#rejoining = undefined;
		});
		return this.#served(await this.#rejoining, request);
	}

	/** The first half of a rebuild, unless this server has left already. */
	async #leave(asker: Asker): Promise<void> {
		const {node} = this.#o;
		const {progress} = asker;
		const isServer = node.state?.brick != null || lacksBrick(node.state, node.self);
		if (!isServer || this.#rejoining !== undefined) return;
		const leave = async (): Promise<Plan> => this.#retire({...asker, subject: node.self, force: false}, true);
		await leave().catch(async (error: unknown) => {
			await this.atRest(progress);
			if (!node.problems.has('brick')) throw error;
			progress('its brick does not start: this server leaves as a dead one would');
			await leave();
		});
		progress('this server has left the set; hekafsd makes it join again, however long that takes');
	}

	async #serve(asker: Asker, found: boolean): Promise<Plan> {
		const newFilesystemId = randomUUID() as string as FilesystemId;
		return this.#change(asker, o => planServe(o, {newFilesystemId, found}));
	}

	/** Removes a config server from the set. @returns what was done, as text */
	async retire(request: RetireGoal & Asker): Promise<string> {
		const plan = await this.#retire(request, false);
		const subject = namesIn({members: null}, plan)(request.subject);
		return `${subject} is no config server any more; ${plan.to.servers.length} remain in epoch ${plan.to.epoch}`;
	}

	async #retire(request: RetireGoal & Asker, rejoins: boolean): Promise<Plan> {
		const {node} = this.#o;
		return this.#change(request, o => {
			const plan = planRetire(o, request);
			if (request.subject !== node.self || node.state === undefined) return plan;
			const rejoinsAfter = rejoins && plan.kind === 'plan' ? setIdOf(plan.to) : undefined;
			// Remembered before the first step: hekafsd may end at any of them. A plain retirement writes nothing, for the disk may be dead.
			if (plan.kind === 'plan') {
				if (rejoinsAfter !== node.state.rejoinsAfter) node.setState({...node.state, rejoinsAfter});
			} else if (!rejoins && isToRejoin(node.state, node.self)) {
				node.setState({...node.state, rejoinsAfter: undefined});
				request.progress('this node does not join the config servers again any more');
			}
			return plan;
		});
	}

	async #change(asker: Asker, planner: (o: ClusterObservation) => PlanResult): Promise<Plan> {
		const {node, loop} = this.#o;
		return whileBusy(node, asker, async () => {
			await this.atRest(asker.progress);
			const plan = await node.exclusive(TURN_WAIT_MS, async () => this.#attempt(asker, planner));
			// Otherwise `status` would say `degraded` right after a change that went well.
			loop.recount();
			await loop.untilCounted();
			return plan;
		});
	}

	/**
	 * Called before a command judges or changes anything.
	 * @returns the last decision
	 */
	async atRest(progress: Progress): Promise<Decision> {
		return untilAtRest(this.#o, progress);
	}

	/** @param planner `planServe` or `planRetire`, with what was asked for */
	async #attempt({progress, signal}: Asker, planner: (o: ClusterObservation) => PlanResult): Promise<Plan> {
		const observed = await this.observe();
		if (signal?.aborted === true)
			throw new HekafsError('HEKAFS_REFUSED', 'the change was called off before it began', {
				cause: signal.reason,
			});
		const result = planner(observed);
		if (result.kind === 'refused')
			throw new HekafsError(result.code, result.message, {remedy: result.remedy});
		for (const warning of result.warnings) progress(`note: ${warning}`);
		await execute(this.#o, result, namesIn(observed, result), progress);
		return result;
	}

	async observe(): Promise<ClusterObservation> {
		const {node, loop, discover, addressOfSelf} = this.#o;
		const findings = await discover();
		const self: Server = {
			uuid: node.self,
			address: await addressOfSelf(findings),
			port: node.ports.bricks.port,
		};
		const {look} = node;
		return {
			now: new Date().toISOString(),
			self,
			state: node.state,
			members: findings.members,
			answers: findings.answers,
			unidentified: findings.unidentified,
			verdict: verdictOf(node, loop),
			up: look?.kind === 'seen' ? look.view.up : look?.kind === 'failed' ? look.reachable : new Set(),
			// The heals are counted later, under the lock, where a write of a moment ago is waited for.
			heals: null,
		};
	}

	async #served({from, to}: Plan, {wait, ...asker}: {wait: boolean} & Asker): Promise<string> {
		if (from === undefined)
			return `the config filesystem ${to.filesystemId} is founded; this node is its first config server`;
		if (wait) await untilFilled(this.#o.node, to, asker);
		return `this node is a config server now, of ${to.servers.length} in epoch ${to.epoch}`;
	}

	/** Mounts the set in use again, beside the mount in use. */
	async remount(): Promise<void> {
		const {node} = this.#o;
		await node.exclusive(TURN_WAIT_MS, async () => {
			const set = node.state?.set;
			if (set !== undefined) await adopt(node, set);
		});
	}
}

/** Tries again, for a minute, what is refused with HEKAFS_BUSY: something is in its way that passes. */
export const whileBusy = async <T>(
	{ports, self}: Pick<Node, 'ports' | 'self'>,
	{progress, signal}: Asker,
	attempt: () => Promise<T>,
): Promise<T> => {
	const deadline = ports.now() + BUSY_LIMIT_MS;
	const isGone = (): boolean => signal?.aborted === true;
	for (let said = ''; ;) {
		try {
			return await attempt();
		} catch (error) {
			if (errorCodeOf(error) !== 'HEKAFS_BUSY' || isGone() || ports.now() >= deadline) throw error;
			const why = describeError(error);
			if (why !== said) progress(`waiting: ${why}`);
			said = why;
			await sleep(ports, BUSY_POLL_MS + ownShareOf(self) * BUSY_SPREAD_MS);
			if (isGone()) throw error;
		}
	}
};

const ownShareOf = (node: NodeUuid): number => Number.parseInt(node.slice(-2), 16) / 256;

/**
 * How long a command waits until the node is at rest: a start, or following a change, usually takes less. After that the command reports
 * what is wrong.
 */
const REST_LIMIT_MS = 20_000;
const REST_POLL_MS = 100;

/**
 * Waits until this node has made its own corrections, 20 s at most: scripts run one command right after the other.
 * @returns the last decision
 */
export const untilAtRest = async (
	{node, loop, discover}: RestOptions,
	progress: (text: string) => void,
): Promise<Decision> => {
	const deadline = node.ports.now() + REST_LIMIT_MS;
	await discover();
	for (let waits = false; ; waits = true) {
		const decision = await loop.turnNow();
		const {kind: next} = await loop.plannedCorrection();
		if (isAtRest({gate: decision.gate, next, asked: node.asked}) || node.ports.now() >= deadline)
			return decision;
		if (!waits) progress('waiting until this node has the config filesystem in use');
		await sleep(node.ports, REST_POLL_MS);
	}
};

/** Corrections after which another mount is in use. */
const TO_ANOTHER_MOUNT: ReadonlySet<Correction['kind']> = new Set([
	'adopt',
	'adopt-recorded',
	'become-retired',
	'reconnect',
	'settle',
	'settle-founding',
]);

/** Whether the state will not change by itself. Pure. */
export const isAtRest = ({gate, next, asked}: RestFacts): boolean =>
	gate !== 'switching' && !TO_ANOTHER_MOUNT.has(next) && (gate === 'open' || asked);

/**
 * The verdict for the planners: `agreed`, or `unknown` with the reasons why the set is not verified.
 * @returns undefined when this node belongs to no filesystem, so that it may found one
 */
const verdictOf = (node: Node, loop: Loop): Verdict | undefined => {
	const {judgement, verdict, reasons} = loop.decision;
	if (verdict === 'agreed') return judgement;
	return node.state === undefined && judgement === undefined ? undefined : {kind: 'unknown', reasons};
};

/** A join returns when the new server holds everything, or after this. */
const FILL_LIMIT_MS = 30 * 60_000;
/** When no more than FEW heals were pending for FEW_LIMIT_MS, they are taken for writes under way, and the wait ends. */
const FEW = 8;
const FEW_LIMIT_MS = 30_000;

/** Waits until the new server holds everything. The change is complete before: nothing waits for this but who asked for it. */
export const untilFilled = async (node: Node, set: ServerSet, {progress, signal}: Asker): Promise<void> => {
	const {ports} = node;
	const deadline = ports.now() + FILL_LIMIT_MS;
	/** Another change may follow meanwhile, and who asked may have gone. */
	const isWanted = (): boolean =>
		node.state !== undefined && sameSet(node.state.set, set) && signal?.aborted !== true;
	// A healed directory brings its entries to light, so the count also grows; what is done only grows.
	let done = 0;
	let before: number | undefined;
	let zeros = 0;
	let manyAtMs = ports.now();
	while (zeros < 2 && isWanted() && ports.now() < deadline && ports.now() - manyAtMs < FEW_LIMIT_MS) {
		const startMs = ports.now();
		const heals = await ports.bricks.countHeals(set).catch(() => undefined);
		const restMs = restAfterCount(ports.now() - startMs, heals !== undefined && isClean(heals));
		if (heals !== undefined) {
			done += Math.max(0, (before ?? 0) - heals.pending);
			before = heals.pending;
			zeros = heals.pending === 0 && heals.unreachable === 0 ? zeros + 1 : 0;
			progress('filling the new server', done, done + heals.pending);
		}
		// Heals that could not be counted may be many.
		if (heals === undefined || heals.pending > FEW || heals.unreachable > 0) manyAtMs = ports.now();
		if (zeros < 2) await sleep(ports, restMs);
	}
	if (zeros < 2 && isWanted())
		progress(
			`note: ${before ?? 'an unknown number of'} entries are pending, which the new server lacks, or which are being written just now; watch it with: hfs_config status`,
		);
};
