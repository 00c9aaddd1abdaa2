/** Reads the tree for the hooks' scans. */
import {LRUCache} from 'lru-cache';
import {type Backing, bindBackingCalls} from '../../system/backing/backing.ts';
import {isRetryable} from '../../store/journal/ports.ts';
import {S_IFLNK, S_IFMT, S_IFREG} from '../../system/posix/statx.ts';
import {pathToBytes} from '../../system/util/byte-path.ts';
import {type HookTree, type HookTreeFile} from './hook-scan.ts';

/** Deadline for one call, such as listing one part of a large directory. */
const CALL_TIMEOUT_MS = 10_000;
/** A larger file is compared only by its attributes. */
const DIGEST_MAX_BYTES = 1 << 20;
/** A link and a target for each file that can match. */
const SUMMARIES_MAX = 2 * 65_536;

/**
 * Caches link targets and content digests across scans. Digests are needed because GlusterFS never moves a ctime
 * backwards, so that `cp -p` on a node whose clock is behind can leave all attributes as they were (GLUSTER.md G31).
 */
export class HookTreeReader {
	/** By inode number. Promises are stored, so that `invalidate` also covers a read in progress. */
	readonly #summaries = new LRUCache<string, {readonly stamp: string; readonly text: Promise<string | null>}>(
		{
			maxSize: SUMMARIES_MAX,
			sizeCalculation: () => 1,
		},
	);

	/**
	 * Makes the next scan read a file again.
	 * @param ino 16 hexadecimal digits.
	 * @returns Whether a scan has read the file.
	 */
	invalidate(ino: string): boolean {
		return this.#summaries.delete(ino);
	}

	/** Returns access to the tree through one mount. Its methods throw as `Backing.call`. */
	bind(backing: Backing, mountpoint: string): HookTree {
		const calls = bindBackingCalls(backing, () => CALL_TIMEOUT_MS);
		return {
			mountpoint,
			list: async path => calls.entries(pathToBytes(path)),
			lookUp: async path => calls.entryAt(pathToBytes(path)),
			summarize: async file => {
				const [type, path] = [file.mode & S_IFMT, pathToBytes(file.path)];
				if (type === S_IFLNK) return this.#readCached(file, async () => calls.readlink(path));
				if (type !== S_IFREG || file.size > DIGEST_MAX_BYTES) return null;
				return this.#readCached(file, async () => calls.digest(path, file.size));
			},
		};
	}

	async #readCached({ino, stamp}: HookTreeFile, read: () => Promise<string | null>): Promise<string | null> {
		const cached = this.#summaries.get(ino);
		if (cached?.stamp === stamp) return cached.text;
		const reading = read();
		this.#summaries.set(ino, {stamp, text: reading});
		let text: string | null = null;
		try {
			text = await reading;
		} catch (error) {
			// One file that is in split brain, or was replaced since the listing, must not pause all hooks.
			if (isRetryable(error)) throw error;
		} finally {
			if (text === null) this.invalidate(ino);
		}
		return text;
	}
}
