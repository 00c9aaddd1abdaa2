/**
 * The control loop. Each tick probes the mount, decides, sets the write gate, and then runs one reconcile action
 * (invariant I2). Nothing else opens the gate (invariant I1); heal/controller-state.ts also closes it for a change of
 * the server set.
 */
import {isDeepStrictEqual} from 'node:util';
import createDebug from 'debug';
import {type GateView} from '../membership/gate.ts';
import {type NodeUuid, type SetId} from '../membership/ids.ts';
import {lacksBrick} from '../membership/node-state.ts';
import {reasonFor} from '../membership/reasons.ts';
import {type Reason} from '../membership/reason.ts';
import {type WriteQuorum} from '../membership/replica-status.ts';
import {type ServerSet, computeSetId} from '../membership/server-set.ts';
import {scalePolicyDelay} from '../system/util/timing-profile.ts';
import {sleep, withTimeout} from '../system/util/wait.ts';
import {BrickWatch, mayHaveQuorum, probeMount, QuorumWatch, isFullyConnected} from './probe.ts';
import {type HealSummary} from './ports.ts';
import {chooseAction, type ReconcileAction, runAction} from './reconcile.ts';
import {decideGate, type ControllerDecision, type ObservedState} from './decide.ts';
import {HealedQuorum} from './healed-quorum.ts';
import {CONFIRMING_MS, HealCounter, type UnblamedRepair, NO_HEALS, watchHealIndex} from './heal-counter.ts';
import {
	isReportedHealthy,
	type ClusterView,
	findNewestSet,
	findRecoveredSet,
	findFilesystemConflict,
	chooseSetToFollow,
} from './cluster-view.ts';
import {type ControllerState} from './controller-state.ts';
import {isOrphaned} from './reconfigure/finalize.ts';
import {ServerLinks} from './server-links.ts';
import {ReadSourceSelector} from './read-source.ts';
import {
	desiredExport,
	brickMatchesDesiredState,
	localServerUuid,
	resumeWaitingBrick,
	stopServing,
} from './local-brick.ts';
import {MARKER_CACHE_MS} from './metadata.ts';
import {type Task} from '../system/util/tasks.ts';
import {times} from '../system/times.ts';

const debug = createDebug('hekafs:heal');

/** Backoff after a failed reconcile action. */
const RETRY_MS = 2000;
/** The time from one failed mount to the next attempt doubles up to this. */
const REMOUNT_MAX_MS = scalePolicyDelay(8000);
/** Timeout and polling interval for commands that need a current count of pending heals. */
const COUNT_LIMIT_MS = 30_000;
const COUNT_POLL_MS = 200;
/** A call that has been running this long may be waiting for a hung server, which only a probe shows. */
const SLOW_CALL_MS = 100;
/** How long an in-place write to a marker can go unnoticed while no connection changes. */
const ROUTINE_MARKER_CACHE_MS = scalePolicyDelay(times.fallbackMs);
/** A timer may fire this much too early by the clock of `Ports.now`. */
const TIMER_EARLY_MS = 20;

export interface ControllerOptions {
	readonly node: ControllerState;
	readonly clusterView: () => ClusterView;
	/** Called whenever the gate was evaluated, even if nothing changed. */
	readonly onDecision: (decision: ControllerDecision) => void;
	/** Default: `healed`. */
	readonly writeQuorum?: WriteQuorum;
	/** Called when no heals are pending. */
	readonly repair?: UnblamedRepair;
}

