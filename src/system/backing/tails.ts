/** Reads the ends of files that other nodes append to. */
import {dirname} from 'node:path';
import {O} from '../posix/files.ts';
import * as pooled from '../posix/pooled.ts';
import {fstat, lstatOrNull, open, orNull, readInto} from './files.ts';

/** Where to continue in a growing file. */
export interface TailPosition {
	readonly path: string;
	/** In bytes. */
	readonly offset: number;
	/**
	 * Whether to look the name up first. Otherwise the read can go to a file that has been replaced, or to a replica that
	 * has missed appends: only a lookup tells AFR which bricks another client has blamed.
	 */
	readonly revalidate: boolean;
}

/** Most reads find a few records or none. A buffer of this size comes from Node's pool. */
const FIRST_READ_BYTES = 4000;

const readFrom = async (fd: number, offset: number, maxBytes: number): Promise<Buffer> => {
	const first = Buffer.allocUnsafe(Math.min(maxBytes, FIRST_READ_BYTES));
	const size = await readInto(fd, first, offset);
	if (size < FIRST_READ_BYTES) return first.subarray(0, size);
	const all = Buffer.concat([first], maxBytes);
	return all.subarray(0, size + (await readInto(fd, all.subarray(size), offset + size)));
};

/** Keeps the last file that was read in each directory open, so that a poll is one request to one brick. */
export class TailReader {
	/** By directory. */
	readonly #open = new Map<string, {readonly path: string; readonly fd: number; readonly ino: bigint}>();

	/**
	 * Reads up to `maxBytes`. Concurrent calls must be for different directories.
	 * @param fullPath The file's path for system calls.
	 * @returns Fewer bytes only at the end of the file; null if the file does not exist.
	 * @throws The system error.
	 */
	async read(
		fullPath: string,
		{path, offset, revalidate}: TailPosition,
		maxBytes: number,
	): Promise<Buffer | null> {
		const directory = dirname(path);
		const known = this.#open.get(directory);
		if (known?.path === path && (!revalidate || (await lstatOrNull(fullPath))?.ino === known.ino)) {
			// A descriptor can fail after a brick has reconnected. Any other error recurs below.
			const data = await readFrom(known.fd, offset, maxBytes).catch(() => undefined);
			if (data !== undefined) return data;
		}
		await this.#close(directory);
		const fd = await orNull(open(fullPath, O.RDONLY | O.NOFOLLOW | O.NONBLOCK));
		if (fd === null) return null;
		const opened = {path, fd, ino: 0n};
		this.#open.set(directory, opened);
		opened.ino = (await fstat(fd, {bigint: true})).ino;
		return readFrom(fd, offset, maxBytes);
	}

	/** Closes all descriptors. Never rejects. */
	async close(): Promise<void> {
		for (const directory of this.#open.keys()) await this.#close(directory);
	}

	async #close(directory: string): Promise<void> {
		const known = this.#open.get(directory);
		this.#open.delete(directory);
		if (known !== undefined) await pooled.close(known.fd);
	}
}
