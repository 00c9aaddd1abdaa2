/** Finds descriptors of the backing for node numbers, and checks that each is the node's file. */
import {isListed} from '../backing/open-or-create.ts';
import {type GateReader} from '../membership/gate.ts';
import {ERRNO} from '../posix/errno.ts';
import {close, O, openat} from '../posix/files.ts';
import {AT, type CString, EMPTY_PATH} from '../posix/libc.ts';
import {DIRENT64, getdents64, lookAgain, nameLengthOf} from '../posix/names.ts';
import {statx, STATX_BASIC_STATS, STATX_SIZE} from '../posix/statx.ts';
import {DENTRY_MARGIN_MS, DENTRY_MAX_MS} from './caches/dentry-ages.ts';
import {type RevalidatedNames} from './caches/noted-names.ts';
import {type DirectoryCache, type DirectoryKey, type PinnedDirectory} from './tables/directory-fds.ts';
import {type Freshness} from './caches/freshness.ts';
import {type HandleTable} from './tables/handle-table.ts';
import {newIdentity, readIdentity, S_IFDIR} from './tables/identity.ts';
import {type Dentry, ROOT_NODE} from './tables/inode-layout.ts';
import {reopen} from './proc-fd.ts';
import {type InodeTable} from './tables/inode-table.ts';

const {ENOTCONN, ESTALE, ENOENT, EISDIR, ENOTDIR, ELOOP, ENXIO} = ERRNO;

/**
 * STATX_BTIME: birth times tell files apart that had the same inode number one after the other.
 * No STATX_ATIME: after each read a private mount's kernel would ask the servers for the time of the last access, which they don't update
 * (`noatime` in src/gluster/volfile.ts). The kernel fills it in all the same.
 */
const MASK = (STATX_BASIC_STATS & ~0x20) | 0x800;
/** PATH_MAX / 2: no path is deeper. An outdated table may contain a loop of directories, which ends here. */
const DEPTH_MAX = 2048;
/** How often to look for a file that is renamed meanwhile. */
const TRIES = 3;

/** A part of a listing, some 1,500 names, how many parts are searched for a renamed file, and for how long: a client waits for it. */
const PART_BYTES = 65536;
const SEARCHED_PARTS = 4;
const SEARCH_MS = 1000;

const PATH_ONLY = O.PATH | O.NOFOLLOW | O.CLOEXEC;

/**
 * Attributes of a name in a directory; for a symbolic link, its own. A private mount may have cached them for 0.1 s.
 * @param kept accepts the attributes that came with the name, even if the file has been written to since
 */
export const statAt = (directory: number, name: CString, into: Buffer, kept = false): number =>
	statx(directory, name, AT.SYMLINK_NOFOLLOW | AT.NO_AUTOMOUNT | (kept ? AT.STATX_DONT_SYNC : 0), into, MASK);

/**
 * Attributes of a descriptor, also of an O_PATH one.
 * @param fresh asks the backing, whatever the kernel has cached
 */
export const statDescriptor = (fd: number, into: Buffer, fresh = false): number =>
	statx(fd, EMPTY_PATH, AT.EMPTY_PATH | (fresh ? AT.STATX_FORCE_SYNC : 0), into, MASK);

/** Attributes of a descriptor from the kernel's cache, without asking the backing. */
export const statKept = (fd: number, into: Buffer): number =>
	statx(fd, EMPTY_PATH, AT.EMPTY_PATH | AT.STATX_DONT_SYNC, into, MASK);

/** @returns the first name in the directory for which `isIt` holds; undefined if there is none in its first SEARCHED_PARTS parts or within SEARCH_MS */
const findName = (directory: number, isIt: (name: CString) => boolean): CString | undefined => {
	const fd = reopen(directory, O.RDONLY | O.DIRECTORY);
	if (fd < 0) return undefined;
	const records = Buffer.alloc(PART_BYTES);
	let found: CString | undefined;
	const endMs = performance.now() + SEARCH_MS;
	for (let part = 0; part < SEARCHED_PARTS && found === undefined && performance.now() < endMs; part++) {
		const size = getdents64(fd, records);
		if (size <= 0) break;
		for (
			let at = 0;
			at < size && found === undefined && performance.now() < endMs;
			at += records.readUInt16LE(at + DIRENT64.recordLength)
		) {
			const start = at + DIRENT64.name;
			const name = records.subarray(start, start + nameLengthOf(records, at));
			if (isIt(name)) found = name;
		}
	}
	close(fd);
	return found;
};

/** Whether cached names and attributes may be older than the last lock. */
type Staleness = Pick<
	Freshness,
	'isShared' | 'mustRevalidateAttributes' | 'mustRevalidateNames' | 'dentriesMayBeStale' | 'locks'
>;

