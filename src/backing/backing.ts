/** A directory that may hang (a private mount, or a local directory), with a deadline for each call. */
import path from 'node:path';
import {type EventLoopUtilization} from 'node:perf_hooks';
import createDebug from 'debug';
import {HekafsError, type HekafsErrorCode} from '../errors.ts';
import {BackingDirectory, type Dirent} from './directory.ts';

/** The calls that a `Backing` takes. */
type CallName = Exclude<keyof BackingDirectory, 'close'>;
type CallResults = {readonly [K in CallName]: Awaited<ReturnType<BackingDirectory[K]>>};

interface CallOptions {
	/** From the call to the answer, including the wait for earlier calls. Up to as long again if this thread was busy meanwhile. */
	readonly timeoutMs: number;
}

export interface Backing extends AsyncDisposable {
	readonly root: string;
	/** Whether a call has passed its deadline and not answered since. Meanwhile, calls fail at once with HEKAFS_TIMEOUT. */
	readonly silent: boolean;
	/**
	 * Does one call of `BackingDirectory`. Calls are done one after the other, so a backing takes one thread of libuv's pool at most.
	 * A call that was not begun before its deadline is never done; one that was may still take effect later. Locks are the exception, since
	 * one that nobody knows of would stay: an `unlock` that fails is done later, and a lock that comes too late is given back.
	 * @throws HEKAFS_TIMEOUT · HEKAFS_MOUNT_LOST (no connection to the servers, or not mounted) · HEKAFS_NO_SPACE ·
	 * HEKAFS_STATE_INVALID (too long, not a regular file) · HEKAFS_STATE_UNREADABLE (any other errno: see `errnoOf`)
	 */
	call<K extends CallName>(
		name: K,
		args: Parameters<BackingDirectory[K]>,
		options: CallOptions,
	): Promise<CallResults[K]>;
	/**
	 * Closes its files, which ends its locks. Never hangs: behind a call that does, that happens later. Then abort the mount's connection,
	 * since the process can't exit while the call hangs.
	 */
	[Symbol.asyncDispose](): Promise<void>;
}

export interface BackingOptions {
	/** Absolute path. */
	readonly root: string;
	/** The FUSE connection that must be mounted there. Without this check, the directory below a lost mount would be taken for it. */
	readonly connection?: number;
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
		const args: Parameters<BackingDirectory['entriesFrom']> = [path, next, timeoutMs * 0.8];
		const part = await backing.call('entriesFrom', args, {timeoutMs});
		if (part === null) return null;
		for (const entry of part.entries) entries.push(entry);
		({next} = part);
	}
	return entries;
};

/** The calls of a `Backing` as methods; a directory is listed as a whole. */
export type Directory = Pick<BackingDirectory, CallName> & {
	readonly entries: (path: Uint8Array) => ReturnType<typeof entriesOf>;
};

/** @param limitMs the deadline of each call */
export const directoryOf = (backing: Backing, limitMs: (name: CallName) => number): Directory =>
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
	readonly name: CallName;
	readonly args: readonly unknown[];
	readonly timeoutMs: number;
	timer: NodeJS.Timeout;
	/** How busy this thread had been when the call was asked for. */
	readonly busySince: EventLoopUtilization;
	readonly resolve: (value: unknown) => void;
	readonly reject: (error: Error) => void;
}

const debug = createDebug('hekafs:backing');

/** How long `asyncDispose` waits for a call that is not known to hang. */
const CLOSE_TIMEOUT_MS = 1000;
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

const codeOf = (error: unknown): string | undefined =>
	error instanceof Error && 'code' in error && typeof error.code === 'string' ? error.code : undefined;

/** The name of the system error behind an error of `call` (`ENOTEMPTY`), undefined when there is none. */
export const errnoOf = (error: unknown): string | undefined =>
	error instanceof HekafsError ? codeOf(error.cause) : undefined;

const callError = (root: string, {name, args}: Call, cause: unknown): HekafsError => {
	const what = `${name} ${typeof args[0] === 'string' ? args[0] : ''}`.trim();
	const errno = codeOf(cause);
	const code = errno === undefined ? 'HEKAFS_INTERNAL' : (CODES[errno] ?? 'HEKAFS_STATE_UNREADABLE');
	return new HekafsError(code, `${what} below ${root} failed`, {cause});
};

const timeoutError = (root: string, name: string, why: string): HekafsError =>
	new HekafsError('HEKAFS_TIMEOUT', `${name} below ${root}: ${why}`, {
		remedy: 'Servers do not answer, or this machine is overloaded; see the log of the mount.',
	});

/** FUSE mounts have major device number 0; st_dev packs the minor as glibc's makedev does. */
const deviceOf = (connection: number): bigint =>
	(BigInt(connection) & 0xffn) | ((BigInt(connection) & ~0xffn) << 12n);

