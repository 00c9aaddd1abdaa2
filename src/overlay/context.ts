/** State and reply builders shared by the FUSE operations of one worker thread. */
import {type DirtyQueue} from '../mirror/dirty-queue.ts';
import {type AttrReply, type Entry} from '../fuse/filesystem.ts';
import {Errno, isErrno} from '../posix/errno.ts';
import {type StatxSummary, STATX, STATX_SIZE} from '../posix/statx.ts';
import {NegativeLookups} from './caches/noted-names.ts';
import {type HandleReopener} from './reopen-handles.ts';
import {type BrickConnections} from './locks/brick-connections.ts';
import {mirrorSerial, type CurrentRoot} from './tables/current-root.ts';
import {type Freshness, PRIVATE_NAMES_MS} from './caches/freshness.ts';
import {DENTRY_MARGIN_MS, DENTRY_MAX_MS, DentryAges} from './caches/dentry-ages.ts';
import {type Guard, pause} from './guard.ts';
import {type HandleTable} from './tables/handle-table.ts';
import {type HeldLocks} from './tables/held-locks.ts';
import {newIdentity, readIdentity, S_IFDIR, S_IFMT} from './tables/identity.ts';
import {ROOT_NODEID} from './tables/inode-layout.ts';
import {type InodeTable} from './tables/inode-table.ts';
import {type KeptPages} from './caches/kept-pages.ts';
import {listAhead, type Listings} from './caches/listings.ts';
import {type LateOpens} from './caches/late-opens.ts';
import {type RecentRenames} from './tables/recent-renames.ts';
import {type MemoryOpens} from './caches/memory-opens.ts';
import {type InodeResolver, statDescriptor} from './inode-resolver.ts';

/** How long the kernel may cache attributes and dentries of backing files. */
export interface CacheTimes {
	readonly attrTimeoutMs: number;
	readonly entryTimeoutMs: number;
}

/** Dependencies of `ThreadContext`. */
export interface ThreadContextParts {
	readonly inodes: InodeTable;
	readonly pageCache: KeptPages;
	/** For `DentryAges`. */
	readonly inodeBuffer: SharedArrayBuffer;
	readonly handles: HandleTable;
	readonly held: HeldLocks;
	readonly resolver: InodeResolver;
	readonly reopener: HandleReopener;
	readonly connections: BrickConnections;
	readonly root: CurrentRoot;
	readonly guard: Guard;
	readonly freshness: Freshness;
	readonly listings: Listings;
	readonly lateOpens: LateOpens;
	readonly recentRenames: RecentRenames;
	readonly dirtyQueue: DirtyQueue;
	readonly memoryOpens: MemoryOpens;
	readonly times: CacheTimes;
	/** For `NegativeLookups`. */
	readonly negativeLookups: SharedArrayBuffer;
	/** Whether the thread is replaying a remote rename, which is about to remove the old dentry. */
	readonly isReplayingRename: (threadId: number) => boolean;
	/** Maps a node ID to the inode number in the backing filesystem. */
	readonly inoOf: (nodeid: number) => bigint;
}

/** A lookup that takes longer than this missed the private mount's dentry cache. */
const CACHE_MISS_MS = 0.15;

const DENTRY_STEP_MS = 20;
/** Limits how long a lookup waits while another node keeps renaming files to the same name. */
const DENTRY_WAIT_MS = 3000;

/**
 * Gives the operations of one worker thread access to the shared tables, and builds their entry and attribute replies.
 */
