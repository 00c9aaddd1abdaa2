/**
 * Serves lookups, reads and listings from the mirror: under a lease, and without quorum. Mutations never get here,
 * because they go to the mount or the guard refuses them.
 */
import {
	type Caller,
	type DirSink,
	type FilesystemOps,
	type LockRequest,
	type OpenReply,
} from '../../fuse/filesystem.ts';
import {type ChangedFile} from '../../store/mirror/dirty-queue.ts';
import {type MirrorFile, type MirrorReader} from '../../store/mirror/reader.ts';
import {type FileRecord, getIno, getSize} from '../../store/mirror/record.ts';
import {computeNameKey} from '../../store/mirror/seen-marks.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {close, O} from '../../system/posix/files.ts';
import {F, flock, LOCK, ofdSetLock} from '../../system/posix/locks.ts';
import {DT} from '../../system/posix/names.ts';
import {getFileType, S_IFDIR, S_IFLNK, S_IFREG} from '../../system/posix/statx.ts';
import {type BytePath, joinPath, toBytePath, getParentPath} from '../../system/util/byte-path.ts';
import {type ThreadContext} from '../context.ts';
import {applyLock, decodeLocks, encodeLocks, type LockRange} from '../locks/lock-ranges.ts';
import {ListedNames, hashName} from '../passthrough/listed-names.ts';
import {LEASED_MIRROR, mirrorSerial} from '../tables/current-root.ts';
import {DirectoryMemo} from '../tables/directory-memo.ts';
import {type Handle} from '../tables/handle-layout.ts';
import {type Dentry, NAME_MAX, ROOT_NODEID} from '../tables/inode-layout.ts';
import {hasSameAccess, type RecentFiles} from '../tables/recent-files.ts';

const {EAGAIN, EBADF, EBADFD, EINVAL, EIO, ENFILE, ENODATA, ENOENT, ENOLCK, ENXIO, ERANGE, EROFS, ESTALE} =
	Errno;
const SEEK_DATA = 3;
const SEEK_HOLE = 4;
const BLOCK_BYTES = 4096;
/** Same value as in libfuse. glibc skips entries with inode number 0. */
const UNKNOWN_INO = 0xffff_ffffn;
/** PATH_MAX / 2, the maximum path depth. Also ends the walk if a stale table contains a directory cycle. */
const DEPTH_MAX = 2048;
const JOINED_PATHS = 64;
/** Larger files are opened on the servers while those are reachable. */
export const MIRROR_OPEN_MAX_BYTES = 128 * 1024;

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
> & {
	/** Whether the mirror has a directory of this name in the root. If it is wrong, both possible scopes are outdated. */
	hasTopDirectory(name: Buffer): boolean;
	/** Returns the generation from which an open directory is being listed. */
	getListingSource(fh: number): number | undefined;
};

/** An entry of the mirror. */
interface Located {
	readonly path: BytePath;
	readonly record: FileRecord;
	/** Set if the entry is from `RecentFiles` instead. */
	readonly content?: Buffer;
}

/** An inode's last known name, joined with the path of its directory. */
interface JoinedPath {
	readonly dentry: Dentry;
	readonly directory: BytePath;
	readonly path: BytePath;
}

/** Finds inodes and names in the mirror. Errors are those of `MirrorReader`, unless noted. */
class MirrorLocator {
	readonly #ctx: ThreadContext;
	readonly #view: MirrorReader;
	readonly #recent: RecentFiles | undefined;
	/** Recent results by node ID modulo JOINED_PATHS. A new string must be built and hashed for each path component. */
	readonly #joined = new Array<JoinedPath | undefined>(JOINED_PATHS).fill(undefined);
	readonly #directories = new DirectoryMemo<Located>();
	#uncommitted = {generation: 0, name: new Set<BytePath>(), listing: new Set<BytePath>()};
	#marks: {readonly generation: number; readonly has: (key: bigint) => boolean} | undefined;

	constructor(ctx: ThreadContext, view: MirrorReader, recent: RecentFiles | undefined) {
		this.#recent = recent;
		this.#ctx = ctx;
		this.#view = view;
	}

