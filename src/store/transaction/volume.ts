/** A transaction's access to the private mount. It follows no symbolic links, and outlasts a switch to another mount. */
import pLimit from 'p-limit';
import {runInBacking, type Backing} from '../../system/backing/backing.ts';
import {orNull, isMissing, orThrow} from '../../system/backing/files.ts';
import {HekafsError} from '../../system/errors.ts';
import {isErrno, systemError} from '../../system/posix/errno.ts';
import {type BytePath, getBaseName, getParentPath} from '../../system/util/byte-path.ts';
import {type PausePoint} from '../../system/util/pause-point.ts';
import {retry} from '../../system/util/wait.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {isRetryable} from '../availability.ts';
import {statAt, openAt, isGone} from '../mirror/source.ts';
import {listNames} from '../mirror/store.ts';
import {type StoreNode} from '../node.ts';
import {close, O} from '../../system/posix/files.ts';

const CALL_TIMEOUT_MS = 60_000;
/** Longer than it takes to drop a dead server, or to change the server set. */
const RETRY = {intervalMs: 200, timeoutMs: 15_000};
/** A change of the server set and other transactions wait for the current batch. */
const BATCH = {durationMs: 250, items: 256};
/** Each call occupies a thread of libuv's pool. A brick has as many I/O threads. */
const CONCURRENCY = 16;
/** How many directories `forEach` works in at once. The kernel serializes the changes of one directory. */
const LANES = 8;

/** The subset of the controller state that transactions use; see src/heal/controller-state.ts. */
export interface TransactionNode extends StoreNode {
	readonly self: string;
	readonly ports: StoreNode['ports'] & {readonly atStep?: ((at: PausePoint) => Promise<void>) | undefined};
	readonly current:
		| {readonly generation: number; backingFor(user: 'transaction' | 'barrier'): Backing}
		| undefined;
}

/**
 * Throws unless a negative errno means that a name does not exist.
 * @throws The system error; ENOTCONN if the directory lists the name (GLUSTER.md G27).
 */
export const requireMissing = async (errno: number, directory: number, name: BytePath): Promise<null> => {
	if (!isMissing(errno)) orThrow(errno, displayPath(name));
	if (isGone(errno) && (await orNull(listNames(directory)))?.includes(name) === true)
		throw systemError('ENOTCONN', `too few servers have ${displayPath(name)}`);
	return null;
};

/** Returns the `struct statx` of a name, or null. Throws as `requireMissing`. */
export const lookUpName = async (directory: number, name: BytePath): Promise<Buffer | null> => {
	const statx = await statAt(directory, name, true);
	return isErrno(statx) ? requireMissing(statx, directory, name) : statx;
};

/** Opens the directories below a descriptor with O_PATH, each name only once. Dispose of it after all calls have ended. */
class OpenDirectories implements Disposable {
	readonly #opening: Map<BytePath, Promise<number | null>>;
	readonly #descriptors: number[] = [];

	constructor(base: number) {
		this.#opening = new Map([['', Promise.resolve(base)]]);
	}

	/** Returns null if there is no such directory. Throws as `requireMissing`. */
	async open(path: BytePath): Promise<number | null> {
		if (!this.#opening.has(path)) this.#opening.set(path, this.#openInParent(path));
		return this.#opening.get(path)!;
	}

	async #openInParent(path: BytePath): Promise<number | null> {
		const [parent, name] = [await this.open(getParentPath(path)), getBaseName(path)];
		if (parent === null) return null;
		const fd = await openAt(parent, name, O.PATH | O.DIRECTORY);
		if (isErrno(fd)) return requireMissing(fd, parent, name);
		this.#descriptors.push(fd);
		return fd;
	}

