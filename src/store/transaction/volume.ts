/** A transaction's access to the private mount. It follows no symbolic links, and outlasts a switch to another mount. */
import pLimit from 'p-limit';
import {runInBacking, type Backing} from '../../system/backing/backing.ts';
import {orNull, isMissing, orThrow} from '../../system/backing/files.ts';
import {HekafsError} from '../../system/errors.ts';
import {isErrno, systemError} from '../../system/posix/errno.ts';
import {type BytePath, assumeBytePath, splitNames} from '../../system/util/byte-path.ts';
import {groupBy} from '../../system/util/group-by.ts';
import {type PausePoint} from '../../system/util/pause-point.ts';
import {retry} from '../../system/util/wait.ts';
import {displayPath} from '../journal/log.ts';
import {isRetryable} from '../journal/ports.ts';
import {statAt, openAt, isGone} from '../mirror/source.ts';
import {listNames} from '../mirror/store.ts';
import {type StoreNode} from '../node.ts';
import {close, O} from '../../system/posix/files.ts';

const CALL_TIMEOUT_MS = 60_000;
/** Longer than it takes to drop a dead server, or to change the server set. */
const RETRY = {intervalMs: 200, timeoutMs: 15_000};
/** A change of the server set waits for the current batch. */
const BATCH_SIZE = 32;
const CONCURRENCY = 8;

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

/** Runs `use` with an O_PATH descriptor of a directory. Returns null if there is none. Throws as `requireMissing`. */
export const withDirectory = async <T>(
	base: number,
	path: BytePath,
	use: (fd: number) => Promise<T>,
): Promise<T | null> => {
	const [name] = splitNames(path);
	if (name === undefined) return use(base);
	const fd = await openAt(base, name, O.PATH | O.DIRECTORY);
	if (isErrno(fd)) return requireMissing(fd, base, name);
	return withDirectory(fd, assumeBytePath(path.slice(name.length + 1)), use).finally(() => close(fd));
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

	/** Runs `withDirectory` from the root, whose descriptor `use` receives too. Throws as `withBacking`. */
	async inDirectory<T>(path: BytePath, use: (fd: number, root: number) => Promise<T>): Promise<T | null> {
		return this.withBacking(async backing =>
			runInBacking(backing, async root => withDirectory(root, path, async fd => use(fd, root)), {
				timeoutMs: CALL_TIMEOUT_MS,
			}),
		);
	}

	/**
	 * Calls `use` for each item, in batches. Throws as `withBacking`.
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
		for (let i = 0; i < items.length; i += BATCH_SIZE) {
			const groups = groupBy(items.slice(i, i + BATCH_SIZE), locate);
			const results = await this.inDirectory(base, async (baseFd, root) =>
				mapSettled(groups, async ([path, group]) =>
					withDirectory(root, path, async fd => mapSettled(group, async item => use(item, fd, baseFd))),
				),
			);
			if (results === null) return false;
		}
		return true;
	}
}
