/** The main thread's side of the overlay: mounts it, switches generations, publishes sentinels, unmounts it. */
import {readFileSync} from 'node:fs';
import {extname} from 'node:path';
import {fileURLToPath} from 'node:url';
import createDebug from 'debug';
import {HekafsError} from '../errors.ts';
import {resolveMountpoint} from '../fuse/device.ts';
import {mountSession, type Session, type SessionStats} from '../fuse/session.ts';
import {type JournalRecord} from '../journal/format.ts';
import {type MountedRoot} from '../posix/mount.ts';
import {isValidationMessage, type Validation, ValidationDesk} from './validation/validator-client.ts';
import {type CacheTimes} from './context.ts';
import {CopyView} from '../mirror/reader.ts';
import {copyGeneration, copyOf, type CurrentRoot} from './tables/current-root.ts';
import {type Deadlines, deadlinesByOpcode} from './deadlines.ts';
import {DIRECTORIES_MAX} from './tables/directory-fds.ts';
import {GenerationRoot, NextRoot} from './generations/generation-root.ts';
import {HANDLES_MAX} from './tables/handle-layout.ts';
import {S_IFDIR} from './tables/identity.ts';
import {pathOf} from './tables/inode-table.ts';
import {type JournalRing} from './tables/journal-ring.ts';
import {type OverlayPlaces, placesOfTables} from './handover/recovered-state.ts';
import {fillTables, type LeftOverlay, recordsOfTables} from './handover/saved-state.ts';
import {type LocksAre} from './generations/root-protocol.ts';
import {listLocks, type LocalLock} from './locks/list-locks.ts';
import {SENTINELS} from './virtual/sentinels.ts';
import {createSharedState, openTables, type SharedState, type Tables} from './shared-state.ts';
import {VirtualPin} from './virtual/virtual-pin.ts';
import {type EchoOverlay, type KnownFile} from '../inotify/replay.ts';
import {admitEcho} from './stages/inotify-replay.ts';
import {type OverlayWorkerData, type WorkerMessage} from './worker-protocol.ts';

// Options of `mountOverlay`.

export interface OverlayOptions {
	/** The previous hekafsd's state; undefined: the filesystem is mounted anew. */
	readonly left?: LeftOverlay | undefined;
	readonly mountpoint: string;
	readonly gateBuffer: SharedArrayBuffer;
	/** How long a mutation waits while the gate is `switching`. */
	readonly writeWaitMs: number;
	/** After this time a request is answered with ETIMEDOUT. Waiting for a lock has no deadline. */
	readonly deadlineMs: number;
	/** For classes of requests that have a deadline of their own. */
	readonly deadlines?: Deadlines;
	readonly workers?: number;
	/** Directory of this node's verified copy (src/mirror/). Without it, no copy is served. */
	readonly copyDirectory?: string;
	/** How long the kernel may cache attributes of the backing's files. Default 800. */
	readonly attrTimeoutMs?: number;
	/** How long the kernel may cache dentries of the backing's files. Default 800. */
	readonly entryTimeoutMs?: number;
	/** The number of the last change before this run; the journal counts on from it. Default 0. */
	readonly journalFrom?: number;
	/** Validates new content of files; see `Overlay.validate`. Without it, nothing is validated. */
	readonly validation?: Validation;
	/** Called with each word that root writes to `.hekafs/control`. */
	readonly onControl: (word: string) => void;
	/** Called when a request has found the mount without a server, or dead. */
	readonly onCutOff?: () => void;
	/** Called with a sentence for the log: a bug, a dead thread, a lost lock. */
	readonly onProblem?: (problem: string) => void;
}

const DEFAULT_CACHE_MS = 800;

/** The cache times from the options, or the defaults. */
const cacheTimesOf = ({
	attrTimeoutMs = DEFAULT_CACHE_MS,
	entryTimeoutMs = DEFAULT_CACHE_MS,
}: OverlayOptions): CacheTimes => ({attrTimeoutMs, entryTimeoutMs});

// Figures of the overlay.

