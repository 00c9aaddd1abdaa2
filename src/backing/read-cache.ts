/** Detects from attributes whether a file has changed, and keeps the results for files that have not. */
import {type StateOfFile, STATX} from '../posix/statx.ts';

const S_IFMT = 0o170000;
const S_IFDIR = 0o040000;

/**
 * A text that differs for each state of a file: each change moves the ctime, which no user can set. The ctime of a directory changes with
 * every name in it, so it is left out.
 */
export const stampFrom = (
	attributes: Buffer,
	{ino, size, mtimeSec, mtimeNsec, mode, uid, gid}: StateOfFile,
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
			]
	).join(' ');

/** When the file or its attributes were last changed, ms since 1970. */
export const changedMsFrom = (attributes: Buffer): number =>
	Number(attributes.readBigInt64LE(STATX.ctimeSec)) * 1000 +
	Math.floor(attributes.readUInt32LE(STATX.ctimeNsec) / 1_000_000);

/** A file that was changed less than this ago may change again without a new time stamp, so it is read again. */
const SETTLED_AFTER_MS = 2000;
/** Only some small files are read in this way. */
const ENTRIES_MAX = 1024;

/** A text that differs for each state of a file, or of the names in a directory. No user can set the ctime. */
const contentStamp = (attributes: Buffer): string =>
	[
		attributes.readBigUInt64LE(STATX.ino),
		attributes.readBigInt64LE(STATX.ctimeSec),
		attributes.readUInt32LE(STATX.ctimeNsec),
		attributes.readBigInt64LE(STATX.mtimeSec),
		attributes.readUInt32LE(STATX.mtimeNsec),
		attributes.readBigUInt64LE(STATX.size),
	].join(' ');

/** Caches the results for files and directories that are read again and again, most of which never change. */
export class Remembered {
	readonly #entries = new Map<
		string,
		{readonly stamp: string; readonly value: unknown; readonly atMs: number}
	>();

	forget(path: string): void {
		this.#entries.delete(path);
	}

	/**
	 * @param attributes the file's present `struct statx`; undefined when unknown
	 * @param read reads the file
	 * @param keepMs after this time the file is read again anyway
	 * @returns the cached result if the attributes are the same, else a new one
	 */
	async get<T>(
		path: string,
		attributes: Buffer | undefined,
		read: () => Promise<T>,
		keepMs = Infinity,
	): Promise<T> {
		const stamp = attributes && contentStamp(attributes);
		const known = this.#entries.get(path);
		// `read` produced it when this path was last asked for.
		const atMs = performance.now();
		if (known !== undefined && known.stamp === stamp && atMs - known.atMs < keepMs) return known.value as T;
		this.#entries.delete(path);
		const changedMs = Number(attributes?.readBigInt64LE(STATX.ctimeSec) ?? 0n) * 1000;
		const value = await read();
		// Attributes of what can't be found: GlusterFS denies it just now, since a server comes or goes (ADR-0076).
		const isTrue = stamp !== undefined && value !== null;
		if (isTrue && this.#entries.size < ENTRIES_MAX && Date.now() - changedMs > SETTLED_AFTER_MS)
			this.#entries.set(path, {stamp, value, atMs});
		return value;
	}
}
