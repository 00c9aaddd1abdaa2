/**
 * The main thread's interface to the overlay: mounts it, switches generations, publishes sentinels and unmounts it.
 */
import {setImmediate} from 'node:timers/promises';
import {readFileSync} from 'node:fs';
import {extname} from 'node:path';
import {fileURLToPath} from 'node:url';
import createDebug from 'debug';
import {HekafsError} from '../system/errors.ts';
import {resolveMountpoint} from '../fuse/device.ts';
import {mountSession, type Session, type SessionStats} from '../fuse/session.ts';
import {type Notifier} from '../fuse/notifier.ts';
import {type RecordedChanges} from '../store/history/events.ts';
import {type InodeFate} from '../store/history/find-inode.ts';
import {type WritingHandles} from '../store/history/open-files.ts';
import {type AnnouncementTable, type AnnouncementRow} from '../store/lease/announcement-table.ts';
import {type LeaseRequest} from '../store/lease/leases.ts';
import {type LeaseTable} from '../store/lease/table.ts';
import {type SeenRequest} from '../store/mirror/mirror.ts';
import {type TreeQuota} from '../store/mirror/quota.ts';
import {type CallFailure} from '../membership/reasons.ts';
import {Errno} from '../system/posix/errno.ts';
import {type TaskRunner} from '../system/util/tasks.ts';
import {run} from '../system/subprocess/command.ts';
import {pollUntil, type Clock, withTimeout} from '../system/util/wait.ts';
import {sendResult, sendValue} from './main-thread-call.ts';
import {OpenFileRefresher} from './open-file-refresher.ts';
import {JournalRecorder} from './recorder.ts';
import {type MountedRoot} from '../system/posix/mount.ts';
import {S_IFDIR} from '../system/posix/statx.ts';
import {formatIno} from '../system/backing/files.ts';
import {RemovedFiles} from './validation/removed-files.ts';
import {type Validation, handleValidationMessage} from './validation/validator-client.ts';
import {mirrorGeneration, mirrorSerial, type CurrentRoot} from './tables/current-root.ts';
import {type Deadlines, deadlinesByOpcode} from './deadlines.ts';
import {DIRECTORIES_MAX, KNOWN_FILES_MAX} from './tables/directory-fds.ts';
import {GenerationRoot, SpareRootThread} from './generations/generation-root.ts';
import {HANDLES_MAX} from './tables/handle-layout.ts';
import {resolvePath} from './tables/inode-table.ts';
import {type JournalRing} from './tables/journal-ring.ts';
import {type OverlayLayout, locateTables} from './handover/state-takeover.ts';
import {restoreTables, type OverlayHandover, saveTables} from './handover/saved-state.ts';
import {type LockCondition} from './generations/root-protocol.ts';
import {listLocks, type LocalLock} from './locks/list-locks.ts';
import {hasLockOpen} from './lock-fence.ts';
import {SENTINELS} from './virtual/sentinels.ts';
import {createSharedState, openTables, type OverlayBuffers, type OverlayTables} from './shared-state.ts';
import {VirtualPin} from './virtual/virtual-pin.ts';
import {type ReplayOverlay, type BackingFileInfo} from './inotify/replay.ts';
import {registerReplayProcess} from './stages/inotify-replay.ts';
import {type OverlayWorkerData, type WorkerMessage} from './worker-protocol.ts';
import {type HoldingOverlay} from '../store/lease/quiesce.ts';

