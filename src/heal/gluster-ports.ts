/**
 * Implements the controller's mount and brick ports with GlusterFS, using gluster/ for processes and backing/ for file
 * I/O.
 */
import {readFileSync, writeFileSync} from 'node:fs';
import path from 'node:path';
import {BackingPool} from '../system/backing/backing.ts';
import {countBlame, clearBlame, isMarked, markNewBrick, unblockSymlinks} from '../gluster/blame.ts';
import {BlameScanner} from '../gluster/blame-scanner.ts';
import {type BrickOptions, killBrick, requireUsableBrick, startBrick, stopBrick} from '../gluster/brick.ts';
import {
	makeSynchronous,
	prepareBrick,
	replaceEmptyBrick,
	requireSuitableDisk,
	setBrickAside,
	writeRollbackStamp,
} from '../gluster/brick-directory.ts';
import {
	type ClientMount,
	findGeneration,
	mountGeneration,
	type ClientMountOptions,
	parseReplicateState,
	REPLICATE_META,
} from '../gluster/client-mount.ts';
import {ClientLog} from '../gluster/client-log.ts';
import {abortConnects, ClientSockets} from '../gluster/client-sockets.ts';
import {removeHiddenLinks} from '../gluster/hidden-links.ts';
import {hasPendingHeals, isIndexEmpty, resolveGfid} from '../gluster/brick-tree.ts';
import {BrickInspector} from '../gluster/brick-inspector.ts';
import {healDirectories} from '../gluster/directory-heal.ts';
import {DirtyFlags, repairPartialCreates} from '../gluster/dirty-flags.ts';
import {listOmitted, markOmitted, unmarkOmitted} from '../gluster/heal-index.ts';
import {readSyncRecord, writeSyncRecord} from '../gluster/sync-record.ts';
import {type SyncRecord} from '../membership/replica-status.ts';
import {countHeals, readShdVolfile, startShd, stopShd} from '../gluster/self-heal.ts';
import {findDaemonWithVolfile, getVolfilePath} from '../gluster/daemon.ts';
import {readFileOrEmpty} from '../system/posix/process-status.ts';
import {
	type BlameSnapshot,
	type SelfHealKind,
	type BrickPort,
	type GenerationMount,
	type HealSummary,
	type MountPort,
} from './ports.ts';
import {HekafsError} from '../system/errors.ts';
import {formatRollbackStamp} from '../membership/rollback-stamp.ts';
import {type Generation, type NodeUuid} from '../membership/ids.ts';
import {type Server, type ServerSet, computeSetId, hasServer} from '../membership/server-set.ts';
import {
	brickVolfile,
	clientName,
	clientVolfile,
	countingVolfile,
	directoryHealVolfile,
	isPartialShdVolfile,
	shdVolfile,
	singleBrickVolfile,
} from '../gluster/volfile.ts';
import {probeBrick} from '../membership/keys/brick-probe.ts';
import {type KeyStore, type TlsFiles} from '../membership/keys/key-store.ts';
import {pollUntil, realClock} from '../system/util/wait.ts';
import {createRateLimitedProbe} from './probe-rate.ts';
import {createMetadataStore} from './metadata.ts';
import {type AddressFamily, findBrickLoopback} from '../gluster/address-family.ts';
import {isAddress} from '../membership/address.ts';
import {times} from '../system/times.ts';

export interface GlusterPortsOptions {
	readonly self: NodeUuid;
	readonly runDirectory: string;
	readonly logDirectory: string;
	readonly brickDirectory: string;
	readonly retiredDirectory: string;
	/** The port for a new brick, used when this node next joins. */
	readonly brickPort: number;
	/** The port recorded for this node's existing brick; undefined without a brick. */
	readonly joinedPort: () => number | undefined;
	/** A member's name according to the local glusterd; undefined if glusterd does not know the member. */
	readonly addressOf: (node: NodeUuid) => string | undefined;
	/** Whether the current mount works, and includes `server` but is not connected to it. */
	readonly isDisconnected: (server: NodeUuid) => boolean;
	readonly family: AddressFamily;
	readonly keys: KeyStore;
}

