/** Binds open handles to a generation: a handle whose descriptor belongs to an older one is reopened on its next use. */
import {ERRNO} from '../posix/errno.ts';
import {close, flush, O} from '../posix/files.ts';
import {type BrickConnections} from './locks/brick-connections.ts';
import {type CurrentRoot} from './tables/current-root.ts';
import {type Handle} from './tables/handle-layout.ts';
import {type HandleTable} from './tables/handle-table.ts';
import {type HeldLocks} from './tables/held-locks.ts';
import {decodeLocks} from './locks/lock-ranges.ts';
import {type NewLocks} from './locks/grace-period.ts';
import {type Nodes} from './inode-resolver.ts';
import {isNothing, type Locked, moveLocks} from './locks/take-locks.ts';

const {EBADF, EBADFD, ENFILE, ENOENT, ENOTCONN, ESTALE} = ERRNO;

/** Errors after which a locked handle needs no more care: closed, lost and reported, no room for a descriptor, removed. */
export const SETTLED = new Set<number>([-EBADF, -EBADFD, -ENFILE, -ESTALE]);

const SEARCHES = 3;

/** The client's flags that matter to the backing's descriptor; O_TRUNC and O_EXCL took effect at open. */
const KEPT_FLAGS = O.ACCMODE | O.APPEND | O.SYNC | O.DSYNC;

/**
 * GlusterFS itself answers EBADFD after it has reconnected to a brick, until it has reopened the file there. That is temporary, and does
 * not mean a lost lock.
 */
export const notReady = <T>(result: T): T | number => (result === -EBADFD ? -ENOTCONN : result);

export interface BindingParts {
	readonly handles: HandleTable;
	readonly held: HeldLocks;
	readonly nodes: Nodes;
	readonly root: CurrentRoot;
	readonly connections: BrickConnections;
	readonly newLocks: NewLocks;
	/** Called before the holder of a lost lock gets its error. */
	readonly onLoss?: (fh: number) => void;
}

export class Bindings {
	readonly #handles: HandleTable;
	readonly #held: HeldLocks;
	readonly #nodes: Nodes;
	readonly #root: CurrentRoot;
	readonly #connections: BrickConnections;
	readonly #newLocks: NewLocks;
	readonly #onLoss: (fh: number) => void;
	/** By handle: how often its file was looked for in vain in that generation. */
	#gone = {generation: 0, searches: new Map<number, number>()};

	constructor(parts: BindingParts) {
		this.#handles = parts.handles;
		this.#held = parts.held;
		this.#nodes = parts.nodes;
		this.#root = parts.root;
		this.#connections = parts.connections;
		this.#newLocks = parts.newLocks;
		this.#onLoss = parts.onLoss ?? (() => undefined);
	}

	/**
	 * Flags for opening the backing's file. Drops O_NONBLOCK, and the client's O_DIRECT, since our buffers are not aligned. Appends bypass the
	 * page cache of a FUSE mount: it would split a write at page borders, and a writer on another node could get in between. The mount must
	 * accept unaligned buffers for that; a private mount does (filter-O_DIRECT).
	 */
	backingFlags(flags: number): number {
		const direct = (flags & O.APPEND) !== 0 && this.#root.isFuse ? O.DIRECT : 0;
		return (flags & KEPT_FLAGS) | direct;
	}

	/**
	 * Runs `use` with the handle, bound to that generation. The descriptor stays open while `use` runs, whatever else happens to the handle.
	 * @returns its result; -ESTALE when the new mount lacks the inode; -EBADFD when the handle has lost a lock, on which its user may rely
	 */
	withHandle<T>(fh: number, generation: number, use: (handle: Handle) => T): T | number {
		return this.withAny(fh, generation, handle => {
			const checked = this.#check(handle, generation);
			const result = checked < 0 ? checked : notReady(use(handle));
			// A server that has come back lacks the open file. (ADR-0076)
			return result === -ENOENT && handle.kind === 'file' && this.#nodes.mayDeny ? -ENOTCONN : result;
		});
	}

