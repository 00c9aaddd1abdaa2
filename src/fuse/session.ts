/** A mounted filesystem: its interface, the handshake, workers, watchdog, and an end that works whatever hangs. */
import createDebug from 'debug';
import {HekafsError} from '../errors.ts';
import {ERRNO} from '../posix/errno.ts';
import {write} from '../posix/files.ts';
import {AT, AT_FDCWD, cstring} from '../posix/libc.ts';
import * as pooled from '../posix/pooled.ts';
import {STATX_SIZE} from '../posix/statx.ts';
import {FuseConnection, MNT, UMOUNT_NOFOLLOW} from '../posix/mount.ts';
import {afterAbout} from '../util/repeat.ts';
import {Control, createControlBuffer, type EndReason} from './control.ts';
import {
	closeDevice,
	connectionAt,
	handshake,
	mountDevice,
	openDevice,
	resolveMountpoint,
	tearDown,
} from './device.ts';
import {type AnswerError} from './interrupts.ts';
import {
	type LeftSession,
	placesOfSession,
	recallRequests,
	type SessionPlaces,
	takeAll,
} from './recovered-session.ts';
import {createLockWaitBuffers, listLockWaiters, type LockWaiter} from './lock-waits.ts';
import {Notifier} from './notifier.ts';
import {WorkerPool} from './pool.ts';
import {createQueueBuffers, RequestQueue} from './queue.ts';
import {callEverybody, createTurnBuffer} from './reader-election.ts';
import {deadlines, limitToAskFor, readRequestLimits, type RequestLimits} from './request-limits.ts';
import {addUp, createTallyBuffer, type Tallied, Tally} from './stats.ts';
import {TICK_MS, Watchdog} from './watchdog.ts';
import {type OpcodeName, OUT_HEADER_SIZE, READ_BUFFER_SLACK} from './wire/abi.ts';
import {encodeErrorReply} from './wire/reply.ts';

export interface SessionOptions {
	/** A mount that an earlier process has left to this one, served from `goOn` on; undefined: a new one is made. */
	readonly left?: LeftSession | undefined;
	/** A directory; its last component is no symbolic link. */
	readonly mountpoint: string;
	/** Shown in /proc/mounts as `<fsname> <mountpoint> fuse.<subtype>`. */
	readonly fsname: string;
	readonly subtype: string;
	/** Run in each worker thread; it calls `serve`. Its `workerData.user` is `workerData`. */
	readonly workerModule: URL;
	readonly workerData: unknown;
	/**
	 * Threads that serve at the same time while nothing hangs, at least 2. Two always exist (STEADY_WORKERS), the others are started when
	 * requests wait. Default 8.
	 */
	readonly workers?: number;
	/** The most threads when requests hang. Default 128. */
	readonly maxWorkers?: number;
	/** A request that takes longer is answered with ETIMEDOUT. Default 10,000. */
	readonly deadlineMs?: number;
	/** Deadlines of single opcodes; 0: none (the default of SETLKW). */
	readonly deadlinesMs?: Readonly<Partial<Record<OpcodeName, number>>>;
	/** Largest WRITE and READ in bytes: a multiple of 4096, at most 1 MiB. Default 256 KiB. */
	readonly maxWrite?: number;
	readonly allowOther?: boolean;
	readonly defaultPermissions?: boolean;
	/** Whether flock and fcntl locks come to the filesystem. Default true. */
	readonly locks?: boolean;
	/** Whether listings may carry attributes, which are useless to a kernel that may not keep them. Default true. */
	readonly readdirplus?: boolean;
	/** The kernel's limits for requests. Default: those of this machine. */
	readonly requestLimits?: RequestLimits;
	/** Called with messages that worker modules post to their parentPort. */
	readonly onMessage?: (message: unknown) => void;
	/** Called with bugs of the filesystem or of this layer: an operation threw, the kernel rejected an answer, a worker died. */
	readonly onProblem?: (problem: string) => void;
}

/** The worker that reads, and the last free one, which never runs anything that may hang. Each has a heap: ADR-0046. */
const STEADY_WORKERS = 2;

/** Options with every default filled in. */
type SessionSettings = Required<Omit<SessionOptions, 'deadlinesMs' | 'left'>> &
	Pick<SessionOptions, 'deadlinesMs' | 'left'>;