/** Drives the gate, the read source and the local brick towards the state that the cluster requires. */
export class Controller {
	readonly quorum: HealedQuorum;
	readonly links: ServerLinks;
	readonly #options: ControllerOptions;
	readonly #heals: HealCounter;
	readonly #readSource: ReadSourceSelector;
	#task: Task | undefined;
	/** Separate from the loop, whose attempt to mount may be waiting for this very brick. */
	readonly #waitingBrick: Task;
	/** Cancels the fallback to the mirror that is due if nothing is mounted soon after the start. */
	#cancelMirrorFallback: () => void = () => undefined;
	/** Until when writes may wait for the first mount; -Infinity once an attempt has ended. */
	#startingUntilMs = -Infinity;
	#hasSetGate = false;
	#stopping = false;
	#retryAtMs = 0;
	/** The server set whose last mount has failed, and when that may be tried again. */
	#remount: {readonly setId: SetId; readonly backoffMs: number; readonly atMs: number} | undefined;
	/** When the last probe began; -Infinity forces a probe in the next tick. */
	#probedAtMs = -Infinity;
	/** The client's connected sockets at that time. */
	#probedSockets: readonly number[] | undefined;
	#brickMissed = false;
	/** `ClusterView.notJoined` as it was last recorded in the node's problems. */
	#reportedNotJoined: Reason | undefined;
	/**
	 * Whether this node holds no locks, has joined or switched over by itself, and has not been used since. Its own
	 * count of pending heals would only repeat the servers' count and slow their healing, so it waits for their reports
	 * instead.
	 */
	#awaitsServerCount = false;
	/** Whether the servers' reports replace a routine count of pending heals, as of the last round of discovery. */
	#trustsReports = false;
	readonly #brickWatch = new BrickWatch();
	readonly #quorumWatch = new QuorumWatch();
	#previouslyUp: ReadonlySet<NodeUuid> = new Set();
	/** See `GateView.sockets`. */
	#sockets: GateView['sockets'];
	#decision: ControllerDecision;

	constructor(options: ControllerOptions) {
		this.#options = options;
		this.#readSource = new ReadSourceSelector(options.node);
		this.#heals = new HealCounter(options.repair, text => options.node.ports.log(text));
		this.quorum = new HealedQuorum(options.node, () => {
			this.#heals.expedite();
			this.#startTick();
		});
		this.links = new ServerLinks(options.node, () => this.#updateGate());
		options.node.mount.changed.subscribe(() => {
			this.#heals.invalidate(); // A count from another set means nothing.
			this.#sockets = undefined;
			this.#updateGate();
		});
		options.node.healMayHaveEnded.subscribe(() => {
			this.#heals.expectEnd();
			void this.#countHeals();
		});
		watchHealIndex(options.node);
		const {tasks, brick, problems, serverReturning} = options.node;
		this.#waitingBrick = tasks.run(
			'start the brick once other servers answer',
			{
				on: [problems.changed, serverReturning],
				atLeastEveryMs: () => (brick.isWaiting ? times.busyTickMs : Infinity),
			},
			async () => {
				if (!brick.isWaiting || this.notJoined !== undefined) return;
				await resumeWaitingBrick(options.node);
				this.#startTick();
			},
		);
		this.#decision = decideGate(this.#observeState());
	}

	/** The latest gate decision. */
	get decision(): ControllerDecision {
		return this.#decision;
	}

	/** The latest count of pending heals; undefined while unknown. */
	get heals(): HealSummary | undefined {
		return this.#heals.heals;
	}

	/** See `ClusterView.notJoined`. */
	get notJoined(): Reason | undefined {
		return this.#options.clusterView().notJoined;
	}

