/** OPENDIR, READDIR, RELEASEDIR on the backing filesystem. */
import {type DirSink, type FilesystemOps} from '../../fuse/filesystem.ts';
import {DIRENT64, getdents64, readNameLength} from '../../system/posix/names.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {close, lseek, O} from '../../system/posix/files.ts';
import {type ThreadContext} from '../context.ts';
import {isReservedName} from '../virtual/reserved-names.ts';
import {ListedNames, hashName} from './listed-names.ts';
import {ROOT_NODEID} from '../tables/inode-layout.ts';

type DirectoryOperations = Pick<FilesystemOps, 'opendir' | 'readdir' | 'releasedir'>;

const CHUNK_BYTES = 65536;
/** Chunks cached per thread. The kernel reads only about a page at a time. */
const CHUNKS = 4;
/** An older chunk is read again, so that a slow reader sees changes in the directory. */
const CHUNK_MAX_AGE_MS = 1000;
const SEEK_SET = 0;

/** Entries from one getdents64, and how far the kernel has read them. */
interface Chunk {
	fh: number;
	/** The handle's descriptor, which changes with the generation. */
	fd: number;
	/** As `ListedNames.pass`. */
	pass: number;
	/** Expected cookie of the next sequential READDIR, and the offset of that entry in `data`. */
	cookie: bigint;
	at: number;
	readonly data: Buffer;
	readonly words: Uint32Array;
	size: number;
	readAtMs: number;
}

/** One pass through an open directory. */
type Pass = Pick<Chunk, 'fh' | 'fd' | 'pass'>;

const newChunk = (): Chunk => {
	const data = Buffer.alloc(CHUNK_BYTES);
	const words = new Uint32Array(data.buffer, data.byteOffset, CHUNK_BYTES / Uint32Array.BYTES_PER_ELEMENT);
	return {fh: 0, fd: -1, pass: 0, cookie: 0n, at: 0, data, words, size: 0, readAtMs: 0};
};

/** Caches the chunks that a thread read most recently. */
class ChunkCache {
	readonly #chunks: Chunk[] = [];
	#next = 0;

	/** Returns a chunk positioned at the cookie (size 0 at the end of the directory). */
	at({fh, fd, pass}: Pass, cookie: bigint): Chunk | Errno {
		const now = performance.now();
		// Cookie 0 starts a new listing or follows rewinddir(3), and must see the current directory.
		if (cookie !== 0n)
			for (const chunk of this.#chunks)
				if (
					chunk.fh === fh &&
					chunk.fd === fd &&
					chunk.pass === pass &&
					chunk.cookie === cookie &&
					now - chunk.readAtMs < CHUNK_MAX_AGE_MS
				)
					// An empty chunk marks the end of the directory, which the kernel requests once more after the last names.
					if (chunk.at < chunk.size || chunk.size === 0) return chunk;
		return this.#read({fh, fd, pass}, cookie);
	}

	/** Drops the chunks of a closed handle, whose number may be used again. */
	drop(fh: number): void {
		for (const chunk of this.#chunks) if (chunk.fh === fh) chunk.fh = 0;
	}

	#read({fh, fd, pass}: Pass, cookie: bigint): Chunk | Errno {
		const at = Number(lseek(fd, cookie, SEEK_SET));
		if (isErrno(at)) return at;
		const chunk = (this.#chunks[this.#next] ??= newChunk());
		this.#next = (this.#next + 1) % CHUNKS;
		const size = getdents64(fd, chunk.data);
		chunk.fh = size < 0 ? 0 : fh;
		chunk.fd = fd;
		chunk.pass = pass;
		chunk.size = Math.max(0, size);
		chunk.readAtMs = performance.now();
		chunk.cookie = cookie;
		chunk.at = 0;
		return isErrno(size) ? size : chunk;
	}
}

/** Creates the handlers that open and list directories. */
export const directoryOperations = (ctx: ThreadContext): DirectoryOperations => {
	const {guard, resolver, handles, reopener} = ctx;
	const chunks = new ChunkCache();
	const names = new ListedNames(handles);

	const cookieAt = ({data}: Chunk, at: number): bigint => data.readBigInt64LE(at + DIRENT64.offset);
	/** The cookie truncated to 53 bits, to avoid a bigint. */
	const positionAt = ({words}: Chunk, at: number): number => {
		const word = (at + DIRENT64.offset) >>> 2;
		return (words[word + 1]! & 0x1f_ffff) * 2 ** 32 + words[word]!;
	};
	const nameAt = ({data}: Chunk, at: number): Buffer => {
		const start = at + DIRENT64.name;
		return data.subarray(start, start + readNameLength(data, at));
	};

	/**
	 * Adds a chunk's remaining entries to the reply.
	 * @returns False if the reply is full.
	 */
	const emitChunk = (chunk: Chunk, nodeid: number, sink: DirSink): boolean => {
		const {data, words} = chunk;
		// The root hides the backing filesystem's `.hekafs` and `.meta`.
		const isRoot = nodeid === ROOT_NODEID;
		let last = -1;
		let full = false;
		while (chunk.at < chunk.size) {
			const key = hashName(data, chunk.at + DIRENT64.name);
			const isSkipped = names.has(key) || (isRoot && isReservedName(nodeid, nameAt(chunk, chunk.at)));
			if (!isSkipped) {
				if (!sink.addRecord(data, words, chunk.at)) {
					full = true;
					break;
				}
				names.add(positionAt(chunk, chunk.at), key);
			}
			last = chunk.at;
			chunk.at += data[last + DIRENT64.recordLength]! | (data[last + DIRENT64.recordLength + 1]! << 8);
		}
		if (last >= 0) chunk.cookie = cookieAt(chunk, last);
		return !full;
	};

	return {
		opendir: (_caller, nodeid, flags) =>
			guard.read(generation => {
				const fd = resolver.open(nodeid, generation, O.RDONLY | O.DIRECTORY);
				if (isErrno(fd)) return fd;
				const fh = handles.open({kind: 'directory', nodeid, fd, generation, flags});
				if (fh !== 0) return {fh, openFlags: 0};
				close(fd);
				return Errno.ENFILE;
			}),

		readdir: (_caller, nodeid, fh, offset, sink) =>
			guard.read(generation =>
				reopener.withHandle(fh, generation, ({fd}) => {
					const from = names.resume(fh, generation, offset);
					// An error is better than a listing that silently lacks names.
					if (from === undefined) return Errno.ESTALE;
					const pass = {fh, fd, pass: names.pass};
					for (let cookie = from; ;) {
						const chunk = chunks.at(pass, cookie);
						const hasMore = !isErrno(chunk) && chunk.size > 0;
						if (hasMore && emitChunk(chunk, nodeid, sink)) {
							({cookie} = chunk);
							continue;
						}
						// Return the entries so far. The kernel requests the rest and gets the error then.
						const result = isErrno(chunk) && !names.hasEmitted ? chunk : 0;
						// AFR chooses another brick only at offset 0 (GLUSTER.md G45).
						if (isErrno(result)) names.restart();
						names.save(fh);
						return result;
					}
				}),
			),

		releasedir(_caller, _nodeid, fh) {
			chunks.drop(fh);
			const fd = handles.close(fh);
			if (fd >= 0) close(fd);
		},
	};
};
