/**
 * One hekafsd in the data plane's simulation. The leases, the journal, the transactions, the quiescer, the gate,
 * the hints and the watches are the real classes, connected as in src/store/assemble.ts. The mirror and the control loop are models, and there is no history.
 */
import assert from 'node:assert/strict';
import {createGateBuffer, Gate} from '../../src/membership/gate.ts';
import {type Generation, type NodeUuid} from '../../src/membership/ids.ts';
import {createRingBuffer, JournalRing} from '../../src/overlay/tables/journal-ring.ts';
import {Journal} from '../../src/store/journal/journal.ts';
import {isRetryable} from '../../src/store/availability.ts';
import {AnnouncementTable, createAnnouncementBuffer} from '../../src/store/lease/announcement-table.ts';
import {Leases} from '../../src/store/lease/leases.ts';
import {Quiescer} from '../../src/store/lease/quiesce.ts';
import {LeaseRecall, type LeaseRecallOptions} from '../../src/store/lease/recall.ts';
import {createLeaseBuffer, LeaseTable} from '../../src/store/lease/table.ts';
import {type WritersBinder} from '../../src/store/lease/writers-directory.ts';
import {TreeQuota} from '../../src/store/mirror/quota.ts';
import {BarrierWatcher} from '../../src/store/transaction/barrier-watcher.ts';
import {type TransactionOutcome, Transactions} from '../../src/store/transaction/transactions.ts';
import {Changes} from '../../src/store/watch/changes.ts';
import {HekafsError} from '../../src/system/errors.ts';
import {type BytePath} from '../../src/system/util/byte-path.ts';
import {type CoalescingClock} from '../../src/system/util/coalescing-clock.ts';
import {TaskEvent, type TaskRunner, type TaskSchedule} from '../../src/system/util/tasks.ts';
import {sleep, withTimeout} from '../../src/system/util/wait.ts';
import {type SeededRandom} from './fake-clock.ts';
import {openModelTree, type SeenState, SimulatedConsumers} from './simulated-consumers.ts';
import {type MirrorDisk, SimulatedMirror} from './simulated-mirror.ts';
import {type PlannedCommit, SimulatedMount, type SimulatedVolume} from './simulated-volume.ts';
import {createStoreNode} from './store-node.ts';

/** What a node needs of the simulation. */
export interface StoreWorld {
	readonly volume: SimulatedVolume;
	readonly random: SeededRandom;
	/** The latest process of each node. */
	readonly stores: ReadonlyMap<NodeUuid, SimulatedStore>;
	/** Logs an event. */
	note(text: string): void;
	/** Ends the run with this error. */
	fail(error: unknown): void;
	/** Gives a fault the chance to occur at a step of a change. */
	atStep(store: SimulatedStore, step: string): Promise<void>;
	/** Called after a mirror has replaced a file. */
	onMirrored(disk: MirrorDisk): void;
	/** Called with each state that a process's hook gets. */
	onScan(store: SimulatedStore, state: SeenState): void;
}

const CONTROL_LOOP_MS = 500;
/** As in src/store/mirror/mirror.ts. */
const MIRROR_CHECK_MS = 10_000;

/** The clock of a process, whose timers fire late while it is stopped, and never after a crash. */
class ProcessClock implements CoalescingClock {
	readonly now: () => number;
	readonly #base: CoalescingClock;
	#deferred: Array<() => void> | undefined;

	constructor(base: CoalescingClock) {
		this.#base = base;
		this.now = base.now;
	}

