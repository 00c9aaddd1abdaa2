/**
 * Reclaims a generation's locks on bricks that dropped them after a restart or disconnect. A lock stays exclusive
 * while enough other bricks have it. Otherwise it is lost, and its holder gets errors (ADR-0070).
 */
import {ERRNO} from '../../posix/errno.ts';
import {STATX_SIZE} from '../../posix/statx.ts';
import {type Bindings, SETTLED} from '../reopen-handles.ts';
import {type BrickConnections, type Standing} from '../locks/brick-connections.ts';
import {type Handle} from '../tables/handle-layout.ts';
import {type HeldLocks} from '../tables/held-locks.ts';
import {statDescriptor} from '../inode-resolver.ts';
import {isNothing, letGo, type Locked, takeLocks} from '../locks/take-locks.ts';

/** Dependencies of `LockReclaimer`. */
export interface LockKeeperParts {
	readonly generation: number;
	readonly held: HeldLocks;
	readonly bindings: Bindings;
	readonly connections: BrickConnections;
	/** Called with the inode of a file whose lock may have been granted to another client. */
	readonly onLost: (nodeid: number) => void;
	/** Monotonic clock in ms. */
	readonly now?: () => number;
}

/** Conflicts further apart than this are attributed to different contenders. */
const RIVAL_MS = 1000;
/**
 * A conflict that lasts this long is permanent. After a brick restart, a stream of try-lock attempts can block the
 * holder for several seconds.
 */
const FOR_GOOD_MS = 10_000;

/** Checks and reclaims the locks of one generation. Runs on that generation's root thread. */
export class LockKeeper {
	readonly #p: LockKeeperParts;
	readonly #statx = Buffer.alloc(STATX_SIZE);
	/** For each handle with a lost lock: the connection epoch in which the lock was reacquired. */
	readonly #lostTaken = new Map<number, number>();
	/** For each handle: when a conflict with another client's lock on a brick was first and last seen. */
	readonly #refused = new Map<number, {readonly sinceMs: number; readonly lastMs: number}>();

	constructor(parts: LockKeeperParts) {
		this.#p = parts;
	}

	/**
	 * Detects and reports locks that may have been granted to another client.
	 * @returns Whether every lock could be checked.
	 */
	check(): boolean {
		const {generation, held, bindings, connections, onLost} = this.#p;
		if (connections.look(generation) < 0) return false;
		const holders = held.holders();
		const areChecked = bindings.bindAll(holders, generation, {check: true});
		for (const fh of holders)
			bindings.withAny(fh, generation, handle => {
				// Call `markLossReported` on every handle: each call wakes a request that waits for the loss to be logged.
				const news = bindings.usedWith(handle).filter(each => held.isOpen(each) && held.isNews(each));
				if (news.length > 0) onLost(handle.nodeid);
			});
		return areChecked;
	}

	/**
	 * Reacquires the locks that a brick may have dropped.
	 * @param all Also reacquire locks that every brick should have. A brick that lacked the file when it reconnected has
	 *   no lock on it.
	 * @returns Whether all locks are now held on every connected brick or, with `all`, on every brick.
	 */
	turn(all = false): boolean {
		const {generation, held, connections} = this.#p;
		const epoch = connections.lookedLately(generation);
		if (epoch < 0) return false;
		const holders = held.holders();
		// This node may reconnect to a brick 3 s later than other clients. The next brick must not be restarted before
		// then.
		let isWhole = !all || holders.length === 0 || connections.standing(generation, 0)?.areAll === true;
		for (const fh of holders) isWhole = this.#keep(fh, epoch, all) && isWhole;
		return isWhole;
	}

	#keep(fh: number, epoch: number, all: boolean): boolean {
		const {generation, held, bindings} = this.#p;
		const result = bindings.withHandle(fh, generation, handle =>
			held.exclusively(fh, () => {
				// The handle was released meanwhile. A reacquired lock would belong to no process.
				if (!held.isOpen(fh)) return 1;
				const isKnown = held.sinceOf(fh) >= epoch && !all;
				return isKnown || this.#takeAnew(handle, epoch) ? 1 : 0;
			}),
		);
		if (result === -ERRNO.EBADFD) this.#takeLost(fh, epoch);
		// A lost or released lock needs no further attempts.
		return result === 1 || SETTLED.has(result);
	}

	/**
	 * Reacquires a lost lock to exclude other clients until the holder closes the file. The holder may continue without
	 * touching the file, and so never see the error.
	 */
	#takeLost(fh: number, epoch: number): void {
		const {generation, held, bindings, connections} = this.#p;
		if (this.#lostTaken.get(fh) === epoch || connections.standing(generation, 0)?.areBack !== true) return;
		const taken = bindings.withAny(fh, generation, handle =>
			held.exclusively(fh, () =>
				held.isOpen(fh) ? takeLocks(handle.fd, bindings.lockedThrough(handle)) : 0,
			),
		);
		if (taken >= 0 || taken === -ERRNO.EAGAIN) this.#lostTaken.set(fh, epoch);
	}

	/**
	 * Detects a deadlock between two holders. With two servers, one brick is enough for lock quorum, but another client
	 * may have acquired the lock on the first brick while this node was disconnected. The two would then block each
	 * other indefinitely. A try-lock, by contrast, holds a brick only briefly.
	 */
	#isRefusedForGood(handle: Handle, locked: Locked, {areBack, isMajority}: Standing): boolean {
		const nowMs = (this.#p.now ?? performance.now.bind(performance))();
		const before = this.#refused.get(handle.fh);
		this.#refused.delete(handle.fh);
		if (!areBack || isMajority) return false;
		const sinceMs = before !== undefined && nowMs - before.lastMs < RIVAL_MS ? before.sinceMs : nowMs;
		if (nowMs - sinceMs < FOR_GOOD_MS) {
			this.#refused.set(handle.fh, {sinceMs, lastMs: nowMs});
			return false;
		}
		this.#p.bindings.lose(handle);
		// Otherwise the other holder would be blocked on this brick and lose its lock too.
		letGo(handle.fd, locked);
		return true;
	}

	#takeAnew(handle: Handle, epoch: number): boolean {
		const {generation, held, bindings, connections} = this.#p;
		const locked = bindings.lockedThrough(handle);
		if (isNothing(locked)) return true;
		// If AFR acquires a lock on fewer bricks than a quorum, it releases it on the others, even where it was already
		// held (`afr_lk_cbk`). So wait until all connected bricks are ready.
		if (connections.standing(generation, 0)?.areBack !== true) return false;
		// Makes AFR open the file on bricks that lacked it at open (`afr_fix_open`).
		statDescriptor(handle.fd, this.#statx, true);
		const taken = takeLocks(handle.fd, locked);
		const isTakenBack = taken < 0 && taken !== -ERRNO.EAGAIN;
		// Check the quorum only now: a dead server counts as holding the lock until a request to it has failed.
		const standing = connections.standing(generation, held.sinceOf(handle.fh));
		if (standing === undefined && !isTakenBack) return false;
		if (isTakenBack || standing?.isKept !== true) {
			bindings.lose(handle);
			return true;
		}
		if (taken < 0 || !standing.areBack) return this.#isRefusedForGood(handle, locked, standing);
		bindings.known(handle, epoch);
		return true;
	}
}
