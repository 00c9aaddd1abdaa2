/** The messages between the main thread and the follower's thread, and the right to write to the copy. */
import {type MountedRoot} from '../posix/mount.ts';

export interface FollowerData {
	readonly follower: number;
	/** Where copies are kept. */
	readonly directory: string;
	/** Undefined: only check the copy on the disk. */
	readonly root: MountedRoot | undefined;
	readonly filesystem: string;
	readonly limitBytes: number;
	/** How often the whole tree is looked at, at most, to find unreported changes. */
	readonly lookEveryMs: number;
	readonly ring: SharedArrayBuffer;
	readonly turn: SharedArrayBuffer;
	/** Where another follower of this filesystem has stopped; undefined: the whole tree has to be looked at. */
	readonly before:
		{readonly taken: number; readonly checkedMs: number; readonly lookDueMs: number} | undefined;
}

/** A task for the thread; null: end. */
export type FollowerTask = FollowerData | null;

/** The newest copy. */
export interface CopyFacts {
	readonly serial: number;
	readonly filesystem: string;
	readonly checkedMs: number;
	readonly updatedMs: number;
	readonly quiet: boolean;
	readonly files: number;
	readonly bytes: number;
}

export interface FollowerReport {
	readonly follower: number;
	/** Undefined: there is none. */
	readonly copy: CopyFacts | undefined;
	/** Why it is not renewed, in words. */
	readonly problem: string | undefined;
	/** Files that the last look could not read. */
	readonly unreadable: number;
	/** Duration of the last look at everything, in ms. */
	readonly lookMs: number;
	/** When the next one is due, ms since 1970. */
	readonly lookDueMs: number;
	/** The place in the ring up to which all changes are in the copy; undefined while unknown. */
	readonly taken: number | undefined;
}

/** Twice the number of the follower that may write, plus one while it writes. */
const OWNER = 0;
/** The copy that is being served; it must not be removed. */
const SERVED = 1;
const NODES = 2;
const SLOWDOWN = 3;

export const createTurn = (): SharedArrayBuffer => new SharedArrayBuffer(16);

/**
 * The right to write to the copy, which one follower has at a time. A follower that returns late from a dead mount no longer has it (I6).
 * Beside it, what the follower has to know at once: it takes no messages while it runs.
 */
export class Turn {
	readonly #cells: Int32Array;

	constructor(buffer: SharedArrayBuffer) {
		this.#cells = new Int32Array(buffer);
	}

	get served(): number {
		return Atomics.load(this.#cells, SERVED);
	}
	set served(serial: number) {
		Atomics.store(this.#cells, SERVED, serial);
	}

	/** How many nodes the cluster has; 0: unknown. */
	get nodes(): number {
		return Atomics.load(this.#cells, NODES);
	}
	set nodes(count: number) {
		Atomics.store(this.#cells, NODES, count);
	}

	/** By which factor this node stretches the rests of its background work; a whole number. */
	get slowdown(): number {
		return Atomics.load(this.#cells, SLOWDOWN) || 1;
	}
	set slowdown(factor: number) {
		Atomics.store(this.#cells, SLOWDOWN, factor);
	}

	isOf(follower: number): boolean {
		return Atomics.load(this.#cells, OWNER) >> 1 === follower;
	}

	/**
	 * Follower: runs a short local write.
	 * @returns undefined when another follower has the right
	 */
	write<T>(follower: number, section: () => T): {readonly value: T} | undefined {
		if (Atomics.compareExchange(this.#cells, OWNER, follower * 2, follower * 2 + 1) !== follower * 2)
			return undefined;
		try {
			return {value: section()};
		} finally {
			Atomics.store(this.#cells, OWNER, follower * 2);
		}
	}

	/**
	 * Gives the right to another follower.
	 * @returns false while the previous one writes: try again soon
	 */
	give(follower: number): boolean {
		const now = Atomics.load(this.#cells, OWNER);
		return (now & 1) === 0 && Atomics.compareExchange(this.#cells, OWNER, now, follower * 2) === now;
	}
}