	/**
	 * Whether the node is healthy, or is idle and waiting for its deferred switchover or for the servers' count of
	 * pending heals.
	 */
	get isSteady(): boolean {
		const {node} = this.#options;
		if (node.switching.isDeferred) return true;
		return (
			!node.changing &&
			(this.#decision.health === 'healthy' || (this.#awaitsServerCount && this.#decision.gate === 'open'))
		);
	}

	/**
	 * Continues with an existing mount: a local directory, or the mount of the previous hekafsd. Call before `start`.
	 * @param heals The previous process's last count of pending heals, if any.
	 */
	takeOver(heals: HealSummary | undefined): void {
		const {node} = this.#options;
		const {current} = node;
		// Restart the timeout: on a slow machine, startup alone can take longer than a mount may be unresponsive.
		node.mount.restartTimeout();
		if (heals === undefined || current?.set === undefined) return;
		this.#heals.restore(heals);
		this.#previouslyUp = new Set(current.set.servers.map(({uuid}) => uuid));
	}

	/** Runs the first tick and keeps ticking until `stop`. */
	start(): void {
		const {node} = this.#options;
		// The first tick may wait long for a mount, but reads must not (invariant P4).
		this.#readSource.begin();
		this.#startingUntilMs = node.ports.now() + times.verifyMountMs;
		this.#cancelMirrorFallback = node.ports.after(times.startGraceMs + TIMER_EARLY_MS, () => {
			if (!this.#stopping && node.current === undefined) this.#updateGate();
		});
		this.requestTick();
	}