interface OverlayStats extends SessionStats {
	/** 0: no backing. */
	readonly generation: number;
	/** Inodes that the kernel references, and the directories above them. */
	readonly nodes: number;
	readonly names: number;
	/** Open handles, including those for POSIX locks. */
	readonly handles: number;
	/** Whether any handle may hold a lock. */
	readonly locked: boolean;
	/** How many generations have become current. */
	readonly switches: number;
}

// The limit of open handles: each takes a descriptor of the process.

const DEFAULT_DESCRIPTORS = 1024;
/** Descriptors for cached directories, sockets, logs, the device, and short-lived ones of the workers. */
const RESERVED_DESCRIPTORS = DIRECTORIES_MAX + 512;
const HANDLES_MIN = 256;

/** The soft limit of open descriptors, which Node.js raises to the hard one when it starts. */
const descriptorLimit = (): number => {
	const limits = readFileSync('/proc/self/limits', 'latin1');
	const soft = /^Max open files\s+(\d+)/m.exec(limits)?.[1];
	return soft === undefined ? DEFAULT_DESCRIPTORS : Number(soft);
};

/** @returns most open handles at a time, by this process's limit of descriptors */
const handlesMax = (): number =>
	Math.min(HANDLES_MAX, Math.max(HANDLES_MIN, descriptorLimit() - RESERVED_DESCRIPTORS));

// Makes the kernel drop the attributes of all files: of the root and the first files at once, of the others in later turns.

/** Invalidations per turn of the event loop. */
const AT_ONCE = 256;

class AttributeDrops {
	readonly #nodes: () => Generator<number>;
	readonly #drop: (nodeid: number) => void;
	#left: Generator<number> | undefined;

	/** @param nodes all files that the kernel knows. @param drop drops the attributes of one; never blocks */
	constructor(nodes: () => Generator<number>, drop: (nodeid: number) => void) {
		this.#nodes = nodes;
		this.#drop = drop;
	}

	/** Starts again with all files. */
	start(): void {
		const running = this.#left !== undefined;
		this.#left = this.#nodes();
		this.#some();
		if (!running) this.#later();
	}

	stop(): void {
		this.#left = undefined;
	}

	/** Lets other work run in between. */
	#later(): void {
		setImmediate(() => {
			this.#some();
			if (this.#left !== undefined) this.#later();
		});
	}

	#some(): void {
		for (let i = 0; i < AT_ONCE; i++) {
			const next = this.#left?.next();
			if (next === undefined || next.done === true) {
				this.#left = undefined;
				return;
			}
			this.#drop(next.value);
		}
	}
}

