/**
 * Resolves FUSE node IDs to descriptors in the backing filesystem, and verifies that each still refers to the same
 * file.
 */
import {HiddenDirectoryCheck} from '../gluster/hidden-directories.ts';
import {mayBeStale, STAT_ATTEMPTS} from '../gluster/stale-attributes.ts';
import {isListed} from '../system/backing/open-or-create.ts';
import {DEPTH_MAX} from '../system/backing/beneath.ts';
import {METADATA_DIRECTORY} from '../store/lease/protocol.ts';
import {type GateReader} from '../membership/gate.ts';
import {Errno, isErrno} from '../system/posix/errno.ts';
import {close, O, openat} from '../system/posix/files.ts';
import {AT, cstring, type CString, EMPTY_PATH} from '../system/posix/libc.ts';
import {DIRENT64, getdents64, parseDirents} from '../system/posix/names.ts';
import {STATX, statx, STATX_BASIC_STATS, STATX_SIZE, S_IFDIR} from '../system/posix/statx.ts';
import {type DirectorySearch, searchDirectories} from './directory-search.ts';
import {type DirectoryCache, type DirectoryKey, type PinnedDirectory} from './tables/directory-fds.ts';
import {type CurrentRoot} from './tables/current-root.ts';
import {type HandleTable} from './tables/handle-table.ts';
import {newIdentity, readIdentity} from './tables/identity.ts';
import {type Dentry, METADATA_NODEID, NAME_LOCKS_NODEID, ROOT_NODEID} from './tables/inode-layout.ts';
import {reopen, procFdPath, closeAfter} from '../system/posix/blocking.ts';
import {type InodeTable} from './tables/inode-table.ts';

const {ENOTCONN, ESTALE, ENOENT, EISDIR, ENOTDIR, ELOOP, ENXIO} = Errno;

/**
 * Adds STATX_BTIME, because birth times distinguish files that reuse an inode number.
 * Omits STATX_ATIME, because after each read the private mount would query the servers for an access time that they
 * never update (`noatime` in src/gluster/volfile.ts). The kernel fills in the field anyway.
 */
const MASK = (STATX_BASIC_STATS & ~0x20) | 0x800;
/** Attempts to resolve a file that is being renamed concurrently. */
const TRIES = 3;

/** Limits of the search for a renamed file, during which a client waits. One chunk holds about 1,500 names. */
const CHUNK_BYTES = 65536;
const SEARCH_CHUNKS = 4;
const SEARCH_MS = 1000;
/** Limit of the search for a moved directory. Shorter than the deadline of a request. */
const DIRECTORY_SEARCH_MS = 5000;

const METADATA = cstring(METADATA_DIRECTORY);
/** The open(2) flags for a descriptor that only identifies a file. */
export const PATH_ONLY = O.PATH | O.NOFOLLOW | O.CLOEXEC;

/**
 * Calls statx(2) on a name without following symbolic links. A private mount looks the name up on all servers.
 * The kernel ignores the attributes of a lookup that overlaps with an earlier lookup of the same file, so they can be
 * as old as that one.
 */
export const statAt = (directory: number, name: CString, into: Buffer): 0 | Errno =>
	statx(directory, name, AT.SYMLINK_NOFOLLOW | AT.NO_AUTOMOUNT, into, MASK);

const cachedStatx = Buffer.alloc(STATX_SIZE);

/**
 * Calls statx(2) on a descriptor, which may be an O_PATH descriptor.
 * @param fresh Bypass the kernel's attribute cache.
 */
export const statDescriptor = (fd: number, into: Buffer, fresh = false): 0 | Errno => {
	let result = statCached(fd, cachedStatx);
	for (let attempt = 0; result === 0 && attempt < STAT_ATTEMPTS; attempt++) {
		result = statx(
			fd,
			EMPTY_PATH,
			AT.EMPTY_PATH | (fresh || attempt > 0 ? AT.STATX_FORCE_SYNC : 0),
			into,
			MASK,
		);
		if (!mayBeStale(cachedStatx, into)) break;
	}
	return result;
};

/** Like `statDescriptor`, but uses only the kernel's cache and never queries the backing filesystem. */
export const statCached = (fd: number, into: Buffer): 0 | Errno =>
	statx(fd, EMPTY_PATH, AT.EMPTY_PATH | AT.STATX_DONT_SYNC, into, MASK);

