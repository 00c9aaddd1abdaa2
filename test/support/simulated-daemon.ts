/** One run of hekafsd on a simulated machine: the real control plane on fake ports, which can crash at any call. */
import {AllReady} from '../../src/heal/readiness.ts';
import {Changes, type Findings} from '../../src/heal/reconfigure/coordinator.ts';
import {areHealthy, type Knowledge, setsIn} from '../../src/heal/cluster-view.ts';
import {Loop} from '../../src/heal/controller.ts';
import {Node} from '../../src/heal/controller-state.ts';
import {PeerHandler} from '../../src/heal/reconfigure/peer-handler.ts';
import {
	type GenerationMount,
	type PeerRequest,
	type Question,
	type PeerResult,
} from '../../src/heal/ports.ts';
import {HekafsError} from '../../src/errors.ts';
import {makeReport} from '../../src/http/reporter.ts';
import {type SetChange} from '../../src/membership/change.ts';
import {Gate} from '../../src/membership/gate.ts';
import {type Generation, type NodeUuid} from '../../src/membership/ids.ts';
import {type PeerAnswer} from '../../src/membership/peer-answer.ts';
import {type StatusReport} from '../../src/membership/report.ts';
import {type ServerSet} from '../../src/membership/server-set.ts';
import {type Answer} from '../../src/membership/vote.ts';
import {NotConnected, type ReplicaClient} from './memory-bricks.ts';
import {type Carry, memoryStore, noBacking} from './memory-store.ts';
import {type Machine} from './simulated-machine.ts';
import {serverOf} from './sets.ts';

/** The daemon's environment outside its machine. */
export interface DaemonWorld {
	readonly now: () => number;
	readonly after: (ms: number, action: () => void) => () => void;
	/** Duration of a modifying call. */
	readonly latencyMs: () => number;
	readonly client: (set: ServerSet, local: NodeUuid) => ReplicaClient;
	/** Returns the servers whose bricks accept a connection from this machine, whatever they export. */
	readonly reachable: (set: ServerSet, from: NodeUuid) => ReadonlySet<NodeUuid>;
	/** Sends a request to another node. Rejects if the request or the response is lost. */
	readonly post: (from: Daemon, to: NodeUuid, request: Message) => Promise<unknown>;
	/** Returns the result of one round of discovery. */
	readonly ask: (from: Daemon) => Findings;
	/** Whether the daemon crashes before or after this call. */
	readonly dies: (daemon: Daemon, what: string, phase: 'before' | 'after') => boolean;
	readonly changed: () => void;
	readonly log: (daemon: Daemon, text: string) => void;
	/** Releases the locks of these holders. */
	readonly drop: (holders: ReadonlySet<object>) => void;
}

/** A request from one daemon to another. */
export type Message =
	PeerRequest | {readonly kind: 'change'; readonly change: SetChange; readonly question: Question};

const nameOf = (message: Message): string =>
	message.kind === 'change' ? message.question.kind : message.kind;

export class Crash extends Error {}

/** Never settles, like a call in a process that has died. */
const never = async <T>(): Promise<T> => new Promise<T>(() => undefined);

const ASK_MS = 2000;
const ASK_TAKES_MS = 5;
const LOOK_TAKES_MS = 2;

export interface SimulatedMount extends GenerationMount {
	readonly set: ServerSet;
	readonly client: ReplicaClient;
	/** Identifies this mount's locks. */
	readonly holder: object;
	readonly ended: boolean;
}

/** A simulated hekafsd process. */
export class Daemon {
	readonly machine: Machine;
	readonly #world: DaemonWorld;
	readonly node: Node;
	readonly loop: Loop;
	readonly changes: Changes;
	readonly peers: PeerHandler;
	readonly gate: Gate;
	/** The mount that the overlay currently uses. */
	overlay: SimulatedMount | undefined;
	alive = true;
	readonly mounts = new Set<SimulatedMount>();
	#generation = 0;
	#latest: Findings | undefined;

