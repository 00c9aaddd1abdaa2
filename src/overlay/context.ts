/** State and reply builders shared by the FUSE operations of one worker thread. */
import {type DirtyQueue} from '../store/mirror/dirty-queue.ts';
import {getSize} from '../store/mirror/record.ts';
import {type AttrReply, type Caller, type Entry} from '../fuse/filesystem.ts';
import {Errno, isErrno} from '../system/posix/errno.ts';
import {type StatxSummary, STATX, STATX_SIZE} from '../system/posix/statx.ts';
import {measureXattrs, XATTR_BUDGET_BYTES} from '../gluster/xattr-budget.ts';
import {type GateReader} from '../membership/gate.ts';
import {close, O, openat} from '../system/posix/files.ts';
import {type HandleReopener} from './reopen-handles.ts';
import {type BrickConnections} from './locks/brick-connections.ts';
import {type BurstLocks} from './tables/burst-locks.ts';
import {type CurrentRoot} from './tables/current-root.ts';
import {type Guard} from './guard.ts';
import {type HandleTable} from './tables/handle-table.ts';
import {type HeldLocks} from './tables/held-locks.ts';
import {newIdentity, readIdentity} from './tables/identity.ts';
import {ROOT_NODEID} from './tables/inode-layout.ts';
import {type InodeLocation, type InodeTable, resolvePath} from './tables/inode-table.ts';
import {type KnownNames} from './known-names.ts';
import {type LeaseClient} from './lease-client.ts';
import {mayBeRenaming} from './moved-directories.ts';
import {type InodeResolver, statCached, statDescriptor} from './inode-resolver.ts';

/**
 * Names are never cached, not even under a lease. The kernel starts a timeout when the client's thread next runs, which
 * can be after the lease has ended, and a stale dentry sends writes to the wrong file.
 */
const ENTRY_TIMEOUT_MS = 0;

/** Dependencies of `ThreadContext`. */
export interface ThreadContextParts {
	readonly inodes: InodeTable;
	readonly handles: HandleTable;
	readonly held: HeldLocks;
	readonly resolver: InodeResolver;
	readonly reopener: HandleReopener;
	readonly connections: BrickConnections;
	readonly root: CurrentRoot;
	readonly guard: Guard;
	readonly gate: GateReader;
	readonly lease: LeaseClient;
	readonly names: KnownNames;
	readonly burstLocks: BurstLocks;
	/** Calls `FormerNameRemover.checkWrite` on the main thread. Undefined if this node is no member of a cluster. */
	readonly checkLinkedWrite: ((path: Buffer) => 0 | Errno) | undefined;
	/** Called when a holder repeats its flock(2). */
	readonly onLockConfirmation?: (() => void) | undefined;
	readonly dirtyQueue: DirtyQueue;
	/** Maps a node ID to the inode number in the backing filesystem. */
	readonly inoOf: (nodeid: number) => bigint;
}

/**
 * Gives the operations of one worker thread access to the shared tables, and builds their entry and attribute replies.
 */
export class ThreadContext {
	readonly inodes: InodeTable;
	readonly handles: HandleTable;
	readonly held: HeldLocks;
	readonly resolver: InodeResolver;
	readonly reopener: HandleReopener;
	readonly connections: BrickConnections;
	readonly root: CurrentRoot;
	readonly guard: Guard;
	readonly lease: LeaseClient;
	readonly names: KnownNames;
	readonly burstLocks: BurstLocks;
	readonly dirtyQueue: DirtyQueue;
	readonly inoOf: (nodeid: number) => bigint;
	readonly onLockConfirmation: ThreadContextParts['onLockConfirmation'];
	/** Scratch `struct statx` with the attributes for the current reply. */
	readonly statx = Buffer.alloc(STATX_SIZE);
	/**
	 * Attributes of the last removed file, for the journal. Null if nothing was removed or the file has another link.
	 */
	removed: StatxSummary | null = null;
	/** Attributes of the file that the last rename has moved, for the journal; null if the rename failed. */
	moved: StatxSummary | null = null;
	/** Inode number of the file that has just lost a name but has other links; 0n if there is none. */
	unlinkedIno = 0n;
	/** Inode number of the file that had the new name of the last rename; 0n if there was none. */
	replacedIno = 0n;
	/** The size that the last opened, removed or replaced file had before that request, for the quota. */
	formerSize = 0;
	/** False if the last CREATE has opened a file that another node had just created. */
	isNewFile = true;
	/** Set by a LOOKUP that could not reach its directory, even if it reports the name as absent. */
	isParentStale = false;
	/** Counts this thread's replies from the mirror under a lease, so that an earlier stage can recognize one. */
	mirrorReplies = 0;
	readonly #checkLinkedWrite: ThreadContextParts['checkLinkedWrite'];
	readonly #gate: GateReader;
	readonly #rootStatx = Buffer.alloc(STATX_SIZE);
	readonly #identity = newIdentity();

