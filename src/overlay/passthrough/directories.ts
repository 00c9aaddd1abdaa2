/** OPENDIR, READDIR, READDIRPLUS, RELEASEDIR on the backing filesystem. */
import {type DirSink, type Entry, type FilesystemOps} from '../../fuse/filesystem.ts';
import {FOPEN} from '../../fuse/wire/abi.ts';
import {DIRENT64, getdents64, readNameLength} from '../../posix/names.ts';
import {Errno, isErrno} from '../../posix/errno.ts';
import {close, lseek, O} from '../../posix/files.ts';
import {type ThreadContext} from '../context.ts';
import {isReservedName} from '../virtual/reserved-names.ts';
import {ListedNames, hashName} from './listed-names.ts';
import {ROOT_NODEID} from '../tables/inode-layout.ts';
import {isSettled} from '../caches/kept-pages.ts';

type DirectoryOperations = Pick<FilesystemOps, 'opendir' | 'readdir' | 'releasedir'>;

const CHUNK_BYTES = 65536;
/** Chunks cached per thread. The kernel reads only about a page at a time. */
const CHUNKS = 4;
/** An older chunk is read again, so that a slow reader sees changes in the directory. */
const CHUNK_MAX_AGE_MS = 1000;
/** How long to rely on the attributes that the private mount caches with a listing. It keeps them for 0.1 s. */
const ATTRIBUTES_MAX_AGE_MS = 80;
/**
 * Number of entries that get attributes at the start of a listing, where the kernel always requests them
 * (READDIRPLUS_AUTO). If a process uses them, the kernel requests the rest. A process that needs only names does not
 * wait for a thousand stats.
 */
const INITIAL_ATTRIBUTES = 32;
const SEEK_SET = 0;
const DOT = 0x2e;

/** Entries from one getdents64, and how far the kernel has read them. */
interface Chunk {
	fh: number;
	/** The handle's descriptor, which changes with the generation. */
	fd: number;
	/** As `Listings.passOf`. */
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

/** The directory being listed. */
interface OpenDirectory {
	readonly fd: number;
	readonly nodeid: number;
	/** Thread ID of the caller. */
	readonly callerTid: number;
}

const isDots = (name: Buffer): boolean =>
	name[0] === DOT && (name.length === 1 || (name.length === 2 && name[1] === DOT));

/** Caches the chunks that a thread read most recently. */
class ChunkCache {
	readonly #chunks: Chunk[] = [];
	#next = 0;

