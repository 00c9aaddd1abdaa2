/** A simulated machine. Its disks and state file survive crashes; its processes do not. */
import {formatNodeState, type NodeState, parseNodeState} from '../../src/membership/node-state.ts';
import {type NodeUuid} from '../../src/membership/ids.ts';
import {NO_SYNC_RECORD} from '../../src/membership/replica-status.ts';
import {computeSetId, type ServerSet} from '../../src/membership/server-set.ts';
import {
	type BlameSnapshot,
	type BrickPort,
	type HealSummary,
	type SeedPort,
	type SelfHealKind,
} from '../../src/heal/ports.ts';
import {type StateStore} from '../../src/heal/node-state-store.ts';
import {
	countBlamedPaths,
	BrickDisk,
	type BrickProcess,
	countBlame,
	runHealPass,
	isMarked,
	markNew,
	type ReplicaClient,
} from './memory-bricks.ts';
import {type EffectRunner} from './memory-store.ts';

export interface MachineEnvironment {
	readonly now: () => number;
	readonly after: (ms: number, action: () => void) => void;
	/** Creates a client on this machine. */
	readonly client: (set: ServerSet, local: NodeUuid, under?: ServerSet) => ReplicaClient;
	readonly exportName: (set: ServerSet) => string;
	/** Signals a change that may affect an invariant. */
	readonly changed: () => void;
}

const BRICK_PORT = 24_100;
const HEAL_MS = 1000;
/** Number of entries that a self-heal daemon heals in one pass. */
const HEALS_PER_PASS = 5;

const snapshotBlame = (disk: BrickDisk, runWrite: EffectRunner): BlameSnapshot => {
	const before = structuredClone(disk.blame);
	return {
		drop: async servers =>
			runWrite('drop obsolete blame', () => {
				let dropped = 0;
				for (const uuid of servers)
					for (const [path, counter] of before.get(uuid) ?? [])
						if (disk.blame.get(uuid)?.get(path) === counter)
							dropped += Number(disk.blame.get(uuid)!.delete(path));
				return dropped;
			}),
	};
};

/** One node's disks and GlusterFS processes. */
export class SimulatedMachine {
	readonly uuid: NodeUuid;
	readonly number: number;
	readonly #env: MachineEnvironment;
	on = true;
	brick: BrickProcess | undefined;
	selfHeal: {readonly set: ServerSet; readonly under: ServerSet; readonly kind: SelfHealKind} | undefined;
	readonly directories = new Map<string, BrickDisk>();
	/**
	 * Whether the brick's disk has failed, so that nothing can be created or renamed there. The state file is on another
	 * disk.
	 */
	isDiskReadOnly = false;
	/** Whether a firewall separates this machine from the other bricks. */
	isFirewalled = false;
	stateFile: string | undefined;
	/** Caches the parsed state by the text of the state file. */
	readonly parsedStates = new Map<string, NodeState>();
	#retiredCount = 0;

	constructor(uuid: NodeUuid, number: number, env: MachineEnvironment) {
		this.uuid = uuid;
		this.number = number;
		this.#env = env;
		const tick = (): void => {
			this.#heal();
			env.after(HEAL_MS, tick);
		};
		env.after(HEAL_MS, tick);
	}

	powerOff(): void {
		this.on = false;
		this.brick = undefined;
		this.selfHeal = undefined;
		this.#env.changed();
	}

	get state(): NodeState | undefined {
		if (this.stateFile === undefined) return undefined;
		const cached = this.parsedStates.get(this.stateFile);
		if (cached !== undefined) return cached;
		const read = parseNodeState(Buffer.from(this.stateFile));
		if (read.kind !== 'state') throw new Error(`node ${this.number}: the state file is invalid`);
		this.parsedStates.set(this.stateFile, read.state);
		return read.state;
	}

	/** Creates the machine's state store. */
	stateStore(runWrite: EffectRunner): StateStore {
		return {
			read: () => this.state,
			write: async state =>
				runWrite('state.json', () => {
					this.stateFile = formatNodeState(state);
				}),
			remove: async () => runWrite('state.json', () => void (this.stateFile = undefined)),
		};
	}