	constructor(parts: ThreadContextParts) {
		this.inodes = parts.inodes;
		this.handles = parts.handles;
		this.held = parts.held;
		this.resolver = parts.resolver;
		this.reopener = parts.reopener;
		this.connections = parts.connections;
		this.root = parts.root;
		this.guard = parts.guard;
		this.#gate = parts.gate;
		this.lease = parts.lease;
		this.names = parts.names;
		this.burstLocks = parts.burstLocks;
		this.#checkLinkedWrite = parts.checkLinkedWrite;
		this.dirtyQueue = parts.dirtyQueue;
		this.inoOf = parts.inoOf;
		this.onLockConfirmation = parts.onLockConfirmation;
	}

	/**
	 * Checks whether the name exists on fewer servers than a quorum. Creating it would put a second file on the other
	 * servers, and one of the two files would be lost (GLUSTER.md G27).
	 */
	existsBelowQuorum(directory: number, name: Buffer): boolean {
		const {resolver, statx} = this;
		return resolver.enoentMayBeSpurious && resolver.statName(directory, name, statx) === Errno.ENOTCONN;
	}

	/**
	 * Call before changing a file, or the entries of a directory. If its extended attributes exceed the budget, GlusterFS
	 * may be unable to record that a server has missed the change (GLUSTER.md G34). SETXATTR creates no such files, so
	 * the servers are queried only if a scrub has found one, or while a server is down or unhealed.
	 * @param name Check this entry of the directory `fd` instead.
	 * @returns 0 or -ENOSPC. An inaccessible file passes, so that the change itself reports the error.
	 */
	checkXattrBudget(fd: number, name?: Buffer): 0 | Errno {
		if (!this.root.isFuse || (this.#gate.isHealed && !this.#gate.hasOversizedXattrs)) return 0;
		const file = name === undefined ? fd : openat(fd, name, O.PATH | O.NOFOLLOW | O.CLOEXEC);
		if (isErrno(file)) return 0;
		const bytes = measureXattrs(file);
		if (name !== undefined) close(file);
		return bytes > XATTR_BUDGET_BYTES ? Errno.ENOSPC : 0;
	}

	/** Builds an attribute reply from `statx`. */
	attrReply(): AttrReply {
		return {statx: this.statx, attrTimeoutMs: this.lease.cacheMs};
	}

	/**
	 * Builds an entry reply for the backing file in `statx` and takes a lookup reference for the kernel.
	 * @param caller Given for a LOOKUP.
	 * @returns -EXDEV if the file is on another filesystem; -ENFILE if the inode table is full.
	 */
	entry(parent: number, name: Buffer, caller?: Caller): Entry | Errno {
		return this.root.isForeign(this.statx) ? Errno.EXDEV : this.mirrorEntry(parent, name, caller);
	}

	/** Like `entry`, for attributes from the mirror, which have no device number. */
	mirrorEntry(parent: number, name: Buffer, caller?: Caller): Entry | Errno {
		const {inodes} = this;
		const identity = readIdentity(this.statx, this.#identity);
		if (caller !== undefined) {
			const moved = inodes.findMovedDirectory(identity, parent);
			if (moved !== 0 && mayBeRenaming(caller.pid)) inodes.supersede(moved, parent, name);
		}
		const nodeid = inodes.reference(identity, parent, name);
		if (nodeid !== 0) this.lease.place(parent, name, nodeid, this.statx);
		return this.buildEntry(nodeid);
	}

	/**
	 * Builds an entry reply for an inode whose lookup reference has already been taken.
	 * @param nodeid 0 if the inode table is full, which yields -ENFILE.
	 */
	buildEntry(nodeid: number): Entry | Errno {
		if (nodeid === 0) return Errno.ENFILE;
		const {statx, attrTimeoutMs} = this.attrReply();
		const generation = this.inodes.getInodeGeneration(nodeid);
		// Avoids object spread: V8 would build the object property by property, which cost more than 2 µs per LOOKUP.
		return {statx, attrTimeoutMs, nodeid, generation, entryTimeoutMs: ENTRY_TIMEOUT_MS};
	}

	/** Builds the entry reply for a name that does not exist. */
	negativeEntry(): Entry {
		return {
			statx: this.statx,
			attrTimeoutMs: 0,
			nodeid: 0,
			generation: 0,
			entryTimeoutMs: ENTRY_TIMEOUT_MS,
		};
	}

	/**
	 * Call before writing to a file that was reached by name. A heal may have resurrected its former name, through which
	 * the client means to write a new file (GLUSTER.md G20). Overwrites `statx`, and sets `formerSize`.
	 * @param fd A descriptor that was just opened by name, so that its cached link count is current.
	 * @returns As `FormerNameRemover.checkWrite`.
	 */
	checkFormerNames(fd: number, location: InodeLocation): 0 | Errno {
		const result = statCached(fd, this.statx);
		this.formerSize = getSize(this.statx);
		if (this.#checkLinkedWrite === undefined) return 0;
		if (isErrno(result) || this.statx.readUInt32LE(STATX.nlink) <= 1) return result;
		const path = resolvePath(this.inodes, location);
		return path === null ? 0 : this.#checkLinkedWrite(path);
	}

	/**
	 * Looks up a name and builds its entry reply.
	 * @returns The entry, or a negative errno from statx(2) or `entry`.
	 */
	lookUpEntry(directory: number, parent: number, name: Buffer, caller?: Caller): Entry | Errno {
		const result = this.resolver.statName(directory, name, this.statx);
		return isErrno(result) ? result : this.entry(parent, name, caller);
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
