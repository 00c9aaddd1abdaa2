/** Mounts each brick of a set on its own, to find replicas in split brain, quarantine the losers and repair them. */
import path from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {type Backing, entriesOf, openBacking, runInBacking} from '../backing/backing.ts';
import {errorCodeOf, HekafsError} from '../errors.ts';
import {type ClientMount, mountGeneration} from '../gluster/client-mount.ts';
import {listHeals} from '../gluster/self-heal.ts';
import {clientName, countingVolfile, singleVolfile} from '../gluster/volfile.ts';
import {type TlsFiles} from '../keys/key-store.ts';
import {filesOf} from '../journal/journal.ts';
import {type GenerationMount} from '../heal/ports.ts';
import {MACHINERY} from '../heal/metadata.ts';
import {readJournals} from '../journal/follower.ts';
import {pathText} from '../journal/log.ts';
import {FormerNames} from '../journal/rename-tracking.ts';
import {formatVector, type VersionVector} from '../journal/vector.ts';
import {CopyVersions, type KnownBy} from '../journal/versions.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type Server, type ServerSet} from '../membership/server-set.ts';
import {
	listInodes,
	readReplica,
	removeReplica,
	replaceReplica,
	type ReplicaState,
	setChangelogCounter,
} from './brick-files.ts';
import {type Staging} from './quarantine.ts';
import {type Loser, type RepairPort, type SingleBricks, type CopyHistories} from './split-brain-repair.ts';
import {
	type ChangelogStep,
	isDirectory,
	namesIn,
	parseBlame,
	PLACES,
	type ServerCopy,
} from './split-brain.ts';

const LOOK_TIMEOUT_MS = 10_000;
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
	readonly staging: Staging;
}

interface Brick {
	readonly server: Server;
	readonly mount: ClientMount;
	readonly backing: Backing;
}

const bytesOf = (latin1: string): Buffer => Buffer.from(latin1, 'latin1');
const changelogOf = (server: NodeUuid): string => `trusted.afr.${clientName(server)}`;

/** Waits for a newly started client to connect to its brick. */
const untilConnected = async (backing: Backing): Promise<void> => {
	const deadline = performance.now() + CONNECT_LIMIT_MS;
	for (;;) {
		try {
			await backing.call('stat', [''], {timeoutMs: LOOK_TIMEOUT_MS});
			return;
		} catch (error) {
			if (errorCodeOf(error) !== 'HEKAFS_MOUNT_LOST' || performance.now() > deadline) throw error;
		}
		await delay(POLL_MS);
	}
};

const openBrick = async (o: SingleBricksOptions, server: Server): Promise<Brick> => {
	const mount = await mountGeneration({
		volfile: o.volfileOf(server),
		directory: path.join(o.runDirectory, 'single', server.uuid),
		runDirectory: o.runDirectory,
		name: `single-${server.uuid}`,
		logFile: o.logFile,
	});
	return {server, mount, backing: openBacking({root: mount.directory, connection: mount.connection})};
};

const closeBrick = async ({mount, backing}: Brick): Promise<void> => {
	if (backing.silent) mount.abort();
	await backing[Symbol.asyncDispose]();
	await mount.unmount();
};