/** Options of `mountOverlay`. */
export interface OverlayOptions {
	readonly tasks: TaskRunner;
	/** State of the previous hekafsd, whose mount is taken over. Omit to create a new mount. */
	readonly handover?: OverlayHandover | undefined;
	readonly mountpoint: string;
	readonly gateBuffer: SharedArrayBuffer;
	/** How long a mutation waits while the write gate is `switching`. */
	readonly writeWaitMs: number;
	/** Requests that take longer fail with ETIMEDOUT. Does not apply to waiting for a lock. */
	readonly deadlineMs: number;
	/** Overrides `deadlineMs` per request class. */
	readonly deadlines?: Deadlines;
	readonly workers?: number;
	/** Directory of this node's mirror (src/store/mirror/). Without it, reads never fall back to a mirror. */
	readonly mirrorDirectory?: string;
	/** Serves the workers' lease requests, as `Leases.handle`. Without it, no file is cached. */
	readonly onLeaseRequest?: ((request: LeaseRequest) => Promise<0 | Errno>) | undefined;
	/** Serves the workers' requests, as `Mirror.handleSeen`. Without it, no reply waits for the mirror. */
	readonly onSeenRequest?: ((request: SeenRequest) => Promise<0 | Errno>) | undefined;
	/** Decides on a write to a file with several links, as `FormerNameRemover.checkWrite`. */
	readonly onLinkedWrite?: ((path: Uint8Array) => Promise<0 | Errno>) | undefined;
	/** Finds a moved or removed file, as `InodeFinder.find`. Without it, such a file is readable only while it is open. */
	readonly findInode?: ((ino: bigint) => Promise<InodeFate | undefined>) | undefined;
	/** Receives the changes of each request, as `History.record`. Omit to record no history. */
	readonly history?: {readonly fileLimitBytes: number; readonly record: (recorded: RecordedChanges) => void};
	/** Writes the journal for a request that waits for that. Without it, no request waits. */
	readonly flushJournal?: (() => Promise<unknown>) | undefined;
	/** Last journal counter of the previous run. Default 0. */
	readonly journalFrom?: number;
	/** Validates new file content; see `Overlay.validate`. Omit to disable validation. */
	readonly validation?: Validation;
	/** Called with each command that root writes to `.hekafs/control`. */
	readonly onControl: (command: string) => void;
	/** Called when a request finds that the mount has lost a server or has died. */
	readonly onDisconnect?: () => void;
	/** Called when a client asks whether it still holds its lock. */
	readonly onLockConfirmation?: () => void;
	/** Called with a log message about a bug, a dead thread or a lost lock. */
	readonly onProblem?: (problem: string) => void;
}

interface OverlayStats extends SessionStats {
	/** 0 if there is no backing filesystem. */
	readonly generation: number;
	/** Inodes that the kernel references, plus their ancestors. */
	readonly nodes: number;
	readonly names: number;
	/** Open handles, including those for POSIX locks. */
	readonly handles: number;
	/** Whether any handle may hold a lock. */
	readonly locked: boolean;
	/** How many generations have become current. */
	readonly switches: number;
	/** See `FailedCalls.recent`. */
	readonly recentFailure: CallFailure | undefined;
}

const DEFAULT_DESCRIPTORS = 1024;
/** Descriptors reserved for cached directories and files, sockets, logs, /dev/fuse and temporary use by workers. */
const RESERVED_DESCRIPTORS = DIRECTORIES_MAX + KNOWN_FILES_MAX + 512;
const HANDLES_MIN = 256;

/** Reads the soft RLIMIT_NOFILE, which Node.js raises to the hard limit at startup. */
const readDescriptorLimit = (): number => {
	const limits = readFileSync('/proc/self/limits', 'latin1');
	const soft = /^Max open files\s+(\d+)/m.exec(limits)?.[1];
	return soft === undefined ? DEFAULT_DESCRIPTORS : Number(soft);
};

/** Each open handle uses one descriptor, so the descriptor limit bounds the handle table. */
const computeHandleLimit = (): number =>
	Math.min(HANDLES_MAX, Math.max(HANDLES_MIN, readDescriptorLimit() - RESERVED_DESCRIPTORS));

/** Invalidations per event loop iteration. */
const BATCH_SIZE = 256;

const debug = createDebug('hekafs:overlay');

const END_TIMEOUT_MS = 1000;
const DELIVERY_WAIT = {intervalMs: 1, timeoutMs: 1000};
/**
 * How long a switch waits for the locks to move. Without a limit, a locked file that cannot be opened (as in split
 * brain) would stall all writers until `--write-wait` expires. The root thread keeps trying, and each handle checks
 * its locks before its next use.
 */
const LOCKS_MOVE_MS = 5000;

const MODULE = new URL(`serving-thread${extname(import.meta.url)}`, import.meta.url);
/** Path of the worker threads' module, whose code determines the layout of the shared tables. */
export const OVERLAY_WORKER_PATH = fileURLToPath(MODULE);

interface OverlayParts {
	readonly clock: Clock;
	readonly mountpoint: string;
	readonly session: Session;
	readonly openFiles: OpenFileRefresher;
	readonly pin: Promise<VirtualPin>;
	readonly state: OverlayBuffers;
	readonly tables: OverlayTables;
	readonly deadlineMs: number;
	/** The longest hold of changes that leaves a request time to complete. */
	readonly holdMaxMs: number;
	/** Returns the number of messages for the history that have arrived. */
	readonly countDelivered: () => number;
	readonly onProblem: OverlayOptions['onProblem'] | undefined;
}

