/**
 * In-memory bricks and a client that replicates as GlusterFS does (docs/design/GLUSTER.md): it matches the export name,
 * applies quorum with a tie-breaker, and blames only servers of the set that missed a write.
 */
import {type NodeUuid, type SetId} from '../../src/membership/ids.ts';
import {type SyncRecord} from '../../src/membership/replica-status.ts';
import {type ServerSet} from '../../src/membership/server-set.ts';

export type Entry =
	| {readonly kind: 'dir'}
	| {readonly kind: 'file'; readonly data: string}
	| {readonly kind: 'symlink'; readonly target: string};

/** A brick directory, which survives every crash. */
export class BrickDisk {
	readonly entries = new Map<string, Entry>();
	/** The counter of each path that a server has missed, according to this brick: `trusted.afr.cfs-<uuid>`. */
	readonly blame = new Map<NodeUuid, Map<string, number>>();
	/** The blamed paths that a partial self-heal daemon has dropped from the index (src/gluster/heal-index.ts). */
	readonly unindexed = new Set<string>();
	readonly omitted = new Set<NodeUuid>();
	syncRecord: {readonly setId: SetId; readonly record: SyncRecord} | undefined;

	/** Lists the paths that blame a server and are in the index. */
	listIndexed(server: NodeUuid): string[] {
		return [...(this.blame.get(server)?.keys() ?? [])].filter(path => !this.unindexed.has(path));
	}

	blames(server: NodeUuid, path: string): boolean {
		return this.blame.get(server)?.has(path) ?? false;
	}

	addBlame(server: NodeUuid, path: string): void {
		const counters = this.blame.get(server) ?? new Map<string, number>();
		this.blame.set(server, counters.set(path, (counters.get(path) ?? 0) + 1));
		this.unindexed.delete(path);
	}

	put(path: string, entry: Entry | undefined): void {
		if (entry === undefined) this.entries.delete(path);
		else this.entries.set(path, entry);
	}
}

/** A running glusterfsd. */
export interface BrickProcess {
	/** The export name. */
	readonly name: string;
	readonly directory: string;
	readonly disk: BrickDisk;
	readonly startedAtMs: number;
	/** Maps a path to the mount that holds its lock. Locks are lost with the process. */
	readonly locks: Map<string, object>;
}

export interface ReplicaOptions {
	readonly set: ServerSet;
	/** The export name that the client requests. */
	readonly name: string;
	/** The client's own node, whose brick is preferred for reads. */
	readonly local: NodeUuid;
	/** Returns a server's brick if it is running and reachable. */
	readonly brickOf: (server: NodeUuid) => BrickProcess | undefined;
	readonly now: () => number;
}

/** Time that an existing client needs to reconnect to a restarted brick. */
const RECONNECT_MS = 800;

export class NotConnected extends Error {
	readonly errno = 'ENOTCONN';
}

export interface ConnectedBrick {
	readonly uuid: NodeUuid;
	readonly brick: BrickProcess;
}

/** A model of the AFR client. Operations throw NotConnected without quorum or in split brain. */
export class ReplicaClient {
	readonly #options: ReplicaOptions;
	readonly #sinceMs: number;

	constructor(options: ReplicaOptions) {
		this.#options = options;
		this.#sinceMs = options.now();
	}

