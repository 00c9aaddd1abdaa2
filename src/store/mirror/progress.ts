/** Tracks which of the reported changes the mirror has. */
import {LRUCache} from 'lru-cache';
import type {BytePath} from '../../system/util/byte-path.ts';
import {type DirtyQueue} from './dirty-queue.ts';

/** A name and an inode number for each entry that the queue can hold. */
const MIRRORED_AT_MAX = 4096;

/**
 * Why the mirror needs a full scan. `behind`: a consumed change is missing from it. `distrusted`: the tree may have
 * changed without a report.
 */
type ScanReason = 'behind' | 'distrusted';

/** Whether a queue position is at or after another. Positions wrap at 32 bits. */
const isAtOrAfter = (position: number, other: number): boolean => ((position - other) | 0) >= 0;

/** The updater's positions in the `DirtyQueue`, and its reasons for a full scan. */
export class MirrorProgress {
	readonly #ring: DirtyQueue;
	/** Each reason has a token for its latest occurrence, because only a scan that starts afterwards clears it. */
	readonly #scanReasons = new Map<ScanReason, symbol>([['behind', Symbol('behind')]]);
	/** By path and by inode number: the position up to which the mirror has its changes, while others are missing. */
	readonly #mirroredAt = new LRUCache<BytePath | bigint, number>({max: MIRRORED_AT_MAX});
	#consumed: number;
	/** Up to this position, all entries are in the mirror. Undefined until a full scan has established that. */
	#applied: number | undefined;
	/** The position that a reader waits for. */
	#awaited: number | undefined;
	/** After a heal: the position after the changes that compare its paths again, until they are consumed. */
	#healedAt: number | 'unqueued' | undefined;
	/** The positions after the last local change and after the last remote change. */
	readonly #upTo = {local: 0, remote: 0};

	constructor(ring: DirtyQueue) {
		this.#ring = ring;
		this.#consumed = ring.head;
	}

	/** Up to this position, all entries were processed. */
	get consumed(): number {
		return this.#consumed;
	}

	hasConsumed(position: number): boolean {
		return isAtOrAfter(this.#consumed, position);
	}

	/** Whether the changes before this position were processed, and no scan or heal remains to be. */
	hasCaughtUp(position: number): boolean {
		return !this.needsScan && this.#healedAt === undefined && this.hasConsumed(position);
	}

	/** Whether a heal has ended, and the queue does not show yet which paths it may have changed. */
	get isHealUnqueued(): boolean {
		return this.#healedAt === 'unqueued';
	}

	noteHeal(): void {
		this.#healedAt = 'unqueued';
	}

	/** Call after queuing the paths of the heal, or after requiring a scan instead. */
	noteHealQueued(): void {
		const {head} = this.#ring;
		this.#healedAt = head === this.#consumed ? undefined : head;
		this.noteAwaited(head);
	}

	get isBehind(): boolean {
		return this.#scanReasons.has('behind');
	}

	get needsScan(): boolean {
		return this.#scanReasons.size > 0;
	}

	/** Whether the mirror includes all changes made on this node. */
	get isComplete(): boolean {
		return this.#applied !== undefined && !this.#hasLocalChangesFrom(this.#applied);
	}

	/** The urgency of the queued changes; see `ScanSchedule.getApplyTimeMs`. */
	get urgency(): 'awaited' | 'local' | 'remote' {
		if (this.#awaited !== undefined) return 'awaited';
		return this.#hasLocalChangesFrom(this.#consumed) ? 'local' : 'remote';
	}

	#hasLocalChangesFrom(position: number): boolean {
		const {head} = this.#ring;
		return !isAtOrAfter(position, head === this.#upTo.remote ? this.#upTo.local : head);
	}

	/** Call after queuing `count` remote changes, with the head from before. */
	noteRemoteChanges(before: number, count: number): void {
		const upTo = this.#upTo;
		if (before !== upTo.remote) upTo.local = before;
		upTo.remote = this.#ring.head;
		// The serving threads queued a local change in between.
		if (upTo.remote !== ((before + count) | 0)) upTo.local = upTo.remote;
	}

	/** Records that a reader waits for the changes before this position. */
	noteAwaited(position: number): void {
		if (position !== this.#consumed) this.#awaited = position;
	}

	/** Call before a path is compared. Pass its inode number to the result once the mirror matches it. */
	beginComparison(path: BytePath): (ino: bigint) => void {
		const {head} = this.#ring;
		return ino => void this.#mirroredAt.set(path, head).set(ino, head);
	}

	/** Call before the mirror replaces the mount, so that it refuses only the files that it really lacks. */
	releaseMirroredChanges(): void {
		this.#ring.clearSeen(({file, path}, position) => {
			const upTo = this.#mirroredAt.get(file === 0n && path !== null ? path : file);
			return upTo !== undefined && ((upTo - position) | 0) > 0;
		});
	}

	requireScan(reason: ScanReason): void {
		this.#scanReasons.set(reason, Symbol(reason));
	}

	/** Requires a full scan of the next mount, unless the mirror has been complete and may resume from the queue. */
	switchMount(mayResume: boolean): void {
		if (mayResume && this.#applied !== undefined) return;
		this.#applied = undefined;
		this.requireScan('behind');
	}

	/** Call before a full scan. Call the result once that has succeeded, to clear the reasons that preceded it. */
	beginScan(): () => void {
		const covered = [...this.#scanReasons];
		return () => {
			for (const [reason, token] of covered)
				if (this.#scanReasons.get(reason) === token) this.#scanReasons.delete(reason);
		};
	}

	/**
	 * Advances the consumed position.
	 * @param retries The paths that could not be read; see `RetryList`.
	 */
	advance(upTo: number, retries: {readonly size: number; readonly persistent: number}): void {
		this.#consumed = upTo;
		if (isAtOrAfter(upTo, this.#awaited ?? upTo)) this.#awaited = undefined;
		if (typeof this.#healedAt === 'number' && isAtOrAfter(upTo, this.#healedAt)) this.#healedAt = undefined;
		if (this.isBehind) return;
		// Waiting for a path that stays unreadable would be in vain.
		if (retries.size === retries.persistent) this.#applied = upTo;
		if (retries.size > 0) return;
		this.#ring.markApplied(upTo);
		if (upTo === this.#ring.head) this.#mirroredAt.clear();
	}
}