export interface Overlay extends EchoOverlay, AsyncDisposable {
	readonly closed: Session['closed'];
	/**
	 * Serves new requests from this generation. An open handle is reopened on its next use: the file with the same inode number, else
	 * ESTALE. Locks move at once; resolves when they have moved.
	 * @param generation a number that was never used before, even if the same directory comes back: it tells descriptors apart
	 * @param heldFrom the first generation whose locks no other node can have taken before the server set changed
	 * @throws HekafsError HEKAFS_MOUNT_LOST, HEKAFS_TIMEOUT: the previous generation stays current; HEKAFS_INTERNAL: the number was used
	 * before
	 */
	switchTo(generation: number, root: MountedRoot, heldFrom?: number): Promise<void>;
	/**
	 * Checks this node's locks, or takes them anew.
	 * @returns whether `are` holds for all of them; false when the mount does not answer in time
	 */
	haveLocks(are: LocksAre): Promise<boolean>;
	/**
	 * Serves reads from this node's copy, at once. The current generation stays mounted for `serveMount`. The gate must not be open.
	 * @returns false when there is none; then nothing has changed
	 */
	serveCopy(): boolean;
	/** Serves reads from the current generation again. */
	serveMount(): void;
	/**
	 * How many ms ago a change last succeeded through the mount while a copy was served, which ended serving the copy; undefined: never.
	 */
	readonly mountAnsweredMsAgo: number | undefined;
	/** The `ChangedRing` in which the serving threads report changes. */
	readonly changed: SharedArrayBuffer;
	/** Removes the backing: reads fail with ENOTCONN, mutations with EROFS. */
	detach(): void;
	/** Sets the texts of the sentinels, by name; a missing name gets an empty text. The gate decides which sentinels exist. */
	publish(texts: Readonly<Record<string, string>>): void;
	/** To be called with what other nodes have changed. */
	learn(records: readonly JournalRecord[]): void;
	/** Starts the thread of the next generation, ahead of a change of the server set. Resolves when the thread is ready. */
	makeReady(): Promise<void>;
	/**
	 * Keeps a thread ready for the next generation while writers wait for one.
	 * @param wanted whether they wait; if not, an unused thread ends soon
	 */
	expect(wanted: boolean): void;
	/** From now on, validates new content of files whose paths match one of these patterns. */
	validate(patterns: readonly string[]): void;
	/** Records that the requests leave for the journal. */
	readonly records: JournalRing;
	stats(): OverlayStats;
	/** The locks that this node's clients hold or wait for. Reads only memory, so it works while the mount hangs. */
	listLocks(): readonly LocalLock[];
	/** Answered requests since the start, by opcode. */
	readonly tallied: Session['tallied'];
	/** Where the next hekafsd finds what it needs if this one is killed. */
	readonly places: OverlayPlaces;
	/**
	 * Answers what was asked, and leaves further requests to the next hekafsd, or to `goOn`.
	 * @returns undefined when something takes longer than `limitMs`; then nothing has changed
	 */
	leave(limitMs: number): Promise<LeftOverlay | undefined>;
	/** Serves again, or begins to serve what another hekafsd has left. @param left what `leave` of this one has returned */
	goOn(left?: Pick<LeftOverlay, 'session'>): void;
	unmount(): Promise<void>;
}

const debug = createDebug('hekafs:overlay');

const END_TIMEOUT_MS = 1000;
/**
 * How long a switch waits until the new mount has the locks. A locked file that can't be opened, as in split brain, would otherwise hold up
 * all writers until they are refused (`--write-wait`). The thread goes on, and each handle checks its locks before its next use.
 */
const LOCKS_MOVE_MS = 5000;

const MODULE = new URL(`serving-thread${extname(import.meta.url)}`, import.meta.url);
/** The program of the threads that use the tables. */
export const OVERLAY_PROGRAM = fileURLToPath(MODULE);

const isWorkerMessage = (message: unknown): message is WorkerMessage =>
	typeof message === 'object' &&
	message !== null &&
	'kind' in message &&
	(message.kind === 'control' || message.kind === 'cut off');

interface OverlayParts {
	readonly mountpoint: string;
	readonly session: Session;
	readonly pin: Promise<VirtualPin>;
	readonly state: SharedState;
	readonly tables: Tables;
	readonly deadlineMs: number;
	readonly copyDirectory: string | undefined;
	readonly onProblem: OverlayOptions['onProblem'] | undefined;
}

class MountedOverlay implements Overlay {
	readonly closed: Session['closed'];
	readonly tallied: Session['tallied'];
	readonly mountpoint: string;
	readonly places: OverlayPlaces;
	readonly records: JournalRing;
	readonly changed: SharedArrayBuffer;
	readonly #session: Session;
	readonly #state: SharedState;
	readonly #tables: Tables;
	readonly #root: CurrentRoot;
	readonly #pin: Promise<VirtualPin>;
	readonly #deadlineMs: number;
	readonly #onProblem: (problem: string) => void;
	readonly #copyDirectory: string | undefined;
	readonly #roots = new Set<GenerationRoot>();
	readonly #used = new Set<number>();
	#current: GenerationRoot | undefined;
	/** Each time the copy serves, it is another generation: its listings may have changed in between. */
	#copiesServed = 0;
	/** Requests so far, and when it was last seen that there are more. */
	#requests = 0;
	#usedAtMs = performance.now();
	readonly #next: NextRoot;
	readonly #drops: AttributeDrops;

