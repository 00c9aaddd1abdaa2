/**
 * The interfaces through which heal/ uses the rest of the daemon; compose.ts checks that gluster/, discovery/, http/ and overlay/ implement
 * them.
 */
import {type Backing} from '../backing/backing.ts';
import {type CopiesSeen} from '../mirror/mirror.ts';
import {type SetChange} from '../membership/change.ts';
import {type Generation, type NodeUuid} from '../membership/ids.ts';
import {type Server, type ServerSet} from '../membership/server-set.ts';
import {type Answer, type Ask} from '../membership/vote.ts';
import {afterAbout} from '../util/repeat.ts';
import {type Store} from './metadata.ts';

/** The clock of heal/, passed in so that tests can control it. */
export interface Clock {
	/** Milliseconds, monotonic. */
	readonly now: () => number;
	/**
	 * Calls `action` once after that many milliseconds.
	 * @returns a function that cancels it
	 */
	readonly after: (ms: number, action: () => void) => () => void;
	/** As `after`, for what may come a little sooner or later, together with other background work. */
	readonly afterAbout: Clock['after'];
}

export const systemClock: Clock = {
	now: () => performance.now(),
	after: (ms, action) => {
		const timer = setTimeout(action, ms);
		return () => clearTimeout(timer);
	},
	afterAbout,
};

export const sleep = async (clock: Clock, ms: number): Promise<void> =>
	new Promise(resolve => {
		clock.after(ms, resolve);
	});

/** One private mount of the backing filesystem. */
export interface GenerationMount {
	readonly generation: Generation;
	/** The set it was mounted with. Undefined for a local directory, which has no servers. */
	readonly set: ServerSet | undefined;
	readonly path: string;
	/** Number of the FUSE connection that must be mounted there; undefined for a local directory. */
	readonly connection?: number;
	/** Process id of the GlusterFS client that serves it. */
	readonly clientPid?: number;
	/** For looks, which never wait behind a change. */
	readonly looking: Store;
	readonly store: Store;
	/** As `Backings.of`, until the mount ends. No user waits behind another. */
	backingOf(user: 'journal' | 'plugins' | 'quarantine' | 'repair'): Backing;
	/** The servers whose bricks the client is connected to. Rejects when the mount does not answer. */
	up(): Promise<ReadonlySet<NodeUuid>>;
	/** Servers whose bricks take a connection now; never rejects. */
	reachable(): Promise<ReadonlySet<NodeUuid>>;
	/** Whether its process still runs and the mount is still there. */
	alive(): Promise<boolean>;
	/** Unmounts (lazily if need be) and ends its processes; never rejects, ends within seconds. */
	end(): Promise<void>;
}

export interface Mounts {
	/** A new generation beside whatever is mounted. Rejects with HEKAFS_MOUNT_FAILED. */
	mount(set: ServerSet): Promise<GenerationMount>;
}

/** This node's brick and its self-heal daemon. */
export interface Bricks {
	/** Port of this node's brick. */
	readonly port: number;
	/** Makes a new, empty brick directory for joining in `set`; one that is already there is moved aside. @returns its path */
	prepare(set: ServerSet): Promise<string>;
	/** Starts glusterfsd on an existing brick directory, under the name of the set. Stops a brick with another name first. */
	start(set: ServerSet, directory: string): Promise<void>;
	stop(): Promise<void>;
	/** Whether the brick already runs as `start` would start it now. */
	running(set: ServerSet, directory: string): Promise<boolean>;
	/**
	 * Moves a brick directory aside.
	 * @returns its new path; undefined when there is no such directory
	 */
	setAside(directory: string): Promise<string | undefined>;
	/**
	 * Starts healing between the servers of `set`. The daemon heals only while all of them are up, and drops the pending heals of others.
	 * @param under the set whose name the bricks export, if not `set`
	 */
	startSelfHeal(set: ServerSet, under?: ServerSet): Promise<void>;
	stopSelfHeal(): Promise<void>;
	/** Whether a self-heal daemon runs on this node. */
	selfHealing(): Promise<boolean>;
	/** Removes from the stopped brick in this directory all blame for `joining`, whose next brick is a new one. */
	forget(directory: string, joining: NodeUuid): Promise<void>;
	/** Saves the pending heals of the brick in this directory. `start` restores them for a set that has `leaving`. */
	saveIndex(directory: string, leaving: NodeUuid): Promise<void>;
	/** Marks the brick of `joining` as new on the bricks of the set. */
	markNew(set: ServerSet, joining: NodeUuid): Promise<void>;
	/** Whether this node can connect to the brick of another server. */
	reaches(server: Server): Promise<boolean>;
	/** Whether this node's brick bears that mark. */
	isMarked(directory: string, joining: NodeUuid): Promise<boolean>;
	/** The number of entries for which this node's brick blames one of these servers: acknowledged changes that the server lacks. */
	blames(directory: string, among: readonly NodeUuid[]): Promise<number>;
	/** Whether the brick in this directory lists no file for a heal: then it adds nothing to `countHeals`. False when that is not known. */
	isIndexEmpty(directory: string): Promise<boolean>;
	/** Whether changes were cut off on the brick in this directory that may have been made on some servers only. */
	hasCutChanges(directory: string): Promise<boolean>;
	/**
	 * Counts pending heals and entries in split brain.
	 * @param only counts between these servers; otherwise in the whole set
	 * @param under as for `startSelfHeal`
	 */
	countHeals(set: ServerSet, only?: ReadonlySet<NodeUuid>, under?: ServerSet): Promise<Heals>;
}

