/**
 * The interfaces through which heal/ uses the rest of the daemon. src/daemon/compose.ts wires them to gluster/,
 * discovery/, cluster/api/ and overlay/.
 */
import {type Backing} from '../system/backing/backing.ts';
import {type MirrorState} from '../store/mirror/mirror.ts';
import {type SetChange} from '../membership/change.ts';
import {type Generation, type NodeUuid, type SetId} from '../membership/ids.ts';
import {type LinksReply, type LinksRequest} from '../membership/links.ts';
import {type ReplicaRequest, type ReplicaStatus, type SyncRecord} from '../membership/replica-status.ts';
import {type Server, type ServerSet} from '../membership/server-set.ts';
import {type VoteResponse, type VoteRequest} from '../membership/vote.ts';
import {type MetadataStore} from './metadata.ts';

/** One private mount of the backing filesystem. */
export interface GenerationMount {
	readonly generation: Generation;
	/** The server set that was mounted. Undefined for a local directory, which has no servers. */
	readonly set: ServerSet | undefined;
	readonly path: string;
	/** Number of the FUSE connection expected at `path`; undefined for a local directory. */
	readonly connection?: number;
	/** Process ID of the GlusterFS client that serves the mount. */
	readonly clientPid?: number;
	/** The address at which the client connects to each server. */
	readonly addresses?: ReadonlyMap<NodeUuid, string>;
	/** A separate queue for probes, so that they never wait behind a write. */
	readonly probeStore: MetadataStore;
	readonly store: MetadataStore;
	/** Returns a separate `Backing` per consumer, so that none waits behind another. Valid until `end`. */
	backingFor(
		user:
			| 'grants'
			| 'history'
			| 'history-reader'
			| 'journal'
			| 'lease'
			| 'migration'
			| 'quarantine'
			| 'repair'
			| 'barrier'
			| 'transaction'
			| 'watch',
	): Backing;
	/**
	 * Lists the servers whose bricks the client is connected to. Rejects if the mount does not respond.
	 * @param skipsRoot Saves the lookup of the root on every brick. The call then succeeds even without quorum.
	 */
	up(skipsRoot?: boolean): Promise<ReadonlySet<NodeUuid>>;
	/** Lists the servers whose bricks accept a connection. Never rejects. */
	reachable(): Promise<ReadonlySet<NodeUuid>>;
	/** Lists the client's connected sockets, by inode number. Absent without a client. */
	listSockets?(): readonly number[];
	/** As `abortConnects`. Absent without a client. */
	abortConnects?(includesHandshakes: boolean): void;
	/** Whether the client process is running and still mounted. */
	alive(): Promise<boolean>;
	/** As `BackingPool.longestRunningMs`. Absent without a client. */
	longestRunningMs?(): number;
	/** As `ClientLog.hasDentryCycle`. Absent without a client. */
	hasDentryCycle?(): boolean;
	/** Stops the client at once, as if it had crashed. `end` is still required. Never rejects. Absent without a client. */
	kill?(): Promise<void>;
	/** Unmounts, lazily if necessary, and stops the client. Never rejects, and finishes within seconds. */
	end(): Promise<void>;
}

export interface MountPort {
	/**
	 * Mounts a new generation alongside any existing ones.
	 * @throws HekafsError HEKAFS_MOUNT_FAILED.
	 */
	mount(set: ServerSet): Promise<GenerationMount>;
}

export type SelfHealKind = 'full' | 'partial';

/** A brick's pending counters at one moment. */
export interface BlameSnapshot {
	/** Removes the counters for these servers that have not changed since, and returns their number. */
	drop(servers: readonly NodeUuid[]): Promise<number>;
}

