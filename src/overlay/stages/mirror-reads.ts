/** Serves lookups, reads and listings from the mirror. Mutations never get here, because the guard refuses them. */
import {getIno, getSize, getFileType} from '../../mirror/record.ts';
import {
	type DirSink,
	type Entry,
	type FilesystemOps,
	type LockRequest,
	type OpenReply,
} from '../../fuse/filesystem.ts';
import {Errno, isErrno} from '../../posix/errno.ts';
import {close, O} from '../../posix/files.ts';
import {F, flock, LOCK, ofdSetLock} from '../../posix/locks.ts';
import {DT} from '../../posix/names.ts';
import {ctimeMs} from '../caches/kept-pages.ts';
import {type ThreadContext} from '../context.ts';
import {type MirrorFile, type MirrorReader} from '../../mirror/reader.ts';
import {USE_MIRROR, mirrorGeneration, mirrorSerial, type CurrentRoot} from '../tables/current-root.ts';
import {ListedNames, hashName} from '../passthrough/listed-names.ts';
import {isLost} from '../guard.ts';
import {type Handle} from '../tables/handle-layout.ts';
import {S_IFLNK, S_IFREG} from '../tables/identity.ts';
import {type Dentry, NAME_MAX, ROOT_NODEID} from '../tables/inode-layout.ts';
import {resolvePath} from '../tables/inode-table.ts';
import {applyLock, decodeLocks, encodeLocks, type LockRange} from '../locks/lock-ranges.ts';
import {opensForWriting} from '../mutating.ts';

const {EAGAIN, EBADF, EBADFD, EINVAL, EIO, ENFILE, ENODATA, ENOENT, ENOLCK, ENXIO, ERANGE, ESTALE} = Errno;
const SEEK_DATA = 3;
const SEEK_HOLE = 4;
const BLOCK_BYTES = 4096;
const DOTS = ['.', '..'].map(name => Buffer.from(name));
/** Same value as in libfuse. glibc skips entries with inode number 0. */
const UNKNOWN_INO = 0xffff_ffffn;
/** PATH_MAX / 2, the maximum path depth. Also ends the walk if a stale table contains a directory cycle. */
const DEPTH_MAX = 2048;

/** The operations that the mirror can serve. */
export type MirrorOperations = Pick<
	FilesystemOps,
	| 'lookup'
	| 'getattr'
	| 'readlink'
	| 'statfs'
	| 'open'
	| 'read'
	| 'lseek'
	| 'fsync'
	| 'fsyncdir'
	| 'opendir'
	| 'readdir'
	| 'getxattr'
	| 'listxattr'
	| 'getlk'
	| 'setlk'
>;

