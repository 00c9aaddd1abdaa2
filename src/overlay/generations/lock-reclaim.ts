/**
 * Keeps the locks of a generation known to the bricks: one that was restarted or out of reach has forgotten them. While enough other bricks
 * know a lock, no other client gets it; when too few do, its holder gets errors. (ADR-0070)
 */
import {ERRNO} from '../../posix/errno.ts';
import {STATX_SIZE} from '../../posix/statx.ts';
import {type Bindings, SETTLED} from '../reopen-handles.ts';
import {type BrickConnections, type Standing} from '../locks/brick-connections.ts';
import {type Handle} from '../tables/handle-layout.ts';
import {type HeldLocks} from '../tables/held-locks.ts';
import {statDescriptor} from '../inode-resolver.ts';
import {isNothing, letGo, type Locked, takeLocks} from '../locks/take-locks.ts';

export interface LockKeeperParts {
	readonly generation: number;
	readonly held: HeldLocks;
	readonly bindings: Bindings;
	readonly connections: BrickConnections;
	/** Called with the node of a file whose lock another client may have had. */
	readonly onLost: (nodeid: number) => void;
	/** Milliseconds, monotonic. */
	readonly now?: () => number;
}

/** Refusals that lie further apart are of two rivals. */
const RIVAL_MS = 1000;
/** Many rivals that merely try, one after the other, refuse a holder for seconds after a brick was restarted. */
const FOR_GOOD_MS = 10_000;

/** For the thread of one generation. */
export class LockKeeper {
	readonly #p: LockKeeperParts;
	readonly #statx = Buffer.alloc(STATX_SIZE);
	/** By handle that has lost its lock: in which epoch of connections it got that again. */
	readonly #lostTaken = new Map<number, number>();
	/** By handle: since when, and when last, another client had its lock on a brick. */
	readonly #refused = new Map<number, {readonly sinceMs: number; readonly lastMs: number}>();

	constructor(parts: LockKeeperParts) {
		this.#p = parts;
	}

	/** Marks the locks that another client may have had. @returns whether all locks could be checked */
	check(): boolean {
		const {generation, held, bindings, connections, onLost} = this.#p;
		if (connections.look(generation) < 0) return false;
		const holders = held.holders();
		const areChecked = bindings.bindAll(holders, generation, {check: true});
		for (const fh of holders)
			bindings.withAny(fh, generation, handle => {
				// Each of them wakes a call that waits until the loss is logged.
				const news = bindings.usedWith(handle).filter(each => held.isOpen(each) && held.isNews(each));
				if (news.length > 0) onLost(handle.nodeid);
			});
		return areChecked;
	}

	/**
	 * Takes the locks again that a brick may have forgotten; only looks when there are none.
	 * @param all also takes locks that all bricks should know: a brick that lacked a file when it came back knows no lock of it
	 * @returns whether the bricks know all locks now: those that are connected, or every one if `all`
	 */
	turn(all = false): boolean {
		const {generation, held, connections} = this.#p;
		const epoch = connections.lookedLately(generation);
		if (epoch < 0) return false;
		const holders = held.holders();
		// This node's client may reconnect to a brick 3 s later than other clients do: until then the next brick must not be restarted.
		let isWhole = !all || holders.length === 0 || connections.standing(generation, 0)?.areAll === true;
		for (const fh of holders) isWhole = this.#keep(fh, epoch, all) && isWhole;
		return isWhole;
	}

	#keep(fh: number, epoch: number, all: boolean): boolean {
		const {generation, held, bindings} = this.#p;
		const result = bindings.withHandle(fh, generation, handle =>
			held.exclusively(fh, () => {
				// Released and unlocked meanwhile: taken again, the lock would belong to no process.
				if (!held.isOpen(fh)) return 1;
				const isKnown = held.sinceOf(fh) >= epoch && !all;
				return isKnown || this.#takeAnew(handle, epoch) ? 1 : 0;
			}),
		);
		if (result === -ERRNO.EBADFD) this.#takeLost(fh, epoch);
		// A lock that was lost or released needs no more care.
		return result === 1 || SETTLED.has(result);
	}

	/** From now on no other client gets a lost lock, until its holder has closed the file: a program may go on without using the file. */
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
	 * Of two servers one that knows the lock is enough. But another client may have got it from the first one while this node was cut off. Each of
	 * the two would then refuse the other for ever. A rival that merely tries has the lock on a brick for a moment only.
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
		// Or the other one would be refused on this brick, and lose its lock, too.
		letGo(handle.fd, locked);
		return true;
	}

	#takeAnew(handle: Handle, epoch: number): boolean {
		const {generation, held, bindings, connections} = this.#p;
		const locked = bindings.lockedThrough(handle);
		if (isNothing(locked)) return true;
		// If AFR gets a lock from fewer bricks than a quorum, it releases it on the others, even if it was held there before (`afr_lk_cbk`). So
		// wait until all connected bricks are ready.
		if (connections.standing(generation, 0)?.areBack !== true) return false;
		// Makes AFR open the file on bricks that lacked it at open (`afr_fix_open`).
		statDescriptor(handle.fd, this.#statx, true);
		const taken = takeLocks(handle.fd, locked);
		const isTakenBack = taken < 0 && taken !== -ERRNO.EAGAIN;
		// Only now: a server that has vanished counts as knowing the lock until a request to it has failed.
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
