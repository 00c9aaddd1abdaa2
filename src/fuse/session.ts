/** Mounts a FUSE filesystem, runs its workers and watchdog, and unmounts it even if requests hang. */
import createDebug from 'debug';
import {HekafsError} from '../system/errors.ts';
import {Errno} from '../system/posix/errno.ts';
import {write, close} from '../system/posix/files.ts';
import {AT, AT_FDCWD, cstring} from '../system/posix/libc.ts';
import * as pooled from '../system/posix/pooled.ts';
import {STATX_SIZE} from '../system/posix/statx.ts';
import {FuseConnection, MNT, UMOUNT_NOFOLLOW} from '../system/posix/mount.ts';
import {times} from '../system/times.ts';
import {systemClock} from '../system/util/coalescing-clock.ts';
import {pollUntil, realClock, sleep, unrefClock, withTimeout} from '../system/util/wait.ts';
import {ControlBlock, createControlBuffer, type SessionEndReason} from './control.ts';
import {
	findConnectionNumber,
	handshake,
	mountDevice,
	openDevice,
	resolveMountpoint,
	abortAndUnmount,
} from './device.ts';
import {createErrorSender} from './interrupts.ts';
import {
	type SessionHandover,
	describeSessionLayout,
	takeOverRequests,
	type SessionLayout,
	drainQueue,
} from './session-takeover.ts';
import {createLockWaitBuffers, listLockWaiters, type LockWaiter} from './lock-waits.ts';
import {Notifier} from './notifier.ts';
import {WorkerPool} from './pool.ts';
import {createQueueBuffers, RequestQueue} from './queue.ts';
import {wakeAllWorkers, createElectionBuffer} from './reader-election.ts';
import {
	computeDeadlines,
	chooseRequestTimeoutS,
	readRequestLimits,
	type RequestLimits,
} from './request-limits.ts';
import {sumStats, createStatsBuffer, type OpcodeStats, RequestStatsWriter} from './stats.ts';
import {TICK_MS, Watchdog} from './watchdog.ts';
import {type OpcodeName, READ_BUFFER_SLACK} from './wire/abi.ts';

export interface SessionOptions {
	/**
	 * An existing mount handed over by the previous process; it is served after `resume`. If undefined, a new mount is
	 * created.
	 */
	readonly left?: SessionHandover | undefined;
	/** A directory. Its last component must not be a symbolic link. */
	readonly mountpoint: string;
	/** Shown in /proc/mounts as `<fsname> <mountpoint> fuse.<subtype>`. */
	readonly fsname: string;
	readonly subtype: string;
	/**
	 * The module that each worker thread runs; it must call `serve`. It receives the option `workerData` as
	 * `workerData.user`.
	 */
	readonly workerModule: URL;
	readonly workerData: unknown;
	/**
	 * The most workers while no request hangs; at least 2, default 8. MIN_WORKERS always exist, and the others start
	 * when requests queue up.
	 */
	readonly workers?: number;
	/** The most workers while requests hang. Default 128. */
	readonly maxWorkers?: number;
	/** A request that takes longer fails with ETIMEDOUT. Default 10,000. */
	readonly deadlineMs?: number;
	/** Deadlines by opcode. 0 disables the deadline, which is the default for SETLKW. */
	readonly deadlinesMs?: Readonly<Partial<Record<OpcodeName, number>>>;
	/** The kernel's request timeouts. Default: this machine's sysctls. */
	readonly requestLimits?: RequestLimits;
	/** Called with messages that worker modules post to their parentPort. */
	readonly onMessage?: (message: unknown) => void;
	/**
	 * Called on bugs in the filesystem or this layer: an operation threw, the kernel rejected a reply, or a worker died.
	 */
	readonly onProblem?: (problem: string) => void;
	/** Called before an overdue request is failed with ETIMEDOUT. */
	readonly onOverdue?: (opcode: number) => void;
}

/** The reader, and the last free worker, which never runs a request that may hang. Each costs a V8 heap (ADR-0086). */
const MIN_WORKERS = 2;
/** The largest WRITE and READ, in bytes: a multiple of 4096, at most 1 MiB. */
const MAX_WRITE = 256 * 1024;

/** Options with every default filled in. */
type SessionSettings = Required<Omit<SessionOptions, 'deadlinesMs' | 'left'>> &
	Pick<SessionOptions, 'deadlinesMs' | 'left'>;