/** A mounted overlay, as seen from the main thread. `mountOverlay` creates it. */
export class Overlay implements ReplayOverlay, HoldingOverlay, AsyncDisposable {
	readonly closed: Session['closed'];
	/** Returns statistics of completed requests since the start, by opcode. */
	readonly opcodeStats: Session['opcodeStats'];
	readonly mountpoint: string;
	/** Where the next hekafsd finds the shared state if this process crashes. */
	readonly layout: OverlayLayout;
	/** Journal records produced by the worker threads. */
	readonly records: JournalRing;
	/** Buffer of the queue through which worker threads report changes to the mirror. */
	readonly changed: SharedArrayBuffer;
	readonly quota: TreeQuota;
	readonly leases: LeaseTable;
	readonly openFiles: OpenFileRefresher;
	readonly #recorder: JournalRecorder;
	readonly #session: Session;
	readonly #state: OverlayBuffers;
	readonly #tables: OverlayTables;
	readonly #root: CurrentRoot;
	readonly #pin: Promise<VirtualPin>;
	readonly #deadlineMs: number;
	readonly #holdMaxMs: number;
	readonly #countDelivered: () => number;
	readonly #onProblem: (problem: string) => void;
	readonly #roots = new Set<GenerationRoot>();
	readonly #usedGenerations = new Set<number>();
	#current: GenerationRoot | undefined;
	/** Each switch to the mirror gets a new generation, because its listings may have changed in between. */
	#mirrorSerial = 0;
	/** Request count at the last idle check, and when it last increased. */
	#requests = 0;
	readonly #clock: Clock;
	#usedAtMs: number;
	readonly #spareThread: SpareRootThread;
	/** Identifies the latest run of `#invalidateAttributes`. */
	#invalidation = 0;