/** Creates the read-only handlers that are backed by the mirror. */
export const mirrorOperations = (ctx: ThreadContext, view: MirrorReader): MirrorOperations => {
	const {handles, held, reopener, root} = ctx;
	const names = new ListedNames(handles);

	/**
	 * As on a mount, searches the directory for a renamed file. A match counts only if its ctime is later than the
	 * kernel's entry, as after a rename. An older match predates the name and may be a half-written temporary file.
	 */
	const openIn = (directory: MirrorFile, nodeid: number, {name}: Dentry): MirrorFile | Errno => {
		const ino = ctx.inoOf(nodeid);
		const named = view.open(directory, name);
		if (isErrno(named) ? named !== ENOENT : getIno(named.statx) === ino) return named;
		if (!isErrno(named)) close(named.fd);
		const renamed = view.find(
			directory,
			statx => getIno(statx) === ino && ctimeMs(statx) > ctx.lastEntryAtMs(nodeid),
		);
		return renamed ?? ESTALE;
	};

	const openInode = (nodeid: number, depth = 0): MirrorFile | Errno => {
		if (nodeid === ROOT_NODEID) return view.root();
		const dentry = ctx.inodes.getDentry(nodeid);
		if (dentry === undefined || depth === DEPTH_MAX) return ESTALE;
		const directory = openInode(dentry.parent, depth + 1);
		if (isErrno(directory)) return directory;
		const file = openIn(directory, nodeid, dentry);
		close(directory.fd);
		return file;
	};

	/**
	 * Runs `use` with the inode's file in the mirror and its attributes in `ctx.statx`. The descriptor is not stored in
	 * a handle, because a handle's descriptor stays on the mount with its locks.
	 * @returns -ESTALE if the mirror lacks the file (the kernel then repeats the path walk); -EIO if there is no mirror
	 *   or the file is corrupt.
	 */
	const withInode = <T>(nodeid: number, use: (file: MirrorFile) => T): T | Errno => {
		const file = openInode(nodeid);
		if (isErrno(file)) return file;
		try {
			ctx.statx.fill(0).set(file.statx);
			return use(file);
		} finally {
			close(file.fd);
		}
	};

	const openHandle = (nodeid: number, kind: 'file' | 'directory', flags: number): OpenReply | Errno => {
		const fh = handles.open({
			kind,
			nodeid,
			fd: -1,
			generation: mirrorGeneration(mirrorSerial(root.generation)),
			flags,
		});
		return fh === 0 ? ENFILE : {fh, openFlags: 0};
	};

	const buildEntry = (statx: Buffer, parent: number, name: Buffer): Entry | Errno => {
		ctx.statx.fill(0).set(statx);
		return ctx.entry(parent, name);
	};

	/**
	 * Handles the lookup of a name that the mirror lacks. A client that has just created a file and now renames it must
	 * not get ENOENT. It waits for the mount and then gets EROFS, as the rename would.
	 */
	const handleMissingName = (parent: number, name: Buffer): Errno => {
		const path = resolvePath(ctx.inodes, {nodeid: parent, name});
		if (path === null || !ctx.dirtyQueue.isCreatePending(path)) return ENOENT;
		ctx.guard.awaitSwitch();
		return Errno.EROFS;
	};

	/** Adds the entries from the given offset to the reply. */
	const list = (
		directory: MirrorFile,
		nodeid: number,
		from: bigint,
		sink: DirSink,
		plus: boolean,
	): 0 | Errno =>
		view.list(directory, from, (name, next) => {
			const key = hashName(name);
			if (names.has(key)) return true;
			const isDots = DOTS.some(dots => dots.equals(name));
			const record = isDots ? directory : view.recordAt(directory, name);
			// A corrupt file is still listed, but its lookup fails.
			const statx = isErrno(record) ? undefined : record.statx;
			const entry = plus && !isDots && statx !== undefined ? buildEntry(statx, nodeid, name) : undefined;
			const listed = isErrno(entry) ? undefined : entry;
			const [ino, type] =
				statx === undefined ? [UNKNOWN_INO, DT.UNKNOWN] : [getIno(statx), getFileType(statx) >> 12];
			if (!sink.add(name, ino, type, next, listed)) {
				if (listed !== undefined) ctx.inodes.forget(listed.nodeid, 1);
				return false;
			}
			names.add(Number(BigInt.asUintN(53, next)), key);
			return true;
		});

	/** Returns 0 for a read-only handle and -EIO otherwise, because earlier writes cannot be synced. */
	const sync = (fh: number): 0 | Errno => {
		const handle = handles.pin(fh);
		if (handle === undefined) return EBADF;
		return reopener.unpinAfter(handle, () => ((handle.flags & O.ACCMODE) === O.RDONLY ? 0 : EIO));
	};

	/** Releases locks on the mount where they were acquired. Returns -EBADFD if they were lost. */
	const unlock = (handle: Handle, lock: LockRequest): 0 | Errno => {
		const {fh, fd} = handle;
		const isLost = held.isLost(fh);
		const used = reopener.relatedHandles(handle);
		let remaining: readonly LockRange[] = [];
		if (lock.flock) {
			held.setFlock(fh, 0);
			if (fd >= 0) flock(fd, LOCK.UN);
		} else {
			const {via, ranges} = decodeLocks(handles.getPayload(fh));
			remaining = applyLock(ranges, lock);
			ofdSetLock(fd, F.UNLCK, lock.start, lock.end);
			if (remaining.length === 0) handles.close(fh);
			else handles.setPayload(fh, encodeLocks({via, ranges: remaining}));
		}
		if (remaining.length === 0) for (const each of used) held.markReleased(each);
		return isLost ? EBADFD : 0;
	};

	return {
		lookup: (_caller, parent, name) =>
			withInode(parent, directory => {
				const record = view.recordAt(directory, name);
				if (record === ENOENT) return handleMissingName(parent, name);
				if (isErrno(record)) return record;
				ctx.statx.fill(0).set(record.statx);
				// A writer may wait at the write gate and later open the inode returned here, so hide resurrected names.
				return ctx.isResurrected(parent, name) ? ENOENT : ctx.entry(parent, name);
			}),

		getattr: (_caller, nodeid) => withInode(nodeid, () => ctx.attrReply(nodeid)),

		readlink: (_caller, nodeid, into) =>
			withInode(nodeid, file => (getFileType(file.statx) === S_IFLNK ? view.read(file, 0n, into) : EINVAL)),

		statfs() {
			const usage = view.readMetadata();
			if (usage === undefined) return EIO;
			return {
				blocks: BigInt(Math.ceil(usage.bytes / BLOCK_BYTES)),
				bfree: 0n,
				bavail: 0n,
				files: BigInt(usage.files),
				ffree: 0n,
				bsize: BLOCK_BYTES,
				namelen: NAME_MAX,
				frsize: BLOCK_BYTES,
			};
		},

		open: (_caller, nodeid, flags) => withInode(nodeid, () => openHandle(nodeid, 'file', flags)),

		read: (_caller, nodeid, _fh, offset, _flags, into) =>
			withInode(nodeid, file => {
				ctx.pageCache.forget(nodeid);
				return getFileType(file.statx) === S_IFREG ? view.read(file, offset, into) : EINVAL;
			}),

		lseek: (_caller, nodeid, _fh, offset, whence) =>
			withInode(nodeid, ({statx}): bigint | Errno => {
				const length = BigInt(getSize(statx));
				if (offset >= length) return ENXIO;
				if (whence === SEEK_DATA) return offset;
				return whence === SEEK_HOLE ? length : EINVAL;
			}),

		fsync: (_caller, _nodeid, fh) => sync(fh),
		fsyncdir: () => 0,

		opendir: (_caller, nodeid, flags) => withInode(nodeid, () => openHandle(nodeid, 'directory', flags)),

		readdir(_caller, nodeid, fh, offset, sink, plus) {
			const handle = handles.pin(fh);
			if (handle === undefined) return EBADF;
			return reopener.unpinAfter(handle, () =>
				withInode(nodeid, directory => {
					ctx.pageCache.forget(nodeid);
					const from = names.resume(fh, root.generation, offset);
					if (from === undefined) return ESTALE;
					const result = list(directory, nodeid, from, sink, plus);
					names.save(fh);
					// Return the entries so far. The kernel requests the rest and gets the error then.
					return names.hasEmitted ? 0 : result;
				}),
			);
		},

		getxattr: (_caller, nodeid, name, into) =>
			withInode(nodeid, ({xattrs}) => {
				if (xattrs === undefined) return EIO;
				const found = xattrs.find(xattr => xattr.name.equals(name));
				if (found === undefined) return ENODATA;
				if (into.length > 0 && found.value.length > into.length) return ERANGE;
				found.value.copy(into);
				return found.value.length;
			}),

		listxattr: (_caller, nodeid, into) =>
			withInode(nodeid, ({xattrs}) => {
				if (xattrs === undefined) return EIO;
				const all = Buffer.concat(xattrs.flatMap(({name}) => [name, Buffer.alloc(1)]));
				if (into.length > 0 && all.length > into.length) return ERANGE;
				all.copy(into);
				return all.length;
			}),

		getlk: () => ENOLCK,

		// No new locks are granted, because other nodes would not see them.
		setlk(_caller, nodeid, lock) {
			// Like a write, a lock request waits until it is clear whether the mount comes back.
			if (lock.type !== F.UNLCK) return ctx.guard.awaitSwitch() ? ENOLCK : EAGAIN;
			const handle = lock.flock ? handles.pin(lock.fh) : handles.pinLockHandle(nodeid, lock.owner);
			if (handle === undefined) return 0;
			return reopener.unpinAfter(handle, () =>
				held.exclusively(handle.fh, () =>
					lock.undoes === true && held.lockedBy(handle.fh) !== lock.request ? 0 : unlock(handle, lock),
				),
			);
		},
	};
};

