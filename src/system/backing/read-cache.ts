/** Detects file changes from attributes, and caches read results for unchanged files. */
import {type StatxSummary, STATX, S_IFDIR, S_IFMT} from '../posix/statx.ts';
import {realClock} from '../util/wait.ts';

/**
 * Returns a string that changes with a file's attributes. The ctime alone is not enough, because a node whose clock is
 * behind leaves it unchanged (GLUSTER.md G31). A directory's stamp omits the times, which change with every entry.
 * @param attributes A `struct statx`.
 */
export const makeChangeStamp = (
	attributes: Buffer,
	{ino, size, mtimeSec, mtimeNsec, mode, uid, gid}: StatxSummary,
): string =>
	((mode & S_IFMT) === S_IFDIR
		? [ino, mode, uid, gid]
		: [
				ino,
				attributes.readBigInt64LE(STATX.ctimeSec),
				attributes.readUInt32LE(STATX.ctimeNsec),
				size,
				mtimeSec,
				mtimeNsec,
				mode,
				uid,
				gid,
			]
	).join(' ');

/** Returns the ctime of a `struct statx`, in ms since the epoch. */
export const readCtimeMs = (attributes: Buffer): number =>
	Number(attributes.readBigInt64LE(STATX.ctimeSec)) * 1000 +
	Math.floor(attributes.readUInt32LE(STATX.ctimeNsec) / 1_000_000);

/** A file changed more recently than this could change again within the same timestamp, so it is not cached. */
const STABLE_AFTER_MS = 2000;
/** Only a few small files use this cache. */
const ENTRIES_MAX = 1024;

/** Returns a string that changes with every change to a file, or to the entries of a directory. */
const makeContentStamp = (attributes: Buffer): string =>
	[
		attributes.readBigUInt64LE(STATX.ino),
		attributes.readBigInt64LE(STATX.ctimeSec),
		attributes.readUInt32LE(STATX.ctimeNsec),
		attributes.readBigInt64LE(STATX.mtimeSec),
		attributes.readUInt32LE(STATX.mtimeNsec),
		attributes.readBigUInt64LE(STATX.size),
	].join(' ');

/** Caches the contents of files and directories that are polled but rarely change. */
export class ReadCache {
	readonly #entries = new Map<
		string,
		{readonly stamp: string; readonly value: unknown; readonly atMs: number}
	>();

	/** Drops the cached result for a path. */
	invalidate(path: string): void {
		this.#entries.delete(path);
	}

	/**
	 * Returns the cached result if the attributes are unchanged, and otherwise calls `read`.
	 * @param attributes The file's current `struct statx`; undefined if unknown.
	 * @param maxAgeMs An older result is discarded even if the attributes match.
	 */
	async get<T>(
		path: string,
		attributes: Buffer | undefined,
		read: () => Promise<T>,
		maxAgeMs = Infinity,
	): Promise<T> {
		const stamp = attributes && makeContentStamp(attributes);
		const cached = this.#entries.get(path);
		// The cast is safe: `read` produced the cached value for this path.
		const atMs = realClock.now();
		if (cached !== undefined && cached.stamp === stamp && atMs - cached.atMs < maxAgeMs)
			return cached.value as T;
		this.#entries.delete(path);
		const changedMs = Number(attributes?.readBigInt64LE(STATX.ctimeSec) ?? 0n) * 1000;
		const value = await read();
		// Attributes without content indicate a spurious ENOENT while a server connects or disconnects (GLUSTER.md G27).
		const isCacheable = stamp !== undefined && value !== null;
		if (isCacheable && this.#entries.size < ENTRIES_MAX && Date.now() - changedMs > STABLE_AFTER_MS)
			this.#entries.set(path, {stamp, value, atMs});
		return value;
	}
}