export interface Heals {
	readonly pending: number;
	readonly splitBrain: number;
	/** Bricks that could not be asked. */
	readonly unreachable: number;
}

/** The part of the overlay that the loop controls. */
export interface OverlayControl {
	/** @param heldFrom as in the overlay's method */
	switchTo(
		generation: number,
		root: Pick<GenerationMount, 'path' | 'connection' | 'clientPid'>,
		heldFrom: number | undefined,
	): Promise<void>;
	/** Whether users of this node may hold locks. */
	hasLocks(): boolean;
	/** For how many ms nobody has asked this node's filesystem anything. */
	idleForMs(): number;
	/**
	 * Tells the holders of lost locks on this node.
	 * @returns whether it is known of each lock whether it is lost
	 */
	checkLocks(): Promise<boolean>;
	/**
	 * Takes this node's locks again on bricks that have forgotten them.
	 * @returns whether all bricks know them
	 */
	keepLocks(): Promise<boolean>;
	detach(): void;
	/** Starts the thread of the next generation, for a change of the server set that will begin soon. Resolves when it is ready. */
	makeReady(): Promise<void>;
	/** @param wanted whether writers wait for a new generation; its thread is started then, and ends otherwise */
	expect(wanted: boolean): void;
	/** Makes reads come from the newest verified copy, if there is one of this filesystem. Safe to call again. */
	serveCopy(): void;
	/** Makes reads come from the generation in use. Safe to call again. */
	serveMount(): void;
	/**
	 * How long ago, in ms, a user's change succeeded through the mount while reads came from the copy, which ended that; undefined: never.
	 */
	mountAnsweredMsAgo(): number | undefined;
	copies(): CopiesSeen;
}

/** Requests to other nodes' hekafsd, over mutual TLS. */
export interface PeerPort {
	/** Rejects with HEKAFS_PEER_UNREACHABLE or with the peer's error. */
	post(peer: NodeUuid, request: PeerRequest): Promise<PeerResult>;
	/** Asks a server of the old set about a change. Rejects as `post` does. */
	ask(peer: NodeUuid, change: SetChange, question: Exclude<Question, BlameQuestion>): Promise<Answer>;
	/** Asks a server for how many entries its brick blames one of these servers. Rejects as `post` does. */
	blames(peer: NodeUuid, change: SetChange, among: readonly NodeUuid[]): Promise<number>;
}

export interface PeerRequest {
	readonly kind: 'announce' | 'switching' | 'adopt' | 'locks';
	readonly set: ServerSet;
	/** With `locks`: the config server asks all other nodes, too. */
	readonly forAll?: true;
	/** With `announce`: an idle node may defer following for that long. */
	readonly turnMs?: number | undefined;
}

/** The answer to a request. `defers`, to `announce`: the node has closed its gate, follows by itself, and needs no further request. */
export type PeerResult = Readonly<Partial<Record<'defers', true>>>;

/** The questions to a server about a change: votes, and parts of a change that it has recorded. */
export type Question =
	| Ask
	/** Start the brick under the name of the new set, without a self-heal daemon. */
	| {readonly kind: 'start'}
	/** Heal the servers of the old set under the name of the new one. `isDead`: all but the leaving server, which is dead. */
	| {readonly kind: 'heal'; readonly isDead?: boolean | undefined}
	/** Confirm that the brick bears the mark of the joining server; an error if it doesn't. */
	| {readonly kind: 'marked'}
	| BlameQuestion;

/** A question about a change, as the server that is asked receives it. */
export interface ChangeRequest {
	readonly change: SetChange;
	readonly question: Question;
	readonly reason: string;
	readonly from?: NodeUuid | undefined;
}

/** For how many entries does the brick blame one of these servers? */
export interface BlameQuestion {
	readonly kind: 'blames';
	readonly among: readonly NodeUuid[];
}

/** A server's answer. */
export type Reply = Answer | {readonly kind: 'blames'; readonly entries: number};
