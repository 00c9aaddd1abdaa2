/**
 * The control loop. Each tick probes the mount, decides, sets the gate, and then runs one reconcile action (I2).
 * Nothing else opens the gate (I1); heal/controller-state.ts also closes it for a change of the server set.
 */
import createDebug from 'debug';
import {type NodeUuid} from '../membership/ids.ts';
import {lacksBrick} from '../membership/node-state.ts';
import {reasonFor} from '../membership/reasons.ts';
import {type Reason} from '../membership/reason.ts';
import {type ServerSet, setIdOf} from '../membership/server-set.ts';
import {BrickWatch, lookThrough, QuorumWatch, seesAll} from './probe.ts';
import {type Heals, sleep} from './ports.ts';
import {chooseCorrection, type Correction, correct} from './reconcile.ts';
import {decide, type Decision, type Facts} from './decide.ts';
import {HealCounter, type Mend, NO_HEALS} from './heal-counter.ts';
import {isHealthyBy, type Knowledge, newestOf, otherFilesystem, setToFollow} from './cluster-view.ts';
import {type Node} from './controller-state.ts';
import {isOrphaned} from './reconfigure/recover.ts';
import {Reads, START_GRACE_MS} from './read-source.ts';
import {exportedSet, isBrickAsItOught, ownServer, stopServing} from './local-brick.ts';
import {MARKERS_KEPT_MS} from './metadata.ts';

const debug = createDebug('hekafs:heal');

/** Interval between ticks. */
const TURN_MS = 500;
/**
 * The interval in the steady state. It can be longer because GlusterFS itself refuses writes without quorum or from an
 * old set.
 */
const CALM_TURN_MS = 1000;
/** Backoff after a failed reconcile action. */
const RETRY_MS = 2000;
/** Timeout and polling interval for commands that need a current heal count. */
const COUNT_LIMIT_MS = 30_000;
const COUNT_POLL_MS = 200;
/** A timer may fire this much too early by the clock of `Ports.now`. */
const TIMER_EARLY_MS = 20;

export interface LoopOptions {
	readonly node: Node;
	readonly knowledge: () => Knowledge;
	/** Called whenever the gate was evaluated, even if nothing changed. */
	readonly afterTurn: (decision: Decision) => void;
	/** Called when no heals are pending. */
	readonly mend?: Mend;
}

/** Drives the gate, the read source and the local brick towards the state that the cluster requires. */
export class Loop {
	readonly #options: LoopOptions;
	readonly #heals: HealCounter;
	readonly #reads: Reads;
	/** Cancels the next tick. */
	#callOff: () => void = () => undefined;
	/** Cancels the fallback to the mirror that is due if nothing is mounted soon after the start. */
	#callOffStart: () => void = () => undefined;
	#turning: Promise<void> | undefined;
	#again = false;
	#stopping = false;
	#retryAtMs = 0;
	/** When the last probe began; -Infinity forces a probe in the next tick. */
	#lookedAtMs = -Infinity;
	#brickMissed = false;
	/**
	 * True on a lock-free node that switched over by itself and has not been used since. Its own heal count would only
	 * repeat that of the servers and slow their healing, so it waits for their reports instead (ADR-0082).
	 */
	#isLate = false;
	/** `ClusterView.areServersHealthy` as of the last round of discovery. */
	#areServersHealthy = false;
	readonly #brickWatch = new BrickWatch();
	readonly #quorumWatch = new QuorumWatch();
	#upBefore: ReadonlySet<NodeUuid> = new Set();
	#decision: Decision;

	constructor(options: LoopOptions) {
		this.#options = options;
		this.#reads = new Reads(options.node);
		this.#heals = new HealCounter(options.mend);
		options.node.switched = () => {
			this.#heals.disturb(); // A count from another set means nothing.
			this.#moveGate();
		};
		this.#decision = decide(this.#facts());
	}

	/** The latest gate decision. */
	get decision(): Decision {
		return this.#decision;
	}

	/** The latest heal count; undefined while unknown. */
	get heals(): Heals | undefined {
		return this.#heals.heals;
	}