/** Of a file that has left its name and still exists. Not ESTALE, which also stands for one that is gone. */
export const MOVED = -ERRNO.EREMCHG;
const BY_HANDLE = 1;

export class Nodes {
	readonly #inodes: InodeTable;
	readonly #handles: HandleTable;
	readonly #directories: DirectoryCache;
	readonly #freshness: Staleness;
	readonly #asked: RevalidatedNames | undefined;
	readonly #gate: GateReader | undefined;
	readonly #identity = newIdentity();
	readonly #statx = Buffer.alloc(STATX_SIZE);

	/** @param doubts undefined: the backing is always believed */
	constructor(
		inodes: InodeTable,
		handles: HandleTable,
		directories: DirectoryCache,
		freshness: Staleness,
		doubts?: {readonly asked: RevalidatedNames; readonly gate: GateReader},
	) {
		this.#inodes = inodes;
		this.#handles = handles;
		this.#directories = directories;
		this.#freshness = freshness;
		this.#asked = doubts?.asked;
		this.#gate = doubts?.gate;
	}

	/** Runs `use` with an O_PATH descriptor of the directory in that generation. @returns its result, or a negative errno */
	inDirectory<T>(nodeid: number, generation: number, use: (fd: number) => T): T | number {
		const pinned = this.#pinDirectory(nodeid, generation);
		if (typeof pinned === 'number') return this.#withOpenFile(nodeid, generation, pinned, use);
		try {
			return use(pinned.fd);
		} finally {
			this.#letGo(pinned);
		}
	}

