/** Makes this node's changes wait for a moment, so that a backup finds the tree at rest (ADR-0033). */
import {msSince, steadyMs} from '../../system/util/steady-clock.ts';
import {pollUntil} from '../../system/util/wait.ts';
import {HANDLES_MAX, SLOT_MASK} from './handle-layout.ts';

/** A hold first stops the changes that `begin` something, and then those that `continue` to write an open file. */
export const CHANGE_STEP = {begin: 1, continue: 2} as const;
export type HeldStep = (typeof CHANGE_STEP)[keyof typeof CHANGE_STEP];

/** The last step that is held, or 0. The next two words count the running changes of each step. */
const HELD = 0;
/** When the hold expires, as `steadyMs`. Workers check it themselves, so a stalled main thread blocks no writer. */
const UNTIL = 3;
const WAITERS = 4;
/** For each handle: when it was opened or its file was emptied, as `steadyMs`. */
const BEGUN_AT = 5;

/** Half of the largest worker pool, so that reads still get threads. Further changes proceed, and the backup retries. */
const WAITERS_MAX = 64;
/** A handle that is open for longer belongs to a log, a database or a PID file, and will not be closed soon. */
const REWRITE_MAX_MS = 10_000;
/** The part of a hold in which files that are being written can be finished. */
const FINISH_FRACTION = 0.4;
const POLL_MS = 5;

/** Allocates the shared memory for `ChangeHold`. */
export const createHoldBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer((BEGUN_AT + HANDLES_MAX) * Int32Array.BYTES_PER_ELEMENT);

/** One thread's view of the hold. */
export class ChangeHold {
	readonly #words: Int32Array;

	constructor(buffer: SharedArrayBuffer) {
		this.#words = new Int32Array(buffer);
	}

	/** Runs a change on a worker thread, after the current hold if there is one. */
	run<T>(step: HeldStep, change: () => T): T {
		const words = this.#words;
		// Counted before the check, so that either this thread sees the hold, or `begin` sees the change.
		Atomics.add(words, step, 1);
		if (Atomics.load(words, HELD) >= step) {
			Atomics.sub(words, step, 1);
			this.#wait();
			Atomics.add(words, step, 1);
		}
		try {
			return change();
		} finally {
			Atomics.sub(words, step, 1);
		}
	}

	#wait(): void {
		const words = this.#words;
		const untilMs = Atomics.load(words, UNTIL);
		if (Atomics.add(words, WAITERS, 1) < WAITERS_MAX) Atomics.wait(words, UNTIL, untilMs, -msSince(untilMs));
		Atomics.sub(words, WAITERS, 1);
	}

	/** Records that a handle begins to write its file. Call within `run`. */
	markBegun(fh: number): void {
		Atomics.store(this.#words, BEGUN_AT + (fh & SLOT_MASK), steadyMs());
	}

	/**
	 * Holds new changes, lets the files that are being written be finished, and then holds all changes.
	 * @param durationMs Less than a minute, as `msSince` requires.
	 * @param listWriters Returns the handles that are open for writing.
	 * @returns Whether no change is running, and the hold has not ended yet.
	 */
	async begin(durationMs: number, listWriters: () => ReadonlyArray<{readonly fh: number}>): Promise<boolean> {
		const words = this.#words;
		const untilMs = Atomics.store(words, UNTIL, (steadyMs() + durationMs) | 0);
		const isOver = (): boolean => Atomics.load(words, UNTIL) !== untilMs || msSince(untilMs) >= 0;
		const isIdle = (step: HeldStep): boolean => Atomics.load(words, step) === 0;
		const isUnfinished = ({fh}: {readonly fh: number}): boolean =>
			msSince(Atomics.load(words, BEGUN_AT + (fh & SLOT_MASK))) < REWRITE_MAX_MS;
		const waitFor = async (isDone: () => boolean, timeoutMs: number): Promise<boolean> =>
			pollUntil(() => isOver() || isDone(), {intervalMs: POLL_MS, timeoutMs});
		Atomics.store(words, HELD, CHANGE_STEP.begin);
		await waitFor(() => isIdle(CHANGE_STEP.begin), Infinity);
		await waitFor(() => !listWriters().some(isUnfinished), durationMs * FINISH_FRACTION);
		if (isOver()) return false;
		Atomics.store(words, HELD, CHANGE_STEP.continue);
		await waitFor(() => isIdle(CHANGE_STEP.continue), Infinity);
		return !isOver();
	}

	/** Lets the waiting changes proceed. Call also after a hold has expired, because `steadyMs` wraps. */
	end(): void {
		Atomics.store(this.#words, HELD, 0);
		Atomics.store(this.#words, UNTIL, steadyMs());
		Atomics.notify(this.#words, UNTIL);
	}
}
