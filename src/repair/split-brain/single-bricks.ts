/** Mounts each brick of a server set on its own, to find replicas in split brain, quarantine the losers and repair them. */
import path from 'node:path';
import {runInBacking} from '../../system/backing/backing.ts';
import {getErrorCode, HekafsError} from '../../system/errors.ts';
import {mountTemporarily, type TemporaryMount} from '../../gluster/client-mount.ts';
import {CHANGELOG_OFFSETS} from '../../gluster/brick-tree.ts';
import {listHeals} from '../../gluster/self-heal.ts';
import {clientName, countingVolfile, singleBrickVolfile} from '../../gluster/volfile.ts';
import {bindJournalFiles} from '../../store/journal/journal.ts';
import {type GlusterPorts} from '../../heal/gluster-ports.ts';
import {type GenerationMount} from '../../heal/ports.ts';
import {INTERNAL_METADATA} from '../../heal/metadata.ts';
import {readJournals} from '../../store/journal/tailer.ts';
import {escapePath} from '../../system/util/display-path.ts';
import {FormerNames} from '../../store/journal/rename-tracking.ts';
import {formatVector, type VersionVector} from '../../store/journal/vector.ts';
import {ReplicaVersions, type ReplicaMatchMode} from '../../store/journal/versions.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type Server, type ServerSet} from '../../membership/server-set.ts';
import {
	type BytePath,
	getBaseName,
	getParentPath,
	joinPath,
	pathToBytes,
	toBytePath,
} from '../../system/util/byte-path.ts';
import {S_IFDIR, S_IFLNK, S_IFMT, S_IFREG} from '../../system/posix/statx.ts';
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
import {type ChangelogStep, isDirectory, makeServerNamer, parseBlame, type Replica} from './split-brain.ts';

const CALL_TIMEOUT_MS = 10_000;
/** For reading a large file, or removing a directory with all its content. */
const LONG_TIMEOUT_MS = 60_000;
const CONNECT_SCHEDULE = {intervalMs: 50, timeoutMs: 5000};
const FILE_TYPES: Partial<Record<number, 'file' | 'directory' | 'symlink'>> = {
	[S_IFREG]: 'file',
	[S_IFDIR]: 'directory',
	[S_IFLNK]: 'symlink',
};

interface Brick extends TemporaryMount {
	readonly server: Server;
}

const getChangelogXattr = (server: NodeUuid): string => `trusted.afr.${clientName(server)}`;

class MountedBricks implements SingleBricks {
	readonly #set: ServerSet;
	readonly #staging: QuarantineStaging;
	readonly #bricks: readonly Brick[];
	readonly #states = new Map<Replica, ReplicaState>();

