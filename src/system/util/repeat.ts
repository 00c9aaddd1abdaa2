/**
 * Schedules periodic background work with coalesced timers and a bounded duty cycle, so that it leaves the servers
 * free for clients.
 */
import {type Clock, realClock} from './wait.ts';

/** Injected so that tests can control time. */
export interface CoalescingClock extends Clock {
	/** Like `after`, but may fire a little early or late to coalesce with other background timers. */
	readonly afterCoalesced: Clock['after'];
}

export interface RepeatSchedule {
	/** The minimum interval between runs, and the delay before the first. */
	readonly intervalMs: number;
	/**
	 * The largest fraction of the time that the task may take, above 0 and at most 1. The interval after a slow run is
	 * lengthened accordingly. Default: 1, a fixed interval.
	 */
	readonly maxDutyCycle?: number;
	/** The maximum interval; required with `maxDutyCycle`. */
	readonly maxIntervalMs?: number;
}

/** Timers fire at multiples of this. */
const FINE_STEP_MS = 250;
/**
 * Delays at least this long fire at its multiples. Otherwise four jobs that run once a second would wake the process
 * four times.
 */
const COARSE_STEP_MS = 1000;
/**
 * An idle node's intervals are multiples of this (src/heal/controller-state.ts). Jobs in the same second also share
 * their lookups.
 */
const IDLE_STEP_MS = 3000;

/**
 * Returns when a timer fires: rounded by up to half a step, and for an idle node's intervals moved earlier to align
 * with other jobs.
 */
export const alignDeadline = (nowMs: number, ms: number): number => {
	const stepMs = ms < COARSE_STEP_MS ? FINE_STEP_MS : COARSE_STEP_MS;
	const endMs = Math.round((nowMs + ms) / stepMs) * stepMs;
	return ms % IDLE_STEP_MS === 0 ? endMs - (endMs % IDLE_STEP_MS) : endMs;
};

/** The scheduled actions, by timer slot. */
const dueAt = new Map<number, Set<() => void>>();
let timer: NodeJS.Timeout | undefined;

const armTimer = (): void => {
	clearTimeout(timer);
	const next = Math.min(...dueAt.keys());
	timer =
		dueAt.size === 0
			? undefined
			: setTimeout(runDueActions, Math.max(0, next * FINE_STEP_MS - performance.now()));
};

const runDueActions = (): void => {
	const now = Math.round(performance.now() / FINE_STEP_MS);
	const due = [...dueAt].filter(([at]) => at <= now);
	for (const [at] of due) dueAt.delete(at);
	// Rearm first, so that an action that throws does not stop all later timers.
	armTimer();
	for (const [, actions] of due) for (const action of actions) action();
};

/**
 * Calls `action` once after about `ms`, together with the process's other background work, because a wake-up costs
 * more CPU time than most of that work. Delays below 250 ms are exact.
 * @returns A function that cancels the timer.
 */
export const setCoalescedTimeout = (ms: number, action: () => void): (() => void) => {
	if (ms < FINE_STEP_MS) {
		const exact = setTimeout(action, ms);
		return () => clearTimeout(exact);
	}
	const at = alignDeadline(performance.now(), ms) / FINE_STEP_MS;
	const actions = dueAt.get(at) ?? new Set();
	actions.add(action);
	if (!dueAt.has(at)) {
		dueAt.set(at, actions);
		armTimer();
	}
	return () => {
		actions.delete(action);
		if (actions.size > 0 || dueAt.get(at) !== actions) return;
		dueAt.delete(at);
		armTimer();
	};
};

export const systemClock: CoalescingClock = {...realClock, afterCoalesced: setCoalescedTimeout};

/** Returns the interval, in milliseconds, that follows a run of the given duration. */
export const computeInterval = (
	{intervalMs, maxDutyCycle = 1, maxIntervalMs = intervalMs}: RepeatSchedule,
	durationMs: number,
): number => Math.max(intervalMs, Math.min(maxIntervalMs, durationMs * (1 / maxDutyCycle - 1)));

/**
 * Runs a task repeatedly, never concurrently, until it is stopped.
 * @param schedule If it is a function, it is evaluated after each run.
 * @param task Must not reject.
 * @param waitForWork Resolves when there is work; by default there always is. The task runs `intervalMs` later, or at the
 *   end of the interval after the previous run if that is later.
 * @returns A function that stops the repetition without waiting for a run in progress.
 */
export const repeat = (
	schedule: RepeatSchedule | (() => RepeatSchedule),
	task: () => Promise<void> | void,
	waitForWork: () => Promise<void> | undefined = () => undefined,
): (() => void) => {
	let cancel = (): void => undefined;
	let isStopped = false;
	const scheduleNext = async (durationMs: number): Promise<void> => {
		const sinceMs = performance.now();
		await waitForWork();
		if (isStopped) return;
		const current = typeof schedule === 'function' ? schedule() : schedule;
		const elapsedMs = performance.now() - sinceMs;
		cancel = setCoalescedTimeout(
			Math.max(current.intervalMs, computeInterval(current, durationMs) - elapsedMs),
			() => void run(),
		);
	};
	const run = async (): Promise<void> => {
		const startMs = performance.now();
		await task();
		await scheduleNext(performance.now() - startMs);
	};
	void scheduleNext(0);
	return () => {
		isStopped = true;
		cancel();
	};
};