/** This node's brick and its self-heal daemon. */
export interface BrickPort {
	/** Port of this node's brick. */
	readonly port: number;
	/** Throws as `prepare` would if the disk for new bricks is unsuitable. */
	checkDisk(): Promise<void>;
	/** Creates an empty brick directory for joining `set`, archiving any existing one. Returns its path. */
	prepare(set: ServerSet): Promise<string>;
	/** Throws as `start` would unless the directory is a writable brick of the set's filesystem. */
	checkDirectory(set: ServerSet, directory: string): Promise<void>;
	/**
	 * Starts glusterfsd on an existing directory under the server set's name. First stops a brick that exports another name.
	 */
	start(set: ServerSet, directory: string): Promise<void>;
	/** Stops glusterfsd, if it is running. */
	stop(): Promise<void>;
	/** Whether the brick is already running exactly as `start` would start it. */
	isRunning(set: ServerSet, directory: string): Promise<boolean>;
	/**
	 * Moves a brick directory to the archive of retired bricks.
	 * @returns The new path; undefined if the directory does not exist.
	 */
	archive(directory: string): Promise<string | undefined>;
	/**
	 * Starts the self-heal daemon for the servers of `set`. It heals only while all of them are up.
	 * @param under The server set whose name the bricks export. Default: `set`.
	 * @param kind `partial` if a server that may return is not in `set`; see `markOmitted`. Default: `full`.
	 */
	startSelfHeal(set: ServerSet, under?: ServerSet, kind?: SelfHealKind): Promise<void>;
	/** Heals the local brick's pending directories, parents first, as a partial self-heal daemon with these sets would. */
	healDirectories(
		directory: string,
		options: {
			readonly set: ServerSet;
			readonly under: ServerSet;
			/** The servers of `set` that lack changes; none if this one does too. */
			readonly sinks: readonly Server[];
			/** Called before each directory. Returns false to stop. */
			readonly shouldContinue: () => boolean;
		},
	): Promise<void>;
	stopSelfHeal(): Promise<void>;
	/** Returns the kind of this node's self-heal daemon; undefined if none is running. */
	findSelfHeal(): Promise<SelfHealKind | undefined>;
	/** Removes the stopped brick's pending counters for all servers outside `from`, including `joining`. */
	dropBlame(directory: string, joining: NodeUuid, from: ServerSet): Promise<void>;
	/**
	 * Records that the brick's index of pending heals may lose its entries for these servers. Must precede the start of
	 * a partial self-heal daemon on any server, and requires the brick lock.
	 */
	markOmitted(directory: string, omitted: readonly NodeUuid[]): Promise<void>;
	/** Whether no server of the set is marked as omitted. */
	isIndexComplete(directory: string, set: ServerSet): Promise<boolean>;
	/** Indexes the brick's blame for the marked servers of the set again. Reads the whole brick if there are any. */
	rebuildIndex(directory: string, set: ServerSet): Promise<void>;
	/** Removes the marks after `rebuildIndex`. Requires the brick lock. */
	unmarkOmitted(directory: string, set: ServerSet): Promise<void>;
	/** Returns those of the servers that the local brick blames for any entry. */
	findBlamed(directory: string, among: readonly NodeUuid[]): Promise<readonly NodeUuid[]>;
	snapshotBlame(directory: string, set: ServerSet): Promise<BlameSnapshot>;
	/**
	 * Lets self-heal create the symbolic links that a server has missed (GLUSTER.md G13).
	 * @param findMissing Runs `findMissing` on that server.
	 */
	unblockSymlinks(
		directory: string,
		server: NodeUuid,
		findMissing: (gfids: readonly string[]) => Promise<readonly string[]>,
	): Promise<void>;
	/** Returns those of the gfids that the local brick lacks. */
	findMissing(directory: string, gfids: readonly string[]): Promise<readonly string[]>;
	/** Returns `NO_SYNC_RECORD` if the brick has no record for this set. */
	readSyncRecord(directory: string, setId: SetId): Promise<SyncRecord>;
	writeSyncRecord(directory: string, set: ServerSet, record: SyncRecord): Promise<void>;
	/** Marks the brick of `joining` as new (`trusted.add-brick`) on the bricks of the set. */
	markNewBrick(set: ServerSet, joining: NodeUuid): Promise<void>;
	/** Whether this node can connect to the brick of another server. */
	canReach(server: Server): Promise<boolean>;
	/** Whether the local brick has the mark that `markNewBrick` sets. */
	isMarked(directory: string, joining: NodeUuid): Promise<boolean>;
	/**
	 * Counts the entries for which the local brick blames one of these servers: acknowledged writes that the server
	 * lacks.
	 */
	countBlame(directory: string, among: readonly NodeUuid[]): Promise<number>;
	/** Whether the brick's heal index is empty, so that it adds nothing to `countHeals`. False if unknown. */
	isIndexEmpty(directory: string): Promise<boolean>;
	/** Whether the brick's index lists a file for which it may blame another brick. Cheap, even for a long index. */
	hasPendingHeals(directory: string): Promise<boolean>;
	/** Whether the brick has dirty entries, whose interrupted changes may have reached only some servers. */
	hasDirtyEntries(directory: string): Promise<boolean>;
	/** Removes the links that heals have left outside the brick's tree. Returns whether its link counts are right now. */
	removeHiddenLinks(directory: string, filesystemId: string, isHealed?: boolean): Promise<boolean>;
	/** Counts pending heals and entries in split brain. */
	countHeals(set: ServerSet): Promise<HealSummary>;
}

/** Fills a joining server's brick with a copy of another brick (ADR-0094). Without a copy, self-heal fills it. */
export interface SeedPort {
	/** Whether `copy` has left a copy that `finish` can complete. */
	readonly hasCopy: boolean;
	/**
	 * Copies the brick of a server of `set` while clients write, or updates an earlier copy. Never rejects: failures are
	 * reported as progress.
	 */
	copy(
		set: ServerSet,
		progress: (text: string, done?: number, total?: number) => void,
		signal?: AbortSignal,
	): Promise<void>;
	/**
	 * Applies the last changes to the copy, and puts it in place of the directory from `BrickPort.prepare`. The old
	 * servers must be fenced for `set`, and healed.
	 * @param pausedMs How long writers have been waiting.
	 * @param commit Called once the copy is complete, with the function that puts it in place.
	 * @returns False if the directory is still empty, because there is no copy or it could not be completed in time.
	 */
	finish(
		set: ServerSet,
		pausedMs: number,
		commit: (install: () => Promise<void>) => Promise<void>,
	): Promise<boolean>;
	/** Removes the temporary files, including a copy that was not put in place. Never rejects. */
	discard(): Promise<void>;
}

