/**
 * Schedules periodic background work with coalesced timers and a bounded duty cycle, so that it leaves the servers
 * free for clients.
 */

export interface Pace {
	/** The minimum interval between runs, and the delay before the first. */
	readonly everyMs: number;
	/**
	 * Limits the work to 1/`share` of the time, by lengthening the interval after a slow run. Default: a fixed interval.
	 */
	readonly share?: number;
	/** The maximum interval; required with `share`. */
	readonly restMaxMs?: number;
}

/** Timers fire at multiples of this. */
const BEAT_MS = 250;
/**
 * Delays at least this long fire at its multiples. Otherwise four jobs that run once a second would wake the process
 * four times.
 */
const BAR_MS = 1000;
/**
 * An idle node's intervals are multiples of this (src/heal/controller-state.ts). Jobs in the same second also share
 * their lookups.
 */
const IDLE_BAR_MS = 3000;

/**
 * Returns when a timer fires: rounded by up to half a step, and for an idle node's intervals moved earlier to align
 * with other jobs.
 */
export const endOfWait = (nowMs: number, ms: number): number => {
	const stepMs = ms < BAR_MS ? BEAT_MS : BAR_MS;
	const endMs = Math.round((nowMs + ms) / stepMs) * stepMs;
	return ms % IDLE_BAR_MS === 0 ? endMs - (endMs % IDLE_BAR_MS) : endMs;
};

/** The scheduled actions, by timer slot. */
const dueAt = new Map<number, Set<() => void>>();
let timer: NodeJS.Timeout | undefined;

const plan = (): void => {
	clearTimeout(timer);
	const next = Math.min(...dueAt.keys());
	timer = dueAt.size === 0 ? undefined : setTimeout(beat, Math.max(0, next * BEAT_MS - performance.now()));
};

const beat = (): void => {
	const now = Math.round(performance.now() / BEAT_MS);
	const due = [...dueAt].filter(([at]) => at <= now);
	for (const [at] of due) dueAt.delete(at);
	// Rearm first, so that an action that throws does not stop all later timers.
	plan();
	for (const [, actions] of due) for (const action of actions) action();
};

/**
 * Calls `action` once after about `ms`, together with the process's other background work, because a wake-up costs
 * more CPU time than most of that work. Delays below 250 ms are exact.
 * @returns A function that cancels the timer.
 */
export const afterAbout = (ms: number, action: () => void): (() => void) => {
	if (ms < BEAT_MS) {
		const exact = setTimeout(action, ms);
		return () => clearTimeout(exact);
	}
	const at = endOfWait(performance.now(), ms) / BEAT_MS;
	const actions = dueAt.get(at) ?? new Set();
	actions.add(action);
	if (!dueAt.has(at)) {
		dueAt.set(at, actions);
		plan();
	}
	return () => {
		actions.delete(action);
		if (actions.size > 0 || dueAt.get(at) !== actions) return;
		dueAt.delete(at);
		plan();
	};
};

/** Returns the interval, in milliseconds, that follows a run of the given duration. */
export const restAfter = ({everyMs, share = 1, restMaxMs = everyMs}: Pace, tookMs: number): number =>
	Math.max(everyMs, Math.min(restMaxMs, tookMs * (share - 1)));

/**
 * Runs a task repeatedly, never concurrently, until it is stopped.
 * @param schedule If it is a function, it is evaluated after each run.
 * @param task Must not reject.
 * @param waitForWork Resolves when there is work; by default there always is. The task runs `everyMs` later, or at the
 *   end of the interval after the previous run if that is later.
 * @returns A function that stops the repetition without waiting for a run in progress.
 */
export const repeat = (
	pace: Pace | (() => Pace),
	turn: () => Promise<void> | void,
	due: () => Promise<void> | undefined = () => undefined,
): (() => void) => {
	let callOff = (): void => undefined;
	let ended = false;
	const rest = async (tookMs: number): Promise<void> => {
		const sinceMs = performance.now();
		await due();
		if (ended) return;
		const now = typeof pace === 'function' ? pace() : pace;
		const restedMs = performance.now() - sinceMs;
		callOff = afterAbout(Math.max(now.everyMs, restAfter(now, tookMs) - restedMs), () => void run());
	};
	const run = async (): Promise<void> => {
		const startMs = performance.now();
		await turn();
		await rest(performance.now() - startMs);
	};
	void rest(0);
	return () => {
		ended = true;
		callOff();
	};
};