	/** Takes in a new cluster view. Called after each round of discovery. */
	onDiscovery(): void {
		const {node, clusterView} = this.#options;
		const newest = findNewestSet(clusterView().sets, node.state?.filesystemId);
		node.polled ||= clusterView().polled;
		node.highestKnownEpoch = Math.max(node.highestKnownEpoch, newest?.epoch ?? 0);
		const {areServersHealthy = false, members} = clusterView();
		if (members !== undefined) node.clusterSize = members + 1;
		// If a busy server misses polls, the other servers count heals. Counts by all idle nodes would add to its load.
		const set = node.current?.set;
		const trustsReports =
			areServersHealthy || (node.isIdle && set !== undefined && this.#areServersClean(set));
		if (this.#trustsReports && !trustsReports) this.#heals.expedite();
		this.#trustsReports = trustsReports;
		const pending = node.state?.pending;
		if (pending != null && clusterView().activeChanges.includes(computeSetId(pending.change.to)))
			node.coordination.recordProgress();
		if (node.coordination.acting === undefined) node.switching.recordDiscovery(clusterView().activeChanges);
		// A mount of an older set is fenced, and only a probe closes the gate (invariant I2).
		if (areServersHealthy && node.highestKnownEpoch <= (node.current?.set?.epoch ?? 0)) this.#startTick();
		else this.requestTick();
	}

	/** Requests a tick with a fresh probe as soon as possible, without waiting for it. */
	requestTick(): void {
		this.#probedAtMs = -Infinity;
		this.#startTick();
	}

	/** Starts a deferred switchover now. */
	resume(): void {
		if (!this.#options.node.switching.isDeferred) return;
		this.#options.node.resume();
		this.requestTick();
	}

	/** Runs a complete tick with a fresh probe and returns its decision. */
	async tickNow(): Promise<ControllerDecision> {
		if (this.#stopping) return this.#decision;
		await this.#getTask().runNow(() => {
			this.#options.node.resume();
			this.#awaitsServerCount = false;
			this.#probedAtMs = -Infinity;
		});
		return this.#decision;
	}

	/** Discards the count of pending heals and counts again. */
	recount(): void {
		this.#heals.invalidate();
		this.requestTick();
	}

	/** Counts heals in the next tick. The last count stays valid until then. */
	countSoon(): void {
		this.#heals.expedite();
	}

	/**
	 * Ticks until the number of pending heals is known, cannot be obtained, or `COUNT_LIMIT_MS` has passed.
	 * @returns The last gate decision.
	 */
	async waitForHealCount(): Promise<ControllerDecision> {
		const {node} = this.#options;
		const sinceMs = node.ports.now();
		for (;;) {
			// Checked first, because a count that ends during the tick is not part of that tick's decision.
			const isKnown = this.#heals.isKnown(sinceMs);
			const decision = await this.tickNow();
			const canBeCounted = decision.verdict === 'agreed' && node.current?.set !== undefined;
			if (isKnown || !canBeCounted || node.ports.now() - sinceMs >= COUNT_LIMIT_MS) return decision;
			await sleep(node.ports, COUNT_POLL_MS);
		}
	}

	/** Closes the gate permanently and waits for the running tick. */
	async stop(): Promise<void> {
		this.#stopping = true;
		this.quorum.stop();
		this.links.stop();
		this.#cancelMirrorFallback();
		this.#updateGate();
		await Promise.all([this.#task?.stop(), this.#waitingBrick.stop()]);
	}

	/** Returns the reconcile action that this node would run now, without running it. */
	async planAction(): Promise<ReconcileAction> {
		const {node, clusterView} = this.#options;
		if (clusterView().notJoined !== undefined) return {kind: 'none'};
		const {state, probe} = node;
		const exported = desiredExport(state, node.self);
		const mayHeal = exported !== undefined && !node.brick.hasHold('withdrawn');
		return chooseAction({
			self: node.self,
			state,
			brickRunning: await brickMatchesDesiredState(node),
			brickFailed: node.problems.has('brick'),
			brickStuck: this.#brickWatch.isStuck && !node.brick.isWaiting,
			brickRolledBack: node.brick.isHeld('rolled-back', state?.brick?.directory),
			selfHeal:
				mayHeal && !this.quorum.replica.isHealing ? await node.ports.bricks.findSelfHeal() : 'managed',
			isOtherServerDown:
				mayHeal &&
				probe?.kind === 'seen' &&
				exported.servers.some(({uuid}) => uuid !== node.self && !probe.view.up.has(uuid)),
			orphaned: isOrphaned(node),
			newestKnown: chooseSetToFollow(clusterView(), state?.filesystemId),
			mounted: node.current?.set,
			// A mount that has just responded is alive.
			mountAlive: node.probe?.kind === 'seen' || ((await node.current?.alive()) ?? false),
			unresponsiveForMs: node.unresponsiveForMs,
			quorumBack: this.#quorumWatch.isBack,
			hasDentryCycle: node.current?.hasDentryCycle?.() === true && this.#decision.verdict === 'agreed',
			hasOutdatedAddress:
				probe?.kind === 'seen' &&
				[...(clusterView().serverAddresses ?? [])].some(
					([uuid, address]) =>
						!probe.view.up.has(uuid) && (node.current?.addresses?.get(uuid) ?? address) !== address,
				),
			decision: this.#decision,
		});
	}

	#startTick(): void {
		if (!this.#stopping) this.#getTask().wake();
	}

	/** The task begins with the first tick that is requested. */
	#getTask(): Task {
		const {node} = this.#options;
		// A deferring node does not probe, and must notice its first user quickly.
		const atLeastEveryMs = (): number =>
			(this.isSteady && !node.switching.isDeferred) || this.#isWaitingToJoin
				? node.scaleInterval(times.tickMs, 'the cluster')
				: times.busyTickMs;
		return (this.#task ??= node.tasks.run('run the control loop', {atLeastEveryMs}, async () =>
			this.#tick(),
		));
	}

	/** Whether there is nothing to probe or mount until a command or a round of discovery requests a tick. */
	get #isWaitingToJoin(): boolean {
		const {node, clusterView} = this.#options;
		return (
			node.state === undefined &&
			node.current === undefined &&
			!node.busy &&
			this.#decision.gate === 'refusing' &&
			clusterView().joined === 0
		);
	}

	async #tick(): Promise<void> {
		const {node} = this.#options;
		if (node.switching.isDeferred) {
			// No client has waited yet. The timeouts for writes and for the mirror fallback start when the deferral ends.
			node.ports.gate.restartWait();
			node.mount.restartTimeout();
			if (node.isIdle && !node.switching.isDue) return;
			node.resume();
		}
		const probedAtMs = this.#probedAtMs;
		await this.#probe();
		this.#brickWatch.update(node);
		this.#quorumWatch.recordProbe(node.probe);
		this.#updateGate();
		void this.#countHeals();
		if (this.#probedAtMs === probedAtMs && this.#canAwaitProbe) return;
		if (!this.#stopping && node.ports.now() >= this.#retryAtMs) await this.#reconcile();
	}

	/**
	 * Whether reconciling, which inspects processes and files, can wait for the next probe. A brick or client that exits
	 * causes a probe, since it closes a connection. A dentry cycle shows only in the log, after a lookup.
	 */
	get #canAwaitProbe(): boolean {
		const {current, changing, ports} = this.#options.node;
		if (this.#decision.health !== 'healthy' || changing || this.#probedAtMs === -Infinity) return false;
		return ports.overlay.idleForMs() > times.idleProbeMs || current?.hasDentryCycle?.() !== true;
	}

	/** Probes the current mount, unless the last result is recent enough. */
	async #probe(): Promise<void> {
		const {node} = this.#options;
		const mount = node.current;
		const sockets = mount?.listSockets?.();
		if (!isDeepStrictEqual(sockets, this.#probedSockets)) this.#probedAtMs = -Infinity;
		if (mount?.set !== undefined && this.notJoined !== undefined)
			// The bricks refuse this node, and each probe would cost them a TLS handshake.
			node.mount.recordProbe({
				kind: 'failed',
				problem: this.notJoined.text,
				set: mount.set,
				reachable: new Set(),
			});
		// Keeps the writers' timeout from starting more than one tick before a failure is seen.
		else if (this.#isProbeRecent) node.mount.restartTimeout();
		else if (mount !== undefined) {
			const isRoutine = this.#probedAtMs > -Infinity && this.#decision.health === 'healthy';
			this.#probedAtMs = node.ports.now();
			this.#probedSockets = sockets;
			const maxAgeMs = Math.max(
				node.scaleProbeInterval(MARKER_CACHE_MS),
				isRoutine ? ROUTINE_MARKER_CACHE_MS : 0,
			);
			const probe = await probeMount(mount, maxAgeMs, isRoutine, node.probe?.kind === 'silent');
			debug('generation %d: %s', mount.generation, probe.kind);
			// Discard the result if another generation came into use meanwhile (invariant I6).
			if (node.current === mount) {
				node.mount.recordProbe(probe);
				this.#sockets = sockets && {pid: mount.clientPid!, inodes: sockets};
				node.switching.recordProbe(probe);
			}
		}
	}

	/**
	 * Waits for a reconcile action and keeps probing the current mount meanwhile. The gate's lease would otherwise
	 * expire during a slow action, such as the trial mount of a server set whose servers do not respond. A first
	 * mount may itself depend on the polls that follow each decision (GLUSTER.md G43).
	 */
	async #whileProbing(action: Promise<void>): Promise<void> {
		const {node} = this.#options;
		const done = action.then(() => true);
		while (!(await withTimeout(done, times.busyTickMs, () => false, node.ports))) {
			await this.#probe();
			this.#updateGate();
		}
	}

	/**
	 * A steady node probes less often than it ticks, since each tick sees the symptoms of a failure without a request: a
	 * change of the client's connections, or a slow call.
	 */
	get #isProbeRecent(): boolean {
		const {node} = this.#options;
		const {probe, current, ports} = node;
		if (probe?.kind !== 'seen' || !this.isSteady) return false;
		const hasSlowCall =
			Math.max(ports.overlay.longestRunningMs(), current?.longestRunningMs?.() ?? 0) >= SLOW_CALL_MS;
		const probeMs = Math.max(node.scaleProbeInterval(times.tickMs), hasSlowCall ? 0 : times.idleProbeMs);
		const tickMs = node.scaleInterval(times.tickMs, 'the cluster');
		// Otherwise only a tick that directly follows another, as after a round of discovery, needs no probe.
		return (
			node.ports.now() - this.#probedAtMs < (probeMs > tickMs ? probeMs - tickMs / 2 : times.busyTickMs / 2)
		);
	}

	/**
	 * Decides and sets the gate. Runs before any reconcile action, because closing the gate has priority (invariant I2).
	 */
	#updateGate(): void {
		const {node, onDecision, clusterView} = this.#options;
		// Recording it as a mount problem sends reads to the mirror at once.
		const {notJoined, failingDisks} = clusterView();
		if (notJoined !== undefined) node.setMountProblem(notJoined);
		else if (node.problems.get('mount') === this.#reportedNotJoined) node.setMountProblem(undefined);
		this.#reportedNotJoined = notJoined;
		this.#readSource.choose(this.#expectsFirstMount, failingDisks);
		this.#trackServers();
		this.quorum.observe(this.#heals.current);
		this.links.observe(clusterView().sets);
		this.quorum.observeDoubts(this.links.state.cuts.length > 0, clusterView().sets);
		const wasAgreed = this.#decision.verdict === 'agreed';
		this.#decision = decideGate(this.#observeState());
		const {gate} = node.ports;
		// The heal gets the whole wait, even if the reconnect before it has taken most of one (invariant P20).
		if (!wasAgreed && this.#decision.reasons[0]?.code === 'no-healed-quorum') gate.restartWait();
		// So does the withdrawal of a brick (invariant P25).
		if (!wasAgreed && this.#decision.isCut === true) gate.restartWait();
		// The mirror may serve only behind a closed gate, and a read that fails at a refusing gate is not retried. So the
		// gate passes through `switching` while the read source changes.
		const isHeld =
			gate.state === 'open' && !this.#readSource.usesMount && gate.set({...gate.view(), state: 'switching'});
		this.#readSource.apply();
		const changed = gate.set({
			state: this.#decision.gate,
			generation: node.current?.generation ?? gate.view().generation,
			epoch: node.current?.set?.epoch ?? 0,
			degraded: this.#decision.degraded,
			unhealed: this.#decision.unhealed,
			othersInSync: this.#decision.othersInSync,
			noSpace: this.#decision.noSpace,
			noSpaceForUsers: this.#decision.noSpaceForUsers,
			isStarting: this.#decision.gate === 'switching' && this.#expectsFirstMount,
			isCut: this.#decision.isCut,
			sockets: this.#sockets,
		});
		const isNewDecision = changed || isHeld || !this.#hasSetGate;
		this.#hasSetGate = true;
		if (isNewDecision) {
			node.expectMount(this.#decision.gate === 'switching');
			node.ports.log(
				`gate ${this.#decision.gate}${this.#decision.degraded ? ', degraded' : ''}: ${this.#decision.reasons.map(r => r.text).join('; ') || 'healthy'}`,
			);
		}
		onDecision(this.#decision);
		if (isNewDecision) node.gateChanged.emit();
		this.quorum.pollIfDue();
	}

	async #reconcile(): Promise<void> {
		const {node, clusterView} = this.#options;
		if (clusterView().notJoined !== undefined) {
			// A brick that is still running would keep serving its connected clients.
			if (node.state?.brick != null) await stopServing(node).catch(() => undefined);
			return;
		}
		// Plan nothing before the first poll, which may show a newer set, or that this machine is a clone.
		if (!node.polled) return;
		const action = await this.planAction();
		if (action.kind === 'none' && node.probe?.kind === 'seen') node.setMountProblem(undefined); // The client reconnected.
		// During a server set change, a node switches over on request, or once no coordinator reports the change. A deferring node
		// gets no request, so a node without a brick also switches over when a peer has verified the new set.
		const isFollowing =
			action.kind === 'adopt' &&
			node.state?.brick == null &&
			action.set.epoch > (node.current?.set?.epoch ?? Infinity);
		const isSuspended = node.busy || (node.switching.inProgress && !isOrphaned(node) && !isFollowing);
		// A dead brick is restarted even during a server set change. The change itself restarts bricks, so a brick counts as dead
		// only if it is missing in two consecutive ticks.
		const missed = this.#brickMissed;
		this.#brickMissed = isSuspended && action.kind === 'start-brick' && node.state?.pending != null;
		if (action.kind === 'none' || action.kind === 'rebuild-brick') return;
		if (isSuspended && !(missed && this.#brickMissed)) return;
		// A first count would also check the readiness of every member, twice for each join.
		const isJoiningHealthy =
			action.kind === 'adopt' &&
			node.state === undefined &&
			isReportedHealthy(clusterView().sets, action.set);
		const startMs = node.ports.now();
		const setId = action.kind === 'adopt' ? computeSetId(action.set) : undefined;
		const failed = this.#remount?.setId === setId ? this.#remount : undefined;
		if (startMs < (failed?.atMs ?? 0)) return;
		const run = async (): Promise<void> => runAction(node, action);
		await this.#whileProbing(isSuspended ? run() : node.runExclusive(0, run).catch(() => undefined));
		this.#trackServers();
		if (node.current !== undefined || node.problems.has('mount')) this.#startingUntilMs = -Infinity;
		this.#awaitsServerCount = (isFollowing || isJoiningHealthy) && !node.ports.overlay.hasLocks();
		const backoffMs = Math.min(REMOUNT_MAX_MS, Math.max(RETRY_MS, 2 * (failed?.backoffMs ?? 0)));
		this.#remount =
			setId !== undefined && node.problems.has('mount')
				? {setId, backoffMs, atMs: startMs + backoffMs}
				: undefined;
		if (node.problems.has('mount') || node.problems.has('brick'))
			this.#retryAtMs = node.ports.now() + RETRY_MS;
		else this.#heals.invalidate();
		this.#updateGate();
		this.requestTick();
	}

	/** Updates the count of pending heals if that is due, relying on the servers' reports where possible. */
	async #countHeals(): Promise<void> {
		const {current, ports, state} = this.#options.node;
		const set = current?.set;
		if (set === undefined || this.#decision.verdict !== 'agreed' || this.quorum.isHealUrgent) return;
		if (this.#awaitsServerCount && this.#areServersClean(set)) {
			this.#awaitsServerCount = false;
			this.#heals.assumeClean(ports.now());
			this.requestTick();
			return;
		}
		this.#awaitsServerCount &&= this.#options.node.isIdle;
		if (this.#awaitsServerCount) return;
		// A count costs a process and a connection to every brick. So in the steady state each server checks only its own
		// brick, and all nodes trust the servers' reports.
		const trustsServers = this.#heals.isSteady && this.#trustsReports;
		const brick = state?.brick?.directory;
		if (trustsServers && brick === undefined) return;
		const count = async (): Promise<HealSummary> =>
			trustsServers && (await ports.bricks.isIndexEmpty(brick!)) ? NO_HEALS : ports.bricks.countHeals(set);
		const changed = await this.#heals.countIfDue(() => ports.now(), set, count);
		if (changed) this.requestTick();
		if (this.#heals.isConfirming) ports.after(CONFIRMING_MS + TIMER_EARLY_MS, () => void this.#countHeals());
	}

	/** Whether this node is connected to all servers of the set, and they report it as healthy. */
	#areServersClean(set: ServerSet): boolean {
		const {node, clusterView} = this.#options;
		return isFullyConnected(node.probe, set) && isReportedHealthy(clusterView().sets, set);
	}

	#trackServers(): void {
		const {probe} = this.#options.node;
		const up = probe?.kind === 'seen' ? probe.view.up : new Set<NodeUuid>();
		const same = up.size === this.#previouslyUp.size && [...up].every(uuid => this.#previouslyUp.has(uuid));
		this.#previouslyUp = up;
		if (same) return;
		this.#heals.invalidate();
		this.#awaitsServerCount = false;
	}

	/** Whether this node is still making its first mount, and nothing shows that a quorum is unreachable. */
	get #expectsFirstMount(): boolean {
		const {node, clusterView} = this.#options;
		const {current, state} = node;
		const {trialProbe} = node.mount;
		if (current !== undefined || state === undefined || node.ports.now() >= this.#startingUntilMs)
			return false;
		if (this.notJoined !== undefined) return false;
		const own = localServerUuid(node);
		if (trialProbe?.kind === 'failed') return mayHaveQuorum(trialProbe, own);
		// A new mount is unresponsive while it waits for a server that is down, so only the polls show the others.
		const {polled, sets, bricksDown, failingDisks} = clusterView();
		const reporting = sets
			.map(each => each.node)
			.filter(uuid => !bricksDown.has(uuid) && failingDisks?.has(uuid) !== true);
		return !polled || mayHaveQuorum({set: state.set, reachable: new Set(reporting)}, own);
	}

	#explainNotMounted(): Reason {
		const {node, clusterView} = this.#options;
		const {polled, sets, members, hints, nearbyCluster, joined = 0} = clusterView();
		const failed = node.problems.get('mount');
		if (failed !== undefined) return failed;
		if (node.state !== undefined || !polled || sets.length > 0) return reasonFor.starting();
		if (nearbyCluster !== undefined && joined === 0) return reasonFor.notJoined(nearbyCluster);
		// An unreachable node may be a config server, so this must not be reported as "no filesystem".
		return hints[0] ?? (members === 0 ? reasonFor.noMembers() : reasonFor.noFilesystem());
	}

	#observeState(): ObservedState {
		const {node, clusterView} = this.#options;
		const conflict = findFilesystemConflict(clusterView(), node.state?.filesystemId);
		const {notJoined} = clusterView();
		const notMounted = this.#explainNotMounted();
		// No brick fences the lost servers of a recovery, so two of them can have a quorum among themselves.
		const recovered = findRecoveredSet(clusterView().sets, node.current?.set);
		const blocking = [
			...(recovered === undefined ? [] : [reasonFor.recoveredElsewhere(recovered)]),
			...(conflict?.hasMajority === false ? [conflict.reason] : []),
		];
		return {
			probe: node.current === undefined ? undefined : node.probe,
			unresponsiveForMs: node.unresponsiveForMs,
			failedForMs: node.ports.now() - node.mount.respondedAtMs,
			ownServer: localServerUuid(node),
			switching: node.switching.why,
			stopping: this.#stopping,
			blocking: notJoined === undefined ? blocking : [notJoined],
			problems: [
				...(conflict?.hasMajority === true ? [conflict.reason] : []),
				...(lacksBrick(node.state, node.self)
					? [reasonFor.brickLost('this node has no record of the brick directory')]
					: []),
				...node.problems.values(),
				...(clusterView().failingDisks?.values() ?? []),
				...(clusterView().machineProblems ?? []),
			],
			movedServers: clusterView().movedServers,
			hints: clusterView().hints,
			bricksDown: clusterView().bricksDown,
			fullServers: new Set([
				...(clusterView().fullServers ?? []),
				...(node.brick.space?.level === 'full' ? [node.self] : []),
			]),
			reservedServers: new Set([
				...(clusterView().reservedServers ?? []),
				...(node.brick.space?.reservedForRoot === true ? [node.self] : []),
			]),
			notMounted,
			mounting:
				this.#expectsFirstMount ||
				(this.#readSource.usesMount && (node.state !== undefined || notMounted.code === 'starting')),
			heals: this.#heals.heals,
			countObstacle: this.#heals.obstacle,
			links: this.links.state,
			lagging: this.#options.writeQuorum === 'connected' ? [] : this.quorum.lagging,
		};
	}
}
