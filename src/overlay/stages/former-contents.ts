/** Holds the content that a save has discarded, until the save has ended (ADR-0089). */
import {deserialize, serialize} from 'node:v8';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {close, createMemoryFile, lseek, pread, pwrite} from '../../system/posix/files.ts';
import {times} from '../../system/times.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {type ThreadContext} from '../context.ts';
import {DETACHED, type Handle} from '../tables/handle-layout.ts';
import {type FileAttributes} from '../validation/read-content.ts';
import {type RemovedAttributes} from '../validation/restorer.ts';

/** Limit for the copies of root, and again for those of all other users. It is the default quota. */
const COPIES_MAX_BYTES = 256 << 20;
/** Leaves the request more than half of its default deadline. */
const COPY_TIMEOUT_MS = 2 * times.probeTimeoutMs;
/** A file that stays open for longer is a log or a database, whose new content counts more than the former. */
const SAVE_MAX_MS = 20 * times.fallbackMs;
const CHUNK_BYTES = 1 << 20;
const SEEK_DATA = 3;

/** A save whose former content is held. */
export interface HeldSave {
	/** The handle that writes the new content. */
	readonly fh: number;
	readonly isRoot: boolean;
	/** By `monotonicMs`. */
	readonly startMs: number;
	/** Of the former content. */
	readonly size: number;
	readonly mtime: FileAttributes['mtime'];
	/** Set if the former file was removed, not truncated. */
	readonly removed?: {
		readonly parent: number;
		readonly name: Buffer;
		readonly path: Buffer;
		readonly attributes: RemovedAttributes;
	};
	/** The last request that a limit has refused, with the file's size at that time and the size that it needed. */
	readonly refusal?: {readonly errno: Errno; readonly size: number; readonly neededSize: number} | undefined;
	readonly isUndone?: boolean;
}

/** Whether a save has lasted too long to be undone. */
export const hasExpired = ({startMs, isUndone}: HeldSave): boolean =>
	isUndone !== true && monotonicMs() - startMs > SAVE_MAX_MS;

/**
 * Reads the first `size` bytes of a file in chunks, and skips its holes.
 * @returns 0, or the first error of a read or of `use`.
 */
export const forEachChunk = (
	fd: number,
	size: number,
	use: (offset: number, data: Buffer) => 0 | Errno,
): 0 | Errno => {
	const chunk = Buffer.allocUnsafe(Math.min(size, CHUNK_BYTES));
	for (let at = 0; at < size;) {
		const next = size > CHUNK_BYTES ? Number(lseek(fd, at, SEEK_DATA)) : at;
		if (next === Errno.ENXIO) break;
		// Any other error of lseek(2) only costs the holes.
		at = Math.max(at, next);
		const count = pread(fd, chunk.subarray(0, Math.max(0, size - at)), at);
		if (isErrno(count)) return count;
		if (count === 0) break;
		const result = use(at, chunk.subarray(0, count));
		if (isErrno(result)) return result;
		at += count;
	}
	return 0;
};

/** One thread's view of the copies. Each is a memfd in the handle table, so it survives a reload or crash of hekafsd. */
export class FormerContents {
	readonly #ctx: Pick<ThreadContext, 'handles' | 'reopener'>;

	constructor(ctx: Pick<ThreadContext, 'handles' | 'reopener'>) {
		this.#ctx = ctx;
	}

	/**
	 * Copies a file into memory.
	 * @returns A descriptor for `add`; -EFBIG if the copy needs too much memory or time; an error of reading.
	 */
	copy(fd: number, size: number, isRoot: boolean): number {
		const copy =
			size + this.#measure(isRoot) > COPIES_MAX_BYTES ? Errno.EFBIG : createMemoryFile('hekafs-former');
		if (isErrno(copy)) return Errno.EFBIG;
		const endMs = monotonicMs() + COPY_TIMEOUT_MS;
		const result = forEachChunk(fd, size, (offset, data) =>
			monotonicMs() < endMs && pwrite(copy, data, offset) === data.length ? 0 : Errno.EFBIG,
		);
		if (result === 0) return copy;
		close(copy);
		return result;
	}

	/** Takes ownership of a copy. @param nodeid The file that receives the new content. */
	add(nodeid: number, fd: number, save: HeldSave): void {
		const handle = {kind: 'former', nodeid, fd, generation: DETACHED, flags: 0} as const;
		if (this.#ctx.handles.openWith(handle, serialize(save)) === 0) close(fd);
	}

	/**
	 * Runs `use` if a handle's save has a copy.
	 * @param use Receives the copy's descriptor, and a function that replaces the record or, with undefined, frees the copy.
	 */
	withSave<T>(
		nodeid: number,
		fh: number,
		use: (save: HeldSave, fd: number, update: (save: HeldSave | undefined) => void) => T,
	): T | undefined {
		const {handles} = this.#ctx;
		let result: T | undefined;
		this.#forEach(handles.pinAll(nodeid, 'former'), (save, copy) => {
			// A takeover may have lost the descriptor.
			if (save.fh !== fh || copy.fd < 0) return;
			result = use(save, copy.fd, next => {
				if (next === undefined) handles.close(copy.fh);
				else handles.setPayload(copy.fh, serialize(next));
			});
		});
		return result;
	}

	/** Frees the expired copies, and returns the size of the others of root, or of all other users. */
	#measure(isRoot: boolean): number {
		const {handles} = this.#ctx;
		let bytes = 0;
		this.#forEach(handles.pinKind('former'), (save, {fh}) => {
			if (hasExpired(save)) handles.close(fh);
			else if (save.isRoot === isRoot) bytes += save.size;
		});
		return bytes;
	}

	#forEach(pinned: readonly Handle[], use: (save: HeldSave, copy: Handle) => void): void {
		const {handles, reopener} = this.#ctx;
		for (const copy of pinned)
			// The cast is safe: this class has serialized the value.
			reopener.unpinAfter(copy, () => use(deserialize(handles.getPayload(copy.fh)) as HeldSave, copy));
	}
}
