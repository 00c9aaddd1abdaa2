/**
 * Keeps a file readable for the clients that still refer to it after it has lost its name (ADR-0097). A bind mount, an
 * open descriptor and a path walk all name an inode, which GlusterFS finds only by its name or an open descriptor.
 *
 * Lookups never return such a file, and changes still fail with ESTALE. So its content reaches only the clients whose
 * lookup has preceded the replacement.
 */
import {type Caller, type Entry, type FilesystemOps} from '../../fuse/filesystem.ts';
import {type InodeFate, type LastFileState} from '../../store/history/find-inode.ts';
import {
	decodeFileRecord,
	encodeFileRecord,
	type FileRecord,
	normalizeStatx,
} from '../../store/mirror/record.ts';
import {procFdPath} from '../../system/posix/blocking.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {close, createMemoryFile, lseek, O, pread, pwrite} from '../../system/posix/files.ts';
import {toCString} from '../../system/posix/libc.ts';
import {getxattr} from '../../system/posix/xattr.ts';
import {S_IFDIR, S_IFLNK, S_IFREG} from '../../system/posix/statx.ts';
import {type BytePath, splitNames} from '../../system/util/byte-path.ts';
import {type ThreadContext} from '../context.ts';
import {statDescriptor} from '../inode-resolver.ts';
import {opensForWriting} from '../mutating.ts';
import {listSupportedXattrs} from '../passthrough/attributes.ts';
import {mirrorSerial} from '../tables/current-root.ts';
import {DETACHED, type Handle} from '../tables/handle-layout.ts';
import {newIdentity, readIdentity} from '../tables/identity.ts';
import {ROOT_NODEID} from '../tables/inode-layout.ts';
import {getRecordedXattr, listRecordedXattrs} from './mirror-reads.ts';

const {ENFILE, ENOENT, ENOTCONN, ESTALE, EXDEV} = Errno;

/** Threads share a slot if their IDs differ by a multiple of this. */
const WALK_SLOTS = 1 << 16;
/** A repeated walk looks a replaced name up twice, and may pass a symbolic link on its way to the file. */
const PINNED_LOOKUPS = 4;
/** Attempts to reach a file that is replaced or moved again and again. */
const TRIES = 16;
/** Limits for users other than root, who must not use up the memory or the workers of hekafsd. */
const COPIES_MAX_BYTES = 256 * 1024 * 1024;
const SEARCHES_MAX = 32;
/** Counters after the threads' slots: the size of all copies, and the workers that wait for a search. */
const COPIED_BYTES = WALK_SLOTS;
const SEARCHES = WALK_SLOTS + 1;
const SEEK_END = 2;
/** PATH_MAX, linux/limits.h. */
const TARGET_MAX_BYTES = 4096;

/**
 * Allocates a word for each client thread: the node ID that its last lookup of a file has returned, or the negated
 * number of its next lookups that pin their file.
 */
export const createWalkBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer((SEARCHES + 1) * Int32Array.BYTES_PER_ELEMENT);

/** Asks the main thread, as `InodeFinder.find`. Blocks, and returns undefined after any failure. */
export type FindInode = (ino: bigint) => InodeFate | undefined;

/** What is left of a file: a descriptor on the servers, or a copy in memory with its attributes. */
interface Remains {
	readonly fd: number;
	readonly record?: FileRecord;
}

/** A request that reads a file. */
interface FileRequest<T> {
	readonly caller: Caller;
	readonly nodeid: number;
	readonly fh?: number | undefined;
	/** Whether the kernel may return an ESTALE to the client without repeating the path walk. */
	readonly isFinal?: () => boolean;
	/** Passes the request to the next stage. */
	readonly forward: () => T | Errno;
	/** Answers the request from the remains, whose attributes are in `ThreadContext.statx`. */
	readonly serve: (remains: Remains) => T | Errno;
}

class StaleInodes {
	readonly #ops: FilesystemOps;
	readonly #ctx: ThreadContext;
	readonly #walks: Int32Array;
	readonly #findInode: FindInode | undefined;

	constructor(ops: FilesystemOps, ctx: ThreadContext, walks: Int32Array, findInode: FindInode | undefined) {
		this.#ops = ops;
		this.#ctx = ctx;
		this.#walks = walks;
		this.#findInode = findInode;
	}