	/** See `ClusterView.notJoined`. */
	get notJoined(): Reason | undefined {
		return this.#options.knowledge().notJoined;
	}

	/**
	 * Whether the node is healthy, or is idle and waiting for its deferred switchover or for the servers' heal count.
	 */
	get isCalm(): boolean {
		const {node} = this.#options;
		if (node.switching.isDeferred) return true;
		return (
			!node.changing &&
			(this.#decision.health === 'healthy' || (this.#isLate && this.#decision.gate === 'open'))
		);
	}

	/**
	 * Continues with an existing mount: a local directory, or the mount of the previous hekafsd. Call before `start`.
	 * @param heals The previous process's last heal count, if any.
	 */
	goOn(heals: Heals | undefined): void {
		const {node} = this.#options;
		const {current} = node;
		// Restart the timeout: on a slow machine, startup alone can take longer than a mount may be unresponsive.
		node.answeredAtMs = node.ports.now();
		if (heals === undefined || current?.set === undefined) return;
		this.#heals.know(heals);
		this.#upBefore = new Set(current.set.servers.map(({uuid}) => uuid));
	}

	/** Runs the first tick and keeps ticking until `stop`. */
	start(): void {
		const {node} = this.#options;
		// The first tick may wait long for a mount, but reads must not (P4).
		this.#reads.begin();
		this.#callOffStart = node.ports.after(START_GRACE_MS + TIMER_EARLY_MS, () => {
			if (!this.#stopping && node.current === undefined) this.#moveGate();
		});
		this.nudge();
	}

	/** Takes in a new cluster view. Called after each round of discovery. */
	learnt(): void {
		const {node, knowledge} = this.#options;
		const newest = newestOf(knowledge().sets, node.state?.filesystemId);
		node.asked ||= knowledge().asked;
		node.heardEpoch = Math.max(node.heardEpoch, newest?.epoch ?? 0);
		const {areServersHealthy = false, members} = knowledge();
		if (members !== undefined) node.clusterSize = members + 1;
		if (this.#areServersHealthy && !areServersHealthy) this.#heals.hasten();
		this.#areServersHealthy = areServersHealthy;
		const pending = node.state?.pending;
		if (pending != null && knowledge().acting.includes(setIdOf(pending.change.to)))
			node.pendingHeardAtMs = node.ports.now();
		if (node.acting === undefined) node.switching.heard(knowledge().acting);
		// A mount of an older set is fenced, and only a probe closes the gate (I2).
		if (areServersHealthy && node.heardEpoch <= (node.current?.set?.epoch ?? 0)) this.#takeTurn();
		else this.nudge();
	}

	/** Requests a tick with a fresh probe as soon as possible, without waiting for it. */
	nudge(): void {
		this.#lookedAtMs = -Infinity;
		this.#takeTurn();
	}

	/** Starts a deferred switchover now. */
	resume(): void {
		if (!this.#options.node.switching.isDeferred) return;
		this.#options.node.resume();
		this.nudge();
	}

	/** Runs a complete tick with a fresh probe and returns its decision. */
	async turnNow(): Promise<Decision> {
		await this.#turning;
		this.#options.node.resume();
		this.#isLate = false;
		this.nudge();
		await this.#turning;
		return this.#decision;
	}

	/** Discards the heal count and counts again. */
	recount(): void {
		this.#heals.disturb();
		this.nudge();
	}

	/** Counts heals in the next tick. The last count stays valid until then. */
	countSoon(): void {
		this.#heals.hasten();
	}

	/**
	 * Ticks until the heal count is known, cannot be obtained, or `COUNT_LIMIT_MS` has passed.
	 * @returns The last gate decision.
	 */
	async untilCounted(): Promise<Decision> {
		const {node} = this.#options;
		const sinceMs = node.ports.now();
		for (;;) {
			// Checked first, because a count that ends during the tick is not part of that tick's decision.
			const isKnown = this.#heals.isKnown(sinceMs);
			const decision = await this.turnNow();
			const canBeCounted = decision.verdict === 'agreed' && node.current?.set !== undefined;
			if (isKnown || !canBeCounted || node.ports.now() - sinceMs >= COUNT_LIMIT_MS) return decision;
			await sleep(node.ports, COUNT_POLL_MS);
		}
	}

	/** Closes the gate permanently and waits for the running tick. */
	async stop(): Promise<void> {
		this.#stopping = true;
		this.#callOff();
		this.#callOffStart();
		this.#moveGate();
		await this.#turning;
	}

	/** Returns the reconcile action that this node would run now, without running it. */
	async plannedCorrection(): Promise<Correction> {
		const {node, knowledge} = this.#options;
		if (knowledge().notJoined !== undefined) return {kind: 'none'};
		const {state} = node;
		const exported = exportedSet(state, node.self);
		return chooseCorrection({
			self: node.self,
			state,
			brickRunning: await isBrickAsItOught(node),
			brickFailed: node.problems.has('brick'),
			brickStuck: this.#brickWatch.isStuck,
			brickOutdated: state?.brick != null && state.brick.directory === node.outdated,
			selfHealRunning: exported === undefined || (await node.ports.bricks.selfHealing()),
			orphaned: isOrphaned(node),
			newestKnown: setToFollow(knowledge(), state?.filesystemId),
			mounted: node.current?.set,
			// A mount that has just responded is alive.
			mountAlive: node.look?.kind === 'seen' || ((await node.current?.alive()) ?? false),
			silentForMs: node.silentForMs,
			quorumBack: this.#quorumWatch.isBack,
			decision: this.#decision,
		});
	}

	#takeTurn(): void {
		if (this.#stopping) return;
		if (this.#turning !== undefined) {
			this.#again = true;
			return;
		}
		this.#callOff();
		this.#turning = this.#turn().finally(() => {
			this.#turning = undefined;
			if (this.#stopping) return;
			const again = this.#again;
			this.#again = false;
			const {node} = this.#options;
			// A deferring node does not probe, and must notice its first user quickly.
			const restMs =
				this.isCalm && !node.switching.isDeferred ? node.paceOf(CALM_TURN_MS, 'the cluster') : TURN_MS;
			this.#callOff = node.ports.afterAbout(again ? 0 : restMs, () =>
				again ? this.nudge() : this.#takeTurn(),
			);
		});
	}