	/** Returns a chunk positioned at the cookie (size 0 at the end of the directory). */
	at({fh, fd, pass}: Pass, cookie: bigint, maxAgeMs: number): Chunk | Errno {
		const now = performance.now();
		// Cookie 0 starts a new listing or follows rewinddir(3), and must see the current directory.
		if (cookie !== 0n)
			for (const chunk of this.#chunks)
				if (
					chunk.fh === fh &&
					chunk.fd === fd &&
					chunk.pass === pass &&
					chunk.cookie === cookie &&
					now - chunk.readAtMs < maxAgeMs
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
	const {guard, resolver, handles, reopener, listings, freshness} = ctx;
	const chunks = new ChunkCache();
	const names = new ListedNames(handles);

	/**
	 * Looks up an entry and takes a lookup reference. Returns undefined for `.` and `..`, a removed name, and a file
	 * with a stale dentry.
	 */
	const lookUpEntry = ({fd, nodeid, callerTid}: OpenDirectory, name: Buffer): Entry | undefined => {
		if (isDots(name) || resolver.statName(fd, nodeid, name, ctx.statx) < 0) return undefined;
		if (ctx.hasStaleDentry(nodeid, name)) return undefined;
		const entry = ctx.entry(nodeid, name, callerTid);
		return isErrno(entry) ? undefined : entry;
	};

	/** Lets the kernel cache the listing if the directory's time stamps are reliable: it drops a cached listing when the mtime changes. */
	const cacheFlags = (nodeid: number, fd: number): number => {
		const enough = listings.opened(nodeid, ctx.times.attrTimeoutMs) || !freshness.isShared;
		if (ctx.times.attrTimeoutMs === 0 || resolver.statFd(fd, ctx.statx) < 0) return 0;
		if (!isSettled(ctx.statx, Date.now())) return 0;
		const same = ctx.pageCache.mayKeep(nodeid, ctx.statx);
		return FOPEN.CACHE_DIR | (same && enough ? FOPEN.KEEP_CACHE : 0);
	};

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

	/** Adds one entry with attributes to the reply. Returns false if the reply is full. */
	const emitEntry = (chunk: Chunk, directory: OpenDirectory, sink: DirSink): boolean => {
		const {data, at} = chunk;
		const name = nameAt(chunk, at);
		const entry = lookUpEntry(directory, name);
		if (entry === undefined) return sink.addRecord(data, chunk.words, at);
		const ino = data.readBigUInt64LE(at + DIRENT64.ino);
		if (sink.add(name, ino, data[at + DIRENT64.type]!, cookieAt(chunk, at), entry)) return true;
		ctx.inodes.forget(entry.nodeid, 1);
		return false;
	};

	/** Whether the private mount may have dropped the attributes that it cached with the chunk. */
	const isExpired = ({readAtMs}: Chunk): boolean =>
		freshness.isShared && performance.now() - readAtMs >= ATTRIBUTES_MAX_AGE_MS;

	/**
	 * Adds a chunk's remaining entries to the reply, stopping early if their cached attributes expire.
	 * @param attributes Number of entries that get attributes.
	 * @returns False if the reply is full.
	 */
	const emitChunk = (chunk: Chunk, directory: OpenDirectory, sink: DirSink, attributes: number): boolean => {
		const {data, words} = chunk;
		// The root hides the backing filesystem's `.hekafs` and `.meta`.
		const isRoot = directory.nodeid === ROOT_NODEID;
		let last = -1;
		let full = false;
		for (let remaining = attributes; chunk.at < chunk.size; remaining--) {
			const key = hashName(data, chunk.at + DIRENT64.name);
			const isSkipped =
				names.has(key) || (isRoot && isReservedName(directory.nodeid, nameAt(chunk, chunk.at)));
			if (!isSkipped) {
				const emitted =
					remaining > 0 ? emitEntry(chunk, directory, sink) : sink.addRecord(data, words, chunk.at);
				if (!emitted) {
					full = true;
					break;
				}
				names.add(positionAt(chunk, chunk.at), key);
			}
			last = chunk.at;
			chunk.at += data[last + DIRENT64.recordLength]! | (data[last + DIRENT64.recordLength + 1]! << 8);
			// Each further stat would query the servers. Rereading the directory fetches the remaining attributes in one
			// request.
			if (remaining > 0 && isExpired(chunk)) break;
		}
		if (last >= 0) chunk.cookie = cookieAt(chunk, last);
		return !full;
	};

	/**
	 * Decides how many entries get attributes. The kernel requests them at the start of every listing. They are cheap if
	 * the private mount cached them with the names, but after a lock on this node each one queries the servers.
	 */
	const attributeLimit = (offset: bigint): number => {
		const cheap = freshness.isShared && !freshness.mustRevalidateNames;
		return offset === 0n && !cheap ? INITIAL_ATTRIBUTES : Infinity;
	};

	return {
		opendir: (_caller, nodeid, flags) =>
			guard.read(generation => {
				const fd = resolver.open(nodeid, generation, O.RDONLY | O.DIRECTORY);
				if (isErrno(fd)) return fd;
				const fh = handles.open({kind: 'directory', nodeid, fd, generation, flags});
				if (fh !== 0) return {fh, openFlags: cacheFlags(nodeid, fd)};
				close(fd);
				return Errno.ENFILE;
			}),

		readdir: ({pid}, nodeid, fh, offset, sink, plus) =>
			guard.read(generation =>
				reopener.withHandle(fh, generation, ({fd}) => {
					listings.listed(nodeid, offset === 0n, plus);
					const attributes = plus ? attributeLimit(offset) : 0;
					const maxAgeMs = plus && freshness.isShared ? ATTRIBUTES_MAX_AGE_MS : CHUNK_MAX_AGE_MS;
					const from = names.resume(fh, generation, offset);
					// An error is better than a listing that silently lacks names.
					if (from === undefined) return Errno.ESTALE;
					// The kernel must not cache a listing that mixes offsets from two mounts.
					if (names.hasMoved) ctx.pageCache.forget(nodeid);
					const pass = {fh, fd, pass: listings.passOf(fh, offset === 0n)};
					for (let cookie = from; ;) {
						const chunk = chunks.at(pass, cookie, maxAgeMs);
						const hasMore = !isErrno(chunk) && chunk.size > 0;
						if (hasMore && emitChunk(chunk, {fd, nodeid, callerTid: pid}, sink, attributes)) {
							({cookie} = chunk);
							continue;
						}
						names.save(fh);
						// Return the entries so far. The kernel requests the rest and gets the error then.
						return isErrno(chunk) && !names.hasEmitted ? chunk : 0;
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
