/** Runs random reads, writes, transactions and faults on three simulated nodes, and checks P4, P12, P19 and P27. */
import crypto from 'node:crypto';
import {syncBuiltinESMExports} from 'node:module';
import {type NodeUuid, parseNodeUuid} from '../../src/membership/ids.ts';
import {getErrorCode} from '../../src/system/errors.ts';
import {assumeBytePath, type BytePath} from '../../src/system/util/byte-path.ts';
import {COMMIT_STEPS} from '../../src/system/util/pause-point.ts';
import {TaskEvent} from '../../src/system/util/tasks.ts';
import {sleep} from '../../src/system/util/wait.ts';
import {InvariantViolation} from './cluster-checks.ts';
import {SeededRandom} from './fake-clock.ts';
import {CONSUMED, type SeenState} from './simulated-consumers.ts';
import {type MirrorDisk} from './simulated-mirror.ts';
import {SimulatedRequests} from './simulated-requests.ts';
import {SimulatedStore, type StoreWorld} from './simulated-store.ts';
import {PATHS, type PlannedCommit, SimulatedVolume} from './simulated-volume.ts';

const NODES = ['1', '2', '3'].map(digit => parseNodeUuid(`${digit}0000000-0000-4000-8000-000000000000`)!);
export const FAULTS = ['crash', 'stall', 'partition', 'slowness'] as const;
type Fault = (typeof FAULTS)[number];
/** The steps at which a fault can be aimed. */
export const STEPS = [
	'write:announced',
	'write:applied',
	...[...COMMIT_STEPS.undecided, ...COMMIT_STEPS.decided].map(step => `commit:${step}`),
];

/** How long clients work and faults begin. */
export const ACTIVE_MS = 30_000;
/** A long fault outlasts the heartbeat of a transaction, and often an announcement. */
const FAULT_MS = {short: [1000, 3000], long: [7000, 25_000]} as const;
/** Without readers, a dead writer's announcement is removed after several checks of the mirror. */
const SETTLE_MS = 120_000;
/** How long all nodes read a file intensely around each of its changes. */
const FOCUS_MS = 100;
/** Without faults, a record reaches the other nodes with their next poll. This allows for slow replies. */
const DELIVERY_MS = 4000;

/** Plants a bug in a process that is about to start. */
export type StoreBug = (store: SimulatedStore, volume: SimulatedVolume) => void;

/** A change, with a fault of its node at one of its steps. */
export interface ScriptedChange {
	readonly atMs: number;
	/** An index into the nodes. */
	readonly node: number;
	/** A step of a write, which has one path, or of a commit. */
	readonly step: string;
	readonly paths: readonly string[];
	/** Default: none. */
	readonly fault?: Fault;
	readonly faultMs?: number;
}

/** The lowest version of each file that a read may return. */
class VersionFloor extends Map<BytePath, number> {
	raise(versions: Iterable<readonly [BytePath, number]>): void {
		for (const [path, version] of versions) this.set(path, Math.max(version, this.get(path) ?? 0));
	}
}