/**
 * Fills in the defaults and validates the options.
 * @throws HekafsError HEKAFS_USAGE, or HEKAFS_MOUNT_FAILED if the parent directory does not exist.
 */
const withDefaults = (options: SessionOptions): SessionSettings => {
	const settings: SessionSettings = {
		workers: 8,
		maxWorkers: 128,
		deadlineMs: 10_000,
		requestLimits: options.left?.requestLimits ?? readRequestLimits(),
		onMessage: () => undefined,
		onProblem: () => undefined,
		onOverdue: () => undefined,
		...options,
		mountpoint: resolveMountpoint(options.mountpoint),
	};
	const {workers, maxWorkers} = settings;
	// A single worker would always be the last free one, and never run anything.
	if (workers < MIN_WORKERS || maxWorkers < workers)
		throw new HekafsError(
			'HEKAFS_USAGE',
			`workers must be between ${MIN_WORKERS} and ${maxWorkers}, got ${workers}`,
		);
	return settings;
};

export interface SessionStats {
	/** The number of threads. After the end of the session, these are the ones that hang in a system call. */
	readonly workers: number;
	readonly inFlight: number;
	readonly queued: number;
	/** Clients that wait for a lock. */
	readonly parked: number;
	readonly overdueAnswered: number;
	/** See `Watchdog.longestRunningMs`. */
	readonly longestRunningMs: number;
	readonly requests: number;
	/** Requests refused because the queue was full. */
	readonly refused: number;
}

const debug = createDebug('hekafs:fuse');

/** Unused slots cost no memory. */
const QUEUE_SLOTS = 1024;
const QUEUE_RESERVED = 64;
/** How long each unmount step may take before escalating to a more forceful one. */
const STEP_MS = 2000;
/** How long in-flight operations may continue after a lazy unmount. */
const DRAIN_MS = 1000;

/** A mounted FUSE filesystem, from `mountSession`. */
export class Session {
	/** Resolves with the reason when the kernel sends no more requests. */
	readonly closed: Promise<SessionEndReason>;
	/** Invalidates the kernel's caches for this mount. */
	readonly notifier: Notifier;
	/** Where the next process finds the session's state if this one is killed. */
	readonly layout: SessionLayout;
	readonly #fd: number;
	readonly #connection: FuseConnection;
	readonly #settings: SessionSettings;
	readonly #control: ControlBlock;
	readonly #queue: RequestQueue;
	/** Requests that wait for a lock. */
	readonly #parked: RequestQueue;
	readonly #pool: WorkerPool;
	readonly #watchdog: Watchdog;
	readonly #election: SharedArrayBuffer;
	readonly #stats: SharedArrayBuffer;
	/** Cancels the next tick. */
	#cancelTick: () => void = () => undefined;
	#watchdogState: 'busy' | 'idle' | 'paused' = 'busy';
	#isWaitingForQueue = false;
	readonly #requestListeners = new Set<() => void>();
	readonly #onExit: () => void;
	#resolveClosed!: (reason: SessionEndReason) => void;
	#failure: unknown;
	#unmounting: Promise<void> | undefined;
	/** The cleanup after the session has ended, once it has begun. */
	#cleanup: Promise<void> | undefined;

