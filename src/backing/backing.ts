/** A directory that may hang (a private mount, or a local directory), reached from a thread of its own with a deadline for each call. */
import path from 'node:path';
import {type Worker} from 'node:worker_threads';
import createDebug from 'debug';
import {HekafsError, type HekafsErrorCode} from '../errors.ts';
import {type FromWorker, leaveThread, takeThread, type ToWorker} from './threads.ts';
import {type AllCalls, type Dirent} from './directory.ts';

interface CallOptions {
	/** From the call to the answer, including the wait for earlier calls. */
	readonly timeoutMs: number;
}

export interface Backing extends AsyncDisposable {
	readonly root: string;
	/** Whether a call has passed its deadline and not answered since. Meanwhile, calls fail at once with HEKAFS_TIMEOUT. */
	readonly silent: boolean;
	/**
	 * Does one of `AllCalls` in the thread; calls are done one after the other.
	 * A call that was not begun before its deadline is never done; one that was may still take effect later. Locks are the exception, since
	 * one that nobody knows of would stay: an `unlock` that fails is done later, and a lock that comes too late is given back.
	 * @throws HEKAFS_TIMEOUT · HEKAFS_MOUNT_LOST (no connection to the servers, or not mounted) · HEKAFS_NO_SPACE ·
	 * HEKAFS_STATE_INVALID (too long, not a regular file) · HEKAFS_STATE_UNREADABLE (any other errno: see `errnoOf`)
	 */
	call<K extends keyof AllCalls>(
		name: K,
		args: Parameters<AllCalls[K]>,
		options: CallOptions,
	): Promise<ReturnType<AllCalls[K]>>;
	/**
	 * Ends the thread, and with it its locks. Never hangs: a thread that does is left behind. Then abort the mount's connection, since the
	 * process can't exit while the thread hangs.
	 */
	[Symbol.asyncDispose](): Promise<void>;
}

export interface BackingOptions {
	/** Absolute path. */
	readonly root: string;
	/** The FUSE connection that must be mounted there. Without this check, the directory below a lost mount would be taken for it. */
	readonly connection?: number;
	/** From `takeThread`; else the first call takes one. */
	readonly thread?: Worker | undefined;
	/** For tests: when an idle thread ends, instead of REST_AFTER_MS. */
	readonly restAfterMs?: number;
}

/**
 * All that is in a directory (the path is bytes; empty: the root). A large one takes several calls, so that the deadline is one for each.
 * @returns null when there is no such directory
 */
export const entriesOf = async (
	backing: Pick<Backing, 'call'>,
	path: Uint8Array,
	{timeoutMs}: CallOptions,
): Promise<readonly Dirent[] | null> => {
	const entries: Dirent[] = [];
	for (let next: Uint8Array | undefined = Buffer.alloc(0); next !== undefined;) {
		const args: Parameters<AllCalls['entriesFrom']> = [path, next, timeoutMs * 0.8];
		const part = await backing.call('entriesFrom', args, {timeoutMs});
		if (part === null) return null;
		for (const entry of part.entries) entries.push(entry);
		({next} = part);
	}
	return entries;
};

/** The calls of a `Backing` as methods; a directory is listed as a whole. */
export type Directory = {
	readonly [K in keyof AllCalls]: (...args: Parameters<AllCalls[K]>) => Promise<ReturnType<AllCalls[K]>>;
} & {readonly entries: (path: Uint8Array) => ReturnType<typeof entriesOf>};

/** @param limitMs the deadline of each call */
export const directoryOf = (backing: Backing, limitMs: (name: keyof AllCalls) => number): Directory =>
	new Proxy({} as Directory, {
		get(_target, name: keyof Directory | 'then') {
			// It is no promise, though `await` asks.
			if (name === 'then') return undefined;
			if (name === 'entries')
				return async (path: Uint8Array) => entriesOf(backing, path, {timeoutMs: limitMs('entriesFrom')});
			return async (...args: never) => backing.call(name, args, {timeoutMs: limitMs(name)});
		},
	});

/**
 * To be called before a file of the machinery counts as missing: GlusterFS may deny one that exists, or a directory above it (ADR-0076).
 * @throws HekafsError HEKAFS_MOUNT_LOST when the name that was denied is in its directory's listing
 */
export const requireMissing = async (files: Pick<Directory, 'listAgain'>, file: string): Promise<void> => {
	const {dir, base} = path.parse(file);
	const names = await files.listAgain(dir);
	if (names === null && dir !== '') return requireMissing(files, dir);
	if (names?.includes(base) === false) return;
	throw new HekafsError('HEKAFS_MOUNT_LOST', `too few servers have ${file}`);
};

interface Call {
	readonly id: number;
	readonly name: keyof AllCalls;
	readonly args: unknown[];
	readonly timer: NodeJS.Timeout;
	readonly resolve: (value: unknown) => void;
	readonly reject: (error: Error) => void;
}