/** Fills in the defaults, and checks the options. @throws HekafsError HEKAFS_USAGE, HEKAFS_MOUNT_FAILED (no such directory) */
const withDefaults = (options: SessionOptions): SessionSettings => {
	const settings: SessionSettings = {
		workers: 8,
		maxWorkers: 128,
		deadlineMs: 10_000,
		maxWrite: 256 * 1024,
		allowOther: true,
		defaultPermissions: true,
		locks: true,
		readdirplus: true,
		requestLimits: options.left?.requestLimits ?? readRequestLimits(),
		onMessage: () => undefined,
		onProblem: () => undefined,
		...options,
		mountpoint: resolveMountpoint(options.mountpoint),
	};
	const {maxWrite, workers, maxWorkers} = settings;
	if (maxWrite % 4096 !== 0 || maxWrite < 4096 || maxWrite > 1 << 20)
		throw new HekafsError('HEKAFS_USAGE', `maxWrite ${maxWrite} is no multiple of 4096 up to 1 MiB`);
	// A single worker would always be the last free one, and never run anything.
	if (workers < STEADY_WORKERS || maxWorkers < workers)
		throw new HekafsError(
			'HEKAFS_USAGE',
			`${workers} workers of at most ${maxWorkers}: need ${STEADY_WORKERS} or more`,
		);
	return settings;
};

export interface SessionStats {
	readonly workers: number;
	readonly inFlight: number;
	readonly queued: number;
	/** Clients that wait for a lock. */
	readonly parked: number;
	readonly overdueAnswered: number;
	readonly requests: number;
	/** Requests refused because the queue was full. */
	readonly refused: number;
	/**
	 * Threads that still hang in a system call after the end of the session. While there are any, `process.exit()` does not return, since
	 * it joins all threads: end such a process by SIGKILL.
	 */
	readonly stuckWorkers: number;
}

export interface Session extends AsyncDisposable {
	/** N of /sys/fs/fuse/connections/N. */
	readonly connection: number;
	/** Where the next process finds what it needs if this one is killed. */
	readonly places: SessionPlaces;
	/** Resolves with the reason when the kernel sends no more requests. */
	readonly closed: Promise<EndReason>;
	readonly notifier: Notifier;
	stats(): SessionStats;
	/** The clients that wait for a lock, as `listLockWaiters`. */
	lockWaiters(): readonly LockWaiter[];
	/** Counts of the answers since the start, by opcode. */
	tallied(): readonly Tallied[];
	/**
	 * Answers what was read, and reads no more: the kernel keeps further requests until `goOn`, or for the next process.
	 * @returns undefined when something takes longer than `limitMs`; then the session goes on
	 */
	leave(limitMs: number): Promise<LeftSession | undefined>;
	/** Serves again, or begins to serve a mount that was left. @param left what `leave` of this session has returned */
	goOn(left?: LeftSession): void;
	/**
	 * Unmounts, also with files open (then lazily, and their handles die). Resolves within a few seconds whatever hangs.
	 * @param options lazy: do not even try a plain unmount
	 */
	unmount(options?: {readonly lazy?: boolean}): Promise<void>;
}

const debug = createDebug('hekafs:fuse');

/** Slots that are not used cost no memory. */
const QUEUE_SLOTS = 1024;
const QUEUE_RESERVED = 64;
/** How long each step of the end may take before the next, more forceful one. */
const STEP_MS = 2000;
/** How long operations in flight may go on after a lazy unmount. */
const DRAIN_MS = 1000;

const sleep = (ms: number): Promise<void> => new Promise(resolve => setTimeout(resolve, ms));
/** A timer that does not keep the process alive. */
const timeout = (ms: number): Promise<void> => new Promise(resolve => setTimeout(resolve, ms).unref());