	readonly after = (ms: number, action: () => void): (() => void) => {
		let isCancelled = false;
		const fire = (): void => {
			if (this.#deferred !== undefined) this.#deferred.push(fire);
			else if (!isCancelled) action();
		};
		const cancel = this.#base.after(ms, fire);
		return () => {
			isCancelled = true;
			cancel();
		};
	};

	readonly afterCoalesced = this.after;

	stop(): void {
		this.#deferred = [];
	}

	resume(): void {
		for (const fire of this.#deferred ?? []) this.#base.after(0, fire);
		this.#deferred = undefined;
	}
}

/** Waits without Atomics.waitAsync, which resolves at a time that the simulation does not control. */
class SimulatedRing extends JournalRing {
	#isEmpty = true;
	#onPush = (): void => undefined;

	override push(record: Uint8Array): boolean {
		this.#isEmpty = false;
		this.#onPush();
		return super.push(record);
	}

	override drain(): Buffer[] {
		this.#isEmpty = true;
		return super.drain();
	}

	override async untilPushed(): Promise<void> {
		if (this.#isEmpty) await new Promise<void>(resolve => (this.#onPush = resolve));
	}
}

/** The data plane of one process. A crash also loses its unwritten records, as a power failure does. */
export class SimulatedStore {
	readonly self: NodeUuid;
	readonly clock: ProcessClock;
	readonly gate: Gate;
	readonly mount: SimulatedMount;
	readonly records = new SimulatedRing(createRingBuffer(1 << 16));
	readonly announcements: AnnouncementTable;
	readonly table: LeaseTable;
	readonly mirror: SimulatedMirror;
	readonly journal: Journal;
	readonly leases: Leases;
	readonly quiescer: Quiescer;
	readonly recall: LeaseRecall;
	readonly recallPorts: LeaseRecallOptions;
	readonly barriers: BarrierWatcher;
	readonly transactions: Transactions;
	readonly changes: Changes;
	readonly consumers: SimulatedConsumers;
	/** While set, `table` has this time. See `SimulatedRequests`. */
	tableTimeMs: number | undefined;
	readonly #world: StoreWorld;
	readonly #tasks: TaskRunner;
	readonly #mountUsed = new TaskEvent();

	constructor(world: StoreWorld, self: NodeUuid, disk: MirrorDisk) {
		const {volume, random} = (this.#world = world);
		this.self = self;
		const clock = (this.clock = new ProcessClock(volume.clock));
		const gate = (this.gate = new Gate(createGateBuffer(), () => Math.floor(clock.now())));
		const mount = (this.mount = new SimulatedMount(volume, random, clock));
		const table = (this.table = new LeaseTable(createLeaseBuffer(), () => this.tableTimeMs ?? clock.now()));
		const mirror = (this.mirror = new SimulatedMirror(disk));
		this.announcements = new AnnouncementTable(createAnnouncementBuffer(), clock.now);
		const log = (text: string): void => world.note(`${self[0]!}: ${text}`);
		const base = createStoreNode(gate, log, clock);
		const mountUsed = this.#mountUsed;
		const node = {
			...base,
			self,
			ports: {...base.ports, atStep: async (step: string) => world.atStep(this, step)},
			get current() {
				mountUsed.emit();
				return mount;
			},
			switching: {isDeferred: false},
			scaleInterval: (ms: number) => ms,
			scaleProbeInterval: (ms: number) => ms,
		};
		this.#tasks = node.tasks;
		const overlay = {records: this.records, leases: table, quota: new TreeQuota()};
		const bindWriters: WritersBinder = backing => mount.backingFor(backing.root).writers;
		const history = {
			clock: {now: clock.now, leadMs: 0},
			startedMs: clock.now(),
			now: async () => Promise.resolve(clock.now()),
			flush: async () => Promise.resolve(true),
			flushForQuery: async () => Promise.resolve(true),
			record: () => undefined,
			readFile: () => assert.fail('no file is below the limit'),
			report: () => ({fileLimitBytes: 0}),
		};
		const listPeers = (): NodeUuid[] => [...world.stores.keys()].filter(uuid => uuid !== self);
		this.records.startAt(Math.floor(clock.now()));
		const journal = (this.journal = new Journal({
			node,
			counter: {
				start: this.records.counter,
				cleanly: !world.stores.has(self),
				reserveAhead: async () => Promise.resolve(),
				close: () => undefined,
			},
			overlay: () => overlay,
			onRecords: (...event) => this.changes.addJournaled(...event),
			onQueued: queued => this.changes.addQueued(queued),
			mayHaveNewRecords: () => this.changes.mayHaveNewRecords,
			onMissing: () => {
				log('a journal has a gap');
				mirror.requestFullScan();
				this.changes.tree.mark('', true);
			},
		}));
		this.recallPorts = {
			clock,
			members: {listOthers: listPeers, isDown: () => false, getDigest: () => ''},
			getTable: () => table,
			send: async (uuid, request) => {
				if (random.chance(0.05)) throw new HekafsError('HEKAFS_PEER_UNREACHABLE', 'the recall is lost');
				return this.#call(uuid, async peer => Promise.resolve(peer.recall.handle(request)));
			},
		};
		const recall = (this.recall = new LeaseRecall(this.recallPorts));
		this.leases = new Leases({
			recall,
			node: self,
			table,
			gate,
			tasks: node.tasks,
			bindWriters,
			mount: () => mount,
			mirror,
			announcements: this.announcements,
			recordOpenFiles: () => [],
			flushJournal: async () => journal.writePending(),
			history,
			onAbandoned: async () => Promise.resolve(),
			readJournals: async () => journal.readToEnd(),
			log,
		});
		this.quiescer = new Quiescer({
			self,
			clock,
			overlay: () => undefined,
			leases: () => this.leases,
			journal,
			history,
			listPeers,
			send: async (uuid, request) => this.#call(uuid, async peer => peer.quiescer.handle(request)),
		});
		this.barriers = new BarrierWatcher(
			node,
			() => table,
			bindWriters,
			async () => journal.readIfTouched(),
		);
		this.transactions = new Transactions({
			node,
			listPeers,
			history,
			journal,
			quiescer: this.quiescer,
			recall,
			leases: () => this.leases,
			overlay: () => overlay,
			bindWriters,
			mirrorDirectory: '',
			isServer: () => true,
			mayPackRecords: () => true,
			requireLocks: async () => Promise.resolve(),
		});
		this.changes = new Changes({
			node,
			start: this.records.counter,
			journal,
			quiescer: this.quiescer,
			barriers: this.barriers,
			transactions: this.transactions,
			leases: () => this.leases,
			getMirror: () => mirror,
			openTree: covers => openModelTree(this, covers),
			members: {listOthers: listPeers, isDown: () => false, getDigest: () => ''},
			transport: {
				sendHint: async (uuid, hint, timeoutMs) =>
					this.#sendHint(uuid, timeoutMs, ({changes}) => changes.hints.receive({...hint, from: self})),
				askCounter: async (uuid, position, timeoutMs) =>
					this.#send(uuid, timeoutMs, ({changes}) => changes.hints.describe(position)),
			},
			hasWatchers: () => false,
			onUnseenRecords: () => undefined,
		});
		this.consumers = new SimulatedConsumers(this, node.tasks, volume.makeDirectory(), state =>
			world.onScan(this, state),
		);
	}

	start(): void {
		const {mirror} = this;
		this.journal.start();
		this.transactions.start();
		this.changes.hints.start();
		this.#world.volume.queueRealWork(async () => this.consumers.hooks.reload());
		this.run('set the gate', {atLeastEveryMs: CONTROL_LOOP_MS}, async () => {
			const state = this.mount.isConnected ? 'open' : 'refusing';
			// Cast: the simulation has only one mount.
			this.gate.set({state, generation: 1 as Generation, epoch: 1, degraded: false, unhealed: false});
			return Promise.resolve();
		});
		this.run('check the mirror', {atLeastEveryMs: MIRROR_CHECK_MS}, async () => this.#checkMirror());
		this.run(
			'update the mirror',
			{on: [mirror.changed], atLeastEveryMs: () => (mirror.hasWork ? CONTROL_LOOP_MS : Infinity)},
			async () => mirror.update(async path => this.#copy(path)),
		);
	}

	/** Starts a task of a model, which may fail only because the mount is lost. Its first run follows at once. */
	run(name: string, schedule: TaskSchedule, job: () => Promise<void>): void {
		const onError = (error: unknown): void => (isRetryable(error) ? undefined : this.#world.fail(error));
		this.#tasks.run(name, schedule, async () => job().catch(onError)).wake();
	}

	/** See `Transactions.commit`. */
	async commit({request}: PlannedCommit): Promise<TransactionOutcome> {
		const client = {signal: new AbortController().signal, progress: () => undefined};
		const outcome = this.transactions.commit(request, client);
		// The transaction reads its source files, and then turns to the mount.
		const hasRead = new Promise<void>(resolve => this.#mountUsed.subscribe(resolve));
		this.#world.volume.holdClock(Promise.race([hasRead, outcome]));
		return outcome;
	}

	/** Reads a file from the servers. */
	async readFile(path: BytePath): Promise<number> {
		return this.mount.request(() => this.#world.volume.versions.get(path)!);
	}

	/** Sends a request to another node's process. Throws HekafsError HEKAFS_PEER_UNREACHABLE. */
	async #send<T>(
		uuid: NodeUuid,
		timeoutMs: number,
		handle: (peer: SimulatedStore) => T,
		delayMs = 0,
	): Promise<T> {
		const peer = this.#world.stores.get(uuid)!;
		const fail = (): never => {
			throw new HekafsError('HEKAFS_PEER_UNREACHABLE', 'no response');
		};
		const exchange = async (): Promise<T> => {
			await sleep(peer.clock, this.mount.pickDelay() + delayMs);
			const reply = this.mount.isConnected && peer.mount.isConnected ? handle(peer) : fail();
			await sleep(this.clock, this.mount.pickDelay());
			return reply;
		};
		return withTimeout(exchange(), timeoutMs, fail, this.clock);
	}

	async #sendHint<T>(uuid: NodeUuid, timeoutMs: number, handle: (peer: SimulatedStore) => T): Promise<T> {
		const {random} = this.#world;
		const fate = random.pick(['lost', 'late', 'repeated', '', '', '']);
		if (fate !== '') this.#world.note(`a hint is ${fate}`);
		if (fate === 'lost') throw new HekafsError('HEKAFS_PEER_UNREACHABLE', 'no connection');
		if (fate === 'repeated')
			void Promise.allSettled([this.#send(uuid, timeoutMs, handle, random.below(2000))]);
		return this.#send(uuid, timeoutMs, handle, fate === 'late' ? random.below(800) : 0);
	}

	/** Sends a request to another node. */
	async #call<T>(uuid: NodeUuid, handle: (peer: SimulatedStore) => Promise<T>): Promise<T> {
		const [{clock, mount}, peer] = [this, this.#world.stores.get(uuid)!];
		await sleep(peer.clock, mount.pickDelay());
		if (!mount.isConnected || !peer.mount.isConnected)
			throw new HekafsError('HEKAFS_PEER_UNREACHABLE', 'unreachable');
		return handle(peer).finally(async () => sleep(clock, mount.pickDelay()));
	}

	/** As `Mirror.#check`. */
	async #checkMirror(): Promise<void> {
		const {basis} = this.mirror;
		const {scanStamp, syncEpoch} = await this.leases.readBasis();
		await (basis === undefined ? this.journal.readToEnd() : this.journal.readIfTouched());
		if (this.mirror.basis === basis) this.mirror.setBasis(scanStamp, syncEpoch || (basis?.syncEpoch ?? 0));
	}

	async #copy(path: BytePath): Promise<void> {
		const {disk} = this.mirror;
		await sleep(this.clock, this.#world.random.below(50));
		const version = await this.readFile(path);
		if (version === disk.versions.get(path)) return;
		await this.barriers.wait(path);
		disk.versions.set(path, version);
		this.#world.onMirrored(disk);
		this.changes.tree.mark(path, false);
	}
}