	/** The kernel repeats a path walk only once after ESTALE, so the lookups of that repetition pin their files. */
	lookup(caller: Caller, parent: number, name: Buffer): Entry | Errno {
		const slot = caller.pid % WALK_SLOTS;
		for (let tries = 1; ; tries++) {
			const entry = this.#ops.lookup(caller, parent, name);
			if (entry === ESTALE) this.#walks[slot] = -PINNED_LOOKUPS;
			if (isErrno(entry) || !this.#isFile(entry.nodeid)) return entry;
			const state = this.#walks[slot]!;
			if (state < 0 && tries < TRIES && this.#isGone(this.#pin(caller, entry.nodeid), entry.nodeid))
				this.#ops.forget(entry.nodeid, 1);
			else {
				this.#walks[slot] = state < 0 ? state + 1 : entry.nodeid;
				return entry;
			}
		}
	}

	/** Runs a request. If its file is gone, lets the kernel find the successor, or else answers from the remains. */
	read<T>(request: FileRequest<T>): T | Errno {
		const {caller, nodeid, fh, isFinal} = request;
		const {root, held, inodes} = this.#ctx;
		// Without quorum, the mirror may have an earlier state of the file than its copy.
		const prefersCopy = mirrorSerial(root.generation) !== 0 && inodes.getType(nodeid) === S_IFREG;
		const result = (prefersCopy ? this.#serveCopy(request) : undefined) ?? request.forward();
		// The holder of a lock must learn that the servers have lost it (P11).
		if (!this.#isGone(result, nodeid) || (fh !== undefined && held.lockEpoch(fh) !== 0)) return result;
		const slot = caller.pid % WALK_SLOTS;
		const isFirstWalk = this.#walks[slot] === nodeid && fh === undefined && isFinal?.() !== true;
		const recovered = isFirstWalk ? ESTALE : (this.#recover(request) ?? result);
		if (recovered === ESTALE) this.#walks[slot] = -PINNED_LOOKUPS;
		return recovered;
	}

	/** Frees the copy of a file, if it has one. */
	dropCopy(nodeid: number): void {
		const {handles, reopener} = this.#ctx;
		for (const copy of handles.pinAll(nodeid, 'copy')) reopener.unpinAfter(copy, () => this.#closeCopy(copy));
	}

	#closeCopy({fh, fd}: Handle): void {
		Atomics.sub(this.#walks, COPIED_BYTES, Number(lseek(fd, 0n, SEEK_END)));
		this.#ctx.handles.close(fh);
	}

	/** False for directories, virtual files and the placeholders of the inotify replay. */
	#isFile(nodeid: number): boolean {
		const type = this.#ctx.inodes.getType(nodeid);
		return type > 0 && type !== S_IFDIR;
	}

	#isSameFile(nodeid: number, statx: Buffer): boolean {
		return this.#ctx.inodes.isSameFile(nodeid, readIdentity(statx, newIdentity()));
	}

	#isGone(result: unknown, nodeid: number): boolean {
		const {guard, inodes, resolver, root} = this.#ctx;
		if (!isErrno(result) || guard.memoryOnly || !this.#isFile(nodeid)) return false;
		if (result !== ENOTCONN) return result === ESTALE || result === ENOENT;
		// Restarted bricks have lost an open file without a name, which looks like a reconnect (GLUSTER.md G47).
		return (
			inodes.getDentry(nodeid) === undefined ||
			resolver.withFile(nodeid, root.generation, () => 0, true) === ESTALE
		);
	}

	/** Preserves a file for the rest of the client's system call. Returns 0 or the error of reaching the file. */
	#pin(caller: Caller, nodeid: number): number {
		const {guard, handles, inodes, resolver, root} = this.#ctx;
		if (handles.isFullForUsers) return ENFILE;
		if (inodes.getType(nodeid) !== S_IFREG) return this.#copySpecialFile(caller, nodeid);
		return guard.read(generation => {
			const fd = resolver.openFile(nodeid, generation, O.RDONLY);
			if (isErrno(fd)) return fd;
			// The bricks retain an open file, and the root thread closes a retired descriptor after some seconds.
			if (handles.openRetired({nodeid, fd, generation, flags: O.RDONLY}) === 0) close(fd);
			else root.wake();
			return 0;
		});
	}

	/** Only a regular file can be open on the servers. The content of any other file never changes. */
	#copySpecialFile(caller: Caller, nodeid: number): number {
		const target = Buffer.alloc(TARGET_MAX_BYTES);
		const isLink = this.#ctx.inodes.getType(nodeid) === S_IFLNK;
		const length = isLink ? this.#ops.readlink(caller, nodeid, target) : 0;
		const reply = isErrno(length) ? length : this.#ops.getattr(caller, nodeid, undefined);
		if (isErrno(reply)) return reply;
		const record = encodeFileRecord({statx: normalizeStatx(reply.statx), crc: 0, xattrs: []});
		this.#storeCopy(nodeid, {record, content: target.subarray(0, length)});
		return 0;
	}

	/** The copy lasts until the kernel forgets the inode. It is in no file, so a purge need not find it. */
	#storeCopy(nodeid: number, {record, content}: LastFileState): void {
		const {handles, reopener} = this.#ctx;
		const fd = createMemoryFile('hekafs-removed');
		if (isErrno(fd)) return;
		const earlier = handles.pinAll(nodeid, 'copy');
		const handle = {kind: 'copy', nodeid, fd, generation: DETACHED, flags: O.RDONLY} as const;
		const isStored = pwrite(fd, content, 0) === content.length && handles.openWith(handle, record) !== 0;
		if (isStored) Atomics.add(this.#walks, COPIED_BYTES, content.length);
		else close(fd);
		for (const copy of earlier) reopener.unpinAfter(copy, () => isStored && this.#closeCopy(copy));
	}

	/** Returns undefined if nothing is left of the file. */
	#recover<T>(request: FileRequest<T>): T | Errno | undefined {
		const {caller, nodeid} = request;
		const served = this.#serveCopy(request) ?? this.#serveDescriptor(request);
		if (served !== undefined) return served;
		for (let tries = 0; tries < TRIES && !this.#ctx.guard.isAnswered(); tries++) {
			const fate = this.#search(caller, nodeid);
			if (fate === undefined) break;
			if ('content' in fate) {
				this.#detachHandles(nodeid);
				this.#storeCopy(nodeid, fate);
				return this.#serveCopy(request);
			}
			this.#lookUpPath(caller, fate.path);
			const result = request.forward();
			if (!this.#isGone(result, nodeid)) return result;
		}
		return undefined;
	}

	#search({uid}: Caller, nodeid: number): InodeFate | undefined {
		const {handles, inoOf} = this.#ctx;
		const isBusy = Atomics.add(this.#walks, SEARCHES, 1) >= SEARCHES_MAX;
		const isFull = handles.isFullForUsers || Atomics.load(this.#walks, COPIED_BYTES) >= COPIES_MAX_BYTES;
		try {
			return uid !== 0 && (isBusy || isFull) ? undefined : this.#findInode?.(inoOf(nodeid));
		} finally {
			Atomics.sub(this.#walks, SEARCHES, 1);
		}
	}

	#serveCopy<T>({nodeid, serve}: FileRequest<T>): T | Errno | undefined {
		const {handles, statx} = this.#ctx;
		return this.#serveAny(handles.pinAll(nodeid, 'copy'), ({fh, fd}) => {
			const record = decodeFileRecord(handles.getPayload(fh));
			// Another file may have got the node ID just as the copy was stored.
			if (record === undefined || !this.#isSameFile(nodeid, record.statx)) return undefined;
			statx.fill(0).set(record.statx);
			return serve({fd, record});
		});
	}

	#serveDescriptor<T>({nodeid, serve}: FileRequest<T>): T | Errno | undefined {
		const {handles, root, statx} = this.#ctx;
		const all = [...handles.pinAll(nodeid, 'file'), ...handles.pinAll(nodeid, 'retired')];
		return this.#serveAny(all, ({fd, generation}) => {
			// A retired descriptor can outlast its node ID.
			const isUsable =
				generation === root.generation &&
				statDescriptor(fd, statx, true) === 0 &&
				this.#isSameFile(nodeid, statx);
			return isUsable ? serve({fd}) : undefined;
		});
	}