	constructor(parts: OverlayParts) {
		const {session, pin} = parts;
		this.#session = session;
		this.closed = session.closed;
		this.tallied = () => session.tallied();
		this.mountpoint = parts.mountpoint;
		this.places = {session: session.places, tables: placesOfTables(parts.state)};
		this.#pin = pin;
		// Its failure is told by `mountOverlay`, or means that the mount is gone.
		pin.catch(() => undefined);
		void session.closed.then(async () => this.#release());
		this.#state = parts.state;
		this.#next = new NextRoot(parts.state);
		this.#tables = parts.tables;
		this.#root = parts.tables.root;
		this.records = parts.tables.ring;
		this.changed = parts.state.changed;
		this.#deadlineMs = parts.deadlineMs;
		this.#copyDirectory = parts.copyDirectory;
		this.#drops = new AttributeDrops(
			() => this.#tables.inodes.nodes(),
			nodeid => session.notifier.invalAttributes(nodeid),
		);
		this.#onProblem = parts.onProblem ?? (() => undefined);
	}

	async switchTo(generation: number, mounted: MountedRoot, heldFrom = generation): Promise<void> {
		debug('generation %d: %s', generation, mounted.path);
		if (this.#used.has(generation))
			throw new HekafsError('HEKAFS_INTERNAL', `generation ${generation} was used before: ${mounted.path}`);
		this.#used.add(generation);
		const options = {
			thread: this.#next.take(),
			generation,
			mounted,
			heldFrom,
			timeoutMs: this.#deadlineMs,
			onProblem: this.#onProblem,
		};
		const next = await GenerationRoot.open(options, this.#root);
		this.#roots.add(next);
		const before = this.#current;
		this.#current = next;
		await next.becomeCurrent(Math.min(this.#deadlineMs, LOCKS_MOVE_MS));
		before?.supersede();
		this.#drops.start();
	}

	async haveLocks(are: LocksAre): Promise<boolean> {
		return (await this.#current?.haveLocks(are, this.#deadlineMs)) ?? true;
	}

	serveCopy(): boolean {
		if (copyOf(this.#root.generation) !== 0) return true;
		const attributes = new CopyView(this.#copyDirectory).rootAttributes();
		if (attributes === undefined) return false;
		debug('the copy');
		this.#root.cover(copyGeneration(++this.#copiesServed), attributes);
		this.#drops.start();
		return true;
	}

	serveMount(): void {
		debug('the mount again');
		if (copyOf(this.#root.generation) !== 0)
			if (this.#current === undefined) this.#root.detach();
			else this.#root.uncover(this.#current.generation, false);
		this.#drops.start();
	}

	get mountAnsweredMsAgo(): number | undefined {
		return this.#root.uncoveredMsAgo;
	}

	validate(patterns: readonly string[]): void {
		this.#tables.rules.publish(patterns);
	}

	detach(): void {
		this.#root.detach();
		this.#current?.supersede();
		this.#current = undefined;
		this.#drops.start();
	}

	publish(texts: Readonly<Record<string, string>>): void {
		this.#tables.board.publish(SENTINELS.map(({name}) => texts[name] ?? ''));
	}

	get device(): number {
		return this.#session.connection;
	}

	pathOf(nodeid: number): Uint8Array | null {
		return pathOf(this.#tables.inodes, {nodeid});
	}

	fileOf(nodeid: number): KnownFile {
		const {inodes, inoOf} = this.#tables;
		return {
			ino: inoOf(nodeid).toString(16).padStart(16, '0'),
			isDirectory: inodes.typeOf(nodeid) === S_IFDIR,
		};
	}

	namesIn(nodeid: number): readonly Uint8Array[] {
		return this.#tables.inodes.namesIn(nodeid);
	}

	learn(records: readonly JournalRecord[]): void {
		for (const {operation, path, to, errno, after} of records) {
			if (to === null || errno !== 0 || after === null) continue;
			// After a link, both names are wanted.
			for (const name of operation === 'rename' ? [to] : [to, path])
				if (name !== null) this.#tables.left.givenElsewhere(BigInt(`0x${after.ino}`), name);
		}
	}

	admitEcho(pid: number): () => void {
		return admitEcho(this.#state.echo, pid);
	}

	async makeReady(): Promise<void> {
		await this.#next.makeReady();
	}

	expect(wanted: boolean): void {
		this.#next.expect(wanted);
	}

	stats(): OverlayStats {
		return {
			...this.#session.stats(),
			generation: this.#root.generation,
			nodes: this.#tables.inodes.used,
			names: this.#tables.inodes.namesUsed,
			handles: this.#tables.handles.used,
			locked: this.#tables.held.watched,
			switches: this.#roots.size,
		};
	}

	listLocks(): readonly LocalLock[] {
		return listLocks(this.#state, this.#session.lockWaiters(), nodeid => this.pathOf(nodeid));
	}

	get idleForMs(): number {
		const {requests, inFlight, parked} = this.#session.stats();
		const nowMs = performance.now();
		if (requests !== this.#requests || inFlight + parked > 0) this.#usedAtMs = nowMs;
		this.#requests = requests;
		return nowMs - this.#usedAtMs;
	}

	async leave(limitMs: number): Promise<LeftOverlay | undefined> {
		const session = await this.#session.leave(limitMs);
		if (session === undefined) return undefined;
		return {session, ...recordsOfTables(this.#state, this.#tables)};
	}

	goOn(left?: Pick<LeftOverlay, 'session'>): void {
		this.#session.goOn(left?.session);
	}

	async unmount(): Promise<void> {
		this.#drops.stop();
		this.#next.drop();
		// The pin waits for that in a mount that was left and never served.
		this.goOn();
		await this.#release();
		await this.#session.unmount();
		await Promise.all([...this.#roots].map(root => root.end(END_TIMEOUT_MS)));
		this.#roots.clear();
	}

	async #release(): Promise<void> {
		await this.#pin.then(
			pin => pin.release(),
			() => undefined,
		);
	}

	[Symbol.asyncDispose](): Promise<void> {
		return this.unmount();
	}
}

/**
 * Mounts the overlay. Until the first `switchTo` it answers sentinels and refuses everything else. Sets the process's umask to 0: the
 * kernel has already applied the caller's umask to the mode of a new file.
 * @throws HekafsError as `mountSession`
 */
export const mountOverlay = async (options: OverlayOptions): Promise<Overlay> => {
	process.umask(0);
	const state = createSharedState(options.gateBuffer, handlesMax());
	const tables = openTables(state);
	tables.root.detach();
	const {left} = options;
	tables.rules.publish(options.validation?.patterns ?? []);
	if (left !== undefined) fillTables(state, tables, left);
	const {
		deadlineMs,
		deadlines = {},
		writeWaitMs,
		workers,
		onProblem,
		onControl,
		onCutOff,
		copyDirectory,
	} = options;
	// Resolve it before mounting: afterwards the path leads into the overlay.
	const mountpoint = resolveMountpoint(options.mountpoint);
	tables.ring.startAt(options.journalFrom ?? 0);
	const times = cacheTimesOf(options);
	const workerData: OverlayWorkerData = {
		state,
		writeWaitMs,
		copyDirectory,
		validation: options.validation !== undefined,
		times,
	};
	const desk = options.validation && new ValidationDesk(options.validation);
	const session = await mountSession({
		left: left?.session,
		mountpoint,
		fsname: 'hekafs',
		subtype: 'hekafs',
		workerModule: MODULE,
		workerData,
		readdirplus: times.attrTimeoutMs > 0 || times.entryTimeoutMs > 0,
		deadlineMs,
		deadlinesMs: deadlinesByOpcode(deadlines),
		onMessage: message => {
			if (isValidationMessage(message)) desk?.take(message);
			else if (isWorkerMessage(message))
				if (message.kind === 'control') onControl(message.word);
				else onCutOff?.();
		},
		...(workers !== undefined && {workers}),
		...(onProblem !== undefined && {onProblem}),
	});
	desk?.notifyBy(session.notifier);
	const pin = VirtualPin.take(mountpoint, session.connection);
	// Nobody serves a mount that was left before `goOn`.
	if (left === undefined) await pin;
	return new MountedOverlay({mountpoint, session, pin, state, tables, deadlineMs, copyDirectory, onProblem});
};
