/** Mounts each brick of a server set on its own, to find replicas in split brain, quarantine the losers and repair them. */
import path from 'node:path';
import {type Backing, openBacking, runInBacking} from '../../system/backing/backing.ts';
import {DirectoryReader, listIntact} from '../../store/mirror/tree-reader.ts';
import {toScannedFile} from '../../store/backup/scan.ts';
import {getErrorCode, HekafsError} from '../../system/errors.ts';
import {type ClientMount, mountGeneration} from '../../gluster/client-mount.ts';
import {listHeals} from '../../gluster/self-heal.ts';
import {clientName, countingVolfile, singleBrickVolfile} from '../../gluster/volfile.ts';
import {type TlsFiles} from '../../membership/keys/key-store.ts';
import {bindJournalFiles} from '../../store/journal/journal.ts';
import {type GenerationMount} from '../../heal/ports.ts';
import {INTERNAL_METADATA} from '../../heal/metadata.ts';
import {readJournals} from '../../store/journal/follower.ts';
import {escapePath} from '../../store/journal/log.ts';
import {FormerNames} from '../../store/journal/rename-tracking.ts';
import {formatVector, type VersionVector} from '../../store/journal/vector.ts';
import {ReplicaVersions, type ReplicaMatchMode} from '../../store/journal/versions.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type Server, type ServerSet} from '../../membership/server-set.ts';
import {
	assumeBytePath,
	type BytePath,
	joinPath,
	pathToBytes,
	toBytePath,
} from '../../system/util/byte-path.ts';
import {abortAfter, retry} from '../../system/util/wait.ts';
import {
	listInodes,
	readReplica,
	removeReplica,
	replaceReplica,
	type ReplicaState,
	setChangelogCounter,
} from './brick-files.ts';
import {type QuarantineStaging} from '../quarantine/quarantine.ts';
import {
	type LosingReplica,
	type RepairPort,
	type SingleBricks,
	type ReplicaHistories,
} from './split-brain-repair.ts';
import {
	type ChangelogStep,
	isDirectory,
	makeServerNamer,
	parseBlame,
	CHANGELOG_OFFSETS,
	type Replica,
} from './split-brain.ts';

const CALL_TIMEOUT_MS = 10_000;
/** For reading a large file, or removing a directory with all its content. */
const LONG_TIMEOUT_MS = 60_000;
const CONNECT_LIMIT_MS = 5000;
const POLL_MS = 50;

interface SingleBricksOptions {
	readonly set: ServerSet;
	/** The reachable servers. */
	readonly servers: readonly Server[];
	readonly volfileOf: (server: Server) => string;
	readonly runDirectory: string;
	readonly logFile: string;
	readonly staging: QuarantineStaging;
}

interface Brick {
	readonly server: Server;
	readonly mount: ClientMount;
	readonly backing: Backing;
}

const getChangelogXattr = (server: NodeUuid): string => `trusted.afr.${clientName(server)}`;

/** Waits for a newly started client to connect to its brick. */
const waitUntilConnected = async (backing: Backing): Promise<void> => {
	await retry(
		async () => backing.call('stat', [''], {timeoutMs: CALL_TIMEOUT_MS}),
		error => getErrorCode(error) === 'HEKAFS_MOUNT_LOST',
		{intervalMs: POLL_MS, timeoutMs: CONNECT_LIMIT_MS},
	);
};

const openBrick = async (o: SingleBricksOptions, server: Server): Promise<Brick> => {
	const mount = await mountGeneration({
		volfile: o.volfileOf(server),
		directory: path.join(o.runDirectory, 'single', server.uuid),
		runDirectory: o.runDirectory,
		name: `single-${server.uuid}`,
		logFile: o.logFile,
		// A lookup can return the times of a replaced file (GLUSTER.md G40). tar would take them for a concurrent change.
		cacheTimeoutS: 0,
	});
	return {server, mount, backing: openBacking({root: mount.directory, connection: mount.connection})};
};

const closeBrick = async ({mount, backing}: Brick): Promise<void> => {
	if (backing.unresponsive) mount.abort();
	await backing[Symbol.asyncDispose]();
	await mount.unmount();
};

const getFileType = ({mode}: Replica): 'file' | 'directory' | 'symlink' | 'other' => {
	switch (mode & 0o170000) {
		case 0o100000:
			return 'file';
		case 0o040000:
			return 'directory';
		case 0o120000:
			return 'symlink';
		default:
			return 'other';
	}
};

class MountedBricks implements SingleBricks {
	readonly #options: SingleBricksOptions;
	readonly #bricks: readonly Brick[];
	readonly #states = new Map<Replica, ReplicaState>();

	constructor(options: SingleBricksOptions, bricks: readonly Brick[]) {
		this.#options = options;
		this.#bricks = bricks;
	}

	get servers(): readonly NodeUuid[] {
		return this.#bricks.map(({server}) => server.uuid);
	}