/* oxlint-disable typescript/unbound-method -- operations are plain functions in objects: none uses `this` */

/** Number of switches that one request follows. Each takes seconds. */
const TRIES = 4;

/**
 * Stage that sends reads to the mirror while it is current, and retries a read on the other side if a switch
 * interrupts it.
 */
export const withMirror = (
	mount: FilesystemOps,
	mirror: MirrorOperations,
	root: CurrentRoot,
): FilesystemOps => {
	const choose = <A extends readonly unknown[], T>(
		fromMount: (...args: A) => T,
		fromMirror: (...args: A) => T,
	): ((...args: A) => T | Errno) => {
		return (...args) => {
			for (let tries = 0; tries < TRIES; tries++) {
				const serving = root.generation;
				if (mirrorSerial(serving) !== 0) {
					const result = fromMirror(...args);
					// The mirror failed, but the mount has come back meanwhile.
					if (isErrno(result) && root.generation !== serving) continue;
					return result;
				}
				const result = fromMount(...args);
				if (result !== USE_MIRROR) return result;
			}
			return Errno.EIO;
		};
	};
	return {
		...mount,
		lookup: choose(mount.lookup, mirror.lookup),
		// The root's attributes always come from memory (invariant P5).
		getattr: choose(mount.getattr, (caller, nodeid, fh) =>
			nodeid === ROOT_NODEID ? mount.getattr(caller, nodeid, fh) : mirror.getattr(caller, nodeid, fh),
		),
		readlink: choose(mount.readlink, mirror.readlink),
		statfs: choose(mount.statfs, mirror.statfs),
		open: choose(mount.open, (caller, nodeid, flags, kill) =>
			opensForWriting(flags)
				? mount.open(caller, nodeid, flags, kill)
				: mirror.open(caller, nodeid, flags, kill),
		),
		read: choose(mount.read, mirror.read),
		lseek: choose(mount.lseek, mirror.lseek),
		// Always goes to the mount, to release locks. Earlier writes have already reached the servers or failed.
		flush(...args) {
			const result = mount.flush(...args);
			return result === USE_MIRROR ? 0 : result;
		},
		fsync: choose(mount.fsync, mirror.fsync),
		fsyncdir: choose(mount.fsyncdir, mirror.fsyncdir),
		opendir: choose(mount.opendir, mirror.opendir),
		readdir: choose(mount.readdir, mirror.readdir),
		getxattr: choose(mount.getxattr, mirror.getxattr),
		listxattr: choose(mount.listxattr, mirror.listxattr),
		getlk: choose(mount.getlk, mirror.getlk),
		setlk: choose((caller, nodeid, lock) => {
			const result = mount.setlk(caller, nodeid, lock);
			// A lock that is released while the servers are down must not be reclaimed when they return.
			return lock.type === F.UNLCK && isLost(result) ? mirror.setlk(caller, nodeid, lock) : result;
		}, mirror.setlk),
	};
};