	/** Returns the connected bricks, in the order of the set. */
	connectedBricks(): readonly ConnectedBrick[] {
		const {set, name, brickOf, now} = this.#options;
		// A loop, because `flatMap` took a tenth of the time of a simulation.
		const connected: ConnectedBrick[] = [];
		for (const {uuid} of set.servers) {
			const brick = brickOf(uuid);
			if (brick?.name !== name) continue;
			if (brick.startedAtMs <= this.#sinceMs || now() - brick.startedAtMs >= RECONNECT_MS)
				connected.push({uuid, brick});
		}
		return connected;
	}

	/** AFR's `quorum-type auto`: more than half of the bricks, or exactly half including the first. */
	hasQuorum(connectedBricks = this.connectedBricks()): boolean {
		const {set} = this.#options;
		const total = set.servers.length;
		return (
			connectedBricks.length * 2 > total ||
			(connectedBricks.length * 2 === total && connectedBricks.some(l => l.uuid === set.servers[0]!.uuid))
		);
	}

	read(path: string): Entry | undefined {
		return this.#source(path, this.#quorum()).brick.disk.entries.get(path);
	}

	/** Lists a directory; undefined if it does not exist. */
	list(directory: string): readonly string[] | undefined {
		const connectedBricks = this.#quorum();
		if (directory !== '' && this.read(directory)?.kind !== 'dir') return undefined;
		const prefix = directory === '' ? '' : `${directory}/`;
		const names = new Set<string>();
		for (const {brick} of connectedBricks) {
			for (const path of brick.disk.entries.keys()) {
				if (!path.startsWith(prefix) || path.includes('/', prefix.length)) continue;
				const name = path.slice(prefix.length);
				if (!names.has(name) && this.#source(path, connectedBricks).brick.disk.entries.has(path))
					names.add(name);
			}
		}
		return [...names];
	}

	/** Returns every path below a directory that exists on any connected brick. */
	below(directory: string): readonly string[] {
		const paths = new Set<string>();
		for (const {brick} of this.#quorum())
			for (const path of brick.disk.entries.keys()) if (path.startsWith(`${directory}/`)) paths.add(path);
		return [...paths];
	}

	/** Writes to all connected bricks, and blames the other servers of the set. An undefined entry deletes the path. */
	write(path: string, entry: Entry | undefined): void {
		const connectedBricks = this.#quorum();
		this.#source(path, connectedBricks);
		const missing = this.#options.set.servers.filter(
			server => !connectedBricks.some(l => l.uuid === server.uuid),
		);
		for (const {brick} of connectedBricks) {
			// The lookup of the path creates its parent directories on a new brick that is not healed yet.
			for (let end = path.indexOf('/'); end > 0 && entry !== undefined; end = path.indexOf('/', end + 1))
				brick.disk.put(path.slice(0, end), {kind: 'dir'});
			brick.disk.put(path, entry);
			for (const {uuid} of missing) brick.disk.addBlame(uuid, path);
		}
	}

	/** @returns False if another mount holds the lock on any brick. */
	tryLock(path: string, holder: object): boolean {
		const connectedBricks = this.#quorum();
		if (this.read(path) === undefined) this.write(path, {kind: 'file', data: ''});
		if (connectedBricks.some(({brick}) => (brick.locks.get(path) ?? holder) !== holder)) return false;
		for (const {brick} of connectedBricks) brick.locks.set(path, holder);
		return true;
	}

	unlock(path: string, holder: object): boolean {
		let held = false;
		for (const {brick} of this.connectedBricks()) {
			if (brick.locks.get(path) !== holder) continue;
			brick.locks.delete(path);
			held = true;
		}
		return held;
	}

	/** Returns the bricks that no brick blames for the path. An empty result means split brain. */
	sources(path: string, connectedBricks: readonly ConnectedBrick[]): readonly ConnectedBrick[] {
		return connectedBricks.filter(
			({uuid}) => !connectedBricks.some(({brick}) => brick.disk.blames(uuid, path)),
		);
	}

	#quorum(): readonly ConnectedBrick[] {
		const connectedBricks = this.connectedBricks();
		if (!this.hasQuorum(connectedBricks)) throw new NotConnected('ENOTCONN: too few servers');
		return connectedBricks;
	}

	#source(path: string, connectedBricks: readonly ConnectedBrick[]): ConnectedBrick {
		const sources = this.sources(path, connectedBricks);
		const source = sources.find(l => l.uuid === this.#options.local) ?? sources[0];
		if (source === undefined) throw new NotConnected(`ENOTCONN: split brain of ${path}`);
		return source;
	}
}

export interface BlameCounts {
	readonly pending: number;
	readonly splitBrain: number;
	readonly unreachable: number;
}

/** Counts pending heals as glfsheal does. */
export const countBlame = (client: ReplicaClient, set: ServerSet): BlameCounts => {
	const only = new Set(set.servers.map(s => s.uuid));
	const connectedBricks = client.connectedBricks().filter(l => only.has(l.uuid));
	if (connectedBricks.length === 0) throw new NotConnected('no brick could count pending heals');
	const pending = new Set<string>();
	let entries = 0;
	for (const {brick} of connectedBricks) {
		const own = new Set<string>();
		for (const uuid of only) for (const path of brick.disk.listIndexed(uuid)) own.add(path);
		entries += own.size;
		for (const path of own) pending.add(path);
	}
	return {
		pending: entries,
		splitBrain: [...pending].filter(path => client.sources(path, connectedBricks).length === 0).length,
		unreachable: only.size - connectedBricks.length,
	};
};

/** Counts the paths for which a brick blames any of these servers. */
export const countBlamedPaths = (disk: BrickDisk, among: readonly NodeUuid[]): number =>
	new Set(among.flatMap(server => disk.listIndexed(server))).size;

/**
 * Runs one pass of a self-heal daemon: heals the entries for which the local brick blames others, but only if all
 * bricks are up. @returns The number of healed entries, at most `limit`.
 */
export const runHealPass = (client: ReplicaClient, set: ServerSet, own: BrickDisk, limit: number): number => {
	const connectedBricks = client.connectedBricks();
	if (connectedBricks.length < set.servers.length) return 0;
	let healed = 0;
	for (const sink of connectedBricks)
		for (const path of own.listIndexed(sink.uuid)) {
			const source = client.sources(path, connectedBricks)[0];
			if (source === undefined || healed >= limit) continue;
			sink.brick.disk.put(path, source.brick.disk.entries.get(path));
			for (const {brick} of connectedBricks) brick.disk.blame.get(sink.uuid)?.delete(path);
			healed++;
		}
	// Each brick drops an entry from its index once the counters of the daemon's servers are zero.
	for (const path of [...own.blame.keys()].flatMap(uuid => own.listIndexed(uuid)))
		for (const {brick} of connectedBricks)
			if (!set.servers.some(({uuid}) => brick.disk.blames(uuid, path))) brick.disk.unindexed.add(path);
	return healed;
};

/** Whether the brick blames the joining server for all of its entries. */
export const isMarked = (disk: BrickDisk, joining: NodeUuid): boolean =>
	[...disk.entries.keys()].every(path => disk.blames(joining, path));

/** Models `trusted.add-brick`: the other bricks blame the joining server for all their entries. */
export const markNew = (client: ReplicaClient, set: ServerSet, joining: NodeUuid): void => {
	const connectedBricks = client.connectedBricks();
	if (connectedBricks.length !== set.servers.length) throw new NotConnected('not all bricks can be reached');
	for (const {uuid, brick} of connectedBricks) {
		if (uuid === joining) continue;
		for (const path of brick.disk.entries.keys()) brick.disk.addBlame(joining, path);
	}
};