	/** Returns the first result of `serve` that is not undefined, and unpins all the handles. */
	#serveAny<T>(pinned: readonly Handle[], serve: (handle: Handle) => T | undefined): T | undefined {
		let result: T | undefined;
		for (const handle of pinned) this.#ctx.reopener.unpinAfter(handle, () => (result ??= serve(handle)));
		return result;
	}

	/** Takes the lost descriptors from a file's handles, so that no read waits for them and no write misses the copy. */
	#detachHandles(nodeid: number): void {
		const {handles, held, reopener, root} = this.#ctx;
		for (const handle of handles.pinAll(nodeid, 'file'))
			reopener.unpinAfter(handle, () => {
				if (held.lockEpoch(handle.fh) === 0 && handles.rebind(handle, -1, DETACHED)) root.wake();
			});
	}

	/** Updates the last known names of the inodes on a path. */
	#lookUpPath(caller: Caller, path: BytePath): void {
		const found = [ROOT_NODEID];
		for (const name of splitNames(path)) {
			const entry = this.#ops.lookup(caller, found.at(-1)!, toCString(name));
			if (isErrno(entry) || entry.nodeid === 0) break;
			found.push(entry.nodeid);
		}
		for (const nodeid of found.slice(1)) this.#ops.forget(nodeid, 1);
	}
}