	async lock(): Promise<boolean> {
		for (const {backing} of this.#bricks) {
			// The lock file was created at bootstrap. Creating it here would give each server a different file.
			const lockFile = await backing.call('stat', [INTERNAL_METADATA.lock], {timeoutMs: CALL_TIMEOUT_MS});
			if (
				lockFile !== null &&
				!(await backing.call('tryLock', [INTERNAL_METADATA.lock], {timeoutMs: CALL_TIMEOUT_MS}))
			)
				return false;
		}
		return true;
	}

	async readReplicas(file: BytePath, only = this.servers): Promise<readonly Replica[]> {
		const {servers} = this.#options.set;
		const names = servers.map(({uuid}) => getChangelogXattr(uuid));
		const found: Replica[] = [];
		for (const {server, backing} of this.#bricks.filter(brick => only.includes(brick.server.uuid))) {
			const state = await runInBacking(backing, async root => readReplica(root, pathToBytes(file), names), {
				timeoutMs: LONG_TIMEOUT_MS,
			});
			if (state === null) continue;
			const blames = new Map(servers.map(({uuid}, i) => [uuid, parseBlame(state.changelogs[i] ?? null)]));
			const {ino, mode, content, attributes, xattrBytes, mtimeSec, mtimeNsec} = state;
			const mtimeMs = mtimeSec * 1000 + mtimeNsec / 1e6;
			const replica = {server: server.uuid, ino, mode, mtimeMs, content, attributes, xattrBytes, blames};
			this.#states.set(replica, state);
			found.push(replica);
		}
		return found;
	}

	async findGfidMismatches(directory: BytePath): Promise<readonly BytePath[]> {
		const first = new Map<BytePath, string>();
		const differing = new Set<BytePath>();
		for (const {backing} of this.#bricks) {
			const files = await runInBacking(backing, async root => listInodes(root, pathToBytes(directory)), {
				timeoutMs: LONG_TIMEOUT_MS,
			});
			for (const {name, ino} of files ?? []) {
				const text = toBytePath(name);
				if ((first.get(text) ?? ino) !== ino) differing.add(text);
				else first.set(text, ino);
			}
		}
		return [...differing].map(name => joinPath(directory, name));
	}