	async #turn(): Promise<void> {
		const {node} = this.#options;
		if (node.switching.isDeferred) {
			// No client has waited yet. The timeouts for writes and for the mirror fallback start when the deferral ends.
			node.ports.gate.waitAnew();
			node.answeredAtMs = node.ports.now();
			if (node.isIdle && !node.switching.isDue) return;
			node.resume();
		}
		await this.#probe();
		this.#brickWatch.turn(node);
		this.#quorumWatch.looked(node.look);
		this.#noticeServers();
		this.#moveGate();
		void this.#countHeals();
		if (!this.#stopping && node.ports.now() >= this.#retryAtMs) await this.#correct();
	}

	/** Probes the current mount, unless the last result is recent enough. */
	async #probe(): Promise<void> {
		const {node} = this.#options;
		const mount = node.current;
		if (mount?.set !== undefined && this.notJoined !== undefined)
			// The bricks refuse this node, and each probe would cost them a TLS handshake.
			node.look = {kind: 'failed', problem: this.notJoined.text, set: mount.set, reachable: new Set()};
		// Keeps the writers' timeout from starting more than one tick before a failure is seen.
		else if (this.#isLookRecent) node.answeredAtMs = node.ports.now();
		else if (mount !== undefined) {
			this.#lookedAtMs = node.ports.now();
			const look = await lookThrough(mount, node.askingPaceOf(MARKERS_KEPT_MS));
			debug('generation %d: %s', mount.generation, look.kind);
			// Discard the result if another generation came into use meanwhile (I6).
			if (node.current === mount) {
				node.look = look;
				if (look.kind === 'seen' || look.kind === 'local') node.answeredAtMs = node.ports.now();
				node.switching.looked(look);
			}
		}
	}