/**
 * Stage that answers the reads of moved and removed files.
 * @param walks See `createWalkBuffer`.
 */
export const withStaleInodes = (
	ops: FilesystemOps,
	ctx: ThreadContext,
	walks: Int32Array,
	findInode: FindInode | undefined,
): FilesystemOps => {
	const {handles, inodes, statx} = ctx;
	const stale = new StaleInodes(ops, ctx, walks, findInode);
	return {
		...ops,
		lookup: (caller, parent, name) => stale.lookup(caller, parent, name),
		getattr: (caller, nodeid, fh) =>
			stale.read({
				caller,
				nodeid,
				fh,
				// fstat(2) arrives without its handle.
				isFinal: () => handles.isOpen(nodeid),
				forward: () => ops.getattr(caller, nodeid, fh),
				serve: () => ({statx, attrTimeoutMs: 0, invalidatesPages: fh !== undefined}),
			}),
		readlink: (caller, nodeid, into) =>
			stale.read({
				caller,
				nodeid,
				forward: () => ops.readlink(caller, nodeid, into),
				serve: ({fd}) => pread(fd, into, 0),
			}),
		open(caller, nodeid, flags, kill) {
			const forward = (): ReturnType<FilesystemOps['open']> => ops.open(caller, nodeid, flags, kill);
			const serve = (): ReturnType<FilesystemOps['open']> => {
				const fh = handles.open({kind: 'file', nodeid, fd: -1, generation: DETACHED, flags});
				return fh === 0 ? ENFILE : {fh, openFlags: 0};
			};
			return opensForWriting(flags) ? forward() : stale.read({caller, nodeid, forward, serve});
		},
		read: (caller, nodeid, fh, offset, into) =>
			stale.read({
				caller,
				nodeid,
				fh,
				forward: () => ops.read(caller, nodeid, fh, offset, into),
				serve: ({fd}) => pread(fd, into, offset),
			}),
		lseek: (caller, nodeid, fh, offset, whence) =>
			stale.read({
				caller,
				nodeid,
				fh,
				forward: () => ops.lseek(caller, nodeid, fh, offset, whence),
				serve: ({fd}) => lseek(fd, offset, whence),
			}),
		getxattr: (caller, nodeid, name, into) =>
			stale.read({
				caller,
				nodeid,
				forward: () => ops.getxattr(caller, nodeid, name, into),
				serve: ({fd, record}) =>
					record ? getRecordedXattr(record, name, into) : getxattr(procFdPath(fd), name, into),
			}),
		listxattr: (caller, nodeid, into) =>
			stale.read({
				caller,
				nodeid,
				forward: () => ops.listxattr(caller, nodeid, into),
				serve: ({fd, record}) => (record ? listRecordedXattrs(record, into) : listSupportedXattrs(fd, into)),
			}),
		copyFileRange(...args) {
			const result = ops.copyFileRange(...args);
			// After EXDEV the kernel copies with READ and WRITE.
			return result === ESTALE ? EXDEV : result;
		},
		forget(nodeid, count) {
			ops.forget(nodeid, count);
			if (!inodes.isUsed(nodeid)) stale.dropCopy(nodeid);
		},
	};
};