	/** Whether the mirror has replaced the mount. Otherwise it serves under a lease, and is current. */
	get isOffline(): boolean {
		return mirrorSerial(this.#ctx.root.generation) !== 0;
	}

	/** Whether a name or a listing would show the state before a transaction, of which the mirror may have a part. */
	lacksCommit(what: 'name' | 'listing', path: BytePath): boolean {
		if (!this.isOffline) return false;
		const {generation} = this.#ctx.root;
		if (generation !== this.#uncommitted.generation) {
			const paths = [...this.#view.listUncommitted(), ...this.#ctx.dirtyQueue.listCommittedNames()];
			this.#uncommitted = {generation, name: new Set(paths), listing: new Set(paths.map(getParentPath))};
		}
		return this.#uncommitted[what].has(path);
	}

	/**
	 * Finds an inode. Without quorum, searches its directory if it has been renamed, as a mount would.
	 * @returns -ESTALE if the mirror lacks the file (the kernel then repeats the path walk); -EROFS as `findName`.
	 */
	findInode(nodeid: number, depth = 0): Located | Errno {
		if (nodeid === ROOT_NODEID) return this.#at('');
		const {inodes} = this.#ctx;
		const joined = this.#joined[nodeid % JOINED_PATHS];
		const dentry =
			joined && inodes.hasDentry(nodeid, joined.dentry) ? joined.dentry : inodes.getDentry(nodeid);
		if (dentry === undefined || depth === DEPTH_MAX) return ESTALE;
		const directory = this.#findDirectory(dentry.parent, depth + 1);
		if (isErrno(directory)) return directory;
		const ino = this.#ctx.inoOf(nodeid);
		const isJoined = joined?.dentry === dentry && joined.directory === directory.path;
		const path = isJoined ? joined.path : joinPath(directory.path, toBytePath(dentry.name));
		if (!isJoined) this.#joined[nodeid % JOINED_PATHS] = {dentry, directory: directory.path, path};
		let found = this.#at(path);
		if (isErrno(found) ? found === ENOENT : getIno(found.record.statx) !== ino) {
			if (!this.isOffline) return ESTALE;
			// The mirror has yet to apply the rename, so a match is the earlier, possibly half-written temporary file.
			if (this.#getSeenName(dentry, path) === 'present') return this.#reconcile(EROFS, dentry, path, ino);
			const renamed = this.#view.find(directory.path, ino);
			found = renamed === undefined ? ESTALE : this.#at(renamed);
		}
		return this.#reconcile(this.#refuseIfOutdated(found), dentry, path, ino);
	}

	/** Like `findInode`. With quorum, the result holds until a directory moves or the mirror changes. */
	#findDirectory(nodeid: number, depth: number): Located | Errno {
		const {generation} = this.#ctx.root;
		if (mirrorSerial(generation) !== 0) return this.findInode(nodeid, depth);
		// Both revisions only grow, so their sum changes with either.
		const revision = this.#ctx.inodes.pathRevision + this.#view.revision;
		const known = this.#directories.validate(revision).get(nodeid);
		if (known !== undefined) return known;
		const found = this.findInode(nodeid, depth);
		// The search of an ancestor may have seen a later revision.
		if (!isErrno(found) && this.#ctx.root.generation === generation)
			this.#directories.validate(revision).set(nodeid, found, found.path.length);
		return found;
	}

	/**
	 * Looks up a name in a directory.
	 * @returns -EROFS without quorum if a client on this node has made or seen a change to the file that the mirror
	 *   lacks, and `RecentFiles` has no version.
	 *   A script that renames the file that it has just written gets the same error from the rename.
	 */
	findName(parent: number, name: Buffer): Located | Errno {
		const directory = this.#findDirectory(parent, 0);
		if (isErrno(directory)) return directory;
		const path = joinPath(directory.path, toBytePath(name));
		const seen = this.isOffline ? this.#getSeenName({parent, name}, path) : undefined;
		if (seen === 'absent') return ENOENT;
		if (this.lacksCommit('name', path)) return EROFS;
		return this.#reconcile(
			seen === undefined ? this.#refuseIfOutdated(this.#at(path)) : EROFS,
			{parent, name},
			path,
		);
	}

	/**
	 * Replaces a refusal by the version that clients have last written or read. Any other result supersedes that version.
	 * @param ino The inode number that the version must have, if any.
	 */
	#reconcile(found: Located | Errno, {parent, name}: Dentry, path: BytePath, ino?: bigint): Located | Errno {
		const record = isErrno(found) ? undefined : found.record;
		if (found === ESTALE || (record !== undefined && getFileType(record.statx) === S_IFDIR)) return found;
		const key = {directory: this.#ctx.inoOf(parent), name};
		if (found !== EROFS) {
			this.#recent?.update(key, file =>
				record !== undefined &&
				file?.version?.crc === record.crc &&
				hasSameAccess(file.version.statx, record.statx)
					? file
					: undefined,
			);
			return found;
		}
		const version = this.#recent?.get(key)?.version;
		if (version === undefined || (ino !== undefined && ino !== getIno(version.statx))) return EROFS;
		const mirrored = this.#view.lookUp(path);
		const xattrs =
			!isErrno(mirrored) && getIno(mirrored.statx) === getIno(version.statx) ? mirrored.xattrs : undefined;
		return {path, record: {...version, xattrs}, content: version.content};
	}

	#refuseIfOutdated(found: Located | Errno): Located | Errno {
		if (isErrno(found) || !this.isOffline) return found;
		const {statx} = found.record;
		const ino = getIno(statx);
		return getFileType(statx) !== S_IFDIR && (this.#ctx.dirtyQueue.hasSeenFile(ino) || this.#isMarked(ino))
			? EROFS
			: found;
	}

	/** Like `DirtyQueue.getSeenName`. A mark does not tell whether the name exists. */
	#getSeenName({parent, name}: Dentry, path: BytePath): ChangedFile['seen'] {
		const {dirtyQueue, inoOf} = this.#ctx;
		return (
			dirtyQueue.getSeenName(path) ??
			(this.#isMarked(computeNameKey(inoOf(parent), name)) ? 'present' : undefined)
		);
	}

	/** The marks also include changes that have failed or have just been mirrored, so they count only where needed. */
	#isMarked(key: bigint): boolean {
		if (!this.#ctx.dirtyQueue.lacksSeenChanges) return false;
		const {generation} = this.#ctx.root;
		if (generation !== this.#marks?.generation) this.#marks = {generation, has: this.#view.readSeenMarks()};
		return this.#marks.has(key);
	}

	#at(path: BytePath): Located | Errno {
		const record = this.#view.lookUp(path);
		return isErrno(record) ? record : {path, record};
	}
}

/** Copies a value unless `into` is empty, as getxattr(2) does. Returns its size, or -ERANGE. */
const copyXattrReply = (value: Buffer, into: Buffer): number => {
	if (into.length > 0 && value.length > into.length) return ERANGE;
	value.copy(into);
	return value.length;
};

/** Answers GETXATTR from a record. */
export const getRecordedXattr = ({xattrs}: FileRecord, name: Buffer, into: Buffer): number => {
	if (xattrs === undefined) return EIO;
	const found = xattrs.find(xattr => xattr.name.equals(name));
	return found === undefined ? ENODATA : copyXattrReply(found.value, into);
};

/** Answers LISTXATTR from a record. */
export const listRecordedXattrs = ({xattrs}: FileRecord, into: Buffer): number =>
	xattrs === undefined
		? EIO
		: copyXattrReply(Buffer.concat(xattrs.flatMap(({name}) => [name, Buffer.alloc(1)])), into);

/** Creates the read-only handlers that are backed by the mirror. */
export const mirrorOperations = (
	ctx: ThreadContext,
	view: MirrorReader,
	recent?: RecentFiles,
): MirrorOperations => {
	const {handles, held, reopener, root} = ctx;
	const names = new ListedNames(handles);
	const locator = new MirrorLocator(ctx, view, recent);
	const getGeneration = (): number => (locator.isOffline ? root.generation : LEASED_MIRROR);

	/** Runs `use` with the result of a search. After -EROFS, waits for the mount as a write would. */
	const ifFound = <T>(found: Located | Errno, use: (found: Located) => T): T | Errno => {
		if (found === EROFS) ctx.guard.awaitSwitch();
		if (isErrno(found)) return found;
		ctx.statx.fill(0).set(found.record.statx);
		return use(found);
	};

	/** Runs `use` with the inode's entry, and with its attributes in `ctx.statx`. */
	const withInode = <T>(nodeid: number, use: (found: Located) => T): T | Errno =>
		ifFound(locator.findInode(nodeid), use);

	/** Runs `use` with the open entry. The descriptor is not stored in a handle, whose descriptor belongs to a mount. */
	const withFile = <T>({path, record}: Located, use: (file: MirrorFile) => T): T | Errno => {
		const file = view.open(path);
		if (isErrno(file)) return file === ENOENT ? ESTALE : file;
		try {
			return getIno(file.statx) === getIno(record.statx) ? use(file) : ESTALE;
		} finally {
			close(file.fd);
		}
	};

	const readContent = (nodeid: number, type: number, offset: bigint, into: Buffer): number =>
		withInode(nodeid, found => {
			const {record, content} = found;
			if (getFileType(record.statx) !== type) return EINVAL;
			if (content === undefined) return withFile(found, file => view.read(file, offset, into));
			return offset >= content.length ? 0 : content.copy(into, 0, Number(offset));
		});

	const withHandle = <T>(fh: number, use: (handle: Handle) => T): T | undefined => {
		const handle = handles.pin(fh);
		return handle && reopener.unpinAfter(handle, () => use(handle));
	};

	/** The root thread gives the handle a descriptor if it stays open. */
	const openHandle = (
		caller: Caller,
		nodeid: number,
		kind: 'file' | 'directory',
		flags: number,
	): OpenReply | Errno => {
		const fh = handles.open({kind, nodeid, fd: -1, generation: getGeneration(), flags});
		if (fh === 0) return ENFILE;
		held.setOpener(fh, caller.pid);
		if (handles.markDeferred()) root.wake();
		return {fh, openFlags: 0};
	};

	/** Only the servers can tell a lock holder whether its lock was lost. */
	const needsServers = (fh: number | undefined): boolean =>
		fh !== undefined &&
		!locator.isOffline &&
		held.mayHaveLocks &&
		withHandle(fh, () => held.lockEpoch(fh)) !== 0;

	/** Adds the entries from the given offset to the reply. */
	const list = (directory: MirrorFile, path: BytePath, from: bigint, sink: DirSink): 0 | Errno =>
		view.list(directory, from, (name, next) => {
			const key = hashName(name);
			if (names.has(key)) return true;
			const entry = toBytePath(name);
			const record = entry === '.' || entry === '..' ? directory : view.lookUp(joinPath(path, entry));
			// A corrupt file is still listed, but its lookup fails.
			const [ino, type] = isErrno(record)
				? [UNKNOWN_INO, DT.UNKNOWN]
				: [getIno(record.statx), getFileType(record.statx) >> 12];
			if (!sink.add(name, ino, type, next)) return false;
			names.add(Number(BigInt.asUintN(53, next)), key);
			return true;
		});

	/** Returns 0 for a read-only handle and -EIO otherwise, because earlier writes cannot be synced. */
	const sync = (fh: number): 0 | Errno =>
		withHandle(fh, ({flags}) => ((flags & O.ACCMODE) === O.RDONLY ? 0 : EIO)) ?? EBADF;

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
		lookup: (caller, parent, name) =>
			ifFound(locator.findName(parent, name), () => ctx.mirrorEntry(parent, name, caller)),

		getattr: (_caller, nodeid, fh) => (needsServers(fh) ? ESTALE : withInode(nodeid, () => ctx.attrReply())),

		readlink: (_caller, nodeid, into) => readContent(nodeid, S_IFLNK, 0n, into),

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

		open: (caller, nodeid, flags) =>
			withInode(nodeid, ({record}) =>
				getSize(record.statx) > MIRROR_OPEN_MAX_BYTES && !locator.isOffline
					? Errno.EFBIG
					: openHandle(caller, nodeid, 'file', flags),
			),

		read: (_caller, nodeid, fh, offset, into) =>
			needsServers(fh) ? ESTALE : readContent(nodeid, S_IFREG, offset, into),

		lseek: (_caller, nodeid, _fh, offset, whence) =>
			withInode(nodeid, ({record: {statx}}): bigint | Errno => {
				const length = BigInt(getSize(statx));
				if (offset >= length) return ENXIO;
				if (whence === SEEK_DATA) return offset;
				return whence === SEEK_HOLE ? length : EINVAL;
			}),

		fsync: (_caller, _nodeid, fh) => sync(fh),
		fsyncdir: () => 0,

		opendir: (caller, nodeid, flags) =>
			withInode(nodeid, () => openHandle(caller, nodeid, 'directory', flags)),

		readdir: (_caller, nodeid, fh, offset, sink) =>
			withHandle(fh, () =>
				withInode(nodeid, found =>
					withFile(found, directory => {
						if (locator.lacksCommit('listing', found.path)) return EROFS;
						const from = names.resume(fh, getGeneration(), offset);
						if (from === undefined) return ESTALE;
						const result = list(directory, found.path, from, sink);
						names.save(fh);
						// Return the entries so far. The kernel requests the rest and gets the error then.
						return names.hasEmitted ? 0 : result;
					}),
				),
			) ?? EBADF,

		hasTopDirectory(name) {
			const record = view.lookUp(toBytePath(name));
			return !isErrno(record) && getFileType(record.statx) === S_IFDIR;
		},
		getListingSource: fh => withHandle(fh, () => names.getGeneration(fh)),

		getxattr: (_caller, nodeid, name, into) =>
			withInode(nodeid, ({record}) => getRecordedXattr(record, name, into)),
		listxattr: (_caller, nodeid, into) => withInode(nodeid, ({record}) => listRecordedXattrs(record, into)),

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