	/**
	 * Runs `use` with a descriptor of the node's file, good for calls that take O_PATH descriptors (or their path in /proc).
	 * @param byName whether a path must lead to the file, which is to be changed: one that has left its name is then not taken from who has it
	 * open. Another node may have renamed it, to keep it as it is
	 * @returns its result; -ESTALE when the file has left its name: the kernel then looks the path up again
	 */
	withFile<T>(nodeid: number, generation: number, use: (fd: number) => T, byName = false): T | number {
		if (this.#inodes.typeOf(nodeid) === S_IFDIR) return this.inDirectory(nodeid, generation, use);
		const found = this.#atPlace(nodeid, generation, (directory, {parent, name}) => {
			const asked = this.#ask(directory, parent, name);
			if (asked < 0) return asked;
			const fd = this.#openPath(directory, name, nodeid);
			return fd < 0 ? fd : {fd};
		});
		if (typeof found === 'number')
			return byName && this.#inodes.placeOf(nodeid) !== undefined
				? found
				: this.#withOpenFile(nodeid, generation, found, use);
		try {
			return use(found.fd);
		} finally {
			close(found.fd);
		}
	}

	/**
	 * Puts the node's attributes into `into`.
	 * @param looked called after a lookup by name, with the directory and the time at which the lookup began, by performance.now()
	 * @param mustHaveName whether the name counts even if the file is open: MOVED if it exists elsewhere
	 * @returns 0; BY_HANDLE if the file has left its name, and is open; or a negative errno
	 */
	attributes(
		nodeid: number,
		generation: number,
		into: Buffer,
		looked: (parent: number, directory: number, sinceMs: number) => void,
		mustHaveName = false,
	): number {
		// A directory that was removed on this node. It may still be open, or be a working directory.
		if (this.#inodes.typeOf(nodeid) === S_IFDIR && this.#inodes.placeOf(nodeid) === undefined)
			return this.inDirectory(nodeid, generation, fd => this.descriptorNow(fd, into));
		const result = this.#atPlace(nodeid, generation, (directory, {parent, name}) => {
			const sinceMs = performance.now();
			const got = this.nameNow(directory, parent, name, into);
			if (got < 0) return got;
			looked(parent, directory, sinceMs);
			return this.#is(nodeid, into) ? got : -ESTALE;
		});
		if (result >= 0) return result;
		return this.#withOpenFile(nodeid, generation, result, fd =>
			mustHaveName ? statDescriptor(fd, into, true) || MOVED : this.descriptorNow(fd, into) || BY_HANDLE,
		);
	}

	/** `statAt`, with ENOENT `confirmed`. */
	nameCached(directory: number, name: Buffer, into: Buffer, kept = false): number {
		return this.confirmed(statAt(directory, name, into, kept), directory, name);
	}

	/** `nameCached`, with attributes no older than the last lock on this node. */
	nameNow(directory: number, parent: number, name: Buffer, into: Buffer): number {
		const asked = this.#askInDoubt(directory, parent, name);
		return asked < 0 ? asked : this.nameCached(directory, name, into);
	}

	/** `nameCached`, after asking the backing for the name, whatever its kernel has cached. */
	nameAnew(directory: number, parent: number, name: Buffer, into: Buffer): number {
		const asked = this.#ask(directory, parent, name);
		return asked < 0 ? asked : this.nameCached(directory, name, into);
	}

	/** Whether ENOENT may be untrue. GlusterFS says it of a file that exists, while fewer servers than a quorum have the file. (ADR-0076) */
	get mayDeny(): boolean {
		return this.#freshness.isShared && this.#gate?.isHealed === false;
	}

	/**
	 * Checks an ENOENT against the directory's listing, which comes from a server that has missed nothing.
	 * @param result of a call that looks the name up
	 * @returns `result`; -ENOTCONN, GlusterFS's usual answer for such a file, if the name is listed or the listing fails
	 */
	confirmed(result: number, directory: number, name: Buffer): number {
		if (result !== -ENOENT || !this.mayDeny) return result;
		const listed = isListed(`/proc/self/fd/${directory}`, name);
		// ESTALE: the directory itself is gone.
		return listed === false || listed === -ESTALE ? result : -ENOTCONN;
	}

	/** Attributes of a descriptor, no older than the last lock on this node. */
	descriptorNow(fd: number, into: Buffer): number {
		return statDescriptor(fd, into, this.#freshness.mustRevalidateAttributes);
	}

	/** Opens the node's file. @returns a descriptor or a negative errno */
	open(nodeid: number, generation: number, flags: number): number {
		return this.withFile(nodeid, generation, fd => reopen(fd, flags), (flags & O.TRUNC) !== 0);
	}

	/**
	 * As `open`, for a file that was open in the mount before. Nobody has told this node if another one has renamed the file since: then it is
	 * looked for among the names of its last known directory.
	 */
	openAgain(nodeid: number, generation: number, flags: number): number {
		const fd = this.open(nodeid, generation, flags);
		const place = fd === -ESTALE ? this.#inodes.placeOf(nodeid) : undefined;
		if (place === undefined) return fd;
		return this.inDirectory(place.parent, generation, directory => {
			// A private mount has cached the attributes with the names.
			const name = findName(
				directory,
				each => statAt(directory, each, this.#statx, true) === 0 && this.#is(nodeid, this.#statx),
			);
			if (name === undefined) return -ESTALE;
			const found = this.#openPath(directory, name, nodeid);
			if (found < 0) return found === -ENOENT ? -ESTALE : found;
			// While the kernel may follow the former name the table keeps it, so that a request by that name gets ESTALE.
			if (this.#inodes.toldMsAgo(nodeid) >= DENTRY_MAX_MS + DENTRY_MARGIN_MS)
				this.#inodes.moved(nodeid, place.parent, name);
			const opened = reopen(found, flags);
			close(found);
			return opened;
		});
	}

	/**
	 * Opens the node's regular file by its name, checks that it is this file, and puts its attributes into `into`. Takes one openat(2) and one
	 * statx(2) less than `open`. Not for O_TRUNC, which would empty another file that has the name by now.
	 * @returns a descriptor or a negative errno
	 */
	openFile(nodeid: number, generation: number, flags: number, into: Buffer): number {
		const opened = this.#atPlace(nodeid, generation, (directory, {parent, name}) => {
			// An append must not go to a file that another node has just renamed in order to process it.
			const asked =
				(flags & O.APPEND) === 0
					? this.#askInDoubt(directory, parent, name)
					: this.#ask(directory, parent, name);
			if (asked < 0) return asked;
			// A FIFO or symbolic link may have the name now: don't wait for it, nor follow it.
			const fd = openat(directory, name, flags | O.NOFOLLOW | O.NONBLOCK | O.NOCTTY | O.CLOEXEC);
			if (fd < 0) return fd === -ELOOP || fd === -ENXIO || fd === -EISDIR ? -ESTALE : fd;
			const result = statDescriptor(fd, into);
			if (result === 0 && this.#is(nodeid, into)) return fd;
			close(fd);
			return result < 0 ? result : -ESTALE;
		});
		if (opened >= 0) return opened;
		// After a lock, and before it is written, the kernel must look the name up again. The file that had the name before is only for processes
		// that have it open.
		const isToFollowName = this.#freshness.dentriesMayBeStale || (flags & O.ACCMODE) !== O.RDONLY;
		if (isToFollowName && this.#inodes.placeOf(nodeid) !== undefined) return opened;
		return this.#withOpenFile(nodeid, generation, opened, held => {
			const fd = reopen(held, flags);
			const result = fd < 0 ? fd : statDescriptor(fd, into);
			if (result >= 0) return fd;
			if (fd >= 0) close(fd);
			return result;
		});
	}

	/** @returns an O_PATH descriptor; -ESTALE if the name leads to another file than the node's; another negative errno */
	#openPath(directory: number, name: Buffer, nodeid: number): number {
		const fd = openat(directory, name, PATH_ONLY);
		if (fd < 0) return fd;
		const result = statDescriptor(fd, this.#statx);
		if (result === 0 && this.#is(nodeid, this.#statx)) return fd;
		close(fd);
		return result < 0 ? result : -ESTALE;
	}

	/** Makes the kernel of a private mount look the name up again. A local filesystem's names are always current. */
	#ask(directory: number, parent: number, name: Buffer): number {
		if (!this.#freshness.isShared) return 0;
		const {locks} = this.#freshness;
		const result = this.confirmed(lookAgain(directory, name), directory, name);
		if (result === 0) this.#asked?.add({parent, reuse: this.#inodes.reuseOf(parent), name}, locks);
		return result;
	}

	/** The same, but only if the private mount may have cached the name before the last lock. */
	#askInDoubt(directory: number, parent: number, name: Buffer): number {
		if (!this.#freshness.mustRevalidateNames) return 0;
		const isKnown = this.#asked?.has({parent, reuse: this.#inodes.reuseOf(parent), name}) === true;
		return isKnown ? 0 : this.#ask(directory, parent, name);
	}

	#is(nodeid: number, attributes: Buffer): boolean {
		return this.#inodes.is(nodeid, readIdentity(attributes, this.#identity));
	}

	/** Runs `look` where the table has the file, and again if the table has changed meanwhile. */
	#atPlace<T extends object | number>(
		nodeid: number,
		generation: number,
		look: (directory: number, place: Dentry) => T | number,
	): T | number {
		let place = this.#inodes.placeOf(nodeid);
		for (let tries = 1; place !== undefined; tries++) {
			const here = place;
			const found = this.inDirectory(here.parent, generation, fd => look(fd, here));
			if (typeof found !== 'number' || (found !== -ESTALE && found !== -ENOENT)) return found;
			const next = this.#inodes.placeOf(nodeid);
			const moved = next !== undefined && (next.parent !== here.parent || !next.name.equals(here.name));
			if (!moved || tries === TRIES) return -ESTALE;
			place = next;
		}
		return -ESTALE;
	}

	/** If the file has left its name, uses the descriptor of a handle that still has it open. */
	#withOpenFile<T>(
		nodeid: number,
		generation: number,
		otherwise: number,
		use: (fd: number) => T,
	): T | number {
		if (otherwise !== -ESTALE) return otherwise;
		const kind = this.#inodes.typeOf(nodeid) === S_IFDIR ? 'directory' : 'file';
		const handle = this.#handles.pinOpenOf(nodeid, kind);
		if (handle === undefined) return -ESTALE;
		try {
			if (handle.generation !== generation) return -ESTALE;
			return handle.fd < 0 ? handle.fd : use(handle.fd);
		} finally {
			const fd = this.#handles.unpin(handle.fh);
			if (fd >= 0) close(fd);
		}
	}

	#key(nodeid: number, generation: number): DirectoryKey {
		return {nodeid, reuse: nodeid === ROOT_NODE ? 0 : this.#inodes.reuseOf(nodeid), generation};
	}

	#letGo(pinned: PinnedDirectory): void {
		if (pinned.slot < 0) close(pinned.fd);
		else this.#directories.unpin(pinned);
	}

	/** Walks up to the nearest cached directory, then down again, and checks each directory on the way. */
	#pinDirectory(nodeid: number, generation: number): PinnedDirectory | number {
		const missing: {readonly nodeid: number; readonly name: Buffer}[] = [];
		let at = nodeid;
		let pinned = this.#directories.pin(this.#key(at, generation));
		while (pinned === undefined) {
			const place = this.#inodes.placeOf(at);
			// The cache holds the root's descriptor as long as its generation lives.
			if (place === undefined || missing.length === DEPTH_MAX) return at === ROOT_NODE ? -ENOTCONN : -ESTALE;
			missing.push({nodeid: at, name: place.name});
			at = place.parent;
			pinned = this.#directories.pin(this.#key(at, generation));
		}
		for (let step = missing.pop(); step !== undefined; step = missing.pop()) {
			const parent: PinnedDirectory = pinned;
			const next = this.#openDirectory(parent.fd, step.nodeid, step.name, generation);
			this.#letGo(parent);
			if (typeof next === 'number') return next;
			pinned = next;
		}
		return pinned;
	}

	#openDirectory(parent: number, nodeid: number, name: Buffer, generation: number): PinnedDirectory | number {
		const key = this.#key(nodeid, generation);
		const fd = openat(parent, name, PATH_ONLY | O.DIRECTORY);
		// Another file has the name now. After ESTALE the kernel looks the path up again.
		if (fd === -ENOENT || fd === -ENOTDIR || fd === -ELOOP) return -ESTALE;
		if (fd < 0) return fd;
		const result = statDescriptor(fd, this.#statx);
		if (result < 0 || !this.#is(nodeid, this.#statx)) {
			close(fd);
			return result < 0 ? result : -ESTALE;
		}
		return this.#directories.add(key, fd);
	}
}