/** Returns the name of an inode number in a directory. Stops after SEARCH_CHUNKS chunks or SEARCH_MS. */
const findName = (directory: number, ino: bigint): CString | undefined => {
	const fd = reopen(directory, O.RDONLY | O.DIRECTORY);
	if (fd < 0) return undefined;
	const records = Buffer.alloc(CHUNK_BYTES);
	let found: CString | undefined;
	const endMs = performance.now() + SEARCH_MS;
	for (let chunk = 0; chunk < SEARCH_CHUNKS && found === undefined && performance.now() < endMs; chunk++) {
		const size = getdents64(fd, records);
		if (size <= 0) break;
		found = [...parseDirents(records, size)].find(
			([, at]) => records.readBigUInt64LE(at + DIRENT64.ino) === ino,
		)?.[0];
	}
	close(fd);
	return found;
};

/** Tells whether the backing filesystem is a GlusterFS mount with a server that is down or unhealed. */
export interface HealState {
	readonly root: Pick<CurrentRoot, 'isFuse' | 'mountGeneration' | 'getClientPid' | 'isForeign'>;
	readonly gate: Pick<GateReader, 'isHealed'>;
}

/**
 * Opens and stats inodes by their last known name, falling back to open handles. All methods report failure as a
 * negative errno.
 */
export class InodeResolver {
	readonly #inodes: InodeTable;
	readonly #handles: HandleTable;
	readonly #directories: DirectoryCache;
	readonly #heals: HealState | undefined;
	readonly #onStaleName: ((dentry: Dentry) => void) | undefined;
	#hidden: HiddenDirectoryCheck | undefined;
	readonly #identity = newIdentity();
	readonly #statx = Buffer.alloc(STATX_SIZE);

	/**
	 * @param heals Omit to always trust an ENOENT.
	 * @param onStaleName Called when a file's last known name no longer refers to it.
	 */
	constructor(
		inodes: InodeTable,
		handles: HandleTable,
		directories: DirectoryCache,
		heals?: HealState,
		onStaleName?: (dentry: Dentry) => void,
	) {
		this.#onStaleName = onStaleName;
		this.#inodes = inodes;
		this.#handles = handles;
		this.#directories = directories;
		this.#heals = heals;
	}

	/**
	 * Runs `use` with an O_PATH descriptor of a directory in the given generation.
	 * @returns The result of `use`; -ESTALE if the directory has moved or is gone; another negative errno.
	 */
	inDirectory<T>(nodeid: number, generation: number, use: (fd: number) => T): T | Errno {
		const pinned = this.#pinDirectory(nodeid, generation);
		return isErrno(pinned)
			? this.#withOpenFile(nodeid, generation, pinned, use)
			: this.#usePinned(pinned, use);
	}

	/**
	 * Makes a directory reachable for `inDirectory` after another node has moved it or an ancestor. Searches the tree
	 * unless it still is. The inode keeps its last known name, like the kernel's dentry, until it is looked up.
	 * @returns 0; -ENOENT if the directory has been removed; -ETIMEDOUT; another negative errno.
	 */
	findDirectory(nodeid: number, generation: number): 0 | Errno {
		const endMs = performance.now() + DIRECTORY_SEARCH_MS;
		const reach = (at: number): 0 | Errno => this.inDirectory(at, generation, () => 0 as const);
		while (performance.now() < endMs) {
			const result = reach(nodeid);
			if (result !== ESTALE) return result;
			const dentry = this.#inodes.getDentry(nodeid);
			if (dentry === undefined) return ENOENT;
			const lost = new Set([nodeid]);
			let start = dentry.parent;
			while (!lost.has(start) && reach(start) === ESTALE) {
				lost.add(start);
				start = this.#inodes.getDentry(start)?.parent ?? ROOT_NODEID;
			}
			const search = this.#createSearch([...lost], generation, endMs);
			const searchBelow = (at: number): boolean | Errno =>
				this.inDirectory(at, generation, fd => searchDirectories(fd, search, at === ROOT_NODEID));
			// Most directories stay near their former place. The last pass finds one that has moved during the second.
			const found =
				(start !== ROOT_NODEID && !lost.has(start) && searchBelow(start)) ||
				searchBelow(ROOT_NODEID) ||
				searchBelow(ROOT_NODEID);
			if (isErrno(found)) return found;
			// The inode remains in the table, so a lookup would restore it.
			if (!found) this.#inodes.recordUnlink(nodeid, dentry.parent, dentry.name, false);
		}
		return Errno.ETIMEDOUT;
	}