/** The directory that contains the private mounts of all generations. */
export const generationsDirectory = (runDirectory: string): string => path.join(runDirectory, 'gen');
/** The mount point of a generation. */
export const generationDirectory = (runDirectory: string, generation: number): string =>
	path.join(generationsDirectory(runDirectory), String(generation));
/** The base name of a generation's files in the run directory. */
export const generationName = (generation: number): string => `gen-${generation}`;

/** The path of the brick's log file. */
export const brickLogPath = (logDirectory: string): string => path.join(logDirectory, 'brick.log');
const clientLogPath = (logDirectory: string): string => path.join(logDirectory, 'client.log');

const listClientNames = ({servers}: ServerSet): string[] => servers.map(({uuid}) => clientName(uuid));

const CONNECT_TIMEOUT_MS = 500;
/** Generous, because a failure rolls back a server set change, which a lost packet or slow DNS must not cause. */
const CONNECT_LIMIT_MS = 10_000;
/** A restarting brick refuses connections for about a second. Writers wait meanwhile. */
const REFUSED_LIMIT_MS = 3000;
const CONNECT_RETRY_MS = 200;
const META_MAX_BYTES = 64 * 1024;

/**
 * Runs an action at most once per boot of the machine.
 * @param file Stores the boot ID of the last run. Its mere existence is not enough, since `--run` may be on a disk.
 * @throws The error of `action`, which then runs again on the next call.
 */
export const runOncePerBoot = async (file: string, action: () => Promise<void>): Promise<void> => {
	const boot = readFileSync('/proc/sys/kernel/random/boot_id', 'latin1');
	if (readFileOrEmpty(file) === boot) return;
	await action();
	writeFileSync(file, boot);
};

/**
 * Manages the private mounts, the local brick and its self-heal daemon. `MountPort` and `BrickPort` document the
 * methods.
 */
export class GlusterPorts implements MountPort, BrickPort {
	/** The dirty flags on the local brick. */
	readonly dirtyFlags = new DirtyFlags();
	readonly #options: GlusterPortsOptions;
	readonly inspector = new BrickInspector();
	readonly #blame = new BlameScanner();
	#generation = 0;
	/** The directory from `installCopy`, until a brick starts there. */
	#unstartedCopy: string | undefined;
	/** Caches the brick's volfile, which the controller compares with the running brick's volfile every second. */
	#volfile: {readonly key: string; readonly text: string} | undefined;
	readonly #loopback: string;
	/** The IP address at which each brick last accepted a connection. */
	readonly #reachedIps = new Map<NodeUuid, string>();

	constructor(options: GlusterPortsOptions) {
		this.#options = options;
		this.#loopback = findBrickLoopback(options.family);
	}

	/**
	 * Returns the address at which to reach a server. The local brick is on loopback, which needs no name resolution.
	 * Other servers are reached by glusterd's current name for them, or by the recorded address if glusterd does not
	 * know them.
	 */
	readonly addressOf = ({uuid, address}: Server): string =>
		uuid === this.#options.self ? this.#loopback : (this.#options.addressOf(uuid) ?? address);