	/** Creates the port for the machine's brick and self-heal daemon. */
	bricks(runWrite: EffectRunner): BrickPort {
		const {client, changed} = this.#env;
		const disk = (directory: string): BrickDisk => this.directories.get(directory)!;
		const isComplete = (directory: string, {servers}: ServerSet): boolean =>
			!servers.some(({uuid}) => disk(directory).omitted.has(uuid));
		return {
			port: BRICK_PORT,
			checkDisk: async () => Promise.resolve(),
			prepare: async set => runWrite('prepare', () => this.#prepare(set)),
			checkDirectory: async () => Promise.resolve(),
			start: async (set, directory) => runWrite('start brick', () => this.#start(set, directory)),
			stop: async () =>
				runWrite('stop brick', () => {
					this.brick = undefined;
					changed();
				}),
			isRunning: async (set, directory) =>
				// oxlint-disable-next-line typescript/require-await -- the port is asynchronous
				(async () => this.brick?.name === this.#env.exportName(set) && this.brick.directory === directory)(),
			archive: async directory => runWrite('archive', () => this.#archive(directory)),
			startSelfHeal: async (set, under = set, kind = 'full') =>
				runWrite('start self-heal', () => void (this.selfHeal = {set, under, kind})),
			stopSelfHeal: async () => runWrite('stop self-heal', () => void (this.selfHeal = undefined)),
			findSelfHeal: async () => Promise.resolve(this.selfHeal?.kind),
			dropBlame: async (directory, joining) =>
				runWrite('drop blame', () => {
					disk(directory).omitted.delete(joining);
					disk(directory).blame.delete(joining);
				}),
			markOmitted: async (directory, omitted) =>
				runWrite('mark omitted', () => {
					for (const uuid of omitted) disk(directory).omitted.add(uuid);
				}),
			isIndexComplete: async (directory, set) => Promise.resolve(isComplete(directory, set)),
			rebuildIndex: async (directory, set) => {
				if (!isComplete(directory, set))
					await runWrite('rebuild index', () => disk(directory).unindexed.clear());
			},
			unmarkOmitted: async (directory, {servers}) =>
				runWrite('unmark omitted', () => {
					for (const {uuid} of servers) disk(directory).omitted.delete(uuid);
				}),
			findBlamed: async (directory, among) =>
				Promise.resolve(among.filter(uuid => disk(directory).listIndexed(uuid).length > 0)),
			snapshotBlame: async directory => Promise.resolve(snapshotBlame(disk(directory), runWrite)),
			unblockSymlinks: async () => Promise.resolve(),
			healDirectories: async () => Promise.resolve(),
			findMissing: async () => Promise.resolve([]),
			readSyncRecord: async (directory, setId) => {
				const {syncRecord} = disk(directory);
				return Promise.resolve(syncRecord?.setId === setId ? syncRecord.record : NO_SYNC_RECORD);
			},
			writeSyncRecord: async (directory, set, record) =>
				runWrite('sync record', () => void (disk(directory).syncRecord = {setId: computeSetId(set), record})),
			markNewBrick: async (set, joining) =>
				runWrite('mark', () => markNew(client(set, this.uuid), set, joining)),
			canReach: async () => Promise.resolve(!this.isFirewalled),
			// oxlint-disable-next-line typescript/require-await -- the port is asynchronous
			isMarked: async (directory, joining) => isMarked(disk(directory), joining),
			// oxlint-disable-next-line typescript/require-await -- the port is asynchronous
			countBlame: async (directory, among) => countBlamedPaths(disk(directory), among),
			isIndexEmpty: async directory =>
				Promise.resolve(countBlamedPaths(disk(directory), [...disk(directory).blame.keys()]) === 0),
			hasPendingHeals: async directory =>
				Promise.resolve(countBlamedPaths(disk(directory), [...disk(directory).blame.keys()]) > 0),
			hasDirtyEntries: async () => Promise.resolve(false),
			removeHiddenLinks: async () => Promise.resolve(true),
			// oxlint-disable-next-line typescript/require-await -- the port is asynchronous
			countHeals: async (set): Promise<HealSummary> => countBlame(client(set, this.uuid), set),
		};
	}

	/** Creates the port that copies a brick. Machine 1 makes no copy, and on the other odd ones the final pass fails. */
	seed(runWrite: EffectRunner): SeedPort {
		return {
			hasCopy: this.number !== 1,
			copy: async () => Promise.resolve(),
			finish: async (set, _pausedMs, commit) => {
				const [source] = this.#env.client(set, this.uuid).connectedBricks();
				if (this.number % 2 === 1 || source === undefined) return false;
				const entries = [...source.brick.disk.entries];
				await commit(async () =>
					runWrite('install seed', () => {
						const copy = this.directories.get(`/bricks/${this.#env.exportName(set)}`)!;
						for (const [path, entry] of entries) copy.put(path, entry);
					}),
				);
				return true;
			},
			discard: async () => Promise.resolve(),
		};
	}

	#prepare(set: ServerSet): string {
		const directory = `/bricks/${this.#env.exportName(set)}`;
		this.#archive(directory);
		this.directories.set(directory, new BrickDisk());
		return directory;
	}

	#start(set: ServerSet, directory: string): void {
		const disk = this.directories.get(directory);
		if (disk === undefined) throw new Error(`there is no brick directory ${directory}`);
		const name = this.#env.exportName(set);
		if (this.brick?.name === name && this.brick.directory === directory) return;
		this.brick = {name, directory, disk, startedAtMs: this.#env.now(), locks: new Map()};
		this.#env.changed();
	}

	#archive(directory: string): string | undefined {
		const disk = this.directories.get(directory);
		if (this.isDiskReadOnly) throw new Error('EROFS: read-only file system');
		if (disk === undefined) return undefined;
		if (this.brick?.directory === directory) throw new Error(`BUG: ${directory} is moved while it is served`);
		const archived = `/retired/${++this.#retiredCount}`;
		this.directories.delete(directory);
		this.directories.set(archived, disk);
		return archived;
	}

	#heal(): void {
		const {brick, selfHeal} = this;
		if (!this.on || selfHeal === undefined || brick?.name !== this.#env.exportName(selfHeal.under)) return;
		const {set, under} = selfHeal;
		const client = this.#env.client(set, this.uuid, under);
		if (runHealPass(client, set, brick.disk, HEALS_PER_PASS) > 0) this.#env.changed();
	}
}