	/** Creates a search that ends by caching a descriptor of one of these directories. */
	#createSearch(nodeids: readonly number[], generation: number, endMs: number): DirectorySearch {
		return {
			inos: new Set(nodeids.map(nodeid => this.#inodes.getIno(nodeid))),
			endMs,
			open: (directory, name) => {
				const fd = openat(directory, name, PATH_ONLY | O.DIRECTORY);
				return isErrno(fd) ? this.confirmEnoent(fd, directory, name) : fd;
			},
			// Each subdirectory adds a link. Filesystems that do not count them report one link.
			isLeaf: fd => statDescriptor(fd, this.#statx) === 0 && this.#statx.readUInt32LE(STATX.nlink) === 2,
			accept: fd => {
				if (statCached(fd, this.#statx) !== 0) return false;
				const identity = readIdentity(this.#statx, this.#identity);
				const nodeid = nodeids.find(each => this.#inodes.isSameFile(each, identity));
				if (nodeid === undefined) return false;
				const copy = reopen(fd, O.PATH);
				if (copy >= 0) this.#unpin(this.#directories.add(this.#key(nodeid, generation), copy));
				return true;
			},
		};
	}

	/** Like `inDirectory`, for the internal metadata directory, which has no inode in the table. */
	inMetadataDirectory<T>(generation: number, use: (fd: number) => T): T | Errno {
		const open = (): number =>
			this.inDirectory(ROOT_NODEID, generation, root => openat(root, METADATA, PATH_ONLY | O.DIRECTORY));
		return this.#withCached(METADATA_NODEID, generation, open, use);
	}

	/**
	 * Runs `use` with the cached descriptor of the file of `withNameLock`.
	 * @param open Opens the file in the metadata directory.
	 */
	withNameLockFile<T>(
		generation: number,
		open: (metadata: number) => number,
		use: (fd: number) => T,
	): T | Errno {
		return this.#withCached(
			NAME_LOCKS_NODEID,
			generation,
			() => this.inMetadataDirectory(generation, open),
			use,
		);
	}

	/** Closes the descriptor of `withNameLockFile`, unless it is in use. */
	closeNameLockFile(): void {
		for (const fd of this.#directories.drop(NAME_LOCKS_NODEID)) close(fd);
	}

	#withCached<T>(nodeid: number, generation: number, open: () => number, use: (fd: number) => T): T | Errno {
		return this.#directories.use({nodeid, inodeGeneration: 0, generation}, open, use);
	}

	#usePinned<T>(pinned: PinnedDirectory, use: (fd: number) => T): T {
		try {
			return use(pinned.fd);
		} finally {
			this.#unpin(pinned);
		}
	}

	/**
	 * Runs `use` with a descriptor of the inode's file. It may be an O_PATH descriptor.
	 * @param byName Do not fall back to an open handle if the file has lost its name. Set this for modifications:
	 *   another node may have renamed the file in order to preserve it.
	 * @returns The result of `use`; -ESTALE if the name no longer refers to the file (the kernel then repeats the path
	 *   walk); another negative errno.
	 */
	withFile<T>(nodeid: number, generation: number, use: (fd: number) => T, byName = false): T | Errno {
		if (this.#inodes.getType(nodeid) === S_IFDIR) return this.inDirectory(nodeid, generation, use);
		const found = this.#atDentry(nodeid, generation, (directory, {name}) =>
			this.#openPath(directory, name, nodeid),
		);
		if (!isErrno(found)) return closeAfter(found, use);
		return byName && this.#inodes.getDentry(nodeid) !== undefined
			? found
			: this.#withOpenFile(nodeid, generation, found, use);
	}

	/** Reads an inode's current attributes into `into`, a `struct statx`. Returns -ESTALE as `withFile` does. */
	attributes(nodeid: number, generation: number, into: Buffer): 0 | Errno {
		const stat = (fd: number): 0 | Errno => statDescriptor(fd, into, true);
		// An open file needs no lookup.
		const result =
			this.#withOpenFile(nodeid, generation, ESTALE, stat) && this.withFile(nodeid, generation, stat);
		// GlusterFS has both errors for a file that another node has removed.
		return result === ENOENT ? ESTALE : result;
	}

	/** Like `statAt`, but checks an ENOENT with `confirmEnoent`. */
	statName(directory: number, name: Buffer, into: Buffer): 0 | Errno {
		return this.confirmEnoent(statAt(directory, name, into), directory, name);
	}

	/**
	 * Whether ENOENT may be spurious. GlusterFS returns it for a file that exists on fewer servers than a quorum
	 * (GLUSTER.md G27).
	 */
	get enoentMayBeSpurious(): boolean {
		return this.#heals !== undefined && this.#heals.root.isFuse && !this.#heals.gate.isHealed;
	}

	/** Whether a check of an ENOENT has found a dentry cycle in the current GlusterFS client (GLUSTER.md G41). */
	get hasDentryCycle(): boolean {
		const root = this.#heals?.root;
		return (
			this.#hidden?.hasDentryCycle === true && this.#hidden.pid === root?.getClientPid(root.mountGeneration)
		);
	}

	/** Whether the GlusterFS client may return ENOENT for a moved directory (GLUSTER.md G41). */
	#mayHideDirectory(directory: number): boolean {
		const root = this.#heals?.root;
		if (root === undefined) return false;
		const pid = root.getClientPid(root.mountGeneration);
		if (pid === 0) return false;
		// The mount that has replied may just have been replaced.
		if (pid === undefined || statCached(directory, this.#statx) !== 0 || root.isForeign(this.#statx))
			return true;
		if (this.#hidden?.pid !== pid) this.#hidden = new HiddenDirectoryCheck(pid);
		return this.#hidden.mayHideSync();
	}

	/**
	 * Checks an ENOENT against the directory listing, which comes from an up-to-date server.
	 * @param result Result of a call that looked up the name.
	 * @returns `result`, or -ENOTCONN if the name is listed or the listing fails. ENOTCONN is GlusterFS's usual error
	 *   for such a file.
	 */
	confirmEnoent(result: 0 | Errno, directory: number, name: Buffer): 0 | Errno {
		if (result !== ENOENT || !(this.enoentMayBeSpurious || this.#mayHideDirectory(directory))) return result;
		const listed = isListed(procFdPath(directory), name);
		// ESTALE: the directory itself is gone.
		return listed === false || listed === ESTALE ? result : ENOTCONN;
	}

	/**
	 * Opens an inode's file and checks that its name still refers to that inode.
	 * @param flags open(2) flags. O_CREAT and O_EXCL are ignored.
	 * @returns A descriptor that the caller must close; -ESTALE as in `withFile`; another negative errno from openat(2).
	 */
	open(nodeid: number, generation: number, flags: number): number {
		return this.withFile(nodeid, generation, fd => reopen(fd, flags), (flags & O.TRUNC) !== 0);
	}

	/**
	 * Like `open`, for a file that was open in an earlier generation. If another node has renamed it since, searches its
	 * last known directory.
	 */
	openOrSearch(nodeid: number, generation: number, flags: number): number {
		const fd = this.open(nodeid, generation, flags);
		const dentry = fd === ESTALE ? this.#inodes.getDentry(nodeid) : undefined;
		if (dentry === undefined) return fd;
		return this.inDirectory(dentry.parent, generation, directory => {
			const name = findName(directory, this.#inodes.getIno(nodeid));
			if (name === undefined) return ESTALE;
			const found = this.#openPath(directory, name, nodeid);
			if (isErrno(found)) return found === ENOENT ? ESTALE : found;
			this.#inodes.recordMove(nodeid, dentry.parent, name);
			return closeAfter(found, pathFd => reopen(pathFd, flags));
		});
	}

	/**
	 * Opens a regular file by name and verifies its identity. Saves one openat(2) compared with `open`.
	 * @param flags Must not include O_TRUNC, which would truncate a different file that has taken the name.
	 * @returns A descriptor that the caller must close, or a negative errno.
	 */
	openFile(nodeid: number, generation: number, flags: number): number {
		const opened = this.#atDentry(nodeid, generation, (directory, {name}) => {
			// The name may now be a FIFO or symbolic link. Do not block on it or follow it.
			const fd = openat(directory, name, flags | O.NOFOLLOW | O.NONBLOCK | O.NOCTTY | O.CLOEXEC);
			if (isErrno(fd))
				return fd === ELOOP || fd === ENXIO || fd === EISDIR
					? ESTALE
					: this.confirmEnoent(fd, directory, name);
			return this.#verifyOrClose(fd, nodeid);
		});
		if (!isErrno(opened)) return opened;
		// Before a write, the kernel must look up the name again: another node may have renamed the file to preserve it.
		if ((flags & O.ACCMODE) !== O.RDONLY && this.#inodes.getDentry(nodeid) !== undefined) return opened;
		return this.#withOpenFile(nodeid, generation, opened, fd => reopen(fd, flags));
	}

	/** Returns an O_PATH descriptor, -ESTALE if the name refers to a different file, or another negative errno. */
	#openPath(directory: number, name: Buffer, nodeid: number): number {
		const fd = openat(directory, name, PATH_ONLY);
		return isErrno(fd) ? this.confirmEnoent(fd, directory, name) : this.#verifyOrClose(fd, nodeid);
	}

	/** Returns `fd` if it refers to the inode's file. Otherwise closes it, and returns -ESTALE or the errno of statx(2). */
	#verifyOrClose(fd: number, nodeid: number): number {
		const result = statCached(fd, this.#statx);
		if (result === 0 && this.#inodes.isSameFile(nodeid, readIdentity(this.#statx, this.#identity))) return fd;
		close(fd);
		return isErrno(result) ? result : ESTALE;
	}

	/** Runs `use` at the inode's last known dentry, and retries if the inode is renamed concurrently. */
	#atDentry(nodeid: number, generation: number, use: (directory: number, dentry: Dentry) => number): number {
		let dentry = this.#inodes.getDentry(nodeid);
		for (let tries = 1; dentry !== undefined; tries++) {
			const current = dentry;
			const found = this.inDirectory(current.parent, generation, fd => use(fd, current));
			if (found !== ESTALE && found !== ENOENT) return found;
			this.#onStaleName?.(current);
			const next = this.#inodes.getDentry(nodeid);
			const moved = next !== undefined && (next.parent !== current.parent || !next.name.equals(current.name));
			if (!moved || tries === TRIES) return ESTALE;
			dentry = next;
		}
		return ESTALE;
	}

	/** After ESTALE, falls back to the descriptor of a handle that still has the file open. */
	#withOpenFile<T>(nodeid: number, generation: number, error: Errno, use: (fd: number) => T): T | Errno {
		if (error !== ESTALE) return error;
		const kind = this.#inodes.getType(nodeid) === S_IFDIR ? 'directory' : 'file';
		const handle = this.#handles.pinOpenHandle(nodeid, kind);
		if (handle === undefined) return ESTALE;
		try {
			if (handle.generation !== generation) return ESTALE;
			return isErrno(handle.fd) ? handle.fd : use(handle.fd);
		} finally {
			const fd = this.#handles.unpin(handle.fh);
			if (fd >= 0) close(fd);
		}
	}

	#key(nodeid: number, generation: number): DirectoryKey {
		return {
			nodeid,
			inodeGeneration: nodeid === ROOT_NODEID ? 0 : this.#inodes.getInodeGeneration(nodeid),
			generation,
		};
	}

	#unpin(pinned: PinnedDirectory): void {
		if (pinned.slot < 0) close(pinned.fd);
		else this.#directories.unpin(pinned);
	}

	/** Walks up to the nearest cached directory, then back down, verifying each directory on the way. */
	#pinDirectory(nodeid: number, generation: number): PinnedDirectory | Errno {
		const missing: {readonly nodeid: number; readonly name: Buffer}[] = [];
		let at = nodeid;
		let pinned = this.#directories.pin(this.#key(at, generation));
		while (pinned === undefined) {
			const dentry = this.#inodes.getDentry(at);
			// The cache holds the root's descriptor as long as its generation lives.
			if (dentry === undefined || missing.length === DEPTH_MAX) return at === ROOT_NODEID ? ENOTCONN : ESTALE;
			missing.push({nodeid: at, name: dentry.name});
			at = dentry.parent;
			pinned = this.#directories.pin(this.#key(at, generation));
		}
		for (let step = missing.pop(); step !== undefined; step = missing.pop()) {
			const parent: PinnedDirectory = pinned;
			const next = this.#openDirectory(parent.fd, step.nodeid, step.name, generation);
			this.#unpin(parent);
			if (isErrno(next)) return next;
			pinned = next;
		}
		return pinned;
	}

	#openDirectory(parent: number, nodeid: number, name: Buffer, generation: number): PinnedDirectory | Errno {
		const key = this.#key(nodeid, generation);
		const fd = openat(parent, name, PATH_ONLY | O.DIRECTORY);
		// Another file has taken the name. ESTALE makes the kernel repeat the path walk.
		if (fd === ENOENT || fd === ENOTDIR || fd === ELOOP) return ESTALE;
		const verified = fd < 0 ? fd : this.#verifyOrClose(fd, nodeid);
		return isErrno(verified) ? verified : this.#directories.add(key, fd);
	}
}
