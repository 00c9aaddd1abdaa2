/** The state that the loop, a change of the set and the requests of other nodes share: this node, its ports, and what it knows now. */
import {type Pace} from '../util/repeat.ts';
import {HekafsError} from '../errors.ts';
import {type SetChange} from '../membership/change.ts';
import {type Gate} from '../membership/gate.ts';
import {type NodeUuid, type SetId} from '../membership/ids.ts';
import {type NodeState} from '../membership/node-state.ts';
import {type Reason} from '../membership/reason.ts';
import {type ServerSet, setIdOf} from '../membership/server-set.ts';
import {type Answer, type Ask, vote} from '../membership/vote.ts';
import {
	type Bricks,
	type Clock,
	type GenerationMount,
	type Mounts,
	type OverlayControl,
	type PeerPort,
	sleep,
} from './ports.ts';
import {type KeptLockCheck, type LockCheck} from './reconfigure/lock-check.ts';
import {type Look} from './probe.ts';
import {type StateStore} from './node-state-store.ts';
import {Switching} from './reconfigure/switching.ts';

/** Each one that looks every three seconds takes a millisecond a second on each brick. */
const IDLE_NODES = 25;

type Needs = 'own users' | 'the cluster';

export interface Ports extends Clock {
	readonly gate: Gate;
	readonly stateStore: StateStore;
	readonly mounts: Mounts;
	readonly bricks: Bricks;
	readonly overlay: OverlayControl;
	readonly peers: PeerPort;
	/** Undefined where no other hekafsd takes over. */
	readonly lockCheck?: KeptLockCheck | undefined;
	/** Whether watchers or hooks on this node wait for the changes of other nodes; by default none do. */
	readonly isListening?: () => boolean;
	/** One line to the log. */
	readonly log: (text: string) => void;
	/** Called before and after each step of a change, with `before:N`, `before:KIND` or `after:N`, and at the steps in src/trust/; only tests give one. */
	readonly atStep?: ((at: string) => Promise<void>) | undefined;
}

/** How long writers wait for a change that a peer has announced, when nothing more is heard of it. */
const SWITCHING_LIMIT_MS = 30_000;
/** How long closing the gate waits for mutations in flight. The fence cuts off those that hang longer. */
const DRAIN_LIMIT_MS = 3000;
const DRAIN_POLL_MS = 5;
/** A health check every ten seconds counts as use: it is to see what is true now. */
const IDLE_AFTER_MS = 11_000;
/** The most that the lease of the gate allows (src/membership/gate.ts): a rest of three seconds, and a look that hangs for two. */
const IDLE_FACTOR = 3;

export class Node {
	readonly self: NodeUuid;
	readonly ports: Ports;
	/** Whether writers wait for a change of the set. */
	readonly switching: Switching;
	state: NodeState | undefined;
	current: GenerationMount | undefined;
	look: Look | undefined;
	/** When the mount in use last answered. */
	answeredAtMs = 0;
	/** The members of the cluster with this node, as discovery last knew them. */
	clusterSize = 1;
	/** The newest epoch that this node has heard of: it is pointless to wait for an older one. */
	heardEpoch = 0;
	/** Whether this process has asked the other nodes. Until then it may have missed a newer set. */
	asked = false;
	/** The brick directory that is being put aside, or was. It is not started, whatever the state says, until a new one has its name. */
	dropped: string | undefined;
	/** The last correction, if it has failed, with the reason. */
	failed: string | undefined;
	/** Whether the disk of the brick is full: then the brick stays stopped. */
	diskFull = false;
	/** The brick directory that was rolled back (membership/brick-clock.ts); it is never served again. */
	outdated: string | undefined;
	/**
	 * Names that lead to different files on the servers although none of them is blamed, since a power cut hit all of them during a change.
	 * Paths from the root, bytes in latin1.
	 */
	readonly contradictory = new Set<string>();
	/** Problems beyond the mount, by source, so that each source replaces its own. */
	readonly problems = new Map<
		'brick' | 'copy' | 'discovery' | 'mount' | 'port' | 'self-heal' | 'split-brain',
		Reason
	>();
	/**
	 * Called when another generation is in use, or when it is known why none is or will be for a while, so that the gate follows at once. The
	 * loop sets it.
	 */
	switched: () => void = () => undefined;
	/** The new set of the change that this node carries out now. */
	acting: SetId | undefined;
	/** The node that last sent a request for a change of the set. */
	heardFrom: NodeUuid | undefined;
	/** When this node last heard that a node carries out the change that is pending here. */
	pendingHeardAtMs: number;
	/** The change for which writers wait or last waited, and the generation whose locks were checked when it began. */
	#checked: LockCheck | undefined;
	#queue: Promise<unknown> = Promise.resolve();
	#bricks: Promise<unknown> = Promise.resolve();
	#waiting = 0;