	constructor(parts: OverlayParts) {
		const {session, pin} = parts;
		this.#session = session;
		this.closed = session.closed;
		this.opcodeStats = () => session.opcodeStats();
		this.mountpoint = parts.mountpoint;
		this.layout = {session: session.layout, tables: locateTables(parts.state)};
		this.#pin = pin;
		// A failure is either reported by `mountOverlay` or means that the mount is gone.
		pin.catch(() => undefined);
		void session.closed.then(async () => this.#releasePin());
		this.#state = parts.state;
		this.#spareThread = new SpareRootThread(parts.state);
		this.#tables = parts.tables;
		this.#root = parts.tables.root;
		this.records = parts.tables.ring;
		this.openFiles = parts.openFiles;
		this.leases = parts.tables.leases;
		this.#recorder = new JournalRecorder(parts.tables.ring, parts.tables.inodes, parts.tables.writes);
		this.changed = parts.state.dirtyQueue;
		this.quota = parts.tables.quota;
		this.#clock = parts.clock;
		this.#usedAtMs = parts.clock.now();
		this.#deadlineMs = parts.deadlineMs;
		this.#holdMaxMs = parts.holdMaxMs;
		this.#countDelivered = parts.countDelivered;
		this.#onProblem = parts.onProblem ?? (() => undefined);
	}

	/**
	 * Serves new requests from the given generation. Locks move immediately, and the promise resolves when they have
	 * moved. Other open handles are reopened by inode number on their next use, or fail with ESTALE.
	 * @param generation Must be new, even for the same directory, because it identifies the mount that a descriptor
	 *   belongs to.
	 * @param heldFrom First generation whose locks no other node can have acquired before the server set changed.
	 * @throws HekafsError HEKAFS_MOUNT_LOST or HEKAFS_TIMEOUT, leaving the previous generation current; HEKAFS_INTERNAL
	 *   if the number was used before.
	 */
	async switchTo(generation: number, mounted: MountedRoot, heldFrom = generation): Promise<void> {
		debug('generation %d: %s', generation, mounted.path);
		if (this.#usedGenerations.has(generation))
			throw new HekafsError('HEKAFS_INTERNAL', `generation ${generation} was used before: ${mounted.path}`);
		this.#usedGenerations.add(generation);
		const options = {
			thread: this.#spareThread.take(),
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
		// Files may have changed while nothing was mounted, as during a reload.
		if (before === undefined) this.openFiles.addAll({mayLackWrites: false});
		void this.#invalidateAttributes();
	}

	/**
	 * Invalidates the kernel's attributes of all inodes: the root and the first batch synchronously, the rest in the
	 * background. Ends an earlier run.
	 */
	async #invalidateAttributes(): Promise<void> {
		const serial = ++this.#invalidation;
		let count = 0;
		for (const nodeid of this.#tables.inodes.nodeids()) {
			this.#session.notifier.invalAttributes(nodeid);
			if (++count % BATCH_SIZE === 0) await setImmediate();
			if (serial !== this.#invalidation) return;
		}
	}

	/**
	 * Checks or reacquires this node's locks.
	 * @returns Whether the condition holds for all locks. False if the mount does not respond in time.
	 */
	async ensureLocks(condition: LockCondition): Promise<boolean> {
		return (await this.#current?.ensureLocks(condition, this.#deadlineMs)) ?? true;
	}

	/**
	 * Checks a process for which hekafsd is about to make a change, as the overlay does for its own clients.
	 * @throws HekafsError HEKAFS_LOCK_LOST if it or an ancestor has a lock open that is lost, or cannot be checked.
	 */
	async requireLocks(pid: number): Promise<void> {
		const {held, inodes} = this.#tables;
		if (!held.mayHaveLocks) return;
		const doubtful = (await this.ensureLocks('checked')) ? held.listLost() : held.holders();
		const fh = doubtful.find(each => hasLockOpen(this.#tables, pid, each));
		if (fh === undefined) return;
		const path = resolvePath(inodes, held.listClients(fh))?.toString() ?? 'a deleted file';
		const state = held.isLost(fh) ? 'was lost' : 'cannot be confirmed';
		throw new HekafsError('HEKAFS_LOCK_LOST', `the lock on ${path} ${state}`, {
			remedy: 'Nothing was changed. Release the lock, take it again, and repeat the work that it protects.',
		});
	}

	/**
	 * Switches reads to this node's mirror immediately. The current generation stays mounted for `serveMount`. The gate
	 * must not be open.
	 * @param rootAttributes The `struct statx` of the mirror's root.
	 */
	serveMirror(rootAttributes: Buffer): void {
		if (mirrorSerial(this.#root.generation) !== 0) return;
		debug('serving reads from the mirror');
		this.#root.switchToMirror(mirrorGeneration(++this.#mirrorSerial), rootAttributes);
		void this.#invalidateAttributes();
	}

	/** Serves reads from the current generation again. */
	serveMount(): void {
		debug('serving reads from the mount');
		if (mirrorSerial(this.#root.generation) !== 0)
			if (this.#current === undefined) this.#root.detach();
			else this.#root.restoreMount(this.#current.generation, false);
		// The kernel may have read pages from the mirror after their file's record had arrived.
		this.openFiles.addAll({mayLackWrites: false});
		void this.#invalidateAttributes();
	}

	/**
	 * Time since a successful change through the mount last switched reads back from the mirror. Undefined if that never
	 * happened.
	 */
	get mountRespondedMsAgo(): number | undefined {
		return this.#root.mountRestoredMsAgo;
	}

	/** Sets the path patterns of the files whose new content is validated. */
	validate(patterns: readonly string[]): void {
		this.#tables.patterns.publish(patterns);
	}

	/** Removes the backing filesystem: reads fail with ENOTCONN, mutations with EROFS. */
	detach(): void {
		this.#root.detach();
		this.#current?.supersede();
		this.#current = undefined;
		void this.#invalidateAttributes();
	}

	/**
	 * Sets the content of the sentinels by name. Omitted sentinels become empty. The gate decides which sentinels exist.
	 */
	publish(texts: Readonly<Record<string, string>>): void {
		this.#tables.statusBuffer.publish(SENTINELS.map(({name}) => texts[name] ?? ''));
	}

	get device(): number {
		return this.#session.connection;
	}

	getPath(nodeid: number): Uint8Array | null {
		return resolvePath(this.#tables.inodes, {nodeid});
	}

	getBackingFile(nodeid: number): BackingFileInfo {
		const {inodes, inoOf} = this.#tables;
		return {ino: formatIno(inoOf(nodeid)), isDirectory: inodes.getType(nodeid) === S_IFDIR};
	}

	listKnownNames(nodeid: number): readonly Uint8Array[] {
		return this.#tables.inodes.listNames(nodeid);
	}

	registerReplayProcess(pid: number): () => void {
		return registerReplayProcess(this.#state.echo, pid);
	}

	/**
	 * Starts the next generation's root thread ahead of a change of the server set. Resolves when the thread is ready.
	 */
	async prepareGeneration(): Promise<void> {
		await this.#spareThread.prestart();
	}

	/**
	 * Keeps a root thread ready while writers wait for the next generation.
	 * @param isExpected Whether writers are waiting. If false, an unused thread exits soon.
	 */
	expectSwitch(isExpected: boolean): void {
		this.#spareThread.expect(isExpected);
	}

	get announcements(): AnnouncementTable {
		return this.#tables.announcements;
	}

	/** As in `AnnouncerOptions`. */
	recordOpenFiles(rows: readonly AnnouncementRow[]): readonly AnnouncementRow[] {
		const {handles, scopes, writes} = this.#tables;
		return handles.listWriters().flatMap(({nodeid, fh}) => {
			const row = scopes.getAnnouncement(nodeid);
			if (rows.includes(row) || writes.isOverdue(fh)) this.#recorder.recordWrites(nodeid, fh);
			return writes.has(fh) ? [row] : [];
		});
	}

	/** The handles that are open for writing. */
	get writingHandles(): WritingHandles {
		const {dirtyHandles, handles} = this.#tables;
		return {
			watch: fh => dirtyHandles.watch(fh),
			endReport: fh => dirtyHandles.endReport(fh),
			findPath: fh => {
				const nodeid = handles.listWriters().find(each => each.fh === fh)?.nodeid;
				return nodeid === undefined ? null : this.#recorder.pathOf({nodeid});
			},
		};
	}

	/** Resolves when `OverlayOptions.history` has received the changes of all completed requests. */
	async untilHistoryDelivered(): Promise<void> {
		// Each thread has its own channel, so only a moment at which no message is under way proves anything.
		await pollUntil(() => (this.#countDelivered() | 0) === this.#tables.dirtyHandles.messages, DELIVERY_WAIT);
	}

	async holdChanges(durationMs: number): Promise<boolean> {
		const {hold, handles} = this.#tables;
		const isQuiet = await hold.begin(Math.min(durationMs, this.#holdMaxMs), () => handles.listWriters());
		for (const {nodeid, fh} of handles.listWriters()) this.#recorder.recordWrites(nodeid, fh);
		return isQuiet;
	}

	/** See `RecentFiles.clear`. */
	forgetRecentFiles(): void {
		this.#tables.recent.clear();
	}

	releaseChanges(): void {
		this.#tables.hold.end();
	}

	stats(): OverlayStats {
		return {
			...this.#session.stats(),
			generation: this.#root.generation,
			nodes: this.#tables.inodes.used,
			names: this.#tables.inodes.namesUsed,
			handles: this.#tables.handles.used,
			locked: this.#tables.held.mayHaveLocks,
			switches: this.#roots.size,
			recentFailure: this.#tables.failures.recent,
		};
	}

	/** The locks that this node's clients hold or wait for. Reads only memory, so it works while the mount hangs. */
	listLocks(): readonly LocalLock[] {
		return listLocks(this.#state, this.#session.lockWaiters(), nodeid => this.getPath(nodeid));
	}

	onNextRequest(listener: () => void): void {
		this.#session.onNextRequest(listener);
	}

	get idleForMs(): number {
		const {requests, inFlight, parked} = this.#session.stats();
		const nowMs = this.#clock.now();
		if (requests !== this.#requests || inFlight + parked > 0) this.#usedAtMs = nowMs;
		this.#requests = requests;
		return nowMs - this.#usedAtMs;
	}

	/**
	 * Finishes the requests in flight and stops reading new ones, which wait for the next hekafsd or for `resume`.
	 * @returns The handover state, or undefined (with serving resumed) if draining takes longer than `limitMs`.
	 */
	async suspend(limitMs: number): Promise<OverlayHandover | undefined> {
		this.releaseChanges();
		// execve(2) would wait for a thread whose notification waits for a READ that nothing serves.
		const isPaused = await withTimeout(
			this.openFiles.pause().then(() => true),
			limitMs,
			() => false,
		);
		const session = isPaused ? await this.#session.suspend(limitMs) : undefined;
		if (session !== undefined) return {session, ...saveTables(this.#state, this.#tables)};
		this.openFiles.resume();
		return undefined;
	}

	/**
	 * Resumes serving after `suspend`, or starts serving a mount taken over from another hekafsd.
	 * @param handover The result of this overlay's `suspend`, if any.
	 */
	resume(handover?: Pick<OverlayHandover, 'session'>): void {
		this.#session.resume(handover?.session);
		this.openFiles.resume();
	}

	async unmount(): Promise<void> {
		this.#invalidation++;
		this.#spareThread.drop();
		// On a mount that was taken over but never served, the pin's open(2) is still waiting for a reply.
		this.resume();
		this.openFiles.stop();
		await this.#releasePin();
		await this.#session.unmount();
		await Promise.all([...this.#roots].map(root => root.end(END_TIMEOUT_MS)));
		this.#roots.clear();
	}

	async #releasePin(): Promise<void> {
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
 * Mounts the overlay. Until the first `switchTo`, it serves only the sentinels.
 * Sets the process umask to 0, because the kernel has already applied the caller's umask to the mode of a new file.
 * @throws HekafsError See `mountSession`.
 */
export const mountOverlay = async (options: OverlayOptions): Promise<Overlay> => {
	process.umask(0);
	const state = createSharedState(options.gateBuffer, computeHandleLimit());
	const tables = openTables(state);
	tables.root.detach();
	const {handover} = options;
	tables.patterns.publish(options.validation?.patterns ?? []);
	if (handover !== undefined) restoreTables(state, tables, handover);
	const {
		deadlineMs,
		deadlines = {},
		writeWaitMs,
		workers,
		onProblem,
		onControl,
		onDisconnect,
		onLeaseRequest,
		mirrorDirectory,
	} = options;
	// Resolve the path before mounting, because afterwards it leads into the overlay.
	const mountpoint = resolveMountpoint(options.mountpoint);
	tables.ring.startAt(options.journalFrom ?? 0);
	const workerData: OverlayWorkerData = {
		state,
		writeWaitMs,
		mirrorDirectory,
		validation: options.validation !== undefined,
		hasLeases: onLeaseRequest !== undefined,
		marksSeenChanges: options.onSeenRequest !== undefined,
		checksLinkedWrites: options.onLinkedWrite !== undefined,
		findsInodes: options.findInode !== undefined,
		historyFileLimitBytes: options.history?.fileLimitBytes,
	};
	let delivered = 0;
	let notifier: Notifier | undefined = undefined;
	const removedFiles = new RemovedFiles();
	const session = await mountSession({
		left: handover?.session,
		mountpoint,
		fsname: 'hekafs',
		subtype: 'hekafs',
		workerModule: MODULE,
		workerData,
		deadlineMs,
		deadlinesMs: deadlinesByOpcode(deadlines),
		onOverdue: opcode => tables.failures.record(opcode, Errno.ETIMEDOUT),
		onMessage: posted => {
			// Cast: serving-thread.ts posts nothing else.
			const message = posted as WorkerMessage;
			if (message.kind === 'control') onControl(message.command);
			else if (message.kind === 'disconnected') onDisconnect?.();
			else if (message.kind === 'lock-confirmation') options.onLockConfirmation?.();
			else if (message.kind === 'validation')
				handleValidationMessage(options.validation!, removedFiles, notifier, message.message);
			else if (message.kind === 'history') {
				delivered++;
				options.history?.record(message.recorded);
			} else if (message.kind === 'flush-journal')
				void Promise.resolve(options.flushJournal?.()).then(() => sendResult(message.result, 0));
			else if (message.kind === 'seen')
				void options.onSeenRequest?.(message.request).then(result => sendResult(message.result, result));
			else if (message.kind === 'linked-write')
				void options.onLinkedWrite?.(message.path).then(result => sendResult(message.result, result));
			else if (message.kind === 'find-inode')
				void options
					.findInode?.(message.ino)
					.catch((error: unknown) => debug('cannot find inode %s: %O', message.ino, error))
					.then(fate => sendValue(message.reply, fate));
			else
				void onLeaseRequest?.(message.request).then(
					result => message.result && sendResult(message.result, result),
				);
		},
		...(workers !== undefined && {workers}),
		...(onProblem !== undefined && {onProblem}),
	});
	notifier = session.notifier;
	const pin = VirtualPin.take(mountpoint, options.tasks);
	// A mount that was taken over is not served until `resume`, so waiting here would deadlock.
	if (handover === undefined) await pin;
	return new Overlay({
		clock: options.tasks.clock,
		mountpoint,
		session,
		openFiles: new OpenFileRefresher({tasks: options.tasks, mountpoint, tables, notifier, run}),
		pin,
		state,
		tables,
		deadlineMs,
		holdMaxMs:
			Math.min(...[deadlines.readsMs, deadlines.writesMs].map(ms => (ms ?? deadlineMs) || Infinity)) / 2,
		countDelivered: () => delivered,
		onProblem,
	});
};