/** One schedule. The same seed gives the same log. */
export class DataPlaneRun implements StoreWorld {
	readonly volume = new SimulatedVolume((...placement) => this.#checkPlacement(...placement));
	readonly random: SeededRandom;
	readonly stores = new Map<NodeUuid, SimulatedStore>();
	readonly log: string[] = [];
	readonly #bug: StoreBug | undefined;
	readonly #script: readonly ScriptedChange[] | undefined;
	readonly #requests = new Map<NodeUuid, SimulatedRequests>();
	readonly #errors: unknown[] = [];
	/** The versions that a call has returned, and those whose transaction a read has shown. */
	readonly #returned = new VersionFloor();
	readonly #revealed = new VersionFloor();
	/** The transactions that were reported to their client as not applied. */
	readonly #refused = new Set<PlannedCommit>();
	/** A node has one fault at a time. */
	readonly #faulty = new Set<NodeUuid>();
	/** The faults that wait for the first node that reaches a step. */
	readonly #aimed = new Map<string, readonly [Fault, durationMs: number]>();
	readonly #focusChanged = new TaskEvent();
	#focus = {paths: PATHS, untilMs: 0};
	#isActive = true;
	#hasHadFault = false;
	/** Every process so far. */
	readonly #booted: SimulatedStore[] = [];
	/** The follower's last state, and its connection. */
	#followed: SeenState = new Map();
	#connection = new AbortController();
	/** For each scripted write: the versions that had been returned when it began. */
	readonly #causes: Array<{readonly path: BytePath; readonly version: number; readonly before: SeenState}> =
		[];

	/** @param script Replaces the random changes and faults. Reads and delays stay random. */
	constructor(seed: number, bug?: StoreBug, script?: readonly ScriptedChange[]) {
		this.#script = script;
		this.random = new SeededRandom(seed);
		this.#bug = bug;
	}

	/** @throws InvariantViolation, or any unexpected error of a node. */
	async execute(): Promise<void> {
		await using volume = this.volume;
		using _randomBytes = this.#seedRandomBytes();
		await using _hooks = {
			[Symbol.asyncDispose]: async () => {
				await Promise.all(this.#booted.map(async ({consumers}) => consumers.stop()));
			},
		};
		const hasFailed = (): boolean => this.#errors.length > 0;
		for (const uuid of NODES) this.#boot(uuid, {versions: new Map(), pending: new Set()});
		for (const change of this.#script ?? []) volume.clock.after(change.atMs, () => this.#play(change));
		this.#connect();
		if (this.#script === undefined) {
			this.#repeat(4000, () => this.#connect());
			this.#repeat(6000, () => this.#addFault());
			this.#repeat(6000, () => this.#addCommit());
		}
		await volume.advance(ACTIVE_MS, hasFailed);
		this.#isActive = false;
		this.#aimed.clear();
		for (let ms = 0; ms < SETTLE_MS && !hasFailed() && this.#findUnsettled() !== undefined; ms += 1000)
			await volume.advance(1000, hasFailed);
		if (hasFailed()) throw this.#errors[0];
		const unsettled = this.#findUnsettled();
		if (unsettled !== undefined) throw new InvariantViolation(unsettled);
	}

	note(text: string): void {
		// The names of announcements have a random lock byte.
		this.log.push(
			`${this.volume.clock.now().toFixed(1)} ${text.replace(/announcement \S+ of/, 'announcement of')}`,
		);
	}

	fail(error: unknown): void {
		this.#errors.push(error);
	}

	async atStep(store: SimulatedStore, step: string): Promise<void> {
		const fault = this.#aimed.get(step);
		if (fault !== undefined && !this.#faulty.has(store.self)) {
			this.#aimed.delete(step);
			this.#inject(store, ...fault, `at ${step}`);
		}
		await sleep(store.clock, 0);
	}

	/** Quorum may be lost at any moment, and then the mirror serves all paths that are not pending. */
	onMirrored({versions, pending}: MirrorDisk): void {
		this.#checkWhole('P19: a mirror', new Map([...versions].filter(([path]) => !pending.has(path))));
	}

	onScan({consumers}: SimulatedStore, state: SeenState): void {
		this.#checkState('a hook', state, consumers.scanned ?? new Map());
	}

	#checkWhole(subject: string, state: SeenState): void {
		for (const commit of this.volume.commits) {
			const shown = [...commit.versions].filter(([path]) => state.has(path));
			const isNew = ([path, version]: [BytePath, number]): boolean =>
				commit.placed.has(path) && state.get(path)! >= version;
			if (shown.some(isNew) && !shown.every(isNew))
				this.#violate(`${subject} shows only ${shown.filter(isNew).join(' ')} of ${shown.join(' ')}`);
		}
	}

	/** @param floor The state may lack none of these versions. */
	#checkState(consumer: string, state: SeenState, floor: SeenState): void {
		const lacks = (versions: SeenState): boolean =>
			CONSUMED.some(path => !(state.get(path)! >= (versions.get(path) ?? 1)));
		const text = [...state].join(' ');
		this.note(`${consumer} gets ${text}`);
		this.#checkWhole(`P27: ${consumer}'s transaction`, state);
		if (lacks(floor)) this.#violate(`P27: ${consumer} gets an older state: ${text}`);
		if (
			!this.#hasHadFault &&
			this.#causes.some(({path, version, before}) => state.get(path)! >= version && lacks(before))
		)
			this.#violate(`P27: ${consumer} gets a write without an earlier one: ${text}`);
	}

	/** Moves the follower to a random member, and to another one whenever its stream fails. */
	#connect(): void {
		this.#connection.abort();
		const {signal} = (this.#connection = new AbortController());
		const {consumers} = this.stores.get(this.random.pick(NODES))!;
		const floor = new VersionFloor(this.#returned);
		const follow = async (): Promise<void> => {
			for await (const state of consumers.follow(signal)) {
				if (signal.aborted) return;
				floor.raise(this.#followed);
				this.#checkState('a follower', (this.#followed = state), floor);
			}
		};
		follow().catch((error: unknown) => {
			if (signal.aborted) return;
			if (getErrorCode(error) === undefined) this.fail(error);
			this.volume.clock.after(200, () => (signal.aborted ? undefined : this.#connect()));
		});
	}

	#violate(message: string): void {
		this.note(message);
		this.fail(new InvariantViolation(message));
	}

	/** The IDs of two transactions decide which of them waits for the other. */
	#seedRandomBytes(): Disposable {
		const replace = (randomBytes: (size: number) => Buffer): void => {
			Object.assign(crypto, {randomBytes});
			syncBuiltinESMExports();
		};
		const original = crypto.randomBytes;
		replace(size => Buffer.from(Array.from({length: size}, () => this.random.below(256))));
		return {[Symbol.dispose]: () => replace(original)};
	}

	/** Calls `action` after random pauses while the schedule is active. */
	#repeat(maxPauseMs: number, action: () => void): void {
		this.volume.clock.after(this.random.below(maxPauseMs), () => {
			if (!this.#isActive) return;
			action();
			this.#repeat(maxPauseMs, action);
		});
	}

	#boot(uuid: NodeUuid, disk: MirrorDisk): void {
		const {random, volume} = this;
		const store = new SimulatedStore(this, uuid, disk);
		this.#requests.set(uuid, new SimulatedRequests(this, store));
		this.stores.set(uuid, store);
		this.#booted.push(store);
		this.#bug?.(store, volume);
		store.start();
		const startClient = (
			name: string,
			on: TaskEvent[],
			getMaxPauseMs: () => number,
			job: () => Promise<void>,
		) =>
			store.run(
				name,
				{on, atLeastEveryMs: () => (this.#isActive ? 1 + random.below(getMaxPauseMs()) : Infinity)},
				async () => (this.#isActive && store.gate.state === 'open' ? job() : undefined),
			);
		const isFocused = (): boolean => volume.clock.now() < this.#focus.untilMs;
		startClient(
			'read',
			[this.#focusChanged],
			() => (isFocused() ? 15 : 400),
			async () => this.#read(store, random.pick(isFocused() ? this.#focus.paths : PATHS)),
		);
		if (this.#script !== undefined) return;
		startClient(
			'write',
			[],
			() => random.pick([100, 3000, 12_000]),
			async () => this.#write(store, random.pick(PATHS)),
		);
	}

	#focusOn(paths: BytePath[]): void {
		this.#focus = {paths, untilMs: this.volume.clock.now() + FOCUS_MS};
		this.#focusChanged.emit();
	}

	async #read({self}: SimulatedStore, path: BytePath): Promise<void> {
		const [returned = 1, revealed = 1] = [this.#returned.get(path), this.#revealed.get(path)];
		const requests = this.#requests.get(self)!;
		const isChanging = requests.changing === path;
		const {version, source} = await requests.read(path);
		// The kernel drops its cache only with the reply to this node's write, which another node may have read before.
		const unreturned = isChanging && source === 'kernel' ? 1 : 0;
		this.note(`${self[0]!}: reads version ${version} of ${path} (${source})`);
		if (!(version >= returned - unreturned))
			this.#violate(`P12: a read of ${path} has missed version ${returned}`);
		else if (version < revealed) this.#violate(`P19: a read has shown a part of a transaction, in ${path}`);
		this.#returned.raise([[path, version]]);
		for (const {placed, versions} of this.volume.commits)
			if (placed.has(path) && version >= versions.get(path)!) this.#revealed.raise(versions);
	}

	async #write({self, records}: SimulatedStore, path: BytePath): Promise<void> {
		this.#focusOn([path]);
		const before = new Map(this.#returned);
		const version = await this.#requests.get(self)!.write(path);
		if (version === undefined) return;
		// Beside the random writers, which hardly pause, a state may combine writes from different moments.
		if (this.#script !== undefined) this.#causes.push({path, version, before});
		this.note(`${self[0]!}: writes version ${version} of ${path}`);
		this.#returned.raise([[path, version]]);
		this.#focusOn([path]);
		const {counter} = records;
		this.volume.clock.after(DELIVERY_MS, () => this.#checkDelivery(self, counter));
	}

	#checkDelivery(writer: NodeUuid, counter: number): void {
		for (const {self, journal} of this.#hasHadFault ? [] : this.stores.values())
			if ((journal.figures.counters.get(writer) ?? 0) < counter)
				this.#violate(`a record is late on node ${self[0]!}`);
	}

	#play({node, step, paths: names, fault, faultMs = 0}: ScriptedChange): void {
		const [store, paths] = [this.stores.get(NODES[node]!)!, names.map(assumeBytePath)];
		if (fault !== undefined) this.#aimed.set(step, [fault, faultMs]);
		void (step.startsWith('write:') ? this.#write(store, paths[0]!) : this.#commit(store, paths));
	}

	#addCommit(): void {
		const store = this.stores.get(this.random.pick(NODES))!;
		if (this.#faulty.has(store.self) && !store.mount.isSlow) return;
		const paths = new Set<BytePath>();
		for (const size = 2 + this.random.below(2); paths.size < size;) paths.add(this.random.pick(PATHS));
		void this.#commit(store, [...paths].sort());
	}

	async #commit(store: SimulatedStore, paths: BytePath[]): Promise<void> {
		const commit = this.volume.planCommit(paths);
		const report = (text: string): void =>
			this.note(`${store.self[0]!}: the transaction of ${[...commit.versions].join(' ')} ${text}`);
		report('begins');
		try {
			const {note} = await store.commit(commit);
			report(note === undefined ? 'has a conflict' : 'is committed');
			if (note === undefined) this.#refused.add(commit);
			else this.#returned.raise(commit.versions);
			if (note !== undefined && commit.placed.size < paths.length)
				this.#violate('P19: a commit is incomplete');
			this.#focusOn(paths);
		} catch (error) {
			const code = getErrorCode(error);
			report(`fails with ${code ?? 'no code'}`);
			if (code === 'HEKAFS_REFUSED') this.#refused.add(commit);
			else if (code !== 'HEKAFS_MOUNT_LOST') this.fail(error);
		}
	}

	#checkPlacement({versions}: PlannedCommit, path: BytePath, replaced: number): void {
		this.note(`a transaction replaces version ${replaced} of ${path}`);
		if (replaced !== versions.get(path)! - 1)
			this.#violate(`P19: a transaction has overwritten a change of ${path}`);
		this.#focusOn([...versions.keys()]);
	}

	#pickDuration(): number {
		const [minMs, maxMs] = this.random.chance(0.5) ? FAULT_MS.short : FAULT_MS.long;
		return minMs + this.random.below(maxMs - minMs);
	}

	#addFault(): void {
		const {random} = this;
		const healthy = [...this.stores.values()].filter(({self}) => !this.#faulty.has(self));
		if (healthy.length < 2) return;
		const durationMs = this.#pickDuration();
		if (random.chance(0.6)) this.#aimed.set(random.pick(STEPS), [random.pick(FAULTS), durationMs]);
		else if (healthy.length < NODES.length || random.chance(0.7))
			this.#inject(random.pick(healthy), random.pick(FAULTS), durationMs, 'at a random time');
		else
			for (const store of healthy) this.#inject(store, 'partition', durationMs, 'as the servers lose quorum');
	}

	#inject(store: SimulatedStore, fault: Fault, durationMs: number, when: string): void {
		const {self, clock, mount, mirror} = store;
		this.note(`${self[0]!}: ${fault} ${when}, for ${durationMs} ms`);
		this.#faulty.add(self);
		this.#hasHadFault = true;
		if (fault === 'crash' || fault === 'stall') clock.stop();
		if (fault === 'crash' || fault === 'partition') mount.disconnect();
		mount.isSlow = fault === 'slowness';
		this.volume.clock.after(durationMs, () => {
			this.note(`${self[0]!}: continues`);
			this.#faulty.delete(self);
			if (fault === 'crash') {
				this.#boot(self, mirror.disk);
				this.#connect();
			} else {
				Object.assign(mount, {isConnected: true, isSlow: false});
				clock.resume();
			}
		});
	}

	/** Describes what must not remain long after the last fault, although no client reads. */
	#findUnsettled(): string | undefined {
		const {commits, versions, writers} = this.volume;
		if (this.#faulty.size > 0) return 'a fault has not ended';
		if (this.volume.listTransactions().length > 0) return 'P19: a transaction is never recovered';
		for (const commit of commits) {
			const {size} = commit.placed;
			if (size > 0 && size < commit.versions.size)
				return 'P19: a transaction has made only some of its changes';
			if (size > 0 && this.#refused.has(commit)) return 'P19: a refused transaction has made its changes';
		}
		for (const {mirror} of this.stores.values())
			if (
				mirror.disk.pending.size > 0 ||
				PATHS.some(path => mirror.disk.versions.get(path) !== versions.get(path))
			)
				return 'P4: a mirror that counts as current would serve an old file without quorum';
		const states = [this.#followed, ...[...this.stores.values()].map(({consumers}) => consumers.scanned)];
		if (states.some(state => CONSUMED.some(path => state?.get(path) !== versions.get(path))))
			return 'P27: a follower or a hook never gets a change';
		return writers.names.size > 0 ? 'an announcement is never removed' : undefined;
	}
}