class QueuedBacking implements Backing {
	readonly root: string;
	readonly #directory: BackingDirectory;
	readonly #queue: Call[] = [];
	readonly #locked = new Set<unknown>();
	/** The call that is being made, and its end. */
	#current: Call | undefined;
	#made: Promise<void> = Promise.resolve();
	#silent = false;
	#closed: Promise<void> | undefined;

	constructor({root, connection}: BackingOptions) {
		this.root = root;
		this.#directory = new BackingDirectory(root, connection === undefined ? undefined : deviceOf(connection));
	}

	get silent(): boolean {
		return this.#silent;
	}

	async call<K extends CallName>(
		name: K,
		args: Parameters<BackingDirectory[K]>,
		{timeoutMs}: CallOptions,
	): Promise<CallResults[K]> {
		if (this.#closed !== undefined) throw this.#closedError();
		if (this.#queue.length >= MAX_QUEUED) throw timeoutError(this.root, name, 'too many calls are waiting');
		const value = await new Promise<unknown>((resolve, reject) => {
			const timer = setTimeout(() => this.#due(call), timeoutMs);
			const call: Call = {
				name,
				args,
				timeoutMs,
				timer,
				busySince: performance.eventLoopUtilization(),
				resolve,
				reject,
			};
			this.#queue.push(call);
			if (this.#silent) this.#failWaiting();
			else this.#next();
		});
		// The queue holds calls of all names, so their types end there; `#make` has called this one's method.
		return value as CallResults[K];
	}

	#next(): void {
		if (this.#current !== undefined) return;
		this.#current = this.#queue.shift();
		if (this.#current !== undefined) this.#made = this.#make(this.#current);
	}

	async #make(call: Call): Promise<void> {
		const {name, args} = call;
		// It may have been kept beyond its deadline.
		if (name === 'unlock') this.#allow(call, call.timeoutMs);
		const [outcome] = await Promise.allSettled([Reflect.apply(this.#directory[name], this.#directory, args)]);
		const wasLate = this.#silent;
		this.#current = undefined;
		this.#silent = false;
		clearTimeout(call.timer);
		if (name === 'unlock') this.#locked.delete(args[0]);
		else if (name === 'tryLock' && outcome.status === 'fulfilled' && outcome.value === true) {
			const file = String(args[0]);
			if (wasLate && !this.#locked.has(file))
				void this.call('unlock', [file], {timeoutMs: GIVE_BACK_TIMEOUT_MS}).catch(() => undefined);
			this.#locked.add(file);
		}
		if (outcome.status === 'fulfilled') call.resolve(outcome.value);
		else call.reject(callError(this.root, call, outcome.reason));
		this.#next();
	}

	/** A call goes on only at turns of this thread. The time in which that was busy, as with an fsync(2), is not the mount's. */
	#due(call: Call): void {
		this.#allow(call, Math.min(call.timeoutMs, performance.eventLoopUtilization(call.busySince).active));
	}

	/** The call is late after that time, and after the answers that have arrived by then. */
	#allow(call: Call, ms: number): void {
		clearTimeout(call.timer);
		call.timer = setTimeout(() => setImmediate(() => this.#late(call)), ms);
	}

	#late(call: Call): void {
		const {timeoutMs} = call;
		const queued = this.#queue.indexOf(call);
		if (queued === -1 && call !== this.#current) return;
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

	#closedError(): HekafsError {
		return new HekafsError('HEKAFS_NOT_RUNNING', `The backing ${this.root} was closed`);
	}

	async [Symbol.asyncDispose](): Promise<void> {
		for (const call of [this.#current ?? [], this.#queue.splice(0)].flat()) {
			clearTimeout(call.timer);
			call.reject(this.#closedError());
		}
		this.#closed ??= this.#made.then(async () => this.#directory.close());
		if (this.#silent) return;
		let timer: NodeJS.Timeout | undefined;
		const late = new Promise<void>(resolve => {
			timer = setTimeout(resolve, CLOSE_TIMEOUT_MS);
		});
		await Promise.race([this.#closed, late]);
		clearTimeout(timer);
	}
}

/** One backing for each user of a mount: the same at each call, so that a user whose call hangs takes no further thread of the pool. */
export class Backings implements AsyncDisposable {
	readonly #options: BackingOptions;
	readonly #byUser = new Map<string, Backing>();

	constructor(options: BackingOptions) {
		this.#options = options;
	}

	of(user: string): Backing {
		const backing = this.#byUser.get(user) ?? new QueuedBacking(this.#options);
		this.#byUser.set(user, backing);
		return backing;
	}

	async [Symbol.asyncDispose](): Promise<void> {
		await Promise.all([...this.#byUser.values()].map(async backing => backing[Symbol.asyncDispose]()));
	}
}

/** The first call opens the directory. */
export const openBacking = (options: BackingOptions): Backing => new QueuedBacking(options);