	/** Checks that no other client can have the handle's locks. @returns 0, -EBADFD (lost), or the errno for which that is not known now */
	#check(handle: Handle, generation: number): number {
		const since = this.#held.sinceOf(handle.fh);
		if (since === 0) return 0;
		if (since < 0) return this.#tellLoss(handle.fh);
		const epoch = this.#connections.lookedLately(generation);
		if (epoch <= since) return Math.min(epoch, 0);
		const standing = this.#connections.standing(generation, since);
		if (standing === undefined) return -ENOTCONN;
		if (standing.isKept) return 0;
		this.lose(handle);
		return this.#tellLoss(handle.fh);
	}

	#tellLoss(fh: number): number {
		this.#onLoss(fh);
		return -EBADFD;
	}

	/** As `withHandle`, but also for a handle that has lost a lock. */
	withAny<T>(fh: number, generation: number, use: (handle: Handle) => T): T | number {
		const handle = this.#handles.pin(fh);
		if (handle === undefined) return -EBADF;
		try {
			if (handle.generation === generation || handle.kind === 'text') return use(handle);
			const fd = this.#rebind(handle, generation);
			return fd < 0 ? notReady(fd) : use({...handle, fd, generation});
		} finally {
			this.#letGo(handle.fh);
		}
	}

	/**
	 * Binds the handles and their locks to that generation.
	 * @param check whether to look for lost locks, too
	 * @returns false when the mount has not answered for one of them: try again
	 */
	bindAll(handles: readonly number[], generation: number, {check}: {readonly check: boolean}): boolean {
		const results = handles.map(fh =>
			check ? this.withHandle(fh, generation, () => 0) : this.withAny(fh, generation, () => 0),
		);
		return results.every(result => result === 0 || SETTLED.has(result));
	}

	/** Does what close(2) does for the filesystem below, but keeps the handle open. @returns 0 or a negative errno */
	flush(fh: number, generation: number): number {
		return this.withHandle(fh, generation, ({fd}) => flush(fd));
	}

	/** Runs `use`, then unpins the handle. */
	release<T>(handle: Handle, use: () => T): T {
		try {
			return use();
		} finally {
			this.#letGo(handle.fh);
		}
	}

	#letGo(fh: number): void {
		const fd = this.#handles.unpin(fh);
		if (fd >= 0) close(fd);
	}

	#rebind(handle: Handle, generation: number): number {
		if (handle.kind === 'directory') return this.#openIn(handle, generation, () => 0);
		const moved = handle.kind === 'file' ? this.#moveOwnedLocks(handle, generation) : 0;
		if (moved < 0) return moved;
		// No other thread may lock the old descriptor while its locks are taken over.
		return this.#held.exclusively(handle.fh, () =>
			this.#openIn(handle, generation, fd => this.#moveLocks(handle, fd, generation)),
		);
	}

	/** Moves the POSIX locks that came through the file handle. Before it is known whether they were lost, the handle must not be used. */
	#moveOwnedLocks({fh, nodeid}: Handle, generation: number): number {
		if (!this.#held.watched) return 0;
		const results = this.#handles
			.pinLocksOf(nodeid)
			.map(lock =>
				this.release(lock, () =>
					this.usedWith(lock).includes(fh) ? this.withAny(lock.fh, generation, () => 0) : 0,
				),
			);
		// EBADF: closed meanwhile.
		return results.find(result => result < 0 && result !== -EBADF) ?? 0;
	}

	/**
	 * A file that has left its name is searched for at most SEARCHES times, since a long search is cut short. Without that limit, each check
	 * of a lock on a removed file would search again.
	 */
	#openFile({fh, nodeid}: Handle, generation: number, flags: number): number {
		if (this.#gone.generation !== generation) this.#gone = {generation, searches: new Map()};
		const searches = this.#gone.searches.get(fh) ?? 0;
		if (searches === SEARCHES) return this.#nodes.open(nodeid, generation, flags);
		const fd = this.#nodes.openAgain(nodeid, generation, flags);
		if (fd === -ESTALE) this.#gone.searches.set(fh, searches + 1);
		return fd;
	}

	/** Gives the handle a descriptor in that generation. @param prepare gets that descriptor first, and may refuse it with a negative errno */
	#openIn(handle: Handle, generation: number, prepare: (fd: number) => number): number {
		const quicker = this.boundIn(handle.fh, generation);
		if (quicker !== undefined) return quicker;
		const flags = handle.kind === 'directory' ? O.RDONLY | O.DIRECTORY : this.backingFlags(handle.flags);
		const fd = this.#openFile(handle, generation, flags);
		if (fd < 0) return fd;
		const prepared = prepare(fd);
		if (prepared >= 0 && this.#handles.rebind(handle, fd, generation)) return fd;
		close(fd);
		if (prepared < 0) return prepared;
		return this.boundIn(handle.fh, generation) ?? -ENFILE;
	}

	/** @returns the handle's descriptor; undefined if that belongs to another generation; -EBADF if the handle is closed */
	boundIn(fh: number, generation: number): number | undefined {
		const now = this.#handles.pin(fh);
		if (now === undefined) return -EBADF;
		this.#letGo(fh);
		return now.generation === generation ? now.fd : undefined;
	}

	/** Takes the handle's locks on its new descriptor, or marks them as lost: an error is better than two holders. (P1) */
	#moveLocks(handle: Handle, fd: number, generation: number): number {
		const {fh} = handle;
		const locked = this.lockedThrough(handle);
		if (isNothing(locked)) return 0;
		const epoch = this.#connections.look(generation);
		if (epoch < 0) return epoch;
		const moved = moveLocks(handle.fd, fd, locked, () =>
			this.#newLocks.areHeldBack(generation, handle.generation),
		);
		if (moved < 0 || this.#held.isLost(fh)) return Math.min(moved, 0);
		if (moved === 1) this.known(handle, epoch);
		else this.lose(handle);
		return 0;
	}

	/** The locks that are held through the handle now. */
	lockedThrough({fh, kind}: Handle): Locked {
		const ranges = kind === 'lock' ? decodeLocks(this.#handles.bytesOf(fh)).ranges : [];
		return {flock: this.#held.flockOf(fh), ranges};
	}

	/** Notes that all bricks know the handle's locks. @param epoch of BrickConnections in which they learnt them */
	known(handle: Handle, epoch: number): void {
		for (const fh of this.usedWith(handle))
			if (fh === handle.fh || this.#held.flockOf(fh) === 0) this.#held.known(fh, epoch);
	}

	/** Notes that another client may have had the handle's locks: calls that rely on them fail from now on. */
	lose(handle: Handle): void {
		for (const fh of this.usedWith(handle)) this.#held.lose(fh);
	}

	/** The handle itself and, if it holds an owner's POSIX locks, the file handle through which the last one came. */
	usedWith({fh, kind}: Handle): readonly number[] {
		return kind === 'lock' ? [fh, decodeLocks(this.#handles.bytesOf(fh)).via] : [fh];
	}
}