const debug = createDebug('hekafs:backing');

/** How long `asyncDispose` waits for a thread that is not known to hang. */
const CLOSE_TIMEOUT_MS = 1000;
/** A thread without calls and locks is given up after this time, since each takes 9 MiB (ADR-0046). The next call takes another one. */
const REST_AFTER_MS = 10_000;
/** For giving back a lock that came too late. */
const GIVE_BACK_TIMEOUT_MS = 10_000;
/** The caller has a fault if more calls wait. */
const MAX_QUEUED = 256;

const CODES: Readonly<Partial<Record<string, HekafsErrorCode>>> = {
	ENOTCONN: 'HEKAFS_MOUNT_LOST',
	ECONNABORTED: 'HEKAFS_MOUNT_LOST',
	ESTALE: 'HEKAFS_MOUNT_LOST',
	ENOSPC: 'HEKAFS_NO_SPACE',
	EDQUOT: 'HEKAFS_NO_SPACE',
	EFBIG: 'HEKAFS_STATE_INVALID',
	EINVAL: 'HEKAFS_STATE_INVALID',
};

/** The name of the system error behind an error of `call` (`ENOTEMPTY`), undefined when there is none. */
export const errnoOf = (error: unknown): string | undefined => {
	const cause = error instanceof HekafsError ? error.cause : undefined;
	if (!(cause instanceof Error) || !('code' in cause)) return undefined;
	return typeof cause.code === 'string' ? cause.code : undefined;
};

const callError = (
	root: string,
	{name, args}: Pick<Call, 'name' | 'args'>,
	failure: Extract<FromWorker, {kind: 'failed'}>,
): HekafsError => {
	const what = `${name} ${typeof args[0] === 'string' ? args[0] : ''}`.trim();
	const {errno} = failure;
	const cause = Object.assign(new Error(failure.message), errno === undefined ? {} : {code: errno});
	if (errno === undefined) return new HekafsError('HEKAFS_INTERNAL', `${what} below ${root} failed`, {cause});
	return new HekafsError(CODES[errno] ?? 'HEKAFS_STATE_UNREADABLE', `${what} below ${root} failed`, {cause});
};

const timeoutError = (root: string, name: string, why: string): HekafsError =>
	new HekafsError('HEKAFS_TIMEOUT', `${name} below ${root}: ${why}`, {
		remedy: 'Servers do not answer, or this machine is overloaded; see the log of the mount.',
	});

/** FUSE mounts have major device number 0; st_dev packs the minor as glibc's makedev does. */
const deviceOf = (connection: number): bigint =>
	(BigInt(connection) & 0xffn) | ((BigInt(connection) & ~0xffn) << 12n);

class ThreadBacking implements Backing {
	readonly root: string;
	readonly #device: bigint | undefined;
	#worker: Worker | undefined;
	/** Stops listening to the thread. */
	#unhear: () => void = () => undefined;
	readonly #queue: Call[] = [];
	/** Locked files; the locks end with the thread. */
	readonly #locked = new Set<unknown>();
	readonly #rest: NodeJS.Timeout;
	/** The call that the thread is making. */
	#current: Call | undefined;
	#silent = false;
	/** Whether the thread is still loading its modules; then it does not hang, however late it is. */
	#loading = false;
	#nextId = 1;
	#ended: HekafsError | undefined;

	constructor({root, connection, thread, restAfterMs = REST_AFTER_MS}: BackingOptions) {
		this.root = root;
		this.#device = connection === undefined ? undefined : deviceOf(connection);
		if (thread !== undefined) this.#worker = this.#use(thread);
		this.#rest = setTimeout(() => this.#restThread(), restAfterMs).unref();
	}

	#use(worker: Worker): Worker {
		this.#loading = true;
		worker.postMessage({kind: 'open', root: this.root, device: this.#device} satisfies ToWorker);
		const answered = (message: FromWorker): void => this.#answered(message);
		const failed = (error: Error): void => this.#end(this.#broken(error));
		const exited = (): void => this.#end(this.#broken());
		worker.on('message', answered).on('error', failed).on('exit', exited);
		this.#unhear = () => worker.off('message', answered).off('error', failed).off('exit', exited);
		return worker;
	}

	/**
	 * Gives the thread up.
	 * @returns when its files are closed; never rejects
	 */
	async #leaveThread(): Promise<void> {
		const worker = this.#worker;
		this.#worker = undefined;
		this.#unhear();
		if (worker === undefined) return;
		worker.unref();
		await leaveThread(worker);
	}

	/** Gives up a thread that was idle for a while. Not without a device: a new thread could not tell that it has the same directory. */
	#restThread(): void {
		const isIdle = this.#current === undefined && this.#locked.size === 0;
		if (isIdle && this.#device !== undefined) void this.#leaveThread();
	}

