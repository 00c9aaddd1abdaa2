/** Coalesces the timers of background work, so that an idle process wakes rarely. */
import {type Clock, realClock} from './wait.ts';

/** Injected so that tests can control time. */
export interface CoalescingClock extends Clock {
	/** Like `after`, but may fire a little early or late to coalesce with other background timers. */
	readonly afterCoalesced: Clock['after'];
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
