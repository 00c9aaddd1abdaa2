/**
 * Reclaims a generation's locks on bricks that dropped them after a restart or disconnect. A lock stays exclusive
 * while enough other bricks still hold that lock. Otherwise the lock is lost, and its holder gets errors (ADR-0070).
 */
import {Errno} from '../../system/posix/errno.ts';
import {STATX_SIZE} from '../../system/posix/statx.ts';
import {type HandleReopener, FINAL_ERRORS} from '../reopen-handles.ts';
import {type BrickConnections, type LockQuorum} from '../locks/brick-connections.ts';
import {type Handle} from '../tables/handle-layout.ts';
import {type HeldLocks} from '../tables/held-locks.ts';
import {statDescriptor} from '../inode-resolver.ts';
import {isEmptyLockSet, releaseLocks, type LockSet, acquireLocks} from '../locks/take-locks.ts';

/** Dependencies of `LockReclaimer`. */
export interface LockReclaimerParts {
	readonly generation: number;
	readonly held: HeldLocks;
	readonly reopener: HandleReopener;
	readonly connections: BrickConnections;
	/** Called with the inode of a file whose lock may have been granted to another client. */
	readonly onLost: (nodeid: number) => void;
	/** Monotonic clock in ms. */
	readonly now?: () => number;
}

/** Conflicts further apart than this are attributed to different contenders. */
const CONTENDER_GAP_MS = 1000;
/**
 * A conflict that lasts this long is permanent. After a brick restart, a stream of try-lock attempts can block the
 * holder for several seconds.
 */
const PERMANENT_CONFLICT_MS = 10_000;

/** Checks and reclaims the locks of one generation. Runs on that generation's root thread. */
export class LockReclaimer {
	readonly #parts: LockReclaimerParts;
	readonly #statx = Buffer.alloc(STATX_SIZE);
	/** For each handle with a lost lock: the connection epoch in which the lock was reacquired. */
	readonly #reacquiredIn = new Map<number, number>();
	/** For each handle: when a conflict with another client's lock on a brick was first and last seen. */
	readonly #conflicts = new Map<number, {readonly sinceMs: number; readonly lastMs: number}>();

	constructor(parts: LockReclaimerParts) {
		this.#parts = parts;
	}

	/**
	 * Detects and reports locks that may have been granted to another client.
	 * @returns Whether every lock could be checked.
	 */
	check(): boolean {
		const {generation, held, reopener, connections, onLost} = this.#parts;
		if (connections.poll(generation) < 0) return false;
		const holders = held.holders();
		const areChecked = reopener.reopenAll(holders, generation, {check: true});
		for (const fh of holders)
			reopener.withHandleUnchecked(fh, generation, handle => {
				// Call `markLossReported` on every handle: each call wakes a request that waits for the loss to be logged.
				const newlyLost = reopener
					.relatedHandles(handle)
					.filter(each => held.isOpen(each) && held.markLossReported(each));
				if (newlyLost.length > 0) onLost(handle.nodeid);
			});
		return areChecked;
	}

	/**
	 * Reacquires the locks that a brick may have dropped.
	 * @param all Also reacquire locks that every brick should have. A brick that lacked the file when it reconnected has
	 *   no lock on it.
	 * @returns Whether all locks are now held on every connected brick or, with `all`, on every brick.
	 */
	reclaim(all = false): boolean {
		const {generation, held, connections} = this.#parts;
		const epoch = connections.pollCached(generation);
		if (epoch < 0) return false;
		const holders = held.holders();
		// This node may reconnect to a brick 3 s later than other clients. The next brick must not be restarted before
		// then.
		let isComplete = !all || holders.length === 0 || connections.getLockQuorum(generation, 0)?.allUp === true;
		for (const fh of holders) isComplete = this.#reclaimHandle(fh, epoch, all) && isComplete;
		return isComplete;
	}