	/**
	 * Waits for a reconcile action and keeps probing the current mount meanwhile. The gate's lease would otherwise
	 * expire during a slow action, such as the trial mount of a set whose servers do not respond.
	 */
	async #whileProbing(correction: Promise<void>): Promise<void> {
		const {node} = this.#options;
		const done = correction.then(() => true);
		while (node.current !== undefined) {
			if (await Promise.race([done, sleep(node.ports, TURN_MS).then(() => false)])) return;
			await this.#probe();
			this.#moveGate();
		}
		await done;
	}

	/**
	 * A node without users may probe less often than it ticks. Ticks are also needed to watch the brick and to notice a
	 * user.
	 */
	get #isLookRecent(): boolean {
		const {node} = this.#options;
		if (node.look?.kind !== 'seen' || !this.isCalm) return false;
		const [lookMs, turnMs] = [node.askingPaceOf(CALM_TURN_MS), node.paceOf(CALM_TURN_MS, 'the cluster')];
		return lookMs > turnMs && node.ports.now() - this.#lookedAtMs < lookMs - turnMs / 2;
	}

	/** Decides and sets the gate. Runs before any reconcile action, because closing the gate has priority (I2). */
	#moveGate(): void {
		const {node, afterTurn, knowledge} = this.#options;
		// Recording it as a mount problem sends reads to the mirror at once.
		const {notJoined} = knowledge();
		if (notJoined !== undefined) node.problems.set('mount', notJoined);
		else if (node.problems.get('mount')?.code === 'not-joined') node.problems.delete('mount');
		this.#reads.choose();
		this.#decision = decide(this.#facts());
		const {gate} = node.ports;
		// The mirror may serve only behind a closed gate, and a read that fails at a refusing gate is not retried. So the
		// gate passes through `switching` while the read source changes.
		const isHeld =
			gate.state === 'open' && !this.#reads.toMount && gate.set({...gate.view(), state: 'switching'});
		this.#reads.apply();
		const changed = gate.set({
			state: this.#decision.gate,
			generation: node.current?.generation ?? gate.view().generation,
			epoch: node.current?.set?.epoch ?? 0,
			degraded: this.#decision.degraded,
			unhealed: this.#decision.unhealed,
		});
		if (changed || isHeld) {
			node.expectMount(this.#decision.gate === 'switching');
			node.ports.log(
				`gate ${this.#decision.gate}${this.#decision.degraded ? ', degraded' : ''}: ${this.#decision.reasons.map(r => r.text).join('; ') || 'healthy'}`,
			);
		}
		afterTurn(this.#decision);
	}

	async #correct(): Promise<void> {
		const {node, knowledge} = this.#options;
		if (knowledge().notJoined !== undefined) {
			// A brick that version 0.2 left running would keep serving without TLS.
			if (node.state?.brick != null) await stopServing(node).catch(() => undefined);
			return;
		}
		const correction = await this.plannedCorrection();
		if (correction.kind === 'none' && node.look?.kind === 'seen') node.problems.delete('mount'); // The client reconnected.
		// During a change, a node switches over on request, or once no coordinator reports the change. A deferring node
		// gets no request, so a node without a brick also switches over when a peer has verified the new set.
		const isFollowing =
			correction.kind === 'adopt' &&
			node.state?.brick == null &&
			correction.set.epoch > (node.current?.set?.epoch ?? Infinity);
		const held = node.busy || (node.switching.underWay && !isOrphaned(node) && !isFollowing);
		// A dead brick is restarted even during a change. The change itself restarts bricks, so a brick counts as dead
		// only if it is missing in two consecutive ticks.
		const missed = this.#brickMissed;
		this.#brickMissed = held && correction.kind === 'start-brick' && node.state?.pending != null;
		// Do nothing before the first poll: a newer set may have come into use while this node was down.
		if (correction.kind === 'none' || correction.kind === 'rebuild-brick' || !node.asked) return;
		if (held && !(missed && this.#brickMissed)) return;
		const run = async (): Promise<void> => correct(node, correction);
		await this.#whileProbing(held ? run() : node.exclusive(0, run).catch(() => undefined));
		this.#noticeServers();
		this.#isLate = isFollowing && !node.ports.overlay.hasLocks();
		if (node.problems.has('mount') || node.problems.has('brick'))
			this.#retryAtMs = node.ports.now() + RETRY_MS;
		else this.#heals.disturb();
		this.#moveGate();
		this.#again = true;
	}

	/** Updates the heal count if that is due, relying on the servers' reports where possible. */
	async #countHeals(): Promise<void> {
		const {current, ports, state} = this.#options.node;
		const set = current?.set;
		if (set === undefined || this.#decision.verdict !== 'agreed') return;
		if (this.#isLate && this.#areServersClean(set)) {
			this.#isLate = false;
			this.#heals.believeClean(ports.now());
			this.nudge();
			return;
		}
		this.#isLate &&= this.#options.node.isIdle;
		if (this.#isLate) return;
		// A count costs a process and a connection to every brick. So in the steady state each server checks only its own
		// brick, and all nodes trust the servers' reports.
		const isVouchedFor = this.#heals.isAtRest && this.#areServersHealthy;
		const brick = state?.brick?.directory;
		if (isVouchedFor && brick === undefined) return;
		const count = async (): Promise<Heals> =>
			isVouchedFor && (await ports.bricks.isIndexEmpty(brick!)) ? NO_HEALS : ports.bricks.countHeals(set);
		const changed = await this.#heals.turn(() => ports.now(), set, count);
		if (changed) this.nudge();
	}

	/** Whether this node is connected to all servers of the set, and they report it as healthy. */
	#areServersClean(set: ServerSet): boolean {
		const {node, knowledge} = this.#options;
		return seesAll(node.look, set) && isHealthyBy(knowledge().sets, set);
	}

	#noticeServers(): void {
		const {look} = this.#options.node;
		const up = look?.kind === 'seen' ? look.view.up : new Set<NodeUuid>();
		const same = up.size === this.#upBefore.size && [...up].every(uuid => this.#upBefore.has(uuid));
		this.#upBefore = up;
		if (same) return;
		this.#heals.disturb();
		this.#isLate = false;
	}

	#notMounted(): Reason {
		const {node, knowledge} = this.#options;
		const {asked, sets, members, hints, nearbyCluster, joined = 0} = knowledge();
		const failed = node.problems.get('mount');
		if (failed !== undefined) return failed;
		if (node.state !== undefined || !asked || sets.length > 0) return reasonFor.starting();
		if (nearbyCluster !== undefined && joined === 0) return reasonFor.notJoined(nearbyCluster);
		// An unreachable node may be a config server, so this must not be reported as "no filesystem".
		return hints[0] ?? (members === 0 ? reasonFor.noMembers() : reasonFor.noFilesystem());
	}

	#facts(): Facts {
		const {node, knowledge} = this.#options;
		const two = otherFilesystem(knowledge(), node.state?.filesystemId);
		const {notJoined} = knowledge();
		const notMounted = this.#notMounted();
		return {
			look: node.current === undefined ? undefined : node.look,
			silentForMs: node.silentForMs,
			failedForMs: node.ports.now() - node.answeredAtMs,
			ownServer: ownServer(node),
			switching: node.switching.why,
			stopping: this.#stopping,
			blocking: notJoined === undefined ? (two?.oursGoesOn === false ? [two.reason] : []) : [notJoined],
			problems: [
				...(two?.oursGoesOn === true ? [two.reason] : []),
				...(lacksBrick(node.state, node.self)
					? [reasonFor.brickLost('this node has no record of the brick directory')]
					: []),
				...node.problems.values(),
			],
			hints: knowledge().hints,
			bricksDown: knowledge().bricksDown,
			notMounted,
			mounting: this.#reads.toMount && (node.state !== undefined || notMounted.code === 'starting'),
			heals: this.#heals.heals,
		};
	}
}