	constructor(machine: Machine, world: DaemonWorld) {
		this.machine = machine;
		this.#world = world;
		this.gate = new Gate(undefined, world.now);
		this.node = new Node(machine.uuid, {
			gate: this.gate,
			stateStore: machine.stateStore((what, effect) => this.#now(what, effect)),
			mounts: {
				mount: async set => this.#mount(set),
			},
			bricks: machine.bricks(this.#carry),
			overlay: {
				switchTo: async generation => this.#carry('switch', () => this.#switchTo(generation)),
				hasLocks: () => false,
				// Even-numbered nodes have no users.
				idleForMs: () => (machine.number % 2 === 0 ? Infinity : 0),
				checkLocks: async () => Promise.resolve(true),
				keepLocks: async () => Promise.resolve(true),
				detach: () => (this.overlay = undefined),
				makeReady: async () => Promise.resolve(),
				expect: () => world.changed(),
				serveCopy: () => undefined,
				serveMount: () => undefined,
				mountAnsweredMsAgo: () => undefined,
				copies: () => ({copy: undefined, problem: undefined, complete: false}),
			},
			peers: {
				post: async (peer, request) => (await this.#post(peer, request)) as PeerResult,
				ask: async (peer, change, question) =>
					(await this.#post(peer, {kind: 'change', change, question})) as Answer,
				blames: async (peer, change, among) => {
					const question = {kind: 'blames', among} as const;
					const reply = await this.#post(peer, {kind: 'change', change, question});
					return (reply as {entries: number}).entries;
				},
			},
			log: text => world.log(this, text),
			now: world.now,
			after: (ms, action) => this.after(ms, action),
			afterAbout: (ms, action) => this.after(ms, action),
		});
		this.peers = new PeerHandler(this.node, () => this.loop.nudge(), new AllReady(this.node, () => []));
		this.loop = new Loop({
			node: this.node,
			knowledge: () => this.#knowledge(),
			afterTurn: () => undefined,
		});
		this.changes = new Changes({
			node: this.node,
			loop: this.loop,
			discover: async () => this.#ask(),
			// oxlint-disable-next-line typescript/require-await -- the port is asynchronous
			addressOfSelf: async () => `h${machine.number}`,
		});
		this.loop.start();
		void this.#round();
	}

	/** Sets a timer that does not fire after a crash. @returns A function that cancels it. */
	after(ms: number, action: () => void): () => void {
		return this.#world.after(ms, () => {
			if (this.alive) action();
		});
	}

	/** Models SIGKILL: the brick and the self-heal daemon keep running, but mounts and locks are lost. */
	crash(): void {
		this.alive = false;
		this.#world.drop(new Set([...this.mounts].map(mount => mount.holder)));
		this.#world.changed();
	}

	report(): StatusReport {
		return makeReport({
			node: this.node,
			loop: this.loop,
			backend: 'gluster',
			copy: () => null,
			plugins: () => null,
			clocks: () => undefined,
			mountpoint: '/etc/hekafs',
			members: () => this.#latest?.members ?? [],
			gateSince: new Date(0),
		});
	}

	/** Dispatches an authenticated request, as the HTTP server does. */
	async handle(message: Message): Promise<unknown> {
		switch (message.kind) {
			case 'announce':
				return this.peers.announce({...message, reason: 'a change'});
			case 'switching':
				return this.peers.switching({set: message.set, reason: 'a change'});
			case 'change':
				return this.peers.change({...message, reason: 'a change'});
			case 'adopt':
				return this.peers.adopt({set: message.set, reason: 'a change'});
			case 'locks':
				return this.peers.locks({set: message.set, reason: 'a change'});
		}
	}

	#dies(what: string, phase: 'before' | 'after'): boolean {
		if (this.alive && this.#world.dies(this, what, phase)) this.crash();
		return !this.alive;
	}

	/** Runs a synchronous call, such as a write of the state file. */
	#now(what: string, effect: () => void): void {
		if (this.#dies(what, 'before')) throw new Crash(what);
		effect();
		if (this.#dies(what, 'after')) throw new Crash(what);
	}

	readonly #carry: Carry = async (what, effect) => {
		if (!this.alive) return never();
		return new Promise((resolve, reject) => {
			this.after(this.#world.latencyMs(), () => {
				if (this.#dies(what, 'before')) return;
				try {
					const result = effect();
					if (!this.#dies(what, 'after')) resolve(result);
				} catch (error) {
					reject(error instanceof Error ? error : new Error('not an error', {cause: error}));
				}
			});
		});
	};

	async #post(peer: NodeUuid, message: Message): Promise<unknown> {
		const what = `post ${nameOf(message)}`;
		if (!this.alive || this.#dies(what, 'before')) return never();
		try {
			return await this.#world.post(this, peer, message);
		} finally {
			if (this.#dies(what, 'after')) await never();
		}
	}

	async #mount(set: ServerSet): Promise<SimulatedMount> {
		const mount = await this.#carry(`mount ${set.epoch}`, () => this.#makeMount(set));
		this.mounts.add(mount);
		return mount;
	}

	#makeMount(set: ServerSet): SimulatedMount {
		const world = this.#world;
		const {uuid} = this.machine;
		const client = world.client(set, uuid);
		const generation = ++this.#generation as Generation;
		let ended = false;
		const usable = <T>(effect: () => T): T => {
			if (ended) throw new NotConnected('ENOTCONN: unmounted');
			return effect();
		};
		// oxlint-disable-next-line typescript/require-await -- callers expect a rejection, not a synchronous exception
		const look: Carry = async (_what, effect) => usable(effect);
		const change: Carry = async (what, effect) =>
			this.#carry(what, () => {
				const result = usable(effect);
				world.changed();
				return result;
			});
		const holder = {};
		const mount: SimulatedMount = {
			generation,
			set,
			client,
			holder,
			get ended() {
				return ended;
			},
			path: `/gen/${generation}`,
			backingOf: noBacking,
			looking: memoryStore(client, holder, look),
			store: memoryStore(client, holder, change, look),
			up: async () => {
				await this.#pause(LOOK_TAKES_MS);
				// Without quorum, the state of the servers cannot be read either.
				return usable(() => {
					if (!client.hasQuorum()) throw new NotConnected('ENOTCONN: too few servers');
					return new Set(client.live().map(l => l.uuid));
				});
			},
			// oxlint-disable-next-line typescript/require-await -- the port is asynchronous
			reachable: async () => world.reachable(set, uuid),
			// oxlint-disable-next-line typescript/require-await -- the port is asynchronous
			alive: async () => !ended,
			// oxlint-disable-next-line typescript/require-await -- the port is asynchronous
			end: async () => {
				ended = true;
				this.mounts.delete(mount);
				world.drop(new Set([holder]));
			},
		};
		return mount;
	}