	#reclaimHandle(fh: number, epoch: number, all: boolean): boolean {
		const {generation, held, reopener} = this.#parts;
		const result = reopener.withHandle(fh, generation, handle =>
			held.exclusively(fh, () => {
				// The handle was released meanwhile. A reacquired lock would belong to no process.
				if (!held.isOpen(fh)) return 1;
				const isKnown = held.lockEpoch(fh) >= epoch && !all;
				return isKnown || this.#reacquire(handle, epoch) ? 1 : 0;
			}),
		);
		if (result === Errno.EBADFD) this.#reacquireLost(fh, epoch);
		// A lost or released lock needs no further attempts.
		return result === 1 || FINAL_ERRORS.has(result);
	}

	/**
	 * Reacquires a lost lock to exclude other clients until the holder closes the file. The holder may continue without
	 * touching the file, and so never see the error.
	 */
	#reacquireLost(fh: number, epoch: number): void {
		const {generation, held, reopener, connections} = this.#parts;
		if (this.#reacquiredIn.get(fh) === epoch || connections.getLockQuorum(generation, 0)?.allReady !== true)
			return;
		const taken = reopener.withHandleUnchecked(fh, generation, handle =>
			held.exclusively(fh, () => (held.isOpen(fh) ? acquireLocks(handle.fd, reopener.getLocks(handle)) : 0)),
		);
		if (taken >= 0 || taken === Errno.EAGAIN) this.#reacquiredIn.set(fh, epoch);
	}

	/**
	 * Detects a deadlock between two holders. With two servers, one brick is enough for lock quorum, but another client
	 * may have acquired the lock on the first brick while this node was disconnected. The two would then block each
	 * other indefinitely. A try-lock, by contrast, holds a brick only briefly.
	 */
	#isPermanentConflict(handle: Handle, locked: LockSet, {allReady, isMajority}: LockQuorum): boolean {
		const nowMs = (this.#parts.now ?? performance.now.bind(performance))();
		const before = this.#conflicts.get(handle.fh);
		this.#conflicts.delete(handle.fh);
		if (!allReady || isMajority) return false;
		const sinceMs = before !== undefined && nowMs - before.lastMs < CONTENDER_GAP_MS ? before.sinceMs : nowMs;
		if (nowMs - sinceMs < PERMANENT_CONFLICT_MS) {
			this.#conflicts.set(handle.fh, {sinceMs, lastMs: nowMs});
			return false;
		}
		this.#parts.reopener.markLost(handle);
		// Otherwise the other holder would be blocked on this brick and lose its lock too.
		releaseLocks(handle.fd, locked);
		return true;
	}

	#reacquire(handle: Handle, epoch: number): boolean {
		const {generation, held, reopener, connections} = this.#parts;
		const locked = reopener.getLocks(handle);
		if (isEmptyLockSet(locked)) return true;
		// If AFR acquires a lock on fewer bricks than a quorum, it releases it on the others, even where it was already
		// held (`afr_lk_cbk`). So wait until all connected bricks are ready.
		if (connections.getLockQuorum(generation, 0)?.allReady !== true) return false;
		// Makes AFR open the file on bricks that lacked it at open (`afr_fix_open`).
		statDescriptor(handle.fd, this.#statx, true);
		const taken = acquireLocks(handle.fd, locked);
		const wasRolledBack = taken < 0 && taken !== Errno.EAGAIN;
		// Check the quorum only now: a dead server counts as holding the lock until a request to it has failed.
		const quorum = connections.getLockQuorum(generation, held.lockEpoch(handle.fh));
		if (quorum === undefined && !wasRolledBack) return false;
		if (wasRolledBack || quorum?.hasLockQuorum !== true) {
			reopener.markLost(handle);
			return true;
		}
		if (taken < 0 || !quorum.allReady) return this.#isPermanentConflict(handle, locked, quorum);
		reopener.markHeld(handle, epoch);
		return true;
	}
}