	/**
	 * Like `addressOf`, for a short-lived client of the servers that `reachable` has just listed. Such a client would
	 * give up after the first address of a name, on which the brick may not listen.
	 */
	readonly reachedAddressOf = (server: Server): string =>
		(this.family === 'inet6' ? this.#reachedIps.get(server.uuid) : undefined) ?? this.addressOf(server);

	/**
	 * Lists the servers whose bricks accept a connection, excluding addresses that lead to the wrong machine, and hung
	 * bricks from which the mount has disconnected. Never rejects.
	 */
	readonly reachable = async ({servers}: ServerSet): Promise<ReadonlySet<NodeUuid>> => {
		// A client of a hung brick would occupy a CPU until it times out (GLUSTER.md G55). A busy brick also responds late,
		// but keeps its connections.
		const {isDisconnected} = this.#options;
		const results = await Promise.all(
			servers.map(async server => this.#canConnect(server, CONNECT_TIMEOUT_MS, isDisconnected(server.uuid))),
		);
		return new Set(servers.filter((_, i) => results[i]).map(({uuid}) => uuid));
	};

	async #canConnect(server: Server, timeoutMs: number, needsHandshake = false): Promise<boolean> {
		const {keys: credentials, self} = this.#options;
		const endpoint = {address: this.addressOf(server), port: server.port};
		const reached = await probeBrick(endpoint, server.uuid, {credentials, self}, timeoutMs);
		if (reached === undefined) return false;
		if (isAddress(reached.ip)) this.#reachedIps.set(server.uuid, reached.ip);
		return reached.isHandshakeComplete || !needsHandshake;
	}

	/** Generates this node's client volfile for a server set, which `hfs_config volfile` also prints. */
	volfile(set: ServerSet): string {
		return clientVolfile({set, addressOf: this.addressOf, family: this.family, tls: this.tls});
	}

	get tls(): TlsFiles {
		return this.#options.keys.files;
	}

	get family(): AddressFamily {
		return this.#options.family;
	}

	get port(): number {
		return this.#options.brickPort;
	}

	async mount(set: ServerSet): Promise<GenerationMount> {
		const generation = ++this.#generation as Generation;
		const addresses = this.#listAddresses(set);
		const mount = await mountGeneration(this.#mountOptions(set, generation));
		return {...this.#wrapMount(set, generation, mount), addresses};
	}

	/**
	 * Takes over a mount of the previous hekafsd; returns undefined if it is gone. Later mounts get higher generations.
	 */
	async find(set: ServerSet, generation: Generation, isExact: boolean): Promise<GenerationMount | undefined> {
		this.#generation = Math.max(this.#generation, generation);
		const options = this.#mountOptions(set, generation);
		// After a change of the family, the mount may be unable to reach the local brick.
		const isCutOff =
			hasServer(set, this.#options.self) &&
			!readFileOrEmpty(getVolfilePath(options)).includes(` remote-host ${this.#loopback}\n`);
		const mount = await findGeneration(options, isExact || isCutOff);
		return mount && {...this.#wrapMount(set, generation, mount), addresses: this.#listAddresses(set)};
	}

	#listAddresses({servers}: ServerSet): ReadonlyMap<NodeUuid, string> {
		return new Map(servers.map(server => [server.uuid, this.addressOf(server)]));
	}

	#mountOptions(set: ServerSet, generation: Generation): ClientMountOptions {
		const {runDirectory, logDirectory} = this.#options;
		return {
			volfile: this.volfile(set),
			directory: generationDirectory(runDirectory, generation),
			runDirectory,
			name: generationName(generation),
			logFile: clientLogPath(logDirectory),
		};
	}

	#wrapMount(set: ServerSet, generation: Generation, mount: ClientMount): GenerationMount {
		const {connection} = mount;
		const backings = new BackingPool({root: mount.directory, connection});
		const probeBacking = backings.forUser('looks');
		const log = new ClientLog(clientLogPath(this.#options.logDirectory));
		const sockets = new ClientSockets();
		const up = async (skipsRoot = false): Promise<ReadonlySet<NodeUuid>> => {
			const text = (
				await probeBacking.call(skipsRoot ? 'readPolled' : 'read', [REPLICATE_META, META_MAX_BYTES], {
					timeoutMs: times.probeTimeoutMs,
				})
			)?.toString('latin1');
			const state = text === undefined ? undefined : parseReplicateState(text);
			if (state === undefined)
				throw new HekafsError(
					'HEKAFS_MOUNT_LOST',
					`cannot read the connection state of the servers from ${mount.directory}`,
				);
			return new Set(
				set.servers
					.filter(
						server => state.up[state.pendingKeys.indexOf(`trusted.afr.${clientName(server.uuid)}`)] === true,
					)
					.map(server => server.uuid),
			);
		};
		return {
			generation,
			set,
			path: mount.directory,
			connection,
			clientPid: mount.pid,
			probeStore: createMetadataStore(probeBacking),
			store: createMetadataStore(backings.forUser('changes')),
			backingFor: user => backings.forUser(user),
			longestRunningMs: () => backings.longestRunningMs,
			up,
			reachable: createRateLimitedProbe(
				set,
				async server => this.#canConnect(server, CONNECT_TIMEOUT_MS),
				() => this.#options.keys.keyring.validKeys.length,
			),
			listSockets: () => sockets.listConnected(mount.pid) ?? [],
			abortConnects: includesHandshakes => abortConnects(mount.pid, includesHandshakes),
			alive: async () => Promise.resolve(mount.alive()),
			hasDentryCycle: () => log.hasDentryCycle(),
			kill: async () => mount.kill().catch(() => undefined),
			end: async () => {
				await backings[Symbol.asyncDispose]();
				await mount.unmount().catch(() => undefined);
			},
		};
	}

	async checkDisk(): Promise<void> {
		await requireSuitableDisk(this.#options.brickDirectory);
	}

	async prepare(set: ServerSet): Promise<string> {
		const directory = this.#getBrickPath(set);
		await this.archive(directory);
		await prepareBrick(directory, set.filesystemId);
		await writeRollbackStamp(directory, formatRollbackStamp({epoch: set.epoch, at: Date.now()}));
		return directory;
	}

	/** Replaces the directory that `prepare` has created for `set` with a verified copy of another server's brick. */
	async installCopy(copy: string, set: ServerSet): Promise<void> {
		await writeRollbackStamp(copy, formatRollbackStamp({epoch: set.epoch, at: Date.now()}));
		// All directories of the copy have changed recently, but no power failure has interrupted that.
		await runOncePerBoot(this.#bootCheckFile, async () => Promise.resolve());
		await replaceEmptyBrick(this.#getBrickPath(set), copy);
		this.#unstartedCopy = this.#getBrickPath(set);
	}

	#getBrickPath(set: ServerSet): string {
		return path.join(this.#options.brickDirectory, computeSetId(set));
	}

	get #bootCheckFile(): string {
		return path.join(this.#options.runDirectory, 'looked-through');
	}

	async checkDirectory(set: ServerSet, directory: string): Promise<void> {
		await requireUsableBrick(directory, set.filesystemId);
	}

	async start(set: ServerSet, directory: string): Promise<void> {
		const isNewCopy = this.#unstartedCopy === directory;
		this.#unstartedCopy = undefined;
		const inspected = await this.inspector.takeResults(directory, computeSetId(set));
		await startBrick({
			...this.#brickOptions(set, directory),
			whileStopped: async () => {
				// Its source has just had these repairs, which would keep writers waiting.
				if (isNewCopy) return;
				// No other directory may be changed. For another filesystem's brick, glusterfsd's start would only time out.
				await this.checkDirectory(set, directory);
				// Must precede clearing the dirty flags, which would make those directories the most recently changed ones.
				await runOncePerBoot(this.#bootCheckFile, async () => this.dirtyFlags.markRecentAsSuspect(directory));
				await this.dirtyFlags.clearAll(directory, inspected);
				await makeSynchronous(directory);
				// The brick may work even if the disk is still full. Heals that do not finish trigger another attempt.
				await repairPartialCreates(directory, 0, inspected).catch(() => undefined);
			},
		});
	}

	async stop(): Promise<void> {
		await stopBrick(this.#options.runDirectory);
	}

	/**
	 * Ends the brick and the self-heal daemon at once, even if they are blocked on the disk.
	 * @throws HekafsError HEKAFS_TIMEOUT if one does not exit.
	 */
	async kill(): Promise<void> {
		const {runDirectory} = this.#options;
		await Promise.all([killBrick(runDirectory), stopShd(runDirectory, {termMs: 0})]);
	}

	async isRunning(set: ServerSet, directory: string): Promise<boolean> {
		const {volfile} = this.#brickOptions(set, directory);
		return (
			(await findDaemonWithVolfile({runDirectory: this.#options.runDirectory, name: 'brick'}, volfile)) !==
			undefined
		);
	}

	async archive(directory: string): Promise<string | undefined> {
		return setBrickAside(directory, this.#options.retiredDirectory);
	}

	async startSelfHeal(set: ServerSet, under: ServerSet = set, kind: SelfHealKind = 'full'): Promise<void> {
		const {addressOf, family, tls} = this;
		await startShd({
			volfile: shdVolfile({set, under, addressOf, family, tls}, kind === 'partial'),
			runDirectory: this.#options.runDirectory,
			logFile: path.join(this.#options.logDirectory, 'self-heal.log'),
		});
	}

	readonly healDirectories: BrickPort['healDirectories'] = async (
		brick,
		{set, under, sinks, shouldContinue},
	) => {
		const {addressOf, family, tls} = this;
		const options = {set, under, addressOf, family, tls};
		const runDirectory = path.join(this.#options.runDirectory, 'heal');
		const describeMount = (name: string, volfile: string): ClientMountOptions => ({
			volfile,
			directory: path.join(runDirectory, name),
			runDirectory,
			name,
			logFile: path.join(this.#options.logDirectory, 'repair.log'),
		});
		await healDirectories({
			brick,
			scanner: this.#blame,
			filesystemId: set.filesystemId,
			clientNames: listClientNames(set),
			mount: describeMount('directories', directoryHealVolfile(options)),
			sinks: new Map(
				sinks.map((sink, i) => [
					clientName(sink.uuid),
					describeMount(`sink-${i}`, singleBrickVolfile(options, sink)),
				]),
			),
			shouldContinue,
		});
	};

	async stopSelfHeal(): Promise<void> {
		await stopShd(this.#options.runDirectory);
	}

	async findSelfHeal(): Promise<SelfHealKind | undefined> {
		const volfile = await readShdVolfile(this.#options.runDirectory);
		if (volfile === undefined) return undefined;
		return isPartialShdVolfile(volfile) ? 'partial' : 'full';
	}

	async dropBlame(directory: string, joining: NodeUuid, from: ServerSet): Promise<void> {
		const name = clientName(joining);
		await unmarkOmitted(directory, [name]);
		await clearBlame(directory, listClientNames(from), await this.inspector.finishForJoin(directory, name));
	}

	async markOmitted(directory: string, omitted: readonly NodeUuid[]): Promise<void> {
		await markOmitted(directory, omitted.map(clientName));
	}

	async isIndexComplete(directory: string, set: ServerSet): Promise<boolean> {
		return (await listOmitted(directory, listClientNames(set))).length === 0;
	}

	async rebuildIndex(directory: string, set: ServerSet): Promise<void> {
		await this.#blame.rebuildIndex(directory, listClientNames(set));
	}

	async unmarkOmitted(directory: string, set: ServerSet): Promise<void> {
		await unmarkOmitted(directory, listClientNames(set));
	}

	async findBlamed(directory: string, among: readonly NodeUuid[]): Promise<readonly NodeUuid[]> {
		const blamed = await this.#blame.findBlamed(directory, among.map(clientName));
		return among.filter(uuid => blamed.has(clientName(uuid)));
	}

	async snapshotBlame(directory: string, set: ServerSet): Promise<BlameSnapshot> {
		const drop = await this.#blame.snapshotBlame(directory, listClientNames(set));
		return {drop: async servers => drop(servers.map(clientName))};
	}

	readonly unblockSymlinks: BrickPort['unblockSymlinks'] = async (directory, server, findMissing) =>
		unblockSymlinks(directory, clientName(server), findMissing);

	async findMissing(directory: string, gfids: readonly string[]): Promise<readonly string[]> {
		const missing: string[] = [];
		for (const gfid of gfids) if ((await resolveGfid(directory, gfid)) === undefined) missing.push(gfid);
		return missing;
	}

	readonly readSyncRecord = readSyncRecord;

	async writeSyncRecord(directory: string, set: ServerSet, record: SyncRecord): Promise<void> {
		await writeSyncRecord(directory, computeSetId(set), record);
	}

	async markNewBrick(set: ServerSet, joining: NodeUuid): Promise<void> {
		const {runDirectory, logDirectory} = this.#options;
		await markNewBrick({
			volfile: this.volfile(set),
			newClientName: clientName(joining),
			childCount: set.servers.length,
			tmpDirectory: path.join(runDirectory, 'mark'),
			logFile: path.join(logDirectory, 'mark.log'),
		});
	}

	async canReach(server: Server): Promise<boolean> {
		const deadlineMs = realClock.now() + CONNECT_LIMIT_MS;
		return pollUntil(async () => this.#canConnect(server, deadlineMs - realClock.now()), {
			intervalMs: CONNECT_RETRY_MS,
			timeoutMs: REFUSED_LIMIT_MS,
		});
	}

	async isMarked(directory: string, joining: NodeUuid): Promise<boolean> {
		return isMarked(directory, clientName(joining));
	}

	async countBlame(directory: string, among: readonly NodeUuid[]): Promise<number> {
		return countBlame(directory, among.map(clientName));
	}

	async isIndexEmpty(directory: string): Promise<boolean> {
		return isIndexEmpty(directory).catch(() => false);
	}

	readonly hasPendingHeals = hasPendingHeals;

	async hasDirtyEntries(directory: string): Promise<boolean> {
		return this.dirtyFlags.hasSuspects(directory);
	}

	readonly removeHiddenLinks = removeHiddenLinks;

	async countHeals(set: ServerSet): Promise<HealSummary> {
		const reachable = await this.reachable(set);
		// A single replica has nothing to heal. Its index may list writes of clients that died, but a second server can
		// still use this replica as its heal source.
		if (set.servers.length === 1) return {pending: 0, splitBrain: 0, unreachable: 1 - reachable.size};
		if (reachable.size === 0)
			throw new HekafsError('HEKAFS_PEER_UNREACHABLE', 'cannot count pending heals: no brick is reachable');
		const {pending, splitBrain, bricks} = await countHeals({
			volfile: countingVolfile({set, addressOf: this.reachedAddressOf, only: reachable, tls: this.tls}),
			tmpDirectory: this.#options.runDirectory,
		});
		if (pending === null || splitBrain === null)
			throw new HekafsError('HEKAFS_PROGRAM_FAILED', 'cannot count pending heals: no brick returned a count');
		const connected = bricks.filter(brick => brick.connected).length;
		return {pending, splitBrain, unreachable: set.servers.length - connected};
	}

	#brickOptions(set: ServerSet, directory: string): BrickOptions {
		const {self, brickPort, joinedPort, runDirectory, logDirectory} = this.#options;
		const port = joinedPort() ?? brickPort;
		const options = {set, self, brickDirectory: directory, port, family: this.family, tls: this.tls};
		const key = JSON.stringify(options);
		if (this.#volfile?.key !== key) this.#volfile = {key, text: brickVolfile(options)};
		return {
			volfile: this.#volfile.text,
			directory,
			port,
			runDirectory,
			logFile: brickLogPath(logDirectory),
		};
	}
}