	constructor(self: NodeUuid, ports: Ports) {
		this.self = self;
		this.ports = ports;
		this.switching = new Switching(ports);
		this.state = ports.stateStore.read();
		this.#checked = ports.lockCheck?.before;
		this.pendingHeardAtMs = ports.now();
	}

	/** Whether a change of the set is under way, as far as this node knows. */
	get changing(): boolean {
		return this.acting !== undefined || this.state?.pending != null || this.switching.underWay;
	}

	/**
	 * Whether nobody has used this node's filesystem for a while, and no watcher or hook waits for changes. A config server is never idle:
	 * all nodes rely on it.
	 */
	get isIdle(): boolean {
		return this.state?.brick == null && this.#hasNoUsers;
	}

	get #isHealthy(): boolean {
		const {state, degraded} = this.ports.gate.view();
		return state === 'open' && !degraded;
	}

	get #hasNoUsers(): boolean {
		const {overlay, isListening} = this.ports;
		return overlay.idleForMs() >= IDLE_AFTER_MS && isListening?.() !== true;
	}

	/**
	 * How often background work is to be done.
	 * @param everyMs the same on a node that is in use
	 * @param needs who needs the work. A config server keeps its pace for the cluster, and in everything while it is not healthy.
	 */
	paceOf(everyMs: number, needs: Needs = 'own users'): number {
		const maySlow = this.state?.brick == null || (needs === 'own users' && this.#isHealthy);
		return maySlow && this.#hasNoUsers ? everyMs * IDLE_FACTOR : everyMs;
	}

	/**
	 * `paceOf` for work that asks the bricks. However many idle nodes there are, together they ask no more often than IDLE_NODES of them.
	 * Not while a server is away: then a node must know soon which names the others have given (ADR-0062).
	 */
	askingPaceOf(everyMs: number): number {
		const shares = this.isIdle && this.#isHealthy ? Math.ceil(this.clusterSize / IDLE_NODES) : 1;
		return this.paceOf(everyMs) * shares;
	}

	/** `paceOf` for `repeat`. */
	paced(pace: Pace, needs?: Needs): () => Pace {
		return () => ({...pace, everyMs: this.paceOf(pace.everyMs, needs)});
	}

	/** For how long the mount in use has not answered at all, in ms. */
	get silentForMs(): number {
		return this.look?.kind === 'silent' ? this.ports.now() - this.answeredAtMs : 0;
	}

	/** Whether this node's brick must not be started: it is put aside or rolled back, or its disk is full. */
	get keepsBrickStopped(): boolean {
		const directory = this.state?.brick?.directory;
		return this.diskFull || (directory !== undefined && [this.dropped, this.outdated].includes(directory));
	}

	/** @param state undefined: this node belongs to no filesystem */
	setState(state: NodeState | undefined): void {
		if (state === undefined) this.ports.stateStore.remove();
		else this.ports.stateStore.write({...state, node: this.self});
		this.state = state;
	}

	/** Closes the gate for a change, and waits (bounded) for the mutations in flight (I2). */
	async closeForSwitch(to: ServerSet, why: string, limitMs = SWITCHING_LIMIT_MS): Promise<void> {
		this.switching.begin(why, setIdOf(to), limitMs);
		const {gate} = this.ports;
		gate.set({...gate.view(), state: 'switching'});
		this.expectMount(true);
		const deadline = this.ports.now() + DRAIN_LIMIT_MS;
		const checked = this.#checkLocks(to);
		while (gate.inFlight > 0 && this.ports.now() < deadline) await sleep(this.ports, DRAIN_POLL_MS);
		await checked;
	}

	/** Answers as a server of the old set. The vote is written to the disk before the answer (P1). */
	vote(change: SetChange, ask: Ask): Answer {
		const {state} = this;
		if (state === undefined) return {kind: 'behind'};
		const {set, closed, pending} = state;
		const {voter, answer} = vote({set, closed, pending}, change, ask);
		if (voter.pending !== pending || voter.closed !== closed || voter.set !== set)
			this.setState({...state, ...voter});
		return answer;
	}

	/**
	 * Runs one start or stop of this node's brick at a time. This does not wait for a turn, which may take long: another node waits for the
	 * answer.
	 */
	async withBrick<T>(action: () => Promise<T>): Promise<T> {
		const turn = this.#bricks.then(action);
		this.#bricks = turn.catch(() => undefined);
		return turn;
	}

	/**
	 * Closes the gate for a change that this node follows only in `turnMs`, or when it is used (ADR-0082).
	 * @returns false when it has to follow with the first; nothing has changed then
	 */
	defer(to: ServerSet, why: string, turnMs: number): boolean {
		const {gate, overlay} = this.ports;
		const isWell = gate.state === 'open' || this.switching.isDeferred;
		if (!isWell || this.busy || !this.isIdle || overlay.hasLocks()) return false;
		const text = `${why}; this node is idle, and follows within ${Math.ceil(turnMs / 1000)} s, or when it is used`;
		this.switching.begin(text, setIdOf(to), SWITCHING_LIMIT_MS, turnMs);
		this.switched();
		return true;
	}

	/** Ends deferring, if this node does. */
	resume(): void {
		if (!this.switching.isDeferred) return;
		this.switching.resume();
		this.expectMount(true);
	}

	/** @param wanted whether writers wait for a new mount; then its thread is started ahead */
	expectMount(wanted: boolean): void {
		this.ports.overlay.expect(wanted && !this.switching.isDeferred);
	}

	/** Checks the locks before the fence; behind it a lock that was lost before can't be told from the others. */
	async #checkLocks(to: ServerSet): Promise<void> {
		const {current} = this;
		if (current === undefined || this.#checked?.to === setIdOf(to)) return;
		const {overlay} = this.ports;
		const late = async (): Promise<boolean> => sleep(this.ports, DRAIN_LIMIT_MS).then(() => false);
		const hasLocks = overlay.hasLocks();
		if (hasLocks && !(await Promise.race([overlay.checkLocks(), late()]))) return;
		this.#checked = {to: setIdOf(to), generation: current.generation};
		if (hasLocks) this.ports.lockCheck?.keep(this.#checked);
	}

	/**
	 * The generation in use when the change to that set began, whose locks were checked then; undefined if this node did not hear of the
	 * change.
	 */
	heldFrom(set: ServerSet): number | undefined {
		return this.#checked?.to === setIdOf(set) ? this.#checked.generation : undefined;
	}

	/** Whether a change or a correction is being carried out or waits for its turn. */
	get busy(): boolean {
		return this.#waiting > 0;
	}

	/**
	 * Runs one action at a time that changes mounts, bricks or the state.
	 * @throws HekafsError HEKAFS_BUSY when its turn does not come within `waitMs`
	 */
	async exclusive<T>(waitMs: number, action: () => Promise<T>): Promise<T> {
		let tooLate = false;
		let started = false;
		const before = this.#queue;
		this.#waiting++;
		const turn = before.then(async () => {
			if (tooLate) return undefined;
			started = true;
			return {value: await action()};
		});
		this.#queue = turn.catch(() => undefined);
		let callOff: () => void = () => undefined;
		const late = new Promise<never>((_, reject) => {
			callOff = this.ports.after(waitMs, () => {
				if (started) return;
				tooLate = true;
				reject(
					new HekafsError('HEKAFS_BUSY', 'this node is carrying out another change', {
						remedy: 'Wait for it, then look with: hfs_config status',
					}),
				);
			});
		});
		try {
			const result = await Promise.race([turn, late]);
			if (result === undefined) throw new Error('BUG: a turn that came too late has run');
			return result.value;
		} finally {
			callOff();
			this.#waiting--;
		}
	}
}