	constructor(set: ServerSet, staging: QuarantineStaging, bricks: readonly Brick[]) {
		this.#set = set;
		this.#staging = staging;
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
		const {servers} = this.#set;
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

	async quarantine(loser: LosingReplica): Promise<void> {
		const {path: file, resolution, replica, version, winnerVersion, needsReview} = loser;
		const {kind, winner, why} = resolution;
		const isRecursive = isDirectory(replica) && kind !== 'metadata';
		const formatVersion = (vector: VersionVector | undefined) =>
			vector === undefined ? null : formatVector(vector);
		const server = (uuid: NodeUuid) => ({uuid, address: makeServerNamer(this.#set)(uuid)});
		const state = this.#states.get(replica)!;
		await this.#staging.stage(
			{root: this.#getBrick(replica.server).directory, path: file, isRecursive},
			{
				path: escapePath(pathToBytes(file)),
				pathBytes: pathToBytes(file).toString('base64'),
				kind,
				lost: server(replica.server),
				kept: server(winner.server),
				why,
				versions: {lost: formatVersion(version), kept: formatVersion(winnerVersion)},
				type: FILE_TYPES[replica.mode & S_IFMT] ?? 'other',
				mode: replica.mode & 0o7777,
				uid: state.uid,
				gid: state.gid,
				modified: new Date(replica.mtimeMs).toISOString(),
				size: isDirectory(replica) ? 0 : state.size,
				needsReview,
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
		await Promise.all(this.#bricks.map(async brick => brick[Symbol.asyncDispose]()));
	}

	#getBrick(server: NodeUuid): Brick {
		const brick = this.#bricks.find(each => each.server.uuid === server);
		if (brick === undefined) throw new Error(`BUG: no brick of ${server} is mounted`);
		return brick;
	}
}

export interface GlusterRepairOptions {
	readonly runDirectory: string;
	readonly logDirectory: string;
	readonly staging: QuarantineStaging;
	/** Returns this node's brick directory, if it has one. */
	readonly getBrickDirectory: () => string | undefined;
	readonly gluster: Pick<GlusterPorts, 'reachable' | 'reachedAddressOf' | 'tls'>;
}

/** Implements `RepairPort` with glfsheal and one mount per brick. */
export class GlusterRepair implements RepairPort {
	readonly #options: GlusterRepairOptions;

	constructor(options: GlusterRepairOptions) {
		this.#options = options;
	}

	async listUnhealed(set: ServerSet): Promise<readonly BytePath[]> {
		const {gluster, runDirectory} = this.#options;
		const only = await gluster.reachable(set);
		if (only.size < 2) return [];
		const volfile = countingVolfile({set, addressOf: gluster.reachedAddressOf, only, tls: gluster.tls});
		return listHeals({volfile, tmpDirectory: runDirectory}, this.#options.getBrickDirectory());
	}

	async lookUp(mount: GenerationMount, paths: readonly BytePath[]): Promise<readonly BytePath[]> {
		if (mount.connection === undefined) return [];
		const backing = mount.backingFor('repair');
		const split: BytePath[] = [];
		for (const file of paths.filter(each => each !== '')) {
			const found = await backing
				.call('lookUp', [pathToBytes(getParentPath(file)), [pathToBytes(getBaseName(file))]], {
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

	/**
	 * If one brick fails, the others are unmounted again.
	 * @throws HekafsError HEKAFS_MOUNT_FAILED, HEKAFS_MOUNT_LOST or HEKAFS_PEER_UNREACHABLE.
	 */
	async open(set: ServerSet): Promise<SingleBricks> {
		const {gluster, runDirectory, logDirectory, staging} = this.#options;
		const reachable = await gluster.reachable(set);
		if (reachable.size === 0)
			throw new HekafsError('HEKAFS_PEER_UNREACHABLE', 'no config server is reachable');
		const mountBrick = async (server: Server): Promise<Brick> => ({
			server,
			...(await mountTemporarily({
				volfile: singleBrickVolfile({set, addressOf: gluster.reachedAddressOf, tls: gluster.tls}, server),
				directory: path.join(runDirectory, 'single', server.uuid),
				runDirectory,
				name: `single-${server.uuid}`,
				logFile: path.join(logDirectory, 'repair.log'),
				// A lookup can return the times of a replaced file (GLUSTER.md G40). tar would take them for a concurrent change.
				cacheTimeoutS: 0,
			})),
		});
		const opened = await Promise.allSettled(
			set.servers.filter(({uuid}) => reachable.has(uuid)).map(mountBrick),
		);
		const bricks = opened.flatMap(result => (result.status === 'fulfilled' ? [result.value] : []));
		const mounted = new MountedBricks(set, staging, bricks);
		try {
			for (const result of opened) if (result.status === 'rejected') throw result.reason;
			// A new client has yet to connect to its brick.
			for (const {backing} of bricks)
				await retry(
					async () => backing.call('stat', [''], {timeoutMs: CALL_TIMEOUT_MS}),
					error => getErrorCode(error) === 'HEKAFS_MOUNT_LOST',
					CONNECT_SCHEDULE,
				);
			return mounted;
		} catch (error) {
			await mounted[Symbol.asyncDispose]();
			throw error;
		}
	}
}