	/** Reads the journals on every brick, since any one brick may be out of date. */
	async readHistories(
		found: ReadonlyArray<{readonly replica: Replica; readonly by: ReplicaMatchMode}>,
	): Promise<ReplicaHistories> {
		const wanted = new Map(
			found.map(({replica, by}) => [replica, {state: this.#states.get(replica)!, by}] as const),
		);
		const versions = new ReplicaVersions(wanted);
		const names = new FormerNames(found.map(({replica}) => replica.ino));
		const formerName = ({ino}: Replica, file: BytePath) => names.find(ino, file);
		if (wanted.size === 0) return {versions: new Map(), formerName};
		for (const {backing} of this.#bricks) {
			const reading = readJournals(bindJournalFiles(backing), (node, entries) => {
				versions.read(node, entries);
				names.read(entries);
			});
			// An unreadable journal, perhaps itself in split brain, only leaves some versions unknown.
			await reading.catch(() => undefined);
		}
		const known = [...wanted.keys()].flatMap(replica => {
			const version = versions.get(replica);
			return version === undefined ? [] : [[replica, version] as const];
		});
		return {versions: new Map(known), formerName};
	}

	async quarantine({path: file, resolution, replica, version, winnerVersion}: LosingReplica): Promise<void> {
		const {set, staging} = this.#options;
		const {kind, winner, why} = resolution;
		const brick = this.#getBrick(replica.server);
		const isRecursive = isDirectory(replica) && kind !== 'metadata';
		const members = isRecursive ? await this.#listTree(brick, file) : [file];
		const formatVersion = (vector: VersionVector | undefined) =>
			vector === undefined ? null : formatVector(vector);
		const server = (uuid: NodeUuid) => ({uuid, address: makeServerNamer(set)(uuid)});
		const state = this.#states.get(replica)!;
		await staging.stage(
			brick.mount.directory,
			members,
			{
				path: escapePath(pathToBytes(file)),
				pathBytes: pathToBytes(file).toString('base64'),
				kind,
				lost: server(replica.server),
				kept: server(winner.server),
				why,
				versions: {lost: formatVersion(version), kept: formatVersion(winnerVersion)},
				type: getFileType(replica),
				mode: replica.mode & 0o7777,
				uid: state.uid,
				gid: state.gid,
				modified: new Date(replica.mtimeMs).toISOString(),
				size: isDirectory(replica) ? 0 : state.size,
			},
			abortAfter(LONG_TIMEOUT_MS),
		);
	}

	async setChangelog(file: BytePath, ino: string, {on, blamed, part, count}: ChangelogStep): Promise<void> {
		const target = {path: pathToBytes(file), ino};
		await runInBacking(
			this.#getBrick(on).backing,
			async root =>
				setChangelogCounter(root, target, getChangelogXattr(blamed), CHANGELOG_OFFSETS[part], count),
			{timeoutMs: CALL_TIMEOUT_MS},
		);
	}

	async remove(file: BytePath, replica: Replica): Promise<void> {
		const {backing} = this.#getBrick(replica.server);
		const target = {path: pathToBytes(file), ino: replica.ino};
		await runInBacking(backing, async root => removeReplica(root, target), {timeoutMs: LONG_TIMEOUT_MS});
	}

	async replace(file: BytePath, replica: Replica, by: BytePath): Promise<void> {
		const {backing} = this.#getBrick(replica.server);
		const target = {path: pathToBytes(file), ino: replica.ino};
		await runInBacking(backing, async root => replaceReplica(root, target, pathToBytes(by)), {
			timeoutMs: CALL_TIMEOUT_MS,
		});
	}

	async [Symbol.asyncDispose](): Promise<void> {
		await Promise.all(this.#bricks.map(closeBrick));
	}

	#getBrick(server: NodeUuid): Brick {
		const brick = this.#bricks.find(each => each.server.uuid === server);
		if (brick === undefined) throw new Error(`BUG: no brick of ${server} is mounted`);
		return brick;
	}

	/** Lists a directory and everything below it, parents first. */
	async #listTree(brick: Brick, directory: BytePath): Promise<readonly BytePath[]> {
		const members = [directory];
		const directories = [directory];
		for (let at = directories.pop(); at !== undefined; at = directories.pop()) {
			for (const [name, {statx}] of (await listIntact(new DirectoryReader(brick.backing), at)) ?? []) {
				const member = assumeBytePath(`${at}/${name}`);
				members.push(member);
				if (toScannedFile(statx).kind === 'directory') directories.push(member);
			}
		}
		return members;
	}
}

/**
 * Mounts each brick on its own. If one fails, the others are unmounted again.
 * @throws HekafsError HEKAFS_MOUNT_FAILED, HEKAFS_MOUNT_LOST or HEKAFS_PEER_UNREACHABLE.
 */
const openSingleBricks = async (options: SingleBricksOptions): Promise<SingleBricks> => {
	const opened = await Promise.allSettled(options.servers.map(async server => openBrick(options, server)));
	const bricks = opened.flatMap(result => (result.status === 'fulfilled' ? [result.value] : []));
	const mounted = new MountedBricks(options, bricks);
	try {
		for (const result of opened) if (result.status === 'rejected') throw result.reason;
		for (const {backing} of bricks) await waitUntilConnected(backing);
		if (bricks.length === 0)
			throw new HekafsError('HEKAFS_PEER_UNREACHABLE', 'no config server is reachable');
		return mounted;
	} catch (error) {
		await mounted[Symbol.asyncDispose]();
		throw error;
	}
};

export interface GlusterRepairOptions {
	readonly runDirectory: string;
	readonly logDirectory: string;
	readonly staging: QuarantineStaging;
	/** Returns this node's brick directory, if it has one. */
	readonly getBrickDirectory: () => string | undefined;
	/** Returns the address at which this node reaches a server. */
	readonly addressOf: (server: Server) => string;
	/** Returns the servers whose bricks currently accept connections. */
	readonly reachable: (set: ServerSet) => Promise<ReadonlySet<NodeUuid>>;
	readonly tls: TlsFiles;
}

/** Implements `RepairPort` with glfsheal and one mount per brick. */
export class GlusterRepair implements RepairPort {
	readonly #options: GlusterRepairOptions;

	constructor(options: GlusterRepairOptions) {
		this.#options = options;
	}

	async listUnhealed(set: ServerSet): Promise<readonly BytePath[]> {
		const {addressOf, runDirectory, tls} = this.#options;
		const only: ReadonlySet<NodeUuid> = await this.#options.reachable(set);
		if (only.size < 2) return [];
		const volfile = countingVolfile({set, addressOf, only, tls});
		return listHeals({volfile, tmpDirectory: runDirectory}, this.#options.getBrickDirectory());
	}

	async lookUp(mount: GenerationMount, paths: readonly BytePath[]): Promise<readonly BytePath[]> {
		if (mount.connection === undefined) return [];
		const backing = mount.backingFor('repair');
		const split: BytePath[] = [];
		for (const file of paths.filter(each => each !== '')) {
			const {dir, base} = path.parse(file);
			const found = await backing
				.call('lookUp', [pathToBytes(assumeBytePath(dir)), [pathToBytes(assumeBytePath(base))]], {
					timeoutMs: CALL_TIMEOUT_MS,
				})
				.catch((error: unknown) => {
					// A parent directory is unreadable, and is itself listed as pending.
					if (backing.unresponsive) throw error;
					return null;
				});
			if (found !== null && found.length > 0) split.push(file);
		}
		return split;
	}

	async open(set: ServerSet): Promise<SingleBricks> {
		const {addressOf, runDirectory, logDirectory, staging, tls} = this.#options;
		const reachable = await this.#options.reachable(set);
		return openSingleBricks({
			set,
			servers: set.servers.filter(({uuid}) => reachable.has(uuid)),
			volfileOf: server => singleBrickVolfile({set, addressOf, tls}, server),
			runDirectory,
			logFile: path.join(logDirectory, 'repair.log'),
			staging,
		});
	}
}