	[Symbol.dispose](): void {
		for (const fd of this.#descriptors) close(fd);
	}
}

/** Runs `use` with an O_PATH descriptor of a directory. Returns null if there is none. Throws as `requireMissing`. */
export const withDirectory = async <T>(
	base: number,
	path: BytePath,
	use: (fd: number) => Promise<T>,
): Promise<T | null> => {
	using directories = new OpenDirectories(base);
	const fd = await directories.open(path);
	return fd === null ? null : await use(fd);
};

/** Orders items so that neighbours are in different directories, and only LANES directories are in use at a time. */
const interleave = <T>(items: readonly T[], locate: (item: T) => BytePath): T[] => {
	const grouped = [...Map.groupBy(items, locate).values()].flat();
	const laneLength = Math.ceil(grouped.length / LANES);
	return [...Map.groupBy(grouped.keys(), i => i % laneLength).values()].flat().map(i => grouped[i]!);
};

/** Maps concurrently, and throws the first error only after all calls have ended, since they share descriptors. */
export const mapSettled = async <T, R>(items: Iterable<T>, run: (item: T) => Promise<R>): Promise<R[]> => {
	const limit = pLimit(CONCURRENCY);
	const calls = [...items].map(async item => limit(run, item));
	await Promise.allSettled(calls);
	return Promise.all(calls);
};

/** Each method counts as a mutation at the gate, and repeats its callback if the mount is lost. */
export class TransactionVolume {
	readonly #node: TransactionNode;
	readonly #user: 'transaction' | 'barrier';

	constructor(node: TransactionNode, user: 'transaction' | 'barrier') {
		this.#node = node;
		this.#user = user;
	}

	/** @throws HekafsError HEKAFS_MOUNT_LOST if writes stay refused; as `Backing.call`. */
	async withBacking<T>(use: (backing: Backing) => Promise<T>): Promise<T> {
		const {gate} = this.#node.ports;
		const attempt = async (): Promise<T> => {
			const [generation, mount] = [gate.enter(0), this.#node.current];
			try {
				if (generation !== mount?.generation)
					throw new HekafsError('HEKAFS_MOUNT_LOST', 'writes are refused');
				return await use(mount.backingFor(this.#user));
			} finally {
				if (generation !== 0) gate.exit();
			}
		};
		return retry(attempt, error => isRetryable(error) && gate.state !== 'refusing', {
			...RETRY,
			clock: this.#node.ports,
		});
	}

	async #atRoot<T>(use: (root: number) => Promise<T>): Promise<T> {
		return this.withBacking(async backing => runInBacking(backing, use, {timeoutMs: CALL_TIMEOUT_MS}));
	}

	/** Runs `withDirectory` from the root. Throws as `withBacking`. */
	async inDirectory<T>(path: BytePath, use: (fd: number) => Promise<T>): Promise<T | null> {
		return this.#atRoot(async root => withDirectory(root, path, use));
	}

	/**
	 * Calls `use` for each of some distinct items, concurrently and in any order. Throws as `withBacking`.
	 * @param use Receives the descriptors of the item's directory and of `base`.
	 * @param locate Returns the item's directory. The items of a missing directory are skipped.
	 * @returns False if `base` is missing.
	 */
	async forEach<T>(
		base: BytePath,
		items: readonly T[],
		locate: (item: T) => BytePath,
		use: (item: T, directory: number, base: number) => Promise<unknown>,
	): Promise<boolean> {
		const clock = this.#node.ports;
		const pending = new Set(interleave(items, locate));
		const runBatch = async (root: number): Promise<boolean> => {
			using directories = new OpenDirectories(root);
			const baseFd = await directories.open(base);
			if (baseFd === null) return false;
			const [queue, endMs] = [pending.values(), clock.now() + BATCH.durationMs];
			let started = 0;
			// The workers share the iterator, which a Set does not close when a loop is left.
			await mapSettled(Array.from({length: CONCURRENCY}), async () => {
				for (const item of queue) {
					const isLast = ++started >= BATCH.items;
					const fd = await directories.open(locate(item));
					if (fd !== null) await use(item, fd, baseFd);
					pending.delete(item);
					if (isLast || clock.now() >= endMs) return;
				}
			});
			return true;
		};
		while (pending.size > 0) if (!(await this.#atRoot(runBatch))) return false;
		return true;
	}
}