const typeOf = ({mode}: ServerCopy): 'file' | 'directory' | 'symlink' | 'other' => {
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
	readonly #o: SingleBricksOptions;
	readonly #bricks: readonly Brick[];
	readonly #states = new Map<ServerCopy, ReplicaState>();

	constructor(options: SingleBricksOptions, bricks: readonly Brick[]) {
		this.#o = options;
		this.#bricks = bricks;
	}

	get servers(): readonly NodeUuid[] {
		return this.#bricks.map(({server}) => server.uuid);
	}

	async lock(): Promise<boolean> {
		for (const {backing} of this.#bricks) {
			// The lock file was created at bootstrap. Creating it here would give each server a different file.
			const there = await backing.call('stat', [MACHINERY.lock], {timeoutMs: LOOK_TIMEOUT_MS});
			if (there !== null && !(await backing.call('tryLock', [MACHINERY.lock], {timeoutMs: LOOK_TIMEOUT_MS})))
				return false;
		}
		return true;
	}

	async copies(file: string): Promise<readonly ServerCopy[]> {
		const {servers} = this.#o.set;
		const names = servers.map(({uuid}) => changelogOf(uuid));
		const found: ServerCopy[] = [];
		for (const {server, backing} of this.#bricks) {
			const copy = await runInBacking(backing, async root => readReplica(root, bytesOf(file), names), {
				timeoutMs: LONG_TIMEOUT_MS,
			});
			if (copy === null) continue;
			const blames = new Map(servers.map(({uuid}, i) => [uuid, parseBlame(copy.changelogs[i] ?? null)]));
			const {ino, mode, content, attributes, mtimeSec, mtimeNsec} = copy;
			const mtimeMs = mtimeSec * 1000 + mtimeNsec / 1e6;
			const one = {server: server.uuid, ino, mode, mtimeMs, content, attributes, blames};
			this.#states.set(one, copy);
			found.push(one);
		}
		return found;
	}

	async contradictions(directory: string): Promise<readonly string[]> {
		const first = new Map<string, string>();
		const differing = new Set<string>();
		for (const {backing} of this.#bricks) {
			const files = await runInBacking(backing, async root => listInodes(root, bytesOf(directory)), {
				timeoutMs: LONG_TIMEOUT_MS,
			});
			for (const {name, ino} of files ?? []) {
				const text = name.toString('latin1');
				if ((first.get(text) ?? ino) !== ino) differing.add(text);
				else first.set(text, ino);
			}
		}
		return [...differing].map(name => (directory === '' ? name : `${directory}/${name}`));
	}

	/** Reads the journals on every brick, since any one brick may be out of date. */
	async told(
		found: ReadonlyArray<{readonly copy: ServerCopy; readonly by: KnownBy}>,
	): Promise<CopyHistories> {
		const wanted = new Map(found.map(({copy, by}) => [copy, {state: this.#states.get(copy)!, by}] as const));
		const versions = new CopyVersions(wanted);
		const names = new FormerNames(found.map(({copy}) => copy.ino));
		const formerName = ({ino}: ServerCopy, file: string) => names.of(ino, file);
		if (wanted.size === 0) return {versions: new Map(), formerName};
		for (const {backing} of this.#bricks) {
			const reading = readJournals(filesOf(backing), (node, entries) => {
				versions.read(node, entries);
				names.read(entries);
			});
			// An unreadable journal, perhaps itself in split brain, only leaves some versions unknown.
			await reading.catch(() => undefined);
		}
		const known = [...wanted.keys()].flatMap(copy => {
			const version = versions.of(copy);
			return version === undefined ? [] : [[copy, version] as const];
		});
		return {versions: new Map(known), formerName};
	}

	async keep({path: file, resolution, copy, version, winnerVersion}: Loser): Promise<void> {
		const {set, staging} = this.#o;
		const {kind, winner, why} = resolution;
		const brick = this.#brickOf(copy.server);
		const whole = isDirectory(copy) && kind !== 'metadata';
		const members = whole ? await this.#membersOf(brick, file) : [file];
		const lineOf = (vector: VersionVector | undefined) =>
			vector === undefined ? null : formatVector(vector);
		const server = (uuid: NodeUuid) => ({uuid, address: namesIn(set)(uuid)});
		const state = this.#states.get(copy)!;
		await staging.keep(
			brick.mount.directory,
			members,
			{
				path: pathText(bytesOf(file)),
				pathBytes: bytesOf(file).toString('base64'),
				kind,
				lost: server(copy.server),
				kept: server(winner.server),
				why,
				versions: {lost: lineOf(version), kept: lineOf(winnerVersion)},
				type: typeOf(copy),
				mode: copy.mode & 0o7777,
				uid: state.uid,
				gid: state.gid,
				modified: new Date(copy.mtimeMs).toISOString(),
				size: isDirectory(copy) ? 0 : state.size,
			},
			AbortSignal.timeout(LONG_TIMEOUT_MS),
		);
	}

	async setChangelog(file: string, ino: string, {on, blamed, part, count}: ChangelogStep): Promise<void> {
		const target = {path: bytesOf(file), ino};
		await runInBacking(
			this.#brickOf(on).backing,
			async root => setChangelogCounter(root, target, changelogOf(blamed), PLACES[part], count),
			{timeoutMs: LOOK_TIMEOUT_MS},
		);
	}

	async remove(file: string, copy: ServerCopy): Promise<void> {
		const {backing} = this.#brickOf(copy.server);
		const target = {path: bytesOf(file), ino: copy.ino};
		await runInBacking(backing, async root => removeReplica(root, target), {timeoutMs: LONG_TIMEOUT_MS});
	}

	async replace(file: string, copy: ServerCopy, by: string): Promise<void> {
		const {backing} = this.#brickOf(copy.server);
		const target = {path: bytesOf(file), ino: copy.ino};
		await runInBacking(backing, async root => replaceReplica(root, target, bytesOf(by)), {
			timeoutMs: LOOK_TIMEOUT_MS,
		});
	}

	async [Symbol.asyncDispose](): Promise<void> {
		await Promise.all(this.#bricks.map(closeBrick));
	}

	#brickOf(server: NodeUuid): Brick {
		const brick = this.#bricks.find(each => each.server.uuid === server);
		if (brick === undefined) throw new Error(`BUG: no brick of ${server} is mounted`);
		return brick;
	}

	/** Lists a directory and everything below it, parents first. */
	async #membersOf(brick: Brick, directory: string): Promise<readonly string[]> {
		const members = [directory];
		const directories = [directory];
		for (let at = directories.pop(); at !== undefined; at = directories.pop()) {
			const entries = await entriesOf(brick.backing, bytesOf(at), {timeoutMs: LONG_TIMEOUT_MS});
			for (const {name, isDirectory: more} of entries ?? []) {
				const member = `${at}/${Buffer.from(name).toString('latin1')}`;
				members.push(member);
				if (more) directories.push(member);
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
		for (const {backing} of bricks) await untilConnected(backing);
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
	readonly staging: Staging;
	/** Returns the address at which this node reaches a server. */
	readonly addressOf: (server: Server) => string;
	/** Returns the servers whose bricks currently accept connections. */
	readonly reachable: (set: ServerSet) => Promise<ReadonlySet<NodeUuid>>;
	readonly tls: TlsFiles;
}

/** Implements `RepairPort` with glfsheal and one mount per brick. */
export class GlusterRepair implements RepairPort {
	readonly #o: GlusterRepairOptions;

	constructor(options: GlusterRepairOptions) {
		this.#o = options;
	}

	async unhealed(set: ServerSet): Promise<readonly string[]> {
		const {addressOf, runDirectory, tls} = this.#o;
		const only: ReadonlySet<NodeUuid> = await this.#o.reachable(set);
		if (only.size < 2) return [];
		return listHeals({volfile: countingVolfile({set, addressOf, only, tls}), tmpDirectory: runDirectory});
	}

	async lookUp(mount: GenerationMount, paths: readonly string[]): Promise<readonly string[]> {
		if (mount.connection === undefined) return [];
		const backing = mount.backingOf('repair');
		const split: string[] = [];
		for (const file of paths.filter(each => each !== '')) {
			const {dir, base} = path.parse(file);
			const found = await backing
				.call('lookUp', [bytesOf(dir), [bytesOf(base)]], {timeoutMs: LOOK_TIMEOUT_MS})
				.catch((error: unknown) => {
					// A parent directory is unreadable, and is itself listed as pending.
					if (backing.silent) throw error;
					return null;
				});
			if (found !== null && found.length > 0) split.push(file);
		}
		return split;
	}

	async open(set: ServerSet): Promise<SingleBricks> {
		const {addressOf, runDirectory, logDirectory, staging, tls} = this.#o;
		const reachable = await this.#o.reachable(set);
		return openSingleBricks({
			set,
			servers: set.servers.filter(({uuid}) => reachable.has(uuid)),
			volfileOf: server => singleVolfile({set, addressOf, tls}, server),
			runDirectory,
			logFile: path.join(logDirectory, 'repair.log'),
			staging,
		});
	}
}