export interface HealSummary {
	readonly pending: number;
	readonly splitBrain: number;
	/** The number of bricks that could not be queried. */
	readonly unreachable: number;
}

/** The part of the overlay that the controller drives. */
export interface OverlayControl {
	/**
	 * Switches the overlay to a new generation.
	 * @param heldFrom The generation whose locks were checked before the server set change, if any.
	 */
	switchTo(
		generation: number,
		root: Pick<GenerationMount, 'path' | 'connection' | 'clientPid'>,
		heldFrom: number | undefined,
	): Promise<void>;
	/** Whether clients on this node may be holding locks. */
	hasLocks(): boolean;
	/** Milliseconds since the last request to this node's filesystem. */
	idleForMs(): number;
	/** For how many ms the oldest request to this node's filesystem has been running. */
	longestRunningMs(): number;
	/**
	 * Notifies the local holders of lost locks.
	 * @returns Whether the state of every lock is known.
	 */
	checkLocks(): Promise<boolean>;
	/**
	 * Reclaims this node's locks on bricks that have lost them.
	 * @returns Whether all bricks now hold them.
	 */
	reclaimLocks(): Promise<boolean>;
	/** Starts the next generation's thread ahead of a change of the server set. Resolves when the thread is ready. */
	prepareGeneration(): Promise<void>;
	/** Starts the next generation's thread while writers wait for it (`wanted`), and stops it otherwise. */
	expect(wanted: boolean): void;
	/** Serves reads from the mirror, if there is one for this filesystem. Idempotent. */
	serveMirror(): void;
	/** Serves reads from the current generation. Idempotent. */
	serveMount(): void;
	/**
	 * Milliseconds since a write last succeeded through the mount while reads came from the mirror, which switched reads
	 * back; undefined if never.
	 */
	mountRespondedMsAgo(): number | undefined;
	mirrorState(): MirrorState;
}

/** Requests to other nodes' hekafsd, over mutual TLS. */
export interface PeerPort {
	/** Sends a notification. Rejects with HEKAFS_PEER_UNREACHABLE or with the peer's error. */
	post(peer: NodeUuid, request: PeerRequest): Promise<PeerResult>;
	/** Sends a request about a server set change to a server of the old set. Rejects as `post` does. */
	request(
		peer: NodeUuid,
		change: SetChange,
		command: Exclude<ChangeCommand, BlameCommand>,
	): Promise<VoteResponse>;
	/** Requests the number of entries for which a server's brick blames one of `among`. Rejects as `post` does. */
	countBlame(peer: NodeUuid, change: SetChange, among: readonly NodeUuid[]): Promise<number>;
	/** Polls a server, with a short timeout and without retries. Rejects as `post` does. */
	replica(peer: NodeUuid, request: ReplicaRequest): Promise<ReplicaStatus>;
	/** Asks a server which of some bricks it uses. Otherwise like `replica`. */
	links(peer: NodeUuid, request: LinksRequest): Promise<LinksReply>;
}

export interface PeerRequest {
	readonly kind: 'announce' | 'switching' | 'adopt' | 'locks';
	readonly set: ServerSet;
	/** With `locks`: the config server also checks all other nodes. */
	readonly forAll?: true;
	/** With `announce`: an idle node may defer its switchover by this long. */
	readonly turnMs?: number | undefined;
}

/**
 * The response to a `PeerRequest`. `defers` means that the node has closed its gate and switches over without further
 * requests.
 */
export type PeerResult = Readonly<Partial<Record<'defers', true>>>;

/** How a server runs its brick behind the fence. */
export type ServeCommand =
	/** Start the brick under the name of the new set, without a self-heal daemon. */
	| {readonly kind: 'start'}
	/** Heal the servers of the old set under the new set's name. `isDead` excludes the leaving server. */
	| {readonly kind: 'heal'; readonly isDead?: boolean | undefined};

/** What a server can be requested to do for a server set change: vote, or run a step of a change that it has recorded. */
export type ChangeCommand =
	| VoteRequest
	| ServeCommand
	/** Confirm that the joining server's brick is reachable and, unless it is a complete copy, marked; or fail. */
	| {readonly kind: 'marked'; readonly isSeeded?: boolean | undefined}
	| BlameCommand;

/** A request about a server set change, as the server receives it. */
export interface ChangeRequest {
	readonly change: SetChange;
	readonly question: ChangeCommand;
	readonly reason: string;
	readonly from?: NodeUuid | undefined;
}

/** Count the entries for which the brick blames one of these servers. */
export interface BlameCommand {
	readonly kind: 'blames';
	readonly among: readonly NodeUuid[];
}

/** A server's response to a `ChangeCommand`. */
export type ChangeResponse = VoteResponse | {readonly kind: 'blames'; readonly entries: number};