export class ThreadContext {
	readonly inodes: InodeTable;
	readonly pageCache: KeptPages;
	readonly handles: HandleTable;
	readonly held: HeldLocks;
	readonly resolver: InodeResolver;
	readonly reopener: HandleReopener;
	readonly connections: BrickConnections;
	readonly root: CurrentRoot;
	readonly guard: Guard;
	readonly freshness: Freshness;
	readonly listings: Listings;
	readonly lateOpens: LateOpens;
	readonly recentRenames: RecentRenames;
	readonly dirtyQueue: DirtyQueue;
	readonly memoryOpens: MemoryOpens;
	readonly times: CacheTimes;
	readonly inoOf: (nodeid: number) => bigint;
	readonly #isReplayingRename: ThreadContextParts['isReplayingRename'];
	readonly #dentryAges: DentryAges;
	readonly #negativeLookups: NegativeLookups;
	/** Scratch `struct statx` with the attributes for the current reply. */
	readonly statx = Buffer.alloc(STATX_SIZE);
	/**
	 * Attributes of the last removed file, for the journal. Null if nothing was removed or the file has another link.
	 */
	removed: StatxSummary | null = null;
	readonly #rootStatx = Buffer.alloc(STATX_SIZE);
	readonly #identity = newIdentity();

	constructor(parts: ThreadContextParts) {
		this.inodes = parts.inodes;
		this.pageCache = parts.pageCache;
		this.handles = parts.handles;
		this.held = parts.held;
		this.resolver = parts.resolver;
		this.reopener = parts.reopener;
		this.connections = parts.connections;
		this.root = parts.root;
		this.guard = parts.guard;
		this.freshness = parts.freshness;
		this.listings = parts.listings;
		this.lateOpens = parts.lateOpens;
		this.recentRenames = parts.recentRenames;
		this.dirtyQueue = parts.dirtyQueue;
		this.memoryOpens = parts.memoryOpens;
		this.times = parts.times;
		this.inoOf = parts.inoOf;
		this.#isReplayingRename = parts.isReplayingRename;
		// Even if the overlay's dentries are not cached, the private mount may still have the dentry from the last lookup.
		this.#dentryAges = new DentryAges(
			parts.inodeBuffer,
			Math.max(parts.times.entryTimeoutMs, PRIVATE_NAMES_MS),
		);
		this.#negativeLookups = new NegativeLookups(parts.negativeLookups, parts.freshness);
	}

	/**
	 * Checks whether the name exists on fewer servers than a quorum. Creating it would put a second file on the other
	 * servers, and one of the two files would be lost (GLUSTER.md G27).
	 * @param directory Descriptor of the directory whose node ID is `parent`.
	 */
	existsBelowQuorum(directory: number, parent: number, name: Buffer): boolean {
		const {resolver, statx} = this;
		return (
			resolver.enoentMayBeSpurious &&
			resolver.statNameFresh(directory, parent, name, statx) === Errno.ENOTCONN
		);
	}

	/**
	 * Builds an attribute reply from `statx` and records it in the caches.
	 * @param byName False if the attributes were read through a handle. The file may then have been renamed or removed,
	 *   which the next open must check.
	 */
	attrReply(nodeid: number, byName = true): AttrReply {
		if (byName) this.memoryOpens.seen(nodeid, this.statx);
		if (this.freshness.isShared) this.pageCache.told(nodeid, this.statx);
		return {
			statx: this.statx,
			attrTimeoutMs: this.freshness.told(nodeid) ? this.times.attrTimeoutMs : 0,
		};
	}

	/**
	 * Builds an entry reply for the file in `statx` and takes a lookup reference for the kernel.
	 * @param callerTid Thread that looked up or listed the name.
	 * @returns -EXDEV if the file is on another filesystem; -ENFILE if the inode table is full.
	 */
	entry(parent: number, name: Buffer, callerTid?: number): Entry | Errno {
		if (this.root.isForeign(this.statx)) return Errno.EXDEV;
		const identity = readIdentity(this.statx, this.#identity);
		return this.buildEntry(this.inodes.reference(identity, parent, name), callerTid);
	}

	/**
	 * Builds an entry reply for an inode whose lookup reference has already been taken.
	 * @param nodeid 0 if the inode table is full, which yields -ENFILE.
	 */
	buildEntry(nodeid: number, callerTid?: number): Entry | Errno {
		if (nodeid === 0) return Errno.ENFILE;
		const {statx, attrTimeoutMs} = this.attrReply(nodeid);
		const generation = this.inodes.getInodeGeneration(nodeid);
		this.#dentryAges.add(nodeid, this.freshness.nowMs, callerTid);
		const entryTimeoutMs = this.#mayHaveOtherNames() ? 0 : this.times.entryTimeoutMs;
		// Avoids object spread: V8 would build the object property by property, which cost more than 2 µs per LOOKUP.
		return {statx, attrTimeoutMs, nodeid, generation, entryTimeoutMs};
	}

	/**
	 * The inode table stores one name per file and cannot revalidate the others, so the kernel must not cache dentries
	 * of a file with several names. The mirror may have a renamed file under both names.
	 */
	#mayHaveOtherNames(): boolean {
		if (mirrorSerial(this.root.generation) !== 0) return !this.#isDirectory();
		return this.freshness.isShared && this.#hasHardLinks();
	}

	/** Whether the file in `statx` is a non-directory with several links. */
	#hasHardLinks(): boolean {
		return this.statx.readUInt32LE(STATX.nlink) > 1 && !this.#isDirectory();
	}

	#isDirectory(): boolean {
		return (this.statx.readUInt16LE(STATX.mode) & S_IFMT) === S_IFDIR;
	}

	/** Whether the kernel may still use its cached dentry for the inode without a LOOKUP. */
	#hasDentry(nodeid: number): boolean {
		const validMs = Math.min(this.times.entryTimeoutMs, DENTRY_MAX_MS);
		return validMs > 0 && this.inodes.entryAgeMs(nodeid) < validMs + DENTRY_MARGIN_MS;
	}

	/** Whether the kernel may still use a dentry for the inode that predates the last lock. */
	hasDentryFromBeforeLock(nodeid: number): boolean {
		const repliedAtMs = (this.freshness.nowMs - this.inodes.entryAgeMs(nodeid)) | 0;
		return this.#hasDentry(nodeid) && this.freshness.lockedSince(repliedAtMs);
	}

	/**
	 * Checks whether another node has renamed the file in `statx` to this name while the kernel may still have its old
	 * name cached.
	 * FUSE requests identify the inode, not the dentry. If the kernel learned the new name now, `echo >f` would truncate
	 * the file that has become `f.bak`. Directories are exempt because the kernel moves their dentries itself
	 * (ADR-0017).
	 */
	hasStaleDentry(parent: number, name: Buffer): boolean {
		if (!this.freshness.isShared || this.#isDirectory() || this.#hasHardLinks()) return false;
		const nodeid = this.findNodeid();
		const dentry = nodeid !== 0 && this.#hasDentry(nodeid) ? this.inodes.getDentry(nodeid) : undefined;
		return dentry !== undefined && (dentry.parent !== parent || !dentry.name.equals(name));
	}

	/** Whether a heal has resurrected this old name of the renamed file in `statx` (GLUSTER.md G20). */
	isResurrected(parent: number, name: Buffer): boolean {
		if (this.statx.readUInt32LE(STATX.nlink) <= 1 || this.guard.isHealed) return false;
		return this.recentRenames.has(
			this.statx.readBigUInt64LE(STATX.ino),
			{parent, name},
			this.guard.lastHealedAtS,
		);
	}

	/**
	 * Answers a LOOKUP from the cache of recent negative lookups.
	 * @returns A negative entry, or undefined if the backing filesystem must be queried.
	 */
	findNegativeEntry(parent: number, name: Buffer): Entry | undefined {
		const inodeGeneration = this.inodes.getInodeGeneration(parent);
		const isAbsent =
			this.times.entryTimeoutMs > 0 && this.#negativeLookups.has({parent, reuse: inodeGeneration, name});
		return isAbsent ? this.negativeEntry(true) : undefined;
	}

	/** Records an ENOENT from the backing filesystem and builds the negative entry for it. */
	recordNegativeEntry(parent: number, name: Buffer): Entry {
		return this.negativeEntry(
			this.#negativeLookups.add({parent, reuse: this.inodes.getInodeGeneration(parent), name}),
		);
	}

	/**
	 * Builds a negative entry (node ID 0).
	 * @param isFrequent Whether the name is looked up repeatedly. Only then may the kernel cache the negative dentry on
	 *   GlusterFS.
	 */
	negativeEntry(isFrequent = false): Entry {
		const entryTimeoutMs = this.freshness.absentMs(isFrequent, this.times.entryTimeoutMs);
		const {statx} = this;
		return {statx, attrTimeoutMs: 0, nodeid: 0, generation: 0, entryTimeoutMs};
	}

	/**
	 * Counts a lookup in a directory. After many lookups, prefetches the following entries by listing the directory.
	 * @param sinceMs Start of the lookup, from performance.now().
	 */
	recordLookup(parent: number, directory: number, sinceMs: number): void {
		const {isShared, mustRevalidateNames} = this.freshness;
		if (!isShared || mustRevalidateNames) return;
		if (this.listings.lookedUp(parent, performance.now() - sinceMs > CACHE_MISS_MS))
			listAhead(this.listings, parent, directory);
	}

	/**
	 * Looks up a name and builds its entry reply.
	 * @returns The entry, or a negative errno from statx(2) or `entry`.
	 */
	lookUpEntry(directory: number, parent: number, name: Buffer, callerTid?: number): Entry | Errno {
		const result = this.resolver.statName(directory, parent, name, this.statx);
		return isErrno(result) ? result : this.entry(parent, name, callerTid);
	}

	/**
	 * Like `lookUpEntry`, but for the LOOKUP request itself. Uses the private mount's dentry unless it may be stale:
	 * after a lock, or when the kernel repeats a lookup that was just answered. Waits for a stale dentry of the same
	 * file to expire.
	 * @returns -ESTALE if that wait exceeds DENTRY_WAIT_MS.
	 */
	resolveLookup(directory: number, parent: number, name: Buffer, callerTid: number): Entry | Errno {
		const {freshness, resolver, statx} = this;
		const sinceMs = performance.now();
		let result = freshness.mustRevalidateNames ? undefined : resolver.statNameCached(directory, name, statx);
		if (result === undefined || (result === 0 && this.#needsRevalidation(callerTid)))
			result = resolver.statNameFresh(directory, parent, name, statx);
		if (isErrno(result)) return result;
		// Must precede recording the reply: other lookups of this name arrive during the prefetch.
		this.recordLookup(parent, directory, sinceMs);
		while (this.hasStaleDentry(parent, name) && !this.#isReplayingRename(callerTid)) {
			if (performance.now() - sinceMs > DENTRY_WAIT_MS) return Errno.ESTALE;
			// Poll, because another file may take the name, or another thread may be about to record a local rename.
			pause(DENTRY_STEP_MS);
			result = resolver.statName(directory, parent, name, statx);
			if (isErrno(result)) return result;
		}
		return this.entry(parent, name, callerTid);
	}

	/** Applies the revalidation check of `DentryAges` to the file in `statx`. */
	#needsRevalidation(callerTid: number): boolean {
		const {isShared, nowMs} = this.freshness;
		const nodeid = isShared ? this.findNodeid() : 0;
		return nodeid !== 0 && this.#dentryAges.isDoubted(nodeid, nowMs, callerTid);
	}

	/** Returns when the kernel last received an entry for the inode, in ms since the Unix epoch. */
	lastEntryAtMs(nodeid: number): number {
		return Date.now() - this.inodes.entryAgeMs(nodeid);
	}

	/** Returns the node ID of the file in `statx`, or 0 if the file is not in the inode table. */
	findNodeid(): number {
		return this.inodes.find(readIdentity(this.statx, this.#identity));
	}

	/**
	 * Call after changing a directory. If it is the root, refreshes the cached attributes from which its GETATTR is
	 * answered.
	 * @param directory Node ID of the directory that `fd` refers to.
	 */
	directoryChanged(directory: number, fd: number, generation: number): void {
		if (directory !== ROOT_NODEID) return;
		if (statDescriptor(fd, this.#rootStatx) === 0) this.root.store(generation, this.#rootStatx);
	}
}