class FuseSession implements Session {
	readonly closed: Promise<EndReason>;
	readonly notifier: Notifier;
	readonly places: SessionPlaces;
	readonly #fd: number;
	readonly #connection: FuseConnection;
	readonly #settings: SessionSettings;
	readonly #control: Control;
	readonly #queue: RequestQueue;
	/** Those of clients that wait for a lock. */
	readonly #parked: RequestQueue;
	readonly #pool: WorkerPool;
	readonly #watchdog: Watchdog;
	readonly #turn: SharedArrayBuffer;
	readonly #tally: SharedArrayBuffer;
	/** Cancels the next tick. */
	#callOff: () => void = () => undefined;
	#isCalm = false;
	#waitsForRequest = false;
	readonly #onExit: () => void;
	#resolveClosed!: (reason: EndReason) => void;
	#failure: unknown;
	#unmounting: Promise<void> | undefined;
	/** The clean-up after the end of the session, once it has begun. */
	#ending: Promise<void> | undefined;
	#stuckWorkers = 0;

	constructor(fd: number, connection: FuseConnection, settings: SessionSettings) {
		this.#fd = fd;
		this.#connection = connection;
		this.#settings = settings;
		this.closed = new Promise(resolve => (this.#resolveClosed = resolve));
		const controlBuffer = createControlBuffer(settings.maxWorkers);
		const queueBuffers = createQueueBuffers(
			QUEUE_SLOTS,
			QUEUE_RESERVED,
			settings.maxWrite + READ_BUFFER_SLACK,
		);
		const lockWaits = createLockWaitBuffers();
		this.places = placesOfSession(
			{fd, connection: connection.number, requestLimits: settings.requestLimits},
			controlBuffer,
			queueBuffers,
			lockWaits.parked,
		);
		const turn = (this.#turn = createTurnBuffer());
		const tally = (this.#tally = createTallyBuffer(settings.maxWorkers));
		const control = (this.#control = new Control(controlBuffer));
		control.isPaused = settings.left !== undefined;
		deadlines(settings).forEach((ms, opcode) => control.setDeadlineMs(opcode, ms));
		const queue = (this.#queue = new RequestQueue(queueBuffers));
		const message = Buffer.alloc(OUT_HEADER_SIZE);
		const answer: AnswerError = (low, high, error) => {
			encodeErrorReply(message, low, high, error);
			write(fd, message);
		};
		const {workers, maxWrite, workerModule, workerData, onMessage, onProblem, maxWorkers} = settings;
		const pool = (this.#pool = new WorkerPool({
			fd,
			workerModule,
			workerData,
			steady: STEADY_WORKERS,
			maxWrite,
			control,
			controlBuffer,
			queue: queueBuffers,
			lockWaits,
			turn,
			tally,
			answer,
			onMessage,
			onProblem,
			onFailure: cause => this.#fail(cause),
		}));
		const grow = (count: number): void => {
			debug('%d more workers: requests wait', count);
			pool.start(count);
		};
		const parked = (this.#parked = new RequestQueue(lockWaits.parked));
		const starting = (): number => pool.starting;
		const late = new Tally(tally, maxWorkers);
		const onOverdue = (opcode: number): void => late.count(opcode, -ERRNO.ETIMEDOUT);
		const seen = {control, queue, parked, workers, maxWorkers};
		this.#watchdog = new Watchdog({...seen, answer, onOverdue, grow, starting});
		this.notifier = new Notifier(fd);
		this.#tick();
		this.#onExit = (): void => tearDown(settings.mountpoint, connection);
		// Without this, process.exit() would wait for threads that read from the device.
		process.on('exit', this.#onExit);
	}

	get connection(): number {
		return this.#connection.number;
	}

	/** Starts the steady workers and waits until they serve. */
	async start(): Promise<void> {
		const {left} = this.#settings;
		if (left !== undefined) this.#take(recallRequests(left, message => write(this.#fd, message)));
		this.#pool.start(STEADY_WORKERS);
		if (this.#pool.size < STEADY_WORKERS) {
			const why = 'the mount was not served: no memory or threads are left';
			const error = new HekafsError('HEKAFS_MOUNT_FAILED', why, {remedy: 'See free and ulimit -u.'});
			// Not by unmount(2), for which there is no thread either.
			this.#fail(error);
			throw error;
		}
		while (this.#pool.serving < STEADY_WORKERS) {
			if (this.#control.ended !== undefined)
				throw new HekafsError('HEKAFS_MOUNT_FAILED', `the mount was not served: ${this.#control.ended}`, {
					cause: this.#failure,
				});
			await sleep(5);
		}
	}

	stats(): SessionStats {
		return {
			...this.#control.totals(),
			workers: this.#pool.size,
			queued: this.#queue.count,
			parked: this.#parked.count,
			overdueAnswered: this.#watchdog.overdueAnswered,
			refused: this.#control.refused,
			stuckWorkers: this.#stuckWorkers,
		};
	}

	lockWaiters(): readonly LockWaiter[] {
		return listLockWaiters(this.#parked);
	}

	tallied(): readonly Tallied[] {
		return addUp(this.#tally, this.#control.usedSlots);
	}

	async leave(limitMs: number): Promise<LeftSession | undefined> {
		const mountpoint = cstring(this.#settings.mountpoint);
		let asking: Promise<unknown> | undefined;
		this.#control.isPaused = true;
		callEverybody(this.#turn);
		const isBusy = (): boolean => this.#control.busy > 0;
		// Twice: a worker may have begun with the last request of the queue in between.
		const isDone = (): boolean => !isBusy() && this.#queue.count === 0 && !isBusy();
		for (const end = performance.now() + limitMs; !isDone() && performance.now() < end;) {
			// A worker that waits for a request gets one.
			asking ??= pooled
				.statx(AT_FDCWD, mountpoint, AT.STATX_FORCE_SYNC, Buffer.alloc(STATX_SIZE))
				.then(() => (asking = undefined));
			await sleep(1);
		}
		if (!isDone()) {
			this.goOn();
			return undefined;
		}
		const {fd, connection, requestLimits} = this.places;
		return {fd, connection, requestLimits, waiting: takeAll(this.#parked)};
	}

	goOn(left?: LeftSession): void {
		this.#take(left?.waiting ?? []);
		this.#control.isPaused = false;
		callEverybody(this.#turn);
	}

	/** Takes requests that an earlier process has read, and not answered. */
	#take(waiting: readonly string[]): void {
		for (const text of waiting) {
			const request = Buffer.from(text, 'base64');
			const [opcode, low, high] = [request.readUInt32LE(4), request.readInt32LE(8), request.readInt32LE(12)];
			const entry = [request, request.length, opcode, low, high, this.#control.now()] as const;
			// The waiter tries those of the queue, and the others after them.
			if (!this.#queue.push(...entry)) this.#parked.push(...entry);
		}
	}

	unmount({lazy = false}: {readonly lazy?: boolean} = {}): Promise<void> {
		return (this.#unmounting ??= this.#unmount(lazy));
	}

	[Symbol.asyncDispose](): Promise<void> {
		return this.unmount();
	}

	#tick(): void {
		const reason = this.#control.ended;
		if (reason !== undefined) {
			this.#ending ??= this.#cleanUp(reason);
			return;
		}
		const restMs = this.#watchdog.tick();
		this.#callOff = afterAbout(restMs, () => this.#tick());
		this.#isCalm = restMs > TICK_MS;
		if (!this.#isCalm || this.#waitsForRequest) return;
		this.#waitsForRequest = true;
		void this.#queue.untilPushed().then(() => this.#wake());
	}

	/** A request waits for a thread. */
	#wake(): void {
		this.#waitsForRequest = false;
		if (!this.#isCalm || this.#control.ended !== undefined) return;
		this.#callOff();
		this.#tick();
	}

	#fail(cause: unknown): void {
		this.#failure = cause;
		this.#control.end('failed');
		tearDown(this.#settings.mountpoint, this.#connection);
	}

	async #unmount(lazy: boolean): Promise<void> {
		if (this.#control.ended === undefined) await this.#detach(lazy);
		this.#ending ??= this.#cleanUp(this.#control.ended ?? 'unmounted');
		await this.#ending;
	}

	/** Detaches the mount, and ends the connection. */
	async #detach(lazy: boolean): Promise<void> {
		const {mountpoint} = this.#settings;
		const umount = async (flags: number): Promise<number> => {
			if (connectionAt(mountpoint) !== this.connection) return -ERRNO.EINVAL;
			const done = pooled.umount2(cstring(mountpoint), flags | UMOUNT_NOFOLLOW);
			return Promise.race([done, timeout(STEP_MS).then(() => -ERRNO.ETIMEDOUT)]);
		};
		let result = lazy ? -ERRNO.EBUSY : await umount(0);
		if (result === -ERRNO.EBUSY) {
			result = await umount(MNT.DETACH);
			await this.#until(() => this.#isIdle(), DRAIN_MS);
		} else await this.#until(() => this.#control.ended !== undefined, DRAIN_MS);
		// Open files, other mount namespaces or hung requests keep the connection alive; that ends here.
		if (this.#control.ended === undefined) {
			this.#control.end('unmounted');
			if (!this.#connection.abort()) await umount(MNT.FORCE | MNT.DETACH);
		}
		if (result === -ERRNO.ETIMEDOUT) await umount(MNT.DETACH);
		// No dead mount stays, even after a failure above. The connection is aborted, so this can't block.
		if (connectionAt(mountpoint) === this.connection) tearDown(mountpoint, this.#connection);
	}

	#isIdle(): boolean {
		return this.#control.ended !== undefined || (this.stats().inFlight === 0 && this.#queue.count === 0);
	}

	async #until(condition: () => boolean, timeoutMs: number): Promise<void> {
		for (const end = performance.now() + timeoutMs; !condition() && performance.now() < end;) await sleep(5);
	}

	/**
	 * Whether the mount still exists after the end of the connection. When the kernel ends a connection because a request took too long,
	 * the device gives the same error as after an unmount. The mount table is read first: if it shows a later mount with our number, our
	 * connection has ended before.
	 */
	#isDeadMount(): boolean {
		return connectionAt(this.#settings.mountpoint) === this.connection && this.#connection.exists();
	}

	/** After the end: ends all threads and closes all descriptors, except those that a system call holds. */
	async #cleanUp(ended: EndReason): Promise<void> {
		const reason = ended === 'unmounted' && this.#isDeadMount() ? 'aborted' : ended;
		debug('%s: %s', this.#settings.mountpoint, reason);
		this.#resolveClosed(reason);
		this.#callOff();
		this.notifier.close();
		callEverybody(this.#turn);
		this.#queue.endWait();
		// Workers end by themselves. The second attempt ends those that a module keeps alive, or that hang in JavaScript.
		const gone =
			(await this.#pool.empty(DRAIN_MS)) || (this.#pool.terminate(), await this.#pool.empty(DRAIN_MS));
		process.off('exit', this.#onExit);
		if (reason === 'aborted' || reason === 'failed') tearDown(this.#settings.mountpoint, this.#connection);
		this.#connection.close();
		if (gone) {
			closeDevice(this.#fd);
			return;
		}
		// The descriptor stays open: a thread that returns later would otherwise write its answer to another file with that number.
		this.#stuckWorkers = this.#pool.size;
		void this.#pool.whenEmpty().then(() => {
			this.#stuckWorkers = 0;
			closeDevice(this.#fd);
		});
	}
}

const mountAnew = (settings: SessionSettings): {readonly fd: number; readonly connection: FuseConnection} => {
	const fd = openDevice();
	let connection: FuseConnection | undefined;
	try {
		connection = mountDevice(fd, settings);
		handshake(fd, {...settings, requestTimeoutS: limitToAskFor(settings.requestLimits)});
		return {fd, connection};
	} catch (error) {
		if (connection !== undefined) tearDown(settings.mountpoint, connection);
		closeDevice(fd);
		throw error;
	}
};

/**
 * Mounts a filesystem and serves it in worker threads.
 * @throws HekafsError HEKAFS_USAGE, HEKAFS_NO_FUSE, HEKAFS_NOT_ROOT, HEKAFS_MOUNT_FAILED; then nothing stays mounted
 */
export const mountSession = async (options: SessionOptions): Promise<Session> => {
	const settings = withDefaults(options);
	const {left} = settings;
	const {fd, connection} =
		left === undefined ? mountAnew(settings) : {fd: left.fd, connection: new FuseConnection(left.connection)};
	debug('%s is connection %d', settings.mountpoint, connection.number);
	const session = new FuseSession(fd, connection, settings);
	try {
		await session.start();
		return session;
	} catch (error) {
		await session.unmount();
		throw error;
	}
};