	constructor(fd: number, connection: FuseConnection, settings: SessionSettings) {
		this.#fd = fd;
		this.#connection = connection;
		this.#settings = settings;
		this.closed = new Promise(resolve => (this.#resolveClosed = resolve));
		const controlBuffer = createControlBuffer(settings.maxWorkers);
		const queueBuffers = createQueueBuffers(QUEUE_SLOTS, QUEUE_RESERVED, MAX_WRITE + READ_BUFFER_SLACK);
		const lockWaits = createLockWaitBuffers();
		this.layout = describeSessionLayout(
			{fd, connection: connection.number, requestLimits: settings.requestLimits},
			controlBuffer,
			queueBuffers,
			lockWaits.parked,
		);
		const election = (this.#election = createElectionBuffer());
		const stats = (this.#stats = createStatsBuffer(settings.maxWorkers));
		const control = (this.#control = new ControlBlock(controlBuffer));
		control.isPaused = settings.left !== undefined;
		computeDeadlines(settings).forEach((ms, opcode) => control.setDeadlineMs(opcode, ms));
		const queue = (this.#queue = new RequestQueue(queueBuffers));
		const sendError = createErrorSender(fd);
		const {workers, workerModule, workerData, onMessage, onProblem, maxWorkers} = settings;
		const pool = (this.#pool = new WorkerPool({
			workerModule,
			workerData,
			context: {
				fd,
				minWorkers: MIN_WORKERS,
				maxWrite: MAX_WRITE,
				control: controlBuffer,
				queue: queueBuffers,
				lockWaits,
				election,
				stats,
			},
			control,
			sendError,
			onMessage,
			onProblem,
			onFailure: cause => this.#fail(cause),
		}));
		const grow = (count: number): void => {
			debug('requests are queued, starting more workers: %d', count);
			pool.start(count);
		};
		const parked = (this.#parked = new RequestQueue(lockWaits.parked));
		const starting = (): number => pool.starting;
		const timeoutStats = new RequestStatsWriter(stats, maxWorkers);
		const onOverdue = (opcode: number): void => {
			timeoutStats.count(opcode, Errno.ETIMEDOUT);
			settings.onOverdue(opcode);
		};
		this.#watchdog = new Watchdog({control, queue, parked, workers, sendError, onOverdue, grow, starting});
		this.notifier = new Notifier(fd);
		this.#tick();
		this.#onExit = (): void => abortAndUnmount(settings.mountpoint, connection);
		// Without this, process.exit() would wait for threads that read from the device.
		process.on('exit', this.#onExit);
	}

	/** N of /sys/fs/fuse/connections/N. */
	get connection(): number {
		return this.#connection.number;
	}

	/** Starts the minimum number of workers, and waits until they serve. */
	async start(): Promise<void> {
		const {left} = this.#settings;
		if (left !== undefined) this.#requeue(takeOverRequests(left, message => write(this.#fd, message)));
		this.#pool.start(MIN_WORKERS);
		if (this.#pool.size < MIN_WORKERS) {
			const message = 'cannot start the FUSE workers: out of memory or threads';
			const error = new HekafsError('HEKAFS_MOUNT_FAILED', message, {
				remedy: 'Check the free memory (free) and the process limit (ulimit -u).',
			});
			// A regular unmount would need a thread too.
			this.#fail(error);
			throw error;
		}
		while (this.#pool.serving < MIN_WORKERS) {
			if (this.#control.ended !== undefined)
				throw new HekafsError(
					'HEKAFS_MOUNT_FAILED',
					`the FUSE session ended during startup: ${this.#control.ended}`,
					{
						cause: this.#failure,
					},
				);
			await sleep(realClock, 5);
		}
	}

	/** Returns the current load of the workers and queues. */
	stats(): SessionStats {
		return {
			...this.#control.totals(),
			workers: this.#pool.size,
			queued: this.#queue.count,
			parked: this.#parked.count,
			overdueAnswered: this.#watchdog.overdueAnswered,
			longestRunningMs: this.#watchdog.longestRunningMs,
			refused: this.#control.refused,
		};
	}

	/** Calls `listener` once, at the next request or the end of the session. Adding it again meanwhile has no effect. */
	onNextRequest(listener: () => void): void {
		const listeners = this.#requestListeners;
		if (listeners.size === 0)
			void this.#control.waitForRequest().then(() => {
				const due = [...listeners];
				listeners.clear();
				for (const each of due) each();
			});
		listeners.add(listener);
	}

	/** Lists the clients that wait for a lock. See `listLockWaiters`. */
	lockWaiters(): readonly LockWaiter[] {
		return listLockWaiters(this.#parked);
	}

	/** Returns the reply counts and durations since the start, by opcode. */
	opcodeStats(): readonly OpcodeStats[] {
		return sumStats(this.#stats, this.#control.usedSlots);
	}

	/**
	 * Stops reading, and finishes the requests already read. The kernel queues further requests until `resume`, or for
	 * the next process.
	 * @returns undefined if requests are still running after `timeoutMs`; the session has then resumed.
	 */
	async suspend(timeoutMs: number): Promise<SessionHandover | undefined> {
		const mountpoint = cstring(this.#settings.mountpoint);
		let wakeupCall: Promise<unknown> | undefined;
		this.#control.isPaused = true;
		wakeAllWorkers(this.#election);
		const isBusy = (): boolean => this.#control.busy > 0;
		// Check twice: a worker may have dequeued the last request in between.
		const isDone = (): boolean => !isBusy() && this.#queue.count === 0 && !isBusy();
		for (const end = realClock.now() + timeoutMs; !isDone() && realClock.now() < end;) {
			// Generate a request to wake a worker that is blocked in read(2).
			wakeupCall ??= pooled
				.statx(AT_FDCWD, mountpoint, AT.STATX_FORCE_SYNC, Buffer.alloc(STATX_SIZE))
				.then(() => (wakeupCall = undefined));
			await sleep(realClock, 1);
		}
		if (!isDone()) {
			this.resume();
			return undefined;
		}
		const {fd, connection, requestLimits} = this.layout;
		return {fd, connection, requestLimits, waiting: drainQueue(this.#parked)};
	}

	/**
	 * Resumes serving, or starts serving a mount that was handed over.
	 * @param handover The result of this session's own `suspend`, if the handover was cancelled.
	 */
	resume(handover?: SessionHandover): void {
		this.#requeue(handover?.waiting ?? []);
		this.#control.isPaused = false;
		wakeAllWorkers(this.#election);
	}

	/** Queues requests that were read before a handover and still need a reply. */
	#requeue(waiting: readonly string[]): void {
		for (const text of waiting) {
			const request = Buffer.from(text, 'base64');
			const [opcode, low, high] = [request.readUInt32LE(4), request.readInt32LE(8), request.readInt32LE(12)];
			const entry = [request, request.length, opcode, low, high, this.#control.now()] as const;
			// Lock waits that overflow the queue are parked directly. The poller retries them after the queued ones.
			if (!this.#queue.push(...entry)) this.#parked.push(...entry);
		}
	}

	/**
	 * Unmounts. If files are open, unmounts lazily and invalidates their handles. Resolves within a few seconds even if
	 * requests hang.
	 */
	unmount(): Promise<void> {
		return (this.#unmounting ??= this.#unmount());
	}

	#tick(): void {
		const reason = this.#control.ended;
		if (reason !== undefined) {
			this.#cleanup ??= this.#cleanUp(reason);
			return;
		}
		const delayMs = this.#watchdog.tick();
		this.#scheduleTick(delayMs > TICK_MS ? 'idle' : 'busy', delayMs);
		if (this.#watchdogState === 'busy') return;
		// Listen before the check. A worker records its request before it notifies, so one of the two finds it.
		this.onNextRequest(this.#resumeWatchdog);
		if (this.#watchdog.mayPause && this.#control.ended === undefined)
			this.#scheduleTick('paused', times.fallbackMs);
		if (this.#isWaitingForQueue) return;
		this.#isWaitingForQueue = true;
		void this.#queue.waitUntilNonEmpty().then(() => this.#wake());
	}

	#scheduleTick(state: 'busy' | 'idle' | 'paused', delayMs: number): void {
		this.#watchdogState = state;
		this.#cancelTick();
		this.#cancelTick = systemClock.afterCoalesced(delayMs, () => this.#tick());
	}

	/** Most requests end at once, so the next tick is left to a wake-up that other timers share. */
	readonly #resumeWatchdog = (): void => {
		if (this.#watchdogState !== 'paused' || this.#cleanup !== undefined) return;
		const {idleTickMs} = this.#watchdog;
		this.#scheduleTick('idle', idleTickMs - (systemClock.now() % idleTickMs));
	};

	/** Ticks immediately, because a request was queued while the watchdog was idle. */
	#wake(): void {
		this.#isWaitingForQueue = false;
		if (this.#watchdogState !== 'busy' && this.#control.ended === undefined) this.#tick();
	}

	#fail(cause: unknown): void {
		this.#failure = cause;
		this.#control.end('failed');
		abortAndUnmount(this.#settings.mountpoint, this.#connection);
	}

	async #unmount(): Promise<void> {
		if (this.#control.ended === undefined) await this.#detach();
		this.#cleanup ??= this.#cleanUp(this.#control.ended ?? 'unmounted');
		await this.#cleanup;
	}

	/** Detaches the mount, and ends the connection. */
	async #detach(): Promise<void> {
		const {mountpoint} = this.#settings;
		const umount = async (flags: number): Promise<0 | Errno> => {
			if (findConnectionNumber(mountpoint) !== this.connection) return Errno.EINVAL;
			const done = pooled.umount2(cstring(mountpoint), flags | UMOUNT_NOFOLLOW);
			return withTimeout(done, STEP_MS, () => Errno.ETIMEDOUT, unrefClock);
		};
		let result = await umount(0);
		if (result === Errno.EBUSY) {
			result = await umount(MNT.DETACH);
			await this.#waitUntil(() => this.#isIdle(), DRAIN_MS);
		} else await this.#waitUntil(() => this.#control.ended !== undefined, DRAIN_MS);
		// Open files, other mount namespaces or hung requests can keep the connection alive, so abort it.
		if (this.#control.ended === undefined) {
			this.#control.end('unmounted');
			if (!this.#connection.abort()) await umount(MNT.FORCE | MNT.DETACH);
		}
		if (result === Errno.ETIMEDOUT) await umount(MNT.DETACH);
		// Never leave a dead mount, even after a failure above. The connection is aborted, so this cannot block.
		if (findConnectionNumber(mountpoint) === this.connection) abortAndUnmount(mountpoint, this.#connection);
	}

	#isIdle(): boolean {
		return this.#control.ended !== undefined || (this.stats().inFlight === 0 && this.#queue.count === 0);
	}

	async #waitUntil(condition: () => boolean, timeoutMs: number): Promise<void> {
		await pollUntil(condition, {intervalMs: 5, timeoutMs});
	}

	/**
	 * Whether the mount still exists although its connection has ended. After the kernel aborts a connection for a
	 * request timeout, the device returns the same error as after an unmount. The mount table is read first: if it shows
	 * a later mount that reuses the number, this connection was already gone by then.
	 */
	#isDeadMount(): boolean {
		return findConnectionNumber(this.#settings.mountpoint) === this.connection && this.#connection.exists();
	}

	/** Stops all threads and closes all descriptors, except the device while a hung thread may still use it. */
	async #cleanUp(ended: SessionEndReason): Promise<void> {
		const reason = ended === 'unmounted' && this.#isDeadMount() ? 'aborted' : ended;
		debug('%s: %s', this.#settings.mountpoint, reason);
		this.#resolveClosed(reason);
		this.#cancelTick();
		this.notifier.close();
		wakeAllWorkers(this.#election);
		this.#queue.cancelWait();
		// Workers normally exit by themselves. Terminate those that their module keeps alive, or that hang in JavaScript.
		const allExited =
			(await this.#pool.waitUntilEmpty(DRAIN_MS)) ||
			(this.#pool.terminate(), await this.#pool.waitUntilEmpty(DRAIN_MS));
		process.off('exit', this.#onExit);
		if (reason === 'aborted' || reason === 'failed')
			abortAndUnmount(this.#settings.mountpoint, this.#connection);
		this.#connection.close();
		if (allExited) {
			close(this.#fd);
			return;
		}
		// Keep the descriptor open: a thread that returns later would otherwise write its reply to a file that reuses the
		// number.
		void this.#pool.whenEmpty().then(() => close(this.#fd));
	}
}

const createMount = (
	settings: SessionSettings,
): {readonly fd: number; readonly connection: FuseConnection} => {
	const fd = openDevice();
	let connection: FuseConnection | undefined;
	try {
		connection = mountDevice(fd, {...settings, maxWrite: MAX_WRITE});
		handshake(fd, {maxWrite: MAX_WRITE, requestTimeoutS: chooseRequestTimeoutS(settings.requestLimits)});
		return {fd, connection};
	} catch (error) {
		if (connection !== undefined) abortAndUnmount(settings.mountpoint, connection);
		close(fd);
		throw error;
	}
};

/**
 * Mounts a filesystem and serves it in worker threads.
 * @throws HekafsError HEKAFS_USAGE, HEKAFS_NO_FUSE, HEKAFS_NOT_ROOT or HEKAFS_MOUNT_FAILED; nothing stays mounted
 *   then.
 */
export const mountSession = async (options: SessionOptions): Promise<Session> => {
	const settings = withDefaults(options);
	const {left} = settings;
	const {fd, connection} =
		left === undefined
			? createMount(settings)
			: {fd: left.fd, connection: new FuseConnection(left.connection)};
	debug('%s is connection %d', settings.mountpoint, connection.number);
	const session = new Session(fd, connection, settings);
	try {
		await session.start();
		return session;
	} catch (error) {
		await session.unmount();
		throw error;
	}
};