	get silent(): boolean {
		return this.#silent;
	}

	async call<K extends keyof AllCalls>(
		name: K,
		args: Parameters<AllCalls[K]>,
		{timeoutMs}: CallOptions,
	): Promise<ReturnType<AllCalls[K]>> {
		if (this.#ended !== undefined) throw this.#ended;
		if (this.#queue.length >= MAX_QUEUED) throw timeoutError(this.root, name, 'too many calls are waiting');
		const value = await new Promise<unknown>((resolve, reject) => {
			const id = this.#nextId++;
			// After the answers that have arrived: this thread itself may have been busy until now.
			const timer = setTimeout(() => setImmediate(() => this.#late(id, timeoutMs)), timeoutMs);
			this.#queue.push({id, name, args, timer, resolve, reject});
			if (this.#silent) this.#failWaiting();
			else this.#next();
		});
		// A Buffer crosses threads as a Uint8Array.
		const revived =
			value instanceof Uint8Array ? Buffer.from(value.buffer, value.byteOffset, value.length) : value;
		return revived as ReturnType<AllCalls[K]>;
	}

	#next(): void {
		if (this.#current !== undefined || this.#ended !== undefined) return;
		const call = this.#queue.shift();
		if (call === undefined) return;
		this.#current = call;
		const {id, name, args, timer} = call;
		// It may have been kept beyond its deadline.
		if (name === 'unlock') timer.refresh();
		this.#worker ??= this.#use(takeThread());
		this.#worker.postMessage({kind: 'call', id, name, args} satisfies ToWorker);
	}

	#answered(message: FromWorker): void {
		this.#loading = false;
		if (message.kind === 'ready' || message.kind === 'closed') return;
		const call = this.#current;
		if (call?.id !== message.id) return;
		this.#current = undefined;
		const wasLate = this.#silent;
		this.#silent = false;
		clearTimeout(call.timer);
		this.#rest.refresh();
		if (call.name === 'unlock') this.#locked.delete(call.args[0]);
		else if (call.name === 'tryLock' && message.kind === 'done' && message.value === true) {
			const file = String(call.args[0]);
			if (wasLate && !this.#locked.has(file))
				void this.call('unlock', [file], {timeoutMs: GIVE_BACK_TIMEOUT_MS}).catch(() => undefined);
			this.#locked.add(file);
		}
		if (message.kind === 'done') call.resolve(message.value);
		else call.reject(callError(this.root, call, message));
		this.#next();
	}

	#late(id: number, timeoutMs: number): void {
		const queued = this.#queue.findIndex(call => call.id === id);
		const call = queued === -1 ? this.#current : this.#queue[queued];
		if (call?.id !== id) return;
		debug('%s: %s is late after %d ms', this.root, call.name, timeoutMs);
		call.reject(timeoutError(this.root, call.name, `no answer within ${timeoutMs} ms`));
		if (queued === -1) {
			this.#silent = true;
			this.#failWaiting();
		} else if (call.name !== 'unlock') this.#queue.splice(queued, 1);
	}

	/** Calls that wait behind a late one fail now, instead of at their own deadlines. An `unlock` stays in the queue. */
	#failWaiting(): void {
		for (const waiting of this.#queue.splice(0)) {
			waiting.reject(timeoutError(this.root, waiting.name, 'an earlier call has no answer'));
			if (waiting.name === 'unlock') this.#queue.push(waiting);
			else clearTimeout(waiting.timer);
		}
	}

	#broken(cause?: unknown): HekafsError {
		return new HekafsError('HEKAFS_INTERNAL', `The thread for ${this.root} has ended`, {cause});
	}

	/** Fails all calls from now on, with the first reason. */
	#end(error: HekafsError): void {
		this.#ended ??= error;
		const waiting = [...(this.#current === undefined ? [] : [this.#current]), ...this.#queue.splice(0)];
		this.#current = undefined;
		for (const call of waiting) {
			clearTimeout(call.timer);
			call.reject(this.#ended);
		}
	}

	async [Symbol.asyncDispose](): Promise<void> {
		const hangs = this.#silent && !this.#loading;
		this.#end(new HekafsError('HEKAFS_NOT_RUNNING', `The backing ${this.root} was closed`));
		clearTimeout(this.#rest);
		const left = this.#leaveThread();
		if (hangs) return;
		let timer: NodeJS.Timeout | undefined;
		const late = new Promise<void>(resolve => {
			timer = setTimeout(resolve, CLOSE_TIMEOUT_MS);
		});
		await Promise.race([left, late]);
		clearTimeout(timer);
	}
}

/** The first call starts the thread and opens the directory. */
export const openBacking = (options: BackingOptions): Backing => new ThreadBacking(options);