	async #pause(ms: number): Promise<void> {
		if (!this.alive) return never();
		return new Promise(resolve => {
			this.after(ms, resolve);
		});
	}

	#switchTo(generation: number): void {
		this.overlay = [...this.mounts].find(mount => mount.generation === generation);
		if (this.overlay === undefined) throw new HekafsError('HEKAFS_MOUNT_LOST', `no generation ${generation}`);
		this.#world.changed();
	}

	async #ask(): Promise<Findings> {
		await this.#pause(ASK_TAKES_MS);
		this.#latest = this.#world.ask(this);
		return this.#latest;
	}

	async #round(): Promise<void> {
		await this.#ask();
		this.loop.learnt();
		this.after(ASK_MS, () => void this.#round());
	}

	#knowledge(): Knowledge {
		const answers: ReadonlyMap<NodeUuid, PeerAnswer> = this.#latest?.answers ?? new Map();
		return {
			asked: this.#latest !== undefined,
			members: answers.size,
			sets: setsIn(
				[...answers.values()].flatMap(answer => (answer.kind === 'report' ? [answer.report] : [])),
			),
			acting: [...answers.values()].flatMap(answer =>
				answer.kind === 'report' && answer.report.acting !== undefined ? [answer.report.acting] : [],
			),
			hints: [],
			areServersHealthy: areHealthy(
				this.node.state?.set.servers.filter(({uuid}) => uuid !== this.node.self) ?? [],
				answers,
			),
			bricksDown: new Map(),
		};
	}
}

/** Builds the daemon's response to a status request. */
export const answerOf = (daemon: Daemon): PeerAnswer => ({
	kind: 'report',
	report: daemon.report(),
	address: serverOf(daemon.machine.number).address,
	elapsedMs: 1,
});
